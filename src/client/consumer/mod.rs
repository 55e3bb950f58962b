//! Consumers: readers whose position in the log the cluster stores.
//!
//! A program that publishes a result and then stores its position can crash in between, and would publish the result twice. So the
//! results (*outputs*) and the position go to the leader in one request, and are stored together or not at all.
//!
//! A shared consumer has 64 *partitions*, each with its own position, and the leader divides them among the programs (*workers*). Any
//! other consumer has one partition. A set of partitions is a `u64` with one bit for each partition.
//!
//! The *engine* decides, and the *driver* does its I/O. Both are behind a lock, so that a thread can report between calls that the program
//! is alive. If the program has an event loop (`wait`, `arm`), that thread ends, unless shared memory needs it or an event was slow.
//!
//! ```text
//!   Consumer ─▶ readers: one or two Subscribers receive the events
//!            ─▶ driver ◀─ background (the thread)
//!                 └─ leader_queue ─▶ engine ─▶ attempt: the events that the program holds
//!                                           ─▶ partitions: how far each partition is
//!                                           ─▶ requests ─▶ worker, lease: which partitions this program has
//!                                                       ─▶ advances: positions and outputs
//! ```

mod advances;
mod background;
mod batch;
mod begin;
mod driver;
mod engine;
mod leader_queue;
mod lease;
mod open;
mod outputs;
mod partitions;
mod pending;
mod readers;
mod reports;
mod requests;
mod retry_policy;
mod run;
pub(super) mod standby;
mod takeover;
mod wait;
mod worker;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use self::background::Handle;
pub use self::batch::Batch;
pub use self::outputs::ERROR_BYTES_MAX;
pub use self::outputs::Outputs;
use self::readers::Readers;
pub use self::run::Reject;
use super::error::Error;
use super::links::Waker;
use super::subscriber::StoredEvent;
use crate::consumer::standby::Standby;
use crate::error::warn::warn;

/// Reads events like a [`Subscriber`](crate::Subscriber), and continues where it stopped, on whatever machine: the cluster stores its position.
///
/// # Several programs
///
/// If several programs open a [`consumer`](crate::Cluster::consumer), one gets all events in order, and the others stand by. The
/// programs of a [`shared_consumer`](crate::Cluster::shared_consumer) all work. Others take over when a program ends, or when it is
/// frozen or cut off from the leader for 3 seconds. In that case, two programs can have one event at the same time. What
/// [`run`](Self::run) publishes is still written only once.
///
/// A program with state in memory must read it when it takes over, not when it starts: see [`Outputs::is_takeover`].
///
/// A thread of the consumer reports to the leader, so an event can take as long as it needs. The thread ends when the program uses
/// [`wait`](crate::wait) or [`arm`](crate::arm). From then on, a program that makes no call for over 2 seconds can count as
/// frozen. If that happens during an event, another program can repeat it, and the thread starts again.
///
/// # At least once
///
/// Each call of [`next`](Self::next) marks the event before it as done. So after a crash, the last event is repeated, and up to
/// 1,000 events before it. So don't collect events with `next`: use [`run_batch`](Self::run_batch).
///
/// ```no_run
/// # use std::time::Duration;
/// # use tercet::{Cluster, StartAt};
/// # fn send_mail(_: &[u8]) -> Result<(), std::io::Error> { Ok(()) }
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let cluster = Cluster::new("127.0.0.1:9001")?;
/// let mut orders = cluster.consumer("mailer", StartAt::Latest, "orders.*")?;
/// loop {
///     if let Some(order) = orders.next(Duration::from_secs(60))? {
///         send_mail(order.body)?; // after an error, the next start repeats this event
///     }
/// }
/// # }
/// ```
///
/// # Exactly once
///
/// [`run`](Self::run) calls a function for each event. The events that it publishes are written together with the position, or
/// not at all. Programs with a loop of their own use [`begin`](Self::begin), [`commit`](Self::commit) and [`fail`](Self::fail)
/// instead.
///
/// ```no_run
/// # use tercet::{Cluster, Event, StartAt};
/// # fn ask_model(_: &[u8]) -> Result<String, std::io::Error> { Ok(String::new()) }
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let cluster = Cluster::new("127.0.0.1:9001")?;
/// let mut orders = cluster.consumer("scores", StartAt::Earliest, "orders.*")?;
/// orders.run(|order, outputs| {
///     let score = ask_model(order.body)?; // may give another result at the next attempt
///     outputs.send(Event::new("scores", &score))?;
///     Ok(())
/// })?;
/// # Ok(())
/// # }
/// ```
///
/// # Positions
///
/// Without outputs, the position is stored once a second, and after 500 events. [`flush`](Self::flush) stores it at once. Dropping
/// a consumer stores the position before the event that was returned last, and waits for this for at most a second.
///
/// Positions never expire. Retention waits for consumers, up to `log.retention_slack_bytes` (a setting of the nodes). If it has
/// deleted unread events that may match the filter, each call returns [`DeletedUnread`](Error::DeletedUnread) until somebody resets the
/// consumer.
///
/// After a [reset](crate::Cluster::reset_consumer), or with a new name, a program gets events that it has handled before. If it adds
/// them to what it knows already, its results double. So to process everything again, use a new name, an empty state and a new
/// topic for the results.
///
/// The position also passes events that don't match the filter, so another filter doesn't bring back older events. For that,
/// use [`Cluster::reset_consumer`](crate::Cluster::reset_consumer).
///
/// A consumer doesn't receive its own outputs, except [delayed](Outputs::send_later) ones. It logs a warning if its filter names the
/// exact topic of a skipped output.
pub struct Consumer {
    name: String,
    driver: Handle,
    readers: Readers,
    waker: Waker,
    /// Set if the program began as a standby, until its first outputs are checked for an old state (`standby.rs`).
    standby: Option<Arc<Standby>>,
    /// If true, events can be slow, so `wait` and `arm` don't end the thread.
    keeps_thread: bool,
    is_new: bool,
}

impl Consumer {
    /// Whether the consumer was created with the start that this program has given.
    #[doc(hidden)]
    pub const fn is_new(&self) -> bool {
        self.is_new
    }

    /// Without a thread, each program would lose a slow event to the next one, for ever. So the first slow event restarts the thread.
    fn watch_event_time(&mut self) {
        if self.driver.has_thread() || self.keeps_thread {
            return;
        }
        if self.driver.lock().is_ok_and(|driver| driver.has_slow_event()) {
            warn(format_args!(
                "consumer '{}' had no call for over 2s during an event, so another program may repeat it; from now on, a thread \
                 reports that this one is alive",
                self.name
            ));
            self.keeps_thread = true;
            self.driver.start_thread();
        } else {
            // A reconnect can switch between TCP and shared memory. This starts or ends the thread that only shared memory needs.
            self.driver.leave_to_event_loop();
        }
    }

    /// The next event. Marks the one before it as done. `None`: none has arrived within `timeout`, or a [`Waker`] has ended the call.
    /// The node may still be searching the log, or this program stands by. No event is returned while there is no leader.
    ///
    /// # Errors
    /// * The consumer was reset or deleted, or another program has opened it without standing by: this one has ended.
    /// * Events were deleted before they were read.
    /// * No node can be read, or the position can't be stored, for the cluster's timeout. Call it again, or let it
    ///   [retry forever](crate::Cluster::with_retry_forever).
    pub fn next(&mut self, timeout: Duration) -> Result<Option<StoredEvent<'_>>, Error> {
        self.take_next(timeout, true)
    }

    /// Like [`next`](Self::next), but earlier events aren't done before [`finish_before`](Self::finish_before).
    #[doc(hidden)]
    pub fn next_open(&mut self, timeout: Duration) -> Result<Option<StoredEvent<'_>>, Error> {
        self.take_next(timeout, false)
    }

    fn take_next(&mut self, timeout: Duration, is_last_done: bool) -> Result<Option<StoredEvent<'_>>, Error> {
        self.watch_event_time();
        let mut driver = self.driver.lock()?;
        if is_last_done {
            // Each offset is below `u64::MAX`, so all returned events are done.
            driver.engine_mut().finish_returned(u64::MAX);
        }
        let found = driver.call(timeout, |driver, deadline| driver.next(&mut self.readers, deadline))?;
        Ok(found.and_then(|found| self.readers.take_event(found)))
    }

    /// The returned events are done. The last one is only if it is before this offset; otherwise it comes again.
    #[doc(hidden)]
    pub fn finish_before(&mut self, offset: u64) {
        if let Ok(mut driver) = self.driver.lock() {
            driver.engine_mut().finish_returned(offset);
        }
    }

    /// The offset of the next event that this program reads. `None`: it has no partitions.
    #[doc(hidden)]
    pub fn position(&self) -> Option<u64> {
        self.driver.lock().ok()?.engine().partitions.next_read().map(|position| position.0)
    }

    /// The last committed event, as the node that it reads has reported it.
    #[doc(hidden)]
    pub fn last_offset(&self) -> Option<u64> {
        self.readers.front().last_offset()
    }

    /// Marks the event that [`next`](Self::next) has returned last as done, and waits until the position and all outputs are stored.
    ///
    /// # Errors
    /// The consumer has ended, as for [`next`](Self::next), or there is no leader in time.
    pub fn flush(&mut self) -> Result<(), Error> {
        self.driver.lock()?.flush()
    }

    /// Whether the connection for its events uses [shared memory](crate::Cluster::with_spin). False: it uses TCP, or there is
    /// none. A lost connection is noticed only by a call that sends or receives.
    #[must_use]
    pub fn uses_shared_memory(&self) -> bool {
        self.readers.front().uses_shared_memory()
    }

    /// Ends [`run`](Self::run), [`begin`](Self::begin) or [`next`](Self::next) from another thread.
    #[must_use]
    pub fn waker(&self) -> Waker {
        self.waker.clone()
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.driver.end_thread();
        if let Ok(mut driver) = self.driver.lock() {
            driver.close(std::thread::panicking());
        }
    }
}

impl fmt::Debug for Consumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.position() {
            Some(position) => write!(f, "Consumer('{}' at {position})", self.name),
            None => write!(f, "Consumer('{}')", self.name),
        }
    }
}
