//! `tercet log export`: prints committed events in the format of `tercet subscribe --json`.
//!
//! `tercet publish` reads that format, so events can move from a stopped node or a backup into a cluster. The caller reads the files;
//! this file only writes to the output. A log has erased events until it is trimmed; a copy would bring them back, so they get a note.

use std::io::{self, Write};
use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::StoredEvent;
use crate::archive::{Archived, KeepFilter};
use crate::base::units::counted;
use crate::cli::events::print::Printer;
use crate::entry::{ArchiveRules, EntryView, LETTER_OFFSET_ATTRIBUTE, WRITES_ATTRIBUTE};

/// Prints the events in a range of offsets. After a write error it prints nothing more, and [`Export::finish`] returns
/// the error.
pub struct Export<W: Write> {
    out: W,
    offsets: RangeInclusive<u64>,
    /// Events in the range that may not be committed.
    uncommitted: u64,
    keep_filter: KeepFilter,
    skips_erased: bool,
    erased: u64,
    has_printed: bool,
    /// The number of printed events that come from transactions with several writes.
    transaction_writes: u64,
    failure: Option<io::Error>,
}

impl<W: Write> Export<W> {
    pub fn new(out: W, offsets: RangeInclusive<u64>, skips_erased: bool) -> Self {
        Self {
            out,
            offsets,
            uncommitted: 0,
            keep_filter: KeepFilter::default(),
            skips_erased,
            erased: 0,
            has_printed: false,
            transaction_writes: 0,
            failure: None,
        }
    }

    pub fn apply_erasures_of(&mut self, rules: Arc<ArchiveRules>) {
        self.keep_filter = KeepFilter::new(rules);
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
            if self.keep_filter.hides(offset, &event) {
                self.erased += 1;
                if self.skips_erased {
                    continue;
                }
            }
            let producer = events.producers().get(event.producer_slot).map_or("", |producer| producer.name);
            self.print(Archived { index, written_unix_ns, offset, producer, event });
        }
    }

    pub fn print(&mut self, Archived { index, written_unix_ns, offset, producer, event }: Archived<'_>) {
        self.has_printed = true;
        let has = |name| event.attributes.get(name).is_some();
        self.transaction_writes += u64::from(has(WRITES_ATTRIBUTE) && !has(LETTER_OFFSET_ATTRIBUTE));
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

    /// Flushes the output. Returns notes for the user, or the first error.
    pub fn finish(mut self) -> io::Result<Vec<String>> {
        match self.failure.take() {
            Some(error) => Err(error),
            None => self.out.flush().map(|()| self.list_notes()),
        }
    }

    fn list_notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if self.uncommitted > 0 {
            notes.push(format!(
                "left out {} at the end, because this node does not know whether they are committed; --uncommitted prints them",
                counted(self.uncommitted, "event", "events")
            ));
        }
        if self.erased > 0 {
            let events = counted(self.erased, "erased event", "erased events");
            notes.push(match self.skips_erased {
                true => format!("left out {events}"),
                false => format!(
                    "warning: the output has {events}; before you publish it, export again with --skip-erased"
                ),
            });
        }
        let from = *self.offsets.start();
        if from > 1 && self.keep_filter.rules().erasures.iter().any(|erasure| erasure.before.0 >= from) {
            notes.push(format!(
                "this log has erasures from after offset {0}, which a cluster that was restored to that offset lacks. Repeat them there, \
                 but no erasure by an offset above {0}. Run each without --yes first, because a key can also match newer events",
                from - 1
            ));
        }
        if from > 1 && self.has_printed {
            let note = "the output can have events whose keys another cluster has erased; if you publish it there, erase again";
            notes.push(note.to_owned());
        }
        if self.transaction_writes > 0 {
            notes.push(format!(
                "the output has {} from transactions, with the attribute {WRITES_ATTRIBUTE}; don't publish only a part of a transaction",
                counted(self.transaction_writes, "event", "events")
            ));
        }
        notes
    }
}
