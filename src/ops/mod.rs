//! Operations that the commands and `tercet web` share. They return data, and print nothing.

pub mod erase;
pub mod forms;
pub mod health;
pub mod import;
pub mod pool;
pub mod retry;
