//! The positions in the two rings of a connection, and the rules for bells. `tools/lab/tests/threads` checks this file.
//!
//! A position counts all bytes since the start. Bells follow rule 5: one side sets its flag and then looks at the positions, and the
//! other side moves a position and then looks at the flag. A fence between the two steps lets at least one side see the other.
//!
//! A *bell* is one byte on a socket, which wakes the other process. `channel.rs` sends the bells and copies the bytes. This file
//! changes only the numbers of its own side, and clears the other side's `wants_bell`.

use crate::base::sync::{AtomicU64, Ordering, fence};

/// A number in shared memory, on cache lines of its own.
#[derive(Default)]
#[repr(C, align(128))]
pub struct SharedNumber(pub AtomicU64);

/// The numbers that one side shows to the other. A flag is set if it isn't zero.
#[derive(Default)]
#[repr(C)]
pub struct Side {
    /// How many bytes this side has written into its own ring.
    pub written: SharedNumber,
    /// How many bytes this side has read from the other side's ring.
    pub read: SharedNumber,
    /// This side may sleep. The other side clears the flag when it sends a bell.
    pub wants_bell: SharedNumber,
    /// This side has found its ring full, so new space is worth a bell too.
    pub wants_space: SharedNumber,
}

#[derive(Clone, Copy)]
pub struct Sides<'a> {
    pub own: &'a Side,
    pub other: &'a Side,
}

/// A number in private memory. It is atomic only because a stream and its poll both use it, on the same thread.
#[derive(Default)]
pub struct PrivateNumber(std::sync::atomic::AtomicU64);

impl PrivateNumber {
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }
}

/// The other side has moved a position backwards, or beyond the ring.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ImpossiblePosition;

/// Bytes of a ring that belong to this side for now. They can wrap around the end of the ring.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Region {
    pub position: u64,
    pub bytes: usize,
}

/// Changes since the last look.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Changes {
    pub has_new_bytes: bool,
    pub has_new_space: bool,
}

/// The private state of one side. It never trusts its own positions in the shared memory.
#[derive(Default)]
pub struct Positions {
    ring_bytes: u64,
    written: PrivateNumber,
    read: PrivateNumber,
    /// The last valid `read` of the other side.
    freed: PrivateNumber,
    /// The last `written` of the other side that the reader knows of.
    noticed: PrivateNumber,
}

impl Positions {
    #[must_use]
    pub fn new(ring_bytes: usize) -> Self {
        Self { ring_bytes: ring_bytes as u64, ..Self::default() }
    }

    /// The next unread bytes, at most `wanted`.
    pub fn begin_read(&self, sides: Sides<'_>, wanted: usize) -> Result<Region, ImpossiblePosition> {
        let position = self.read.get();
        let written = sides.other.written.0.load(Ordering::Acquire);
        if !(position..=position + self.ring_bytes).contains(&written) {
            return Err(ImpossiblePosition);
        }
        self.noticed.set(written);
        Ok(Region { position, bytes: wanted.min((written - position) as usize) })
    }

    /// Frees bytes that were copied out. True: the caller must send a bell.
    #[must_use]
    pub fn end_read(&self, sides: Sides<'_>, region: Region) -> bool {
        assert_eq!(region.position, self.read.get(), "a region is read once");
        self.read.set(region.position + region.bytes as u64);
        sides.own.read.0.store(self.read.get(), Ordering::Release);
        fence(Ordering::SeqCst);
        sides.other.wants_space.0.load(Ordering::Relaxed) != 0 && sides.take_bell_request()
    }

    /// The next free bytes, at most `wanted`. If they are fewer, [`Self::take_changes`] will report new space.
    pub fn begin_write(&self, sides: Sides<'_>, wanted: usize) -> Result<Region, ImpossiblePosition> {
        // Most writes need no look at the other side's position, which would miss the cache.
        if self.space() < wanted {
            self.update_freed(sides)?;
        }
        if self.space() < wanted {
            // The other side may free space just before it can see the flag, so its position is read again after the fence.
            sides.own.wants_space.0.store(1, Ordering::Relaxed);
            fence(Ordering::SeqCst);
            self.update_freed(sides)?;
        }
        Ok(Region { position: self.written.get(), bytes: wanted.min(self.space()) })
    }

    /// Publishes bytes that were copied in. True: the caller must send a bell.
    #[must_use]
    pub fn end_write(&self, sides: Sides<'_>, region: Region) -> bool {
        self.publish(sides, region);
        sides.is_bell_due()
    }

    /// The first half of [`Self::end_write`].
    pub fn publish(&self, sides: Sides<'_>, region: Region) {
        assert_eq!(region.position, self.written.get(), "a region is written once");
        assert!(region.bytes <= self.space(), "unread bytes are never overwritten");
        self.written.set(region.position + region.bytes as u64);
        sides.own.written.0.store(self.written.get(), Ordering::Release);
    }

    /// Reports each change once, like an edge-triggered poll. The next read or write checks the position.
    pub fn take_changes(&self, sides: Sides<'_>) -> Changes {
        let written = sides.other.written.0.load(Ordering::Relaxed);
        let has_new_bytes = written != self.noticed.get();
        self.noticed.set(written);
        let wants_space = sides.own.wants_space.0.load(Ordering::Relaxed) != 0;
        let has_new_space = wants_space && sides.other.read.0.load(Ordering::Relaxed) != self.freed.get();
        if has_new_space {
            sides.own.wants_space.0.store(0, Ordering::Relaxed);
        }
        Changes { has_new_bytes, has_new_space }
    }

    /// The unread bytes, without any check. Only a hint.
    pub fn peek_unread(&self, sides: Sides<'_>) -> Region {
        let position = self.read.get();
        Region {
            position,
            bytes: sides.other.written.0.load(Ordering::Relaxed).wrapping_sub(position) as usize,
        }
    }

    fn space(&self) -> usize {
        (self.freed.get() + self.ring_bytes - self.written.get()) as usize
    }

    fn update_freed(&self, sides: Sides<'_>) -> Result<(), ImpossiblePosition> {
        let freed = sides.other.read.0.load(Ordering::Acquire);
        if !(self.freed.get()..=self.written.get()).contains(&freed) {
            return Err(ImpossiblePosition);
        }
        self.freed.set(freed);
        Ok(())
    }
}

impl Sides<'_> {
    /// Asks for a bell at the next change. The caller must call [`Positions::take_changes`] before it sleeps.
    ///
    /// `discard_bells` may read old bells. It runs before the flag is set, because later it could discard the bell for a new change.
    pub fn request_bell(self, discard_bells: impl FnOnce()) {
        if self.own.wants_bell.0.load(Ordering::Relaxed) == 0 {
            discard_bells();
            self.own.wants_bell.0.swap(1, Ordering::Relaxed);
            fence(Ordering::SeqCst);
        }
    }

    /// Saves the other side its system calls while this side is awake.
    pub fn cancel_bell(self) {
        self.own.wants_bell.0.swap(0, Ordering::Relaxed);
    }

    /// After a write. True: the caller must send a bell.
    #[must_use]
    pub fn is_bell_due(self) -> bool {
        fence(Ordering::SeqCst);
        self.take_bell_request()
    }

    fn take_bell_request(self) -> bool {
        let flag = &self.other.wants_bell.0;
        flag.load(Ordering::Relaxed) != 0 && flag.swap(0, Ordering::Relaxed) != 0
    }
}
