//! Several events in one attempt.
//!
//! While a batch is collected and handled, its partitions count as running, so their positions stay before its events. If it fails,
//! the readers go back, and the events get attempts of their own.

use std::error::Error as StdError;
use std::fmt;
use std::time::Duration;

use super::leader_queue::Deadline;
use super::readers::Found;
use super::{Consumer, LockedConsumer, Outputs};
use crate::base::ids::Offset;
use crate::client::error::Error;
use crate::client::subscriber::{KeptEvent, StoredEvent};

/// A batch takes no more events once it has so many bytes.
const BYTES_MAX: usize = 64 << 20;

/// The events of one call of [`Consumer::run_batch`], in order, each with its own [`Outputs`]. There is at least one.
pub struct Batch {
    members: Vec<(KeptEvent, Outputs)>,
}

impl Batch {
    /// The number of events.
    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "it is never empty")]
    pub const fn len(&self) -> usize {
        self.members.len()
    }

    /// The events.
    pub fn events(&self) -> impl Iterator<Item = StoredEvent<'_>> {
        self.members.iter().filter_map(|(event, _)| event.event())
    }

    /// The events with their outputs.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (StoredEvent<'_>, &mut Outputs)> {
        self.members.iter_mut().filter_map(|(event, outputs)| Some((event.event()?, outputs)))
    }

    /// The outputs of the event at this place, from 0.
    pub fn outputs(&mut self, place: usize) -> Option<&mut Outputs> {
        self.members.get_mut(place).map(|(_, outputs)| outputs)
    }

    /// See [`Outputs::is_takeover`].
    #[must_use]
    pub fn is_takeover(&self) -> bool {
        self.members.first().is_some_and(|(_, outputs)| outputs.is_takeover())
    }
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.events().map(|event| event.offset)).finish()
    }
}

/// The batch that is collected, or that the program has.
#[derive(Default)]
pub(super) struct Collection {
    /// The partition and offset of each event.
    places: Vec<(usize, Offset)>,
    /// Their copies, until the program gets them.
    events: Vec<KeptEvent>,
    bytes: usize,
    /// When it ends at the latest. `None`: it takes no more events.
    due: Option<Deadline>,
}

impl Collection {
    /// The program has it.
    pub const fn is_given(&self) -> bool {
        self.events.len() < self.places.len()
    }

    /// When the events that wait here must be given to the program.
    pub fn due(&self) -> Option<Deadline> {
        (!self.events.is_empty()).then(|| self.due.unwrap_or(Deadline::PAST))
    }
}

enum Collected {
    Nothing,
    /// The next event needs an attempt of its own.
    Single,
    Batch,
}

impl Consumer {
    /// Like [`run`](Self::run), but each call of `handler` gets up to `events_max` events, for example for one insert into a
    /// database. After the first event, it waits at most `wait` for more. No event is done before the handler returns.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use tercet::{Cluster, Event, StartAt};
    /// # fn insert(_: &[(u64, &[u8])]) -> Result<(), std::io::Error> { Ok(()) }
    /// # let cluster = Cluster::new("127.0.0.1:9001")?;
    /// let mut orders = cluster.consumer("archive", StartAt::Earliest, "orders.*")?;
    /// orders.run_batch(100, Duration::from_millis(50), |batch| {
    ///     let rows: Vec<_> = batch.events().map(|order| (order.offset, order.body)).collect();
    ///     insert(&rows)?; // must ignore offsets that it has already
    ///     for (order, outputs) in batch.iter_mut() {
    ///         outputs.send(Event::new("archived", &order.offset.to_string()))?;
    ///     }
    ///     Ok(())
    /// })?;
    /// # Ok::<(), tercet::Error>(())
    /// ```
    ///
    /// * **The outputs of each event are written with its own position.** So no output is doubled. But after a crash, only a part of
    ///   a batch may come again, and together with other events. Don't use a batch's first offset or its size as its id.
    /// * **After an error or a [`Reject`](crate::Reject), the events come again one by one,** with the attempts of `run`. So only the
    ///   bad one becomes a dead letter. The same holds after a crash in the program's first minute. After a later one, the
    ///   events first come as a batch again.
    /// * A batch also ends at 64 MiB. Partitions of a shared consumer move only between batches, so keep `wait` short.
    ///
    /// # Errors
    /// Those of [`run`](Self::run), or `events_max` is zero.
    pub fn run_batch(
        &mut self,
        events_max: usize,
        wait: Duration,
        mut handler: impl FnMut(&mut Batch) -> Result<(), Box<dyn StdError>>,
    ) -> Result<(), Error> {
        while let Some(mut batch) = self.begin_batch(events_max, wait, Duration::MAX)? {
            match handler(&mut batch) {
                Ok(()) => self.commit_batch(batch)?,
                Err(error) => self.fail(error)?,
            }
        }
        self.end_run()
    }

    /// [`begin`](Self::begin) for [a batch](Self::run_batch). End it with [`commit_batch`](Self::commit_batch) or
    /// [`fail`](Self::fail). If `timeout` ends before `wait`, this returns `None`, and the next call continues to collect.
    ///
    /// # Errors
    /// Those of [`next`](Self::next), or `events_max` is zero.
    pub fn begin_batch(
        &mut self,
        events_max: usize,
        wait: Duration,
        timeout: Duration,
    ) -> Result<Option<Batch>, Error> {
        if events_max == 0 {
            return Err(Error::BadName("bad size of a batch: use 1 or more events".to_owned()));
        }
        if self.state.is_some() {
            return Err(Error::BadName("a consumer with a state has no batches; use `run`".to_owned()));
        }
        self.end_last_event()?;
        let mut call = LockedConsumer {
            engine: self.engine.lock()?,
            readers: &mut self.readers,
            reports: &mut self.reports,
        };
        let deadline = call.engine.leader().deadline_after(timeout);
        match call.collect(&mut self.collection, (events_max, wait), deadline)? {
            Collected::Nothing => call.receive().map(|()| None),
            Collected::Single => {
                let timeout = call.engine.leader().until(deadline);
                drop(call);
                let Some((found, outputs)) = self.begin_attempt(timeout, true)? else { return Ok(None) };
                Ok(self.readers.copy_event(found).map(|event| Batch { members: vec![(event, outputs)] }))
            }
            Collected::Batch => {
                let outputs = call.engine.begin_batch(&self.collection.places);
                Ok(Some(Batch { members: self.collection.events.drain(..).zip(outputs).collect() }))
            }
        }
    }

    /// [`commit`](Self::commit) for all events of a batch.
    ///
    /// # Errors
    /// Those of [`commit`](Self::commit).
    pub fn commit_batch(&mut self, batch: Batch) -> Result<(), Error> {
        let mut all: Vec<Outputs> = batch.members.into_iter().map(|(_, outputs)| outputs).collect();
        if !self.collection.is_given() {
            return self.commit(all.pop().ok_or(Error::NotBegun)?);
        }
        if !all.iter().map(|outputs| outputs.before().0).eq(self
            .collection
            .places
            .iter()
            .map(|place| place.1))
        {
            return Err(Error::NotBegun);
        }
        if let Err(error) = all.iter().try_for_each(Outputs::check) {
            return self.fail(error);
        }
        self.watch_event_time();
        self.check_state(&all)?;
        let (places, mut engine) = (std::mem::take(&mut self.collection).places, self.engine.lock()?);
        engine.finish_batch(places.iter().map(|place| place.0).zip(all))
    }

    /// The batch has failed, so its events come again one by one.
    pub(super) fn fail_batch(&mut self, error: &str) -> Result<(), Error> {
        let (places, mut engine) = (std::mem::take(&mut self.collection).places, self.engine.lock()?);
        self.reports.on_failed_batch(engine.leader().now_ns(), &self.name, &places, error);
        engine.repeat_batch(&places);
        Ok(())
    }

    /// The events of the batch come again, and no attempt counts.
    pub(super) fn drop_batch(&mut self) -> Result<(), Error> {
        if !self.collection.places.is_empty() {
            self.collection = Collection::default();
            self.engine.lock()?.repeat_batch(&[]);
        }
        Ok(())
    }
}

impl LockedConsumer<'_> {
    fn collect(
        &mut self,
        batch: &mut Collection,
        (events_max, wait): (usize, Duration),
        deadline: Deadline,
    ) -> Result<Collected, Error> {
        loop {
            if batch.places.is_empty() || batch.due.is_some() {
                let found = self.find_event(batch.due.map_or(deadline, |due| due.min(deadline)), false)?;
                let leader = self.engine.leader();
                match found {
                    Some(found) if !self.engine.needs_own_attempt(found, events_max) => {
                        batch.due = batch.due.or_else(|| Some(leader.deadline_after(wait)));
                        self.add_to_batch(batch, found, events_max);
                    }
                    Some(_) if batch.places.is_empty() => return Ok(Collected::Single),
                    None if leader.was_woken()
                        || batch.due.is_none_or(|due| !leader.until(due).is_zero()) =>
                    {
                        return Ok(Collected::Nothing);
                    }
                    _ => batch.due = None,
                }
                continue;
            }
            self.engine.update()?;
            if self.engine.leader_mut().take_woken() || !self.engine.wait_for_needed_answers(deadline)? {
                return Ok(Collected::Nothing);
            }
            if !self.engine.has_running_partitions() {
                *batch = Collection::default();
                self.engine.repeat_batch(&[]);
            } else if !self.engine.is_draining() && self.engine.is_batch_stored()? {
                return Ok(Collected::Batch);
            }
        }
    }

    fn add_to_batch(&mut self, batch: &mut Collection, found: Found, events_max: usize) {
        let Some(event) = self.readers.copy_event(found) else { return };
        self.engine.hold_event(found.partition, found.offset);
        self.readers.take_event(found, self.engine.partitions_mut());
        batch.bytes += event.bytes();
        batch.places.push((found.partition, found.offset));
        batch.events.push(event);
        batch.due = batch.due.filter(|_| batch.places.len() < events_max && batch.bytes < BYTES_MAX);
    }
}
