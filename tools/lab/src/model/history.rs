//! A global record of one path, which no node has, and the checks that need it.

use tercet::base::ids::{LogIndex, Term};
use tercet::raft::{Membership, Raft, TermRuns};

/// A read barrier that waits for its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Asked {
    place: usize,
    token: u64,
    /// Last committed index when it was requested.
    due: LogIndex,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct History {
    /// The leaders by term.
    pub leaders: Vec<(Term, usize)>,
    /// Terms of the committed entries, from index 1 on.
    pub committed: Vec<Term>,
    /// The term in which each of them was committed. A node of that term is the first to know.
    committed_in: Vec<Term>,
    configurations: Vec<(Term, LogIndex, Membership)>,
    reads: Vec<Asked>,
    /// Read barriers that were granted.
    pub reads_passed: u8,
    pub violation: Option<String>,
}

impl History {
    /// The entry that `format` writes is committed.
    pub fn after_format() -> Self {
        Self {
            leaders: Vec::new(),
            committed: vec![Term(1)],
            committed_in: vec![Term(1)],
            configurations: Vec::new(),
            reads: Vec::new(),
            reads_passed: 0,
            violation: None,
        }
    }

    pub fn configuration(&self, term: Term, index: LogIndex) -> Option<&Membership> {
        let at = |known: &&(Term, LogIndex, Membership)| (known.0, known.1) == (term, index);
        self.configurations.iter().find(at).map(|known| &known.2)
    }

    pub fn note_configuration(&mut self, term: Term, index: LogIndex, membership: Membership) {
        self.configurations.push((term, index, membership));
    }

    pub fn configurations(&self) -> impl Iterator<Item = &Membership> {
        self.configurations.iter().map(|known| &known.2)
    }

    /// Number of proposed configurations that are committed.
    pub fn changes_committed(&self) -> usize {
        let is_committed = |known: &&(Term, LogIndex, Membership)| {
            self.committed.get(known.1.get() as usize - 1) == Some(&known.0)
        };
        self.configurations.iter().filter(is_committed).count()
    }

    /// Records and checks a new leader.
    pub fn note_leader(&mut self, place: usize, term: Term, log: &TermRuns) {
        if let Some(&(_, other)) = self.leaders.iter().find(|known| known.0 == term && known.1 != place) {
            self.record_violation(format!(
                "election safety: nodes {} and {} led term {term}",
                other + 1,
                place + 1
            ));
        }
        if !self.leaders.contains(&(term, place)) {
            self.leaders.push((term, place));
            self.leaders.sort_unstable();
        }
        // Deposed leaders of older terms need not have it.
        let due = self.committed_in.partition_point(|committed_in| *committed_in < term);
        let lacks = |at: &usize| !has(log, *at, self.committed[*at]);
        if (0..due).find(lacks).is_some() {
            self.record_violation(format!(
                "leader completeness: node {} leads term {term} with {log:?}",
                place + 1
            ));
        }
    }

    /// Records and checks the entries that a node knows as committed. It may answer their clients.
    pub fn note_committed(&mut self, place: usize, raft: &Raft, last: LogIndex) {
        let log = raft.log();
        let term = raft.term();
        for at in 0..last.get() as usize {
            let known = self.committed.get(at).copied();
            let here = log.term_at(LogIndex(at as u64 + 1)).filter(|_| at as u64 >= log.base().index.get());
            match (known, here) {
                (Some(known), Some(here)) if known != here => {
                    self.record_violation(format!(
                        "state machine safety: node {} has {log:?} committed",
                        place + 1
                    ));
                }
                (None, Some(here)) => {
                    self.committed.push(here);
                    self.committed_in.push(term);
                }
                // The sender of a checkpoint has committed all its entries, so they are known here.
                (None, None) => self.record_violation(format!(
                    "a checkpoint covers entry {}, which no node has committed",
                    at + 1
                )),
                _ => {}
            }
        }
    }

    pub fn note_read(&mut self, place: usize, token: u64) {
        self.reads.push(Asked { place, token, due: LogIndex(self.committed.len() as u64) });
    }

    /// Records and checks the reply to a read barrier.
    pub fn note_read_answer(&mut self, place: usize, token: u64, passed_at: Option<LogIndex>) {
        let Some(at) = self.reads.iter().position(|read| (read.place, read.token) == (place, token)) else {
            self.record_violation(format!("node {} replied to read {token}, which is not open", place + 1));
            return;
        };
        let Asked { due, .. } = self.reads.remove(at);
        let Some(index) = passed_at else { return };
        self.reads_passed += 1;
        if index < due {
            self.record_violation(format!(
                "stale read: node {} reads at index {index}, but {due} was committed before",
                place + 1
            ));
        }
    }

    /// Drops the open reads of a node that crashed.
    pub fn forget_reads(&mut self, place: usize) {
        self.reads.retain(|read| read.place != place);
    }

    pub fn record_violation(&mut self, what: String) {
        self.violation.get_or_insert(what);
    }
}

/// Whether a log has this term at `at`, counted from 0, or has trimmed that entry.
pub fn has(log: &TermRuns, at: usize, term: Term) -> bool {
    let index = LogIndex(at as u64 + 1);
    index < log.base().index || log.term_at(index) == Some(term)
}
