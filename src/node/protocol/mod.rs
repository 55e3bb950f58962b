//! The messages between nodes, beside those that clients know too.

pub mod peer;

pub use tercet_core::protocol::{archive, client, erased, frame};
