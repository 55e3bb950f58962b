//! Copies of the applied state and of stored entries: for this node's files, a peer that is behind or damaged, and a backup.

mod backup;
pub(super) mod encode;
pub(super) mod receive;
mod repair;
mod send;
