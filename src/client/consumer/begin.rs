//! The attempts to process an event: begin, then commit or fail.
//!
//! These public calls lock the engine, which keeps the state of the attempt (`engine/attempt.rs`). Before a commit, they check that the
//! outputs are valid, belong to the current attempt, and don't come from an old state (`standby.rs`).
//!
//! `commit` queues the new position and the outputs (the events to publish) for the leader. For a single event, `fail` queues its count of
//! attempts or its dead letter. Neither waits for the answer. `watch_event_time` can start or end the consumer's thread.

use std::error::Error as StdError;
use std::time::Duration;

use super::engine::Size;
use super::run::{explain, has_rejected};
use super::{Consumer, Outputs};
use crate::error::Error;
use crate::error::warn::warn;
use crate::subscriber::StoredEvent;

impl Consumer {
    /// Begins an attempt to process the next event, and returns the event and empty [`Outputs`]. End it with [`commit`](Self::commit)
    /// or [`fail`](Self::fail). This is [`run`](Self::run) for programs with a loop of their own:
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use tercet::{Cluster, Event, StartAt};
    /// # fn score(_: &[u8]) -> Result<String, std::io::Error> { Ok(String::new()) }
    /// # let cluster = Cluster::new("127.0.0.1:9001")?;
    /// let mut orders = cluster.consumer("scores", StartAt::Earliest, "orders.*")?;
    /// while let Some((order, mut outputs)) = orders.begin(Duration::MAX)? {
    ///     match score(order.body) {
    ///         Ok(score) => {
    ///             outputs.send(Event::new("scores", &score))?;
    ///             orders.commit(outputs)?;
    ///         }
    ///         Err(error) => orders.fail(error)?,
    ///     }
    /// }
    /// # Ok::<(), tercet::Error>(())
    /// ```
    ///
    /// `None`: no attempt could begin within `timeout`, or a [`Waker`](crate::Waker) has ended the call. With a timeout of zero, this
    /// never waits. Then it can return `None` although an event is there, because the leader must store the attempt first, or
    /// because the event has failed and is tried again later. [`wait`](crate::wait) and [`arm`](crate::arm) know when to call it again.
    ///
    /// If the program calls this again without an end of the attempt, the attempt has failed, as after [`fail`](Self::fail).
    ///
    /// # Errors
    /// Those of [`next`](Self::next).
    pub fn begin(&mut self, timeout: Duration) -> Result<Option<(StoredEvent<'_>, Outputs)>, Error> {
        self.watch_event_time();
        let mut driver = self.driver.lock()?;
        // Without `wait`, the engine makes no copy, and the program borrows the event from its reader.
        let size = Size { events_max: 1, wait: None };
        let found =
            driver.call(timeout, |driver, deadline| driver.begin(&mut self.readers, size, deadline))?;
        let event = found.and_then(|found| self.readers.event(found));
        Ok(event.map(|event| (event, driver.outputs_of(0, &event))))
    }

    /// The event is done. The cluster writes its outputs together with the new position, or not at all. Doesn't wait for this:
    /// [`flush`](Self::flush) does.
    ///
    /// If another program has taken over meanwhile, the outputs are dropped, and that one handles the event.
    ///
    /// If an output was refused by [`Outputs::send`], the attempt has failed instead, as after [`fail`](Self::fail).
    ///
    /// # Errors
    /// * [`NotBegun`](Error::NotBegun): these aren't the outputs of the current attempt.
    /// * The consumer has ended, as for [`next`](Self::next), or the cluster refuses earlier outputs.
    pub fn commit(&mut self, outputs: Outputs) -> Result<(), Error> {
        self.commit_all([outputs])
    }

    pub(super) fn commit_all(
        &mut self,
        all: impl AsRef<[Outputs]> + IntoIterator<Item = Outputs>,
    ) -> Result<(), Error> {
        self.watch_event_time();
        if self.standby.is_some() && self.driver.lock()?.engine().is_current(all.as_ref()) {
            self.check_state(all.as_ref())?;
        }
        let mut driver = self.driver.lock()?;
        if !driver.engine().is_current(all.as_ref()) {
            return Err(Error::NotBegun);
        }
        match all.as_ref().iter().try_for_each(Outputs::check) {
            Ok(()) => driver.commit(&mut self.readers, all),
            Err(error) => {
                // `fail` takes the lock itself.
                drop(driver);
                self.fail(error)
            }
        }
    }

    /// Whether the next `commit` can wait for the cluster. An event loop must then call it on another thread.
    #[doc(hidden)]
    pub fn may_commit_wait(&self) -> bool {
        self.standby.as_ref().is_some_and(|standby| standby.read_until().is_some())
    }

    /// Ends a program that has stood by, before it writes outputs from an old state.
    fn check_state(&mut self, outputs: &[Outputs]) -> Result<(), Error> {
        let has_asked = outputs.iter().any(Outputs::was_asked);
        // The check runs once, at the first outputs. A program that calls `is_takeover` reloads its state, and needs no check.
        let standby = self.standby.take_if(|_| has_asked || !outputs.iter().all(Outputs::is_empty));
        let Some(standby) = standby.filter(|_| !has_asked) else { return Ok(()) };
        let Some(read) = standby.read_until() else { return Ok(()) };
        // Without the lock, so that the thread keeps the consumer meanwhile.
        let cluster = self.driver.lock()?.cluster().clone();
        // If the log can't be read, the state may be old.
        if !cluster.has_events_of(&self.name, read.position, read.filter).unwrap_or(true) {
            return Ok(());
        }
        warn(format_args!(
            "this program has read the outputs of consumer '{}' while it stood by, and another copy has written more; it ends, \
             because its state may be old. Read the state when `is_takeover` is true",
            self.name
        ));
        // `fence` stores the last position, releases the consumer to other programs, and makes all later calls fail.
        Err(self.driver.lock()?.fence(&mut self.readers))
    }

    /// The attempt has failed, and its outputs are dropped. The same event comes again after a pause, or becomes a dead letter: see
    /// [`run`](Self::run). `error` can be a text, an error, or a [`Reject`](crate::Reject).
    ///
    /// # Errors
    /// * [`NotBegun`](Error::NotBegun): there is no attempt.
    /// * The consumer has ended, as for [`next`](Self::next).
    pub fn fail(&mut self, error: impl Into<Box<dyn StdError>>) -> Result<(), Error> {
        self.watch_event_time();
        // Converting and formatting the error can run code of the program, so the lock comes later.
        let error = error.into();
        let text = explain(&*error);
        let is_rejected = has_rejected(&*error, &text);
        self.driver.lock()?.fail(&mut self.readers, &text, is_rejected)
    }

    /// The program ends during an attempt, or during the pause after a failure, which the end may have caused. So this attempt doesn't
    /// count. For clients in other languages, where an exception can end their loop. Doesn't wait.
    ///
    /// # Errors
    /// The consumer has ended.
    #[doc(hidden)]
    pub fn abandon(&mut self) -> Result<(), Error> {
        self.driver.lock()?.abandon()
    }

    /// The event or the batch that the program has isn't done, and comes again: at the next call, or at the next start. It doesn't
    /// count as a failed attempt. Without an event, this does nothing.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # let is_stopping = || true;
    /// # let mut orders = tercet::Cluster::new("127.0.0.1:9001")?.consumer("mailer", tercet::StartAt::Latest, "")?;
    /// while let Some(order) = orders.next(Duration::MAX)? {
    ///     if is_stopping() {
    ///         orders.give_back()?;
    ///         break;
    ///     }
    ///     println!("{}", order.offset);
    /// }
    /// orders.flush()?;
    /// # Ok::<(), tercet::Error>(())
    /// ```
    ///
    /// # Errors
    /// The consumer has ended, as for [`next`](Self::next).
    pub fn give_back(&mut self) -> Result<(), Error> {
        self.driver.lock()?.give_back()
    }

    /// Lets other programs continue, as if this one had dropped the consumer. The current event is [given back](Self::give_back).
    /// The next call that asks for an event takes the consumer again, or stands by. Waits for at most a second.
    ///
    /// # Errors
    /// The consumer has ended, as for [`next`](Self::next).
    pub fn release(&mut self) -> Result<(), Error> {
        self.driver.lock()?.release(&mut self.readers)
    }
}
