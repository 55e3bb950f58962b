//! What the archive does with files that have no [mark](super::marks).
//!
//! Such a file can be from another cluster. So it only fills gaps before the log, it is never merged with an own file, and its times
//! make no event expire. Then an operator can take it out again, and no own event is lost.
//!
//! A *mark* records that this node or backup has written a file itself; such a file is an *own* file. This module changes no file. It flags
//! unmarked files in the catalog, checks the own files of the same offsets for damage, and counts files that appear later. Damage becomes a
//! hole in the catalog, and the archive's next step reports it.

use std::collections::BTreeSet;

use super::catalog::LogCheck;
use super::keep_filter::forgotten_index;
use super::{Archive, ArchiveError, FileName, Marks, list_if_present};
use crate::base::clock::NS_PER_MS;
use crate::base::ids::Offset;
use crate::entry::Span;
use crate::log::Disk;

/// The pause between two listings of the directory grows by this much for each file, so that a large archive costs no more time than a
/// small one.
const PAUSE_PER_FILE_NS: u64 = NS_PER_MS;

impl<D: Disk> Archive<D> {
    pub(super) fn marks(&self) -> Option<Marks<'_, D>> {
        self.has_marks.then(|| Marks::new(&self.disk, self.group_dir()))
    }

    /// Flags the loaded files that have no mark. The log has the events from `first_stored` on; zero: the caller reads no log.
    pub fn note_unknown_origins(&mut self, first_stored: Offset) {
        // If the marks can't be read, the start of the node has warned of that.
        let unmarked = Marks::new(&self.disk, self.group_dir()).find_unmarked().unwrap_or_default();
        if unmarked.is_empty() {
            return;
        }
        for file in self.catalog.files.iter_mut().filter(|file| unmarked.contains(&file.name())) {
            file.has_unknown_origin = true;
            // The index in its name can be from another log, with other erasures.
            file.clean_index = file.clean_index.min(forgotten_index(self.keep_filter.rules()));
            // `Failed` limits the file to the events before the log. The node archives later events from its own log.
            if file.log_check == LogCheck::Passed && first_stored > Offset::ZERO {
                file.log_check = LogCheck::Failed(first_stored);
            }
        }
        self.note_files();
        // An operator copies files to replace damaged ones. Unless that damage is found now, the copies would be deleted as duplicates.
        for file in unmarked {
            self.scrub_own(file.header.span());
        }
    }

    fn scrub_own(&mut self, mut rest: Span) {
        loop {
            let own = self.catalog.parts_from(rest.first).iter().find(|part| self.catalog.is_own(part));
            let Some(span) = own.map(|part| part.span.clip(rest)).filter(|span| !span.is_empty()) else {
                return;
            };
            match self.visit(span, |_| ()) {
                Ok(next) => rest.first = next,
                Err(ArchiveError::Damaged(what)) => self.unreported_damage = Some(what),
                Err(ArchiveError::Missing(_) | ArchiveError::Refused(_)) => return,
            }
        }
    }

    /// Counts the files that were copied in since the start. They are not read, but they can have erased events.
    pub fn look_for_added_files(&mut self, now_ns: u64) {
        let has_all_own_files = self.is_loaded && !self.work.has_unlisted_file();
        if !self.has_marks || !has_all_own_files || now_ns < self.work.next_listing_ns {
            return;
        }
        // After an error, the last count stays until the next call.
        let Ok(names) = list_if_present(&self.disk, &self.dir) else { return };
        let known = BTreeSet::from_iter(self.catalog.files.iter().map(|file| file.name().to_string()));
        let is_added = |name: &&String| !known.contains(*name) && FileName::parse(name).is_some();
        let added_files = names.iter().filter(is_added).count();
        if added_files > self.work.added_files {
            tracing::warn!(
                "somebody has copied files into {}. They can have erased events, even if `tercet topic erase` has just reported \
                 those as gone; delete the files, or restart this node",
                self.dir.display()
            );
        }
        self.work.added_files = added_files;
        self.work.next_listing_ns = now_ns + names.len() as u64 * PAUSE_PER_FILE_NS;
    }

    /// The number of files that somebody has copied in, or that have events of such a file.
    pub fn count_unknown_files(&self) -> u64 {
        let loaded = self.catalog.files.iter().filter(|file| file.has_unknown_origin).count();
        (loaded + self.work.added_files) as u64
    }
}
