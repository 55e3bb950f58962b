//! `tercet_cluster`.

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, UNIX_EPOCH};

use client::Error;
use tercet_common::Services;

use crate::error::{bad_input, bad_text, guard};
use crate::handle::none;
use crate::log;
use crate::types::{Bytes, Out, Text};

thread_local! {
    /// The answer to this thread's last query.
    static ANSWER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Several threads can use it at a time. Queries only read, so a fork during one doesn't block those of the child.
pub struct Cluster(RwLock<Arc<State>>);

/// A change of the settings replaces all of it, because open clients keep their settings.
struct State {
    /// The settings of later clients.
    cluster: client::Cluster,
    services: Services,
}

impl State {
    fn new(cluster: client::Cluster) -> Arc<Self> {
        Arc::new(Self { cluster, services: Services::default() })
    }
}

impl Cluster {
    pub fn get(cluster: Option<&Self>) -> Result<client::Cluster, Error> {
        Ok(Self::state(cluster)?.cluster.clone())
    }

    fn state(cluster: Option<&Self>) -> Result<Arc<State>, Error> {
        Ok(Arc::clone(&cluster.ok_or_else(none)?.0.read().unwrap_or_else(PoisonError::into_inner)))
    }

    fn change(
        cluster: Option<&Self>,
        change: impl FnOnce(client::Cluster) -> Result<client::Cluster, Error>,
    ) -> c_int {
        guard(|| {
            let changed = State::new(change(Self::get(cluster)?)?);
            *cluster.ok_or_else(none)?.0.write().unwrap_or_else(PoisonError::into_inner) = changed;
            Ok(0)
        })
    }
}

pub fn text(text: &Text) -> Result<&str, Error> {
    text.get().ok_or_else(bad_text)
}

/// Stores the handle that `open` returns. After an error, it is null.
pub fn open<T>(out: Out<'_, Option<Box<T>>>, open: impl FnOnce() -> Result<Box<T>, Error>) -> c_int {
    guard(|| {
        let out = out.ok_or_else(|| bad_input("the place for the handle is NULL"))?;
        let opened = out.write(None);
        *opened = Some(open()?);
        Ok(0)
    })
}

/// Stores a result, unless the program doesn't want it.
pub fn put<T>(out: Out<'_, T>, value: T) {
    out.map(|out| out.write(value));
}

/// Frees a handle.
pub fn free<T>(handle: Option<Box<T>>) {
    guard(|| {
        drop(handle);
        Ok(0)
    });
}

/// Negative: for ever.
pub fn timeout(ns: i64) -> Duration {
    u64::try_from(ns).map_or(Duration::MAX, Duration::from_nanos)
}

/// A timeout that is too long for nanoseconds is for ever.
pub fn to_ns(timeout_ms: i64) -> i64 {
    timeout_ms.checked_mul(1_000_000).unwrap_or(-1)
}

/// The texts of the caller's array. The client checks their number.
pub fn filter_list(filters: &*const Text, count: usize) -> Result<Vec<&str>, client::Error> {
    if filters.is_null() || count > u16::MAX.into() {
        return Err(bad_input("the list of filters is NULL or has no valid size"));
    }
    // SAFETY: the caller of the C function has passed this many, and keeps them until the function returns.
    unsafe { std::slice::from_raw_parts(*filters, count) }.iter().map(text).collect()
}

#[unsafe(no_mangle)]
extern "C" fn tercet_cluster_new(servers: Text, cluster: Out<Option<Box<Cluster>>>) -> c_int {
    log::start();
    open(cluster, || Ok(Box::new(Cluster(RwLock::new(State::new(client::Cluster::new(text(&servers)?)?))))))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_cluster_set_tls_cert(cluster: Option<&Cluster>, path: Text) -> c_int {
    Cluster::change(cluster, |cluster| cluster.with_tls_cert(text(&path)?))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_cluster_set_tls_files(
    cluster: Option<&Cluster>,
    cert: Text,
    key: Text,
    ca: Text,
) -> c_int {
    Cluster::change(cluster, |cluster| cluster.with_tls_files(text(&cert)?, text(&key)?, text(&ca)?))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_cluster_set_timeout(cluster: Option<&Cluster>, timeout_ms: i64) -> c_int {
    Cluster::change(cluster, |cluster| Ok(cluster.with_timeout(timeout(to_ns(timeout_ms)))))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_cluster_set_spin_ns(cluster: Option<&Cluster>, spin_ns: i64) -> c_int {
    Cluster::change(cluster, |cluster| Ok(cluster.with_spin(timeout(spin_ns))))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_cluster_set_retry_forever(cluster: Option<&Cluster>, retry_forever: c_int) -> c_int {
    Cluster::change(cluster, |cluster| Ok(cluster.with_retry_forever(retry_forever != 0)))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_cluster_set_client_name(cluster: Option<&Cluster>, name: Text) -> c_int {
    Cluster::change(cluster, |cluster| Ok(cluster.with_client_name(text(&name)?)))
}

type Check = extern "C" fn(*mut c_void) -> c_int;

/// A function of the program, and its argument.
struct CheckCall(Check, *mut c_void);

// SAFETY: the header says that several threads can call the function with this argument.
unsafe impl Send for CheckCall {}
// SAFETY: as above.
unsafe impl Sync for CheckCall {}

impl CheckCall {
    fn run(&self) -> bool {
        self.0(self.1) != 0
    }
}

#[unsafe(no_mangle)]
extern "C" fn tercet_cluster_set_check(
    cluster: Option<&Cluster>,
    check: Option<Check>,
    context: *mut c_void,
) -> c_int {
    Cluster::change(cluster, |cluster| {
        let check = check.ok_or_else(|| bad_input("the check is NULL"))?;
        let call = CheckCall(check, context);
        Ok(cluster.with_check(move || call.run()))
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_cluster_last_offset(cluster: Option<&Cluster>, offset: Out<u64>) -> c_int {
    guard(|| {
        put(offset, Cluster::get(cluster)?.last_offset()?.unwrap_or(0));
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_cluster_offset_at(cluster: Option<&Cluster>, unix_ns: u64, offset: Out<u64>) -> c_int {
    guard(|| {
        put(offset, Cluster::get(cluster)?.offset_at(UNIX_EPOCH + Duration::from_nanos(unix_ns))?);
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_cluster_offset_since_in(
    cluster: Option<&Cluster>,
    filters: *const Text,
    count: usize,
    unix_ns: u64,
    offset: Out<u64>,
) -> c_int {
    guard(|| {
        let time = UNIX_EPOCH + Duration::from_nanos(unix_ns);
        put(offset, Cluster::get(cluster)?.offset_since_in(&filter_list(&filters, count)?, time)?);
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_cluster_query(
    cluster: Option<&Cluster>,
    service: Text,
    request: Bytes,
    offset: u64,
    answer: Out<Bytes>,
) -> c_int {
    guard(|| {
        let state = Cluster::state(cluster)?;
        let request = request.get().ok_or_else(|| bad_input("the request is NULL or has no valid size"))?;
        let offset = (offset > 0).then_some(offset);
        put(answer, keep_answer(state.services.query(&state.cluster, text(&service)?, request, offset)?));
        Ok(0)
    })
}

/// Keeps the bytes until this thread's next answer.
fn keep_answer(mut answer: Vec<u8>) -> Bytes {
    let size = answer.len();
    // C functions such as `memcpy` need a valid pointer, also for an empty answer.
    answer.reserve(usize::from(size == 0));
    let bytes = Bytes { data: answer.as_ptr().cast(), size };
    if ANSWER.try_with(|last| last.set(std::mem::take(&mut answer))).is_err() {
        // A destructor asks at the end of the thread. Nobody is left to free the answer.
        answer.leak();
    }
    bytes
}

#[unsafe(no_mangle)]
extern "C" fn tercet_cluster_free(cluster: Option<Box<Cluster>>) {
    free(cluster);
}
