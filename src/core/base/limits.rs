//! All compile-time limits and the relations between them (rule 15).
//!
//! `event < batch < frame < segment / 4`: every valid event fits into a batch, a batch into a frame, and four frames
//! into a segment.

/// The size of a ring in shared memory. Freeing a larger one would stop the node for milliseconds.
pub const SHARED_RING_BYTES: std::ops::RangeInclusive<u64> = 4 << 10..=4 << 20;
/// Largest body of one event.
pub const EVENT_BODY_BYTES_MAX: usize = 1 << 20;
/// Longest topic name.
pub const TOPIC_BYTES_MAX: usize = 255;
/// Most filters of one reader.
pub const FILTERS_MAX: usize = 32;
/// The longest filter of a consumer that the cluster stores. A checkpoint must hold one for each name.
pub const STORED_FILTER_BYTES_MAX: usize = 800;
/// When the leader needs space, it deletes an anonymous producer only after this idle time. The leader must also have led for this long.
pub const ABANDONED_AFTER_NS: u64 = 3 * super::clock::NS_PER_S;
/// Longest producer name.
pub const PRODUCER_NAME_BYTES_MAX: usize = 255;
/// Largest encoded attributes of one event, all together.
pub const ATTRIBUTES_BYTES_MAX: usize = 32 << 10;
/// Largest encoded event: body, topic, attributes, fixed part and padding.
pub const EVENT_BYTES_MAX: usize = EVENT_BODY_BYTES_MAX + ATTRIBUTES_BYTES_MAX + 1024;
/// A batch with this many events waits for no more. It is also the most producers of an entry.
pub const BATCH_EVENTS_MAX: usize = 64;
/// Most events of an entry. So it is the most writes of a transaction, and the most outputs of a consumer for one event.
pub const WRITES_MAX: usize = 1024;
/// Largest encoded entry, including header and trailer. It leaves space for 64 producers with long names.
pub const ENTRY_BYTES_MAX: usize = EVENT_BYTES_MAX + (64 << 10);
/// Largest frame on the wire, length field included.
pub const FRAME_BYTES_MAX: usize = ENTRY_BYTES_MAX + (128 << 10);
/// Smallest segment size that the settings allow.
pub const SEGMENT_BYTES_MIN: u64 = 8 << 20;
/// Largest segment (positions fit in 32 bits).
pub const SEGMENT_BYTES_MAX: u64 = 2 << 30;
/// Greatest id of a node. Backups have the id `u16::MAX`.
pub const NODE_ID_MAX: u16 = u16::MAX - 1;
/// Most nodes in a cluster, learners included.
pub const NODES_MAX: usize = 7;
/// The cluster version in the first entry of a log. It never changes, because a replaced node must write the same entry (decision 0006).
pub const CLUSTER_VERSION_FIRST: u32 = 1;
/// The cluster version of the previous release. A leader raises older data to it with its first entry, so no request meets an older one.
pub const CLUSTER_VERSION_MIN: u32 = 10;
/// The cluster version of this release.
pub const CLUSTER_VERSION_MAX: u32 = 11;
/// The oldest release that this one connects to.
pub const PREVIOUS_RELEASE: &str = "0.6";
/// The highest limit for the remembered ids of one topic, before cluster version 11.
pub const IDS_MAX: u32 = 1_000_000;
/// The highest limit for all remembered ids. A checkpoint must hold them, with their topics.
pub const IDS_TOTAL_MAX: u32 = 10_000_000;
/// Most rules for the ids of topics.
pub const ID_RULES_MAX: usize = 64;
/// Most attributes of one event.
pub const ATTRIBUTES_COUNT_MAX: usize = 64;
/// Longest id of an event.
pub const ID_BYTES_MAX: usize = 255;
/// Largest query of a service, and largest answer.
pub const QUERY_BYTES_MAX: usize = 1 << 20;
/// Largest reply of a service to a call.
pub const REPLY_BYTES_MAX: usize = 1 << 20;
/// The memory of all replies that wait for repeated calls. Nodes must drop the same ones, so this belongs to the cluster version.
pub const STORED_REPLIES_BYTES_MAX: usize = 16 << 20;
/// Most bytes of a service's outputs for one event, from cluster version 10 on.
pub const SERVICE_OUTPUTS_BYTES_MAX: usize = 64 << 20;
/// Longest key of a row.
pub const KEY_BYTES_MAX: usize = 1024;
/// Most conditions of one transaction.
pub const CONDITIONS_MAX: usize = 16;
/// Longest answer to a read of a table: it has space for the largest row, also that of a delayed event.
pub const PAGE_BYTES_MAX: usize = EVENT_BYTES_MAX + 2 * KEY_BYTES_MAX;
/// For `tables.bytes_max`, a row counts as its key, its value and this many bytes.
pub const ROW_OVERHEAD_BYTES: u64 = 100;
/// A row with a due time counts this many bytes more, and the topic and attributes of its delayed event.
pub const TIME_OVERHEAD_BYTES: u64 = 130;
/// Recent runs (sequences and their offsets) that are kept for each producer.
pub const PRODUCER_RUNS_MAX: usize = 32;

const _: () = assert!(EVENT_BYTES_MAX < ENTRY_BYTES_MAX, "an event fits into a batch");
const _: () = assert!(
    BATCH_EVENTS_MAX * (PRODUCER_NAME_BYTES_MAX + 32) + 4096 < ENTRY_BYTES_MAX - EVENT_BYTES_MAX,
    "64 producers and the largest event fit into a batch"
);
const _: () = assert!(
    EVENT_BYTES_MAX + KEY_BYTES_MAX + 4096 < ENTRY_BYTES_MAX,
    "a delayed event and the delete of its row fit into a batch"
);
const _: () = assert!(
    EVENT_BYTES_MAX + CONDITIONS_MAX * (TOPIC_BYTES_MAX + KEY_BYTES_MAX) + 4096 < FRAME_BYTES_MAX,
    "a transaction fits into a frame"
);
const _: () = assert!(ENTRY_BYTES_MAX < FRAME_BYTES_MAX, "a batch fits into a frame");
const _: () = assert!((FRAME_BYTES_MAX as u64) < SEGMENT_BYTES_MIN / 4, "four frames fit into a segment");
const _: () = assert!(SEGMENT_BYTES_MAX <= u32::MAX as u64, "positions in a segment fit into 32 bits");
