//! Starts and continues the encoding of checkpoints. This node's own goes to the log writer. A copy waits until `send.rs` or
//! `backup_requests.rs` takes it.

use super::Batcher;
use super::checkpoint::encode::CheckpointCopy;
use crate::agent::rings::commands::LogCommand;
use crate::protocol::peer::DiskSpace;

/// With less free space than either limit, the log could fill the disk before a paced checkpoint is finished.
const FREE_BYTES_MIN: u64 = 1 << 30;
const FREE_SEGMENTS_MIN: u64 = 16;

impl Batcher {
    pub(super) fn encode_checkpoints(&mut self) -> usize {
        self.encoder.drop_old_copy(self.cx.now_ns);
        self.hurry_if_space_is_short();
        // A node that stops may have failed to apply an entry, so its state must not be stored. `false` requests the node's own checkpoint.
        if self.checkpoint_schedule.is_due(self.cx.now_ns)
            && !self.cx.control.is_stopped()
            && let Some(bytes) = self.begin_checkpoint(false)
        {
            // The larger a checkpoint is, the longer the schedule waits until the next one.
            let segments_to_skip = bytes / self.cx.settings.limits.checkpoint_bytes_limit;
            self.checkpoint_schedule.begin(segments_to_skip, self.cx.now_ns);
            self.hurry_if_space_is_short();
        }
        self.continue_checkpoint()
    }

    /// Trimmed files go only after a checkpoint, so while space is short there is no pause between pieces or between checkpoints.
    fn hurry_if_space_is_short(&mut self) {
        if self.is_disk_space_short() {
            self.encoder.hurry();
            self.checkpoint_schedule.end_pause();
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
        self.encoder.hurry();
        if !self.encoder.has_copy() && self.begin_checkpoint(true).is_some() {
            self.continue_checkpoint();
        }
        self.encoder.take_copy()
    }

    /// Returns the size of the producers' table. `None`: it is too early.
    fn begin_checkpoint(&mut self, is_copy: bool) -> Option<usize> {
        // The installed checkpoint stays until the log has reached it.
        if self.publishing.is_ahead() {
            return None;
        }
        let configuration = self.members.configurations().committed_entry();
        let log_start = self.retention.log_start();
        self.encoder.begin(is_copy, log_start, configuration, self.publishing.producers_mut(), &self.cx)
    }

    fn continue_checkpoint(&mut self) -> usize {
        if !self.encoder.is_piece_due(&self.cx) {
            return 0;
        }
        if let Some(request) = self.encoder.encode_piece(self.publishing.producers_mut(), self.cx.now_ns) {
            self.cx.counters.checkpoints.increment();
            // The log writer gets all applied entries before the checkpoint, so the batcher needn't wait until they are written.
            let is_urgent = self.is_disk_space_short();
            self.cx.send_to_writer(LogCommand::Checkpoint { request: Box::new(request), is_urgent });
        }
        1
    }
}
