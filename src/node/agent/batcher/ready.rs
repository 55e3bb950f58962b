//! Carries out the decisions of the Raft core.
//!
//! The core does no I/O (rule 2). It collects its decisions in a `Ready`: timeouts, the term and vote to store, changes of the log,
//! messages, commits, and confirmed reads. This file passes them to the other parts and agents, in that order. The order matters: for
//! example, an entry must be appended before it can be applied.

use tercet_core::base::ids::{LogIndex, NodeId};
use tercet_core::entry::{Entry, EntryKind};

use super::Batcher;
use crate::agent::rings::commands::LogCommand;
use crate::protocol::peer::Report;
use crate::raft::{FinishedRead, HardStateWrite, LogOp, Message, Role};

impl Batcher {
    pub(super) fn handle_ready(&mut self) {
        if self.cx.raft.has_ready() {
            self.handle_ready_with(Vec::new());
        }
    }

    /// Carries out what the core wants done, until it wants nothing more. `received` are the entries of the Append message
    /// that was just stepped.
    ///
    /// When something stops the node, nothing after it is carried out: the core relies on what came before.
    pub(super) fn handle_ready_with(&mut self, mut received: Vec<Entry>) {
        while !self.cx.control.is_stopped() && self.cx.raft.has_ready() {
            let ready = self.cx.raft.ready();
            self.raft_timeouts.set_patience(self.patience());
            for request in ready.timers {
                self.raft_timeouts.apply(request, self.cx.now_ns);
            }
            if ready.role_changed.is_some() && self.was_leader && !self.cx.raft.is_leader() {
                self.stop_leading();
            }
            if let Some(HardStateWrite { version, state }) = ready.hard_state {
                self.members.write_core_state(version, &state, &mut self.cx);
            }
            for op in ready.log_ops {
                self.change_log(op, &mut received);
                if self.cx.control.is_stopped() {
                    return;
                }
            }

            if let Some(change) = ready.role_changed {
                // This follows the changes of the log, because a new leader must know all its uncommitted entries to find duplicates.
                if change.role == Role::Leader && !self.was_leader {
                    self.start_leading();
                }
                self.announce_leader(change.term, change.leader);
            }

            for (to, message) in ready.messages {
                self.send_message(to, message);
            }
            if let Some(commit) = ready.commit_index {
                self.apply_committed(commit);
                if self.cx.control.is_stopped() {
                    return;
                }
            }
            for FinishedRead { token, outcome } in ready.reads {
                self.pass_barrier(token, outcome.is_ok());
            }
        }
    }

    pub(super) fn send_message(&mut self, to: NodeId, message: Message) {
        // The flush time goes before the acknowledgement, so the leader has it when the acknowledgement commits a batch.
        if matches!(message, Message::AppendReply { .. })
            && let Some(flush_ns) = self.flush_clock.take()
            && let Some(slot) = self.peers.slot_of(to)
        {
            self.peers.report(slot, Report::FlushTime { flush_ns }, &self.cx);
        }
        self.status.gauges.note_sent(&message, self.cx.now_ns);
        self.peers.send_message(to, message, &self.members, &self.cx);
    }

    fn stop_leading(&mut self) {
        self.was_leader = false;
        self.cx.counters.leaderships_lost.increment();
        self.peers.stop_leading();
        self.retention.boundaries.forget_trim();
        self.publishing.stop_leading(&mut self.cx);
    }

    fn start_leading(&mut self) {
        self.was_leader = true;
        self.cx.counters.elections_won.increment();
        self.publishing.start_leading(&self.cx);
        self.peers.start_leading();
    }

    /// Appends one entry and passes it to the log writer. A configuration in the entry is in force at once.
    pub(super) fn append(&mut self, entry: Entry) {
        // The time of this turn can be from before a pause. The log time would then run ahead here, and make timers early.
        self.cx.log.append(entry.clone(), self.publishing.clock().now_ns().max(self.cx.now_ns));
        // An installed checkpoint may already contain this configuration, or a later one.
        if entry.header().kind == EntryKind::Configuration && !self.publishing.contains(entry.index()) {
            self.members.configure(&entry, &mut self.peers, &mut self.cx);
            self.follow_newest_configuration();
        }
        self.cx.send_to_writer(LogCommand::Append(entry));
    }

    /// Call this whenever another configuration is in force.
    pub(super) fn follow_newest_configuration(&mut self) {
        self.publishing.follow_configuration(self.members.configurations().newest());
    }

    /// Does what the core decided about the log. `received` are the entries of the Append message just stepped.
    pub(super) fn change_log(&mut self, op: LogOp, received: &mut Vec<Entry>) {
        match op {
            LogOp::TruncateFrom { first_removed, generation } => self.truncate(first_removed, generation),
            LogOp::AppendReceived { first, last, skip } => {
                let new: Vec<Entry> = received.drain(..).skip(skip).collect();
                let ends = (new.first().map(Entry::index), new.last().map(Entry::index));
                assert_eq!(ends, (Some(first), Some(last)), "the core counts the same entries");
                self.append_received(new);
            }
            LogOp::Install { id, generation } => self.install_checkpoint(id, generation),
            LogOp::AppendTermStart { id } => {
                let context = self.publishing.seal_context(id, &self.cx);
                let entry = self.members.term_start_entry(&context, &self.peers, &self.cx);
                self.append(entry);
            }
        }
    }

    fn append_received(&mut self, entries: Vec<Entry>) {
        for entry in entries {
            if !self.cx.log.is_continued_by(&entry) {
                return self.cx.stop_for_divergence(format!(
                    "the leader's entry at {} does not continue this node's log (chain {:016x} here, {:016x} there): the \
                     logs differ; stop and compare with `tercet log verify`",
                    entry.id(),
                    self.cx.log.last().chain,
                    entry.header().prev_chain
                ));
            }
            self.flush_clock.receive(entry.index(), self.cx.now_ns);
            self.append(entry);
        }
    }

    fn truncate(&mut self, first_removed: LogIndex, generation: u64) {
        self.cx.log.truncate_from(first_removed, self.cx.now_ns);
        self.publishing.forget_appended();
        self.members.restore_configuration(&mut self.peers, &mut self.cx);
        self.follow_newest_configuration();
        self.cx.send_to_writer(LogCommand::TruncateFrom { first_removed, generation });
    }
}
