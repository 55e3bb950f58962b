//! Finds the leader behind a load balancer.
//!
//! A balancer gives each connection to any node, and the leader's own address may not be reachable from here. So while the client
//! has no connection to the leader, it dials the balancer again, and keeps each connection that reaches another node. Its open
//! connections stay: they report the next leader, and may have requests.
//!
//! A client can't recognize a balancer. It suspects each address of its list that is not the one which the node there reports.
//!
//! This file only adds links and makes them due; `mod.rs` connects them. An *alias* is a link that was closed because its node was already
//! connected. The first `policy.given` links are those of the user's list.

use tercet_core::base::clock::NS_PER_MS;

use super::link::{Link, Stage};
use super::{LinkRef, Links, PAUSE_FIRST_NS, PAUSE_MAX_NS};

/// The leader's own address gets this much time first. An election after a crash is over by then too.
const DIRECT_NS: u64 = 50 * NS_PER_MS;
/// Nodes that know no leader for this long may be cut off from the others. An election is over sooner, and commands wait a second
/// for a leader before they warn.
const LEADERLESS_NS: u64 = 500 * NS_PER_MS;
/// A pause is the search's time so far, divided by this. A random balancer needs many attempts, so the pauses don't double.
const PAUSES_PER_SEARCH: u64 = 8;
/// An attempt can hang at a frozen node, so this many can run at once.
const ATTEMPTS_MAX: usize = 3;

/// A time without a connection to the leader.
#[derive(Clone, Copy)]
pub(super) struct Search {
    since_ns: u64,
    pub(super) due_ns: u64,
}

impl Links {
    /// Whether another connection to a listed address may reach another node.
    pub(crate) fn may_have_balancer(&self) -> bool {
        self.links.iter().any(|link| link.may_be_balancer)
    }

    /// Whether the connection is for an address of the client's list, also as a further one to a balancer.
    pub(crate) fn is_listed(&self, link: LinkRef) -> bool {
        self.links[..self.policy.given].iter().any(|given| given.listed() == self.links[link.slot].listed())
    }

    /// Call this before the connections that are due are opened.
    pub(super) fn search_leader(&mut self, now_ns: u64) {
        let leader = self.leadership.leader;
        let is_needed = self.policy.follow_members
            && self.may_have_balancer()
            && leader.is_none_or(|leader| self.of_node(leader).is_none());
        if !is_needed {
            self.search = None;
            return;
        }
        let search = *self.search.get_or_insert(Search { since_ns: now_ns, due_ns: now_ns + DIRECT_NS });
        if now_ns < search.due_ns {
            return;
        }
        let searched_ns = now_ns - search.since_ns;
        let pause_ns = self.jitter_ns((searched_ns / PAUSES_PER_SEARCH).clamp(PAUSE_FIRST_NS, PAUSE_MAX_NS));
        self.search = Some(Search { due_ns: now_ns + pause_ns, ..search });
        let listed = &self.links[..self.policy.given];
        let should_wait = match leader {
            // Behind a NAT, each node has an address of its own in the list.
            Some(_) => listed.iter().any(|link| link.node == leader && !link.is_alias),
            None => searched_ns < LEADERLESS_NS,
        };
        if !should_wait {
            (0..self.policy.given).for_each(|slot| self.dial_again(slot));
        }
    }

    /// Makes one more connection to a listed address due.
    fn dial_again(&mut self, slot: usize) {
        let listed = &self.links[slot];
        let Some(node) = listed.node.filter(|_| listed.may_be_balancer) else { return };
        let address = listed.listed().clone();
        let is_unused = |link: &Link| *link.listed() == address && !link.is_ready();
        if let Some(alias) = self.links.iter_mut().find(|link| is_unused(link) && link.is_alias) {
            assert!(alias.stream.is_none(), "an alias is closed");
            // The closed link is used again: it dials the listed address at once.
            alias.place = 0;
            alias.stage = Stage::Waiting { due_ns: 0 };
        } else if self.links.iter().filter(|link| is_unused(link)).count() < ATTEMPTS_MAX {
            self.add_link(node, address);
        }
    }
}
