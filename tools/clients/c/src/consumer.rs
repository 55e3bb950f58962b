//! `tercet_consumer`.

use std::ffi::c_int;
use std::os::fd::AsRawFd;
use std::ptr;

use client::{Error, Outputs, Reject};

use crate::cluster::{Cluster, free, open, put, text, timeout};
use crate::error::guard;
use crate::handle::{Handle, none};
use crate::publisher::with_event;
use crate::subscriber::{Shown, start_at};
use crate::types::{Bytes, Options, Out, StoredEvent, Text};

pub type Consumer = Handle<Worker>;

pub struct Worker {
    /// `None` only while its settings change.
    consumer: Option<client::Consumer>,
    shown: Shown,
    /// Of the current attempt.
    outputs: Option<Outputs>,
}

impl Worker {
    fn wrap(consumer: client::Consumer) -> Box<Consumer> {
        Handle::new(
            consumer.waker(),
            Self { consumer: Some(consumer), shown: Shown::nothing(), outputs: None },
        )
    }

    fn consumer(&mut self) -> Result<&mut client::Consumer, Error> {
        self.consumer.as_mut().ok_or_else(none)
    }
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_open(
    cluster: Option<&Cluster>,
    name: Text,
    start: Text,
    filter: Text,
    consumer: Out<Option<Box<Consumer>>>,
) -> c_int {
    open(consumer, || {
        Cluster::get(cluster)?.consumer(text(&name)?, start_at(&start)?, text(&filter)?).map(Worker::wrap)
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
    open(consumer, || {
        Cluster::get(cluster)?
            .shared_consumer(text(&name)?, start_at(&start)?, text(&filter)?)
            .map(Worker::wrap)
    })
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
    guard(|| {
        let mut worker = Handle::lock(consumer)?;
        let Worker { consumer, shown, outputs } = &mut *worker;
        *outputs = None;
        let found = consumer.as_mut().ok_or_else(none)?.next(timeout(timeout_ms))?;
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
    guard(|| {
        let mut worker = Handle::lock(consumer)?;
        let Worker { consumer, shown, outputs } = &mut *worker;
        *outputs = None;
        let (found, empty) = consumer.as_mut().ok_or_else(none)?.begin(timeout(timeout_ms))?.unzip();
        *outputs = empty;
        let result = c_int::from(found.is_some());
        put(event, found.map_or(ptr::null(), |found| shown.show(&found)));
        Ok(result)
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
        let mut worker = Handle::lock(consumer)?;
        let outputs = worker.outputs.as_mut().ok_or(Error::NotBegun)?;
        with_event(&topic, &body, options, |event| outputs.send(event)).map(|()| 0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_is_takeover(consumer: Option<&Consumer>) -> c_int {
    guard(|| Ok(Handle::lock(consumer)?.outputs.as_ref().ok_or(Error::NotBegun)?.is_takeover().into()))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_commit(consumer: Option<&Consumer>) -> c_int {
    guard(|| {
        let mut worker = Handle::lock(consumer)?;
        let outputs = worker.outputs.take().ok_or(Error::NotBegun)?;
        worker.consumer()?.commit(outputs).map(|()| 0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_fail(consumer: Option<&Consumer>, error: Text) -> c_int {
    guard(|| {
        let mut worker = Handle::lock(consumer)?;
        worker.outputs = None;
        worker.consumer()?.fail(error.to_lossy()).map(|()| 0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_reject(consumer: Option<&Consumer>, reason: Text) -> c_int {
    guard(|| {
        let mut worker = Handle::lock(consumer)?;
        worker.outputs = None;
        worker.consumer()?.fail(Reject::new(reason.to_lossy())).map(|()| 0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_consumer_end_run(consumer: Option<&Consumer>) -> c_int {
    guard(|| Handle::lock(consumer)?.consumer()?.end_run().map(|()| 0))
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
