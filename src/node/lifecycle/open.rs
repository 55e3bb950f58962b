//! Opens a data directory and checks that it matches the settings.
//!
//! `agent::boot` does the recovery, which can change the files. This module refuses the directory of another node or cluster, and warns
//! of settings that the configuration in the log overrides. It also describes what the started node waits for.

use tercet_core::base::ids::{Incarnation, LogIndex, NodeId};
use tercet_core::base::limits::{CLUSTER_VERSION_MIN, PREVIOUS_RELEASE};
use tercet_core::entry::{Configuration, Member};

use super::format::{check_owner, log_options};
use super::{GROUP, NodeFailure};
use crate::agent::batcher::BatcherStart;
use crate::agent::boot::{BootError, Booted, boot_with};
use crate::archive::{Origins, delete_marks};
use crate::config::Settings;
use crate::log::layout::group_dir;
use crate::log::{Disk, DiskErrorKind, Identity, LogError, LogOptions, read_configuration};

/// Checks, locks and recovers the data directory. With `reads_all`, it checks all log entries.
pub(super) fn open<D: Disk + Clone>(
    disk: &D,
    settings: &Settings,
    accept_loss: bool,
    reads_all: bool,
) -> Result<Booted<D>, NodeFailure> {
    let identity = Identity::read(disk, &settings.data_dir).map_err(LogError::from)?;
    check_owner(settings, identity.node_id, None)?;
    // For a log without a configuration: this node is a learner (`false`) without a known incarnation (0), and all others are voters.
    let own = Member { node_id: settings.node_id, incarnation: Incarnation(0) };
    let joining = settings.first_configuration(identity.cluster_id).with_member(own, false);
    let options = log_options(settings)?;
    check_held_version(disk, settings, &options)?;
    let options = if reads_all { options.with_full_read() } else { options };
    let booted = boot_with(disk.clone(), &settings.data_dir, options, accept_loss, Some(&joining)).map_err(
        |error| match error {
            BootError::Log(LogError::Disk(error)) if error.kind() == DiskErrorKind::Locked => {
                NodeFailure::Mismatch(format!(
                    "{} is in use by another process; stop that process first",
                    settings.data_dir.display()
                ))
            }
            error => error.into(),
        },
    )?;
    let configuration = booted.start.configurations.newest();
    // A node that joins a restored cluster first receives the configurations of the old one.
    if configuration.cluster_id.has_same_origin(identity.cluster_id) {
        check_configuration(settings, configuration)?;
    }
    let group_dir = group_dir(&settings.data_dir, GROUP);
    Origins::read(disk, &group_dir, identity.incarnation, &configuration.history)?.check()?;
    delete_marks(disk, &group_dir)?;
    Ok(booted)
}

/// Refuses to hold data at a version that this release can't run. The first leader would raise it, and so close the operator's way back.
/// This changes nothing, so the old release still opens the directory.
fn check_held_version<D: Disk>(
    disk: &D,
    settings: &Settings,
    options: &LogOptions,
) -> Result<(), NodeFailure> {
    let held = settings.cluster_version_max;
    let has_risen = || {
        let configuration = read_configuration(disk, &settings.data_dir, options);
        configuration.is_some_and(|configuration| configuration.cluster_version >= CLUSTER_VERSION_MIN)
    };
    if held >= CLUSTER_VERSION_MIN || has_risen() {
        return Ok(());
    }
    Err(NodeFailure::Mismatch(format!(
        "cluster_version_max is {held}, but this release needs at least {CLUSTER_VERSION_MIN}; remove the setting. In a running \
         cluster, do that on all nodes under release {PREVIOUS_RELEASE} first"
    )))
}

/// What a node that has just started waits for before it takes part in the cluster. `None`: it leads alone.
pub(super) fn describe_wait(own: NodeId, start: &BatcherStart) -> Option<&'static str> {
    let configuration = start.configurations.newest();
    if start.configurations.index() == LogIndex::ZERO {
        Some("to be added with `tercet member add` or `tercet member replace`")
    } else if configuration.voters.len() == 1 && configuration.is_voter(own) {
        None
    } else if configuration.has_started() {
        Some("for a leader")
    } else {
        Some("for all nodes of the new cluster")
    }
}

/// Compares the settings with the cluster's configuration in the log, which always wins. A different durability is an
/// error, because the user would rely on it. Other differences cause a warning.
fn check_configuration(settings: &Settings, configuration: &Configuration) -> Result<(), NodeFailure> {
    check_owner(settings, settings.node_id, Some(&configuration.cluster_name))?;
    if configuration.durability != settings.log.durability {
        return Err(NodeFailure::Mismatch(format!(
            "log.durability is '{}', but the cluster was formatted with '{}'; correct the settings",
            settings.log.durability.as_str(),
            configuration.durability.as_str()
        )));
    }
    warn_of_other_nodes(settings, configuration);
    let names_max = configuration.producers_names_max;
    if settings.producers.window_ns != configuration.producers_window_ns
        || settings.producers.max != configuration.producers_max
        || (names_max > 0 && names_max != settings.producers.names_max)
    {
        tracing::warn!(
            "the settings in [producers] are ignored because the cluster was formatted with different values"
        );
    }
    Ok(())
}

/// After a restore, the settings file of the old cluster can still be in place. Its retention would then delete the events of the new one.
fn warn_of_other_nodes(settings: &Settings, configuration: &Configuration) {
    let strangers = settings.others().filter(|node| configuration.member(node.id).is_none());
    let strangers = Vec::from_iter(strangers.map(|node| node.id.to_string()));
    // In a running cluster, a file can list a few nodes that were removed, or that will be added.
    let is_suspect = !configuration.has_started() || 2 * strangers.len() >= settings.nodes.len();
    if !strangers.is_empty() && is_suspect && configuration.is_voter(settings.node_id) {
        tracing::warn!(
            "the settings list nodes that are no members of this cluster: {}. After a restore, start the node with the settings file \
             of that restore",
            strangers.join(", ")
        );
    }
}
