//! The `tercet` command line. Results go to stdout; logs and progress go to stderr.
//!
//! This file parses the arguments, runs the command, and turns its failure into one line and an exit code. The commands are in
//! `commands` and `bench`. The other modules have the code that commands share.
//!
//! This crate has only arguments and output, with `bench`, `demo` and `doctor`. It may use all other crates of Tercet.

mod args;
mod bench;
mod commands;
mod events;
mod local;
mod terminal;

use std::ffi::{OsStr, OsString};
use std::process::ExitCode;

use clap::parser::ValueSource;
use clap::{CommandFactory, FromArgMatches};
use tercet_core::base::text::shown;
use tercet_node::log::{Disk, RealDisk};

use self::commands::{Arguments, run_command};
use self::terminal::{exit, interrupt, output};

/// Runs the command that this process was started with.
pub fn run() -> ExitCode {
    run_on(&RealDisk, |node| node, std::env::args_os())
}

/// Changes a node before it starts.
pub type ExtendNode = fn(tercet_node::lifecycle::NodeBuilder) -> tercet_node::lifecycle::NodeBuilder;

/// Runs a command; `tercet node` keeps its data on `disk`, and `extend` can give it a service.
pub fn run_on<D: Disk + Clone + 'static>(
    disk: &D,
    extend: ExtendNode,
    arguments: impl Iterator<Item = OsString>,
) -> ExitCode {
    let code = parse_and_run(disk, extend, arguments);
    output::finish_stderr();
    code
}

fn parse_and_run<D: Disk + Clone + 'static>(
    disk: &D,
    extend: ExtendNode,
    arguments: impl Iterator<Item = OsString>,
) -> ExitCode {
    let command = ignore_empty_variables(Arguments::command());
    let words: Vec<OsString> = arguments.collect();
    let parsed = command.try_get_matches_from(&words);
    let arguments = match parsed.and_then(|matches| Arguments::from_arg_matches(&matches)) {
        Ok(arguments) => arguments,
        Err(error) => return refuse_arguments(&error, &words),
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

/// Prints the error or the help. Clap returns a request for help as an error too.
fn refuse_arguments(error: &clap::Error, words: &[OsString]) -> ExitCode {
    let is_help = error.kind() == clap::error::ErrorKind::DisplayHelp;
    let Some(word) = is_help.then(|| find_text_taken_for_help(words)).flatten() else {
        return exit::report_argument_error(error);
    };
    output::print_stderr(format_args!(
        "tercet: nothing was done, because '{}' was taken for an option. If it is a name or a text, put the options first, and then \
         `--`. For the help, leave out the other arguments",
        shown(word.as_encoded_bytes())
    ));
    ExitCode::from(exit::USAGE)
}

/// A script can pass a key or a value that begins with `-h`. The script must not take the help and its exit code 0 for a result.
fn find_text_taken_for_help(words: &[OsString]) -> Option<&OsString> {
    let is_flag = |word: &&OsString| *word == "-h" || *word == "--help";
    let word = words.iter().find(|word| is_flag(word) || word.as_encoded_bytes().starts_with(b"-h"))?;

    // Parse again without the help flags, to see whether the innermost command has a positional argument.
    let others = words.iter().filter(|word| !is_flag(word));
    let root = Arguments::command();
    let parsed = Arguments::command().ignore_errors(true).try_get_matches_from(others);
    let has_text = parsed.is_ok_and(|matches| {
        let mut command = &root;
        let mut matches = &matches;
        while let Some((name, inner_matches)) = matches.subcommand()
            && let Some(inner_command) = command.find_subcommand(name)
        {
            command = inner_command;
            matches = inner_matches;
        }
        let is_given = |argument: &clap::Arg| {
            matches.value_source(argument.get_id().as_str()) == Some(ValueSource::CommandLine)
        };
        command.get_positionals().any(is_given)
    });
    let has_several_flags = words.iter().filter(is_flag).count() > 1;
    (has_text || !is_flag(&word) || has_several_flags).then_some(word)
}

/// Treats an empty environment variable as not set, because containers often pass unset variables as empty texts.
fn ignore_empty_variables(command: clap::Command) -> clap::Command {
    let is_empty = |name: &OsStr| std::env::var_os(name).is_some_and(|value| value.is_empty());
    let ignore = |argument: clap::Arg| match argument.get_env().is_some_and(is_empty) {
        true => argument.env(None::<&str>),
        false => argument,
    };
    command.mut_args(ignore).mut_subcommands(ignore_empty_variables)
}

#[cfg(test)]
#[path = "../../tests/sample_status/mod.rs"]
mod sample_status;
