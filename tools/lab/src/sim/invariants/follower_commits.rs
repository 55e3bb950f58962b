//! A follower commits an entry before its leader only if a quorum has stored that entry (decision 0036). This also holds where stored
//! doesn't mean flushed.

use std::collections::BTreeMap;

use super::{Invariant, View};
use tercet::base::ids::{LogIndex, NodeId, Term};

#[derive(Default)]
pub(super) struct FollowerCommits {
    /// The last entry of each term that each node has ever stored.
    stored: BTreeMap<Term, BTreeMap<NodeId, LogIndex>>,
    /// The highest commit index of any node.
    commit: LogIndex,
}

impl Invariant for FollowerCommits {
    fn name(&self) -> &'static str {
        "a follower commits only what a quorum has stored"
    }

    fn observe(&mut self, view: &View<'_>) -> Result<(), String> {
        let raft = view.raft;
        let term = raft.term();
        if raft.term_at(raft.stable_index()) == Some(term) {
            let stored = self.stored.entry(term).or_default().entry(view.node).or_default();
            *stored = raft.stable_index().max(*stored);
        }
        let commit = raft.commit_index();
        if commit <= self.commit {
            return Ok(());
        }
        self.commit = commit;
        if !raft.is_quorum_with_leader() || raft.term_at(commit) != Some(term) {
            return Ok(());
        }
        let stored = self.stored.entry(term).or_default();
        if stored.values().filter(|index| **index >= commit).count() < 2 {
            return Err(format!(
                "node {} has committed index {commit}, but the nodes have stored {stored:?}",
                view.node
            ));
        }
        Ok(())
    }
}
