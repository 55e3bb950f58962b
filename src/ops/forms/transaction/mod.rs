//! Commits a transaction that is given as JSON, for `tercet transaction` and `POST /v1/transactions`.
//!
//! Both must give the same result and the same warnings, so they only translate what [`commit`] returns. `parse` reads the JSON, and
//! the client library checks and commits the transaction.

mod parse;

use std::collections::BTreeSet;

use serde_json::{Value, json};

pub use self::parse::{JSON_BYTES_MAX, parse};
use tercet_client::{Cluster, Committed, Error, Event, Timing, Transaction};
use tercet_core::entry::{ROW_ATTRIBUTE, RowChange, WRITES_ATTRIBUTE};

use crate::import::event::id_prefix;
use crate::import::republished;

pub struct Stored {
    pub committed: Committed,
    pub warnings: BTreeSet<String>,
}

pub fn commit(cluster: &Cluster, transaction: &Transaction) -> Result<Stored, Error> {
    // A library needs the prefix in its ids. Such an id would get it twice here, and so be another id.
    let prefix = id_prefix(cluster);
    if !prefix.is_empty()
        && transaction.id.as_ref().is_some_and(|id| id.starts_with(prefix.repeat(2).as_bytes()))
    {
        return Err(Error::BadName(format!(
            "bad id: it begins with '{prefix}', which is added for you; leave that out"
        )));
    }
    let committed = cluster.transactions().commit(transaction)?;
    let mut stored = Stored { committed, warnings: BTreeSet::new() };
    // Nothing here reads the timestamps, so they can be zero.
    transaction.with_events(0, |writes| {
        for (event, _) in writes {
            stored.warnings.extend(list_copy_warnings(event).into_iter().map(str::to_owned));
        }
    });
    Ok(stored)
}

/// Whether the transaction can wait for full tables. A timer is a put too.
pub fn has_puts(transaction: &Transaction) -> bool {
    let is_put = |event: &Event<'_>| find_row(event).is_some_and(|row| row.value.is_some());
    transaction.with_events(0, |writes| {
        writes.iter().any(|(event, timing)| is_put(event) || matches!(timing, Timing::Later(_)))
    })
}

fn find_row<'a>(event: &Event<'a>) -> Option<RowChange<'a>> {
    RowChange::find(event.topic, event.attributes.iter().copied(), event.body)
}

/// The warnings of `publish` for a copied event, except for the attributes that a transaction adds itself.
fn list_copy_warnings(event: &Event<'_>) -> Vec<&'static str> {
    let is_row = find_row(event).is_some();
    let is_own = |name: &str| name == WRITES_ATTRIBUTE || (name == ROW_ATTRIBUTE && is_row);
    let copied = event.attributes.iter().filter(|(name, _)| !is_own(name));
    let copied = Vec::from_iter(copied.map(|(name, value)| ((*name).to_owned(), value.to_vec())));
    republished::list_warnings(event.topic, &copied)
}

pub fn to_json(committed: &Committed) -> Value {
    json!({ "offset": committed.offset, "is_duplicate": committed.is_duplicate })
}
