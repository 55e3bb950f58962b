//! Names of the rare states in reports.

/// Entries of older terms are flushed on a quorum but not committed, and a node without them could be elected
/// (Raft paper, figure 8 c). A leader that commits by counting copies would lose them.
pub const FIGURE_8: &str = "figure_8_shape";
/// A checkpoint was installed over a log suffix that contradicts the leader's log.
pub const INSTALL_IN_CONFLICT: &str = "installed_over_conflict";
/// During a transfer, a node other than its target became leader.
pub const TRANSFER_RACE: &str = "transfer_race";
/// During a transfer, its target became leader.
pub const TRANSFER_WON: &str = "transfer_won";
/// A leader committed an entry before its own disk had flushed it.
pub const COMMITTED_UNFLUSHED: &str = "committed_before_own_flush";
/// Commits waited for disks and in queues, and the leader sealed no batch early.
pub const COMMITS_QUEUED: &str = "commits_queued";
/// Two clients that wait for each acknowledgement have shared their entries.
pub const CLIENTS_GATHERED: &str = "clients_gathered";
/// A reformatted node joined again as a learner.
pub const MEMBER_REPLACED: &str = "member_replaced";
/// That learner became a voter.
pub const MEMBER_PROMOTED: &str = "member_promoted";
/// The operator added a node.
pub const MEMBER_ADDED: &str = "member_added";
/// The operator removed a node.
pub const MEMBER_REMOVED: &str = "member_removed";
/// The operator gave up an unconfirmed tail that only a lost disk could confirm. Too rare to be required.
pub const LOSS_ACCEPTED: &str = "loss_accepted";
/// Faults stayed on a minority, and the other nodes converged without it.
pub const MINORITY_ILL: &str = "minority_stayed_ill";
/// Faults stayed on a minority, but the other nodes needed it.
pub const MINORITY_NEEDED: &str = "minority_needed";
/// The rules dropped the record of an erasure at their limit.
pub const ERASURE_FORGOTTEN: &str = "erasure_forgotten";
/// Leaders were killed before they had deleted the rows of an erasure.
pub const SWEEP_INTERRUPTED: &str = "sweep_interrupted";
/// Programs with other topics have opened a consumer.
pub const TOPICS_CHANGED: &str = "topics_changed";
/// All disks were lost, and a new cluster began with the backup.
pub const RESTORED: &str = "cluster_restored";
/// The new cluster began with the data directory of the standby node.
pub const RESTORED_FROM_STANDBY: &str = "restored_from_standby";
pub const RECYCLED: &str = "segment_recycled";
/// A consumer's name was opened again, and continues at a stored position.
pub const CONSUMER_CONTINUED: &str = "consumer_continued";
/// The real client has got an acknowledgement.
pub const LIBRARY_ACKNOWLEDGED: &str = "library_acknowledged";
/// Workers have shared a consumer during faults of their own, and have handled all events.
pub const WORKERS_DONE: &str = "workers_done";

/// The leader refused new clients and was replaced. Then all nodes refused them, and the new leader went on.
pub const CLIENTS_REFUSED: &str = "clients_refused";
/// The disk of a leader stalled while it had to read entries for its followers.
pub const READING_LEADER_STALLED: &str = "reading_leader_stalled";

// Each of these has a scenario, which describes it.
pub const UNMET_FOUNDER_JOINED: &str = "unmet_founder_joined";
pub const TORN_ENTRY_COMMITTED: &str = "torn_entry_committed";
pub const EMPTY_LEARNER_ASKED: &str = "empty_learner_asked";
pub const LED_AFTER_TRUNCATION: &str = "led_after_truncation";
pub const CHANGE_TRUNCATED: &str = "change_truncated";
pub const BUSY_WORKER_LOST_LEADER: &str = "busy_worker_lost_leader";
pub const PARTITIONS_SETTLED: &str = "partitions_settled";
pub const WAITED_FOR_TABLES: &str = "waited_for_tables";
pub const HANGING_LEADER_REPLACED: &str = "hanging_leader_replaced";
pub const SAVED_FOR_SPACE: &str = "saved_for_space";
pub const POISON_GIVEN_UP: &str = "poison_given_up";
pub const OPEN_DELAYED: &str = "open_delayed";
pub const STOPPED_AHEAD: &str = "stopped_ahead";
pub const FROZEN_WORKER_RETURNED: &str = "frozen_worker_returned";
pub const LIMITED_BY_DISK: &str = "limited_by_disk";
pub const DEPOSED_LEADER_REFUSED: &str = "deposed_leader_refused";
pub const LEARNER_ADDED_AGAIN: &str = "learner_added_again";
pub const LED_WITH_SECOND_DISK: &str = "led_with_second_disk";
pub const TERM_LOST: &str = "term_lost";
pub const REPORT_LOST: &str = "report_lost";
pub const TAKEN_OVER: &str = "taken_over";
pub const SETTLED_WITHOUT_STANDBY: &str = "settled_without_standby";
pub const TORN_BESIDE_STANDBY: &str = "torn_beside_standby";
pub const TRIMMED_WITHOUT_ARCHIVE: &str = "trimmed_without_archive";
pub const KAFKA_TOPIC_CREATED_AGAIN: &str = "kafka_topic_created_again";
pub const TOPIC_LISTS_COPIED: &str = "topic_lists_copied";
pub const FULL_ARCHIVES_FREED: &str = "full_archives_freed";
pub const ERASED_ROW_WATCHED: &str = "erased_row_watched";
pub const ERASED_ROW_SEARCHED: &str = "erased_row_searched";
pub const ERASED_DURING_SNAPSHOTS: &str = "erased_during_snapshots";
pub const CLOCK_STEP_FOUND: &str = "clock_step_found";
pub const TRIMMED_BEFORE_ARCHIVE_STEP: &str = "trimmed_before_archive_step";
pub const QUIET_LOG_TRIMMED: &str = "quiet_log_trimmed";
pub const ARCHIVED_EVENTS_LOST: &str = "archived_events_lost";
pub const READERS_NOTICED_LOSS: &str = "readers_noticed_loss";

/// All states that must occur with the default profile. One row of recovery's table is left out: `row_durable_no_room` needs a forged
/// watermark, so `tests/lab/log/recovery_rules.rs` covers it.
pub const ALL: &[&str] = &[
    FIGURE_8,
    INSTALL_IN_CONFLICT,
    TRANSFER_RACE,
    TRANSFER_WON,
    COMMITTED_UNFLUSHED,
    MEMBER_REPLACED,
    MEMBER_PROMOTED,
    MEMBER_ADDED,
    MEMBER_REMOVED,
    MINORITY_ILL,
    RESTORED,
    RECYCLED,
    CONSUMER_CONTINUED,
    LIBRARY_ACKNOWLEDGED,
    WORKERS_DONE,
    "duplicate_id",
    "service_state_saved",
    "service_state_loaded",
    "service_part_sent_again",
    CLIENTS_REFUSED,
    "conflict_truncation",
    "torn_tail_cut",
    "claimed_tail",
    "in_doubt",
    "mounted_again",
    "started_ahead",
    "started_to_mend",
    "damage_found_while_serving",
    "head_rebuilt",
    "disk_given_up",
    "entry_mended",
    "mending_answer",
    "trim",
    "single_entry",
    "checkpoint",
    "checkpoint_installed",
    "checkpoint_reached",
    "duplicate",
    "duplicate_of_appended",
    "duplicate_of_gathering",
    "name_forgotten",
    "leadership_lost",
    "self_suspicion",
    "false_election",
    "cold_read",
    "topic_list_written",
    "topic_list_unusable",
    "deleted_events_skipped",
    "handshake_timed_out",
    "disk_stall_noticed",
    "disk_full_noticed",
    "rollback_noticed",
    "row_durable_stale",
    "row_durable_damaged_body",
    "row_durable_damaged_header",
    "row_durable_zeros",
    "row_durable_unreadable",
    "row_unproven_damaged_body",
    "row_unproven_damaged_header",
    "row_unproven_hole",
    "row_unproven_blank",
    "row_unproven_leftover",
    "row_unproven_no_room",
    "row_unproven_stale",
    "row_unproven_unreadable",
];
