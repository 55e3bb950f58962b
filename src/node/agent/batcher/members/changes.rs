//! Changes of the cluster's members: which configuration follows the one in force. Operators change one node at a time.
//!
//! These functions change no state. They return the next configuration, or the reason against it; `batcher/member_changes.rs` appends it.
//! They also decide when the cluster version rises. Each peer that passes the handshake supports the previous release's version, so a leader
//! raises older data to that at once. The version of this release needs all members to be connected, and to support it.
//!
//! `Incarnation(0)` means that the configuration doesn't *name* the member's data directory yet (rule 13). Until it does, this node uses
//! its *pin*: the incarnation that it has stored at the first contact with that member.
//!
//! The file also builds a leader's first entry, which can be a configuration, and the list of members for operators.

use std::sync::Arc;

use tercet_core::base::ids::{Incarnation, LogIndex, NodeId, TERMS_SKIPPED};
use tercet_core::base::limits::NODES_MAX;
use tercet_core::entry::{
    CLUSTER_VERSION_MAX, CLUSTER_VERSION_MIN, Configuration, Entry, Member, MemberAddresses, SealContext,
    encode_noop,
};
use tercet_core::protocol::client::{ChangeKind, ChangeOutcome, LeaderMembers, MemberChange, MemberRow};
use tercet_core::protocol::frame::Protocol;

use super::Members;
use crate::agent::batcher::context::Context;
use crate::agent::batcher::peers::Peers;
use crate::raft::{ChangeError, Membership, Progress, Raft};

/// A configuration that the leader can propose.
pub struct ConfigurationChange {
    pub next: Configuration,
    /// The end of the log message, such as "was removed".
    pub description: &'static str,
}

/// The next configuration, and what it changes. `None` if the change was made already.
pub type NextConfiguration = Result<Option<ConfigurationChange>, ChangeOutcome<'static>>;

impl Members {
    /// The first entry of this node's leadership.
    ///
    /// In a new cluster it names the incarnations of all voters, so nothing is acknowledged before the log says who is a
    /// member (decision 0006). On old data it raises the cluster version, so each request follows an entry with a supported version.
    /// After a restore or an accepted loss it jumps, so no event gets the offset of a lost one.
    pub fn term_start_entry(&self, context: &SealContext, peers: &Peers, cx: &Context) -> Entry {
        let newest = self.configurations.newest();
        let has_all_names = newest.members().all(|member| member.incarnation != Incarnation(0));
        let is_complete =
            has_all_names && newest.producers_names_max > 0 && newest.cluster_version >= CLUSTER_VERSION_MIN;
        let follows_loss = self.follows_loss(context, &cx.raft);
        if is_complete && !follows_loss {
            return encode_noop(context);
        }
        let mut next = self.complete(newest.clone(), peers, cx);
        let SealContext { index, base_offset: first, timestamp_unix_ns, .. } = *context;
        if follows_loss {
            Arc::make_mut(&mut next.history).jump_to_time(index, first, timestamp_unix_ns);
            let next_offset = next.history.last_jump_end();
            tracing::info!(
                "events from offset {first} on may be lost, so new events begin at offset {next_offset}"
            );
        }
        self.configurations.encode_next(context, &next)
    }

    /// Whether events may be lost between the last entry and this first entry of a term.
    fn follows_loss(&self, context: &SealContext, raft: &Raft) -> bool {
        let newest = self.configurations.newest();
        let index = self.configurations.index();
        // `format` writes the first configuration of a new cluster at index 1. With `--next-offset`, the restore itself has jumped.
        let is_restored =
            !newest.has_started() && index > LogIndex(1) && newest.history.jump_at(index).is_none();
        // The voter that has accepted the loss can have been some terms behind this log.
        let last_term = raft.term_at(context.index.prev()).expect("a log knows the term of its last entry");
        is_restored || context.term.since(last_term) >= TERMS_SKIPPED / 2
    }

    /// Adds what this node knows: incarnations, the limit of producers' names, addresses. Raises the cluster version as far as
    /// possible. A new cluster gets a random id for clients (decision 0006).
    fn complete(&self, mut configuration: Configuration, peers: &Peers, cx: &Context) -> Configuration {
        let is_new = !configuration.has_started();
        for member in configuration.voters.iter_mut().chain(&mut configuration.learners) {
            if member.incarnation == Incarnation(0) {
                member.incarnation = self.accepted(member.node_id).unwrap_or(Incarnation(0));
            }
        }
        if configuration.producers_names_max == 0 {
            configuration.producers_names_max = cx.settings.producers_names_max;
        }
        let version = if self.may_raise_version(&configuration, peers, cx) {
            CLUSTER_VERSION_MAX
        } else {
            CLUSTER_VERSION_MIN
        };
        for (node, addresses) in &cx.settings.listed {
            if configuration.member(*node).is_some() {
                configuration.addresses.insert(*node, addresses.clone());
            }
        }
        if is_new {
            configuration.cluster_id = configuration.cluster_id.with_random_half(self.random);
        }
        configuration.raise_version(version);
        configuration
    }

    /// Whether all members are connected and support this release's cluster version, and no operator withholds it (decision 0006).
    fn may_raise_version(&self, configuration: &Configuration, peers: &Peers, cx: &Context) -> bool {
        let supports = |node: NodeId| {
            let peer = peers.find(node).filter(|peer| self.is_linked(peer));
            peer.and_then(|peer| peer.link).is_some_and(|link| link.protocol == Protocol::Current)
        };
        configuration.cluster_version < CLUSTER_VERSION_MAX
            && cx.settings.cluster_version_max >= CLUSTER_VERSION_MAX
            && configuration.members().all(|member| member.node_id == self.own || supports(member.node_id))
    }

    /// The configuration with a higher cluster version, once that is possible.
    pub fn with_next_version(&self, peers: &Peers, cx: &Context) -> Option<Configuration> {
        let newest = self.configurations.newest();
        self.may_raise_version(newest, peers, cx).then(|| self.complete(newest.clone(), peers, cx))
    }

    /// The configuration that names the incarnation of a standby node, once that has connected. Until then it has a pin, and a
    /// node that repairs its log takes each peer with a pin for a voter.
    pub fn with_named_standby(&self, peers: &Peers, cx: &Context) -> Option<Configuration> {
        let newest = self.configurations.newest();
        let can_name = |learner: &Member| {
            let node = learner.node_id;
            learner.incarnation == Incarnation(0) && newest.is_standby(node) && self.accepted(node).is_some()
        };
        newest.learners.iter().any(can_name).then(|| self.complete(newest.clone(), peers, cx))
    }

    /// The configuration with a new learner, or with new addresses of a member. The learner has no incarnation: the first data directory
    /// that connects is accepted, and named later. A standby node stays a standby node, also without `is_standby`.
    pub fn with_member(
        &self,
        node: NodeId,
        addresses: MemberAddresses,
        is_standby: bool,
        peers: &Peers,
        cx: &Context,
    ) -> NextConfiguration {
        let newest = self.configurations.newest();
        if is_standby && newest.is_voter(node) {
            return Err(ChangeOutcome::IsVoter);
        }
        let is_member = newest.member(node).is_some();
        let becomes_standby = is_standby && !newest.is_standby(node);
        if is_member && !becomes_standby && newest.addresses.get(&node) == Some(&addresses) {
            return Ok(None);
        }
        if !is_member && newest.members().count() == NODES_MAX {
            return Err(ChangeOutcome::TooManyMembers);
        }
        let (next, what) = if is_member {
            (newest.clone(), "has new addresses")
        } else {
            let member = Member { node_id: node, incarnation: Incarnation(0) };
            // `false` adds the member without a vote.
            (newest.with_member(member, false), "was added as a learner")
        };
        let mut next = self.complete(next, peers, cx);
        next.addresses.insert(node, addresses);
        next.standbys.extend(becomes_standby.then_some(node));
        let description = if becomes_standby { "is a standby node now" } else { what };
        Ok(Some(ConfigurationChange { next, description }))
    }

    /// The configuration after an operator's change.
    pub fn after_change(&self, change: MemberChange, peers: &Peers, cx: &Context) -> NextConfiguration {
        let MemberChange { kind, node, incarnation } = change;
        let newest = self.configurations.newest();
        let Some(member) = newest.member(node).copied() else {
            return if matches!(kind, ChangeKind::Remove | ChangeKind::RemoveAnyway) {
                Ok(None)
            } else {
                Err(ChangeOutcome::UnknownMember)
            };
        };
        let (changed, what) = match kind {
            // The leader would lead until its own removal is committed, and clients would wait for the next election.
            ChangeKind::Remove | ChangeKind::RemoveAnyway if node == self.own => {
                return Err(ChangeOutcome::IsLeader);
            }
            ChangeKind::Remove | ChangeKind::RemoveAnyway => (newest.without_member(node), "was removed"),
            ChangeKind::Promote if newest.is_voter(node) => return Ok(None),
            ChangeKind::Promote => (newest.with_member(member, true), "is a voter now"),
            ChangeKind::EndStandby if !newest.is_standby(node) => return Ok(None),
            ChangeKind::EndStandby => {
                let mut changed = newest.clone();
                changed.standbys.remove(&node);
                (changed, "is a plain learner now")
            }
            ChangeKind::BeginStandby if newest.is_voter(node) => return Err(ChangeOutcome::IsVoter),
            ChangeKind::BeginStandby if newest.is_standby(node) => return Ok(None),
            ChangeKind::BeginStandby => {
                let mut changed = newest.clone();
                changed.standbys.insert(node);
                (changed, "is a standby node now")
            }
            ChangeKind::Replace => {
                // If the operator names no incarnation, the leader takes the one that has connected or dialled lately.
                let requested = (incarnation != Incarnation(0)).then_some(incarnation);
                if requested.is_some() && requested == self.accepted(node) {
                    return Ok(None);
                }
                if node == self.own {
                    return Err(ChangeOutcome::IsLeader);
                }
                let refusal = if self.is_connected(node, &cx.raft, peers) {
                    ChangeOutcome::StillConnected
                } else {
                    ChangeOutcome::NoNewIncarnation
                };
                let found = requested.or_else(|| self.find_replacement(node, peers, cx.now_ns));
                let incarnation = found.ok_or(refusal)?;
                let what =
                    if newest.is_standby(node) { "has a new data directory" } else { "is a learner now" };
                // The new data directory lacks the log, so it starts without a vote (`false`).
                (newest.with_member(Member { node_id: node, incarnation }, false), what)
            }
        };
        let next = self.complete(changed, peers, cx);
        if kind == ChangeKind::Replace {
            self.check_membership(&next, &cx.raft)?;
            self.check_replacement(&next, node, peers, cx)?;
        }
        Ok(Some(ConfigurationChange { next, description: what }))
    }

    /// Whether the core would accept this configuration now.
    pub fn check_membership(
        &self,
        next: &Configuration,
        raft: &Raft,
    ) -> Result<Membership, ChangeOutcome<'static>> {
        // A changed configuration is invalid only if it has no voter.
        let membership = self.membership_of(next, raft.term(), raft).map_err(|_| ChangeOutcome::NoQuorum)?;
        match raft.may_change(&membership) {
            Ok(()) => Ok(membership),
            // Only a leader gets this far.
            Err(ChangeError::NotLeader | ChangeError::NotReady) => Err(ChangeOutcome::NotReady),
            Err(ChangeError::InProgress | ChangeError::TooMuch) => Err(ChangeOutcome::InProgress),
            Err(ChangeError::NotCaughtUp | ChangeError::IsStandby) => Err(ChangeOutcome::NotCaughtUp),
            Err(ChangeError::NoQuorum) => Err(ChangeOutcome::NoQuorum),
        }
    }

    /// Only an incarnation that is not connected can be replaced, and only by one that has connected lately. That protects
    /// from typing errors.
    fn check_replacement(
        &self,
        next: &Configuration,
        node: NodeId,
        peers: &Peers,
        cx: &Context,
    ) -> Result<(), ChangeOutcome<'static>> {
        if self.is_connected(node, &cx.raft, peers) {
            return Err(ChangeOutcome::StillConnected);
        }
        let present = [self.find_replacement(node, peers, cx.now_ns), self.linked_ahead(node, peers)];
        let is_present = next.member(node).is_some_and(|member| present.contains(&Some(member.incarnation)));
        if is_present { Ok(()) } else { Err(ChangeOutcome::NoNewIncarnation) }
    }

    /// An incarnation of `node` that is not accepted, but was refused lately or is connected. A peer may be connected without
    /// being accepted when it knows a later configuration, which this node has truncated.
    fn find_replacement(&self, node: NodeId, peers: &Peers, now_ns: u64) -> Option<Incarnation> {
        let accepted = self.accepted(node);
        let refused = self.refused_lately(node, now_ns);
        let refused = refused.filter(|refused| accepted != Some(*refused));
        refused.or_else(|| self.linked_ahead(node, peers).filter(|linked| accepted != Some(*linked)))
    }

    /// Whether the accepted incarnation of the peer is connected and has sent a message lately.
    fn is_connected(&self, node: NodeId, raft: &Raft, peers: &Peers) -> bool {
        peers.find(node).is_some_and(|peer| self.is_linked(peer)) && raft.was_heard_lately(node)
    }

    /// The members as this leader knows them.
    pub fn list(&self, peers: &Peers, cx: &Context) -> LeaderMembers<'static> {
        let Context { raft, log, now_ns, .. } = cx;
        let configurations = &self.configurations;
        let row = |member: &Member| {
            let node_id = member.node_id;
            let is_own = node_id == self.own;
            let stable = raft.progress(node_id).map_or(LogIndex::ZERO, Progress::stable);
            let is_connected = is_own || self.is_connected(node_id, raft, peers);
            // A connected node cannot be replaced.
            let new_incarnation = self.find_replacement(node_id, peers, *now_ns).filter(|_| !is_connected);
            MemberRow {
                node_id,
                is_voter: configurations.newest().is_voter(node_id),
                incarnation: self.accepted(node_id).unwrap_or(Incarnation(0)),
                is_connected,
                is_caught_up: is_own || raft.has_caught_up(node_id),
                stable_index: if is_own { raft.stable_index() } else { stable },
                new_incarnation: new_incarnation.unwrap_or(Incarnation(0)),
                address: cx.rings.client_addresses.of(node_id).into(),
            }
        };
        let mut rows: Vec<MemberRow<'static>> = configurations.newest().members().map(row).collect();
        rows.sort_unstable_by_key(|row| row.node_id);
        LeaderMembers {
            leader_id: self.own,
            term: raft.term(),
            configuration_index: configurations.index(),
            is_committed: configurations.index() <= log.applied().index,
            last_index: log.last().index,
            rows,
        }
    }
}
