//! The parts that the clients for C and for Python share.

mod services;
mod warnings;

pub use services::Services;
pub use warnings::send_warnings_to;
