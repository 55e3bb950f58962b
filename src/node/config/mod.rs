//! Module `config`: reads and checks the configuration of a node, and returns [`Settings`]. It changes no file.
//!
//! ```text
//! flags ──▶ environment ──▶ file ──▶ defaults      the first source that sets a key wins
//!    └──────────┴────────────┴── raw (text, number or list, with its source)
//!                                  └── validate ──▶ Settings (nanoseconds, bytes, addresses, sorted nodes)
//! ```
//!
//! - The table in [`crate::settings`] defines all keys.
//! - The file is TOML. An unknown key is an error. [`Settings::render`] returns the text of such a file.
//! - An environment variable can set any key except `nodes`. Its name is `TERCET_` and the key in capitals, for example
//!   `TERCET_ELECTION_HEARTBEAT_INTERVAL`. An empty one counts as not set. Unknown `TERCET_` variables
//!   cause a warning.
//! - Every error is one line with the source (file and line, variable or flag), the key, the problem and the solution.

mod builder;
mod clients;
mod error;
mod file;
mod raw;
mod render;
mod settings;
mod sources;
mod validate;

#[cfg(test)]
mod tests;
#[cfg(test)]
mod tests_errors;

pub use crate::settings::EXAMPLE;

pub use builder::SettingsBuilder;
pub use clients::{explain_foreign_wildcards, parse_clients};
pub use error::ConfigError;
pub use raw::{Flag, VARIABLE_PREFIX};
pub use settings::cluster_id;
pub use sources::Sources;

pub use crate::settings::{LogFormat, NodeAddresses, Settings, ThreadingMode, Token};
