//! Publishes dead letters again, once for each event.
//!
//! 1. It finds the letters.
//! 2. It opens the producer `NAME/retry`. This ends an earlier command, which can then add nothing any more.
//! 3. It searches the log for events of this producer. Their attribute `tercet.dead_letter` has the offset of the letter.
//! 4. It publishes the other letters.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::base::units::counted;
use crate::cli::terminal::exit::{FAILED, Failure, UNAVAILABLE};
use crate::cli::terminal::log_lines::print_stderr;
use crate::entry::{DEAD_LETTER_ATTRIBUTE, ID_ATTRIBUTE, consumer_of, validate_topic};
use crate::{Cluster, Error, ErrorKind, Event, Publisher, StartAt, StoredEvent};

/// The topic where the event of a dead letter was.
const TOPIC: &str = "tercet.topic";
/// Its offset.
const OFFSET: &str = "tercet.offset";
/// Why the consumer gave it up.
const ERROR: &str = "tercet.error";
/// The position of the consumer that published the letter.
const POSITION: &str = "tercet.position";
/// The longest poll: the position can reach the end without another event.
const WAIT: Duration = Duration::from_millis(20);
const NO_PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);

/// The result of a retry_letters.
pub struct Retried {
    pub published: usize,
    pub published_before: usize,
    /// A warning for the user.
    pub warning: Option<String>,
}

impl Retried {
    pub fn to_json(&self, name: &str) -> Value {
        json!({ "name": name, "published": self.published, "published_before": self.published_before })
    }
}

/// Publishes all dead letters of a consumer again, or the one at `offset`.
pub fn retry(cluster: &Cluster, name: &str, offset: Option<u64>) -> Result<Retried, Failure> {
    // All partitions have one topic for them.
    let name = consumer_of(name);
    // The letters of a deleted consumer are still there.
    let unknown = match cluster.consumer_status(name) {
        Err(error @ Error::UnknownConsumer { .. }) => Some(error),
        known => known.map(|_| None)?,
    };
    let letters = Letters::find(cluster, name, offset)?;
    if let (Some(offset), Some(_)) = (offset, letters.without_topic) {
        return Err(Failure::new(
            FAILED,
            format!(
                "the event at offset {offset} has no valid attribute {TOPIC}, so it can't be published again"
            ),
        ));
    }
    let total = letters.chosen.len();
    if total == 0 && letters.without_topic.is_none() {
        if let Some(error) = unknown {
            return Err(error.into());
        }
        if let Some(offset) = offset {
            return Err(letters.explain_missing(name, offset));
        }
    }
    let published = if total > 0 { letters.publish(cluster, name)? } else { 0 };
    // They stay in the log, so they must not make each later retry_letters fail.
    let warning = letters.without_topic.map(|(first, count)| {
        let topic = letters.topic.escape_debug();
        format!(
            "warning: left out {} in '{topic}' without a valid attribute {TOPIC}, the first one at offset {first}",
            counted(count as u64, "event", "events")
        )
    });
    Ok(Retried { published, published_before: total - published, warning })
}

/// Dead letters of a consumer. Their bodies can be large, so they are read again later.
struct Letters {
    topic: String,
    /// The letters to publish, by the offsets of their events. One event has several if a consumer was reset, or a service was
    /// added again. The newest one counts, because retention deletes it last.
    chosen: BTreeMap<u64, u64>,
    /// The events of all letters, by the offsets of the letters.
    events: BTreeMap<u64, u64>,
    /// Selects all topics where their events were.
    original_topics: Option<String>,
    /// The first letter without a valid original topic, and the number of them.
    without_topic: Option<(u64, usize)>,
    /// The user has chosen one letter.
    is_single: bool,
}

impl Letters {
    /// Finds all letters, or the one at `offset`.
    fn find(cluster: &Cluster, name: &str, offset: Option<u64>) -> Result<Self, Failure> {
        let topic = format!("{name}.dead-letter");
        let mut letters = Self {
            topic,
            chosen: BTreeMap::new(),
            events: BTreeMap::new(),
            original_topics: None,
            without_topic: None,
            is_single: offset.is_some(),
        };
        let last = cluster.last_offset()?.unwrap_or(0);
        let (start, end) = match offset {
            Some(offset) if offset > last => return Ok(letters),
            Some(offset) => (StartAt::Offset(offset), offset),
            None => (StartAt::Earliest, last),
        };
        let topic = letters.topic.clone();
        read(cluster, (start, end), &topic, |letter| {
            letters.add(&letter);
            Ok(())
        })?;
        if let Some(&event) = offset.and_then(|offset| letters.events.get(&offset)) {
            // Another letter of the same event may have been published.
            read(cluster, (StartAt::Earliest, last), &topic, |letter| {
                if original_topic(&letter).is_some() && event_offset(&letter) == event {
                    letters.add(&letter);
                }
                Ok(())
            })?;
        }
        Ok(letters)
    }

    fn explain_missing(&self, name: &str, offset: u64) -> Failure {
        let (name, topic) = (name.escape_debug(), self.topic.escape_debug());
        let advice = format!("`tercet subscribe --until-end --json --topic '{topic}'` shows all");
        let line = format!("no dead letter of consumer '{name}' is at offset {offset}; {advice}");
        Failure { kind: Some(ErrorKind::NotFound), ..Failure::new(FAILED, line) }
    }

    fn add(&mut self, letter: &StoredEvent<'_>) {
        let Some(topic) = original_topic(letter) else {
            let (_, count) = self.without_topic.get_or_insert((letter.offset, 0));
            *count += 1;
            return;
        };
        let event = event_offset(letter);
        self.events.insert(letter.offset, event);
        if !(is_copy(letter) && self.chosen.contains_key(&event)) {
            self.chosen.insert(event, letter.offset);
        }
        let wider =
            self.original_topics.as_deref().map_or_else(|| topic.to_owned(), |known| widen(known, topic));
        self.original_topics = Some(wider);
    }

    /// Publishes the events of all letters for which this has not been done yet, and returns their number.
    fn publish(&self, cluster: &Cluster, name: &str) -> Result<usize, Failure> {
        let producer = format!("{name}/retry");
        let mut publisher = cluster.publisher(&producer)?;
        let missing = self.find_missing(cluster, &producer, publisher.next_sequence())?;
        let (Some(first), Some(last)) = (missing.first(), missing.last()) else { return Ok(0) };
        let sent = read(cluster, (StartAt::Offset(*first), *last), &self.topic, |letter| {
            if missing.contains(&letter.offset) { send(&mut publisher, &letter) } else { Ok(()) }
        });
        let flushed = sent.and_then(|()| Ok(publisher.flush()?));
        publisher.abandon();
        flushed.map_err(|failure| {
            let advice = "repeat the command: it publishes only the dead letters that are left";
            Failure::new(failure.code, format!("{}; {advice}", failure.line))
        })?;
        Ok(missing.len())
    }

    /// The letters whose events `producer` has not published. It continues with `next_sequence`.
    fn find_missing(
        &self,
        cluster: &Cluster,
        producer: &str,
        next_sequence: u64,
    ) -> Result<BTreeSet<u64>, Failure> {
        let mut missing = self.chosen.clone();
        let (Some(first), Some(topics)) = (self.events.keys().next(), &self.original_topics) else {
            return Ok(BTreeSet::new());
        };
        // The archive can keep letters longer than the log keeps their topics.
        let first_kept = cluster.subscribe_after_gaps(topics)?.position().offset;
        let (range, mut first_sequence) =
            ((StartAt::Offset(first_kept.max(*first)), cluster.last_offset()?.unwrap_or(0)), next_sequence);
        read(cluster, range, topics, |event| {
            first_sequence =
                if event.producer == producer { first_sequence.min(event.sequence) } else { first_sequence };
            if event.producer == producer
                && let Some(offset) =
                    attribute(&event, DEAD_LETTER_ATTRIBUTE).and_then(|offset| offset.parse().ok())
                && let Some(original) = self.events.get(&offset)
            {
                missing.remove(original);
            }
            Ok(())
        })?;
        // A deleted event of this producer can have been for any older letter.
        let is_doubtful =
            |_: &u64, letter: &mut u64| *letter < first_kept && first_sequence > 1 && !self.is_single;
        let doubtful: Vec<_> = missing.extract_if(.., is_doubtful).map(|(_, letter)| letter).collect();
        if let Some(first) = doubtful.iter().min() {
            print_stderr(format_args!(
                "warning: {} from offset {first} on may have been published before, but retention has deleted that part of the log; to \
                 publish one, name it with --offset",
                counted(doubtful.len() as u64, "dead letter", "dead letters")
            ));
        }
        Ok(missing.into_values().collect())
    }
}

/// Calls `visit` for each event that matches the filter, up to the offset `end`.
fn read(
    cluster: &Cluster,
    (start, end): (StartAt, u64),
    filter: &str,
    mut visit: impl FnMut(StoredEvent<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut subscriber = cluster.subscribe(start, filter)?;
    let mut progress = (subscriber.position().offset, Instant::now());
    while subscriber.position().offset <= end {
        match subscriber.next(WAIT)? {
            Some(event) if event.offset > end => break,
            Some(event) => visit(event)?,
            None => {}
        }
        let position = subscriber.position().offset;
        if position != progress.0 {
            progress = (position, Instant::now());
        } else if progress.1.elapsed() > NO_PROGRESS_TIMEOUT {
            return Err(Failure::new(
                UNAVAILABLE,
                format!(
                    "no progress within {NO_PROGRESS_TIMEOUT:?} at offset {position} of {end}; check with `tercet status` that \
                     the node reaches the leader"
                ),
            ));
        }
    }
    Ok(())
}

fn send(publisher: &mut Publisher, letter: &StoredEvent<'_>) -> Result<(), Failure> {
    let Some(topic) = original_topic(letter) else { return Ok(()) };
    let offset = letter.offset.to_string();
    let mut attributes = vec![(DEAD_LETTER_ATTRIBUTE, offset.as_bytes())];
    attributes.extend(event_attributes(letter));
    let event = Event::new(topic, letter.body).with_priority(letter.priority).with_attributes(&attributes);
    publisher.send(event)?;
    Ok(())
}

/// The attributes of the event, without those that its dead letter has added. If the event is a dead letter too, it has some of the
/// same names, after the added ones.
fn event_attributes<'a>(letter: &StoredEvent<'a>) -> impl Iterator<Item = (&'a str, &'a [u8])> {
    let mut added = vec![TOPIC, OFFSET, ERROR];
    letter.attributes().filter(move |(name, _)| {
        let left = added.len();
        added.retain(|own| own != name);
        // With its id, the event would be a duplicate of itself.
        added.len() == left && ![POSITION, DEAD_LETTER_ATTRIBUTE, ID_ATTRIBUTE].contains(name)
    })
}

/// Whether this command has put the letter back into its topic, after a consumer of the letters had given it up.
fn is_copy(letter: &StoredEvent<'_>) -> bool {
    letter.attributes().next().is_some_and(|(name, _)| name == DEAD_LETTER_ATTRIBUTE)
}

/// The first attribute with this name, if it is text. A dead letter has its own attributes before those of the event.
fn attribute<'a>(event: &StoredEvent<'a>, name: &str) -> Option<&'a str> {
    let (_, value) = event.attributes().find(|(found, _)| *found == name)?;
    std::str::from_utf8(value).ok()
}

/// Where the event of a letter was. A letter that doesn't say so stands for itself.
fn event_offset(letter: &StoredEvent<'_>) -> u64 {
    attribute(letter, OFFSET).and_then(|offset| offset.parse().ok()).unwrap_or(u64::MAX - letter.offset)
}

fn original_topic<'a>(letter: &StoredEvent<'a>) -> Option<&'a str> {
    attribute(letter, TOPIC).filter(|topic| validate_topic(topic).is_ok())
}

/// A filter for the topics of `filter`, and for `topic`. It is never wider than one that the consumer has used for all of them, so
/// a client with limited permissions may use it.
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
