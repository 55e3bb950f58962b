//! Settings and counters of the batcher.
//!
//! `src/node/lifecycle/mod.rs` fills the settings when the node starts. The parts of the batcher read the settings and update the counters through
//! their `Context`.

use std::collections::BTreeMap;

use crate::agent::counter_set::counter_set;
use crate::agent::service::ServiceLimits;
use crate::archive::ErasureLimits;
use crate::base::ids::{ClusterId, Incarnation, NodeId};
use crate::entry::{BatchLimits, MemberAddresses};
use crate::metrics::names;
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

counter_set!(BatcherCounters {
    // Batches sealed as leader, and the events in them.
    batches_sealed = "batcher_batches_sealed",
    events_sealed = "batcher_events_sealed",
    // Those that were sealed while an entry was in flight, because only the network delayed the commits.
    batches_sealed_early = "batcher_batches_sealed_early",
    entries_applied = "batcher_entries_applied",
    events_committed = "batcher_events_committed",
    bytes_committed = names::BYTES_COMMITTED,
    leader_changes = "batcher_leader_changes",
    // Events refused: with a gap before them, of an older epoch, of an unknown producer, or too large.
    refused_gap = "batcher_refused_gap",
    refused_epoch = "batcher_refused_epoch",
    refused_producer = "batcher_refused_producer",
    refused_event = "batcher_refused_event",
    refused_rows = names::REFUSED_ROWS,
    // Events whose new ids had no space, and events whose ids belong to other events.
    refused_ids = names::REFUSED_IDS,
    reused_ids = names::REUSED_IDS,
    conflicts = "batcher_conflicts",
    conditions_asked_again = "batcher_conditions_asked_again",
    rows_expired = "batcher_rows_expired",
    timers_late_ms = names::TIMERS_LATE_MS,
    elections_won = "batcher_elections_won",
    leaderships_lost = "batcher_leaderships_lost",
    // Messages dropped because a peer sender's ring was full.
    peer_messages_dropped = "batcher_peer_messages_dropped",
    // Duplicate events. Of some the original was appended but not committed, of others still in the open batch.
    duplicates = "batcher_duplicates",
    duplicates_of_appended = "batcher_duplicates_of_appended",
    duplicates_of_gathering = "batcher_duplicates_of_gathering",
    // Events that were not stored, because their ids were known.
    duplicate_ids = "batcher_duplicate_ids",
    // Dead letters of consumers, stored as leader.
    dead_letters = names::DEAD_LETTERS,
    // Times this node restarted its election timers because it was late itself.
    self_suspicions = "batcher_self_suspicions",
    // Peers found to be down: connections closed, reconnect refused.
    peers_gone = "batcher_peers_gone",
    // Elections that replaced a leader that was alive, without transfers and closed connections.
    false_elections = "batcher_false_elections",
    // The raised timeout for silent leaders, or 0.
    raised_detection_ms = names::RAISED_DETECTION_MS,
    // Times the disk finished nothing for `disk_stall_limit`.
    disk_stalls = "batcher_disk_stalls",
    transfers_begun = "batcher_transfers_begun",
    member_changes = "batcher_member_changes",
    // Messages refused because another incarnation of the peer is accepted.
    peer_messages_refused = "batcher_peer_messages_refused",
    // Producers that were deleted because a new name needed their place.
    producers_forgotten = "batcher_producers_forgotten",
    trims = "batcher_trims",
    // Checkpoints passed to the log writer.
    checkpoints = "batcher_checkpoints",
    // Checkpoints sent to peers, those of them for a peer that was too slow, installed here, and reached by this node's log since.
    checkpoints_sent = "batcher_checkpoints_sent",
    checkpoints_without_log = "batcher_checkpoints_without_log",
    checkpoints_installed = "batcher_checkpoints_installed",
    checkpoints_reached = "batcher_checkpoints_reached",
    // 1 while this node may have lost entries that it acknowledged.
    in_doubt = names::IS_RECOVERING,
    // Voters of a new cluster that this node has not contacted yet.
    voters_unmet = names::VOTERS_UNMET,
    // 1 if the data directory was rolled back.
    rolled_back = names::IS_ROLLED_BACK,
    // Voters that this node waits for although they belong to another cluster.
    other_cluster = names::OTHER_CLUSTER,
    // The cluster version in force.
    cluster_version = names::CLUSTER_VERSION,
    // The second half of the id for clients, or 0 before this node has committed it.
    cluster_id_low = names::CLUSTER_ID_LOW,
    // Peers that refuse this node; 0 while there is a leader.
    refused_by = names::REFUSED_BY,
    // The value of `refused_by` if all those peers refuse this node as no member; otherwise 0.
    unknown_to = names::UNKNOWN_TO,
    is_copy = names::IS_COPY,
});
