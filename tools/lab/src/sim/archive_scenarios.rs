//! Scenarios in which the archive could stop the cluster, or keep events that the cluster has given up.

use std::path::{Path, PathBuf};

use super::cluster::Cluster;
use super::coverage::rare;
use super::net::Host;
use super::node::{Crash, DATA_DIR, SimNode};
use super::plan::{Feature, Plan};
use super::profile::Profile;
use super::program::{Kind, Program, loss};
use super::report::Violation;
use super::scenarios::{commit_index, count_members, last_index};
use super::standby::keep_little;
use super::workload::{Job, Publisher};
use tercet::agent::batcher::RetentionSettings;
use tercet::archive::{ARCHIVE_NAME, FileName};
use tercet::base::clock::{NS_PER_MS, NS_PER_S};
use tercet::base::ids::{COUNTER_MAX, GroupId, LogIndex, Offset};
use tercet::base::prng::Prng;
use tercet::entry::FOREVER_NS;
use tercet::log::StoredHardState;
use tercet::log::hard_state::HardStateFile;
use tercet::log::layout::{HARD_STATE_NAME, group_dir};
use tercet::protocol::archive::ArchiveChange;

pub(super) const ARCHIVE_SCENARIOS: &[Profile] = &[
    Profile {
        name: "failing-archive",
        about: "the leader can write its log, but not its archive",
        adjust: keep_little_of_one_publisher,
        script: Some(block_archive_of_leader),
        reaches: &[rare::TRIMMED_WITHOUT_ARCHIVE],
        ..Profile::PLAIN
    },
    Profile {
        name: "full-archives",
        about: "the archives fill all disks, and the operator stops the rule",
        adjust: keep_little_of_one_publisher,
        script: Some(fill_disks_and_stop_rule),
        reaches: &[rare::FULL_ARCHIVES_FREED],
        ..Profile::PLAIN
    },
    Profile {
        name: "full-follower",
        about: "a rule is stopped while the log of a follower becomes full, so that node knows the change only in memory",
        adjust: keep_little_of_one_publisher,
        script: Some(stop_rule_at_full_follower),
        reaches: &[rare::FULL_ARCHIVES_FREED],
        ..Profile::PLAIN
    },
    Profile {
        name: "freed-follower",
        about: "a key is erased while the disk of a follower is full, and then that disk gets more space",
        adjust: keep_little_of_one_publisher,
        script: Some(erase_at_full_follower),
        reaches: &[rare::FULL_ARCHIVES_FREED],
        ..Profile::PLAIN
    },
    Profile {
        name: "quiet-archive",
        about: "a log with few events is trimmed by age, while the segments of the nodes end at different times",
        adjust: |plan| {
            plan.publishers.truncate(1);
            let by_age = RetentionSettings {
                bytes: None,
                age_ns: Some(QUIET_AGE_NS),
                slack_bytes: 0,
                slack_age_ns: None,
            };
            plan.shape.retention = [by_age; 2];
        },
        script: Some(trim_quiet_log),
        reaches: &[rare::QUIET_LOG_TRIMMED],
        ..Profile::PLAIN
    },
    Profile {
        name: "waiting-archive",
        about: "after a start, a node removes segments while its archive still waits for later rules",
        adjust: delete_soon_under_little_load,
        script: Some(trim_before_first_step),
        reaches: &[rare::TRIMMED_BEFORE_ARCHIVE_STEP],
        ..Profile::PLAIN
    },
    Profile {
        name: "erased-rows",
        about: "after the erasure of a row, its watcher returns",
        adjust: delete_soon_under_little_load,
        script: Some(|cluster| cluster.run_checks(Kind::RowEraser, 1, rare::ERASED_ROW_WATCHED)),
        reaches: &[rare::ERASED_ROW_WATCHED],
        ..Profile::PLAIN
    },
    Profile {
        name: "erased-copies",
        about: "rows are erased, and a consumer then makes dead letters of them",
        adjust: delete_soon_under_little_load,
        script: Some(|cluster| cluster.run_checks(Kind::HeldRowEraser, 40, rare::ERASED_ROW_SEARCHED)),
        reaches: &[rare::ERASED_ROW_SEARCHED],
        ..Profile::PLAIN
    },
    Profile {
        name: "erased-timers",
        about: "rows and timers are erased, and the leader dies before it has deleted them",
        adjust: delete_soon_under_little_load,
        script: Some(kill_leaders_at_erasures),
        reaches: &[rare::SWEEP_INTERRUPTED],
        ..Profile::PLAIN
    },
    Profile {
        name: "topic-changes",
        about: "the program of a consumer adds and drops a topic",
        adjust: |plan| plan.publishers.truncate(1),
        script: Some(|cluster| cluster.run_checks(Kind::TopicChanger, 20, rare::TOPICS_CHANGED)),
        reaches: &[rare::TOPICS_CHANGED],
        ..Profile::PLAIN
    },
    Profile {
        name: "late-parts",
        about: "events are erased while snapshots of the tables are written across segments",
        adjust: |plan| {
            delete_soon_under_little_load(plan);
            let limits = &mut plan.shape.batcher.service;
            limits.part_bytes = 32;
            limits.parts_ahead = 4096;
            limits.growth_bytes_min = 4 << 10;
            limits.save_pause_ns = 0;
        },
        script: Some(|cluster| cluster.run_checks(Kind::SnapshotEraser, 30, rare::ERASED_DURING_SNAPSHOTS)),
        reaches: &[rare::ERASED_DURING_SNAPSHOTS],
        ..Profile::PLAIN
    },
    Profile {
        name: "clock-steps",
        about: "clocks go back, and readers from a time ask about that",
        adjust: |plan| {
            plan.publishers.truncate(1);
            plan.shape.retention =
                [RetentionSettings { bytes: None, age_ns: None, slack_bytes: 0, slack_age_ns: None }; 2];
        },
        script: Some(|cluster| cluster.run_checks(Kind::ClockChecker, 4, rare::CLOCK_STEP_FOUND)),
        reaches: &[rare::CLOCK_STEP_FOUND],
        ..Profile::PLAIN
    },
    Profile {
        name: "given-up-archive",
        about: "the only voter loses events that the standby node has archived, and uses their offsets again",
        features: &[Feature::Standby],
        adjust: use_one_voter_and_standby,
        script: Some(|cluster| lose_archived_events(cluster, Loss::Unnoticed)),
        reaches: &[rare::ARCHIVED_EVENTS_LOST],
        ..Profile::PLAIN
    },
    Profile {
        name: "accepted-loss",
        about: "the only voter loses events that the standby node has archived, and the operator accepts that",
        features: &[Feature::Standby],
        adjust: use_one_voter_and_standby,
        script: Some(|cluster| lose_archived_events(cluster, Loss::Accepted)),
        reaches: &[rare::ARCHIVED_EVENTS_LOST],
        ..Profile::PLAIN
    },
    Profile {
        name: "readers-at-loss",
        about: "the only voter loses events that running readers have got, and the operator accepts that",
        adjust: |plan| {
            plan.shape.nodes = 1;
            plan.shape.founders = 1;
            plan.publishers.truncate(2);
        },
        script: Some(lose_read_events),
        reaches: &[rare::READERS_NOTICED_LOSS],
        ..Profile::PLAIN
    },
];

const CHECKER: Host = 870;
const RESTARTS_MAX: usize = 30;
const QUIET_AGE_NS: u64 = 500 * NS_PER_MS;
const QUIET_ROUNDS: usize = 6;
/// Each of the promises below must come true within this time.
const PATIENCE_NS: u64 = 20 * NS_PER_S;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Loss {
    Unnoticed,
    Accepted,
}

fn use_one_voter_and_standby(plan: &mut Plan) {
    keep_little(plan);
    plan.shape.nodes = 2;
    plan.shape.founders = 1;
    plan.shape.standby = plan.shape.ids().last();
}

fn keep_little_of_one_publisher(plan: &mut Plan) {
    keep_little(plan);
    plan.publishers.truncate(1);
}

fn delete_soon_under_little_load(plan: &mut Plan) {
    keep_little_of_one_publisher(plan);
    plan.shape.retention.iter_mut().for_each(|retention| retention.bytes = Some(0));
    plan.publishers[0].frame_events = 6;
    plan.publishers[0].pause_ns = 15 * NS_PER_MS;
}

/// The age zero stops the rule.
const fn keep(pattern: &'static str, age_ns: u64) -> Job {
    Job::ChangeArchive(ArchiveChange::Keep { pattern, age_ns, may_delete: true })
}

impl Cluster {
    fn has_rule(&self, place: usize) -> bool {
        self.count_rules(place) > 0
    }

    fn count_rules(&self, place: usize) -> usize {
        self.nodes[place].serving().map_or(0, |it| it.batcher.archive_rules().rules.len())
    }

    fn find_next_offset(&self, place: usize) -> Offset {
        self.nodes[place].serving().map_or(Offset::ZERO, |it| it.batcher.applied_next_offset())
    }

    /// Keeps all topics for ever. Returns the place of the leader.
    fn keep_all(&mut self) -> Result<usize, Violation> {
        // Any node can lack a part of the archive for a while.
        self.world.borrow_mut().causes.has_bad_disks = true;
        self.reach_leader()?;
        self.repeat_job("a rule", keep("*", FOREVER_NS), Self::has_rule)?;
        self.reach_leader()
    }

    fn add_checker(&mut self, kind: Kind) {
        let prng = Prng::new(self.world.borrow().trace());
        self.programs.push(Program::new((kind, CHECKER), self.shape.nodes, (&self.world, CHECKER), prng));
    }

    /// Runs a program until it has checked its promise this often.
    fn run_checks(&mut self, kind: Kind, count: u64, state: &'static str) -> Result<(), Violation> {
        self.reach_leader()?;
        self.add_checker(kind);
        let is_done =
            |cluster: &Self| cluster.programs.iter().any(|program| program.record().checks >= count);
        self.advance(self.now_ns() + 10 * PATIENCE_NS, is_done)?;
        self.reach(state, is_done)?;
        self.coverage.count(state);
        Ok(())
    }

    /// Like [`reach`](Self::reach), for a state that the product promises.
    pub(super) fn expect(
        &mut self,
        promise: &'static str,
        what: &str,
        is_true: impl Fn(&Self) -> bool,
    ) -> Result<(), Violation> {
        self.advance(self.now_ns() + PATIENCE_NS, &is_true)?;
        if is_true(self) { Ok(()) } else { Err(Violation::new(promise, what)) }
    }
}

fn kill_leaders_at_erasures(cluster: &mut Cluster) -> Result<(), Violation> {
    // The newest erasure that the leader has appended.
    let find_newest = |cluster: &Cluster| {
        let leader = cluster.nodes[cluster.leading_place()?].serving()?;
        Some(leader.batcher.configurations().newest().archive.newest_erasure()?.since)
    };
    cluster.reach_leader()?;
    cluster.add_checker(Kind::TimerEraser);
    let mut last = None;
    for _ in 0..5 {
        cluster.reach("another erasure", |cluster| find_newest(cluster) > last)?;
        last = find_newest(cluster);
        let leader = cluster.leading_place().expect("it has the erasure");
        let now_ns = cluster.now_ns();
        cluster.nodes[leader].crash(Crash::Killed);
        cluster.nodes[leader].restart_at_ns = Some(now_ns);
        cluster.reach_leader()?;
    }
    cluster.coverage.count(rare::SWEEP_INTERRUPTED);
    Ok(())
}

fn block_archive_of_leader(cluster: &mut Cluster) -> Result<(), Violation> {
    let leader = cluster.keep_all()?;
    let archive = group_dir(Path::new(DATA_DIR), GroupId(0)).join(ARCHIVE_NAME);
    cluster.nodes[leader].disk.block_dir(&archive);
    let unarchived = cluster.find_next_offset(leader);
    cluster.expect("a majority of archives is enough", "the log is not trimmed", |cluster| {
        cluster.archives.log_start > unarchived
    })?;
    cluster.coverage.count(rare::TRIMMED_WITHOUT_ARCHIVE);
    Ok(())
}

fn fill_disks_and_stop_rule(cluster: &mut Cluster) -> Result<(), Violation> {
    const PROMISE: &str = "a rule can be stopped on full disks";
    cluster.keep_all()?;
    cluster.reach("a trim", |cluster| cluster.archives.log_start > Offset(1))?;
    let mut prng = Prng::new(cluster.world.borrow().trace());
    for node in &cluster.nodes {
        node.disk.set_capacity(node.disk.allocated_bytes() + prng.between(300 << 10, 400 << 10));
    }
    let mut acknowledged = 0;
    while acknowledged < cluster.acknowledgements {
        acknowledged = cluster.acknowledgements;
        cluster.run_for(3 * NS_PER_S)?;
    }
    let stopped = cluster.repeat_job("", keep("*", 0), |cluster, leader| !cluster.has_rule(leader));
    if stopped.is_err() && !cluster.archives.rules.rules.is_empty() {
        return Err(Violation::new(PROMISE, "no leader commits the change"));
    }
    stopped?;
    cluster
        .expect(PROMISE, "publishers still wait", |cluster| cluster.acknowledgements > acknowledged + 200)?;
    cluster.coverage.count(rare::FULL_ARCHIVES_FREED);
    Ok(())
}

fn count_archive_bytes(node: &SimNode) -> u64 {
    let parse = |path: PathBuf| FileName::parse(path.file_name()?.to_str()?);
    node.disk.files().into_iter().filter_map(parse).map(|name| name.header.file_bytes).sum()
}

/// A second rule stays, so the follower needs its reserve to write each file again.
fn stop_rule_at_full_follower(cluster: &mut Cluster) -> Result<(), Violation> {
    const ARCHIVE_BYTES: u64 = 512 << 10;
    let follower = (cluster.keep_all()? + 1) % 3;
    let second = keep("quakes", FOREVER_NS);
    cluster.repeat_job("a second rule", second, |cluster, leader| cluster.count_rules(leader) == 2)?;
    cluster
        .reach("a large archive", |cluster| count_archive_bytes(&cluster.nodes[follower]) > ARCHIVE_BYTES)?;

    // The entries for several segments, and then the change, wait for the follower's disk.
    cluster.nodes[follower].stalled_until_ns = cluster.now_ns() + PATIENCE_NS;
    let mut prng = Prng::new(cluster.world.borrow().trace());
    let other = (follower + 1) % 3;
    let grown_bytes = count_archive_bytes(&cluster.nodes[other]) + prng.between(0, ARCHIVE_BYTES);
    cluster.reach("more entries", |cluster| count_archive_bytes(&cluster.nodes[other]) >= grown_bytes)?;
    let stop = keep("*", 0);
    cluster.repeat_job("a stopped rule", stop, |cluster, leader| cluster.count_rules(leader) == 1)?;
    let node = &mut cluster.nodes[follower];
    node.disk.set_capacity(node.disk.allocated_bytes());
    node.stalled_until_ns = 0;

    let full_bytes = count_archive_bytes(node);
    cluster.expect(
        "a stopped rule frees each full disk",
        "the follower's archive doesn't shrink",
        |cluster| count_archive_bytes(&cluster.nodes[follower]) < full_bytes * 3 / 4,
    )?;
    cluster.coverage.count(rare::FULL_ARCHIVES_FREED);
    Ok(())
}

/// The follower's archive needs the erasure's entry in the log, and that log leaves the reserve to the archive.
fn erase_at_full_follower(cluster: &mut Cluster) -> Result<(), Violation> {
    let follower = (cluster.keep_all()? + 1) % 3;
    let mut prng = Prng::new(cluster.world.borrow().trace());
    cluster.run_for(prng.below(NS_PER_S))?;
    cluster.nodes[follower].disk.set_capacity(0);
    cluster.reach("a full log", |cluster| {
        let running = cluster.nodes[follower].running.as_ref();
        running.is_some_and(|it| it.counters.value("log_writer_is_waiting") == Some(1))
    })?;
    let erase = Job::ChangeArchive(ArchiveChange::Erase { topic_crc: 1, selector: [2, 3] });
    cluster.repeat_job("an erasure", erase, |cluster, _| !cluster.archives.rules.erasures.is_empty())?;
    cluster.run_for(prng.below(2 * NS_PER_S))?;
    let last = last_index(cluster, follower);
    cluster.nodes[follower].disk.heal();
    cluster.expect("a log with space accepts entries", "the follower's log still waits", |cluster| {
        cluster.nodes[follower].serving().is_some_and(|it| it.writer.store().flushed_index() >= last)
    })?;
    cluster.coverage.count(rare::FULL_ARCHIVES_FREED);
    Ok(())
}

/// Makes a stopped node find a file from later rules, as if its commit hint had not reached them.
fn copy_file_with_later_rules(node: &SimNode) {
    let parse = |path: PathBuf| Some((FileName::parse(path.file_name()?.to_str()?)?, path));
    if let Some((name, path)) = node.disk.durable_files().into_iter().find_map(parse) {
        let later = FileName { clean_index: LogIndex(COUNTER_MAX), ..name };
        node.disk.put(&path.with_file_name(later.to_string()), &node.disk.bytes(&path));
    }
}

/// The invariants check that the node loses no file of its archive.
fn trim_before_first_step(cluster: &mut Cluster) -> Result<(), Violation> {
    let follower = (cluster.keep_all()? + 1) % 3;
    let find_first_stored =
        |cluster: &Cluster| cluster.nodes[follower].serving().map(|it| it.reader.first_stored());
    for _ in 0..RESTARTS_MAX {
        let log_start = cluster.archives.log_start.max(Offset(1));
        cluster.watch(PATIENCE_NS, |cluster| cluster.archives.log_start > log_start)?;
        let first_stored = find_first_stored(cluster);
        cluster.nodes[follower].crash(Crash::Killed);
        copy_file_with_later_rules(&cluster.nodes[follower]);
        cluster.nodes[follower].restart_at_ns = Some(cluster.now_ns());
        cluster.watch(PATIENCE_NS, |cluster| find_first_stored(cluster) > first_stored)?;
        let is_waiting = cluster.nodes[follower]
            .serving()
            .is_some_and(|it| it.reader.describe_archive(log_start).is_none());
        cluster.run_for(2 * NS_PER_S)?;
        if is_waiting {
            cluster.coverage.count(rare::TRIMMED_BEFORE_ARCHIVE_STEP);
            break;
        }
    }
    Ok(())
}

/// After a restart, a node's segment ends later than the leader's.
fn trim_quiet_log(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.keep_all()?;
    cluster.publishers.iter_mut().for_each(Publisher::stop_new_events);
    let mut prng = Prng::new(cluster.world.borrow().trace());
    for _ in 0..QUIET_ROUNDS {
        cluster.reach("a leader", |cluster| cluster.leading_place().is_some())?;
        let leader = cluster.leading_place().unwrap_or_default();
        cluster.publishers[0].publish_more(3);
        cluster.reach("acknowledged events", |cluster| cluster.publishers[0].is_done())?;
        let next_offset = cluster.find_next_offset(leader);
        let now_ns = cluster.now_ns();
        for follower in [(leader + 1) % 3, (leader + 2) % 3] {
            cluster.nodes[follower].crash(Crash::Killed);
            cluster.nodes[follower].restart_at_ns = Some(now_ns + prng.below(3 * QUIET_AGE_NS));
        }
        cluster.expect("a quiet log is trimmed", "events stay for 40 times their age", |cluster| {
            cluster.archives.log_start >= next_offset
        })?;
    }
    cluster.coverage.count(rare::QUIET_LOG_TRIMMED);
    Ok(())
}

/// The voter loses acknowledged events, so the invariants begin again. At the end of the run, each archive must have exactly the
/// events of the new log.
fn lose_archived_events(cluster: &mut Cluster, loss: Loss) -> Result<(), Violation> {
    const VOTER: usize = 0;
    const STANDBY: usize = 1;
    cluster.publishers[0].stop_new_events();
    cluster.reach("a standby node", |cluster| count_members(cluster, STANDBY) == Some((1, 1)))?;
    cluster.keep_all()?;
    cluster.publishers[1].stop_new_events();
    cluster.reach("a quiet log", |cluster| {
        cluster.publishers[1].is_done() && commit_index(cluster, VOTER) == last_index(cluster, VOTER)
    })?;
    // Otherwise it can get a checkpoint in place of the next events.
    cluster.reach("a standby node that has caught up", |cluster| {
        last_index(cluster, STANDBY) == last_index(cluster, VOTER)
    })?;
    let before_loss = cluster.nodes[VOTER].disk.snapshot(0);
    let first_lost = cluster.find_next_offset(VOTER);
    let chain = cluster.nodes[VOTER].serving().map_or(0, |it| it.batcher.applied().chain);

    // A voter can lose only what it has not flushed. A trim would prove to the standby node that it has.
    cluster.nodes[VOTER].disk.block_dir(&group_dir(Path::new(DATA_DIR), GroupId(0)).join(ARCHIVE_NAME));
    cluster.publishers[1].resume();
    cluster.reach("archived events that will be lost", |cluster| {
        let archive = cluster.nodes[STANDBY].serving().map(|it| it.reader.archive());
        let report = archive.and_then(|archive| archive.report(Offset::ZERO, Offset::ZERO));
        report.is_some_and(|report| report.find_gap(first_lost) > first_lost)
    })?;
    let standby_end = last_index(cluster, STANDBY);
    cluster.nodes.iter_mut().for_each(|node| node.crash(Crash::Killed));
    before_loss.kill();
    cluster.nodes[VOTER].disk = before_loss;
    match loss {
        Loss::Unnoticed => cluster.invariants.forget_offsets(),
        Loss::Accepted => accept_rollback(&mut cluster.nodes[VOTER]),
    }
    cluster.nodes[VOTER].restart_at_ns = Some(cluster.now_ns());
    cluster.nodes[STANDBY].restart_at_ns = None;
    cluster.publishers.pop();
    cluster.publishers[0].resume();
    cluster.subscribers.iter().for_each(|subscriber| subscriber.record_mut().last_read = Offset::ZERO);
    cluster.subscribers.iter().for_each(Program::crash);
    let far_subscriber = cluster.subscribers.pop();
    cluster.begin_invariants_after(VOTER, chain)?;
    cluster.reach("a log that begins after the standby node's", |cluster| {
        let voter = cluster.nodes[VOTER].serving();
        voter.is_some_and(|it| it.writer.store().first_index() > standby_end.next())
    })?;

    // Its old log contradicts the new one, until the leader's checkpoint replaces it.
    cluster.unchecked = Some(STANDBY);
    cluster.nodes[STANDBY].restart_at_ns = Some(cluster.now_ns());
    cluster.reach("a new log on the standby node", |cluster| last_index(cluster, STANDBY) > standby_end)?;
    cluster.unchecked = None;
    cluster.subscribers.extend(far_subscriber);
    cluster.coverage.count(rare::ARCHIVED_EVENTS_LOST);
    Ok(())
}

fn lose_read_events(cluster: &mut Cluster) -> Result<(), Violation> {
    const VOTER: usize = 0;
    let is_at = |step: u64| {
        move |cluster: &Cluster| cluster.programs.last().is_some_and(|it| it.record().checks == step)
    };
    let is_quiet = |cluster: &Cluster| {
        cluster.publishers.iter().all(Publisher::is_done)
            && commit_index(cluster, VOTER) == last_index(cluster, VOTER)
    };
    cluster.reach_leader()?;
    cluster.run_for(200 * NS_PER_MS)?;
    cluster.publishers.iter_mut().for_each(Publisher::stop_new_events);
    cluster.reach("a quiet log", is_quiet)?;
    cluster.add_checker(Kind::LossReader);
    cluster.reach("open readers", |cluster| is_at(loss::HAS_OPENED)(cluster) && is_quiet(cluster))?;
    let before_loss = cluster.nodes[VOTER].disk.snapshot(0);
    let chain = cluster.nodes[VOTER].serving().map_or(0, |it| it.batcher.applied().chain);

    cluster.publishers[1].resume();
    cluster.reach("read events that will be lost", is_at(loss::HAS_READ))?;
    cluster.nodes[VOTER].crash(Crash::Killed);
    before_loss.kill();
    cluster.nodes[VOTER].disk = before_loss;
    accept_rollback(&mut cluster.nodes[VOTER]);
    cluster.nodes[VOTER].restart_at_ns = Some(cluster.now_ns());
    cluster.publishers.pop();
    cluster.publishers[0].resume();
    cluster.subscribers.iter().for_each(|subscriber| subscriber.record_mut().last_read = Offset::ZERO);
    cluster.subscribers.iter().for_each(Program::crash);
    cluster.begin_invariants_after(VOTER, chain)?;
    cluster.reach("readers that have ended", is_at(loss::HAS_CHECKED))?;
    cluster.coverage.count(rare::READERS_NOTICED_LOSS);
    Ok(())
}

/// Records the rollback, as if a peer had reported it. The node then starts with `--accept-loss`.
fn accept_rollback(node: &mut SimNode) {
    let path = Path::new(DATA_DIR).join(HARD_STATE_NAME);
    let (mut file, state) = HardStateFile::open(&node.disk, &path, true).expect("a copy has no faults");
    file.write(&StoredHardState { rolled_back: true, ..state }).expect("a copy has no faults");
    node.accept_loss = true;
}
