//! The erasures of deleted topics, and the end of their rows (`deletions.rs`).
//!
//! A gateway of release 0.5 writes such a row without an erasure. So a gateway that may delete topics repeats the erasure of each row once,
//! which changes nothing if it exists. It ends at the start offset in the row, because the topic can exist again. Nodes let only
//! administrators write these rows.

use std::sync::Arc;

use tercet_client::{ArchiveChange, Cluster, Error, TableStatus};
use tercet_core::base::ids::Offset;
use tercet_core::entry::LATER_PREFIX;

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

/// Erases the topics of the rows after the offset `erased_to`, and moves that offset on. Removes the rows that no gateway needs. It needs an
/// administrator.
pub fn tidy_deletions(account: &Account, erased_to: &mut u64) -> Result<(), Error> {
    let Account { cluster, ends, .. } = account;
    ends.update(&[])?;
    let log_start = ends.watermarks().log_start;
    let deletions = Arc::clone(&ends.watermarks().deletions);
    let mut due =
        Vec::from_iter(deletions.iter().filter(|(_, it)| it.offset > *erased_to || it.start <= log_start));
    if due.is_empty() {
        return Ok(());
    }
    due.sort_by_key(|(_, deletion)| deletion.offset);

    let tables = cluster.tables()?;
    let mut table = cluster.table(deletions::TABLE)?;
    for (topic, Deletion { start, offset }) in due {
        let has_old_events = ends.watermarks().first_stored(topic) < start;
        // Release 0.5 has also deleted tables. Their rows go on hiding the old events from Kafka clients.
        let must_stay = has_old_events && find_rows(&tables, topic).is_some();
        if has_old_events && !must_stay {
            erase(cluster, topic, start)?;
        }
        if start <= log_start && !must_stay {
            has_no_conflict(table.delete_if(topic, offset))?;
        }
        *erased_to = offset.max(*erased_to);
    }
    Ok(())
}
