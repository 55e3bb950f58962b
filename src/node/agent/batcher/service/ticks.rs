//! Finds a node with wrong replies within a second.
//!
//! A comparison of the states calls the program, so it is rare. But a wrong leader can give many replies until then. So while events
//! arrive, the leader appends a `tick` twice a second. There each service reports a checksum of its replies and the number of its outputs.
//! Every node counts these sums for itself, as it does with votes.

use std::collections::VecDeque;

use tercet_core::base::ids::{LogIndex, NodeId, Offset, Term};
use tercet_core::entry::TICKS_SINCE;

use super::{Services, View};
use crate::agent::batcher::context::Context;
use crate::agent::batcher::peers::Peers;
use crate::protocol::peer::{Report, TICK_SUMS_MAX, TickSum};

#[derive(Default)]
pub(super) struct Ticks {
    /// The newest is last. Older ones stay for nodes that are late.
    own: VecDeque<TickSum>,
    is_unsent: bool,
    /// The last tick that this node has appended as leader.
    appended: Option<AppendedTick>,
    /// The last tick at which nodes differed, and no majority agreed with this one.
    pub(super) disputed: LogIndex,
}

#[derive(Clone, Copy)]
struct AppendedTick {
    term: Term,
    last_offset: Offset,
    at_ns: u64,
}

impl Ticks {
    pub(super) fn add(&mut self, sum: TickSum) {
        if self.own.len() == TICK_SUMS_MAX {
            self.own.pop_front();
        }
        self.own.push_back(sum);
        self.is_unsent = true;
    }

    /// The service has dropped its state.
    pub(super) fn clear(&mut self) {
        self.own.clear();
        self.is_unsent = true;
    }

    pub(super) fn send(&mut self, peers: &mut Peers, cx: &Context) {
        if std::mem::take(&mut self.is_unsent) {
            for slot in
                (0..peers.len()).filter(|slot| peers[*slot].has_current_protocol()).collect::<Vec<_>>()
            {
                peers.report(slot, Report::TickSums { sums: self.own.iter().copied().collect() }, cx);
            }
        }
    }
}

impl Services {
    /// Whether this node has appended a tick in this term. The rules for calls change at a tick, so one must precede the first call.
    pub fn has_ticked_in(&self, term: Term) -> bool {
        self.ticks.appended.is_some_and(|tick| tick.term == term)
    }

    pub fn can_tick(view: &View<'_>) -> bool {
        view.cx.raft.is_leader()
            && view.stored().is_some()
            && view.members.configurations().newest().cluster_version >= TICKS_SINCE
    }

    pub fn is_tick_due(&self, view: &View<'_>) -> bool {
        let last_offset = view.cx.log.last().last_offset();
        let is_due = |tick: AppendedTick| {
            last_offset > tick.last_offset && view.cx.now_ns >= tick.at_ns + self.limits.tick_every_ns
        };
        Self::can_tick(view) && self.ticks.appended.map_or(last_offset > Offset::ZERO, is_due)
    }

    pub fn note_appended_tick(&mut self, cx: &Context) {
        self.ticks.appended = Some(AppendedTick {
            term: cx.raft.term(),
            last_offset: cx.log.last().last_offset(),
            at_ns: cx.now_ns,
        });
    }

    pub fn count_ticks(&mut self, view: &View<'_>) {
        let quorum = self.collect_ballots(LogIndex::ZERO, view).quorum();
        let is_voter = |node: NodeId| view.cx.raft.membership().is_voter(node);
        let of_voters =
            || view.peers.iter().filter(|peer| is_voter(peer.id())).flat_map(|peer| &peer.tick_sums);
        let own_weight = usize::from(is_voter(view.cx.settings.node_id));
        for own in &self.ticks.own {
            let count = |sum: &TickSum| of_voters().filter(|other| *other == sum).count();
            let mut differing =
                of_voters().filter(|other| other.index == own.index && other.sum != own.sum).peekable();
            if differing.peek().is_some() && count(own) + own_weight < quorum {
                self.ticks.disputed = self.ticks.disputed.max(own.index);
            }
            if differing.any(|other| count(other) >= quorum) {
                self.votes.outvoted_at = self.votes.outvoted_at.max(own.index);
            }
        }
    }
}
