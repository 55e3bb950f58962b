//! `GET`, `PUT` and `DELETE /v1/tables/NAME/KEY`: the body is the value, and the `ETag` is the row's offset.
//!
//! The conditions of HTTP can name several versions, but the cluster's compare-and-set takes only one. For such a condition, this file
//! reads the row, checks the condition itself, and writes only if the row is still the same.
//!
//! [`Tables`] also limits how many requests use the tables at a time, including those of `rows.rs`, `timers.rs` and `transactions.rs`.

use std::time::Instant;

use serde_json::json;
use tercet_client::{Cluster, DueTime, Error, Table, check_table_name};
use tercet_core::base::limits::EVENT_BODY_BYTES_MAX;
use tercet_core::base::text::shown;
use tercet_core::entry::check_key;
use tercet_core::http::{Exchange, Request, decode_path, decode_path_bytes};
use tercet_ops::forms::json::to_json_line;
use tercet_ops::forms::rows::to_ms;

use super::conditions::Conditions;
use super::error::WebError;
use super::parameters::{Parameters, take_time};
use super::read::{Permit, Semaphore};
use super::trace::read_trace;
use super::upload::{Budgets, read_body};
use super::{JSON, TIMEOUT};

/// The maximum number of puts that wait for the cluster. Other requests have a separate limit of this size. Each needs its own connections.
const REQUESTS_MAX: usize = 16;
/// The maximum number of open answers with more than one page of rows. Each keeps all its rows in memory.
const LARGE_MAX: usize = 4;

/// The table of a request, and its key.
pub struct Target {
    pub table: String,
    pub key: Option<Vec<u8>>,
}

impl Target {
    /// Reads the table and the key from the path, or removes them from the parameters. `None`: the request names no table. Parameters are
    /// allowed because most clients remove `.` and `..` from a path, even if they are encoded.
    pub fn take(request: &mut Request) -> Result<Option<Self>, WebError> {
        let (table, mut key) = if let Some(path) = request.path.strip_prefix("/v1/tables/") {
            let (table, key) = path.split_once('/').map_or((path, None), |(table, key)| (table, Some(key)));
            (decode_path(table), key.map(decode_path_bytes).transpose().map_err(WebError::bad_input)?)
        } else if request.path == "/v1/tables"
            && let Some(table) = request.take_bytes("table").map_err(WebError::bad_input)?
        {
            (String::from_utf8(table).map_err(|_| "bad table name: use UTF-8".to_owned()), None)
        } else {
            return Ok(None);
        };
        if key.is_none() {
            key = request.take_bytes("key").map_err(WebError::bad_input)?;
        }
        let table = table.map_err(WebError::bad_input)?;
        check_table_name(&table)?;
        key.as_deref().map(check_key).transpose().map_err(WebError::bad_input)?;
        Ok(Some(Self { table, key }))
    }
}

pub struct Tables {
    pub cluster: Cluster,
    /// While one table is open, all tables keep their connections between requests.
    _open: Table,
    /// Counts the running puts. They have their own limit, because they wait while the tables are full, and must not block deletes then.
    puts: Semaphore,
    /// Counts the running reads and deletes, and the requests for timers.
    others: Semaphore,
    /// Counts the answers that [`LARGE_MAX`] limits.
    large: Semaphore,
}

/// The value of a put, and its expiry.
#[derive(Clone, Copy)]
struct Value<'a> {
    bytes: &'a [u8],
    expiry: Option<DueTime>,
}

/// What a write has done.
struct Written {
    /// The offset of the put or the delete. `None`: there was nothing to delete.
    offset: Option<u64>,
    /// The write's condition proves that the key had no row. Without a condition, this is always false.
    is_new: bool,
}

impl Tables {
    pub fn new(cluster: Cluster) -> Result<Self, Error> {
        Ok(Self {
            // The name doesn't matter, because this table is never read or written.
            _open: cluster.table("any")?,
            cluster,
            puts: Semaphore::default(),
            others: Semaphore::default(),
            large: Semaphore::default(),
        })
    }

    /// Waits for a permit for a large answer. Keep the permit while the rows are in memory.
    pub fn open_large(&self) -> Result<Permit<'_>, WebError> {
        self.large.open(LARGE_MAX, "", TIMEOUT).map_err(|_| {
            let text = format!("{LARGE_MAX} answers with many rows are open; try again, or use count");
            WebError::unavailable(text)
        })
    }

    /// Runs `call` with a client of this table, within the limit of [`Self::take_turn`].
    pub fn lend<T>(
        &self,
        name: &str,
        is_put: bool,
        call: impl FnOnce(&mut Table) -> Result<T, Error>,
    ) -> Result<T, WebError> {
        self.take_turn(is_put, || call(&mut self.cluster.table(name)?))
    }

    /// Runs `call` as soon as fewer than [`REQUESTS_MAX`] requests of its kind are running.
    pub fn take_turn<T>(&self, is_put: bool, call: impl FnOnce() -> Result<T, Error>) -> Result<T, WebError> {
        let semaphore = if is_put { &self.puts } else { &self.others };
        let _turn = semaphore.open(REQUESTS_MAX, "", TIMEOUT).map_err(|_| {
            WebError::limit_reached("other requests wait for the tables; see `tercet status`, and try again")
        })?;
        call().map_err(|error| match error {
            Error::TooManyProducers { .. } => WebError::limit_reached(error),
            _ => error.into(),
        })
    }

    pub fn get(&self, exchange: &mut Exchange, name: &str, key: &[u8]) -> Result<(), WebError> {
        Parameters::of(&exchange.request)?.finish()?;
        let conditions = Conditions::of(&exchange.request)?;
        let row = self.lend(name, false, |table| table.get(key))?;
        let row = row.ok_or_else(|| WebError::new("404 Not Found", "NotFound", describe(name, key, None)))?;
        let offset = Some(row.offset);
        add_tag(exchange, row.offset);
        row.expiry.iter().for_each(|time| {
            exchange.add_header("Tercet-Expires-In-Ms", &to_ms(time.remaining()).to_string())
        });
        if !conditions.passes_if_match(offset) {
            return Err(Error::conflict(describe(name, key, offset)).into());
        }
        let status = if conditions.passes_if_none_match(offset) { "200 OK" } else { "304 Not Modified" };
        // Anybody may have written the value. Browsers don't show or run this type.
        Ok(exchange.answer(status, "application/octet-stream", &row.value)?)
    }

    /// `PUT` or `DELETE`. The answer comes when the change is durable.
    pub fn change(
        &self,
        exchange: &mut Exchange,
        name: &str,
        key: &[u8],
        budget: &Budgets,
    ) -> Result<(), WebError> {
        let mut parameters = Parameters::of(&exchange.request)?;
        let is_put = exchange.request.method == "PUT";
        let expiry = if is_put { take_time(&mut parameters, "expire", "expire_at")? } else { None };
        parameters.finish()?;
        let conditions = Conditions::of(&exchange.request)?;
        if exchange.request.header("content-range").is_some() {
            return Err(WebError::bad_input("a part of a value can't be changed; remove Content-Range"));
        }
        if exchange.request.header("idempotency-key").is_some() {
            return Err(WebError::bad_input(
                "a row has no id; use If-Match or If-None-Match instead of Idempotency-Key",
            ));
        }

        let body = is_put.then(|| read_body(exchange, budget, "value", EVENT_BODY_BYTES_MAX)).transpose()?;
        let value = body.as_ref().map(|(bytes, _share)| Value { bytes: bytes.as_slice(), expiry });
        let Written { offset, is_new } = self.lend(name, is_put, |table| {
            table.set_trace(read_trace(&exchange.request));
            write(table, key, value, &conditions)
        })?;
        // The value's memory returns to the budget before the answer is sent, which a slow client can delay.
        drop(body);

        if let Some(offset) = offset.filter(|_| is_put) {
            add_tag(exchange, offset);
        }
        let status = if is_put && is_new { "201 Created" } else { "200 OK" };
        let answer = json!({ "offset": offset });
        Ok(exchange.answer(status, JSON, &to_json_line(&answer))?)
    }
}

/// Puts `value`, or deletes the row if `value` is `None`. The cluster checks only conditions with one version. For other conditions, this
/// reads the row, and writes if the row is still the same.
fn write(
    table: &mut Table,
    key: &[u8],
    value: Option<Value<'_>>,
    conditions: &Conditions,
) -> Result<Written, Error> {
    if conditions.is_empty() {
        let offset = match value {
            Some(Value { bytes, expiry: Some(expiry) }) => table.put_expiring(key, bytes, expiry),
            Some(Value { bytes, expiry: None }) => table.put(key, bytes),
            None => table.delete(key),
        };
        return Ok(Written { offset: Some(offset?), is_new: false });
    }

    // A delete that requires a missing row sends nothing, so only the read below can check its condition.
    if let Some(version) =
        conditions.only_passing_version().filter(|version| version.is_some() || value.is_some())
    {
        return write_if(table, key, value, version);
    }

    let started = Instant::now();
    while started.elapsed() < TIMEOUT {
        let version = table.get(key)?.map(|row| row.offset);
        if !conditions.passes_if_match(version) || !conditions.passes_if_none_match(version) {
            return Err(Error::conflict(describe(table.name(), key, version)));
        }
        match write_if(table, key, value, version) {
            // Another client has changed the row since the read. The new version may pass too, so the loop retries.
            Err(Error::Conflict { .. }) => {}
            written => return written,
        }
    }
    Err(Error::not_ready("others change the row all the time, so nothing was stored; try again".to_owned()))
}

/// Writes only if the row has the offset `version`, or for `None` if the key has no row. A delete with `None` sends nothing.
fn write_if(
    table: &mut Table,
    key: &[u8],
    value: Option<Value<'_>>,
    version: Option<u64>,
) -> Result<Written, Error> {
    let offset = match value {
        Some(Value { bytes, expiry: Some(expiry) }) => {
            Some(table.put_expiring_if(key, bytes, expiry, version)?)
        }
        Some(Value { bytes, expiry: None }) => Some(table.put_if(key, bytes, version)?),
        None => version.map(|offset| table.delete_if(key, offset)).transpose()?,
    };
    Ok(Written { offset, is_new: version.is_none() })
}

fn add_tag(exchange: &mut Exchange, offset: u64) {
    exchange.add_header("ETag", &format!("\"{offset}\""));
}

fn describe(table: &str, key: &[u8], offset: Option<u64>) -> String {
    let state = offset.map_or_else(|| "no row".to_owned(), |offset| format!("the offset {offset}"));
    format!("the key '{}' of the table '{table}' has {state}", shown(key))
}
