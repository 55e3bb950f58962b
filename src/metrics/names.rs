//! Names of the counters that `tercet status` and `tercet top` read. A node of another release may answer, so the texts never
//! change.
//!
//! The code that sets a counter and the code that reads it share these constants. For the meaning of a counter, see where it is
//! registered.

// Batcher.
pub const BYTES_COMMITTED: &str = "batcher_bytes_committed";
pub const CLUSTER_VERSION: &str = "cluster_version";
pub const DEAD_LETTERS: &str = "dead_letters";
pub const IS_RECOVERING: &str = "batcher_in_doubt";
pub const IS_COPY: &str = "batcher_is_copy";
pub const IS_ROLLED_BACK: &str = "batcher_rolled_back";
pub const IS_STANDBY: &str = "is_standby";
/// 1 on a standby node whose data directory can't be restored now.
pub const IS_UNRESTORABLE: &str = "is_unrestorable";
pub const OTHER_CLUSTER: &str = "batcher_other_cluster";
/// The timeout for a silent leader if the node has increased it, or 0.
pub const RAISED_DETECTION_MS: &str = "batcher_raised_detection_ms";
pub const REFUSED_BY: &str = "batcher_refused_by";
pub const RETENTION_AGE_NS: &str = "retention_age_ns";
pub const RETENTION_BYTES: &str = "retention_bytes";
pub const RETENTION_SLACK_AGE_NS: &str = "retention_slack_age_ns";
pub const PROCESS_NONCE: &str = "process_nonce";
pub const UNKNOWN_TO: &str = "batcher_unknown_to";
/// The voters of a new cluster that this node has not contacted yet.
pub const VOTERS_UNMET: &str = "batcher_voters_unmet";

// Gauges of the batcher.
pub const CLIENTS: &str = "clients";
/// The client connections that use shared memory.
pub const CLIENTS_PREVIOUS_PROTOCOL: &str = "clients_previous_protocol";
pub const CLIENTS_SHARED_MEMORY: &str = "clients_shared_memory";
pub const CONSUMER_ATTEMPTS: &str = "consumer_attempts";
pub const CONSUMER_BEHIND_MS: &str = "consumer_behind_ms";
pub const CONSUMERS_DELETED_UNREAD: &str = "consumers_deleted_unread";
pub const CONSUMERS_FAILING: &str = "consumers_failing";
pub const ELECTION_TIMEOUT_US: &str = "election_timeout_us";
pub const IDS: &str = "ids";
pub const IDS_MAX: &str = "ids_max";
pub const IDS_USED_PERCENT: &str = "ids_used_percent";
pub const IDS_REMEMBERED_MS: &str = "ids_remembered_ms";
pub const IS_DISK_STALLED: &str = "is_disk_stalled";
pub const MISSING_ENTRIES: &str = "missing_entries";
pub const PRODUCERS: &str = "producers";
pub const PRODUCERS_ACTIVE: &str = "producers_active";
pub const PRODUCERS_MAX: &str = "producers_max";
pub const PRODUCERS_NAMES_MAX: &str = "producers_names_max";
/// Expired producers that are deleted when a new name needs their place.
pub const PRODUCERS_UNNEEDED: &str = "producers_unneeded";
/// Active producers that are deleted when a new name needs their place.
pub const PRODUCERS_UNUSED: &str = "producers_unused";

// The service. `SERVICE_NAME`, `SERVICE_PROBLEM` and `SERVICE_VERSION` are followed by a number and a part of a text.
pub const SERVICE_AGREEMENT: &str = "service_agreement";
pub const SERVICE_CONDITION: &str = "service_condition";
pub const SERVICE_HAS_LATER_STATE: &str = "service_has_later_state";
pub const SERVICE_IS_STARTING: &str = "service_is_starting";
pub const SERVICE_NAME: &str = "service_name";
pub const SERVICE_OFFSET: &str = "service_offset";
pub const SERVICE_OUTPUTS_WAITING_MS: &str = "service_outputs_waiting_ms";
pub const SERVICE_PROBLEM: &str = "service_problem";
pub const SERVICE_SAVED_AT: &str = "service_saved_at";
pub const SERVICE_SAVED_BYTES: &str = "service_saved_bytes";
pub const SERVICE_SAVED_OFFSET: &str = "service_saved_offset";
pub const SERVICE_SAVING_MS: &str = "service_saving_ms";
pub const SERVICE_VERSION: &str = "service_version";
pub const SERVICE_WAS_OUTVOTED: &str = "service_was_outvoted";

// One for each peer: `peer_is_member.2`.
pub const PEER_CLOCK_OFFSET_US: &str = "peer_clock_offset_us";
pub const PEER_DIAL_ERROR: &str = "peer_dial_error";
pub const PEER_IS_CONNECTED: &str = "peer_is_connected";
pub const PEER_IS_MEMBER: &str = "peer_is_member";
pub const PEER_LAG_ENTRIES: &str = "peer_lag_entries";

// Log writer and repair.
pub const ENTRIES_LOST: &str = "mending_entries_lost";
pub const ENTRIES_REPAIRED: &str = "mending_entries_mended";
pub const SEGMENT_BYTES: &str = "log_writer_segment_bytes";
pub const SPARE_SEGMENTS: &str = "log_writer_spare_segments";
pub const LOG_BYTES: &str = "log_writer_log_bytes";
pub const LOG_IS_SIZE_LIMIT: &str = "log_writer_is_size_limit";
pub const LOG_IS_WAITING: &str = "log_writer_is_waiting";
pub const LOG_REFUSAL: &str = "log_writer_refusal";

// Security. `PLAINTEXT_…` are followed by an address, and have the Unix time in seconds. `SECURITY_PROBLEM` is followed by a
// number and a part of a text.
pub const ALLOWS_PLAINTEXT: &str = "allows_plaintext";
pub const AUTHORITIES_CHECKSUM: &str = "authorities_checksum";
pub const CERTIFICATE_END: &str = "certificate_end";
pub const CERTIFICATE_RENEWAL: &str = "certificate_renewal";
pub const CLIENT_REFUSAL: &str = "client_refusal";
pub const CLIENTS_CHECKSUM: &str = "clients_checksum";
pub const IS_OPEN_TO_ALL: &str = "is_open_to_all";
pub const PLAINTEXT_CLIENT: &str = "plaintext_client";
pub const PLAINTEXT_PEER: &str = "plaintext_peer";
pub const SECURITY_PROBLEM: &str = "security_problem";

// Conductor, and measurements of the machine.
pub const CLIENTS_MAX: &str = "clients_max";
pub const DISK_FREE_BYTES: &str = "disk_free_bytes";
pub const DISK_SIZE_BYTES: &str = "disk_size_bytes";
pub const FLUSH_MEAN_US: &str = "flush_mean_us";
pub const REFUSED_LATELY: &str = "refused_lately";
pub const REPAIRED_BEFORE_START: &str = "repaired_entries";
// The tables, as for the service.
pub const REFUSED_IDS: &str = "batcher_refused_ids";
pub const REUSED_IDS: &str = "batcher_reused_ids";
pub const REFUSED_ROWS: &str = "batcher_refused_rows";
pub const TABLES_BYTES: &str = "tables_bytes";
pub const TABLES_BYTES_MAX: &str = "tables_bytes_max";
pub const TABLES_CONDITION: &str = "tables_condition";
pub const TABLES_IS_STARTING: &str = "tables_is_starting";
pub const TABLES_OFFSET: &str = "tables_offset";
pub const TABLES_PROBLEM: &str = "tables_problem";
pub const TABLES_ROWS: &str = "tables_rows";
pub const TABLES_SAVED_OFFSET: &str = "tables_saved_offset";
pub const TIMERS: &str = "timers";
pub const TIMERS_LATE_MS: &str = "timers_late_ms";
pub const ENTRIES_DELIVERED: &str = "delivery_entries_delivered";
pub const ARCHIVE_READS: &str = "reader_archive_reads";
pub const ARCHIVE_RULES: &str = "archive_rules";
pub const ARCHIVE_FIRST_OFFSET: &str = "archive_first_offset";
pub const ARCHIVE_BYTES: &str = "archive_bytes";
pub const ARCHIVE_MISSING: &str = "archive_missing";
/// 1 while the rule for `*` is the one that a restore has added, and the age that it had before.
pub const HAS_RESTORE_RULE: &str = "has_restore_rule";
pub const RESTORE_RULE_AGE_BEFORE_NS: &str = "restore_rule_age_before_ns";
/// The offsets that all jumps have skipped.
pub const OFFSETS_SKIPPED: &str = "offsets_skipped";
/// The first offset that the newest jump has skipped, and the offset after that jump.
pub const JUMP_FIRST_OFFSET: &str = "jump_first_offset";
pub const JUMP_NEXT_OFFSET: &str = "jump_next_offset";
pub const ARCHIVE_IS_FAILING: &str = "archive_is_failing";
pub const ARCHIVE_FAILURE: &str = "archive_failure";
pub const EVENTS_WAIT_FOR_SPACE: &str = "events_wait_for_space";
