//! Warns a program that writes a table which is the state of a consumer.
//!
//! That consumer (the *owner*) caches the rows, so it can overwrite the change. Each publisher and consumer has an [`OwnerCheck`], which
//! asks the leader, logs a warning, and remembers it. It stops no write.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::clock::NS_PER_S;
use crate::base::ids::Offset;
use crate::client::error::warn::warn;
use crate::client::links::{LinkRef, Links};
use crate::entry::target_topic;
use crate::protocol::client::{ClientMessage, ListPage, Owner, QueryOutcome, ReadKind, TableRead};

/// After this time, a program that still writes a table asks again.
const INTERVAL_NS: u64 = 2 * NS_PER_S;
/// The maximum number of tables that it asks about in that time. The leader searches all consumers for each question.
const TABLES_MAX: usize = 100;
const MANY_TABLES_WARNING: &str = "too many tables were written at once to check them all; make sure that none is the state of \
     a running consumer, which can overwrite your changes";

/// Asks the leader on the connection that carries the rows, so no write waits for the answer.
#[derive(Default)]
pub(in super::super) struct OwnerCheck {
    /// The tables whose owner was requested in this interval.
    asked: BTreeSet<String>,
    /// The tables of the rows that were added since the last `send`.
    written: BTreeSet<String>,
    /// The end of the interval.
    until_ns: u64,
    /// The warning about each table.
    warnings: BTreeMap<String, String>,
    /// Each warning is logged once.
    given: BTreeSet<String>,
    /// `send` has taken tables out of `written` since the last rewind.
    has_checked: bool,
}

impl OwnerCheck {
    pub fn note_row(&mut self, table: &str) {
        // Delayed events wait in tables too, and must not use up the limit.
        if self.written.contains(table) || target_topic(table).is_some() {
            return;
        }
        if self.written.len() < TABLES_MAX {
            self.written.insert(table.to_owned());
        } else {
            self.warn_once(MANY_TABLES_WARNING);
        }
    }

    /// Call this when the connection is lost, with the tables of all unacknowledged rows. Their answers may be lost too.
    pub fn rewind<'a>(&mut self, tables: impl Iterator<Item = &'a str>) {
        // An outage causes many rewinds, and one search of the waiting events is enough.
        if std::mem::take(&mut self.has_checked) {
            self.asked.clear();
            tables.for_each(|table| self.note_row(table));
        }
    }

    /// Call this before the rows are sent. Then the answer arrives before their acknowledgement.
    pub fn send(&mut self, links: &mut Links, link: LinkRef) {
        if self.written.is_empty() {
            return;
        }
        self.has_checked = true;
        if links.now_ns() >= self.until_ns {
            self.asked = BTreeSet::new();
            self.until_ns = links.now_ns() + INTERVAL_NS;
        }
        for table in std::mem::take(&mut self.written) {
            if self.is_over_limit(&table) {
                self.warn_once(MANY_TABLES_WARNING);
            } else if !self.asked.contains(&table) {
                // The answer names its table, so the request needs no id. A warning needs no current answer, so any offset will do.
                let request_id = 0;
                let read = TableRead::new(ReadKind::Owners, &table, &[]);
                links.send(
                    link,
                    &ClientMessage::ReadTable { request_id, is_current: false, offset: Offset::ZERO, read },
                );
                self.warnings.remove(&table);
                self.asked.insert(table);
            }
        }
    }

    /// `own` is the name of the consumer that writes, or empty.
    pub fn on_reply(&mut self, outcome: QueryOutcome<'_>, own: &str) {
        let QueryOutcome::Answered { answer, .. } = outcome else { return };
        let mut owners = ListPage::<Owner>::decode(answer).into_iter().flat_map(|list| list.items);
        let Some(Owner { consumer, table, .. }) = owners.find(|owner| owner.consumer != own) else { return };
        let text = format!(
            "the table '{table}' is the state of the consumer '{consumer}', which can overwrite this change; write it only while \
             that consumer is stopped"
        );
        self.warn_once(&text);
        self.warnings.insert(table, text);
    }

    fn warn_once(&mut self, text: &str) {
        if !self.given.contains(text) {
            self.given.insert(text.to_owned());
            warn(format_args!("warning: {text}"));
        }
    }

    /// Whether this interval's limit of tables is reached, and this table is not among them.
    fn is_over_limit(&self, table: &str) -> bool {
        self.asked.len() >= TABLES_MAX && !self.asked.contains(table)
    }

    #[cfg(feature = "cli")]
    pub fn all_warnings(&self) -> Vec<String> {
        self.given.iter().cloned().collect()
    }

    pub fn warning(&self, table: &str) -> Option<String> {
        let unchecked = || self.is_over_limit(table).then(|| MANY_TABLES_WARNING.to_owned());
        self.warnings.get(table).cloned().or_else(unchecked)
    }
}

#[cfg(test)]
mod tests {
    use super::{MANY_TABLES_WARNING, OwnerCheck, TABLES_MAX};

    #[test]
    fn no_waiting_table_is_dropped_in_silence() {
        let mut check = OwnerCheck::default();
        (0..TABLES_MAX).for_each(|number| check.note_row(&number.to_string()));
        check.note_row("0");
        check.note_row("tercet.later.orders");
        assert!(check.given.is_empty());
        check.note_row("state");
        assert!(check.given.contains(MANY_TABLES_WARNING));
    }
}
