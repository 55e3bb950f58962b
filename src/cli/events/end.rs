//! Finds the end of the log, also without a leader.

use std::time::{Duration, Instant};

use crate::Cluster;
use crate::cli::health::counter;
use crate::cli::terminal::exit::{Failure, UNAVAILABLE};
use crate::metrics::names;

/// How long to look for a leader before the commit index of the node itself is used.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// The last committed offset, or zero. Asks the leader. Without a leader, it asks the given nodes, and also returns a note.
pub fn find_end(cluster: &Cluster) -> Result<(u64, Option<String>), Failure> {
    match cluster.clone().with_timeout(LEADER_TIMEOUT).last_offset() {
        Ok(last) => return Ok((last.unwrap_or(0), None)),
        // A node that is starting answers later.
        Err(error) if error.is_temporary() => {}
        Err(error) => return Err(error.into()),
    }
    let started = Instant::now();
    loop {
        let answers = cluster.status()?.into_iter().map(|(_, answer)| answer);
        match answers.reduce(Result::or).expect("at least one server") {
            // It refuses subscribers until its cluster has started.
            Ok(status) if counter(&status, names::VOTERS_UNMET) > 0 => {
                if started.elapsed() >= 3 * LEADER_TIMEOUT {
                    let line = "still waits for its cluster, so it has no events yet; `tercet status` says what is missing";
                    return Err(Failure::new(UNAVAILABLE, format!("node {} {line}", status.node_id)));
                }
                std::thread::sleep(Duration::from_millis(100));
            }
            Ok(status) => {
                let last = status.last_offset.unwrap_or(0);
                let note = format!(
                    "tercet: no leader within {LEADER_TIMEOUT:?}; stopping at offset {last}, the last one that node {} \
                     knows to be committed",
                    status.node_id
                );
                return Ok((last, Some(note)));
            }
            Err(error) if started.elapsed() >= 3 * LEADER_TIMEOUT => return Err(error.into()),
            Err(_) => std::thread::sleep(Duration::from_millis(100)),
        }
    }
}
