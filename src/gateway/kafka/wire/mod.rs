//! Kafka's protocol, as far as `tercet kafka` offers it: requests, responses and batches of records.
//!
//! Only versions without tagged fields are offered, except ApiVersions 3. Decoders check each length and count before they
//! allocate. This module doesn't know the cluster.

mod api;
mod batch;
mod compression;
mod fields;
mod record;
mod request;
pub mod response;
#[cfg(test)]
mod tests;

pub use self::api::{Api, Code, Refusal};
pub use self::batch::{Batch, BatchWriter, ProducerStamp};
pub use self::fields::{Malformed, Reader, Writer};
pub use self::record::{Checksum, Record, Records, filter_partitions, find_partition};
pub use self::request::{
    Caller, ConfigChange, ConfigChanges, ConfigQuery, Fetch, FetchFrom, Header, Join, NewCount, NewTopic,
    Operation, Partition, PartitionId, Produce, Request, RequestError,
};

/// Largest request, and largest batch after decompression.
pub const REQUEST_BYTES_MAX: usize = 16 << 20;
pub const PARTITIONS_MAX: i32 = 64;

/// Whether Kafka allows this name.
pub fn is_valid_topic(topic: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    (1..=249).contains(&topic.len())
        && topic.bytes().all(is_allowed)
        && !topic.starts_with(tercet_core::entry::LATER_PREFIX)
}
