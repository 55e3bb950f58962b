//! A term has at most one leader (Raft paper, figure 3), and the term of a running node never decreases (PITFALLS 5).

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use super::{Invariant, View};
use tercet::base::ids::{NodeId, Term};
use tercet::raft::Role;

/// Number of terms that had a leader. The simulation reads it while the invariant is in use.
#[derive(Clone, Default)]
pub(super) struct LeaderCount(Rc<Cell<u64>>);

impl LeaderCount {
    pub(super) fn get(&self) -> u64 {
        self.0.get()
    }
}

#[derive(Default)]
pub(super) struct ElectionSafety {
    leaders: BTreeMap<Term, NodeId>,
    terms: BTreeMap<NodeId, (u64, Term)>,
    count: LeaderCount,
}

impl ElectionSafety {
    pub(super) fn count(&self) -> LeaderCount {
        self.count.clone()
    }
}

impl Invariant for ElectionSafety {
    fn name(&self) -> &'static str {
        "election safety"
    }

    fn observe(&mut self, view: &View<'_>) -> Result<(), String> {
        let node = view.node;
        let term = view.raft.term();
        let before = self.terms.insert(node, (view.start_count, term));
        if let Some((start_count, earlier)) = before
            && start_count == view.start_count
            && term < earlier
        {
            return Err(format!("the term of node {node} decreased from {earlier} to {term}"));
        }
        if view.raft.role() == Role::Leader {
            let leader = *self.leaders.entry(term).or_insert(node);
            self.count.0.set(self.leaders.len() as u64);
            if leader != node {
                return Err(format!("term {term} has two leaders: {leader} and {node}"));
            }
        }
        Ok(())
    }
}
