//! Estimates the log time of archived events, to find those that are older than their rule allows.
//!
//! Events age in log time, which stands still while no node runs. A file has the log time only of its first event and of its end. That
//! is too coarse if it was merged under a rule with a high age, and that age is lowered later. But each event has the Unix time at which a
//! leader wrote it, and both times run at the same speed while nodes run. So there are two estimates:
//!
//! * Count on from the first event of the file. That is too late if all nodes were down in between, and too early in files of release
//!   0.4, whose first time can precede their first event.
//! * Count back from now. That is too early if all nodes were down since.
//!
//! An event is deleted only if both estimates say so. A leader's clock that is behind would make both too early. So the writer of a
//! file compares the two times of each event, and the first estimate includes the largest lag. A file from before cluster version 9
//! has no such bound, so it stays whole until its last event is too old.
//!
//! This module only returns offsets and times, and changes no file. Its reads fill the archive's cache, and record damage in the catalog.

use std::collections::BTreeMap;

use tercet_core::base::clock::NS_PER_S;
use tercet_core::base::ids::Offset;
use tercet_core::entry::{NEVER, Span};

use super::catalog::{File, MERGED_AGE_PARTS};
use super::file::{FileHeader, visit_block};
use super::{Archive, ArchiveError};
use crate::log::Disk;

/// Within a file, the two times can differ by this much without any downtime.
const DRIFT_NS_MAX: u64 = NS_PER_S;

/// One moment on both clocks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moment {
    pub log_ns: u64,
    pub unix_ns: u64,
}

impl Moment {
    /// The log time at another Unix time, if no downtime lies between them.
    pub const fn to_log_ns(self, unix_ns: u64) -> u64 {
        self.log_ns.saturating_add(unix_ns).saturating_sub(self.unix_ns)
    }

    const fn to_unix_ns(self, log_ns: u64) -> u64 {
        self.unix_ns.saturating_add(log_ns).saturating_sub(self.log_ns)
    }
}

/// Estimates the log times in one file or piece, by counting on from its first event.
#[derive(Clone, Copy)]
pub(super) struct Timeline {
    pub first: Moment,
    /// The leaders' clocks have fallen behind the log time by at most this much since `first`. `u64::MAX`: the lag is unknown.
    pub clock_lag_ns: u64,
    /// No event has a later log time.
    pub last_ns: u64,
}

impl Timeline {
    /// For an event whose log time is known.
    pub const fn exact(moment: Moment) -> Self {
        Self { first: moment, clock_lag_ns: 0, last_ns: moment.log_ns }
    }

    fn clamp(&self, log_ns: u64) -> u64 {
        log_ns.max(self.first.log_ns).min(self.last_ns)
    }

    /// The latest log time that an event with this Unix time can have.
    pub fn latest_log_time_ns(&self, unix_ns: u64) -> u64 {
        self.clamp(self.first.to_log_ns(unix_ns.saturating_add(self.clock_lag_ns)))
    }
}

/// The times of the events in a new file.
#[derive(Clone, Copy, Default)]
pub(super) struct DraftTimes {
    pub first: Option<Moment>,
    pub clock_lag_ns: u64,
}

impl DraftTimes {
    /// Raises the lag so that counting on from the first event never dates this event too early. `source` has the times of its origin.
    pub fn add_event(&mut self, unix_ns: u64, source: &Timeline) {
        let log_ns = source.clamp(source.first.to_log_ns(unix_ns));
        let first = self.first.get_or_insert(Moment { log_ns, unix_ns });
        let expected_unix_ns = first.to_unix_ns(source.latest_log_time_ns(unix_ns));
        self.clock_lag_ns = self.clock_lag_ns.max(expected_unix_ns.saturating_sub(unix_ns));
    }
}

fn clamp_to_file(log_ns: u64, header: &FileHeader) -> u64 {
    // The copy of a file with an unknown lag has only its last time.
    let first_ns = if header.first_time_ns < header.last_time_ns { header.first_time_ns } else { 0 };
    log_ns.clamp(first_ns, header.last_time_ns)
}

impl<D: Disk> Archive<D> {
    /// Sets the present time on both clocks.
    pub const fn set_time(&mut self, log_ns: u64, unix_ns: u64) {
        self.now = Some(Moment { log_ns, unix_ns });
    }

    /// The first time of a file, and the Unix time of its first event. `None`: that event can't be read.
    fn read_first_moment(&mut self, at: usize) -> Option<Moment> {
        let header = Some(self.catalog.files[at].header).filter(FileHeader::has_events)?;
        let opened = self.open(at);
        let directory = self.defer_damage(opened)?;
        // `open` has moved this file to the front of the cache `opened`.
        if self.opened[0].first_unix_ns.is_none() {
            let block = directory.blocks.first()?;
            let mut first_unix_ns = None;
            let read = visit_block(
                &self.disk,
                &self.path_of(at),
                block,
                directory.span_of(0, &header),
                |archived| {
                    first_unix_ns.get_or_insert(archived.written_unix_ns);
                },
            );
            // Damage in the first block must not fail the reads of the others. The scrub reports it.
            self.opened[0].first_unix_ns = read.ok().and(first_unix_ns);
        }
        Some(Moment { log_ns: header.first_time_ns, unix_ns: self.opened[0].first_unix_ns? })
    }

    /// Turns an error into `None`. Damage is stored, so that the archive's next step reports it.
    fn defer_damage<T>(&mut self, result: Result<T, ArchiveError>) -> Option<T> {
        if let Err(ArchiveError::Damaged(what)) = &result {
            self.unreported_damage = Some(what.clone());
        }
        result.ok()
    }

    pub(super) fn read_timeline(&mut self, at: usize) -> Timeline {
        let File { header, clock_lag_ns, .. } = self.catalog.files[at];
        match self.read_first_moment(at) {
            Some(first) => Timeline {
                first,
                clock_lag_ns: clock_lag_ns.unwrap_or(u64::MAX),
                last_ns: header.last_time_ns,
            },
            // Each event may be as young as the last one.
            None => Timeline::exact(Moment { log_ns: header.last_time_ns, unix_ns: header.written_unix_ns }),
        }
    }

    /// The log time of the event at this offset, which a leader wrote at this Unix time. The estimate errs towards an earlier time.
    pub fn estimate_log_time_ns(&mut self, offset: Offset, written_unix_ns: u64) -> Option<u64> {
        let at = self.find_part(Span::new(offset, NEVER)).ok()?.file;
        let header = self.catalog.files[at].header;
        let has_no_downtime = |first: &Moment| {
            first.to_log_ns(header.written_unix_ns) <= header.last_time_ns.saturating_add(DRIFT_NS_MAX)
        };
        let moments = self.read_first_moment(at).filter(has_no_downtime).into_iter().chain(self.now);
        let log_ns = moments.map(|moment| moment.to_log_ns(written_unix_ns)).max();
        Some(clamp_to_file(log_ns.unwrap_or(0), &header))
    }

    /// For each rule: the offset before which its events are too old at this log time.
    pub fn find_aged(&mut self, log_time_ns: u64) -> Vec<Offset> {
        let rules = std::sync::Arc::clone(self.rules());
        let mut by_age = BTreeMap::new();
        let mut find = |pattern: &str| {
            let age_ns = rules.effective_age_ns(pattern)?;
            let oldest_ns = log_time_ns.checked_sub(age_ns)?;
            Some(*by_age.entry(age_ns).or_insert_with(|| self.find_older(oldest_ns, age_ns)))
        };
        rules.rules.iter().map(|rule| find(&rule.pattern).unwrap_or_default()).collect()
    }

    /// The offset after the events from before this log time, even if their file stays until its last event is too old.
    pub fn find_all_older(&mut self, log_time_ns: u64) -> Offset {
        // With the age 0, the search also looks into a file that covers only a short time.
        self.find_older(log_time_ns, 0)
    }

    fn find_older(&mut self, oldest_ns: u64, age_ns: u64) -> Offset {
        let after_files = self.catalog.find_older(oldest_ns);
        let Some(part) = self.catalog.parts_from(after_files).first().copied() else { return after_files };
        let header = self.catalog.files[part.file].header;
        // Deleting a part of a file costs a rewrite, so a file that covers a short time stays until its last event is too old.
        let is_long = header.last_time_ns.saturating_sub(header.first_time_ns) > age_ns / MERGED_AGE_PARTS;
        if !(is_long && header.has_events() && header.first_time_ns < oldest_ns) {
            return after_files;
        }
        let in_file = self.find_older_events(part.file, oldest_ns).unwrap_or_default();
        after_files.max(in_file.min(part.span.next))
    }

    /// The offset after the events of a file that are from before this log time.
    fn find_older_events(&mut self, at: usize, oldest_ns: u64) -> Option<Offset> {
        let clock_lag_ns = self.catalog.files[at].clock_lag_ns?;
        let first = self.read_first_moment(at)?;
        let counted_on_ns = first.to_unix_ns(oldest_ns).saturating_sub(clock_lag_ns);
        let oldest_unix_ns = counted_on_ns.min(self.now?.to_unix_ns(oldest_ns));
        let opened = self.open(at);
        let directory = self.defer_damage(opened)?;
        let older =
            directory.blocks.iter().take_while(|block| block.written_unix_ns < oldest_unix_ns).count();
        let mut next = directory.blocks[..older].last().map(|block| block.next_offset);
        if older < directory.blocks.len() && self.catalog.files[at].holes.is_empty() {
            let mut is_older = true;
            let read = self.filter_block(at, &directory, older, |archived, _| {
                is_older &= archived.written_unix_ns < oldest_unix_ns;
                if is_older {
                    next = Some(archived.offset.next());
                }
            });
            self.defer_damage(read)?;
        }
        next
    }
}
