//! Runs the rounds.

use std::hash::{BuildHasher, RandomState};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use tercet::NodeStatus;
use tercet::base::prng::Prng;
use tercet::host::comparison::Comparison;

use super::report::{Report, Round};
use super::{Args, Kind};
use crate::harness::check;
use crate::harness::cluster::{Cluster, Plan, TIMEOUT};
use crate::harness::error::{LabError, LabResult};
use crate::harness::interrupt::Interrupt;
use crate::harness::load::{History, Load, LoadPlan};
use crate::harness::probe::DiskProbe;

const TOPIC: &str = "failover";
const PRODUCER: &str = "failover-load";
/// Limit of the event bytes that a cluster receives before it is checked and replaced. Its logs are not trimmed, and
/// a node reads its complete log when it starts.
const CLUSTER_BYTES: u64 = 256 << 20;
/// Load before the first round.
const WARM_UP: Duration = Duration::from_secs(1);
/// The load has recovered when no event has been due for longer than this.
const RECOVERED_LAG: Duration = Duration::from_millis(25);
const LOOK: Duration = Duration::from_millis(2);

/// Delay of each flush for the kind `stall`. It is below `disk_stall_limit` and as long as two heartbeats.
const STALL: Duration = Duration::from_millis(100);
/// How long the kind `pause` freezes a process.
const PAUSE: Duration = Duration::from_millis(200);

pub struct Campaign<'a> {
    args: &'a Args,
    begun: Instant,
    plan: Plan,
    interrupt: &'a Interrupt,
    prng: Prng,
    report: Report,
}

/// A cluster under load.
struct Setup {
    cluster: Cluster,
    load: Load,
    probe: Option<DiskProbe>,
    /// The state after the latest failure.
    baseline: Baseline,
    /// Elections without a cause on earlier clusters.
    uncaused_before: u64,
}

/// The leader at a moment without faults, and the stalls of its disk until then.
#[derive(Clone, Copy)]
struct Baseline {
    leader: u16,
    term: u64,
    disk_stalls: u64,
}

impl Baseline {
    fn look(cluster: &Cluster, (leader, term): (u16, u64)) -> LabResult<Self> {
        Ok(Self { leader, term, disk_stalls: disk_stalls(cluster, leader)? })
    }
}

/// How often this node, as leader, saw the others commit without its own disk for longer than `disk_stall_limit`.
fn disk_stalls(cluster: &Cluster, node: u16) -> LabResult<u64> {
    let rows = cluster.statuses(&[node])?;
    let counters = rows.iter().flat_map(|row| &row.counters);
    Ok(counters.filter(|(name, _)| name == "batcher_disk_stalls").map(|(_, value)| value).sum())
}

/// Restarts all nodes in turn, because nodes detect failures later after elections with a live old leader.
fn restart_all(setup: &mut Setup) -> LabResult<()> {
    for id in setup.cluster.ids() {
        setup.cluster.terminate(id)?;
        setup.cluster.restart(id)?;
        setup.baseline = Baseline::look(&setup.cluster, setup.cluster.wait_caught_up(TIMEOUT)?)?;
    }
    Ok(())
}

impl<'a> Campaign<'a> {
    pub fn new(args: &'a Args, lab: PathBuf, interrupt: &'a Interrupt) -> Self {
        let seed = args.seed.unwrap_or_else(|| RandomState::new().hash_one(0) >> 32);
        let plan = Plan {
            nodes: args.nodes,
            durability: args.durability,
            threads: args.threads,
            heartbeat_interval: args.heartbeat_interval,
            proxied: args.kind == Kind::Cut,
            has_faulty_disks: args.kind == Kind::Stall,
            ..Plan::new(lab)
        };
        let report = Report::new(args, seed);
        Self { args, begun: Instant::now(), plan, interrupt, prng: Prng::new(seed), report }
    }

    /// Runs all rounds, on as many clusters as needed. Returns the results so far even after an error.
    pub fn run(mut self) -> (Report, LabResult<()>) {
        let mut ended = Ok(());
        while ended.is_ok() && !self.is_done() {
            ended = self.run_cluster();
        }
        (self.report, ended)
    }

    fn is_done(&self) -> bool {
        match self.args.duration {
            Some(duration) => self.begun.elapsed() >= duration,
            None => self.report.rounds.len() >= self.args.rounds as usize,
        }
    }

    fn run_cluster(&mut self) -> LabResult<()> {
        let cluster = Cluster::start(&self.plan, self.interrupt)?;
        self.report.clusters += 1;
        let load = Load::start(LoadPlan {
            cluster: cluster.client()?,
            producer: PRODUCER.to_owned(),
            topic: TOPIC.to_owned(),
            rate: self.args.rate,
            size: self.args.size,
        })?;
        let probe = self.args.probe.then(|| DiskProbe::start(cluster.dir())).transpose()?;
        let baseline = Baseline::look(&cluster, cluster.wait_caught_up(TIMEOUT)?)?;
        let uncaused_before = self.report.elections_uncaused;
        let mut setup = Setup { cluster, load, probe, baseline, uncaused_before };
        self.pause(&setup.load, WARM_UP)?;
        while !self.is_done() && setup.load.sent() * (self.args.size.max(64) as u64) < CLUSTER_BYTES {
            let round = match self.round(&mut setup) {
                Ok(round) => round,
                Err(error) => return Err(self.find_cause(&mut setup.cluster, error)),
            };
            let done = self.report.rounds.len() + 1;
            eprintln!("round {done}: {}", round.to_line(self.args.kind));
            self.report.rounds.push(round);
            if self.args.kind.raises_detection_time() {
                restart_all(&mut setup)?;
            }
        }
        self.finish(setup)
    }

    /// A node that has ended unexpectedly explains the error of a round, so this returns that instead and keeps the
    /// files.
    fn find_cause(&mut self, cluster: &mut Cluster, error: LabError) -> LabError {
        let Err(violation) = cluster.check_alive() else { return error };
        eprintln!("tercet-lab: the cluster's files are kept in {}", cluster.keep().display());
        violation
    }

    /// Sleeps, but returns early after an interrupt or an error of the load.
    fn pause(&self, load: &Load, length: Duration) -> LabResult<()> {
        let end = Instant::now() + length;
        while Instant::now() < end {
            self.interrupt.check()?;
            load.check()?;
            std::thread::sleep(end.saturating_duration_since(Instant::now()).min(Duration::from_millis(20)));
        }
        Ok(())
    }

    fn round(&mut self, setup: &mut Setup) -> LabResult<Round> {
        setup.cluster.wait_caught_up(TIMEOUT)?;
        let before = Duration::from_micros(self.prng.between(100_000, 400_000));
        self.pause(&setup.load, before)?;
        let (leader, term_before) = setup.cluster.leader(TIMEOUT)?;
        self.count_elections(setup, term_before)?;
        setup.baseline = Baseline::look(&setup.cluster, (leader, term_before))?;
        let node = if self.args.kind.replaces_leader() { leader } else { self.random_node(&setup.cluster) };

        let oldest = setup.load.acked();
        let begun_ns = setup.load.now_ns().min(setup.load.pace().due_ns(oldest));
        self.inject_fault(&mut setup.cluster, node)?;
        let hit_ns = setup.load.now_ns();
        self.wait_recovered(&setup.load, hit_ns)?;
        let recovered_ns = setup.load.now_ns();
        let survivors =
            if self.args.kind.replaces_leader() { setup.cluster.others(node) } else { setup.cluster.ids() };
        let (_, term_after) = setup.cluster.leader_among(&survivors, TIMEOUT)?;
        let held = Duration::from_micros(self.prng.between(50_000, 250_000));
        self.pause(&setup.load, held)?;

        let healing_ns = setup.load.now_ns();
        self.heal(&mut setup.cluster, node)?;
        let (leader_end, term_end) = setup.cluster.wait_caught_up(TIMEOUT)?;
        let healed_ns = setup.load.now_ns();
        self.wait_recovered(&setup.load, healed_ns)?;
        if !self.args.kind.can_cause_elections() {
            self.count_elections(setup, term_end)?;
        }
        setup.baseline = Baseline::look(&setup.cluster, (leader_end, term_end))?;
        Ok(Round {
            node,
            outage_ns: setup.load.slowest_ns(begun_ns, recovered_ns),
            return_ns: setup.load.slowest_ns(healing_ns, setup.load.now_ns()),
            caught_up_ns: healed_ns - healing_ns,
            elections: term_after.saturating_sub(term_before),
            elections_on_return: term_end.saturating_sub(term_after),
        })
    }

    /// Counts the elections since the last look that no injected fault has caused.
    fn count_elections(&mut self, setup: &Setup, now: u64) -> LabResult<()> {
        let before = setup.baseline;
        let elections = now.saturating_sub(before.term);
        if elections > 0 && disk_stalls(&setup.cluster, before.leader)? > before.disk_stalls {
            self.report.elections_by_disk += elections;
        } else {
            self.report.elections_uncaused += elections;
        }
        Ok(())
    }

    fn random_node(&mut self, cluster: &Cluster) -> u16 {
        let ids = cluster.ids();
        ids[self.prng.below(ids.len() as u64) as usize]
    }

    fn inject_fault(&mut self, cluster: &mut Cluster, node: u16) -> LabResult<()> {
        match self.args.kind {
            Kind::Kill => cluster.kill(node)?,
            Kind::Freeze => cluster.node(node).freeze(),
            Kind::Cut => cluster.network()?.isolate(node, true)?,
            Kind::Pause => {
                cluster.node(node).freeze();
                std::thread::sleep(PAUSE);
                cluster.node(node).resume();
            }
            Kind::Term => {
                let code = cluster.terminate(node)?;
                self.report.unclean_stops += u64::from(code != Some(0));
            }
            Kind::Stall => cluster.delay_syncs(node, STALL)?,
        }
        Ok(())
    }

    fn heal(&self, cluster: &mut Cluster, node: u16) -> LabResult<()> {
        match self.args.kind {
            Kind::Kill | Kind::Term => cluster.restart(node)?,
            Kind::Freeze => cluster.node(node).resume(),
            Kind::Cut => cluster.network()?.heal()?,
            Kind::Pause => {}
            Kind::Stall => cluster.delay_syncs(node, Duration::ZERO)?,
        }
        Ok(())
    }

    /// Waits until an event that was due after `since_ns` is acknowledged and the load is less than [`RECOVERED_LAG`]
    /// behind.
    fn wait_recovered(&self, load: &Load, since_ns: u64) -> LabResult<()> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            self.interrupt.check()?;
            load.check()?;
            let acked = load.acked();
            if acked > 0 && load.pace().due_ns(acked - 1) > since_ns && load.lag() < RECOVERED_LAG {
                return Ok(());
            }
            if Instant::now() >= deadline {
                let line = format!(
                    "round {}: the load did not recover within {TIMEOUT:?}; it is {:?} behind",
                    self.report.rounds.len() + 1,
                    load.lag()
                );
                return Err(LabError::Failed(line));
            }
            std::thread::sleep(LOOK);
        }
    }

    /// Reads back all events and verifies all files.
    fn finish(&mut self, setup: Setup) -> LabResult<()> {
        let Setup { mut cluster, load, probe, uncaused_before, .. } = setup;
        self.report.probe_ns.extend(probe.iter().flat_map(DiskProbe::take));
        drop(probe);
        let (history, sent) = load.finish(TIMEOUT)?;
        let statuses = cluster.settled(TIMEOUT)?;
        let before = self.report.violations().len();
        self.compare(&cluster, &history, sent, &statuses)?;
        for id in cluster.ids() {
            let code = cluster.terminate(id)?;
            self.report.unclean_stops += u64::from(code != Some(0));
            let (code, said) = cluster.node(id).verify()?;
            self.report.verify_exit_codes.push(code.unwrap_or(-1));
            if code != Some(0) {
                eprintln!("node {id}: `tercet log verify` failed: {said}");
            }
        }
        if self.report.violations().len() > before || self.report.elections_uncaused > uncaused_before {
            self.report.kept.push(cluster.keep());
        }
        Ok(())
    }

    fn compare(
        &mut self,
        cluster: &Cluster,
        history: &History,
        sent: u64,
        statuses: &[NodeStatus],
    ) -> LabResult<()> {
        let report = &mut self.report;
        let (offsets, wrong) = history.offsets(sent);
        report.events += sent;
        report.acknowledgements_wrong += wrong;
        report.duplicates_unexplained += history.duplicates_unexplained;
        let sums = |status: &NodeStatus| (status.log_checksum, status.producers_checksum);
        report.logs_differ +=
            statuses.iter().filter(|status| sums(status) != sums(&statuses[0])).count() as u64;
        let end = statuses[0].last_offset.unwrap_or(0);
        for node in &cluster.nodes {
            let mut comparison = Comparison::new(&offsets, self.args.size);
            check::read(node.direct, TOPIC, end, self.interrupt, |event| {
                comparison.check_event(event.offset, event.sequence, event.body);
            })?;
            report.faults = report.faults.plus(&comparison.finish());
        }
        Ok(())
    }
}
