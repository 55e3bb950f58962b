//! Resets a consumer: chooses where it continues, and stores that position in the cluster.
//!
//! The error of a consumer that retention has stopped advises a reset to the earliest event. If the archive has years of its topics,
//! that must not repeat them. So such a consumer stays where it is, and from then on passes what is missing.
//!
//! A consumer is *stopped* if its position is before the end of the missing events. The `plan_…` functions only read. `move_consumer`
//! writes, with one request for each partition, so a failed reset can have moved some partitions.

use super::ReadFrom;
use super::start::{Start, explain_losses, explain_unfiltered};
use crate::base::ids::Offset;
use crate::base::limits::STORED_FILTER_BYTES_MAX;
use crate::client::admin::Admin;
use crate::client::admin::archive::Reader;
use crate::client::cluster::Cluster;
use crate::client::consumer::check_name;
use crate::client::error::Error;
use crate::client::error::warn::log_warnings;
use crate::client::subscriber::StartAt;
use crate::entry::{PARTITIONS, Passing, Span, Stored, consumer_of};
use crate::protocol::archive::StoredAnswer;
use crate::protocol::client::Opening;

/// The first offset from this one on that is stored, as far as the rules say.
fn find_next_stored(stored: &Stored, offset: u64) -> u64 {
    let pass = |offset: Offset, lost: &Span| if lost.contains(offset) { lost.next } else { offset };
    stored.lost.iter().fold(stored.first.max(Offset(offset)), pass).0
}

/// The position of a consumer, or of one partition.
struct NamedPosition {
    name: String,
    offset: u64,
}

/// The new start of a consumer, for each name under which it has a position.
struct Reset {
    start: Start,
    /// If not all names continue at the offset of `start`: the ones that move, each with its offset.
    moves: Option<Vec<NamedPosition>>,
}

impl From<Start> for Reset {
    fn from(start: Start) -> Self {
        Self { start, moves: None }
    }
}

impl Cluster {
    /// Lets a consumer continue somewhere else, and returns the offset. A program that uses it gets an error, and must open it again.
    /// The name can also be that of one partition, such as `mailer*7`.
    ///
    /// [`Earliest`](StartAt::Earliest) is the first stored event of its topics. But if events may be missing after its position, it
    /// repeats nothing, and continues with its next stored event. From an offset, it passes what retention has deleted by now.
    ///
    /// The consumer's [state](crate::Table::consumer) stays as it is, so a reset of such a consumer logs a warning.
    ///
    /// # Errors
    /// No consumer has this name, no event is stored at that offset, or there is no leader in time. Then only some partitions of a
    /// shared consumer may have moved, so repeat the call.
    pub fn reset_consumer(&self, name: &str, to: StartAt) -> Result<u64, Error> {
        self.reset_consumer_to(name, ReadFrom::At(to))
    }

    /// Like [`reset_consumer`](Self::reset_consumer), but the target can also be a time.
    ///
    /// # Errors
    /// As for `reset_consumer`.
    #[doc(hidden)]
    pub fn reset_consumer_to(&self, name: &str, to: ReadFrom) -> Result<u64, Error> {
        let mut warnings = Vec::new();
        let position = self.reset_consumer_with(name, to, &mut warnings)?;
        log_warnings(&warnings);
        Ok(position)
    }

    /// Like [`reset_consumer_to`](Self::reset_consumer_to), but collects the warnings.
    pub(crate) fn reset_consumer_with(
        &self,
        name: &str,
        to: ReadFrom,
        warnings: &mut Vec<String>,
    ) -> Result<u64, Error> {
        check_name(consumer_of(name))?;
        let mut admin = Admin::new(self)?;
        let names = admin.stored_names(name)?;
        let Reset { mut start, moves } = self.plan_reset(&mut admin, &names, to)?;
        if names[0] != name && names.len() < PARTITIONS {
            start.warnings.push(format!(
                "only {} of the {PARTITIONS} partitions of consumer '{name}' exist yet; reset it again when a worker has started",
                names.len()
            ));
        }
        let moves = moves.unwrap_or_else(|| {
            names.into_iter().map(|name| NamedPosition { name, offset: start.offset }).collect()
        });
        let mut lowest = u64::MAX;
        for NamedPosition { name, offset } in moves {
            let position = move_consumer(&mut admin, &name, Offset(offset), start.passing)?;
            lowest = lowest.min(position);
        }
        if !start.passing.is_none() {
            start.warnings.push(format!(
                "consumer '{name}' passes the events before offset {} that are not stored",
                start.passing.before
            ));
        }
        let effect = "it lacks any skipped events, and counts any repeated ones twice";
        warnings.extend(start.warnings);
        warnings.extend(admin.find_state(name).explain_unchanged(effect));
        Ok(lowest)
    }

    fn plan_reset(&self, admin: &mut Admin, names: &[String], to: ReadFrom) -> Result<Reset, Error> {
        // `names` is never empty. All partitions must use one filter, so the first partition stands for all.
        let reader = Reader::Consumer(&names[0]);
        let to = match to {
            ReadFrom::Time(time) => return self.find_start_at_time(reader, time, false).map(Reset::from),
            ReadFrom::At(to) | ReadFrom::Passing(to, _) => to,
        };
        Ok(match to {
            StartAt::Earliest => return self.plan_reset_to_earliest(admin, names),
            // A subscriber's node may not know the latest events.
            StartAt::Latest => Start::complete(self.last_offset()?.unwrap_or(0) + 1),
            StartAt::Offset(offset) => self.plan_reset_to_offset(admin, reader, offset)?,
            // The subscription checks the cluster's id, and that the position isn't beyond the end.
            StartAt::Position(position) => match self.subscribe(to, "") {
                Err(Error::Trimmed { .. }) => self.plan_reset_to_offset(admin, reader, position.offset)?,
                opened => Start::complete(opened?.position().offset),
            },
        }
        .into())
    }

    fn plan_reset_to_earliest(&self, admin: &mut Admin, names: &[String]) -> Result<Reset, Error> {
        let reader = Reader::Consumer(&names[0]);
        // Offset zero and time zero ask for all stored events.
        let StoredAnswer { stored, can_pass, .. } = admin.fetch_stored(reader, Offset::ZERO, 0)?;
        if !can_pass {
            return self.plan_reset_without_passing(admin, names, &stored);
        }
        let is_archived = stored.first.0 < self.first_offset()?;
        let stopped = find_stopped(admin, names, stored.passing.before.max(stored.first))?;
        let lowest = stopped.iter().map(|position| position.offset).min().unwrap_or(0);
        let lost = Vec::from_iter(stored.lost.iter().copied().filter(|lost| lost.next.0 > lowest));
        let mut warnings = Vec::from_iter(explain_losses(&lost));
        let is_partly_stopped = (1..names.len()).contains(&stopped.len());
        if lowest > stored.first.0 || is_partly_stopped {
            warnings.push(explain_continuation(stored.first.0));
        }
        if stopped.is_empty() {
            warnings.extend(explain_repetition(stored.first.0, is_archived, names));
        }
        let start = Start { passing: stored.passing, warnings, ..Start::complete(stored.first.0) };
        // If some names are stopped, only those move, each to its next stored event. Otherwise all restart from the first stored event.
        let moves = stopped
            .into_iter()
            .map(|old| NamedPosition { offset: find_next_stored(&stored, old.offset), ..old });
        Ok(Reset { start, moves: Some(Vec::from_iter(moves)).filter(|moves| !moves.is_empty()) })
    }

    /// For a consumer whose filter the leader doesn't know, or that has none. It starts after all missing events.
    fn plan_reset_without_passing(
        &self,
        admin: &mut Admin,
        names: &[String],
        stored: &Stored,
    ) -> Result<Reset, Error> {
        let mut start = Start::complete(self.first_offset_for(Reader::Consumer(&names[0]))?);
        start.warnings.extend(explain_unfiltered(start.offset, stored));
        if stored.first.0 < start.offset {
            start.warnings.push(format!(
                "a reset also treats a consumer like that if its topics have more than {STORED_FILTER_BYTES_MAX} bytes; delete such a \
                 consumer, and create it again with its offset"
            ));
        }
        let stopped = find_stopped(admin, names, Offset(start.offset))?;
        let is_partly_stopped = (1..names.len()).contains(&stopped.len());
        if is_partly_stopped {
            start.warnings.push(explain_continuation(start.offset));
            let moves =
                stopped.into_iter().map(|old| NamedPosition { offset: start.offset, ..old }).collect();
            return Ok(Reset { start, moves: Some(moves) });
        }
        let is_archived = start.offset < self.first_offset()?;
        if is_archived || stopped.is_empty() {
            start.warnings.extend(explain_repetition(start.offset, is_archived, names));
        }
        Ok(start.into())
    }

    /// The operator has chosen the offset, so the consumer passes what retention has deleted. It still stops at a loss.
    fn plan_reset_to_offset(
        &self,
        admin: &mut Admin,
        reader: Reader<'_>,
        offset: u64,
    ) -> Result<Start, Error> {
        let answer = admin.fetch_stored(reader, Offset(offset), 0)?;
        let StoredAnswer { stored, has_deleted: true, can_pass: true, .. } = answer else {
            return self.check_offset(offset, reader).map(Start::complete);
        };
        if stored.first.0 > offset.max(1) {
            return Err(Error::Trimmed { asked: offset.max(1), first_offset: stored.first.0 });
        }
        let before = stored.lost.iter().map(|lost| lost.first).fold(stored.passing.before, Offset::min);
        Ok(Start { passing: Passing { before, ..stored.passing }, ..Start::complete(stored.first.0) })
    }
}

/// A reset can repeat more than its user expects: years of the archive, or all partitions after the same command has moved only the
/// stopped ones.
fn explain_repetition(start: u64, is_archived: bool, names: &[String]) -> Option<String> {
    let may_be_repeated_command = names.len() > 1 && start > 1;
    let place = if is_archived { " in the archive" } else { "" };
    (is_archived || may_be_repeated_command).then(|| {
        format!("the consumer starts again at offset {start}{place}, so it repeats each stored event that it has handled")
    })
}

fn explain_continuation(first: u64) -> String {
    format!(
        "events may be missing at the consumer's position, so it continues with its next stored event. To repeat all stored events \
         instead, reset it to offset {first}"
    )
}

/// The names whose positions are before the end of the missing events, or that an earlier reset has moved to that end.
fn find_stopped(admin: &mut Admin, names: &[String], end: Offset) -> Result<Vec<NamedPosition>, Error> {
    let mut stopped = Vec::new();
    for name in names.iter().filter(|_| end > Offset(1)) {
        let Some(position) = admin.position_of(name)? else { continue };
        if position < end.0 || (position == end.0 && admin.fetch_passing(name, 0)?.before == end) {
            stopped.push(NamedPosition { name: name.clone(), offset: position });
        }
    }
    Ok(stopped)
}

/// Resets one name, and returns its position.
fn move_consumer(admin: &mut Admin, name: &str, offset: Offset, passing: Passing) -> Result<u64, Error> {
    let opened = admin.open_consumer(name, Opening::Reset { position: offset, passing })?;
    Ok(opened.position.0)
}
