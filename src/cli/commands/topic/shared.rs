//! The texts that `topic keep` and `topic erase` share.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A line names this many things, and counts the others.
const NAMES_MAX: usize = 10;

pub fn list_names(names: impl ExactSizeIterator<Item = String>) -> String {
    let others = names.len().saturating_sub(NAMES_MAX);
    let listed = Vec::from_iter(names.take(NAMES_MAX)).join(", ");
    if others == 0 { listed } else { format!("{listed} and {others} more") }
}

pub fn to_time(unix_ns: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_nanos(unix_ns)
}
