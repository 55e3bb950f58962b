//! The newest entries in memory. The replication batcher owns them, so there are no locks. Entries are
//! reference-counted, so senders and subscribers share them without a copy.
//!
//! Followers and subscribers that keep up get their entries from here, without a read from the disk. This file does no I/O.

use std::collections::VecDeque;
use std::collections::vec_deque::Iter;
use std::iter::{Skip, Take};

use tercet_core::base::heap::push_in_own_heap;
use tercet_core::base::ids::LogIndex;
use tercet_core::entry::Entry;

/// The newest entries of the log, without gaps.
#[derive(Clone, Debug)]
pub struct HotTail {
    entries: VecDeque<Entry>,
    /// Index of the first entry in memory, or of the next one if there is none.
    first: LogIndex,
    bytes: u64,
    bytes_limit: u64,
}

impl HotTail {
    /// Creates an empty tail after `last`, the end of the recovered log. `bytes_limit` is the target of
    /// [`HotTail::trim`].
    pub fn new(last: LogIndex, bytes_limit: u64) -> Self {
        Self { entries: VecDeque::new(), first: last.next(), bytes: 0, bytes_limit }
    }

    /// Appends the next entry.
    ///
    /// # Panics
    /// When the entry does not continue the log.
    pub fn push(&mut self, entry: Entry) {
        assert!(
            entry.index() == self.last_index().next(),
            "entry {} cannot follow entry {}",
            entry.index(),
            self.last_index()
        );
        if let Some(last) = self.entries.back() {
            assert!(
                entry.header().prev_chain == last.chain(),
                "entry {} does not continue the chain",
                entry.index()
            );
            assert!(
                entry.header().base_offset == last.header().next_offset(),
                "entry {} leaves a gap in the offsets",
                entry.index()
            );
        }
        self.bytes += entry.len_bytes() as u64;
        push_in_own_heap(&mut self.entries, entry);
    }

    pub fn get(&self, index: LogIndex) -> Option<&Entry> {
        let at = index.get().checked_sub(self.first.get())?;
        self.entries.get(usize::try_from(at).ok()?)
    }

    /// Entries `first..=last`, without those that are no longer in memory.
    pub fn range(&self, first: LogIndex, last: LogIndex) -> Take<Skip<Iter<'_, Entry>>> {
        let from = first.max(self.first);
        let skip = usize::try_from(from.since(self.first)).unwrap_or(usize::MAX);
        let count = usize::try_from(last.next().since(from)).unwrap_or(usize::MAX);
        self.entries.iter().skip(skip).take(count)
    }

    /// Removes all entries from `first_removed` on (truncate_suffix). The index may be before the first entry in
    /// memory.
    pub fn truncate_from(&mut self, first_removed: LogIndex) {
        while self.last_index() >= first_removed {
            let Some(entry) = self.entries.pop_back() else {
                self.first = first_removed;
                return;
            };
            self.bytes -= entry.len_bytes() as u64;
        }
    }

    /// Drops the oldest entries while the bytes exceed the limit. Keeps all entries from `keep_from` on, for example
    /// those not yet written.
    pub fn trim(&mut self, keep_from: LogIndex) {
        self.trim_to(self.bytes_limit, keep_from);
    }

    /// As [`HotTail::trim`], but also frees 1/1024 of the limit for the next entries. An old entry is in no CPU cache, so dropping it would
    /// delay them.
    pub fn trim_ahead(&mut self, keep_from: LogIndex) {
        self.trim_to(self.bytes_limit - self.bytes_limit / 1024, keep_from);
    }

    fn trim_to(&mut self, bytes: u64, keep_from: LogIndex) {
        while self.bytes > bytes && self.first < keep_from {
            let Some(entry) = self.entries.pop_front() else { return };
            self.bytes -= entry.len_bytes() as u64;
            self.first = self.first.next();
            Entry::prefetch_oldest(&self.entries);
        }
    }

    /// Index of the first entry in memory; one past [`HotTail::last_index`] if there is none.
    pub const fn first_index(&self) -> LogIndex {
        self.first
    }

    pub fn last_index(&self) -> LogIndex {
        LogIndex(self.first.get() + self.entries.len() as u64 - 1)
    }

    /// Total size of the entries in memory.
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}
