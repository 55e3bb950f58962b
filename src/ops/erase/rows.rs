//! The rows and waiting timers that have erased data.

use std::collections::BTreeSet;

use tercet_client::{Cluster, Error, Table};
use tercet_core::base::ids::Offset;
use tercet_core::entry::{check_key, consumer_of};
use tercet_core::protocol::erased::Erased;

use super::Target;

/// A row or a timer in one of its versions.
pub struct Version {
    /// The key of a row, or the name of a timer.
    pub key: Vec<u8>,
    offset: u64,
}

#[derive(Default)]
pub struct Rows {
    /// In the table with the name of the topic.
    pub rows: Vec<Version>,
    pub timers: Vec<Version>,
}

impl Rows {
    pub fn find(cluster: &Cluster, target: Target<'_>, linked: &BTreeSet<Offset>) -> Result<Self, Error> {
        let is_erased = |key: Option<&[u8]>, offset: u64| {
            let is_named = match target.erased {
                Erased::All => true,
                Erased::Key(erased) => key == Some(erased),
                Erased::Offset(erased) => offset == erased.0,
            };
            is_named || linked.contains(&Offset(offset))
        };
        let tables = cluster.tables()?;
        let mut found = Self::default();
        if tables.iter().any(|table| table.name == target.topic) {
            visit_rows(&mut cluster.table(target.topic)?, target.erased, |row| {
                found.rows.extend(is_erased(Some(&row.key), row.offset).then_some(row));
            })?;
            found.rows.extend(list_parts(cluster, target)?);
        }
        if target.timer_table().is_some() {
            let timers = cluster.timers().list(target.topic, usize::MAX)?.into_iter();
            let timers = timers
                .filter(|timer| is_erased(Some(timer.key.as_ref().unwrap_or(&timer.name)), timer.offset));
            found.timers.extend(timers.map(|timer| Version { key: timer.name, offset: timer.offset }));
        }
        Ok(found)
    }

    pub const fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.timers.is_empty()
    }

    /// A row can belong to a consumer's state, so the deletes are corrections.
    pub(super) fn delete(&self, cluster: &Cluster, target: Target<'_>) -> Result<(), Error> {
        assert!(
            self.timers.is_empty() || target.timer_table().is_some(),
            "timers are deleted only in their own table"
        );
        let timer_table = target.timer_table().unwrap_or_default();
        for (name, versions) in [(target.topic, &self.rows), (&timer_table, &self.timers)] {
            if versions.is_empty() {
                continue;
            }
            let mut table = cluster.table(name)?.forced(true);
            if target.erased == Erased::All {
                table.clear()?;
                continue;
            }
            for Version { key, offset } in versions {
                match table.delete_if(key, *offset) {
                    // This version is gone already.
                    Ok(_) | Err(Error::Conflict { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }
}

/// In the state of a shared consumer, rows such as `ada|EUR` belong to the key `ada`. Returns their prefix.
pub(super) fn find_prefix_of_parts(cluster: &Cluster, target: Target<'_>) -> Result<Option<Vec<u8>>, Error> {
    let Erased::Key(key) = target.erased else { return Ok(None) };
    let prefix = [key, b"|"].concat();
    let owner = cluster.list_state_owners()?.into_iter().find(|owner| owner.table == target.topic);
    let Some(owner) = owner.filter(|_| check_key(&prefix).is_ok()) else { return Ok(None) };
    let is_shared =
        cluster.consumers()?.iter().any(|it| it.is_shared && it.name == consumer_of(&owner.consumer));
    Ok(is_shared.then_some(prefix))
}

fn list_parts(cluster: &Cluster, target: Target<'_>) -> Result<Vec<Version>, Error> {
    let Some(prefix) = find_prefix_of_parts(cluster, target)? else { return Ok(Vec::new()) };
    let rows = cluster.table(target.topic)?.list(prefix)?;
    Ok(rows.into_iter().map(|row| Version { key: row.key, offset: row.offset }).collect())
}

/// Visits at least the rows that `erased` can name.
fn visit_rows(table: &mut Table, erased: Erased<'_>, mut take: impl FnMut(Version)) -> Result<(), Error> {
    if let Erased::Key(key) = erased {
        let row = if check_key(key).is_ok() { table.get(key)? } else { None };
        row.into_iter().for_each(|row| take(Version { key: row.key, offset: row.offset }));
        return Ok(());
    }
    let mut after = Vec::new();
    loop {
        let page = table.read_page(&[], &after)?;
        let last = page.rows.last().filter(|_| page.has_more).map(|last| last.key.clone());
        page.rows.into_iter().for_each(|row| take(Version { key: row.key, offset: row.offset }));
        let Some(last) = last else { return Ok(()) };
        after = last;
    }
}
