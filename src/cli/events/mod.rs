//! The input and output of events: for `publish`, `subscribe`, `consumer`, `table`, `transaction` and `web`.

pub mod ack_log;
pub mod call;
pub mod import;
pub mod place;
pub mod print;
pub mod rows;
pub mod transaction;
