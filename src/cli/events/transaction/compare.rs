//! Compares a duplicate transaction with the events that are stored under its id.
//!
//! The cluster recognizes a duplicate by its id alone. So other writes under a known id would be acknowledged, and lost. The writes of a
//! transaction have consecutive offsets, and the acknowledgement has the first one. This file reads these offsets.
//!
//! The log has no mark at the end of a transaction. But a producer has only one transaction in flight, so its events in one entry are
//! one transaction. A reader of all topics therefore sees at the next offset whether the stored transaction is longer.
//!
//! As for `publish --id`, only topics, keys and bodies count. A repetition may compute other times and attributes.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Instant;

use crate::cli::events::duplicates::{READ_TIMEOUT, is_generated};
use crate::entry::{KEY_ATTRIBUTE, ROW_ATTRIBUTE};
use crate::{Cluster, Error, Event, StartAt, StoredEvent, Timing};

/// The filter that selects all topics.
const ALL: &str = "";

pub enum Comparison {
    Same,
    /// The text says where.
    Different(String),
    /// No difference was found, but a stored event can't be read. The text says why.
    Unknown(String),
}

/// The parts of an event that a repetition must reproduce.
#[derive(PartialEq, Eq)]
struct Content {
    topic: String,
    /// A delayed event can have two: the name of its timer, and its own key.
    keys: Vec<Vec<u8>>,
    /// Says whether the event is a put, a delete, or no row.
    row_mark: Option<Vec<u8>>,
    body: Vec<u8>,
}

impl Content {
    fn of_write(event: Event<'_>, timing: Timing<'_>) -> Result<Self, Error> {
        // `apply` turns a delayed event into its timer. The placeholders affect only the due time and a generated name.
        timing.apply(event, "", u64::MAX, String::new, |it| Ok(Self::new(it.topic, it.attributes, it.body)))
    }

    fn new(topic: &str, attributes: &[(&str, &[u8])], body: &[u8]) -> Self {
        let values_of = |wanted: &'static str| {
            let given = attributes.iter().filter(|attribute| !is_generated(topic, **attribute));
            given.filter(move |(name, _)| *name == wanted).map(|(_, value)| value.to_vec())
        };
        Self {
            topic: topic.to_owned(),
            keys: values_of(KEY_ATTRIBUTE).collect(),
            row_mark: values_of(ROW_ATTRIBUTE).next(),
            body: body.to_vec(),
        }
    }
}

/// All events of one transaction have the same origin.
#[derive(Clone, PartialEq, Eq)]
struct Origin {
    producer: String,
    index: u64,
}

/// A stored event that was read.
#[derive(Clone)]
struct Found {
    origin: Origin,
    has_same_content: bool,
}

impl Found {
    fn new(event: &StoredEvent<'_>, expected: Option<&Content>) -> Self {
        let content = Content::new(event.topic, &Vec::from_iter(event.attributes()), event.body);
        let origin = Origin { producer: event.producer.to_owned(), index: event.index };
        Self { origin, has_same_content: expected == Some(&content) }
    }
}

/// `first_offset` is the offset of the stored event with the id. The error is for a write that is not valid.
pub fn compare(
    cluster: &Cluster,
    writes: &[(Event<'_>, Timing<'_>)],
    first_offset: u64,
) -> Result<Comparison, Error> {
    let expected = writes.iter().map(|(event, timing)| Content::of_write(*event, *timing));
    let expected = expected.collect::<Result<Vec<_>, _>>()?;
    let cluster = cluster.clone().with_timeout(READ_TIMEOUT);
    let log_end = match cluster.last_offset() {
        Ok(last) => last.unwrap_or(0) + 1,
        Err(error) => return Ok(Comparison::Unknown(error.to_string())),
    };
    let writes_end = first_offset + expected.len() as u64;
    if log_end < writes_end {
        return Ok(Comparison::Different("fewer events are stored there".to_owned()));
    }

    let offsets = first_offset..log_end.min(writes_end + 1);
    let mut found = vec![None; expected.len() + 1];
    let mut reason = "one of them is erased".to_owned();
    let started = Instant::now();
    for filter in choose_filters(&cluster, &expected) {
        // Each write can have its own topic, and each missing event can cost a second.
        if filter != ALL && started.elapsed() > READ_TIMEOUT {
            reason = "reading them takes too long".to_owned();
            continue;
        }
        match read(&cluster, filter, offsets.clone(), &expected, &mut found) {
            Ok(()) if found[..expected.len()].iter().all(Option::is_some) => break,
            Ok(()) => {}
            Err(Error::Refused { .. }) => reason = "this client may not read all of them".to_owned(),
            Err(Error::Trimmed { .. }) => reason = "the log and the archive lack some of them".to_owned(),
            // Each further filter could wait for a timeout.
            Err(error) => return Ok(judge(&found, error.to_string())),
        }
    }
    Ok(judge(&found, reason))
}

/// Only [`ALL`] finds an event that has another topic. But only its own topic finds an event in the archive, or with few permissions.
fn choose_filters<'a>(cluster: &Cluster, expected: &'a [Content]) -> Vec<&'a str> {
    let topics = BTreeSet::from_iter(expected.iter().map(|content| content.topic.as_str()));
    match cluster.certificate_name {
        // The node would log a refusal for each ordinary repetition.
        Some(_) => topics.into_iter().chain([ALL]).collect(),
        None => [ALL].into_iter().chain(topics).collect(),
    }
}

/// Adds the events that this filter selects to `found`, which has a place for each offset.
fn read(
    cluster: &Cluster,
    filter: &str,
    offsets: Range<u64>,
    expected: &[Content],
    found: &mut [Option<Found>],
) -> Result<(), Error> {
    let mut subscriber = cluster.subscribe(StartAt::Offset(offsets.start), filter)?;
    // After a topic's last event, its subscriber would wait for the node's next report of progress.
    let last_of_topic = expected.iter().rposition(|content| content.topic == filter);
    let last_place = last_of_topic.unwrap_or(expected.len());
    for (place, offset) in (0..=last_place).zip(offsets) {
        let is_passed = subscriber.position().offset > offset;
        if !is_passed && let Some(event) = subscriber.look_up(offset, READ_TIMEOUT)? {
            found[place] = Some(Found::new(&event, expected.get(place)));
        }
    }
    Ok(())
}

/// `reason` says why events are missing, if any are.
fn judge(found: &[Option<Found>], reason: String) -> Comparison {
    let (next, writes) = found.split_last().expect("a place for the event after the writes");
    let origin = writes.iter().flatten().next().map(|first| &first.origin);
    let is_part = |event: &Found| Some(&event.origin) == origin;
    let differs = |event: &Found| !event.has_same_content || !is_part(event);
    if let Some(place) = writes.iter().position(|event| event.as_ref().is_some_and(differs)) {
        return Comparison::Different(format!("events[{place}] differs"));
    }
    if next.as_ref().is_some_and(is_part) {
        return Comparison::Different("more events are stored there".to_owned());
    }
    if writes.iter().all(Option::is_some) { Comparison::Same } else { Comparison::Unknown(reason) }
}
