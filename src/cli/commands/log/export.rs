//! `tercet log export`: prints committed events in the format of `tercet subscribe --json`.
//!
//! The caller reads the files; this file only writes to the output and to stderr. Each warning precedes its first event, because
//! `| head` can end the process.

use std::fmt::Display;
use std::io::{self, Write};
use std::ops::RangeInclusive;
use std::sync::Arc;

use tercet_client::StoredEvent;
use tercet_core::base::units::counted;
use tercet_core::entry::{ArchiveRules, EntryView};
use tercet_node::archive::{Archived, KeepFilter};
use tercet_ops::forms::print::Printer;

use crate::terminal::output::print_stderr;

/// Prints the events in a range of offsets. After a write error it prints nothing more, and [`Export::finish`] returns
/// the error.
pub struct Export<W: Write> {
    out: W,
    /// `out` gets whole lines, so that no warning splits an event under `2>&1`.
    line: Vec<u8>,
    offsets: RangeInclusive<u64>,
    /// Events in the range that may not be committed.
    uncommitted: u64,
    keep_filter: KeepFilter,
    skips_erased: bool,
    /// What is wrong with the files, until a warning has said it.
    flaws: Vec<String>,
    failure: Option<io::Error>,
}

impl<W: Write> Export<W> {
    pub fn new(out: W, offsets: RangeInclusive<u64>, skips_erased: bool) -> Self {
        Self {
            out,
            line: Vec::new(),
            offsets,
            uncommitted: 0,
            keep_filter: KeepFilter::default(),
            skips_erased,
            flaws: Vec::new(),
            failure: None,
        }
    }

    pub fn apply_erasures_of(&mut self, rules: Arc<ArchiveRules>) {
        self.keep_filter = KeepFilter::new(rules);
    }

    /// The command reports this flaw of the files at its end. If an event is printed before that, a warning precedes the event.
    pub fn note_flaw(&mut self, flaw: impl Display) {
        self.flaws.push(flaw.to_string());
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
            if self.skips_erased && self.keep_filter.hides(offset, &event) {
                continue;
            }
            let producer = events.producers().get(event.producer_slot).map_or("", |producer| producer.name);
            self.print(Archived { index, written_unix_ns, offset, producer, event });
        }
    }

    pub fn print(&mut self, Archived { index, written_unix_ns, offset, producer, event }: Archived<'_>) {
        for flaw in self.flaws.drain(..) {
            print_stderr(format_args!("warning: the output can lack events, or have erased ones: {flaw}"));
        }
        let event = StoredEvent::from_view(&event, producer, offset.0, index.0, written_unix_ns);
        if self.failure.is_none() {
            self.line.clear();
            let printed = Printer::Json.print(&mut self.line, &event);
            self.failure = printed.and_then(|()| self.out.write_all(&self.line)).err();
        }
    }

    /// Flushes the output, and says what was left out. Returns the first error.
    pub fn finish(mut self) -> io::Result<()> {
        self.failure.take().map_or_else(|| self.out.flush(), Err)?;
        if self.uncommitted > 0 {
            print_stderr(format_args!(
                "tercet: left out {} at the end, because this node does not know whether they are committed; --uncommitted prints them",
                counted(self.uncommitted, "event", "events")
            ));
        }
        Ok(())
    }
}
