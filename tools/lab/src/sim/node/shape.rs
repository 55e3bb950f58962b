//! The settings that all nodes of a simulated cluster share.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::sim::workload::{ServiceKind, ServiceRecord};
use tercet::agent::batcher::{BatcherLimits, RetentionSettings};
use tercet::agent::delivery::DeliveryLimits;
use tercet::agent::dispatcher::DispatcherLimits;
use tercet::archive::ArchiveLimits;
use tercet::base::ids::{ClusterId, GroupId, Incarnation, LogIndex, NodeId, Offset, Term};
use tercet::entry::{
    BatchLimits, Configuration, Durability, Entry, Member, MemberAddresses, SealContext, encode_configuration,
};
use tercet::log::{ListLimits, LogOptions};
use tercet::settings::ElectionSettings;

pub const GROUP: GroupId = GroupId(0);
pub const CLUSTER: ClusterId = ClusterId(0x7465_7263_6574);
/// The data directory of every node, on its own disk.
pub const DATA_DIR: &str = "/data";

#[derive(Clone, Debug)]
pub struct Shape {
    /// Differs from [`CLUSTER`] after a restore.
    pub cluster_id: ClusterId,
    pub nodes: u16,
    /// The nodes of the first configuration. The operator adds the others, and removes nodes, but never below this number.
    pub founders: u16,
    /// The last node, which the operator adds as a standby node. It has a slow line.
    pub standby: Option<NodeId>,
    /// The nodes start with an older build and are upgraded one by one.
    pub has_upgrades: bool,
    pub durability: Durability,
    pub segment_bytes: u64,
    pub batch: BatchLimits,
    /// Small, so that runs reach them.
    pub batcher: BatcherLimits,
    /// Small, so that subscribers are served from the log's files too.
    pub delivery: DeliveryLimits,
    /// Small, so that a segment has several topic lists, and old ones are deleted.
    pub lists: ListLimits,
    /// Small, so that files have several blocks, and are merged.
    pub archive: ArchiveLimits,
    /// The patterns of `tercet restore --keep`.
    pub kept_by_restore: &'static [&'static str],
    pub dispatcher: DispatcherLimits,
    pub election: ElectionSettings,
    /// Each start of a node has one of these. They may be equal.
    pub retention: [RetentionSettings; 2],
    pub producers_window_ns: u64,
    /// Whether the log keeps producer names from its first entry on. Otherwise the first leader that can enables it.
    pub remembers_names: bool,
    /// How many it keeps then.
    pub names_max: u32,
    /// Invoke the agents in a random order, as if each had its own thread.
    pub interleaved: bool,
    /// After this many passes over its agents, a node pauses. So messages arrive during long work, which otherwise takes no time.
    pub passes_until_pause: u64,
    /// The service in each node, and what all of them have done.
    pub service: Option<(ServiceKind, Arc<ServiceRecord>)>,
}

#[must_use]
pub fn peer_address(node: NodeId) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, node.0 as u8], 9100))
}

#[must_use]
pub fn client_address(node: NodeId) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, node.0 as u8], 9000))
}

impl Shape {
    pub fn ids(&self) -> impl Iterator<Item = NodeId> + use<> {
        (1..=self.nodes).map(NodeId)
    }

    /// The addresses of all nodes.
    #[must_use]
    pub fn addresses(&self) -> BTreeMap<NodeId, MemberAddresses> {
        let addresses =
            |node| MemberAddresses { client: client_address(node).into(), peer: peer_address(node).into() };
        self.ids().map(|node| (node, addresses(node))).collect()
    }

    /// Whether members come and go.
    #[must_use]
    pub const fn changes_members(&self) -> bool {
        self.founders < self.nodes
    }

    #[must_use]
    pub const fn log_options(&self) -> LogOptions {
        LogOptions::for_tests(GROUP, self.segment_bytes)
    }

    /// Whether entries are ever deleted from the start of the log.
    #[must_use]
    pub fn has_retention(&self) -> bool {
        self.retention.iter().any(|settings| settings.bytes.is_some() || settings.age_ns.is_some())
    }

    /// The configuration in the first log entry. It pins no incarnation.
    #[must_use]
    pub fn first_configuration(&self) -> Configuration {
        let voters = (1..=self.founders)
            .map(NodeId)
            .map(|node_id| Member { node_id, incarnation: Incarnation(0) })
            .collect();
        Configuration {
            cluster_id: self.cluster_id,
            cluster_version: 1,
            cluster_name: "simulated".to_owned(),
            durability: self.durability,
            producers_window_ns: self.producers_window_ns,
            producers_max: 1000,
            producers_names_max: if self.remembers_names { self.names_max } else { 0 },
            ids_max: 0,
            id_rules: Default::default(),
            archive: Default::default(),
            history: Default::default(),
            restore_rule: None,
            skips: Default::default(),
            voters,
            learners: Vec::new(),
            standbys: Default::default(),
            addresses: BTreeMap::new(),
        }
    }

    #[must_use]
    pub fn first_entry(&self) -> Entry {
        let context = SealContext {
            term: Term::ZERO,
            index: LogIndex(1),
            prev_chain: 0,
            base_offset: Offset(1),
            log_time_ns: 0,
            timestamp_unix_ns: 0,
        };
        encode_configuration(&context, &self.first_configuration()).expect("the first configuration is valid")
    }
}
