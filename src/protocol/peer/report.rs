//! What a node reports of itself to its peers. Raft needs none of it.

use crate::base::bytes::ByteWriter;
use crate::base::ids::GroupId;

use super::super::frame::{Field, Fields, FrameWriter, ProtocolError, Variants, wire_messages};

wire_messages! {
    /// A fact about the sender. Older nodes close the connection at an unknown one, so each has a feature bit.
    Report {
        /// How long its disk took for the oldest entry that the next reply to an append acknowledges: from the receipt of the
        /// entry until it was stable.
        FLUSH_TIME => FlushTime { flush_ns: u64 },
        /// Its wall clock.
        CLOCK_TIME => ClockTime { unix_ns: u64 },
        RETENTION => Retention(settings: RetentionSettings),
        SUBSCRIBERS => Subscribers { has_subscribers: bool },
    }
}

impl Report {
    /// Appends it as one frame.
    pub fn encode(&self, group: GroupId, out: &mut Vec<u8>) {
        let mut frame = FrameWriter::begin(out, self.wire_code(), group);
        self.put_fields(&mut frame);
        frame.finish();
    }
}

/// On the wire: no limit.
const UNLIMITED: u64 = u64::MAX;

/// Limits of the log's size and age. By default it keeps everything.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RetentionSettings {
    /// Keep at least so many bytes of entries. `None`: no limit.
    pub bytes: Option<u64>,
    /// Keep events that are younger, by the log's time. `None`: no limit.
    pub age_ns: Option<u64>,
    /// Keep so many bytes more for members that are behind.
    pub slack_bytes: u64,
}

impl RetentionSettings {
    /// For each setting the value that keeps more.
    pub fn max(self, other: Self) -> Self {
        let larger = |one: Option<u64>, other: Option<u64>| Some(one?.max(other?));
        Self {
            bytes: larger(self.bytes, other.bytes),
            age_ns: larger(self.age_ns, other.age_ns),
            slack_bytes: self.slack_bytes.max(other.slack_bytes),
        }
    }
}

impl Field<'_> for RetentionSettings {
    fn put(&self, out: &mut impl ByteWriter) {
        [self.bytes.unwrap_or(UNLIMITED), self.age_ns.unwrap_or(UNLIMITED), self.slack_bytes].put(out);
    }

    fn read(f: &mut Fields<'_>, _: &'static str) -> Result<Self, ProtocolError> {
        let limit = |value| (value != UNLIMITED).then_some(value);
        Ok(Self {
            bytes: limit(f.u64("bytes")?),
            age_ns: limit(f.u64("age_ns")?),
            slack_bytes: f.u64("slack_bytes")?,
        })
    }
}
