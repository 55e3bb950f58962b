//! Checkpoints: copies of the applied state for this node's files, a peer that is behind, and a backup.

pub(super) mod encode;
pub(super) mod receive;
pub(super) mod schedule;
