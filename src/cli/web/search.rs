//! `GET /v1/events` with `last` or `before`: the newest matching events before an offset, for the web page.
//!
//! A subscriber reads only forwards, and reading the whole log would take too long. So the search reads a short range before the end, then
//! a range of twice that length before it, and so on. It stops when the answer is full, or its time is over. The header
//! `Tercet-Searched-From` says where the next request can continue. The search changes nothing in the cluster.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::LINES;
use super::error::WebError;
use super::selection::{Selection, add_warning, add_warnings};
use crate::entry::Passing;
use crate::http::Exchange;
use crate::{Cluster, Error, LogEnd, Position, ReadFrom, StartAt, Until};

const COUNT_DEFAULT: usize = 100;
const COUNT_MAX: usize = 1_000;
/// An answer is full at this size. It can exceed the size by one event, because each step keeps its newest match.
const BYTES_MAX: usize = 8 << 20;
/// How many events the first step searches.
const FIRST_STEP: u64 = 256;
/// The steps after the first must end within this time from the start of the search.
const SEARCH_TIME: Duration = Duration::from_secs(1);
/// The first step gets more time than the others, so that a repeated request makes progress.
const FIRST_STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest poll: the subscriber can reach the end of its range without another event.
const WAIT: Duration = Duration::from_millis(20);

/// A matching event, as a line of the answer.
struct Line {
    offset: u64,
    bytes: Vec<u8>,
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
}

/// Turns a place into an offset from 1 to `log_end`, the offset after the last event.
fn resolve_offset(
    cluster: &Cluster,
    selection: &Selection,
    place: ReadFrom,
    log_end: u64,
) -> Result<u64, WebError> {
    let offset = match place.check(cluster)? {
        ReadFrom::Time(time) => selection.find_time(cluster, time)?,
        ReadFrom::At(start) | ReadFrom::Passing(start, _) => match start {
            StartAt::Earliest => 1,
            StartAt::Latest => log_end,
            StartAt::Offset(offset) | StartAt::Position(Position { offset, .. }) => offset,
        },
    };
    Ok(offset.clamp(1, log_end))
}

/// Answers with the `count` newest stored matches in a range. It searches backwards in steps that double, for a limited time. The headers
/// say where the search has ended, and where a search for newer events begins.
pub fn search(
    exchange: &mut Exchange,
    cluster: &Cluster,
    selection: &Selection,
    count: Option<usize>,
    from: Option<ReadFrom>,
    before: Option<ReadFrom>,
) -> Result<(), WebError> {
    let count = count.unwrap_or(COUNT_DEFAULT);
    if !(1..=COUNT_MAX).contains(&count) {
        return Err(WebError::bad_input(format!("bad last '{count}': use 1 to {COUNT_MAX}")));
    }
    let mut warnings = Vec::new();
    let until = Until { log_end: LogEnd::OfNamedNode, ..Until::default() };
    let log_end = cluster.resolve_read_end(&until, &mut warnings)?.committed_last().unwrap_or(0) + 1;
    warnings.iter().for_each(|warning| add_warning(exchange, warning));

    let earliest = ReadFrom::At(StartAt::Earliest);
    let mut oldest = match from.unwrap_or(earliest) {
        from @ ReadFrom::Time(_) => Oldest::find(exchange, cluster, selection, from)?,
        from => Oldest {
            offset: resolve_offset(cluster, selection, from, log_end)?,
            passing: Passing::NONE,
            is_known: false,
            deleted_before: None,
        },
    };
    let end = before.map_or(Ok(log_end), |before| resolve_offset(cluster, selection, before, log_end))?;

    // `found` has all matches from this offset up to `end`.
    let mut searched_from = end;
    let mut step = FIRST_STEP;
    let mut found = Found::default();
    let started = Instant::now();
    let mut deadline = started + FIRST_STEP_TIMEOUT;
    while searched_from > oldest.offset && found.lines.len() < count && found.bytes < BYTES_MAX {
        let start = searched_from.saturating_sub(step).max(oldest.offset);
        let space = Space { lines: count - found.lines.len(), bytes: BYTES_MAX - found.bytes };
        let Searched { found: older, from } =
            match search_step(cluster, selection, oldest.passing, start..searched_from, space, deadline) {
                // The step has reached deleted events. The oldest stored event is looked up only now, because most searches end sooner.
                Err(Error::Trimmed { first_offset, .. }) if !oldest.is_known => {
                    let stored = Oldest::find(exchange, cluster, selection, earliest)?;
                    let deleted_before = stored.deleted_before.max(Some(first_offset));
                    oldest = Oldest { offset: oldest.offset.max(stored.offset), deleted_before, ..stored };
                    continue;
                }
                // Retention has deleted more meanwhile.
                Err(Error::Trimmed { first_offset, .. }) if first_offset > oldest.offset => {
                    oldest.offset = first_offset;
                    oldest.deleted_before = oldest.deleted_before.max(Some(first_offset));
                    continue;
                }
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
                Err(error) => return Err(error.into()),
            };
        found.bytes += older.bytes;
        older.lines.into_iter().rev().for_each(|line| found.lines.push_front(line));
        searched_from = from;
        step *= 2;
        deadline = started + SEARCH_TIME;
        // The step has dropped its oldest matches, so the answer is full.
        if from > start {
            break;
        }
    }

    if let Some(offset) = oldest.deleted_before {
        exchange.add_header("Tercet-Deleted-Before", &offset.to_string());
    }
    exchange.add_header("Tercet-Searched-From", &searched_from.to_string());
    exchange.add_header("Tercet-Next-Offset", &end.to_string());
    let body: Vec<u8> = Vec::from_iter(found.lines.into_iter().map(|line| line.bytes)).concat();
    Ok(exchange.answer("200 OK", LINES, &body)?)
}

/// The newest matches in a range that fit into `space`. The newest one is kept even if it is too large. `None`: the time was over first.
fn search_step(
    cluster: &Cluster,
    selection: &Selection,
    passing: Passing,
    range: std::ops::Range<u64>,
    space: Space,
    deadline: Instant,
) -> Result<Option<Searched>, Error> {
    let mut found = Found::default();
    let mut from = range.start;
    let mut subscriber = selection.subscribe(cluster, ReadFrom::Passing(StartAt::Offset(from), passing))?;
    subscriber.end_before(range.end);
    while !subscriber.has_ended() {
        if Instant::now() >= deadline {
            return Ok(None);
        }
        let Some(event) = subscriber.next(WAIT)? else { continue };
        if !selection.matches(&event) {
            continue;
        }
        let mut line = Vec::new();
        // Writing to memory cannot fail.
        let _ = selection.print(&mut line, &event);
        found.bytes += line.len();
        found.lines.push_back(Line { offset: event.offset, bytes: line });

        // Newer matches replace the oldest ones.
        while found.lines.len() > space.lines || (found.bytes > space.bytes && found.lines.len() > 1) {
            if let Some(oldest) = found.lines.pop_front() {
                found.bytes -= oldest.bytes.len();
                from = oldest.offset + 1;
            }
        }
    }
    Ok(Some(Searched { found, from }))
}
