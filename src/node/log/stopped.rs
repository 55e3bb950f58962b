//! Reads the log of a stopped node or of a backup from any index on. Changes nothing.
//!
//! `verify.rs` passes all entries to a visitor, so its caller can't skip entries, or read at two places. This file finds the end of the log
//! like the start of a node, and then uses a node's [`LogReader`]. No segment has the entries of the mapped tail yet, so they stay in memory.

use std::collections::BTreeMap;
use std::path::Path;

use tercet_core::base::ids::LogIndex;
use tercet_core::entry::{Entry, EntryView};

use super::disk::{Disk, Lock};
use super::error::{Corruption, LogError};
use super::hard_state::HardStateFile;
use super::identity::Identity;
use super::layout::{HARD_STATE_NAME, TAIL_NAME};
use super::reader::{LogReader, ReadError};
use super::recovery::{Depth, EntriesOnly, LogDirectory};
use super::segment::CatalogChange;
use super::verify::lock_for_reading;
use super::{LogOptions, mapped_tail};

const READ_BYTES: u64 = 1 << 20;

/// No node can start in the directory while this exists.
pub struct StoppedLog<D: Disk> {
    reader: LogReader<D::File>,
    mapped: BTreeMap<LogIndex, Entry>,
    /// In a node's directory, the last entries may be uncommitted.
    pub last: LogIndex,
    /// A backup gets its hard state at the end, so an interrupted one lacks it.
    pub is_interrupted_backup: bool,
    _lock: Option<Lock>,
}

impl<D: Disk> StoppedLog<D> {
    /// # Errors
    /// As for [`verify`](super::verify). Damage before the checkpoint is found only when it is read.
    pub fn open(disk: &D, data_dir: &Path, options: &LogOptions) -> Result<Self, LogError> {
        let identity = Identity::read(disk, data_dir)?;
        let lock = lock_for_reading(disk, data_dir)?;
        let (_, hard_state) = HardStateFile::open(disk, &data_dir.join(HARD_STATE_NAME), false)?;
        let directory = LogDirectory::new(disk, data_dir, options, identity.cluster_id);
        let tail_file = mapped_tail::read_file(disk, &directory.group_dir)?;
        let in_tail = mapped_tail::parse_entries(&tail_file);
        let first_in_tail = in_tail.first().map(|entry| entry.header().index);

        // The file can also have old entries, which recovery doesn't accept.
        let mut accepted = Vec::new();
        let survey = directory.survey(
            Depth::FromCheckpoint(0),
            &mut EntriesOnly(&mut |entry, _| {
                let index = entry.header().index;
                let is_same = |other: &EntryView<'_>| other.header() == entry.header();
                if first_in_tail.is_some_and(|first| first <= index) && in_tail.iter().any(is_same) {
                    accepted.push((index, Entry::decode(entry.bytes())));
                }
            }),
        )?;
        let mut mapped = BTreeMap::new();
        for (index, decoded) in accepted {
            let path = directory.group_dir.join(TAIL_NAME);
            mapped.insert(
                index,
                decoded.map_err(|error| Corruption::new(&path, 0, index, None, error.to_string()))?,
            );
        }
        let mut reader = LogReader::new();
        survey.live.into_iter().for_each(|live| reader.apply(CatalogChange::Opened(live.segment)));
        let is_interrupted_backup = identity.is_backup() && hard_state.term < survey.tail.id.term;
        Ok(Self { reader, mapped, last: survey.tail.id.index, is_interrupted_backup, _lock: lock })
    }

    /// Some entries from this index on, or from the start of the log if that is later. None after the end.
    ///
    /// # Errors
    /// An entry is damaged or unreadable.
    pub fn read(&mut self, first: LogIndex) -> Result<Vec<Entry>, ReadError> {
        let first = first.max(self.reader.first_index().unwrap_or_default());
        match self.mapped.range(first..).next() {
            Some((index, entry)) if *index == first => Ok(vec![entry.clone()]),
            Some((index, _)) => self.reader.read_from_index(first, index.prev(), READ_BYTES),
            None => self.reader.read_from_index(first, self.last, READ_BYTES),
        }
    }
}
