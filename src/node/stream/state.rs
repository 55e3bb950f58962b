//! Encodes the committed producers' table for checkpoints, and decodes it. Equal tables have equal bytes.
//!
//! After retention has deleted entries, a node can't rebuild the table from the log. So a checkpoint stores a header, the
//! producers, the parts that the cluster version has, and last the ids. The ids can be many, so they can be encoded in steps. The
//! decoder returns an error for bytes that contradict each other.
//!
//! The limits of names and ids, and the cluster version, are not part of these bytes. They come from the configuration in the
//! same checkpoint.
//!
//! This file writes only to the caller's buffer. Encoding changes no producer and no id: `begin_state` and `continue_state` take
//! `&mut self` to track which ids are still to be encoded.

use tercet_core::base::bytes::{ByteReader, ByteWriter, ShortInput};
use tercet_core::base::ids::{COUNTER_MAX, Epoch, LogIndex, Offset, ProducerId, Sequence};
use tercet_core::base::layout::{Layout, LayoutError, layout};
use tercet_core::base::limits::PRODUCER_RUNS_MAX;
use tercet_core::entry::{Binding, Configuration, Passing, Proof, Replay, validate_name};
use thiserror::Error;

use super::clock_steps::{ClockStep, ClockSteps};
use super::consumer_state::{ConsumerState, SavedState};
use super::ids::{ChainHeader, IdRow, IdsEnd};
use super::late_parts::LateParts;
use super::log_state::{LogState, TablesRow};
use super::overlay::Overlay;
use super::producer_table::{Producer, ProducerTable};
use super::producers::Producers;
use super::runs::{Run, Runs};
use super::sums::SequenceSums;
use super::term_starts::{TermStart, TermStarts};

const FLAG_ANONYMOUS: u8 = 1;
const FLAG_EXPIRED: u8 = 2;
const FLAG_CONSUMER: u8 = 4;
const FLAG_RESET: u8 = 8;
const FLAG_SERVICE: u8 = 16;
const FLAG_FILTER: u8 = 32;
const FLAG_PASSING: u8 = 64;
const FLAG_PROTECTED: u8 = 128;

/// For the tables of `docs/internals/PROTOCOL.md`.
pub const LAYOUTS: &[Layout] = &[
    TableHeader::LAYOUT,
    ProducerRow::LAYOUT,
    Run::LAYOUT,
    ConsumerRow::LAYOUT,
    Replay::LAYOUT,
    ConsumerFlags::LAYOUT,
    SavedState::LAYOUT,
    TablesRow::LAYOUT,
    ClockStep::LAYOUT,
    TermStart::LAYOUT,
    PublisherRow::LAYOUT,
    ChainHeader::LAYOUT,
    IdRow::LAYOUT,
];

layout! {
    struct TableHeader {
        /// As in the image.
        index: LogIndex;
        /// As in the image.
        next_offset: Offset, from 1;
        /// As in the image.
        log_time_ns: u64, to COUNTER_MAX;
        /// Producers whose last activity was before this log time were deleted.
        expiry_floor_ns: u64, to COUNTER_MAX;
        /// `producers_window_ns` of the configuration.
        window_ns: u64;
        /// From the configuration.
        producers_max: u32;
        producer_count: u32;
    }
}

layout! {
    struct ProducerRow {
        id: ProducerId;
        epoch: Epoch, from 1;
        name_bytes: u8, from 1;
        run_count: u8, to PRODUCER_RUNS_MAX;
        /// 1: anonymous; 2: expired; 4: consumer; 8: consumer whose last opening was a reset; 16: consumer that is a service; 32: consumer with a filter; 64: consumer that passes missing events; 128: its binding is protected. 0 where names are not remembered.
        flags: u8, reserved 1;
        next_sequence: Sequence;
        /// The log time at which it was last active.
        last_active_ns: u64, to COUNTER_MAX;
    }
}

layout! {
    struct PublisherRow {
        /// Its last event that was refused, because the id belongs to another event. 0: none was.
        last_refused: Sequence;
        /// 1: the six marks of its running sum follow.
        has_sums: u8, to 1;
    }
}

layout! {
    struct ConsumerRow {
        position: Offset;
        attempts: u32;
    }
}

layout! {
    #[derive(Default)]
    struct ConsumerFlags {
        /// As in the consumer's last position.
        is_outage: bool;
        /// For a service, the proof of its last snapshot. 0: not compared; 1: agreed; 2: unproven.
        proof: u8;
    }
}

/// Why bytes are not a valid producers' table.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum StateError {
    /// The bytes end too early.
    #[error("the producers' table is too short")]
    Short,
    #[error("the producers' table is damaged: {0}")]
    Malformed(&'static str),
    #[error("the producers' table is damaged: {0} is out of range")]
    OutOfRange(&'static str),
}

impl From<LayoutError> for StateError {
    fn from(error: LayoutError) -> Self {
        match error {
            LayoutError::Short(_) => Self::Short,
            LayoutError::OutOfRange(field) => Self::OutOfRange(field),
            _ => Self::Malformed("a reserved field is not zero"),
        }
    }
}

impl From<ShortInput> for StateError {
    fn from(_: ShortInput) -> Self {
        Self::Short
    }
}

impl Producers {
    /// Appends the encoded table to `out`, without the leader's uncommitted changes.
    pub fn encode_state(&self, out: &mut Vec<u8>) {
        self.encode_producers(out);
        self.table().ids.encode(self.table().log_state.has_sums, out);
    }

    /// Starts to encode the table in steps: appends everything except the ids, and returns the size that the ids will have.
    /// [`Self::continue_state`] appends the ids. Entries that are applied meanwhile don't change the result.
    pub fn begin_state(&mut self, out: &mut Vec<u8>) -> usize {
        self.encode_producers(out);
        let has_sums = self.table().log_state.has_sums;
        let bytes = self.ids_mut().begin_encoding(has_sums);
        out.reserve(bytes);
        bytes
    }

    /// Appends about `bytes` of the remaining ids. Returns whether more ids follow.
    pub fn continue_state(&mut self, out: &mut Vec<u8>, bytes: usize) -> bool {
        self.ids_mut().continue_encoding(out, bytes)
    }

    /// Appends everything that precedes the rows of the ids.
    fn encode_producers(&self, out: &mut Vec<u8>) {
        let LogState { index, next_offset, log_time_ns, expiry_floor_ns, window_ns, producers_max, .. } =
            self.table().log_state;
        let producer_count =
            u32::try_from(self.table().len()).expect("the number of producers fits in 32 bits");
        let header = TableHeader {
            index,
            next_offset,
            log_time_ns,
            expiry_floor_ns,
            window_ns,
            producers_max,
            producer_count,
        };
        out.put(&header.encode());

        for (&id, producer) in self.table().iter() {
            let row = ProducerRow {
                id,
                epoch: producer.epoch,
                name_bytes: producer.name.len() as u8,
                run_count: producer.runs.len() as u8,
                flags: flags_of(producer),
                next_sequence: producer.next_sequence,
                last_active_ns: producer.last_active_ns,
            };
            out.put(&row.encode());
            out.put(producer.name.as_bytes());
            for run in producer.runs.iter() {
                out.put(&run.encode());
            }
            if let Some(consumer) = producer.consumer {
                let ConsumerState { position, attempts, is_outage, passing, replay, service, .. } = consumer;
                out.put(&ConsumerRow { position, attempts }.encode());
                service.iter().for_each(|saved| out.put(&saved.encode()));
                producer.binding.iter().for_each(|binding| binding.borrowed().encode(out));
                if !passing.is_none() {
                    out.put(&passing.encode());
                }
                if self.table().log_state.has_sums {
                    out.put(&replay.encode());
                    out.put(&ConsumerFlags { is_outage, proof: consumer.proof as u8 }.encode());
                }
            } else if self.table().log_state.has_sums {
                let has_sums = producer.sums.is_some().into();
                out.put(&PublisherRow { last_refused: producer.last_refused, has_sums }.encode());
                producer.sums.iter().for_each(|sums| sums.encode(out));
            }
        }

        if self.may_have_tables() {
            let tables = self.table().log_state.tables;
            out.put_u8(tables.is_some().into());
            tables.iter().for_each(|tables| out.put(&tables.encode()));
        }
        if self.table().log_state.has_history {
            self.table().clock_steps.encode(out);
            self.table().term_starts.encode(out);
        }
        if self.table().log_state.has_sums {
            self.table().late_parts.encode(out);
        }
        if self.table().log_state.ids_max.is_some() {
            out.put_u8(self.table().ids.is_complete.into());
        }
    }

    /// Decodes the output of [`Producers::encode_state`]. Allocates at most a small multiple of the size of `bytes`.
    pub fn decode_state(bytes: &[u8], configuration: &Configuration) -> Result<Self, StateError> {
        let mut reader = ByteReader::new(bytes);
        let TableHeader {
            index,
            next_offset,
            log_time_ns,
            expiry_floor_ns,
            window_ns,
            producers_max,
            producer_count,
        } = TableHeader::parse(&mut reader)?;
        let mut log_state = LogState::START;
        log_state.configure(configuration);
        let log_state = LogState {
            index,
            next_offset,
            log_time_ns,
            expiry_floor_ns,
            window_ns,
            producers_max,
            ..log_state
        };

        let mut table = ProducerTable::with_log_state(log_state);
        table.ids.set_rules(&configuration.id_rules);
        let mut last_id = ProducerId(0);
        for _ in 0..producer_count {
            let id = decode_producer(&mut reader, &mut table)?;
            if id <= last_id {
                return Err(StateError::Malformed("the producers are not sorted by id"));
            }
            last_id = id;
        }

        if table.log_state.may_have_tables {
            table.log_state.tables = match reader.u8()? {
                0 => None,
                1 => Some(TablesRow::parse(&mut reader)?),
                _ => return Err(StateError::OutOfRange("the flag of the tables")),
            };
        }
        if table.log_state.has_history {
            table.clock_steps = ClockSteps::parse(&mut reader)?;
            table.term_starts = TermStarts::parse(&mut reader)?;
        }
        if table.log_state.has_sums {
            table.late_parts = LateParts::parse(&mut reader)?;
        }
        if table.log_state.has_ids {
            decode_ids(&mut reader, &mut table)?;
        }
        if reader.left() > 0 {
            return Err(StateError::Malformed("there are bytes after the last producer"));
        }
        Ok(Self::from_parts(table, Overlay::default()))
    }
}

/// Adds the ids of events to `table`.
fn decode_ids(reader: &mut ByteReader<'_>, table: &mut ProducerTable) -> Result<(), StateError> {
    if table.log_state.ids_max.is_some() {
        table.ids.is_complete = match reader.u8()? {
            flag @ (0 | 1) => flag == 1,
            _ => return Err(StateError::OutOfRange("the flag of the ids")),
        };
    }
    let LogState { has_sums, next_offset, log_time_ns, .. } = table.log_state;
    Ok(table.ids.decode(reader, IdsEnd { has_sums, next_offset, log_time_ns })?)
}

fn flags_of(producer: &Producer) -> u8 {
    let flags = [
        (producer.is_anonymous, FLAG_ANONYMOUS),
        (producer.is_expired, FLAG_EXPIRED),
        (producer.consumer.is_some(), FLAG_CONSUMER),
        (producer.consumer.is_some_and(|consumer| consumer.is_reset), FLAG_RESET),
        (producer.saved_state().is_some(), FLAG_SERVICE),
        (producer.binding.is_some(), FLAG_FILTER),
        (producer.is_protected(), FLAG_PROTECTED),
        (producer.consumer.is_some_and(|consumer| !consumer.passing.is_none()), FLAG_PASSING),
    ];
    flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag).sum()
}

/// Decodes and checks one producer, and inserts it into `table`.
fn decode_producer(reader: &mut ByteReader<'_>, table: &mut ProducerTable) -> Result<ProducerId, StateError> {
    let ProducerRow { id, epoch, name_bytes, run_count, flags, next_sequence, last_active_ns } =
        ProducerRow::parse(reader)?;
    let is_expired = flags & FLAG_EXPIRED != 0;
    // A publisher can have only the two lowest flags: anonymous and expired. A consumer can have only reset, filter, passing and
    // protected besides its own flag. A service has exactly the flags consumer and service.
    let is_consumer = flags & !(FLAG_RESET | FLAG_FILTER | FLAG_PASSING | FLAG_PROTECTED) == FLAG_CONSUMER
        && flags & (FLAG_FILTER | FLAG_PROTECTED) != FLAG_PROTECTED;
    let is_valid =
        flags <= FLAG_ANONYMOUS | FLAG_EXPIRED || is_consumer || flags == FLAG_CONSUMER | FLAG_SERVICE;
    if !is_valid || (flags != 0 && !table.log_state.remembers_names()) || (is_expired && run_count > 0) {
        return Err(StateError::Malformed("a producer has invalid flags or counts"));
    }

    let name = std::str::from_utf8(reader.take(usize::from(name_bytes))?).ok();
    let name = name.filter(|name| validate_name(name).is_ok());
    let name = name.ok_or(StateError::Malformed("a producer has an invalid name"))?;
    let mut producer = Producer::new(name, epoch, next_sequence, last_active_ns);
    producer.runs = decode_runs(reader, usize::from(run_count), next_sequence, &table.log_state)?;
    producer.is_anonymous = flags & FLAG_ANONYMOUS != 0;
    producer.is_expired = is_expired;
    if flags & FLAG_CONSUMER != 0 {
        let ConsumerRow { position, attempts } = ConsumerRow::parse(reader)?;
        let service = (flags & FLAG_SERVICE != 0).then(|| SavedState::parse(reader)).transpose()?;
        let is_reset = flags & FLAG_RESET != 0;
        if flags & FLAG_FILTER != 0 {
            let binding = Binding::parse(reader, flags & FLAG_PROTECTED != 0);
            producer
                .set_binding(binding.map_err(|_| StateError::Malformed("a consumer has an invalid filter"))?);
        }
        let passing = (flags & FLAG_PASSING != 0).then(|| Passing::parse(reader)).transpose()?;
        if passing.is_some_and(Passing::is_none) {
            return Err(StateError::Malformed("a consumer passes nothing"));
        }
        let passing = passing.unwrap_or(Passing::NONE);
        let replay = if table.log_state.has_sums { Replay::parse(reader)? } else { Replay::default() };
        let ConsumerFlags { is_outage, proof } =
            table.log_state.has_sums.then(|| ConsumerFlags::parse(reader)).transpose()?.unwrap_or_default();
        let proof = Proof::from_code(proof).ok_or(StateError::OutOfRange("proof"))?;
        producer.consumer =
            Some(ConsumerState { position, attempts, is_outage, is_reset, passing, replay, service, proof });
    } else if table.log_state.has_sums {
        let PublisherRow { last_refused, has_sums } = PublisherRow::parse(reader)?;
        producer.last_refused = last_refused;
        producer.sums = (has_sums == 1).then(|| SequenceSums::parse(reader)).transpose()?.map(Box::new);
        if producer.sums.as_ref().is_some_and(|sums| sums.latest.next_sequence != next_sequence) {
            return Err(StateError::Malformed("a publisher's sum does not end at its next sequence"));
        }
    }

    // A producer's id is the index of the entry that created it. Neither the id nor the time can be later than the checkpoint.
    let known = id.0 <= table.log_state.index.0 && last_active_ns <= table.log_state.log_time_ns;
    if !known || !table.insert(id, producer) {
        return Err(StateError::Malformed("a producer has an impossible id, epoch or time"));
    }
    Ok(id)
}

/// Decodes and checks the runs of a producer. Without ids, their sequences must be contiguous and end at `next_sequence`.
/// Adjacent runs are always merged. If expired names are kept, a producer with events may have no runs.
fn decode_runs(
    reader: &mut ByteReader<'_>,
    count: usize,
    next_sequence: Sequence,
    log_state: &LogState,
) -> Result<Runs, StateError> {
    const BAD: StateError = StateError::Malformed("a producer has invalid runs");
    let mut runs = Runs::default();
    // These two variables hold the end of the previous run.
    let mut sequence = None;
    let mut offset = Offset::ZERO;
    for _ in 0..count {
        let run = Run::parse(reader)?;
        // Only duplicates of ids leave a gap between sequences. Without such a gap, the offsets must have one.
        let follows = match sequence {
            Some(next) if next < run.first_sequence => log_state.has_ids && run.first_offset >= offset,
            _ => sequence.is_none_or(|next| next == run.first_sequence) && run.first_offset > offset,
        };
        // An empty first run marks where a publisher's skipped sequences begin.
        let may_be_empty = sequence.is_none() && log_state.ids_max.is_some();
        if !follows || (run.count == 0 && !may_be_empty) {
            return Err(BAD);
        }

        let end_sequence = Sequence(run.first_sequence.0 + run.count);
        let end_offset = Offset(run.first_offset.0.saturating_add(run.count));
        if end_sequence > next_sequence || end_offset > log_state.next_offset {
            return Err(BAD);
        }
        sequence = Some(end_sequence);
        offset = end_offset;
        runs.push(run);
    }

    // With ids, skipped sequences can follow the last run. A producer loses all its runs when it expires.
    let ends_right = match sequence {
        Some(end) => end == next_sequence || log_state.has_ids,
        None => next_sequence == Sequence(1) || log_state.remembers_names() && next_sequence > Sequence::ZERO,
    };
    if ends_right && runs.len() == count { Ok(runs) } else { Err(BAD) }
}
