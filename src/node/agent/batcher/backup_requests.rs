//! Copies of the log and of the state for `tercet backup`. Every node makes them, in any role.
//!
//! The client requests one piece after the other. It gets only committed entries, which the reader fetches from the files. A request for
//! the checkpoint can start the encoder (`checkpoint/encode.rs`). The result stays in `backup_checkpoint`, so that all its pieces belong together.

use tercet_core::base::ids::LogIndex;
use tercet_core::entry::Entry;
use tercet_core::protocol::client::{COPY_BYTES_MAX, CopyKind, RequestErrorCode, ServerMessage};
use tercet_core::protocol::frame::Protocol;

use super::Batcher;
use crate::agent::repair::clip_answer;
use crate::agent::rings::commands::{CatchUpPurpose, CatchUpReply, CatchUpRequest, ReplyTo};
use crate::log::ReadError;

impl Batcher {
    pub(super) fn copy(&mut self, reply_to: ReplyTo, protocol: Protocol, what: CopyKind, from: u64) {
        // The client checks each entry, and would report one of a newer format as damage.
        let version = self.members.configurations().newest().cluster_version;
        if protocol.cluster_version() < version {
            let text = format!(
                "the cluster uses version {version}, which this client can't back up; upgrade `tercet` on this machine"
            );
            // A client retries a copy after any other code.
            return self.cx.refuse(reply_to, RequestErrorCode::NotAllowed, &text);
        }
        match what {
            CopyKind::Log => self.read_for_backup(reply_to, LogIndex(from.max(1))),
            CopyKind::Checkpoint => self.copy_checkpoint(reply_to, from as usize),
        }
    }

    /// Requests committed entries from the reader. If none can be read now, the client gets an empty piece and retries.
    fn read_for_backup(&mut self, reply_to: ReplyTo, first: LogIndex) {
        // Entries before the start of the log may be deleted at any time.
        let first = first.max(self.retention.log_start().index);
        let purpose = CatchUpPurpose::Backup(reply_to);
        let upto = self.cx.log.readable().index;
        // A backup has no peer. `purpose` routes the reply, so this node's id only fills the field.
        let peer = self.cx.settings.node_id;
        let request = CatchUpRequest { purpose, peer, first, upto, bytes_max: COPY_BYTES_MAX };
        // This log begins after an entry that a service needs, so its backup could not be restored. The client then asks the leader.
        let is_incomplete = first == self.retention.log_start().index && self.service_start() < first;
        if first > upto || is_incomplete || self.cx.rings.to_reader.push(request).is_err() {
            self.send_copied_log(reply_to, Vec::new());
        }
    }

    pub(super) fn forward_for_backup(&mut self, reply_to: ReplyTo, reply: CatchUpReply) {
        match reply.entries {
            Ok(mut entries) => {
                if !entries.is_empty() {
                    clip_answer(&mut entries);
                }
                self.send_copied_log(reply_to, entries);
            }
            Err(ReadError::Trimmed { first, .. }) => self.read_for_backup(reply_to, first),
            // The node is about to repair its log.
            Err(ReadError::Corrupt(_)) => self.send_copied_log(reply_to, Vec::new()),
        }
    }

    fn send_copied_log(&mut self, reply_to: ReplyTo, entries: Vec<Entry>) {
        let end = self.cx.log.applied().index.0;
        let bytes = entries.iter().map(Entry::bytes).collect::<Vec<_>>().concat();
        self.send_copy(reply_to, end, &bytes);
    }

    /// The checkpoint of a backup stays in memory until its last part is sent, or another backup begins.
    fn copy_checkpoint(&mut self, reply_to: ReplyTo, from: usize) {
        if from == 0 {
            self.backup_checkpoint = self.take_checkpoint_copy().map(|copy| copy.request.image);
        }
        // While the checkpoint is still being encoded, the client gets an empty piece with the length zero.
        let image = self.backup_checkpoint.clone().unwrap_or_default();
        let to = from.saturating_add(COPY_BYTES_MAX).min(image.len());
        if to == image.len() {
            self.backup_checkpoint = None;
        }
        self.send_copy(reply_to, image.len() as u64, image.get(from..to).unwrap_or_default());
    }

    fn send_copy(&mut self, ReplyTo { connection, request_id }: ReplyTo, end: u64, bytes: &[u8]) {
        self.cx.answer(connection, &ServerMessage::Copied { request_id, end, bytes });
    }
}
