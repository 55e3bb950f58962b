//! Converts between Kafka's records and events.
//!
//! A record has a key and headers, and its values can be null. An event has only a body and attributes. So reserved attributes
//! stand for the key, the partition and nulls, and a header with a reserved name gets a prefix. A Kafka client then gets its record back
//! unchanged. `docs/KAFKA.md` has the table.

use std::borrow::Cow;
use std::sync::LazyLock;

use tercet_core::base::limits::{ATTRIBUTES_BYTES_MAX, ATTRIBUTES_COUNT_MAX, EVENT_BODY_BYTES_MAX};
use tercet_core::entry::{AttributeFilter, validate_name};

use super::PARTITIONS_MAX;
use super::api::{Code, Refusal};
use super::fields::{Malformed, Reader, put_varint, varint_bytes};

const KEY: &str = "key";
const PARTITION: &str = "kafka.partition";
const NULL_VALUE: &str = "kafka.null";
const NULL_HEADER: &str = "kafka.null.";
const RENAMED_HEADER: &str = "kafka.header.";
/// An attribute needs these bytes besides its name and value.
const ATTRIBUTE_FIXED_BYTES: usize = 3;
const NS_PER_MS: u64 = tercet_core::base::clock::NS_PER_MS;

/// The number of each partition, as a text that attributes can borrow.
static PARTITION_TEXTS: LazyLock<Vec<String>> =
    LazyLock::new(|| (0..PARTITIONS_MAX).map(|index| index.to_string()).collect());

/// The partition that an event names. Zero: it names none.
#[inline]
pub fn find_partition<'a>(mut attributes: impl Iterator<Item = (&'a str, &'a [u8])>) -> i32 {
    let index = match attributes.find(|(name, _)| *name == PARTITION).map(|(_, value)| value) {
        Some(&[ones @ b'1'..=b'9']) => ones - b'0',
        Some(&[tens @ b'1'..=b'9', ones @ b'0'..=b'9']) => (tens - b'0') * 10 + (ones - b'0'),
        _ => 0,
    };
    Some(index.into()).filter(|index| *index < PARTITIONS_MAX).unwrap_or(0)
}

/// Selects the events that name one of these partitions, or else all other events.
pub fn filter_partitions(indexes: impl Iterator<Item = i32>, is_excluding: bool) -> AttributeFilter {
    AttributeFilter::new(
        PARTITION,
        indexes.map(|index| PARTITION_TEXTS[index as usize].as_bytes()),
        is_excluding,
    )
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Record<'a> {
    /// Only for a record of a producer. A response has the partition outside of its batches.
    pub partition: i32,
    /// `None`: the record has no timestamp (-1 in Kafka), so its event gets the current time.
    pub timestamp_unix_ns: Option<u64>,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    pub headers: Vec<(&'a str, Option<&'a [u8]>)>,
}

/// The records of a batch, after decompression.
#[derive(Debug)]
pub struct Records<'a> {
    pub(super) bytes: Cow<'a, [u8]>,
    pub(super) partition: i32,
    pub base_timestamp_ms: i64,
    /// The verified checksum of the batch. `None`: that checksum covers compressed bytes, which can differ for the same records.
    pub(super) known_checksum: Option<Checksum>,
}

/// A CRC-32C of records that continues from `seed`. With the header's CRC as the seed, the checksum that a producer has sent can be
/// used, which saves a second pass over the records. Other records are compared with the same seed, so their header doesn't matter.
#[derive(Clone, Copy, Debug)]
pub struct Checksum {
    seed: u32,
    pub(super) value: u32,
}

impl Checksum {
    pub(super) fn new(seed: u32, records: &[u8]) -> Self {
        Self { seed, value: crc32c::crc32c_append(seed, records) }
    }

    /// The comparison covers the differences of the timestamps, but not the batch's base timestamp.
    pub fn matches(self, records: &Records<'_>) -> bool {
        Self::new(self.seed, &records.bytes).value == self.value
    }
}

impl From<Malformed> for Refusal {
    fn from(error: Malformed) -> Self {
        Code::InvalidRecord.because(format!("bad batch: {error}; check the producer"))
    }
}

fn bad_timestamp() -> Refusal {
    Code::InvalidTimestamp.because("bad timestamp; use milliseconds since 1970, before the year 2554")
}

fn too_many_attributes() -> Refusal {
    Code::InvalidRecord
        .because("key, headers and partition exceed 64 attributes or 32 KiB; move data into the value")
}

impl Records<'_> {
    /// The memory that the decompression has taken.
    pub fn expanded_bytes(&self) -> usize {
        match &self.bytes {
            Cow::Borrowed(_) => 0,
            Cow::Owned(bytes) => bytes.len(),
        }
    }

    pub fn checksum(&self) -> Checksum {
        self.known_checksum.unwrap_or_else(|| Checksum::new(0, &self.bytes))
    }

    /// The caller must stop at the first error.
    pub fn iter(&self) -> impl Iterator<Item = Result<Record<'_>, Refusal>> {
        let mut r = Reader::new(&self.bytes);
        std::iter::from_fn(move || {
            (!r.rest().is_empty()).then(|| Record::decode(&mut r, self.partition, self.base_timestamp_ms))
        })
    }
}

impl<'a> Record<'a> {
    fn decode(batch: &mut Reader<'a>, partition: i32, base_timestamp_ms: i64) -> Result<Self, Refusal> {
        let mut r = Reader::new(batch.varint_bytes()?.ok_or(Malformed::Negative)?);
        let _attributes = r.i8()?;
        let timestamp_delta = r.varint()?;
        let _offset_delta = r.varint()?;
        let timestamp_unix_ns = match base_timestamp_ms.checked_add(timestamp_delta) {
            Some(-1) => None,
            ms => {
                let ns = ms.and_then(|ms| u64::try_from(ms).ok()?.checked_mul(NS_PER_MS));
                Some(ns.ok_or_else(bad_timestamp)?)
            }
        };
        let key = r.varint_bytes()?;
        let value = r.varint_bytes()?;
        let count = usize::try_from(r.varint()?).map_err(|_| Malformed::Negative)?;
        if count > ATTRIBUTES_COUNT_MAX {
            return Err(too_many_attributes());
        }
        let mut headers = Vec::with_capacity(count);
        for _ in 0..count {
            let name =
                str::from_utf8(r.varint_bytes()?.unwrap_or_default()).map_err(|_| Malformed::NotUtf8)?;
            headers.push((name, r.varint_bytes()?));
        }
        if !r.rest().is_empty() {
            return Err(Code::InvalidRecord
                .because("bad batch: a record is longer than its fields; check the producer"));
        }
        Ok(Self { partition, timestamp_unix_ns, key, value, headers })
    }

    /// Appends the record to a batch.
    pub(super) fn encode(&self, out: &mut Vec<u8>, timestamp_delta: i64, offset_delta: i64) {
        let length = |bytes: Option<&[u8]>| bytes.map_or(-1, |bytes| bytes.len() as i64);
        let size = |bytes: Option<&[u8]>| varint_bytes(length(bytes)) + bytes.map_or(0, <[u8]>::len);
        let put = |out: &mut Vec<u8>, bytes: Option<&[u8]>| {
            put_varint(out, length(bytes));
            out.extend_from_slice(bytes.unwrap_or_default());
        };
        let count = self.headers.len() as i64;
        let headers: usize =
            self.headers.iter().map(|(name, value)| size(Some(name.as_bytes())) + size(*value)).sum();
        let numbers = varint_bytes(timestamp_delta) + varint_bytes(offset_delta) + varint_bytes(count);
        let bytes = 1 + numbers + size(self.key) + size(self.value) + headers;
        put_varint(out, bytes as i64);
        // The record's attribute byte, which Kafka doesn't use.
        out.push(0);
        put_varint(out, timestamp_delta);
        put_varint(out, offset_delta);
        put(out, self.key);
        put(out, self.value);
        put_varint(out, count);
        for (name, value) in &self.headers {
            put(out, Some(name.as_bytes()));
            put(out, *value);
        }
    }

    /// Whether [`attributes`](Self::attributes) has any item.
    pub const fn has_attributes(&self) -> bool {
        self.partition > 0 || self.key.is_some() || self.value.is_none() || !self.headers.is_empty()
    }

    /// The attributes of its event.
    pub fn attributes(&self) -> impl Iterator<Item = (Cow<'a, str>, &'a [u8])> {
        let partition = (self.partition > 0)
            .then(|| (PARTITION.into(), PARTITION_TEXTS[self.partition as usize].as_bytes()));
        let key = self.key.map(|key| (KEY.into(), key));
        let null = self.value.is_none().then(|| (NULL_VALUE.into(), &[][..]));
        let headers = self.headers.iter().map(|&(name, value)| {
            // Reserved names get a prefix. Otherwise a record that is published again with its header `tercet.id` could count as a
            // duplicate.
            let is_reserved =
                matches!(name, KEY | "") || name.starts_with("tercet.") || name.starts_with("kafka.");
            match value {
                None => (format!("{NULL_HEADER}{name}").into(), &[][..]),
                Some(value) if is_reserved => (format!("{RENAMED_HEADER}{name}").into(), value),
                Some(value) => (name.into(), value),
            }
        });
        partition.into_iter().chain(key).chain(null).chain(headers)
    }

    /// Whether it fits into an event.
    pub(super) fn check(&self) -> Result<(), Refusal> {
        if self.value.is_some_and(|value| value.len() > EVENT_BODY_BYTES_MAX) {
            return Err(Code::MessageTooLarge.because("a value exceeds 1 MiB; split it"));
        }
        let mut count = 0;
        let mut bytes = 0;
        for (name, value) in self.attributes() {
            validate_name(&name).map_err(|_| {
                Code::InvalidRecord
                    .because("bad name of a header; use up to 240 bytes without control characters")
            })?;
            count += 1;
            bytes = bytes + ATTRIBUTE_FIXED_BYTES + name.len() + value.len();
        }
        if count > ATTRIBUTES_COUNT_MAX || bytes > ATTRIBUTES_BYTES_MAX {
            Err(too_many_attributes())
        } else {
            Ok(())
        }
    }

    /// The record of any event.
    #[inline]
    pub fn of_event(
        timestamp_unix_ns: u64,
        body: &'a [u8],
        attributes: impl Iterator<Item = (&'a str, &'a [u8])>,
    ) -> Self {
        let mut record =
            Self { timestamp_unix_ns: Some(timestamp_unix_ns), value: Some(body), ..Self::default() };
        for (name, value) in attributes {
            match (name, name.strip_prefix(NULL_HEADER)) {
                (PARTITION, _) => {}
                (KEY, _) if record.key.is_none() => record.key = Some(value),
                (NULL_VALUE, _) if body.is_empty() => record.value = None,
                (_, Some(name)) if value.is_empty() => record.headers.push((name, None)),
                _ => record.headers.push((name.strip_prefix(RENAMED_HEADER).unwrap_or(name), Some(value))),
            }
        }
        record
    }

    pub(super) fn timestamp_ms(&self) -> i64 {
        self.timestamp_unix_ns.map_or(-1, |ns| (ns / NS_PER_MS).cast_signed())
    }
}
