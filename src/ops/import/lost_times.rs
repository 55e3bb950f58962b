//! Warns if rows lose their due time because the output of `subscribe --json` is published again.
//!
//! A copied row never expires. Its due time is valid only for the producer that has set it, and the publisher also removes the time
//! from a copy under that producer's name (`disarm_copy`).
//!
//! `publish` counts such copies in advance if the input is a file, so that the first warning has their number. A pipe can be read only
//! once, so its copies are counted while they are sent. This file only reads the input and returns warnings. The rows are still published.

use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;

use super::event::InputEvent;
use super::input::Rules;
use crate::base::foreign_formats::BYTE_ORDER_MARK;
use crate::base::units::counted;
use crate::entry::{ROW_ATTRIBUTE, RowChange};

const CONSEQUENCE: &str = "Each replaces the row with its key: a timer then never fires, and a lock or a row never expires. Leave \
                           out such lines; `tercet table export` and `import` keep the times";

/// Counts the rows that lose their due time, and builds the warnings.
#[derive(Default)]
pub struct LostTimes {
    /// The number of affected rows in the input. Zero if the input couldn't be read in advance.
    announced: u64,
    /// The number of affected rows that were sent.
    sent: u64,
}

impl LostTimes {
    /// Counts the affected rows in a regular file with events in JSON. Errors are ignored, because the read that publishes reports them.
    pub fn count_in(path: &Path, rules: Rules, topic: &str) -> Self {
        let path = if path == Path::new("-") { Path::new("/dev/stdin") } else { path };
        let Some(Ok(file)) = path.is_file().then(|| File::open(path)) else { return Self::default() };
        let is_lost = |line: &[u8]| {
            let event = InputEvent::parse(topic, line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line)).ok()?;
            Some(RowChange::find(&event.topic, event.attributes(), &event.body)?.is_timed_put())
        };
        let mut reader = BufReader::new(file);
        let mut line = String::new();
        let mut announced = 0;
        while let Ok(1..) = reader.by_ref().take(rules.line_bytes_max() as u64).read_line(&mut line) {
            announced += u64::from(line.contains(ROW_ATTRIBUTE) && is_lost(line.as_bytes()) == Some(true));
            line.clear();
        }
        Self { announced, sent: 0 }
    }

    pub fn warn_at_start(&self) -> Option<String> {
        let rows = counted(self.announced, "row of the input loses its", "rows of the input lose their");
        (self.announced > 0).then(|| format!("warning: {rows} due time. {CONSEQUENCE}"))
    }

    /// Counts a sent row that loses its time. Returns a warning for the first row that was not counted in advance, as with a pipe.
    pub fn add(&mut self, line: u64) -> Option<String> {
        self.sent += 1;
        let is_unannounced = self.sent == self.announced + 1;
        is_unannounced
            .then(|| format!("warning: from line {line} on, rows lose their due time. {CONSEQUENCE}"))
    }

    pub fn warn_at_end(&self) -> Option<String> {
        let rows = counted(self.sent, "row was sent without its", "rows were sent without their");
        (self.sent > self.announced).then(|| format!("warning: {rows} due time. {CONSEQUENCE}"))
    }
}
