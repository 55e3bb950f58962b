//! The carrier of a stream's bytes, below TLS: a TCP socket, or a channel in shared memory.
//!
//! One type stands for both, so a TLS session continues unchanged when its connection moves into shared memory.

use std::io::{self, IoSlice, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;

use mio::net::TcpStream;
use rustix::net::{SendAncillaryBuffer, SendFlags, send, sendmsg};

use super::shared_memory::Channel;

pub(super) enum Socket {
    Tcp(TcpStream),
    SharedMemory(Arc<Channel>),
}

impl Socket {
    /// For the steps before a connection can move into shared memory.
    pub fn tcp(&self) -> io::Result<&TcpStream> {
        match self {
            Self::Tcp(stream) => Ok(stream),
            Self::SharedMemory(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Tcp(stream) => stream.as_fd(),
            Self::SharedMemory(channel) => channel.doorbell().as_fd(),
        }
    }
}

impl Read for Socket {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => stream.read(out),
            Self::SharedMemory(channel) => channel.read(out),
        }
    }
}

/// If the other end has closed the socket, a write only fails. The system would also send SIGPIPE, which ends programs in C and C++.
impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match (self, slices) {
            (Self::Tcp(stream), [slice]) => Ok(send(stream, slice, SendFlags::NOSIGNAL)?),
            (Self::Tcp(stream), _) => {
                Ok(sendmsg(stream, slices, &mut SendAncillaryBuffer::default(), SendFlags::NOSIGNAL)?)
            }
            (Self::SharedMemory(channel), _) => channel.write(slices),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
