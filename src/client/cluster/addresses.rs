//! Where the nodes are now. They can move while programs run, and each node reports the addresses of all.
//!
//! All clients of a [`Cluster`](crate::Cluster) share this. So a program that opens clients again and again needs the addresses of
//! its list only for the first one.
//!
//! It also remembers which node processes the clients have seen. `links/own_cluster.rs` uses them to tell the cluster from a copy of its
//! data.
//!
//! The `note_…` methods take `&self`, but change this shared state under a lock. Nothing is sent or written to a disk.

use std::sync::{Arc, Mutex};

use tercet_core::base::address::Address;
use tercet_core::base::ids::{ClusterId, NodeId};
use tercet_core::base::limits::NODES_MAX;
use tercet_core::protocol::client::{MemberStart, Purpose};

use crate::system::process::lock_unless_forked;

/// While a node moves, some nodes report its old address and some its new one.
const REPORTS_PER_NODE: usize = 2;
/// Reports of removed nodes are forgotten when there are too many.
const REPORTS_MAX: usize = 2 * REPORTS_PER_NODE * NODES_MAX;

/// What the nodes have reported to the clients of one `Cluster`.
#[derive(Clone, Debug, Default)]
pub(crate) struct KnownAddresses(Arc<Mutex<Known>>);

#[derive(Debug, Default)]
struct Known {
    /// The cluster's id as control connections get it.
    control_id: Option<ClusterId>,
    /// The cluster's id as publishers and subscribers get it.
    stream_id: Option<ClusterId>,
    /// The node that answered last at an address of the client's list.
    listed: Vec<NodeAddress>,
    /// The processes that each listed server has reported last. The latest report is at the end.
    starts: Vec<ListedStarts>,
    /// The processes that belong to the cluster of the listed servers. The latest one is the last.
    seen_processes: Vec<MemberStart>,
    /// A listed server reports another address for itself: it is behind a NAT or a balancer, or it is a copy.
    has_foreign_address: bool,
    /// The addresses that nodes have reported for the members. The latest report is at the end.
    reported: Vec<NodeAddress>,
}

impl Known {
    fn cluster_id(&self, purpose: Purpose) -> Option<ClusterId> {
        if purpose == Purpose::Control { self.control_id } else { self.stream_id }
    }

    fn set_cluster_id(&mut self, purpose: Purpose, id: ClusterId) {
        if purpose == Purpose::Control {
            self.control_id = Some(id);
        } else {
            self.stream_id = Some(id);
        }
    }
}

#[derive(PartialEq, Eq, Debug)]
struct NodeAddress {
    node: NodeId,
    address: Address,
}

/// The message `starts`, which identifies the processes of a node and its peers. A copy of the cluster has other processes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Starts {
    pub cluster_id: ClusterId,
    pub members: Vec<MemberStart>,
}

/// The last `starts` message from an address of the client's list.
#[derive(Clone, Debug)]
pub(crate) struct ListedStarts {
    pub address: Address,
    pub starts: Starts,
}

impl KnownAddresses {
    /// Returns the default value if the lock stays taken, as it can in a forked child.
    fn read<T: Default>(&self, read: impl FnOnce(&Known) -> T) -> T {
        lock_unless_forked(&self.0).map_or_else(T::default, |known| read(&known))
    }

    /// The cluster to which the reports belong, as nodes name it to clients with this purpose.
    pub(crate) fn cluster_id(&self, purpose: Purpose) -> Option<ClusterId> {
        self.read(|known| known.cluster_id(purpose))
    }

    /// Whether the cluster of an answer is the one to which the reports belong. `None`: its id isn't known. Control connections get
    /// the id in the data directory, of which clients know only the first half.
    pub(crate) fn is_same_cluster(&self, purpose: Purpose, found: ClusterId) -> Option<bool> {
        if let Some(known) = self.cluster_id(purpose) {
            return Some(known == found);
        }
        let other = self.cluster_id(Purpose::Publisher).filter(|_| purpose == Purpose::Control);
        other.map(|other| other.has_same_origin(found))
    }

    /// The node that answered last at an address of the client's list.
    pub(crate) fn node_at(&self, listed: &Address) -> Option<NodeId> {
        self.read(|known| {
            known.listed.iter().find(|answer| answer.address == *listed).map(|answer| answer.node)
        })
    }

    /// Where this node is according to the others. The latest report comes first.
    pub(crate) fn of_node(&self, node: NodeId) -> Vec<Address> {
        self.read(|known| {
            let reports = known.reported.iter().rev().filter(|report| report.node == node);
            reports.map(|report| report.address.clone()).collect()
        })
    }

    /// A node has answered at an address of the client's list.
    pub(crate) fn note_answer(&self, listed: &Address, node: NodeId, purpose: Purpose, cluster: ClusterId) {
        let Some(mut known) = lock_unless_forked(&self.0) else { return };
        if known.cluster_id(purpose).is_some_and(|before| before != cluster) {
            // A new cluster has replaced the old cluster. Only the latest `starts` stays, because this handshake has just stored it.
            let starts = Vec::from_iter(known.starts.pop());
            let seen_processes = starts.iter().flat_map(|last| last.starts.members.clone()).collect();
            *known = Known { starts, seen_processes, ..Known::default() };
        }
        known.set_cluster_id(purpose, cluster);
        known.listed.retain(|answer| answer.address != *listed);
        known.listed.push(NodeAddress { node, address: listed.clone() });
    }

    pub(crate) fn note_starts(&self, starts: ListedStarts) {
        let Some(mut known) = lock_unless_forked(&self.0) else { return };
        known.starts.retain(|old| old.address != starts.address);
        known.starts.push(starts);
    }

    pub(crate) fn starts(&self) -> Vec<ListedStarts> {
        self.read(|known| known.starts.clone())
    }

    pub(crate) fn note_seen_processes(&self, starts: &Starts, has_foreign_address: bool) {
        let Some(mut known) = lock_unless_forked(&self.0) else { return };
        known.has_foreign_address |= has_foreign_address;
        known.seen_processes.retain(|old| !starts.members.contains(old));
        known.seen_processes.extend(&starts.members);
        let excess = known.seen_processes.len().saturating_sub(REPORTS_MAX);
        known.seen_processes.drain(..excess);
    }

    pub(crate) fn has_foreign_address(&self) -> bool {
        self.read(|known| known.has_foreign_address)
    }

    /// Whether the clients know processes of their cluster, but this message names none of them.
    pub(crate) fn has_only_unknown_processes(&self, new: &Starts) -> bool {
        self.read(|known| {
            !known.seen_processes.is_empty()
                && !new.members.iter().any(|it| known.seen_processes.contains(it))
        })
    }

    pub(crate) fn note_report(&self, node: NodeId, address: Address) {
        let Some(mut known) = lock_unless_forked(&self.0) else { return };
        let reported = &mut known.reported;
        let report = NodeAddress { node, address };
        reported.retain(|known| *known != report);
        reported.push(report);
        let is_same = |report: &NodeAddress| report.node == node;
        if reported.iter().filter(|report| is_same(report)).count() > REPORTS_PER_NODE {
            if let Some(oldest) = reported.iter().position(is_same) {
                reported.remove(oldest);
            }
        } else if reported.len() > REPORTS_MAX {
            reported.remove(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::base::address::Address;
    use tercet_core::base::ids::{ClusterId, Incarnation, NodeId, StartId};
    use tercet_core::protocol::client::Purpose;

    use super::{KnownAddresses, MemberStart, REPORTS_MAX, Starts};

    fn at(port: u16) -> Address {
        Address::Name { host: "node".to_owned(), port }
    }

    #[test]
    fn latest_reports_count() {
        let known = KnownAddresses::default();
        for port in [1, 2, 1, 3, 3] {
            known.note_report(NodeId(1), at(port));
        }
        assert_eq!(known.of_node(NodeId(1)), [at(3), at(1)]);
        // It moves back.
        known.note_report(NodeId(1), at(1));
        assert_eq!(known.of_node(NodeId(1)), [at(1), at(3)]);
        for node in 2..=1000 {
            known.note_report(NodeId(node), at(node));
        }
        assert_eq!(known.of_node(NodeId(1)), [], "it was removed long ago");
        assert_eq!(known.of_node(NodeId(1000)), [at(1000)]);
        assert_eq!(known.0.lock().unwrap().reported.len(), REPORTS_MAX);
    }

    fn starts(tags: &[u16]) -> Starts {
        let member = |tag: &u16| MemberStart {
            node_id: NodeId(1),
            incarnation: Incarnation(1),
            start: StartId::default(),
            tag: *tag,
        };
        Starts { members: tags.iter().map(member).collect(), ..Starts::default() }
    }

    #[test]
    fn stranger_has_no_common_process() {
        for (one, other, has_only_unknown_processes) in
            [(starts(&[10, 20]), starts(&[20, 30]), false), (starts(&[10, 20]), starts(&[21, 30]), true)]
        {
            for (listed, new) in [(&one, &other), (&other, &one)] {
                let known = KnownAddresses::default();
                known.note_seen_processes(listed, false);
                assert_eq!(
                    known.has_only_unknown_processes(new),
                    has_only_unknown_processes,
                    "{listed:?} and {new:?}"
                );
            }
        }
    }

    #[test]
    fn reports_belong_to_one_cluster() {
        let known = KnownAddresses::default();
        known.note_answer(&at(1), NodeId(1), Purpose::Control, ClusterId(7));
        known.note_answer(&at(1), NodeId(1), Purpose::Publisher, ClusterId(8));
        known.note_report(NodeId(1), at(2));
        assert_eq!(known.cluster_id(Purpose::Control), Some(ClusterId(7)));
        assert_eq!(known.cluster_id(Purpose::Subscriber), Some(ClusterId(8)));
        assert_eq!(known.node_at(&at(1)), Some(NodeId(1)));
        known.note_answer(&at(1), NodeId(2), Purpose::Subscriber, ClusterId(9));
        assert_eq!((known.of_node(NodeId(1)).len(), known.node_at(&at(1))), (0, Some(NodeId(2))));
        let is_same = |purpose, id| known.is_same_cluster(purpose, ClusterId(id));
        assert_eq!(
            (is_same(Purpose::Publisher, 9), is_same(Purpose::Publisher, 8)),
            (Some(true), Some(false))
        );
        assert_eq!(
            (is_same(Purpose::Control, 5), is_same(Purpose::Control, 5 << 64)),
            (Some(true), Some(false))
        );
        let known = KnownAddresses::default();
        known.note_answer(&at(1), NodeId(1), Purpose::Control, ClusterId(7));
        assert_eq!(known.is_same_cluster(Purpose::Publisher, ClusterId(7)), None);
    }
}
