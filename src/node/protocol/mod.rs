//! The messages between nodes. The crate `core` has the frames, and the messages that clients know too.

pub mod peer;
