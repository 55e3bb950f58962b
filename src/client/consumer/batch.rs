//! The public calls that give a program several events in one attempt. `engine/attempt.rs` collects the events.
//!
//! Batches let a handler share one slow operation, such as a database insert, among many events. An *attempt* lasts from `begin_batch` to
//! `commit_batch` or `fail`. A [`Batch`] owns copies of its events, and buffers their *outputs*: the events to publish.
//!
//! `begin_batch` moves the subscriptions past the events, but doesn't mark them as done. It can also store earlier positions in the
//! cluster, and publish a dead letter for an event that has no attempts left. `commit_batch` marks the events as done, and
//! queues their positions and outputs for the leader. It doesn't wait for the answer.

use std::error::Error as StdError;
use std::fmt;
use std::time::Duration;

use super::engine::Size;
use super::{Consumer, Outputs};
use crate::error::Error;
use crate::subscriber::{KeptEvent, StoredEvent};

/// The events of one call of [`Consumer::run_batch`], in order, each with its own [`Outputs`]. There is at least one.
pub struct Batch {
    events: Vec<KeptEvent>,
    outputs: Vec<Outputs>,
}

impl Batch {
    /// The number of events.
    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "it is never empty")]
    pub const fn len(&self) -> usize {
        self.events.len()
    }

    /// The events.
    pub fn events(&self) -> impl Iterator<Item = StoredEvent<'_>> {
        self.events.iter().filter_map(KeptEvent::event)
    }

    /// The events with their outputs.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (StoredEvent<'_>, &mut Outputs)> {
        self.events.iter().filter_map(KeptEvent::event).zip(&mut self.outputs)
    }

    /// The outputs of the event at this place, from 0.
    pub fn outputs(&mut self, place: usize) -> Option<&mut Outputs> {
        self.outputs.get_mut(place)
    }

    /// See [`Outputs::is_takeover`].
    #[must_use]
    pub fn is_takeover(&self) -> bool {
        self.outputs.first().is_some_and(Outputs::is_takeover)
    }
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.events().map(|event| event.offset)).finish()
    }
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
    /// * **After an error, the batch comes once more, and then in halves,** until one event fails alone. That one gets the attempts of
    ///   `run`, and later batches are full again. After a [`Reject`](crate::Reject), the halves come at once. After several crashes, the
    ///   events come one by one. So only the bad one becomes a dead letter.
    /// * **With a [state](crate::Table::consumer), use the outputs in the order of the events.** Each event sees the puts of those
    ///   before it. If an event uses the state after a later one has, the attempt fails.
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
        // If the consumer has no thread and an event was slow, this starts the thread that reports that the program is alive.
        self.watch_event_time();
        let mut driver = self.driver.lock()?;
        let size = Size { events_max, wait: Some(wait) };
        let first =
            driver.call(timeout, |driver, deadline| driver.begin(&mut self.readers, size, deadline))?;
        // `take_batch` takes the copies of the events from the engine. The attempt stays open.
        Ok(first.map(|_| driver.take_batch()).map(|(events, outputs)| Batch { events, outputs }))
    }

    /// [`commit`](Self::commit) for all events of a batch.
    ///
    /// # Errors
    /// Those of [`commit`](Self::commit).
    pub fn commit_batch(&mut self, batch: Batch) -> Result<(), Error> {
        self.commit_all(batch.outputs)
    }
}
