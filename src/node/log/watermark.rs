//! Decides when the watermark is written, and what it says (rule 11).
//!
//! The watermark names an entry that was certainly flushed. Recovery needs it to distinguish corruption from a torn write. Writing it with
//! each flush would make every commit slower. This file does no I/O: `store/sync.rs` writes the watermark.
//!
//! Every eighth flush also writes the watermark (64 bytes). It covers the previous flush. So it never covers bytes of its own
//! sync, which may be written in any order. An idle log writes it by itself.
//!
//! A *slot* is the stored form of the watermark. It also has the *commit hint*, a lower bound of the commit index.

use tercet_core::base::clock::NS_PER_MS;
use tercet_core::base::ids::LogIndex;

use super::layout::Slot;
use super::scanner::Tail;

/// The number of flushes between two writes of the watermark. One such write costs as much as a small entry.
const FLUSHES_PER_WATERMARK: u32 = 8;
/// The watermark is flushed by itself after this idle time.
pub const IDLE_WATERMARK_NS: u64 = 5 * NS_PER_MS;

/// The watermark on disk is out of date.
#[derive(Clone, Copy)]
struct Lag {
    /// When an idle log first noticed that.
    since_ns: u64,
    /// The flushed index at that time.
    flushed: LogIndex,
}

pub(super) struct Watermark {
    commit_hint: LogIndex,
    /// Flushes since the watermark was written.
    unmarked_flushes: u32,
    lag: Option<Lag>,
}

impl Watermark {
    pub const fn new(commit_hint: LogIndex) -> Self {
        Self { commit_hint, unmarked_flushes: 0, lag: None }
    }

    pub const fn commit_hint(&self) -> LogIndex {
        self.commit_hint
    }

    pub fn raise_commit_hint(&mut self, commit_index: LogIndex) {
        self.commit_hint = self.commit_hint.max(commit_index);
    }

    /// The slot that follows `last`, for all flushed entries.
    pub const fn next_slot(&self, last: &Slot, flushed: Tail) -> Slot {
        Slot {
            number: last.number + 1,
            flushed_index: flushed.id.index,
            end_position: flushed.end_position,
            chain: flushed.chain,
            commit_hint: self.commit_hint,
            next_seq: None,
            clean: false,
        }
    }

    pub const fn note_written(&mut self) {
        self.unmarked_flushes = 0;
    }

    /// Counts a flush. Returns whether it writes the watermark too.
    pub const fn count_flush(&mut self) -> bool {
        self.unmarked_flushes += 1;
        self.unmarked_flushes >= FLUSHES_PER_WATERMARK
    }

    pub const fn write_with_next_flush(&mut self) {
        self.unmarked_flushes = FLUSHES_PER_WATERMARK - 1;
    }

    /// Whether the `last` slot has lagged for [`IDLE_WATERMARK_NS`]. `flushed` is `None` while some entries are not flushed.
    pub fn is_due_when_idle(&mut self, last: &Slot, flushed: Option<LogIndex>, now_ns: u64) -> bool {
        let is_behind = |flushed: &LogIndex| {
            *flushed > last.flushed_index || self.commit_hint > last.commit_hint || last.clean
        };
        // After a flush, the idle time starts again.
        let to_lag = |flushed| {
            let unchanged = self.lag.filter(|lag| lag.flushed == flushed);
            unchanged.unwrap_or(Lag { since_ns: now_ns, flushed })
        };
        self.lag = flushed.filter(is_behind).map(to_lag);

        let is_due = self.lag.is_some_and(|lag| now_ns.saturating_sub(lag.since_ns) >= IDLE_WATERMARK_NS);
        if is_due {
            self.lag = None;
        }
        is_due
    }

    pub fn deadline_ns(&self) -> Option<u64> {
        self.lag.map(|lag| lag.since_ns + IDLE_WATERMARK_NS)
    }
}
