//! Output, exit codes and signals, for all commands.

pub mod exit;
pub mod heap;
pub mod inherited;
pub mod interrupt;
pub mod json;
pub mod log_lines;
pub mod output;
pub mod show;
