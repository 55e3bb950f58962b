//! A non-blocking stream of bytes in shared memory.
//!
//! A read or write gets its region of a ring from `positions.rs`, and copies the bytes. Then it wakes the other process with one
//! byte on the `doorbell` socket (a *bell*), if that process has asked for it.
//!
//! Dropping a channel writes nothing, so a forked child doesn't disturb the connection of its parent.

use std::io::{self, ErrorKind, IoSlice};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, recv, send};
use socket2::Socket;

use super::positions::{Changes, ImpossiblePosition, Positions, PrivateNumber, Region};
use super::system::{Mapping, peer_process};

/// A poll reports each new bell, also behind unread ones. So bells are read only after this many, long before the socket is full.
const UNREAD_BELLS_MAX: u64 = 32;

pub(in super::super) struct Channel {
    mapping: Mapping,
    positions: Positions,
    doorbell: Socket,
    /// How often this side has asked for a bell. Each request causes at most one bell, so this count says when to empty the socket.
    bell_requests: PrivateNumber,
    is_closed: AtomicBool,
}

impl From<ImpossiblePosition> for io::Error {
    fn from(_: ImpossiblePosition) -> Self {
        Self::new(
            ErrorKind::InvalidData,
            "the shared memory has an impossible position; check the client's program for stray writes",
        )
    }
}

impl Channel {
    pub(super) fn new(mapping: Mapping, doorbell: Socket) -> Self {
        Self {
            positions: Positions::new(mapping.ring_bytes()),
            mapping,
            doorbell,
            bell_requests: PrivateNumber::default(),
            is_closed: AtomicBool::new(false),
        }
    }

    pub const fn doorbell(&self) -> &Socket {
        &self.doorbell
    }

    /// The other end, for messages.
    pub fn describe_peer(&self) -> String {
        match peer_process(&self.doorbell) {
            Some(process) => format!("process {process}, shared memory"),
            None => "shared memory".to_owned(),
        }
    }

    /// The end of the stream comes after the last bytes of the ring.
    pub fn read(&self, out: &mut [u8]) -> io::Result<usize> {
        let sides = self.mapping.sides();
        let region = self.positions.begin_read(sides, out.len())?;
        if region.bytes == 0 {
            return if self.is_closed() { Ok(0) } else { Err(ErrorKind::WouldBlock.into()) };
        }
        self.mapping.copy_out(region.position, &mut out[..region.bytes]);
        if self.positions.end_read(sides, region) {
            self.send_bell()?;
        }
        Ok(region.bytes)
    }

    pub fn write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let region = self.copy_in(slices)?;
        if self.positions.end_write(self.mapping.sides(), region) {
            self.send_bell()?;
        }
        Ok(region.bytes)
    }

    /// The other side can see the bytes, but sleeps until [`Channel::ring`].
    pub(super) fn write_quietly(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let region = self.copy_in(slices)?;
        self.positions.publish(self.mapping.sides(), region);
        Ok(region.bytes)
    }

    pub(super) fn ring(&self) -> io::Result<()> {
        if self.mapping.sides().is_bell_due() { self.send_bell() } else { Ok(()) }
    }

    #[inline]
    fn copy_in(&self, slices: &[IoSlice<'_>]) -> io::Result<Region> {
        if self.is_closed() {
            return Err(ErrorKind::BrokenPipe.into());
        }
        let sides = self.mapping.sides();
        let wanted = slices.iter().map(|slice| slice.len()).sum();
        let region = self.positions.begin_write(sides, wanted)?;
        if region.bytes == 0 && wanted > 0 {
            return Err(ErrorKind::WouldBlock.into());
        }
        let mut copied = 0;
        for slice in slices {
            let count = slice.len().min(region.bytes - copied);
            self.mapping.copy_in(region.position + copied as u64, &slice[..count]);
            copied += count;
        }
        Ok(region)
    }

    pub(super) fn take_changes(&self) -> Changes {
        let changes = self.positions.take_changes(self.mapping.sides());
        if changes.has_new_bytes {
            self.prefetch_unread();
        }
        changes
    }

    /// Whether a read would return `WouldBlock`.
    pub fn is_empty(&self) -> bool {
        self.prefetch_unread() == 0 && !self.is_closed()
    }

    /// The bytes come from another core, which takes about as long as the way to the read. Returns their number.
    fn prefetch_unread(&self) -> usize {
        let Region { position, bytes } = self.positions.peek_unread(self.mapping.sides());
        if bytes > 0 {
            self.mapping.prefetch(position, bytes);
        }
        bytes
    }

    pub(super) fn request_bell(&self) {
        self.mapping.sides().request_bell(|| {
            self.bell_requests.set(self.bell_requests.get() + 1);
            if self.bell_requests.get().is_multiple_of(UNREAD_BELLS_MAX) {
                // Errors don't matter here: there may be no bell to discard, and the poll reports a closed socket.
                let _ = recv(&self.doorbell, &mut [0; 2 * UNREAD_BELLS_MAX as usize], RecvFlags::empty());
            }
        });
    }

    pub(super) fn cancel_bell(&self) {
        self.mapping.sides().cancel_bell();
    }

    /// The poll has reported the end of the socket.
    pub(super) fn note_closed(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    /// A lost bell is an error, because the other side could sleep for ever.
    fn send_bell(&self) -> io::Result<()> {
        match send(&self.doorbell, &[0], SendFlags::NOSIGNAL) {
            // A process that has closed its socket can have left bytes to read.
            Ok(_) | Err(Errno::PIPE | Errno::CONNRESET) => Ok(()),
            // `WouldBlock` must not reach the caller, which would repeat the bytes.
            Err(error) => Err(io::Error::other(format!("cannot wake the other process: {error}"))),
        }
    }
}
