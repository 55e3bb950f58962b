//! Some runs have workers that share a consumer. They work during the usual faults, where only their outputs are checked. At the
//! end they get a phase of their own, in which they join, leave, crash, freeze and lose the leader, and leaders are killed. There the
//! simulator knows who was frozen or cut off, so it also checks who works on which partition, and when.

mod phases;

use super::net::{Host, SharedWorld};
use super::plan::WorkersPlan;
use super::program::{Kind, Program};
use super::report::Violation;
use super::workload::{Fact, Inputs};
use tercet::base::clock::{NS_PER_MS, NS_PER_S};
use tercet::base::ids::Offset;
use tercet::base::prng::Prng;
use tercet::entry::{PARTITIONS, partitions_in};

const HOSTS: Host = 600;
/// In facts, the partitions are consumers from this number on.
const FIRST_PARTITION: u16 = 100;
/// Number of faults in the workers' phase.
const FAULTS: usize = 14;
/// No partition waits longer while a worker is free.
const WAIT_NS_MAX: u64 = 10 * NS_PER_S;

/// The longest time for which a first event after a takeover may hold up the other partitions of its worker.
const TAKEOVER_NS_MAX: u64 = 4 * NS_PER_S;
/// After a fault, partitions stop moving within this time.
const SETTLE_NS: u64 = 15 * NS_PER_S;

pub struct Workers {
    world: SharedWorld,
    prng: Prng,
    nodes: u16,
    is_shared: bool,
    takeover_ms: u64,
    has_poison: bool,
    /// When a partition was last opened.
    opened_ns: u64,
    /// One for each host. `None`: no program runs there.
    list: Vec<Option<Program>>,
    /// Until then, each host can't reach a node.
    cut_until_ns: Vec<u64>,
    is_checked: bool,
    /// Retention has deleted events that the workers have not read, so they can't continue.
    is_overtaken: bool,
    /// For each partition: the highest position that is known to be stored.
    stored: [Offset; PARTITIONS],
    /// Since when each partition has an event that a free worker could begin.
    waiting_since_ns: [u64; PARTITIONS],
    checked_ns: u64,
}

impl Workers {
    #[must_use]
    pub fn new(world: SharedWorld, nodes: u16, plan: WorkersPlan, prng: Prng) -> Self {
        let WorkersPlan { is_shared, hosts, takeover_ms, has_poison } = plan;
        let stored = [Offset(1); PARTITIONS];
        let waiting_since_ns = [0; PARTITIONS];
        let mut workers = Self {
            world,
            prng,
            nodes,
            is_shared,
            takeover_ms,
            has_poison,
            opened_ns: 0,
            list: (0..hosts).map(|_| None).collect(),
            cut_until_ns: vec![0; hosts],
            is_checked: false,
            is_overtaken: false,
            stored,
            waiting_since_ns,
            checked_ns: 0,
        };
        workers.start_all();
        workers
    }

    fn start(&mut self, place: usize) {
        // The old program must end first: it has the same host.
        self.list[place] = None;
        let role = (if self.is_shared { Kind::Shared } else { Kind::Standby }, FIRST_PARTITION);
        let host = HOSTS + place as Host;
        let prng = Prng::new(self.prng.next_u64());
        let program = Program::new(role, self.nodes, (&self.world, host), prng);
        program.record_mut().takeover_ms = self.takeover_ms;
        program.record_mut().is_reliable = self.has_poison;
        self.list[place] = Some(program);
    }

    fn start_all(&mut self) {
        for place in 0..self.list.len() {
            if self.list[place].is_none() {
                self.start(place);
            }
        }
    }

    fn begin_checks(&mut self, now_ns: u64) {
        self.is_checked = true;
        self.waiting_since_ns = [now_ns; PARTITIONS];
        self.checked_ns = now_ns;
    }

    pub fn kill_all(&mut self) {
        self.list.fill_with(|| None);
    }

    #[must_use]
    pub fn next_due_ns(&self) -> u64 {
        self.list.iter().flatten().map(Program::next_due_ns).min().unwrap_or(u64::MAX)
    }

    /// # Errors
    /// The client has broken a promise, or the partitions are not divided as promised.
    pub fn step(
        &mut self,
        (now_ns, has_leader): (u64, bool),
        inputs: &Inputs,
        facts: &mut Vec<Fact>,
    ) -> Result<(), Violation> {
        for place in 0..self.list.len() {
            let Some(worker) = &mut self.list[place] else { continue };
            worker.turn(now_ns, facts)?;
            if now_ns < self.cut_until_ns[place] {
                excuse(worker);
            }
            let started = std::mem::take(&mut worker.record_mut().started);
            self.is_overtaken |= worker.record().is_overtaken;
            started.into_iter().try_for_each(|event| self.check_start(place, event, now_ns))?;
            self.list[place].take_if(|worker| worker.record().has_stopped);
        }
        for fact in &*facts {
            if let Fact::PositionStored { consumer, position, .. }
            | Fact::ConsumerOpened { consumer, position, .. } = fact
                && let Some(partition) = consumer.checked_sub(FIRST_PARTITION).map(usize::from)
                && partition < self.stored.len()
            {
                self.stored[partition] = self.stored[partition].max(*position);
                if matches!(fact, Fact::ConsumerOpened { .. }) {
                    self.opened_ns = now_ns;
                }
            }
        }
        self.check_waits(now_ns, has_leader, inputs)
    }

    fn check_start(
        &mut self,
        place: usize,
        (partition, offset): (usize, Offset),
        now_ns: u64,
    ) -> Result<(), Violation> {
        self.waiting_since_ns[partition] = now_ns;
        if !self.is_checked {
            return Ok(());
        }
        let lease_ns =
            self.list[place].as_ref().and_then(|worker| worker.record().leases_ns.get(&partition).copied());
        if lease_ns.is_none_or(|until_ns| now_ns >= until_ns) {
            let what =
                format!("worker {place} begins event {offset}, but may have lost partition {partition}");
            return Err(Violation::new("events begin only with a lease", what));
        }
        let others = self.list.iter().enumerate().filter(|(other, _)| *other != place);
        let mut running =
            others.filter_map(|(other, worker)| Some((other, worker.as_ref()?.record().running?)));
        if let Some((other, running)) =
            running.find(|(_, it)| it.partitions & 1 << partition != 0 && !it.is_excused)
        {
            let what = format!("worker {place} begins event {offset} while worker {other} has {running:?}");
            return Err(Violation::new("one worker for each partition", what));
        }
        let stored = self.stored[partition];
        if offset < stored {
            let what =
                format!("worker {place} begins event {offset}, but partition {partition} is at {stored}");
            return Err(Violation::new("workers continue at the stored position", what));
        }
        Ok(())
    }

    /// The partitions that have events to handle.
    fn pending(&self, inputs: &Inputs) -> Vec<usize> {
        let has_event = |partition: &usize| {
            inputs.next_of(self.is_shared.then_some(*partition), self.stored[*partition]).is_some()
        };
        (0..if self.is_shared { PARTITIONS } else { 1 }).filter(has_event).collect()
    }

    /// Whether it could begin an event, but its partitions have none. It can't know that while it reads a backlog.
    fn is_free(&self, worker: &Program, inputs: &Inputs, now_ns: u64) -> bool {
        let record = worker.record();
        if now_ns < record.catching_up_ns + NS_PER_S {
            return false;
        }
        let Some(next) = record.next.as_ref().filter(|_| record.running.is_none() && !record.is_stopping)
        else {
            return false;
        };
        partitions_in(record.assigned).all(|partition| {
            let position = self.stored[partition].max(next.get(&partition).copied().unwrap_or_default());
            inputs.next_of(self.is_shared.then_some(partition), position).is_none()
        })
    }

    fn check_waits(&mut self, now_ns: u64, has_leader: bool, inputs: &Inputs) -> Result<(), Violation> {
        if !self.is_checked || self.is_overtaken || now_ns < self.checked_ns + 100 * NS_PER_MS {
            return Ok(());
        }
        let passed_ns = now_ns - std::mem::replace(&mut self.checked_ns, now_ns);
        let connected = || self.list.iter().zip(&self.cut_until_ns).filter(|(_, cut_ns)| now_ns >= **cut_ns);
        let able = || connected().filter_map(|(it, _)| it.as_ref()).filter(|it| now_ns >= it.frozen_until_ns);
        let has_free = able().any(|worker| self.is_free(worker, inputs, now_ns));
        let mut waiting = if has_free { self.pending(inputs) } else { Vec::new() };
        // A worker that is cut off from an earlier leader can have its lease from the current one.
        let owners =
            || able().chain(self.list.iter().flatten().filter(|it| now_ns < it.record().alive_until_ns));
        waiting.retain(|partition| {
            !owners().any(|it| it.record().running.is_some_and(|it| it.partitions & 1 << *partition != 0))
        });
        let is_loading = |it: &&Program| {
            it.record()
                .running
                .and_then(|it| it.takeover_ns)
                .is_some_and(|at_ns| now_ns < at_ns + TAKEOVER_NS_MAX)
        };
        let loading = owners().filter(is_loading).fold(0, |all, it| all | it.record().assigned);
        for (partition, since_ns) in self.waiting_since_ns.iter_mut().enumerate() {
            if !waiting.contains(&partition) {
                *since_ns = now_ns;
            } else if !has_leader || loading & 1 << partition != 0 {
                // No event can start, so this time doesn't count.
                *since_ns += passed_ns;
            } else if now_ns > *since_ns + WAIT_NS_MAX {
                let workers = self
                    .list
                    .iter()
                    .map(|it| it.as_ref().map(|it| (it.record().running, it.frozen_until_ns)));
                let workers: Vec<_> = workers.zip(&self.cut_until_ns).collect();
                let what = format!(
                    "partition {partition} has waited since {since_ns} ns, although a worker is free; their events, and until when \
                     they are frozen and cut off: {workers:?}"
                );
                return Err(Violation::new("free workers get work", what));
            }
        }
        Ok(())
    }

    /// One fault of a worker, or its start. `leader` is the host that it can lose.
    fn disturb(&mut self, leader: Option<Host>, now_ns: u64) {
        let place = self.prng.below(self.list.len() as u64) as usize;
        let Some(worker) = &mut self.list[place] else { return self.start(place) };
        let until_ns = now_ns + [1500, 3500, 5000, 16_000][self.prng.below(4) as usize] * NS_PER_MS;
        match (self.prng.below(5), leader) {
            (0, _) => return worker.record_mut().is_stopping = true,
            (1, _) => worker.frozen_until_ns = until_ns,
            (2, Some(leader)) if now_ns >= self.cut_until_ns[place] => {
                self.cut_until_ns[place] = until_ns;
                let mut world = self.world.borrow_mut();
                let host = HOSTS + place as Host;
                [(host, leader), (leader, host)]
                    .into_iter()
                    .for_each(|(from, to)| world.clog(from, to, until_ns));
            }
            (3, _) => return self.start(place),
            _ => return self.list[place] = None,
        }
        excuse(worker);
    }
}

fn excuse(worker: &Program) {
    worker.record_mut().running.iter_mut().for_each(|running| running.is_excused = true);
}
