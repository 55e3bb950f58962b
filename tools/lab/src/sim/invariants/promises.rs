//! A disk still has every acknowledged entry after a restart, or its node knows that entries may be missing (rule 11,
//! PITFALLS 60, 61). A node votes only for candidates that have those entries (Raft paper, section 5.4.1). Otherwise
//! committed entries may be lost later.

use std::collections::BTreeMap;

use super::{Invariant, Reply, View, last_agreed};
use tercet::base::ids::{EntryId, Incarnation, LogIndex, NodeId, Term};
use tercet::raft::{AppendOutcome, Message, Role, TermRuns};

/// The entries that a disk has acknowledged.
struct Promise {
    start_count: u64,
    /// The last entry that it acknowledged, or counted as leader, without what a leader has truncated since.
    id: EntryId,
    /// The node's log when it was last known to have that entry. For an unconfirmed tail: the log at the start.
    log: TermRuns,
    /// The node's current log and term.
    now: (TermRuns, Term),
    /// The node's newest vote, and the last entry that the disk had acknowledged when it voted. The reply may leave
    /// much later, and entries that were acknowledged in between don't matter.
    vote: Option<(Term, NodeId, EntryId)>,
}

#[derive(Default)]
pub(super) struct Promises {
    of: BTreeMap<(NodeId, Incarnation), Promise>,
    /// The last entry of each candidate's log.
    candidates: BTreeMap<(NodeId, Term), EntryId>,
}

impl Promise {
    fn is_kept(&self, view: &View<'_>) -> bool {
        let log = view.raft.log();
        self.id.index <= log.base().index || log.contains(self.id)
    }

    fn is_claimed(&self, view: &View<'_>) -> bool {
        view.raft.unconfirmed_tail().is_some_and(|unconfirmed| unconfirmed >= self.id)
    }

    /// Reduces the promise to the entries that are left after a truncation, or after an unconfirmed tail was settled.
    fn lower(&mut self, log: &TermRuns) {
        let index = last_agreed(&self.log, log).min(self.id.index);
        self.id = log.term_at(index).map_or(EntryId::ZERO, |term| EntryId::new(term, index));
        self.log = log.clone();
    }
}

impl Invariant for Promises {
    fn name(&self) -> &'static str {
        "acknowledged entries survive a restart"
    }

    fn observe(&mut self, view: &View<'_>) -> Result<(), String> {
        let log = view.raft.log();
        let term = view.raft.term();
        if view.raft.role() == Role::Candidate {
            self.candidates.insert((view.node, term), view.raft.last_id());
        }
        let disk = (view.node, view.incarnation);
        let promise = self.of.entry(disk).or_insert_with(|| Promise {
            start_count: view.start_count,
            id: EntryId::ZERO,
            log: log.clone(),
            now: (log.clone(), term),
            vote: None,
        });
        let has_restarted = promise.start_count != view.start_count;
        promise.start_count = view.start_count;
        if promise.now.0 != *log || has_restarted {
            if promise.is_kept(view) {
                promise.log = log.clone();
            } else if has_restarted && !view.started_after_repair {
                if promise.is_claimed(view) {
                    promise.log = log.clone();
                } else if view.raft.last_id() < promise.id {
                    return Err(format!(
                        "node {} had acknowledged {}, but restarted with last entry {} and unconfirmed tail {:?}",
                        view.node,
                        promise.id,
                        view.raft.last_id(),
                        view.raft.unconfirmed_tail()
                    ));
                }
                // Otherwise a last entry of a later term replaces it: every log that has that later entry lacks this
                // one. A start drops an unconfirmed tail that is older than the log.
            }
            promise.now.0 = log.clone();
        }
        promise.now.1 = term;
        if !promise.is_kept(view) && !promise.is_claimed(view) {
            promise.lower(log);
        }
        if let Some(candidate) = view.raft.hard_state().voted_for
            && promise.vote.is_none_or(|(of, to, _)| (of, to) != (term, candidate))
        {
            promise.vote = Some((term, candidate, promise.id));
        }
        if view.raft.role() == Role::Candidate && view.raft.last_id() < promise.id {
            return Err(format!(
                "node {} has acknowledged {}, but campaigns in term {term} with last entry {}",
                view.node,
                promise.id,
                view.raft.last_id()
            ));
        }
        let stable = view.raft.stable_index();
        if view.raft.role() == Role::Leader && stable > promise.id.index {
            promise.raise(stable);
        }
        Ok(())
    }

    fn check_reply(&mut self, reply: &Reply<'_>) -> Result<(), String> {
        let Some(promise) = self.of.get_mut(&(reply.from, reply.incarnation)) else { return Ok(()) };
        match reply.message {
            Message::AppendReply { term, outcome: AppendOutcome::Accepted { stable, .. } }
            | Message::HeartbeatReply { term, stable, .. }
                // Entries that it acknowledged in an older term may be truncated since.
                if *term == promise.now.1 =>
            {
                promise.raise(*stable);
            }
            Message::VoteReply { term, granted: true, .. } => {
                let Some(last) = self.candidates.get(&(reply.to, *term)) else { return Ok(()) };
                let acknowledged = match promise.vote {
                    Some((of, to, acknowledged)) if (of, to) == (*term, reply.to) => acknowledged,
                    // The node does not remember this vote.
                    _ if *term == promise.now.1 => promise.id,
                    _ => return Ok(()),
                };
                if *last < acknowledged {
                    return Err(format!(
                        "node {} had acknowledged {acknowledged}, but voted in term {term} for node {}, whose last entry is \
                         {last}",
                        reply.from, reply.to
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

impl Promise {
    fn raise(&mut self, index: LogIndex) {
        if let Some(term) = self.now.0.term_at(index).filter(|_| index > self.id.index) {
            self.id = EntryId::new(term, index);
            self.log = self.now.0.clone();
        }
    }
}
