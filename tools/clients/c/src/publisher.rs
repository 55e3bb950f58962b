//! `tercet_publisher` and `tercet_shared_publisher`.

use std::ffi::c_int;
use std::mem::MaybeUninit;
use std::os::fd::AsRawFd;
use std::slice;

use client::{Error, Event, SharedPublisher as Shared, Timing};

use crate::cluster::{Cluster, free, open, put, text, timeout, to_ns};
use crate::error::{bad_input, bad_text, guard};
use crate::handle::{Handle, none};
use crate::rows::{with_cancel, with_row};
use crate::time::{due_of, time_of};
use crate::types::{Ack, Bytes, Due, Options, Out, Text};

pub type Publisher = Handle<client::Publisher>;
pub struct SharedPublisher(Shared);

/// Passes the event to `send`.
pub fn with_event<T>(
    topic: &Bytes,
    body: &Bytes,
    options: Option<&Options>,
    send: impl FnOnce(Event<'_>) -> Result<T, Error>,
) -> Result<T, Error> {
    let body = body.get().ok_or_else(|| bad_input("the body is NULL or has no valid size"))?;
    let mut event = Event::new(topic.text().ok_or_else(bad_text)?, body);
    let Some(options) = options else { return send(event) };
    event.priority = options.priority;
    event.timestamp_unix_ns = Some(options.timestamp_unix_ns).filter(|time| *time > 0);
    let attributes = options.attributes().ok_or_else(|| bad_input("the attributes are NULL"))?;
    if attributes.is_empty() {
        return send(event);
    }
    let attributes: Option<Vec<_>> =
        attributes.iter().map(|attribute| Some((attribute.name.text()?, attribute.value.get()?))).collect();
    send(event.with_attributes(&attributes.ok_or_else(bad_text)?))
}

fn ack_of(ack: client::Ack) -> Ack {
    Ack { sequence: ack.sequence, offset: ack.offset.unwrap_or(0), is_duplicate: ack.is_duplicate.into() }
}

#[unsafe(no_mangle)]
extern "C" fn tercet_publisher_open(
    cluster: Option<&Cluster>,
    name: Text,
    publisher: Out<Option<Box<Publisher>>>,
) -> c_int {
    open(publisher, || {
        let cluster = Cluster::get(cluster)?;
        let publisher =
            if name.is_null() { cluster.anonymous_publisher()? } else { cluster.publisher(text(&name)?)? };
        Ok(Handle::new(publisher.waker(), publisher))
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_publisher_send(
    publisher: Option<&Publisher>,
    topic: Bytes,
    body: Bytes,
    options: Option<&Options>,
    sequence: Out<u64>,
) -> c_int {
    guard(|| {
        let mut publisher = Handle::lock(publisher)?;
        put(sequence, with_event(&topic, &body, options, |event| publisher.send(event))?);
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_publisher_try_send(
    publisher: Option<&Publisher>,
    topic: Bytes,
    body: Bytes,
    options: Option<&Options>,
    sequence: Out<u64>,
) -> c_int {
    guard(|| {
        let mut publisher = Handle::lock(publisher)?;
        let Some(sent) = with_event(&topic, &body, options, |event| publisher.try_send(event))? else {
            return Ok(0);
        };
        put(sequence, sent);
        Ok(1)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_publisher_publish(
    publisher: Option<&Publisher>,
    topic: Bytes,
    body: Bytes,
    options: Option<&Options>,
    ack: Out<Ack>,
) -> c_int {
    guard(|| {
        let mut publisher = Handle::lock(publisher)?;
        put(ack, ack_of(with_event(&topic, &body, options, |event| publisher.publish(event))?));
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_publisher_put(
    publisher: Option<&Publisher>,
    table: Bytes,
    key: Bytes,
    value: Bytes,
    sequence: Out<u64>,
) -> c_int {
    guard(|| {
        put(sequence, with_row(&table, &key, Some(&value), |event| Handle::lock(publisher)?.send(event))?);
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_publisher_delete(
    publisher: Option<&Publisher>,
    table: Bytes,
    key: Bytes,
    sequence: Out<u64>,
) -> c_int {
    guard(|| {
        put(sequence, with_row(&table, &key, None, |event| Handle::lock(publisher)?.send(event))?);
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_publisher_send_later(
    publisher: Option<&Publisher>,
    topic: Bytes,
    body: Bytes,
    options: Option<&Options>,
    due: Due,
    sequence: Out<u64>,
) -> c_int {
    guard(|| {
        put(
            sequence,
            with_event(&topic, &body, options, |event| {
                Handle::lock(publisher)?.send_later(event, due_of(&due)?)
            })?,
        );
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_publisher_publish_later(
    publisher: Option<&Publisher>,
    topic: Bytes,
    body: Bytes,
    options: Option<&Options>,
    due: Due,
    ack: Out<Ack>,
) -> c_int {
    guard(|| {
        put(
            ack,
            ack_of(with_event(&topic, &body, options, |event| {
                Handle::lock(publisher)?.publish_later(event, due_of(&due)?)
            })?),
        );
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_publisher_cancel(
    publisher: Option<&Publisher>,
    topic: Bytes,
    name: Bytes,
    sequence: Out<u64>,
) -> c_int {
    guard(|| {
        put(sequence, with_cancel(&topic, &name, |event| Handle::lock(publisher)?.send(event))?);
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_publisher_put_expiring(
    publisher: Option<&Publisher>,
    table: Bytes,
    key: Bytes,
    value: Bytes,
    expiry: Due,
    sequence: Out<u64>,
) -> c_int {
    guard(|| {
        let timing = Timing::Expiring(time_of(&expiry)?);
        put(
            sequence,
            with_row(&table, &key, Some(&value), |event| Handle::lock(publisher)?.send_timed(event, timing))?,
        );
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_publisher_poll(
    publisher: Option<&Publisher>,
    timeout_ms: i64,
    acks: *mut Ack,
    acks_max: usize,
) -> c_int {
    tercet_publisher_poll_ns(publisher, to_ns(timeout_ms), acks, acks_max)
}

#[unsafe(no_mangle)]
extern "C" fn tercet_publisher_poll_ns(
    publisher: Option<&Publisher>,
    timeout_ns: i64,
    acks: *mut Ack,
    acks_max: usize,
) -> c_int {
    guard(|| {
        let mut publisher = Handle::lock(publisher)?;
        let arrived = publisher.poll(timeout(timeout_ns))?;
        let count = if acks.is_null() {
            arrived.count()
        } else {
            // SAFETY: the caller of the C function has space for this many.
            let acks: &mut [MaybeUninit<Ack>] = unsafe { slice::from_raw_parts_mut(acks.cast(), acks_max) };
            acks.iter_mut().zip(arrived).map(|(place, ack)| place.write(ack_of(ack))).count()
        };
        Ok(c_int::try_from(count).unwrap_or(c_int::MAX))
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_publisher_flush(publisher: Option<&Publisher>) -> c_int {
    guard(|| Handle::lock(publisher)?.flush().map(|()| 0))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_publisher_close(publisher: Option<Box<Publisher>>) -> c_int {
    guard(|| publisher.ok_or_else(none)?.into_state().close().map(|()| 0))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_publisher_in_flight(publisher: Option<&Publisher>) -> c_int {
    guard(|| Ok(c_int::try_from(Handle::lock(publisher)?.in_flight()).unwrap_or(c_int::MAX)))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_publisher_next_sequence(publisher: Option<&Publisher>, sequence: Out<u64>) -> c_int {
    guard(|| {
        put(sequence, Handle::lock(publisher)?.next_sequence());
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_publisher_set_next_sequence(publisher: Option<&Publisher>, sequence: u64) -> c_int {
    guard(|| {
        let mut publisher = Handle::lock(publisher)?;
        // The first call also counts events whose acknowledgements have arrived since the last one.
        if publisher.in_flight() > 0 && publisher.in_flight() > 0 {
            return Err(bad_input("events are in flight; flush before you set the next sequence"));
        }
        publisher.set_next_sequence(sequence);
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_publisher_uses_shared_memory(publisher: Option<&Publisher>) -> c_int {
    guard(|| Ok(Handle::lock(publisher)?.uses_shared_memory().into()))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_publisher_set_no_delay(publisher: Option<&Publisher>, no_delay: c_int) -> c_int {
    guard(|| {
        Handle::lock(publisher)?.set_no_delay(no_delay != 0);
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_publisher_fd(publisher: Option<&Publisher>) -> c_int {
    guard(|| Ok(Handle::lock(publisher)?.as_raw_fd()))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_publisher_arm(publisher: Option<&Publisher>) -> c_int {
    guard(|| client::arm(&mut *Handle::lock(publisher)?).map(c_int::from))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_publisher_wake(publisher: Option<&Publisher>) -> c_int {
    guard(|| Handle::wake(publisher).map(|()| 0))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_publisher_free(publisher: Option<Box<Publisher>>) {
    free(publisher);
}

#[unsafe(no_mangle)]
extern "C" fn tercet_publisher_share(
    publisher: Option<Box<Publisher>>,
    shared: Out<Option<Box<SharedPublisher>>>,
) -> c_int {
    open(shared, || Ok(Box::new(SharedPublisher(publisher.ok_or_else(none)?.into_state().into_shared()))))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_shared_publisher_send(
    publisher: Option<&SharedPublisher>,
    topic: Bytes,
    body: Bytes,
    options: Option<&Options>,
    sequence: Out<u64>,
) -> c_int {
    guard(|| {
        let publisher = publisher.ok_or_else(none)?;
        put(sequence, with_event(&topic, &body, options, |event| publisher.0.send(event))?);
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_shared_publisher_publish(
    publisher: Option<&SharedPublisher>,
    topic: Bytes,
    body: Bytes,
    options: Option<&Options>,
    ack: Out<Ack>,
) -> c_int {
    guard(|| {
        let publisher = publisher.ok_or_else(none)?;
        put(ack, ack_of(with_event(&topic, &body, options, |event| publisher.0.publish(event))?));
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_shared_publisher_put(
    publisher: Option<&SharedPublisher>,
    table: Bytes,
    key: Bytes,
    value: Bytes,
    sequence: Out<u64>,
) -> c_int {
    guard(|| {
        put(
            sequence,
            with_row(&table, &key, Some(&value), |event| publisher.ok_or_else(none)?.0.send(event))?,
        );
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_shared_publisher_delete(
    publisher: Option<&SharedPublisher>,
    table: Bytes,
    key: Bytes,
    sequence: Out<u64>,
) -> c_int {
    guard(|| {
        put(sequence, with_row(&table, &key, None, |event| publisher.ok_or_else(none)?.0.send(event))?);
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_shared_publisher_send_later(
    publisher: Option<&SharedPublisher>,
    topic: Bytes,
    body: Bytes,
    options: Option<&Options>,
    due: Due,
    sequence: Out<u64>,
) -> c_int {
    guard(|| {
        put(
            sequence,
            with_event(&topic, &body, options, |event| {
                publisher.ok_or_else(none)?.0.send_later(event, due_of(&due)?)
            })?,
        );
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_shared_publisher_publish_later(
    publisher: Option<&SharedPublisher>,
    topic: Bytes,
    body: Bytes,
    options: Option<&Options>,
    due: Due,
    ack: Out<Ack>,
) -> c_int {
    guard(|| {
        put(
            ack,
            ack_of(with_event(&topic, &body, options, |event| {
                publisher.ok_or_else(none)?.0.publish_later(event, due_of(&due)?)
            })?),
        );
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_shared_publisher_cancel(
    publisher: Option<&SharedPublisher>,
    topic: Bytes,
    name: Bytes,
    sequence: Out<u64>,
) -> c_int {
    guard(|| {
        put(sequence, with_cancel(&topic, &name, |event| publisher.ok_or_else(none)?.0.send(event))?);
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_shared_publisher_put_expiring(
    publisher: Option<&SharedPublisher>,
    table: Bytes,
    key: Bytes,
    value: Bytes,
    expiry: Due,
    sequence: Out<u64>,
) -> c_int {
    guard(|| {
        let timing = Timing::Expiring(time_of(&expiry)?);
        put(
            sequence,
            with_row(&table, &key, Some(&value), |event| {
                publisher.ok_or_else(none)?.0.send_timed(event, timing)
            })?,
        );
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_shared_publisher_uses_shared_memory(publisher: Option<&SharedPublisher>) -> c_int {
    guard(|| Ok(publisher.ok_or_else(none)?.0.uses_shared_memory().into()))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_shared_publisher_flush(publisher: Option<&SharedPublisher>) -> c_int {
    guard(|| publisher.ok_or_else(none)?.0.flush().map(|()| 0))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_shared_publisher_free(publisher: Option<Box<SharedPublisher>>) {
    free(publisher);
}
