//! The thread of a simulated node's service. It is sometimes slow, and sometimes hangs. So is the closure of a save.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::clock::LocalClock;
use super::site::Site;
use crate::sim::workload::{ServiceRecord, plan_counter};
use tercet::agent::Agent;
use tercet::agent::rings::control::{CommitTail, Control};
use tercet::agent::rings::ring::WakeHandle;
use tercet::agent::service::{
    AgentWakes, AllServiceRings, DispatcherServiceRings, LocalParts, ReaderServiceRings, RunSave,
    ServicePlan, ServiceRunner, Surroundings, Timing, service_rings,
};
use tercet::base::clock::{NS_PER_MS, NS_PER_S};
use tercet::base::prng::Prng;
use tercet::base::service::ServiceKind;
use tercet::metrics::Counters;

/// Loading that needs more reads than this never ends.
const READS_MAX: u64 = 100_000;

type Closure = Box<dyn FnOnce() + Send>;

thread_local! {
    /// The closure of the save that the last step has begun.
    static BEGUN: Cell<Option<Closure>> = Cell::default();
}

/// The services of a node, and the agents' ends of their rings. The index is the kind of service.
#[derive(Default)]
pub(super) struct Started {
    pub services: [Option<SimService>; 2],
    pub of_batcher: [Option<LocalParts>; 2],
    pub of_reader: [Option<ReaderServiceRings>; 2],
    pub of_dispatcher: Option<DispatcherServiceRings>,
}

pub struct SimService {
    pub runner: ServiceRunner,
    wake: WakeHandle,
    is_woken: Arc<AtomicBool>,
    /// When it runs next. `None`: it sleeps.
    due_ns: Option<u64>,
    delay_ns: u64,
    /// It hangs at most once after each start, so that every run can end.
    hangs_at_ns: Option<u64>,
    /// The closure of a save, and when it runs.
    save: Option<(Closure, u64)>,
    /// How long the first closure after each start waits.
    save_delay_ns: u64,
    record: Arc<ServiceRecord>,
    prng: Prng,
}

impl SimService {
    /// The service and the tables, if the run has them. Also returns the ends of the batcher and the reader.
    pub(super) fn start_all(site: &Site<'_>, commit_tail: &CommitTail, control: &Control) -> Started {
        let mut all = Started::default();
        let service = site
            .shape
            .service
            .clone()
            .map(|(kind, record)| (plan_counter(kind, Arc::clone(&record), Some(site.id)), record));
        for (plan, record) in service.into_iter().chain([(ServicePlan::of_tables(), Arc::default())]) {
            Self::start(site, plan, record, commit_tail, control, &mut all);
        }
        all
    }

    fn start(
        site: &Site<'_>,
        plan: ServicePlan,
        record: Arc<ServiceRecord>,
        commit_tail: &CommitTail,
        control: &Control,
        all: &mut Started,
    ) {
        let kind = plan.kind;
        let is_woken = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_woken);
        let wake = WakeHandle::new(move || flag.store(true, Ordering::Relaxed));
        let agents = AgentWakes {
            batcher: WakeHandle::none(),
            reader: WakeHandle::none(),
            dispatcher: WakeHandle::none(),
        };
        let AllServiceRings { of_batcher, of_reader, of_dispatcher, of_runner } =
            service_rings(agents, wake.clone(), commit_tail.clone());
        let run_save: RunSave = Box::new(|write| {
            BEGUN.set(Some(write));
            Ok(())
        });
        all.of_batcher[kind as usize] =
            Some(LocalParts { name: plan.name.clone(), version: String::new(), rings: of_batcher });
        all.of_reader[kind as usize] = Some(of_reader);
        if kind == ServiceKind::Program {
            all.of_dispatcher = Some(of_dispatcher);
        }
        let surroundings = Surroundings {
            markers: Default::default(),
            timing: Timing::new(&Counters::new()),
            remove_old_files: None,
            run_save,
        };
        let runner = ServiceRunner::new(
            plan,
            site.id,
            site.shape.batcher.service,
            of_runner,
            surroundings,
            control.clone(),
        );
        let mut prng = Prng::new(!site.seed ^ kind as u64);
        let now_ns = site.world.borrow().now_ns();
        let delay_ns = [50_000, NS_PER_MS, 20 * NS_PER_MS][prng.below(3) as usize];
        let hangs_at_ns = prng.chance(150_000).then(|| now_ns + prng.below(3 * NS_PER_S));
        let hangs_at_ns = hangs_at_ns.filter(|_| !record.holds_saves.load(Ordering::Relaxed));
        // The tables wait until they are woken.
        wake.announce_sleep();
        let due_ns = (kind == ServiceKind::Program).then_some(now_ns);
        let save_delay_ns = if prng.chance(150_000) { prng.below(4 * NS_PER_S) } else { 0 };
        let service = Self {
            runner,
            wake,
            is_woken,
            due_ns,
            delay_ns,
            hangs_at_ns,
            save: None,
            save_delay_ns,
            record,
            prng,
        };
        all.services[kind as usize] = Some(service);
    }

    pub(super) fn due_ns(&self) -> Option<u64> {
        self.due_ns.into_iter().chain(self.save.as_ref().map(|(_, at_ns)| *at_ns)).min()
    }

    /// Returns whether a closure has run.
    fn run_save(&mut self, now_ns: u64) -> bool {
        if let Some(write) = BEGUN.take() {
            self.save = Some((write, now_ns + std::mem::take(&mut self.save_delay_ns)));
        }
        match self.save.take_if(|(_, at_ns)| *at_ns <= now_ns) {
            Some((write, _)) if self.record.holds_saves.load(Ordering::Relaxed) => {
                self.save = Some((write, now_ns + 100 * NS_PER_MS));
                false
            }
            due => due.map(|(write, _)| write()).is_some(),
        }
    }

    /// It does nothing before this time.
    pub fn hang_until(&mut self, end_ns: u64) {
        self.wake.announce_awake();
        self.is_woken.store(false, Ordering::Relaxed);
        self.due_ns = Some(end_ns);
    }

    /// If another agent has woken it, it runs soon after this time.
    pub(super) fn note_wake(&mut self, now_ns: u64) {
        if self.is_woken.swap(false, Ordering::Relaxed) {
            let at_ns = now_ns + self.prng.below(self.delay_ns);
            self.due_ns = Some(self.due_ns.map_or(at_ns, |due_ns| due_ns.min(at_ns)));
        }
    }

    /// Runs some steps if they are due. Returns whether other agents have new work.
    pub(super) fn run(
        &mut self,
        now_ns: u64,
        clock: &LocalClock,
        (reader, writer): (&mut impl Agent, &mut impl Agent),
    ) -> bool {
        self.note_wake(now_ns);
        if self.due_ns.is_none_or(|due_ns| due_ns > now_ns) {
            return self.run_save(now_ns);
        }
        if self.hangs_at_ns.take_if(|at_ns| *at_ns <= now_ns).is_some() {
            let end_ns = now_ns + self.prng.below(5 * NS_PER_S);
            self.hang_until(end_ns);
            return self.run_save(now_ns);
        }
        let own_ns = clock.at(now_ns);
        let mut reads = 0;
        let mut wait = || {
            reads += 1;
            assert!(reads < READS_MAX, "the service waits for its state in vain");
            reader.do_work(own_ns, &[]);
            // After a start with many segments, the reader gets the last ones later.
            if reads % 1000 == 0 && writer.is_stalled() {
                writer.do_work(own_ns, &[]);
            }
        };
        // From here on it can be woken, so a lost wake-up shows as a service that never ends its work.
        self.wake.announce_sleep();
        let steps = self.prng.between(8, 64);
        let is_busy = (0..steps).all(|_| self.runner.step(own_ns, &mut wait) > 0);
        let deadline_ns = self.runner.next_deadline_ns().map(|at_ns| clock.world_when(at_ns).max(now_ns + 1));
        self.due_ns = if is_busy { Some(now_ns + self.prng.below(self.delay_ns)) } else { deadline_ns };
        if self.is_woken.swap(false, Ordering::Relaxed) {
            self.due_ns = Some(now_ns + 1);
        }
        self.run_save(now_ns);
        true
    }
}
