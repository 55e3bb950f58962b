//! Messages of workers: the programs that use a consumer's name at the same time.
//!
//! Each worker reports its state again and again in a [`Work`]. The leader replies with an [`Assignment`] of partitions.
//!
//! The reports also show that the worker is alive. This file has only the types and their encodings.

use std::borrow::Cow;

use super::super::frame::{TEXT_BYTES_MAX, wire_struct};
use crate::base::clock::NS_PER_S;
use crate::base::ids::Offset;
use crate::base::limits::PRODUCER_NAME_BYTES_MAX;

/// The leader takes a worker's partitions away this long after its last request.
pub const WORKER_SILENCE_NS: u64 = 3 * NS_PER_S;
/// Most workers in one reply.
pub const WORKERS_MAX: usize = 256;

/// A worker's report. In `assigned`, `held` and `running`, bit n stands for partition n. A consumer that isn't shared uses only bit 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Work<'a> {
    pub request_id: u64,
    /// The consumer.
    pub name: &'a str,
    pub is_shared: bool,
    /// The consumer has no positions yet, so no worker can have partitions from an earlier leader.
    pub is_new: bool,
    /// The CRC32 of the worker's topic filter.
    pub filter_crc: u32,
    /// A random number, the same on all connections of this worker.
    pub worker: u64,
    /// When the worker was started, by its own clock.
    pub started_unix_ns: u64,
    /// The partitions in the last [`Assignment`] that the worker has used. The worker ignores replies to earlier requests.
    pub assigned: u64,
    /// The assigned partitions, and those whose event or position the worker still has to finish.
    pub held: u64,
    /// The partitions whose events the program is handling now.
    pub running: u64,
    /// The event that the program is handling, or has handled last. Zero: the worker must not count as slow.
    pub offset: Offset,
    /// The worker has nothing to do.
    pub is_free: bool,
    /// The reply can wait until there is a change, for up to a second.
    pub can_wait: bool,
}

/// The reply to [`Work`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Assignment<'a> {
    pub request_id: u64,
    /// The partitions that the worker should work on.
    pub partitions: u64,
    /// The last committed event.
    pub last_offset: Offset,
    /// Changes when somebody resets or deletes the consumer.
    pub resets: u32,
    /// Another worker has another filter.
    pub filters_differ: bool,
    /// For a worker without partitions: the address of a worker that has some. Empty: the leader knows none.
    pub other: Cow<'a, str>,
    /// When that other worker was started.
    pub other_started_unix_ns: u64,
}

/// A worker, as it has reported last.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WorkerRow<'a> {
    pub address: Cow<'a, str>,
    pub started_unix_ns: u64,
    /// The partitions that it has.
    pub partitions: u64,
    /// The event that the worker is handling. Zero: none.
    pub offset: Offset,
    /// Time since it reported this event first.
    pub running_ns: u64,
}

wire_struct!(Work<'a> {
    request_id, name: name(PRODUCER_NAME_BYTES_MAX), is_shared, is_new, filter_crc, worker, started_unix_ns, assigned, held,
    running, offset, is_free, can_wait
});

wire_struct!(Assignment<'a> {
    request_id, partitions, last_offset, resets, filters_differ, other: text(TEXT_BYTES_MAX), other_started_unix_ns
});

wire_struct!(WorkerRow<'a> { address: text(TEXT_BYTES_MAX), started_unix_ns, partitions, offset, running_ns });
