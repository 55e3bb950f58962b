//! The public calls that send requests to a service, and return its replies.
//!
//! A caller is a publisher whose core has [`Calls`]. This file joins each acknowledgement with the body of its reply.

use std::collections::VecDeque;
use std::fmt;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::time::Duration;

use tercet_core::base::ids::Sequence;

use super::calls::Calls;
use super::engine::Engine;
use super::event::{Ack, Event, Reply};
use super::{Publisher, SharedPublisher};
use crate::due_time::Timing;
use crate::error::Error;
use crate::links::Waker;
use crate::service::check_service_name;
use crate::wait::{Client, sealed::Wait};

/// Sends events to the service that runs in the nodes, and gets its replies after one commit.
///
/// A call is an ordinary event with a sequence. So the service applies it once, also if the leader changes meanwhile, and subscribers
/// get it too. With an [id](Event::id()), any caller can repeat it later, and gets the same reply.
///
/// ```no_run
/// use std::time::Duration;
/// use tercet::{Cluster, Event};
///
/// let mut caller = Cluster::new("127.0.0.1:9001")?.publisher("gw-1")?.into_caller("book")?;
/// let reply = caller.call(Event::new("orders", "buy 5"))?;
///
/// // Much faster, because no call waits for the one before it.
/// for _ in 0..1000 {
///     caller.send(Event::new("orders", "sell 1"))?;
/// }
/// while caller.in_flight() > 0 {
///     for reply in caller.poll(Duration::from_secs(1))? {
///         println!("{} bytes", reply?.body.len());
///     }
/// }
/// # Ok::<(), tercet::Error>(())
/// ```
///
/// Three errors are the result of one call, and the caller remains usable: [`Rejected`](Error::Rejected),
/// [`ReplyForgotten`](Error::ReplyForgotten) and [`IdReused`](Error::IdReused). [`NoService`](Error::NoService) ends the caller. All
/// others mean the same as [for a publisher](Publisher#after-an-error).
pub struct Caller {
    publisher: Publisher,
    /// The results that the program hasn't taken from the last [`poll`](Self::poll).
    results: VecDeque<Result<Reply, Error>>,
}

impl Publisher {
    /// Makes this publisher a caller of the service with this name. It first waits for the events in flight. Acknowledgements that you
    /// haven't polled are dropped.
    ///
    /// A client with a certificate must be allowed to read the service's name. The first call shows whether the service exists.
    ///
    /// # Errors
    /// The name is not valid, the leader's release has no calls, and those of [`flush`](Self::flush).
    pub fn into_caller(mut self, service: &str) -> Result<Caller, Error> {
        check_service_name(service)?;
        self.flush()?;
        self.acks.clear();
        let calls = Calls::new(service);
        let mut engine = self.handle.lock()?;
        engine.queue.open_link().map_or(Ok(()), |link| calls.check_known(&engine.queue.links, link))?;
        // Replies need their own acknowledgements, so those must never be merged.
        engine.is_polled = true;
        let core = &mut engine.queue.requests;
        core.acks.clear();
        core.was_interrupted = false;
        core.calls = Some(Box::new(calls));
        drop(engine);
        Ok(Caller { publisher: self, results: VecDeque::new() })
    }
}

impl crate::cluster::Cluster {
    /// A caller with a random name. A bad name of the service opens no producer.
    #[doc(hidden)]
    pub fn anonymous_caller(&self, service: &str) -> Result<Caller, Error> {
        check_service_name(service)?;
        self.anonymous_publisher()?.into_caller(service)
    }
}

impl Caller {
    /// Sends a call and waits for its reply. The replies to earlier calls remain for [`poll`](Self::poll).
    ///
    /// # Errors
    /// * [`Rejected`](Error::Rejected) and [`ReplyForgotten`](Error::ReplyForgotten): the call is stored, and the service has got it.
    /// * [`NotAcknowledged`](Error::NotAcknowledged): the service may still apply the call. Don't send it again without an id. If the
    ///   error [is temporary](Error::is_temporary), `poll` returns the reply later.
    /// * Any other error: the call is not stored.
    pub fn call(&mut self, event: Event<'_>) -> Result<Reply, Error> {
        let published = self.publisher.publish(event);
        self.publisher.handle.lock()?.finish_call(published)
    }

    /// Sends a call without waiting for its reply, and returns its sequence. Waits while the window is full. The window begins with a few
    /// calls, and grows as far as the size of the replies allows.
    ///
    /// # Errors
    /// Those of [`Publisher::send`]. The call was not taken.
    pub fn send(&mut self, event: Event<'_>) -> Result<u64, Error> {
        self.publisher.send(event)
    }

    /// Like [`send`](Self::send), but returns `None` if the window is full. Never waits.
    ///
    /// # Errors
    /// Those of [`send`](Self::send).
    pub fn try_send(&mut self, event: Event<'_>) -> Result<Option<u64>, Error> {
        self.publisher.try_send(event)
    }

    /// Returns a result for each call that is answered, in the order of the calls. If there is none, it waits for at most `timeout`, or
    /// until a [`Waker`] ends the wait. Results that you don't take from the iterator remain for the next `poll`.
    ///
    /// A result is the reply, [`Rejected`](Error::Rejected), [`ReplyForgotten`](Error::ReplyForgotten) or [`IdReused`](Error::IdReused).
    /// Each has the sequence of its call.
    ///
    /// # Errors
    /// Calls are in flight, and none was answered for the cluster's timeout. Or an error that ends this caller. Or
    /// [`SequenceReused`](Error::SequenceReused), after [`Publisher::set_next_sequence`].
    pub fn poll(
        &mut self,
        timeout: Duration,
    ) -> Result<impl Iterator<Item = Result<Reply, Error>> + '_, Error> {
        if self.results.is_empty() {
            self.receive(timeout)?;
        }
        Ok(std::iter::from_fn(|| self.results.pop_front()))
    }

    fn receive(&mut self, timeout: Duration) -> Result<(), Error> {
        // A publisher reports a reused id before the acknowledgements of earlier events. Here it gets its place among them.
        let refusal = match self.publisher.poll(timeout).map(drop) {
            Ok(()) if self.publisher.acks.is_empty() => return Ok(()),
            Ok(()) => None,
            Err(error @ Error::IdReused { .. }) => Some(error),
            Err(error) => return Err(error),
        };
        let mut engine = self.publisher.handle.lock()?;
        let core = &mut engine.queue.requests;
        self.publisher.acks.append(&mut core.acks);
        let calls = core.calls.as_mut().expect("a caller has calls");
        let end = self.publisher.acks.back().map_or(Sequence::ZERO, |run| run.last_sequence());
        for run in self.publisher.acks.drain(..) {
            self.results.extend((0..run.count).map(|number| calls.take(run.ack(number))));
        }
        calls.drop_before(end);

        if refusal.is_some() || !core.refusals.is_empty() {
            let later = core.refusals.drain(..).map(|refusal| refusal.error);
            self.results.extend(refusal.into_iter().chain(later).map(Err));
            self.results.make_contiguous().sort_by_key(|result| match result {
                Ok(reply) => Some(reply.sequence),
                Err(error) => error.call_sequence(),
            });
            core.note_results();
        }
        Ok(())
    }

    /// Waits until every call is answered. The results remain for [`poll`](Self::poll).
    ///
    /// # Errors
    /// Those of [`poll`](Self::poll). If the error [is temporary](Error::is_temporary), call this again.
    pub fn flush(&mut self) -> Result<(), Error> {
        let mut engine = self.publisher.handle.lock()?;
        let end = engine.outbox().next_sequence();
        engine.wait_for_acks_before(end)?;
        engine.verify_repetition()
    }

    /// Waits until every call is answered, and closes the caller, also after an error. Replies that you haven't polled are dropped.
    ///
    /// # Errors
    /// Those of [`Publisher::close`].
    pub fn close(self) -> Result<(), Error> {
        self.publisher.close()
    }

    /// Closes the caller without waiting, for programs that report by themselves what is left.
    #[doc(hidden)]
    pub fn abandon(self) {
        self.publisher.abandon();
    }

    /// Frees the buffers of answered calls, for a program with many callers.
    #[doc(hidden)]
    pub fn free_memory(&self) {
        self.publisher.free_memory();
    }

    /// The calls whose results you haven't got yet.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        let Ok(engine) = self.publisher.handle.lock() else { return 0 };
        let core = &engine.queue.requests;
        let answered: usize = core.acks.iter().map(|run| run.count as usize).sum();
        core.outbox.len() + core.unreported + answered + self.results.len()
    }

    /// The sequence of the next call.
    #[must_use]
    pub fn next_sequence(&self) -> u64 {
        self.publisher.next_sequence()
    }

    /// See [`Publisher::uses_shared_memory`].
    #[must_use]
    pub fn uses_shared_memory(&self) -> bool {
        self.publisher.uses_shared_memory()
    }

    /// Interrupts [`poll`](Self::poll) from another thread.
    #[must_use]
    pub fn waker(&self) -> Waker {
        self.publisher.waker()
    }

    /// Makes this caller usable by several threads at the same time. Replies that you haven't polled are dropped.
    #[must_use]
    pub fn into_shared(self) -> SharedCaller {
        SharedCaller(self.publisher.into_shared())
    }
}

impl Error {
    /// The sequence of the call, if this error is the result of one call of a [`Caller`](crate::Caller).
    #[must_use]
    pub const fn call_sequence(&self) -> Option<u64> {
        match self {
            Self::Rejected { sequence, .. }
            | Self::ReplyForgotten { sequence, .. }
            | Self::IdReused { sequence, .. } => Some(*sequence),
            _ => None,
        }
    }

    /// The offset of that call, if the cluster knows it. For [`IdReused`](Self::IdReused), it is that of the event with the id.
    #[must_use]
    pub const fn call_offset(&self) -> Option<u64> {
        match self {
            Self::Rejected { offset, .. }
            | Self::ReplyForgotten { offset, .. }
            | Self::IdReused { offset, .. } => *offset,
            _ => None,
        }
    }
}

impl Engine {
    /// The result of a call, from that of publishing its event.
    fn finish_call(&mut self, published: Result<Ack, Error>) -> Result<Reply, Error> {
        let core = &mut self.queue.requests;
        let calls = core.calls.as_mut().expect("a caller has calls");
        // After a lost connection, an earlier copy of a refused call may be stored.
        let first_unstored = calls.first_refused.filter(|_| !core.was_interrupted);
        match published {
            Ok(ack) => calls.take(ack),
            Err(Error::NotAcknowledged { sequence, reason })
                if first_unstored.is_some_and(|first| sequence >= first.0) =>
            {
                // This error says all, so the caller's end needs no warning about the same call.
                if core.outbox.len() == 1 {
                    core.forget_pending();
                }
                Err(*reason)
            }
            Err(error) => Err(error),
        }
    }
}

/// A [`Caller`] for several threads: clone it, or share a reference. The calls of all threads share packets and commits.
///
/// ```no_run
/// use tercet::{Cluster, Event};
///
/// let caller = Cluster::new("127.0.0.1:9001")?.publisher("web")?.into_caller("book")?.into_shared();
/// let clone = caller.clone();
/// std::thread::spawn(move || clone.call(Event::new("orders", "buy 5")));
/// caller.call(Event::new("orders", "sell 2"))?;
/// # Ok::<(), tercet::Error>(())
/// ```
#[derive(Clone)]
pub struct SharedCaller(SharedPublisher);

impl SharedCaller {
    /// Sends a call and waits for its reply.
    ///
    /// # Errors
    /// Those of [`Caller::call`]. After [`NotAcknowledged`](Error::NotAcknowledged), only a repetition with an id gets the reply.
    pub fn call(&self, event: Event<'_>) -> Result<Reply, Error> {
        let (engine, sequence) = self.0.start(&event, Timing::Now)?;
        let (mut engine, published) = self.0.wait_for_ack(engine, sequence);
        engine.finish_call(published)
    }

    /// The first half of [`call`](Self::call), for other languages. `None`: the window is full. Some thread must then call
    /// [`finish_call`](Self::finish_call) once with the sequence.
    #[doc(hidden)]
    pub fn try_start_call(&self, event: Event<'_>) -> Result<Option<u64>, Error> {
        self.0.try_start_publish(event)
    }

    /// With a `failure`, this doesn't wait for a reply that is still missing.
    #[doc(hidden)]
    pub fn finish_call(&self, sequence: u64, failure: Option<Error>) -> Result<Reply, Error> {
        let (mut engine, published) = self.0.finish(Sequence(sequence), failure)?;
        engine.finish_call(published)
    }

    /// Whether [`finish_call`](Self::finish_call) can return without a wait. Waits for that for at most `timeout`.
    #[doc(hidden)]
    pub fn wait_for_reply(&self, sequence: u64, timeout: Duration) -> Result<bool, Error> {
        self.0.wait_for_answer(Sequence(sequence), timeout)
    }

    /// Waits until the oldest call has left a full window.
    #[doc(hidden)]
    pub fn wait_for_space(&self) -> Result<(), Error> {
        self.0.wait_for_space()
    }

    /// Waits until every call is answered, and drops this clone, also after an error. The last clone closes the caller.
    ///
    /// # Errors
    /// Those of [`SharedPublisher::close`].
    pub fn close(self) -> Result<(), Error> {
        self.0.close()
    }

    /// Like [`close`](Self::close). Nobody will finish these started calls, so it reports their refusals.
    #[doc(hidden)]
    pub fn close_with_unpolled(self, sequences: impl IntoIterator<Item = u64>) -> Result<(), Error> {
        self.0.forget_awaited(sequences);
        self.0.close()
    }

    /// See [`Publisher::uses_shared_memory`].
    #[must_use]
    pub fn uses_shared_memory(&self) -> bool {
        self.0.uses_shared_memory()
    }
}

impl Client for Caller {}

impl Wait for Caller {
    fn prepare_wait(&mut self) -> Duration {
        let limit = self.publisher.prepare_wait();
        if self.results.is_empty() { limit } else { Duration::ZERO }
    }

    fn finish_wait(&mut self) {
        self.publisher.finish_wait();
    }

    fn spin(&self) -> Duration {
        self.publisher.spin()
    }

    fn set_timer(&mut self, after: Duration) -> Result<(), Error> {
        self.publisher.set_timer(after)
    }
}

impl AsFd for Caller {
    /// Readable when the network has something for this client. Prefer [`wait`](crate::wait), which also knows its timers. From now
    /// on the caller has no thread.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.publisher.as_fd()
    }
}

impl AsRawFd for Caller {
    /// The same as [`as_fd`](AsFd::as_fd).
    fn as_raw_fd(&self) -> RawFd {
        self.publisher.as_raw_fd()
    }
}

impl fmt::Debug for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.publisher.handle.describe("Caller", f)
    }
}

impl fmt::Debug for SharedCaller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SharedCaller").field(&self.0).finish()
    }
}
