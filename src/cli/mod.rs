//! The `tercet` command line. Results go to stdout; logs and progress go to stderr.

mod ack_gaps;
mod args;
mod backup;
mod bench;
mod certs;
mod cluster;
mod config;
mod connect;
mod consumer;
mod demo;
mod dev;
mod doctor;
mod exit;
mod format;
mod ids;
mod interrupt;
mod log;
mod log_lines;
mod machine;
mod manual;
mod member;
mod node;
pub mod node_process;
mod notify;
mod output;
pub mod pace;
mod place;
pub mod ports;
mod problems;
pub mod processes;
mod producer;
mod publish;
mod query;
mod security;
mod service;
mod slowest;
mod status;
mod subscribe;
mod top;
mod topic;
mod transfer;
mod web;

use std::ffi::{OsStr, OsString};
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches};

use self::args::{Arguments, Command, ConfigCommand, LogCommand};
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

fn run_command<D: Disk + Clone + 'static>(disk: &D, extend: ExtendNode, command: Command) -> exit::Outcome {
    match command {
        Command::Demo(options) => demo::run(&options),
        Command::Dev(options) => dev::run(&options),
        Command::Format(options) => format::run(&options),
        Command::Node(options) => node::run(disk, extend, &options),
        Command::Publish(options) => publish::run(&options),
        Command::Subscribe(options) => subscribe::run(&options),
        Command::Query(options) => query::run(&options),
        Command::Ids(options) => ids::run(&options),
        Command::Status(options) => status::run(&options),
        Command::Top(options) => top::run(&options),
        Command::Web(options) => web::run(&options),
        Command::Transfer(options) => transfer::run(&options),
        Command::Member { command } => member::run(&command),
        Command::Topic { command } => topic::run(&command),
        Command::Producer { command } => producer::run(&command),
        Command::Consumer { command } => consumer::run(&command),
        Command::Backup(options) => backup::run_backup(&options),
        Command::Restore(options) => backup::run_restore(&options),
        Command::Certs(options) => certs::run(&options),
        Command::Bench(options) => bench::run(&options),
        Command::Completions { shell } => manual::print_completions(shell),
        Command::Man { dir } => manual::write_pages(&dir),
        Command::Doctor(options) => doctor::run(&options),
        Command::Config { command: ConfigCommand::Check(options) } => config::check(&options),
        Command::Config { command: ConfigCommand::Show(options) } => config::show(&options),
        Command::Config { command: ConfigCommand::Example } => config::print_example(),
        Command::Log { command: LogCommand::Verify(options) } => log::verify(&options),
        Command::Log { command: LogCommand::Dump(options) } => log::dump(&options),
        Command::Log { command: LogCommand::Export(options) } => log::export(&options),
    }
}
