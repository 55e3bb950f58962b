//! The events of a backup or a data directory that other rules of the archive would remove.
//!
//! A restore and an update of a backup both apply later rules to earlier events. They use this module to show what that deletes.
//!
//! The *rules* say which topics are kept, for how long, and which events are erased. This module only reads; it deletes nothing itself.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use super::archive_copy::{open_archive, visit_archive};
use super::{GROUP, NodeFailure};
use crate::archive::KeepFilter;
use crate::base::ids::{LogIndex, Offset};
use crate::base::limits::SEGMENT_BYTES_MIN;
use crate::base::units::{counted, utc_text};
use crate::entry::{ArchiveRules, EventView, Span};
use crate::log::{self, Disk, LogOptions};

/// A message names at most this many topics or patterns.
const NAMES_MAX: usize = 8;

/// Some of these names in quotes, and the number of the others.
pub fn list_names<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let mut names = names.into_iter();
    let shown: Vec<_> =
        names.by_ref().take(NAMES_MAX).map(|name| format!("'{}'", name.escape_debug())).collect();
    match names.count() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

pub(super) fn time_text(unix_ns: u64) -> String {
    utc_text(UNIX_EPOCH + Duration::from_nanos(unix_ns))
}

/// An event in the archive or the log of a directory.
pub struct KeptEvent<'a> {
    pub index: LogIndex,
    pub offset: Offset,
    pub written_unix_ns: u64,
    pub event: EventView<'a>,
}

/// The number, the topics and the times of some events.
#[derive(Default, Debug)]
pub struct EventSummary {
    count: u64,
    topics: BTreeSet<String>,
    first_unix_ns: u64,
    last_unix_ns: u64,
}

impl EventSummary {
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub fn add(&mut self, kept: &KeptEvent<'_>) {
        if self.is_empty() || kept.written_unix_ns < self.first_unix_ns {
            self.first_unix_ns = kept.written_unix_ns;
        }
        self.count += 1;
        self.last_unix_ns = self.last_unix_ns.max(kept.written_unix_ns);
        if !self.topics.contains(kept.event.topic) {
            self.topics.insert(kept.event.topic.to_owned());
        }
    }
}

impl fmt::Display for EventSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} of {}, written from {} to {}",
            counted(self.count, "event", "events"),
            list_names(self.topics.iter().map(String::as_str)),
            time_text(self.first_unix_ns),
            time_text(self.last_unix_ns)
        )
    }
}

/// The patterns that the new rules keep for a shorter time, or not at all. A remnant has the age of the rules that cover it.
pub fn find_shortened<'a>(old: &'a ArchiveRules, new: &ArchiveRules) -> Vec<&'a str> {
    let patterns = old.rules.iter().map(|rule| rule.pattern.as_str());
    patterns.filter(|pattern| new.effective_age_ns(pattern) < old.effective_age_ns(pattern)).collect()
}

/// The offset from which on the rules keep all topics of a pattern, or `NEVER`.
pub fn first_kept_offset(rules: &ArchiveRules, pattern: &str) -> Offset {
    let covering = rules.rules.iter().filter(|rule| rule.covers(pattern));
    covering.map(|rule| rule.keeping.first_offset).min().unwrap_or(crate::entry::NEVER)
}

/// Passes each event before `end` that a directory has, and that these rules keep, to `take`, in order. It passes over damage in the
/// archive.
///
/// # Errors
/// The log can't be read up to `end`, or the system refuses to open a file.
pub fn visit_kept<D: Disk + Clone>(
    disk: &D,
    dir: &Path,
    rules: &ArchiveRules,
    end: Offset,
    mut take: impl FnMut(&KeptEvent<'_>),
) -> Result<(), NodeFailure> {
    let mut keep_filter = KeepFilter::new(rules.clone().into());
    visit_stored(disk, dir, rules, end, |stored| {
        // Index zero makes the filter check all erasures.
        if keep_filter.keeps(stored.offset, &stored.event, LogIndex::ZERO) {
            take(stored);
        }
    })
}

/// As [`visit_kept`], but with all events of the log, also those that no rule keeps.
///
/// # Errors
/// As for [`visit_kept`].
pub fn visit_stored<D: Disk + Clone>(
    disk: &D,
    dir: &Path,
    rules: &ArchiveRules,
    end: Offset,
    mut take: impl FnMut(&KeptEvent<'_>),
) -> Result<(), NodeFailure> {
    let mut archive = open_archive(disk.clone(), dir, rules.clone().into())?;
    let mut archived = None;
    let mut next = Offset::ZERO;
    let verified = log::verify(disk, dir, &log_options(), &mut |entry, _| {
        let header = entry.header();
        // The archived events come first. They are visited once, when the first entry shows where the log begins.
        archived.get_or_insert_with(|| {
            visit_archive(&mut archive, Span::new(Offset(1), header.base_offset.min(end)), |it| {
                take(&KeptEvent {
                    index: it.index,
                    offset: it.offset,
                    written_unix_ns: it.written_unix_ns,
                    event: it.event,
                });
            })
        });
        next = header.next_offset();
        let Ok(events) = entry.events() else { return };
        for (offset, event) in events.iter() {
            if offset < end {
                take(&KeptEvent {
                    index: header.index,
                    offset,
                    written_unix_ns: header.timestamp_unix_ns,
                    event,
                });
            }
        }
    });
    // Damage in the log is an error only if it has stopped the scan before `end`.
    if next < end {
        verified?;
    }
    archived
        .unwrap_or_else(|| Err(NodeFailure::Damaged(format!("the log in {} has no entry", dir.display()))))
}

/// The first offset in the files of a directory's log.
///
/// # Errors
/// The log can't be read.
pub fn read_first_stored<D: Disk>(disk: &D, dir: &Path) -> Result<Offset, NodeFailure> {
    Ok(log::read_first_offset(disk, dir, &log_options())?)
}

/// Options for a log that is only read. Each segment's header has its real size.
pub fn log_options() -> LogOptions {
    LogOptions::new(GROUP, SEGMENT_BYTES_MIN).expect("the minimum is valid")
}
