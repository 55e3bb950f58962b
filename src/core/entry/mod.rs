//! Encodes and decodes entries, batches and events, and also the archive's rules and the counts of topics.
//!
//! An *entry* is one Raft log entry. The leader encodes it once. Every node stores the same bytes, and subscribers
//! receive them. All integers are little-endian; all parts start at multiples of eight bytes. `docs/internals/PROTOCOL.md` has
//! the layouts, and hex dumps that a test decodes.
//!
//! The producers follow the events because they become known only while events arrive. So [`BatchAccumulator`] can
//! copy each event directly to its final position.
//!
//! **Chain value.** `chain = fold64(fold64(fold64(prev_chain, term), index), header_crc << 32 | body_crc)`, with
//! `fold64` from `base::checksum`. Two nodes with the same chain value have the same log up to that entry. The chain
//! also detects a stale entry in a recycled segment (rule 10). An entry holds no file position, because segments
//! differ between nodes.
//!
//! **Checksums.** One CRC32 covers the header, another one the body and its padding. Padding must be zero. The
//! trailer repeats values that follow from the header. So every changed byte is detected.
//!
//! **Decoders** accept any input: they return a value or an [`EntryError`] and never panic. Of the decoders of entries, only that of a
//! configuration allocates.

mod advance;
mod archive;
mod attribute_filter;
mod attributes;
mod batch;
mod binding;
mod configuration;
mod content;
mod dead_letter;
mod error;
mod event;
mod events;
mod filter;
mod header;
mod id_rules;
mod log_history;
mod names;
mod open_producer;
mod owned;
mod partition;
mod probe;
mod row;
mod row_time;
mod seal;
mod service_state;
mod signature;
mod skips;
mod topic_counts;
mod trace;
mod trim;
mod view;

pub use advance::{
    AdvanceItem, ConsumerPosition, POSITION_ATTRIBUTE, POSITIONS_MAX, PositionDetails, PositionsView,
};
pub use archive::{
    ArchiveRules, CONFIGURATION_BYTES_MAX, DEAD_LETTERS_PATTERN, DELETIONS_MAX, ERASURES_MAX, Erasure,
    FOREVER_NS, History, KEEP_RULES_MAX, KeepRule, Keeping, LOST_SPANS_MAX, NEVER, Passing, REMNANT_NS,
    STOPS_MAX, Span, Stop, Stored, is_keep_pattern,
};
pub use attribute_filter::{AttributeFilter, check_wanted};
pub use attributes::{
    Attributes, AttributesView, ID_ATTRIBUTE, INPUT_ATTRIBUTE, SUM_ATTRIBUTE, WRITES_ATTRIBUTE, check_id,
};
pub use batch::BatchAccumulator;
pub use binding::Binding;
pub use configuration::{
    ARCHIVE_SINCE, Configuration, HISTORY_SINCE, ID_TIMES_SINCE, IDS_MAX_SINCE, IDS_SINCE, Member,
    MemberAddresses, RestoreRule, SUMS_SINCE, TABLES_SINCE,
};
pub use content::{SumMark, sum_input};
pub use dead_letter::{
    BLANK_LETTER_ATTRIBUTE, DEAD_LETTER_SUFFIX, INCOMPLETE_LETTER, LETTER_ERROR_ATTRIBUTE,
    LETTER_OFFSET_ATTRIBUTE, LETTER_TOPIC_ATTRIBUTE, RETRIES_PREFIX, Replay, Retry, is_consumer_name,
};
pub use error::EntryError;
pub use event::{
    Content, EVENT_BYTES_MIN, EventParts, EventView, RawEvent, TopicAndId, check_event, checked_events,
    encode_event, encoded_event_bytes, next_checked, parse_event, raw_events, set_sequences,
};
pub use events::{EventIdentity, Events, EventsView, ProducerRef, ProducersView};
pub use filter::{FilterError, TopicFilter};
pub use header::{
    ENTRY_BYTES_MIN, ENTRY_MAGIC, ENTRY_VERSION, ENTRY_VERSION_MAX, EntryHeader, EntryKind, TRAILER_BYTES,
    TRAILER_MAGIC, chain64,
};
pub use id_rules::{IdRule, IdRules};
pub use log_history::{
    CHOSEN_OFFSET_MAX, JUMPS_MAX, JUMPS_SINCE, Jump, LogHistory, ORIGINS_SINCE, Origin, explain_loss,
    offset_at_time,
};
pub use names::{explain_foreign_wildcard, validate_name, validate_topic};
pub use open_producer::OpenProducer;
pub use owned::Entry;
pub use partition::{
    KEY_ATTRIBUTE, PARTITIONS, PartitionName, RETRY_ATTRIBUTE, consumer_of, partition_name, partition_of,
    partitions_in, split_partition,
};
pub use probe::{Probe, probe};
pub use row::{
    CORRECTION_ATTRIBUTE, DEAD_LETTER_ATTRIBUTE, DueClock, RETRY_SUFFIX, ROW_ATTRIBUTE, RowChange,
    TimeAttribute, check_key,
};
pub use row_time::{
    ClockTimes, DELETED_TOPICS_TABLE, ERASURES_TOPIC, EXPIRED_ATTRIBUTE, LATER_PREFIX, RowTime,
    TIMERS_PRODUCER, UNNAMED_PREFIX, delayed_attributes, encode_delayed, is_internal_topic,
    is_time_attribute, key_of_timer, matches_prefix, strip_later, target_topic,
};
pub use seal::{
    SealContext, WholeConfiguration, encode_advance, encode_begin_tables, encode_comparison,
    encode_configuration, encode_delete_producer, encode_noop, encode_open_producer, encode_state_part,
    encode_tick, encode_trim,
};
pub use service_state::{
    COMPARISONS_SINCE, Comparison, Proof, REPLY_ATTRIBUTE, STATE_PART_BYTES_MAX, StatePart, TICKS_SINCE,
};
pub use signature::Signature;
pub use skips::{SKIPS_MAX, SKIPS_SINCE, Skips};
pub use topic_counts::{ArchivedTopic, ArchivedTopics, CopiedList, Place, TopicCounts, TopicRow};
pub use trace::{TRACEPARENT_ATTRIBUTE, TRACESTATE_ATTRIBUTE, Trace};
pub use trim::{LogBase, LogStart};
pub use view::EntryView;

/// For the tables of `docs/internals/PROTOCOL.md`.
pub const LAYOUTS: &[crate::base::layout::Layout] = &[
    configuration::ConfigurationHeader::LAYOUT,
    Member::LAYOUT,
    open_producer::OpenProducerHeader::LAYOUT,
    binding::BindingHeader::LAYOUT,
    open_producer::DeletedProducer::LAYOUT,
    LogStart::LAYOUT,
    ConsumerPosition::LAYOUT,
    PositionDetails::LAYOUT,
    SumMark::LAYOUT,
    StatePart::LAYOUT,
    Comparison::LAYOUT,
    TopicRow::LAYOUT,
    Keeping::LAYOUT,
    Erasure::LAYOUT,
    History::LAYOUT,
    log_history::LogHistoryHeader::LAYOUT,
    Origin::LAYOUT,
    Jump::LAYOUT,
    RestoreRule::LAYOUT,
    id_rules::IdRulesHeader::LAYOUT,
    id_rules::IdRuleHeader::LAYOUT,
    Passing::LAYOUT,
    Span::LAYOUT,
];

pub use crate::base::durability::Durability;
pub use crate::base::limits::{CLUSTER_VERSION_FIRST, CLUSTER_VERSION_MAX, CLUSTER_VERSION_MIN};
pub use batch::BatchLimits;

#[cfg(test)]
mod tests;
#[cfg(test)]
mod tests_batch;
#[cfg(test)]
mod tests_damage;
#[cfg(test)]
mod tests_properties;
