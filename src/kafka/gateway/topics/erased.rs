//! The erasures of deleted topics, and the end of their rows (`deletions.rs`).
//!
//! Release 0.5 wrote such a row without an erasure. So a gateway that may delete topics adds the missing erasures once after its start.
//! Each one ends at the start offset in the row, because the topic can exist again.

use std::sync::Arc;

use crate::base::ids::Offset;
use crate::client::{ArchiveChange, Cluster, Error, TableStatus};
use crate::entry::LATER_PREFIX;
use crate::kafka::gateway::account::Account;
use crate::kafka::gateway::created::has_no_conflict;
use crate::kafka::gateway::deletions::{self, Deletion};

pub(super) fn erase(cluster: &Cluster, topic: &str, start: u64) -> Result<(), Error> {
    cluster.change_archive(ArchiveChange::DeleteTopic { topic, before: Offset(start) })
}

/// Explains it if Tercet's own clients have stored more than events for this topic. These would outlast an erasure.
pub(super) fn find_rows(tables: &[TableStatus], topic: &str) -> Option<&'static str> {
    let describe = |table: &TableStatus| match table.name.strip_prefix(LATER_PREFIX) {
        Some(target) => {
            (target == topic).then_some("the topic has delayed events; cancel them with `tercet timer`")
        }
        None => {
            (table.name == topic).then_some("the topic is a table with rows; delete them with `tercet table`")
        }
    };
    tables.iter().filter(|table| table.rows > 0).find_map(describe)
}

/// Removes the rows that no gateway needs. With `adds_erasures`, it first erases the topics of all rows. It needs an administrator.
pub fn tidy_deletions(account: &Account, adds_erasures: bool) -> Result<(), Error> {
    let Account { cluster, ends, .. } = account;
    ends.update(&[])?;
    let log_start = ends.watermarks().log_start;
    let deletions = Arc::clone(&ends.watermarks().deletions);
    let mut due = Vec::from_iter(deletions.iter().filter(|(_, it)| adds_erasures || it.start <= log_start));
    if due.is_empty() {
        return Ok(());
    }
    due.sort_by_key(|(_, deletion)| deletion.offset);

    let tables = cluster.tables()?;
    let mut table = cluster.table(deletions::TABLE)?;
    for (topic, Deletion { start, offset }) in due {
        let is_stored = ends.watermarks().first_stored(topic) < start;
        let has_old_events =
            is_stored && !account.with_store(topic, |store| store.is_erased(topic, start - 1))?;
        if has_old_events && (!adds_erasures || find_rows(&tables, topic).is_some()) {
            continue;
        }
        if has_old_events {
            erase(cluster, topic, start)?;
        }
        if start <= log_start {
            has_no_conflict(table.delete_if(topic, offset))?;
        }
    }
    Ok(())
}
