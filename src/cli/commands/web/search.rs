//! The newest events before an offset, for the page.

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
/// An answer has at most this many bytes, or one event.
const BYTES_MAX: usize = 8 << 20;
/// How many events the first step searches.
const FIRST_STEP: u64 = 256;
const SEARCH_TIME: Duration = Duration::from_secs(1);
/// The first step always ends, so that a repetition makes progress.
const FIRST_STEP_TIMEOUT: Duration = Duration::from_secs(10);
const WAIT: Duration = Duration::from_millis(20);

/// Matches in the order of the log, each as a line, and their offsets.
#[derive(Default)]
struct Found {
    lines: VecDeque<(u64, Vec<u8>)>,
    bytes: usize,
}

/// Answers with the `count` newest matches in a range. It searches backwards in steps that double, for a limited time. The headers say
/// where the search has ended, and where a search for newer events begins.
pub fn search(
    exchange: &mut Exchange,
    cluster: &Cluster,
    selection: &Selection,
    count: Option<usize>,
    (from, before): (Option<ReadFrom>, Option<ReadFrom>),
) -> Result<(), WebError> {
    let count = count.unwrap_or(COUNT_DEFAULT);
    if !(1..=COUNT_MAX).contains(&count) {
        return Err(WebError::bad_input(format!("bad last '{count}': use 1 to {COUNT_MAX}")));
    }
    let mut warnings = Vec::new();
    let until = Until { log_end: LogEnd::OfAnyNode, ..Until::default() };
    let log_end = cluster.find_read_end(&until, &mut warnings)?.committed_last().unwrap_or(0) + 1;
    warnings.iter().for_each(|warning| add_warning(exchange, warning));
    let to_offset = |place: ReadFrom| {
        let offset = match place.check(cluster)? {
            ReadFrom::Time(time) => selection.find_time(cluster, time)?,
            ReadFrom::At(start) | ReadFrom::Passing(start, _) => match start {
                StartAt::Earliest => 1,
                StartAt::Latest => log_end,
                StartAt::Offset(offset) | StartAt::Position(Position { offset, .. }) => offset,
            },
        };
        Ok::<_, WebError>(offset.clamp(1, log_end))
    };
    // A search gets all stored events of its range, also from an offset.
    let is_time = |from: &ReadFrom| matches!(from, ReadFrom::Time(_));
    let oldest = selection.open(
        cluster,
        from.filter(is_time).unwrap_or(ReadFrom::At(StartAt::Earliest)),
        Until::default(),
    )?;
    let passing = oldest.subscriber.passing();
    let first_stored = oldest.subscriber.position().offset;
    let first = from.filter(|from| !is_time(from)).map_or(Ok(1), to_offset)?.max(first_stored);
    let end = before.map_or(Ok(log_end), to_offset)?;
    let (mut searched_from, mut step, mut found) = (end, FIRST_STEP, Found::default());
    let started = Instant::now();
    let mut deadline = started + FIRST_STEP_TIMEOUT;
    while searched_from > first && found.lines.len() < count && found.bytes < BYTES_MAX {
        let start = searched_from.saturating_sub(step).max(first);
        let limits = (count - found.lines.len(), BYTES_MAX - found.bytes);
        let Some((older, from)) =
            search_step(cluster, selection, passing, start..searched_from, limits, deadline)?
        else {
            break;
        };
        found.bytes += older.bytes;
        older.lines.into_iter().rev().for_each(|line| found.lines.push_front(line));
        (searched_from, step, deadline) = (from, 2 * step, started + SEARCH_TIME);
        // There is nothing older, or the answer is full.
        if from > start {
            break;
        }
    }
    if oldest.deleted_before.is_some() || searched_from <= first_stored.max(passing.before.0) {
        add_warnings(exchange, &oldest);
    }
    exchange.add_header("Tercet-Searched-From", &searched_from.to_string());
    exchange.add_header("Tercet-Next-Offset", &end.to_string());
    let body: Vec<u8> = Vec::from_iter(found.lines.into_iter().map(|(_, line)| line)).concat();
    Ok(exchange.answer("200 OK", LINES, &body)?)
}

/// The newest matches in a range, at most `limits.0` with `limits.1` bytes, and the offset from which on they are complete. `None`: the
/// time was over first.
fn search_step(
    cluster: &Cluster,
    selection: &Selection,
    passing: Passing,
    range: std::ops::Range<u64>,
    limits: (usize, usize),
    deadline: Instant,
) -> Result<Option<(Found, u64)>, Error> {
    let subscribe =
        |offset| selection.subscribe(cluster, ReadFrom::Passing(StartAt::Offset(offset), passing));
    let (mut found, mut from) = (Found::default(), range.start);
    let mut subscriber = match subscribe(from) {
        // Retention has deleted the first events of the range, or all.
        Err(Error::Trimmed { first_offset, .. }) if first_offset >= range.end => {
            return Ok(Some((found, range.end)));
        }
        Err(Error::Trimmed { first_offset, .. }) => {
            from = first_offset;
            subscribe(first_offset)?
        }
        opened => opened?,
    };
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
        found.lines.push_back((event.offset, line));
        while found.lines.len() > limits.0 || (found.bytes > limits.1 && found.lines.len() > 1) {
            if let Some((offset, line)) = found.lines.pop_front() {
                found.bytes -= line.len();
                from = offset + 1;
            }
        }
    }
    Ok(Some((found, from)))
}
