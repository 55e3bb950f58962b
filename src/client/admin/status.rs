//! Asks each listed server for its status, all at once. This needs no leader, and changes nothing in the cluster.
//!
//! An old address can belong to a node of another cluster, and that node can answer first. So the client collects all answers, and
//! reports a server as foreign if its cluster is not the most common one.
//!
//! These calls use temporary connections, and change nothing in the `Cluster`. Only `leader_status` differs: it needs a leader, and
//! updates the known addresses and node processes that all clones of the `Cluster` share.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tercet_core::base::ids::{ClusterId, Offset};
use tercet_core::base::status::{NodeMetrics, PeerMetrics, StatusText, TextKind};
use tercet_core::entry::Durability;
use tercet_core::protocol::client::{
    ClientHelloAccept, ClientMessage, NodeRole, Purpose, ServerMessage, StatusReply,
};

use crate::cluster::{Cluster, Server, explain_other_id};
use crate::error::Error;
use crate::links::{Flow, Handler, LinkRef, Links};
use crate::requests::question::Question;

const INBOX_BYTES: usize = 32 << 10;

/// A node's report of itself and the cluster.
///
/// ```no_run
/// # use tercet::Cluster;
/// for (server, status) in Cluster::new("127.0.0.1:9001,127.0.0.1:9002")?.status()? {
///     match status {
///         Ok(status) => println!("{server}: {:?}, commit index {}", status.role, status.commit_index),
///         Err(error) => println!("{error}"),
///     }
/// }
/// # Ok::<(), tercet::Error>(())
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct NodeStatus {
    /// Its cluster, as in a [`Position`](crate::Position).
    pub cluster_id: ClusterId,
    /// The id in its data directory.
    #[doc(hidden)]
    pub formatted_id: ClusterId,
    /// The node.
    pub node_id: u16,
    /// Its role.
    pub role: NodeRole,
    /// Its term.
    pub term: u64,
    /// The leader that it knows.
    pub leader_id: Option<u16>,
    /// Index of the last entry that it knows to be committed.
    pub commit_index: u64,
    /// Index of the last entry in its log.
    pub last_index: u64,
    /// Index of the last entry that is flushed to its disk.
    pub flushed_index: u64,
    /// Oldest committed event that is kept.
    pub first_offset: Option<u64>,
    /// Newest committed event.
    pub last_offset: Option<u64>,
    /// The index to which `log_checksum` and `producers_checksum` apply.
    pub log_checksum_index: u64,
    /// Nodes with equal logs up to this index have equal checksums.
    pub log_checksum: u64,
    /// Number of producers that the cluster remembers.
    pub producers: u32,
    /// Checksum of the producers.
    pub producers_checksum: u64,
    /// When the cluster acknowledges an event.
    pub durability: Durability,
    /// Time since the node was started.
    pub uptime: Duration,
    /// Version of the node.
    pub version: String,
    /// The other members, as the leader sees them.
    pub peers: Vec<PeerStatus>,
    /// Counters by name. The names can change between versions.
    pub counters: Vec<(String, u64)>,
    /// The counters that Tercet's own code reads.
    #[doc(hidden)]
    pub metrics: Box<NodeMetrics>,
    #[doc(hidden)]
    pub peer_metrics: BTreeMap<u16, PeerMetrics>,
    #[doc(hidden)]
    pub texts: Vec<StatusText>,
}

/// How far a member has received the leader's log.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct PeerStatus {
    /// The member.
    pub node_id: u16,
    /// Whether both connections between the nodes are open.
    pub is_connected: bool,
    /// Index of the next entry to send.
    pub next_index: u64,
    /// Index of the last entry that the member has received.
    pub match_appended: u64,
    /// Index of the last entry that counts for the quorum.
    pub match_stable: u64,
    /// `probe` or `replicate`, as in Raft.
    pub state: &'static str,
}

/// What a restore from a standby node would lose, as the leader knows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct StandbyProgress {
    /// Number of committed events that it has not stored.
    pub events_behind: u64,
    /// Time since the first of them was written.
    pub time_behind: Duration,
    /// False while it catches up after retention has replaced its log.
    pub can_be_restored: bool,
}

impl NodeStatus {
    /// The other members that are standby nodes. Only the leader knows their progress.
    #[doc(hidden)]
    pub fn standbys(&self) -> impl Iterator<Item = (u16, Option<StandbyProgress>)> {
        self.peers.iter().filter_map(|peer| {
            let metrics = self.metrics_of_peer(peer.node_id);
            let progress = StandbyProgress {
                events_behind: metrics.events_behind,
                time_behind: Duration::from_micros(metrics.behind_us),
                can_be_restored: metrics.can_be_restored,
            };
            metrics.is_standby.then_some((peer.node_id, metrics.is_standby_known.then_some(progress)))
        })
    }

    /// Of a node that it doesn't know, all are zero.
    #[doc(hidden)]
    pub fn metrics_of_peer(&self, peer: u16) -> PeerMetrics {
        self.peer_metrics.get(&peer).copied().unwrap_or_default()
    }

    /// `None`: the node has no such text, or hides it from this client.
    #[doc(hidden)]
    pub fn find_text(&self, kind: TextKind) -> Option<&str> {
        self.texts.iter().find(|text| text.kind == kind).map(|text| &*text.text)
    }

    #[doc(hidden)]
    pub fn add_counter(&mut self, name: &str, value: u64) {
        self.counters.push((name.to_owned(), value));
        match name.split_once('.').and_then(|(name, peer)| Some((name, peer.parse().ok()?))) {
            Some((name, peer)) => self.peer_metrics.entry(peer).or_default().set(name, value),
            None => self.metrics.set(name, value),
        }
    }

    #[doc(hidden)]
    pub fn of(formatted_id: ClusterId, reply: &StatusReply<'_>, texts: &[StatusText]) -> Self {
        let peers = reply.peers.iter().map(|peer| PeerStatus {
            node_id: peer.node_id.0,
            is_connected: peer.connected,
            next_index: peer.next_index.0,
            match_appended: peer.match_appended.0,
            match_stable: peer.match_stable.0,
            state: peer.state.as_str(),
        });
        let mut status = Self {
            cluster_id: formatted_id,
            formatted_id,
            node_id: reply.node_id.0,
            role: reply.role,
            term: reply.term.0,
            leader_id: reply.leader_id.map(|leader| leader.0),
            commit_index: reply.commit_index.0,
            last_index: reply.last_index.0,
            flushed_index: reply.flushed_index.0,
            first_offset: known(reply.first_offset),
            last_offset: known(reply.last_offset),
            log_checksum_index: reply.log_checksum_index.0,
            log_checksum: reply.log_checksum,
            producers: reply.producers,
            producers_checksum: reply.producers_checksum,
            durability: reply.durability,
            uptime: Duration::from_millis(reply.uptime_ms),
            version: reply.version.to_owned(),
            peers: peers.collect(),
            counters: Vec::new(),
            metrics: Box::default(),
            peer_metrics: BTreeMap::new(),
            texts: texts.to_vec(),
        };
        reply.counters.iter().for_each(|counter| status.add_counter(&counter.name, counter.value));
        // The random half distinguishes clusters whose directories have the same id.
        if status.metrics.cluster_id_low != 0 {
            status.cluster_id = formatted_id.with_random_half(status.metrics.cluster_id_low);
        }
        status
    }
}

/// The result for one server of the list.
struct ServerStatus {
    /// The address that was tried last. `None`: the host name has no address.
    address: Option<SocketAddr>,
    answer: Result<NodeStatus, Error>,
}

/// Collects one status from each server.
struct StatusRound {
    /// The status of each server, in the order of the user's list. A *slot* is an index into that list.
    answers: Vec<Option<NodeStatus>>,
    /// The id in the data directory of each server that accepted the connection.
    clusters: Vec<Option<ClusterId>>,
}

impl StatusRound {
    /// The cluster of a server, if it is not the most common one. An address can now belong to someone else
    /// (PITFALLS 47).
    fn other_cluster(&self, slot: usize) -> Option<ClusterId> {
        let formatted = self.clusters[slot]?;
        let all = self.clusters.iter().zip(&self.answers);
        let all = all.filter_map(|(cluster, answer)| Some(((*cluster)?, count_members(answer.as_ref()))));
        if Some(formatted) != most_common(all) {
            return Some(formatted);
        }
        // A node that has not joined its cluster yet reports only the id in its data directory.
        let has_joined = |status: &&NodeStatus| status.cluster_id != status.formatted_id;
        let own = self.answers[slot].as_ref().filter(has_joined)?.cluster_id;
        let joined = self.answers.iter().flatten().filter(has_joined);
        let joined = joined.map(|status| (status.cluster_id, count_members(Some(status))));
        (Some(own) != most_common(joined)).then_some(own)
    }

    /// The cluster of a server, and whether it accepts events there.
    fn describe_cluster(&self, slot: usize, cluster: ClusterId) -> String {
        match &self.answers[slot] {
            Some(status) if status.role == NodeRole::Leader => {
                format!("node {} leads cluster {cluster} and accepts events there", status.node_id)
            }
            _ => format!("cluster {cluster}"),
        }
    }
}

/// The size of the cluster that a node takes part in.
fn count_members(status: Option<&NodeStatus>) -> usize {
    status.filter(|status| status.leader_id.is_some()).map_or(0, |status| status.peers.len() + 1)
}

/// The cluster of most servers. If two have the same number, the one with more members: a stray node often leads alone.
fn most_common(clusters: impl Iterator<Item = (ClusterId, usize)> + Clone) -> Option<ClusterId> {
    let count = |wanted: ClusterId| clusters.clone().filter(|(cluster, _)| *cluster == wanted).count();
    clusters.clone().max_by_key(|(cluster, members)| (count(*cluster), *members)).map(|(cluster, _)| cluster)
}

/// `on_connected` sends the request to each server, so this needs no `send`.
impl Question for StatusRound {
    type Answer = ();
    const PAUSE: Duration = Duration::MAX;

    fn take_answer(&mut self, links: &Links) -> Option<()> {
        let mut answers = self.answers.iter().enumerate();
        answers.all(|(slot, answer)| answer.is_some() || links.has_failed(slot)).then_some(())
    }
}

impl Handler for StatusRound {
    fn on_connected(
        &mut self,
        links: &mut Links,
        link: LinkRef,
        accept: &ClientHelloAccept<'_>,
    ) -> Result<(), Error> {
        self.clusters[link.server()] = Some(accept.cluster_id);
        let request_id = links.next_request_id();
        links.send(link, &ClientMessage::StatusQuery { request_id });
        Ok(())
    }

    fn on_message(
        &mut self,
        links: &mut Links,
        link: LinkRef,
        message: &ServerMessage<'_>,
    ) -> Result<Flow, Error> {
        match message {
            ServerMessage::Status { status, texts } => {
                let cluster_id = self.clusters[link.server()].unwrap_or_default();
                self.answers[link.server()] = Some(NodeStatus::of(cluster_id, status, texts));
            }
            ServerMessage::RequestError { text, .. } => links.disconnect(link, text),
            _ => links.disconnect(link, "it sent an unexpected message"),
        }
        Ok(Flow::Next)
    }
}

impl Cluster {
    /// Asks each of the given nodes for its status, all at once, for at most two seconds. The answers are in the order of the
    /// list, each with the address that was tried last. Names without an address are left out.
    ///
    /// # Errors
    /// The system refuses a socket. A node that doesn't answer is an error in the list.
    #[expect(clippy::type_complexity, reason = "an alias would only hide it")]
    pub fn status(&self) -> Result<Vec<(SocketAddr, Result<NodeStatus, Error>)>, Error> {
        let answers = self.status_of_all()?.into_iter();
        Ok(answers.filter_map(|ServerStatus { address, answer }| Some((address?, answer))).collect())
    }

    /// Finds the leader, and asks it for its status. Fails if no leader answers in time.
    #[doc(hidden)]
    pub fn leader_status(&self) -> Result<NodeStatus, Error> {
        super::Requester::new(self)?.leader_status()
    }

    /// Like [`status`](Self::status), but with all servers. Those that answer have an address, the others are named as in
    /// the list.
    #[expect(clippy::type_complexity, reason = "an alias would only hide it")]
    #[doc(hidden)]
    pub fn status_by_name(&self) -> Result<Vec<(String, Result<NodeStatus, Error>)>, Error> {
        let name = |server: &Server, address: Option<SocketAddr>, is_answer| match address {
            Some(address) if is_answer => address.to_string(),
            _ => server.address.to_string(),
        };
        let answers = self.servers.iter().zip(self.status_of_all()?);
        Ok(answers
            .map(|(server, ServerStatus { address, answer })| (name(server, address, answer.is_ok()), answer))
            .collect())
    }

    fn status_of_all(&self) -> Result<Vec<ServerStatus>, Error> {
        // `connect_timeout` is two seconds by default.
        let timeout = self.timeout.min(self.connect_timeout);
        // `false`: connect only to the listed servers. The next two calls keep a refusing or foreign server from failing the whole call.
        let mut links = Links::new(&self.for_control(), Purpose::Control, INBOX_BYTES, false)?;
        links.tolerate_refusals();
        links.connect_to_all();
        let count = self.servers.len();
        let mut round = StatusRound { answers: vec![None; count], clusters: vec![None; count] };
        let started = self.start_stopwatch();
        round.ask(&mut links, || timeout.saturating_sub(started.elapsed()))?;

        let answer_of = |slot: usize| {
            let Some(server) = links.tried_address(slot) else {
                let servers = self.servers[slot].address.to_string();
                let last = "its host name has no address";
                return Err(Error::NoNodeReachable { servers, waited: timeout, last: last.to_owned() });
            };
            let foreign = match self.required_id {
                Some(required) => {
                    round.answers[slot].as_ref().and_then(|node| explain_wrong_id(node, required))
                }
                None => round.other_cluster(slot).map(|other| round.describe_cluster(slot, other)),
            };
            if let Some(text) = foreign {
                return Err(Error::WrongCluster { server, text });
            }
            let failure = || links.failure_at(slot).unwrap_or(Error::NoAnswer { server, waited: timeout });
            round.answers[slot].clone().ok_or_else(failure)
        };
        Ok((0..count)
            .map(|slot| ServerStatus { address: links.tried_address(slot), answer: answer_of(slot) })
            .collect())
    }
}

/// A text if the node's cluster doesn't have the id that the user's list of servers begins with.
fn explain_wrong_id(node: &NodeStatus, required: ClusterId) -> Option<String> {
    // A new node knows only the first half of the id, until it has joined its cluster.
    let may_join = node.cluster_id == node.formatted_id && node.formatted_id.has_same_origin(required);
    (node.cluster_id != required && !may_join).then(|| explain_other_id(node.cluster_id, required))
}

fn known(offset: Offset) -> Option<u64> {
    (offset != Offset::ZERO).then_some(offset.0)
}
