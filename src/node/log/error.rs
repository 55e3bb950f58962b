//! Errors of the log. Every error names the file, and the position where there is one.

use std::fmt;
use std::path::{Path, PathBuf};

use tercet_core::base::document::Document;
use tercet_core::base::ids::LogIndex;

use super::disk::{DiskError, DiskErrorKind};
use super::layout::{HARD_STATE_NAME, IDENTITY_NAME, IDENTITY_TEMPORARY};

/// What to do with a node whose own state is lost.
pub const REPLACE_NODE: ReplaceNode = ReplaceNode;

/// The type of [`REPLACE_NODE`].
#[derive(Clone, Copy, Debug)]
pub struct ReplaceNode;

impl fmt::Display for ReplaceNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let page = Document("playbooks/node-lost-its-disk.md");
        write!(f, "keep the data directory, and replace the node as in {page}")
    }
}

/// Damage that a torn write cannot explain. It is never cut off and never skipped (PITFALLS 61, 62).
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{} is damaged at byte {position} (entries from {first}{}): {what}", file.display(), show_last(*last))]
pub struct Corruption {
    pub file: PathBuf,
    pub position: u64,
    pub first: LogIndex,
    pub last: Option<LogIndex>,
    pub what: String,
}

impl Corruption {
    pub(super) fn new(
        file: &Path,
        position: u64,
        first: LogIndex,
        last: Option<LogIndex>,
        what: impl Into<String>,
    ) -> Self {
        Self { file: file.to_owned(), position, first, last, what: what.into() }
    }
}

fn show_last(last: Option<LogIndex>) -> String {
    last.map_or_else(|| " on".to_owned(), |last| format!(" to {last}"))
}

/// Why a directory has no usable identity.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error("{} {}", dir.display(), explain_unformatted(dir))]
    NotFormatted { dir: PathBuf },
    #[error("a newer build wrote {} (version {version}); use that build", file.display())]
    UnknownVersion { file: PathBuf, version: u32 },
    #[error("{} is damaged; {}", file.display(), REPLACE_NODE)]
    Corrupt { file: PathBuf },
    /// The file could not be read.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

fn explain_unformatted(dir: &Path) -> String {
    let has = |name| dir.join(name).exists();
    if !dir.exists() {
        return format!(
            "does not exist; check the path and whether its disk is mounted. A new cluster needs `tercet format` first. For a \
             node that has lost its disk, see {}",
            Document("playbooks/node-lost-its-disk.md")
        );
    }
    if has(HARD_STATE_NAME) && !has(IDENTITY_TEMPORARY) {
        return format!(
            "contains the log of a node, but its file `{IDENTITY_NAME}` is missing; {REPLACE_NODE}"
        );
    }
    "is not formatted; if the node has run before, check data_dir and whether its disk is mounted; otherwise run `tercet \
     format` for a new cluster, `tercet format --join` for a running one, or repeat an interrupted `tercet restore`"
        .to_owned()
}

/// Why the log could not be opened, written or checked.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// A disk operation failed. `Locked`: another process uses the directory. After a refusal
    /// (`DiskErrorKind::is_refusal`) nothing is lost and the call may be repeated. Any other failed write is final.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// A sync failed, or an operation that must be complete stopped halfway. Final: it is unknown which data reached
    /// the device (PITFALLS 55).
    #[error(transparent)]
    Final(DiskError),
    /// Damage below the durable watermark, or in a complete file.
    #[error(transparent)]
    Corrupt(#[from] Corruption),
    #[error("segment {} is missing: {reason}", file.display())]
    MissingSegment {
        file: PathBuf,
        /// Why it must exist.
        reason: String,
    },
    #[error("a newer build wrote {} ({what}); nothing was changed; use that build", file.display())]
    Unknown {
        file: PathBuf,
        /// The unknown version or content.
        what: String,
    },
    /// A file in the directory belongs to another cluster or group.
    #[error("{} belongs to another {what}; check data_dir, and never mix files of several nodes", file.display())]
    Foreign { file: PathBuf, what: &'static str },
    /// The hard state is unusable. The node could vote twice, so it does not start.
    #[error("{}: {what}", file.display())]
    HardState { file: PathBuf, what: String },
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// An earlier write or sync failed (PITFALLS 55), or the log was closed.
    #[error("the log accepts no more writes: {0}")]
    Poisoned(String),
}

impl LogError {
    /// Whether the same call may be repeated later: the disk is full, or the system refused a file.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Disk(error) if error.kind().is_refusal())
    }

    /// Whether the disk is full. The node can start again when there is space.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, Self::Disk(error) | Self::Final(error) if error.kind() == DiskErrorKind::Full)
    }
}
