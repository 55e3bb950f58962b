//! Resets a consumer: chooses where it continues, and stores that in the cluster. It can also change the consumer's topics and state.
//!
//! A consumer is *stopped* if events may be missing after its position. Its operator can want two things: to pass the gap, or to start
//! again. If the archive has years of its topics, the wrong guess repeats them. So the operator must say which.
//!
//! The `plan_…` functions only read. The reset then sends one request for each partition, so a failed one can have moved some partitions.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use tercet_core::base::ids::Offset;
use tercet_core::base::shell::reset_command;
use tercet_core::base::status::TextKind;
use tercet_core::base::text::shown;
use tercet_core::entry::{PARTITIONS, Passing, Span, Stored, TopicFilter, consumer_of};
use tercet_core::protocol::archive::StoredAnswer;
use tercet_core::protocol::client::Opening;

use super::ReadFrom;
use super::start::explain_losses;
use crate::admin::archive::Reader;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::error::warn::log_warnings;
use crate::producer_name::check_consumer_name;
use crate::requests::single::Requester;
use crate::subscriber::StartAt;
use crate::subscriber::filter::Filter;

const SKIPPED_TOPICS_MAX: usize = 10;

/// Where a consumer continues.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ResetTo {
    /// At its position.
    #[default]
    Same,
    /// At its next stored event.
    Next,
    /// Where this read would start.
    Start(ReadFrom),
}

/// The changes of a consumer.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reset<'a> {
    /// Its new position.
    pub to: ResetTo,
    /// Its new filters. Empty: it keeps its own.
    pub topics: &'a [&'a str],
    /// The table with its new state, or an empty name for no state. `None`: it keeps its own.
    pub state: Option<&'a str>,
    /// It goes back although it is stopped at missing events, or although its state has rows.
    pub is_forced: bool,
}

/// The first offset from this one on that is stored, as far as the rules say.
fn find_next_stored(stored: &Stored, offset: u64) -> u64 {
    let pass = |offset: Offset, lost: &Span| if lost.contains(offset) { lost.next } else { offset };
    stored.lost.iter().fold(stored.first.max(Offset(offset)), pass).0
}

/// A consumer, or one partition.
struct Move {
    name: String,
    /// Zero: it has no position.
    from: u64,
    /// `None`: it stays.
    to: Option<u64>,
}

impl Cluster {
    /// Lets a consumer continue somewhere else, and returns the offset. A program that uses it gets an error, and must open it again.
    /// The name can also be that of one partition, such as `mailer*7`.
    ///
    /// [`Earliest`](StartAt::Earliest) is the first stored event of its topics. From an offset, it passes what retention has deleted by
    /// now.
    ///
    /// # Errors
    /// * No consumer has this name, or no event is stored at that offset.
    /// * It would go back, and its [state](crate::Table::consumer) has rows.
    /// * The target is `Earliest`, but events may be missing after its position. Give an offset, or use
    ///   [`skip_missing_events`](Self::skip_missing_events).
    /// * There is no leader in time. Then only some partitions of a shared consumer may have moved, so repeat the call.
    pub fn reset_consumer(&self, name: &str, to: StartAt) -> Result<u64, Error> {
        self.change_consumer(name, &Reset { to: ResetTo::Start(ReadFrom::At(to)), ..Reset::default() })
    }

    /// Lets a consumer continue at its next stored event after [`DeletedUnread`](Error::DeletedUnread), and returns the offset. It
    /// repeats nothing.
    ///
    /// # Errors
    /// No consumer has this name, or there is no leader in time.
    pub fn skip_missing_events(&self, name: &str) -> Result<u64, Error> {
        self.change_consumer(name, &Reset { to: ResetTo::Next, ..Reset::default() })
    }

    /// Like [`reset_consumer`](Self::reset_consumer), with all options of `tercet consumer reset`. It logs a warning for each topic whose
    /// events the consumer then skips.
    ///
    /// # Errors
    /// As for `reset_consumer`.
    pub fn change_consumer(&self, name: &str, reset: &Reset<'_>) -> Result<u64, Error> {
        let mut warnings = Vec::new();
        let position = self.change_consumer_with(name, reset, &mut warnings)?;
        log_warnings(&warnings);
        Ok(position)
    }

    /// Like [`change_consumer`](Self::change_consumer), but collects the warnings.
    #[doc(hidden)]
    pub fn change_consumer_with(
        &self,
        name: &str,
        reset: &Reset<'_>,
        warnings: &mut Vec<String>,
    ) -> Result<u64, Error> {
        let consumer = consumer_of(name);
        check_consumer_name(consumer)?;
        let new_filter = (!reset.topics.is_empty()).then(|| Filter::parse(reset.topics)).transpose()?;
        let rebinds = new_filter.is_some() || reset.state.is_some();
        if rebinds && name != consumer {
            return Err(Error::BadName(format!(
                "all partitions have the same topics and state; use the name '{consumer}'"
            )));
        }
        let mut requester = Requester::new(self)?;
        let stored =
            if rebinds { Some(requester.fetch_binding(name)?) } else { requester.find_binding(name)? };
        let old_table = stored.as_ref().map_or("", |stored| &stored.table);
        let table = reset.state.unwrap_or(old_table);
        if !table.is_empty() && table != old_table {
            self.check_new_state(table)?;
        }

        let mut moves = list_positions(&mut requester, name)?;
        if moves[0].name != name && moves.len() < PARTITIONS {
            warnings.push(format!(
                "only {} of the {PARTITIONS} partitions of consumer '{name}' exist yet; reset it again when a worker has started",
                moves.len()
            ));
        }
        // All partitions have one filter, so the first partition stands for all.
        let first = moves[0].name.clone();
        let reader =
            new_filter.as_ref().map_or(Reader::Consumer(&first), |filter| Reader::Filter(filter.text()));
        let passing = self.plan_moves(&mut requester, name, reader, reset, &mut moves, warnings)?;
        if reset.to == ResetTo::Start(ReadFrom::At(StartAt::Earliest))
            && !reset.is_forced
            && let Some(stored) = &stored
        {
            let text = new_filter.as_ref().map_or(&*stored.filter, Filter::text);
            self.check_rows_are_stored(consumer, &Filter::parse(&Vec::from_iter(text.split(' ')))?, table)?;
        }
        if !rebinds && moves.iter().all(|it| it.to.is_none()) {
            self.refuse_service(name)?;
        }
        let goes_back = moves.iter().any(|it| it.to.is_some_and(|to| to < it.from));
        let may_rewind = goes_back && !table.is_empty();
        if may_rewind && !reset.is_forced && self.has_rows(table)? {
            let text = format!(
                "the state '{table}' of consumer '{consumer}' has rows, so events would count twice; add --force to `tercet consumer \
                 reset`, or first drop that table with --force"
            );
            return Err(Error::NeedsChoice { text });
        }

        if let Some(stored) = stored.as_ref().filter(|_| rebinds) {
            let filter = new_filter.as_ref().map_or(&*stored.filter, Filter::text);
            let position = moves.iter().map(|it| it.to.unwrap_or(it.from)).max().unwrap_or(0);
            let skipped = self.describe_skipped(&stored.filter, filter, position)?;
            requester.open_consumer(name, Opening::Rebind { filter, table })?;
            warnings.extend(skipped.into_iter().map(|events| format!("consumer '{name}' {events}")));
        }
        let mut lowest = u64::MAX;
        for Move { name, from, to } in moves {
            if let Some(position) = to.map(Offset) {
                let opening = if may_rewind {
                    Opening::Rewind { position, passing }
                } else {
                    Opening::Reset { position, passing }
                };
                requester.open_consumer(&name, opening)?;
            } else if from == 0 && !rebinds {
                return Err(Error::UnknownConsumer { name, is_deleted: false });
            }
            lowest = lowest.min(to.unwrap_or(from));
        }
        Ok(lowest)
    }

    /// The leader refuses to move a service. But a reset that moves nothing sends no request, and would seem to have worked.
    fn refuse_service(&self, name: &str) -> Result<(), Error> {
        let mut statuses = self.status().into_iter().flatten().filter_map(|(_, status)| status.ok());
        if statuses.any(|status| status.find_text(TextKind::ServiceName) == Some(name)) {
            let text = format!(
                "'{name}' is a service, which a reset doesn't continue; use `tercet service restart` or `tercet service skip`"
            );
            return Err(Error::NeedsChoice { text });
        }
        Ok(())
    }

    /// What a consumer at this position misses with the new filter, a line for each of the first topics.
    fn describe_skipped(
        &self,
        old_filter: &str,
        new_filter: &str,
        position: u64,
    ) -> Result<Vec<String>, Error> {
        let filters = TopicFilter::parse_list(old_filter).zip(TopicFilter::parse_list(new_filter));
        let Some((old, new)) = filters.filter(|(old, new)| old != new) else { return Ok(Vec::new()) };
        let describe = |(name, first_offset): (String, u64)| match (old.selects(&name), new.selects(&name)) {
            (false, true) if first_offset < position => Some(format!(
                "skips the events of '{}' from offset {first_offset} to {}",
                shown(name),
                position - 1
            )),
            (true, false) => Some(format!("gets no further events of '{}'", shown(name))),
            _ => None,
        };
        let mut first_offsets =
            BTreeMap::from_iter(self.topics("*")?.into_iter().map(|it| (it.name, it.first_offset)));
        let passed = Span::new(Offset(1), Offset(position.max(1)));
        for (name, row) in self.list_deleted(new_filter, passed).unwrap_or_default() {
            first_offsets.insert(name.into(), row.first_offset.0);
        }
        let mut lines = Vec::from_iter(first_offsets.into_iter().filter_map(describe));
        if lines.len() > SKIPPED_TOPICS_MAX {
            let count = lines.drain(SKIPPED_TOPICS_MAX - 1..).count();
            lines.push(format!("skips events of {count} more topics"));
        }
        Ok(lines)
    }

    /// Sets the target of each move. Returns the missing events that the consumer passes from there on.
    fn plan_moves(
        &self,
        requester: &mut Requester,
        name: &str,
        reader: Reader<'_>,
        reset: &Reset<'_>,
        moves: &mut [Move],
        warnings: &mut Vec<String>,
    ) -> Result<Passing, Error> {
        let start = match reset.to {
            ResetTo::Same => return Ok(Passing::NONE),
            ResetTo::Next => {
                let stored = fetch_all_stored(requester, reader)?;
                for stopped in moves.iter_mut().filter(|it| is_stopped(it, &stored)) {
                    stopped.to = Some(find_next_stored(&stored, stopped.from));
                }
                return Ok(stored.passing);
            }
            ResetTo::Start(ReadFrom::Time(time)) if time == UNIX_EPOCH => StartAt::Earliest,
            ResetTo::Start(ReadFrom::Time(time)) => {
                StartAt::Offset(self.find_offset_since(reader, time, warnings)?)
            }
            ResetTo::Start(ReadFrom::At(start) | ReadFrom::Passing(start, _)) => start,
        };
        let (offset, passing) = match start {
            StartAt::Earliest => {
                let stored = fetch_all_stored(requester, reader)?;
                // At the first stored event, both ways are the same. So a rewind can be repeated.
                let needs_choice =
                    |it: &&Move| !reset.is_forced && it.from != stored.first.0 && is_stopped(it, &stored);
                if let Some(stopped) = moves.iter().find(needs_choice)
                    && !passes_all(requester, name, &stored)?
                {
                    return Err(explain_choice(name, stopped.from, stored.first));
                }
                warnings.extend(explain_losses(&stored.lost));
                (stored.first.0, stored.passing)
            }
            // A subscriber's node may not know the latest events.
            StartAt::Latest => (self.last_offset()?.unwrap_or(0) + 1, Passing::NONE),
            StartAt::Offset(offset) => self.plan_reset_to_offset(requester, reader, offset)?,
            // The subscription checks the cluster's id, and that the position isn't beyond the end.
            StartAt::Position(position) => match self.subscribe(start, "") {
                Err(Error::Trimmed { .. }) => {
                    self.plan_reset_to_offset(requester, reader, position.offset)?
                }
                opened => opened.map(|_| (position.offset.max(1), Passing::NONE))?,
            },
        };
        moves.iter_mut().for_each(|it| it.to = Some(offset));
        Ok(passing)
    }

    /// The operator has chosen the offset, so the consumer passes what retention has deleted. It still stops at a loss.
    fn plan_reset_to_offset(
        &self,
        requester: &mut Requester,
        reader: Reader<'_>,
        offset: u64,
    ) -> Result<(u64, Passing), Error> {
        let answer = requester.fetch_stored(reader, Offset(offset), 0)?;
        let StoredAnswer { stored, has_deleted: true, can_pass: true, .. } = answer else {
            return Ok((self.check_offset(offset, reader)?, Passing::NONE));
        };
        if stored.first.0 > offset.max(1) {
            return Err(Error::Trimmed { asked: offset.max(1), first_offset: stored.first.0 });
        }
        let before = stored.lost.iter().map(|lost| lost.first).fold(stored.passing.before, Offset::min);
        Ok((stored.first.0, Passing { before, ..stored.passing }))
    }
}

/// The consumer, or its partitions. The list is never empty.
fn list_positions(requester: &mut Requester, name: &str) -> Result<Vec<Move>, Error> {
    let stay = |name, position: Option<u64>| Move { name, from: position.unwrap_or(0), to: None };
    let partitions = requester.partitions_of(name)?;
    if partitions.is_empty() {
        return Ok(vec![stay(name.to_owned(), requester.position_of(name)?)]);
    }
    Ok(partitions.into_iter().map(|partition| stay(partition.name, partition.position)).collect())
}

fn fetch_all_stored(requester: &mut Requester, reader: Reader<'_>) -> Result<Stored, Error> {
    // Offset zero and time zero ask for all stored events.
    Ok(requester.fetch_stored(reader, Offset::ZERO, 0)?.stored)
}

fn is_stopped(partition: &Move, stored: &Stored) -> bool {
    (1..stored.passing.before.max(stored.first).0).contains(&partition.from)
}

/// Whether the consumer passes all missing events anyway, because it has started after they were deleted.
fn passes_all(requester: &mut Requester, name: &str, stored: &Stored) -> Result<bool, Error> {
    let own = requester.fetch_passing(name, u64::MAX)?;
    Ok(!own.is_none() && own.before >= stored.passing.before && own.rules_index >= stored.passing.rules_index)
}

fn explain_choice(name: &str, position: u64, first: Offset) -> Error {
    let text = format!(
        "events may be missing after offset {position}, where consumer '{name}' is; to pass them and repeat nothing, use `{}`. To repeat \
         all stored events from offset {first} on, add --force",
        reset_command(name, "next")
    );
    Error::NeedsChoice { text }
}
