//! `tercet log export`: prints committed events in the format of `tercet subscribe --json`.
//!
//! `tercet publish` reads that format, so events can move from a stopped node or a backup into a cluster. The caller reads the files;
//! this file only writes to the output and to stderr. Each warning precedes its first event, because `| head` can end the process.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::{self, Write};
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::ExportOptions;
use crate::StoredEvent;
use crate::archive::{Archived, KeepFilter};
use crate::base::units::counted;
use crate::cli::events::print::Printer;
use crate::cli::terminal::output::print_stderr;
use crate::entry::{ArchiveRules, EntryView, LETTER_OFFSET_ATTRIBUTE, WRITES_ATTRIBUTE};

const ERASED: &str = "the output has erased events; before you publish it, export again with --skip-erased";
const RECOVERY: &str = "if you publish this output in a restored cluster, leave out the events of timers, consumers and services, the \
    rows of tables, and the events that their publishers send again. That cluster lacks the timers and cancellations in this \
    output, and its erasures don't cover these events. They come after newer events, so a consumer can undo newer changes. \
    Follow 'Recover the lost events' in docs/playbooks/second-site.md";
const TRANSACTIONS: &str = "the output has writes of transactions, with the attribute tercet.writes; don't publish only some of them";

/// Prints the events in a range of offsets. After a write error it prints nothing more, and [`Export::finish`] returns
/// the error.
pub struct Export<W: Write> {
    out: W,
    /// `out` gets whole lines, so that no warning splits an event under `2>&1`.
    line: Vec<u8>,
    offsets: RangeInclusive<u64>,
    /// The user has given `--from`, as one does to recover the events that a restore has lost.
    has_first_offset: bool,
    /// Events in the range that may not be committed.
    uncommitted: u64,
    keep_filter: KeepFilter,
    skips_erased: bool,
    skipped: u64,
    printed_warnings: BTreeSet<&'static str>,
    /// What is wrong with the files, until a warning has said it.
    flaws: Vec<String>,
    failure: Option<io::Error>,
}

impl<W: Write> Export<W> {
    pub fn new(out: W, offsets: RangeInclusive<u64>, options: &ExportOptions) -> Self {
        Self {
            out,
            line: Vec::new(),
            offsets,
            has_first_offset: options.from.is_some(),
            uncommitted: 0,
            keep_filter: KeepFilter::default(),
            skips_erased: options.skip_erased,
            skipped: 0,
            printed_warnings: BTreeSet::new(),
            flaws: Vec::new(),
            failure: None,
        }
    }

    pub fn apply_erasures_of(&mut self, rules: Arc<ArchiveRules>) {
        let from = *self.offsets.start();
        let has_later_erasure = rules.erasures.iter().any(|erasure| erasure.before.0 >= from);
        if self.skips_erased && self.has_first_offset && has_later_erasure {
            print_stderr(format_args!(
                "warning: this log has erasures from after offset {0}, which a cluster that was restored to that offset may lack. \
                 Repeat them there, first without --yes: a key can also match newer events. An event above offset {0} can return at \
                 another offset, for example from a timer, so find it again before you use --offset",
                from.saturating_sub(1)
            ));
        }
        self.keep_filter = KeepFilter::new(rules);
    }

    /// The command reports this flaw of the files at its end. If an event is printed before that, a warning precedes the event.
    pub fn note_flaw(&mut self, flaw: impl Display) {
        self.flaws.push(flaw.to_string());
    }

    fn warn_once(&mut self, warning: &'static str) {
        if self.printed_warnings.insert(warning) {
            print_stderr(format_args!("warning: {warning}"));
        }
    }

    /// Scripts of release 0.4 expect no message from an ordinary export. So only an export with `--skip-erased` gets advice for
    /// publishing. `tercet restore` names that flag.
    fn advise_once(&mut self, advice: &'static str) {
        if self.skips_erased {
            self.warn_once(advice);
        }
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
                if self.skips_erased {
                    self.skipped += 1;
                    continue;
                }
                self.warn_once(ERASED);
            }
            let producer = events.producers().get(event.producer_slot).map_or("", |producer| producer.name);
            self.print(Archived { index, written_unix_ns, offset, producer, event });
        }
    }

    pub fn print(&mut self, Archived { index, written_unix_ns, offset, producer, event }: Archived<'_>) {
        for flaw in self.flaws.drain(..) {
            print_stderr(format_args!("warning: the output can lack events, or have erased ones: {flaw}"));
        }
        if self.has_first_offset {
            self.advise_once(RECOVERY);
        }
        let has = |name| event.attributes.get(name).is_some();
        if has(WRITES_ATTRIBUTE) && !has(LETTER_OFFSET_ATTRIBUTE) {
            self.advise_once(TRANSACTIONS);
        }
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
        if self.skipped > 0 {
            print_stderr(format_args!(
                "tercet: left out {}",
                counted(self.skipped, "erased event", "erased events")
            ));
        }
        Ok(())
    }
}
