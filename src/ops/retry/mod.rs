//! Gives a consumer the events of its dead letters again, once for each letter.
//!
//! A *letter* contains an event that the consumer `NAME` has given up. Its *retry* is a copy of that event, which only this consumer gets.
//! An erasure or retention can remove the retry before the letter, so the retry is no lasting evidence. Instead, one transaction publishes
//! it and puts a row into the table `tercet.retry.NAME`, if the letter's offset has none yet. So a kill, or a second command, repeats
//! nothing. The rows of deleted letters are removed by the next run.
//!
//! A retry deletes no letter, and doesn't move the consumer.

mod letters;
mod old_records;
mod timestamps;

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tercet_client::{Cluster, Error, ErrorKind, Publisher, Row, StartAt, StoredEvent, Subscriber};
use tercet_core::base::ids::Offset;
use tercet_core::base::text::shown;
use tercet_core::base::units::counted;
use tercet_core::entry::{RETRIES_PREFIX, RETRY_SUFFIX, RowChange, TopicFilter, consumer_of};

use self::letters::{Letter, Letters};
use self::timestamps::Timestamps;

/// The values of the rows. Only an earlier release can have left a letter of which nothing shows whether it was retried.
const DONE: &[u8] = b"done";
const DOUBTFUL: &[u8] = b"doubtful";

/// The result of [`retry`]. The numbers count events.
#[derive(Default)]
pub struct Retried {
    pub published: usize,
    pub published_before: usize,
    /// A reset has given the consumer these events again, so they need no retry.
    pub replayed: usize,
    /// The offsets of the letters that were left out, because an earlier release may have published them.
    pub doubtful: Vec<u64>,
    /// The topics of the letters that were left out, because the consumer doesn't read them.
    pub unread: Vec<String>,
    pub warnings: Vec<String>,
}

impl Retried {
    pub fn to_json(&self, name: &str) -> Value {
        let Self { published, published_before, replayed, .. } = self;
        let mut object = json!({ "name": name, "published": published, "published_before": published_before, "replayed": replayed });
        if !self.warnings.is_empty() {
            object["warnings"] = json!(self.warnings);
        }
        object
    }

    /// The error if letters were left out.
    pub fn describe_left_out(&self) -> Option<String> {
        if let Some(topic) = self.unread.first() {
            return Some(format!(
                "left out {} of topics that the consumer doesn't read, such as '{topic}'; start it with these topics, and repeat the command",
                counted(self.unread.len() as u64, "dead letter", "dead letters")
            ));
        }
        let first = self.doubtful.first()?;
        Some(format!(
            "left out {} from offset {first} on, which an earlier release may have published; to publish one, name it with --offset",
            counted(self.doubtful.len() as u64, "dead letter", "dead letters")
        ))
    }
}

/// The table that records the retries of a consumer.
struct Record {
    table: String,
    /// By the offset of the letter.
    rows: BTreeMap<u64, Row>,
}

impl Record {
    /// Takes over what earlier releases have recorded, and removes the rows of deleted letters.
    fn open(
        cluster: &Cluster,
        name: &str,
        publisher: &mut Publisher,
        letters: &Letters,
    ) -> Result<Self, Error> {
        let mut table = cluster.table(&format!("{RETRIES_PREFIX}{name}"))?;
        old_records::migrate(cluster, name, &mut table, publisher, letters)?;
        let by_offset = |row: Row| Some((str::from_utf8(&row.key).ok()?.parse().ok()?, row));
        let mut rows: BTreeMap<u64, Row> = table.list("")?.into_iter().filter_map(by_offset).collect();
        for (_, row) in rows.extract_if(..letters.offsets.start, |offset, _| !letters.has(*offset)) {
            publisher.delete(table.name(), row.key)?;
        }
        publisher.flush()?;
        Ok(Self { table: table.name().to_owned(), rows })
    }

    fn value_of(&self, letter: &Letter) -> Option<&[u8]> {
        self.rows.get(&letter.offset).map(|row| &row.value[..])
    }
}

/// Retries all dead letters of a consumer, or the one at `offset`.
pub fn retry(cluster: &Cluster, name: &str, offset: Option<u64>) -> Result<Retried, Error> {
    // All partitions share one topic for their dead letters.
    let name = consumer_of(name);
    let binding = cluster.fetch_binding(name)?;
    if !binding.takes_retries {
        let text = format!(
            "consumer '{name}' would not get its retries, because release 0.5 has opened it last; start its program once"
        );
        return Err(Error::needs_upgrade(text));
    }
    let letters = Letters::read(cluster, name, offset, &binding.replays)?;
    let chosen = letters.choose();
    if let Some(offset) = offset.filter(|_| chosen.is_empty()) {
        return Err(letters.explain_missing(name, offset));
    }
    // A service has no filter.
    let filter = TopicFilter::parse_list(&binding.filter).unwrap_or(TopicFilter::All);
    let mut retried = Retried { warnings: letters.list_warnings(cluster), ..Retried::default() };
    if letters.all().next().is_none() {
        return Ok(retried);
    }

    let mut publisher = cluster.publisher(&format!("{name}{RETRY_SUFFIX}"))?;
    let published = Record::open(cluster, name, &mut publisher, &letters).and_then(|record| {
        let mut wanted = Vec::new();
        for letter in chosen {
            match record.value_of(letter) {
                Some(value) if value != DOUBTFUL => retried.published_before += 1,
                _ if !filter.selects(&letter.topic) => retried.unread.push(letter.topic.clone()),
                // The user has named this letter.
                _ if offset.is_some() => wanted.push(letter),
                _ if letter.is_replayed => retried.replayed += 1,
                Some(_) => retried.doubtful.push(letter.offset),
                None => wanted.push(letter),
            }
        }
        let is_open = |letter: &&Letter| record.value_of(letter).is_none_or(|value| value == DOUBTFUL);
        assert!(wanted.iter().all(is_open), "no letter is published twice");
        retried.warnings.extend(describe_incomplete(&wanted));
        publish_all(cluster, &publisher, &letters, &wanted, &record, &mut retried)
    });
    // After a failure, the next run finds what is left.
    publisher.abandon();
    match published {
        Err(error) if error.kind() == ErrorKind::PublisherEnded => {
            let text = format!(
                "another retry of consumer '{name}' has begun; repeat the command to publish what is left"
            );
            Err(Error::needs_choice(text))
        }
        published => published.map(|()| retried),
    }
}

fn publish_all(
    cluster: &Cluster,
    publisher: &Publisher,
    letters: &Letters,
    wanted: &[&Letter],
    record: &Record,
    retried: &mut Retried,
) -> Result<(), Error> {
    let timestamps = Timestamps::read(cluster, wanted)?;
    let mut rest = wanted.iter().copied().peekable();
    let end = wanted.last().map_or(0, |last| last.offset + 1);
    while let Some(first) = rest.peek().map(|letter| letter.offset) {
        let subscriber = cluster.subscribe(StartAt::Offset(first), letters.topic())?;
        let sent = read(cluster, subscriber, end, |stored| {
            // The read lacks a letter that was erased meanwhile.
            while rest.next_if(|letter| letter.offset < stored.offset).is_some() {}
            let Some(letter) = rest.next_if(|letter| letter.offset == stored.offset) else { return Ok(()) };
            let key = letter.offset.to_string();
            let row = RowChange::new(&record.table, key.as_bytes(), Some(DONE));
            let version = Offset(record.rows.get(&letter.offset).map_or(0, |row| row.offset));
            let is_new = letter.with_retry(&stored, timestamps.unix_ns_of(letter), |retry| {
                publisher.publish_with_row(retry, row, version)
            })?;
            *(if is_new { &mut retried.published } else { &mut retried.published_before }) += 1;
            Ok(())
        });
        match sent {
            // The cluster has lost the events between two letters. The next read starts at the next wanted letter.
            Err(error)
                if error.kind() == ErrorKind::NotFound
                    && rest.peek().is_some_and(|next| next.offset != first) => {}
            sent => return sent,
        }
    }
    Ok(())
}

fn describe_incomplete(published: &[&Letter]) -> Option<String> {
    let first = published.iter().find(|letter| letter.is_incomplete)?;
    Some(format!(
        "this publishes events without the attributes that did not fit into their dead letters; the first original is at offset {} of '{}'",
        first.original,
        shown(&first.topic)
    ))
}

/// Calls `visit` for each event of the subscriber before the offset `end`, which is committed.
fn read(
    cluster: &Cluster,
    mut subscriber: Subscriber,
    end: u64,
    mut visit: impl FnMut(StoredEvent<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    subscriber.end_before(end);
    while !subscriber.has_ended() {
        let position = subscriber.position();
        if let Some(event) = subscriber.next(cluster.timeout)? {
            visit(event)?;
        } else if subscriber.position() == position && !subscriber.has_ended() {
            return Err(Error::no_progress(1, cluster.timeout));
        }
    }
    Ok(())
}

/// The first attribute with this name, if it is text. A dead letter has its own attributes before those of the event.
fn attribute<'a>(event: &StoredEvent<'a>, name: &str) -> Option<&'a str> {
    str::from_utf8(event.attributes.get(name)?).ok()
}
