//! A dead letter is the copy of an event that a consumer has given up.
//!
//! A *retry* is the copy of a letter's event that `consumer retry` publishes. It has the original topic, so permissions, rules and
//! erasures apply to it as to its original. But only the consumer that has failed gets it.
//!
//! This file has the names that mark both, and finds the oldest event of which an entry may contain a copy. `log/purge.rs` needs
//! that offset: a segment that may contain a copy of an erased event must not be recycled. This file changes no state.

use super::attributes::AttributesView;
use super::event::EventView;
use super::events::EventsView;
use super::partition::RETRY_ATTRIBUTE;
use super::row::{DEAD_LETTER_ATTRIBUTE, RETRY_SUFFIX};
use crate::base::ids::Offset;
use crate::base::layout::layout;

/// The topic of a dead letter is the name of its consumer with this suffix.
pub const DEAD_LETTER_SUFFIX: &str = ".dead-letter";
/// The table with this prefix and a consumer's name has a row for each dead letter that was retried.
pub const RETRIES_PREFIX: &str = "tercet.retry.";
/// The offset of the original event, in decimal digits. If the original is itself a dead letter, the attribute occurs twice.
pub const LETTER_OFFSET_ATTRIBUTE: &str = "tercet.offset";
/// In a dead letter: why the consumer or the service has given up the event.
pub const LETTER_ERROR_ATTRIBUTE: &str = "tercet.error";
/// That error begins with this text if the letter lacks some attributes of its event.
pub const INCOMPLETE_LETTER: &str = "[attributes that did not fit";

/// An event that only one consumer or service gets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Retry<'a> {
    pub consumer: &'a str,
    pub original: Offset,
}

impl<'a> Retry<'a> {
    /// The attribute counts only for the producer of retries. So a program that copies the attributes of an event hides nothing.
    #[inline]
    pub fn find(producer: &'a str, attributes: AttributesView<'_>) -> Option<Self> {
        let consumer = producer.strip_suffix(RETRY_SUFFIX)?;
        let original = str::from_utf8(attributes.get(RETRY_ATTRIBUTE)?).ok()?.parse().ok()?;
        Some(Self { consumer, original: Offset(original) })
    }

    /// Also finds a retry of release 0.5. Subscribers and services have always got those, but a consumer would count them twice.
    pub fn find_for_consumer(producer: &'a str, attributes: AttributesView<'_>) -> Option<Self> {
        Self::find(producer, attributes).or_else(|| {
            let consumer = producer.strip_suffix(RETRY_SUFFIX)?;
            attributes.get(DEAD_LETTER_ATTRIBUTE).map(|_| Self { consumer, original: UNKNOWN_ORIGINAL })
        })
    }
}

layout! {
    /// The events that a consumer has got again after a rewind. Their older dead letters and retries would count twice.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
    pub struct Replay {
        /// The first event that comes again since the last reset.
        pub first: Offset;
        /// The end of the log at the last rewind. 0: the consumer was not rewound.
        pub next: Offset;
        /// The first event that had come again before the last reset.
        pub earlier_first: Offset;
        /// The offset after those events.
        pub earlier_end: Offset;
        /// The end of the log at their rewind.
        pub earlier_next: Offset;
    }
}

impl Replay {
    /// Whether the replay replaces the letter or the retry at the offset `copy`.
    pub fn replaces(self, copy: Offset, original: Offset) -> bool {
        let is_earlier = (self.earlier_first..self.earlier_end).contains(&original);
        (copy < self.next && original >= self.first) || (copy < self.earlier_next && is_earlier)
    }

    /// The events from `first` on come again, also those before `next` that had come again already.
    pub fn rewind(&mut self, position: Offset, first: Offset, next: Offset) {
        self.earlier_end = self.earlier_end.min(first);
        self.keep_before(position.min(first));
        self.first = first;
        self.next = next;
    }

    /// The consumer skips the events from `position` to before `first`, so it needs their letters.
    pub fn skip(&mut self, position: Offset, first: Offset) {
        if position < self.next {
            self.keep_before(position);
            self.first = self.first.max(first);
        }
    }

    /// Moves the events before `end` to the earlier part. After a third reset, that part keeps the oldest end of the log: a second
    /// result of an event is better than none.
    fn keep_before(&mut self, end: Offset) {
        let end = end.min(self.next);
        if self.first >= end {
            return;
        }
        if self.earlier_first >= self.earlier_end {
            self.earlier_first = self.first;
            self.earlier_next = self.next;
        }
        self.earlier_end = end;
    }
}

/// A copy from `consumer retry` doesn't name its original event, so assume the first offset of all.
const UNKNOWN_ORIGINAL: Offset = Offset(1);

fn list_copied_offsets<'a>(letter: &EventView<'a>) -> impl Iterator<Item = Offset> + use<'a> {
    letter.attributes.iter().filter_map(|(name, digits)| match name {
        LETTER_OFFSET_ATTRIBUTE => str::from_utf8(digits).ok()?.parse().ok().map(Offset),
        DEAD_LETTER_ATTRIBUTE => Some(UNKNOWN_ORIGINAL),
        _ => None,
    })
}

impl EventsView<'_> {
    /// The oldest event of which this entry may have a dead letter, or a copy from `consumer retry`.
    pub fn find_oldest_copied(&self) -> Option<Offset> {
        if self.producers().iter().any(|producer| producer.name.ends_with(RETRY_SUFFIX)) {
            return Some(UNKNOWN_ORIGINAL);
        }
        if self.single_topic().is_some_and(|topic| !topic.ends_with(DEAD_LETTER_SUFFIX)) {
            return None;
        }
        let letters = self.iter().filter(|(_, event)| event.topic.ends_with(DEAD_LETTER_SUFFIX));
        letters.flat_map(|(_, letter)| list_copied_offsets(&letter)).min()
    }
}
