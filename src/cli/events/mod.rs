//! What the commands that publish many lines share: their progress, their messages, and the log of acknowledgements.

pub mod ack_log;
pub mod import;
