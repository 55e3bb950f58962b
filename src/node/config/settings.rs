//! Loads [`Settings`], and derives values from them: addresses, the cluster's id and the first log entry.
//!
//! The struct and its keys are in `src/node/settings/`, because lower layers need them too.
//!
//! Loading reads the configuration file. No function here writes a file or the log.

use std::collections::BTreeMap;
use std::path::PathBuf;

use sha2::{Digest, Sha256};
use tercet_core::base::ids::{ClusterId, Incarnation, NodeId};
use tercet_core::entry::{CLUSTER_VERSION_FIRST, Configuration, Member, MemberAddresses};

use super::error::ConfigError;
use super::file::File;
use super::raw::Flag;
use super::sources::{Sources, read_settings};
use crate::settings::{LogSettings, NodeAddresses, Settings, Token};

impl LogSettings {
    /// Additional bytes to keep for members that are behind. The default is four segments.
    #[must_use]
    pub fn retention_slack_bytes(&self) -> u64 {
        self.retention_slack_bytes.unwrap_or(4 * self.segment_bytes)
    }
}

#[doc(hidden)]
impl Settings {
    /// Reads file, environment and flags.
    ///
    /// # Errors
    /// [`ConfigError`] for the first problem.
    pub fn load(sources: &Sources) -> Result<Self, ConfigError> {
        super::validate::validate(&sources.read()?)
    }

    /// Like [`load`](Self::load), but if nothing sets the id of this node: the settings of all nodes in the file.
    ///
    /// # Errors
    /// [`ConfigError`] for the first problem.
    pub fn load_all(sources: &Sources) -> Result<Vec<Self>, ConfigError> {
        sources.read()?.for_each_node().iter().map(super::validate::validate).collect()
    }

    /// The nodes in the file. Other settings may be missing.
    ///
    /// # Errors
    /// [`ConfigError`] for the first problem.
    pub fn load_nodes(sources: &Sources) -> Result<Vec<NodeAddresses>, ConfigError> {
        super::validate::parse_nodes(&sources.read()?)
    }

    /// The settings, and where each one comes from that is not a default: a line of the file, a variable or a flag.
    ///
    /// # Errors
    /// [`ConfigError`] for the first problem.
    pub fn load_with_origins(sources: &Sources) -> Result<(Self, BTreeMap<String, String>), ConfigError> {
        let raw = sources.read()?;
        Ok((super::validate::validate(&raw)?, raw.origins()))
    }

    /// Like [`load`](Self::load), but takes the name and the text of the file.
    ///
    /// # Errors
    /// [`ConfigError`] for the first problem.
    ///
    /// # Panics
    /// If a flag has an unknown key. This is a bug in the caller.
    pub fn parse(
        file: Option<(&str, &str)>,
        environment: &[(String, String)],
        flags: &[Flag],
    ) -> Result<Self, ConfigError> {
        let file = file.map(|(name, text)| File { name, text });
        super::validate::validate(&read_settings(file, environment, flags)?)
    }

    /// Default settings. `nodes` are sorted, but nothing is checked.
    #[must_use]
    pub fn with_defaults(cluster: &str, node_id: NodeId, data_dir: PathBuf, nodes: &[NodeAddresses]) -> Self {
        let mut nodes = nodes.to_vec();
        nodes.sort_by_key(|node| node.id);
        Self { cluster: cluster.to_owned(), node_id, data_dir, nodes, ..Self::defaults() }
    }

    /// The id of a new cluster; see [`cluster_id`]. Existing data directories contain theirs.
    #[must_use]
    pub fn cluster_id(&self) -> ClusterId {
        cluster_id(&self.cluster, &self.token, &self.nodes.iter().map(|node| node.id).collect::<Vec<_>>())
    }

    /// This node's addresses.
    ///
    /// # Panics
    /// If `node_id` is not in `nodes`. Checked settings always contain it.
    #[must_use]
    pub fn own(&self) -> &NodeAddresses {
        self.node(self.node_id).expect("node_id is in the list of nodes")
    }

    /// The addresses of a node.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<&NodeAddresses> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// All nodes except this one, sorted by id.
    pub fn others(&self) -> impl Iterator<Item = &NodeAddresses> {
        self.nodes.iter().filter(|node| node.id != self.node_id)
    }

    /// Whether this node listens for more than its own machine.
    #[must_use]
    pub fn is_reachable_from_other_machines(&self) -> bool {
        let own = self.own();
        let listen = &self.listen;
        let client = listen.client.unwrap_or_else(|| own.client.to_listen());
        let peer = listen.peer.unwrap_or_else(|| own.peer.to_listen());
        [client, peer].iter().any(|address| !address.ip().to_canonical().is_loopback())
    }

    /// The addresses of all listed nodes.
    #[must_use]
    pub fn addresses(&self) -> BTreeMap<NodeId, MemberAddresses> {
        let addresses =
            |node: &NodeAddresses| MemberAddresses { client: node.client.clone(), peer: node.peer.clone() };
        self.nodes.iter().map(|node| (node.id, addresses(node))).collect()
    }

    /// The configuration that `format` writes as the first log entry. All nodes are voters, and their incarnations are
    /// pinned at first contact. It contains only values that all nodes share, so it is identical on every node (rule 13).
    #[must_use]
    pub fn first_configuration(&self, cluster_id: ClusterId) -> Configuration {
        let member = |node: &NodeAddresses| Member { node_id: node.id, incarnation: Incarnation::default() };
        Configuration {
            cluster_id,
            cluster_version: CLUSTER_VERSION_FIRST,
            cluster_name: self.cluster.clone(),
            durability: self.log.durability,
            producers_window_ns: self.producers.window_ns,
            producers_max: self.producers.max,
            // Must stay 0, so that new nodes of an older cluster write the same first entry. The first leader sets the
            // limit (decision 0003).
            producers_names_max: 0,
            ids_max: 0,
            id_rules: Default::default(),
            archive: Default::default(),
            history: Default::default(),
            restore_rule: None,
            skips: Default::default(),
            voters: self.nodes.iter().map(member).collect(),
            learners: Vec::new(),
            standbys: Default::default(),
            addresses: BTreeMap::new(),
        }
    }
}

/// The first 128 bits (big-endian) of SHA-256 over:
///
/// ```text
/// "tercet cluster id 1\n" | u32 bytes, name | u32 bytes, token (empty: none) | u16 count, u16 node ids, sorted
/// ```
///
/// with little-endian numbers. This must never change: data directories contain it, and handshakes compare it.
#[must_use]
pub fn cluster_id(name: &str, token: &Token, node_ids: &[NodeId]) -> ClusterId {
    let mut sorted: Vec<u16> = node_ids.iter().map(|id| id.0).collect();
    sorted.sort_unstable();
    let mut hasher = Sha256::new();
    hasher.update(b"tercet cluster id 1\n");
    for text in [name, &token.0] {
        hasher.update((text.len() as u32).to_le_bytes());
        hasher.update(text);
    }
    hasher.update((sorted.len() as u16).to_le_bytes());
    for id in sorted {
        hasher.update(id.to_le_bytes());
    }
    let digest = hasher.finalize();
    let mut first = [0; 16];
    first.copy_from_slice(&digest[..16]);
    ClusterId(u128::from_be_bytes(first))
}
