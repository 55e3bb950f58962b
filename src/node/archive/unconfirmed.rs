//! Events that a node has archived from a log that a leader's checkpoint has replaced.
//!
//! While the node was away, the cluster may have given up the end of that log, and used its offsets for other events. A file can be
//! compared only with entries that the log still has. So these events count as damaged: nobody reads them, and a peer sends them
//! again. Their files stay until then, because they may be the last copy. A [`ReplacedLog`] remembers this across restarts.
//!
//! The log stores each [`ReplacedLog`] as an empty file, a *note*. This module hides the events in the catalog, and deletes only the notes.
//! When a checkpoint replaces the log, the reader calls [`Archive::unload`], so that the next load finds the new note.

use tercet_core::base::ids::LogIndex;
use tercet_core::entry::{NEVER, Span};

use super::Archive;
use super::catalog::Catalog;
use super::file::FileHeader;
use super::work::Work;
use crate::log::{Disk, DiskError, ReplacedLog};

/// The part of a file that may come from the end of the replaced log.
fn find_unconfirmed(header: &FileHeader, replaced: &ReplacedLog) -> Option<Span> {
    let is_from_peer = header.proof_index == LogIndex::ZERO;
    // A file that lies wholly in the new log can be compared with that log's entries.
    let is_in_new_log =
        header.first_offset >= replaced.new_start.offset && header.proof_index >= replaced.new_start.index;
    let span = header.span().clip(Span::new(replaced.old_start, NEVER));
    (!is_from_peer && !is_in_new_log && !span.is_empty()).then_some(span)
}

impl<D: Disk> Archive<D> {
    /// Empties the catalog, and drops the work in progress. The next [`load`](Self::load) lists the files as after a start.
    pub fn unload(&mut self) {
        self.catalog = Catalog::default();
        self.opened.clear();
        self.work = Work::default();
        self.replaced_logs.clear();
        self.is_loaded = false;
    }

    /// Hides the unconfirmed parts of the files that were just loaded. `names` are those in the directory of the log.
    pub(super) fn hide_unconfirmed(&mut self, names: &[String]) {
        self.replaced_logs = names.iter().filter_map(|name| ReplacedLog::from_name(name)).collect();
        for file in &mut self.catalog.files {
            let spans = self.replaced_logs.iter().filter_map(|it| find_unconfirmed(&file.header, it));
            // All spans end with the file, so the first one contains the others.
            file.holes.extend(spans.min());
        }
    }

    /// Deletes the notes whose events are replaced. Call this only when all changes of the files are durable. The log begins at
    /// `first_index`.
    ///
    /// # Errors
    /// The disk fails; call it again later.
    pub fn forget_replaced_logs(&mut self, first_index: LogIndex) -> Result<(), DiskError> {
        while let Some(place) = self.replaced_logs.iter().position(|it| self.is_settled(it, first_index)) {
            let path = self.group_dir().join(self.replaced_logs[place].name());
            if self.disk.exists(&path)? {
                self.disk.remove(&path)?;
            }
            self.disk.sync_dir(self.group_dir())?;
            self.replaced_logs.remove(place);
        }
        Ok(())
    }

    fn is_settled(&self, replaced: &ReplacedLog, first_index: LogIndex) -> bool {
        // After a crash during the installation, the node still has the old log, and archives from it.
        let is_installed = first_index >= replaced.new_start.index;
        let mut hidden = self.catalog.files.iter().filter(|file| !file.holes.is_empty());
        is_installed && hidden.all(|file| find_unconfirmed(&file.header, replaced).is_none())
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::base::ids::Offset;
    use tercet_core::entry::LogStart;

    use super::{FileHeader, LogIndex, ReplacedLog, find_unconfirmed};

    #[test]
    fn pitfall_81_events_of_the_old_log_are_unconfirmed() {
        let new_start = LogStart { index: LogIndex(8), offset: Offset(80) };
        let replaced = ReplacedLog { old_start: Offset(20), new_start };
        assert_eq!(ReplacedLog::from_name(&replaced.name()), Some(replaced));
        let find = |first, next, proof_index| {
            let header = FileHeader {
                first_offset: Offset(first),
                next_offset: Offset(next),
                proof_index: LogIndex(proof_index),
                ..FileHeader::default()
            };
            find_unconfirmed(&header, &replaced).map(|span| span.first.0..span.next.0)
        };
        assert_eq!(find(1, 20, 5), None);
        assert_eq!(find(10, 30, 5), Some(20..30));
        assert_eq!(find(20, 30, 0), None, "a peer has sent it");
        assert_eq!(find(70, 90, 9), Some(70..90), "the old log had more entries");
        assert_eq!(find(80, 90, 7), Some(80..90), "the old log had more events");
        assert_eq!(find(80, 90, 8), None);
    }
}
