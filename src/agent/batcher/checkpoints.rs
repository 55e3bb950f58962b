//! Encodes the applied state, for this node's files, a peer or a backup. A table with a million ids would hold up heartbeats, so
//! each turn encodes only a piece.

use super::Batcher;
use crate::agent::commands::LogCommand;
use crate::base::clock::{Clock, NS_PER_S};
use crate::base::ids::{EntryId, GroupId};
use crate::entry::{LogBase, LogStart};
use crate::log::checkpoint::ImageWriter;
use crate::log::{Checkpoint, CheckpointRequest};
use crate::raft::TermRuns;

/// A copy that nobody has taken after this time is dropped.
const COPY_AGE_NS_MAX: u64 = NS_PER_S;

struct Draft {
    image: ImageWriter,
    /// The entry at which the state ends.
    end: LogBase,
    log_start: LogStart,
    runs: TermRuns,
    /// It is for a peer or a backup.
    is_copy: bool,
}

#[derive(Default)]
pub(super) struct Encoder {
    draft: Option<Draft>,
    /// A finished copy, where it ends, and since when it waits.
    copy: Option<(CheckpointRequest, LogBase, u64)>,
}

impl<C: Clock> Batcher<C> {
    pub(super) fn encode_checkpoints(&mut self) -> usize {
        self.encoder.copy.take_if(|(.., since_ns)| self.cx.now_ns > *since_ns + COPY_AGE_NS_MAX);
        // After a failure to apply an entry the state is incomplete.
        if self.retention.is_checkpoint_due()
            && !self.cx.control.is_stopped()
            && let Some(bytes) = self.begin_checkpoint(false)
        {
            self.retention.begin_checkpoint(bytes / self.cx.settings.limits.checkpoint_bytes_limit);
        }
        self.continue_checkpoint()
    }

    /// A recent state, and the entry at which it ends. `None`: call again in a later turn.
    pub(super) fn take_checkpoint_copy(&mut self) -> Option<(CheckpointRequest, LogBase)> {
        if self.encoder.copy.is_none() && self.begin_checkpoint(true).is_some() {
            self.continue_checkpoint();
        }
        self.encoder.copy.take().map(|(request, end, _)| (request, end))
    }

    /// Returns the size of the producers' table. `None`: another one is being encoded, the state is ahead of the log, or no
    /// configuration is applied.
    fn begin_checkpoint(&mut self, is_copy: bool) -> Option<usize> {
        let applied = self.cx.log.applied();
        let configuration = self.members.configurations().committed_entry();
        // The installed checkpoint stays until the log has reached it.
        if self.encoder.draft.is_some() || self.publishing.is_ahead() || configuration.index() > applied.index
        {
            return None;
        }
        let id = EntryId::new(self.cx.raft.term_at(applied.index)?, applied.index);
        let (chain, next_offset) = (applied.chain, applied.next_offset);
        let log_time_ns = self.publishing.producers().log_time_ns();
        let mut image = ImageWriter::new(Checkpoint {
            cluster_id: self.cx.settings.cluster_id,
            group: GroupId(0),
            id,
            chain,
            next_offset,
            log_time_ns,
            configuration: configuration.clone(),
            producers: Vec::new(),
        });
        let bytes = image.append(|out| self.publishing.producers_mut().begin_state(out) + out.len());
        let (log_start, runs) = (self.retention.log_start(), self.cx.raft.log().clone());
        let end = LogBase { id, chain, next_offset, log_time_ns };
        self.encoder.draft = Some(Draft { image, end, log_start, runs, is_copy });
        Some(bytes)
    }

    fn continue_checkpoint(&mut self) -> usize {
        let (producers, bytes) =
            (self.publishing.producers_mut(), self.cx.settings.limits.checkpoint_bytes_limit / 8);
        let Some(draft) = &mut self.encoder.draft else { return 0 };
        let has_more = draft.image.append(|out| producers.continue_state(out, bytes));
        if let Some(Draft { image, end, log_start, runs, is_copy }) =
            self.encoder.draft.take_if(|_| !has_more)
        {
            let request = CheckpointRequest { image: image.finish().into(), id: end.id, log_start, runs };
            if is_copy {
                self.encoder.copy = Some((request, end, self.cx.now_ns));
            } else {
                self.cx.counters.checkpoints.increment();
                // The writer gets all applied entries before it, so a slow disk does not delay it.
                self.cx.send_to_writer(LogCommand::Checkpoint(Box::new(request)));
            }
        }
        1
    }
}
