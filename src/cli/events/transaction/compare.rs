//! Compares a duplicate transaction with the events that are stored under its id.
//!
//! The cluster recognizes a duplicate by its id alone. So other writes under a known id would be acknowledged, and lost. The writes of a
//! transaction have consecutive offsets, and the acknowledgement has the first one. This file reads these offsets.
//!
//! Each event also has the number of writes, so a shorter or longer repetition is found without reading beyond it.
//!
//! Topics, keys and bodies count, and whether a row expires. A repetition may compute other times and attributes.

use std::collections::BTreeSet;
use std::time::Instant;

use crate::cli::events::duplicates::READ_TIMEOUT;
use crate::client::UNNAMED_PREFIX;
use crate::entry::{KEY_ATTRIBUTE, ROW_ATTRIBUTE, RowChange, WRITES_ATTRIBUTE};
use crate::{Cluster, Error, Event, StartAt, StoredEvent, Timing};

/// The filter that selects all topics.
const ALL: &str = "";
const TRIMMED: &str = "the log and the archive lack some of them";
const OTHER_COUNT: &str = "it has another number of writes";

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
    /// The write is a timer without a name. Each repetition generates another name, so `keys` has an empty one.
    is_unnamed: bool,
    /// Says whether the event is a put, a delete, or no row.
    row_mark: Option<Vec<u8>>,
    /// A copied row has the attribute of a due time too, but never becomes due.
    has_due_time: bool,
    /// The number of writes, if there are several.
    write_count: Option<Vec<u8>>,
    body: Vec<u8>,
}

impl Content {
    fn of_write(event: Event<'_>, timing: Timing<'_>) -> Result<Self, Error> {
        // `apply` turns a delayed event into its timer. The placeholders affect only the due time and a generated name.
        timing.apply(event, "", u64::MAX, String::new, |applied| {
            let is_unnamed = matches!(timing, Timing::Later(due) if due.name.is_none());
            let has_due_time = !matches!(timing, Timing::Now);
            Ok(Self {
                has_due_time,
                ..Self::new(applied.topic, applied.attributes, applied.body, is_unnamed)
            })
        })
    }

    fn of_stored(event: &StoredEvent<'_>, is_unnamed: bool) -> Self {
        let row = RowChange::find(event.topic, event.attributes(), event.body);
        let has_due_time = row.is_some_and(|row| row.time_of(event.producer).is_some());
        let attributes = Vec::from_iter(event.attributes());
        Self { has_due_time, ..Self::new(event.topic, &attributes, event.body, is_unnamed) }
    }

    fn new(topic: &str, attributes: &[(&str, &[u8])], body: &[u8], is_unnamed: bool) -> Self {
        let values_of = |wanted: &'static str| {
            attributes.iter().filter(move |(name, _)| *name == wanted).map(|(_, value)| value.to_vec())
        };
        let mut keys = Vec::from_iter(values_of(KEY_ATTRIBUTE));
        if let Some(name) = keys.first_mut().filter(|name| is_unnamed && is_generated(name)) {
            name.clear();
        }
        Self {
            topic: topic.to_owned(),
            keys,
            is_unnamed,
            row_mark: values_of(ROW_ATTRIBUTE).next(),
            has_due_time: false,
            write_count: values_of(WRITES_ATTRIBUTE).next(),
            body: body.to_vec(),
        }
    }
}

/// A user's name can have the prefix too, but a generated name also ends with a time in 16 hexadecimal digits.
fn is_generated(name: &[u8]) -> bool {
    let time = name.rsplit(|byte| *byte == b'-').next().unwrap_or_default();
    name.starts_with(UNNAMED_PREFIX.as_bytes()) && time.len() == 16 && time.iter().all(u8::is_ascii_hexdigit)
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
    let mut is_compared = vec![false; expected.len()];
    // Without this check, a client that may not read the first event would wait for offsets that don't exist.
    match cluster.last_offset() {
        Ok(last) if last >= Some(first_offset + expected.len() as u64 - 1) => {}
        Ok(_) => return Ok(Comparison::Different(OTHER_COUNT.to_owned())),
        Err(error) => return Ok(Comparison::Unknown(error.to_string())),
    }

    let mut reason = "one of them is erased".to_owned();
    let started = Instant::now();
    for filter in choose_filters(&cluster, &expected) {
        // Each write can have its own topic, and each missing event can cost a second.
        if filter != ALL && started.elapsed() > READ_TIMEOUT {
            reason = "reading them takes too long".to_owned();
            continue;
        }
        match find_difference(&cluster, filter, first_offset, &expected, &mut is_compared) {
            Ok(Some(difference)) => return Ok(Comparison::Different(difference)),
            Ok(None) if !is_compared.contains(&false) => return Ok(Comparison::Same),
            Ok(None) => {}
            // More permissions would not bring deleted events back.
            Err(Error::Refused { .. }) if reason == TRIMMED => {}
            Err(Error::Refused { .. }) => reason = "this client may not read all of them".to_owned(),
            Err(Error::Trimmed { .. }) => reason = TRIMMED.to_owned(),
            // Each further filter could wait for a timeout.
            Err(error) => return Ok(Comparison::Unknown(error.to_string())),
        }
    }
    Ok(Comparison::Unknown(reason))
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

/// Compares the events that this filter selects, and notes their places in `is_compared`.
fn find_difference(
    cluster: &Cluster,
    filter: &str,
    first_offset: u64,
    expected: &[Content],
    is_compared: &mut [bool],
) -> Result<Option<String>, Error> {
    let mut subscriber = cluster.subscribe(StartAt::Offset(first_offset), filter)?;
    // After a topic's last event, its subscriber would wait for the node's next report of progress.
    let last_of_topic = expected.iter().rposition(|content| content.topic == filter);
    let last_place = last_of_topic.unwrap_or(expected.len() - 1);
    for (place, offset) in (0..=last_place).zip(first_offset..) {
        let is_passed = subscriber.position().offset > offset;
        if !is_passed && let Some(event) = subscriber.look_up(offset, READ_TIMEOUT)? {
            let stored = Content::of_stored(&event, expected[place].is_unnamed);
            if stored.write_count != expected[place].write_count {
                return Ok(Some(OTHER_COUNT.to_owned()));
            }
            if stored != expected[place] {
                return Ok(Some(format!("events[{place}] differs")));
            }
            is_compared[place] = true;
        }
    }
    Ok(None)
}
