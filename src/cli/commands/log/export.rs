//! `tercet log export`: prints committed events in the format of `tercet subscribe --json`.
//!
//! `tercet publish` reads that format, so events can move from a stopped node or a backup into a cluster. The caller reads the files;
//! this file only writes to the output.

use std::io::{self, Write};
use std::ops::RangeInclusive;

use crate::StoredEvent;
use crate::archive::Archived;
use crate::cli::events::print::Printer;
use crate::entry::EntryView;

/// Prints the events in a range of offsets. After a write error it prints nothing more, and [`Export::finish`] returns
/// the error.
pub struct Export<W: Write> {
    out: W,
    offsets: RangeInclusive<u64>,
    /// Events in the range that may not be committed.
    uncommitted: u64,
    failure: Option<io::Error>,
}

impl<W: Write> Export<W> {
    pub fn new(out: W, offsets: RangeInclusive<u64>) -> Self {
        Self { out, offsets, uncommitted: 0, failure: None }
    }

    /// Prints the entry's events that are in the range. Without `is_wanted`, it only counts them as uncommitted.
    pub fn entry(&mut self, entry: &EntryView<'_>, is_wanted: bool) {
        let Ok(events) = entry.events() else { return };
        let index = entry.header().index;
        let written_unix_ns = entry.header().timestamp_unix_ns;
        for (offset, event) in &events {
            if !self.offsets.contains(&offset.0) || self.failure.is_some() {
                continue;
            }
            if !is_wanted {
                self.uncommitted += 1;
                continue;
            }
            let producer = events.producers().get(event.producer_slot).map_or("", |producer| producer.name);
            self.print(Archived { index, written_unix_ns, offset, producer, event });
        }
    }

    pub fn print(&mut self, Archived { index, written_unix_ns, offset, producer, event }: Archived<'_>) {
        let event = StoredEvent {
            offset: offset.0,
            index: index.0,
            topic: event.topic,
            producer,
            sequence: event.sequence.0,
            timestamp_unix_ns: event.timestamp_unix_ns,
            written_unix_ns,
            priority: event.priority,
            attributes: event.attributes,
            body: event.body,
        };
        if self.failure.is_none() {
            self.failure = Printer::Json.print(&mut self.out, &event).err();
        }
    }

    /// Flushes the output. Returns how many events were left out because they may not be committed, or the first error.
    pub fn finish(mut self) -> io::Result<u64> {
        match self.failure.take() {
            Some(error) => Err(error),
            None => self.out.flush().map(|()| self.uncommitted),
        }
    }
}
