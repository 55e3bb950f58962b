//! The texts that `topic keep` and `topic erase` share.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::cli::terminal::output::print_stderr;
use crate::{Cluster, Error};

/// A line names this many things, and counts the others.
const NAMES_MAX: usize = 10;

pub fn list_names(names: impl ExactSizeIterator<Item = String>) -> String {
    let others = names.len().saturating_sub(NAMES_MAX);
    let listed = Vec::from_iter(names.take(NAMES_MAX)).join(", ");
    if others == 0 { listed } else { format!("{listed} and {others} more") }
}

/// The nodes leave out the topics and consumers that a client may not see.
pub fn warn_if_limited(cluster: &Cluster) {
    let reason = match cluster.is_administrator() {
        Ok(true) => return,
        Ok(false) => "this client is no administrator".to_owned(),
        Err(error) => format!("cannot check the permissions of this client ({error})"),
    };
    print_stderr(format_args!("warning: {reason}, so it may not see all events, copies and consumers"));
}

/// A change can be committed although its reply is lost. The next run would then not show these events.
pub fn warn_if_undecided(error: &Error, events: &str) {
    if error.is_temporary() {
        print_stderr(format_args!("warning: the cluster may still delete {events}"));
    }
}

pub fn to_time(unix_ns: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_nanos(unix_ns)
}
