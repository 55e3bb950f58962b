//! Reads the timestamps of the original events of dead letters. It changes nothing in the cluster.
//!
//! The letter of a service, or of a consumer before release 0.5, lacks the timestamp of its event. A letter doesn't name the release
//! that wrote it. So a retry prefers the timestamp of the original event, if it can read that event.

use std::collections::BTreeMap;

use tercet_client::{Cluster, Error, ErrorKind, StartAt};

use super::letters::{Letter, identify_event};
use super::read;

/// If two originals are more offsets apart, a new subscription costs less than a read of the events between them.
const DISTANCE_MAX: u64 = 10_000;

#[derive(Default)]
pub(super) struct Timestamps {
    /// The key is [`Letter::event`].
    unix_ns_by_event: BTreeMap<u64, u64>,
}

impl Timestamps {
    /// An original that is deleted or forbidden is no error, because its letter can be published without it.
    pub(super) fn read(cluster: &Cluster, letters: &[&Letter]) -> Result<Self, Error> {
        // The offset in a foreign letter can belong to another cluster.
        let mut wanted = Vec::from_iter(letters.iter().copied().filter(|letter| !letter.is_foreign));
        wanted.sort_by_key(|letter| (&letter.topic, letter.original));
        let mut timestamps = Self::default();
        for of_topic in wanted.chunk_by(|one, next| one.topic == next.topic) {
            match timestamps.search(cluster, of_topic) {
                Err(error) if matches!(error.kind(), ErrorKind::Refused | ErrorKind::NotFound) => {}
                searched => searched?,
            }
        }
        Ok(timestamps)
    }

    /// `wanted` has one topic, and is in the order of the original events.
    fn search(&mut self, cluster: &Cluster, wanted: &[&Letter]) -> Result<(), Error> {
        let filter = &wanted[0].topic;
        let first_kept = cluster.subscribe_after_gaps(filter)?.position().offset;
        // An event precedes its letter. A read of a later offset could wait for an event that doesn't exist.
        let is_readable = |letter: &&Letter| (first_kept..letter.offset).contains(&letter.original);
        let offsets =
            Vec::from_iter(wanted.iter().copied().filter(is_readable).map(|letter| letter.original));

        for near in offsets.chunk_by(|one, next| next - one <= DISTANCE_MAX) {
            let mut subscriber = cluster.subscribe(StartAt::Offset(near[0]), filter)?;
            // An original can be a retry itself.
            subscriber.include_all_retries();
            read(cluster, subscriber, near[near.len() - 1] + 1, |event| {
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
