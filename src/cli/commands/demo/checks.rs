//! The checks of the demo: reads everything back, and waits for equal logs.
//!
//! Both functions only read from the nodes. A follower can be behind the acknowledgements, so they wait for it, and fail after a
//! timeout.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tercet_client::{Cluster, NodeStatus, StartAt, StoredEvent};

use crate::terminal::exit::{Failure, UNAVAILABLE};
use crate::terminal::interrupt::Interrupt;

/// The longest wait for a node to catch up.
pub const PROGRESS_TIMEOUT: Duration = Duration::from_secs(20);
const READ_WAIT: Duration = Duration::from_millis(100);

/// Reads the events of a topic from one node, up to and including the offset `end`.
pub fn read_events(
    server: SocketAddr,
    topic: &str,
    end: u64,
    interrupt: &Interrupt,
    mut on_event: impl FnMut(&StoredEvent<'_>),
) -> Result<(), Failure> {
    let cluster = Cluster::at(&[server])?.with_timeout(PROGRESS_TIMEOUT);
    let mut subscriber = cluster.subscribe(StartAt::Earliest, topic)?;
    let mut last_progress = Instant::now();
    let mut last_position = subscriber.position();
    while subscriber.position().offset <= end {
        interrupt.check()?;
        // Only the first call waits, so that signals and progress are checked as soon as no event is ready.
        let mut wait = READ_WAIT;
        while let Some(event) = subscriber.next(wait)?.filter(|event| event.offset <= end) {
            on_event(&event);
            wait = Duration::ZERO;
        }
        if subscriber.position() != last_position {
            last_progress = Instant::now();
            last_position = subscriber.position();
        } else if last_progress.elapsed() > PROGRESS_TIMEOUT {
            let line = format!("{server}: no progress after offset {last_position} of {end}");
            return Err(Failure::new(UNAVAILABLE, line));
        }
    }
    Ok(())
}

/// Waits until all nodes have the same commit index and at least the offset `at_least`. The caller must compare the
/// checksums.
pub fn wait_until_equal(
    servers: &[SocketAddr],
    at_least: u64,
    interrupt: &Interrupt,
) -> Result<Vec<NodeStatus>, Failure> {
    let cluster = Cluster::at(servers)?.with_timeout(Duration::from_secs(1));
    let begun = Instant::now();
    loop {
        interrupt.check()?;
        let rows = cluster.status()?;
        let statuses: Vec<NodeStatus> = rows.into_iter().filter_map(|(_, row)| row.ok()).collect();
        let has_caught_up = |status: &NodeStatus| {
            status.last_index == statuses[0].last_index
                && status.commit_index == status.last_index
                && status.log_checksum_index == status.last_index
                && status.last_offset >= Some(at_least).filter(|offset| *offset > 0)
        };
        if statuses.len() == servers.len() && statuses.iter().all(has_caught_up) {
            return Ok(statuses);
        }
        if begun.elapsed() > PROGRESS_TIMEOUT {
            let shown: Vec<String> = statuses
                .iter()
                .map(|status| {
                    format!("node {}: {} of {}", status.node_id, status.commit_index, status.last_index)
                })
                .collect();
            let line =
                format!("the nodes did not catch up within {PROGRESS_TIMEOUT:?} ({})", shown.join(", "));
            return Err(Failure::new(UNAVAILABLE, line));
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}
