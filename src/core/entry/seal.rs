//! Encodes the leader's new entries.
//!
//! To *seal* an entry is to give its body a header, checksums and a trailer, for one place in the log. Its bytes never change
//! afterwards. These functions only return the entry; the caller appends it.

use super::advance::{AdvanceItem, ConsumerPosition, POSITIONS_MAX, PositionDetails};
use super::configuration::Configuration;
use super::error::EntryError;
use super::header::{
    ENTRY_VERSION, ENTRY_VERSION_DETAILS, EntryHeader, EntryKind, TRAILER_BYTES, encode_trailer, pad8,
};
use super::open_producer::{self, DeletedProducer, OpenProducer};
use super::owned::Entry;
use super::service_state::{Comparison, StatePart};
use super::trim::LogStart;
use super::view::EntryView;
use crate::base::bytes::ByteWriter;
use crate::base::checksum::crc32;
use crate::base::ids::{LogIndex, Offset, ProducerId, Term};

/// The fields of an entry that depend on its place in the log.
///
/// `index` and `base_offset` must be at least 1. These two, `term` and `log_time_ns` must not exceed `COUNTER_MAX`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SealContext {
    pub term: Term,
    pub index: LogIndex,
    /// Chain value of the previous entry; zero for the first.
    pub prev_chain: u64,
    /// Offset of the entry's first event, from 1. In an entry without events: the offset of the next event.
    pub base_offset: Offset,
    /// The log time: the previous entry's plus the monotonic time since then. Never decreases.
    pub log_time_ns: u64,
    /// The leader's wall clock. It is displayed, and chooses where reading starts (rule 12).
    pub timestamp_unix_ns: u64,
}

impl SealContext {
    /// For the first entry of a log, which is the same on all nodes.
    pub const FIRST: Self = Self {
        term: Term::ZERO,
        index: LogIndex(1),
        prev_chain: 0,
        base_offset: Offset(1),
        log_time_ns: 0,
        timestamp_unix_ns: 0,
    };
}

/// A buffer for [`finish`], with space for the header and capacity for a body of this size.
pub(super) fn start(body_bytes: usize) -> Vec<u8> {
    let mut buffer = Vec::with_capacity(EntryHeader::BYTES + pad8(body_bytes) + TRAILER_BYTES);
    buffer.resize(EntryHeader::BYTES, 0);
    buffer
}

/// Turns a buffer (space for the header, then the body) into an entry.
///
/// # Panics
/// If the context or the size is out of range. Both come from the leader itself, so this is a bug, and the entry must
/// not reach the log.
pub(super) fn finish(buffer: Vec<u8>, kind: EntryKind, event_count: u32, context: &SealContext) -> Entry {
    finish_version(ENTRY_VERSION, buffer, kind, event_count, 0, context)
}

fn finish_version(
    version: u8,
    mut buffer: Vec<u8>,
    kind: EntryKind,
    event_count: u32,
    skipped_offsets: u64,
    context: &SealContext,
) -> Entry {
    assert!(buffer.len() >= EntryHeader::BYTES, "the buffer must start with space for the header");
    let body_bytes = buffer.len() - EntryHeader::BYTES;
    let total_bytes = EntryHeader::BYTES + pad8(body_bytes) + TRAILER_BYTES;
    assert!(total_bytes <= kind.bytes_max(), "an entry must not exceed its limit");
    buffer.resize(total_bytes - TRAILER_BYTES, 0);
    let mut header = EntryHeader {
        kind,
        version,
        flags: 0,
        total_bytes: total_bytes as u32,
        body_bytes: body_bytes as u32,
        term: context.term,
        index: context.index,
        prev_chain: context.prev_chain,
        base_offset: context.base_offset,
        log_time_ns: context.log_time_ns,
        timestamp_unix_ns: context.timestamp_unix_ns,
        event_count,
        skipped_offsets,
        body_crc: crc32(&buffer[EntryHeader::BYTES..]),
        header_crc: 0,
    };
    let checked = header.check();
    assert!(checked.is_ok(), "a new entry is invalid: {checked:?}");
    let encoded = header.encode();
    // `encode` has computed the checksum, which is the header's last four bytes.
    header.header_crc = u32::from_le_bytes([encoded[76], encoded[77], encoded[78], encoded[79]]);
    buffer[..EntryHeader::BYTES].copy_from_slice(&encoded);
    buffer.extend_from_slice(&encode_trailer(&header));
    Entry::assume_checked(header, buffer)
}

/// The first entry of a leader's term.
///
/// # Panics
/// If the context is out of range (see [`SealContext`]).
pub fn encode_noop(context: &SealContext) -> Entry {
    finish(start(0), EntryKind::Noop, 0, context)
}

/// An entry without a body. The tables apply only the rows after it.
pub fn encode_begin_tables(context: &SealContext) -> Entry {
    finish(start(0), EntryKind::BeginTables, 0, context)
}

/// An entry with the cluster's configuration.
///
/// # Panics
/// If the context is out of range (see [`SealContext`]).
pub fn encode_configuration(
    context: &SealContext,
    configuration: &Configuration,
) -> Result<Entry, EntryError> {
    configuration.check()?;
    let mut buffer = start(configuration.body_bytes());
    configuration.encode_body(&mut buffer);
    let jump = configuration.history.jump_at(context.index);
    assert!(jump.is_none_or(|jump| jump.first == context.base_offset), "a jump begins at the end of the log");
    let skipped = jump.map_or(0, |jump| jump.span().count());
    Ok(finish_version(configuration.entry_version(), buffer, EntryKind::Configuration, 0, skipped, context))
}

/// A configuration entry with the erasures that it inherits. It is encoded only for a checkpoint, because the list can be long.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WholeConfiguration {
    pub header: EntryHeader,
    pub configuration: Configuration,
}

impl WholeConfiguration {
    /// `previous` is the configuration before this entry. The entry of a checkpoint needs none.
    pub fn read(entry: &EntryView<'_>, previous: Option<&Configuration>) -> Result<Self, EntryError> {
        Ok(Self { header: *entry.header(), configuration: entry.configuration_after(previous)? })
    }

    pub fn encode(&self) -> Entry {
        let EntryHeader { term, index, prev_chain, base_offset, log_time_ns, timestamp_unix_ns, .. } =
            self.header;
        let context = SealContext { term, index, prev_chain, base_offset, log_time_ns, timestamp_unix_ns };
        encode_configuration(&context, &self.configuration).expect("decoding has checked the configuration")
    }
}

/// An entry that opens a producer's name.
///
/// # Panics
/// If the context is out of range (see [`SealContext`]).
pub fn encode_open_producer<'a>(
    context: &SealContext,
    open: impl Into<OpenProducer<'a>>,
) -> Result<Entry, EntryError> {
    let open = open.into();
    super::names::validate_name(open.name)?;
    let mut buffer = start(open_producer::body_bytes(open));
    open_producer::encode_body(&mut buffer, open);
    Ok(finish(buffer, EntryKind::OpenProducer, 0, context))
}

/// An entry that deletes a producer and its name.
///
/// # Panics
/// If the context is out of range (see [`SealContext`]).
pub fn encode_delete_producer(context: &SealContext, id: ProducerId) -> Entry {
    let mut buffer = start(DeletedProducer::BYTES);
    buffer.put(&DeletedProducer { producer_id: id }.encode());
    finish(buffer, EntryKind::DeleteProducer, 0, context)
}

/// An entry that moves positions of consumers.
///
/// # Panics
/// If the context is out of range (see [`SealContext`]), or there are not 1 to 64 positions.
pub fn encode_advance(context: &SealContext, items: &[AdvanceItem]) -> Entry {
    assert!((1..=POSITIONS_MAX).contains(&items.len()), "an entry has 1 to {POSITIONS_MAX} positions");
    let has_details = items.iter().any(|item| item.details != PositionDetails::default());
    let mut buffer =
        start((ConsumerPosition::BYTES + if has_details { PositionDetails::BYTES } else { 0 }) * items.len());
    for AdvanceItem { to, details } in items {
        buffer.put(&to.encode());
        if has_details {
            buffer.put(&details.encode());
        }
    }
    let version = if has_details { ENTRY_VERSION_DETAILS } else { ENTRY_VERSION };
    finish_version(version, buffer, EntryKind::Advance, 0, 0, context)
}

/// An entry that moves the start of the log to `log_start`.
///
/// # Panics
/// If the context is out of range (see [`SealContext`]), or `log_start` is after the entry itself.
pub fn encode_trim(context: &SealContext, log_start: LogStart) -> Entry {
    assert!(log_start.fits(context.index, context.base_offset), "the log can't be trimmed beyond its end");
    let mut buffer = start(LogStart::BYTES);
    buffer.put(&log_start.encode());
    finish(buffer, EntryKind::Trim, 0, context)
}

/// An entry with a part of a service's state.
///
/// # Panics
/// If the context is out of range (see [`SealContext`]), or the part doesn't [fit](StatePart::fits) there.
pub fn encode_state_part(context: &SealContext, part: &StatePart, bytes: &[u8]) -> Entry {
    assert!(part.fits(context.index, context.base_offset), "a state contains only earlier entries");
    let mut buffer = start(StatePart::BYTES + bytes.len());
    buffer.put(&part.encode());
    buffer.put(bytes);
    finish(buffer, EntryKind::ServiceState, 0, context)
}

/// An entry at which the nodes compare the replies of their services.
pub fn encode_tick(context: &SealContext) -> Entry {
    finish(start(0), EntryKind::Tick, 0, context)
}

/// An entry at which the nodes compare the states of their services.
pub fn encode_comparison(context: &SealContext, comparison: &Comparison) -> Entry {
    let mut buffer = start(Comparison::BYTES);
    buffer.put(&comparison.encode());
    finish(buffer, EntryKind::Compare, 0, context)
}
