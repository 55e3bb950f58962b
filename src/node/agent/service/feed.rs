//! Committed entries for the service. New ones come from the batcher. The reader fetches older ones, and those for which the
//! batcher's ring had no space.
//!
//! The batcher never waits for a slow service, so its ring can have gaps. A [`Cursor`] fills them from the files, and returns the
//! entries in order.
//!
//! A [`Feed`] moves the cursors that it is given, sends requests to the reader, and publishes how many bytes it has taken from the
//! batcher.
//!
//! The batcher uses that number to limit the bytes in its ring. The service has separate cursors for events, for its own outputs, and for
//! the parts of a snapshot.

use std::collections::VecDeque;

use tercet_core::base::ids::LogIndex;
use tercet_core::entry::Entry;

use super::End;
use super::rings::{FeedRings, ReadEntries, ReadReply, ReadRequest, Wanted};
use crate::log::ReadError;

/// A place in the log.
pub(super) struct Cursor {
    wanted: Wanted,
    /// The entries from the reader that the service has not taken yet.
    fetched: VecDeque<Entry>,
    fetched_bytes: u64,
    /// The first entry after those that were fetched or left out.
    end: LogIndex,
    /// The reader has an open request for the entries from `end` on.
    is_requested: bool,
}

impl Cursor {
    pub(super) const fn new(wanted: Wanted, first: LogIndex) -> Self {
        Self { wanted, fetched: VecDeque::new(), fetched_bytes: 0, end: first, is_requested: false }
    }

    /// All wanted entries before this one were taken.
    pub(super) fn next_index(&self) -> LogIndex {
        self.fetched.front().map_or(self.end, Entry::index)
    }

    pub(super) fn skip_to(&mut self, first: LogIndex) {
        if self.end < first {
            *self = Self::new(self.wanted, first);
        }
    }

    /// Puts back the entry that was taken last.
    pub(super) fn put_back(&mut self, entry: Entry) {
        self.fetched_bytes += entry.len_bytes() as u64;
        self.fetched.push_front(entry);
    }

    fn take(&mut self) -> Option<Entry> {
        let entry = self.fetched.pop_front()?;
        self.fetched_bytes -= entry.len_bytes() as u64;
        Some(entry)
    }
}

pub(super) struct Feed {
    rings: FeedRings,
    read_bytes: u64,
    /// When the entry that was taken last was committed, unless it came from the files.
    commit_ns: Option<u64>,
}

impl Feed {
    pub(super) const fn new(rings: FeedRings, read_bytes: u64) -> Self {
        Self { rings, read_bytes, commit_ns: None }
    }

    pub(super) const fn take_commit_ns(&mut self) -> Option<u64> {
        self.commit_ns.take()
    }

    /// Whether the files have the committed log up to this entry.
    pub(super) fn is_readable(&self, index: LogIndex) -> bool {
        index.0 <= self.rings.commit_tail.readable_index()
    }

    /// Whether the next entry is committed, but could not be requested.
    pub(super) fn is_waiting(&self, cursor: &Cursor) -> bool {
        !cursor.is_requested && cursor.end.0 <= self.rings.commit_tail.commit_index()
    }

    /// Passes the reader's replies to the cursors that wait for them, and drops the others. Returns their number.
    pub(super) fn take_replies(&mut self, cursors: &mut [&mut Cursor]) -> Result<usize, End> {
        let mut work = 0;
        while let Some(ReadReply { request, found }) = self.rings.replies.pop() {
            work += 1;
            let waits = |cursor: &&mut &mut Cursor| {
                cursor.is_requested && cursor.wanted == request.wanted && cursor.end == request.first
            };
            let Some(cursor) = cursors.iter_mut().find(waits) else { continue };
            match found {
                Ok(ReadEntries { entries, end }) => {
                    cursor.fetched_bytes += entries.iter().map(|entry| entry.len_bytes() as u64).sum::<u64>();
                    cursor.fetched.extend(entries);
                    cursor.end = end;
                    cursor.is_requested = false;
                }
                Err(ReadError::Trimmed { first, .. }) => return Err(End::Trimmed(first)),
                // The node is about to restart for a repair.
                Err(ReadError::Corrupt(_)) => return Err(End::Interrupted),
            }
        }
        Ok(work)
    }

    /// Takes the cursor's next entry if it has arrived, and requests further entries from the reader. The batcher's ring is not filtered by
    /// `wanted`, so the caller must check the entry's kind.
    pub(super) fn next_entry(&mut self, cursor: &mut Cursor) -> Option<Entry> {
        let mut upto = LogIndex(self.rings.commit_tail.readable_index());
        if cursor.wanted == Wanted::Inputs {
            // The cursor has already passed or fetched these entries.
            while self.rings.entries.peek().is_some_and(|(entry, _)| entry.index() < cursor.end) {
                self.take_new_entry();
            }
            let next = self.rings.entries.peek().map(|(entry, _)| entry.index());
            if next == Some(cursor.end) && cursor.fetched.is_empty() {
                cursor.end = cursor.end.next();
                cursor.is_requested = false;
                return self.take_new_entry();
            }
            // The reader fills only the gap before the first entry in the ring.
            upto = next.map_or(upto, |next| upto.min(next.prev()));
        }
        // The reader works on the next piece while the service applies this one.
        if !cursor.is_requested && cursor.end <= upto && cursor.fetched_bytes <= self.read_bytes {
            let Cursor { wanted, end: first, .. } = *cursor;
            let request = ReadRequest { wanted, first, upto, bytes_max: self.read_bytes };
            cursor.is_requested = self.rings.requests.push(request).is_ok();
        }
        self.commit_ns = None;
        cursor.take()
    }

    fn take_new_entry(&mut self) -> Option<Entry> {
        let (entry, commit_ns) = self.rings.entries.pop()?;
        self.rings.progress.note_taken(&entry);
        self.commit_ns = Some(commit_ns);
        Some(entry)
    }

    /// Frees the entries from the batcher while no state machine needs them.
    pub(super) fn discard_new_entries(&mut self) {
        while self.take_new_entry().is_some() {}
    }
}
