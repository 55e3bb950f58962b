//! The dead letters of a consumer, and the events in them.
//!
//! A *dead letter* is the copy of an event that a consumer has given up, in the topic `NAME.dead-letter`. Its attributes name the original.
//! [`Letters`] reads all letters without their bodies, and chooses one letter for each event. It changes nothing in the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use tercet_client::{Cluster, Error, Event, Read, ReadFrom, Reading, StartAt, StoredEvent};
use tercet_core::base::checksum::hash64;
use tercet_core::base::ids::Offset;
use tercet_core::base::shell::shell_word;
use tercet_core::base::text::shown;
use tercet_core::base::units::counted;
use tercet_core::entry::{
    BLANK_LETTER_ATTRIBUTE, DEAD_LETTER_ATTRIBUTE, DEAD_LETTER_SUFFIX, ID_ATTRIBUTE, INCOMPLETE_LETTER,
    INPUT_ATTRIBUTE, LETTER_ERROR_ATTRIBUTE, RETRY_ATTRIBUTE, Replay, SUM_ATTRIBUTE, WRITES_ATTRIBUTE,
    consumer_of, partition_of, validate_topic,
};

use super::{attribute, read};

/// The attribute of a dead letter that has the topic of the original event.
const TOPIC: &str = "tercet.topic";
/// The attribute with the offset of the original event.
const OFFSET: &str = "tercet.offset";
/// The position of the consumer that published the letter.
const POSITION: &str = "tercet.position";

/// A dead letter without its body, which can be large.
pub(super) struct Letter {
    pub offset: u64,
    /// Identifies the original event. One event has several letters if a consumer was reset, or a service was added again.
    pub event: u64,
    /// The offset of the original event, as the letter names it.
    pub original: u64,
    /// The topic of its event.
    pub topic: String,
    /// A consumer of the dead letters has given up this letter, and a retry has copied it for that consumer.
    pub is_copy: bool,
    /// A reset has given the consumer its event again.
    pub is_replayed: bool,
    /// Some attributes of its event did not fit.
    pub is_incomplete: bool,
    /// Neither the consumer nor a retry has written it. It may come from another cluster.
    pub is_foreign: bool,
}

#[derive(Default)]
pub(super) struct Letters {
    /// The topic of the dead letters.
    topic: String,
    by_offset: BTreeMap<u64, Letter>,
    /// All stored letters of these offsets were read.
    pub(super) offsets: Range<u64>,
    /// The offsets of the events in the topic that name no valid original topic.
    invalid: BTreeSet<u64>,
    /// The offset of the only letter that the user wants.
    single: Option<u64>,
    /// The consumer's replay in each partition.
    replays: Vec<Replay>,
    /// Why some letters can be missing.
    warnings: Vec<String>,
}

impl Letters {
    /// Reads all letters, even if the user wants only the letter at `single`: its event may have a newer letter.
    pub(super) fn read(
        cluster: &Cluster,
        name: &str,
        single: Option<u64>,
        replays: &[Replay],
    ) -> Result<Self, Error> {
        let mut letters = Self {
            topic: format!("{name}.dead-letter"),
            single,
            replays: replays.to_vec(),
            ..Self::default()
        };
        let last = cluster.last_offset()?.unwrap_or(0);
        let earliest = ReadFrom::At(StartAt::Earliest);
        let Reading { subscriber, warnings, .. } =
            cluster.open_read(&Read::new(&[&letters.topic], earliest))?;
        letters.warnings = warnings;
        letters.offsets = subscriber.position().offset..last + 1;
        read(cluster, subscriber, last + 1, |letter| letters.add(&letter))?;
        // A node can still have a letter before the earliest offset.
        if let Some(offset) = single.filter(|offset| *offset < letters.offsets.start) {
            let subscriber = cluster.subscribe(StartAt::Offset(offset), &letters.topic)?;
            read(cluster, subscriber, offset + 1, |letter| letters.add(&letter))?;
        }
        Ok(letters)
    }

    /// Adds a letter to `by_offset`, or its offset to `invalid`. An invalid letter is an error only if the user has named it.
    fn add(&mut self, letter: &StoredEvent<'_>) -> Result<(), Error> {
        let offset = letter.offset;
        if letter.attributes.get(BLANK_LETTER_ATTRIBUTE).is_some() {
            return Ok(());
        }
        let Some(topic) = original_topic(letter) else {
            if self.single == Some(offset) {
                let text = format!(
                    "the event at offset {offset} has no valid attribute {TOPIC}, so it can't be published again"
                );
                return Err(Error::unknown_letter(text));
            }
            self.invalid.insert(offset);
            return Ok(());
        };
        // A letter without the offset of its event gets a unique placeholder, far above all real offsets.
        let original =
            attribute(letter, OFFSET).and_then(|text| text.parse().ok()).unwrap_or(u64::MAX - offset);
        let event = identify_event(original, topic, letter.body);
        // A retry has this attribute first. A consumer's own letter begins with other attributes.
        let is_copy = letter.attributes().next().is_some_and(|(name, _)| name == DEAD_LETTER_ATTRIBUTE);
        let is_own = self.topic.strip_suffix(DEAD_LETTER_SUFFIX) == Some(consumer_of(letter.producer));

        // An event precedes its letter, unless the letter is foreign.
        let event_offset = Offset(original.min(offset));
        // A replay counts the offsets of this cluster. The letter has the key of its event, and so its partition.
        let partition =
            if self.replays.len() > 1 { partition_of(event_offset, letter.attributes) } else { 0 };
        let is_replayed = is_own
            && self
                .replays
                .get(partition)
                .is_some_and(|replay| replay.replaces(Offset(offset), event_offset));
        let found = Letter {
            offset,
            event,
            original,
            topic: topic.to_owned(),
            is_copy,
            is_replayed,
            is_incomplete: attribute(letter, LETTER_ERROR_ATTRIBUTE)
                .is_some_and(|error| error.starts_with(INCOMPLETE_LETTER)),
            is_foreign: !is_own && !is_copy,
        };
        self.by_offset.insert(offset, found);
        Ok(())
    }

    /// Invalid letters stay in the log, so they must not make each later command fail.
    pub(super) fn list_warnings(&self, cluster: &Cluster) -> Vec<String> {
        let own = [self.describe_invalid(), self.describe_foreign(), self.describe_deleted(cluster)];
        own.into_iter().flatten().chain(self.warnings.iter().cloned()).collect()
    }

    /// Without this, lost letters would look as if no event had failed.
    fn describe_deleted(&self, cluster: &Cluster) -> Option<String> {
        let start = Some(self.offsets.start).filter(|start| *start > 1 && !self.is_single())?;
        // A read from an offset fails unless the nodes know that none of its events is missing.
        let mut has_older = false;
        let searched = cluster.subscribe(StartAt::Offset(1), &self.topic).and_then(|subscriber| {
            read(cluster, subscriber, start, |_| {
                has_older = true;
                Ok(())
            })
        });
        (has_older || searched.is_err()).then(|| {
            format!(
                "retention may have deleted dead letters before offset {start}, which are not published now; to keep them for longer, \
                 use `tercet topic keep '*.dead-letter'`"
            )
        })
    }

    fn describe_foreign(&self) -> Option<String> {
        let first = self.all().find(|letter| letter.is_foreign)?.offset;
        Some(format!(
            "another program has written dead letters, the first one at offset {first}. If they are from another cluster, check the \
             result: timestamps, retries and erasures there are unknown, and letters with equal {OFFSET}, {TOPIC} and body count as \
             one event"
        ))
    }

    pub(super) fn topic(&self) -> &str {
        &self.topic
    }

    const fn is_single(&self) -> bool {
        self.single.is_some()
    }

    pub(super) fn all(&self) -> impl DoubleEndedIterator<Item = &Letter> {
        self.by_offset.values()
    }

    pub(super) fn has(&self, offset: u64) -> bool {
        self.by_offset.contains_key(&offset)
    }

    pub(super) fn within(&self, first: u64, last: u64) -> impl Iterator<Item = &Letter> {
        self.by_offset
            .range(first..)
            .map(|(_, letter)| letter)
            .take_while(move |letter| letter.offset <= last)
    }

    /// One letter for each event that the user wants, in order. The newest letter counts, because retention deletes it last. But a copy
    /// never replaces an earlier letter.
    pub(super) fn choose(&self) -> Vec<&Letter> {
        let wanted = self.single.map(|offset| self.by_offset.get(&offset).map(|letter| letter.event));
        let mut by_event = BTreeMap::new();
        for letter in self.all() {
            let is_wanted = wanted.is_none_or(|event| event == Some(letter.event));
            let is_needless_copy = || letter.is_copy && by_event.contains_key(&letter.event);
            if is_wanted && !is_needless_copy() {
                by_event.insert(letter.event, letter);
            }
        }
        let mut chosen: Vec<_> = by_event.into_values().collect();
        chosen.sort_by_key(|letter| letter.offset);
        chosen
    }

    fn describe_invalid(&self) -> Option<String> {
        let first = self.invalid.first().filter(|_| !self.is_single())?;
        Some(format!(
            "left out {} in '{}' without a valid attribute {TOPIC}, the first one at offset {first}",
            counted(self.invalid.len() as u64, "event", "events"),
            shown(&self.topic)
        ))
    }

    pub(super) fn explain_missing(&self, name: &str, offset: u64) -> Error {
        let advice =
            format!("`tercet subscribe --until-end --json --topic={}` shows all", shell_word(&self.topic));
        let line = format!("no dead letter of consumer '{}' is at offset {offset}; {advice}", shown(name));
        Error::unknown_letter(line)
    }
}

/// The offset alone isn't enough: a letter from another cluster can name the same offset for a different event.
pub(super) fn identify_event(offset: u64, topic: &str, body: &[u8]) -> u64 {
    [&offset.to_le_bytes(), topic.as_bytes(), body].into_iter().fold(0, hash64)
}

impl Letter {
    /// Passes the retry of this letter to `send`. Without `original_unix_ns`, it gets the letter's timestamp.
    pub(super) fn with_retry<T>(
        &self,
        stored: &StoredEvent<'_>,
        original_unix_ns: Option<u64>,
        send: impl FnOnce(Event<'_>) -> T,
    ) -> T {
        let offset = self.offset.to_string();
        // An event precedes its letter, unless the letter is foreign.
        let original = self.original.min(self.offset).to_string();
        let mut attributes =
            vec![(DEAD_LETTER_ATTRIBUTE, offset.as_bytes()), (RETRY_ATTRIBUTE, original.as_bytes())];
        attributes.extend(event_attributes(stored));
        let event =
            Event::new(&self.topic, stored.body).with_priority(stored.priority).with_attributes(&attributes);
        send(event.with_timestamp_unix_ns(original_unix_ns.unwrap_or(stored.timestamp_unix_ns)))
    }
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
                RETRY_ATTRIBUTE,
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
