//! The receive buffer of a stream, in agents and in clients.
//!
//! A frame must be in one piece to be parsed, but the largest frame would be too much memory for each connection. So the buffer
//! grows and shrinks with its use. [`SharedBytes`] pass received bytes to another agent without a copy.

use std::fmt;
use std::io::{self, Read};
use std::ops::{Deref, Range};
use std::sync::Arc;

/// The usual size of a buffer can grow to this while its stream is busy.
const BUSY_BYTES: usize = 512 << 10;

/// When [`InBuffer::read_from`] stops before it has read its budget.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadUntil {
    /// At a read that doesn't fill the buffer. This saves the system call that would return `WouldBlock`. But it can
    /// miss the end of the stream: if bytes and end arrive together, the edge-triggered poll reports them only once.
    /// So use it only until an event reports that the other end has closed.
    ShortRead,
    /// At `WouldBlock`. This detects the end of the stream.
    WouldBlock,
}

/// The result of [`InBuffer::read_from`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReadOutcome {
    pub bytes: usize,
    /// No more bytes are available now; the poll reports new ones. If false, the agent must read again without an
    /// event.
    pub drained: bool,
    /// The other end has closed the stream. The unread bytes are still valid.
    pub closed: bool,
}

/// The requested size exceeds the buffer's limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OverLimit {
    pub bytes: usize,
    pub limit_bytes: usize,
}

impl fmt::Display for OverLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a receive buffer of {} bytes exceeds the limit of {}", self.bytes, self.limit_bytes)
    }
}

impl std::error::Error for OverLimit {}

/// Bytes that keep their buffer alive, so that another agent can use them without a copy.
#[derive(Clone, Debug)]
pub struct SharedBytes {
    buffer: Arc<Vec<u8>>,
    range: Range<usize>,
}

impl SharedBytes {
    /// Shares only `part`, a slice of these bytes.
    ///
    /// # Panics
    /// If `part` is not within these bytes.
    pub fn share(&self, part: &[u8]) -> Self {
        let start = part.as_ptr().addr().wrapping_sub(self.buffer.as_ptr().addr());
        assert!(self.range.start <= start && start + part.len() <= self.range.end, "a part of other bytes");
        Self { buffer: Arc::clone(&self.buffer), range: start..start + part.len() }
    }
}

impl From<Vec<u8>> for SharedBytes {
    fn from(bytes: Vec<u8>) -> Self {
        Self { range: 0..bytes.len(), buffer: Arc::new(bytes) }
    }
}

impl Deref for SharedBytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.buffer[self.range.clone()]
    }
}

/// A receive buffer for one stream.
///
/// It has `usual_bytes`, allocated by the first read. While reads fill it, this size doubles, so that a busy stream needs
/// fewer reads; small reads halve it again. [`InBuffer::reserve`] makes the buffer larger for a single large frame, up to
/// `limit_bytes`. After that frame it returns to its usual size. If [`SharedBytes`] still use the memory, a read takes new
/// memory.
///
/// Invariant: `start <= end <= capacity_bytes()`. The unread bytes are `buffer[start..end]`. If there are none, both are
/// zero.
#[derive(Debug)]
pub struct InBuffer {
    buffer: Option<Arc<Vec<u8>>>,
    start: usize,
    end: usize,
    usual_bytes: usize,
    /// The first value of `usual_bytes`, which never falls below it.
    least_bytes: usize,
    limit_bytes: usize,
}

impl InBuffer {
    /// An empty buffer without memory.
    ///
    /// # Panics
    /// If `usual_bytes` is zero or above `limit_bytes`.
    pub fn new(usual_bytes: usize, limit_bytes: usize) -> Self {
        assert!(
            0 < usual_bytes && usual_bytes <= limit_bytes,
            "invalid buffer size: {usual_bytes} bytes, limit {limit_bytes} bytes"
        );
        Self { buffer: None, start: 0, end: 0, usual_bytes, least_bytes: usual_bytes, limit_bytes }
    }

    pub fn unread(&self) -> &[u8] {
        self.buffer.as_ref().map_or(&[], |buffer| &buffer[self.start..self.end])
    }

    /// The unread bytes without a copy. `None` if they would keep much more memory alive than they need.
    pub fn share_unread(&self) -> Option<SharedBytes> {
        let buffer = self.buffer.as_ref().filter(|buffer| self.len() >= buffer.len() / 3)?;
        Some(SharedBytes { buffer: Arc::clone(buffer), range: self.start..self.end })
    }

    pub const fn len(&self) -> usize {
        self.end - self.start
    }

    pub const fn is_empty(&self) -> bool {
        self.start == self.end
    }

    /// Size of the allocated memory.
    pub fn capacity_bytes(&self) -> usize {
        self.buffer.as_ref().map_or(0, |buffer| buffer.len())
    }

    /// Removes the first `count` unread bytes.
    ///
    /// # Panics
    /// If there are fewer unread bytes.
    pub fn consume(&mut self, count: usize) {
        assert!(count <= self.len(), "{count} bytes consumed, but only {} are unread", self.len());
        self.start += count;
        if self.is_empty() {
            self.start = 0;
            self.end = 0;
            if self.capacity_bytes() > self.usual_bytes {
                // The next read allocates the usual size.
                self.buffer = None;
            }
        }
    }

    /// Makes space for a frame of `frame_bytes` that starts with the first unread byte.
    ///
    /// # Errors
    /// [`OverLimit`]. Nothing is allocated in that case.
    pub fn reserve(&mut self, frame_bytes: usize) -> Result<(), OverLimit> {
        if frame_bytes > self.limit_bytes {
            return Err(OverLimit { bytes: frame_bytes, limit_bytes: self.limit_bytes });
        }
        if frame_bytes > self.capacity_bytes() {
            self.move_to_new_memory(frame_bytes.max(self.usual_bytes));
        } else if self.start + frame_bytes > self.capacity_bytes() {
            self.compact();
        }
        Ok(())
    }

    /// Reads until the stream has no more bytes (see [`ReadUntil`]), the stream ends, `budget_bytes` are read or the
    /// buffer is full.
    ///
    /// # Errors
    /// The stream's error, except `WouldBlock` and `Interrupted`. Bytes that arrived before the error are kept.
    pub fn read_from(
        &mut self,
        stream: &mut impl Read,
        budget_bytes: usize,
        until: ReadUntil,
    ) -> io::Result<ReadOutcome> {
        let mut outcome = ReadOutcome::default();
        if self.capacity_bytes() < self.usual_bytes || self.own_memory().is_none() {
            self.move_to_new_memory(self.capacity_bytes().max(self.usual_bytes));
        }
        while outcome.bytes < budget_bytes {
            if self.end == self.capacity_bytes() {
                self.compact();
            }
            let end = self.end;
            let space = (self.capacity_bytes() - self.end).min(budget_bytes - outcome.bytes);
            let Some(memory) = self.own_memory().filter(|_| space > 0) else { break };
            match stream.read(&mut memory[end..end + space]) {
                Ok(0) => {
                    outcome.drained = true;
                    outcome.closed = true;
                    break;
                }
                Ok(count) => {
                    self.end += count;
                    outcome.bytes += count;
                    if count < space && until == ReadUntil::ShortRead {
                        outcome.drained = true;
                        break;
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    outcome.drained = true;
                    break;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.adapt_size(outcome);
        Ok(outcome)
    }

    /// Doubles `usual_bytes` if the read has filled the buffer, and halves it after a small read. A later read allocates the new size.
    fn adapt_size(&mut self, last_read: ReadOutcome) {
        // A buffer above the usual size is for a single frame.
        if !last_read.drained && self.len() == self.usual_bytes && self.capacity_bytes() == self.usual_bytes {
            let most_bytes = BUSY_BYTES.min(self.limit_bytes).max(self.least_bytes);
            self.usual_bytes = (self.usual_bytes * 2).min(most_bytes);
        } else if last_read.bytes < self.usual_bytes / 8 {
            self.usual_bytes = (self.usual_bytes / 2).max(self.least_bytes);
        }
    }

    /// The memory, unless there is none or others use it.
    fn own_memory(&mut self) -> Option<&mut Vec<u8>> {
        self.buffer.as_mut().and_then(Arc::get_mut)
    }

    fn move_to_new_memory(&mut self, bytes: usize) {
        let mut memory = vec![0; bytes];
        memory[..self.len()].copy_from_slice(self.unread());
        self.end = self.len();
        self.start = 0;
        self.buffer = Some(Arc::new(memory));
    }

    /// Moves the unread bytes to the start. If [`SharedBytes`] use the memory, the move is left to the next read. By then the
    /// memory is usually free.
    fn compact(&mut self) {
        let unread = self.start..self.end;
        if let Some(memory) = self.own_memory() {
            memory.copy_within(unread, 0);
            self.end = self.len();
            self.start = 0;
        }
    }
}
