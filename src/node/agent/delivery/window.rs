//! The newest committed entries, contiguous by offset, bounded by bytes.
//!
//! All subscriptions share this window, so subscribers near the end of the log need no read of the files.

use std::collections::VecDeque;

use tercet_core::base::heap::push_in_own_heap;
use tercet_core::base::ids::Offset;
use tercet_core::entry::Entry;

/// Committed entries without gaps in their events. The last one is at the commit index or a little before it.
pub(super) struct Window {
    entries: VecDeque<Entry>,
    bytes: usize,
    bytes_limit: usize,
}

impl Window {
    pub(super) const fn new(bytes_limit: usize) -> Self {
        Self { entries: VecDeque::new(), bytes: 0, bytes_limit }
    }

    /// Adds the next committed entry. After a gap (a full ring drops notices) the window restarts with this entry.
    pub(super) fn push(&mut self, entry: Entry) {
        if self.entries.back().is_some_and(|last| last.header().next_offset() != entry.header().base_offset) {
            self.entries.clear();
            self.bytes = 0;
        }
        self.bytes += entry.len_bytes();
        push_in_own_heap(&mut self.entries, entry);
        self.trim_to(self.bytes_limit);
    }

    /// Frees 1/1024 of the window while delivery is idle. An old entry is in no CPU cache, so freeing it in `push` would delay new
    /// entries.
    pub(super) fn trim_ahead(&mut self) {
        self.trim_to(self.bytes_limit - self.bytes_limit / 1024);
    }

    fn trim_to(&mut self, bytes: usize) {
        while self.bytes > bytes && self.entries.len() > 1 {
            if let Some(old) = self.entries.pop_front() {
                self.bytes -= old.len_bytes();
                Entry::prefetch_oldest(&self.entries);
            }
        }
    }

    /// Entries from the one that contains `offset` on. `None` if that one is not in the window.
    pub(super) fn starting_at(&self, offset: Offset) -> Option<impl Iterator<Item = &Entry>> {
        let first = self.entries.front()?;
        if offset < first.header().base_offset {
            return None;
        }
        // Most subscribers want the newest entry. A search would read a dozen entries that are in no CPU cache.
        let newest = self.entries.back()?.header();
        let place = if offset >= newest.base_offset {
            self.entries.len() - usize::from(offset < newest.next_offset())
        } else {
            self.entries.partition_point(|entry| entry.header().next_offset() <= offset)
        };
        (place < self.entries.len()).then(|| self.entries.range(place..))
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::base::ids::{EntryId, LogIndex, Offset, Term};
    use tercet_core::entry::{Entry, SealContext, encode_noop};

    use super::Window;

    fn noop(index: u64) -> Entry {
        let id = EntryId::new(Term(1), LogIndex(index));
        encode_noop(&SealContext {
            term: id.term,
            index: id.index,
            prev_chain: 0,
            base_offset: Offset(if index < 9 { 1 } else { index }),
            log_time_ns: 0,
            timestamp_unix_ns: 0,
        })
    }

    #[test]
    fn window_restarts_after_a_gap() {
        let size = noop(1).len_bytes();
        let mut window = Window::new(3 * size);
        for index in 1..=5 {
            window.push(noop(index));
        }
        assert_eq!(window.entries.front().map(Entry::index), Some(LogIndex(3)));
        window.push(noop(9));
        assert_eq!(window.entries.len(), 1);
        assert!(window.starting_at(Offset(8)).is_none());
    }
}
