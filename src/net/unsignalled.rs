//! Writes without SIGPIPE.

use std::io::{self, IoSlice, Write};

use mio::net::TcpStream;
use rustix::net::{SendAncillaryBuffer, SendFlags, send, sendmsg};

/// Writes to a socket. If the other end has closed it, this is only an error. The system would also send SIGPIPE, which ends programs
/// in C and C++.
pub(super) struct Unsignalled<'a>(pub &'a TcpStream);

impl Write for Unsignalled<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(send(self.0, bytes, SendFlags::NOSIGNAL)?)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match slices {
            [slice] => self.write(slice),
            slices => Ok(sendmsg(self.0, slices, &mut SendAncillaryBuffer::default(), SendFlags::NOSIGNAL)?),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
