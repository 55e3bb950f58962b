//! Publishes lines as events: for `publish`, `table import`, `demo` and `web`.
//!
//! `input` splits the lines, `event` parses them, `engine` sends them, and `tally` counts the results.

pub mod engine;
pub mod event;
mod field;
pub mod imported_times;
pub mod input;
pub mod lines;
pub mod republished;
pub mod tally;
