//! Exit codes, and the [`Failure`] that ends a command: a code for scripts, and one line for people. Errors of the library convert to
//! it.

use std::fmt::Display;
use std::io;
use std::process::ExitCode;

use anstream::{AutoStream, ColorChoice};
use clap::builder::StyledStr;

use super::output::{print_stderr, print_stdout};
use crate::ErrorKind;

pub const FAILED: u8 = 1;
/// Bad arguments, configuration or environment.
pub const USAGE: u8 = 2;
/// No node reachable, no leader, or no progress in time.
pub const UNAVAILABLE: u8 = 3;
/// A check found lost, reordered or corrupt data.
pub const CORRUPT: u8 = 4;
/// A signal interrupted the command.
pub const INTERRUPTED: u8 = 5;

#[derive(Debug)]
pub struct Failure {
    pub code: u8,
    /// One line that says what happened and what to do.
    pub line: String,
    /// The kind of the client's error, if that is the cause.
    pub kind: Option<ErrorKind>,
}

/// Prints help and version to stdout, and an error as one line to stderr.
pub fn report_argument_error(error: &clap::Error) -> ExitCode {
    let text = error.render();
    if !error.use_stderr() {
        // Scripts call `--version` to see whether the program exists, so its exit code stays 0.
        if let Err(error) = print_stdout(apply_colors(&text, AutoStream::choice(&io::stdout()))) {
            print_stderr(format_args!("warning: {error}"));
        }
        return ExitCode::SUCCESS;
    }
    if error.kind() == clap::error::ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        print_stderr(apply_colors(&text, AutoStream::choice(&io::stderr())).trim_end());
    } else {
        print_stderr(format_args!("tercet: {}; see --help", one_line(&text.to_string())));
    }
    ExitCode::from(USAGE)
}

/// Clap could print the text itself, but that fails for a full pipe in non-blocking mode.
fn apply_colors(text: &StyledStr, choice: ColorChoice) -> String {
    match choice {
        ColorChoice::Never => text.to_string(),
        _ => text.ansi().to_string(),
    }
}

/// The error without the usage text that clap adds.
fn one_line(rendered: &str) -> String {
    let message = rendered.split("\n\nUsage:").next().unwrap_or_default();
    let message = message.split("\n\nFor more information").next().unwrap_or_default();
    let lines: Vec<&str> = message.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let line = lines.join(" ");
    // A range without an end is shown with the largest number.
    let line = line.replace(&format!("is not in 1..{}", u64::MAX), "is out of range; choose 1 or more");
    line.strip_prefix("error: ").unwrap_or(&line).to_owned()
}

pub type Outcome = Result<ExitCode, Failure>;

impl Failure {
    pub fn new(code: u8, line: impl Display) -> Self {
        // Messages of libraries can have several lines.
        Self { code, line: line.to_string().replace('\n', " "), kind: None }
    }

    /// Bad arguments, configuration or environment.
    pub fn usage(line: impl Display) -> Self {
        Self::new(USAGE, line)
    }
}

/// For `table get`, a compare-and-set or a lock, scripts take the exit code 1 as the answer 'no'. So this gives another code to each
/// failure except a conflict.
pub fn reserve_code_1(failure: Failure) -> Failure {
    let code = match (failure.code, failure.kind) {
        (FAILED, Some(ErrorKind::Conflict)) => FAILED,
        (FAILED, Some(ErrorKind::LimitReached | ErrorKind::NotAcknowledged | ErrorKind::PublisherEnded)) => {
            UNAVAILABLE
        }
        (FAILED, _) => USAGE,
        (code, _) => code,
    };
    Failure { code, ..failure }
}

impl From<crate::node::NodeFailure> for Failure {
    fn from(error: crate::node::NodeFailure) -> Self {
        crate::NodeError::from(error).into()
    }
}

impl From<crate::NodeError> for Failure {
    fn from(error: crate::NodeError) -> Self {
        Self::new(error.exit_code(), error)
    }
}

impl From<crate::config::ConfigError> for Failure {
    fn from(error: crate::config::ConfigError) -> Self {
        Self::usage(error)
    }
}

impl From<crate::Error> for Failure {
    fn from(error: crate::Error) -> Self {
        Self { kind: Some(error.kind()), ..Self::new(error.exit_code(), error) }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::new(FAILED, error)
    }
}

impl From<rcgen::Error> for Failure {
    fn from(error: rcgen::Error) -> Self {
        Self::new(FAILED, format!("cannot create a certificate: {error}"))
    }
}
