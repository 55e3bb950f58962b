//! The loop that calls a handler for each event and commits its outputs, and the rule for which errors get no retry.
//!
//! The loop uses `begin`, `commit` and `fail`, which store the position, the outputs and dead letters in the cluster.

use std::error::Error as StdError;
use std::time::Duration;

use super::{Consumer, Outputs};
use crate::error::Error;
use crate::subscriber::StoredEvent;

/// A handler's error: no later attempt can succeed, so the event becomes a dead letter at once. It can also be the
/// [source](std::error::Error::source) of the handler's error. See [`Consumer::run`].
///
/// ```
/// use tercet::Reject;
///
/// fn price_of(product: &str) -> Result<u32, Box<dyn std::error::Error>> {
///     match product {
///         "tea" => Ok(3),
///         _ => Err(Reject::new(format!("there is no product '{product}'")).into()),
///     }
/// }
/// assert!(price_of("tee").unwrap_err().is::<Reject>());
/// ```
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{reason}")]
pub struct Reject {
    reason: String,
}

impl Reject {
    /// The reason stands in the dead letter.
    pub fn new(reason: impl Into<String>) -> Self {
        Self { reason: reason.into() }
    }
}

impl Consumer {
    /// Calls `handler` for each event, until a [`Waker`](crate::Waker) ends it. The events that the handler sends to its
    /// [`Outputs`] are written together with the position, or not at all. So for each event, the log has the outputs of exactly one
    /// attempt.
    ///
    /// The handler's own effects can happen twice, for example if the program is killed right after a payment. So give the payment
    /// provider an id that is the same at each attempt: the event's topic and offset, or your own.
    ///
    /// # Events that fail
    ///
    /// If the handler returns an error, its outputs are dropped, and it is called again after 0.1, 1, 5 and 10 seconds. After 5
    /// attempts, the event becomes a *dead letter*: it goes to the topic `NAME.dead-letter`, and the next event follows. The
    /// attributes `tercet.topic`, `tercet.offset` and `tercet.error` say where it comes from, and why. If no attempt can succeed,
    /// return a [`Reject`]: then the event becomes a dead letter at once. If the event is a dead letter itself, it is skipped
    /// with a warning, unless a filter is exactly its topic.
    ///
    /// If the next event fails too, perhaps a database is down. So until an event succeeds, each further one is tried for 10 minutes
    /// before it becomes a dead letter. An outage of an hour costs at most six events, also if the program restarts.
    /// [`with_attempts`](Self::with_attempts) replaces all these limits.
    ///
    /// An error that no attempt can avoid counts as a `Reject`: an event that is too large, too many outputs, or a key of invalid
    /// length. So does an event that can't use the state of a shared consumer.
    ///
    /// An attempt also fails if the handler panics, or if the program dies at the same events again and again. After two such
    /// crashes, the next program reports each event to the leader before it begins, for up to 1,000 events. That takes a round trip
    /// each time. If another copy has taken over, or if the cluster delays or refuses the outputs, the attempt doesn't count.
    ///
    /// In a shared consumer, an event that fails holds up only its partition. Each partition has its own 10 minutes, so an outage can
    /// cost 64 times as many events.
    ///
    /// # The end of the program
    ///
    /// End `run` with a [`Waker`](crate::Waker). It then returns once the handler has finished, and nothing counts as failed. A program that
    /// a signal kills looks like a crash.
    ///
    /// ```no_run
    /// use signal_hook::consts::SIGTERM;
    /// use signal_hook::iterator::Signals;
    /// use tercet::{Cluster, StartAt};
    ///
    /// # fn send_mail(_: &[u8]) -> Result<(), std::io::Error> { Ok(()) }
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = Cluster::new("127.0.0.1:9001")?;
    /// let mut orders = cluster.consumer("mailer", StartAt::Earliest, "orders.*")?;
    /// let waker = orders.waker();
    /// let mut signals = Signals::new([SIGTERM])?;
    /// std::thread::spawn(move || {
    ///     signals.forever().next();
    ///     waker.wake()
    /// });
    /// orders.run(|order, _| Ok(send_mail(order.body)?))?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of [`next`](Self::next), or the cluster refuses the outputs. If the error [is temporary](Error::is_temporary), call `run`
    /// again: no event is handled twice for this reason.
    pub fn run(
        &mut self,
        mut handler: impl FnMut(StoredEvent<'_>, &mut Outputs) -> Result<(), Box<dyn StdError>>,
    ) -> Result<(), Error> {
        while let Some((event, mut outputs)) = self.begin(Duration::MAX)? {
            match handler(event, &mut outputs) {
                Ok(()) => self.commit(outputs)?,
                Err(error) => self.fail(error)?,
            }
        }
        self.end_run()
    }

    /// The end of [`run`](Self::run), after a waker. For clients in other languages, which have their own loop.
    ///
    /// # Errors
    /// The cluster refuses the last outputs, or the consumer has ended.
    #[doc(hidden)]
    pub fn end_run(&mut self) -> Result<(), Error> {
        self.driver.lock()?.end_run()
    }

    /// The thread continues after [`wait`](crate::wait) and [`arm`](crate::arm). For clients in other languages, which use these for
    /// all their waits.
    #[doc(hidden)]
    #[must_use]
    pub const fn keep_thread(mut self) -> Self {
        self.keeps_thread = true;
        self
    }

    /// Does the work of the thread, on a system without threads. Returns the time until the next call.
    #[cfg(feature = "internals")]
    #[doc(hidden)]
    pub fn turn_as_thread(&self) -> Duration {
        self.driver.turn_as_thread()
    }

    /// Limits the cache of the consumer's table, so that the simulator can fill it with a few rows.
    #[cfg(feature = "internals")]
    #[doc(hidden)]
    pub fn limit_state(&self, bytes: usize) {
        if let Some(state) = self.driver.lock().ok().and_then(|driver| driver.engine().state.clone()) {
            state.limit(bytes);
        }
    }

    /// After this many failed attempts, [`run`](Self::run) gives up an event, in an outage too. 0: never, so one event can stop all
    /// others for ever, and attempts that kill the program aren't counted. With 1, even the first crash must be blamed on the right
    /// event. So after each start, up to 1,000 waiting events take a round trip each, unless they come in batches.
    #[must_use]
    pub fn with_attempts(self, attempts: u32) -> Self {
        if let Ok(mut driver) = self.driver.lock() {
            driver.engine_mut().policy.max = Some(attempts);
        }
        self
    }
}

/// The error, and those behind it.
fn causes<'a>(error: &'a (dyn StdError + 'static)) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    std::iter::successors(Some(error), |error| (*error).source())
}

/// Parts of the library's errors that the event itself causes. Handlers in other languages return only an error's text.
const PERMANENT: [&str; 4] = [
    "can't use the state of a shared consumer",
    "bad key: it has",
    "; split the event",
    "publish fewer or smaller events",
];

pub(super) fn has_rejected(error: &(dyn StdError + 'static), text: &str) -> bool {
    causes(error).any(|error| error.is::<Reject>()) || PERMANENT.iter().any(|part| text.contains(part))
}

/// The texts of all causes. Some errors contain those behind them.
pub(super) fn explain(error: &(dyn StdError + 'static)) -> String {
    causes(error).skip(1).map(ToString::to_string).fold(error.to_string(), |text, cause| {
        if text.contains(&cause) { text } else { format!("{text}: {cause}") }
    })
}
