//! Configuration errors. Each is one line.

use thiserror::Error;

/// Why the configuration cannot be used. The exit code is 2.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("{file}: cannot read the configuration file: {problem}")]
    Unreadable {
        /// The path.
        file: String,
        /// The error of the operating system.
        problem: String,
    },
    /// The file is not valid TOML, or contains an unknown key.
    #[error("{file}:{line}: {problem}")]
    File {
        /// The path.
        file: String,
        /// The line number, from 1.
        line: usize,
        /// The problem, with the key.
        problem: String,
    },
    /// A value is out of range or has the wrong type.
    #[error("{place}: {key}: {problem}")]
    Invalid {
        /// The source: `file:line`, a variable or a flag.
        place: String,
        /// The key, for example `log.durability`.
        key: String,
        /// The problem and the valid values.
        problem: String,
    },
    /// A key that has no default is not set.
    #[error("{place}: {key} is missing: {hint}")]
    Missing {
        /// The file, or 'settings' if there is none.
        place: String,
        /// The key.
        key: String,
        /// How to set it.
        hint: String,
    },
}
