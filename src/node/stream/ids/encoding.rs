//! The table of ids in a checkpoint.
//!
//! From cluster version 10 on, each chain has a header, and each row its sum. Older checkpoints have only rows without sums, ordered by
//! producer. In both formats, the rows fill the rest of the checkpoint.

use tercet_core::base::bytes::{ByteReader, ByteWriter};
use tercet_core::base::ids::Offset;
use tercet_core::base::layout::{LayoutError, layout};
use tercet_core::entry::validate_topic;

use super::owner::Owner;
use super::row::IdRow;
use super::table::{IdTable, Unvisited};

const PRODUCER: u8 = 0;
const TOPIC: u8 = 1;
const TRANSACTIONS: u8 = 2;
const SPARE: u8 = 3;
/// The sum is the last field of a row.
const ROW_BYTES_WITHOUT_SUM: usize = IdRow::BYTES - size_of::<u64>();
/// An id is repeated, out of order, or beyond the end of the log.
const BAD: LayoutError = LayoutError::OutOfRange("id");

/// The end of the log whose ids a checkpoint has.
#[derive(Clone, Copy)]
pub(in super::super) struct IdsEnd {
    pub has_sums: bool,
    pub next_offset: Offset,
    pub log_time_ns: u64,
}

layout! {
    pub(in super::super) struct ChainHeader {
        /// 0: the rows of one producer from before cluster version 10; 1: of a topic; 2: the rows of its transactions whose keys have no topic; 3: the spare chain.
        kind: u8, to SPARE;
        /// 0 for the kinds without a topic.
        topic_bytes: u8;
        row_count: u32, from 1;
    }
}

impl Unvisited {
    fn topic(&self) -> &str {
        self.owner.as_ref().and_then(Owner::topic).unwrap_or_default()
    }

    fn bytes(&self) -> usize {
        let header = if self.needs_header { ChainHeader::BYTES + self.topic().len() } else { 0 };
        header + self.chain.count * self.row_bytes
    }

    /// Appends its header if that is due, and rows until `out` has at least `end` bytes.
    fn encode(&mut self, table: &super::rows::Rows, out: &mut Vec<u8>, end: usize) {
        if std::mem::take(&mut self.needs_header) {
            let kind = match self.owner {
                Some(Owner::Producer(_)) => PRODUCER,
                Some(Owner::Topic(_)) => TOPIC,
                Some(Owner::Transactions(_)) => TRANSACTIONS,
                None => SPARE,
            };
            let topic_bytes = self.topic().len() as u8;
            out.put(&ChainHeader { kind, topic_bytes, row_count: self.chain.count as u32 }.encode());
            out.put(self.topic().as_bytes());
        }
        while out.len() < end
            && let Some(row) = table.next(&mut self.chain)
        {
            out.put(&row.encode()[..self.row_bytes]);
        }
    }
}

impl IdTable {
    fn list_chains(&self, has_sums: bool) -> impl DoubleEndedIterator<Item = Unvisited> {
        let owned = self.chains.iter().map(|(owner, chain)| (Some(owner.clone()), *chain));
        let chains = owned.chain((self.spare.count > 0).then_some((None, self.spare)));
        let row_bytes = if has_sums { IdRow::BYTES } else { ROW_BYTES_WITHOUT_SUM };
        chains.map(move |(owner, chain)| Unvisited { owner, chain, needs_header: has_sums, row_bytes })
    }

    pub(in super::super) fn encode(&self, has_sums: bool, out: &mut Vec<u8>) {
        self.list_chains(has_sums).for_each(|mut chain| chain.encode(&self.rows, out, usize::MAX));
    }

    /// Starts a checkpoint, and returns its size. It gets exactly the present rows, even if ids are added or forgotten meanwhile.
    pub(in super::super) fn begin_encoding(&mut self, has_sums: bool) -> usize {
        self.unvisited = self.list_chains(has_sums).rev().collect();
        self.rows.hold_back();
        self.unvisited.iter().map(Unvisited::bytes).sum()
    }

    /// Appends about `bytes` of the checkpoint. Returns whether more follow.
    pub(in super::super) fn continue_encoding(&mut self, out: &mut Vec<u8>, bytes: usize) -> bool {
        let end = out.len().saturating_add(bytes);
        while out.len() < end
            && let Some(next) = self.unvisited.last_mut()
        {
            next.encode(&self.rows, out, end);
            self.unvisited.pop_if(|next| next.chain.count == 0);
        }
        if self.unvisited.is_empty() {
            self.rows.release();
        }
        !self.unvisited.is_empty()
    }

    /// Adds the rows of a checkpoint to an empty table.
    pub(in super::super) fn decode(
        &mut self,
        reader: &mut ByteReader<'_>,
        log: IdsEnd,
    ) -> Result<(), LayoutError> {
        let mut last_offset = Offset::ZERO;
        while reader.left() > 0 {
            if log.has_sums {
                self.decode_chain(reader, log)?;
                continue;
            }
            let row = read_row(reader, log)?;
            let owner = Owner::Producer(row.producer);
            let is_ascending = self
                .chains
                .last_key_value()
                .is_none_or(|(last, _)| (last, last_offset) < (&owner, row.offset));
            last_offset = row.offset;
            if !is_ascending || self.append(&owner, [row]) == 0 {
                return Err(BAD);
            }
        }
        Ok(())
    }

    fn decode_chain(&mut self, reader: &mut ByteReader<'_>, log: IdsEnd) -> Result<(), LayoutError> {
        let ChainHeader { kind, topic_bytes, row_count } = ChainHeader::parse(reader)?;
        let topic = str::from_utf8(reader.take(topic_bytes.into())?).map_err(|_| BAD)?;
        let rows = (0..row_count).map(|_| read_row(reader, log)).collect::<Result<Vec<_>, _>>()?;
        let producer = rows[0].producer;
        let owner = match kind {
            // The spare chain is the last one.
            _ if self.spare.count > 0 => return Err(BAD),
            SPARE if topic.is_empty() => {
                return rows.iter().all(|row| self.rows.push(&mut self.spare, *row)).ok_or(BAD);
            }
            PRODUCER if topic.is_empty() && rows.iter().all(|row| row.producer == producer) => {
                Owner::Producer(producer)
            }
            TOPIC if validate_topic(topic).is_ok() => Owner::Topic(topic.into()),
            TRANSACTIONS if validate_topic(topic).is_ok() => Owner::Transactions(topic.into()),
            _ => return Err(BAD),
        };
        let is_ascending = self.chains.last_key_value().is_none_or(|(last, _)| *last < owner)
            && rows.is_sorted_by(|row, next| row.offset < next.offset);
        if is_ascending && self.append(&owner, rows) == row_count as usize { Ok(()) } else { Err(BAD) }
    }
}

fn read_row(reader: &mut ByteReader<'_>, log: IdsEnd) -> Result<IdRow, LayoutError> {
    let mut bytes = [0; IdRow::BYTES];
    let stored = reader.take(if log.has_sums { IdRow::BYTES } else { ROW_BYTES_WITHOUT_SUM })?;
    bytes[..stored.len()].copy_from_slice(stored);
    let row = IdRow::parse(&mut ByteReader::new(&bytes))?;
    if row.offset < log.next_offset && row.log_time_ns <= log.log_time_ns { Ok(row) } else { Err(BAD) }
}
