//! Workers of a shared consumer that are killed, frozen and restarted. Measures how soon the others continue.

use std::ffi::OsString;
use std::ops::Range;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use rustix::process::{Pid, Signal, kill_process};
use tercet::base::prng::Prng;

use super::consumers::end;
use crate::harness::error::LabResult;

/// A new leader gives out no partitions for so long.
const AFTER_NODE_FAULT: Duration = Duration::from_secs(4);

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
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        self.children.drain(..).for_each(|child| _ = end(child));
    }
}

impl Supervisor {
    pub const fn new(lab: PathBuf, arguments: Vec<OsString>) -> Self {
        Self { lab, arguments, children: Vec::new() }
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
            pause(prng.between(500, 1500));
            let (place, is_freeze) = (prng.below(count as u64) as usize, prng.chance(300_000));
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
