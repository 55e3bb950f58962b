//! Keeps a client from crossing between a cluster and its copy.
//!
//! A copy has the cluster's id, and often reports the original's addresses. So a client of staging would follow them into production.
//! But each node names the processes that it is connected to. If it knows another process of a node than the one that this client
//! has reached, the two are not in the same cluster.

use super::{LinkRef, Links};
use crate::base::ids::NodeId;
use crate::client::error::warn::warn;
use crate::protocol::client::{ClientMessage, MemberStart};

/// After the reboot of a machine, one of the two connections is dead. That shows within this many attempts.
const FAILURES_BEFORE_WARNING: u32 = 3;

/// Whether `other` is a start of the same data directory that can't have followed `known`.
fn is_rival(known: MemberStart, other: MemberStart) -> bool {
    let is_same_directory = other.node_id == known.node_id && other.incarnation == known.incarnation;
    is_same_directory && other.start != known.start && other.start.count <= known.start.count
}

impl Links {
    /// A listed server that knows none of these processes, but a rival of one. It may have stopped since.
    fn find_rival(&self, starts: &[MemberStart]) -> Option<(String, NodeId)> {
        let mut strangers = self.addresses.starts();
        strangers.retain(|(_, known)| !known.iter().any(|start| starts.contains(start)));
        strangers.into_iter().find_map(|(address, known)| {
            let rival = starts.iter().find(|other| known.iter().any(|known| is_rival(*known, **other)))?;
            Some((address.to_string(), rival.node_id))
        })
    }

    /// An open connection to a listed server, of whose node the new connection knows another process.
    fn find_contradiction(&self, slot: usize, new_node: NodeId) -> Option<(LinkRef, NodeId)> {
        self.ready().filter(|open| self.is_listed(*open)).find_map(|open| {
            let node = self.node_of(open)?;
            let find = |starts: &[MemberStart]| starts.iter().find(|member| member.node_id == node).copied();
            let (old, new) = (&self.links[open.slot], &self.links[slot]);
            let has_other_start = find(&old.starts)? != find(&new.starts)?;
            let is_twin = node == new_node && old.process != new.process;
            (has_other_start || is_twin).then_some((open, node))
        })
    }

    /// Returns the reason to close a new connection. The user has chosen the listed servers, so those get only a warning.
    pub(super) fn check_for_copy(&mut self, new: LinkRef, new_node: NodeId) -> Option<String> {
        let is_chosen = self.is_listed(new) && self.links[new.slot].uses_first_address();
        if is_chosen {
            let link = &self.links[new.slot];
            self.addresses.note_starts(link.listed(), &link.starts);
        }
        let (address, node) = match self.find_contradiction(new.slot, new_node) {
            Some((open, node)) => {
                // If that process is gone, this ends its connection.
                self.send(open, &ClientMessage::Ping { request_id: 0 });
                (self.address_of(open).to_string(), node)
            }
            None => self.find_rival(&self.links[new.slot].starts)?,
        };
        let text = format!(
            "it knows another process as node {node} than {address} does, so one of them runs on a copy of the data"
        );
        let link = &mut self.links[new.slot];
        if (is_chosen || link.failures >= FAILURES_BEFORE_WARNING)
            && !std::mem::replace(&mut link.has_warned, true)
        {
            warn(format_args!(
                "{}: {text}; check the list of servers, and use `tercet restore` for copies",
                link.address
            ));
        }
        (!is_chosen).then_some(text)
    }
}
