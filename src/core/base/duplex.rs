//! The connection between a node and the process of its service, without the means that carries it.

use std::io;
use std::time::Duration;

/// A stream of bytes in both directions. `read` and `write` return `WouldBlock` in place of waiting.
pub trait Duplex {
    /// Zero: the other side has ended.
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize>;

    fn write(&mut self, bytes: &[u8]) -> io::Result<usize>;

    /// Lets the other side know of the written bytes. Then waits for new bytes or new space.
    fn wait(&mut self, timeout: Duration) -> io::Result<()>;

    fn set_spinning(&mut self, _spins: bool) {}
}
