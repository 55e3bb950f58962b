//! The terms of the committed log. With them, a reader of release 0.6 checks that the log still has the entries that it has read.
//!
//! The batcher updates this list in memory, and delivery sends it to clients. The list is shared instead of sent, so that delivery
//! knows the term of each commit index that it sees.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tercet_core::base::ids::{EntryId, LogIndex, Term};
use tercet_core::protocol::client::TERMS_MAX;

use crate::raft::TermRuns;

/// The batcher sets a term before any other agent learns of a committed entry with it. Only a new term needs the lock.
#[derive(Clone, Default)]
pub struct CommittedTerms(Arc<Shared>);

#[derive(Default)]
struct Shared {
    newest: AtomicU64,
    first_entries: Mutex<Vec<EntryId>>,
}

impl CommittedTerms {
    /// The log is committed up to `commit`.
    pub fn follow(&self, log: &TermRuns, commit: LogIndex) {
        let Some(newest) = log.term_at(commit).filter(|term| *term != self.newest()) else { return };
        let runs = log.runs();
        let mut terms: Vec<_> = runs.take_while(|first| first.index <= commit).collect();
        if terms.is_empty() {
            // The log continues a checkpoint.
            terms.push(EntryId::new(newest, commit));
        }
        *self.0.first_entries.lock() = terms.split_off(terms.len().saturating_sub(TERMS_MAX));
        self.0.newest.store(newest.0, Ordering::Release);
    }

    pub fn newest(&self) -> Term {
        Term(self.0.newest.load(Ordering::Acquire))
    }

    /// The first known entry of each term.
    pub fn list(&self) -> Vec<EntryId> {
        self.0.first_entries.lock().clone()
    }
}
