//! Counts the lines that a run of `publish` has sent, skipped and got acknowledged, and formats the result as text or JSON.
//!
//! `table import`, `demo` and `web` use it too. A [`Tally`] changes only itself, and prints nothing.

use std::collections::HashSet;
use std::hash::BuildHasher;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tercet_client::Ack;
use tercet_core::base::units::counted;
use tercet_core::entry::RowChange;

use super::imported_times::ImportedTimes;

/// The maximum number of counted keys, so that an endless input can't fill the memory. Tables of the default size have at most a quarter of
/// this.
const KEYS_MAX: usize = 10_000_000;

#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// Lines sent, whether they are acknowledged or not.
    pub published: u64,
    /// Lines acknowledged, duplicates included.
    pub acknowledged: u64,
    /// Lines that were in the log before this run.
    pub duplicates: u64,
    /// Lines that are not stored, because their ids belong to other events. They count as duplicates too.
    pub id_conflicts: u64,
    /// Lines that were skipped because they have no valid key.
    pub skipped: u64,
    /// Why the first of the skipped lines has no valid key.
    pub first_skipped: Option<String>,
    /// The hashes of the keys of rows.
    keys: HashSet<u64>,
    pub imported_times: ImportedTimes,
    /// Each warning of the run, once.
    pub warnings: Vec<String>,
    /// The lowest acknowledged offset. `None` also if the cluster has forgotten the offset of a line.
    pub first_offset: Option<u64>,
    /// An acknowledgement had no offset, so the lowest offset stays unknown.
    lacks_offset: bool,
    /// The highest acknowledged offset.
    pub last_offset: Option<u64>,
    /// The last line was not published, because it has no newline yet.
    pub is_last_left_out: bool,
    first_send: Option<Instant>,
    last_ack: Option<Instant>,
}

impl Tally {
    pub fn record_sent(&mut self, now: Instant) {
        self.published += 1;
        self.first_send.get_or_insert(now);
    }

    pub fn record_skipped(&mut self, reason: &impl ToString) {
        self.skipped += 1;
        self.first_skipped.get_or_insert_with(|| reason.to_string());
    }

    pub fn record_row(&mut self, row: &RowChange<'_>) {
        if self.keys.len() < KEYS_MAX {
            self.keys.insert(self.keys.hasher().hash_one((row.table, row.key)));
        }
    }

    /// The number of different keys of the rows that were sent.
    pub fn keys(&self) -> u64 {
        self.keys.len() as u64
    }

    /// The end of a result: keys and skipped lines, if there are any.
    pub fn describe_keys(&self) -> String {
        let keys = (self.keys() > 0).then(|| format!("; {}", counted(self.keys(), "key", "different keys")));
        let lines = counted(self.skipped, "line", "lines");
        let skipped =
            self.first_skipped.iter().map(|first| format!("; skipped {lines}, first because {first}"));
        keys.into_iter().chain(skipped).collect()
    }

    pub fn record_ack(&mut self, ack: &Ack, now: Instant) {
        self.acknowledged += 1;
        self.duplicates += u64::from(ack.is_duplicate);
        self.last_ack = Some(now);
        self.lacks_offset |= ack.offset.is_none();
        self.last_offset = self.last_offset.max(ack.offset);
        self.first_offset = match (self.first_offset, ack.offset) {
            _ if self.lacks_offset => None,
            (Some(first), Some(offset)) => Some(first.min(offset)),
            (first, offset) => first.or(offset),
        };
    }

    /// The counts of finished lines that may be missing in the log, with their names in JSON. Zeros are left out.
    pub fn list_omissions(&self) -> Vec<(&'static str, u64)> {
        let counts = [("skipped", self.skipped), ("id_conflicts", self.id_conflicts)];
        counts.into_iter().filter(|(_, count)| *count > 0).collect()
    }

    pub fn elapsed(&self) -> Duration {
        match (self.first_send, self.last_ack) {
            (Some(first), Some(last)) => last.saturating_duration_since(first),
            _ => Duration::ZERO,
        }
    }

    pub fn per_second(&self) -> f64 {
        let seconds = self.elapsed().as_secs_f64();
        if seconds > 0.0 { self.acknowledged as f64 / seconds } else { 0.0 }
    }

    pub fn to_json(&self) -> Value {
        json!({
            "published": self.published,
            "acknowledged": self.acknowledged,
            "duplicates": self.duplicates,
            "id_conflicts": self.id_conflicts,
            "keys": self.keys(),
            "skipped": self.skipped,
            "first_offset": self.first_offset.unwrap_or(0),
            "last_offset": self.last_offset.unwrap_or(0),
            "elapsed_ms": (self.elapsed().as_secs_f64() * 1e6).round() / 1e3,
        })
    }

    pub fn to_line(&self) -> String {
        let offsets = match (self.first_offset, self.last_offset) {
            (Some(first), Some(last)) => format!(" at offsets {first} to {last}"),
            (None, Some(last)) => format!(" up to offset {last}"),
            _ => String::new(),
        };
        let rest =
            if self.is_last_left_out { "; left out the last line, which has no newline yet" } else { "" };
        let conflicts = match self.id_conflicts {
            0 => String::new(),
            count => format!(" ({count} that differ from the first event with their id)"),
        };
        format!(
            "{} of {} events acknowledged{offsets}, {} of them duplicates{conflicts}, in {:.3} s ({:.0}/s){}{rest}",
            self.acknowledged,
            self.published,
            self.duplicates,
            self.elapsed().as_secs_f64(),
            self.per_second(),
            self.describe_keys(),
        )
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use tercet_client::Ack;

    use super::Tally;

    #[test]
    fn duplicates_and_offsets_are_counted() {
        let mut tally = Tally::default();
        let now = Instant::now();
        for field in ["published", "acknowledged", "duplicates", "first_offset", "last_offset"] {
            assert_eq!(tally.to_json()[field], 0, "{field}");
        }
        for (sequence, offset, is_duplicate) in [(1, None, true), (2, Some(7), true), (3, Some(9), false)] {
            tally.record_ack(&Ack { sequence, offset, is_duplicate }, now);
        }
        assert_eq!((tally.acknowledged, tally.duplicates), (3, 2));
        assert_eq!((tally.first_offset, tally.last_offset), (None, Some(9)), "the first offset is unknown");
        let mut tally = Tally::default();
        for offset in [7, 9] {
            tally.record_ack(&Ack { sequence: offset, offset: Some(offset), is_duplicate: false }, now);
        }
        assert_eq!((tally.first_offset, tally.last_offset), (Some(7), Some(9)));
    }
}
