//! Reads the log and the state of a running cluster, for `tercet backup`.
//!
//! These calls change nothing that the cluster stores, and write no file. They need `&mut` for the connections.

use crate::base::ids::{ClusterId, LogIndex};
use crate::client::admin::{Admin, Verdict};
use crate::client::cluster::Cluster;
use crate::client::error::Error;
use crate::entry::{ArchiveRules, Entry};
use crate::protocol::archive::{ArchiveAnswer, ArchiveQuestion, Piece, PieceRequest};
use crate::protocol::client::{ClientMessage, CopyKind, ServerMessage};

/// The first attempt to copy a large checkpoint may only make the follower encode it.
const FOLLOWER_ATTEMPTS: usize = 2;
const CHECKPOINT_ATTEMPTS_MAX: usize = 32;

/// A connection that reads a cluster's log. It prefers a follower, to leave the leader alone.
pub struct LogSource {
    admin: Admin,
}

impl Cluster {
    /// Connects when it is first used.
    pub(crate) fn log_source(&self) -> Result<LogSource, Error> {
        Ok(LogSource { admin: Admin::new(self)? })
    }
}

impl LogSource {
    /// The cluster's id. `None` until a node has answered.
    pub const fn cluster_id(&self) -> Option<ClusterId> {
        self.admin.cluster_id()
    }

    /// The last committed index. The leader confirms with a majority that it still leads.
    pub fn commit_index(&mut self) -> Result<LogIndex, Error> {
        self.admin.committed().map(|committed| committed.index)
    }

    /// Committed entries from this index on, or from the start of the log if that is later. At least one.
    pub fn read_log(&mut self, first: LogIndex) -> Result<Vec<Entry>, Error> {
        self.admin.ask(
            |request_id, _| ClientMessage::Copy { request_id, what: CopyKind::Log, from: first.0 },
            |answer| match answer {
                // This node has sent no entry, for example because it is behind. The retry goes to the leader.
                ServerMessage::Copied { bytes: [], .. } => Some(Verdict::Retry(None)),
                ServerMessage::Copied { bytes, .. } => Some(match Entry::decode_all(bytes) {
                    Ok(entries) => Verdict::Done(entries),
                    Err(error) => Verdict::Failed(Error::BadCopy { text: error.to_string() }),
                }),
                _ => None,
            },
        )
    }

    /// The committed rules of the archive.
    pub fn read_rules(&mut self) -> Result<ArchiveRules, Error> {
        self.admin.archive_state().map(|state| state.rules)
    }

    /// Events of the archive, from a node that has them. `None`: the rules have changed.
    pub fn read_archive(&mut self, request: PieceRequest) -> Result<Option<Piece>, Error> {
        self.admin.ask_archive(ArchiveQuestion::Events { request }, |answer| {
            let ArchiveAnswer::Events { piece } = answer else { return None };
            let text = format!(
                "no node has sent the archived events from offset {} on; see `tercet topic keep`",
                request.span.first
            );
            Some(match () {
                () if piece.rules_index > request.rules_index => Verdict::Done(None),
                () if piece.span.is_empty() => Verdict::Retry(Some(Error::NotReady { text })),
                () => Verdict::Done(Some(piece.clone())),
            })
        })
    }

    /// An encoded checkpoint of the whole state.
    pub fn read_checkpoint(&mut self) -> Result<Vec<u8>, Error> {
        for attempt in 0..CHECKPOINT_ATTEMPTS_MAX {
            // If the follower has no checkpoint, the leader sends the first part. Only the leader has the other parts then.
            self.admin.starts_as_retry = attempt >= FOLLOWER_ATTEMPTS;
            let copied = self.copy_checkpoint();
            self.admin.starts_as_retry = false;
            if let Some(image) = copied? {
                return Ok(image);
            }
        }
        let text = "no node has sent its whole state; try again when no other backup runs".to_owned();
        Err(Error::NotReady { text })
    }

    /// `None`: a node can't continue this checkpoint, so the copy must restart from its first byte.
    fn copy_checkpoint(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let mut image: Vec<u8> = Vec::new();
        loop {
            let from = image.len() as u64;
            let (end, part) = self.admin.ask(
                |request_id, _| ClientMessage::Copy { request_id, what: CopyKind::Checkpoint, from },
                |answer| match answer {
                    // The state is not available now, or another backup has begun.
                    ServerMessage::Copied { bytes: [], .. } if from == 0 => Some(Verdict::Retry(None)),
                    ServerMessage::Copied { end, bytes, .. } => Some(Verdict::Done((*end, bytes.to_vec()))),
                    _ => None,
                },
            )?;
            if part.is_empty() {
                return Ok(None);
            }
            image.extend(part);
            if image.len() as u64 >= end {
                return Ok(Some(image));
            }
        }
    }
}
