//! The `tercet` command line. Results go to stdout; logs and progress go to stderr.

mod args;
mod commands;
mod events;
mod health;
pub mod local;
mod terminal;

use std::ffi::{OsStr, OsString};
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches};

use self::commands::{Arguments, run_command};
use self::terminal::{exit, interrupt, output};
use crate::log::{Disk, RealDisk};

/// Runs the command that this process was started with.
pub fn run() -> ExitCode {
    run_on(&RealDisk, |node| node, std::env::args_os())
}

/// Changes a node before it starts.
pub type ExtendNode = fn(crate::NodeBuilder) -> crate::NodeBuilder;

/// Runs a command; `tercet node` keeps its data on `disk`, and `extend` can give it a service.
pub fn run_on<D: Disk + Clone + 'static>(
    disk: &D,
    extend: ExtendNode,
    arguments: impl Iterator<Item = OsString>,
) -> ExitCode {
    let code = parse_and_run(disk, extend, arguments);
    output::flush_stderr();
    code
}

fn parse_and_run<D: Disk + Clone + 'static>(
    disk: &D,
    extend: ExtendNode,
    arguments: impl Iterator<Item = OsString>,
) -> ExitCode {
    let command = ignore_empty_variables(Arguments::command());
    let parsed = command.try_get_matches_from(arguments);
    let arguments = match parsed.and_then(|matches| Arguments::from_arg_matches(&matches)) {
        Ok(arguments) => arguments,
        Err(error) => return exit::report_argument_error(&error),
    };
    let ended = interrupt::survive_file_size_limit()
        .map_err(exit::Failure::from)
        .and_then(|()| output::init_logging().map_err(exit::Failure::usage))
        .and_then(|()| run_command(disk, extend, arguments.command));
    ended.unwrap_or_else(|failure| {
        output::print_stderr(format_args!("tercet: {}", failure.line));
        ExitCode::from(failure.code)
    })
}

/// Containers often get an empty variable for one that is not set.
fn ignore_empty_variables(command: clap::Command) -> clap::Command {
    let is_empty = |name: &OsStr| std::env::var_os(name).is_some_and(|value| value.is_empty());
    let ignore = |argument: clap::Arg| match argument.get_env().is_some_and(is_empty) {
        true => argument.env(None::<&str>),
        false => argument,
    };
    command.mut_args(ignore).mut_subcommands(ignore_empty_variables)
}
