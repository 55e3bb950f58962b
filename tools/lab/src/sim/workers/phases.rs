//! The phase of the workers, and their scenarios.

use super::{FAULTS, SETTLE_NS, Workers, excuse};
use crate::sim::cluster::Cluster;
use crate::sim::coverage::rare;
use crate::sim::node::Crash;
use crate::sim::program::Program;
use crate::sim::report::Violation;
use crate::sim::run::{LIVENESS_LIMIT_NS, advance_until};
use crate::sim::workload::{POISON_END, has_outputs};
use tercet::base::clock::{NS_PER_MS, NS_PER_S};
use tercet::entry::PARTITIONS;

impl Cluster {
    /// Waits until a worker has begun an event with outputs, and makes that take `duration_ns`. Returns its place.
    fn reach_busy_worker(&mut self, duration_ns: u64) -> Result<usize, Violation> {
        let is_busy = |it: &Option<Program>| {
            it.as_ref().and_then(|it| it.record().running).is_some_and(|it| has_outputs(it.offset))
        };
        let find = |cluster: &Self| cluster.workers.as_ref()?.list.iter().position(is_busy);
        let set_busy = |cluster: &Self, is_busy| {
            let all = cluster.workers.iter().flat_map(|workers| workers.list.iter().flatten());
            all.for_each(|worker| worker.record_mut().is_always_busy = is_busy);
        };
        set_busy(self, true);
        self.reach("a busy worker", |cluster| find(cluster).is_some())?;
        set_busy(self, false);
        let place = find(self).unwrap_or_default();
        let until_ns = self.now_ns() + duration_ns;
        for worker in self.workers.iter().flat_map(|workers| &workers.list[place]) {
            worker.record_mut().running.iter_mut().for_each(|running| running.until_ns = until_ns);
        }
        Ok(place)
    }

    /// Freezes a worker during an event, until the others have handled events of its partitions, and have ended.
    pub(in crate::sim) fn freeze_one_worker(&mut self) -> Result<(), Violation> {
        let now_ns = self.now_ns();
        self.workers.iter_mut().for_each(|workers| workers.begin_checks(now_ns));
        self.run_for(4 * NS_PER_S)?;
        let place = self.reach_busy_worker(0)?;
        let until_ns = self.now_ns() + 12 * NS_PER_S;
        for worker in self.workers.iter_mut().flat_map(|workers| &mut workers.list[place]) {
            worker.frozen_until_ns = until_ns;
            excuse(worker);
        }
        self.run_for(8 * NS_PER_S)?;
        let mut all = self.workers.iter().flat_map(|workers| workers.list.iter().flatten());
        if all.any(|worker| worker.record().reported_crashes > 0) {
            return Err(Violation::new(
                "replaced programs have not failed",
                "the frozen one counts as crashed",
            ));
        }
        let all = self.workers.iter_mut().flat_map(|workers| workers.list.iter_mut().enumerate());
        all.filter(|(other, _)| *other != place).for_each(|(_, worker)| *worker = None);
        self.run_for(4 * NS_PER_S)?;
        let stored = |cluster: &Self| cluster.workers.as_ref().map(|workers| workers.stored);
        let before = stored(self);
        self.reach("the worker stores a position", |cluster| stored(cluster) != before)?;
        self.coverage.count(rare::FROZEN_WORKER_RETURNED);
        self.run_for(NS_PER_S)?;
        // The phase of the workers would add nothing.
        self.workers = None;
        Ok(())
    }

    /// Kills leaders while a worker has a long event. Each new one learns of that event only from the worker's report.
    pub(in crate::sim) fn kill_leaders_of_busy_workers(&mut self) -> Result<(), Violation> {
        let now_ns = self.now_ns();
        self.workers.iter_mut().for_each(|workers| workers.begin_checks(now_ns));
        for _ in 0..3 {
            self.run_for(4 * NS_PER_S)?;
            self.reach_busy_worker(2 * NS_PER_S)?;
            let now_ns = self.now_ns();
            let Some(leader) = self.leading_place() else { continue };
            self.nodes[leader].crash(Crash::Killed);
            self.nodes[leader].restart_at_ns = Some(now_ns + 200 * NS_PER_MS);
            self.coverage.count(rare::BUSY_WORKER_LOST_LEADER);
        }
        self.run_for(3 * NS_PER_S)?;
        self.workers = None;
        Ok(())
    }

    /// Restarts or kills workers that need long for a takeover.
    pub(in crate::sim) fn disturb_slow_takeovers(&mut self) -> Result<(), Violation> {
        let opened_ns = |cluster: &Self| cluster.workers.as_ref().map_or(0, |workers| workers.opened_ns);
        for round in 0..3 {
            let fault_ns = self.now_ns();
            self.run_for(SETTLE_NS + 6 * NS_PER_S)?;
            if opened_ns(self) > fault_ns + SETTLE_NS {
                let what =
                    format!("a partition has moved {} ns after the last fault", opened_ns(self) - fault_ns);
                return Err(Violation::new("partitions settle", what));
            }
            self.coverage.count(rare::PARTITIONS_SETTLED);
            for workers in self.workers.iter_mut() {
                if round == 0 { workers.list[0] = None } else { workers.start(0) }
            }
        }
        self.workers = None;
        Ok(())
    }

    /// The network delays a request to open the consumer, until another program has it.
    pub(in crate::sim) fn delay_an_open(&mut self) -> Result<(), Violation> {
        let is_waiting = |cluster: &Self| {
            cluster.workers.iter().flat_map(|it| &it.list[0]).any(|it| it.record().open_delay_ns.is_some())
        };
        self.run_for(4 * NS_PER_S)?;
        for workers in self.workers.iter_mut() {
            workers.kill_all();
            workers.start(0);
            workers.list[0].iter().for_each(|first| first.record_mut().open_delay_ns = Some(5 * NS_PER_S));
        }
        self.reach("a request to open", |cluster| !is_waiting(cluster))?;
        self.workers.iter_mut().for_each(Workers::start_all);
        self.run_for(9 * NS_PER_S)?;
        self.coverage.count(rare::OPEN_DELAYED);
        self.workers = None;
        Ok(())
    }

    /// Waits until the workers have given up all events that kill them. Their connections check that they give up no other one.
    pub(in crate::sim) fn pass_poison(&mut self) -> Result<(), Violation> {
        let has_passed = |cluster: &Self| {
            cluster.workers.iter().all(|it| {
                it.stored[..if it.is_shared { PARTITIONS } else { 1 }].iter().all(|at| *at >= POISON_END)
            })
        };
        self.advance(self.now_ns() + 200 * NS_PER_S, has_passed)?;
        if !has_passed(self) {
            let what = format!("the positions are {:?}", self.workers.as_ref().map(|workers| workers.stored));
            return Err(Violation::new("an event that kills its programs is given up", what));
        }
        if self
            .workers
            .take()
            .iter()
            .flat_map(|it| it.list.iter().flatten())
            .any(|it| it.record().dead_letters > 0)
        {
            self.coverage.count(rare::POISON_GIVEN_UP);
        }
        Ok(())
    }

    /// The workers' phase.
    pub(in crate::sim) fn disturb_workers(&mut self) -> Result<(), Violation> {
        let has_leader = self.leading_place().is_some();
        let now_ns = self.now_ns();
        let Some(workers) = self.workers.as_mut().filter(|it| has_leader && !it.is_overtaken) else {
            return Ok(());
        };
        workers.begin_checks(now_ns);
        workers.start_all();
        let mut prng = workers.prng.fork(1);
        let mut elections = 0;
        // They would take most of the time of this long phase.
        self.short_subscribers.clear();
        self.commit_readers.clear();
        for _ in 0..FAULTS {
            self.publishers.iter_mut().for_each(|publisher| publisher.publish_more(prng.below(30)));
            self.advance(self.now_ns() + prng.below(1200) * NS_PER_MS, |_| false)?;
            let now_ns = self.now_ns();
            let leader = self.leading_place().map(|place| &mut self.nodes[place]);
            match (leader, &mut self.workers) {
                (Some(leader), _) if elections < 2 && prng.chance(150_000) => {
                    leader.crash(Crash::Killed);
                    leader.restart_at_ns = Some(now_ns + 200 * NS_PER_MS);
                    elections += 1;
                }
                (leader, Some(workers)) => workers.disturb(leader.map(|leader| leader.host()), now_ns),
                _ => {}
            }
        }
        self.workers.iter_mut().for_each(Workers::start_all);
        let is_done = |cluster: &Self| {
            let is_idle = |workers: &Workers| workers.pending(&cluster.inputs).is_empty();
            cluster.is_converged() && cluster.workers.as_ref().is_some_and(is_idle)
        };
        let stored = |cluster: &Self| cluster.workers.as_ref().map(|workers| workers.stored);
        let mut progress = (stored(self), self.now_ns());
        while self.now_ns() < progress.1 + LIVENESS_LIMIT_NS {
            self.advance(self.now_ns() + NS_PER_S, is_done)?;
            if is_done(self) {
                self.coverage.count(rare::WORKERS_DONE);
                return self.end_workers();
            }
            if self.workers.as_ref().is_some_and(|workers| workers.is_overtaken) {
                return self.end_workers();
            }
            if stored(self) != progress.0 {
                progress = (stored(self), self.now_ns());
            }
            // All of them can have left.
            self.workers.iter_mut().for_each(Workers::start_all);
        }
        let pending = self.workers.as_ref().map(|workers| workers.pending(&self.inputs));
        Err(Violation::new(
            "liveness",
            format!("partitions {pending:?} have events; {:?}", self.unfinished()),
        ))
    }

    fn end_workers(&mut self) -> Result<(), Violation> {
        // Requests of a worker that was cut off can still arrive.
        let cut = self.workers.take().into_iter().flat_map(|workers| workers.cut_until_ns);
        let end_ns = cut.fold(self.now_ns(), u64::max);
        self.advance(end_ns + 300 * NS_PER_MS, |_| false)?;
        advance_until(self, "after the workers have ended", Self::is_converged)
    }
}
