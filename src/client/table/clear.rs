//! Deletes many rows.

use super::{Table, send_change};
use crate::client::error::Error;
use crate::client::publisher::Publisher;
use crate::entry::RowChange;

impl Table {
    /// Deletes the rows whose keys begin with `prefix`, and returns their number. It also works while the tables are full.
    ///
    /// Each delete is an event of its own, so readers see the rows go one after the other. A row that is put meanwhile may stay.
    ///
    /// # Errors
    /// The prefix is empty, and those of [`get`](Self::get) and [`delete`](Self::delete). Some rows may be deleted then; call it again
    /// for the others.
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
    pub(crate) fn delete_rows(&self, prefix: &[u8], on_progress: impl FnMut(u64)) -> Result<u64, Error> {
        // The pool's publishers have only one event in flight.
        let mut publisher = None;
        let deleted = self.delete_pages(prefix, &mut publisher, on_progress);
        // After an error, a late delete could remove a row that the program puts next.
        publisher.into_iter().for_each(Publisher::abandon);
        deleted
    }

    fn delete_pages(
        &self,
        prefix: &[u8],
        publisher: &mut Option<Publisher>,
        mut on_progress: impl FnMut(u64),
    ) -> Result<u64, Error> {
        let (mut after, mut deleted) = (Vec::new(), 0);
        loop {
            let (rows, _, has_more) = self.read_page(prefix, &after)?;
            let Some(last) = rows.last() else { return Ok(deleted) };
            let publisher = match &mut *publisher {
                Some(publisher) => publisher,
                None => publisher.insert(self.cluster().publisher_for_tables()?),
            };
            let time = self.cluster().system.unix_ns();
            for row in &rows {
                let delete = RowChange { table: &self.name, key: &row.key, value: None };
                send_change(delete, |event| publisher.send(event.with_timestamp_unix_ns(time)))?;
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
