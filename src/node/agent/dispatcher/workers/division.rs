//! Decides which worker of a consumer should work on which partitions. It does no I/O. A set of partitions has one bit for each.
//!
//! Dividing all partitions again at each change would pause all workers. So a partition moves only when its worker has gone, when a
//! new worker needs its equal part, or when a free worker can help a late worker.
//!
//! Each partition is in the *share* of at most one worker. That worker is offered the partition only when no other worker *holds*
//! it. After an election, unreported partitions wait for a while, because a worker may still have them from the earlier leader.
//!
//! Workers can have different filters during an update of their program. Only one filter gets partitions, because the old program would
//! pass the first events of a topic that the new one adds. That is the filter of the newest worker, unless another one has more topics.
//!
//! A share is the leader's plan. A worker holds a partition from the offer until it reports that it has released the partition. A
//! worker is *late* if its event is over a second old. All state is in the [`Division`], in memory.

use tercet_core::base::clock::{NS_PER_MS, NS_PER_S};
use tercet_core::entry::TopicFilter;
use tercet_core::entry::partitions_in;

/// The partitions of a closed connection wait this long for the restarted program.
const RESTART_NS: u64 = NS_PER_S;
/// A free worker helps at most this often. It reports a little more than once a second.
const HELP_INTERVAL_NS: u64 = 800 * NS_PER_MS;
/// A worker gets its reply within a second, and reports right after it. One that takes longer may be frozen.
const OVERDUE_NS: u64 = NS_PER_S + 50 * NS_PER_MS;

/// What a worker says about itself. The sets are those of [`Work`](tercet_core::protocol::client::Work).
#[derive(Clone, Copy, Default, Debug)]
pub struct Report {
    /// The partitions of the last reply that the worker has used.
    pub assigned: u64,
    /// The assigned partitions, and those whose event or position the worker still has to finish.
    pub held: u64,
    /// The partitions whose events the program is handling now.
    pub running: u64,
    /// The worker has nothing to do.
    pub is_free: bool,
    /// The offset of its event, if that is over a second old.
    pub late_at: Option<u64>,
    pub filter_crc: u32,
    pub started_unix_ns: u64,
}

#[derive(Debug)]
struct Worker {
    id: u64,
    report: Report,
    reported_ns: u64,
    /// `None`: the worker has release 0.6.
    filter: Option<TopicFilter>,
    /// The partitions that the leader plans for this worker.
    share: u64,
    /// The partitions that the worker has reported, and those that it was offered since.
    held: u64,
    /// The held partitions that the leader has confirmed. A worker that was cut off can also hold partitions of other workers.
    granted: u64,
    /// The worker came without partitions, and hasn't got its equal part yet.
    is_joining: bool,
    /// Workers with another filter get the partitions.
    is_outdated: bool,
    /// The worker's last two reports had the same `late_at`. This matters only while the worker is late.
    is_stuck: bool,
    /// The earliest time at which this worker may take partitions from a late worker again.
    next_help_ns: u64,
}

impl Worker {
    const fn count(&self) -> u32 {
        self.share.count_ones()
    }

    /// Whether this worker reads all topics of the other one, and more.
    fn has_more_topics_than(&self, other: &Self) -> bool {
        let filters = self.filter.as_ref().zip(other.filter.as_ref());
        self.report.filter_crc != other.report.filter_crc
            && filters.is_some_and(|(own, other)| own.selects_all_of(other) && !other.selects_all_of(own))
    }

    const fn is_overdue(&self, now_ns: u64) -> bool {
        now_ns >= self.reported_ns + OVERDUE_NS
    }

    /// The partitions that can move without waiting for an event.
    const fn movable(&self) -> u64 {
        self.share & !self.report.running
    }
}

/// The share of a closed connection. It stays together until `until_ns`, for the restarted program.
#[derive(Debug)]
struct LeftShare {
    partitions: u64,
    until_ns: u64,
}

/// The partitions on which the worker with this id should work now.
pub struct Offer {
    pub id: u64,
    pub partitions: u64,
}

#[derive(Debug)]
pub struct Division {
    /// A bit for each partition of the consumer. A consumer that isn't shared has only the lowest bit.
    all: u64,
    /// The workers, in the order of their arrival.
    workers: Vec<Worker>,
    /// Partitions that a worker may have from an earlier leader, without having reported them yet.
    unknown: u64,
    /// Workers of an earlier leader can report their partitions until this time.
    unknown_until_ns: u64,
    left: Vec<LeftShare>,
}

impl Division {
    pub const fn new(all: u64, unknown_until_ns: u64) -> Self {
        Self { all, workers: Vec::new(), unknown: all, unknown_until_ns, left: Vec::new() }
    }

    /// No earlier leader has given out this consumer.
    pub const fn mark_new(&mut self) {
        self.unknown = 0;
    }

    /// Whether this division can be dropped: it has no workers, and waits for no worker of an earlier leader.
    pub const fn is_unused(&self, now_ns: u64) -> bool {
        self.workers.is_empty() && now_ns >= self.unknown_until_ns
    }

    fn shares(&self) -> u64 {
        self.workers.iter().fold(0, |all, worker| all | worker.share)
    }

    fn held(&self) -> u64 {
        self.workers.iter().fold(0, |all, worker| all | worker.held)
    }

    fn place_of(&self, id: u64) -> Option<usize> {
        self.workers.iter().position(|worker| worker.id == id)
    }

    /// Stores a worker's report, adds the worker if it is new, and updates the shares.
    pub fn report(&mut self, id: u64, report: Report, filter: &str, now_ns: u64) {
        let place = self.place_of(id).unwrap_or_else(|| {
            // A new worker keeps its partitions, unless they belong to another worker by now.
            let share = report.assigned & report.held & self.all & !self.shares();
            let granted = share & !self.held();
            self.workers.push(Worker {
                id,
                // There is no earlier report, so the worker does not count as stuck below.
                report: Report::default(),
                reported_ns: now_ns,
                filter: TopicFilter::parse_list(filter).filter(|_| !filter.is_empty()),
                share,
                held: 0,
                granted,
                is_joining: share == 0,
                is_outdated: false,
                is_stuck: false,
                next_help_ns: 0,
            });
            self.workers.len() - 1
        });
        let worker = &mut self.workers[place];
        worker.reported_ns = now_ns;
        worker.is_stuck = worker.report.late_at == report.late_at;
        // The worker has dropped these partitions of its share, because another worker has opened them. That worker may still report.
        let lost = worker.share & worker.report.held & !report.held;
        worker.share &= !lost;
        worker.report = report;
        worker.held = report.held & self.all;
        worker.granted &= report.held;
        // The reported partitions now have a known holder, and the lost partitions have an unknown holder.
        self.unknown = self.unknown & !report.held | lost;
        self.update(now_ns);
        // Only the workers of a shared consumer (`all > 1`) help each other. A standby waits until the active program has gone.
        if report.is_free && self.all > 1 && !self.workers[place].is_outdated {
            self.help(place, now_ns);
        }
    }

    /// Removes a worker whose connection has closed.
    pub fn close(&mut self, id: u64, now_ns: u64) {
        if let Some(place) = self.place_of(id) {
            let worker = self.workers.remove(place);
            self.left.push(LeftShare { partitions: worker.share, until_ns: now_ns + RESTART_NS });
            self.update(now_ns);
        }
    }

    /// Removes a worker that was silent for too long.
    pub fn expire(&mut self, id: u64) {
        self.workers.retain(|worker| worker.id != id);
    }

    /// Gives out the partitions that nobody has.
    pub fn update(&mut self, now_ns: u64) {
        if now_ns >= self.unknown_until_ns {
            self.unknown = 0;
        }
        self.find_outdated();
        let shares = self.shares();
        self.left.retain_mut(|LeftShare { partitions, until_ns }| {
            *partitions &= !shares;
            *partitions != 0 && now_ns < *until_ns
        });
        // A worker without partitions may be the restarted program, so it gets the whole share of a closed connection.
        for worker in
            self.workers.iter_mut().filter(|it| it.share == 0 && !it.is_overdue(now_ns) && !it.is_outdated)
        {
            if self.left.is_empty() {
                break;
            }
            worker.share = self.left.remove(0).partitions;
        }

        let kept = self.left.iter().fold(self.unknown, |kept, left| kept | left.partitions);
        for partition in partitions_in(self.all & !self.shares() & !kept) {
            // A worker that hangs has the fewest partitions, but would delay them.
            let rank = |it: &&mut Worker| (it.is_overdue(now_ns), it.report.late_at.is_some(), it.count());
            let fewest = self.workers.iter_mut().filter(|it| !it.is_outdated).min_by_key(rank);
            fewest.into_iter().for_each(|worker| worker.share |= 1 << partition);
        }

        // Until all partitions are reported, the number of workers isn't known.
        if self.unknown == 0 {
            for place in 0..self.workers.len() {
                let worker = &mut self.workers[place];
                if !worker.is_overdue(now_ns) && worker.is_joining && !worker.is_outdated {
                    worker.is_joining = false;
                    self.give_equal_part(place);
                }
            }
        }
        debug_assert!(self.is_divided(|worker| worker.share), "a partition is in two shares");
    }

    /// Takes the shares of outdated workers away. They join again when the preferred workers have gone.
    fn find_outdated(&mut self) {
        let find_newest = |is_better: &dyn Fn(&Worker) -> bool| {
            self.workers.iter().filter(|it| is_better(it)).max_by_key(|it| it.report.started_unix_ns)
        };
        let candidates = std::iter::successors(find_newest(&|_| true), |last| {
            find_newest(&|it| it.has_more_topics_than(last))
        });
        let preferred_crc = candidates.last().map(|worker| worker.report.filter_crc);
        for worker in &mut self.workers {
            worker.is_outdated = preferred_crc != Some(worker.report.filter_crc);
            if worker.is_outdated {
                worker.share = 0;
                worker.is_joining = true;
            }
        }
    }

    /// Whether no partition is in the sets of two workers.
    fn is_divided(&self, set: impl Fn(&Worker) -> u64) -> bool {
        let add = |all: u64, worker| (all & set(worker) == 0).then(|| all | set(worker));
        self.workers.iter().try_fold(0, add).is_some()
    }

    fn give_equal_part(&mut self, to: usize) {
        let part = self.all.count_ones() / self.workers.iter().filter(|it| !it.is_outdated).count() as u32;
        while self.workers[to].count() < part.max(1) {
            // A giver needs two partitions more than the receiver. Otherwise the move would only swap their counts.
            let least = self.workers[to].count() + 2;
            let givers =
                self.workers.iter().enumerate().filter(|(_, it)| it.count() >= least && it.movable() != 0);
            let Some((from, _)) = givers.max_by_key(|(_, it)| it.count()) else { return };
            self.transfer(from, to, 1);
        }
    }

    /// Moves up to half of a late worker's partitions to the free worker `to`. The worker with the oldest event gets this help.
    fn help(&mut self, to: usize, now_ns: u64) {
        // A worker keeps its last partition while it makes progress, because another worker would be no faster.
        let is_late =
            |it: &Worker| it.report.late_at.is_some() && it.movable() != 0 && (it.count() > 1 || it.is_stuck);
        let late = self.workers.iter().enumerate().filter(|(place, worker)| *place != to && is_late(worker));
        if let Some((from, worker)) = late.min_by_key(|(_, worker)| worker.report.late_at)
            && now_ns >= self.workers[to].next_help_ns
        {
            self.transfer(from, to, (worker.count() / 2).max(1));
            self.workers[to].next_help_ns = now_ns + HELP_INTERVAL_NS;
        }
    }

    fn transfer(&mut self, from: usize, to: usize, count: u32) {
        let moved = partitions_in(self.workers[from].movable()).take(count as usize);
        let moved = moved.fold(0, |set, partition| set | 1 << partition);
        self.workers[from].share &= !moved;
        self.workers[to].share |= moved;
    }

    /// What each worker should work on now.
    pub fn offers(&self) -> impl Iterator<Item = Offer> {
        let mut held = 0_u64;
        let mut held_twice = 0_u64;
        for worker in &self.workers {
            held_twice |= held & worker.held;
            held |= worker.held;
        }
        self.workers.iter().map(move |worker| {
            // A worker keeps the granted part of its share, and gets each further partition once no other worker holds it.
            let of_others = held & !worker.held | held_twice;
            Offer { id: worker.id, partitions: worker.share & (worker.granted | !of_others) }
        })
    }

    /// The partitions that the worker has got, and hasn't given up.
    pub fn granted(&self, id: u64) -> u64 {
        self.place_of(id).map_or(0, |place| self.workers[place].granted)
    }

    /// The worker was sent this offer.
    pub fn note_offer(&mut self, id: u64, partitions: u64) {
        if let Some(place) = self.place_of(id) {
            self.workers[place].held |= partitions;
            self.workers[place].granted |= partitions;
        }
        debug_assert!(self.is_divided(|worker| worker.granted), "a partition has two holders");
    }
}
