//! Receiving a leader's checkpoint and restarting the log from it (decision 0027).
//!
//! A follower can't catch up by entries if the leader has trimmed them. It gets a checkpoint in chunks, and a *base*: the entry after
//! which its new log starts. An installation replaces the log, the producers' table and the configurations, and can't be undone. So the
//! whole checkpoint is checked first, and the node stops if the checkpoint contradicts its committed entries.
//!
//! The Raft core, retention and the rules of the archive restart from the checkpoint too. The archive keeps its files. But unless the new
//! log continues the old one, their newest events no longer count as committed. The log writer changes the files on disk.

use std::sync::Arc;

use tercet_core::base::ids::{EntryId, LogIndex, NodeId, Offset};
use tercet_core::entry::{Configuration, LogBase, LogStart, WholeConfiguration};

use super::Batcher;
use super::log_tail::LogPosition;
use super::members::Configurations;
use crate::agent::rings::commands::{Installation, LogCommand};
use crate::log::{Checkpoint, CheckpointRequest, ReplacedLog};
use crate::protocol::peer::CheckpointChunk;
use crate::raft::{InForce, MembershipLog, TermRuns};
use crate::stream::Producers;

pub(super) struct ReceivedCheckpoint {
    image: Arc<Vec<u8>>,
    base: LogBase,
    checkpoint: Checkpoint,
    configuration: Configuration,
    producers: Producers,
    /// The base and this node's last entry have the same term, so one leader wrote both. The cluster then has all events of this node.
    continues_log: bool,
}

impl Batcher {
    pub(super) fn receive_checkpoint(&mut self, from: NodeId, chunk: CheckpointChunk, bytes: &[u8]) {
        let Some(image) = self.checkpoint_receiver.add(from, chunk, bytes) else { return };
        // The sender's log must agree with this node's committed entries. A sender of an older term proves nothing.
        for id in [chunk.base.id, chunk.id] {
            let differs = self.cx.raft.term_at(id.index).is_some_and(|term| term != id.term);
            if chunk.term >= self.cx.raft.term() && id.index <= self.cx.raft.commit_index() && differs {
                return self.stop_for_lost_commit(from, id.index);
            }
        }

        let (received, memberships) = match self.check_checkpoint(&chunk, image) {
            Ok(checked) => checked,
            Err(reason) => return tracing::warn!("refused a checkpoint from node {from}: {reason}"),
        };
        let formatted = self.cx.settings.cluster_id;
        if let Some(own) = self.members.configurations().id_for_clients(formatted)
            && let Some(other) =
                received.configuration.id_for_clients(formatted).filter(|other| *other != own)
        {
            return self.cx.stop_for_divergence(format!(
                "node {} belongs to the cluster {own}, but its leader, node {from}, to the cluster {other} with the same settings; \
                 this node may have the only copy of its events, so keep its data directory; to join, format a new one with \
                 `tercet format --join`",
                self.cx.settings.node_id
            ));
        }
        let Checkpoint { id, chain, .. } = received.checkpoint;
        let ends = [(id, chain), (chunk.base.id, chunk.base.chain)];
        if let Some((id, _)) = ends.into_iter().find(|(id, chain)| self.is_different(*id, *chain)) {
            return self.stop_for_different_entry(from, id);
        }

        // If the core decides to install the checkpoint, `handle_ready` calls `install_checkpoint`, which takes it from here.
        self.received_checkpoint = Some(received);
        self.cx.raft.checkpoint_received(from, chunk.term, chunk.base.id, memberships);
        self.handle_ready();
        self.received_checkpoint = None;
    }

    fn check_checkpoint(
        &self,
        chunk: &CheckpointChunk,
        image: Arc<Vec<u8>>,
    ) -> Result<(ReceivedCheckpoint, MembershipLog), String> {
        let checkpoint = Checkpoint::decode(&image).map_err(|error| error.to_string())?;
        let configuration = checkpoint.configuration().map_err(|error| error.to_string())?;
        let producers = Producers::decode_state(&checkpoint.producers, &configuration)
            .map_err(|error| error.to_string())?;
        if checkpoint.id != chunk.id || producers.applied_index() != chunk.id.index {
            return Err("its index differs from the announced one".to_owned());
        }
        let base = chunk.base;
        let ends_at_base = (base.id, base.chain, base.next_offset)
            == (checkpoint.id, checkpoint.chain, checkpoint.next_offset);
        let is_after_base = base.id.index < checkpoint.id.index && base.next_offset <= checkpoint.next_offset;
        if !ends_at_base && !is_after_base {
            return Err("the log would start after it".to_owned());
        }
        if checkpoint.cluster_id != self.cx.settings.cluster_id {
            return Err("it belongs to another cluster".to_owned());
        }
        let term = checkpoint.configuration.id().term;
        let membership = self
            .members
            .membership_of(&configuration, term, &self.cx.raft)
            .map_err(|error| error.to_string())?;
        let memberships = MembershipLog::new(checkpoint.configuration.index(), membership);
        let continues_log = base.id.term == self.cx.raft.last_id().term;
        Ok((
            ReceivedCheckpoint { image, base, checkpoint, configuration, producers, continues_log },
            memberships,
        ))
    }

    /// The core has dropped its log, and continues after `id` with the checkpoint that was just received.
    pub(super) fn install_checkpoint(&mut self, id: EntryId, generation: u64) {
        let Some(received) = self.received_checkpoint.take() else {
            return self
                .cx
                .stop_for_divergence(format!("the checkpoint to restart the log from, at {id}, is missing"));
        };
        let ReceivedCheckpoint { image, base, checkpoint, configuration, producers, continues_log } =
            received;
        assert!(base.id == id, "the core installs the received checkpoint");
        let log_start = base.log_start();
        let state_id = checkpoint.id;
        tracing::info!(
            "restored from the leader's checkpoint (index {}); the log starts at index {}{}",
            state_id.index,
            log_start.index,
            describe_missing(self.retention.log_start().offset, log_start.offset)
        );
        if !continues_log {
            self.distrust_archive(log_start);
        }

        let Checkpoint { chain, next_offset, .. } = checkpoint;
        let state = LogPosition { index: state_id.index, chain, next_offset };
        // A checkpoint that is being encoded has the old state.
        self.encoder = Default::default();
        self.publishing.install(producers, state, id.index);
        let header = *checkpoint.configuration.header();
        let in_force = InForce::new(header.index, configuration.clone());
        let configurations = Configurations::new(in_force, WholeConfiguration { header, configuration });
        self.members.replace_configurations(configurations, &mut self.peers, &mut self.cx);
        self.follow_newest_configuration();
        self.cx.log.restart_after(&base, self.cx.now_ns);
        self.retention.boundaries.restart(log_start);
        self.checkpoint_schedule = Default::default();
        self.follow_archive_rules();
        self.peers.forget_entries();

        self.cx.rings.terms.follow(&TermRuns::after(id), id.index);
        self.cx.rings.commit_tail.set_committed(id.index.0, base.next_offset.prev().0);
        self.cx.rings.commit_tail.set_log_start(log_start.offset.0);
        self.cx.counters.checkpoints_installed.increment();
        let order = CheckpointRequest { image, id: state_id, log_start, runs: TermRuns::after(id) };
        self.cx.send_to_writer(LogCommand::Install(Box::new(Installation { order, base, generation })));
    }

    /// The archive can have events from the old log that the cluster has given up (decision 0008). Call this before any other agent
    /// learns of the new log.
    fn distrust_archive(&mut self, new_start: LogStart) {
        let rules = self.archive_rules();
        let old_start = self.log_start_offset();
        // The index zero means that the cluster has never had rules, so there is no archive.
        if rules.index > LogIndex::ZERO {
            // This blocks the use of the archive until the log's files begin at the new start.
            self.cx.rings.archive_rules.set_new_log_start(new_start.index);
            self.cx.send_to_writer(LogCommand::NoteReplacedLog(ReplacedLog { old_start, new_start }));
        }
    }
}

/// The events that a node lacks because its log, which began at `before`, now begins at `start`.
fn describe_missing(before: Offset, start: Offset) -> String {
    if start <= before {
        return String::new();
    }
    format!(". This node does not have the events from offset {before} to {}", start.prev())
}

#[cfg(test)]
mod tests {
    use super::{Offset, describe_missing};

    #[test]
    fn missing_events_are_named() {
        let missing = |before, start| describe_missing(Offset(before), Offset(start));
        assert_eq!(missing(3, 9), ". This node does not have the events from offset 3 to 8");
        assert_eq!([missing(9, 9), missing(1, 1), missing(9, 3)], [""; 3]);
    }
}
