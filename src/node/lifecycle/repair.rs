//! Prepares the repair of a damaged log: the node fetches the damaged entries from its peers before it joins the cluster.
//!
//! This file opens the log for repair, which locks the directory and can rewrite segment headers. It then collects the settings for the
//! repair's threads. The members come from the settings and the hard state, because the configuration in the log may be damaged.

use tercet_core::base::ids::LogIndex;

use super::format::log_options;
use super::{NodeFailure, conductor_settings, seed};
use crate::agent::repair::{KnownMembers, RepairSettings, members_during_repair};
use crate::config::Settings;
use crate::log::{Disk, Identity, LogError, LogRepair};
use crate::runtime::{Listeners, RepairParts};

/// Opens the directory for repair if `error` is damage to entries or to segment headers. This already rebuilds the
/// headers. Returns `None` for all other errors.
pub(super) fn open_log_repair<D: Disk + Clone>(
    disk: &D,
    settings: &Settings,
    error: &NodeFailure,
) -> Result<Option<LogRepair<D>>, NodeFailure> {
    if !matches!(error, NodeFailure::Log(LogError::Corrupt(_) | LogError::MissingSegment { .. })) {
        return Ok(None);
    }
    match LogRepair::open(disk.clone(), &settings.data_dir, log_options(settings)?) {
        Ok(log_repair) => Ok(Some(log_repair)),
        // This damage cannot be repaired. The caller reports the first error.
        Err(LogError::Corrupt(_) | LogError::MissingSegment { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

pub(super) fn repair_parts<D: Disk>(
    disk: &D,
    settings: &Settings,
    log_repair: LogRepair<D>,
    listeners: Listeners,
) -> Result<RepairParts<D>, NodeFailure> {
    let identity = Identity::read(disk, &settings.data_dir).map_err(LogError::from)?;
    // The configuration in the log may be damaged. If the settings are wrong, the peers refuse this node.
    let pins = log_repair.hard_state().pins.clone();
    let first = settings.first_configuration(identity.cluster_id);
    let KnownMembers { configuration, quorum } = members_during_repair(first, &pins);
    let durability = configuration.durability;
    let start = log_repair.hard_state().start;
    let repair = RepairSettings {
        node_id: settings.node_id,
        quorum,
        pins,
        term: log_repair.hard_state().term,
        durability,
        version: env!("CARGO_PKG_VERSION"),
    };
    Ok(RepairParts {
        repair,
        log_repair,
        conductor: conductor_settings(
            settings,
            &identity,
            start,
            // The configuration from the settings counts as the log's first entry.
            LogIndex(1),
            configuration,
            seed(&identity),
        ),
        listeners,
        threading: settings.threads.clone(),
    })
}
