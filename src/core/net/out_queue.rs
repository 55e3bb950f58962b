//! The send queue of a stream, in agents and in clients.
//!
//! A non-blocking stream can accept any part of a write, so the rest must wait here. One entry goes to many streams, and a copy for
//! each would be slow. So the queue keeps references to large chunks, and sends them with vectored writes.

use std::collections::VecDeque;
use std::io::{self, IoSlice, Write};

const SLICES_MAX: usize = 64;
/// Shared chunks below this size are copied: that is cheaper than a slice of their own.
const COPY_BELOW_BYTES: usize = 256;
/// Capacity that the empty buffer keeps after a peak.
const OWNED_KEEP_BYTES: usize = 64 << 10;
/// Capacity that the empty list of parts keeps after a peak.
const PARTS_KEEP: usize = 1024;

/// The result of [`OutQueue::flush`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FlushOutcome {
    pub bytes: usize,
    /// The stream accepts no more bytes now; the poll reports when it does. If false, the queue is empty.
    pub blocked: bool,
}

impl FlushOutcome {
    /// Adds the result of a write, and returns its bytes.
    fn add(&mut self, written: io::Result<usize>) -> io::Result<usize> {
        match written {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(count) => {
                self.bytes += count;
                return Ok(count);
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.blocked = true,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
        Ok(0)
    }
}

#[derive(Debug)]
enum Part<B> {
    /// This number of bytes from the owned buffer.
    Owned(usize),
    /// A shared chunk, whose first `sent` bytes the stream has accepted.
    Shared { chunk: B, sent: usize },
}

/// Bytes to send on one stream, in order. Small parts, such as headers, are copied into one buffer. Large shared
/// chunks (`B`, for example a reference-counted entry) are never copied.
///
/// The queue has no limit: its owner must check [`OutQueue::len_bytes`] before it adds more.
///
/// Invariants: the `Owned` parts add up to `owned[owned_start..]`. No part is empty. An `Owned` part never follows
/// another one.
#[derive(Debug)]
pub struct OutQueue<B> {
    parts: VecDeque<Part<B>>,
    owned: Vec<u8>,
    /// The bytes of `owned` before this index are already sent.
    owned_start: usize,
    /// The unsent bytes of all parts.
    len_bytes: usize,
}

impl<B> Default for OutQueue<B> {
    fn default() -> Self {
        Self { parts: VecDeque::new(), owned: Vec::new(), owned_start: 0, len_bytes: 0 }
    }
}

impl<B: AsRef<[u8]>> OutQueue<B> {
    pub fn new() -> Self {
        Self::default()
    }

    pub const fn len_bytes(&self) -> usize {
        self.len_bytes
    }

    pub const fn is_empty(&self) -> bool {
        self.len_bytes == 0
    }

    /// Adds a copy of `bytes`.
    pub fn push_bytes(&mut self, bytes: &[u8]) {
        self.push_with(|out| out.extend_from_slice(bytes));
    }

    /// Adds the bytes that `append` appends to its argument, which contains earlier bytes.
    ///
    /// # Panics
    /// If `append` removes bytes.
    pub fn push_with<R>(&mut self, append: impl FnOnce(&mut Vec<u8>) -> R) -> R {
        let before = self.owned.len();
        let result = append(&mut self.owned);
        assert!(self.owned.len() >= before, "`append` must not remove earlier bytes");
        self.add_owned(self.owned.len() - before);
        result
    }

    /// Adds a shared chunk and keeps it until it is sent. Only short chunks are copied.
    pub fn push_shared(&mut self, chunk: B) {
        let count = chunk.as_ref().len();
        if count < COPY_BELOW_BYTES {
            return self.push_bytes(chunk.as_ref());
        }
        self.len_bytes += count;
        self.parts.push_back(Part::Shared { chunk, sent: 0 });
    }

    fn add_owned(&mut self, count: usize) {
        self.len_bytes += count;
        match self.parts.back_mut() {
            Some(Part::Owned(length)) => *length += count,
            _ if count > 0 => self.parts.push_back(Part::Owned(count)),
            _ => {}
        }
    }

    /// Removes everything, for a closed stream.
    pub fn clear(&mut self) {
        self.parts.clear();
        self.owned.clear();
        self.owned_start = 0;
        self.len_bytes = 0;
        self.release_memory();
    }

    /// Writes until the queue is empty or the stream accepts no more bytes.
    ///
    /// # Errors
    /// The stream's error, except `WouldBlock` and `Interrupted`; `WriteZero` if the stream accepts nothing without
    /// an error.
    pub fn flush(&mut self, stream: &mut impl Write) -> io::Result<FlushOutcome> {
        let mut outcome = FlushOutcome::default();
        while !self.is_empty() && !outcome.blocked {
            let count = outcome.add(self.write_once(stream))?;
            self.remove_sent(count);
        }
        self.release_memory();
        Ok(outcome)
    }

    /// Like [`OutQueue::flush`], and then writes `parts` directly. It copies only what the stream doesn't accept.
    pub fn flush_with(
        &mut self,
        stream: &mut impl Write,
        mut parts: &mut [IoSlice<'_>],
    ) -> io::Result<FlushOutcome> {
        let mut outcome = self.flush(stream)?;
        while !outcome.blocked && !parts.is_empty() {
            let count = outcome.add(stream.write_vectored(parts))?;
            IoSlice::advance_slices(&mut parts, count);
        }
        parts.iter().for_each(|part| self.push_bytes(part));
        Ok(outcome)
    }

    fn write_once(&self, stream: &mut impl Write) -> io::Result<usize> {
        // Filling the long array would take a noticeable part of a small write.
        let slices: &mut [IoSlice<'_>] = if self.parts.len() <= 2 {
            &mut [IoSlice::new(&[]); 2]
        } else {
            &mut [IoSlice::new(&[]); SLICES_MAX]
        };
        let mut owned = &self.owned[self.owned_start..];
        let mut count = 0;
        for (slice, part) in slices.iter_mut().zip(&self.parts) {
            let bytes = match part {
                Part::Owned(length) => {
                    let (bytes, rest) = owned.split_at(*length);
                    owned = rest;
                    bytes
                }
                Part::Shared { chunk, sent } => &chunk.as_ref()[*sent..],
            };
            *slice = IoSlice::new(bytes);
            count += 1;
        }
        stream.write_vectored(&slices[..count])
    }

    /// Removes the first `count` bytes, which the stream accepted.
    fn remove_sent(&mut self, mut count: usize) {
        assert!(count <= self.len_bytes, "{count} bytes written, but the queue has only {}", self.len_bytes);
        self.len_bytes -= count;
        while count > 0 {
            let Some(part) = self.parts.front_mut() else { break };
            let left = match part {
                Part::Owned(length) => {
                    let step = count.min(*length);
                    self.owned_start += step;
                    count -= step;
                    *length -= step;
                    *length
                }
                Part::Shared { chunk, sent } => {
                    let step = count.min(chunk.as_ref().len() - *sent);
                    *sent += step;
                    count -= step;
                    chunk.as_ref().len() - *sent
                }
            };
            if left == 0 {
                self.parts.pop_front();
            }
        }
    }

    /// Frees the space of sent bytes, and memory after a peak.
    fn release_memory(&mut self) {
        if self.owned_start == self.owned.len() {
            self.owned.clear();
            self.owned.shrink_to(OWNED_KEEP_BYTES);
            self.owned_start = 0;
        } else if self.owned_start > self.owned.len() / 2 {
            // The rest moves only when most of the buffer is sent, so fewer bytes are moved than sent.
            self.owned.drain(..self.owned_start);
            self.owned_start = 0;
        }
        if self.parts.is_empty() {
            self.parts.shrink_to(PARTS_KEEP);
        }
    }
}
