//! Publishes dead letters again, once for each event.
//!
//! The published copy of an event names its dead letter. But the copy is no lasting evidence, because an erasure or retention can remove
//! it before the letter. So the command keeps a [`record`] of its own:
//!
//! 1. It finds the letters, and opens the producer `NAME/retry`. This ends an earlier command, which can then add nothing any more.
//! 2. It reads the record. If that doesn't explain each sequence of the producer, it searches for the [`copies`].
//! 3. It records which letters get the next sequences, and then publishes them. After a kill, the producer's sequence shows how far
//!    it got.
//!
//! If neither the record nor a copy decides, the letter is *doubtful*. The command then warns, and publishes it only on request.
//!
//! A *dead letter*, or *letter*, contains an event that the consumer `NAME` has given up. A retry publishes that event to its original
//! topic, and opens and deletes producers for the record. It deletes no letter, and doesn't move the consumer.

mod copies;
mod erasures;
mod letters;
mod record;
mod timestamps;

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use self::letters::{Letter, Letters};
use self::record::{Batch, Progress, Record};
use self::timestamps::Timestamps;
use crate::base::units::counted;
use crate::cli::terminal::exit::{FAILED, Failure, UNAVAILABLE};
use crate::cli::terminal::output::print_stderr;
use crate::entry::{RETRY_SUFFIX, consumer_of};
use crate::{Cluster, Error, ErrorKind, Publisher, StartAt, StoredEvent, Subscriber};

/// The longest poll: the position can reach the end without another event.
const WAIT: Duration = Duration::from_millis(20);
const NO_PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);

/// The result of [`retry`].
#[derive(Default)]
pub struct Retried {
    pub published: usize,
    /// The number of events that were left out because an earlier retry has published them.
    pub published_before: usize,
    /// The lines that were printed to stderr.
    warnings: Vec<String>,
}

impl Retried {
    /// Prints at once, because the command can be killed before it has a result.
    fn warn(&mut self, warnings: impl IntoIterator<Item = String>) {
        for warning in warnings {
            print_stderr(format_args!("warning: {warning}"));
            self.warnings.push(warning);
        }
    }

    pub fn to_json(&self, name: &str) -> Value {
        let mut object =
            json!({ "name": name, "published": self.published, "published_before": self.published_before });
        if !self.warnings.is_empty() {
            object["warnings"] = json!(self.warnings);
        }
        object
    }
}

/// Publishes all dead letters of a consumer again, or the one at `offset`.
pub fn retry(cluster: &Cluster, name: &str, offset: Option<u64>) -> Result<Retried, Failure> {
    // The name of a partition becomes the name of its consumer, because all partitions share one topic for their dead letters.
    let name = consumer_of(name);
    // A deleted consumer leaves its letters behind. So an unknown name is an error only if it has no letters.
    let unknown = match cluster.consumer_status(name) {
        Err(error @ Error::UnknownConsumer { .. }) => Some(error),
        known => known.map(|_| None)?,
    };
    let mut letters = Letters::read_all(cluster, name, offset)?;
    let is_empty = letters.choose().is_empty();
    let has_invalid = letters.describe_invalid().is_some();
    if let Some(error) = unknown.filter(|_| is_empty && !has_invalid) {
        return Err(error.into());
    }
    if let Some(offset) = offset.filter(|_| is_empty) {
        return Err(letters.explain_missing(name, offset));
    }
    let mut retried = if is_empty { Retried::default() } else { publish(cluster, name, &mut letters)? };
    // Invalid letters stay in the log, so they must not make each later command fail.
    retried.warn(letters.describe_invalid());
    retried.warn(letters.describe_erased());
    retried.warn(letters.describe_foreign());
    retried.warn(letters.describe_deleted(cluster));
    retried.warn(letters.warnings);
    Ok(retried)
}

/// Publishes the chosen letters whose events were not published before.
fn publish(cluster: &Cluster, name: &str, letters: &mut Letters) -> Result<Retried, Failure> {
    let producer = format!("{name}{RETRY_SUFFIX}");
    let mut publisher = cluster.publisher(&producer)?;
    // Opening the producer has ended any earlier retry. That retry may have published letters that are newer than the first read.
    letters.read_newer(cluster)?;
    let mut retried = Retried::default();
    let result = publish_missing(cluster, &producer, &mut publisher, letters, &mut retried);
    // This closes the publisher without waiting. A success has flushed all events, and after a failure the next retry finds what is left.
    publisher.abandon();
    let Err(failure) = result else { return Ok(retried) };
    let advice = "repeat the command: it publishes only the dead letters that are left";
    // A client of HTTP doesn't see stderr, and its next request has no warnings for the letters that are done.
    retried.warnings.insert(0, format!("{}; {advice}", failure.line));
    Err(Failure::new(failure.code, retried.warnings.join(". Also, ")))
}

fn publish_missing(
    cluster: &Cluster,
    producer: &str,
    publisher: &mut Publisher,
    letters: &Letters,
    retried: &mut Retried,
) -> Result<(), Failure> {
    let mut record = Record::read(cluster, producer, publisher)?;
    let mut progress = compute_progress(cluster, &mut record, letters, publisher.next_sequence())?;
    let (before, mut missing): (Vec<_>, Vec<_>) =
        letters.choose().into_iter().partition(|letter| progress.published.contains(&letter.event));

    // A doubtful letter is published only if the user has named it.
    let doubtful_events = letters.events_within(0..progress.doubt_before);
    let forgotten = progress.forgotten;
    let is_doubtful =
        |letter: &Letter| doubtful_events.contains(&letter.event) || forgotten.contains(letter.named_offset);
    let doubtful: Vec<_> = missing.iter().copied().filter(|letter| is_doubtful(letter)).collect();
    if !letters.is_single() {
        missing.retain(|letter| !is_doubtful(letter));
    }

    retried.warn(describe_doubt(&doubtful, letters.is_single()));
    retried.warn(describe_return_of_erased(&missing));
    retried.warn(describe_rows(&missing));
    retried.warn(describe_incomplete(&missing));
    let mut timestamps = Timestamps::read(cluster, &missing);
    retried.warn(timestamps.warning.take());
    if missing.iter().any(|letter| letter.may_be_erased) {
        let warning = "this may publish erased events again. To check that, the client must be allowed to read their topics";
        retried.warn([warning.to_owned()]);
    }

    // The record describes a batch as a range of offsets, so no other letter may lie between the letters of a batch.
    for neighbours in missing.chunk_by(|one, next| letters.are_neighbours(one, next)) {
        record.save(letters, &progress, publisher.next_sequence(), Batch::of(neighbours))?;
        send_all(cluster, publisher, letters, neighbours, &timestamps)?;
        progress.published.extend(neighbours.iter().map(|letter| letter.event));
    }
    // The empty batch records that this retry has finished, so the next retry needs no search for copies.
    record.save(letters, &progress, publisher.next_sequence(), Batch::default())?;

    retried.warn(record.describe_refusal().filter(|_| !missing.is_empty()));
    retried.published = missing.len();
    retried.published_before = before.len();
    Ok(())
}

/// Finds out which events the producer has published before `next_sequence`. If this client may not search all topics, this also turns off
/// the saving of `record`.
fn compute_progress(
    cluster: &Cluster,
    record: &mut Record<'_>,
    letters: &Letters,
    next_sequence: u64,
) -> Result<Progress, Failure> {
    if record.explains(next_sequence) {
        return Ok(record.compute_progress(letters, None));
    }
    let search = |topics: &str| copies::search(cluster, record.producer(), next_sequence, letters, topics);
    let copies = match search(&letters::cover_topics(letters.all())) {
        // The client may still be allowed to read the topic of its single letter. That search misses other copies, so nothing is recorded.
        Err(failure) if failure.kind == Some(ErrorKind::Refused) && letters.is_single() => {
            let copies = search(&letters::cover_topics(letters.choose()))?;
            record.refuse(failure.line);
            copies
        }
        copies => copies?,
    };
    Ok(record.compute_progress(letters, Some(&copies)))
}

/// Publishes exactly these letters, in their order, because the record has promised their sequences.
fn send_all(
    cluster: &Cluster,
    publisher: &mut Publisher,
    letters: &Letters,
    wanted: &[&Letter],
    timestamps: &Timestamps,
) -> Result<(), Failure> {
    assert!(
        wanted.is_sorted_by_key(|letter| letter.offset),
        "letters must get their sequences in the order of the log"
    );
    assert!(wanted.iter().all(|letter| !letter.is_erased), "an erased letter must not be published again");

    let batch = Batch::of(wanted);
    let mut rest = wanted.iter().map(|letter| letter.offset).peekable();
    while let Some(&first) = rest.peek() {
        let subscriber = cluster.subscribe(StartAt::Offset(first), letters.topic())?;
        let sent = read(subscriber, batch.last, |letter| match rest.next_if_eq(&letter.offset) {
            Some(offset) => {
                letters::send(publisher, &letter, timestamps.unix_ns_of(&letters.by_offset[&offset]))
            }
            None => Ok(()),
        });
        match sent {
            // The cluster has lost the events between two letters. The next read starts at the next wanted letter.
            Err(failure) if failure.kind == Some(ErrorKind::NotFound) && rest.peek() != Some(&first) => {}
            Err(failure) => return Err(failure),
            Ok(()) => break,
        }
    }

    publisher.flush()?;
    match rest.next() {
        Some(offset) => {
            Err(Failure::new(FAILED, format!("the dead letter at offset {offset} was just erased")))
        }
        None => Ok(()),
    }
}

fn describe_return_of_erased(published: &[&Letter]) -> Option<String> {
    let erased = Vec::from_iter(published.iter().filter(|letter| letter.is_event_erased));
    let first = erased.first()?;
    Some(format!(
        "this publishes {} again, the first one from offset {} of '{}'; if that was a mistake, erase the copies and their dead letters",
        counted(erased.len() as u64, "erased event", "erased events"),
        first.named_offset,
        first.topic.escape_debug()
    ))
}

fn describe_incomplete(published: &[&Letter]) -> Option<String> {
    let first = published.iter().find(|letter| letter.is_incomplete)?;
    Some(format!(
        "this publishes events without the attributes that did not fit into their dead letters; the first original is at offset {} of '{}'",
        first.named_offset,
        first.topic.escape_debug()
    ))
}

fn describe_rows(published: &[&Letter]) -> Option<String> {
    let rows = Vec::from_iter(published.iter().filter(|letter| letter.is_of_row));
    let table = rows.first()?.topic.escape_debug();
    Some(format!(
        "this publishes {} as plain events, the first one in '{table}'. They change no row, and a handler that reads only changes \
         skips them. For such a handler, put or delete these rows again. The copy of a timer's row also reaches readers of all topics",
        counted(rows.len() as u64, "change of a table", "changes of tables"),
    ))
}

fn describe_doubt(doubtful: &[&Letter], is_published: bool) -> Option<String> {
    const REASON: &str = "retention or an erasure has deleted the events that would show it";
    let first = doubtful.first()?.offset;
    if is_published {
        return Some(format!(
            "the dead letter at offset {first} may have been published before, but {REASON}"
        ));
    }
    let count = counted(doubtful.len() as u64, "dead letter", "dead letters");
    Some(format!(
        "{count} from offset {first} on may have been published before, but {REASON}; to publish one, name it with --offset"
    ))
}

/// Calls `visit` for each event of the subscriber, up to the offset `end`.
fn read(
    mut subscriber: Subscriber,
    end: u64,
    mut visit: impl FnMut(StoredEvent<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut position = subscriber.position().offset;
    let mut moved = Instant::now();
    while position <= end {
        match subscriber.next(WAIT)? {
            Some(event) if event.offset > end => break,
            Some(event) => visit(event)?,
            None => {}
        }
        if subscriber.position().offset != position {
            position = subscriber.position().offset;
            moved = Instant::now();
        } else if moved.elapsed() > NO_PROGRESS_TIMEOUT {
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

/// The first attribute with this name, if it is text. A dead letter has its own attributes before those of the event.
fn attribute<'a>(event: &StoredEvent<'a>, name: &str) -> Option<&'a str> {
    let (_, value) = event.attributes().find(|(found, _)| *found == name)?;
    std::str::from_utf8(value).ok()
}
