//! Nodes that must refuse new clients, for example because their certificates have expired.

use crate::sim::cluster::{Cluster, LATE_EVENTS};
use crate::sim::coverage::rare;
use crate::sim::node::SimNode;
use crate::sim::report::Violation;
use tercet::base::clock::NS_PER_S;
use tercet::base::tls::ClientRefusal;

/// Longer than a transfer of leadership, even if the target declines.
const TRANSFER_NS: u64 = 2 * NS_PER_S;

impl Cluster {
    /// A leader that refuses new clients is replaced by a node that accepts them. Once all refuse them, the leader continues.
    ///
    /// # Errors
    /// One of the two is not true, or an invariant does not hold meanwhile.
    pub fn refuse_clients(&mut self) -> Result<(), Violation> {
        // With slow disks, a transfer can fail. The next one comes a minute later.
        let is_slow =
            self.world.borrow().peer_delay_ns > 0 || self.nodes.iter().any(|node| node.flush_ns > 0);
        let Some(old) = self.leading_place().filter(|_| !is_slow) else { return Ok(()) };
        self.nodes[old].set_client_refusal(Some(ClientRefusal::Certificate));
        self.advance(self.now_ns() + TRANSFER_NS, |_| false)?;
        let Some(new) = self.leading_place().filter(|new| *new != old) else {
            let what = format!("node {} leads, but refuses new clients", self.nodes[old].id);
            return Err(Violation::new("the leader accepts clients", what));
        };
        self.nodes.iter().for_each(|node| node.set_client_refusal(Some(ClientRefusal::Certificate)));
        self.publishers.iter_mut().for_each(|publisher| publisher.publish_more(LATE_EVENTS));
        self.advance(self.now_ns() + TRANSFER_NS, |_| false)?;
        if self.leading_place() != Some(new) {
            let what = format!("node {} did not continue", self.nodes[new].id);
            return Err(Violation::new("a leader continues if all nodes refuse clients", what));
        }
        self.coverage.count(rare::CLIENTS_REFUSED);
        Ok(())
    }

    #[must_use]
    pub fn leading_place(&self) -> Option<usize> {
        let leads = |node: &SimNode| node.serving().is_some_and(|serving| serving.batcher.raft().is_leader());
        self.nodes.iter().position(leads)
    }
}
