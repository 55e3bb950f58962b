//! A dead letter is the copy of an event that a consumer has given up.
//!
//! A *retry* is the copy of a letter's event that `consumer retry` publishes. It has the original topic, so permissions, rules and
//! erasures apply to it as to its original. But only the consumer that has failed gets it.
//!
//! This file has the names that mark both, and finds the events that a letter contains.

use super::advance::POSITION_ATTRIBUTE;
use super::attributes::AttributesView;
use super::event::{EventParts, EventView, encode_event};
use super::partition::RETRY_ATTRIBUTE;
use super::row::{DEAD_LETTER_ATTRIBUTE, RETRY_SUFFIX};
use crate::base::ids::Offset;
use crate::base::layout::layout;

/// The topic of a dead letter is the name of its consumer with this suffix.
pub const DEAD_LETTER_SUFFIX: &str = ".dead-letter";

/// The name of a consumer or a service must leave room for the topic of its dead letters.
pub fn is_consumer_name(name: &str) -> bool {
    !name.is_empty() && super::names::validate_topic(&format!("{name}{DEAD_LETTER_SUFFIX}")).is_ok()
}
/// The table with this prefix and a consumer's name has a row for each dead letter that was retried.
pub const RETRIES_PREFIX: &str = "tercet.retry.";
/// The topic of the original event.
pub const LETTER_TOPIC_ATTRIBUTE: &str = "tercet.topic";
/// Marks a letter that has nothing of its event, because that was erased while the consumer had it.
pub const BLANK_LETTER_ATTRIBUTE: &str = "tercet.erased";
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
        let original = attributes.find_offset(RETRY_ATTRIBUTE)?;
        Some(Self { consumer, original })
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

/// A retry of release 0.5 doesn't name its original event, so assume the first offset of all.
const UNKNOWN_ORIGINAL: Offset = Offset(1);

fn parse_offset(digits: &[u8]) -> Option<Offset> {
    str::from_utf8(digits).ok()?.parse().ok().map(Offset)
}

impl<'a> AttributesView<'a> {
    /// The value of an attribute that has an offset in decimal digits.
    pub fn find_offset(self, name: &str) -> Option<Offset> {
        self.get(name).and_then(parse_offset)
    }

    /// For a dead letter: the topic and the offset of its event. If that is a letter too, the event in it follows.
    pub fn list_originals(self) -> impl Iterator<Item = (&'a str, Option<Offset>)> {
        let values =
            move |wanted| self.iter().filter(move |(name, _)| *name == wanted).map(|(_, value)| value);
        let mut offsets = values(LETTER_OFFSET_ATTRIBUTE);
        values(LETTER_TOPIC_ATTRIBUTE).map(move |topic| {
            (str::from_utf8(topic).unwrap_or_default(), offsets.next().and_then(parse_offset))
        })
    }
}

impl EventView<'_> {
    pub fn is_blank_letter(&self) -> bool {
        self.topic.ends_with(DEAD_LETTER_SUFFIX) && self.attributes.get(BLANK_LETTER_ATTRIBUTE).is_some()
    }

    /// Appends this dead letter without its event, and without the error, which can quote the event.
    pub fn encode_blank_letter(&self, out: &mut Vec<u8>) {
        let mut attributes =
            vec![(BLANK_LETTER_ATTRIBUTE, &[][..]), (LETTER_ERROR_ATTRIBUTE, b"the event is erased")];
        attributes
            .extend(self.attributes.get(POSITION_ATTRIBUTE).map(|position| (POSITION_ATTRIBUTE, position)));
        let Self { sequence, timestamp_unix_ns, priority, topic, .. } = *self;
        let parts =
            EventParts { sequence, timestamp_unix_ns, priority, topic, attributes: &attributes, body: &[] };
        encode_event(out, &parts).expect("its topic is that of a valid event");
    }
}
