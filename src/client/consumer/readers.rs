//! Where the events of a consumer come from: one or two subscriptions, and copies of events that have failed.
//!
//! Nodes send all events that match the filter, and a reader skips those of other partitions. A failed event waits for its next
//! attempt. If it stayed in the subscription, it would hold up all partitions, so it is copied. This file moves the subscriptions, and
//! notes their places in [`Partitions`].
//!
//! `FRONT` is the subscription of most partitions, and `BEHIND` that of partitions that are far behind. A set of partitions has one bit for
//! each partition. Nothing here stores a position in the cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use tercet_core::base::ids::Offset;
use tercet_core::entry::{Passing, partition_of};

use super::advances::Advances;
use super::partitions::{BEHIND, FRONT, NEAR, Partitions, Retry, State};
use super::requests::ConsumerRequests;
use crate::error::Error;
use crate::subscriber::{KeptEvent, StoredEvent, Subscriber};
use crate::wait::sealed::Wait;

/// The next event of a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Found {
    pub partition: usize,
    pub offset: Offset,
    /// `FRONT` or `BEHIND`. `None`: the event is the kept copy of a failed event.
    pub reader: Option<usize>,
}

impl Found {
    /// False: the program has lost the partition meanwhile.
    pub const fn is_current(self, partitions: &Partitions) -> bool {
        let set = match self.reader {
            Some(reader) => partitions.read_by(reader),
            None => partitions.failed(),
        };
        set & 1 << self.partition != 0
    }
}

pub(super) struct Readers {
    /// Only a shared consumer has the second one. The descriptor of the first one is readable if any connection has something.
    list: Vec<Subscriber>,
    /// The failed event of each partition. So its reader can go on with the others.
    kept: BTreeMap<usize, KeptEvent>,
    /// The reader that is searched first. It alternates, so that neither reader starves the other.
    first: usize,
    /// Unread events are deleted. The leader has not confirmed the positions since then.
    gap: Option<Error>,
    /// What the leader has allowed the readers to pass, since a partition was last opened.
    passing: Passing,
}

impl Readers {
    pub const fn new(list: Vec<Subscriber>) -> Self {
        Self { list, kept: BTreeMap::new(), first: FRONT, gap: None, passing: Passing::NONE }
    }

    pub fn front(&self) -> &Subscriber {
        &self.list[FRONT]
    }

    pub fn front_mut(&mut self) -> &mut Subscriber {
        &mut self.list[FRONT]
    }

    pub fn exclude_outputs(&mut self, requests: &ConsumerRequests) {
        let worker = requests.worker();
        for reader in &mut self.list {
            let replays = requests.advances().iter().map(Advances::replay).collect();
            reader.exclude_outputs(worker.name(), worker.is_shared(), requests.first_producer_id(), replays);
        }
    }

    /// Lets the readers subscribe where their partitions are.
    pub fn arrange(&mut self, partitions: &mut Partitions) {
        self.kept.retain(|partition, _| partitions.failed() & 1 << partition != 0);
        for (number, (reader, lowest)) in self.list.iter_mut().zip(partitions.plan()).enumerate() {
            let at = reader.position().offset;
            match lowest {
                // A reader subscribes again to go back or far ahead. It reaches a near position by skipping events.
                Some(lowest) if reader.is_paused() || !(at..=at + NEAR).contains(&lowest.0) => {
                    reader.seek(lowest)
                }
                // The front reader stays subscribed while a failed event waits, because the partition continues there afterwards.
                None if number == BEHIND || partitions.all_in(State::Open) == 0 => reader.pause(),
                _ => {}
            }
            partitions.note_read(number, Offset(reader.position().offset));
        }
    }

    /// The next event, without waiting. A failed event comes again if its pause ends at `now_ns` or earlier.
    pub fn search(&mut self, partitions: &mut Partitions, now_ns: u64) -> Result<Option<Found>, Error> {
        if let Some(Retry { at_ns, partition }) = partitions.next_retry()
            && at_ns <= now_ns
        {
            return Ok(Some(Found { partition, offset: partitions.position(partition), reader: None }));
        }
        for reader in [self.first, 1 - self.first] {
            if partitions.read_by(reader) != 0 {
                let found = self.scan(reader, partitions);
                partitions.note_read(reader, Offset(self.list[reader].position().offset));
                if !matches!(found, Ok(None)) {
                    return found;
                }
            }
        }
        Ok(None)
    }

    /// Skips the events of other partitions, and receives at most once.
    fn scan(&mut self, reader: usize, partitions: &Partitions) -> Result<Option<Found>, Error> {
        let is_shared = self.list.len() > 1;
        let mut has_received = false;
        let subscriber = &mut self.list[reader];
        loop {
            if !subscriber.has_event()? {
                if has_received {
                    return Ok(None);
                }
                has_received = true;
                subscriber.receive(Duration::ZERO)?;
                continue;
            }
            let offset = Offset(subscriber.position().offset);
            let event = if is_shared { subscriber.event() } else { None };
            let partition = event.map_or(0, |event| partition_of(Offset(event.offset), event.attributes));
            if partitions.is_wanted(reader, partition, offset) {
                return Ok(Some(Found { partition, offset, reader: Some(reader) }));
            }
            subscriber.take_event();
        }
    }

    pub fn event(&self, found: Found) -> Option<StoredEvent<'_>> {
        match found.reader {
            Some(reader) => self.list[reader].event(),
            None => self.kept.get(&found.partition)?.event(),
        }
    }

    pub fn copy_event(&self, found: Found) -> Option<KeptEvent> {
        match found.reader {
            Some(reader) => self.list[reader].copy_event(),
            None => self.kept.get(&found.partition).cloned(),
        }
    }

    /// Returns the found event, and moves its reader behind it.
    pub fn take_event(&mut self, found: Found) -> Option<StoredEvent<'_>> {
        let Some(reader) = found.reader else { return self.event(found) };
        self.first = 1 - reader;
        self.list[reader].take_event()
    }

    /// Moves behind the event, unless its reader has done that.
    pub fn pass(&mut self, found: Found, partitions: &mut Partitions) {
        if partitions.note_passed(found.reader, found.offset) {
            self.take_event(found);
        }
    }

    /// This event comes again later.
    pub fn keep(&mut self, partition: usize, event: KeptEvent) {
        self.kept.insert(partition, event);
    }

    /// The time until a reader needs a call. `are_wanted`: an event that has arrived counts.
    pub fn prepare_wait(&mut self, partitions: &Partitions, are_wanted: bool) -> Duration {
        let limits = self.list.iter_mut().enumerate().map(|(number, reader)| {
            match are_wanted && partitions.read_by(number) != 0 {
                true => reader.prepare_wait(),
                false => reader.prepare_wait_for_more(),
            }
        });
        limits.fold(Duration::MAX, Duration::min)
    }

    pub fn finish_wait(&mut self) {
        self.list.iter_mut().for_each(Wait::finish_wait);
    }

    /// Waits once for any connection of the consumer.
    pub fn receive(&mut self, limit: Duration) -> Result<(), Error> {
        self.list[FRONT].receive(limit)?;
        match self.list.get_mut(BEHIND) {
            Some(behind) if !behind.is_paused() => behind.receive(Duration::ZERO),
            _ => Ok(()),
        }
    }

    /// Ends both subscriptions. The next plan begins them at the positions of their partitions.
    pub fn pause(&mut self, partitions: &mut Partitions) {
        partitions.detach(partitions.all_in(State::Open));
        self.list.iter_mut().for_each(Subscriber::pause);
    }

    /// Events are deleted. The readers pause, and the error waits for [`take_gap`](Self::take_gap).
    pub fn note_gap(&mut self, error: Error, partitions: &mut Partitions) {
        self.gap = Some(error);
        self.pause(partitions);
    }

    /// From their next subscriptions on, the readers pass these missing events. False: the value is unchanged.
    pub fn set_passing(&mut self, passing: Passing) -> bool {
        self.list.iter_mut().for_each(|reader| reader.set_passing(passing));
        let has_changed = self.passing != passing;
        self.passing = passing;
        has_changed
    }

    pub const fn has_gap(&self) -> bool {
        self.gap.is_some()
    }

    pub const fn take_gap(&mut self) -> Option<Error> {
        self.gap.take()
    }
}
