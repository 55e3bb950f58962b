//! Keeps a client from crossing between a cluster and its copy.
//!
//! A copy has the cluster's id, and often reports the original's addresses. So a client of staging would follow them into production.
//! But each node names the processes that it is connected to, and the client compares those with the ones that it knows:
//!
//! * If two processes can't both be the same node, one is a copy. The client doesn't use the reported address.
//! * Otherwise, one common process shows that the node is in the same cluster.
//! * Without one, a copy looks like a restart or a cut network. The client uses the address, and warns.
//!
//! A restart needs no warning at an address that both the user and the cluster have named.
//!
//! A *start* identifies one run of a node, and has a count that grows with restarts. The checks record the starts for all clients of the
//! `Cluster`, log warnings, and can send a ping. The caller closes the connection.

use std::fmt::Display;

use tercet_core::base::ids::{ClusterId, NodeId};
use tercet_core::protocol::client::{ClientHelloAccept, ClientMessage, MemberAddress, MemberStart};

use super::{LinkRef, Links};
use crate::cluster::addresses::{ListedStarts, Starts};
use crate::error::warn::warn;

/// After the reboot of a machine, one of the two connections is dead. That shows within this many attempts.
const FAILURES_BEFORE_WARNING: u32 = 3;
/// The id of the ping that shows whether the process of an open connection still runs.
const PROBE_ID: u64 = u64::MAX;

/// Whether `other` is a start of the same data directory that can't have followed `known`.
fn is_rival(known: MemberStart, other: MemberStart) -> bool {
    let is_same_directory = other.node_id == known.node_id && other.incarnation == known.incarnation;
    is_same_directory && other.start != known.start && other.start.count <= known.start.count
}

/// A node for which the two servers report conflicting starts. `None` if a common start shows that they are in one cluster.
fn find_rival(known: &Starts, new: &Starts) -> Option<NodeId> {
    if known.members.iter().any(|start| new.members.contains(start)) {
        return None;
    }
    let rival = new.members.iter().find(|other| known.members.iter().any(|known| is_rival(*known, **other)));
    rival.map(|rival| rival.node_id)
}

/// A node without peers keeps its start, so its copy shows only as another process at another address.
fn find_twin(known: &ListedStarts, new: &ListedStarts) -> Option<NodeId> {
    let [before] = known.starts.members[..] else { return None };
    let [now] = new.starts.members[..] else { return None };
    let is_other_process = known.address != new.address && before.tag != now.tag;
    (before.start == now.start && is_other_process).then_some(now.node_id)
}

/// The hello of a control connection compares only the id in the data directory, which two clusters can share.
fn are_two_clusters(one: &Starts, other: &Starts) -> bool {
    let ids = [one.cluster_id, other.cluster_id];
    // The id zero is unknown, so it shows no difference.
    !ids.contains(&ClusterId(0)) && one.cluster_id != other.cluster_id
}

impl Links {
    /// Whether the user has named the address of this connection.
    fn is_chosen(&self, link: LinkRef) -> bool {
        self.is_listed(link) && self.links[link.slot].reaches_first_address()
    }

    /// Whether a new connection has another cluster id for publishers than this client's servers.
    pub(super) fn is_of_other_cluster(&self, new: LinkRef) -> bool {
        let differs = |known: &Starts| are_two_clusters(known, &self.links[new.slot].starts);
        let listed = self.addresses.starts();
        // At the listed addresses, a new cluster may have replaced the old one.
        let has_left_list = !self.is_chosen(new) && listed.last().is_some_and(|last| differs(&last.starts));
        has_left_list || self.ready().any(|open| differs(&self.links[open.slot].starts))
    }

    /// Whether both the user and the cluster name this address, and no member has a new address. Unknown processes then mean a restart.
    fn is_at_trusted_address(&self, new: LinkRef, accept: &ClientHelloAccept<'_>) -> bool {
        let link = &self.links[new.slot];
        let is_known = |member: &MemberAddress<'_>| {
            self.addresses.of_node(member.node_id).iter().any(|known| known.to_string() == member.address)
        };
        let is_reported = accept.members.iter().any(|member| link.has_address(member.address));
        self.is_chosen(new)
            && is_reported
            && accept.members.iter().all(is_known)
            && !self.addresses.has_foreign_address()
    }

    /// Warns of a node that names no known process. `Some`: the reason to close the connection.
    pub(super) fn check_for_unknown_processes(
        &self,
        new: LinkRef,
        accept: &ClientHelloAccept<'_>,
    ) -> Option<String> {
        let link = &self.links[new.slot];
        if self.addresses.has_only_unknown_processes(&link.starts) && !self.is_at_trusted_address(new, accept)
        {
            // The node may just have started, and the client doesn't need it yet.
            if accept.leader_id.is_none() && self.ready().next().is_some() {
                return Some("it knows no leader".to_owned());
            }
            warn(format_args!(
                "using node {} at {}, which is connected to no process that this client has met. That is normal after an outage. \
                 But if a copy of the data runs, stop this client: it may have changed sides",
                accept.node_id, link.address
            ));
        }
        let is_own_address = accept.members.iter().any(|member| link.has_address(member.address));
        self.addresses.note_seen_processes(&link.starts, self.is_chosen(new) && !is_own_address);
        None
    }

    /// Compares a new connection with the earlier answers of the listed servers, which may have stopped since.
    fn compare_with_earlier(&self, slot: usize, is_chosen: bool) -> Option<(String, NodeId)> {
        let link = &self.links[slot];
        let new = ListedStarts { address: link.listed().clone(), starts: link.starts.clone() };
        let found = self.addresses.starts().iter().find_map(|known| {
            // At a reported address, a twin can be the same node after a move. It only counts as an unknown process.
            let node =
                find_rival(&known.starts, &new.starts).or(find_twin(known, &new).filter(|_| is_chosen))?;
            Some((known.address.to_string(), node))
        });
        if is_chosen {
            self.addresses.note_starts(new);
        }
        found
    }

    /// An open connection to a listed server, of whose node the new connection knows another process.
    fn find_contradiction(&self, slot: usize) -> Option<(LinkRef, NodeId)> {
        self.ready().filter(|open| self.is_listed(*open)).find_map(|open| {
            let node = self.node_of(open)?;
            let find = |starts: &[MemberStart]| starts.iter().find(|member| member.node_id == node).copied();
            let old = &self.links[open.slot].starts;
            let new = &self.links[slot].starts;
            (find(&old.members)? != find(&new.members)?).then_some((open, node))
        })
    }

    /// Returns the reason to close a new connection. The user has chosen the listed servers, so those get only a warning.
    pub(super) fn check_for_copy(&mut self, new: LinkRef) -> Option<String> {
        let is_chosen = self.is_chosen(new);
        let earlier = self.compare_with_earlier(new.slot, is_chosen);
        let contradiction = self.find_contradiction(new.slot);
        let explain = |address: &str, node| {
            format!(
                "it knows another process as node {node} than {address} did, so one of them runs on a copy of the data"
            )
        };
        let mut text = earlier.map(|(address, node)| explain(&address, node));
        if let Some((open, node)) = contradiction {
            // The open connection may lead to a process that has died. Then the ping fails, which ends the connection and the
            // contradiction.
            self.send(open, &ClientMessage::Ping { request_id: PROBE_ID });
            let suspicion = explain(&self.address_of(open).to_string(), node);
            if is_chosen && text.is_none() {
                let warning = advise_on_copy(&self.links[new.slot].address, &suspicion);
                self.links[open.slot].warning_if_alive =
                    self.has_later_start(new, open, node).then_some(warning);
                return None;
            }
            text = Some(suspicion);
        }
        let text = text?;
        let link = &mut self.links[new.slot];
        if (is_chosen || link.failures >= FAILURES_BEFORE_WARNING) && !link.has_warned {
            link.has_warned = true;
            warn(format_args!("{}", advise_on_copy(&link.address, &text)));
        }
        (!is_chosen).then_some(text)
    }

    /// False if the node of the new connection may only have missed a restart.
    fn has_later_start(&self, new: LinkRef, open: LinkRef, node: NodeId) -> bool {
        let count_at = |link: LinkRef| {
            let members = &self.links[link.slot].starts.members;
            members.iter().find(|member| member.node_id == node).map(|member| member.start.count)
        };
        count_at(new) >= count_at(open)
    }

    /// An answer to the probe proves that two processes run as the same node.
    pub(super) fn note_pong(&mut self, slot: usize, request_id: u64) {
        if let Some(warning) = self.links[slot].warning_if_alive.take_if(|_| request_id == PROBE_ID) {
            warn(format_args!("{warning}"));
        }
    }
}

fn advise_on_copy(address: &impl Display, text: &str) -> String {
    format!("{address}: {text}; check the list of servers, and use `tercet restore` for copies")
}

#[cfg(test)]
mod tests {
    use tercet_core::base::ids::{Incarnation, StartId};

    use super::{ListedStarts, MemberStart, NodeId, Starts, find_rival, find_twin};

    /// Each start has a count and a nonce, from node 1 on.
    fn answer(port: u16, starts: &[[u64; 2]]) -> ListedStarts {
        let member = |(node, &[count, nonce]): (u16, &[u64; 2])| MemberStart {
            node_id: NodeId(node),
            incarnation: Incarnation(1),
            start: StartId { count, nonce },
            tag: if starts.len() == 1 { port } else { 1 },
        };
        let members = (1..).zip(starts).map(member).collect();
        ListedStarts {
            address: format!("127.0.0.1:{port}").parse().unwrap(),
            starts: Starts { members, ..Starts::default() },
        }
    }

    #[test]
    fn copies_differ_from_restarts() {
        let known = answer(1, &[[2, 10], [2, 20]]).starts;
        let compare = |starts| find_rival(&known, &answer(2, starts).starts);
        assert_eq!(compare(&[[3, 11], [2, 21]]), Some(NodeId(2)));
        assert_eq!(compare(&[[3, 11], [3, 21]]), None, "both have restarted");
        assert_eq!(compare(&[[1, 9], [2, 20]]), None, "node 2 has missed a restart");
        let single = answer(1, &[[1, 10]]);
        assert_eq!(find_twin(&single, &answer(2, &[[1, 10]])), Some(NodeId(1)));
        let mut restarted = single.clone();
        restarted.starts.members[0].tag = 5;
        assert_eq!(find_twin(&single, &restarted), None);
    }
}
