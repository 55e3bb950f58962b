//! Reads a transaction from JSON. `docs/TRANSACTIONS.md` describes the fields.
//!
//! An ignored field could turn a conditional write into an unconditional one. So each object refuses unknown and repeated fields, and a
//! condition has no default. This file checks only the form; the client library checks names and sizes.

use std::fmt;
use std::marker::PhantomData;

use serde::de::{Error as _, IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use tercet_client::{Due, DueTime, Event, Transaction};
use tercet_core::base::limits::{CONDITIONS_MAX, ID_BYTES_MAX, WRITES_MAX};
use tercet_core::base::text::{BYTE_ORDER_MARK, as_text};
use tercet_core::entry::{ID_ATTRIBUTE, KEY_ATTRIBUTE};

use crate::forms::place::parse_due_time;
use crate::forms::values::parse_delay;
use crate::import::event::{Value, choose_bytes, decode_attributes, explain_json_error, read_attributes};

/// The largest transaction fits, even if JSON needs six bytes for each of its bytes.
pub const JSON_BYTES_MAX: usize = 8 << 20;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TransactionJson {
    #[serde(default, deserialize_with = "refuse_null")]
    id: Option<String>,
    #[serde(default, deserialize_with = "refuse_null")]
    input: Option<String>,
    #[serde(default, deserialize_with = "read_conditions")]
    require: Vec<ConditionJson>,
    #[serde(deserialize_with = "read_writes")]
    events: Vec<WriteJson>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `table`, `key` and `offset`")]
struct ConditionJson {
    table: String,
    key: Option<String>,
    key_base64: Option<String>,
    /// With `deserialize_with`, a missing field is an error, and not the same as `null`.
    #[serde(deserialize_with = "Option::deserialize")]
    offset: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `send`, `put`, `delete` or `cancel`")]
struct WriteJson {
    send: Option<SendJson>,
    put: Option<PutJson>,
    delete: Option<DeleteJson>,
    cancel: Option<CancelJson>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `topic` and `body`")]
struct SendJson {
    topic: String,
    body: Option<String>,
    body_base64: Option<String>,
    #[serde(default, deserialize_with = "refuse_null")]
    key: Option<String>,
    #[serde(default, deserialize_with = "refuse_null")]
    key_base64: Option<String>,
    #[serde(default, deserialize_with = "read_attributes")]
    attributes: Vec<(String, Value)>,
    #[serde(default)]
    priority: u8,
    #[serde(default, deserialize_with = "refuse_null")]
    timestamp_unix_ns: Option<u64>,
    #[serde(default, deserialize_with = "refuse_null")]
    after: Option<String>,
    #[serde(default, deserialize_with = "refuse_null")]
    at: Option<String>,
    #[serde(default, deserialize_with = "refuse_null")]
    name: Option<String>,
    #[serde(default, deserialize_with = "refuse_null")]
    name_base64: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `table`, `key` and `value`")]
struct PutJson {
    table: String,
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    #[serde(default, deserialize_with = "refuse_null")]
    expire: Option<String>,
    #[serde(default, deserialize_with = "refuse_null")]
    expire_at: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `table` and `key`")]
struct DeleteJson {
    table: String,
    key: Option<String>,
    key_base64: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `topic` and `name`")]
struct CancelJson {
    topic: String,
    name: Option<String>,
    name_base64: Option<String>,
}

/// For a field that can be left out. `jq` writes `null` for a misspelt name, which must not drop an id or a delay.
fn refuse_null<'de, D: Deserializer<'de>, T: Deserialize<'de>>(value: D) -> Result<Option<T>, D::Error> {
    T::deserialize(value).map(Some)
}

/// Reads a list, and only counts the items beyond its limit. Otherwise a list of `{}` could need a hundred times its size in memory.
struct LimitedList<T> {
    field: &'static str,
    count_max: usize,
    item: PhantomData<T>,
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for LimitedList<T> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a list in `{}`", self.field)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Vec<T>, A::Error> {
        let Self { field, count_max, .. } = self;
        let mut items = Vec::new();
        while items.len() <= count_max {
            let Some(item) = list.next_element()? else { return Ok(items) };
            items.push(item);
        }
        let mut count = items.len();
        while list.next_element::<IgnoredAny>()?.is_some() {
            count += 1;
        }
        Err(A::Error::custom(format!(
            "`{field}` has {count} items, but the limit is {count_max}; the list ends"
        )))
    }
}

fn read_conditions<'de, D: Deserializer<'de>>(list: D) -> Result<Vec<ConditionJson>, D::Error> {
    list.deserialize_seq(LimitedList { field: "require", count_max: CONDITIONS_MAX, item: PhantomData })
}

fn read_writes<'de, D: Deserializer<'de>>(list: D) -> Result<Vec<WriteJson>, D::Error> {
    list.deserialize_seq(LimitedList { field: "events", count_max: WRITES_MAX, item: PhantomData })
}

/// `id_prefix` goes before the id. The error is one line for the user.
pub fn parse(json: &[u8], id_prefix: &str) -> Result<Transaction, String> {
    let json = json.strip_prefix(BYTE_ORDER_MARK).unwrap_or(json);
    parse_object(json, id_prefix).map_err(|reason| format!("bad transaction: {reason}"))
}

fn parse_object(json: &[u8], id_prefix: &str) -> Result<Transaction, String> {
    let json = as_text(json).map_err(|error| error.to_string())?;
    if !json.trim_ascii_start().starts_with('{') {
        return Err(
            r#"use one JSON object, such as {"events":[{"send":{"topic":"t","body":"b"}}]}"#.to_owned()
        );
    }
    let TransactionJson { id, input, require, events } =
        serde_json::from_str(json).map_err(|error| explain_json_error(&error))?;
    let mut transaction = Transaction::new();
    input.inspect(|input| transaction.input(input));
    if let Some(id) = id {
        let bytes_max = ID_BYTES_MAX.saturating_sub(id_prefix.len());
        if !(1..=bytes_max).contains(&id.len()) {
            return Err(format!("`id` has {} bytes; use 1 to {bytes_max}", id.len()));
        }
        transaction.id(format!("{id_prefix}{id}"));
    }
    for (place, ConditionJson { table, key, key_base64, offset }) in require.into_iter().enumerate() {
        let key =
            choose_bytes("key", key, key_base64).map_err(|reason| format!("require[{place}]: {reason}"))?;
        transaction.require(&table, key, offset);
    }
    for (place, write) in events.into_iter().enumerate() {
        add_write(&mut transaction, write).map_err(|reason| format!("events[{place}]: {reason}"))?;
    }
    Ok(transaction)
}

fn add_write(transaction: &mut Transaction, write: WriteJson) -> Result<(), String> {
    match (write.send, write.put, write.delete, write.cancel) {
        (Some(send), None, None, None) => add_event(transaction, send)?,
        (None, Some(put), None, None) => add_put(transaction, put)?,
        (None, None, Some(DeleteJson { table, key, key_base64 }), None) => {
            transaction.delete(&table, choose_bytes("key", key, key_base64)?);
        }
        (None, None, None, Some(CancelJson { topic, name, name_base64 })) => {
            transaction.cancel(&topic, choose_bytes("name", name, name_base64)?);
        }
        _ => return Err("it needs exactly one of `send`, `put`, `delete` and `cancel`".to_owned()),
    }
    Ok(())
}

fn add_put(transaction: &mut Transaction, put: PutJson) -> Result<(), String> {
    let key = choose_bytes("key", put.key, put.key_base64)?;
    let value = choose_bytes("value", put.value, put.value_base64)?;
    match choose_time("expire", put.expire, "expire_at", put.expire_at)? {
        Some(expiry) => transaction.put_expiring(&put.table, key, value, expiry),
        None => transaction.put(&put.table, key, value),
    }
    Ok(())
}

fn add_event(transaction: &mut Transaction, send: SendJson) -> Result<(), String> {
    let mut attributes = decode_attributes(send.attributes)?;
    let has_attribute = |wanted: &str| attributes.iter().any(|(name, _)| name == wanted);
    if has_attribute(ID_ATTRIBUTE) {
        return Err(format!("it has the attribute {ID_ATTRIBUTE}; use the field `id` of the transaction"));
    }
    if let Some(key) = choose_optional_bytes("key", send.key, send.key_base64)? {
        if has_attribute(KEY_ATTRIBUTE) {
            return Err("it has `key` as a field and as an attribute; remove one".to_owned());
        }
        attributes.push((KEY_ATTRIBUTE.to_owned(), key));
    }
    let event = Event {
        topic: &send.topic,
        body: &choose_bytes("body", send.body, send.body_base64)?,
        attributes: &Vec::from_iter(attributes.iter().map(|(name, value)| (name.as_str(), value.as_slice()))),
        key: None,
        id: None,
        priority: send.priority,
        timestamp_unix_ns: send.timestamp_unix_ns,
    };
    let name = choose_optional_bytes("name", send.name, send.name_base64)?;
    match choose_time("after", send.after, "at", send.at)? {
        Some(time) => transaction.send_later(event, Due { time, name }),
        None if name.is_some() => return Err("`name` is for a delayed event; add `after` or `at`".to_owned()),
        None => transaction.send(event),
    }
    Ok(())
}

fn choose_optional_bytes(
    field: &str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Option<Vec<u8>>, String> {
    let is_given = text.is_some() || base64.is_some();
    is_given.then(|| choose_bytes(field, text, base64)).transpose()
}

fn choose_time(
    delay_field: &str,
    delay: Option<String>,
    time_field: &str,
    time: Option<String>,
) -> Result<Option<DueTime>, String> {
    let due = match (delay, time) {
        (None, None) => return Ok(None),
        (Some(text), None) => {
            parse_delay(&text).map_err(|advice| format!("bad `{delay_field}`: {advice}"))?.into()
        }
        (None, Some(text)) => {
            parse_due_time(&text).map_err(|advice| format!("bad `{time_field}`: {advice}"))?.into()
        }
        (Some(_), Some(_)) => {
            return Err(format!("`{delay_field}` and `{time_field}` exclude each other; remove one"));
        }
    };
    Ok(Some(due))
}
