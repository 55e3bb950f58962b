//! The thread of a service, or of the tables. Unlike the threads of agents, it may hang or end without ending the node. It isn't pinned.
//!
//! Most clusters have no tables, so their thread starts only at its first wake-up. After a restart of the node's threads, a new
//! thread first waits for the earlier thread. So two state machines of one service never run together.
//!
//! The thread opens or creates the service's marker file, which records the event at which the process has crashed. Snapshots can use a
//! further thread, `service-save`. If the thread of the tables can't be started, the node fails.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam::sync::{Parker, Unparker};
use parking_lot::Mutex;
use rustix::thread::{CpuSet, sched_setaffinity};

use super::clock::OsClock;
use crate::agent::rings::control::{CommitTail, Control, Fatal};
use crate::agent::rings::wake::{Sleeper, WakeHandle, sleep};
use crate::agent::service::{
    AllServiceRings, BatcherServiceRings, Marker, Markers, ReaderServiceRings, ServiceLimits, ServicePlan,
    ServiceRunner, service_rings,
};
use crate::base::clock::Clock;
use crate::base::ids::NodeId;
use crate::base::service::ServiceKind;

/// A node that stops waits this long for its service.
const STOP_LIMIT: Duration = Duration::from_secs(5);
/// The longest sleep, in case a wake-up is lost.
const SLEEP_MAX: Duration = Duration::from_millis(500);
/// The stack of a main thread, which the program may expect.
const STACK_BYTES: usize = 8 << 20;

/// Starts the service each time that the node's threads start. Clones share the thread.
#[derive(Clone)]
pub struct ServiceThread {
    plan: ServicePlan,
    marker: PathBuf,
    /// The latest thread of this service. The next start, or `wait_for_end`, takes it.
    thread: Arc<Mutex<Option<Started>>>,
}

struct Started {
    thread: JoinHandle<()>,
    /// Wakes the thread. Unlike the service's [`WakeHandle`], it never starts a thread.
    unparker: Unparker,
}

/// The ends of a service's rings that the agents get.
pub(super) struct AgentEnds {
    pub name: String,
    pub of_batcher: BatcherServiceRings,
    pub of_reader: ReaderServiceRings,
}

impl ServiceThread {
    /// `marker` is the file that shows at which event a process has ended.
    pub fn new(plan: ServicePlan, marker: PathBuf) -> Self {
        Self { plan, marker, thread: Arc::default() }
    }

    /// The handles wake the batcher and the reader. Returns their ends of the rings.
    pub(super) fn start(
        &self,
        node: NodeId,
        batcher: WakeHandle,
        reader: WakeHandle,
        commit_tail: CommitTail,
        control: Control,
        cores: Option<CpuSet>,
    ) -> io::Result<AgentEnds> {
        let parker = Parker::new();
        let unparker = parker.unparker().clone();
        let for_end = parker.unparker().clone();
        // For the tables, this holds the closure that starts their thread. The first wake-up runs that closure.
        let begin = Arc::<Mutex<Option<Box<dyn FnOnce() + Send>>>>::default();
        let at_first_wake = Arc::clone(&begin);
        let wake = WakeHandle::new(move || {
            at_first_wake.lock().take().into_iter().for_each(|begin| begin());
            unparker.unpark();
        });
        let AllServiceRings { of_batcher, of_reader, of_runner } =
            service_rings(batcher, reader, wake.clone(), commit_tail);

        let plan = self.plan.clone();
        let path = self.marker.clone();
        let earlier = self.thread.lock().take();
        let first_wake = wake.clone();
        let own_control = control.clone();
        let run = move || {
            // This thread may have inherited the core of a pinned thread. If the move fails, only speed suffers.
            let _ = cores.map(|cores| sched_setaffinity(None, &cores));
            // The earlier thread must end first: the old and the new state machine may share data of the program.
            if let Some(Started { thread, unparker }) = earlier {
                unparker.unpark();
                drop(thread.join());
            }
            let markers = open_markers(&path);
            let limits = ServiceLimits::default();
            let runner =
                ServiceRunner::new(plan, node, limits, of_runner, markers, run_save, control.clone());
            let mut thread = Loop { runner, waiter: Waiter { parker, wake }, control };
            while !thread.control.is_stopped() {
                if !thread.look() {
                    sleep(&mut thread);
                }
            }
        };

        if self.plan.kind == ServiceKind::Program {
            *self.thread.lock() = Some(Started { thread: spawn("service", run)?, unparker: for_end });
        } else {
            // Most clusters have no tables. The batcher wakes them first when they have begun.
            let thread = Arc::clone(&self.thread);
            *begin.lock() =
                Some(Box::new(move || match (!own_control.is_stopped()).then(|| spawn("tables", run)) {
                    Some(Ok(started)) => {
                        *thread.lock() = Some(Started { thread: started, unparker: for_end })
                    }
                    Some(Err(error)) => own_control
                        .fail(Fatal::Unknown(format!("cannot start the thread of the tables: {error}"))),
                    None => {}
                }));
            // A handle runs its closure only for a sleeper, so the thread that doesn't exist yet must count as asleep.
            first_wake.announce_sleep();
        }
        Ok(AgentEnds { name: self.plan.name.clone(), of_batcher, of_reader })
    }

    /// Call this after the node's threads have ended.
    pub fn wait_for_end(&self) {
        let Some(Started { thread, unparker }) = self.thread.lock().take() else { return };
        unparker.unpark();
        let started = Instant::now();
        while !thread.is_finished() && started.elapsed() < STOP_LIMIT {
            std::thread::sleep(Duration::from_millis(1));
        }
        if !thread.is_finished() {
            tracing::warn!(
                "the {} has not returned within {STOP_LIMIT:?}; the node stops without it",
                self.plan.kind.noun()
            );
        }
    }
}

fn open_markers(path: &Path) -> Markers {
    Marker::open(path).unwrap_or_else(|error| {
        tracing::warn!(
            "cannot use {}: {error}; if the service aborts the process, it will do that after each restart",
            path.display()
        );
        Default::default()
    })
}

fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    std::thread::Builder::new().name(name.to_owned()).stack_size(STACK_BYTES).spawn(run)
}

fn run_save(write: Box<dyn FnOnce() + Send>) -> io::Result<()> {
    spawn("service-save", write).map(drop)
}

struct Waiter {
    parker: Parker,
    wake: WakeHandle,
}

impl Waiter {
    /// Waits during the load of a snapshot. Calls alternate between announcing the sleep and sleeping. The caller checks for the
    /// reader's reply in between, so no wake-up is lost (see [`sleep`]).
    fn wait_in_turns(&self, is_announced: &mut bool) {
        if *is_announced {
            self.parker.park_timeout(SLEEP_MAX);
            self.wake.announce_awake();
        } else {
            self.wake.announce_sleep();
        }
        *is_announced = !*is_announced;
    }
}

struct Loop {
    runner: ServiceRunner,
    waiter: Waiter,
    control: Control,
}

impl Sleeper for Loop {
    type Waited = ();

    fn wake(&self) -> &WakeHandle {
        &self.waiter.wake
    }

    fn look(&mut self) -> bool {
        let mut is_announced = false;
        let work = self.runner.step(OsClock.now_ns(), &mut || self.waiter.wait_in_turns(&mut is_announced));
        work > 0 || self.control.is_stopped()
    }

    fn wait(&mut self) {
        let until = |at_ns: u64| Duration::from_nanos(at_ns.saturating_sub(OsClock.now_ns()));
        self.waiter
            .parker
            .park_timeout(self.runner.next_deadline_ns().map_or(SLEEP_MAX, until).min(SLEEP_MAX));
    }
}
