//! Which addresses the client uses besides those of its list.
//!
//! 1. If a node can't be reached at the listed address, the client also tries those that the nodes report now. The listed one
//!    always remains, because behind a NAT only that one works.
//! 2. Most clients also connect to the members that aren't listed.
//! 3. Subscribers don't. But when none of their servers can be reached, they ask the other members for the new addresses.
//!
//! So a client continues when nodes move. This file adds and replaces links, chooses their next address, and stores reported addresses for
//! all clients of the `Cluster`. A *slot* is the index of a link; the first `policy.given` slots are the user's list.

use tercet_core::base::address::Address;
use tercet_core::base::clock::NS_PER_MS;
use tercet_core::base::ids::{ClusterId, NodeId};
use tercet_core::base::limits::NODES_MAX;
use tercet_core::net::{LookUp, Resolver};
use tercet_core::protocol::client::ClientHelloAccept;

use super::link::{Link, Stage};
use super::{LinkRef, Links};

/// Most connections: one for each server of the list, and one for each other member.
const LINKS_MAX: usize = 2 * NODES_MAX;
/// A node that is away for less was probably restarted, so its address is right.
const RESTART_NS: u64 = 200 * NS_PER_MS;

impl Links {
    /// The connection to the listed server, if the list has only one.
    pub(crate) fn only_server(&self) -> Option<LinkRef> {
        self.ready().find(|link| link.server() == 0 && self.policy.given == 1)
    }

    /// The addresses that this client may use for its work.
    pub(super) fn servers(&self) -> impl Iterator<Item = &Link> {
        let count = if self.policy.follow_members { self.links.len() } else { self.policy.given };
        self.links.iter().take(count)
    }

    pub(super) const fn is_server(&self, slot: usize) -> bool {
        self.policy.follow_members || slot < self.policy.given
    }

    /// Whether the current or next connection uses the address of the client's list.
    pub(super) fn uses_list(&self, slot: usize) -> bool {
        slot < self.policy.given && self.links[slot].uses_first_address()
    }

    /// Whether this link may connect now. A subscriber uses one server, and unlisted members only while all its servers are away.
    pub(super) fn is_wanted(&self, slot: usize) -> bool {
        let Some(only) = self.policy.only else { return true };
        only == slot || (!self.is_server(slot) && self.has_lost_all_servers())
    }

    fn has_lost_all_servers(&self) -> bool {
        let is_away = |link: &Link| !link.is_ready() && link.failures > 0;
        self.servers().all(is_away) && {
            let now_ns = self.now_ns();
            self.servers().all(|link| now_ns.saturating_sub(link.lost_ns) >= RESTART_NS)
        }
    }

    /// The cluster that must answer, if its id is known.
    pub(super) fn expected_cluster(&self, slot: usize) -> Option<ClusterId> {
        let known = || self.addresses.cluster_id(self.policy.purpose);
        self.cluster_id.or_else(|| if self.uses_list(slot) { None } else { known() })
    }

    /// Any cluster can answer first at the addresses of the client's list.
    pub(super) fn is_expected(&self, slot: usize, found: ClusterId) -> bool {
        match self.cluster_id {
            Some(expected) => expected == found,
            None if self.uses_list(slot) => true,
            None => self.addresses.is_same_cluster(self.policy.purpose, found) == Some(true),
        }
    }

    /// A connection attempt has failed. The next one can use another address of the same node.
    pub(super) fn try_next_address(&mut self, slot: usize, now_ns: u64) {
        let link = &mut self.links[slot];
        link.resolver_mut().note_failure();
        let Some(node) = link.node else { return };
        // A reported address can belong to someone else by now (PITFALLS 47).
        // The id zero is a placeholder: this only asks whether any cluster id is known.
        let can_check = self.cluster_id.is_some()
            || self.addresses.is_same_cluster(self.policy.purpose, ClusterId(0)).is_some();
        if !self.policy.all_addresses && can_check && now_ns.saturating_sub(link.lost_ns) >= RESTART_NS {
            link.use_next_address(self.addresses.of_node(node), self.policy.look_up);
        }
    }

    /// Stores what a node reports about itself and the others.
    pub(super) fn note_members(&mut self, reporter: LinkRef, accept: &ClientHelloAccept<'_>) {
        if self.uses_list(reporter.slot) && !self.policy.all_addresses {
            let listed = self.links[reporter.slot].resolver().address();
            self.addresses.note_answer(listed, accept.node_id, self.policy.purpose, accept.cluster_id);
            let is_own =
                accept.members.iter().any(|member| self.links[reporter.slot].has_address(member.address));
            self.links[reporter.slot].may_be_balancer = !is_own && accept.members.len() > 1;
        }
        for member in &accept.members {
            self.add_member(reporter, member.node_id, member.address);
        }
    }

    /// Stores the address of a member, and connects to it if no connection is for this node. An unspecified address such as
    /// 0.0.0.0 means the host of the reporter.
    pub(super) fn add_member(&mut self, reporter: LinkRef, node: NodeId, text: &str) {
        let Ok(mut address) = text.parse::<Address>() else { return };
        if self.policy.all_addresses {
            return;
        }
        let mut ip = None;
        if let Address::Ip(found) = &mut address {
            if found.ip().is_unspecified() {
                found.set_ip(self.address_of(reporter).ip());
            }
            ip = Some(*found);
        }
        self.addresses.note_report(node, address.clone());
        if self.links.iter().any(|link| link.node == Some(node)) {
            return;
        }
        let is_same = |link: &&mut Link| *link.resolver().address() == address || Some(link.address) == ip;
        match self.links.iter_mut().find(is_same) {
            // The node's own hello confirms it.
            Some(link) => link.node = link.node.or(Some(node)),
            None => self.add_link(node, address),
        }
    }

    /// Adds a link. At the limit, it replaces the unlisted, unconnected link that has failed most often.
    pub(super) fn add_link(&mut self, node: NodeId, address: Address) {
        let mut link =
            Link::new(Resolver::new(address, Vec::new(), self.policy.look_up), self.policy.inbox_bytes);
        link.node = Some(node);
        link.lost_ns = self.now_ns();
        if self.links.len() < LINKS_MAX {
            return self.links.push(link);
        }
        let learned = (self.policy.given..self.links.len()).filter(|slot| !self.links[*slot].is_ready());
        if let Some(slot) = learned.max_by_key(|slot| self.links[*slot].failures) {
            self.close(slot, 0);
            // The generation continues, so that a `LinkRef` of the replaced link stays invalid.
            link.generation = self.links[slot].generation;
            self.links[slot] = link;
        }
    }

    /// Connects to this node now unless it is connected. The pauses start from the shortest again, but double as usual: the new
    /// leader of many clients needs time for all of them.
    pub(crate) fn connect_soon(&mut self, node: NodeId) {
        if !self.policy.follow_members {
            return;
        }
        for link in self.links.iter_mut().filter(|link| link.node == Some(node)) {
            if matches!(link.stage, Stage::Waiting { .. }) {
                link.stage = Stage::Waiting { due_ns: 0 };
                link.failures = 0;
            }
        }
    }
}

/// The addresses of one node.
impl Link {
    pub(super) fn resolver(&self) -> &Resolver {
        &self.resolvers[self.place]
    }

    pub(super) fn resolver_mut(&mut self) -> &mut Resolver {
        &mut self.resolvers[self.place]
    }

    /// The address of the client's list, or the one that was reported first.
    pub(super) fn listed(&self) -> &Address {
        self.resolvers[0].address()
    }

    /// The address to which the latest failure belongs.
    pub(super) fn latest_address(&self) -> String {
        if self.resolvers.len() > 1 { self.address.to_string() } else { self.listed().to_string() }
    }

    pub(super) const fn uses_first_address(&self) -> bool {
        self.place == 0
    }

    pub(super) fn has_address(&self, text: &str) -> bool {
        self.listed().to_string() == text || self.address.to_string() == text
    }

    /// A reported address can be another name of the first one.
    pub(super) fn reaches_first_address(&self) -> bool {
        self.uses_first_address() || self.resolvers[0].known().contains(&self.address)
    }

    /// Takes turns: the first address, then the reported ones.
    fn use_next_address(&mut self, reported: Vec<Address>, look_up: LookUp) {
        let current = self.resolver().address().clone();
        let mut known = std::mem::take(&mut self.resolvers);
        self.resolvers.push(known.remove(0));
        for address in reported {
            if address != *self.listed() {
                let place = known.iter().position(|resolver| *resolver.address() == address);
                let found = place.map(|place| known.swap_remove(place));
                self.resolvers.push(found.unwrap_or_else(|| Resolver::new(address, Vec::new(), look_up)));
            }
        }
        let place = self.resolvers.iter().position(|resolver| *resolver.address() == current);
        self.place = place.map_or(0, |place| (place + 1) % self.resolvers.len());
    }

    /// The lookup of a name can take many seconds. Meanwhile the other addresses get their turns.
    pub(super) fn skip_address(&mut self) {
        self.place = (self.place + 1) % self.resolvers.len();
    }

    /// One address that doesn't answer must leave time for the others.
    pub(super) fn connect_timeout_ns(&self, limit_ns: u64) -> u64 {
        let addresses = self.resolver().known().len().max(1) as u64;
        // A reported address may not be reachable from here, so it gets only a quarter of the time.
        let share = if self.uses_first_address() { 1 } else { 4 };
        limit_ns / addresses / share
    }
}
