//! Encodes the applied state, for this node's files, a peer or a backup. A table with a million ids would hold up heartbeats, so
//! it is encoded in pieces. Nobody waits for this node's own checkpoint, so a pause follows each piece of that.
//!
//! One checkpoint is encoded at a time, in [`Encoder`]. The node's own checkpoint then goes to the log writer. A copy waits until
//! `send.rs` or `backup.rs` takes it. `retention/checkpoint_schedule.rs` decides when the node's own checkpoint is due.
//!
//! The producers' table is borrowed mutably only to track the progress of the encoding. Entries can be applied between two pieces,
//! and the checkpoint still has one state: the first step encodes the producers, and notes which ids the later pieces must contain.

use crate::agent::batcher::Batcher;
use crate::agent::rings::commands::LogCommand;
use crate::base::clock::{Clock, NS_PER_S};
use crate::base::ids::{EntryId, GroupId};
use crate::entry::{LogBase, LogStart};
use crate::log::checkpoint::{ImageWriter, PIECE_PAUSE_NS, choose_piece_bytes};
use crate::log::{Checkpoint, CheckpointRequest};
use crate::protocol::peer::DiskSpace;
use crate::raft::TermRuns;

/// A copy that nobody has taken after this time is dropped.
const COPY_AGE_NS_MAX: u64 = NS_PER_S;

/// With less free space than either limit, the log could fill the disk before a paced checkpoint is finished.
const FREE_BYTES_MIN: u64 = 1 << 30;
const FREE_SEGMENTS_MIN: u64 = 16;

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
    next_piece_ns: u64,
}

/// An encoded checkpoint for a peer or a backup.
pub(super) struct CheckpointCopy {
    pub request: CheckpointRequest,
    /// The entry at which the state ends.
    pub end: LogBase,
    finished_ns: u64,
}

#[derive(Default)]
pub(in super::super) struct Encoder {
    draft: Option<Draft>,
    /// A finished copy that nobody has taken yet.
    copy: Option<CheckpointCopy>,
}

impl Encoder {
    pub fn deadline_ns(&self) -> Option<u64> {
        self.draft.as_ref().map(|draft| draft.next_piece_ns)
    }
}

impl<C: Clock> Batcher<C> {
    pub(in super::super) fn encode_checkpoints(&mut self) -> usize {
        self.encoder.copy.take_if(|copy| self.cx.now_ns > copy.finished_ns + COPY_AGE_NS_MAX);
        self.hurry_if_space_is_short();
        // A node that stops may have failed to apply an entry, so its state must not be stored. `false` requests the node's own checkpoint.
        if self.retention.checkpoints.is_due(self.cx.now_ns)
            && !self.cx.control.is_stopped()
            && let Some(bytes) = self.begin_checkpoint(false)
        {
            // The larger a checkpoint is, the longer the schedule waits until the next one.
            let segments_to_skip = bytes / self.cx.settings.limits.checkpoint_bytes_limit;
            self.retention.checkpoints.begin(segments_to_skip, self.cx.now_ns);
            self.hurry_if_space_is_short();
        }
        self.continue_checkpoint()
    }

    /// Trimmed files go only after a checkpoint, so while space is short there is no pause between pieces or between checkpoints.
    fn hurry_if_space_is_short(&mut self) {
        if self.is_disk_space_short() {
            self.encoder.draft.iter_mut().for_each(|draft| draft.is_awaited = true);
            self.retention.checkpoints.end_pause();
        }
    }

    fn is_disk_space_short(&self) -> bool {
        let is_short =
            |disk: DiskSpace| disk.free_bytes < FREE_BYTES_MIN.max(FREE_SEGMENTS_MIN * disk.segment_bytes);
        self.disk_watch.is_full() || self.cx.disk_space.is_some_and(is_short)
    }

    /// Takes the finished copy, or begins to encode one. After `None`, the caller must retry in a later turn.
    pub(super) fn take_checkpoint_copy(&mut self) -> Option<CheckpointCopy> {
        // The copy has to wait for an unfinished checkpoint.
        self.encoder.draft.iter_mut().for_each(|draft| draft.is_awaited = true);
        if self.encoder.copy.is_none() && self.begin_checkpoint(true).is_some() {
            self.continue_checkpoint();
        }
        self.encoder.copy.take()
    }

    /// Returns the size of the producers' table. `None`: another checkpoint is being encoded, the state is ahead of the log, or no
    /// configuration is applied.
    fn begin_checkpoint(&mut self, is_copy: bool) -> Option<usize> {
        let applied = self.cx.log.applied();
        let configuration = self.members.configurations().committed_entry();
        // The installed checkpoint stays until the log has reached it.
        if self.encoder.draft.is_some()
            || self.publishing.is_ahead()
            || configuration.header.index > applied.index
        {
            return None;
        }

        let id = EntryId::new(self.cx.raft.term_at(applied.index)?, applied.index);
        let chain = applied.chain;
        let next_offset = applied.next_offset;
        let log_time_ns = self.publishing.producers().log_time_ns();
        let mut image = ImageWriter::new(Checkpoint {
            cluster_id: self.cx.settings.cluster_id,
            group: GroupId(0),
            id,
            chain,
            next_offset,
            log_time_ns,
            configuration: configuration.encode(),
            producers: Vec::new(),
        });
        let bytes = image.append(|out| self.publishing.producers_mut().begin_state(out) + out.len());

        let log_start = self.retention.log_start();
        let runs = self.cx.raft.log().clone();
        let end = LogBase { id, chain, next_offset, log_time_ns };
        let piece_bytes = choose_piece_bytes(bytes, self.cx.settings.limits.checkpoint_bytes_limit);
        let is_awaited = is_copy;
        let next_piece_ns = self.cx.now_ns;
        self.encoder.draft =
            Some(Draft { image, end, log_start, runs, is_copy, is_awaited, piece_bytes, next_piece_ns });
        Some(bytes)
    }

    fn continue_checkpoint(&mut self) -> usize {
        let now_ns = self.cx.now_ns;
        let is_due = |draft: &&mut Draft| draft.is_awaited || now_ns >= draft.next_piece_ns;
        let Some(draft) = self.encoder.draft.as_mut().filter(is_due) else { return 0 };
        let producers = self.publishing.producers_mut();
        let has_more = draft.image.append(|out| producers.continue_state(out, draft.piece_bytes));
        draft.next_piece_ns = now_ns + PIECE_PAUSE_NS;
        if let Some(Draft { image, end, log_start, runs, is_copy, .. }) =
            self.encoder.draft.take_if(|_| !has_more)
        {
            let request = CheckpointRequest { image: image.finish().into(), id: end.id, log_start, runs };
            if is_copy {
                self.encoder.copy = Some(CheckpointCopy { request, end, finished_ns: self.cx.now_ns });
            } else {
                self.cx.counters.checkpoints.increment();
                // The log writer gets all applied entries before the checkpoint, so the batcher needn't wait until they are written.
                let is_urgent = self.is_disk_space_short();
                self.cx.send_to_writer(LogCommand::Checkpoint { request: Box::new(request), is_urgent });
            }
        }
        1
    }
}
