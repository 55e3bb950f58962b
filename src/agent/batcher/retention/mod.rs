//! Which events the cluster deletes, and which it moves into the archive first.

pub(super) mod archive;
pub(super) mod checkpoint_schedule;
pub(super) mod log_start;
pub(super) mod topic_lists;
pub(super) mod voter_settings;
