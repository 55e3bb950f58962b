//! Connections through shared memory, for clients on the machine of a node (decision 0034).
//!
//! Most of a round trip over the loopback interface is spent in the kernel's network stack. So a connection can move into two rings
//! of bytes, one for each direction. It stays the same stream, with the same TLS session, and the agents see no difference.
//!
//! Memory alone can't wake a thread, and doesn't show that the other process has died. So a Unix socket stays open beside the
//! rings. One byte on that socket is a *bell*, which a side gets only if it has asked for one.
//!
//! The other process can change each shared byte at any time. So a side keeps its own positions in private memory, checks each
//! position of the other side, and copies bytes out before anybody parses them.
//!
//! | file | job |
//! |---|---|
//! | `invitation.rs` | how the two ends of a TCP connection get the same memory |
//! | `positions.rs` | which bytes may be read or written, and when a bell is due |
//! | `channel.rs` | the stream, made of the positions, the memory and the socket |
//! | `pipe.rs` | such a stream between a node and the process of its service |
//! | `watch.rs` | the readiness of all channels of one poll |
//! | `system.rs` | the mapping, and all other `unsafe` code |

mod channel;
mod invitation;
mod pipe;
pub mod positions;
mod system;
#[cfg(test)]
mod tests;
mod watch;

pub(super) use channel::Channel;
pub(super) use invitation::Exchange;
pub use pipe::Pipe;
pub(super) use watch::{ChannelSet, Registration};
