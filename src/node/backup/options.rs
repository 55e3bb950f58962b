//! The choices of a restore.

use std::collections::BTreeSet;

use tercet_core::base::ids::Offset;
use tercet_core::base::limits::CLUSTER_VERSION_MAX;

use super::point::Until;

/// What the operator has decided. All nodes need the same options.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RestoreOptions {
    pub until: Until,
    /// The rules and erasures of the point apply, and not the newest ones of the input.
    pub uses_rules_at_point: bool,
    /// The new cluster keeps the topics of these patterns for ever, also after the restore's rule for `*` has ended.
    pub kept_patterns: BTreeSet<String>,
    /// The restore gives up the kept events that the archive of the input lacks.
    pub accepts_loss: bool,
    /// The offset of the first new event. `None`: the first leader takes it from its clock.
    pub next_offset: Option<Offset>,
    /// The setting `cluster_version_max`.
    pub version_max: u32,
}

impl Default for RestoreOptions {
    fn default() -> Self {
        Self {
            until: Until::End,
            uses_rules_at_point: false,
            kept_patterns: BTreeSet::new(),
            accepts_loss: false,
            next_offset: None,
            version_max: CLUSTER_VERSION_MAX,
        }
    }
}
