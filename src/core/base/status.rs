//! What a node's status says besides the state of Raft: numbers and texts.
//!
//! Each agent has counters with names, and the status lists them all. Code that reads them by name would take a wrong name for zero. So
//! these tables give each counter that a command reads a field and a type, and a test checks that a node reports each of them. A node of
//! another release may answer, so the names never change. A counter's meaning is explained where it is registered.

trait FromCounter {
    fn from_counter(value: u64) -> Self;
}

impl FromCounter for u64 {
    fn from_counter(value: u64) -> Self {
        value
    }
}

impl FromCounter for bool {
    fn from_counter(value: u64) -> Self {
        value != 0
    }
}

/// A counter with a sign, which not each node has.
impl FromCounter for Option<i64> {
    fn from_counter(value: u64) -> Self {
        Some(value.cast_signed())
    }
}

macro_rules! metrics {
    ($(#[$doc:meta])* $type:ident, $names:ident {
        $($(#[$field_doc:meta])* $field:ident: $field_type:ty = $constant:ident ($name:literal),)*
    }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
        pub struct $type {
            $($(#[$field_doc])* pub $field: $field_type,)*
        }

        impl $type {
            pub const NAMES: &[&str] = &[$($name),*];

            /// Ignores any other counter.
            pub fn set(&mut self, name: &str, value: u64) {
                match name {
                    $($name => self.$field = FromCounter::from_counter(value),)*
                    _ => {}
                }
            }
        }

        pub mod $names {
            $(pub const $constant: &str = $name;)*
        }
    };
}

metrics! {
    /// A node that repairs its log reports only some of these. The others are then zero.
    NodeMetrics, names {
        /// The random half of the cluster's id, or zero until the node knows it.
        cluster_id_low: u64 = CLUSTER_ID_LOW ("cluster_id_low"),
        bytes_committed: u64 = BYTES_COMMITTED ("batcher_bytes_committed"),
        cluster_version: u64 = CLUSTER_VERSION ("cluster_version"),
        dead_letters: u64 = DEAD_LETTERS ("dead_letters"),
        is_recovering: bool = IS_RECOVERING ("batcher_in_doubt"),
        is_copy: bool = IS_COPY ("batcher_is_copy"),
        is_rolled_back: bool = IS_ROLLED_BACK ("batcher_rolled_back"),
        is_standby: bool = IS_STANDBY ("is_standby"),
        /// 1 on a standby node whose data directory can't be restored now.
        is_unrestorable: bool = IS_UNRESTORABLE ("is_unrestorable"),
        other_cluster: u64 = OTHER_CLUSTER ("batcher_other_cluster"),
        /// The timeout for a silent leader if the node has increased it, or 0.
        raised_detection_ms: u64 = RAISED_DETECTION_MS ("batcher_raised_detection_ms"),
        refused_by: u64 = REFUSED_BY ("batcher_refused_by"),
        retention_age_ns: u64 = RETENTION_AGE_NS ("retention_age_ns"),
        retention_bytes: u64 = RETENTION_BYTES ("retention_bytes"),
        retention_slack_age_ns: u64 = RETENTION_SLACK_AGE_NS ("retention_slack_age_ns"),
        process_nonce: u64 = PROCESS_NONCE ("process_nonce"),
        unknown_to: u64 = UNKNOWN_TO ("batcher_unknown_to"),
        /// The voters of a new cluster that this node has not contacted yet.
        voters_unmet: u64 = VOTERS_UNMET ("batcher_voters_unmet"),
        clients: u64 = CLIENTS ("clients"),
        clients_shared_memory: u64 = CLIENTS_SHARED_MEMORY ("clients_shared_memory"),
        consumer_attempts: u64 = CONSUMER_ATTEMPTS ("consumer_attempts"),
        consumer_behind_ms: u64 = CONSUMER_BEHIND_MS ("consumer_behind_ms"),
        consumers_deleted_unread: u64 = CONSUMERS_DELETED_UNREAD ("consumers_deleted_unread"),
        consumers_failing: u64 = CONSUMERS_FAILING ("consumers_failing"),
        election_timeout_us: u64 = ELECTION_TIMEOUT_US ("election_timeout_us"),
        ids: u64 = IDS ("ids"),
        ids_max: u64 = IDS_MAX ("ids_max"),
        ids_used_percent: u64 = IDS_USED_PERCENT ("ids_used_percent"),
        ids_remembered_ms: u64 = IDS_REMEMBERED_MS ("ids_remembered_ms"),
        is_disk_stalled: bool = IS_DISK_STALLED ("is_disk_stalled"),
        missing_entries: u64 = MISSING_ENTRIES ("missing_entries"),
        producers: u64 = PRODUCERS ("producers"),
        producers_active: u64 = PRODUCERS_ACTIVE ("producers_active"),
        producers_max: u64 = PRODUCERS_MAX ("producers_max"),
        producers_names_max: u64 = PRODUCERS_NAMES_MAX ("producers_names_max"),
        /// Expired producers that are deleted when a new name needs their place.
        producers_unneeded: u64 = PRODUCERS_UNNEEDED ("producers_unneeded"),
        /// Active producers that are deleted when a new name needs their place.
        producers_unused: u64 = PRODUCERS_UNUSED ("producers_unused"),
        service_agreement: u64 = SERVICE_AGREEMENT ("service_agreement"),
        service_condition: u64 = SERVICE_CONDITION ("service_condition"),
        service_has_later_state: bool = SERVICE_HAS_LATER_STATE ("service_has_later_state"),
        service_is_starting: bool = SERVICE_IS_STARTING ("service_is_starting"),
        service_offset: u64 = SERVICE_OFFSET ("service_offset"),
        service_outputs_waiting_ms: u64 = SERVICE_OUTPUTS_WAITING_MS ("service_outputs_waiting_ms"),
        service_saved_at: u64 = SERVICE_SAVED_AT ("service_saved_at"),
        service_saved_bytes: u64 = SERVICE_SAVED_BYTES ("service_saved_bytes"),
        service_saved_offset: u64 = SERVICE_SAVED_OFFSET ("service_saved_offset"),
        service_saving_ms: u64 = SERVICE_SAVING_MS ("service_saving_ms"),
        service_was_outvoted: bool = SERVICE_WAS_OUTVOTED ("service_was_outvoted"),
        entries_lost: u64 = ENTRIES_LOST ("mending_entries_lost"),
        entries_repaired: u64 = ENTRIES_REPAIRED ("mending_entries_mended"),
        log_bytes: u64 = LOG_BYTES ("log_writer_log_bytes"),
        log_is_size_limit: bool = LOG_IS_SIZE_LIMIT ("log_writer_is_size_limit"),
        log_is_waiting: bool = LOG_IS_WAITING ("log_writer_is_waiting"),
        log_refusal: u64 = LOG_REFUSAL ("log_writer_refusal"),
        allows_plaintext: bool = ALLOWS_PLAINTEXT ("allows_plaintext"),
        authorities_checksum: u64 = AUTHORITIES_CHECKSUM ("authorities_checksum"),
        certificate_end: u64 = CERTIFICATE_END ("certificate_end"),
        certificate_renewal: u64 = CERTIFICATE_RENEWAL ("certificate_renewal"),
        client_refusal: u64 = CLIENT_REFUSAL ("client_refusal"),
        clients_checksum: u64 = CLIENTS_CHECKSUM ("clients_checksum"),
        is_open_to_all: bool = IS_OPEN_TO_ALL ("is_open_to_all"),
        clients_max: u64 = CLIENTS_MAX ("clients_max"),
        disk_free_bytes: u64 = DISK_FREE_BYTES ("disk_free_bytes"),
        disk_size_bytes: u64 = DISK_SIZE_BYTES ("disk_size_bytes"),
        flush_mean_us: u64 = FLUSH_MEAN_US ("flush_mean_us"),
        refused_lately: u64 = REFUSED_LATELY ("refused_lately"),
        repaired_before_start: u64 = REPAIRED_BEFORE_START ("repaired_entries"),
        tables_bytes: u64 = TABLES_BYTES ("tables_bytes"),
        tables_bytes_max: u64 = TABLES_BYTES_MAX ("tables_bytes_max"),
        tables_condition: u64 = TABLES_CONDITION ("tables_condition"),
        tables_is_starting: bool = TABLES_IS_STARTING ("tables_is_starting"),
        tables_offset: u64 = TABLES_OFFSET ("tables_offset"),
        tables_rows: u64 = TABLES_ROWS ("tables_rows"),
        tables_saved_offset: u64 = TABLES_SAVED_OFFSET ("tables_saved_offset"),
        timers_late_ms: u64 = TIMERS_LATE_MS ("timers_late_ms"),
        archive_missing: u64 = ARCHIVE_MISSING ("archive_missing"),
        /// 1 while the rule for `*` is the one that a restore has added, and the age that it had before.
        has_restore_rule: bool = HAS_RESTORE_RULE ("has_restore_rule"),
        restore_rule_age_before_ns: u64 = RESTORE_RULE_AGE_BEFORE_NS ("restore_rule_age_before_ns"),
        /// The offsets that all jumps have skipped.
        offsets_skipped: u64 = OFFSETS_SKIPPED ("offsets_skipped"),
        /// The first offset that the newest jump has skipped, and the offset after that jump.
        jump_first_offset: u64 = JUMP_FIRST_OFFSET ("jump_first_offset"),
        jump_next_offset: u64 = JUMP_NEXT_OFFSET ("jump_next_offset"),
        archive_is_failing: bool = ARCHIVE_IS_FAILING ("archive_is_failing"),
        archive_failure: u64 = ARCHIVE_FAILURE ("archive_failure"),
        events_wait_for_space: bool = EVENTS_WAIT_FOR_SPACE ("events_wait_for_space"),
    }
}

metrics! {
    /// What a node knows of one peer. The name of such a counter ends in a dot and the peer's id.
    PeerMetrics, peer_names {
        clock_offset_us: Option<i64> = PEER_CLOCK_OFFSET_US ("peer_clock_offset_us"),
        dial_error: u64 = PEER_DIAL_ERROR ("peer_dial_error"),
        is_connected: bool = PEER_IS_CONNECTED ("peer_is_connected"),
        is_member: bool = PEER_IS_MEMBER ("peer_is_member"),
        lag_entries: u64 = PEER_LAG_ENTRIES ("peer_lag_entries"),
        is_standby: bool = PEER_IS_STANDBY ("peer_is_standby"),
        /// The standby node has reported how far it is. Only the leader has this field and the next ones.
        is_standby_known: bool = STANDBY_IS_KNOWN ("standby_is_known"),
        can_be_restored: bool = STANDBY_CAN_BE_RESTORED ("standby_can_be_restored"),
        events_behind: u64 = STANDBY_EVENTS_BEHIND ("standby_events_behind"),
        behind_us: u64 = STANDBY_BEHIND_US ("standby_behind_us"),
    }
}

/// The numbers are those on the wire.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TextKind {
    ServiceName = 1,
    ServiceVersion = 2,
    ServiceProblem = 3,
    TablesProblem = 4,
    /// Why a file of `[security]` can't be used.
    SecurityProblem = 5,
    /// The address of the last client without TLS.
    PlaintextClient = 6,
    PlaintextPeer = 7,
}

impl TextKind {
    pub const ALL: [Self; 7] = [
        Self::ServiceName,
        Self::ServiceVersion,
        Self::ServiceProblem,
        Self::TablesProblem,
        Self::SecurityProblem,
        Self::PlaintextClient,
        Self::PlaintextPeer,
    ];
}

/// A status has at most one text of each kind.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StatusText {
    pub kind: TextKind,
    /// For a connection without TLS: when it was last open. Otherwise zero.
    pub unix_seconds: u64,
    pub text: String,
}

impl StatusText {
    /// `None`: the text is empty.
    pub fn new(kind: TextKind, text: &str) -> Option<Self> {
        (!text.is_empty()).then(|| Self { kind, unix_seconds: 0, text: text.to_owned() })
    }
}
