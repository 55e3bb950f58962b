//! Output, exit codes, signals, the limit of heaps, and the state that the process has inherited. The commands share these.

pub mod exit;
pub mod heap;
pub mod inherited;
pub mod interrupt;
pub mod log_lines;
pub mod output;
mod streams;
