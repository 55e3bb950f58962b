//! Finds the end of the log for a read with `LogEnd::OfNamedNode`. It changes nothing in the cluster.
//!
//! Only the leader knows the end for sure. But a user who names a single node wants that node's events, also during an outage.

use std::time::Duration;

use crate::admin::status::NodeStatus;
use crate::cluster::Cluster;
use crate::error::Error;

/// How long to look for a leader before the commit index of a node is used.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for a node that is starting.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Whether the node has not yet connected to all voters of its new cluster. Such a node refuses subscribers.
fn waits_for_cluster(status: &NodeStatus) -> bool {
    status.metrics.voters_unmet > 0
}

impl Cluster {
    /// The last committed offset, or zero. Without a leader, it asks the only listed node, and adds a warning.
    pub(super) fn fetch_log_end(&self, warnings: &mut Vec<String>) -> Result<u64, Error> {
        if self.servers.len() > 1 {
            return self.last_offset().map(Option::unwrap_or_default);
        }
        match self.clone().with_timeout(LEADER_TIMEOUT).last_offset() {
            Err(error) if error.is_temporary() => {}
            found => return found.map(Option::unwrap_or_default),
        }
        let started = self.start_stopwatch();
        loop {
            let (_, answer) = self.status()?.remove(0);
            let error = match answer {
                Ok(status) if waits_for_cluster(&status) => Error::NotReady {
                    text: format!(
                        "node {} still waits for its cluster, so it has no events yet; `tercet status` says what is missing",
                        status.node_id
                    ),
                },
                Ok(status) => {
                    let last = status.last_offset.unwrap_or(0);
                    warnings.push(format!(
                        "no leader within {LEADER_TIMEOUT:?}; stopping at offset {last}, the last one that node {} knows to be \
                         committed",
                        status.node_id
                    ));
                    return Ok(last);
                }
                Err(error) => error,
            };
            if started.elapsed() >= NODE_TIMEOUT {
                return Err(error);
            }
            std::thread::sleep(RETRY_PAUSE);
        }
    }
}
