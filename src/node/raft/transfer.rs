//! Leadership transfer (Raft thesis, section 3.10): for a planned stop, on request, or because the disk has stalled.
//!
//! The leader stops taking proposals. Once all entries are committed, and stable at the target, it sends
//! `TimeoutNow`, and the target campaigns at once. So each client still gets its answers. If the `Transfer` timer
//! expires first, the leader gives up and accepts proposals again.
//!
//! Without a transfer, the followers would first have to notice that the leader is gone. This file changes the transfer in progress,
//! its timer and the flag `disk_stalled`. With a stalled disk, the leader steps down at once, unless it is the only voter.

use tercet_core::base::ids::NodeId;

use super::message::Message;
use super::node::Raft;
use super::progress::Progress;
use super::ready::Role;
use super::state::{Leading, Transfer};
use super::timer::TimerKind;

/// Why a leadership transfer was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum TransferError {
    #[error("this node does not lead")]
    NotLeader,
    /// The target is unknown, a learner, or this node itself.
    #[error("the target must be another voter")]
    NotAVoter,
    #[error("another transfer is in progress")]
    InProgress,
}

impl Raft {
    /// Starts a transfer to `target`. Do not propose entries until [`Raft::is_transferring`] returns `false`. Then
    /// this node no longer leads, or the transfer was given up.
    pub fn transfer_to(&mut self, target: NodeId) -> Result<(), TransferError> {
        let is_voter = self.memberships.newest().is_voter(target) && target != self.config.id;
        let Some(leading) = &mut self.leading else { return Err(TransferError::NotLeader) };
        if !is_voter {
            return Err(TransferError::NotAVoter);
        }
        if leading.transfer.is_some() {
            return Err(TransferError::InProgress);
        }
        leading.transfer = Some(Transfer { target, is_requested: false });
        self.timers.set(TimerKind::Transfer);
        self.advance_transfer();
        Ok(())
    }

    pub fn transfer_target(&self) -> Option<NodeId> {
        self.leading.as_ref()?.transfer.map(|transfer| transfer.target)
    }

    /// Whether a transfer is in progress. Then entries must not be proposed.
    pub fn is_transferring(&self) -> bool {
        self.leading.as_ref().is_some_and(|leading| leading.transfer.is_some())
    }

    /// The best voter to transfer leadership to: one that answered recently, and of these the one with the longest
    /// stable log.
    pub fn best_successor(&self) -> Option<NodeId> {
        let leading = self.leading.as_ref()?;
        let voters = leading.peers.iter().filter(|peer| self.memberships.newest().is_voter(peer.peer()));
        // The lowest id wins a tie, so that the choice is deterministic.
        let best =
            voters.max_by_key(|peer| (peer.is_recent(), peer.stable(), std::cmp::Reverse(peer.peer())))?;
        Some(best.peer())
    }

    /// The next voter after `node`, in the order of their ids, that answered recently. After the last comes the first.
    pub fn successor_after(&self, node: NodeId) -> Option<NodeId> {
        let peers = self.leading.as_ref()?.peers.iter().filter(|peer| peer.is_recent());
        let voters = peers.map(Progress::peer).filter(|peer| self.memberships.newest().is_voter(*peer));
        voters.min_by_key(|peer| (*peer <= node, *peer))
    }

    /// Sends `TimeoutNow` once, as soon as all entries are committed and stable at the target.
    pub(super) fn advance_transfer(&mut self) {
        let last = self.log.last_index();
        let commit = self.commit;
        let term = self.term();
        let Some(Leading { peers, transfer: Some(transfer), .. }) = &mut self.leading else { return };
        let target = transfer.target;
        let caught_up = peers.iter().any(|peer| peer.peer() == target && peer.stable() == last);
        if caught_up && commit == last && !transfer.is_requested {
            transfer.is_requested = true;
            self.send(target, Message::TimeoutNow { term });
        }
    }

    /// Gives up the transfer. If the target campaigns all the same, its higher term deposes this node.
    pub(super) fn transfer_fired(&mut self) {
        if let Some(leading) = &mut self.leading {
            leading.transfer = None;
        }
    }

    /// Reports whether the disk has stalled. Until it recovers, this node neither leads nor campaigns, even if its
    /// heartbeats arrive (PITFALLS 12). A leader asks its best successor to campaign at once, caught up or not,
    /// because nothing more can become stable here. Report a leader's disk only while other disks make progress.
    /// Otherwise another leader would do no better.
    pub fn set_disk_stalled(&mut self, stalled: bool) {
        self.disk_stalled = stalled;
        // The only voter keeps leading, because no other node could take over.
        if !stalled || self.leading.is_none() || self.memberships.newest().quorum() == 1 {
            return;
        }
        if let Some(successor) = self.best_successor() {
            self.send(successor, Message::TimeoutNow { term: self.term() });
        }
        self.step_down();
        assert!(self.role != Role::Leader, "a node with a stalled disk must not lead");
    }
}
