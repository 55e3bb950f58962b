//! Formats a data directory: writes the identity of a new node and the first log entry.
//!
//! `log::format` writes the files. This module derives their contents from the settings, and checks that an existing directory belongs to
//! this node. `tercet format` and local clusters format directories. A starting node uses `check_owner`, so that it never runs on another
//! node's data.

use std::path::PathBuf;

use tercet_core::base::ids::{ClusterId, Incarnation, NodeId};
use tercet_core::base::limits::NODE_ID_MAX;
use tercet_core::entry::{Entry, SealContext, encode_configuration};

use super::{GROUP, NodeFailure};
use crate::config::Settings;
use crate::log::{self, Disk, Identity, IdentityError, LogError, LogOptions, RealDisk};

/// The node id in a backup. No node can use it.
pub const NO_NODE: NodeId = NodeId(NODE_ID_MAX + 1);

/// The identity in a formatted data directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Formatted {
    /// The cluster id.
    pub cluster_id: ClusterId,
    /// The node id.
    pub node_id: NodeId,
    /// A random number that identifies this data directory.
    pub incarnation: Incarnation,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The directory was already formatted.
    pub was_formatted: bool,
    /// The directory was already formatted, and its log contains a cluster without any other node.
    pub is_alone: bool,
    /// The cluster's id for clients, if the log shows that the cluster has started.
    pub started_id: Option<ClusterId>,
}

/// The identity of a data directory that is already formatted for this node and cluster, also if the node was used since.
/// `None` without an identity. Syncs the directory, but changes no file.
///
/// # Errors
/// The directory belongs to another node or cluster, or its identity is damaged.
pub fn find_formatted(settings: &Settings) -> Result<Option<Formatted>, NodeFailure> {
    let data_dir = &settings.data_dir;
    let identity = match Identity::read(&RealDisk, data_dir) {
        Err(IdentityError::NotFormatted { .. }) => return Ok(None),
        read => read.map_err(LogError::from)?,
    };
    // A node that has not joined its cluster yet has no configuration.
    let configuration = log::read_configuration(&RealDisk, data_dir, &log_options(settings)?);
    let name = configuration.as_ref().map(|configuration| configuration.cluster_name.as_str());
    check_owner(settings, identity.node_id, name)?;
    // An earlier call may have been killed before its last sync.
    RealDisk.sync_dir(data_dir).map_err(LogError::from)?;
    Ok(Some(Formatted {
        cluster_id: identity.cluster_id,
        node_id: identity.node_id,
        incarnation: identity.incarnation,
        data_dir: data_dir.clone(),
        was_formatted: true,
        is_alone: configuration
            .as_ref()
            .is_some_and(|configuration| configuration.members().count() - configuration.standbys.len() < 2),
        started_id: configuration.and_then(|found| found.id_for_clients(identity.cluster_id)),
    }))
}

/// Checks that a data directory with this node id and cluster name is the one that the settings mean.
pub(super) fn check_owner(
    settings: &Settings,
    node_id: NodeId,
    cluster: Option<&str>,
) -> Result<(), NodeFailure> {
    if node_id == settings.node_id && cluster.is_none_or(|name| name == settings.cluster) {
        return Ok(());
    }
    let dir = settings.data_dir.display();
    if node_id == NO_NODE {
        let what = format!("{dir} contains a backup; use `tercet restore` with another data_dir");
        return Err(NodeFailure::Mismatch(what));
    }
    Err(NodeFailure::Mismatch(format!(
        "{dir} belongs to node {node_id}{}, but the settings are for node {} of '{}'; correct data_dir, node_id or cluster",
        cluster.map(|name| format!(" of the cluster '{name}'")).unwrap_or_default(),
        settings.node_id,
        settings.cluster
    )))
}

/// # Errors
/// The size of the segments is not allowed.
pub fn log_options(settings: &Settings) -> Result<LogOptions, NodeFailure> {
    let options = LogOptions::new(GROUP, settings.log.segment_bytes);
    let options = options.map_err(|error| NodeFailure::Unusable(error.to_string()))?;
    Ok(options.with_recycling(settings.log.recycles_segments))
}

/// Formats a new or empty data directory for a node of a new cluster. Does nothing if the directory is already formatted for
/// this node and unused.
///
/// The first entry of the log is identical on all nodes of a cluster, because it contains only settings that they share
/// (rule 13).
///
/// # Errors
/// The directory contains anything else, or the disk fails.
pub fn format(settings: &Settings) -> Result<Formatted, NodeFailure> {
    let cluster_id = settings.cluster_id();
    let first = encode_configuration(&SealContext::FIRST, &settings.first_configuration(cluster_id))
        .map_err(|error| NodeFailure::Unusable(error.to_string()))?;
    format_directory(settings, cluster_id, Some(&first))
}

/// Formats a new or empty data directory for a node that joins an existing cluster. Its log stays empty until the cluster
/// has added the node.
///
/// # Errors
/// Like [`format`].
pub fn format_to_join(settings: &Settings, cluster_id: ClusterId) -> Result<Formatted, NodeFailure> {
    format_directory(settings, cluster_id, None)
}

fn format_directory(
    settings: &Settings,
    cluster_id: ClusterId,
    first: Option<&Entry>,
) -> Result<Formatted, NodeFailure> {
    let incarnation = random_incarnation()?;
    let identity = Identity { cluster_id, node_id: settings.node_id, incarnation };
    let found = log::format(&RealDisk, &settings.data_dir, identity, first, &log_options(settings)?)?;
    Ok(Formatted {
        cluster_id: found.cluster_id,
        node_id: found.node_id,
        incarnation: found.incarnation,
        data_dir: settings.data_dir.clone(),
        was_formatted: found != identity,
        is_alone: false,
        started_id: None,
    })
}

/// # Errors
/// The system has no random numbers.
pub fn random_incarnation() -> Result<Incarnation, NodeFailure> {
    let mut random = [0u8; 16];
    let filled = rustix::rand::getrandom(&mut random, rustix::rand::GetRandomFlags::empty());
    if filled.is_err() || u128::from_le_bytes(random) == 0 {
        return Err(NodeFailure::Unusable("cannot read random numbers from the system".to_owned()));
    }
    Ok(Incarnation(u128::from_le_bytes(random)))
}
