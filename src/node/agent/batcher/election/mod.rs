//! Who leads. The Raft core counts the votes; these files give it its timeouts, and decide when a leader gives up leadership.

pub(super) mod disk_watch;
pub(super) mod leader_watch;
pub(super) mod raft_timeouts;
pub(super) mod transfer;
