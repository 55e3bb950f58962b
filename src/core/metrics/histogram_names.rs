//! The names of a node's histograms. Replies to latency queries contain them, so they never change.

/// One for each stage of an event at the leader, in the order of the protocol's `STAGES`.
pub const STAGES: [&str; 5] =
    ["stage_receive", "stage_batch", "stage_network", "stage_flush", "stage_acknowledge"];
pub const ALL_STAGES: &str = "stage_total";
pub const DISK_FLUSH: &str = "disk_flush";
pub const PEER_ROUND_TRIP: &str = "peer_round_trip";
pub const SERVICE_WAIT: &str = "service_wait";
pub const SERVICE_APPLY: &str = "service_apply";
pub const SERVICE_QUERY: &str = "service_query";
pub const SERVICE_PAUSE: &str = "service_pause";
