//! The commit index and the applied index of a running node never decrease.

use std::collections::BTreeMap;

use super::{Invariant, View};
use tercet::base::ids::{LogIndex, NodeId};

#[derive(Default)]
pub(super) struct CommitNeverFalls {
    known: BTreeMap<NodeId, (u64, LogIndex, LogIndex)>,
}

impl Invariant for CommitNeverFalls {
    fn name(&self) -> &'static str {
        "commit index never decreases"
    }

    fn observe(&mut self, view: &View<'_>) -> Result<(), String> {
        let commit = view.raft.commit_index();
        let applied = view.applied.0;
        if applied > commit {
            return Err(format!("node {} has applied {applied}, but only {commit} is committed", view.node));
        }
        match self.known.insert(view.node, (view.start_count, commit, applied)) {
            Some((start_count, earlier, applied_earlier))
                if start_count == view.start_count && (commit < earlier || applied < applied_earlier) =>
            {
                Err(format!(
                    "node {}: commit index {earlier} then {commit}, applied index {applied_earlier} then {applied}",
                    view.node
                ))
            }
            _ => Ok(()),
        }
    }
}
