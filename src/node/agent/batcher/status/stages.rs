//! Where the time of events goes, for `tercet status --slowest`. `docs/REFERENCE.md` defines the stages.
//!
//! Measured for the first event of each batch, which waits longest. All times are those of the batcher's turns.
//!
//! The leader sees only the total wait for a commit. So each follower measures its flush time ([`FlushClock`]) and reports it, and the
//! leader counts the rest as network time ([`BatchClock`]). Both types change only their own measurements.

use std::collections::VecDeque;

use tercet_core::base::ids::{LogIndex, NodeId, Offset};
use tercet_core::protocol::client::EventTimes;

/// Batches and entries that are measured at a time. Later ones are not measured.
const PENDING_MAX: usize = 4096;

/// As leader: the batches that are not committed.
#[derive(Debug)]
pub struct BatchClock {
    /// When the first event of the open batch was received, and when it joined the batch.
    received_ns: u64,
    opened_ns: u64,
    sealed: VecDeque<SealedBatch>,
    /// The node that has last reported how much of the log it has stored. `last_flush_ns` is the time that its disk took.
    last_reporter: NodeId,
    last_flush_ns: u64,
}

#[derive(Debug)]
struct SealedBatch {
    index: LogIndex,
    offset: Offset,
    receive_ns: u64,
    batch_ns: u64,
    sealed_ns: u64,
}

impl BatchClock {
    pub const fn new(own: NodeId) -> Self {
        Self { received_ns: 0, opened_ns: 0, sealed: VecDeque::new(), last_reporter: own, last_flush_ns: 0 }
    }

    /// The first event joins a batch.
    pub const fn open(&mut self, received_ns: u64, now_ns: u64) {
        self.received_ns = received_ns;
        self.opened_ns = now_ns;
    }

    /// The batch becomes the entry at `index`. `offset` is that of its first event.
    pub fn seal(&mut self, index: LogIndex, offset: Offset, now_ns: u64) {
        if self.sealed.len() < PENDING_MAX {
            self.sealed.push_back(SealedBatch {
                index,
                offset,
                receive_ns: self.opened_ns.saturating_sub(self.received_ns),
                batch_ns: now_ns.saturating_sub(self.opened_ns),
                sealed_ns: now_ns,
            });
        }
    }

    /// `node` reports that it has stored more of the log. If that commits something, the events have waited for this node.
    pub const fn note_report(&mut self, node: NodeId, flush_ns: u64) {
        self.last_reporter = node;
        self.last_flush_ns = flush_ns;
    }

    /// Takes the batches up to `commit`, which were committed just now.
    pub fn commit(&mut self, commit: LogIndex, now_ns: u64) -> impl Iterator<Item = EventTimes> {
        let node_id = self.last_reporter;
        let flush_ns = self.last_flush_ns;
        let mut report_network_ns = None;
        std::iter::from_fn(move || {
            let batch = self.sealed.pop_front_if(|batch| batch.index <= commit)?;
            let waited_ns = now_ns.saturating_sub(batch.sealed_ns);
            // The report is about the oldest batch. The others have the same time on the network, but a shorter flush.
            let network_ns = *report_network_ns.get_or_insert(waited_ns.saturating_sub(flush_ns));
            let network_ns = network_ns.min(waited_ns);
            // The last stage follows the commit, so it isn't known here.
            let stages_ns = [batch.receive_ns, batch.batch_ns, network_ns, waited_ns - network_ns, 0];
            Some(EventTimes { offset: batch.offset, node_id, age_ns: 0, stages_ns })
        })
    }

    /// Drops the measurements after a loss of leadership.
    pub fn clear(&mut self) {
        self.sealed.clear();
    }
}

#[derive(Debug)]
struct ReceivedEntry {
    index: LogIndex,
    received_ns: u64,
}

/// As follower: the received entries that are not stable.
#[derive(Debug, Default)]
pub struct FlushClock {
    received: VecDeque<ReceivedEntry>,
    /// How long the entries have waited that the next message to the leader acknowledges.
    flush_ns: Option<u64>,
}

impl FlushClock {
    pub fn receive(&mut self, index: LogIndex, now_ns: u64) {
        // After a truncation, the same indexes come again.
        while self.received.pop_back_if(|last| last.index >= index).is_some() {}
        if self.received.len() < PENDING_MAX {
            self.received.push_back(ReceivedEntry { index, received_ns: now_ns });
        }
    }

    /// Everything up to `stable` is stored. Entries up to `commit` don't count, because nobody waits for them.
    pub fn store(&mut self, stable: LogIndex, commit: LogIndex, now_ns: u64) {
        while let Some(ReceivedEntry { index, received_ns }) =
            self.received.pop_front_if(|entry| entry.index <= stable)
        {
            if index > commit {
                self.flush_ns = self.flush_ns.max(Some(now_ns.saturating_sub(received_ns)));
            }
        }
    }

    pub const fn take(&mut self) -> Option<u64> {
        self.flush_ns.take()
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::base::ids::{LogIndex, NodeId, Offset};

    use super::{BatchClock, FlushClock, PENDING_MAX};

    /// Seals entry `index` after 10 ns in the ring and 20 ns in the open batch.
    fn seal(clock: &mut BatchClock, index: u64, now_ns: u64) {
        clock.open(now_ns - 30, now_ns - 20);
        clock.seal(LogIndex(index), Offset(10 * index), now_ns);
    }

    #[test]
    fn stages_add_up_to_the_whole_time() {
        let mut clock = BatchClock::new(NodeId(1));
        seal(&mut clock, 5, 100);
        seal(&mut clock, 6, 140);
        seal(&mut clock, 7, 180);
        assert!(Vec::from_iter(clock.commit(LogIndex(4), 190)).is_empty());
        clock.note_report(NodeId(2), 60);
        let times = Vec::from_iter(clock.commit(LogIndex(6), 200));
        assert_eq!(times.iter().map(|times| times.offset).collect::<Vec<_>>(), [Offset(50), Offset(60)]);
        // Entry 6 was sent 40 ns later, when the disk was already busy.
        assert_eq!([times[0].stages_ns, times[1].stages_ns], [[10, 20, 40, 60, 0], [10, 20, 40, 20, 0]]);
        assert_eq!((times[0].node_id, times[0].total_ns()), (NodeId(2), 200 - 70));
    }

    #[test]
    fn leader_waits_only_for_its_own_disk() {
        let mut clock = BatchClock::new(NodeId(1));
        seal(&mut clock, 5, 100);
        clock.note_report(NodeId(1), u64::MAX);
        assert_eq!(Vec::from_iter(clock.commit(LogIndex(5), 150))[0].stages_ns, [10, 20, 0, 50, 0]);
    }

    #[test]
    fn queue_has_a_limit_and_keeps_the_oldest() {
        let mut clock = BatchClock::new(NodeId(1));
        (1..=PENDING_MAX as u64 + 5).for_each(|index| seal(&mut clock, index, 100));
        let times = Vec::from_iter(clock.commit(LogIndex(u64::MAX), 150));
        assert_eq!((times.len(), times[0].offset), (PENDING_MAX, Offset(10)));
        seal(&mut clock, 9, 200);
        clock.clear();
        assert!(Vec::from_iter(clock.commit(LogIndex(9), 250)).is_empty());
    }

    #[test]
    fn follower_reports_the_oldest_entry_that_is_not_committed() {
        let mut clock = FlushClock::default();
        for index in 3..=6 {
            clock.receive(LogIndex(index), 10 * index);
        }
        clock.store(LogIndex(5), LogIndex(3), 100);
        assert_eq!((clock.take(), clock.take()), (Some(100 - 40), None));
        // Entry 6 is replaced.
        clock.receive(LogIndex(6), 150);
        clock.store(LogIndex(6), LogIndex(3), 160);
        assert_eq!(clock.take(), Some(10));
        clock.receive(LogIndex(7), 170);
        clock.store(LogIndex(7), LogIndex(7), 180);
        assert_eq!(clock.take(), None, "nobody waits for it");
    }
}
