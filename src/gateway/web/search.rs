//! `GET /v1/events` with `first`, `last` or `before`: the oldest or the newest matching events from an offset on.
//!
//! A subscriber reads only forwards, and reading the whole log would take too long. So a backward search reads a short range before the end,
//! then a range of twice that length before it, and so on. If the matches don't fit into memory, the answer reads them again.
//!
//! The page needs quick answers, so it asks for a *partial* search. That stops when its memory is full or its time is over. The headers say
//! where the next request can continue. A search changes nothing in the cluster.

use std::collections::VecDeque;
use std::io::Write;
use std::ops::Range;
use std::time::{Duration, Instant};

use tercet_client::{Cluster, Error, Position, ReadFrom, StartAt, StoredEvent, Until};
use tercet_core::entry::Passing;
use tercet_core::http::Exchange;
use tercet_ops::forms::place::check_place;

use super::LINES;
use super::error::WebError;
use super::selection::{Selection, add_warnings};

const EARLIEST: ReadFrom = ReadFrom::At(StartAt::Earliest);
const COUNT_DEFAULT: usize = 100;
const COUNT_MAX: usize = 1_000;
/// A partial search is full at this size, which its last match can exceed. Another one keeps up to twice as much in memory.
const BYTES_MAX: usize = 8 << 20;
/// How many events the first step searches.
const FIRST_STEP: u64 = 256;
/// The steps after the first must end within this time from the start of a partial search.
const SEARCH_TIME: Duration = Duration::from_secs(1);
/// The first step gets more time than the others, so that a repeated request makes progress.
const FIRST_STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest poll: the subscriber can reach the end of its range without another event.
const WAIT: Duration = Duration::from_millis(20);

/// How many matches a request wants.
#[derive(Clone, Copy)]
pub struct Wanted {
    pub count: Option<usize>,
    /// Fewer matches are enough if the search would take long, or need much memory.
    pub is_partial: bool,
}

impl Wanted {
    fn check_count(self, name: &str) -> Result<usize, WebError> {
        let count = self.count.unwrap_or(COUNT_DEFAULT);
        let error = || WebError::bad_input(format!("bad {name} '{count}': use 1 to {COUNT_MAX}"));
        (1..=COUNT_MAX).contains(&count).then_some(count).ok_or_else(error)
    }

    /// The search ends when its matches have this size.
    const fn bytes_max(self) -> usize {
        if self.is_partial { BYTES_MAX } else { usize::MAX }
    }

    fn is_over(self, deadline: Instant, exchange: &Exchange, next_check: &mut Instant) -> bool {
        let now = Instant::now();
        let is_check_due = now >= *next_check;
        if is_check_due {
            *next_check = now + SEARCH_TIME;
        }
        (self.is_partial && now >= deadline) || (is_check_due && exchange.is_abandoned())
    }
}

/// A matching event, as a line of the answer.
struct Line {
    offset: u64,
    /// `None`: the line didn't fit into memory.
    bytes: Option<Vec<u8>>,
}

impl Line {
    fn len(&self) -> usize {
        self.bytes.as_ref().map_or(0, Vec::len)
    }
}

/// The space that is left in an answer.
struct Space {
    lines: usize,
    bytes: usize,
}

/// The result of one step.
struct Searched {
    found: Found,
    /// `found` has all matches of the range from this offset on.
    from: u64,
}

/// Matches in the order of the log.
#[derive(Default)]
struct Found {
    lines: VecDeque<Line>,
    /// The total length of `lines`.
    bytes: usize,
}

impl Found {
    fn add_if_matching(&mut self, selection: &Selection, event: &StoredEvent<'_>) {
        if selection.matches(event) {
            let mut line = Vec::new();
            // Writing to memory cannot fail.
            let _ = selection.print(&mut line, event);
            self.bytes += line.len();
            self.lines.push_back(Line { offset: event.offset, bytes: Some(line) });
        }
    }

    /// Keeps only the offsets if the lines need too much memory.
    fn limit_memory(&mut self) {
        if self.bytes > 2 * BYTES_MAX {
            self.lines.iter_mut().for_each(|line| line.bytes = None);
            self.bytes = 0;
        }
    }
}

/// The oldest offset that a search reads, and the missing events that it may skip without an error.
struct Oldest {
    offset: u64,
    passing: Passing,
    /// False until [`Oldest::find`] has asked the cluster. Until then, the event at `offset` may be deleted.
    is_known: bool,
    /// Events that the request wants may be deleted before this offset.
    deleted_before: Option<u64>,
}

impl Oldest {
    /// Finds the first stored event from `from` on, and adds the warnings of that read.
    fn find(
        exchange: &mut Exchange,
        cluster: &Cluster,
        selection: &Selection,
        from: ReadFrom,
    ) -> Result<Self, WebError> {
        let reading = selection.open(cluster, from, Until::default())?;
        let passing = reading.subscriber.passing();
        let deleted_before = (!passing.is_none()).then_some(passing.before.0);
        let last_loss = reading.subscriber.stored().and_then(|stored| stored.lost.last());
        let deleted_before = deleted_before.max(last_loss.map(|lost| lost.next.0));
        add_warnings(exchange, &reading);
        Ok(Self { offset: reading.subscriber.position().offset, passing, is_known: true, deleted_before })
    }

    /// Moves on to the stored events if the search has reached deleted ones. Returns any other error.
    fn pass_deleted(
        &mut self,
        exchange: &mut Exchange,
        cluster: &Cluster,
        selection: &Selection,
        error: Error,
    ) -> Result<(), WebError> {
        match error {
            // The oldest stored event is looked up only now, because most searches end sooner.
            Error::Trimmed { first_offset, .. } if !self.is_known => {
                let stored = Self::find(exchange, cluster, selection, EARLIEST)?;
                let deleted_before = stored.deleted_before.max(Some(first_offset));
                *self = Self { offset: self.offset.max(stored.offset), deleted_before, ..stored };
            }
            // Retention has deleted more meanwhile.
            Error::Trimmed { first_offset, .. } if first_offset > self.offset => {
                self.offset = first_offset;
                self.deleted_before = self.deleted_before.max(Some(first_offset));
            }
            error => return Err(error.into()),
        }
        Ok(())
    }
}

/// Turns a place into an offset from 1 to `log_end`, the offset after the last event.
fn resolve_offset(
    cluster: &Cluster,
    selection: &Selection,
    place: ReadFrom,
    log_end: u64,
) -> Result<u64, WebError> {
    let offset = match check_place(place, cluster)? {
        ReadFrom::Time(time) => selection.find_time(cluster, time)?,
        ReadFrom::At(start) | ReadFrom::Passing(start, _) => match start {
            StartAt::Earliest => 1,
            StartAt::Latest => log_end,
            StartAt::Offset(offset) | StartAt::Position(Position { offset, .. }) => offset,
        },
    };
    Ok(offset.clamp(1, log_end))
}

/// The places at which a search can begin and end.
struct Bounds {
    oldest: Oldest,
    /// The offset after the last event.
    log_end: u64,
}

impl Bounds {
    fn find(
        exchange: &mut Exchange,
        cluster: &Cluster,
        selection: &Selection,
        from: Option<ReadFrom>,
    ) -> Result<Self, WebError> {
        let log_end = cluster.last_offset()?.unwrap_or(0) + 1;
        let oldest = match from.unwrap_or(EARLIEST) {
            from @ ReadFrom::Time(_) => Oldest::find(exchange, cluster, selection, from)?,
            from => Oldest {
                offset: resolve_offset(cluster, selection, from, log_end)?,
                passing: Passing::NONE,
                is_known: false,
                deleted_before: None,
            },
        };
        Ok(Self { oldest, log_end })
    }

    /// Answers with all stored matches of the searched range.
    fn answer(
        &self,
        exchange: &mut Exchange,
        cluster: &Cluster,
        selection: &Selection,
        searched: Range<u64>,
        found: Found,
    ) -> Result<(), WebError> {
        if let Some(offset) = self.oldest.deleted_before {
            exchange.add_header("Tercet-Deleted-Before", &offset.to_string());
        }
        exchange.add_header("Tercet-Searched-From", &searched.start.to_string());
        exchange.add_header("Tercet-Next-Offset", &searched.end.to_string());
        exchange.add_header("Tercet-Offset", &(self.log_end - 1).to_string());
        let offsets = Vec::from_iter(found.lines.iter().map(|line| line.offset));
        if let Some(lines) = Option::<Vec<_>>::from_iter(found.lines.into_iter().map(|line| line.bytes)) {
            return Ok(exchange.answer("200 OK", LINES, &lines.concat())?);
        }

        let from = ReadFrom::Passing(StartAt::Offset(offsets[0]), self.oldest.passing);
        let mut subscriber = selection.subscribe(cluster, from)?;
        subscriber.end_before(offsets[offsets.len() - 1] + 1);
        let mut stream = exchange.start_stream(LINES)?;
        while !subscriber.has_ended() {
            if let Some(event) =
                subscriber.next(WAIT)?.filter(|event| offsets.binary_search(&event.offset).is_ok())
            {
                selection.print(&mut stream, &event)?;
                stream.flush()?;
            }
        }
        Ok(stream.finish()?)
    }
}

/// Answers with the `count` oldest stored matches from a place on.
pub fn search_forwards(
    exchange: &mut Exchange,
    cluster: &Cluster,
    selection: &Selection,
    wanted: Wanted,
    from: Option<ReadFrom>,
) -> Result<(), WebError> {
    let count = wanted.check_count("first")?;
    let mut bounds = Bounds::find(exchange, cluster, selection, from)?;
    let first = bounds.oldest.offset;
    let mut next = first;
    let mut found = Found::default();
    let deadline = Instant::now() + SEARCH_TIME;
    let mut next_check = deadline;
    while next < bounds.log_end {
        let mut read = || {
            let from = ReadFrom::Passing(StartAt::Offset(next), bounds.oldest.passing);
            let mut subscriber = selection.subscribe(cluster, from)?;
            subscriber.end_before(bounds.log_end);
            while !subscriber.has_ended()
                && found.lines.len() < count
                && found.bytes < wanted.bytes_max()
                && !wanted.is_over(deadline, exchange, &mut next_check)
            {
                subscriber.next(WAIT)?.inspect(|event| found.add_if_matching(selection, event));
                found.limit_memory();
                next = subscriber.position().offset.min(bounds.log_end);
            }
            // A subscriber ends at once if it knows that its topics have no later event.
            if subscriber.has_ended() {
                next = bounds.log_end;
            }
            Ok(())
        };
        match read() {
            Ok(()) => break,
            Err(Error::EventsLost { skipped: Some(skipped), .. }) if skipped.end > next => next = skipped.end,
            Err(error) => {
                bounds.oldest.pass_deleted(exchange, cluster, selection, error)?;
                next = next.max(bounds.oldest.offset);
            }
        }
    }
    bounds.answer(exchange, cluster, selection, first..next, found)
}

/// Answers with the `count` newest stored matches in a range. It searches in steps that double.
pub fn search_backwards(
    exchange: &mut Exchange,
    cluster: &Cluster,
    selection: &Selection,
    wanted: Wanted,
    from: Option<ReadFrom>,
    before: Option<ReadFrom>,
) -> Result<(), WebError> {
    let count = wanted.check_count("last")?;
    let mut bounds = Bounds::find(exchange, cluster, selection, from)?;
    let log_end = bounds.log_end;
    let oldest = &mut bounds.oldest;
    let end = before.map_or(Ok(log_end), |before| resolve_offset(cluster, selection, before, log_end))?;

    // `found` has all matches from this offset up to `end`.
    let mut searched_from = end;
    let mut step = FIRST_STEP;
    let mut found = Found::default();
    let started = Instant::now();
    let mut deadline = started + FIRST_STEP_TIMEOUT;
    let mut next_check = started + SEARCH_TIME;
    while searched_from > oldest.offset && found.lines.len() < count && found.bytes < wanted.bytes_max() {
        let start = searched_from.saturating_sub(step).max(oldest.offset);
        let space = Space { lines: count - found.lines.len(), bytes: wanted.bytes_max() - found.bytes };
        let is_over = || wanted.is_over(deadline, exchange, &mut next_check);
        let Searched { found: older, from } =
            match search_step(cluster, selection, oldest.passing, start..searched_from, space, is_over) {
                // The step has begun among skipped offsets. It is repeated for the events after them, and the next one ends before them.
                Err(Error::EventsLost { skipped: Some(skipped), .. }) if skipped.start >= oldest.offset => {
                    match searched_from.checked_sub(skipped.end) {
                        Some(events @ 1..) => step = events,
                        _ => searched_from = skipped.start,
                    }
                    continue;
                }
                Ok(Some(searched)) => searched,
                // The time is over. The matches of the unfinished step are dropped, because newer matches of its range may be missing.
                Ok(None) => break,
                Err(error) => {
                    oldest.pass_deleted(exchange, cluster, selection, error)?;
                    continue;
                }
            };
        found.bytes += older.bytes;
        older.lines.into_iter().rev().for_each(|line| found.lines.push_front(line));
        found.limit_memory();
        searched_from = from;
        step = step.saturating_mul(2);
        deadline = started + SEARCH_TIME;
        // The step has dropped its oldest matches, so the answer is full.
        if from > start {
            break;
        }
    }

    bounds.answer(exchange, cluster, selection, searched_from..end, found)
}

/// The newest matches in a range that fit into `space`. The newest one is kept even if it is too large. `None`: the time was over first.
fn search_step(
    cluster: &Cluster,
    selection: &Selection,
    passing: Passing,
    range: Range<u64>,
    space: Space,
    mut is_over: impl FnMut() -> bool,
) -> Result<Option<Searched>, Error> {
    let mut found = Found::default();
    let mut from = range.start;
    let mut subscriber = selection.subscribe(cluster, ReadFrom::Passing(StartAt::Offset(from), passing))?;
    subscriber.end_before(range.end);
    while !subscriber.has_ended() {
        if is_over() {
            return Ok(None);
        }
        subscriber.next(WAIT)?.inspect(|event| found.add_if_matching(selection, event));
        // Newer matches replace the oldest ones.
        while found.lines.len() > space.lines || (found.bytes > space.bytes && found.lines.len() > 1) {
            if let Some(oldest) = found.lines.pop_front() {
                found.bytes -= oldest.len();
                from = oldest.offset + 1;
            }
        }
        found.limit_memory();
    }
    Ok(Some(Searched { found, from }))
}
