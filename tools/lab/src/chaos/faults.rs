//! The faults and their schedule.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant, SystemTime};

use tercet::base::prng::Prng;

use crate::harness::cluster::{Cluster, TIMEOUT};
use crate::harness::error::{LabError, LabResult};
use crate::harness::interrupt::Interrupt;
use crate::harness::load::Load;
use crate::harness::proxy::Traffic;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    Kill(u16),
    KillAll,
    Freeze(u16),
    Isolate(u16),
    CutPair(u16, u16),
    CutOneWay(u16, u16),
    Delay(Duration),
    RollingRestart,
    Transfer(u16),
    /// Delays each flush by this time.
    FlushStall(u16, Duration),
    /// Kills the process and reverts its unsynced writes.
    PowerCut(u16),
    PowerCutAll,
}

/// Timeout of the client. During other faults a failed transfer is no error.
const TRANSFER_LIMIT: Duration = Duration::from_secs(1);

impl Fault {
    const fn name(self) -> &'static str {
        match self {
            Self::Kill(_) => "kill",
            Self::KillAll => "kill all",
            Self::Freeze(_) => "freeze",
            Self::Isolate(_) => "full cut",
            Self::CutPair(..) => "partial cut",
            Self::CutOneWay(..) => "one-way cut",
            Self::Delay(_) => "delay",
            Self::RollingRestart => "rolling restart",
            Self::Transfer(_) => "transfer",
            Self::FlushStall(..) => "flush stall",
            Self::PowerCut(_) => "power cut",
            Self::PowerCutAll => "power cut of all",
        }
    }
}

pub struct Injector {
    prng: Prng,
    begun: Instant,
    pub counts: BTreeMap<&'static str, u64>,
    /// One line per fault.
    pub log: Vec<String>,
    /// When there were faults.
    pub times: Vec<Range<SystemTime>>,
    /// The longest time between two.
    calm_max: Duration,
}

impl Injector {
    pub fn new(prng: Prng, calm_max: Duration) -> Self {
        Self {
            prng,
            begun: Instant::now(),
            counts: BTreeMap::new(),
            log: Vec::new(),
            times: Vec::new(),
            calm_max,
        }
    }

    fn chance(&mut self, percent: u64) -> bool {
        self.prng.below(100) < percent
    }

    fn ms(&mut self, low: u64, high: u64) -> Duration {
        Duration::from_millis(self.prng.between(low, high))
    }

    /// Injects one or two faults at a time, then ends them. Most times it waits until the nodes have caught up.
    ///
    /// # Errors
    /// The cluster does not recover in time, a writer fails, or the run is interrupted.
    pub fn inject_faults(
        &mut self,
        cluster: &mut Cluster,
        loads: &[Load],
        length: Duration,
        interrupt: &Interrupt,
    ) -> LabResult<()> {
        self.begun = Instant::now();
        while self.begun.elapsed() < length {
            let calm = self.ms(100, self.calm_max.as_millis() as u64);
            pause(calm, loads, interrupt)?;
            let started = SystemTime::now();
            // Draw everything before the cluster's state has any influence, so that a seed repeats its faults.
            let mut first = self.draw(cluster)?;
            let mut second = self.draw(cluster)?;
            if matches!(second, Fault::Delay(_)) {
                // A delay applies to all links, so it would end an earlier cut.
                std::mem::swap(&mut first, &mut second);
            }
            let both = self.chance(30);
            let held = self.ms(100, 1_500);
            let wait_caught_up = self.chance(70);
            self.inject(cluster, first)?;
            if both && first != Fault::RollingRestart && second != Fault::RollingRestart {
                self.inject(cluster, second)?;
            }
            pause(held, loads, interrupt)?;
            self.heal(cluster)?;
            if wait_caught_up {
                cluster.wait_caught_up(TIMEOUT)?;
            }
            self.times.push(started..SystemTime::now());
        }
        Ok(())
    }

    /// The seed decides the kind and the place of the fault. The current leader may replace the place.
    fn draw(&mut self, cluster: &Cluster) -> LabResult<Fault> {
        let kind = self.prng.below(100);
        let wants_leader = self.chance(50);
        let ids = cluster.ids();
        let place = self.prng.below(ids.len() as u64) as usize;
        let next = 1 + self.prng.below(ids.len() as u64 - 1) as usize;
        let delay = self.ms(1, 25);
        let stall = self.ms(20, 900);
        let leader = if wants_leader {
            let rows = cluster.statuses(&ids)?;
            rows.iter().max_by_key(|row| row.term).and_then(|row| row.leader_id)
        } else {
            None
        };
        let target = leader.unwrap_or(ids[place]);
        let at = ids.iter().position(|id| *id == target).unwrap_or(place);
        let other = ids[(at + next) % ids.len()];
        Ok(match kind {
            0..10 => Fault::PowerCut(target),
            10..18 => Fault::Kill(target),
            18..22 => Fault::PowerCutAll,
            22..24 => Fault::KillAll,
            24..38 => Fault::Freeze(target),
            38..50 => Fault::Isolate(target),
            50..60 => Fault::CutPair(target, other),
            60..74 if wants_leader => Fault::CutOneWay(target, other),
            60..74 => Fault::CutOneWay(other, target),
            74..80 => Fault::Delay(delay),
            80..90 => Fault::FlushStall(target, stall),
            90..96 => Fault::Transfer(other),
            _ => Fault::RollingRestart,
        })
    }

    fn inject(&mut self, cluster: &mut Cluster, fault: Fault) -> LabResult<()> {
        let line = format!("{:9.3} s: {fault:?}", self.begun.elapsed().as_secs_f64());
        eprintln!("{line}");
        self.log.push(line);
        *self.counts.entry(fault.name()).or_insert(0) += 1;
        match fault {
            Fault::Kill(node) => cluster.kill(node)?,
            Fault::KillAll => cluster.ids().into_iter().try_for_each(|node| cluster.kill(node))?,
            Fault::Freeze(node) => cluster.node(node).freeze(),
            Fault::Isolate(node) => cluster.network()?.isolate(node, true)?,
            Fault::CutPair(one, other) => cluster.network()?.set_pair(one, other, Traffic::Cut)?,
            Fault::CutOneWay(from, to) => cluster.network()?.set_way(from, to, Traffic::Cut)?,
            Fault::Delay(delay) => cluster.network()?.delay_all(delay)?,
            Fault::Transfer(node) => {
                if let Err(error) = cluster.client()?.with_timeout(TRANSFER_LIMIT).transfer_leadership(node) {
                    eprintln!("  the transfer failed: {error}");
                }
            }
            Fault::FlushStall(node, stall) => {
                cluster.delay_syncs(node, stall)?;
            }
            Fault::PowerCut(node) => power_cut(cluster, node)?,
            Fault::PowerCutAll => {
                cluster.ids().into_iter().try_for_each(|node| power_cut(cluster, node))?;
            }
            Fault::RollingRestart => {
                for node in cluster.ids() {
                    let code = cluster.terminate(node)?;
                    if code != Some(0) {
                        let line = format!("node {node} ended with exit code {code:?} after SIGTERM");
                        return Err(LabError::Failed(line));
                    }
                    cluster.restart(node)?;
                    cluster.wait_caught_up(TIMEOUT)?;
                }
            }
        }
        Ok(())
    }

    /// Ends all faults and restarts the nodes that are down.
    ///
    /// # Errors
    /// A node does not start, or has ended unexpectedly.
    pub fn heal(&mut self, cluster: &mut Cluster) -> LabResult<()> {
        cluster.check_alive()?;
        cluster.network()?.heal()?;
        for node in cluster.ids() {
            cluster.delay_syncs(node, Duration::ZERO)?;
            if cluster.node(node).is_running() {
                cluster.node(node).resume();
            } else {
                cluster.restart(node)?;
            }
        }
        Ok(())
    }
}

/// Kills the process and reverts its unsynced writes.
fn power_cut(cluster: &mut Cluster, node: u16) -> LabResult<()> {
    cluster.kill(node)?;
    cluster.revert_unsynced(node)
}

fn pause(length: Duration, loads: &[Load], interrupt: &Interrupt) -> LabResult<()> {
    let end = Instant::now() + length;
    while Instant::now() < end {
        interrupt.check()?;
        loads.iter().try_for_each(Load::check)?;
        std::thread::sleep(end.saturating_duration_since(Instant::now()).min(Duration::from_millis(20)));
    }
    Ok(())
}
