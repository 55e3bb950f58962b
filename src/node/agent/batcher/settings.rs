//! Settings of the batcher.
//!
//! `src/node/lifecycle/mod.rs` fills the settings when the node starts. The parts of the batcher read the settings through their `Context`.

use std::collections::BTreeMap;

use tercet_core::base::ids::{ClusterId, Incarnation, NodeId};
use tercet_core::entry::{BatchLimits, MemberAddresses};

use crate::agent::service::ServiceLimits;
use crate::archive::ErasureLimits;
use crate::protocol::peer::RetentionSettings;
use crate::settings::ElectionSettings;

/// Limits of one turn and of what may be in flight.
#[derive(Clone, Copy, Debug)]
pub struct BatcherLimits {
    /// Messages from each peer in one turn.
    pub peer_messages_limit: usize,
    /// Publish frames in one turn.
    pub requests_limit: usize,
    /// Bytes of entries that are not applied, and of those that are not written. Beyond it no events are accepted.
    pub unsettled_bytes_limit: u64,
    /// Replies that wait for a commit. Beyond it no events are accepted.
    pub waiters_limit: usize,
    /// Bytes of entries kept in memory for peers that are a little behind.
    pub hot_tail_bytes_limit: u64,
    /// Bytes of entries in one Append frame, or one entry that is larger.
    pub append_bytes_limit: usize,
    /// After a checkpoint of n times this size, the next n segments get no checkpoint.
    pub checkpoint_bytes_limit: usize,
    pub service: ServiceLimits,
    /// The setting `tables.bytes_max`.
    pub tables_bytes_max: u64,
    pub erasures: ErasureLimits,
}

impl Default for BatcherLimits {
    fn default() -> Self {
        Self {
            peer_messages_limit: 64,
            requests_limit: 256,
            unsettled_bytes_limit: 32 << 20,
            waiters_limit: 256 << 10,
            hot_tail_bytes_limit: 16 << 20,
            append_bytes_limit: 256 << 10,
            checkpoint_bytes_limit: 1 << 20,
            service: ServiceLimits::default(),
            tables_bytes_max: u64::MAX,
            erasures: ErasureLimits::default(),
        }
    }
}

/// Settings of a batcher.
#[derive(Clone, Debug)]
pub struct BatcherSettings {
    /// The id in this node's data directory. The configurations in the log can have others (decision 0006).
    pub cluster_id: ClusterId,
    /// This node.
    pub node_id: NodeId,
    /// This node's incarnation.
    pub incarnation: Incarnation,
    /// When a batch is sealed.
    pub batch: BatchLimits,
    /// When a leader is replaced.
    pub election: ElectionSettings,
    /// This node's limits of the log. Those of the other voters count too.
    pub retention: RetentionSettings,
    /// The limit of remembered producer names, if the log does not contain one yet.
    pub producers_names_max: u32,
    /// The newest cluster version that the operator allows.
    pub cluster_version_max: u32,
    /// The addresses in the settings file.
    pub listed: BTreeMap<NodeId, MemberAddresses>,
    /// Seed of the jitter. It must differ between nodes.
    pub seed: u64,
    /// Limits.
    pub limits: BatcherLimits,
    /// Shown in `status`.
    pub version: &'static str,
}
