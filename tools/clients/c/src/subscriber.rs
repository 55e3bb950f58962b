//! `tercet_subscriber`.

use std::ffi::{CString, c_char, c_int};
use std::os::fd::AsRawFd;
use std::ptr;
use std::time::{Duration, UNIX_EPOCH};

use client::StartAt;

use crate::cluster::{Cluster, filter_list, free, open, put, text, timeout, to_ns};
use crate::error::guard;
use crate::handle::Handle;
use crate::rows::data;
use crate::types::{Attribute, Bytes, Out, StoredEvent, Text};

pub type Subscriber = Handle<Reader>;

pub struct Reader {
    subscriber: client::Subscriber,
    shown: Shown,
    position: CString,
}

/// The event that was returned last, as C sees it.
pub struct Shown {
    event: StoredEvent,
    attributes: Vec<Attribute>,
}

impl Shown {
    pub const fn nothing() -> Self {
        let event = StoredEvent {
            offset: 0,
            sequence: 0,
            timestamp_unix_ns: 0,
            written_unix_ns: 0,
            topic: Bytes::EMPTY,
            producer: Bytes::EMPTY,
            body: Bytes::EMPTY,
            attributes: ptr::null(),
            attribute_count: 0,
            priority: 0,
            key: Bytes::EMPTY,
        };
        Self { event, attributes: Vec::new() }
    }

    /// The result is valid until the next call, and as long as the client keeps the event.
    pub fn show(&mut self, event: &client::StoredEvent<'_>) -> *const StoredEvent {
        self.attributes.clear();
        self.attributes.extend(
            event
                .attributes()
                .map(|(name, value)| Attribute { name: Bytes::of(name.as_bytes()), value: Bytes::of(value) }),
        );
        let key = self.attributes.iter().find(|attribute| attribute.name.get() == Some(b"key"));
        self.event = StoredEvent {
            offset: event.offset,
            sequence: event.sequence,
            timestamp_unix_ns: event.timestamp_unix_ns,
            written_unix_ns: event.written_unix_ns,
            topic: Bytes::of(event.topic.as_bytes()),
            producer: Bytes::of(event.producer.as_bytes()),
            body: Bytes::of(event.body),
            attributes: self.attributes.as_ptr(),
            attribute_count: self.attributes.len(),
            priority: event.priority,
            key: key.map_or(Bytes::EMPTY, |attribute| attribute.value),
        };
        self.as_ptr()
    }

    pub const fn as_ptr(&self) -> *const StoredEvent {
        &raw const self.event
    }
}

pub fn start_at(start: &Text) -> Result<StartAt, client::Error> {
    text(start)?.parse()
}

#[unsafe(no_mangle)]
extern "C" fn tercet_subscriber_open(
    cluster: Option<&Cluster>,
    start: Text,
    filter: Text,
    subscriber: Out<Option<Box<Subscriber>>>,
) -> c_int {
    tercet_subscriber_open_list(cluster, start, &raw const filter, 1, subscriber)
}

#[unsafe(no_mangle)]
extern "C" fn tercet_subscriber_open_list(
    cluster: Option<&Cluster>,
    start: Text,
    filters: *const Text,
    count: usize,
    subscriber: Out<Option<Box<Subscriber>>>,
) -> c_int {
    open(subscriber, || {
        Ok(to_handle(Cluster::get(cluster)?.subscribe_to(start_at(&start)?, &filter_list(&filters, count)?)?))
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_subscriber_open_key(
    cluster: Option<&Cluster>,
    start: Text,
    filters: *const Text,
    count: usize,
    key: Bytes,
    subscriber: Out<Option<Box<Subscriber>>>,
) -> c_int {
    open(subscriber, || {
        let filters = filter_list(&filters, count)?;
        Ok(to_handle(Cluster::get(cluster)?.subscribe_by_key(start_at(&start)?, &filters, data(&key)?)?))
    })
}

fn to_handle(subscriber: client::Subscriber) -> Box<Subscriber> {
    let waker = subscriber.waker();
    Handle::new(waker, Reader { subscriber, shown: Shown::nothing(), position: CString::default() })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_subscriber_end_before(subscriber: Option<&Subscriber>, offset: u64) -> c_int {
    guard(|| {
        Handle::lock(subscriber)?.subscriber.end_before(offset);
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_subscriber_end_before_time(subscriber: Option<&Subscriber>, unix_ns: u64) -> c_int {
    guard(|| {
        Handle::lock(subscriber)?.subscriber.end_before_time(UNIX_EPOCH + Duration::from_nanos(unix_ns));
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_subscriber_has_ended(subscriber: Option<&Subscriber>) -> c_int {
    guard(|| Ok(Handle::lock(subscriber)?.subscriber.has_ended().into()))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_subscriber_next(
    subscriber: Option<&Subscriber>,
    timeout_ms: i64,
    event: Out<*const StoredEvent>,
) -> c_int {
    tercet_subscriber_next_ns(subscriber, to_ns(timeout_ms), event)
}

#[unsafe(no_mangle)]
extern "C" fn tercet_subscriber_next_ns(
    subscriber: Option<&Subscriber>,
    timeout_ns: i64,
    event: Out<*const StoredEvent>,
) -> c_int {
    guard(|| {
        let mut reader = Handle::lock(subscriber)?;
        let Reader { subscriber, shown, .. } = &mut *reader;
        let found = subscriber.next(timeout(timeout_ns))?;
        let result = c_int::from(found.is_some());
        put(event, found.map_or(ptr::null(), |found| shown.show(&found)));
        Ok(result)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_subscriber_offset(subscriber: Option<&Subscriber>, offset: Out<u64>) -> c_int {
    guard(|| {
        put(offset, Handle::lock(subscriber)?.subscriber.position().offset);
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_subscriber_position(
    subscriber: Option<&Subscriber>,
    position: Out<*const c_char>,
) -> c_int {
    guard(|| {
        let mut reader = Handle::lock(subscriber)?;
        reader.position = CString::new(reader.subscriber.position().to_string()).unwrap_or_default();
        put(position, reader.position.as_ptr());
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_subscriber_uses_shared_memory(subscriber: Option<&Subscriber>) -> c_int {
    guard(|| Ok(Handle::lock(subscriber)?.subscriber.uses_shared_memory().into()))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_subscriber_fd(subscriber: Option<&Subscriber>) -> c_int {
    guard(|| Ok(Handle::lock(subscriber)?.subscriber.as_raw_fd()))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_subscriber_arm(subscriber: Option<&Subscriber>) -> c_int {
    guard(|| client::arm(&mut Handle::lock(subscriber)?.subscriber).map(c_int::from))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_subscriber_wake(subscriber: Option<&Subscriber>) -> c_int {
    guard(|| Handle::wake(subscriber).map(|()| 0))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_subscriber_free(subscriber: Option<Box<Subscriber>>) {
    free(subscriber);
}
