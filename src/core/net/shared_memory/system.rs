//! The shared mapping, and two socket options that no safe library offers.
//!
//! The memory has a [`Header`], the node's ring, and the client's ring. No reference to the bytes of a ring ever exists, because
//! the other process can change them.
//!
//! `invitation.rs` creates the mapping, and `channel.rs` copies the bytes. A copy writes only this side's ring or the caller's buffer, and
//! moves no position. One socket option names the other process for messages; the other refuses descriptors from clients.

use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::{io, ptr};

use rustix::fs::{self, FallocateFlags, MemfdFlags, SealFlags};
use rustix::mm::{self, MapFlags, ProtFlags};

use super::positions::{Side, Sides};
use crate::base::limits::SHARED_RING_BYTES;

/// A mapping of a file that shrinks would raise SIGBUS.
const SEALS: SealFlags = SealFlags::SHRINK.union(SealFlags::GROW).union(SealFlags::SEAL);
const HEADER_BYTES: usize = size_of::<Header>();
const _: () = assert!(HEADER_BYTES == 1024, "the layout is a part of the client protocol");

#[repr(C)]
struct Header {
    node: Side,
    client: Side,
}

/// Where the bytes of one copy are in a ring.
struct Location {
    /// The distance from the ring's start.
    at: usize,
    /// This many bytes fit before the ring's end. The rest wraps around to the start.
    before_end: usize,
}

pub(in super::super) struct Mapping {
    start: *mut u8,
    ring_bytes: usize,
    is_node: bool,
}

// SAFETY: a mapping belongs to the process, and not to a thread.
unsafe impl Send for Mapping {}
// SAFETY: the header has only atomics, and the rings are only copied, as if another process used them.
unsafe impl Sync for Mapping {}

impl Mapping {
    /// For the node. Also returns the file for the client. No page exists yet.
    pub fn create(ring_bytes: usize) -> io::Result<(Self, OwnedFd)> {
        let file = fs::memfd_create("tercet-rings", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?;
        fs::ftruncate(&file, file_bytes(ring_bytes) as u64)?;
        fs::fcntl_add_seals(&file, SEALS)?;
        let start = map(file.as_fd(), ring_bytes, MapFlags::SHARED)?;
        Ok((Self { start, ring_bytes, is_node: true }, file))
    }

    /// For the client. It allocates the pages, so they cost the node neither time nor memory.
    pub fn open(file: BorrowedFd<'_>) -> io::Result<Self> {
        if !fs::fcntl_get_seals(file)?.contains(SEALS) {
            return Err(io::Error::other("the size of the shared memory is not sealed"));
        }
        let ring_bytes = (fs::fstat(file)?.st_size as usize).saturating_sub(HEADER_BYTES) / 2;
        if !SHARED_RING_BYTES.contains(&(ring_bytes as u64)) {
            return Err(io::Error::other("the size of the shared memory is out of range"));
        }
        fs::fallocate(file, FallocateFlags::empty(), 0, file_bytes(ring_bytes) as u64)?;
        let start = map(file, ring_bytes, MapFlags::SHARED | MapFlags::POPULATE)?;
        Ok(Self { start, ring_bytes, is_node: false })
    }

    pub const fn ring_bytes(&self) -> usize {
        self.ring_bytes
    }

    pub const fn sides(&self) -> Sides<'_> {
        // SAFETY: the mapping begins at a page, is longer than a header, and lives as long as `self`. All bits are valid atomics.
        let Header { node, client } = unsafe { &*self.start.cast::<Header>() };
        if self.is_node { Sides { own: node, other: client } } else { Sides { own: client, other: node } }
    }

    /// Copies bytes into this side's ring.
    pub fn copy_in(&self, position: u64, bytes: &[u8]) {
        let ring = self.ring(self.is_node);
        let Location { at, before_end } = self.locate(position, bytes.len());
        let (first, wrapped) = bytes.split_at(before_end);
        // SAFETY: `locate` keeps both parts within the ring, and no slice points into the mapping.
        unsafe {
            ptr::copy_nonoverlapping(first.as_ptr(), ring.add(at), first.len());
            ptr::copy_nonoverlapping(wrapped.as_ptr(), ring, wrapped.len());
        }
    }

    /// Copies bytes out of the other side's ring.
    pub fn copy_out(&self, position: u64, out: &mut [u8]) {
        let ring = self.ring(!self.is_node);
        let Location { at, before_end } = self.locate(position, out.len());
        let (first, wrapped) = out.split_at_mut(before_end);
        // SAFETY: as in `copy_in`. A process that writes meanwhile changes only which bytes arrive, and all bytes are valid.
        unsafe {
            ptr::copy_nonoverlapping(ring.add(at), first.as_mut_ptr(), first.len());
            ptr::copy_nonoverlapping(ring, wrapped.as_mut_ptr(), wrapped.len());
        }
    }

    /// Starts to load bytes of the other side's ring.
    pub fn prefetch(&self, position: u64, bytes: usize) {
        let Location { at, before_end } = self.locate(position, bytes.min(self.ring_bytes));
        crate::base::prefetch::prefetch_bytes(self.ring(!self.is_node).wrapping_add(at), before_end);
    }

    const fn ring(&self, is_of_node: bool) -> *mut u8 {
        self.start.wrapping_add(if is_of_node { HEADER_BYTES } else { HEADER_BYTES + self.ring_bytes })
    }

    /// Where `count` bytes from this position of the stream are in a ring.
    fn locate(&self, position: u64, count: usize) -> Location {
        assert!(count <= self.ring_bytes, "a copy fits into the ring");
        let at = (position % self.ring_bytes as u64) as usize;
        Location { at, before_end: count.min(self.ring_bytes - at) }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: this is the whole mapping, and nothing borrows it any more. The call fails only for wrong arguments.
        let _ = unsafe { mm::munmap(self.start.cast(), file_bytes(self.ring_bytes)) };
    }
}

const fn file_bytes(ring_bytes: usize) -> usize {
    HEADER_BYTES + 2 * ring_bytes
}

fn map(file: BorrowedFd<'_>, ring_bytes: usize, flags: MapFlags) -> io::Result<*mut u8> {
    let access = ProtFlags::READ | ProtFlags::WRITE;
    // SAFETY: the system chooses the address, so no other memory is replaced.
    Ok(unsafe { mm::mmap(ptr::null_mut(), file_bytes(ring_bytes), access, flags, file, 0) }?.cast())
}

/// The process at the other end. `None`: it is in a namespace that this process can't see.
pub(super) fn peer_process(socket: &impl AsRawFd) -> Option<i32> {
    let mut peer = libc::ucred { pid: 0, uid: 0, gid: 0 };
    let mut length = size_of_val(&peer) as libc::socklen_t;
    let value = (&raw mut peer).cast();
    // SAFETY: `value` has space for `length` bytes. After a failure, the id stays zero.
    unsafe {
        libc::getsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, libc::SO_PEERCRED, value, &raw mut length)
    };
    (peer.pid != 0).then_some(peer.pid)
}

/// Forbids clients to send descriptors, because closing one can block. Linux before 6.16 lacks this option.
pub(super) fn refuse_descriptors(listener: &impl AsRawFd) {
    const SO_PASSRIGHTS: libc::c_int = 83;
    let off: libc::c_int = 0;
    let length = size_of_val(&off) as libc::socklen_t;
    let value = (&raw const off).cast();
    // SAFETY: `value` has `length` bytes.
    unsafe { libc::setsockopt(listener.as_raw_fd(), libc::SOL_SOCKET, SO_PASSRIGHTS, value, length) };
}
