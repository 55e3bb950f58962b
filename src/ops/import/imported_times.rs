//! The times of exported and imported rows.
//!
//! Timers with the same time fire in the order in which they were set, and an imported duration counts from its own line. So an export
//! has them in the order of their times. Release 0.4, `table list` and HTTP print them by name instead.
//!
//! This file sorts the timers of an export, and collects warnings during an import.

use std::time::{Duration, SystemTime};

use tercet_client::{Due, DueTime, Row};
use tercet_core::base::units::counted;

use super::event::InputEvent;

/// The sort key of a timer in an export. Delays and times of day can't be compared, so all delays come first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Rank {
    After { delay: Duration, offset: u64 },
    At { time: SystemTime, offset: u64 },
}

impl Rank {
    const fn new(time: DueTime, offset: u64) -> Self {
        match time {
            DueTime::After(delay) => Self::After { delay, offset },
            DueTime::At(time) => Self::At { time, offset },
        }
    }
}

/// Whether a point in time is overdue by over a minute. The minute allows for the delay between a program's clock reading and its import.
fn is_long_overdue(due: DueTime) -> bool {
    matches!(due, DueTime::At(time) if time.elapsed().is_ok_and(|late| late > Duration::from_secs(60)))
}

pub fn sort_timers(rows: &mut [Row]) {
    rows.sort_by_key(|row| Some(Rank::new(row.expiry?, row.offset)));
}

/// Counts the imported lines whose results would surprise the user.
#[derive(Clone, Debug, Default)]
pub struct ImportedTimes {
    expired_rows: u64,
    overdue_timers: u64,
    /// The name of the previous timer in the input.
    last_name: Vec<u8>,
    last_rank: Option<Rank>,
    /// A timer's name sorts before that of the previous timer, so the input is not sorted by name.
    has_falling_name: bool,
    /// A timer's [`Rank`] is below that of the previous timer, so the input is not sorted by time.
    has_falling_rank: bool,
}

impl ImportedTimes {
    pub fn note(&mut self, line: &InputEvent<'_>) {
        match &line.due {
            // Only a timer has a name. A time without a name is the expiry of a row.
            Some(Due { time, name: Some(name) }) => {
                let rank = Some(Rank::new(*time, line.exported_offset));
                self.overdue_timers += u64::from(is_long_overdue(*time));
                self.has_falling_name |= *name < self.last_name;
                self.has_falling_rank |= rank < self.last_rank;
                self.last_name.clone_from(name);
                self.last_rank = rank;
            }
            Some(expiry) => self.expired_rows += u64::from(expiry.time.remaining().is_zero()),
            None => {}
        }
    }

    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        let mut add = |count: u64, problem: &str| {
            if count > 0 {
                warnings.push(format!("{} {problem}", counted(count, "line has", "lines have")));
            }
        };
        add(
            self.expired_rows,
            "an expiry of 0 or in the past, which deletes the row at once; check the export's age and units",
        );
        add(
            self.overdue_timers,
            "a time in the past, so the timer fires at once; check the export's age and units",
        );
        // An export rounds times to milliseconds, so a correct export can seem unsorted too. Only input sorted by name gets the warning.
        if self.has_falling_rank && !self.has_falling_name {
            let warning = "the timers are listed by name, so those with close times can fire in another order; to keep their \
                           order, use `tercet table export` of release 0.5 or later";
            warnings.push(warning.to_owned());
        }
        warnings
    }
}
