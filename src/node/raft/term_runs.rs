//! The part of a log that Raft needs: the term of each index. Terms change only at elections, so the log is stored as
//! runs of equal terms. A billion entries written under a hundred leaders need a hundred pairs.
//!
//! Appending, truncating and trimming change only this list in memory, and no file.

use tercet_core::base::ids::{EntryId, LogIndex, Term};

/// A run of entries of the same term. It ends where the next one starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct TermRun {
    term: Term,
    first: LogIndex,
}

/// A log as runs of equal terms.
///
/// Invariants: `base.index <= last_index`. The runs ascend in both fields, the first one starts at `base.index + 1`,
/// and none is empty. There is no run exactly if the log is empty.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Default)]
pub struct TermRuns {
    /// The entry before the first one: zero, or the last one that retention has deleted.
    base: EntryId,
    last_index: LogIndex,
    runs: Vec<TermRun>,
}

impl TermRuns {
    /// An empty log that never had an entry.
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty log whose entries up to `base` were deleted by retention.
    pub fn after(base: EntryId) -> Self {
        Self { base, last_index: base.index, runs: Vec::new() }
    }

    /// A log from index 1 with these terms, for tests and tools. Panics if a term falls.
    pub fn from_terms(terms: &[Term]) -> Self {
        let mut runs = Self::new();
        for &term in terms {
            runs.push(term);
        }
        runs
    }

    /// Appends an entry of `term` and returns its id. Panics if the term falls.
    pub fn push(&mut self, term: Term) -> EntryId {
        let last = self.last_id();
        assert!(term >= last.term, "log invariant: an entry of term {term} must not follow {last}");
        let index = last.index.next();
        if self.runs.last().is_none_or(|run| run.term != term) {
            self.runs.push(TermRun { term, first: index });
        }
        self.last_index = index;
        EntryId::new(term, index)
    }

    /// Deletes `first_removed` and all later entries. Panics if it is before the first entry of the log.
    pub fn truncate_from(&mut self, first_removed: LogIndex) {
        assert!(
            first_removed > self.base.index,
            "log invariant: truncation at {first_removed}, but retention has deleted entries up to {}",
            self.base
        );
        if first_removed > self.last_index {
            return;
        }
        let keep = self.runs.partition_point(|run| run.first < first_removed);
        self.runs.truncate(keep);
        self.last_index = first_removed.prev();
    }

    /// Deletes entries up to and including `last_removed` (retention). Indexes outside the log have no effect.
    pub fn trim_prefix(&mut self, last_removed: LogIndex) {
        if last_removed <= self.base.index {
            return;
        }
        let Some(term) = self.term_at(last_removed) else { return };
        // These runs begin in the deleted part. The last of them stays if it continues after that part.
        let deleted = self.runs.partition_point(|run| run.first <= last_removed);
        let end = self.runs.get(deleted).map_or(self.last_index.next(), |run| run.first);
        if end == last_removed.next() {
            self.runs.drain(..deleted);
        } else {
            self.runs.drain(..deleted - 1);
            self.runs[0].first = last_removed.next();
        }
        self.base = EntryId::new(term, last_removed);
    }

    /// The first entry of each term in the log, in ascending order.
    pub fn runs(&self) -> impl Iterator<Item = EntryId> + '_ {
        self.runs.iter().map(|run| EntryId::new(run.term, run.first))
    }

    /// A log after `base` and up to `last_index`, whose terms begin with the entries `runs`. `None` if they are inconsistent.
    pub fn from_runs(base: EntryId, runs: &[EntryId], last_index: LogIndex) -> Option<Self> {
        let first = runs.first().map_or(base.index.next(), |run| run.index);
        let is_complete = first == base.index.next() && runs.is_empty() == (last_index == base.index);
        let is_ascending = runs.is_sorted_by(|one, next| one.term < next.term && one.index < next.index)
            && runs.first().is_none_or(|run| run.term >= base.term)
            && runs.last().is_none_or(|run| run.index <= last_index);
        let runs = runs.iter().map(|run| TermRun { term: run.term, first: run.index }).collect();
        (is_complete && is_ascending && last_index >= base.index).then_some(Self { base, last_index, runs })
    }

    pub fn base(&self) -> EntryId {
        self.base
    }

    pub fn last_index(&self) -> LogIndex {
        self.last_index
    }

    /// Whether the log has this entry, or starts directly after it.
    pub fn contains(&self, id: EntryId) -> bool {
        self.term_at(id.index) == Some(id.term)
    }

    /// The last entry at or before `limit` whose term is at most `term_max`, or the base if there is none. Leader and
    /// follower use it to find the last common entry (Raft paper, end of section 5.3).
    pub fn last_at_or_below(&self, limit: LogIndex, term_max: Term) -> EntryId {
        let mut end = self.last_index;
        for run in self.runs.iter().rev() {
            if run.term <= term_max && run.first <= limit {
                return EntryId::new(run.term, end.min(limit));
            }
            end = run.first.prev();
        }
        self.base
    }

    /// Term of the entry at `index`, or of the entry before the first one. `None` for other indexes.
    pub fn term_at(&self, index: LogIndex) -> Option<Term> {
        if index > self.last_index || index < self.base.index {
            return None;
        }
        if index == self.base.index {
            return Some(self.base.term);
        }
        match self.runs.last() {
            Some(run) if run.first <= index => Some(run.term),
            _ => {
                let after = self.runs.partition_point(|run| run.first <= index);
                after.checked_sub(1).map(|at| self.runs[at].term)
            }
        }
    }

    /// The last entry. [`EntryId::ZERO`] if the log never had one.
    pub fn last_id(&self) -> EntryId {
        let term = self.runs.last().map_or(self.base.term, |run| run.term);
        EntryId::new(term, self.last_index)
    }

    /// The first index of the log. For an empty log, the next one to be appended.
    pub fn first_index(&self) -> LogIndex {
        self.base.index.next()
    }
}
