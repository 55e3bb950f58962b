//! Transfer of leadership: when an operator requests it, before this node stops, and when it refuses new clients.
//!
//! A leader whose service or archive fails also requests a transfer. The Raft core accepts no entries during a transfer, so starting at
//! once would let publishers wait while the target catches up. [`LeadershipTransfer`] therefore holds one request, starts it when the
//! target is nearly up to date, and gives up after a timeout.

use tercet_core::base::clock::NS_PER_S;
use tercet_core::base::ids::{LogIndex, NodeId};
use tercet_core::protocol::client::{ServerMessage, TransferOutcome};

use super::raft_timeouts::RaftTimeouts;
use crate::agent::batcher::context::Context;
use crate::agent::batcher::peers::Peers;
use crate::agent::rings::commands::ReplyTo;
use crate::raft::{ProgressState, Raft};

/// The core starts the transfer once all but this many entries were sent to the target. Proposals stop meanwhile. With a slow
/// disk, the target always has many entries to flush.
const LAG_MAX: u64 = 64;
const TIMEOUT_NS: u64 = 2 * NS_PER_S;
/// A leader that refuses new clients asks all others in turn, at most this often. Its open connections wait meanwhile.
const REFUSAL_INTERVAL_NS: u64 = 60 * NS_PER_S;

#[derive(Clone, Copy, Debug)]
struct Request {
    target: NodeId,
    deadline_ns: u64,
    /// `None`: this node has requested the transfer itself.
    reply_to: Option<ReplyTo>,
    /// The core has started the transfer.
    is_started: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Wait,
    Start,
    Finish(TransferOutcome<'static>),
    /// A third node has become the leader, or no leader was elected before the deadline.
    GiveUp,
}

impl Request {
    /// `leader` is the leader that the node `own` knows. `is_close`: the target is nearly up to date.
    fn next_step(&self, leader: Option<NodeId>, own: NodeId, is_close: bool, now_ns: u64) -> Step {
        let is_late = now_ns >= self.deadline_ns;
        match leader {
            Some(leader) if leader == own => match () {
                // The core isn't transferring now. So if this node still leads, a started transfer has failed.
                () if self.is_started || is_late => Step::Finish(TransferOutcome::TimedOut),
                () if is_close => Step::Start,
                () => Step::Wait,
            },
            Some(leader) if leader == self.target => Step::Finish(TransferOutcome::Done),
            None if !is_late => Step::Wait,
            _ => Step::GiveUp,
        }
    }
}

/// The voters are asked in a circle, so a round is over when `first` would be asked again.
#[derive(Clone, Copy, Debug)]
struct AskedVoters {
    first: NodeId,
    last: NodeId,
}

/// The transfer under way, if any.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeadershipTransfer {
    request: Option<Request>,
    /// This node stops, and has requested its last transfer.
    is_last: bool,
    /// The first and the last node that were asked because this one refuses new clients.
    asked: Option<AskedVoters>,
    /// When the next round may begin, after all voters have declined.
    next_ask_ns: u64,
}

impl LeadershipTransfer {
    /// Requests a transfer to the next voter, because this node refuses new clients. Returns that voter, or `None` if no request is due.
    pub fn request_for_clients(&mut self, raft: &Raft, now_ns: u64) -> Option<NodeId> {
        if self.is_last || self.request.is_some() || now_ns < self.next_ask_ns {
            return None;
        }
        let target = raft.successor_after(self.asked.map_or(raft.id(), |asked| asked.last))?;
        let first = self.asked.map_or(target, |asked| asked.first);
        if self.asked.is_some() && target == first {
            // All have declined.
            self.asked = None;
            self.next_ask_ns = now_ns + REFUSAL_INTERVAL_NS;
            return None;
        }
        self.asked = Some(AskedVoters { first, last: target });
        self.request(target, None, now_ns);
        Some(target)
    }

    /// This node accepts new clients, or does not lead.
    pub const fn forget_refusals(&mut self) {
        self.asked = None;
        self.next_ask_ns = 0;
    }

    /// Whether the core has started the transfer.
    pub fn is_started(&self) -> bool {
        self.request.is_some_and(|request| request.is_started)
    }

    pub const fn is_requested(&self) -> bool {
        self.request.is_some()
    }

    /// `reply_to` is `None` if no client has requested it.
    pub fn request(&mut self, target: NodeId, reply_to: Option<ReplyTo>, now_ns: u64) {
        self.request =
            Some(Request { target, deadline_ns: now_ns + TIMEOUT_NS, reply_to, is_started: false });
    }

    /// Records that the node stops. Returns true only at the first call, when the caller must request the last transfer.
    pub const fn begin_last(&mut self) -> bool {
        !std::mem::replace(&mut self.is_last, true)
    }

    /// Decides the next step of the request. Call this only while the Raft core is not transferring leadership.
    pub fn next_step(&self, raft: &Raft, last: LogIndex, now_ns: u64) -> Step {
        let Some(request) = self.request else { return Step::Wait };
        // The target is close if it receives entries as they are appended.
        let is_close = raft.progress(request.target).is_some_and(|progress| {
            progress.state() == ProgressState::Replicate && last.since(progress.next().prev()) <= LAG_MAX
        });
        request.next_step(raft.leader(), raft.id(), is_close, now_ns)
    }

    /// Passes leadership to the target. False if the core refuses.
    pub fn start(&mut self, raft: &mut Raft, timeouts: &mut RaftTimeouts, peers: &Peers) -> bool {
        let Some(request) = &mut self.request else { return false };
        tracing::info!("transferring leadership to node {}", request.target);
        // The target has to flush the last entry and then its vote, and each of them may wait for another flush. It may have
        // connected just now, so the slowest voter counts.
        let voters = peers.iter().filter(|peer| raft.membership().is_voter(peer.id()));
        let ack_ns = voters.map(|peer| peer.ack_clock.last_ns()).max().unwrap_or(0);
        timeouts.set_transfer_ns((4 * ack_ns).min(TIMEOUT_NS));
        request.is_started = raft.transfer_to(request.target).is_ok();
        request.is_started
    }

    pub fn finish(&mut self, outcome: TransferOutcome<'_>, cx: &mut Context) {
        let reply_to = self.request.take().and_then(|request| request.reply_to);
        if let Some(ReplyTo { connection, request_id }) = reply_to {
            cx.answer(connection, &ServerMessage::TransferReply { request_id, outcome });
        }
    }

    /// Before a stop: whether this node has given up leadership, or cannot.
    pub const fn is_last_over(&self, is_leader: bool) -> bool {
        self.is_last && (self.request.is_none() || !is_leader)
    }

    pub fn deadline_ns(&self) -> Option<u64> {
        self.request.map(|request| request.deadline_ns)
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::base::ids::NodeId;
    use tercet_core::protocol::client::TransferOutcome;

    use super::{Request, Step};

    #[test]
    fn transfer_starts_when_the_target_is_close_and_ends_with_a_leader() {
        let own = NodeId(1);
        let target = NodeId(2);
        let third = NodeId(3);
        let request = Request { target, deadline_ns: 100, reply_to: None, is_started: false };
        let step = |request: Request, leader, is_close, now| request.next_step(leader, own, is_close, now);
        assert_eq!(step(request, Some(own), false, 99), Step::Wait);
        assert_eq!(step(request, Some(own), true, 99), Step::Start);
        assert_eq!(step(request, Some(own), true, 100), Step::Finish(TransferOutcome::TimedOut));
        assert_eq!(step(request, None, false, 99), Step::Wait);
        assert_eq!(step(request, None, false, 100), Step::GiveUp);
        assert_eq!(step(request, Some(target), false, 0), Step::Finish(TransferOutcome::Done));
        assert_eq!(step(request, Some(third), false, 0), Step::GiveUp);
        let started = Request { is_started: true, ..request };
        assert_eq!(step(started, Some(own), true, 0), Step::Finish(TransferOutcome::TimedOut), "given up");
    }
}
