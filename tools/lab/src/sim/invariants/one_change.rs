//! A leader changes the members only after the last change is committed, and no single change gives a standby node a vote.

use std::collections::BTreeMap;

use super::{Invariant, View};
use tercet::base::ids::{LogIndex, NodeId, Term};
use tercet::raft::{Membership, Role};

#[derive(Default)]
pub(super) struct OneChange {
    /// The leaders' terms, and their configurations with the indexes.
    leaders: BTreeMap<NodeId, (Term, LogIndex, Membership)>,
}

impl Invariant for OneChange {
    fn name(&self) -> &'static str {
        "one change of members at a time"
    }

    fn observe(&mut self, view: &View<'_>) -> Result<(), String> {
        let node = view.node;
        let raft = view.raft;
        if raft.role() != Role::Leader {
            self.leaders.remove(&node);
            return Ok(());
        }
        let term = raft.term();
        let index = raft.membership_index();
        let commit = raft.commit_index();
        if self.leaders.get(&node).is_some_and(|(before, last, _)| (*before, *last) == (term, index)) {
            return Ok(());
        }
        let promotes_standby =
            |old: &Membership| raft.membership().voters().iter().any(|voter| old.is_standby(*voter));
        match self.leaders.insert(node, (term, index, raft.membership().clone())) {
            Some((before, last, _)) if before == term && index > last && last > commit => Err(format!(
                "leader {node} changed the members at index {index}, but the change at {last} is not committed"
            )),
            Some((before, _, old)) if before == term && promotes_standby(&old) => {
                Err(format!("leader {node} has promoted a standby node in one step, at index {index}"))
            }
            _ => Ok(()),
        }
    }
}
