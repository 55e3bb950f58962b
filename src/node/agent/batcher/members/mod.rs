//! Membership: who belongs to the cluster, which incarnation of each node is accepted, and what keeps this node out. Only
//! this part changes the configurations and the hard state, which contains the accepted incarnations.
//!
//! Raft identifies a node by its id. But a node that has lost its data must not vote as if it still had it. So the configuration names an
//! *incarnation* for each member: the random number of its data directory. Until the log names one, the *pin* counts, which is stored at
//! the first contact (`contacts.rs`).
//!
//! Peers judge this node in the same way. This file collects their refusals, and logs what the operator must do.
//!
//! A peer *doubts* this node if it is connected to another process with this node's identity. This node may then run on a copied data
//! directory, so it can refuse clients.
//!
//! This file passes each new configuration to the Raft core and the conductor, and disconnects peers that are no longer accepted. A
//! configuration that can't be used stops the node.

mod changes;
mod configurations;
mod contacts;
mod hard_state;

pub use self::changes::{ConfigurationChange, NextConfiguration};
pub use self::configurations::{Configurations, Own, memberships_of, recovery_advice};
pub use self::hard_state::{Pins, halt_core};

use std::collections::{BTreeMap, BTreeSet};

use tercet_core::base::address::Address;
use tercet_core::base::clock::NS_PER_S;
use tercet_core::base::ids::{Incarnation, LogIndex, NodeId, StartId, Term};
use tercet_core::entry::{Configuration, Entry, Member, MemberAddresses};

use self::configurations::{membership_of, missing_voters, recovery_after_rollback};
use self::hard_state::HardStateWriter;
use super::context::Context;
use super::peers::{Peer, Peers};
use crate::agent::rings::DeliveryNotice;
use crate::agent::rings::commands::{BatcherReply, ConductorNotice, DialError, Exclusion};
use crate::agent::rings::control::Fatal;
use crate::log::StoredHardState;
use crate::raft::{Membership, MembershipError, Raft};

/// A refused incarnation counts as present for this long. A node dials twice a second.
const REFUSED_LIMIT_NS: u64 = 3 * NS_PER_S;
/// A peer that is connected to another process of this node repeats that at each dial. Otherwise the doubt ends after this time.
const DOUBT_NS: u64 = 3 * NS_PER_S;

/// How long a node is kept out before it logs that, and how often it repeats it.
const REPORT_AFTER_NS: u64 = 2 * NS_PER_S;
const REPORT_EVERY_NS: u64 = 30 * NS_PER_S;

struct RefusedIncarnation {
    incarnation: Incarnation,
    refused_ns: u64,
}

/// The members of the cluster, as this node knows them.
pub struct Members {
    own: NodeId,
    incarnation: Incarnation,
    /// A random number, new at each start, for the id of a new cluster.
    random: u64,
    configurations: Configurations,
    hard_state: HardStateWriter,
    /// The conductor has yet to receive the configuration in force.
    is_conductor_outdated: bool,
    /// The last incarnation of each member that was refused, and when.
    refused: BTreeMap<NodeId, RefusedIncarnation>,
    /// Peers that refuse this node.
    refused_by: BTreeMap<NodeId, Exclusion>,
    /// The start of the last copy of this node that a peer has reported. It prevents repeated warnings.
    copy: Option<StartId>,
    /// Peers that are connected to another process of this node, and when each one has last said so.
    doubted_by: BTreeMap<NodeId, u64>,
    /// A peer doubts this node, or refuses it as a copy. A copy would let clients wait for ever, or keep their events from the cluster.
    may_be_copy: bool,
    /// Half of the voters refuse this node. If it was removed or replaced while it was down, it would serve events that are erased since.
    is_excluded: bool,
    /// The index of the newest erasure in the log at the start, or zero.
    erasure_at_start: LogIndex,
    /// When this node next closes the connections of its clients.
    next_close_ns: u64,
    /// Peers that belong to another cluster.
    other_cluster: BTreeSet<NodeId>,
    /// When this node next logs why it is kept out. `None`: it is not kept out.
    next_report_ns: Option<u64>,
}

impl Members {
    pub fn new(
        own: NodeId,
        incarnation: Incarnation,
        configurations: Configurations,
        hard_state: StoredHardState,
        random: u64,
    ) -> Self {
        Self {
            own,
            incarnation,
            random,
            erasure_at_start: configurations
                .newest()
                .archive
                .newest_erasure()
                .map_or(LogIndex::ZERO, |erasure| erasure.since),
            configurations,
            hard_state: HardStateWriter::new(hard_state),
            // The conductor starts only with the newest configuration. The leader may be in the committed one.
            is_conductor_outdated: true,
            refused: BTreeMap::new(),
            refused_by: BTreeMap::new(),
            copy: None,
            doubted_by: BTreeMap::new(),
            may_be_copy: false,
            is_excluded: false,
            next_close_ns: 0,
            other_cluster: BTreeSet::new(),
            next_report_ns: None,
        }
    }

    /// The configuration in force, and the committed one.
    pub const fn configurations(&self) -> &Configurations {
        &self.configurations
    }

    /// The durable state of this node, with its writes that are under way.
    pub const fn hard_state(&self) -> &HardStateWriter {
        &self.hard_state
    }

    /// The incarnation of `node` whose messages count: as the log names it, or else as it was pinned.
    pub fn accepted(&self, node: NodeId) -> Option<Incarnation> {
        if node == self.own {
            return Some(self.incarnation);
        }
        match self.configurations.newest().member(node)?.incarnation {
            Incarnation(0) => self.hard_state.pins().get(&node).map(|pin| pin.incarnation),
            named => Some(named),
        }
    }

    /// The configuration in `entry` is committed. The conductor must learn of it too.
    pub fn commit(&mut self, entry: &Entry, peers: &Peers, cx: &mut Context) {
        self.configurations.commit(entry);
        self.pin_voters(peers, cx);
        self.is_conductor_outdated = true;
    }

    /// Whether the committed configuration has this member. It may lead while a later configuration without it is not
    /// committed.
    pub fn may_lead(&self, node: NodeId, incarnation: Incarnation) -> bool {
        let committed = self.configurations.committed();
        committed.member(node).is_some_and(|member| member.incarnation == incarnation)
    }

    /// Another incarnation of `node` than the accepted one has dialled.
    pub fn note_refused(&mut self, node: NodeId, incarnation: Incarnation, now_ns: u64) {
        if self.configurations.newest().member(node).is_some() {
            self.refused.insert(node, RefusedIncarnation { incarnation, refused_ns: now_ns });
        }
    }

    pub fn refused_lately(&self, node: NodeId, now_ns: u64) -> Option<Incarnation> {
        let RefusedIncarnation { incarnation, refused_ns } = self.refused.get(&node)?;
        (now_ns.saturating_sub(*refused_ns) <= REFUSED_LIMIT_NS).then_some(*incarnation)
    }

    /// `peer` refuses this node.
    pub fn note_refused_by(&mut self, peer: NodeId, reason: Exclusion, now_ns: u64) {
        self.refused_by.insert(peer, reason);
        if reason == Exclusion::Copy {
            self.note_doubted_by(peer, now_ns);
        }
    }

    /// `peer` is connected to another process of this node.
    pub fn note_doubted_by(&mut self, peer: NodeId, now_ns: u64) {
        self.doubted_by.insert(peer, now_ns);
    }

    /// Forgets the refusals that are over, and decides whether clients may use this node.
    fn review_refusals(&mut self, peers: &Peers, cx: &mut Context) {
        // Having a leader ends no doubt, because copies can elect their own leader. But a message from the peer does: the peer had accepted
        // this process, so the doubt comes from a copy at the peer's address.
        let has_only_refused = |peer: &Peer, doubted_ns: u64| {
            // A refusal as a copy stays valid, even if that peer goes down.
            let is_proved = self.refused_by.get(&peer.id()) == Some(&Exclusion::Copy);
            // Later dials can be refused for another reason, for example if the peer has a new disk by then.
            let is_recent = cx.now_ns < doubted_ns + DOUBT_NS;
            let is_repeated = is_recent && peer.dial_error == Some(DialError::Refused);
            peer.last_message_ns == 0 && (is_proved || is_repeated)
        };
        self.doubted_by
            .retain(|node, at_ns| peers.find(*node).is_some_and(|peer| has_only_refused(peer, *at_ns)));

        // Any other refusal is over once the peer accepts a stream, or once this node has a leader.
        let is_linked = |node: NodeId| peers.find(node).is_some_and(|peer| peer.link.is_some());
        self.refused_by.retain(|node, _| {
            self.doubted_by.contains_key(node) || (cx.raft.leader().is_none() && !is_linked(*node))
        });
        self.other_cluster.retain(|node| !cx.raft.knows_all_voters() && !is_linked(*node));

        let is_copy = self.is_refused_as(Exclusion::Copy);
        let may_be_copy = is_copy || !self.doubted_by.is_empty();
        // The old value counts too, so that the gauge is cleared when the doubt ends.
        if may_be_copy || self.may_be_copy {
            cx.counters.is_copy.set(is_copy.into());
        }
        let is_excluded = 2 * self.refused_by.len() >= self.configurations.newest().voters.len();
        self.is_conductor_outdated |= may_be_copy != self.may_be_copy || is_excluded != self.is_excluded;
        self.may_be_copy = may_be_copy;
        self.is_excluded = is_excluded;
        // The dispatcher and delivery close their clients' connections. The notice repeats each second, because a ring can be full, and the
        // conductor can still have accepted a client.
        if (is_excluded || self.refuses_requests(&cx.raft)) && cx.now_ns >= self.next_close_ns {
            self.next_close_ns = cx.now_ns + NS_PER_S;
            cx.reply(BatcherReply::CloseClients);
            let _ = cx.rings.to_delivery.push(DeliveryNotice::CloseClients);
        }
    }

    /// Whether this node answers only the requests for its status. A follower that is only doubted can still name its leader.
    pub fn refuses_requests(&self, raft: &Raft) -> bool {
        self.may_be_copy && (raft.is_leader() || self.is_refused_as(Exclusion::Copy))
    }

    fn is_refused_as(&self, reason: Exclusion) -> bool {
        self.refused_by.values().any(|given| *given == reason)
    }

    /// `peer` refuses a copy of this node. The other peers will report the same one.
    pub fn note_copy(&mut self, peer: NodeId, start: StartId) {
        if self.copy != Some(start) {
            self.copy = Some(start);
            tracing::warn!(
                "a copy of this node runs elsewhere, and was refused; this node stays in the cluster. Stop the copy: the log of \
                 node {peer} has its address"
            );
        }
    }

    /// `peer` belongs to another cluster.
    pub fn note_other_cluster(&mut self, peer: NodeId) {
        self.other_cluster.insert(peer);
    }

    /// Whether a stream to the accepted incarnation of the peer is connected.
    pub fn is_linked(&self, peer: &Peer) -> bool {
        peer.link.is_some_and(|link| Some(link.incarnation) == self.accepted(peer.id()))
    }

    /// Whether the peer's configuration, at `index`, is later than this node's. Then this node can't judge its incarnation.
    /// False for a learner without a pin, because its configuration may be one that an earlier leader has lost.
    fn has_later_configuration(&self, node: NodeId, index: LogIndex) -> bool {
        let is_learner = self.configurations.newest().learners.iter().any(|learner| learner.node_id == node);
        index > self.configurations.index() && !(is_learner && self.accepted(node).is_none())
    }

    /// The incarnation of a connected peer that knows a later configuration than this node.
    pub fn linked_ahead(&self, node: NodeId, peers: &Peers) -> Option<Incarnation> {
        let link = peers.find(node)?.link?;
        (link.configuration_index > self.configurations.index()).then_some(link.incarnation)
    }

    /// The membership for the core by a configuration that was written in `term`.
    pub fn membership_of(
        &self,
        configuration: &Configuration,
        term: Term,
        raft: &Raft,
    ) -> Result<Membership, MembershipError> {
        membership_of(configuration, &self.own(term, raft))
    }

    fn missing_voters(&self, raft: &Raft) -> Vec<NodeId> {
        let configurations = &self.configurations;
        let term = raft.term_at(configurations.index()).unwrap_or(Term::ZERO);
        missing_voters(configurations.newest(), &self.own(term, raft))
    }

    fn own(&self, term: Term, raft: &Raft) -> Own {
        let id = self.own;
        let incarnation = self.incarnation;
        let has_other_leader = raft.hard_state().has_other_leader(id, term);
        Own { id, incarnation, contacted: self.hard_state.contacted(), has_other_leader }
    }

    /// Puts the configuration of an entry that was just appended in force.
    pub fn configure(&mut self, entry: &Entry, peers: &mut Peers, cx: &mut Context) {
        let before = self.accepted_incarnations(peers);
        let previous = self.configurations.newest();
        let configuration =
            entry.view().configuration_after(Some(previous)).map_err(|error| error.to_string());
        let checked = configuration.and_then(|configuration| {
            let membership = self.membership_of(&configuration, entry.id().term, &cx.raft);
            membership.map(|membership| (configuration, membership)).map_err(|error| error.to_string())
        });
        match checked {
            Ok((configuration, membership)) => {
                self.forget_pins_of_added(&configuration, cx);
                self.configurations.push(entry.index(), configuration);
                // A leader's Raft core already got this membership with the proposal.
                if cx.raft.membership_index() < entry.index() {
                    cx.raft.membership_appended(entry.index(), membership);
                }
                self.members_changed(&before, peers, cx);
                self.pin_voters(peers, cx);
            }
            Err(error) => {
                let reason = format!("cannot use the configuration at {}: {error}", entry.id());
                cx.control.fail(Fatal::Unknown(reason));
            }
        }
    }

    /// After a truncation: puts the configuration in force that the core has gone back to.
    pub fn restore_configuration(&mut self, peers: &mut Peers, cx: &mut Context) {
        let index = cx.raft.membership_index();
        if index == self.configurations.index() {
            return;
        }
        let before = self.accepted_incarnations(peers);
        self.configurations.restore(index);
        self.members_changed(&before, peers, cx);
        self.check_contacts(&mut cx.raft);
    }

    /// A checkpoint's configuration replaces all that this node knew.
    pub fn replace_configurations(
        &mut self,
        configurations: Configurations,
        peers: &mut Peers,
        cx: &mut Context,
    ) {
        let before = self.accepted_incarnations(peers);
        self.forget_pins_of_added(configurations.newest(), cx);
        self.configurations = configurations;
        self.members_changed(&before, peers, cx);
        self.pin_voters(peers, cx);
    }

    fn accepted_incarnations(&self, peers: &Peers) -> Vec<Option<Incarnation>> {
        peers.iter().map(|peer| self.accepted(peer.id())).collect()
    }

    /// Forgets the progress of peers whose accepted incarnation is another one than `before`.
    fn members_changed(&mut self, before: &[Option<Incarnation>], peers: &mut Peers, cx: &mut Context) {
        self.is_conductor_outdated = true;
        self.show_cluster_version(cx);
        for (slot, accepted) in before.iter().enumerate() {
            let peer = peers[slot].id();
            if self.accepted(peer) != *accepted {
                cx.raft.connection_changed(peer);
                peers.replaced(slot);
            }
        }
        self.notify_of_members(peers, cx);
    }

    pub fn show_cluster_version(&self, cx: &Context) {
        let version = self.configurations.newest().cluster_version;
        cx.counters.cluster_version.set(u64::from(version));
    }

    /// Whether readers could get events whose erasure has been reported as applied by all members. That report covers neither a node that
    /// has not reached the entry that adds it, nor a node that has forgotten the commit in a restart.
    fn may_lack_erasure(&self) -> bool {
        let committed = self.configurations.committed();
        let is_other = |member: &Member| ![Incarnation(0), self.incarnation].contains(&member.incarnation);
        let uncommitted = committed.archive.index.next()..=self.configurations.newest().archive.index;
        committed.member(self.own).is_some_and(is_other) || uncommitted.contains(&self.erasure_at_start)
    }

    /// Notifies the conductor of a new configuration, and closes streams to nodes that are not accepted. Called every turn,
    /// because a ring may be full.
    pub fn notify_of_members(&mut self, peers: &mut Peers, cx: &mut Context) {
        let configurations = &self.configurations;
        let index = configurations.index();
        if self.is_conductor_outdated {
            let configuration = Box::new(configurations.newest().clone());
            let committed = configurations.committed().members().copied().collect();
            let id_for_clients = configurations.id_for_clients(cx.settings.cluster_id);
            cx.counters.cluster_id_low.set(id_for_clients.map_or(0, |id| id.0 as u64));
            // Without the id, the conductor refuses new publishers and subscribers, which a possible copy must not serve.
            let id_for_clients =
                id_for_clients.filter(|_| !self.may_be_copy && !self.is_excluded && !self.may_lack_erasure());
            let notice = ConductorNotice::Configuration { index, configuration, committed, id_for_clients };
            let sent = cx.rings.to_conductor.push(notice);
            self.is_conductor_outdated = sent.is_err();
        }
        for slot in 0..peers.len() {
            let peer = &peers[slot];
            // A peer that knows a later configuration may be a member by that one.
            let outdated = peer.link.filter(|link| {
                !self.has_later_configuration(peer.id(), link.configuration_index) && !peer.is_closing
            });
            if let Some(link) = outdated
                && !self.is_linked(peer)
                && !self.may_lead(peer.id(), link.incarnation)
            {
                peers.disconnect(slot);
            }
        }
    }

    /// In a new cluster, whose log names no incarnations yet: allows the core to campaign and to vote once this node has
    /// contacted all voters (decision 0006).
    pub fn check_contacts(&mut self, raft: &mut Raft) {
        if !raft.knows_all_voters() && self.missing_voters(raft).is_empty() {
            tracing::info!("connected to all voters");
            raft.voters_contacted();
        }
    }

    /// Whether other nodes refuse this one, its data directory was rolled back, or it has not contacted all voters of a new
    /// cluster.
    pub fn is_kept_out(&self, raft: &Raft) -> bool {
        !self.refused_by.is_empty() || self.hard_state.is_rolled_back() || !raft.knows_all_voters()
    }

    /// Drops outdated refusals, and closes the clients' connections if this node may be a copy. Also sets the gauges, and logs from time to
    /// time what keeps this node out of the cluster.
    pub fn report_if_kept_out(&mut self, peers: &Peers, cx: &mut Context) {
        self.review_refusals(peers, cx);
        if !self.is_kept_out(&cx.raft) {
            if self.next_report_ns.take().is_some() {
                cx.counters.voters_unmet.set(0);
                cx.counters.refused_by.set(0);
                cx.counters.unknown_to.set(0);
                cx.counters.other_cluster.set(0);
            }
            return;
        }
        let missing = self.missing_voters(&cx.raft);
        cx.counters.voters_unmet.set(missing.len() as u64);
        let refused_by = &self.refused_by;
        cx.counters.refused_by.set(refused_by.len() as u64);
        let is_unknown = refused_by.values().all(|reason| *reason == Exclusion::NoMember);
        cx.counters.unknown_to.set(if is_unknown { refused_by.len() as u64 } else { 0 });
        cx.counters.other_cluster.set(self.other_cluster.len() as u64);
        let report_ns = *self.next_report_ns.get_or_insert(cx.now_ns + REPORT_AFTER_NS);
        if cx.now_ns >= report_ns {
            self.next_report_ns = Some(cx.now_ns + REPORT_EVERY_NS);
            tracing::warn!("{}", self.describe_exclusion(&missing, cx));
        }
    }

    fn describe_exclusion(&self, missing: &[NodeId], cx: &Context) -> String {
        let id = self.own;
        let configurations = &self.configurations;
        let list = |nodes: &mut dyn Iterator<Item = &NodeId>| {
            nodes.map(ToString::to_string).collect::<Vec<_>>().join(", ")
        };
        let plural = if self.refused_by.len() > 1 { "s" } else { "" };
        let refused_by = format!("node{plural} {}", list(&mut self.refused_by.keys()));
        if self.is_refused_as(Exclusion::Copy) {
            format!(
                "this node takes no part: its data directory is a copy of node {id}, which runs (refused by {refused_by}). Stop it. \
                 To make a second cluster from a copy, use `tercet restore`"
            )
        } else if self.hard_state.is_rolled_back() {
            format!(
                "node {id} takes no part: its data directory was rolled back to an older copy, so events that it \
                 acknowledged may be missing; start all other nodes first; {}",
                recovery_after_rollback(configurations.newest(), id)
            )
        } else if self.is_refused_as(Exclusion::OtherIncarnation) {
            // A node that has just joined does not know the members.
            let advice = if configurations.index() == LogIndex::ZERO {
                format!("run `tercet member replace --servers LIST --node {id}`")
            } else {
                recovery_advice(configurations.newest(), id)
            };
            format!(
                "this node takes no part: it was refused by {refused_by}, whose cluster knows another incarnation of it; {advice}"
            )
        } else if !self.other_cluster.is_empty() {
            describe_other_cluster(id, &list(&mut self.other_cluster.iter()))
        } else if configurations.index() == LogIndex::ZERO {
            let address = |of: fn(&MemberAddresses) -> &Address| {
                cx.settings.listed.get(&id).map_or_else(|| "ADDRESS".to_owned(), |own| of(own).to_string())
            };
            format!(
                "node {id} waits to be added to the cluster: run `tercet member add --servers LIST --node {id} --client {} \
                 --peer {}`; for a standby node, add --standby",
                address(|own| &own.client),
                address(|own| &own.peer)
            )
        } else if !self.refused_by.is_empty() {
            format!(
                "node {id} takes no part: it was removed from the cluster (refused by {refused_by}); stop it, or add it \
                 again with `tercet member add`"
            )
        } else if missing == [id] {
            format!("node {id} has joined a cluster and waits for its leader")
        } else {
            format!(
                "waiting for node {}: a new cluster starts once all its nodes have connected to each other",
                list(&mut missing.iter())
            )
        }
    }
}

fn describe_other_cluster(id: NodeId, others: &str) -> String {
    format!(
        "node {id} takes no part: its data directory belongs to another cluster than node {others}. If that cluster runs, keep \
         this directory, set data_dir to a new one, and run `tercet format --join`. If all nodes are new, format them with the \
         same settings"
    )
}

#[cfg(test)]
mod tests {
    use tercet_core::base::ids::{EntryId, Incarnation, LogIndex, NodeId, StartId, Term};
    use tercet_core::entry::encode_configuration;

    use super::configurations::{Configurations, tests::configuration};
    use super::{Members, Pins, REFUSED_LIMIT_NS};
    use crate::agent::batcher::log_tail::{LogPosition, LogTail};
    use crate::agent::batcher::recent_chains::RecentChains;
    use crate::log::{Pin, StoredHardState};

    fn members(pins: Pins) -> Members {
        let first = configuration(&[(1, 0), (2, 22), (3, 33)], &[]);
        let id = EntryId::new(Term(0), LogIndex(1));
        let log = LogTail::new(LogPosition::START, Vec::new(), RecentChains::default(), 0, 0);
        let entry = encode_configuration(&log.next_context(id, 0, 0), &first).unwrap();
        let committed = tercet_core::entry::WholeConfiguration::read(&entry.view(), None).unwrap();
        let configurations = Configurations::new(crate::raft::InForce::new(LogIndex(1), first), committed);
        let hard_state = StoredHardState { pins, ..StoredHardState::default() };
        Members::new(NodeId(3), Incarnation(7), configurations, hard_state, 0)
    }

    #[test]
    fn log_names_the_accepted_incarnation_or_a_pin_does() {
        let pin = |word| Pin { incarnation: Incarnation(word), start: StartId::default() };
        let pins = [(NodeId(1), pin(11)), (NodeId(2), pin(99)), (NodeId(4), pin(44))].into();
        let members = members(pins);
        let accepted = [1, 2, 3, 4].map(|id| members.accepted(NodeId(id)).map(|word| word.0));
        assert_eq!(accepted, [Some(11), Some(22), Some(7), None]);
    }

    #[test]
    fn refused_incarnation_is_present_for_a_while() {
        let mut members = members(Pins::new());
        members.note_refused(NodeId(2), Incarnation(23), 10);
        members.note_refused(NodeId(9), Incarnation(90), 10);
        let refused = |node, after_ns| members.refused_lately(NodeId(node), 10 + after_ns);
        assert_eq!(refused(2, REFUSED_LIMIT_NS), Some(Incarnation(23)));
        assert_eq!([refused(2, REFUSED_LIMIT_NS + 1), refused(9, 0)], [None, None], "9 is no member");
    }
}
