//! `tercet_transactions`.
//!
//! One struct describes all kinds of writes. A field that its kind doesn't use must be zero, so that no key or time is ignored.

use std::ffi::c_int;
use std::slice;

use client::{Error, Transaction};

use crate::cluster::{Cluster, free, open, put};
use crate::error::{bad_input, bad_text, guard};
use crate::handle::none;
use crate::publisher::with_event;
use crate::rows::{data, read_cancel, read_delete, read_put};
use crate::time::{due_of, time_of};
use crate::types::{Bytes, Committed, Condition, Out, Write};

/// The kinds of a `tercet_write`.
const PUT: c_int = 1;
const DELETE: c_int = 2;
const SEND: c_int = 3;
const CANCEL: c_int = 4;

pub struct Transactions(client::Transactions);

/// The caller's array. The client checks the number of its items.
fn list<'a, T>(what: &str, first: &'a *const T, count: usize) -> Result<&'a [T], Error> {
    if count == 0 {
        return Ok(&[]);
    }
    if first.is_null() || count > u16::MAX.into() {
        return Err(bad_input(format!("the list of {what} is NULL or has no valid size")));
    }
    // SAFETY: the caller of the C function has passed this many, and keeps them until the function returns.
    Ok(unsafe { slice::from_raw_parts(*first, count) })
}

const fn is_given(bytes: &Bytes) -> bool {
    !bytes.data.is_null() || bytes.size > 0
}

fn check_reserved(reserved: &[u8]) -> Result<(), Error> {
    if reserved.iter().any(|byte| *byte != 0) {
        return Err(bad_input("its reserved bytes are not 0; initialize the struct with {0}"));
    }
    Ok(())
}

fn add_condition(transaction: &mut Transaction, condition: &Condition) -> Result<(), Error> {
    let Condition { table, key, offset, reserved } = condition;
    check_reserved(reserved)?;
    transaction.require(table.text().ok_or_else(bad_text)?, data(key)?, (*offset > 0).then_some(*offset));
    Ok(())
}

fn add_write(transaction: &mut Transaction, write: &Write) -> Result<(), Error> {
    let Write { kind, topic, key, body, options, due, reserved } = write;
    check_reserved(reserved)?;
    let has_time = due.kind != 0 || due.ns != 0 || is_given(&due.name);
    match *kind {
        SEND if key.size > 0 => {
            return Err(bad_input(
                "an event has its key in the attribute \"key\"; leave the field `key` empty",
            ));
        }
        PUT if !options.is_null() || is_given(&due.name) => {
            return Err(bad_input("a put has no `options` and no `due.name`; leave them NULL"));
        }
        DELETE | CANCEL if !options.is_null() || has_time || body.size > 0 => {
            return Err(bad_input(
                "a delete or a cancel has only `topic` and `key`; leave the other fields 0",
            ));
        }
        SEND => {
            // SAFETY: the caller of the C function has passed valid options or null, and keeps them until the function returns.
            let options = unsafe { options.as_ref() };
            return with_event(topic, body, options, |event| {
                if has_time {
                    transaction.send_later(event, due_of(due)?);
                } else {
                    transaction.send(event);
                }
                Ok(())
            });
        }
        PUT => transaction.write(read_put(topic, key, body, has_time.then(|| time_of(due)).transpose()?)?),
        DELETE => transaction.write(read_delete(topic, key)?),
        CANCEL => transaction.write(read_cancel(topic, key)?),
        _ => return Err(bad_input("its kind must be TERCET_WRITE_SEND, _PUT, _DELETE or _CANCEL")),
    }
    Ok(())
}

#[unsafe(no_mangle)]
extern "C" fn tercet_transactions_open(
    cluster: Option<&Cluster>,
    transactions: Out<Option<Box<Transactions>>>,
) -> c_int {
    open(transactions, || Ok(Box::new(Transactions(Cluster::get(cluster)?.transactions()))))
}

#[unsafe(no_mangle)]
extern "C" fn tercet_transactions_commit(
    transactions: Option<&Transactions>,
    id: Bytes,
    conditions: *const Condition,
    condition_count: usize,
    writes: *const Write,
    write_count: usize,
    committed: Out<Committed>,
) -> c_int {
    let input = Bytes { data: std::ptr::null(), size: 0 };
    tercet_transactions_commit_with_input(
        transactions,
        id,
        input,
        conditions,
        condition_count,
        writes,
        write_count,
        committed,
    )
}

#[unsafe(no_mangle)]
extern "C" fn tercet_transactions_commit_with_input(
    transactions: Option<&Transactions>,
    id: Bytes,
    input: Bytes,
    conditions: *const Condition,
    condition_count: usize,
    writes: *const Write,
    write_count: usize,
    committed: Out<Committed>,
) -> c_int {
    guard(|| {
        let mut transaction = Transaction::new();
        if is_given(&id) {
            transaction.id(id.get().ok_or_else(|| bad_input("the id is NULL or has no valid size"))?);
        }
        if is_given(&input) {
            transaction
                .input(input.get().ok_or_else(|| bad_input("the input is NULL or has no valid size"))?);
        }
        for (place, condition) in list("conditions", &conditions, condition_count)?.iter().enumerate() {
            add_condition(&mut transaction, condition)
                .map_err(|error| bad_input(format!("conditions[{place}]: {error}")))?;
        }
        for (place, write) in list("writes", &writes, write_count)?.iter().enumerate() {
            add_write(&mut transaction, write)
                .map_err(|error| bad_input(format!("writes[{place}]: {error}")))?;
        }
        let result = transactions.ok_or_else(none)?.0.commit(&transaction)?;
        put(
            committed,
            Committed { offset: result.offset, is_duplicate: result.is_duplicate.into(), reserved: [0; 23] },
        );
        Ok(0)
    })
}

#[unsafe(no_mangle)]
extern "C" fn tercet_transactions_free(transactions: Option<Box<Transactions>>) {
    free(transactions);
}
