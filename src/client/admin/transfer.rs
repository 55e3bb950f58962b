//! Moves leadership to another voter, and waits until a node's status confirms the new leader.
//!
//! The old leader's reply can be outdated, so the new term comes from a status. A transfer changes no membership.

use tercet_core::base::ids::NodeId;
use tercet_core::protocol::client::{ClientMessage, NodeRole, ServerMessage, TransferOutcome};

use crate::cluster::Cluster;
use crate::error::Error;
use crate::requests::single::{Requester, Verdict};

impl Cluster {
    /// Moves leadership to another node, without an error to any client. Returns the new leader's term.
    ///
    /// # Errors
    /// The node is no voter or doesn't catch up, another transfer is running, or there is no leader in time.
    pub fn transfer_leadership(&self, to: u16) -> Result<u64, Error> {
        // No node has the id zero.
        if to == 0 {
            return Err(Error::NotAVoter { node: to });
        }
        Requester::new(self)?.transfer_leadership(NodeId(to))
    }
}

impl Requester {
    /// Makes `to` the leader, and returns its term. Only a status confirms it: the old leader can be wrong.
    pub(crate) fn transfer_leadership(&mut self, to: NodeId) -> Result<u64, Error> {
        let node = to.0;
        self.ask(
            |request_id, leader| {
                if leader == to {
                    ClientMessage::StatusQuery { request_id }
                } else {
                    ClientMessage::TransferLeadership { request_id, to }
                }
            },
            |answer| {
                Some(match answer {
                    ServerMessage::TransferReply { outcome, .. } => match outcome {
                        TransferOutcome::Done => Verdict::LeaderIs(to),
                        TransferOutcome::NotAVoter => Verdict::Failed(Error::NotAVoter { node }),
                        TransferOutcome::TimedOut => Verdict::Failed(Error::TransferTimedOut { node }),
                        TransferOutcome::InProgress => Verdict::Failed(Error::TransferInProgress),
                        TransferOutcome::NotLeader(_) => Verdict::Retry(None),
                    },
                    ServerMessage::Status { status, .. } => match status.leader_id {
                        Some(leader) if leader != to => Verdict::LeaderIs(leader),
                        // The status names `to` as the leader. If `to` itself has answered, its role must agree.
                        Some(_) if status.node_id != to || status.role == NodeRole::Leader => {
                            Verdict::Done(status.term.0)
                        }
                        _ => Verdict::Retry(None),
                    },
                    _ => return None,
                })
            },
        )
    }
}
