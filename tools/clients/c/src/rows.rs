//! Keys, values and rows from the arguments of a C function.

use client::{DueTime, Error, Event, Write};

use crate::error::{bad_input, bad_text};
use crate::types::Bytes;

/// Passes the event of a put to `send`, or without a value that of a delete.
pub fn with_row<T>(
    table: &Bytes,
    key: &Bytes,
    value: Option<&Bytes>,
    send: impl FnOnce(Event<'_>) -> Result<T, Error>,
) -> Result<T, Error> {
    Event::with_row(table.text().ok_or_else(bad_text)?, data(key)?, value.map(data).transpose()?, send)
}

/// Passes the event that cancels a timer to `send`.
pub fn with_cancel<T>(
    topic: &Bytes,
    name: &Bytes,
    send: impl FnOnce(Event<'_>) -> Result<T, Error>,
) -> Result<T, Error> {
    Event::with_cancel(topic.text().ok_or_else(bad_text)?, data(name)?, send)?
}

pub fn read_put<'a>(
    table: &'a Bytes,
    key: &'a Bytes,
    value: &'a Bytes,
    expiry: Option<DueTime>,
) -> Result<Write<'a>, Error> {
    Ok(Write::Put { table: table.text().ok_or_else(bad_text)?, key: data(key)?, value: data(value)?, expiry })
}

pub fn read_delete<'a>(table: &'a Bytes, key: &'a Bytes) -> Result<Write<'a>, Error> {
    Ok(Write::Delete { table: table.text().ok_or_else(bad_text)?, key: data(key)? })
}

pub fn read_cancel<'a>(topic: &'a Bytes, name: &'a Bytes) -> Result<Write<'a>, Error> {
    Ok(Write::Cancel { topic: topic.text().ok_or_else(bad_text)?, name: data(name)? })
}

/// A key, a value or a prefix.
pub fn data(bytes: &Bytes) -> Result<&[u8], Error> {
    bytes.get().ok_or_else(|| bad_input("a key, a value or a prefix is NULL or has no valid size"))
}
