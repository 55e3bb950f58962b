//! The cluster's configuration as this node's log says it: the one in force, and the last committed one.
//!
//! A configuration is in force as soon as it is appended, but a truncation can still remove it. So a node needs both. This file also
//! converts a configuration to the Raft core's membership, which knows no incarnations, and words the advice for a refused node.
//!
//! `Incarnation(0)` means that the configuration doesn't *name* the member's data directory yet (rule 13). This file writes no files.

use tercet_core::base::ids::{ClusterId, Incarnation, LogIndex, NodeId};
use tercet_core::base::limits::ENTRY_BYTES_MAX;
use tercet_core::entry::{
    Configuration, Entry, Member, SealContext, WholeConfiguration, encode_configuration,
};

use crate::raft::{InForce, Membership, MembershipError, MembershipLog};

/// The configuration in force and the committed one. All of them have the whole list of erasures.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Configurations {
    all: InForce<Configuration>,
    committed: WholeConfiguration,
}

impl Configurations {
    /// `committed` has the oldest of them all.
    pub const fn new(all: InForce<Configuration>, committed: WholeConfiguration) -> Self {
        Self { all, committed }
    }

    /// A configuration was appended. It is in force from now on, before it is committed.
    ///
    /// # Panics
    /// When the entry is not after the last configuration.
    pub fn push(&mut self, index: LogIndex, configuration: Configuration) {
        self.all.push(index, configuration);
    }

    /// A truncation has removed the configuration in force. The one at `index` takes its place.
    pub fn restore(&mut self, index: LogIndex) {
        self.all.truncate_from(index.next());
        assert_eq!(self.index(), index, "a truncation restores a configuration that was appended");
    }

    pub fn commit(&mut self, entry: &Entry) {
        self.committed = WholeConfiguration::read(&entry.view(), Some(&self.committed.configuration))
            .expect("the entry was read when it was appended");
        self.all.committed(entry.index());
    }

    /// The entry that puts `next` in force.
    pub fn encode_next(&self, context: &SealContext, next: &Configuration) -> Entry {
        let entry = encode_configuration(context, &next.shorten_after(self.newest()))
            .expect("a checked configuration stays valid");
        assert!(entry.len_bytes() <= ENTRY_BYTES_MAX, "an entry inherits the older erasures");
        entry
    }

    /// The configuration in force, committed or not.
    pub const fn newest(&self) -> &Configuration {
        self.all.newest()
    }

    /// The entry with the configuration in force.
    pub const fn index(&self) -> LogIndex {
        self.all.index()
    }

    /// The last committed configuration. The first one of a log counts as committed: `tercet format` writes it.
    pub fn committed(&self) -> Configuration {
        self.committed.configuration.clone()
    }

    /// The id for clients. `None` before this node has committed it. `formatted` is the id in the data directory.
    pub fn id_for_clients(&self, formatted: ClusterId) -> Option<ClusterId> {
        self.committed.configuration.id_for_clients(formatted)
    }

    pub const fn committed_entry(&self) -> &WholeConfiguration {
        &self.committed
    }
}

/// This node, as far as its membership depends on it.
pub struct Own {
    pub id: NodeId,
    /// The incarnation of this node's data directory.
    pub incarnation: Incarnation,
    /// The peers whose incarnation this node has stored durably.
    pub contacted: Vec<NodeId>,
    /// Another node has begun the current term, after the configuration was written.
    pub has_other_leader: bool,
}

/// The voters whose incarnation the log does not name, and which this node has not contacted yet.
///
/// The only voter of a new cluster begins every term itself. If another node began one, this node has joined a cluster
/// that has grown since, and has not received its later configurations yet. Then the result contains this node itself.
pub fn missing_voters(configuration: &Configuration, own: &Own) -> Vec<NodeId> {
    let unnamed = configuration.voters.iter().filter(|voter| voter.incarnation == Incarnation(0));
    let has_joined = own.has_other_leader && configuration.voters.len() == 1;
    let is_missing =
        |voter: &NodeId| if *voter == own.id { has_joined } else { !own.contacted.contains(voter) };
    unnamed.map(|voter| voter.node_id).filter(is_missing).collect()
}

/// The membership for the core of the node `own`.
///
/// A node takes no part in elections if the configuration names another incarnation of it (PITFALLS 48). It does not
/// campaign before it has contacted all voters that are not named.
///
/// # Errors
/// The configuration is invalid. No decoder returns such a one.
pub fn membership_of(configuration: &Configuration, own: &Own) -> Result<Membership, MembershipError> {
    let ids = |members: &[Member]| members.iter().map(|member| member.node_id).collect();
    let mut membership = Membership::new(ids(&configuration.voters), ids(&configuration.learners))?
        .with_standbys(configuration.standbys.iter().copied().collect());
    if !missing_voters(configuration, own).is_empty() {
        membership = membership.waiting_for_voters();
    }
    let named = configuration.member(own.id).map_or(Incarnation(0), |member| member.incarnation);
    let is_replaced = named != Incarnation(0) && named != own.incarnation;
    Ok(if is_replaced { membership.with_replaced(own.id) } else { membership })
}

/// The memberships of a recovered log.
pub fn memberships_of(
    configurations: &InForce<Configuration>,
    own: &Own,
) -> Result<MembershipLog, MembershipError> {
    configurations.try_map(|configuration| membership_of(configuration, own))
}

/// Whether the other members can be a quorum without this node.
fn can_replace(configuration: &Configuration, node: NodeId) -> bool {
    configuration.is_standby(node) || configuration.members().count() - configuration.standbys.len() > 2
}

/// How to bring back a node whose incarnation the cluster refuses.
pub fn recovery_advice(configuration: &Configuration, node: NodeId) -> String {
    if !can_replace(configuration, node) {
        // One of two nodes is no quorum, so it cannot change the configuration.
        return "a cluster of two cannot replace a data directory: put the old one back".to_owned();
    }
    // The first leader names all incarnations.
    let is_new_cluster = configuration.members().all(|member| member.incarnation == Incarnation(0));
    let otherwise = if is_new_cluster { "; only if no node has events, format all again" } else { "" };
    // The text is short, because it must fit into the message that refuses the node.
    format!(
        "if it belongs to this cluster and lost its data, run `tercet member replace --servers LIST --node {node}`{otherwise}"
    )
}

/// How to bring back a node whose data directory was rolled back.
pub fn recovery_after_rollback(configuration: &Configuration, node: NodeId) -> String {
    let accept_loss =
        "start it once with --accept-loss, which discards acknowledged events that no other node has";
    if !can_replace(configuration, node) {
        return format!("then {accept_loss}");
    }
    format!(
        "once they have a leader, move this data directory away, format a new one with `tercet format --join`, start node {node}, and run `tercet member \
         replace --servers LIST --node {node}`; only if they cannot elect a leader without node {node}, {accept_loss}"
    )
}

#[cfg(test)]
pub mod tests {
    use tercet_core::base::ids::{ClusterId, Incarnation, LogIndex, NodeId};
    use tercet_core::entry::{Configuration, Durability, Member};

    use super::{Own, membership_of, memberships_of, missing_voters};
    use crate::raft::InForce;

    const OWN: NodeId = NodeId(3);

    fn own(contacted: &[u16], has_other_leader: bool) -> Own {
        let contacted = contacted.iter().copied().map(NodeId).collect();
        Own { id: OWN, incarnation: Incarnation(33), contacted, has_other_leader }
    }

    pub fn configuration(voters: &[(u16, u128)], learners: &[(u16, u128)]) -> Configuration {
        let members = |list: &[(u16, u128)]| {
            list.iter()
                .map(|&(id, word)| Member { node_id: NodeId(id), incarnation: Incarnation(word) })
                .collect()
        };
        Configuration {
            cluster_id: ClusterId(1),
            cluster_version: 1,
            cluster_name: "test".to_owned(),
            durability: Durability::Disk,
            producers_window_ns: 1,
            producers_max: 1,
            producers_names_max: 0,
            ids_max: 0,
            id_rules: Default::default(),
            archive: Default::default(),
            history: Default::default(),
            restore_rule: None,
            skips: Default::default(),
            voters: members(voters),
            learners: members(learners),
            standbys: Default::default(),
            addresses: std::collections::BTreeMap::new(),
        }
    }

    #[test]
    fn core_gets_all_memberships_that_a_truncation_could_restore() {
        let mut all = InForce::new(LogIndex(1), configuration(&[(1, 0), (2, 0), (3, 0)], &[]));
        all.push(LogIndex(5), configuration(&[(1, 11), (2, 22)], &[(3, 33)]));
        all.push(LogIndex(9), configuration(&[(1, 11), (2, 22), (3, 99)], &[]));
        let mut log = memberships_of(&all, &own(&[], false)).unwrap();
        assert_eq!(log.index(), LogIndex(9));
        assert!(log.newest().is_replaced(OWN) && !log.newest().is_voter(OWN), "another incarnation is named");
        assert!(log.truncate_from(LogIndex(9)));
        assert_eq!((log.index(), log.newest().voters().len()), (LogIndex(5), 2));
        assert!(
            log.newest().contains(OWN) && !log.newest().is_replaced(OWN),
            "a learner with this incarnation"
        );
        assert!(log.truncate_from(LogIndex(4)));
        assert!(log.newest().is_voter(OWN), "any incarnation");
        assert!(!log.truncate_from(LogIndex(1)), "one always remains");
    }

    #[test]
    fn node_waits_for_voters_that_are_neither_named_nor_contacted() {
        let configuration = configuration(&[(1, 11), (2, 0), (3, 0), (4, 0)], &[(5, 0)]);
        let missing = |contacted: &[u16]| {
            let own = own(contacted, true);
            let membership = membership_of(&configuration, &own).unwrap();
            (missing_voters(&configuration, &own).len(), membership.is_waiting_for_voters())
        };
        assert_eq!([missing(&[]), missing(&[1, 4]), missing(&[2, 4])], [(2, true), (1, true), (0, false)]);
    }

    #[test]
    fn only_voter_waits_if_another_node_has_led() {
        let missing = |voters, has_other_leader| {
            let configuration = configuration(voters, &[]);
            let own = own(&[], has_other_leader);
            let membership = membership_of(&configuration, &own).unwrap();
            (missing_voters(&configuration, &own), membership.is_waiting_for_voters())
        };
        assert_eq!(missing(&[(3, 0)], true), (vec![OWN], true), "it has joined a cluster that began with it");
        assert_eq!(missing(&[(3, 0)], false), (vec![], false), "it begins a cluster");
        assert_eq!(missing(&[(3, 33)], true), (vec![], false), "the others were removed");
    }
}
