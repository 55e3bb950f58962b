//! The parts that the clients for C and for Python share.

mod pool;
mod warnings;

pub use pool::{Pool, Services};
pub use warnings::send_warnings_to;
