//! The rounds: load, a power cut at a random moment, a restart, and a check of all acknowledged events.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use tercet::base::clock::NS_PER_S;
use tercet::base::prng::Prng;
use tercet::config::ThreadingMode;
use tercet::entry::Durability;
use tercet::host::comparison::{Comparison, Faults};
use tercet::{Error, NodeStatus, StartAt};

use crate::harness::cluster::{Cluster, Plan, TIMEOUT};
use crate::harness::error::{LabError, LabResult};
use crate::harness::interrupt::Interrupt;
use crate::harness::load::{Concluded, Load, LoadPlan};
use crate::harness::{archive, check};

const TOPIC: &str = "power";
const NODES: u16 = 3;
/// Limit of the event bytes that a cluster receives before it is checked completely and replaced.
const CLUSTER_BYTES: u64 = 192 << 20;
/// Small, so that cuts also happen while a segment is rolled or the next one is prepared.
const SEGMENT_BYTES: u64 = 8 << 20;
/// Short, so that cuts also happen while a node writes its archive or trims its log.
const RETENTION_AGE_NS: u64 = NS_PER_S;
/// Length of the load between the first acknowledgement and the cut.
const LOAD_MS: (u64, u64) = (200, 1_200);
/// How long one follower is frozen before the leader's power is cut.
const FROZEN_MS: (u64, u64) = (100, 600);
/// Time for the restarted leader and the follower that was frozen to elect a leader without the third node.
const WITHOUT_THIRD: Duration = Duration::from_secs(3);
const LOOK: Duration = Duration::from_millis(5);
/// A node logs this when it truncates a torn tail.
const TORN: &str = "torn tail:";

/// The nodes whose power is cut.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Target {
    /// All three nodes at once
    All,
    /// Only the leader, while one follower is frozen; then the other follower is frozen instead, so that only the
    /// leader's disk has the last acknowledged events
    Leader,
}

#[derive(Clone, Debug)]
pub struct PowerCutOptions {
    /// The binary `tercet-lab`.
    pub lab: PathBuf,
    pub target: Target,
    pub rounds: u32,
    pub durability: Durability,
    /// Events per second. The publisher waits if the cluster cannot keep up.
    pub rate: f64,
    pub size: usize,
    pub seed: u64,
    pub threads: ThreadingMode,
    pub disk_bytes: u64,
    pub bug: Option<&'static str>,
}

impl PowerCutOptions {
    /// Whether a lost event is a violation. It is none if a quorum loses power that keeps events only in memory.
    fn keeps_all_events(&self) -> bool {
        self.durability == Durability::Disk || self.target == Target::Leader
    }
}

#[derive(Default, Debug)]
pub struct Report {
    pub rounds: u32,
    pub clusters: u32,
    pub acknowledged: u64,
    /// Events that were checked on each node after its log had deleted them.
    pub archived: u64,
    /// Acknowledged events that were missing right after a cut.
    pub lost: u64,
    pub rounds_with_loss: u32,
    /// Torn tails that nodes found and truncated.
    pub torn_tails: usize,
    /// With [`Target::Leader`]: rounds in which the restarted leader and the follower that was frozen elected a
    /// leader without the third node.
    pub rounds_without_third: u32,
    /// Exit codes of `tercet log verify`, by node.
    pub verify_exit_codes: Vec<i32>,
    pub violations: Vec<String>,
    /// Directories of the clusters with violations.
    pub kept: Vec<PathBuf>,
}

impl Report {
    #[must_use]
    pub fn to_text(&self, options: &PowerCutOptions) -> String {
        let mut text = format!(
            "seed {}: {} power cuts of {}, durability {}: {} acknowledged events, {} lost in {} rounds; {} torn tails \
             truncated; exit codes of log verify: {:?}\n",
            options.seed,
            self.rounds,
            match options.target {
                Target::All => "all nodes",
                Target::Leader => "the leader",
            },
            options.durability.as_str(),
            self.acknowledged,
            self.lost,
            self.rounds_with_loss,
            self.torn_tails,
            self.verify_exit_codes,
        );
        text += &format!("{} events were checked in the archive of each node\n", self.archived);
        if options.target == Target::Leader {
            text += &format!(
                "in {} rounds the restarted leader and one follower recovered without the third node\n",
                self.rounds_without_third
            );
        }
        self.violations.iter().for_each(|what| text += &format!("violation: {what}\n"));
        text
    }
}

struct Written {
    producer: String,
    offsets: Vec<Option<u64>>,
}

pub struct Campaign<'a> {
    options: &'a PowerCutOptions,
    interrupt: &'a Interrupt,
    prng: Prng,
    report: Report,
}

impl<'a> Campaign<'a> {
    /// Call [`enter_private_mounts`](crate::harness::power::enter_private_mounts) on this thread first.
    #[must_use]
    pub fn new(options: &'a PowerCutOptions, interrupt: &'a Interrupt) -> Self {
        Self { options, interrupt, prng: Prng::new(options.seed), report: Report::default() }
    }

    /// Runs rounds until all are done or one finds a violation. Returns the results so far even after an error.
    pub fn run(mut self) -> (Report, LabResult<()>) {
        let mut ended = Ok(());
        while ended.is_ok() && self.needs_more_rounds() {
            ended = self.run_cluster();
        }
        (self.report, ended)
    }

    fn needs_more_rounds(&self) -> bool {
        self.report.rounds < self.options.rounds && self.report.violations.is_empty()
    }

    fn run_cluster(&mut self) -> LabResult<()> {
        let plan = Plan {
            nodes: NODES,
            durability: self.options.durability,
            threads: self.options.threads,
            segment_bytes: Some(SEGMENT_BYTES),
            // A cluster that may lose acknowledged entries may also lose its rule.
            retention_age_ns: self.options.keeps_all_events().then_some(RETENTION_AGE_NS),
            lossy_disk_bytes: Some(self.options.disk_bytes),
            bug: self.options.bug,
            ..Plan::new(self.options.lab.clone())
        };
        let mut cluster = Cluster::start(&plan, self.interrupt)?;
        self.report.clusters += 1;
        let done = self.rounds(&mut cluster);
        self.report.torn_tails += cluster.nodes.iter().map(|node| node.count_in_log(TORN)).sum::<usize>();
        let done = match (done, cluster.check_alive()) {
            (Err(LabError::Violation(what)), _) | (_, Err(LabError::Violation(what))) => {
                self.report.violations.push(what);
                Ok(())
            }
            (done, _) => done,
        };
        if done.is_err() || !self.report.violations.is_empty() {
            self.report.kept.push(cluster.keep());
        }
        done
    }

    fn rounds(&mut self, cluster: &mut Cluster) -> LabResult<()> {
        if self.options.keeps_all_events() {
            archive::keep(cluster, TOPIC)?;
        }
        let mut written = Vec::new();
        let mut bytes = 0;
        while self.needs_more_rounds() && bytes < CLUSTER_BYTES {
            let round = self.round(cluster)?;
            bytes += (round.offsets.len() * self.options.size.max(64)) as u64;
            written.push(round);
        }
        if self.report.violations.is_empty() { self.check_all(cluster, &written) } else { Ok(()) }
    }

    fn round(&mut self, cluster: &mut Cluster) -> LabResult<Written> {
        cluster.wait_caught_up(TIMEOUT)?;
        let base = cluster.settled(TIMEOUT)?[0].last_offset.unwrap_or(0);
        let round = self.report.rounds + 1;
        let producer = format!("power-{round}");
        let load = Load::start(LoadPlan {
            cluster: cluster.client()?,
            producer: producer.clone(),
            topic: TOPIC.to_owned(),
            rate: self.options.rate,
            size: self.options.size,
        })?;
        let deadline = Instant::now() + TIMEOUT;
        while load.acked() == 0 && Instant::now() < deadline {
            load.check()?;
            std::thread::sleep(LOOK);
        }
        self.pause(LOAD_MS)?;
        match self.options.target {
            Target::All => self.cut_all(cluster)?,
            Target::Leader => self.cut_leader(cluster)?,
        }
        // If acknowledged events may be lost, the producer cannot continue: its next sequence no longer fits the log.
        let finishes = self.options.keeps_all_events();
        if finishes {
            cluster.wait_caught_up(TIMEOUT)?;
        }
        let Concluded { history, sent, failure } = load.conclude(finishes.then_some(TIMEOUT))?;
        let acknowledged = history.acknowledged();
        let (mut offsets, wrong) = history.offsets(sent);
        offsets.truncate(sent as usize);
        self.report.acknowledged += acknowledged;
        self.check_load(round, failure, finishes.then_some(wrong))?;
        cluster.wait_caught_up(TIMEOUT)?;
        let statuses = cluster.settled(TIMEOUT)?;
        let written = Written { producer, offsets };
        // If the cluster may have lost events, it has assigned their offsets again.
        let from = if finishes { StartAt::Offset(base + 1) } else { StartAt::Earliest };
        let lost = self.compare(cluster, &statuses, from, std::slice::from_ref(&written))?;
        self.report.rounds += 1;
        self.report.lost += lost;
        self.report.rounds_with_loss += u32::from(lost > 0);
        eprintln!("round {round}: {acknowledged} acknowledged, {lost} lost");
        Ok(written)
    }

    /// Sleeps for a random time in this range, in milliseconds.
    fn pause(&mut self, (least, most): (u64, u64)) -> LabResult<()> {
        let end = Instant::now() + Duration::from_micros(self.prng.between(least * 1_000, most * 1_000));
        while Instant::now() < end {
            self.interrupt.check()?;
            std::thread::sleep(end.saturating_duration_since(Instant::now()).min(Duration::from_millis(20)));
        }
        Ok(())
    }

    fn cut_all(&mut self, cluster: &mut Cluster) -> LabResult<()> {
        let ids = cluster.ids();
        cluster.cut_power(&ids)?;
        cluster.restore_power(&ids)?;
        ids.iter().try_for_each(|id| cluster.pretend_reboot(*id))?;
        // After a power loss of all nodes, a `memory` cluster starts only with this flag.
        let flags: &[&str] = if self.options.keeps_all_events() { &[] } else { &["--accept-loss"] };
        ids.iter().try_for_each(|id| cluster.restart_with(*id, flags))
    }

    fn cut_leader(&mut self, cluster: &mut Cluster) -> LabResult<()> {
        let (leader, _) = cluster.leader(TIMEOUT)?;
        let others = cluster.others(leader);
        let which = self.prng.between(0, 1) as usize;
        let frozen = others[which];
        let third = others[1 - which];
        cluster.node(frozen).freeze();
        self.pause(FROZEN_MS)?;
        cluster.cut_power(&[leader])?;
        cluster.node(third).freeze();
        cluster.node(frozen).resume();
        cluster.restore_power(&[leader])?;
        cluster.pretend_reboot(leader)?;
        let restarted = cluster.restart(leader);
        // They may need the third node, to settle an unconfirmed tail or to recover from the loss of their memory.
        let without_third =
            restarted.and_then(|()| match cluster.leader_among(&[leader, frozen], WITHOUT_THIRD) {
                Ok(_) => Ok(true),
                Err(LabError::Failed(_)) => Ok(false),
                Err(error) => Err(error),
            });
        cluster.node(third).resume();
        self.report.rounds_without_third += u32::from(without_third?);
        Ok(())
    }

    /// Checks the result of the publisher. `wrong` counts the events without exactly one acknowledgement.
    fn check_load(&mut self, round: u32, failure: Option<LabError>, wrong: Option<u64>) -> LabResult<()> {
        match failure {
            None => {}
            Some(LabError::Client(error @ (Error::SequenceGap { .. } | Error::IdentityExpired { .. }))) => {
                let what =
                    format!("round {round}: the cluster lost acknowledged events of a producer: {error}");
                self.report.violations.push(what);
                return Ok(());
            }
            Some(error) => return Err(error),
        }
        if let Some(wrong) = wrong.filter(|wrong| *wrong > 0) {
            let what = format!("round {round}: {wrong} events were not acknowledged exactly once");
            self.report.violations.push(what);
        }
        Ok(())
    }

    /// Compares the events of these producers on every node with the acknowledgements, and records violations.
    /// Returns the greatest number of missing events on a node.
    fn compare(
        &mut self,
        cluster: &Cluster,
        statuses: &[NodeStatus],
        from: StartAt,
        written: &[Written],
    ) -> LabResult<u64> {
        let sums = |status: &NodeStatus| (status.log_checksum, status.producers_checksum, status.last_offset);
        for status in statuses.iter().filter(|status| sums(status) != sums(&statuses[0])) {
            let what =
                format!("node {} and node {} have different logs", status.node_id, statuses[0].node_id);
            self.report.violations.push(what);
        }
        let end = statuses[0].last_offset.unwrap_or(0);
        let mut most = 0;
        for node in &cluster.nodes {
            // A trim waits only for a majority of the archives, so this node's can still lack the last segment.
            let faults = cluster.until("the node can read all events", TIMEOUT, |_| {
                match self.read_node(node.direct, from, end, written) {
                    Err(LabError::Client(Error::ReadFailed { text, .. }))
                        if text.contains("its archive lacks") =>
                    {
                        Ok(None)
                    }
                    read => read.map(Some),
                }
            })?;
            most = most.max(faults.lost);
            let else_wrong = faults.sum() - faults.lost;
            if else_wrong > 0 || (faults.lost > 0 && self.options.keeps_all_events()) {
                self.report.violations.push(format!("node {}: {faults:?}", node.id));
            }
        }
        Ok(most)
    }

    fn read_node(
        &self,
        server: std::net::SocketAddr,
        from: StartAt,
        end: u64,
        written: &[Written],
    ) -> LabResult<Faults> {
        let mut comparisons: Vec<(&str, Comparison<'_>, u64, u64)> = written
            .iter()
            .map(|one| (one.producer.as_str(), Comparison::new(&one.offsets, self.options.size), 0, 0))
            .collect();
        check::read_from(tercet::Cluster::at(&[server])?, TOPIC, from, end, self.interrupt, |event| {
            let of = comparisons.iter_mut().rev().find(|(producer, ..)| *producer == event.producer);
            if let Some((_, comparison, count, highest)) = of {
                comparison.check_event(event.offset, event.sequence, event.body);
                *count += 1;
                *highest = (*highest).max(event.sequence);
            }
        })?;
        let mut faults = Faults::default();
        for (_, comparison, count, highest) in comparisons {
            faults = faults.plus(&comparison.finish());
            // Only the last events of a producer may be lost. A gap before them counts as misplaced.
            faults.misplaced += highest.saturating_sub(count);
        }
        Ok(faults)
    }

    /// Checks all events that were written to a cluster, and its files.
    fn check_all(&mut self, cluster: &mut Cluster, written: &[Written]) -> LabResult<()> {
        let statuses = cluster.settled(TIMEOUT)?;
        if self.options.keeps_all_events() {
            archive::wait_until_only_archived(cluster, statuses[0].last_offset.unwrap_or(0))?;
            self.report.archived += written.iter().map(|one| one.offsets.len() as u64).sum::<u64>();
        }
        self.compare(cluster, &statuses, StartAt::Offset(1), written)?;
        for id in cluster.ids() {
            let code = cluster.terminate(id)?;
            if code != Some(0) {
                self.report.violations.push(format!("node {id} ended with exit code {code:?} after SIGTERM"));
            }
            let (code, said) = cluster.node(id).verify()?;
            self.report.verify_exit_codes.push(code.unwrap_or(-1));
            if code != Some(0) {
                self.report.violations.push(format!("node {id}: `tercet log verify` failed: {said}"));
            }
        }
        Ok(())
    }
}
