//! The parts that both handshakes share: protocol versions, feature bits, refusal codes.
//!
//! Nodes and clients of different releases must work together, but an unknown message closes the connection. So both ends offer
//! their feature bits in the handshake, and use only the features that both have.

use super::wire_enum;
use crate::base::clock::NS_PER_S;

/// Oldest protocol version that this build supports.
pub const PROTOCOL_MIN: u16 = 1;
/// Newest protocol version that this build supports.
pub const PROTOCOL_MAX: u16 = 1;
/// Feature bit: the cluster remembers the names of expired producers, and publishers can delete anonymous ones
/// (decision 0003).
pub const FEATURE_PRODUCER_NAMES: u64 = 1;
/// Feature bit: the node measures where the time of events goes. Peers may send it `flush_time`, and clients
/// `latency_query`.
pub const FEATURE_STAGES: u64 = 2;
/// Feature bit: the node supports cluster version 2 (decision 0006), and its settings allow it. Clients may add and remove
/// members.
pub const FEATURE_CLUSTER_VERSION_2: u64 = 4;
/// Feature bit: peers may send the node `clock_time`.
pub const FEATURE_CLOCK_TIME: u64 = 8;
/// Feature bit: peers may send the node `retention`.
pub const FEATURE_RETENTION: u64 = 16;
/// Feature bit: the node gives clients the id in the cluster's configuration (decision 0006), and its settings allow cluster
/// version 2.
pub const FEATURE_RANDOM_ID: u64 = 32;
/// Feature bit: peers may send the node `subscribers`.
pub const FEATURE_SUBSCRIBERS: u64 = 64;
/// Feature bit: the node supports cluster version 3, which consumers need, and its settings allow it.
pub const FEATURE_CLUSTER_VERSION_3: u64 = 128;
/// Feature bit: clients may send the node `window_end` and `describe_consumers`.
pub const FEATURE_CONSUMER_DETAILS: u64 = 256;
/// Feature bit: clients may send the node `work` and `list_workers`.
pub const FEATURE_WORKERS: u64 = 512;
/// Feature bit: clients may send the node `topics`.
pub const FEATURE_TOPICS: u64 = 1024;
/// Feature bit: the node supports cluster version 4, which services need, and its settings allow it.
pub const FEATURE_CLUSTER_VERSION_4: u64 = 2048;
/// Feature bit: the node supports cluster version 5, which ids of events need, and its settings allow it. The client knows
/// the replies to events with ids.
pub const FEATURE_CLUSTER_VERSION_5: u64 = 4096;
/// Feature bit: clients may send the node `list_terms`.
pub const FEATURE_TERMS: u64 = 8192;
/// Feature bit: a request can have a list of filters.
pub const FEATURE_FILTERS: u64 = 16_384;
/// Feature bit: clients may send the node `use_producer`.
pub const FEATURE_USE_PRODUCER: u64 = 32_768;
/// Feature bit: the node supports cluster version 6, which stores the filters of consumers, and its settings allow it.
pub const FEATURE_CLUSTER_VERSION_6: u64 = 65_536;
/// The node knows `Unsubscribe`.
pub const FEATURE_UNSUBSCRIBE: u64 = 1 << 17;
/// The client knows `AckKind::NotStored`.
pub const FEATURE_NOT_STORED: u64 = 1 << 18;
/// The node supports cluster version 7, which tables need, and its settings allow it. The client can decode the errors `TablesFull`
/// and `TablesBehind`.
pub const FEATURE_CLUSTER_VERSION_7: u64 = 1 << 19;
/// Publishers may ask the node for the consumers with a state, and it reports when others have written such a table.
pub const FEATURE_STATE_WRITERS: u64 = 1 << 20;
/// Peers may send the node `disk_space`.
pub const FEATURE_DISK_SPACE: u64 = 1 << 21;
/// Clients may send the node `subscribe_keys`.
pub const FEATURE_KEY_PREFIX: u64 = 1 << 22;
/// The node supports cluster version 8, which standby nodes and due times need, and its settings allow it.
pub const FEATURE_CLUSTER_VERSION_8: u64 = 1 << 23;
/// The node supports cluster version 9, and its settings allow it. Clients may send it `place_consumer` and `publish_together`.
pub const FEATURE_CLUSTER_VERSION_9: u64 = 1 << 24;
/// Clients may send the node `subscribe_stored`, and the questions 5 to 11 of `ask_archive`. The client knows rules with a history.
pub const FEATURE_STORED: u64 = 1 << 25;
/// The node knows the refusal `Copy`, and peers may send it `copy_refused`.
pub const FEATURE_COPIES: u64 = 1 << 26;
/// Peers may send the node `retention_with_slack`.
pub const FEATURE_SLACK_AGE: u64 = 1 << 27;
/// Only in a client's hello: it wants `starts` before the reply. So this bit is never agreed on.
pub const REQUEST_STARTS: u64 = 1 << 28;
/// Peers may send the node `fetch_topic_list` and `topic_list`.
pub const FEATURE_LIST_COPIES: u64 = 1 << 29;
/// Only in a client's hello: it wants an `invitation` to shared memory before the reply. So this bit is never agreed on.
pub const REQUEST_SHARED_MEMORY: u64 = 1 << 30;
/// Between nodes, the bits from this one on are a random tag of the sender's process. The layout of a hello can't change, but older
/// nodes ignore unknown bits. Their tag is zero.
pub const PROCESS_TAG_SHIFT: u32 = 48;
/// The features by which a node shows that it supports this cluster version.
pub const fn cluster_version_features(version: u32) -> u64 {
    match version {
        0 | 1 => 0,
        2 => FEATURE_CLUSTER_VERSION_2,
        3 => cluster_version_features(2) | FEATURE_CLUSTER_VERSION_3,
        4 => cluster_version_features(3) | FEATURE_CLUSTER_VERSION_4,
        5 => cluster_version_features(4) | FEATURE_CLUSTER_VERSION_5,
        6 => cluster_version_features(5) | FEATURE_CLUSTER_VERSION_6,
        7 => cluster_version_features(6) | FEATURE_CLUSTER_VERSION_7,
        8 => cluster_version_features(7) | FEATURE_CLUSTER_VERSION_8,
        _ => cluster_version_features(8) | FEATURE_CLUSTER_VERSION_9,
    }
}

/// Feature bits that this build supports.
pub const FEATURES_KNOWN: u64 = FEATURE_PRODUCER_NAMES
    | FEATURE_STAGES
    | FEATURE_CLUSTER_VERSION_2
    | FEATURE_CLOCK_TIME
    | FEATURE_RETENTION
    | FEATURE_RANDOM_ID
    | FEATURE_SUBSCRIBERS
    | FEATURE_CLUSTER_VERSION_3
    | FEATURE_CONSUMER_DETAILS
    | FEATURE_WORKERS
    | FEATURE_TOPICS
    | FEATURE_CLUSTER_VERSION_4
    | FEATURE_CLUSTER_VERSION_5
    | FEATURE_TERMS
    | FEATURE_FILTERS
    | FEATURE_USE_PRODUCER
    | FEATURE_CLUSTER_VERSION_6
    | FEATURE_UNSUBSCRIBE
    | FEATURE_NOT_STORED
    | FEATURE_CLUSTER_VERSION_7
    | FEATURE_STATE_WRITERS
    | FEATURE_DISK_SPACE
    | FEATURE_KEY_PREFIX
    | FEATURE_CLUSTER_VERSION_8
    | FEATURE_CLUSTER_VERSION_9
    | FEATURE_STORED
    | FEATURE_COPIES
    | FEATURE_SLACK_AGE
    | FEATURE_LIST_COPIES;
/// Largest frame that a node accepts before the handshake is done.
pub const HELLO_FRAME_BYTES_MAX: usize = 4096;
/// Longest time from the start of a connection to the end of its handshake.
pub const HANDSHAKE_TIMEOUT_NS: u64 = 2 * NS_PER_S;
/// Longest text for people in a message. Longer texts are shortened.
pub const TEXT_BYTES_MAX: usize = 200;

/// The protocol versions and features that one end supports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProtocolOffer {
    /// Oldest supported protocol version.
    pub protocol_min: u16,
    /// Newest supported protocol version.
    pub protocol_max: u16,
    /// Supported optional features, one bit each.
    pub features: u64,
}

impl ProtocolOffer {
    /// The versions and features of this build.
    pub const OURS: Self =
        Self { protocol_min: PROTOCOL_MIN, protocol_max: PROTOCOL_MAX, features: FEATURES_KNOWN };
}

/// The protocol version and features that both ends use after the handshake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Agreed {
    /// The newest version that both ends support.
    pub protocol: u16,
    /// The features that both ends support.
    pub features: u64,
}

/// Finds the newest common protocol version and the common features. `None` if there is no common version (rule 16).
pub fn negotiate(ours: ProtocolOffer, theirs: ProtocolOffer) -> Option<Agreed> {
    let protocol = ours.protocol_max.min(theirs.protocol_max);
    let is_common = protocol >= ours.protocol_min && protocol >= theirs.protocol_min;
    is_common.then_some(Agreed { protocol, features: ours.features & theirs.features })
}

wire_enum! {
    /// The reason why a node refused a handshake. It closes the connection afterwards.
    RefuseCode {
        /// The other end belongs to another cluster, for example because an address was reused (PITFALLS 47).
        WrongCluster = 1,
        /// The connecting node expected another node at this address.
        WrongNode = 2,
        /// The connecting node has another incarnation than the accepted one: its data directory was reformatted
        /// (PITFALLS 48).
        IncarnationMismatch = 3,
        /// The two nodes are configured with different durabilities.
        DurabilityMismatch = 4,
        /// The two ends have no common protocol version.
        ProtocolRange = 5,
        /// The connecting node isn't a member of the cluster.
        UnknownMember = 6,
        /// The hello can't be decoded.
        Malformed = 7,
        /// The cluster uses a version that one of the two nodes doesn't support.
        ClusterVersionMismatch = 8,
        /// The node doesn't have this Raft group.
        UnknownGroup = 9,
        /// The node has too many connections.
        TooManyConnections = 10,
        /// The node is shutting down.
        Draining = 11,
        /// The node is still starting, or is no member of its cluster, or not yet.
        NotReady = 12,
        /// The connecting node's data directory is older than at its last connection: it was restored from a copy.
        RolledBack = 13,
        /// The connecting node's data directory is a copy, and the original runs.
        Copy = 14,
    }
}

impl RefuseCode {
    /// Whether a later attempt may succeed without a change of the configuration.
    pub const fn is_transient(self) -> bool {
        matches!(self, Self::TooManyConnections | Self::Draining | Self::NotReady)
    }
}
