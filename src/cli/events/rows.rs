//! Rows of tables as JSON.

use data_encoding::BASE64;
use serde::Serialize;

use crate::cli::terminal::json::write_json_line;
use crate::{Change, Row};

/// Bytes that are not UTF-8 are in the field with `_base64`.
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
}

fn text_or_base64(bytes: &[u8]) -> (Option<&str>, Option<String>) {
    str::from_utf8(bytes).map_or_else(|_| (None, Some(BASE64.encode(bytes))), |text| (Some(text), None))
}

impl<'a> From<&'a Row> for RowJson<'a> {
    fn from(row: &'a Row) -> Self {
        let ((key, key_base64), (value, value_base64)) =
            (text_or_base64(&row.key), text_or_base64(&row.value));
        Self { change: None, key, key_base64, value, value_base64, offset: row.offset }
    }
}

pub fn write_row(out: &mut Vec<u8>, row: &Row) {
    // Writing to memory cannot fail.
    let _ = write_json_line(out, &RowJson::from(row));
}

pub fn write_change(out: &mut Vec<u8>, change: &Change) {
    let line = match change {
        Change::Put(row) => RowJson { change: Some("put"), ..row.into() },
        Change::Delete { key, offset } => {
            let (key, key_base64) = text_or_base64(key);
            RowJson { change: Some("delete"), key, key_base64, offset: *offset, ..RowJson::default() }
        }
        Change::CaughtUp { offset } => {
            RowJson { change: Some("caught_up"), offset: *offset, ..RowJson::default() }
        }
    };
    let _ = write_json_line(out, &line);
}
