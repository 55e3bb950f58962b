//! All rings of a node. `runtime/` and the simulator call [`make_rings`] and give each agent its ends.
//!
//! A lock around shared state would let one slow agent stop the others. So each direction between two agents has bounded queues
//! with one sender and one receiver. Values of which only the newest matters, such as the commit index, are shared atomics instead.
//!
//! This file only creates the queues and values. The batcher sets `commit_tail`, `terms` and `archive_rules`, and the conductor sets
//! `client_addresses`. The agents that accept or close connections change the gauges.

pub(super) mod archive_rules;
pub mod backlog;
pub mod cold_reads;
pub mod commands;
pub mod control;
pub mod gauge;
mod local_flag;
pub mod ring;
mod terms;
#[cfg(test)]
mod tests;
pub mod wake;

use self::archive_rules::CommittedRules;
use self::cold_reads::{ColdReadReply, ColdReadRequest};
use self::commands::{
    ArchiveEvent, ArchiveTask, BatcherReply, BatcherRequest, CatchUpReply, CatchUpRequest, ConductorNotice,
    ConductorRequest, LinkClosed, LinkState, LogCommand, LogEvent, NewClient, NewPeer, PeerMessage,
    SenderCommand, WaitingSearch,
};
use self::control::CommitTail;
pub use self::gauge::ConnectionGauge;
use tercet_core::base::ids::{NodeId, Term};
use tercet_core::entry::Entry;
use tercet_core::metrics::Counters;

use self::ring::{RingReceiver, RingSender, WakeHandle, ring};
use self::terms::CommittedTerms;
use super::connections::greeter::ClientAddresses;
use crate::log::CatalogChange;

/// The roles of agents. Each has a wake-up handle.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum AgentRole {
    /// Listens, dials and does handshakes.
    Conductor,
    /// Serves clients that publish or query.
    Dispatcher,
    /// Owns Raft, the producers, and the newest entries in memory.
    Batcher,
    /// Writes files.
    LogWriter,
    /// Reads files.
    Reader,
    /// Serves subscribers.
    Delivery,
    /// Writes to one peer.
    PeerSender(NodeId),
    /// Reads from one peer.
    AckReceiver(NodeId),
}

/// Batcher to delivery.
pub enum DeliveryNotice {
    /// An entry is committed. Skipped when the ring is full; delivery then reads the entry from the log.
    Committed(Entry),
    /// A new term or leader.
    Leadership { term: Term, leader: Option<NodeId> },
    /// This node may run on a copy, or was removed, so it closes the connections of publishers and subscribers.
    CloseClients,
}

/// One agent's ends of two opposite rings. The agent sends `S` and receives `R`.
pub struct RingPair<S, R> {
    pub sender: RingSender<S>,
    pub receiver: RingReceiver<R>,
}

/// The conductor's ends towards the two agents of one peer.
pub struct ConductorPeerRings<S> {
    pub peer: NodeId,
    /// Outbound streams. `None` closes the current one.
    pub to_sender: RingSender<Option<NewPeer<S>>>,
    /// Inbound streams. `None` closes the current one.
    pub to_receiver: RingSender<Option<NewPeer<S>>>,
    pub from_sender: RingReceiver<LinkClosed>,
    pub from_receiver: RingReceiver<LinkClosed>,
}

pub struct ConductorRings<S> {
    /// New clients that publish or query.
    pub to_dispatcher: RingSender<NewClient<S>>,
    pub to_delivery: RingSender<NewClient<S>>,
    pub peers: Vec<ConductorPeerRings<S>>,
    /// Contacts with peers.
    pub to_batcher: RingSender<ConductorRequest>,
    /// Decisions about them, and changes of members.
    pub from_batcher: RingReceiver<ConductorNotice>,
    /// Open client connections.
    pub gauge: ConnectionGauge,
    pub client_addresses: ClientAddresses,
}

pub struct DispatcherRings<S> {
    pub from_conductor: RingReceiver<NewClient<S>>,
    pub to_batcher: RingSender<BatcherRequest>,
    pub control_to_batcher: RingSender<BatcherRequest>,
    /// Replies for clients.
    pub from_batcher: RingReceiver<BatcherReply>,
    /// Open client connections.
    pub gauge: ConnectionGauge,
    pub client_addresses: ClientAddresses,
    pub commit_tail: CommitTail,
}

/// The batcher's ends towards one peer.
pub struct BatcherPeerRings {
    pub peer: NodeId,
    pub to_sender: RingSender<SenderCommand>,
    /// Whether the outbound stream is connected.
    pub from_sender: RingReceiver<LinkState>,
    pub from_receiver: RingReceiver<PeerMessage>,
}

/// The batcher's ends.
pub struct BatcherRings {
    /// Contacts with peers.
    pub from_conductor: RingReceiver<ConductorRequest>,
    /// Decisions about them, and changes of members.
    pub to_conductor: RingSender<ConductorNotice>,
    /// Requests of publishers. They wait while the node accepts no events.
    pub from_dispatcher: RingReceiver<BatcherRequest>,
    /// Requests of control connections (`status`, `member`, `transfer`). They never wait for events.
    pub control_from_dispatcher: RingReceiver<BatcherRequest>,
    /// Replies for clients.
    pub to_dispatcher: RingSender<BatcherReply>,
    pub to_writer: RingSender<LogCommand>,
    /// Progress of the writes.
    pub from_writer: RingReceiver<LogEvent>,
    /// Requests for entries from the log.
    pub to_reader: RingSender<CatchUpRequest>,
    /// Entries from the log.
    pub from_reader: RingReceiver<CatchUpReply>,
    /// Searches for the events that wait for consumers, and their results.
    pub searches: RingPair<WaitingSearch, WaitingSearch>,
    pub archive: RingPair<ArchiveTask, ArchiveEvent>,
    pub archive_rules: CommittedRules,
    /// Committed entries.
    pub to_delivery: RingSender<DeliveryNotice>,
    /// The newest commit position.
    pub commit_tail: CommitTail,
    pub terms: CommittedTerms,
    pub clients: ConnectionGauge,
    pub client_addresses: ClientAddresses,
    /// Connections of subscribers.
    pub subscribers: ConnectionGauge,
    pub peers: Vec<BatcherPeerRings>,
    /// The rings of peers that joined while the node runs.
    pub new_peers: RingReceiver<BatcherPeerRings>,
}

/// The log writer's ends. `F` is the disk's file type.
pub struct LogWriterRings<F> {
    pub from_batcher: RingReceiver<LogCommand>,
    /// Progress of the writes.
    pub to_batcher: RingSender<LogEvent>,
    /// New and deleted segments.
    pub to_reader: RingSender<CatalogChange<F>>,
    /// The newest commit position, stored with the next watermark. It is shared, because a message for each commit
    /// would wake the writer for nothing.
    pub commit_tail: CommitTail,
}

/// The reader's ends.
pub struct ReaderRings<F> {
    /// New and deleted segments.
    pub from_writer: RingReceiver<CatalogChange<F>>,
    /// Requests for a peer's missing entries.
    pub from_batcher: RingReceiver<CatchUpRequest>,
    /// Entries for peers.
    pub to_batcher: RingSender<CatchUpReply>,
    /// The results of searches for the events that wait for consumers, and the requests.
    pub searches: RingPair<WaitingSearch, WaitingSearch>,
    pub archive: RingPair<ArchiveEvent, ArchiveTask>,
    pub archive_rules: CommittedRules,
    /// Requests for a subscriber's entries.
    pub from_delivery: RingReceiver<ColdReadRequest>,
    /// Entries for subscribers.
    pub to_delivery: RingSender<ColdReadReply>,
    /// The log's start, and how far the files are committed.
    pub commit_tail: CommitTail,
}

pub struct DeliveryRings<S> {
    pub from_conductor: RingReceiver<NewClient<S>>,
    /// Committed entries and changes of leader.
    pub from_batcher: RingReceiver<DeliveryNotice>,
    /// Requests for entries from the log.
    pub to_reader: RingSender<ColdReadRequest>,
    /// Entries from the log.
    pub from_reader: RingReceiver<ColdReadReply>,
    /// The newest commit position.
    pub commit_tail: CommitTail,
    pub terms: CommittedTerms,
    pub archive_rules: CommittedRules,
    /// Open client connections.
    pub gauge: ConnectionGauge,
    pub client_addresses: ClientAddresses,
    /// Connections of subscribers.
    pub subscribers: ConnectionGauge,
}

/// A peer sender's ends.
pub struct SenderRings<S> {
    pub peer: NodeId,
    /// Outbound streams.
    pub from_conductor: RingReceiver<Option<NewPeer<S>>>,
    pub to_conductor: RingSender<LinkClosed>,
    /// Messages to send.
    pub from_batcher: RingReceiver<SenderCommand>,
    /// Whether the stream is connected.
    pub to_batcher: RingSender<LinkState>,
}

/// An ack receiver's ends.
pub struct ReceiverRings<S> {
    pub peer: NodeId,
    /// Inbound streams.
    pub from_conductor: RingReceiver<Option<NewPeer<S>>>,
    pub to_conductor: RingSender<LinkClosed>,
    pub to_batcher: RingSender<PeerMessage>,
}

/// The ring ends of all agents of one node.
pub struct NodeRings<S, F> {
    pub conductor: ConductorRings<S>,
    pub dispatcher: DispatcherRings<S>,
    pub batcher: BatcherRings,
    pub log_writer: LogWriterRings<F>,
    pub reader: ReaderRings<F>,
    pub delivery: DeliveryRings<S>,
    /// The rings of the senders, in the order of `peers`.
    pub senders: Vec<SenderRings<S>>,
    /// For the ack receivers, in the order of `peers`.
    pub receivers: Vec<ReceiverRings<S>>,
    /// For whoever calls [`peer_rings`] while the node runs: gives the batcher its ends.
    pub new_peers: RingSender<BatcherPeerRings>,
}

/// Number of items in each ring (rule 15).
mod capacity {
    /// Connections being handed over.
    pub const CONNECTIONS: usize = 64;
    /// Link states and contacts.
    pub const NOTICES: usize = 64;
    /// Publish frames and queries. The dispatcher's budget limits their bytes.
    pub const REQUESTS: usize = 4096;
    pub const CONTROL_REQUESTS: usize = 256;
    /// Acknowledgements and answers.
    pub const REPLIES: usize = 8192;
    /// Entries and hard states for the writer.
    pub const LOG_COMMANDS: usize = 4096;
    /// Progress reports. The writer merges them when the ring is full.
    pub const LOG_EVENTS: usize = 256;
    /// Segments. Each holds 64 MiB of log.
    pub const SEGMENTS: usize = 1024;
    /// Each peer and each subscription has one request at a time.
    pub const READS: usize = 1024;
    /// Each search has up to 64 consumers.
    pub const SEARCHES: usize = 32;
    /// Each message can have a block of the archive.
    pub const ARCHIVE: usize = 64;
    /// Committed entries for subscribers.
    pub const COMMITTED: usize = 4096;
    /// Messages to a peer. The replication window keeps fewer in flight.
    pub const TO_PEER: usize = 1024;
    /// Messages from a peer. Each may hold a full frame, so few are allowed.
    pub const FROM_PEER: usize = 64;
    /// Peers that joined while the node runs.
    pub const NEW_PEERS: usize = super::PEERS_MAX;
}

/// Most peers that a node can have between two starts, those included that have left the cluster.
pub const PEERS_MAX: usize = 32;

/// The ring ends of all agents that have to do with one peer.
pub struct PeerRings<S> {
    pub batcher: BatcherPeerRings,
    pub sender: SenderRings<S>,
    pub receiver: ReceiverRings<S>,
    pub conductor: ConductorPeerRings<S>,
}

pub fn peer_rings<S>(
    peer: NodeId,
    wake: &impl Fn(AgentRole) -> WakeHandle,
    counters: &Counters,
) -> PeerRings<S> {
    let stalls = |name| counters.register_instance(name, peer.0);
    let sender_wake = wake(AgentRole::PeerSender(peer));
    let receiver_wake = wake(AgentRole::AckReceiver(peer));
    let (to_sender, from_batcher) =
        ring(capacity::TO_PEER, sender_wake.clone(), stalls("ring_stalls_to_peer_sender"));
    let (sender_to_batcher, from_sender) =
        ring(capacity::NOTICES, wake(AgentRole::Batcher), stalls("ring_stalls_link_states"));
    let (receiver_to_batcher, from_receiver) =
        ring(capacity::FROM_PEER, wake(AgentRole::Batcher), stalls("ring_stalls_peer_messages"));
    let (conductor_out, sender_from_conductor) =
        ring(capacity::NOTICES, sender_wake, stalls("ring_stalls_outbound_streams"));
    let (conductor_in, receiver_from_conductor) =
        ring(capacity::NOTICES, receiver_wake, stalls("ring_stalls_inbound_streams"));
    let (sender_closed, closed_out) =
        ring(capacity::NOTICES, wake(AgentRole::Conductor), stalls("ring_stalls_outbound_closed"));
    let (receiver_closed, closed_in) =
        ring(capacity::NOTICES, wake(AgentRole::Conductor), stalls("ring_stalls_inbound_closed"));
    PeerRings {
        batcher: BatcherPeerRings { peer, to_sender, from_sender, from_receiver },
        sender: SenderRings {
            peer,
            from_conductor: sender_from_conductor,
            to_conductor: sender_closed,
            from_batcher,
            to_batcher: sender_to_batcher,
        },
        receiver: ReceiverRings {
            peer,
            from_conductor: receiver_from_conductor,
            to_conductor: receiver_closed,
            to_batcher: receiver_to_batcher,
        },
        conductor: ConductorPeerRings {
            peer,
            to_sender: conductor_out,
            to_receiver: conductor_in,
            from_sender: closed_out,
            from_receiver: closed_in,
        },
    }
}

/// Makes all rings of a node with these peers. `wake` returns the handle that wakes the thread of a role. `counters`
/// get the number of stalls of each ring.
#[allow(clippy::too_many_lines, reason = "a plain list of all rings")]
pub fn make_rings<S, F>(
    peers: &[NodeId],
    wake: impl Fn(AgentRole) -> WakeHandle,
    counters: &Counters,
) -> NodeRings<S, F> {
    let stalls = |name| counters.register(name);
    let gauge = ConnectionGauge::default();
    let client_addresses = ClientAddresses::default();
    let subscribers = ConnectionGauge::default();
    let commit_tail = CommitTail::default();
    let terms = CommittedTerms::default();
    let batcher_wake = wake(AgentRole::Batcher);
    let (clients_out, clients_in) =
        ring(capacity::CONNECTIONS, wake(AgentRole::Dispatcher), stalls("ring_stalls_clients"));
    let (subscribers_out, subscribers_in) =
        ring(capacity::CONNECTIONS, wake(AgentRole::Delivery), stalls("ring_stalls_subscribers"));
    let (pins_out, pins_in) = ring(capacity::NOTICES, batcher_wake.clone(), stalls("ring_stalls_pins"));
    let (decided_out, decided_in) =
        ring(capacity::NOTICES, wake(AgentRole::Conductor), stalls("ring_stalls_pin_decisions"));
    let (requests_out, requests_in) =
        ring(capacity::REQUESTS, batcher_wake.clone(), stalls("ring_stalls_requests"));
    let (control_out, control_in) =
        ring(capacity::CONTROL_REQUESTS, batcher_wake.clone(), stalls("ring_stalls_control_requests"));
    let (replies_out, replies_in) =
        ring(capacity::REPLIES, wake(AgentRole::Dispatcher), stalls("ring_stalls_replies"));
    let (log_out, log_in) =
        ring(capacity::LOG_COMMANDS, wake(AgentRole::LogWriter), stalls("ring_stalls_log_commands"));
    let (events_out, events_in) =
        ring(capacity::LOG_EVENTS, batcher_wake.clone(), stalls("ring_stalls_log_events"));
    let (catalog_out, catalog_in) =
        ring(capacity::SEGMENTS, wake(AgentRole::Reader), stalls("ring_stalls_segments"));
    let (catch_up_out, catch_up_in) =
        ring(capacity::READS, wake(AgentRole::Reader), stalls("ring_stalls_catch_up_requests"));
    let (caught_out, caught_in) =
        ring(capacity::READS, batcher_wake.clone(), stalls("ring_stalls_catch_up_replies"));
    let (search_out, search_in) =
        ring(capacity::SEARCHES, wake(AgentRole::Reader), stalls("ring_stalls_searches"));
    let (result_out, result_in) =
        ring(capacity::SEARCHES, batcher_wake.clone(), stalls("ring_stalls_search_results"));
    let (task_out, task_in) =
        ring(capacity::ARCHIVE, wake(AgentRole::Reader), stalls("ring_stalls_archive_tasks"));
    let (archive_out, archive_in) =
        ring(capacity::ARCHIVE, batcher_wake.clone(), stalls("ring_stalls_archive_news"));
    let archive_rules = CommittedRules::default();
    let (new_peers, new_peers_in) = ring(capacity::NEW_PEERS, batcher_wake, stalls("ring_stalls_new_peers"));
    let (cold_out, cold_in) =
        ring(capacity::READS, wake(AgentRole::Reader), stalls("ring_stalls_cold_requests"));
    let (cold_reply_out, cold_reply_in) =
        ring(capacity::READS, wake(AgentRole::Delivery), stalls("ring_stalls_cold_replies"));
    let (committed_out, committed_in) =
        ring(capacity::COMMITTED, wake(AgentRole::Delivery), stalls("ring_stalls_committed"));

    let mut conductor = ConductorRings {
        to_dispatcher: clients_out,
        to_delivery: subscribers_out,
        peers: Vec::new(),
        to_batcher: pins_out,
        from_batcher: decided_in,
        gauge: gauge.clone(),
        client_addresses: client_addresses.clone(),
    };
    let mut batcher_peers = Vec::new();
    let mut senders = Vec::new();
    let mut receivers = Vec::new();
    for peer in peers {
        let ends = peer_rings(*peer, &wake, counters);
        batcher_peers.push(ends.batcher);
        senders.push(ends.sender);
        receivers.push(ends.receiver);
        conductor.peers.push(ends.conductor);
    }
    NodeRings {
        conductor,
        dispatcher: DispatcherRings {
            from_conductor: clients_in,
            to_batcher: requests_out,
            control_to_batcher: control_out,
            from_batcher: replies_in,
            commit_tail: commit_tail.clone(),
            gauge: gauge.clone(),
            client_addresses: client_addresses.clone(),
        },
        batcher: BatcherRings {
            from_conductor: pins_in,
            to_conductor: decided_out,
            from_dispatcher: requests_in,
            control_from_dispatcher: control_in,
            to_dispatcher: replies_out,
            to_writer: log_out,
            from_writer: events_in,
            to_reader: catch_up_out,
            from_reader: caught_in,
            searches: RingPair { sender: search_out, receiver: result_in },
            archive: RingPair { sender: task_out, receiver: archive_in },
            archive_rules: archive_rules.clone(),
            to_delivery: committed_out,
            commit_tail: commit_tail.clone(),
            terms: terms.clone(),
            clients: gauge.clone(),
            client_addresses: client_addresses.clone(),
            subscribers: subscribers.clone(),
            peers: batcher_peers,
            new_peers: new_peers_in,
        },
        log_writer: LogWriterRings {
            from_batcher: log_in,
            to_batcher: events_out,
            to_reader: catalog_out,
            commit_tail: commit_tail.clone(),
        },
        reader: ReaderRings {
            from_writer: catalog_in,
            from_batcher: catch_up_in,
            to_batcher: caught_out,
            searches: RingPair { sender: result_out, receiver: search_in },
            archive: RingPair { sender: archive_out, receiver: task_in },
            archive_rules: archive_rules.clone(),
            from_delivery: cold_in,
            to_delivery: cold_reply_out,
            commit_tail: commit_tail.clone(),
        },
        delivery: DeliveryRings {
            from_conductor: subscribers_in,
            from_batcher: committed_in,
            to_reader: cold_out,
            from_reader: cold_reply_in,
            commit_tail,
            terms,
            archive_rules,
            gauge,
            client_addresses,
            subscribers,
        },
        senders,
        receivers,
        new_peers,
    }
}
