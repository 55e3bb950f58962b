//! Rebuilds damaged headers and missing segment files from the neighbouring segments. This runs before any entry is
//! fetched from a peer.
//!
//! A peer can't supply a header, because each node ends its segments elsewhere. A *head* is the header and the watermark slots of a file.
//!
//! | damaged or missing | rebuilt from |
//! |---|---|
//! | header | the previous segment, which is sealed with this one's number: its last entry |
//! | header of the first segment | the fixed start of every log, or the copy in the checkpoint if the log was trimmed |
//! | both watermark slots | the next segment: everything before it was durable. In the last segment: an error |
//! | a file between two others | as its header; all its entries are lost |
//! | the first or the last file | nothing: an error |
//!
//! A wrong header cannot corrupt the log, because every entry is verified against it afterwards.
//!
//! A segment is *sealed* when its watermark slots contain the number of the next segment. This file overwrites damaged heads in place, and
//! creates missing segments without entries. `repair.rs` then writes the entries.

use std::io::IoSlice;
use std::path::{Path, PathBuf};

use tercet_core::base::ids::{ClusterId, LogIndex};

use super::LogOptions;
use super::checkpoint_files::CheckpointFiles;
use super::disk::{Disk, DiskFile};
use super::error::{Corruption, LogError};
use super::layout::{
    BLOCK_BYTES, ENTRIES_POSITION, REPAIR_NAME, SegmentHeader, Slot, encode_head, group_dir,
    parse_segment_name, segment_name,
};
use super::recovery_rules::{HeaderVerdict, decide_header, decide_slots};
use super::scanner::{Scanner, Tail};

struct Head {
    seq: u64,
    path: PathBuf,
    len_bytes: u64,
    /// `None` if the header is damaged.
    header: Option<SegmentHeader>,
    /// The newest intact watermark slot. `None` if both slots are damaged.
    slot: Option<Slot>,
}

pub(super) struct Heads<'a, D> {
    pub disk: &'a D,
    pub data_dir: &'a Path,
    pub options: &'a LogOptions,
    pub cluster_id: ClusterId,
}

impl<D: Disk> Heads<'_, D> {
    /// Rebuilds headers and files where possible, and returns the files written. The caller must hold the directory's
    /// lock.
    pub fn rebuild(&self) -> Result<Vec<PathBuf>, LogError> {
        let group_dir = group_dir(self.data_dir, self.options.group());
        let checkpoints =
            CheckpointFiles::read(self.disk, &group_dir, self.cluster_id, self.options.group())?;
        let mut heads = self.read_all(checkpoints.first_seq())?;
        let mut written = Vec::new();
        for at in 0..heads.len() {
            if heads[at].header.is_none() || heads[at].slot.is_none() {
                // The checkpoint has a copy of the log's first header.
                let copy = checkpoints.newest.as_ref().map(|stored| stored.first_segment);
                let copy = copy.filter(|copy| copy.seq == heads[at].seq && heads[at].header.is_none());
                if let Some(copy) = copy {
                    self.write_header(&heads[at].path, &copy)?;
                    heads[at].header = Some(copy);
                    written.push(heads[at].path.clone());
                    if heads[at].slot.is_some() {
                        continue;
                    }
                }
                written.push(self.rebuild_one(&mut heads, at)?);
            }
        }

        while let Some(MissingSegment { after: at, seq }) = find_missing(&heads) {
            let head = self.recreate(&heads, at, seq)?;
            written.push(head.path.clone());
            heads.insert(at + 1, head);
        }
        Ok(written)
    }

    fn read_all(&self, first_seq: u64) -> Result<Vec<Head>, LogError> {
        let group_dir = group_dir(self.data_dir, self.options.group());
        let names = self.disk.list(&group_dir)?;
        let mut seqs: Vec<u64> = names.iter().filter_map(|name| parse_segment_name(name)).collect();
        seqs.sort_unstable();
        seqs.retain(|seq| *seq >= first_seq);
        seqs.into_iter().map(|seq| self.read(seq, group_dir.join(segment_name(seq)))).collect()
    }

    fn read(&self, seq: u64, path: PathBuf) -> Result<Head, LogError> {
        let file = self.disk.open(&path, false)?;
        let len_bytes = file.len_bytes()?;
        // The first bytes of three blocks: the header and the two watermark slots.
        let mut blocks = [[0; 96]; 3];
        for (block, bytes) in blocks.iter_mut().enumerate() {
            // Unreadable blocks count as damaged. Zeros never decode as a header.
            if file.read_at(bytes, block as u64 * BLOCK_BYTES).is_err() {
                bytes.fill(0);
            }
        }
        let found = SegmentHeader::decode(&blocks[0]);
        let header = match decide_header(found, seq, len_bytes, self.cluster_id, self.options.group()) {
            HeaderVerdict::Use(header) => Some(header),
            HeaderVerdict::Corrupt(_) => None,
            // Not damage: opening the log reports the same error.
            HeaderVerdict::RefuseVersion(version) => {
                let what = format!("segment format version {version}");
                return Err(LogError::Unknown { file: path, what });
            }
            HeaderVerdict::OtherCluster => return Err(LogError::Foreign { file: path, what: "cluster" }),
            HeaderVerdict::OtherGroup => return Err(LogError::Foreign { file: path, what: "group" }),
        };
        let slot = decide_slots(Slot::decode(&blocks[1]), Slot::decode(&blocks[2]));
        Ok(Head { seq, path, len_bytes, header, slot })
    }

    fn write_header(&self, path: &Path, header: &SegmentHeader) -> Result<(), LogError> {
        let file = self.disk.open(path, true)?;
        let bytes = encode_head(header, &Slot::fresh(header, LogIndex::ZERO));
        file.write_at(&[IoSlice::new(&bytes[..BLOCK_BYTES as usize])], 0)?;
        file.sync_data().map_err(LogError::from)
    }

    /// Rewrites and syncs the damaged header or slots of `heads[at]`, and updates that element. Returns the file's path.
    fn rebuild_one(&self, heads: &mut [Head], at: usize) -> Result<PathBuf, LogError> {
        let seq = heads[at].seq;
        let path = heads[at].path.clone();
        let corrupt =
            |position, what| LogError::from(Corruption::new(&path, position, LogIndex::ZERO, None, what));
        let was_lost = heads[at].header.is_none();
        let header = match heads[at].header {
            Some(header) => header,
            None => {
                let before = self.end_before(heads, at, seq)?;
                let before = before.ok_or_else(|| corrupt(0, "the header is damaged"))?;
                SegmentHeader {
                    segment_bytes: heads[at].len_bytes,
                    // The original flag is lost, but only a trimmed log can have recycled files. With `true`, old entries in such a file
                    // are not mistaken for a torn write.
                    recycled: heads[0].seq > 1,
                    ..before.next_segment(seq, self.cluster_id, self.options)
                }
            }
        };

        let has_successor = heads[at + 1..].iter().any(|next| next.header.is_some());
        if heads[at].slot.is_none() && !has_successor {
            return Err(corrupt(
                BLOCK_BYTES,
                "both watermark slots are damaged, and no later segment shows where the log ends",
            ));
        }

        // Intact slots are not overwritten.
        // New slots get zero as their lower bound of the commit index, which is always safe.
        let fresh = Slot::fresh(&header, LogIndex::ZERO);
        let slot = heads[at].slot.unwrap_or(fresh);
        let bytes = encode_head(&header, &fresh);
        let (block, slots) = bytes.split_at(BLOCK_BYTES as usize);
        let file = self.disk.open(&path, true)?;
        if was_lost {
            file.write_at(&[IoSlice::new(block)], 0)?;
        }
        if heads[at].slot.is_none() {
            file.write_at(&[IoSlice::new(slots)], BLOCK_BYTES)?;
        }
        file.sync_data()?;
        heads[at].header = Some(header);
        heads[at].slot = Some(slot);
        Ok(path)
    }

    /// The end of the log before segment `seq`, which follows `heads[..at]`.
    fn end_before(&self, heads: &[Head], at: usize, seq: u64) -> Result<Option<Tail>, LogError> {
        if at == 0 {
            return Ok((seq == 1).then_some(Tail { end_position: ENTRIES_POSITION, ..Tail::START }));
        }
        let sealed =
            heads[..at].iter().rev().find(|head| head.slot.is_some_and(|slot| slot.next_seq == Some(seq)));
        match sealed {
            Some(Head { header: Some(header), slot: Some(slot), path, .. }) => {
                self.last_of(path, header, slot)
            }
            _ => Ok(None),
        }
    }

    /// The last entry of a sealed segment; `None` if an entry before it is damaged.
    fn last_of(&self, path: &Path, header: &SegmentHeader, slot: &Slot) -> Result<Option<Tail>, LogError> {
        let file = self.disk.open(path, false)?;
        let mut scanner = Scanner::new(&file, header.segment_bytes);
        let mut tail = Tail::before(header);
        while tail.id.index < slot.flushed_index {
            match scanner.header(tail.end_position) {
                Ok(Ok(entry)) if tail.is_continued_by(&entry) => tail = tail.after(&entry),
                _ => return Ok(None),
            }
        }
        Ok((tail.chain == slot.chain).then_some(tail))
    }

    /// Creates an empty segment in place of a missing one.
    fn recreate(&self, heads: &[Head], at: usize, seq: u64) -> Result<Head, LogError> {
        let group_dir = group_dir(self.data_dir, self.options.group());
        let path = group_dir.join(segment_name(seq));
        let lost = |reason: &str| LogError::MissingSegment { file: path.clone(), reason: reason.to_owned() };
        let before = self
            .end_before(heads, at + 1, seq)?
            .ok_or_else(|| lost("its start is unknown, because the segment before it is damaged too"))?;
        let header = before.next_segment(seq, self.cluster_id, self.options);
        let next = heads[at + 1..].iter().filter_map(|next| next.header);
        if !next.into_iter().any(|next| next.base_index > header.base_index) {
            return Err(lost("its end is unknown, because no later segment is readable"));
        }

        let slot = Slot::fresh(&header, LogIndex::ZERO);
        let temporary = group_dir.join(REPAIR_NAME);
        let file = self.disk.recreate(&temporary, header.segment_bytes)?;
        file.write_at(&[IoSlice::new(&encode_head(&header, &slot))], 0)?;
        file.sync_data()?;
        self.disk.rename(&temporary, &path)?;
        self.disk.sync_dir(&group_dir)?;
        Ok(Head { seq, path, len_bytes: header.segment_bytes, header: Some(header), slot: Some(slot) })
    }
}

struct MissingSegment {
    /// The place in `heads` of the segment whose seal names the missing one.
    after: usize,
    seq: u64,
}

/// Finds the first sealed segment whose successor is missing.
fn find_missing(heads: &[Head]) -> Option<MissingSegment> {
    heads.iter().enumerate().find_map(|(at, head)| {
        let next = head.slot.and_then(|slot| slot.next_seq)?;
        heads.iter().all(|other| other.seq != next).then_some(MissingSegment { after: at, seq: next })
    })
}
