//! What the reader needs for the key filters of the archive's files. A new file gets its filter while it is written. For any other file, the
//! keys are read again. Nothing here changes a file.

use tercet_core::base::checksum::hash64;
use tercet_core::entry::{KEY_ATTRIBUTE, Span};

use super::file::FileHeader;
use super::{Archive, ArchiveError};
use crate::log::{Disk, FilterDraft, FilterName};

impl FileHeader {
    /// The header has the checksum of the directory, which has those of the blocks.
    pub fn to_filter_name(self) -> FilterName {
        FilterName {
            is_of_archive: true,
            first_offset: self.first_offset,
            source_id: hash64(0, &self.encode()),
        }
    }
}

impl<D: Disk> Archive<D> {
    /// The files that can have a filter.
    pub fn list_intact_files(&self) -> impl Iterator<Item = FileHeader> {
        let intact =
            self.catalog.files.iter().filter(|file| file.header.has_events() && file.holes.is_empty());
        intact.map(|file| file.header)
    }

    /// The file that has the first event of `span`, and the part of the span that is read from this file.
    pub fn find_file(&self, span: Span) -> Option<(FileHeader, Span)> {
        self.find_part(span).ok().map(|part| (self.catalog.files[part.file].header, part.span))
    }

    /// The filter of the last new file, once that file is stored.
    pub fn take_filter(&mut self) -> Option<(FileHeader, FilterDraft)> {
        let files = &self.catalog.files;
        self.work.filter.take_if(|(header, _)| files.iter().any(|file| file.header == *header))
    }

    /// Adds the keys of a file's next block to its filter, also those that the rules hide. Returns false after the last block.
    ///
    /// # Errors
    /// The file is gone or damaged, or it can't be opened.
    pub fn read_keys(&mut self, header: FileHeader, filter: &mut FilterDraft) -> Result<bool, ArchiveError> {
        let at = self.catalog.files.iter().position(|file| file.header == header && file.holes.is_empty());
        let at = at.ok_or(ArchiveError::Missing(header.first_offset))?;
        let directory = self.open(at)?;
        let place = directory.find_block(filter.end().next_offset);
        let Some(block) = directory.blocks.get(place) else { return Ok(false) };
        self.filter_block(at, &directory, place, |archived, _| {
            archived.event.attributes.get(KEY_ATTRIBUTE).into_iter().for_each(|key| filter.add_key(key));
        })?;
        block.advance_filter(filter);
        Ok(true)
    }
}
