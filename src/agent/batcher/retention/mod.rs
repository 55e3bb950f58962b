//! Which events the cluster deletes, and which it moves into the archive first.
//!
//! This part also schedules checkpoints, because trimmed files can go only after a checkpoint. It passes the topic lists of deleted events
//! between the reader and the peers.

pub(super) mod archive;
pub(super) mod checkpoint_schedule;
pub(super) mod log_start;
pub(super) mod topic_lists;
pub(super) mod voter_settings;
