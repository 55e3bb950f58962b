//! The ends of the log, and the entries that are not written yet.
//!
//! ```text
//! appended >= written >= flushed        (last index of each)
//! ```
//!
//! A system call for each entry would be slow. So an append only *stages* the entry, and one vectored write passes many entries to the
//! active segment. Only then can readers see them. [`Ends`] also knows when that segment is full or too old. It never syncs.

use std::io::IoSlice;

use tercet_core::base::ids::LogIndex;
use tercet_core::entry::{Entry, LogStart};

use super::disk::{DiskError, DiskFile};
use super::layout::{BLOCK_BYTES, ENTRIES_POSITION, SegmentHeader};
use super::published::Published;
use super::scanner::Tail;
use super::segment::{Segment, SegmentStart};
use super::zeros::ZEROS;

/// Number of written bytes after which their writeback starts.
const WRITEBACK_BYTES: u64 = 1 << 20;
/// Maximum number of entries in one vectored write.
const PARTS_MAX: usize = 256;

/// The first entry with events in a segment. The segment's age counts from this entry.
#[derive(Clone, Copy)]
pub(super) struct FirstEvent {
    pub index: LogIndex,
    pub log_time_ns: u64,
}

/// Written bytes of the active segment that the system should pass to the device.
pub(super) struct Writeback {
    pub position: u64,
    pub len: u64,
}

pub(super) struct Ends {
    staged: Vec<Entry>,
    appended: Tail,
    written: Tail,
    flushed: Tail,
    /// Grows when the log is truncated or replaced. Reports carry it, so that the batcher can ignore those about the old log.
    generation: u64,
    /// Log time of the last event, or slightly later.
    last_event_ns: u64,
    /// `None` while the active segment has no events.
    first_event: Option<FirstEvent>,
    /// A segment ends when its first event is older than this, in log time. `None`: there is no limit.
    segment_age_ns: Option<u64>,
    /// The active segment is to end before the next entry, whatever its age.
    is_ending: bool,
    /// Writeback of the active segment was started up to this position.
    writeback_begun: u64,
}

impl Ends {
    /// The ends of a log that is durable up to its `end`.
    pub const fn new(end: Tail, last_event_ns: u64, first_event: Option<FirstEvent>) -> Self {
        Self {
            staged: Vec::new(),
            appended: end,
            written: end,
            flushed: end,
            generation: 0,
            last_event_ns,
            first_event,
            segment_age_ns: None,
            is_ending: false,
            writeback_begun: 0,
        }
    }

    /// End of the log, including staged entries.
    pub const fn appended(&self) -> Tail {
        self.appended
    }

    /// End of the written and published entries.
    pub const fn written(&self) -> Tail {
        self.written
    }

    /// End of the durable entries.
    pub const fn flushed(&self) -> Tail {
        self.flushed
    }

    pub const fn is_flushed(&self, index: LogIndex) -> bool {
        index.0 <= self.flushed.id.index.0
    }

    pub const fn note_flushed(&mut self, end: Tail) {
        self.flushed = end;
    }

    pub const fn generation(&self) -> u64 {
        self.generation
    }

    pub const fn set_generation(&mut self, generation: u64) {
        self.generation = generation;
    }

    pub const fn has_staged(&self) -> bool {
        !self.staged.is_empty()
    }

    pub fn staged(&self) -> &[Entry] {
        &self.staged
    }

    pub fn stage(&mut self, entry: Entry) {
        let header = entry.header();
        self.appended = self.appended.after(header);
        if header.event_count > 0 {
            self.last_event_ns = header.log_time_ns;
            self.first_event
                .get_or_insert(FirstEvent { index: header.index, log_time_ns: header.log_time_ns });
        }
        self.staged.push(entry);
    }

    pub const fn limit_segment_age(&mut self, limit_ns: Option<u64>) {
        self.segment_age_ns = limit_ns;
    }

    /// Asks for a new segment before the next entry, unless the active segment is empty.
    pub const fn end_segment(&mut self) {
        self.is_ending = self.appended.end_position > ENTRIES_POSITION;
    }

    pub fn has_space_for(&self, next: &Entry, segment_bytes: u64) -> bool {
        self.appended.end_position + next.len_bytes() as u64 <= segment_bytes
    }

    /// Whether the active segment should end before this entry, even if it has space.
    pub fn is_too_old_for(&self, next: &Entry) -> bool {
        let age_ns =
            self.first_event.map(|first| next.header().log_time_ns.saturating_sub(first.log_time_ns));
        self.is_ending || self.segment_age_ns.zip(age_ns).is_some_and(|(limit_ns, age_ns)| age_ns > limit_ns)
    }

    /// Writes the staged entries and publishes them to readers. After an error, they stay staged.
    ///
    /// In a recycled file, zeros follow them up to the end of a block that they have begun. The file may have left the cache.
    /// Then the kernel reads a block before it changes a part of it, and this read waits for all writes of the device.
    pub fn write_staged<F: DiskFile>(&mut self, active: &Segment<F>) -> Result<(), DiskError> {
        if self.staged.is_empty() {
            return Ok(());
        }
        let mut position = self.written.end_position;
        for chunk in self.staged.chunks(PARTS_MAX) {
            // Filling the long array would take a noticeable part of a small write.
            let parts: &mut [IoSlice<'_>] = if chunk.len() == 1 {
                &mut [IoSlice::new(&[]); 2]
            } else {
                &mut [IoSlice::new(&[]); PARTS_MAX + 1]
            };
            parts.iter_mut().zip(chunk).for_each(|(part, entry)| *part = IoSlice::new(entry.bytes()));
            let end = position + chunk.iter().map(|entry| entry.len_bytes() as u64).sum::<u64>();
            let block_end = end.next_multiple_of(BLOCK_BYTES).min(active.header().segment_bytes);
            // The last condition holds if this write begins the block. Otherwise an earlier write has already put that block into the
            // cache.
            let has_zeros =
                active.header().recycled && end < block_end && position + BLOCK_BYTES <= block_end;
            parts[chunk.len()] = IoSlice::new(&ZEROS[..block_end.saturating_sub(end) as usize]);
            active.file().write_at(&parts[..chunk.len() + usize::from(has_zeros)], position)?;
            position = end;
        }

        for entry in self.staged.drain(..) {
            // Updates the segment's sparse index, with which readers find an entry's position.
            active.note(&entry.view(), self.written.end_position);
            self.written = self.written.after(entry.header());
        }
        assert!(self.written == self.appended, "the staged entries must end at the end of the log");
        let Tail { id, next_offset, end_position, .. } = self.written;
        active.publish(Published { last_index: id.index, next_offset, end_position });
        Ok(())
    }

    /// Position and length of the written bytes whose writeback should start now. In a `memory` cluster, the next sync would otherwise have
    /// to write a whole segment at once.
    pub fn take_writeback(&mut self) -> Option<Writeback> {
        let end = self.written.end_position;
        if end < self.writeback_begun {
            // The log has continued in a new file.
            self.writeback_begun = ENTRIES_POSITION;
        }
        let len = end.saturating_sub(self.writeback_begun);
        if len < WRITEBACK_BYTES {
            return None;
        }
        let position = self.writeback_begun;
        self.writeback_begun = end;
        Some(Writeback { position, len })
    }

    /// Removes the staged entries from this index on.
    pub fn truncate_staged(&mut self, first_removed: LogIndex) {
        let kept = first_removed.since(self.written.id.index.next());
        self.staged.truncate(usize::try_from(kept).unwrap_or(usize::MAX));
        self.appended = self.staged.iter().fold(self.written, |tail, entry| tail.after(entry.header()));
        self.first_event.take_if(|first| first.index >= first_removed);
    }

    pub fn drop_staged(&mut self) {
        self.staged.clear();
        self.appended = self.written;
    }

    /// A leader's checkpoint has replaced all events. `log_time_ns` is the time at the start of the new log.
    pub const fn forget_events(&mut self, log_time_ns: u64) {
        self.last_event_ns = log_time_ns;
    }

    /// Continues in a new segment, which follows `at`. Returns its start, for retention.
    pub fn continue_in(&mut self, at: Tail, header: &SegmentHeader) -> SegmentStart {
        let start = SegmentStart {
            log_start: LogStart { index: header.base_index, offset: header.base_offset },
            bytes_before: at.end_position.saturating_sub(ENTRIES_POSITION),
            log_time_ns: self.last_event_ns,
        };
        self.first_event = None;
        self.written = Tail::before(header);
        self.appended = self.written;
        self.is_ending = false;
        start
    }
}
