//! Counts rare states that matter. Seeds in which such a state never occurs have not tested it, and `tercet-lab sim`
//! reports that.

pub mod rare;
pub mod recovery;

use std::collections::BTreeMap;

use super::node::SimNode;
use tercet::base::ids::{EntryId, LogIndex, NodeId, Term};
use tercet::raft::Role;

/// The node as it was after its previous turn.
#[derive(Clone, Copy)]
struct Before {
    start_count: u64,
    last: EntryId,
    commit: LogIndex,
    installed: u64,
}

/// Counts rare states by looking at the nodes after each turn.
#[derive(Default)]
pub struct Coverage {
    counts: BTreeMap<&'static str, u64>,
    before: BTreeMap<NodeId, Before>,
    /// The last term of each leader in which figure 8 was counted, so that a term counts once.
    figure_8: BTreeMap<NodeId, Term>,
    unflushed: BTreeMap<NodeId, Term>,
    /// Target of the transfer that the leader of a term has begun.
    transfers: BTreeMap<Term, NodeId>,
}

impl Coverage {
    #[must_use]
    pub const fn counts(&self) -> &BTreeMap<&'static str, u64> {
        &self.counts
    }

    pub fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_insert(0) += 1;
    }

    pub fn observe(&mut self, nodes: &[SimNode], place: usize) {
        let node = &nodes[place];
        let Some(running) = &node.running else { return };
        let Some(serving) = node.serving() else { return };
        let raft = serving.batcher.raft();
        let installed = running.counters.value("batcher_checkpoints_installed").unwrap_or(0);
        let now = Before {
            start_count: node.start_count,
            last: raft.last_id(),
            commit: raft.commit_index(),
            installed,
        };
        if let Some(before) = self.before.insert(node.id, now)
            && before.start_count == node.start_count
            && before.installed < installed
            && before.last.index > before.commit
            && contradicts(nodes, before.last)
        {
            self.count(rare::INSTALL_IN_CONFLICT);
        }
        if raft.role() == Role::Leader {
            self.observe_leader(nodes, place);
        }
    }

    fn observe_leader(&mut self, nodes: &[SimNode], place: usize) {
        let node = &nodes[place];
        let Some(serving) = node.serving() else { return };
        let raft = serving.batcher.raft();
        let term = raft.term();
        match raft.transfer_target() {
            Some(target) => drop(self.transfers.insert(term, target)),
            // The transfer was given up, so the next election has nothing to do with it.
            None => drop(self.transfers.remove(&term)),
        }
        if let Some((began_in, target)) = self.transfers.first_key_value().map(|(term, to)| (*term, *to))
            && began_in < term
        {
            self.transfers.remove(&began_in);
            self.count(if target == node.id { rare::TRANSFER_WON } else { rare::TRANSFER_RACE });
        }
        let flushed = serving.writer.store().flushed_index();
        if raft.commit_index() > flushed && self.unflushed.insert(node.id, term) != Some(term) {
            self.count(rare::COMMITTED_UNFLUSHED);
        }
        if self.figure_8.get(&node.id) != Some(&term) && has_shape_of_figure_8(nodes, place) {
            self.figure_8.insert(node.id, term);
            self.count(rare::FIGURE_8);
        }
    }
}

/// Whether the newest leader's log lacks this entry.
fn contradicts(nodes: &[SimNode], last: EntryId) -> bool {
    let leaders = nodes.iter().filter_map(SimNode::serving).map(|serving| serving.batcher.raft());
    let newest = leaders.filter(|raft| raft.role() == Role::Leader).max_by_key(|raft| raft.term());
    newest.is_some_and(|leader| !leader.log().contains(last))
}

/// Whether this leader's last entry of an older term is flushed on a quorum but not committed, and a voter without it
/// could be elected.
fn has_shape_of_figure_8(nodes: &[SimNode], place: usize) -> bool {
    let Some(leader) = nodes[place].serving() else { return false };
    let raft = leader.batcher.raft();
    let term = raft.term();
    let commit = raft.commit_index();
    let mut index = raft.last_id().index;
    while index > commit && raft.term_at(index) == Some(term) {
        index = index.prev();
    }
    if index <= commit {
        return false;
    }
    let held = raft.term_at(index);
    let holds = |node: &&SimNode| {
        node.serving().is_some_and(|serving| {
            serving.writer.store().flushed_index() >= index && serving.batcher.raft().term_at(index) == held
        })
    };
    let voters = raft.membership().voters();
    let entry = held.map(|held| EntryId::new(held, index));
    let could_take_it_away = |node: &SimNode| {
        let Some(serving) = node.serving() else { return false };
        let log = serving.batcher.raft();
        voters.contains(&node.id)
            && log.last_id().term > entry.map_or(term, |entry| entry.term)
            && entry.is_some_and(|entry| !log.log().contains(entry))
    };
    nodes.iter().any(could_take_it_away)
        && nodes.iter().filter(|node| voters.contains(&node.id)).filter(holds).count() > voters.len() / 2
}
