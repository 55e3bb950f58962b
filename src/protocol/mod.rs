//! Layer 2: the messages between nodes, and between clients and nodes.
//!
//! - [`frame`]: the frame around every message, its checksum, and the parts that both handshakes share
//! - [`peer`]: messages between nodes, including the Raft messages
//! - [`client`]: messages between clients and nodes; independent of Raft
//! - [`archive`]: the parts of both that concern the archive
//! - `previous`: the forms of the previous release, for connections that use its protocol
//!
//! Decoders accept any bytes and never panic. They compare every length and count with its limit before they use it.
//! Each message has exactly one encoding in the current protocol. `docs/internals/NETWORK_PROTOCOL.md` has the layouts and hex dumps.

pub mod archive;
pub mod client;
#[cfg(feature = "node")]
pub mod erased;
pub mod frame;
#[cfg(feature = "node")]
pub mod peer;
mod previous;
mod stored;
