//! Copies the lists of deleted events between nodes.
//!
//! A new node can't make these lists, because it never had the events. Without them, it can't prove that a reader of a quiet topic has
//! missed nothing. So it asks for the list that ends where its oldest list or its log begins, and repeats that. The files can't simply be
//! copied: each node ends its segments elsewhere, so the first requested place can be inside a list. That part is counted from
//! the log. As for all lists, the chain value at its end proves that both nodes mean the same entries.
//!
//! A *place* is the boundary between two entries: index, offset and chain value. [`TopicLists::add_copy`] writes a list file.
//! [`TopicLists::make_copy`] writes no file, but remembers its progress, and schedules a damaged list for deletion.

use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::base::limits::NODES_MAX;
use tercet_core::entry::{CopiedList, Place, TopicCounts};

use super::{
    BLOCK_BYTES, CountedPart, Disk, DiskError, ListHeader, LogReader, ReadError, RequestedPart, TopicLists,
};

impl<D: Disk> TopicLists<D> {
    /// The end of the newest list of deleted events that this node lacks, and has space for.
    pub const fn wanted(&self) -> Option<Place> {
        self.wanted
    }

    pub(super) fn choose_wanted(&self) -> Option<Place> {
        let log_start = *self.starts.first().filter(|_| self.is_loaded)?;
        let deleted = &self.valid[..self.valid.partition_point(|list| list.first_index < log_start.index)];
        let used_bytes: u64 =
            deleted.iter().map(|list| list.file_bytes().next_multiple_of(BLOCK_BYTES)).sum();
        // The last entry of a list can exceed its limit.
        let largest_bytes = (2 * self.limits.list_bytes as u64).next_multiple_of(BLOCK_BYTES);
        let has_space = used_bytes + largest_bytes <= self.limits.deleted_bytes;
        let oldest = deleted.first().map_or(log_start, ListHeader::start);
        (has_space && oldest.offset > Offset(1)).then_some(oldest)
    }

    /// Stores the list if it is the wanted one, and returns whether it was.
    pub fn add_copy(&mut self, copy: &CopiedList) -> Result<bool, DiskError> {
        let CopiedList { start, end, ref rows } = *copy;
        let is_possible = start.index < end.index && start.offset <= end.offset;
        if self.wanted != Some(end) || !is_possible {
            return Ok(false);
        }
        // A damaged list has the same name as its copy.
        let header = ListHeader::new(start, end, rows);
        self.obsolete.retain(|list| *list != header);
        self.write(start, end, rows)?;
        assert_eq!(self.valid.first(), Some(&header), "a copy is older than all other lists");
        self.wanted = self.choose_wanted();
        Ok(true)
    }

    /// Answers another node, and reads at most one step of the log. `None`: this node doesn't know the topics before `end`.
    ///
    /// # Errors
    /// The log is damaged.
    pub fn make_copy(
        &mut self,
        end: Place,
        log: &mut LogReader<D::File>,
        committed: LogIndex,
    ) -> Result<Option<CopiedList>, ReadError> {
        let reaching = self.valid.get(self.valid.partition_point(|list| list.next_index < end.index));
        let list = reaching.copied().filter(|list| list.first_index < end.index);
        let segment = self.starts.iter().copied().rfind(|start| start.index < end.index);
        let copy = match (list, segment) {
            (Some(list), _) if list.end() == end => self.read_copy(&list),
            (_, Some(segment)) if end.index.prev() <= committed => {
                let start = list.map(|list| list.start()).filter(|start| start.index > segment.index);
                self.count_until(start.unwrap_or(segment), end, log)?
            }
            _ => None,
        };
        Ok(copy.filter(|copy| copy.rows.len() <= CopiedList::ROWS_BYTES_MAX))
    }

    fn read_copy(&mut self, list: &ListHeader) -> Option<CopiedList> {
        let mut counts = TopicCounts::default();
        // Damage is logged, and the other node asks again.
        self.read(list, |topic, row| counts.add_row(topic, row)).ok()?;
        Some(CopiedList { start: list.start(), end: list.end(), rows: counts.encode() })
    }

    /// A finished count stays in memory, because the other node repeats its request if it can't use the answer.
    fn count_until(
        &mut self,
        start: Place,
        end: Place,
        log: &mut LogReader<D::File>,
    ) -> Result<Option<CopiedList>, ReadError> {
        let begun = self.requested.extract_if(.., |requested| requested.end == end).last();
        let begun = begun.map(|requested| requested.part).filter(|part| part.start == start);
        let mut part = begun.unwrap_or_else(|| CountedPart::new(start));
        let counted_before = part.end;
        let fits = |part: &CountedPart| part.counts.encoded_bytes() <= CopiedList::ROWS_BYTES_MAX;
        if part.end.index < end.index && fits(&part) {
            log.visit(part.end.index, end.index.prev(), self.limits.step_bytes, |entry| {
                part.add_entry(entry);
                true
            })?;
        }
        let copy = if part.end == end {
            Some(CopiedList { start, end, rows: part.counts.clone().encode() })
        } else {
            // The answer says that the count is unfinished. Without progress it would never finish, so there is no list.
            (part.end != counted_before).then(|| CopiedList::unfinished(end))
        };
        // One count for each node is enough. The oldest request is dropped.
        self.requested.truncate(NODES_MAX - 1);
        self.requested.insert(0, RequestedPart { end, part });
        Ok(copy)
    }
}
