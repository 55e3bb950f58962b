//! Exit codes, and the [`Failure`] that ends a command: a code for scripts, and one line for people. Errors of the library convert to
//! it.

use std::fmt::Display;
use std::process::ExitCode;

use tercet_client::ErrorKind;
use tercet_core::base::text::shown;
use tercet_node::backup::{BackupError, StoreError};
use tercet_ops::forms::place::BadPlace;
use tercet_ops::health::Unhealthy;

use super::output::print_stderr;

pub const FAILED: u8 = 1;
/// Bad arguments, configuration or environment.
pub const USAGE: u8 = 2;
/// No node reachable, no leader, or no progress in time.
pub const UNAVAILABLE: u8 = 3;
/// A check found lost, reordered or corrupt data.
pub const CORRUPT: u8 = 4;
/// A signal interrupted the command.
pub const INTERRUPTED: u8 = 5;
/// An erasure is in force, but the log is never trimmed.
pub const BYTES_STAY: u8 = 7;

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
    use clap::error::ErrorKind;
    let is_help = matches!(
        error.kind(),
        ErrorKind::DisplayHelp
            | ErrorKind::DisplayVersion
            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
    );
    if is_help {
        // Scripts call `--version` to see whether the program exists, so a lost text doesn't change the exit code.
        let _ = error.print();
        return ExitCode::from(if error.use_stderr() { USAGE } else { 0 });
    }
    let mut message = error.render().to_string();
    // Clap quotes a bad argument in full.
    for (_, value) in error.context() {
        if let clap::error::ContextValue::String(text) = value {
            message = message.replace(text, &shown(text));
        }
    }
    print_stderr(format_args!("tercet: {}; see --help", one_line(&message)));
    ExitCode::from(USAGE)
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

    /// The write is stored, but the script has not got its offset. It must not take that for a refusal.
    pub fn unprinted_offset(offset: u64, error: impl Display) -> Self {
        let failure = Self::new(FAILED, format!("stored at offset {offset}, but {error}"));
        Self { kind: Some(ErrorKind::NotAcknowledged), ..failure }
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

impl From<tercet_node::lifecycle::NodeFailure> for Failure {
    fn from(error: tercet_node::lifecycle::NodeFailure) -> Self {
        tercet_node::lifecycle::NodeError::from(error).into()
    }
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::Cluster(error) => error.into(),
            BackupError::Files(error) => error.into(),
            BackupError::Store(error) => error.into(),
            BackupError::BadDirectory(_) => Self::usage(error),
            BackupError::Failed(_) => Self::new(FAILED, error),
            BackupError::Interrupted => Self::new(INTERRUPTED, error),
        }
    }
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        let code = match error {
            StoreError::Unusable(_) => USAGE,
            StoreError::Unavailable(_) => UNAVAILABLE,
            StoreError::Damaged(_) => CORRUPT,
            StoreError::Failed(_) => FAILED,
        };
        Self::new(code, error)
    }
}

impl From<BadPlace> for Failure {
    fn from(error: BadPlace) -> Self {
        Self::usage(error)
    }
}

impl From<Unhealthy> for Failure {
    fn from(error: Unhealthy) -> Self {
        Self::new(if matches!(error, Unhealthy::NoAnswer(_)) { UNAVAILABLE } else { FAILED }, error)
    }
}

impl From<tercet_node::lifecycle::NodeError> for Failure {
    fn from(error: tercet_node::lifecycle::NodeError) -> Self {
        Self::new(error.exit_code(), error)
    }
}

impl From<tercet_node::config::ConfigError> for Failure {
    fn from(error: tercet_node::config::ConfigError) -> Self {
        Self::usage(error)
    }
}

impl From<tercet_client::Error> for Failure {
    fn from(error: tercet_client::Error) -> Self {
        Self { kind: Some(error.kind()), ..Self::new(error.exit_code(), error) }
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::new(FAILED, error)
    }
}

impl From<rcgen::Error> for Failure {
    fn from(error: rcgen::Error) -> Self {
        Self::new(FAILED, format!("cannot create a certificate: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use tercet_client::Error;

    use super::{Failure, UNAVAILABLE, reserve_code_1};

    #[test]
    fn stored_write_never_exits_as_refused() {
        let unknown = Error::unknown_result(Box::new(Error::BadName(String::new())));
        for failure in [Failure::unprinted_offset(7, "stdout is full"), unknown.into()] {
            assert_eq!(reserve_code_1(failure).code, UNAVAILABLE);
        }
    }
}
