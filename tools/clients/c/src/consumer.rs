//! `tercet_consumer`.

use std::ffi::c_int;
use std::os::fd::AsRawFd;
use std::ptr;

use client::{Batch, Error, Outputs, Reject};

use crate::cluster::{Cluster, filter_list, free, open, put, text, timeout, to_ns};
use crate::error::{bad_input, bad_text, guard};
use crate::handle::{Handle, none};
use crate::publisher::with_event;
use crate::rows::{data, read_cancel, read_delete, read_put};
use crate::subscriber::{Shown, start_at};
use crate::time::{due_of, time_of};
use crate::types::{Bytes, Due, Options, Out, StoredEvent, Text};

pub type Consumer = Handle<Worker>;

pub struct Worker {
    /// `None` only while its settings change.
    consumer: Option<client::Consumer>,
    shown: Shown,
    attempt: Option<Attempt>,
    /// The last value of `get`.
    value: Vec<u8>,
}

#[expect(clippy::large_enum_variant, reason = "a box would cost an allocation for each event")]
enum Attempt {
    Event(Outputs),
    /// A batch, and its events as C sees them.
    Batch(Batch, Vec<Shown>),
}

/// The place that `consumer.outputs()` uses in C++. `tercet_types.hpp` has the same value. It is not `usize::MAX`, which a program
/// gets by mistake from `0 - 1`.
const ONLY_EVENT: usize = usize::MAX / 2;

fn bad_place(place: usize) -> Error {
    bad_input(format!("the batch has no event at place {place}; places begin at 0"))
}

impl Worker {
    pub fn wrap(consumer: client::Consumer) -> Box<Consumer> {
        let waker = consumer.waker();
        let worker =
            Self { consumer: Some(consumer), shown: Shown::nothing(), attempt: None, value: Vec::new() };
        Handle::new(waker, worker)
    }

    fn consumer(&mut self) -> Result<&mut client::Consumer, Error> {
        self.consumer.as_mut().ok_or_else(none)
    }

    fn outputs(&mut self, place: usize) -> Result<&mut Outputs, Error> {
        let outputs = match self.attempt.as_mut().ok_or(Error::NotBegun)? {
            Attempt::Event(outputs) => matches!(place, 0 | ONLY_EVENT).then_some(outputs),
            Attempt::Batch(..) if place == ONLY_EVENT => {
                return Err(bad_input(
                    "each event of a batch has its own outputs; use `batch.outputs(place)`, not `consumer.outputs()`",
                ));
            }
            Attempt::Batch(batch, _) => batch.outputs(place),
        };
        outputs.ok_or_else(|| bad_place(place))
    }

    /// Runs a call for the outputs at this place. They learn of each error, also of a bad argument. Otherwise a program that ignores the
    /// error would commit a part of its outputs.
    fn with_outputs<T>(
        &mut self,
        place: usize,
        work: impl FnOnce(&mut Outputs) -> Result<T, Error>,
    ) -> Result<T, Error> {
        match self.outputs(place) {
            Ok(outputs) => work(outputs).inspect_err(|error| outputs.fail_attempt(error)),
            Err(error) => Err(self.refuse_call(error)),
        }
    }

    /// Makes the attempt fail for a call that belongs to no event, and returns the error. A batch fails if its first event does.
    fn refuse_call(&mut self, error: Error) -> Error {
        if let Ok(outputs) = self.outputs(0) {
            outputs.fail_attempt(&error);
        }
        error
    }

    /// For the functions without a place, which don't work in a batch.
    fn check_single_event(&mut self, advice: &str) -> Result<(), Error> {
        match self.attempt {
            Some(Attempt::Batch(..)) => Err(self.refuse_call(bad_input(advice))),
            _ => Ok(()),
        }
    }

    /// Returns 1 if the key has a row, otherwise 0.
    fn read_state(
        &mut self,
        place: usize,
        table: &Bytes,
        key: &Bytes,
        value: Out<Bytes>,
    ) -> Result<c_int, Error> {
        let found =
            self.with_outputs(place, |outputs| outputs.get(table.text().ok_or_else(bad_text)?, data(key)?))?;
        let result = c_int::from(found.is_some());
        self.value = found.unwrap_or_default();
        put(value, Bytes::of(&self.value));
        Ok(result)
    }

    /// The consumer, for a call that ends the attempt.
    fn end_attempt(&mut self) -> Result<&mut client::Consumer, Error> {
        self.attempt = None;
        self.consumer()
    }
}

/// The result of a C function that begins an attempt.
fn begin_attempt(
    consumer: Option<&Consumer>,
    begin: impl FnOnce(&mut Worker) -> Result<c_int, Error>,
) -> c_int {
    guard(|| {
        let mut worker = Handle::lock(consumer)?;
        let begun = begin(&mut worker)?;
        // The program doesn't have the events yet, so a collision until now must not make their attempt fail.
        consumer.ok_or_else(none)?.take_collision();
        Ok(begun)
    })
}

/// The result of a C function that adds an output.
fn add_output(
    consumer: Option<&Consumer>,
    place: usize,
    add: impl FnOnce(&mut Outputs) -> Result<(), Error>,
) -> c_int {
    guard(|| Handle::lock_or_note(consumer)?.with_outputs(place, add).map(|()| 0))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_open(
    cluster: Option<&Cluster>,
    name: Text,
    start: Text,
    filter: Text,
    consumer: Out<Option<Box<Consumer>>>,
) -> c_int {
    tercet_consumer_open_list(cluster, name, start, &raw const filter, 1, consumer)
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_open_list(
    cluster: Option<&Cluster>,
    name: Text,
    start: Text,
    filters: *const Text,
    count: usize,
    consumer: Out<Option<Box<Consumer>>>,
) -> c_int {
    open(consumer, || {
        Cluster::get(cluster)?
            .consumer_of(text(&name)?, start_at(&start)?, &filter_list(&filters, count)?)
            .map(Worker::wrap)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_open_shared(
    cluster: Option<&Cluster>,
    name: Text,
    start: Text,
    filter: Text,
    consumer: Out<Option<Box<Consumer>>>,
) -> c_int {
    tercet_consumer_open_shared_list(cluster, name, start, &raw const filter, 1, consumer)
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_open_shared_list(
    cluster: Option<&Cluster>,
    name: Text,
    start: Text,
    filters: *const Text,
    count: usize,
    consumer: Out<Option<Box<Consumer>>>,
) -> c_int {
    open(consumer, || {
        Cluster::get(cluster)?
            .shared_consumer_of(text(&name)?, start_at(&start)?, &filter_list(&filters, count)?)
            .map(Worker::wrap)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_cluster_reset_consumer(
    cluster: Option<&Cluster>,
    name: Text,
    to: Text,
    filters: *const Text,
    count: usize,
    state: Text,
    force: c_int,
    offset: Out<u64>,
) -> c_int {
    guard(|| {
        let to = match (!to.is_null()).then(|| text(&to)).transpose()? {
            None => client::ResetTo::Same,
            Some("next") => client::ResetTo::Next,
            Some(start) => client::ResetTo::Start(client::ReadFrom::At(start.parse()?)),
        };
        let topics = &if filters.is_null() { Vec::new() } else { filter_list(&filters, count)? };
        let state = (!state.is_null()).then(|| text(&state)).transpose()?;
        let reset = client::Reset { to, topics, state, is_forced: force != 0 };
        put(offset, Cluster::get(cluster)?.change_consumer(text(&name)?, &reset)?);
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_cluster_delete_consumer(cluster: Option<&Cluster>, name: Text, force: c_int) -> c_int {
    guard(|| Cluster::get(cluster)?.delete_consumer_with(text(&name)?, force != 0).map(|_| 0))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_set_attempts(consumer: Option<&Consumer>, attempts: u32) -> c_int {
    guard(|| {
        let mut worker = Handle::lock(consumer)?;
        worker.consumer = worker.consumer.take().map(|consumer| consumer.with_attempts(attempts));
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_next(
    consumer: Option<&Consumer>,
    timeout_ms: i64,
    event: Out<*const StoredEvent>,
) -> c_int {
    tercet_consumer_next_ns(consumer, to_ns(timeout_ms), event)
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_next_ns(
    consumer: Option<&Consumer>,
    timeout_ns: i64,
    event: Out<*const StoredEvent>,
) -> c_int {
    guard(|| {
        let mut worker = Handle::lock(consumer)?;
        let Worker { consumer, shown, attempt, .. } = &mut *worker;
        *attempt = None;
        let found = consumer.as_mut().ok_or_else(none)?.next(timeout(timeout_ns))?;
        let result = c_int::from(found.is_some());
        put(event, found.map_or(ptr::null(), |found| shown.show(&found)));
        Ok(result)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_flush(consumer: Option<&Consumer>) -> c_int {
    guard(|| Handle::lock(consumer)?.consumer()?.flush().map(|()| 0))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_begin(
    consumer: Option<&Consumer>,
    timeout_ms: i64,
    event: Out<*const StoredEvent>,
) -> c_int {
    tercet_consumer_begin_ns(consumer, to_ns(timeout_ms), event)
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_begin_ns(
    consumer: Option<&Consumer>,
    timeout_ns: i64,
    event: Out<*const StoredEvent>,
) -> c_int {
    begin_attempt(consumer, |Worker { consumer, shown, attempt, .. }| {
        *attempt = None;
        let (found, empty) = consumer.as_mut().ok_or_else(none)?.begin(timeout(timeout_ns))?.unzip();
        *attempt = empty.map(Attempt::Event);
        let result = c_int::from(found.is_some());
        put(event, found.map_or(ptr::null(), |found| shown.show(&found)));
        Ok(result)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_begin_batch(
    consumer: Option<&Consumer>,
    events_max: usize,
    wait_ms: i64,
    timeout_ms: i64,
) -> c_int {
    tercet_consumer_begin_batch_ns(consumer, events_max, to_ns(wait_ms), to_ns(timeout_ms))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_begin_batch_ns(
    consumer: Option<&Consumer>,
    events_max: usize,
    wait_ns: i64,
    timeout_ns: i64,
) -> c_int {
    begin_attempt(consumer, |worker| {
        let events_max = events_max.min(c_int::MAX as usize);
        let begun = worker.end_attempt()?.begin_batch(events_max, timeout(wait_ns), timeout(timeout_ns))?;
        let Some(batch) = begun else { return Ok(0) };
        let mut all: Vec<_> = batch.events().map(|_| Shown::nothing()).collect();
        for (shown, event) in all.iter_mut().zip(batch.events()) {
            shown.show(&event);
        }
        let count = all.len() as c_int;
        worker.attempt = Some(Attempt::Batch(batch, all));
        Ok(count)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_batch_event(
    consumer: Option<&Consumer>,
    place: usize,
    event: Out<*const StoredEvent>,
) -> c_int {
    guard(|| {
        let worker = Handle::lock(consumer)?;
        let Some(Attempt::Batch(_, shown)) = &worker.attempt else { return Err(Error::NotBegun) };
        put(event, shown.get(place).ok_or_else(|| bad_place(place))?.as_ptr());
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_send(
    consumer: Option<&Consumer>,
    topic: Bytes,
    body: Bytes,
    options: Option<&Options>,
) -> c_int {
    guard(|| {
        let mut worker = Handle::lock_or_note(consumer)?;
        worker.check_single_event(
            "each event of a batch has its own outputs; use `tercet_consumer_send_for`",
        )?;
        worker.with_outputs(0, |outputs| with_event(&topic, &body, options, |event| outputs.send(event)))?;
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_send_for(
    consumer: Option<&Consumer>,
    place: usize,
    topic: Bytes,
    body: Bytes,
    options: Option<&Options>,
) -> c_int {
    add_output(consumer, place, |outputs| with_event(&topic, &body, options, |event| outputs.send(event)))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_get(
    consumer: Option<&Consumer>,
    table: Bytes,
    key: Bytes,
    value: Out<Bytes>,
) -> c_int {
    guard(|| {
        let mut worker = Handle::lock_or_note(consumer)?;
        worker
            .check_single_event("each event of a batch sees another state; use `tercet_consumer_get_for`")?;
        worker.read_state(0, &table, &key, value)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_get_for(
    consumer: Option<&Consumer>,
    place: usize,
    table: Bytes,
    key: Bytes,
    value: Out<Bytes>,
) -> c_int {
    guard(|| Handle::lock_or_note(consumer)?.read_state(place, &table, &key, value))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_put(
    consumer: Option<&Consumer>,
    place: usize,
    table: Bytes,
    key: Bytes,
    value: Bytes,
) -> c_int {
    add_output(consumer, place, |outputs| outputs.write(read_put(&table, &key, &value, None)?))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_send_later(
    consumer: Option<&Consumer>,
    place: usize,
    topic: Bytes,
    body: Bytes,
    options: Option<&Options>,
    due: Due,
) -> c_int {
    add_output(consumer, place, |outputs| {
        with_event(&topic, &body, options, |event| outputs.send_later(event, due_of(&due)?))
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_cancel(
    consumer: Option<&Consumer>,
    place: usize,
    topic: Bytes,
    name: Bytes,
) -> c_int {
    add_output(consumer, place, |outputs| outputs.write(read_cancel(&topic, &name)?))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_put_expiring(
    consumer: Option<&Consumer>,
    place: usize,
    table: Bytes,
    key: Bytes,
    value: Bytes,
    expiry: Due,
) -> c_int {
    add_output(consumer, place, |outputs| {
        outputs.write(read_put(&table, &key, &value, Some(time_of(&expiry)?))?)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_delete(
    consumer: Option<&Consumer>,
    place: usize,
    table: Bytes,
    key: Bytes,
) -> c_int {
    add_output(consumer, place, |outputs| outputs.write(read_delete(&table, &key)?))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_is_takeover(consumer: Option<&Consumer>) -> c_int {
    guard(|| Ok(Handle::lock(consumer)?.outputs(0)?.is_takeover().into()))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_commit(consumer: Option<&Consumer>) -> c_int {
    guard(|| {
        let mut worker = Handle::lock(consumer)?;
        if consumer.is_some_and(Handle::take_collision) {
            worker.refuse_call(bad_input(
                "two threads have used the consumer at once; use one thread for all outputs",
            ));
        }
        match worker.attempt.take().ok_or(Error::NotBegun)? {
            Attempt::Event(outputs) => worker.consumer()?.commit(outputs)?,
            Attempt::Batch(batch, _) => worker.consumer()?.commit_batch(batch)?,
        }
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_fail(consumer: Option<&Consumer>, error: Text) -> c_int {
    guard(|| {
        // The text can be a part of the event.
        let error = error.to_lossy();
        Handle::lock(consumer)?.end_attempt()?.fail(error).map(|()| 0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_reject(consumer: Option<&Consumer>, reason: Text) -> c_int {
    guard(|| {
        let reason = Reject::new(reason.to_lossy());
        Handle::lock(consumer)?.end_attempt()?.fail(reason).map(|()| 0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_give_back(consumer: Option<&Consumer>) -> c_int {
    guard(|| Handle::lock(consumer)?.end_attempt()?.give_back().map(|()| 0))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_release(consumer: Option<&Consumer>) -> c_int {
    guard(|| Handle::lock(consumer)?.end_attempt()?.release().map(|()| 0))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_end_run(consumer: Option<&Consumer>) -> c_int {
    guard(|| Handle::lock(consumer)?.consumer()?.end_run().map(|()| 0))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_uses_shared_memory(consumer: Option<&Consumer>) -> c_int {
    guard(|| Ok(Handle::lock(consumer)?.consumer()?.uses_shared_memory().into()))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_fd(consumer: Option<&Consumer>) -> c_int {
    guard(|| Ok(Handle::lock(consumer)?.consumer()?.as_raw_fd()))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_arm(consumer: Option<&Consumer>) -> c_int {
    guard(|| client::arm(Handle::lock(consumer)?.consumer()?).map(c_int::from))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_wake(consumer: Option<&Consumer>) -> c_int {
    guard(|| Handle::wake(consumer).map(|()| 0))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_free(consumer: Option<Box<Consumer>>) {
    free(consumer);
}
