//! The messages between clients and nodes, and the parts that they share with the messages between nodes.
//!
//! - [`frame`]: the frame around every message, its checksum, and the parts that both handshakes share
//! - [`client`]: messages between clients and nodes; independent of Raft
//! - [`child`]: messages between a node and the process of its service
//! - [`archive`]: the parts that concern the archive
//! - `previous`: the forms of the previous release, for connections that use its protocol
//!
//! Decoders accept any bytes and never panic. They compare every length and count with its limit before they use it.
//! Each message has exactly one encoding in the current protocol. `docs/internals/NETWORK_PROTOCOL.md` has the rules across messages.

pub mod archive;
pub mod child;
pub mod client;
#[cfg(feature = "server")]
pub mod erased;
pub mod frame;
pub mod parse;
mod previous;
mod stored;
