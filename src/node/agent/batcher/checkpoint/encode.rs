//! Encodes the applied state, for this node's files, a peer or a backup. A table with a million ids would hold up heartbeats, so
//! it is encoded in pieces. Nobody waits for this node's own checkpoint, so that is a background job with a [`Pace`].
//!
//! The producers' table is borrowed mutably only to track the progress of the encoding. Entries can be applied between two pieces,
//! and the checkpoint still has one state: the first step encodes the producers, and notes which ids the later pieces must contain.

use tercet_core::base::clock::NS_PER_S;
use tercet_core::base::ids::{EntryId, GroupId};
use tercet_core::entry::{LogBase, LogStart, WholeConfiguration};

use crate::agent::batcher::context::Context;
use crate::agent::pace::{Deadline, Pace};
use crate::log::checkpoint::{ImageWriter, PIECE_PAUSE_NS, choose_piece_bytes};
use crate::log::{Checkpoint, CheckpointRequest};
use crate::raft::TermRuns;
use crate::stream::Producers;

/// A copy that nobody has taken after this time is dropped.
const COPY_AGE_NS_MAX: u64 = NS_PER_S;

/// A checkpoint that is partly encoded.
struct Draft {
    image: ImageWriter,
    /// The entry at which the state ends.
    end: LogBase,
    log_start: LogStart,
    /// The terms of the log's entries, as of the start of the encoding.
    runs: TermRuns,
    /// The checkpoint is for a peer or a backup, not for this node's files.
    is_copy: bool,
    /// A copy or a full disk waits for this checkpoint, so no pause follows a piece.
    is_awaited: bool,
    piece_bytes: usize,
    pace: Pace,
}

/// An encoded checkpoint for a peer or a backup.
pub struct CheckpointCopy {
    pub request: CheckpointRequest,
    /// The entry at which the state ends.
    pub end: LogBase,
    finished_ns: u64,
}

#[derive(Default)]
pub struct Encoder {
    draft: Option<Draft>,
    /// A finished copy that nobody has taken yet.
    copy: Option<CheckpointCopy>,
}

impl Encoder {
    pub fn deadline_ns(&self) -> Option<u64> {
        self.draft.as_ref().map(|draft| draft.pace.next_check_ns())
    }

    pub fn drop_old_copy(&mut self, now_ns: u64) {
        self.copy.take_if(|copy| now_ns > copy.finished_ns + COPY_AGE_NS_MAX);
    }

    pub const fn has_copy(&self) -> bool {
        self.copy.is_some()
    }

    pub const fn take_copy(&mut self) -> Option<CheckpointCopy> {
        self.copy.take()
    }

    /// Ends the pauses of an unfinished checkpoint.
    pub fn hurry(&mut self) {
        self.draft.iter_mut().for_each(|draft| draft.is_awaited = true);
    }

    /// Returns the size of the producers' table. `None`: another checkpoint is being encoded, or no configuration is applied.
    pub fn begin(
        &mut self,
        is_copy: bool,
        log_start: LogStart,
        configuration: &WholeConfiguration,
        producers: &mut Producers,
        cx: &Context,
    ) -> Option<usize> {
        let applied = cx.log.applied();
        if self.draft.is_some() || configuration.header.index > applied.index {
            return None;
        }

        let id = EntryId::new(cx.raft.term_at(applied.index)?, applied.index);
        let chain = applied.chain;
        let next_offset = applied.next_offset;
        let log_time_ns = producers.log_time_ns();
        let mut image = ImageWriter::new(Checkpoint {
            cluster_id: cx.settings.cluster_id,
            group: GroupId(0),
            id,
            chain,
            next_offset,
            log_time_ns,
            configuration: configuration.encode(),
            producers: Vec::new(),
        });
        let bytes = image.append(|out| producers.begin_state(out) + out.len());

        let runs = cx.raft.log().clone();
        let end = LogBase { id, chain, next_offset, log_time_ns };
        let piece_bytes = choose_piece_bytes(bytes, cx.settings.limits.checkpoint_bytes_limit);
        let is_awaited = is_copy;
        let pace = Pace::new(Deadline::CHECKPOINT);
        self.draft = Some(Draft { image, end, log_start, runs, is_copy, is_awaited, piece_bytes, pace });
        Some(bytes)
    }

    pub fn is_piece_due(&mut self, cx: &Context) -> bool {
        let Some(draft) = &mut self.draft else { return false };
        draft.is_awaited || draft.pace.is_due(cx.log.appended_bytes(), cx.now_ns)
    }

    /// Encodes the next piece. Returns this node's own checkpoint once it is finished. A finished copy waits for [`Encoder::take_copy`].
    pub fn encode_piece(&mut self, producers: &mut Producers, now_ns: u64) -> Option<CheckpointRequest> {
        let draft = self.draft.as_mut()?;
        let has_more = draft.image.append(|out| producers.continue_state(out, draft.piece_bytes));
        draft.pace.finish_step(draft.piece_bytes as u64, now_ns + PIECE_PAUSE_NS);
        let Draft { image, end, log_start, runs, is_copy, .. } = self.draft.take_if(|_| !has_more)?;
        let request = CheckpointRequest { image: image.finish().into(), id: end.id, log_start, runs };
        if !is_copy {
            return Some(request);
        }
        self.copy = Some(CheckpointCopy { request, end, finished_ns: now_ns });
        None
    }
}
