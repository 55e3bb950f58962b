//! The log on disk, and its newest entries in memory.
//!
//! ```text
//! batcher ── HotTail (memory)
//!    │ ring
//! log writer ── LogStore: append, flush, truncate, roll ── segment files, hard_state
//!    │ CatalogChange                                            │ published tails
//! reader ── LogReader: mmap for new segments, else pread ◀──────┘
//! ```
//!
//! A data directory (`docs/internals/PROTOCOL.md` has every byte):
//!
//! ```text
//! identity     cluster, node and incarnation; `format` writes it last
//! lock         locked by the process that uses the directory
//! hard_state   term, vote, unconfirmed tail, pinned incarnations of the peers
//! addresses    last known IP addresses of the peers' host names
//! group-0/     segments, checkpoints, the mapped tail, and files in preparation
//!   topics/    which topics each part of the log contains
//! ```
//!
//! [`LogStore`] belongs to the log writer's thread, and only it writes the log. Each [`LogReader`] belongs to its own thread
//! and learns about segments from [`CatalogChange`]s. [`HotTail`] belongs to the batcher. They share only [`Segment`]s.
//! Bytes at or below a segment's published tail never change (rule 9).
//!
//! [`layout`] describes the format, [`recovery_rules`] the decisions of recovery, `docs/decisions/0002-log-files.md` the
//! reasons.

mod addresses;
pub mod checkpoint;
mod checkpoint_files;
mod checkpoint_writer;
mod damage;
pub mod disk;
mod disk_progress;
mod end_record;
mod ends;
mod error;
mod files;
mod growth;
pub mod hard_state;
mod heads;
mod hold;
mod hot_tail;
mod identity;
mod key_hasher;
mod keys;
pub mod layout;
mod mapped_tail;
mod page_cache;
mod published;
mod purge;
mod reader;
mod real_disk;
mod recovery;
pub mod recovery_rules;
mod repair;
mod replaced;
mod reserve;
mod scanner;
mod segment;
mod segments;
mod spares;
mod stopped;
mod store;
mod syncs;
mod topic_counter;
mod topics;
mod verify;
mod watermark;
mod zeros;

pub use addresses::{Hosts, KnownAddresses};
pub use checkpoint::{Checkpoint, CheckpointError, CheckpointRequest, StoredCheckpoint};
pub use checkpoint_files::checkpoint_name;
pub use damage::{LostRun, lost_runs};
pub use disk::{Directory, Disk, DiskError, DiskErrorKind, DiskFile, Lock, Mapping};
pub use disk_progress::DiskProgress;
pub use error::{Corruption, IdentityError, LogError, REPLACE_NODE};
pub use hard_state::{Pin, StoredHardState};
pub use hot_tail::HotTail;
pub use identity::{FORMAT_VERSION, FormatError, Identity, LOST_AND_FOUND, create_durably, format};
pub use key_hasher::HashedPart;
pub use keys::{FilterDraft, FilterName, KEYS_NAME, KeyFilters, KeyHash, KeyPart, Verdict};
pub use memmap2::MmapRaw;
pub use published::{Point, Published};
pub use purge::{PurgeRequest, Purged};
pub use reader::{LogReader, ReadError, SegmentSpan};
pub use real_disk::{RealDisk, RealFile, give_to_owner};
pub use recovery::{CutReport, RecoveryReport, RecoveryVisitor};
pub use repair::{Held, LogRepair, Mismatch, check_copy};
pub use replaced::ReplacedLog;
pub use reserve::{Borrower, ReservePlan};
pub use segment::{CatalogChange, Segment, SegmentStart};
pub use spares::FREE_FILES_MAX;
pub use stopped::StoppedLog;
pub use store::{Flushed, IdleWork, LogStore, Recovered, Written};
pub use syncs::{SyncOutcome, SyncTask};
pub use topics::{
    ListError, ListHeader, ListLimits, ListStep, TOPICS_NAME, TopicLists, copy_deleted_lists,
    write_deleted_lists,
};
pub use verify::{
    ChainedId, SegmentReport, VerifyReport, find_last_row, read_checkpoints, read_configuration,
    read_entries, read_entries_from, read_first_offset, read_last_entry, verify,
};
pub use watermark::IDLE_WATERMARK_NS;
pub use zeros::PREPARE_SLICE_BYTES;

/// For the tables of `docs/internals/PROTOCOL.md`.
pub const LAYOUTS: &[tercet_core::base::layout::Layout] = &[
    Identity::LAYOUT,
    hard_state::HardStateSlot::LAYOUT,
    hard_state::StoredStart::LAYOUT,
    layout::SegmentHeader::LAYOUT,
    layout::WatermarkSlot::LAYOUT,
    checkpoint::ImageHeader::LAYOUT,
    checkpoint::CheckpointFileHeader::LAYOUT,
    checkpoint::TermRun::LAYOUT,
    ListHeader::LAYOUT,
    keys::KeyRow::LAYOUT,
    KeyPart::LAYOUT,
];

use tercet_core::base::ids::GroupId;
use tercet_core::base::limits::{SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN};

/// How much of the end of a log is read at the start. That takes a fraction of a second on a slow disk.
const START_READ_BYTES: u64 = 128 << 20;
/// Above this rate, zeros for the next segment cost the entries on a slow disk more time than they save (decision 0002).
const SLOW_BYTES_PER_S: u64 = 8_000_000;

/// Group and segment size of a log, and how it is read and recycled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogOptions {
    group: GroupId,
    segment_bytes: u64,
    /// Whether files of trimmed segments are recycled.
    recycle: bool,
    /// How much of the end of a log is read and verified at the start, even if the checkpoint needs less. The reader
    /// verifies the rest in the background.
    start_read_bytes: u64,
    /// The next segment is filled with zeros only while the log grows at most at this rate.
    slow_bytes_per_s: u64,
}

/// The segment size is outside 8 MiB to 2 GiB, or not a multiple of 4 KiB.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("segment_bytes is {0}; it must be a multiple of 4096 from 8 MiB to 2 GiB")]
pub struct SegmentBytesError(pub u64);

impl LogOptions {
    /// Checks the size of a segment file.
    pub fn new(group: GroupId, segment_bytes: u64) -> Result<Self, SegmentBytesError> {
        let fits = (SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&segment_bytes);
        if fits && segment_bytes.is_multiple_of(layout::BLOCK_BYTES) {
            Ok(Self {
                group,
                segment_bytes,
                recycle: true,
                start_read_bytes: START_READ_BYTES,
                slow_bytes_per_s: SLOW_BYTES_PER_S,
            })
        } else {
            Err(SegmentBytesError(segment_bytes))
        }
    }

    /// Accepts any size, so that tests can roll often. An entry must still fit into a segment. A small log grows fast
    /// with few bytes.
    #[doc(hidden)]
    pub const fn for_tests(group: GroupId, segment_bytes: u64) -> Self {
        Self {
            group,
            segment_bytes,
            recycle: true,
            start_read_bytes: 0,
            slow_bytes_per_s: segment_bytes / 8 + 1,
        }
    }

    /// Sets whether files of trimmed segments are recycled (the default) or deleted.
    pub const fn with_recycling(self, recycle: bool) -> Self {
        Self { recycle, ..self }
    }

    /// Makes the start read and verify the whole log. Needed after damage was found whose extent is unknown.
    pub const fn with_full_read(self) -> Self {
        Self { start_read_bytes: u64::MAX, ..self }
    }

    pub const fn group(&self) -> GroupId {
        self.group
    }

    pub const fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }
}
