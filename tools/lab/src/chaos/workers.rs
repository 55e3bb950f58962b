//! Workers of a shared consumer that are killed, frozen and restarted. Measures how soon the others continue.

use std::ffi::OsString;
use std::ops::Range;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use rustix::process::{Pid, Signal, kill_process};
use tercet::Cluster;
use tercet::base::prng::Prng;

use crate::harness::error::{LabError, LabResult};

/// A new leader gives out no partitions for this long.
const AFTER_NODE_FAULT: Duration = Duration::from_secs(4);
/// After a fault, partitions must stop moving within this time.
const SETTLE_LIMIT: Duration = Duration::from_secs(15);
/// They have stopped if none has moved for this long.
const QUIET: Duration = Duration::from_secs(8);

/// A fault of a worker.
#[derive(Clone, Copy, Debug)]
pub struct WorkerFault {
    pub at: SystemTime,
    pub is_freeze: bool,
}

pub struct Supervisor {
    lab: PathBuf,
    arguments: Vec<OsString>,
    children: Vec<Child>,
    /// If it waits after each fault until the partitions have settled.
    watcher: Option<Cluster>,
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        self.children.drain(..).for_each(|child| _ = end(child));
    }
}

impl Supervisor {
    pub const fn new(lab: PathBuf, arguments: Vec<OsString>, watcher: Option<Cluster>) -> Self {
        Self { lab, arguments, children: Vec::new(), watcher }
    }

    /// Runs `count` workers, with one fault at a time, until `stop` is set.
    pub fn run(mut self, count: usize, mut prng: Prng, stop: &AtomicBool) -> LabResult<Vec<WorkerFault>> {
        let pause = |ms: u64| {
            let steps = (0..ms / 20).take_while(|_| !stop.load(Ordering::Acquire));
            steps.for_each(|_| std::thread::sleep(Duration::from_millis(20)));
        };
        let mut faults = Vec::new();
        while count > 0 && !stop.load(Ordering::Acquire) {
            self.restart(count)?;
            self.watcher.iter().try_for_each(|cluster| wait_until_settled(cluster, stop))?;
            pause(prng.between(500, 1500));
            let place = prng.below(count as u64) as usize;
            let is_freeze = prng.chance(300_000);
            faults.push(WorkerFault { at: SystemTime::now(), is_freeze });
            if is_freeze {
                let pid = Pid::from_child(&self.children[place]);
                kill_process(pid, Signal::STOP).map_err(std::io::Error::from)?;
                pause(prng.between(4000, 6000));
                kill_process(pid, Signal::CONT).map_err(std::io::Error::from)?;
            } else {
                end(self.children.swap_remove(place))?;
                pause(prng.between(0, 3000));
            }
        }
        Ok(faults)
    }

    /// Replaces the workers that have ended.
    fn restart(&mut self, count: usize) -> LabResult<()> {
        for place in (0..self.children.len()).rev() {
            if self.children[place].try_wait()?.is_some() {
                end(self.children.swap_remove(place))?;
            }
        }
        while self.children.len() < count {
            self.children.push(Command::new(&self.lab).args(&self.arguments).stderr(Stdio::piped()).spawn()?);
        }
        Ok(())
    }
}

/// Prints how long the partitions have moved. An election counts as another fault.
fn wait_until_settled(cluster: &Cluster, stop: &AtomicBool) -> LabResult<()> {
    let mut fault = Instant::now();
    let mut moved = Instant::now();
    let mut known = (None, Vec::new());
    while moved.elapsed() < QUIET && !stop.load(Ordering::Acquire) {
        std::thread::sleep(Duration::from_millis(200));
        let Ok(workers) = cluster.consumer_workers(SHARED) else { continue };
        let term = cluster.status()?.into_iter().filter_map(|(_, node)| Some(node.ok()?.term)).max();
        let found = (term, workers.into_iter().map(|worker| (worker.started, worker.partitions)).collect());
        if found.0 != known.0 {
            fault = Instant::now();
        }
        if found != known {
            moved = Instant::now();
            known = found;
        }
        if moved > fault + SETTLE_LIMIT {
            return Err(LabError::Violation(format!("partitions still move {SETTLE_LIMIT:?} after a fault")));
        }
    }
    eprintln!("partitions settled after {:.1?}", moved.saturating_duration_since(fault));
    Ok(())
}

/// The times until all partitions had results for new events, sorted: after kills, and after freezes. Leaves out the faults
/// near one of the nodes.
pub fn sort_takeovers(
    takeovers: &[(WorkerFault, Duration)],
    node_faults: &[Range<SystemTime>],
) -> [Vec<Duration>; 2] {
    [false, true].map(|is_freeze| {
        let is_alone = |(fault, took): &&(WorkerFault, Duration)| {
            node_faults
                .iter()
                .all(|other| fault.at + *took < other.start || other.end + AFTER_NODE_FAULT < fault.at)
        };
        let found = takeovers.iter().filter(is_alone).filter(|(fault, _)| fault.is_freeze == is_freeze);
        let mut times: Vec<_> = found.map(|(_, took)| *took).collect();
        times.sort_unstable();
        times
    })
}

/// The name of the shared consumer.
pub(super) const SHARED: &str = "workers";

/// Exit codes that faults can cause: it was killed, or the cluster was not available.
const EXPECTED_CODES: [Option<i32>; 2] = [None, Some(3)];

/// Kills a consumer that still runs.
pub(super) fn end(mut child: Child) -> LabResult<()> {
    child.kill()?;
    let output = child.wait_with_output()?;
    if EXPECTED_CODES.contains(&output.status.code()) {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&output.stderr);
    Err(LabError::Violation(format!("a consumer has failed ({}): {text}", output.status)))
}
