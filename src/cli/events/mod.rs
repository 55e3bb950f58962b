//! Publishing lines, and reading and printing events: for `publish`, `subscribe`, `consumer`, `table`, `transaction` and `web`.
//!
//! To publish, `input` splits the lines, `event` parses them, `engine` sends them, and `duplicates` checks the lines that were not stored.

pub mod ack_log;
mod copies;
pub mod difference;
pub mod duplicates;
pub mod engine;
pub mod event;
mod field;
pub mod imported_times;
pub mod input;
pub mod lost_times;
pub mod place;
pub mod print;
pub mod retry;
mod role;
pub mod rows;
pub mod tally;
pub mod transaction;
