//! How many events each topic has in a part of the log. Topic lists and the replies to `topics` contain these rows.
//!
//! The rows of consecutive parts can be added up, so a count need not read their events again. This file adds, encodes and
//! decodes rows in memory. [`CopiedList`] carries rows to a node that lacks a topic list. [`ArchivedTopics`] has the rows for the archive,
//! with the size of each topic.
//!
//! A *row* here is the count of one topic ([`TopicRow`]), and no row of the key-value store.

use std::collections::{BTreeMap, HashMap};

use super::archive::{put_name, read_name};
use super::error::EntryError;
use super::event::raw_events;
use super::names::{checked_text, is_same_name, validate_topic};
use super::view::EntryView;
use crate::base::bytes::{ByteReader, ByteWriter};
use crate::base::ids::{COUNTER_MAX, LogIndex, Offset};
use crate::base::layout::layout;
use crate::base::limits::ENTRY_BYTES_MAX;

layout! {
    /// The topic's length (one byte) and the topic follow.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct TopicRow {
        /// Number of events.
        pub events: u64, from 1, to COUNTER_MAX;
        /// Offset of the first one.
        pub first_offset: Offset, from 1;
        /// Offset of the last one.
        pub last_offset: Offset, from 1;
        /// When the leader wrote the last one, by its clock.
        pub last_written_unix_ns: u64;
    }
}

impl TopicRow {
    /// Decodes rows with their topics.
    pub fn parse_all(bytes: &[u8]) -> Result<Vec<(&str, Self)>, EntryError> {
        let mut reader = ByteReader::new(bytes);
        let mut rows = Vec::with_capacity(bytes.len() / Self::BYTES);
        while reader.left() > 0 {
            // A search reads millions of rows, so this avoids the general checks of `parse`.
            let events = reader.u64()?;
            let first = reader.u64()?;
            let last = reader.u64()?;
            if !(1..=COUNTER_MAX).contains(&events) || !(1..=last).contains(&first) || last > COUNTER_MAX {
                return Err(EntryError::Malformed("the numbers of a topic"));
            }
            let first_offset = Offset(first);
            let last_offset = Offset(last);
            let row = Self { events, first_offset, last_offset, last_written_unix_ns: reader.u64()? };
            let topic_bytes = reader.u8()?;
            let topic = std::str::from_utf8(reader.take(topic_bytes.into())?);
            let topic = topic.map_err(|_| EntryError::Malformed("a topic is not UTF-8"))?;
            validate_topic(topic)?;
            rows.push((topic, row));
        }
        Ok(rows)
    }
}

/// The place between two entries. The chain value distinguishes it from the same index in a log with another history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Place {
    /// The entry after it.
    pub index: LogIndex,
    /// The first event after it.
    pub offset: Offset,
    /// The chain value of the entry before it.
    pub chain: u64,
}

impl Place {
    pub const fn before_entry(entry: &super::EntryHeader) -> Self {
        Self { index: entry.index, offset: entry.base_offset, chain: entry.prev_chain }
    }

    pub const fn after(entry: &super::EntryHeader) -> Self {
        Self { index: entry.index.next(), offset: entry.next_offset(), chain: entry.chain() }
    }
}

/// The topics between two places, as one node sends them to another.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CopiedList {
    pub start: Place,
    pub end: Place,
    /// Encoded rows, for [`TopicRow::parse_all`].
    pub rows: Vec<u8>,
}

impl CopiedList {
    pub const ROWS_BYTES_MAX: usize = ENTRY_BYTES_MAX;

    /// The answer of a node that still counts the topics. Each request continues the count.
    pub const fn unfinished(end: Place) -> Self {
        Self { start: end, end, rows: Vec::new() }
    }

    pub fn is_unfinished(&self) -> bool {
        self.start == self.end
    }
}

/// An event is compared with this many of the last topics in its entry.
const RECENT_TOPICS: usize = 8;

/// One row for each topic. Events and rows must be added in the order of the log.
#[derive(Clone, Default, Debug)]
pub struct TopicCounts {
    rows: HashMap<Box<str>, TopicRow>,
    /// The size that [`Self::encode`] would return.
    encoded_bytes: usize,
}

impl TopicCounts {
    pub const fn encoded_bytes(&self) -> usize {
        self.encoded_bytes
    }

    pub fn add_row(&mut self, topic: &str, row: TopicRow) {
        if let Some(known) = self.rows.get_mut(topic) {
            let events = known.events.saturating_add(row.events);
            *known = TopicRow { events, first_offset: known.first_offset, ..row };
        } else {
            self.encoded_bytes += TopicRow::BYTES + 1 + topic.len();
            self.rows.insert(topic.into(), row);
        }
    }

    /// Counts all events of an entry. If it is known that they have one topic, this reads only the first one.
    pub fn add_whole_entry(&mut self, entry: &EntryView<'_>) {
        let Some(topic) = entry.events().ok().and_then(|events| events.single_topic()) else {
            return self.add_entry(entry, Offset::ZERO, |_| true);
        };
        let header = entry.header();
        let row = TopicRow {
            events: header.event_count.into(),
            first_offset: header.base_offset,
            last_offset: header.next_offset().prev(),
            last_written_unix_ns: header.timestamp_unix_ns,
        };
        self.add_row(topic, row);
    }

    /// Counts the events of an entry from `first` on, if their topic `is_wanted`. An entry that is no valid batch adds nothing.
    pub fn add_entry(&mut self, entry: &EntryView<'_>, first: Offset, is_wanted: impl Fn(&str) -> bool) {
        let Ok(events) = entry.events() else { return };
        let last_written_unix_ns = entry.header().timestamp_unix_ns;
        // Neighbours often have one of a few topics, which then need only one lookup.
        let mut rows: Vec<(&[u8], TopicRow)> = Vec::new();
        let offsets = (events.base_offset().0..).map(Offset);
        for ((raw, bytes), offset) in
            raw_events(events.encoded()).zip(offsets).filter(|(_, offset)| *offset >= first)
        {
            let topic = raw.topic(bytes);
            match rows.iter_mut().rev().take(RECENT_TOPICS).find(|(known, _)| is_same_name(known, topic)) {
                Some((_, row)) => *row = TopicRow { events: row.events + 1, last_offset: offset, ..*row },
                None => rows.push((
                    topic,
                    TopicRow { events: 1, first_offset: offset, last_offset: offset, last_written_unix_ns },
                )),
            }
        }
        let rows = rows.into_iter().map(|(topic, row)| (checked_text(topic), row));
        rows.filter(|(topic, _)| is_wanted(topic)).for_each(|(topic, row)| self.add_row(topic, row));
    }

    /// The rows, ordered by topic.
    pub fn into_rows(self) -> Vec<(Box<str>, TopicRow)> {
        let mut rows: Vec<_> = self.rows.into_iter().collect();
        rows.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        rows
    }

    pub fn encode(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.encoded_bytes);
        for (topic, row) in self.into_rows() {
            bytes.extend_from_slice(&row.encode());
            bytes.push(topic.len() as u8);
            bytes.extend_from_slice(topic.as_bytes());
        }
        bytes
    }
}

/// The archived events of one topic.
#[derive(Clone, Copy, Debug)]
pub struct ArchivedTopic {
    pub row: TopicRow,
    /// Their size before compression.
    pub bytes: u64,
}

/// The archived events of each topic, and their bytes before compression. Add them in the order of the log.
#[derive(Default, Debug)]
pub struct ArchivedTopics {
    pub rows: BTreeMap<Box<str>, ArchivedTopic>,
    encoded_bytes: usize,
}

impl ArchivedTopics {
    pub const fn encoded_bytes(&self) -> usize {
        self.encoded_bytes
    }

    pub fn add(&mut self, topic: &str, row: TopicRow, bytes: u64) {
        if let Some(ArchivedTopic { row: known, bytes: known_bytes }) = self.rows.get_mut(topic) {
            let events = known.events.saturating_add(row.events);
            *known = TopicRow { events, first_offset: known.first_offset, ..row };
            *known_bytes = known_bytes.saturating_add(bytes);
        } else {
            // The 9 bytes are the field `bytes` and the length of the topic.
            self.encoded_bytes += TopicRow::BYTES + 9 + topic.len();
            self.rows.insert(topic.into(), ArchivedTopic { row, bytes });
        }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        for (topic, ArchivedTopic { row, bytes }) in &self.rows {
            out.put(&row.encode());
            out.put_u64(*bytes);
            put_name(out, topic);
        }
    }

    /// Passes each encoded row to `take`.
    pub fn visit<'a>(rows: &'a [u8], mut take: impl FnMut(&'a str, TopicRow, u64)) -> Result<(), EntryError> {
        let mut reader = ByteReader::new(rows);
        while reader.left() > 0 {
            let row = TopicRow::parse(&mut reader)?;
            let bytes = reader.u64()?;
            take(read_name(&mut reader)?, row, bytes);
        }
        Ok(())
    }
}
