//! Reads the log and the state of a running cluster, for `tercet backup`.
//!
//! These calls change nothing that the cluster stores, and write no file. They need `&mut` for the connections.

use std::time::Duration;

use tercet_core::base::ids::{ClusterId, LogIndex, NodeId, Offset};
use tercet_core::entry::{ArchiveRules, Entry};
use tercet_core::protocol::archive::{ArchiveAnswer, ArchiveQuestion, Piece, PieceRequest};
use tercet_core::protocol::client::{ClientMessage, CopyKind, ServerMessage, StatusReply};

use crate::cluster::Cluster;
use crate::error::Error;
use crate::requests::single::{Requester, Verdict};

/// The first attempt to copy a large checkpoint may only make the follower encode it.
const FOLLOWER_ATTEMPTS: usize = 2;
const CHECKPOINT_ATTEMPTS_MAX: usize = 32;
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The committed log of a node.
struct Extent {
    node: NodeId,
    first_offset: Offset,
    commit_index: LogIndex,
    /// The peers that the node is connected to, if it leads.
    connected: Vec<NodeId>,
}

fn find_longest(followers: &[Extent], leader: &Extent, end: LogIndex) -> NodeId {
    // A node that is behind may not have applied the last trim.
    let current = followers.iter().filter(|extent| extent.commit_index >= end);
    current.chain([leader]).min_by_key(|extent| extent.first_offset).unwrap_or(leader).node
}

/// A connection that reads a cluster's log. It prefers a follower, to leave the leader alone.
pub struct LogSource {
    requester: Requester,
}

impl Cluster {
    /// Connects when it is first used.
    #[doc(hidden)]
    pub fn log_source(&self) -> Result<LogSource, Error> {
        Ok(LogSource { requester: Requester::new(self)? })
    }
}

impl LogSource {
    /// The cluster's id. `None` until a node has answered.
    pub const fn cluster_id(&self) -> Option<ClusterId> {
        self.requester.cluster_id()
    }

    /// The last committed index. The leader confirms with a majority that it still leads.
    pub fn commit_index(&mut self) -> Result<LogIndex, Error> {
        self.requester.committed().map(|committed| committed.index)
    }

    /// Reads the log from the node whose log begins earliest, among those that have committed `end`. A node that has joined lately lacks
    /// older entries. Of equal logs, that of a follower is chosen.
    pub fn choose_longest_log(&mut self, end: LogIndex) -> Result<(), Error> {
        let leader = self.read_extent(None)?;
        let timeout = self.requester.timeout;
        self.requester.timeout = timeout.min(STATUS_TIMEOUT);
        // A member that doesn't answer can't be copied either.
        let followers =
            Vec::from_iter(leader.connected.iter().filter_map(|node| self.read_extent(Some(*node)).ok()));
        self.requester.timeout = timeout;
        self.requester.chosen_node = Some(find_longest(&followers, &leader, end));
        Ok(())
    }

    /// Asks this node, or else the leader.
    fn read_extent(&mut self, node: Option<NodeId>) -> Result<Extent, Error> {
        self.requester.chosen_node = node;
        self.requester.ask(
            |request_id, _| ClientMessage::StatusQuery { request_id },
            |answer| {
                let ServerMessage::Status { status, .. } = answer else { return None };
                let connected =
                    status.peers.iter().filter(|peer| peer.connected).map(|peer| peer.node_id).collect();
                let StatusReply { node_id: node, first_offset, last_offset, commit_index, .. } = **status;
                // Zero means that the log has no event.
                let first_offset =
                    if first_offset == Offset::ZERO { last_offset.next() } else { first_offset };
                Some(Verdict::Done(Extent { node, first_offset, commit_index, connected }))
            },
        )
    }

    /// Committed entries from this index on, or from the start of the log if that is later. At least one.
    pub fn read_log(&mut self, first: LogIndex) -> Result<Vec<Entry>, Error> {
        self.requester.ask(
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
        self.requester.fetch_whole_rules()
    }

    /// Events of the archive, from a node that has them. `None`: the rules have changed.
    pub fn read_archive(&mut self, request: PieceRequest) -> Result<Option<Piece>, Error> {
        self.requester.ask_archive(ArchiveQuestion::Events { request }, |answer| {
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
            self.requester.starts_as_retry = attempt >= FOLLOWER_ATTEMPTS;
            let copied = self.copy_checkpoint();
            self.requester.starts_as_retry = false;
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
            let (end, part) = self.requester.ask(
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

#[cfg(test)]
mod tests {
    use super::{Extent, LogIndex, NodeId, Offset, find_longest};

    fn extent(node: u16, first_offset: u64, commit_index: u64) -> Extent {
        Extent {
            node: NodeId(node),
            first_offset: Offset(first_offset),
            commit_index: LogIndex(commit_index),
            connected: Vec::new(),
        }
    }

    #[test]
    fn longest_committed_log_is_copied() {
        let find = |followers: &[Extent]| find_longest(followers, &extent(1, 100, 50), LogIndex(50)).0;
        assert_eq!(find(&[extent(2, 300, 50), extent(3, 90, 50)]), 3);
        assert_eq!(find(&[extent(2, 300, 50), extent(3, 90, 49)]), 1);
        assert_eq!(find(&[extent(2, 100, 50)]), 2, "a follower spares the leader");
    }
}
