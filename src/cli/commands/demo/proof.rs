//! The checks of the demo: reads everything back and compares it.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::load;
use crate::cli::terminal::exit::{Failure, UNAVAILABLE};
use crate::cli::terminal::interrupt::Interrupt;
use crate::{Cluster, NodeStatus, StartAt, StoredEvent};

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
    let mut last_progress = (Instant::now(), subscriber.position());
    while subscriber.position().offset <= end {
        interrupt.check()?;
        let mut wait = READ_WAIT;
        while let Some(event) = subscriber.next(wait)?.filter(|event| event.offset <= end) {
            on_event(&event);
            wait = Duration::ZERO;
        }
        if subscriber.position() != last_progress.1 {
            last_progress = (Instant::now(), subscriber.position());
        } else if last_progress.0.elapsed() > PROGRESS_TIMEOUT {
            let line = format!("{server}: no progress after offset {} of {end}", last_progress.1);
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
        let settled = |status: &NodeStatus| {
            status.last_index == statuses[0].last_index
                && status.commit_index == status.last_index
                && status.log_checksum_index == status.last_index
                && status.last_offset >= Some(at_least).filter(|offset| *offset > 0)
        };
        if statuses.len() == servers.len() && statuses.iter().all(settled) {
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

/// The differences between one node's events and the acknowledgements, as numbers of events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    /// Acknowledged, but missing.
    pub lost: u64,
    /// In the log more than once.
    pub doubled: u64,
    /// Out of sequence, or at a different offset than acknowledged.
    pub misplaced: u64,
    /// With a wrong body.
    pub damaged: u64,
}

impl Faults {
    pub const fn sum(&self) -> u64 {
        self.lost + self.doubled + self.misplaced + self.damaged
    }
}

/// Compares the events of the load with the acknowledgements, in the order in which a node delivers them.
pub struct Comparison<'a> {
    /// The acknowledged offset of each sequence, from 1. Zero: not acknowledged.
    acknowledged: &'a [u64],
    times_seen: Vec<u8>,
    last_sequence: u64,
    size: usize,
    scratch: Vec<u8>,
    faults: Faults,
}

impl<'a> Comparison<'a> {
    pub fn new(acknowledged: &'a [u64], size: usize) -> Self {
        let times_seen = vec![0; acknowledged.len()];
        Self {
            acknowledged,
            times_seen,
            last_sequence: 0,
            size,
            scratch: Vec::new(),
            faults: Faults::default(),
        }
    }

    pub fn check_event(&mut self, offset: u64, sequence: u64, body: &[u8]) {
        let place = (sequence as usize).wrapping_sub(1);
        let Some(times) = self.times_seen.get_mut(place) else {
            // This sequence was never sent.
            self.faults.damaged += 1;
            return;
        };
        *times = times.saturating_add(1);
        if *times > 1 {
            self.faults.doubled += 1;
            return;
        }
        let expected = self.acknowledged[place];
        if sequence < self.last_sequence || (expected != 0 && expected != offset) {
            self.faults.misplaced += 1;
        }
        self.last_sequence = self.last_sequence.max(sequence);
        load::body(sequence, self.size, &mut self.scratch);
        if self.scratch != body {
            self.faults.damaged += 1;
        }
    }

    /// Returns the result. Call it after the last event.
    pub fn finish(mut self) -> Faults {
        let both = self.acknowledged.iter().zip(&self.times_seen);
        self.faults.lost = both.filter(|(offset, times)| **offset != 0 && **times == 0).count() as u64;
        self.faults
    }
}

#[cfg(test)]
mod tests {
    use super::{Comparison, Faults, load};

    /// Compares pairs of sequence and offset with the acknowledged offsets.
    fn compare(acknowledged: &[u64], seen: &[(u64, u64)]) -> Faults {
        let mut comparison = Comparison::new(acknowledged, 16);
        for (sequence, offset) in seen {
            let mut body = Vec::new();
            load::body(*sequence, 16, &mut body);
            comparison.check_event(*offset, *sequence, &body);
        }
        comparison.finish()
    }

    #[test]
    fn complete_log_has_no_faults() {
        assert_eq!(compare(&[5, 6, 7], &[(1, 5), (2, 6), (3, 7)]), Faults::default());
        assert_eq!(compare(&[5, 6, 0], &[(1, 5), (2, 6), (3, 9)]), Faults::default());
        assert_eq!(compare(&[5, 6, 0], &[(1, 5), (2, 6)]), Faults::default());
    }

    #[test]
    fn each_fault_is_counted() {
        let faults = |lost, doubled, misplaced, damaged| Faults { lost, doubled, misplaced, damaged };
        assert_eq!(compare(&[5, 6, 7], &[(1, 5), (3, 7)]), faults(1, 0, 0, 0));
        assert_eq!(compare(&[5, 6], &[(1, 5), (2, 6), (1, 7)]), faults(0, 1, 0, 0));
        assert_eq!(compare(&[5, 6], &[(2, 6), (1, 5)]), faults(0, 0, 1, 0));
        assert_eq!(compare(&[5, 6], &[(1, 5), (2, 8)]), faults(0, 0, 1, 0));
        assert_eq!(compare(&[5], &[(1, 5), (9, 6)]), faults(0, 0, 0, 1));
        let mut comparison = Comparison::new(&[5], 16);
        comparison.check_event(5, 1, b"something else");
        assert_eq!(comparison.finish(), faults(0, 0, 0, 1));
    }
}
