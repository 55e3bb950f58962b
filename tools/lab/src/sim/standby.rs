//! Runs with a standby node: what it must never do, its line, and takeovers.

use std::path::Path;

use super::cluster::Cluster;
use super::coverage::rare;
use super::disk::SimDisk;
use super::faults::{fault, isolate};
use super::invariants::{Archives, Invariants};
use super::node::{Crash, DATA_DIR, Serving};
use super::plan::{Feature, Plan};
use super::profile::Profile;
use super::program::Program;
use super::report::Violation;
use super::restore::as_violation;
use super::scenarios::{REACHES_ITS_STATE, ROUNDS_MAX, commit_index, count_members, last_index, raft};
use super::workload::Publisher;
use tercet::agent::batcher::RetentionSettings;
use tercet::backup::{PointSearch, Until};
use tercet::base::clock::{NS_PER_MS, NS_PER_S};
use tercet::base::ids::{LogIndex, Offset};
use tercet::base::prng::Prng;
use tercet::base::service::ServiceKind;
use tercet::log;
use tercet::raft::Raft;

/// The place of the standby node in the scenarios.
const FAR: usize = 3;

pub(super) const STANDBY: &[Profile] = &[
    Profile {
        name: "standby",
        about: "a standby node with a service falls behind retention; then the cluster is restored from it",
        features: &[Feature::Standby, Feature::Service, Feature::Consumers, Feature::Restore],
        faults: &[
            fault::PARTITION_FULL,
            fault::KILL,
            fault::TRANSFER,
            fault::DISK_LOST,
            fault::POWER_LOSS_ALL,
        ],
        adjust: |plan| {
            keep_little(plan);
            plan.publishers.truncate(1);
            plan.shape.batcher.service.growth_bytes_min = 16 << 10;
        },
        reaches: &[rare::RESTORED_FROM_STANDBY, "checkpoint_installed", "service_state_saved"],
        ..Profile::PLAIN
    },
    Profile {
        name: "takeover",
        about: "the line of a standby node breaks again and again; then the first site is lost, and consumers continue from it",
        features: &[Feature::Standby, Feature::Consumers],
        adjust: |plan| {
            if plan.seed.is_multiple_of(2) {
                keep_little(plan);
            }
        },
        script: Some(take_over),
        reaches: &[rare::TAKEN_OVER, rare::CONSUMER_CONTINUED],
        ..Profile::PLAIN
    },
    Profile {
        name: "long-outage",
        about: "the standby node is cut off for much longer than the retention age, but within the slack; meanwhile a voter is replaced",
        features: &[Feature::Standby],
        adjust: |plan| {
            let short = RetentionSettings {
                bytes: None,
                age_ns: Some(200 * NS_PER_MS),
                slack_bytes: u64::MAX,
                slack_age_ns: Some(60 * NS_PER_S),
            };
            plan.shape.retention = [short; 2];
            plan.publishers.truncate(1);
        },
        script: Some(outlast_retention),
        reaches: &["trim"],
        ..Profile::PLAIN
    },
    Profile {
        name: "dark-site",
        about: "all voters lose power with torn entries, while the standby node is cut off",
        features: &[Feature::Standby],
        script: Some(tear_without_standby),
        reaches: &[rare::SETTLED_WITHOUT_STANDBY],
        ..Profile::PLAIN
    },
    Profile {
        name: "lagging-standby",
        about: "a follower has torn a committed entry, and reaches only a voter and a standby node that lack it",
        features: &[Feature::Standby],
        script: Some(tear_beside_lagging_standby),
        reaches: &[rare::TORN_BESIDE_STANDBY],
        ..Profile::PLAIN
    },
    Profile {
        name: "far-service",
        about: "only the service of the standby node works, and the log grows",
        features: &[Feature::Standby, Feature::Service],
        adjust: |plan| {
            plan.shape.batcher.service.growth_bytes_min = 4 << 10;
            plan.publishers.truncate(1);
        },
        script: Some(hang_services_of_voters),
        reaches: &["service_state_saved"],
        ..Profile::PLAIN
    },
];

pub(super) fn keep_little(plan: &mut Plan) {
    plan.shape.segment_bytes = 64 << 10;
    plan.shape.retention =
        [RetentionSettings { bytes: Some(128 << 10), age_ns: None, slack_bytes: 0, slack_age_ns: None }; 2];
}

impl Cluster {
    /// Checks a node after one of its turns.
    pub(super) fn check_standby(&self, place: usize) -> Result<(), Violation> {
        let node = &self.nodes[place];
        let Some(leader) = node.serving().map(|at| &at.batcher).filter(|at| at.raft().is_leader()) else {
            return Ok(());
        };
        let membership = leader.raft().membership();
        let mut savers = ServiceKind::ALL.into_iter().filter_map(|kind| leader.saver(kind));
        // A node that was a voter can finish its snapshot.
        let was_voter = self.operator.counts.promoted > 0;
        match savers.find(|saver| membership.is_standby(*saver) && !was_voter) {
            Some(saver) => {
                Err(Violation::new("standby nodes write no snapshots", format!("node {saver} was asked")))
            }
            None => Ok(()),
        }
    }

    /// The disk of the standby node, if that says that it can be restored.
    pub(super) fn copy_standby(&mut self) -> Option<SimDisk> {
        let can_be_restored =
            |at: usize| self.nodes[at].serving()?.batcher.standby_report().filter(|it| it.can_be_restored);
        let place = (0..self.nodes.len()).find(|at| can_be_restored(*at).is_some())?;
        self.nodes[place].close();
        self.coverage.count(rare::RESTORED_FROM_STANDBY);
        Some(self.nodes[place].disk.snapshot(0))
    }

    /// Returns the place of the leader.
    pub(super) fn reach_standby(&mut self) -> Result<usize, Violation> {
        self.world.borrow_mut().heal_all();
        self.reach("a standby node", |cluster| {
            (0..=FAR).all(|place| count_members(cluster, place) == Some((3, 1)))
        })?;
        self.reach_leader()
    }

    /// The cluster has lost all entries after the one with this chain value. The node at `place` has appended the others.
    pub(super) fn begin_invariants_after(&mut self, place: usize, mut chain: u64) -> Result<(), Violation> {
        let mut terms = Vec::new();
        while chain != 0 {
            let entry = self.nodes[place].appended.get(&chain).ok_or_else(|| {
                Violation::new(
                    "a restored log is a prefix of a leader's",
                    format!("no entry has the chain {chain:016x}"),
                )
            })?;
            terms.push(entry.term());
            chain = entry.header().prev_chain;
        }
        terms.reverse();
        let shape = &self.shape;
        let new = Invariants::new(true, shape.batcher, shape.segment_bytes, shape.retention);
        self.invariants.begin_after(new, &terms);
        self.archives = Archives::default();
        Ok(())
    }

    fn find_term(&self) -> Option<u64> {
        (0..FAR).filter_map(|place| raft(self, place)).map(|raft| raft.term().0).max()
    }
}

/// The new cluster lacks acknowledged events, so the invariants begin again. At the end of the run, they check in the whole log that
/// each input has its outputs once.
fn take_over(cluster: &mut Cluster) -> Result<(), Violation> {
    let leader = cluster.reach_standby()?;
    let term = cluster.find_term();
    let mut prng = Prng::new(cluster.world.borrow().trace());
    for _ in 0..3 {
        cluster.isolate_only(FAR);
        let before = cluster.acknowledgements;
        cluster.run_for(prng.between(300, 1500) * NS_PER_MS)?;
        if cluster.acknowledgements == before || cluster.find_term() != term {
            return Err(Violation::new("nothing waits for a standby node", "no commit, or an election"));
        }
        cluster.world.borrow_mut().heal_all();
        cluster.run_for(prng.between(100, 1500) * NS_PER_MS)?;
    }
    cluster.reach("a standby node that can be restored", |cluster| {
        let is_flushed = |at: &Serving| at.batcher.state().index <= at.writer.store().flushed_index();
        cluster.nodes[FAR]
            .serving()
            .filter(|at| is_flushed(at))
            .and_then(|at| at.batcher.standby_report())
            .is_some_and(|it| it.can_be_restored)
    })?;
    cluster.nodes.iter_mut().for_each(|node| node.crash(Crash::PowerLost));
    let copy = cluster.nodes[FAR].disk.snapshot(0);
    let options = cluster.shape.log_options();
    let unreadable = |error: log::LogError| as_violation(error.into());
    let mut search = PointSearch::new(
        Until::End,
        log::read_checkpoints(&copy, Path::new(DATA_DIR), &options).map_err(unreadable)?,
    );
    let report = log::verify(&copy, Path::new(DATA_DIR), &options, &mut |entry, _| search.note(entry))
        .map_err(unreadable)?;
    let oldest = search.oldest().map_or(report.last.index, |point| point.header.index);
    let until = match prng.below(3) {
        0 => Until::Index(report.last.index),
        1 if oldest > LogIndex(100) => Until::Index(oldest),
        _ => {
            Until::Index(LogIndex(prng.between(oldest.0.midpoint(report.last.index.0), report.last.index.0)))
        }
    };
    // Publishers would have to go back. Subscribers read the new log from its start.
    cluster.publishers.clear();
    cluster.subscribers.iter().for_each(|subscriber| subscriber.record_mut().last_read = Offset::ZERO);
    cluster.programs.iter().chain(&cluster.subscribers).for_each(Program::crash);
    let chain = cluster.restore_all(&copy, until)?.chain;
    cluster.begin_invariants_after(leader, chain)?;
    cluster.coverage.count(rare::TAKEN_OVER);
    cluster.run_for(8 * NS_PER_S)
}

/// The leader gets no replies for a moment, so the torn entry was not acknowledged to a publisher.
fn tear_without_standby(cluster: &mut Cluster) -> Result<(), Violation> {
    let has_tail = |cluster: &Cluster, place| raft(cluster, place).and_then(Raft::unconfirmed_tail).is_some();
    for _ in 0..ROUNDS_MAX {
        let leader = cluster.reach_standby()?;
        cluster.isolate_only(FAR);
        for node in &cluster.nodes[..FAR] {
            cluster.world.borrow_mut().set_cut(node.host(), cluster.nodes[leader].host(), true);
        }
        cluster.run_for(20 * NS_PER_MS)?;
        let find_tail = |cluster: &Cluster, place: usize| {
            let store = cluster.nodes[place].serving()?.writer.store();
            let is_flushed = store.flushed_index() == last_index(cluster, place);
            store
                .range_above_watermark()
                .filter(|_| is_flushed && store.flushed_index() > commit_index(cluster, leader))
        };
        cluster.watch(60 * NS_PER_MS, |cluster| (0..FAR).all(|place| find_tail(cluster, place).is_some()))?;
        for place in 0..FAR {
            if let Some((path, range)) = find_tail(cluster, place) {
                let disk = &cluster.nodes[place].disk;
                disk.corrupt(&path, range.end - 1, &[!disk.peek(&path, range.end - 1, 1)[0]]);
            }
        }
        let now_ns = cluster.now_ns();
        for node in &mut cluster.nodes[..FAR] {
            node.crash(Crash::PowerLost);
            node.restart_at_ns = Some(now_ns);
        }
        cluster.isolate_only(FAR);
        cluster
            .reach("restarts", |cluster| cluster.nodes[..FAR].iter().all(|node| node.running.is_some()))?;
        let torn = (0..FAR).filter(|place| has_tail(cluster, *place)).count();
        let before = cluster.acknowledgements;
        let has_recovered = |cluster: &Cluster| {
            cluster.acknowledgements > before + 100 && (0..FAR).all(|place| !has_tail(cluster, place))
        };
        cluster.watch(20 * NS_PER_S, has_recovered)?;
        if !has_recovered(cluster) {
            return Err(Violation::new(
                "nothing waits for a standby node",
                format!("no leader, with {torn} torn logs"),
            ));
        }
        if torn == FAR {
            cluster.coverage.count(rare::SETTLED_WITHOUT_STANDBY);
            return Ok(());
        }
    }
    Err(Violation::new(REACHES_ITS_STATE, "torn entries on all voters"))
}

/// If the follower gave up its tail, it would elect the voter that lacks the entry.
fn tear_beside_lagging_standby(cluster: &mut Cluster) -> Result<(), Violation> {
    for _ in 0..ROUNDS_MAX {
        let leader = cluster.reach_standby()?;
        let torn = (leader + 1) % 3;
        let behind = (leader + 2) % 3;
        isolate(&cluster.world, &cluster.nodes, &[behind, FAR]);
        cluster.run_for(30 * NS_PER_MS)?;
        let committed = commit_index(cluster, leader);
        cluster.isolate_only(leader);
        let is_torn = cluster.tear_tail(torn)?;
        if is_torn && [torn, behind, FAR].into_iter().all(|place| last_index(cluster, place) < committed) {
            cluster.coverage.count(rare::TORN_BESIDE_STANDBY);
            return cluster.run_for(5 * NS_PER_S);
        }
    }
    Err(Violation::new(REACHES_ITS_STATE, "a committed entry that only the leader has intact"))
}

fn hang_services_of_voters(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.reach_standby()?;
    // With each request that fails, the leader tries the next node.
    let end_ns = cluster.now_ns() + 5 * cluster.shape.batcher.service.save_pause_ns;
    cluster.nodes[..FAR].iter_mut().for_each(|node| node.hang_service(ServiceKind::Program, end_ns));
    cluster.run_for(NS_PER_S)?;
    cluster.publishers.iter_mut().for_each(Publisher::stop_new_events);
    cluster.advance(end_ns + 4 * NS_PER_S, |_| false)
}

fn outlast_retention(cluster: &mut Cluster) -> Result<(), Violation> {
    let leader = cluster.reach_standby()?;
    let last_deleted = |cluster: &Cluster| raft(cluster, leader).map(|raft| raft.log().base().index);
    cluster.run_for(NS_PER_S)?;
    cluster.isolate_only(FAR);
    cluster.run_for(4 * NS_PER_S)?;
    let stored = last_index(cluster, FAR);
    if last_deleted(cluster) > Some(stored) {
        let what = format!("the standby node needs the entry after {stored}");
        return Err(Violation::new("retention waits within the slack", what));
    }
    let new = (leader + 1) % FAR;
    cluster.adversary.replace_disk(cluster.now_ns(), &mut cluster.nodes, new, &cluster.shape);
    cluster.reach("the log of the new node", |cluster| last_index(cluster, new) > stored)?;
    if raft(cluster, new).is_some_and(|raft| raft.log().base().index > stored) {
        let what = format!("it lacks the entry after {stored}, which the standby node needs");
        return Err(Violation::new("a new node gets what the slack holds", what));
    }
    cluster.world.borrow_mut().heal_all();
    cluster.reach("a trim after the outage", |cluster| last_deleted(cluster) > Some(stored))
}
