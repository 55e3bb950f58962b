//! Batches of records, in Kafka's format 2.
//!
//! ```text
//! at  0 base_offset   8 length     12 leader_epoch       16 format          17 checksum of all that follows
//!    21 attributes   23 last_offset_delta                27 base_timestamp  35 max_timestamp
//!    43 producer_id  51 producer_epoch  53 base_sequence 57 count           61 records
//! ```
//!
//! `Batch` checks the batch of a Produce request, and `BatchWriter` builds the batches of a Fetch response. The log stores events in
//! its own format, so no batch passes through unchanged.

use super::api::{Code, Refusal};
use super::compression::decompress;
use super::fields::{Malformed, Reader};
use super::record::{Checksum, Record, Records};

const FORMAT: i8 = 2;
const LENGTH_END: usize = 12;
const CHECKSUM_END: usize = 21;
const HEADER_BYTES: usize = 61;
/// Bits 0 to 2 of `attributes`: the compression.
const CODEC_BITS: i16 = 0x07;
const NO_CODEC: i16 = 0;
/// Bit 5 of `attributes`: the batch has a marker instead of a program's records.
const CONTROL_BIT: i16 = 0x20;
/// Bit 4 of `attributes` (the batch belongs to a transaction), and `CONTROL_BIT`.
const TRANSACTION_BITS: i16 = 0x30;

/// An idempotent producer, and the sequence of a batch's first record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProducerStamp {
    pub id: i64,
    pub epoch: i16,
    pub sequence: u32,
}

/// A producer's batch with a valid header and checksum.
#[derive(Clone, Copy, Debug)]
pub struct Batch<'a> {
    pub producer: Option<ProducerStamp>,
    /// Number of records: at least one.
    pub count: u64,
    codec: i16,
    base_timestamp_ms: i64,
    records: &'a [u8],
    checksum: Checksum,
}

fn invalid(text: &'static str) -> Refusal {
    Code::InvalidRecord.because(text)
}

impl<'a> Batch<'a> {
    pub fn decode(bytes: &'a [u8]) -> Result<Self, Refusal> {
        let mut r = Reader::new(bytes);
        let _base_offset = r.i64()?;
        let length = r.i32()?;
        let _leader_epoch = r.i32()?;
        if r.i8()? != FORMAT {
            return Err(invalid(
                "the records have an old format; set the producer's version of Kafka to 2.1",
            ));
        }
        if usize::try_from(length) != Ok(bytes.len() - LENGTH_END) {
            return Err(invalid("a partition needs exactly one complete batch; check the producer"));
        }
        let sent_checksum = r.i32()?.cast_unsigned();
        let (header, records) = bytes.split_at(HEADER_BYTES.min(bytes.len()));
        let checksum = Checksum::new(crc32c::crc32c(&header[CHECKSUM_END..]), records);
        if checksum.value != sent_checksum {
            return Err(Code::CorruptMessage.because("the checksum of the batch is wrong; send it again"));
        }

        let attributes = r.i16()?;
        let last_offset_delta = r.i32()?;
        if attributes & TRANSACTION_BITS != 0 {
            return Err(Code::InvalidRecord.because(Refusal::of_transactions().text));
        }
        let base_timestamp_ms = r.i64()?;
        let _max_timestamp_ms = r.i64()?;
        let id = r.i64()?;
        let epoch = r.i16()?;
        let sequence = r.i32()?;
        let count = r.i32()?;
        if count < 1 || last_offset_delta != count - 1 {
            return Err(wrong_count());
        }

        let producer = match u32::try_from(sequence) {
            // A negative id means that the producer is not idempotent.
            _ if id < 0 => None,
            Ok(sequence) => Some(ProducerStamp { id, epoch, sequence }),
            Err(_) => return Err(Malformed::Negative.into()),
        };
        let count = count.unsigned_abs().into();
        let codec = attributes & CODEC_BITS;
        Ok(Self { producer, count, codec, base_timestamp_ms, records, checksum })
    }

    pub const fn is_compressed(&self) -> bool {
        self.codec != NO_CODEC
    }

    /// Decompresses up to `bytes_max`, and checks that each record fits into an event of this partition.
    pub fn records(&self, partition: i32, bytes_max: usize) -> Result<Records<'a>, Refusal> {
        let bytes = decompress(self.codec, self.records, bytes_max)?;
        let known_checksum = (self.codec == NO_CODEC).then_some(self.checksum);
        let records = Records { bytes, partition, base_timestamp_ms: self.base_timestamp_ms, known_checksum };
        let count = records.iter().try_fold(0, |count, record| record?.check().map(|()| count + 1))?;
        if count == self.count { Ok(records) } else { Err(wrong_count()) }
    }
}

fn wrong_count() -> Refusal {
    invalid("the batch has a wrong count of records; check the producer")
}

/// Writes batches without compression.
#[derive(Default, Debug)]
pub struct BatchWriter {
    bytes: Vec<u8>,
    /// The last batch in `bytes`, whose header `close_batch` has yet to fill in.
    open: Option<OpenBatch>,
}

#[derive(Clone, Copy, Debug)]
struct OpenBatch {
    /// Where the batch begins in the writer's `bytes`.
    start: usize,
    base_offset: u64,
    last_offset_delta: i32,
    base_timestamp_ms: i64,
    max_timestamp_ms: i64,
    count: i32,
}

impl BatchWriter {
    pub const fn len_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The record adds at most this many bytes.
    pub fn bytes_for(record: &Record<'_>) -> usize {
        // A record has up to seven numbers, and a header two. All but one need at most 5 bytes.
        let length = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
        let headers: usize =
            record.headers.iter().map(|(name, value)| 10 + name.len() + length(*value)).sum();
        HEADER_BYTES + 40 + length(record.key) + length(record.value) + headers
    }

    /// A control batch, like the marker that ends a transaction in Kafka. Clients hide it, and continue at `next_offset`. After a batch
    /// without records, librdkafka would double the size of its fetches, and finally fail.
    pub fn empty_until(next_offset: u64) -> Vec<u8> {
        // The key has a version and the type "commit", and the value a version and an epoch.
        let key = Some(&[0, 0, 0, 1][..]);
        let value = Some(&[0; 6][..]);
        let mut writer = Self::default();
        writer.push(next_offset - 1, &Record { key, value, ..Record::default() });
        writer.close_batch(CONTROL_BIT);
        writer.bytes
    }

    /// Offsets must ascend, and can have gaps.
    pub fn push(&mut self, offset: u64, record: &Record<'_>) {
        // A record stores its distance from the batch's first offset in 32 bits, so a larger distance needs a new batch.
        if self.open.is_some_and(|open| i32::try_from(offset - open.base_offset).is_err()) {
            self.close_batch(0);
        }
        let timestamp_ms = record.timestamp_ms();
        let open = self.open.get_or_insert_with(|| {
            let start = self.bytes.len();
            self.bytes.resize(start + HEADER_BYTES, 0);
            let base_timestamp_ms = timestamp_ms;
            let max_timestamp_ms = timestamp_ms;
            OpenBatch {
                start,
                base_offset: offset,
                last_offset_delta: 0,
                base_timestamp_ms,
                max_timestamp_ms,
                count: 0,
            }
        });
        open.last_offset_delta = (offset - open.base_offset) as i32;
        open.max_timestamp_ms = open.max_timestamp_ms.max(timestamp_ms);
        open.count += 1;
        record.encode(&mut self.bytes, timestamp_ms - open.base_timestamp_ms, open.last_offset_delta.into());
    }

    pub fn finish(mut self) -> Vec<u8> {
        self.close_batch(0);
        self.bytes
    }

    /// Fills in the header of the open batch. `attributes` is 0 for ordinary records without compression.
    fn close_batch(&mut self, attributes: i16) {
        let Some(open) = self.open.take() else { return };
        let batch = &mut self.bytes[open.start..];
        let header: [&[u8]; 11] = [
            &open.base_offset.to_be_bytes(),
            &((batch.len() - LENGTH_END) as u32).to_be_bytes(),
            // No epoch of a leader.
            &[0xff; 4],
            &FORMAT.to_be_bytes(),
            // The checksum.
            &[0; 4],
            &attributes.to_be_bytes(),
            &open.last_offset_delta.to_be_bytes(),
            &open.base_timestamp_ms.to_be_bytes(),
            &open.max_timestamp_ms.to_be_bytes(),
            // No producer, epoch or sequence.
            &[0xff; 14],
            &open.count.to_be_bytes(),
        ];
        batch[..HEADER_BYTES].copy_from_slice(&header.concat());
        let checksum = crc32c::crc32c(&batch[CHECKSUM_END..]);
        batch[CHECKSUM_END - 4..CHECKSUM_END].copy_from_slice(&checksum.to_be_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::{BatchWriter, CHECKSUM_END, HEADER_BYTES};

    #[test]
    fn gap_is_passed_with_a_commit_marker() {
        let batch = BatchWriter::empty_until(8);
        assert_eq!((batch[7], &batch[CHECKSUM_END..][..2], batch[HEADER_BYTES - 1]), (7, &[0, 0x20][..], 1));
        assert_eq!(batch[HEADER_BYTES + 4..][..5], [8, 0, 0, 0, 1]);
    }
}
