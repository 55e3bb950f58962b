//! `tercet_due`, `tercet_timers` and `tercet_lock`.

use std::ffi::c_int;
use std::ptr;
use std::time::{Duration, UNIX_EPOCH};

use client::{DueTime, Error};

use crate::cluster::{Cluster, free, open, put, text, timeout, to_ns};
use crate::error::{bad_input, bad_text, guard};
use crate::handle::{Handle, none};
use crate::rows::data;
use crate::types::{Bytes, Due, Out, Text, Timer};

/// The kinds of a `tercet_due`.
const AFTER: c_int = 1;
const AT: c_int = 2;

pub type Timers = Handle<TimerList>;
pub struct Lock(pub client::Lock);

pub struct TimerList {
    timers: client::Timers,
    /// Those that were returned last.
    found: Vec<client::Timer>,
    shown: Vec<Timer>,
}

pub fn time_of(due: &Due) -> Result<DueTime, Error> {
    match (due.kind, u64::try_from(due.ns).map(Duration::from_nanos)) {
        (AFTER, Ok(delay)) => Ok(DueTime::After(delay)),
        (AFTER, Err(_)) => Err(bad_input("bad time: a duration can't be negative")),
        (AT, since) => Ok(DueTime::At(UNIX_EPOCH + since.unwrap_or_default())),
        _ => Err(bad_input("bad time: its kind must be TERCET_AFTER or TERCET_AT")),
    }
}

pub fn due_of(due: &Due) -> Result<client::Due, Error> {
    let unnamed = client::Due::from(time_of(due)?);
    let has_name = !due.name.data.is_null() || due.name.size > 0;
    Ok(if has_name { unnamed.named(data(&due.name)?) } else { unnamed })
}

/// Returns the kind, which is zero without a time.
pub fn put_time(out: Out<Due>, time: Option<DueTime>) -> c_int {
    let due = show_time(time, Bytes { data: ptr::null(), size: 0 });
    put(out, due);
    due.kind
}

fn show_time(time: Option<DueTime>, name: Bytes) -> Due {
    let (kind, length) = match time {
        None => (0, Duration::ZERO),
        Some(DueTime::After(delay)) => (AFTER, delay),
        Some(DueTime::At(time)) => (AT, time.duration_since(UNIX_EPOCH).unwrap_or_default()),
    };
    Due { kind, ns: i64::try_from(length.as_nanos()).unwrap_or(i64::MAX), name }
}

#[unsafe(no_mangle)]
extern "C" fn tercet_timers_open(cluster: Option<&Cluster>, timers: Out<Option<Box<Timers>>>) -> c_int {
    open(timers, || {
        let timers = Cluster::get(cluster)?.timers();
        Ok(Handle::new(None, TimerList { timers, found: Vec::new(), shown: Vec::new() }))
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_timers_list(
    timers: Option<&Timers>,
    filter: Text,
    count_max: usize,
    found: Out<*const Timer>,
    count: Out<usize>,
) -> c_int {
    guard(|| {
        let list = &mut *Handle::lock(timers)?;
        list.found = list.timers.list(text(&filter)?, count_max)?;
        let show = |timer: &client::Timer| Timer {
            topic: Bytes::of(timer.topic.as_bytes()),
            body: Bytes::of(&timer.body),
            due: show_time(Some(timer.due), Bytes::of(&timer.name)),
            offset: timer.offset,
        };
        list.shown = list.found.iter().map(show).collect();
        put(count, list.shown.len());
        put(found, if list.shown.is_empty() { ptr::null() } else { list.shown.as_ptr() });
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_timers_key(timers: Option<&Timers>, place: usize, key: Out<Bytes>) -> c_int {
    guard(|| {
        let list = Handle::lock(timers)?;
        let missing = || bad_input(format!("the last list has no timer at place {place}"));
        let found = list.found.get(place).ok_or_else(missing)?.key.as_deref();
        put(key, Bytes::of(found.unwrap_or_default()));
        Ok(found.is_some().into())
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_timers_cancel(timers: Option<&Timers>, topic: Bytes, name: Bytes) -> c_int {
    guard(|| {
        Handle::lock(timers)?.timers.cancel(topic.text().ok_or_else(bad_text)?, data(&name)?).map(c_int::from)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_timers_free(timers: Option<Box<Timers>>) {
    free(timers);
}

#[unsafe(no_mangle)]
extern "C" fn tercet_lock_token(lock: Option<&Lock>, token: Out<u64>) -> c_int {
    guard(|| {
        put(token, lock.ok_or_else(none)?.0.token());
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_lock_is_held(lock: Option<&Lock>) -> c_int {
    lock.is_some_and(|lock| lock.0.is_held()).into()
}

#[unsafe(no_mangle)]
extern "C" fn tercet_lock_wait_until_lost(lock: Option<&Lock>, timeout_ms: i64) -> c_int {
    guard(|| Ok(lock.ok_or_else(none)?.0.wait_until_lost(timeout(to_ns(timeout_ms))).into()))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_lock_release(lock: Option<&Lock>) -> c_int {
    guard(|| lock.ok_or_else(none)?.0.release().map(|()| 0))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_lock_free(lock: Option<Box<Lock>>) {
    free(lock);
}
