//! Keeps the order of timers that are exported and imported.
//!
//! Timers with the same time fire in the order in which they were set, and an imported duration counts from its own line. So the
//! lines must be in the order of their times. A table has them in the order of their names.

use std::time::{Duration, SystemTime};

use serde::Deserialize;

use crate::cli::events::event::InputEvent;
use crate::{Due, DueTime, Row};

/// Only timers on the same clock have an order. Each has its offset as the second field.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    After(Duration, u64),
    At(SystemTime, u64),
}

impl Rank {
    const fn new(time: DueTime, offset: u64) -> Self {
        match time {
            DueTime::After(delay) => Self::After(delay, offset),
            DueTime::At(time) => Self::At(time, offset),
        }
    }
}

pub fn sort_rows(rows: &mut [Row]) {
    rows.sort_by_key(|row| Some(Rank::new(row.expiry?, row.offset)));
}

struct TimerLine<'a> {
    place: usize,
    text: &'a [u8],
    name: Vec<u8>,
    rank: Rank,
}

impl<'a> TimerLine<'a> {
    fn parse(table: &str, place: usize, text: &'a [u8]) -> Option<Self> {
        #[derive(Deserialize)]
        struct Version {
            #[serde(default)]
            offset: u64,
        }
        let Due { time, name } = InputEvent::parse_row(table, text, None).ok()?.ok()?.due?;
        let Version { offset } = serde_json::from_slice(text).ok()?;
        Some(Self { place, text, name: name?, rank: Rank::new(time, offset) })
    }
}

/// Release 0.4, `table list` and HTTP print timers by name. Any other input keeps its order, which is more exact than its
/// milliseconds. Lines that are no timers keep their places, so an error has the right number.
pub fn sort_lines(table: &str, input: &[u8]) -> Vec<u8> {
    let mut lines = Vec::from_iter(input.split(|byte| *byte == b'\n'));
    let timers = lines.iter().enumerate().filter_map(|(place, text)| TimerLine::parse(table, place, text));
    let mut timers = Vec::from_iter(timers);
    if timers.is_sorted_by(|one, next| one.name < next.name) {
        let places = Vec::from_iter(timers.iter().map(|timer| timer.place));
        timers.sort_by_key(|timer| timer.rank);
        for (place, timer) in places.into_iter().zip(timers) {
            lines[place] = timer.text;
        }
    }
    lines.join(&b'\n')
}
