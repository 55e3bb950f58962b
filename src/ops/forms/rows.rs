//! Rows of tables and timers, as JSON and as text.
//!
//! The commands and `tercet web` share these functions, so their output is the same. The file also has the warnings for due times in the
//! past. It writes only to the caller's buffers.

use std::time::{Duration, UNIX_EPOCH};

use data_encoding::BASE64;
use serde::Serialize;
use serde_json::{Value, json};
use tercet_client::{Change, DueTime, Row, Timer};
use tercet_core::entry::parse_event;

use super::print::attributes_json;
use crate::forms::json::write_json_line;

/// A row, or a change of a table, in JSON. A key or a value that is not UTF-8 is in the field whose name ends with `_base64`.
#[derive(Serialize, Default)]
pub struct RowJson<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    change: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    offset: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_in_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_unix_ms: Option<u64>,
    /// The other parts of a delayed event.
    #[serde(skip_serializing_if = "Option::is_none")]
    event: Option<Value>,
    /// The change is a delete that the row's expiry has caused.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    expired: bool,
}

/// Rounds up, so that an imported row or timer is never due earlier than its original.
pub fn to_ms(time: Duration) -> u64 {
    time.as_nanos().div_ceil(1_000_000) as u64
}

/// A due time in milliseconds. At most one field is set.
#[derive(Default)]
struct DueMs {
    delay_ms: Option<u64>,
    at_unix_ms: Option<u64>,
}

fn to_due_ms(time: DueTime) -> DueMs {
    match time {
        DueTime::After(delay) => DueMs { delay_ms: Some(to_ms(delay)), at_unix_ms: None },
        DueTime::At(time) => {
            let since_1970 = time.duration_since(UNIX_EPOCH).unwrap_or_default();
            DueMs { delay_ms: None, at_unix_ms: Some(to_ms(since_1970)) }
        }
    }
}

/// Bytes for JSON: as text if they are UTF-8, otherwise in Base64.
struct JsonBytes<'a> {
    text: Option<&'a str>,
    base64: Option<String>,
}

fn text_or_base64(bytes: &[u8]) -> JsonBytes<'_> {
    match str::from_utf8(bytes) {
        Ok(text) => JsonBytes { text: Some(text), base64: None },
        Err(_) => JsonBytes { text: None, base64: Some(BASE64.encode(bytes)) },
    }
}

impl<'a> From<&'a Row> for RowJson<'a> {
    fn from(row: &'a Row) -> Self {
        let key = text_or_base64(&row.key);
        let value = text_or_base64(&row.value);
        let expiry = row.expiry.map(to_due_ms).unwrap_or_default();
        // Only the row of a timer has a delayed event. For other rows the parsing fails, and the field is left out.
        let event = parse_event(&row.delayed).ok().map(|(event, _)| {
            let attributes = attributes_json(event.attributes.iter());
            json!({ "attributes": attributes, "priority": event.priority, "timestamp_unix_ns": event.timestamp_unix_ns })
        });
        Self {
            key: key.text,
            key_base64: key.base64,
            value: value.text,
            value_base64: value.base64,
            offset: row.offset,
            expires_in_ms: expiry.delay_ms,
            expires_at_unix_ms: expiry.at_unix_ms,
            event,
            ..Self::default()
        }
    }
}

pub fn write_row(out: &mut Vec<u8>, row: &Row) {
    // Writing to memory cannot fail.
    let _ = write_json_line(out, &RowJson::from(row));
}

pub fn write_change(out: &mut Vec<u8>, change: &Change, is_expiry: bool) {
    let line = match change {
        Change::Put(row) => RowJson { change: Some("put"), ..row.into() },
        Change::Delete { key, offset } => {
            let key = text_or_base64(key);
            RowJson {
                change: Some("delete"),
                key: key.text,
                key_base64: key.base64,
                offset: *offset,
                expired: is_expiry,
                ..RowJson::default()
            }
        }
        Change::CaughtUp { offset } => {
            RowJson { change: Some("caught_up"), offset: *offset, ..RowJson::default() }
        }
    };
    // Writing to memory cannot fail.
    let _ = write_json_line(out, &line);
}

/// The first `count` timers, and whether there are more.
pub fn timers_json(timers: &[Timer], count: usize) -> Value {
    let each = |timer: &Timer| {
        let due_in_ms = to_ms(timer.due.remaining());
        let at = to_due_ms(timer.due).at_unix_ms;
        let mut object =
            json!({ "topic": timer.topic, "due_in_ms": due_in_ms, "at_unix_ms": at, "offset": timer.offset });
        let key = timer.key.as_ref().map(|key| ("key", key));
        for (field, bytes) in [("name", &timer.name), ("body", &timer.body)].into_iter().chain(key) {
            match text_or_base64(bytes) {
                JsonBytes { text: Some(text), .. } => object[field] = text.into(),
                JsonBytes { text: None, base64 } => object[format!("{field}_base64")] = base64.into(),
            }
        }
        object
    };
    json!({ "timers": timers.iter().take(count).map(each).collect::<Vec<_>>(), "has_more": timers.len() > count })
}
