//! Deletes all rows with a prefix: reads them page by page, and publishes a delete for each row.
//!
//! The cluster deletes only single keys, so this is not atomic. Opening a producer again *fences* it: the cluster refuses its older writes.

use tercet_core::base::checksum::hash64;
use tercet_core::entry::RowChange;

use super::{RowPage, Table};
use crate::error::Error;
use crate::publisher::Publisher;

impl Table {
    /// Deletes the rows whose keys begin with `prefix`, and returns their number. It also works while the tables are full.
    ///
    /// Each delete is an event of its own, so readers see the rows go one after the other. A row that is put meanwhile may stay.
    ///
    /// # Errors
    /// The prefix is empty, and those of [`get`](Self::get) and [`delete`](Self::delete). Some rows may be deleted then, and more
    /// deletes can be on their way. So repeat the same call until it succeeds, before you put these keys again. If another program makes
    /// the same call meanwhile, the earlier one fails with a temporary error.
    pub fn delete_prefix(&mut self, prefix: impl AsRef<[u8]>) -> Result<u64, Error> {
        match prefix.as_ref() {
            [] => Err(Error::BadName("bad prefix: it is empty; to delete all rows, use `clear`".to_owned())),
            prefix => self.delete_rows(prefix, |_| {}),
        }
    }

    /// Like [`delete_prefix`](Self::delete_prefix), for all rows. The table then doesn't exist any more.
    ///
    /// # Errors
    /// As for `delete_prefix`.
    pub fn clear(&mut self) -> Result<u64, Error> {
        self.delete_rows(&[], |_| {})
    }

    /// `on_progress` gets the number of rows that are deleted so far.
    #[doc(hidden)]
    pub fn delete_rows(&self, prefix: &[u8], on_progress: impl FnMut(u64)) -> Result<u64, Error> {
        // An earlier write without a result must not arrive after the deletes, so it is fenced first.
        self.pool.settle(&self.name)?;
        // A repeated call has the same producer. So it fences the deletes of a failed one, which could remove later rows.
        let name = self.cluster().anonymous_name(hash64(0, self.name.as_bytes()), hash64(0, prefix));
        let mut publisher = self.cluster().open_for_tables(&name)?;
        let deleted = self.delete_pages(prefix, &mut publisher, on_progress);
        // This call reports its own error, so the publisher must not wait for its remaining deletes.
        publisher.abandon();
        deleted.map_err(|error| match error {
            Error::Fenced { .. } | Error::IdentityExpired { .. } => Error::NotReady {
                text: format!("another program deletes the same rows of '{}'; wait for it", self.name),
            },
            error => error,
        })
    }

    fn delete_pages(
        &self,
        prefix: &[u8],
        publisher: &mut Publisher,
        mut on_progress: impl FnMut(u64),
    ) -> Result<u64, Error> {
        let mut after = Vec::new();
        let mut deleted = 0;
        loop {
            let RowPage { rows, has_more, .. } = self.read_page(prefix, &after)?;
            let Some(last) = rows.last() else { return Ok(deleted) };
            let time = self.cluster().system.unix_ns();
            for row in &rows {
                let delete = RowChange::new(&self.name, &row.key, None);
                self.send_change(delete, |event| publisher.send(event.with_timestamp_unix_ns(time)))?;
            }
            publisher.flush()?;
            deleted += rows.len() as u64;
            on_progress(deleted);
            if !has_more {
                return Ok(deleted);
            }
            after.clone_from(&last.key);
        }
    }
}
