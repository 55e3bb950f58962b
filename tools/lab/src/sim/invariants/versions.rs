//! A leader raises old data with its first entry, so no request meets a cluster version that has no code any more.

use super::{Invariant, View};
use tercet::entry::CLUSTER_VERSION_MIN;

pub(super) struct SupportedVersion;

impl Invariant for SupportedVersion {
    fn name(&self) -> &'static str {
        "leaders have a supported cluster version"
    }

    fn observe(&mut self, view: &View<'_>) -> Result<(), String> {
        let version = view.configurations.newest().cluster_version;
        if view.raft.is_leader() && version < CLUSTER_VERSION_MIN {
            return Err(format!("node {} leads with version {version}", view.node));
        }
        Ok(())
    }
}
