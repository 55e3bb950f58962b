//! Moves the retries of earlier releases into the table, at a consumer's first retry with cluster version 10.
//!
//! Release 0.5 has recorded them in the names of producers, which this file reads and then deletes:
//!
//! ```text
//! scores/retry/done-4-90-8-2-88-0                         the 8 letters from offset 4 to 90, of the events 2 to 88, were published
//! scores/retry/state-3-7-51-1-0-0-95-120-12-93-117-80317  producer 3 has used the sequences before 51
//! ```
//!
//! The last number of a name is the checksum of the next `done` name, so a missing name shows. Release 0.4 has recorded nothing, and a
//! killed command not all. Then the copies in the log are the only trace. If those are deleted too, a letter is *doubtful*.

use std::collections::{BTreeMap, BTreeSet};

use tercet_client::{Cluster, Error, ErrorKind, PositionStore, Publisher, StartAt, Table};
use tercet_core::base::checksum::crc32;
use tercet_core::base::ids::LogIndex;
use tercet_core::entry::{DEAD_LETTER_ATTRIBUTE, RETRY_SUFFIX};

use super::letters::{Letter, Letters, cover_topics};
use super::{DONE, DOUBTFUL, attribute, read};

/// The table has this row once it has all retries of earlier releases.
const MIGRATED: &str = "migrated";

/// What the earlier retries have left.
#[derive(Default, PartialEq, Eq, Debug)]
struct Traces {
    /// The offsets of the letters that were published, as first and last.
    done: Vec<(u64, u64)>,
    /// The other letters before this offset are doubtful.
    doubt_before: u64,
    /// So are those of these original events, as first and last.
    doubted_events: Vec<(u64, u64)>,
    /// The names explain the sequences before this one.
    explained_before: u64,
}

impl Traces {
    /// `facts` are the names without the producer's name.
    fn of_names(facts: &[&str], producer_id: u64) -> Self {
        let mut traces = Self { explained_before: 1, ..Self::default() };
        let mut links = BTreeMap::new();
        let mut newest = None;
        for fact in facts {
            let Some((kind, numbers)) = fact.split_once('-') else { continue };
            let Ok(numbers) = numbers.split('-').map(str::parse).collect::<Result<Vec<u64>, _>>() else {
                continue;
            };
            match (kind, &numbers[..]) {
                ("done", &[first, last, _, _, _, link]) => {
                    traces.done.push((first, last));
                    links.insert(u64::from(crc32(fact.as_bytes())) + 1, link);
                }
                ("state", &[id, epoch, sequence, doubt_before, lowest, highest, _, last, _, _, _, link]) => {
                    traces.doubt_before = traces.doubt_before.max(doubt_before);
                    traces.doubted_events.push((lowest, highest));
                    if id == producer_id {
                        newest = newest.max(Some((epoch, sequence, link)));
                    } else {
                        // The sequence of a deleted producer doesn't show how far its last letters got.
                        traces.doubt_before = traces.doubt_before.max(last.saturating_add(1));
                    }
                }
                _ => {}
            }
        }
        if let Some((_, sequence, mut link)) = newest {
            while let Some(next) = links.remove(&link) {
                link = next;
            }
            // The chain ends with zero.
            traces.explained_before = if link == 0 { sequence } else { 1 };
        }
        traces
    }

    /// Adds the copies in the log. The producer's sequences have no gaps, so they show whether a copy is missing.
    fn add_copies(
        &mut self,
        cluster: &Cluster,
        producer: &str,
        next_sequence: u64,
        letters: &Letters,
    ) -> Result<(), Error> {
        let filter = cover_topics(letters.all());
        let first_kept = cluster.subscribe_after_gaps(&filter)?.position().offset;
        // A copy always follows its letter.
        let first_letter = letters.all().next().expect("there is a letter to publish").offset;
        let subscriber = cluster.subscribe(StartAt::Offset(first_kept.max(first_letter)), &filter)?;
        let mut offsets = BTreeMap::new();
        read(cluster, subscriber, cluster.last_offset()?.unwrap_or(0) + 1, |event| {
            let letter = attribute(&event, DEAD_LETTER_ATTRIBUTE).and_then(|offset| offset.parse().ok());
            if let Some(letter) = letter.filter(|_| event.producer == producer) {
                // The sequences restart from 1 after the producer is deleted.
                offsets.split_off(&event.sequence);
                offsets.insert(event.sequence, event.offset);
                self.done.push((letter, letter));
            }
            Ok(())
        })?;

        let Some(missing) = (self.explained_before..next_sequence).rev().find(|it| !offsets.contains_key(it))
        else {
            return Ok(());
        };
        // The rules are read last, so they have each erasure that has hidden a copy from the search.
        let rules = cluster.archive_state()?.rules;
        // A client with limited permissions gets the rules without their erasures.
        let is_limited =
            cluster.certificate_name.is_some() && rules.erasures.is_empty() && rules.index > LogIndex::ZERO;
        let has_unknown_erasures =
            is_limited || rules.history.is_some_and(|it| it.forgotten > LogIndex::ZERO);
        let erased_before = rules.erasures.iter().map(|erasure| erasure.before.0).max().unwrap_or(0);
        let complete_from = if has_unknown_erasures { u64::MAX } else { first_kept.max(erased_before) };
        // The missing copy precedes the next one.
        let next_copy = offsets.range(missing..).next().map_or(u64::MAX, |(_, offset)| *offset);
        self.doubt_before = self.doubt_before.max(complete_from.min(next_copy));
        Ok(())
    }

    fn is_doubtful(&self, letter: &Letter) -> bool {
        letter.offset < self.doubt_before
            || self.doubted_events.iter().any(|(first, last)| (first..=last).contains(&&letter.original))
    }
}

/// `publisher` is the newly opened producer of the consumer's retries.
pub(super) fn migrate(
    cluster: &Cluster,
    consumer: &str,
    table: &mut Table,
    publisher: &mut Publisher,
    letters: &Letters,
) -> Result<(), Error> {
    let producer = format!("{consumer}{RETRY_SUFFIX}");
    let prefix = format!("{producer}/");
    let names = list_names(cluster, &prefix)?;
    if table.get(MIGRATED)?.is_none() {
        let (producer_id, _) = publisher.identity()?.expect("the producer was just opened");
        let mut traces =
            Traces::of_names(&Vec::from_iter(names.iter().map(|name| &name[prefix.len()..])), producer_id.0);
        let next_sequence = publisher.next_sequence();
        if traces.explained_before != next_sequence {
            traces.add_copies(cluster, &producer, next_sequence, letters)?;
        }
        // One event has several letters if its consumer was reset.
        let done = traces.done.iter().flat_map(|(first, last)| letters.within(*first, *last));
        let done = BTreeSet::from_iter(done.map(|letter| letter.event));
        // These rows have another producer, so that an interruption leaves the sequences as they were.
        let mut writer = cluster.publisher_for_tables()?;
        for letter in letters.all() {
            let value = if done.contains(&letter.event) {
                Some(DONE)
            } else {
                traces.is_doubtful(letter).then_some(DOUBTFUL)
            };
            value.map(|value| writer.put(table.name(), letter.offset.to_string(), value)).transpose()?;
        }
        writer.put(table.name(), MIGRATED, "")?;
        writer.close()?;
    }
    for name in names {
        match cluster.delete_producer(&name) {
            // Another retry has deleted the name already.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            deleted => drop(deleted?),
        }
    }
    Ok(())
}

fn list_names(cluster: &Cluster, prefix: &str) -> Result<Vec<String>, Error> {
    let mut store = PositionStore::new(cluster)?;
    let is_fact = |name: &String| {
        name.strip_prefix(prefix).is_some_and(|fact| fact.starts_with("done-") || fact.starts_with("state-"))
    };
    let mut names = Vec::new();
    let mut after = prefix.to_owned();
    // The list is sorted by name, so the names end at the first one without the prefix, or at an empty page.
    while after.starts_with(prefix) {
        // With `true`, the list includes each producer that was opened before this call.
        let page = store.list_producers(&after, true)?;
        after = page.last().map(|last| last.name.clone()).unwrap_or_default();
        names.extend(page.into_iter().map(|producer| producer.name).filter(is_fact));
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::{Traces, crc32};

    #[test]
    fn names_explain_sequences_only_if_none_is_missing() {
        let done = "done-4-90-8-2-88-0";
        let state = &format!("state-3-7-9-1-0-0-0-0-0-0-0-{}", u64::from(crc32(done.as_bytes())) + 1);
        let traces = Traces::of_names(&[done, state], 3);
        assert_eq!((traces.done, traces.explained_before), (vec![(4, 90)], 9));
        assert_eq!(Traces::of_names(&[state], 3).explained_before, 1);
        assert_eq!(Traces::of_names(&[done, state], 4).explained_before, 1);
    }
}
