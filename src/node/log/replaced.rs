//! A note that a leader's checkpoint has replaced a log whose end the cluster may have given up (decision 0008).
//!
//! The archive can have events from that end, and the new log starts too late for a comparison. The note is an empty file, whose name says
//! which events are in question. The log writer makes it durable before the old log is removed. The archive deletes it when it has replaced
//! these events.
//!
//! *Given up* means discarded with `--accept-loss`; other events can then have the same offsets. This file only builds and parses the name.

use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::entry::LogStart;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplacedLog {
    /// The start of the old log. A majority had flushed all earlier events, so they were not lost.
    pub old_start: Offset,
    pub new_start: LogStart,
}

const PREFIX: &str = "unconfirmed-";

impl ReplacedLog {
    pub fn name(&self) -> String {
        format!("{PREFIX}{}-{}-{}", self.old_start.0, self.new_start.offset.0, self.new_start.index.0)
    }

    pub fn from_name(name: &str) -> Option<Self> {
        let mut numbers = name.strip_prefix(PREFIX)?.split('-');
        let mut next_number = || numbers.next()?.parse().ok();
        let old_start = Offset(next_number()?);
        let offset = Offset(next_number()?);
        let index = LogIndex(next_number()?);
        let replaced = Self { old_start, new_start: LogStart { index, offset } };
        (replaced.name() == name).then_some(replaced)
    }
}
