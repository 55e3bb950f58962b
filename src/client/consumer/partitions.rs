//! How far this program is in each of its partitions, and which of its readers serves them.
//!
//! ```text
//!   closed ─assigned─▶ opening ─▶ open ─unassigned, and its event is done─▶ leaving ─position stored─▶ closed
//! ```
//!
//! A consumer that isn't shared has one partition. A reader passes no event of its partitions that the program hasn't had. So the
//! reader's place is also the position of those that are waiting for their next event.

use std::time::Instant;

use crate::base::ids::Offset;
use crate::entry::partitions_in;

/// The reader of most partitions.
pub(super) const FRONT: usize = 0;
/// The reader of those that are further behind.
pub(super) const BEHIND: usize = 1;
/// A reader passes so many events rather than subscribe again. Partitions that are not further apart can share it.
pub(super) const NEAR: u64 = 10_000;

#[derive(Clone, Copy, Default)]
pub(super) struct Partition {
    /// All events before it are done.
    pub position: Offset,
    /// How often the next event was started and not finished.
    pub attempts: u32,
    /// The position and attempts of the last request.
    pub requested: (Offset, u32),
    /// Events that were returned since then.
    pub returned: usize,
    /// This program knows why the next event has these attempts.
    pub is_resumed: bool,
    /// The next event has failed. It was tried so often before that, and comes again at this time.
    pub failure: Option<(u32, Instant)>,
    /// Attempts are stored before their event starts until this time, and up to this event.
    pub counted_until: (u64, Offset),
}

/// Each set has a bit for each partition.
pub(super) struct Partitions {
    pub list: Vec<Partition>,
    pub open: u64,
    pub leaving: u64,
    /// The program has an event of these. They can have been lost meanwhile.
    pub running: u64,
    /// Those with a failure. No reader serves them.
    pub failed: u64,
    /// The partitions of each reader,
    pub read_by: [u64; 2],
    /// and the next event that it reads.
    pub read_at: [Offset; 2],
    /// A reader has lost partitions, or some have no reader.
    pub needs_plan: bool,
}

impl Partitions {
    pub fn new(count: usize) -> Self {
        Self {
            list: vec![Partition::default(); count],
            open: 0,
            leaving: 0,
            running: 0,
            failed: 0,
            read_by: [0; 2],
            read_at: [Offset::ZERO; 2],
            needs_plan: true,
        }
    }

    /// The first event that isn't done.
    pub fn position(&self, partition: usize) -> Offset {
        let waiting = |reader: usize| (self.read_by[reader] & !self.running) & 1 << partition != 0;
        let passed = [FRONT, BEHIND].into_iter().find(|reader| waiting(*reader));
        self.list[partition].position.max(passed.map_or(Offset::ZERO, |reader| self.read_at[reader]))
    }

    /// The lowest position. `None`: no partition is open.
    pub fn lowest(&self) -> Option<(Offset, usize)> {
        partitions_in(self.open).map(|partition| (self.position(partition), partition)).min()
    }

    /// Those whose position is not the last one that was requested.
    pub fn moved(&self) -> u64 {
        self.select(self.open, |partition| self.position(partition) != self.list[partition].requested.0)
    }

    fn select(&self, set: u64, is_chosen: impl Fn(usize) -> bool) -> u64 {
        partitions_in(set)
            .filter(|partition| is_chosen(*partition))
            .fold(0, |set, partition| set | 1 << partition)
    }

    /// Takes the partitions from their readers.
    pub fn detach(&mut self, set: u64) {
        partitions_in(set).for_each(|partition| self.list[partition].position = self.position(partition));
        (self.read_by, self.needs_plan) = (self.read_by.map(|read| read & !set), true);
    }

    pub fn close(&mut self, set: u64) {
        self.detach(set);
        (self.open, self.failed) = (self.open & !set, self.failed & !set);
    }

    pub fn set_failure(&mut self, partition: usize, failure: Option<(u32, Instant)>) {
        if failure.is_some() || self.failed & 1 << partition != 0 {
            self.detach(1 << partition);
        }
        self.failed = self.failed & !(1 << partition) | u64::from(failure.is_some()) << partition;
        self.list[partition].failure = failure;
    }

    /// The failed event that comes again first.
    pub fn next_retry(&self) -> Option<(Instant, usize)> {
        let retry = |partition: usize| self.list[partition].failure.map(|(_, at)| (at, partition));
        partitions_in(self.failed & !self.running).filter_map(retry).min()
    }

    /// Whether [`plan`](Self::plan) would change something.
    pub fn is_plan_due(&self) -> bool {
        let has_caught_up = self.read_by[BEHIND] != 0 && self.read_at[BEHIND] >= self.read_at[FRONT];
        (self.needs_plan || has_caught_up) && self.running == 0
    }

    /// Divides the partitions between the readers. Returns the lowest position of each one's partitions.
    pub fn plan(&mut self) -> [Option<Offset>; 2] {
        let (readable, is_front_used) = (self.open & !self.failed, self.read_by[FRONT] != 0);
        self.detach(readable);
        let positions = |set: u64| partitions_in(set).map(|partition| self.list[partition].position);
        let near_newest = Offset(positions(readable).max().map_or(0, |newest| newest.0.saturating_sub(NEAR)));
        // The front reader doesn't go back, because that would hold up its partitions.
        let cut = if is_front_used { near_newest.max(self.read_at[FRONT]) } else { near_newest };
        let front = self.select(readable, |partition| self.list[partition].position >= cut);
        let read_by = [front, readable & !front];
        let lowest = read_by.map(|set| positions(set).min());
        (self.read_by, self.needs_plan) = (read_by, false);
        lowest
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::{BEHIND, FRONT, NEAR, Partitions};
    use crate::base::ids::Offset;

    fn open(partitions: &mut Partitions, partition: usize, position: u64) {
        partitions.list[partition].position = Offset(position);
        partitions.open |= 1 << partition;
    }

    fn plan(partitions: &mut Partitions) -> ([u64; 2], [u64; 2]) {
        let lowest = partitions.plan().map(Option::unwrap_or_default);
        partitions.read_at = lowest;
        (partitions.read_by, lowest.map(|offset| offset.0))
    }

    #[test]
    fn partitions_behind_get_the_second_reader() {
        let partitions = &mut Partitions::new(64);
        [(0, 5), (1, 3 * NEAR), (2, 3 * NEAR + 9)].into_iter().for_each(|(it, at)| open(partitions, it, at));
        assert_eq!(plan(partitions), ([6, 1], [3 * NEAR, 5]));
        partitions.read_at = [Offset(3 * NEAR + 4), Offset(100)];
        assert_eq!([0, 1, 2].map(|it| partitions.position(it).0), [100, 3 * NEAR + 4, 3 * NEAR + 9]);
        open(partitions, 3, 3 * NEAR + 3);
        assert_eq!(plan(partitions), ([6, 9], [3 * NEAR + 4, 100]));
        partitions.set_failure(0, Some((0, Instant::now())));
        assert_eq!(plan(partitions), ([6, 8], [3 * NEAR + 4, 3 * NEAR + 3]));
        assert!(!partitions.is_plan_due());
        partitions.read_at[BEHIND] = partitions.read_at[FRONT];
        assert!(partitions.is_plan_due());
        assert_eq!(
            (plan(partitions), partitions.lowest()),
            (([14, 0], [3 * NEAR + 4, 0]), Some((Offset(100), 0)))
        );
    }

    #[test]
    fn running_event_holds_its_position() {
        let partitions = &mut Partitions::new(64);
        (0..2).for_each(|partition| open(partitions, partition, 7));
        plan(partitions);
        (partitions.running, partitions.read_at[FRONT]) = (1, Offset(20));
        assert_eq!([0, 1].map(|it| partitions.position(it).0), [7, 20]);
    }
}
