//! Reads the timestamps of the original events of dead letters. It changes nothing in the cluster.
//!
//! The letter of a service, or of a consumer before release 0.5, lacks the timestamp of its event. A letter doesn't name the release
//! that wrote it. So a retry prefers the timestamp of the original event, and warns if it can't read that event.

use std::collections::BTreeMap;

use super::letters::{Letter, cover_topics, identify_event};
use super::read;
use crate::base::units::counted;
use crate::cli::terminal::exit::Failure;
use crate::{Cluster, ErrorKind, StartAt};

/// If two originals are more offsets apart, a new subscription costs less than a read of the events between them.
const DISTANCE_MAX: u64 = 10_000;

#[derive(Default)]
pub(super) struct Timestamps {
    /// The key is [`Letter::event`].
    unix_ns_by_event: BTreeMap<u64, u64>,
    /// Says which originals were not found.
    pub warning: Option<String>,
}

impl Timestamps {
    /// A failed read only gives a warning, because the letters can be published without their originals.
    pub(super) fn read(cluster: &Cluster, letters: &[&Letter]) -> Self {
        // The offset in a foreign letter can belong to another cluster. Such letters have a warning of their own.
        let mut wanted = Vec::from_iter(letters.iter().copied().filter(|letter| !letter.is_foreign));
        wanted.sort_by_key(|letter| letter.named_offset);

        let mut timestamps = Self::default();
        let failure = timestamps.search_all_topics(cluster, &wanted).err();
        let reason = failure.map_or_else(|| "they may be deleted".to_owned(), |failure| failure.line);
        wanted.retain(|letter| timestamps.unix_ns_of(letter).is_none());
        timestamps.warning = describe_unread(&wanted, &reason);
        timestamps
    }

    /// One search normally finds all originals. But a topic that is deleted or forbidden hides the others, so each topic with a
    /// missing original then gets a search of its own.
    fn search_all_topics(&mut self, cluster: &Cluster, wanted: &[&Letter]) -> Result<(), Failure> {
        if wanted.is_empty() {
            return Ok(());
        }
        // The searches below report a failure that lasts.
        let _ = self.search(cluster, wanted);

        let mut missing =
            Vec::from_iter(wanted.iter().copied().filter(|letter| self.unix_ns_of(letter).is_none()));
        missing.sort_by_key(|letter| (&letter.topic, letter.named_offset));
        let mut result = Ok(());
        for of_topic in missing.chunk_by(|one, next| one.topic == next.topic) {
            match self.search(cluster, of_topic) {
                Ok(()) => {}
                Err(failure) if matches!(failure.kind, Some(ErrorKind::Refused | ErrorKind::NotFound)) => {
                    result = Err(failure)
                }
                // Each further topic could wait for a timeout.
                Err(failure) => return Err(failure),
            }
        }
        result
    }

    /// `wanted` is in the order of the original events.
    fn search(&mut self, cluster: &Cluster, wanted: &[&Letter]) -> Result<(), Failure> {
        let filter = cover_topics(wanted.iter().copied());
        let first_kept = cluster.subscribe_after_gaps(&filter)?.position().offset;
        // An event precedes its letter. A read of a later offset could wait for an event that doesn't exist.
        let is_readable = |letter: &&Letter| (first_kept..letter.offset).contains(&letter.named_offset);
        let offsets =
            Vec::from_iter(wanted.iter().copied().filter(is_readable).map(|letter| letter.named_offset));

        for near in offsets.chunk_by(|one, next| next - one <= DISTANCE_MAX) {
            let subscriber = cluster.subscribe(StartAt::Offset(near[0]), &filter)?;
            read(subscriber, near[near.len() - 1], |event| {
                if near.binary_search(&event.offset).is_ok() {
                    let identity = identify_event(event.offset, event.topic, event.body);
                    self.unix_ns_by_event.insert(identity, event.timestamp_unix_ns);
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// The timestamp of this letter's original event, if that was found.
    pub(super) fn unix_ns_of(&self, letter: &Letter) -> Option<u64> {
        self.unix_ns_by_event.get(&letter.event).copied()
    }
}

fn describe_unread(letters: &[&Letter], reason: &str) -> Option<String> {
    let first = letters.first()?.offset;
    Some(format!(
        "this publishes {} with the timestamp of the dead letter, the first one from offset {first}. That is not the publisher's \
         timestamp if a service or a consumer before release 0.5 wrote the letter. The originals were not read: {reason}",
        counted(letters.len() as u64, "event", "events"),
    ))
}
