//! The effect of options such as `--key`, `--rows` and `--after` on an event.
//!
//! A duplicate is not stored, so its options have no effect. If they ask for something that the stored event lacks, `publish` must fail.

use std::hash::{BuildHasher, RandomState};

use crate::client::UNNAMED_PREFIX;
use crate::entry::{KEY_ATTRIBUTE, RowChange, target_topic};

#[derive(Clone, Copy)]
pub struct Role {
    /// The hash of its key.
    key: Option<u64>,
    /// The hash of its timer's name, unless that is generated.
    timer_name: Option<u64>,
    pub is_row: bool,
    /// A delete has the same body as a put of an empty value.
    pub is_delete: bool,
    /// A copied row has the attribute of a due time too, but never becomes due.
    has_due_time: bool,
}

impl Role {
    /// With `is_named`, a timer's name counts even if it looks like a generated name.
    pub fn of_event(
        topic: &str,
        attributes: &[(&str, &[u8])],
        producer: &str,
        is_named: bool,
        hasher: &RandomState,
    ) -> Self {
        let hash = |(_, value): (&str, &[u8])| hasher.hash_one(value);
        let row = RowChange::find(topic, attributes.iter().copied(), &[]);
        let has_due_time = row.is_some_and(|row| row.time_of(producer).is_some());
        let mut keys = attributes.iter().copied().filter(|(name, _)| *name == KEY_ATTRIBUTE);
        // The first key of a timer is its name, and the second is the key of its event.
        let name = target_topic(topic).and_then(|_| keys.next());
        let timer_name = name.filter(|name| is_named || !is_generated(topic, *name)).map(hash);
        let is_delete = row.is_some_and(|row| row.value.is_none());
        Self { key: keys.next().map(hash), timer_name, is_row: row.is_some(), is_delete, has_due_time }
    }

    /// Whether the event was stored with other options. A line without a key matches an event with any key.
    pub fn is_missing_in(self, stored: Self, has_same_body: bool) -> bool {
        let has_other_key = self.key.is_some() && self.key != stored.key;
        let has_other_name = self.timer_name.is_some() && self.timer_name != stored.timer_name;
        let lacks_due_time = self.has_due_time && !stored.has_due_time;
        self.is_row != stored.is_row || lacks_due_time || (has_same_body && (has_other_key || has_other_name))
    }
}

/// Whether the attribute is the generated name of an unnamed timer. Each run generates another name.
pub fn is_generated(topic: &str, (name, value): (&str, &[u8])) -> bool {
    name == KEY_ATTRIBUTE && value.starts_with(UNNAMED_PREFIX.as_bytes()) && target_topic(topic).is_some()
}
