//! The dead letters of a consumer, and the events in them.
//!
//! A *dead letter* is the copy of an event that a consumer has given up, in the topic `NAME.dead-letter`. Its attributes name the original.
//! [`Letters`] reads all letters without their bodies, and chooses one letter for each event. Only [`send`] publishes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::erasures::ErasureCheck;
use super::{attribute, read};
use crate::base::checksum::hash64;
use crate::base::ids::Offset;
use crate::base::shell::shell_word;
use crate::base::units::counted;
use crate::cli::terminal::exit::{FAILED, Failure};
use crate::entry::{
    DEAD_LETTER_ATTRIBUTE, DEAD_LETTER_SUFFIX, ID_ATTRIBUTE, INCOMPLETE_LETTER, INPUT_ATTRIBUTE,
    KEY_ATTRIBUTE, LETTER_ERROR_ATTRIBUTE, RowChange, SUM_ATTRIBUTE, WRITES_ATTRIBUTE, consumer_of,
    key_of_timer, target_topic, validate_topic,
};
use crate::{Cluster, ErrorKind, Event, Publisher, Read, ReadFrom, Reading, StartAt, StoredEvent};

/// The attribute of a dead letter that has the topic of the original event.
const TOPIC: &str = "tercet.topic";
/// The attribute with the offset of the original event.
const OFFSET: &str = "tercet.offset";
/// The position of the consumer that published the letter.
const POSITION: &str = "tercet.position";

/// A dead letter without its body, which can be large.
pub(super) struct Letter {
    pub offset: u64,
    /// The index of its entry.
    pub index: u64,
    /// Identifies the original event. One event has several letters if a consumer was reset, or a service was added again.
    pub event: u64,
    /// The offset of the original event, as the letter names it.
    pub named_offset: u64,
    /// The topic of its event.
    pub topic: String,
    /// The letter is itself the result of a retry: a consumer of the dead letters gave it up, and a retry published it again.
    pub is_copy: bool,
    /// Its event was a put or a delete. A retry can't repeat that change.
    pub is_of_row: bool,
    /// Some attributes of its event did not fit.
    pub is_incomplete: bool,
    /// Neither the consumer nor a retry has written it. It may come from another cluster.
    pub is_foreign: bool,
    /// The letter is erased, but stays in the log until the log is trimmed.
    pub is_erased: bool,
    /// The original event is erased. A retry still publishes the letter, but warns.
    pub is_event_erased: bool,
    /// The cluster doesn't tell this client whether the letter or its event is erased.
    pub may_be_erased: bool,
}

#[derive(Default)]
pub(super) struct Letters {
    /// The topic of the dead letters.
    pub(super) topic: String,
    pub(super) by_offset: BTreeMap<u64, Letter>,
    /// All stored letters of these offsets were read.
    pub(super) offsets: Range<u64>,
    /// The offsets of the events in the topic that name no valid original topic.
    pub(super) invalid: BTreeSet<u64>,
    /// The offset of the only letter that the user wants.
    pub(super) single: Option<u64>,
    /// Why some letters can be missing.
    pub(super) warnings: Vec<String>,
}

impl Letters {
    /// Reads all letters, even if the user wants only the letter at `single`: another letter of its event may have been published.
    pub(super) fn read_all(cluster: &Cluster, name: &str, single: Option<u64>) -> Result<Self, Failure> {
        let mut letters = Self { topic: format!("{name}.dead-letter"), single, ..Self::default() };
        let last = cluster.last_offset()?.unwrap_or(0);
        let erasures = &mut ErasureCheck::open(cluster)?;
        let earliest = ReadFrom::At(StartAt::Earliest);
        let Reading { subscriber, warnings, .. } =
            cluster.open_read(&Read::new(&[&letters.topic], earliest))?;
        letters.warnings = warnings;
        letters.offsets = subscriber.position().offset..last + 1;
        read(subscriber, last, |letter| letters.add(&letter, erasures))?;
        // A node can still have a letter before the earliest offset.
        if let Some(offset) = single.filter(|offset| *offset < letters.offsets.start) {
            let subscriber = cluster.subscribe(StartAt::Offset(offset), &letters.topic)?;
            read(subscriber, offset, |letter| letters.add(&letter, erasures))?;
        }
        Ok(letters)
    }

    /// Reads the letters that were written since the last read.
    pub(super) fn read_newer(&mut self, cluster: &Cluster) -> Result<(), Failure> {
        let last = cluster.last_offset()?.unwrap_or(0);
        if last >= self.offsets.end {
            let subscriber = cluster.subscribe(StartAt::Offset(self.offsets.end), &self.topic)?;
            let erasures = &mut ErasureCheck::open(cluster)?;
            read(subscriber, last, |letter| self.add(&letter, erasures))?;
            self.offsets.end = last + 1;
        }
        Ok(())
    }

    /// Adds a letter to `by_offset`, or its offset to `invalid`. An invalid letter is an error only if the user has named it.
    fn add(&mut self, letter: &StoredEvent<'_>, erasures: &mut ErasureCheck) -> Result<(), Failure> {
        let offset = letter.offset;
        let Some(topic) = original_topic(letter) else {
            if self.single == Some(offset) {
                let what = format!(
                    "the event at offset {offset} has no valid attribute {TOPIC}, so it can't be published again"
                );
                return Err(Failure::new(FAILED, what));
            }
            self.invalid.insert(offset);
            return Ok(());
        };
        // A letter without the offset of its event gets a unique placeholder, far above all real offsets.
        let named_offset =
            attribute(letter, OFFSET).and_then(|text| text.parse().ok()).unwrap_or(u64::MAX - offset);
        let event = identify_event(named_offset, topic, letter.body);
        // `send` puts this attribute first. A consumer's own letter begins with other attributes.
        let is_copy = letter.attributes().next().is_some_and(|(name, _)| name == DEAD_LETTER_ATTRIBUTE);
        let is_own = self.topic.strip_suffix(DEAD_LETTER_SUFFIX) == Some(consumer_of(letter.producer));

        let key = letter.attributes.get(KEY_ATTRIBUTE);
        let is_erased = erasures.is_erased(&self.topic, Offset(offset), key)?;
        // An event precedes its letter, so the letter's offset replaces the placeholder in the check for erasures.
        let event_offset = Offset(named_offset.min(offset));
        let mut is_event_erased = erasures.is_erased(topic, event_offset, key)?;
        // The row of a timer is erased with its delayed event.
        if let Some(target) = target_topic(topic).filter(|_| is_event_erased == Some(false)) {
            is_event_erased = erasures.is_erased(target, event_offset, key_of_timer(letter.attributes))?;
        }

        let found = Letter {
            offset,
            index: letter.index,
            event,
            named_offset,
            topic: topic.to_owned(),
            is_copy,
            is_of_row: RowChange::find(topic, event_attributes(letter), letter.body).is_some(),
            is_incomplete: attribute(letter, LETTER_ERROR_ATTRIBUTE)
                .is_some_and(|error| error.starts_with(INCOMPLETE_LETTER)),
            is_foreign: !is_own && !is_copy,
            is_erased: is_erased == Some(true),
            is_event_erased: is_event_erased == Some(true),
            may_be_erased: is_erased.and(is_event_erased).is_none(),
        };
        self.by_offset.insert(offset, found);
        Ok(())
    }

    /// Without this, lost letters would look as if no event had failed.
    pub(super) fn describe_deleted(&self, cluster: &Cluster) -> Option<String> {
        let start = Some(self.offsets.start).filter(|start| *start > 1 && !self.is_single())?;
        // A read from an offset fails unless the nodes know that none of its events is missing.
        let mut has_older = false;
        let searched = cluster.subscribe(StartAt::Offset(1), &self.topic).map_err(Failure::from).and_then(
            |subscriber| {
                read(subscriber, start - 1, |_| {
                    has_older = true;
                    Ok(())
                })
            },
        );
        (has_older || searched.is_err()).then(|| {
            format!(
                "retention may have deleted dead letters before offset {start}, which are not published now; to keep them for longer, \
                 use `tercet topic keep '*.dead-letter'`"
            )
        })
    }

    pub(super) fn describe_foreign(&self) -> Option<String> {
        let first = self.all().find(|letter| letter.is_foreign)?.offset;
        Some(format!(
            "another program has written dead letters, the first one at offset {first}. If they are from another cluster, check the \
             result: timestamps, retries and erasures there are unknown, and letters with equal {OFFSET}, {TOPIC} and body count as \
             one event"
        ))
    }

    pub(super) fn describe_erased(&self) -> Option<String> {
        let count = self.all().filter(|letter| letter.is_erased).count() as u64;
        (count > 0).then(|| {
            format!(
                "left out {}",
                counted(count, "dead letter that is erased", "dead letters that are erased")
            )
        })
    }

    pub(super) fn topic(&self) -> &str {
        &self.topic
    }

    pub(super) const fn is_single(&self) -> bool {
        self.single.is_some()
    }

    pub(super) fn all(&self) -> impl DoubleEndedIterator<Item = &Letter> {
        self.by_offset.values()
    }

    pub(super) fn within(&self, offsets: Range<u64>) -> impl Iterator<Item = &Letter> {
        // `range` would panic if the end preceded the start.
        self.by_offset.range(offsets.start..offsets.end.max(offsets.start)).map(|(_, letter)| letter)
    }

    /// The original events of the letters within `offsets`.
    pub(super) fn events_within(&self, offsets: Range<u64>) -> BTreeSet<u64> {
        self.within(offsets).map(|letter| letter.event).collect()
    }

    pub(super) fn are_neighbours(&self, one: &Letter, next: &Letter) -> bool {
        self.within(one.offset + 1..next.offset).next().is_none()
    }

    /// One letter for each event that the user wants, in order. The newest letter counts, because retention deletes it last. But a copy
    /// never replaces an earlier letter, and erased letters are left out.
    pub(super) fn choose(&self) -> Vec<&Letter> {
        let wanted = self.single.map(|offset| self.events_within(offset..offset.saturating_add(1)));
        let mut by_event = BTreeMap::new();
        for letter in self.all().filter(|letter| !letter.is_erased) {
            let is_wanted = wanted.as_ref().is_none_or(|events| events.contains(&letter.event));
            let is_needless_copy = || letter.is_copy && by_event.contains_key(&letter.event);
            if is_wanted && !is_needless_copy() {
                by_event.insert(letter.event, letter);
            }
        }
        let mut chosen: Vec<_> = by_event.into_values().collect();
        chosen.sort_by_key(|letter| letter.offset);
        chosen
    }

    pub(super) fn describe_invalid(&self) -> Option<String> {
        let first = self.invalid.first().filter(|_| !self.is_single())?;
        Some(format!(
            "left out {} in '{}' without a valid attribute {TOPIC}, the first one at offset {first}",
            counted(self.invalid.len() as u64, "event", "events"),
            self.topic.escape_debug()
        ))
    }

    pub(super) fn explain_missing(&self, name: &str, offset: u64) -> Failure {
        let advice =
            format!("`tercet subscribe --until-end --json --topic={}` shows all", shell_word(&self.topic));
        let line =
            format!("no dead letter of consumer '{}' is at offset {offset}; {advice}", name.escape_debug());
        Failure { kind: Some(ErrorKind::NotFound), ..Failure::new(FAILED, line) }
    }
}

/// The offset alone isn't enough: a letter from another cluster can name the same offset for a different event.
pub(super) fn identify_event(offset: u64, topic: &str, body: &[u8]) -> u64 {
    [&offset.to_le_bytes(), topic.as_bytes(), body].into_iter().fold(0, hash64)
}

/// Sends the event of a letter to its original topic, with the letter's offset as an attribute. Without `original_unix_ns`, the event
/// gets the letter's timestamp. The caller must flush the publisher.
pub(super) fn send(
    publisher: &mut Publisher,
    letter: &StoredEvent<'_>,
    original_unix_ns: Option<u64>,
) -> Result<(), Failure> {
    let topic = original_topic(letter).expect("only valid letters are chosen");
    let offset = letter.offset.to_string();
    let mut attributes = vec![(DEAD_LETTER_ATTRIBUTE, offset.as_bytes())];
    attributes.extend(event_attributes(letter));
    let event = Event::new(topic, letter.body).with_priority(letter.priority).with_attributes(&attributes);
    publisher.send(event.with_timestamp_unix_ns(original_unix_ns.unwrap_or(letter.timestamp_unix_ns)))?;
    Ok(())
}

/// The attributes of the event, without those that its dead letter has added. If the event is a dead letter too, it has some of the
/// same names, after the added ones.
fn event_attributes<'a>(letter: &StoredEvent<'a>) -> impl Iterator<Item = (&'a str, &'a [u8])> {
    let mut added = vec![TOPIC, OFFSET, LETTER_ERROR_ATTRIBUTE];
    letter.attributes().filter(move |(name, _)| {
        // Only the first attribute with each of these names was added by the letter.
        let left = added.len();
        added.retain(|own| own != name);
        // With its id, the event would be a duplicate of itself.
        added.len() == left
            && ![
                POSITION,
                DEAD_LETTER_ATTRIBUTE,
                ID_ATTRIBUTE,
                INPUT_ATTRIBUTE,
                SUM_ATTRIBUTE,
                WRITES_ATTRIBUTE,
            ]
            .contains(name)
    })
}

fn original_topic<'a>(letter: &StoredEvent<'a>) -> Option<&'a str> {
    attribute(letter, TOPIC).filter(|topic| validate_topic(topic).is_ok())
}

/// A filter for the topics where the events of these letters were.
pub(super) fn cover_topics<'a>(letters: impl IntoIterator<Item = &'a Letter>) -> String {
    let mut topics = letters.into_iter().map(|letter| letter.topic.as_str());
    let first = topics.next().expect("there is a letter to publish");
    topics.fold(first.to_owned(), |filter, topic| widen(&filter, topic))
}

/// The narrowest filter that covers `filter` and `topic`: their common prefix, followed by `*`. A filter that the consumer has used for all
/// these topics is at least as wide. So a client with that consumer's permissions may use the result.
fn widen(filter: &str, topic: &str) -> String {
    if filter == topic {
        return topic.to_owned();
    }
    let prefix = filter.strip_suffix('*').unwrap_or(filter);
    let is_common = |at: &usize| topic.is_char_boundary(*at) && prefix.get(..*at) == topic.get(..*at);
    let end = (0..=prefix.len().min(topic.len())).rev().find(is_common).unwrap_or(0);
    format!("{}*", &topic[..end])
}

#[cfg(test)]
mod tests {
    use super::widen;

    #[test]
    fn filter_selects_all_topics_and_little_more() {
        for (filter, topic, expected) in [
            ("orders", "orders", "orders"),
            ("orders.eu", "orders.us", "orders.*"),
            ("orders.*", "orders.us", "orders.*"),
            ("orders.*", "order", "order*"),
            ("orders", "orders.us", "orders*"),
            ("größe", "grün", "gr*"),
            ("a", "b", "*"),
        ] {
            assert_eq!(widen(filter, topic), expected);
        }
    }
}
