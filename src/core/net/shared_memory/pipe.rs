//! The channel between a node and the process of its service.
//!
//! The doorbell is the child's standard input, and its first message brings the memory. Each side has only this channel, so it waits
//! without a poll of its own. A write rings no bell: a side rings when it begins to wait. So one entry costs one round trip, and the node
//! still finds each result that a child has written before its crash.

use std::io::{self, ErrorKind, IoSlice};
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use socket2::{Domain, Socket, Type};

use super::channel::Channel;
use super::invitation::{receive_file, send_file};
use super::system::Mapping;
use crate::base::duplex::Duplex;

const RING_BYTES: usize = 1 << 20;
/// The socket is private, so this value only tells a node from any other input.
const GREETING: u128 = u128::from_le_bytes(*b"tercet's service");

pub struct Pipe {
    channel: Channel,
    spins: bool,
}

impl Pipe {
    /// For the node. Also returns the child's standard input.
    pub fn offer() -> io::Result<(Self, OwnedFd)> {
        let (own, of_child) = Socket::pair(Domain::UNIX, Type::STREAM, None)?;
        let (mapping, file) = Mapping::create(RING_BYTES)?;
        send_file(&own, GREETING, &file)?;
        Ok((Self::new(mapping, own)?, of_child.into()))
    }

    /// For the child.
    pub fn accept(input: OwnedFd) -> io::Result<Self> {
        let file = receive_file(&input, GREETING)?;
        Self::new(Mapping::open(file.as_fd())?, input.into())
    }

    fn new(mapping: Mapping, doorbell: Socket) -> io::Result<Self> {
        doorbell.set_nonblocking(true)?;
        Ok(Self { channel: Channel::new(mapping, doorbell), spins: false })
    }

    fn has_changed(&self) -> bool {
        let changes = self.channel.take_changes();
        changes.has_new_bytes || changes.has_new_space
    }

    fn sleep(&self, timeout: Duration) -> io::Result<()> {
        let doorbell = self.channel.doorbell();
        let timeout = Timespec::try_from(timeout).map_err(io::Error::other)?;
        match poll(&mut [PollFd::new(doorbell, PollFlags::IN)], Some(&timeout)) {
            Ok(0) | Err(Errno::INTR) => return Ok(()),
            polled => polled?,
        };
        match recv(doorbell, &mut [0; 64], RecvFlags::empty()) {
            Ok((0, _)) | Err(Errno::CONNRESET) => self.channel.note_closed(),
            Ok(_) | Err(Errno::AGAIN | Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }
}

impl Duplex for Pipe {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.channel.read(out)
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.channel.write_quietly(&[IoSlice::new(bytes)]) {
            // The reader finds the end, after the last bytes of the other side.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(bytes.len()),
            written => written,
        }
    }

    fn wait(&mut self, timeout: Duration) -> io::Result<()> {
        self.channel.ring()?;
        if self.spins {
            let started = Instant::now();
            while started.elapsed() < timeout {
                if self.has_changed() {
                    return Ok(());
                }
                std::thread::yield_now();
            }
            return self.sleep(Duration::ZERO);
        }
        self.channel.request_bell();
        let slept = if self.has_changed() { Ok(()) } else { self.sleep(timeout) };
        self.channel.cancel_bell();
        slept
    }

    fn set_spinning(&mut self, spins: bool) {
        self.spins = spins;
    }
}
