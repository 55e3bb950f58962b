//! Finds where a read starts if retention has deleted some of its events, and builds the warnings. It changes nothing in the cluster.
//!
//! Starting at the log's first event would skip the events that the archive keeps. So a reader that names its topics starts at its
//! first stored event, and skips (*passes*) the missing events. A reader of all topics starts after the last missing event.
//!
//! *Lost* spans are parts of the archive that no node had, and that an operator has *given up*.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::base::ids::Offset;
use crate::base::units::counted;
use crate::client::admin::Admin;
use crate::client::admin::archive::Reader;
use crate::client::admin::write_times::explain_deleted_time;
use crate::client::cluster::Cluster;
use crate::client::error::Error;
use crate::client::subscriber::Subscriber;
use crate::client::system::unix_ns;
use crate::entry::{Passing, Span, Stored};
use crate::protocol::archive::StoredAnswer;

pub(super) struct Start {
    pub offset: u64,
    pub passing: Passing,
    /// As in [`Reading`](super::Reading).
    pub deleted_before: Option<u64>,
    pub first_lost: Option<u64>,
    pub warnings: Vec<String>,
}

impl Start {
    /// No event is missing from this offset on.
    pub const fn complete(offset: u64) -> Self {
        Self { offset, passing: Passing::NONE, deleted_before: None, first_lost: None, warnings: Vec::new() }
    }
}

pub(super) fn explain_losses(lost: &[Span]) -> Option<String> {
    let (first, others) = lost.split_first()?;
    let others = match others.len() {
        0 => String::new(),
        count => format!(", and {},", counted(count as u64, "later span", "later spans")),
    };
    Some(format!(
        "the offsets {} to {}{others} were given up, so the reader can lack events there; `tercet topic keep` shows all such offsets",
        first.first,
        first.next.prev()
    ))
}

/// A reader of all topics starts after all missing events. `None`: that skips no stored event, and no loss.
pub(super) fn explain_unfiltered(start: u64, stored: &Stored) -> Option<String> {
    if stored.first.0 >= start {
        return explain_losses(&stored.lost);
    }
    Some(format!(
        "a reader of all topics starts at offset {start}, but kept topics can have events from offset {} on; to get those, name the \
         topics, without '*'",
        stored.first
    ))
}

/// What the user should know about a subscriber that has just started at the earliest event.
pub(super) fn explain_earliest_start(subscriber: &Subscriber) -> Option<String> {
    let stored = subscriber.stored()?;
    if subscriber.filter().matches_all() {
        explain_unfiltered(subscriber.position().offset, stored)
    } else {
        explain_losses(&stored.lost)
    }
}

impl Cluster {
    /// Where a reader of this topic starts for a time. A subscriber's position can already be beyond the events of other topics.
    #[cfg(feature = "cli")]
    pub(crate) fn find_start_offset(&self, topic: &str, time: SystemTime) -> Result<u64, Error> {
        Ok(self.find_start_at_time(Reader::Filter(topic), time, false)?.offset)
    }

    /// The first stored event of a reader from this time on.
    pub(super) fn find_start_at_time(
        &self,
        reader: Reader<'_>,
        time: SystemTime,
        is_strict: bool,
    ) -> Result<Start, Error> {
        let mut warnings = Vec::new();
        let complete_from = match self.find_offset_since(reader, time, &mut warnings) {
            Err(Error::TimeTrimmed { first_offset, .. }) if !is_strict => first_offset,
            found => return Ok(Start { warnings, ..Start::complete(found?) }),
        };

        let mut start = Start { deleted_before: Some(complete_from), ..Start::complete(complete_from) };
        // With offset zero, only the time limits the search.
        let StoredAnswer { stored, can_pass, has_deleted, .. } =
            Admin::new(self)?.fetch_stored(reader, Offset::ZERO, unix_ns(time))?;
        if can_pass {
            start.offset = stored.first.0;
            start.passing = stored.passing;
            start.first_lost = stored.lost.first().map(|lost| lost.first.0);
            start.warnings.extend(explain_losses(&stored.lost));
        } else {
            start.warnings.extend(explain_unfiltered(complete_from, &stored));
        }

        // `UNIX_EPOCH` only asks for the oldest stored event, so it needs no warning.
        if time != UNIX_EPOCH && (has_deleted || !can_pass || start.warnings.is_empty()) {
            let exception = if start.offset < complete_from { ", except those that are kept" } else { "" };
            start.warnings.insert(0, explain_deleted_time(time, complete_from) + exception);
        }
        start.warnings.append(&mut warnings);
        Ok(start)
    }
}
