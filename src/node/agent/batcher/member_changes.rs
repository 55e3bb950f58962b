//! Carrying out changes of the members through the log.
//!
//! ```text
//! request ─▶ next configuration ─▶ entry appended: in force ─▶ committed: reply to the client
//! ```
//!
//! `members/changes.rs` computes the next configuration. This file checks the request, appends the entry, and replies. The cluster
//! version, the rules for ids and the archive's rules are in the configuration too, so they change in the same way.
//!
//! The leader also appends a configuration without a request: to raise the cluster version, or to name a standby node's incarnation. Each
//! change first seals the open batch, and passes the new members to the Raft core.

use std::fmt::Display;

use tercet_core::base::ids::{LogIndex, NodeId};
use tercet_core::entry::{Configuration, MemberAddresses};
use tercet_core::protocol::client::{
    ChangeKind, ChangeOutcome, MemberChange, RequestErrorCode, ServerMessage,
};

use super::Batcher;
use super::members::{ConfigurationChange, NextConfiguration};
use super::publishing::WaitingRequest;
use crate::agent::rings::commands::ReplyTo;

impl Batcher {
    /// Raises the cluster version, or names the incarnation of a standby node, once that is possible. A leader checks this in
    /// every turn. If it is too early for a change, the next turn tries again.
    pub(super) fn complete_configuration(&mut self) {
        if !self.cx.raft.is_leader() {
            return;
        }
        if let Some(next) = self.members.with_next_version(&self.peers, &self.cx) {
            if let Ok(index) = self.propose_configuration(&next) {
                tracing::info!(
                    "the cluster uses version {} now (configuration at index {index}); releases without it can't read the log",
                    next.cluster_version
                );
            }
        } else if let Some(next) = self.members.with_named_standby(&self.peers, &self.cx) {
            // If the Raft core refuses the change now, the next turn retries.
            let _ = self.propose_configuration(&next);
        }
    }

    /// A client requests a change.
    pub(super) fn change_member(&mut self, reply_to: ReplyTo, change: MemberChange) {
        let is_standby = self.cx.raft.membership().is_standby(change.node);
        // A client must end the standby role first, so that no script gives the second site a vote by mistake.
        if change.kind == ChangeKind::Promote && is_standby && self.cx.raft.is_leader() {
            let text = format!(
                "node {} is a standby node, and stays one; to give it a vote, run `tercet member promote`",
                change.node
            );
            return self.cx.refuse(reply_to, RequestErrorCode::NotAllowed, &text);
        }
        if change.kind == ChangeKind::Remove
            && self.cx.raft.is_leader()
            && let Some(text) = self.retention.obstacle_to_removal(change.node, &self.facts())
        {
            return self.cx.refuse(reply_to, RequestErrorCode::NotReady, &text);
        }
        // A learner must have its topic lists before it votes. Otherwise the operator could remove the only node that has them.
        let is_early_promotion = change.kind == ChangeKind::Promote
            && !self.cx.raft.membership().voters().contains(&change.node)
            && self.list_copies.is_copying(change.node, self.cx.now_ns);
        let caught_up = if is_early_promotion { Err(ChangeOutcome::NotCaughtUp) } else { Ok(()) };
        let next = self.check_may_change().and(caught_up);
        let next = next.and_then(|()| self.members.after_change(change, &self.peers, &self.cx));
        self.change_members(reply_to, format_args!("node {}", change.node), next);
    }

    /// A client adds a member, or tells new addresses of one.
    pub(super) fn add_member(
        &mut self,
        reply_to: ReplyTo,
        node: NodeId,
        client: &str,
        peer: &str,
        is_standby: bool,
    ) {
        let address = |text: &str| text.parse().expect("decoding has checked the address");
        let addresses = MemberAddresses { client: address(client), peer: address(peer) };
        let next = self.check_may_change();
        let next =
            next.and_then(|()| self.members.with_member(node, addresses, is_standby, &self.peers, &self.cx));
        self.change_members(reply_to, format_args!("node {node}"), next);
    }

    pub(super) fn check_may_change(&self) -> Result<(), ChangeOutcome<'static>> {
        match () {
            () if !self.cx.raft.is_leader() => Err(ChangeOutcome::NotLeader(self.cx.other_leader())),
            () if self.cx.control.is_draining() => Err(ChangeOutcome::NotReady),
            () => Ok(()),
        }
    }

    /// Replies once the configuration with the change is committed. Appends that configuration, unless it is in force already.
    pub(super) fn change_members(
        &mut self,
        reply_to: ReplyTo,
        subject: impl Display,
        next: NextConfiguration,
    ) {
        let ReplyTo { connection, request_id } = reply_to;
        let changed = next.and_then(|next| {
            let Some(ConfigurationChange { next, description }) = next else {
                return Ok(self.members.configurations().index());
            };
            let index = self.propose_configuration(&next)?;
            tracing::info!("{subject} {description} (configuration at index {index})");
            Ok(index)
        });
        let outcome = match changed {
            Ok(index) if index > self.cx.log.applied().index => {
                let request = WaitingRequest::ChangeMember(request_id);
                return self.publishing.reply_after(index, connection, request);
            }
            Ok(_) => ChangeOutcome::Done,
            Err(outcome) => outcome,
        };
        self.cx.answer(connection, &ServerMessage::ChangeMemberReply { request_id, outcome });
    }

    /// Seals the open batch, and appends a configuration entry. The configuration is in force at once, before its commit.
    pub(super) fn propose_configuration(
        &mut self,
        next: &Configuration,
    ) -> Result<LogIndex, ChangeOutcome<'static>> {
        let mut next = next.clone();
        self.keep_limits_of_ids(&mut next);
        let membership = self.members.check_membership(&next, &self.cx.raft)?;
        // The events of the open batch come first.
        self.publishing.seal_batch(&mut self.cx);
        let id = self.cx.raft.propose_membership(membership).map_err(|_| ChangeOutcome::NotReady)?;
        let entry =
            self.members.configurations().encode_next(&self.publishing.seal_context(id, &self.cx), &next);
        self.publishing.note_appended(&entry, &self.cx);
        self.append(entry);
        self.cx.counters.member_changes.increment();
        Ok(id.index)
    }
}
