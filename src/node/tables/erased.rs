//! Finds the rows and timers that an erasure covers. The leader deletes them (`publishing/expiries.rs`).
//!
//! An erasure has only a hash of its key, so the rows of its table must be compared one by one. A *sweep* does that in short steps, between
//! which the tables apply events and answer reads.

use std::borrow::Borrow;
use std::ops::Bound;

use tercet_core::base::checksum::crc32;
use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::entry::{ArchiveRules, KEY_ATTRIBUTE, next_checked, target_topic};
use tercet_core::protocol::client::RowRef;
use tercet_core::protocol::erased::Erased;

use super::due_index::{Expiry, encode_delete};
use super::{DUE_ROWS_MAX, Tables};

/// The erasures after some index of the log.
#[derive(Default, Debug)]
pub struct RowErasures {
    /// For the CRC32 of each topic, the offset before which an erasure can cover its rows.
    topics: foldhash::HashMap<u32, Offset>,
    /// The same for each selector.
    selectors: foldhash::HashMap<[u8; 16], Offset>,
}

impl RowErasures {
    pub fn after(index: LogIndex, rules: &ArchiveRules) -> Self {
        let mut new = Self::default();
        for erasure in rules.erasures.iter().filter(|erasure| erasure.since > index) {
            let end = new.topics.entry(erasure.topic_crc).or_default();
            *end = erasure.before.max(*end);
            new.selectors.insert(erasure.selector, erasure.before);
        }
        new
    }

    fn find_end(&self, topic: &str) -> Offset {
        self.topics.get(&crc32(topic.as_bytes())).copied().unwrap_or_default()
    }

    fn may_cover_table(&self, table: &str) -> bool {
        std::iter::once(table).chain(target_topic(table)).any(|topic| self.find_end(topic) > Offset::ZERO)
    }

    fn covers_event(&self, topic: &str, key: &[u8], offset: Offset) -> bool {
        let covers = |erased: Erased<'_>| {
            self.selectors.get(&erased.to_selector(topic)).is_some_and(|end| offset < *end)
        };
        offset < self.find_end(topic)
            && [Erased::Key(key), Erased::Offset(offset), Erased::All].into_iter().any(covers)
    }
}

/// The last row that a sweep has compared. The default is before all rows.
#[derive(Clone, Default)]
pub struct SweepPlace {
    table: Vec<u8>,
    key: Vec<u8>,
}

impl Tables {
    /// The erasures of a topic also cover its timers: by the key of the delayed event, or else by the timer's name.
    pub(super) fn is_erased(&self, erasures: Option<&RowErasures>, table: &[u8], row: &RowRef<'_>) -> bool {
        let Some(erasures) = erasures else { return false };
        let table = str::from_utf8(table).expect("a table has the name of a topic");
        let offset = Offset(row.offset);
        let covers_timer = |topic| {
            let event = self.due.find(row.offset).and_then(|found| next_checked(found.row.event.as_deref()?));
            let key = event.and_then(|(event, _)| event.attributes.get(KEY_ATTRIBUTE));
            erasures.covers_event(topic, key.unwrap_or(row.key), offset)
        };
        erasures.covers_event(table, row.key, offset) || target_topic(table).is_some_and(covers_timer)
    }

    /// Adds the deletes of the erased rows in the next step of a sweep. Returns where the sweep continues, or `None` at its end.
    ///
    /// A step with deletes is repeated. So the sweep ends only when the tables have applied them all, and reads need no filter any more.
    pub fn sweep(
        &self,
        erasures: &RowErasures,
        after: &SweepPlace,
        timestamp_unix_ns: u64,
        deletes: &mut Vec<Expiry>,
    ) -> Option<SweepPlace> {
        let count_before = deletes.len();
        let end = self.visit_step(erasures, after, |topic, row| {
            if self.is_erased(Some(erasures), topic.as_bytes(), row) {
                deletes.push(Expiry {
                    time: None,
                    events: encode_delete(topic, row.key, None, timestamp_unix_ns),
                });
            }
        });
        if deletes.len() > count_before { Some(after.clone()) } else { end }
    }

    /// Visits the next rows that the erasures can cover. Returns the last of them, or `None` if no row follows.
    fn visit_step(
        &self,
        erasures: &RowErasures,
        after: &SweepPlace,
        mut visit: impl FnMut(&str, &RowRef<'_>),
    ) -> Option<SweepPlace> {
        let mut left = DUE_ROWS_MAX;
        for (name, table) in self.tables.iter_from(Bound::Included(&after.table[..])) {
            let name: &[u8] = name.borrow();
            let topic = str::from_utf8(name).expect("a table has the name of a topic");
            let first = if name == after.table { Bound::Excluded(&after.key[..]) } else { Bound::Unbounded };
            for row in erasures.may_cover_table(topic).then(|| table.rows_from(first)).into_iter().flatten() {
                visit(topic, &row);
                left -= 1;
                if left == 0 {
                    return Some(SweepPlace { table: name.to_vec(), key: row.key.to_vec() });
                }
            }
        }
        None
    }
}
