//! The connection to the leader, for a [queue](crate::requests::queue).
//!
//! All requests go over one connection, to the newest known leader. If that connection is lost or another leader is
//! elected, the connection is closed, and all unanswered requests must be sent again, in order. A closed connection isn't read any
//! more, so an answer always belongs to the current one.
//!
//! Calls that get `&mut Links` can close a connection, and change its silence limit and its reconnect pause. They send no request.

use std::time::Duration;

use tercet_core::base::clock::NS_PER_S;
use tercet_core::base::ids::{NodeId, Term};

use crate::cluster::Cluster;
use crate::error::Error;
use crate::links::{LinkRef, Links};
use crate::system::ns;

/// How often the limit for a silent leader doubles.
const DOUBLINGS_MAX: u32 = 3;
/// The limit while another node is connected, which reports a new leader at once. A leader that is only busy would get even more
/// work from clients that leave it and connect again.
const WATCHED_LIMIT_NS: u64 = 2 * NS_PER_S;
/// A distant leader may be silent for this many round trips. A ping gets half of them.
const ROUND_TRIPS_MIN: u64 = 4;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Current {
    link: LinkRef,
    node: NodeId,
    /// The term in which the node became the leader.
    term: Term,
}

/// Follows the leader.
pub(crate) struct LeaderLink {
    current: Option<Current>,
    silence_limit_ns: u64,
    /// How often the silence limit is doubled. It grows when a connection is lost with unanswered requests, so a slow leader gets more
    /// time.
    doublings: u32,
}

impl LeaderLink {
    pub(crate) fn new(cluster: &Cluster) -> Self {
        Self { current: None, silence_limit_ns: ns(cluster.leader_silence_limit), doublings: 0 }
    }

    /// The connection, if it is still open.
    pub(crate) fn open(&self, links: &Links) -> Option<LinkRef> {
        self.current.map(|current| current.link).filter(|link| links.is_live(*link))
    }

    /// The connection, if its node still leads as far as it is known. During an election, the client sends nothing new. But it keeps the
    /// connection, because late acknowledgements of the old leader are still valid.
    pub(crate) fn leading(&self, links: &Links) -> Option<LinkRef> {
        self.current.filter(|current| links.leader() == Some(current.node)).map(|current| current.link)
    }

    pub(crate) fn is(&self, link: LinkRef) -> bool {
        self.current.is_some_and(|current| current.link == link)
    }

    /// Leaves a lost connection and an old leader. True: the unanswered requests must be sent again.
    pub(crate) fn follow(&mut self, links: &mut Links, has_unanswered: bool) -> bool {
        let lost = self.current.take_if(|current| !links.is_live(current.link));
        if lost.is_some() && has_unanswered {
            self.doublings = (self.doublings + 1).min(DOUBLINGS_MAX);
        }

        let Some(leader) = links.leader() else { return lost.is_some() };
        let term = links.leader_term();
        if let Some(current) = &mut self.current {
            if current.node == leader && (current.term == term || !has_unanswered) {
                current.term = term;
                return false;
            }
            if has_unanswered {
                // The connection closes even if the same node leads again, because that node has forgotten the unanswered requests.
                links.disconnect(current.link, "another leader was elected");
                links.connect_soon(leader);
                self.doublings = 0;
            } else {
                links.set_silence_limit(current.link, None);
            }
        }

        let replaced = self.current.take();
        let left = lost.or(replaced);
        if let Some(left) = left {
            tracing::debug!("left node {}", left.node);
        }
        if let Some(link) = links.of_node(leader) {
            self.current = Some(Current { link, node: leader, term });
            tracing::debug!("connected to node {leader}, leader of term {term}");
        }
        left.is_some()
    }

    /// While answers are expected, a silent leader is left.
    pub(crate) fn watch(&self, links: &mut Links, expects_answer: bool) {
        if let Some(current) = self.current {
            let is_watched = links.ready().any(|link| link != current.link);
            let of_distance_ns = ROUND_TRIPS_MIN * links.round_trip_ns(current.link);
            let least_ns = if is_watched { WATCHED_LIMIT_NS } else { of_distance_ns.min(WATCHED_LIMIT_NS) };
            let limit_ns = self.silence_limit_ns.max(least_ns) << self.doublings;
            links.set_silence_limit(current.link, expects_answer.then_some(limit_ns));
        }
    }

    /// The leader has done something useful.
    pub(crate) fn note_progress(&mut self, links: &mut Links, link: LinkRef) {
        links.reset_pauses(link);
        self.doublings = 0;
    }

    /// The error of a call that has waited for too long. `waiting`: events without an acknowledgement.
    pub(crate) fn explain_timeout(&self, links: &Links, waiting: usize, waited: Duration) -> Error {
        if links.ready().next().is_none() {
            links.explain_no_connection(waited)
        } else if self.current.is_none() || links.leader().is_none() {
            links.explain_no_leader(waited)
        } else {
            Error::NoProgress { waiting, waited }
        }
    }
}
