//! The newest events before an offset, for the page.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::LINES;
use super::error::WebError;
use super::selection::Selection;
use crate::cli::events::end::find_end;
use crate::cli::events::place::Place;
use crate::http::Exchange;
use crate::{Cluster, Error, Position, StartAt};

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
    (from, before): (Option<Place>, Option<Place>),
) -> Result<(), WebError> {
    let count = count.unwrap_or(COUNT_DEFAULT);
    if !(1..=COUNT_MAX).contains(&count) {
        return Err(WebError::bad_input(format!("bad last '{count}': use 1 to {COUNT_MAX}")));
    }
    let log_end = find_end(cluster)?.0 + 1;
    let to_offset = |start| match start {
        StartAt::Earliest => 1,
        StartAt::Latest => log_end,
        StartAt::Offset(offset) | StartAt::Position(Position { offset, .. }) => offset.clamp(1, log_end),
    };
    let first = from
        .map(|from| selection.find_start(cluster, from, Some(exchange)))
        .transpose()?
        .map_or(1, to_offset);
    let end =
        before.map(|before| selection.find_end(cluster, before)).transpose()?.map_or(log_end, to_offset);
    let (mut searched_from, mut step, mut found) = (end, FIRST_STEP, Found::default());
    let started = Instant::now();
    let mut deadline = started + FIRST_STEP_TIMEOUT;
    while searched_from > first && found.lines.len() < count && found.bytes < BYTES_MAX {
        let start = searched_from.saturating_sub(step).max(first);
        let limits = (count - found.lines.len(), BYTES_MAX - found.bytes);
        let Some((older, from)) = search_step(cluster, selection, start..searched_from, limits, deadline)?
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
    range: std::ops::Range<u64>,
    limits: (usize, usize),
    deadline: Instant,
) -> Result<Option<(Found, u64)>, Error> {
    let (mut found, mut from) = (Found::default(), range.start);
    let mut subscriber = match selection.subscribe(cluster, StartAt::Offset(from)) {
        // Retention has deleted the first events of the range, or all.
        Err(Error::Trimmed { first_offset, .. }) if first_offset >= range.end => {
            return Ok(Some((found, range.end)));
        }
        Err(Error::Trimmed { first_offset, .. }) => {
            from = first_offset;
            selection.subscribe(cluster, StartAt::Offset(first_offset))?
        }
        opened => opened?,
    };
    while subscriber.position().offset < range.end {
        if Instant::now() >= deadline {
            return Ok(None);
        }
        let Some(event) = subscriber.next(WAIT)? else { continue };
        if event.offset >= range.end {
            break;
        }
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
