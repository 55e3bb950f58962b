//! `tercet_caller`.

use std::ffi::c_int;
use std::os::fd::AsRawFd;
use std::ptr;

use client::Error;

use crate::cluster::{free, open, put, text, timeout, to_ns};
use crate::error::guard;
use crate::handle::{Handle, none};
use crate::publisher::{Publisher, with_event};
use crate::types::{Bytes, Options, Out, Reply, Text};

pub type Caller = Handle<State>;

pub struct State {
    caller: client::Caller,
    /// The last reply that the program has got. It points to `body`.
    reply: Reply,
    body: Vec<u8>,
}

const NO_REPLY: Reply = Reply { body: Bytes::EMPTY, sequence: 0, offset: 0, is_duplicate: 0 };

impl State {
    /// Makes `lent` point to the result of a call, also if that call has failed.
    fn lend(&mut self, result: Result<client::Reply, Error>, lent: &mut *const Reply) -> Result<(), Error> {
        let mut is_duplicate = false;
        let mut failure = None;
        let (sequence, offset) = match result {
            Ok(reply) => {
                self.body = reply.body;
                is_duplicate = reply.is_duplicate;
                (reply.sequence, reply.offset)
            }
            Err(error) => {
                let Some(sequence) = error.call_sequence() else { return Err(error) };
                self.body = match &error {
                    Error::Rejected { text, .. } => text.clone().into_bytes(),
                    _ => Vec::new(),
                };
                (sequence, failure.insert(error).call_offset())
            }
        };
        let body = Bytes::of(&self.body);
        self.reply = Reply { body, sequence, offset: offset.unwrap_or(0), is_duplicate: is_duplicate.into() };
        *lent = &raw const self.reply;
        failure.map_or(Ok(()), Err)
    }
}

/// Runs the body of a C function. `reply` is null unless the body sets it.
fn with_reply(
    reply: Out<*const Reply>,
    body: impl FnOnce(&mut *const Reply) -> Result<c_int, Error>,
) -> c_int {
    let mut lent = ptr::null();
    let result = guard(|| body(&mut lent));
    put(reply, lent);
    result
}

#[unsafe(no_mangle)]
extern "C" fn tercet_publisher_into_caller(
    publisher: Option<Box<Publisher>>,
    service: Text,
    caller: Out<Option<Box<Caller>>>,
) -> c_int {
    open(caller, || {
        let caller = publisher.ok_or_else(none)?.into_state().into_caller(text(&service)?)?;
        Ok(Handle::new(caller.waker(), State { caller, reply: NO_REPLY, body: Vec::new() }))
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_caller_call(
    caller: Option<&Caller>,
    topic: Bytes,
    body: Bytes,
    options: Option<&Options>,
    reply: Out<*const Reply>,
) -> c_int {
    with_reply(reply, |lent| {
        let mut state = Handle::lock(caller)?;
        let result = with_event(&topic, &body, options, |event| state.caller.call(event));
        state.lend(result, lent).map(|()| 0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_caller_send(
    caller: Option<&Caller>,
    topic: Bytes,
    body: Bytes,
    options: Option<&Options>,
    sequence: Out<u64>,
) -> c_int {
    guard(|| {
        put(sequence, with_event(&topic, &body, options, |event| Handle::lock(caller)?.caller.send(event))?);
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_caller_try_send(
    caller: Option<&Caller>,
    topic: Bytes,
    body: Bytes,
    options: Option<&Options>,
    sequence: Out<u64>,
) -> c_int {
    guard(|| {
        let sent = with_event(&topic, &body, options, |event| Handle::lock(caller)?.caller.try_send(event))?;
        let Some(sent) = sent else { return Ok(0) };
        put(sequence, sent);
        Ok(1)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_caller_poll(
    caller: Option<&Caller>,
    timeout_ms: i64,
    reply: Out<*const Reply>,
) -> c_int {
    tercet_caller_poll_ns(caller, to_ns(timeout_ms), reply)
}

#[unsafe(no_mangle)]
extern "C" fn tercet_caller_poll_ns(
    caller: Option<&Caller>,
    timeout_ns: i64,
    reply: Out<*const Reply>,
) -> c_int {
    with_reply(reply, |lent| {
        let mut state = Handle::lock(caller)?;
        let Some(result) = state.caller.poll(timeout(timeout_ns))?.next() else { return Ok(0) };
        state.lend(result, lent).map(|()| 1)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_caller_close(caller: Option<Box<Caller>>) -> c_int {
    guard(|| caller.ok_or_else(none)?.into_state().caller.close().map(|()| 0))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_caller_in_flight(caller: Option<&Caller>) -> c_int {
    guard(|| Ok(c_int::try_from(Handle::lock(caller)?.caller.in_flight()).unwrap_or(c_int::MAX)))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_caller_uses_shared_memory(caller: Option<&Caller>) -> c_int {
    guard(|| Ok(Handle::lock(caller)?.caller.uses_shared_memory().into()))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_caller_fd(caller: Option<&Caller>) -> c_int {
    guard(|| Ok(Handle::lock(caller)?.caller.as_raw_fd()))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_caller_arm(caller: Option<&Caller>) -> c_int {
    guard(|| client::arm(&mut Handle::lock(caller)?.caller).map(c_int::from))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_caller_wake(caller: Option<&Caller>) -> c_int {
    guard(|| Handle::wake(caller).map(|()| 0))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_caller_free(caller: Option<Box<Caller>>) {
    free(caller);
}
