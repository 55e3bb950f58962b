//! A leader that can't write its archive passes leadership on, because the log is trimmed only as far as the leader has archived.
//!
//! It does so only if a majority has archived more than itself. So each transfer lets the log be trimmed further, and leadership
//! doesn't go round when the other nodes fail too.

use tercet_core::base::clock::NS_PER_S;
use tercet_core::base::ids::{NodeId, Offset};

/// The archive retries each second, and a failure may be over by then.
const PATIENCE_NS: u64 = 2 * NS_PER_S;
/// Publishers wait during a transfer, so one that has failed is not repeated at once.
const RETRY_NS: u64 = 10 * NS_PER_S;

/// Another voter, and the first event of the log that it has not archived.
#[derive(Clone, Copy)]
pub(super) struct VoterArchive {
    pub node: NodeId,
    pub end: Offset,
}

/// A period in which the leader's archive stays at `own_end`, while a majority is further. Any progress ends it.
#[derive(Clone, Copy)]
struct Stall {
    own_end: Offset,
    next_transfer_ns: u64,
    transfer_count: usize,
}

#[derive(Default)]
pub(super) struct ArchiveTransfer {
    stall: Option<Stall>,
}

impl ArchiveTransfer {
    /// This node doesn't lead, or its archive works.
    pub const fn reset(&mut self) {
        self.stall = None;
    }

    /// This leader's archive fails, and ends at `own_end`. Returns the node that should lead now.
    pub fn find_successor(
        &mut self,
        own_end: Offset,
        others: &[VoterArchive],
        quorum: usize,
        now_ns: u64,
    ) -> Option<NodeId> {
        let mut ahead = Vec::from_iter(others.iter().filter(|voter| voter.end > own_end));
        self.stall.take_if(|stall| stall.own_end != own_end || ahead.len() < quorum);
        if ahead.len() < quorum {
            return None;
        }
        let new = Stall { own_end, next_transfer_ns: now_ns + PATIENCE_NS, transfer_count: 0 };
        let stall = self.stall.get_or_insert(new);
        if now_ns < stall.next_transfer_ns {
            return None;
        }
        // The voter that has archived most is asked first. Each retry takes the next voter.
        ahead.sort_by_key(|voter| (std::cmp::Reverse(voter.end), voter.node));
        let successor = ahead[stall.transfer_count % ahead.len()];
        assert!(successor.end > own_end, "the next leader can trim more");
        stall.transfer_count += 1;
        stall.next_transfer_ns = now_ns + RETRY_NS;
        Some(successor.node)
    }
}

#[cfg(test)]
mod tests {
    use super::{ArchiveTransfer, NS_PER_S, NodeId, Offset, VoterArchive};

    /// The second and the target of each transfer in half a minute. The others are the nodes 2 and 3.
    fn list_transfers(own_end: impl Fn(u64) -> u64, ends: [u64; 2]) -> Vec<(u64, u16)> {
        let voter = |(end, node)| VoterArchive { node: NodeId(node), end: Offset(end) };
        let others = Vec::from_iter(ends.into_iter().zip(2..).map(voter));
        let mut handover = ArchiveTransfer::default();
        let transfer = |second| {
            let successor = handover.find_successor(Offset(own_end(second)), &others, 2, second * NS_PER_S);
            successor.map(|node| (second, node.0))
        };
        (0..30).filter_map(transfer).collect()
    }

    #[test]
    fn pitfall_80_leader_asks_healthy_voters_in_turn() {
        assert_eq!(list_transfers(|_| 10, [20, 30]), [(2, 3), (12, 2), (22, 3)]);
    }

    #[test]
    fn leader_stays_if_nobody_could_trim_more() {
        assert_eq!(list_transfers(|_| 10, [10, 10]), []);
        assert_eq!(list_transfers(|_| 10, [10, 30]), [], "no majority is ahead");
        assert_eq!(list_transfers(|second| second, [90, 90]), [], "its archive still grows");
    }
}
