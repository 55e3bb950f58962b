//! `tercet_service`.

use std::ffi::c_int;
use std::ptr;

use client::{Error, Outputs, ServiceHost, ServiceOutcome, ServiceTask};

use crate::cluster::{free, open, put, text};
use crate::error::{bad_input, guard};
use crate::handle::Handle;
use crate::publisher::with_event;
use crate::rows::{read_cancel, read_delete, read_put};
use crate::subscriber::Shown;
use crate::time::{due_of, time_of};
use crate::types::{Bytes, Due, Options, Out, StoredEvent, Text};

pub type Service = Handle<Served>;

const APPLY: c_int = 1;
const QUERY: c_int = 2;
const HASH: c_int = 3;
const SAVE: c_int = 4;
const LOAD: c_int = 5;

pub struct Served {
    host: ServiceHost,
    shown: Shown,
    /// The program's task, or zero.
    task: c_int,
    outcome: ServiceOutcome,
}

impl Served {
    /// The first failure counts.
    fn fail(&mut self, reason: String) {
        if !matches!(self.outcome, ServiceOutcome::Failed(_)) {
            self.outcome = ServiceOutcome::Failed(reason);
        }
    }
}

/// Runs a call that belongs to a task. Its error fails the task, so a program that ignores it stores no part of a result.
fn work_on(service: Option<&Service>, work: impl FnOnce(&mut Served) -> Result<(), Error>) -> c_int {
    guard(|| {
        let mut served = Handle::lock_or_note(service)?;
        work(&mut served).inspect_err(|error| served.fail(error.to_string())).map(|()| 0)
    })
}

fn add_output(service: Option<&Service>, add: impl FnOnce(&mut Outputs) -> Result<(), Error>) -> c_int {
    work_on(service, |served| {
        add(served.host.outputs().ok_or_else(|| bad_input("only TERCET_TASK_APPLY has outputs"))?)
    })
}

fn read(bytes: &Bytes) -> Result<&[u8], Error> {
    bytes.get().ok_or_else(|| bad_input("the bytes are NULL, or have no valid size"))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_service_open(version: Text, service: Out<Option<Box<Service>>>) -> c_int {
    open(service, || {
        let host = ServiceHost::open(if version.is_null() { "" } else { text(&version)? })?;
        Ok(Handle::new(
            None,
            Served { host, shown: Shown::nothing(), task: 0, outcome: ServiceOutcome::Done },
        ))
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_service_next(
    service: Option<&Service>,
    event: Out<*const StoredEvent>,
    bytes: Out<Bytes>,
) -> c_int {
    guard(|| {
        let mut served = Handle::lock(service)?;
        // Another node may not have had this collision, so the event must not just fail.
        if service.is_some_and(Handle::take_collision) {
            return Err(bad_input("two threads have used the service at once; use one thread"));
        }
        let Served { host, shown, task, outcome } = &mut *served;
        let outcome = std::mem::replace(outcome, ServiceOutcome::Done);
        if std::mem::take(task) != 0 {
            host.finish_task(outcome);
        }
        let (next, stored, given) = match host.wait_for_task()?.then(|| host.task()) {
            Some(ServiceTask::Apply(stored, _)) => (APPLY, shown.show(&stored), &[][..]),
            Some(ServiceTask::Query(request)) => (QUERY, ptr::null(), request),
            Some(ServiceTask::Hash) => (HASH, ptr::null(), &[][..]),
            Some(ServiceTask::Save) => (SAVE, ptr::null(), &[][..]),
            Some(ServiceTask::Load(state)) => (LOAD, ptr::null(), state),
            None => (0, ptr::null(), &[][..]),
        };
        put(event, stored);
        put(bytes, Bytes::of(given));
        *task = next;
        Ok(next)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_service_reply(service: Option<&Service>, body: Bytes) -> c_int {
    add_output(service, |outputs| outputs.reply(read(&body)?))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_service_send(
    service: Option<&Service>,
    topic: Bytes,
    body: Bytes,
    options: Option<&Options>,
) -> c_int {
    add_output(service, |outputs| with_event(&topic, &body, options, |event| outputs.send(event)))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_service_send_later(
    service: Option<&Service>,
    topic: Bytes,
    body: Bytes,
    options: Option<&Options>,
    due: Due,
) -> c_int {
    add_output(service, |outputs| {
        with_event(&topic, &body, options, |event| outputs.send_later(event, due_of(&due)?))
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_service_cancel(service: Option<&Service>, topic: Bytes, name: Bytes) -> c_int {
    add_output(service, |outputs| outputs.write(read_cancel(&topic, &name)?))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_service_put(service: Option<&Service>, table: Bytes, key: Bytes, value: Bytes) -> c_int {
    add_output(service, |outputs| outputs.write(read_put(&table, &key, &value, None)?))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_service_put_expiring(
    service: Option<&Service>,
    table: Bytes,
    key: Bytes,
    value: Bytes,
    expiry: Due,
) -> c_int {
    add_output(service, |outputs| outputs.write(read_put(&table, &key, &value, Some(time_of(&expiry)?))?))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_service_delete(service: Option<&Service>, table: Bytes, key: Bytes) -> c_int {
    add_output(service, |outputs| outputs.write(read_delete(&table, &key)?))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_service_write(service: Option<&Service>, bytes: Bytes) -> c_int {
    work_on(service, |Served { host, task, outcome, .. }| {
        let bytes = read(&bytes)?;
        match (*task, outcome) {
            (SAVE, _) => host
                .write_state(bytes)
                .map_err(|error| bad_input(format!("the service has lost its node: {error}")))?,
            (QUERY, outcome @ ServiceOutcome::Done) => *outcome = ServiceOutcome::Answer(bytes.to_vec()),
            (QUERY, ServiceOutcome::Answer(answer)) => answer.extend_from_slice(bytes),
            (QUERY, _) => {}
            _ => return Err(bad_input("only TERCET_TASK_QUERY and TERCET_TASK_SAVE write bytes")),
        }
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_service_set_hash(service: Option<&Service>, hash: u64) -> c_int {
    work_on(service, |served| {
        if served.task != HASH {
            return Err(bad_input("only TERCET_TASK_HASH has a hash"));
        }
        if !matches!(served.outcome, ServiceOutcome::Failed(_)) {
            served.outcome = ServiceOutcome::Hash(hash);
        }
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_service_fail(service: Option<&Service>, reason: Bytes) -> c_int {
    work_on(service, |served| {
        served.fail(String::from_utf8_lossy(read(&reason)?).into_owned());
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_service_free(service: Option<Box<Service>>) {
    free(service);
}
