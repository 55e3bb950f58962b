//! Messages of workers: the programs that use a consumer's name at the same time.
//!
//! Each worker reports its state again and again in a [`Work`]. The leader replies with an [`Assignment`] of partitions.
//!
//! The reports also show that the worker is alive. This file has only the types and their encodings.

use std::borrow::Cow;

use super::super::frame::{Field, Fields, ProtocolError, TEXT_BYTES_MAX, put_bool, put_text, wire_struct};
use crate::base::bytes::ByteWriter;
use crate::base::clock::NS_PER_S;
use crate::base::ids::Offset;
use crate::base::limits::{PRODUCER_NAME_BYTES_MAX, STORED_FILTER_BYTES_MAX};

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
    /// The CRC32 of the worker's topic filter. All workers that get partitions have the same one.
    pub filter_crc: u32,
    /// The filter itself. Empty: the worker speaks protocol 10.
    pub filter: &'a str,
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
    /// Always false.
    pub reserved: bool,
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

impl<'a> Field<'a> for Work<'a> {
    fn put(&self, out: &mut impl ByteWriter) {
        self.put_without_filter(out);
        put_text(out, self.filter, STORED_FILTER_BYTES_MAX);
    }

    fn read(f: &mut Fields<'a>, _: &'static str) -> Result<Self, ProtocolError> {
        let work = Self::read_without_filter(f)?;
        Ok(Self { filter: f.text("filter", STORED_FILTER_BYTES_MAX)?, ..work })
    }
}

impl<'a> Work<'a> {
    pub(in super::super) fn put_without_filter(&self, out: &mut impl ByteWriter) {
        out.put_u64(self.request_id);
        put_text(out, self.name, PRODUCER_NAME_BYTES_MAX);
        [self.is_shared, self.is_new].into_iter().for_each(|flag| put_bool(out, flag));
        out.put_u32(self.filter_crc);
        let Self { worker, started_unix_ns, assigned, held, running, offset, .. } = *self;
        [worker, started_unix_ns, assigned, held, running, offset.0]
            .into_iter()
            .for_each(|it| out.put_u64(it));
        [self.is_free, self.can_wait].into_iter().for_each(|flag| put_bool(out, flag));
    }

    pub(in super::super) fn read_without_filter(f: &mut Fields<'a>) -> Result<Self, ProtocolError> {
        Ok(Self {
            request_id: f.u64("request_id")?,
            name: f.text("name", PRODUCER_NAME_BYTES_MAX)?,
            is_shared: f.bool("is_shared")?,
            is_new: f.bool("is_new")?,
            filter_crc: f.u32("filter_crc")?,
            worker: f.u64("worker")?,
            started_unix_ns: f.u64("started_unix_ns")?,
            assigned: f.u64("assigned")?,
            held: f.u64("held")?,
            running: f.u64("running")?,
            offset: f.offset("offset")?,
            is_free: f.bool("is_free")?,
            can_wait: f.bool("can_wait")?,
            filter: "",
        })
    }
}

wire_struct!(Assignment<'a> {
    request_id, partitions, last_offset, resets, reserved, other: text(TEXT_BYTES_MAX), other_started_unix_ns
});

wire_struct!(WorkerRow<'a> { address: text(TEXT_BYTES_MAX), started_unix_ns, partitions, offset, running_ns });
