//! If two logs agree on one entry, they agree on all entries before it (Raft paper, figure 3). A node acknowledges to
//! a leader only entries that the leader has (PITFALLS 15, 20).
//!
//! This compares terms. The checksums invariant checks that equal (index, term) also means equal bytes.

use std::collections::BTreeMap;

use super::{Invariant, Reply, View};
use tercet::base::ids::{EntryId, LogIndex, NodeId, Term};
use tercet::raft::{AppendOutcome, Message, Role, TermRuns};

#[derive(Default)]
pub(super) struct LogMatching {
    /// Term and log of each node.
    logs: BTreeMap<NodeId, (Term, TermRuns)>,
    /// Each term's leader, and its log when it led.
    of_leaders: BTreeMap<Term, (NodeId, TermRuns)>,
    /// For a pair of nodes: the entry up to which their logs were compared.
    agreed: BTreeMap<(NodeId, NodeId), EntryId>,
}

/// The last index at which both logs have the same entry.
fn last_common(a: &TermRuns, b: &TermRuns) -> LogIndex {
    let mut index = a.last_id().index.min(b.last_id().index);
    let begins = a.base().index.max(b.base().index);
    while index > begins && a.term_at(index) != b.term_at(index) {
        index = index.prev();
    }
    index
}

impl LogMatching {
    fn compare(&mut self, node: NodeId, other: NodeId) -> Result<(), String> {
        let Some((_, a)) = self.logs.get(&node) else {
            return Ok(());
        };
        let Some((_, b)) = self.logs.get(&other) else {
            return Ok(());
        };
        let common = last_common(a, b);
        let pair = (node.min(other), node.max(other));
        let known = self.agreed.get(&pair).copied().unwrap_or_default();
        let still_known = a.contains(known) && b.contains(known) && known.index <= common;
        // Entries that retention has deleted cannot be compared.
        let begins = a.base().index.max(b.base().index).max(LogIndex(1));
        let mut index = if still_known { known.index.next().max(begins) } else { begins };
        // The logs share no entry that both still have.
        if common < begins || a.term_at(common) != b.term_at(common) {
            return Ok(());
        }
        while index <= common {
            if a.term_at(index) != b.term_at(index) {
                return Err(format!(
                    "nodes {node} and {other} agree at index {common} but differ at {index}: terms {:?} and {:?}",
                    a.term_at(index),
                    b.term_at(index)
                ));
            }
            index = index.next();
        }
        let term = a.term_at(common).unwrap_or_default();
        self.agreed.insert(pair, EntryId::new(term, common));
        Ok(())
    }
}

impl Invariant for LogMatching {
    fn name(&self) -> &'static str {
        "log matching"
    }

    fn observe(&mut self, view: &View<'_>) -> Result<(), String> {
        let log = view.raft.log();
        match self.logs.get_mut(&view.node) {
            Some((term, known)) if known == log => {
                *term = view.raft.term();
                return Ok(());
            }
            _ => {}
        }
        let term = view.raft.term();
        let last = log.last_id();
        if view.raft.role() == Role::Leader {
            self.of_leaders.insert(term, (view.node, log.clone()));
        } else if let Some((leader, known)) = self.of_leaders.get_mut(&last.term)
            && *leader == view.node
            && known.last_id().index < last.index
        {
            // It appended these entries in the turn in which it lost its leadership.
            known.clone_from(log);
        }
        self.logs.insert(view.node, (view.raft.term(), log.clone()));
        let others: Vec<NodeId> = self.logs.keys().copied().filter(|other| *other != view.node).collect();
        others.into_iter().try_for_each(|other| self.compare(view.node, other))
    }

    fn check_reply(&mut self, reply: &Reply<'_>) -> Result<(), String> {
        let (term, matched) = match reply.message {
            Message::AppendReply { term, outcome: AppendOutcome::Accepted { matched, .. } } => {
                (*term, *matched)
            }
            Message::HeartbeatReply { term, round, matched, .. } if *round > 0 => (*term, *matched),
            _ => return Ok(()),
        };
        let Some((_, leader)) = self.of_leaders.get(&term) else {
            return Ok(());
        };
        let Some((now_in, mine)) = self.logs.get(&reply.from) else {
            return Ok(());
        };
        // Verified entries stay within a term. A node that has moved to a newer term may have truncated them since.
        if *now_in != term || matched == LogIndex::ZERO {
            return Ok(());
        }
        if matched < mine.base().index || matched < leader.base().index {
            return Ok(());
        }
        let here = mine.term_at(matched);
        let there = leader.term_at(matched);
        if here.is_none() || here != there {
            return Err(format!(
                "node {} acknowledged index {matched} to the leader of term {term}, but has term {here:?} there; the \
                 leader has {there:?}",
                reply.from
            ));
        }
        Ok(())
    }
}
