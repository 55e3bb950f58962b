//! Scenarios: profiles with a script in place of random faults, for states that need several steps in order. The seed only
//! varies delays and events. A script that does not reach its state fails.

use std::sync::atomic::Ordering;

use super::cluster::Cluster;
use super::coverage::rare;
use super::disk::Fault;
use super::faults::{DiskWork, fault, isolate};
use super::node::{CLUSTER, Crash, SimNode};
use super::plan::WorkersPlan;
use super::plan::{Feature, Plan};
use super::profile::Profile;
use super::report::Violation;
use super::workload::{Job, Publisher};
use tercet::agent::batcher::RetentionSettings;
use tercet::agent::conductor::ConductorSettings;
use tercet::base::clock::{NS_PER_MS, NS_PER_S};
use tercet::base::ids::{ClusterId, Incarnation, LogIndex};
use tercet::protocol::client::{ChangeKind, MemberChange};
use tercet::raft::Raft;

/// The invariant that fails if a script does not reach its state.
pub const REACHES_ITS_STATE: &str = "a scenario reaches its state";
/// How often a script repeats steps whose result depends on delays.
pub(super) const ROUNDS_MAX: usize = 40;

pub(super) const SCENARIOS: &[Profile] = &[
    Profile {
        name: "joining-node",
        about: "a founder loses its disk and joins again, before one of the others has connected to it",
        // Only nodes of a restored cluster are always formatted to join.
        adjust: |plan| plan.shape.cluster_id = ClusterId(CLUSTER.0 + 1),
        script: Some(join_in_place_of_unmet_founder),
        reaches: &[rare::UNMET_FOUNDER_JOINED],
        ..Profile::PLAIN
    },
    Profile {
        name: "late-acknowledgement",
        about: "a paused leader commits entries that were damaged on the follower after it acknowledged them",
        script: Some(acknowledge_and_tear),
        reaches: &[rare::TORN_ENTRY_COMMITTED],
        ..Profile::PLAIN
    },
    Profile {
        name: "empty-learner",
        about: "a torn entry can only be given up with the reply of a learner that has no entries yet",
        adjust: |plan| plan.shape.founders = 1,
        script: Some(tear_beside_empty_learner),
        reaches: &[rare::EMPTY_LEARNER_ASKED],
        ..Profile::PLAIN
    },
    Profile {
        name: "returning-leader",
        about: "a leader loses uncommitted events with ids, and leads again before they are sent again",
        features: &[Feature::Ids],
        script: Some(lead_again_after_truncation),
        reaches: &[rare::LED_AFTER_TRUNCATION],
        ..Profile::PLAIN
    },
    Profile {
        name: "deposed-leader",
        about: "a new leader is cut off before its first commit, and refuses publishers long after the next one was elected",
        script: Some(publish_to_deposed_leader),
        reaches: &[rare::DEPOSED_LEADER_REFUSED],
        ..Profile::PLAIN
    },
    Profile {
        name: "undone-change",
        about: "a leader that is cut off is asked for two changes of members, and loses the first one",
        script: Some(change_members_in_vain),
        reaches: &[rare::CHANGE_TRUNCATED],
        ..Profile::PLAIN
    },
    Profile {
        name: "undone-addition",
        about: "a leader that is cut off adds a node, and the next one adds it again at a lower index",
        adjust: |plan| {
            plan.shape.nodes = 4;
            plan.publishers.iter_mut().for_each(|publisher| publisher.window = 10_000);
        },
        script: Some(add_learner_twice),
        reaches: &[rare::LEARNER_ADDED_AGAIN],
        ..Profile::PLAIN
    },
    Profile {
        name: "outdated-pin",
        about: "while a follower is down, a learner is added again with a new disk, and becomes the leader",
        adjust: |plan| plan.shape.nodes = 4,
        script: Some(lead_with_second_disk),
        reaches: &[rare::LED_WITH_SECOND_DISK],
        ..Profile::PLAIN
    },
    Profile {
        name: "power-failures",
        about: "the power of a follower fails again and again, during its first writes after a start",
        adjust: |plan| plan.publishers.truncate(1),
        script: Some(fail_power_after_each_start),
        reaches: &["torn_tail_cut"],
        ..Profile::PLAIN
    },
    Profile {
        name: "reading-leader",
        about: "the disk of a leader hangs while it has to read old entries for the only follower",
        adjust: |plan| plan.shape.batcher.hot_tail_bytes_limit = 4 << 10,
        script: Some(stall_reads_of_leader),
        reaches: &[rare::READING_LEADER_STALLED],
        ..Profile::PLAIN
    },
    Profile {
        name: "hanging-sync",
        about: "the leader of a `memory` cluster can still write, but its syncs hang",
        features: &[Feature::Memory],
        adjust: |plan| {
            plan.calm();
            plan.shape.segment_bytes = 8 << 20;
        },
        script: Some(stall_syncs_of_leader),
        reaches: &["disk_stall_noticed"],
        ..Profile::PLAIN
    },
    Profile {
        name: "catching-up",
        about: "a node restarts while its log catches up with an installed checkpoint",
        adjust: |plan| {
            plan.shape.segment_bytes = 64 << 10;
            plan.shape.batcher.unsettled_bytes_limit = 16 << 10;
            plan.shape.retention = [RetentionSettings {
                bytes: Some(256 << 10),
                age_ns: None,
                slack_bytes: 0,
                slack_age_ns: None,
            }; 2];
        },
        script: Some(stop_while_catching_up),
        reaches: &[rare::STOPPED_AHEAD],
        ..Profile::PLAIN
    },
    Profile {
        name: "lost-report",
        about: "a follower gets a subscriber, and its report to the leader is lost",
        script: Some(lose_report_of_subscriber),
        reaches: &[rare::REPORT_LOST],
        ..Profile::PLAIN
    },
    Profile {
        name: "lost-term",
        about: "a candidate reports terms to its clients, and dies before it has stored them",
        features: &[Feature::Library],
        adjust: |plan| {
            plan.shape.nodes = 1;
            plan.shape.founders = 1;
            plan.publishers.truncate(1);
        },
        script: Some(lose_terms_of_candidate),
        reaches: &[rare::TERM_LOST],
        ..Profile::PLAIN
    },
    Profile {
        name: "frozen-worker",
        about: "a frozen worker gets its partitions back, after others have worked on them",
        features: &[Feature::Workers],
        adjust: publish_slowly,
        script: Some(Cluster::freeze_one_worker),
        reaches: &[rare::FROZEN_WORKER_RETURNED],
        ..Profile::PLAIN
    },
    Profile {
        name: "busy-worker",
        about: "the leader is killed while a worker has a long event",
        features: &[Feature::Workers],
        adjust: publish_slowly,
        script: Some(Cluster::kill_leaders_of_busy_workers),
        reaches: &[rare::BUSY_WORKER_LOST_LEADER],
        ..Profile::PLAIN
    },
    Profile {
        name: "slow-takeover",
        about: "three workers need 3 s to load their state at each takeover",
        features: &[Feature::Workers],
        adjust: |plan| {
            publish_slowly(plan);
            plan.publishers.truncate(1);
            plan.workers = WorkersPlan { is_shared: true, hosts: 3, takeover_ms: 3000, has_poison: false };
        },
        script: Some(Cluster::disturb_slow_takeovers),
        reaches: &[rare::PARTITIONS_SETTLED],
        ..Profile::PLAIN
    },
    Profile {
        name: "late-open",
        about: "a request to open a consumer arrives when another program has it",
        features: &[Feature::Workers],
        adjust: |plan| {
            publish_slowly(plan);
            plan.workers.is_shared = false;
        },
        script: Some(Cluster::delay_an_open),
        reaches: &[rare::OPEN_DELAYED],
        ..Profile::PLAIN
    },
    Profile {
        name: "poison",
        about: "some events kill each program that gets them",
        features: &[Feature::Workers],
        adjust: |plan| {
            publish_slowly(plan);
            plan.workers.has_poison = true;
        },
        script: Some(Cluster::pass_poison),
        reaches: &[rare::POISON_GIVEN_UP],
        ..Profile::PLAIN
    },
    super::table_scenarios::FULL_TABLES,
    super::table_scenarios::HANGING_TABLES,
    super::table_scenarios::SHORT_SPACE,
    super::service_scenarios::WRONG_NODE,
    Profile {
        name: "interrupted-save",
        about: "the leader is cut off while a service saves its state, and then all nodes load that",
        features: &[Feature::Service],
        adjust: |plan| {
            let limits = &mut plan.shape.batcher.service;
            limits.growth_bytes_min = 16 << 10;
            limits.part_bytes = 32;
            // After each restart, a service that reads hardly faster than the log grows would need minutes to catch up.
            limits.read_bytes = 64 << 10;
            plan.publishers.truncate(1);
        },
        script: Some(interrupt_saves),
        reaches: &["service_part_sent_again", "service_state_loaded"],
        ..Profile::PLAIN
    },
    Profile {
        name: "slow-save",
        about: "the closure of a save waits while leaders change, and then its node dies",
        features: &[Feature::Service],
        adjust: |plan| {
            plan.shape.batcher.service.growth_bytes_min = 4 << 10;
            plan.shape
                .service
                .iter()
                .for_each(|(_, record)| record.holds_saves.store(true, Ordering::Relaxed));
            plan.publishers.truncate(1);
        },
        script: Some(hold_save),
        reaches: &["service_state_saved"],
        ..Profile::PLAIN
    },
    Profile {
        name: "slow-follower",
        about: "a follower with a slow disk catches up with many small segments",
        adjust: |plan| {
            plan.shape.segment_bytes = 64 << 10;
            plan.shape.batcher.unsettled_bytes_limit = 64 << 10;
        },
        script: Some(catch_up_with_slow_disk),
        reaches: &[rare::LIMITED_BY_DISK],
        ..Profile::PLAIN
    },
];

fn publish_slowly(plan: &mut Plan) {
    plan.publishers.iter_mut().for_each(|publisher| publisher.pause_ns = 200 * NS_PER_MS);
}

pub(super) fn raft(cluster: &Cluster, place: usize) -> Option<&Raft> {
    cluster.nodes[place].serving().map(|serving| serving.batcher.raft())
}

pub(super) fn last_index(cluster: &Cluster, place: usize) -> LogIndex {
    raft(cluster, place).map_or(LogIndex::ZERO, |raft| raft.last_id().index)
}

pub(super) fn commit_index(cluster: &Cluster, place: usize) -> LogIndex {
    raft(cluster, place).map_or(LogIndex::ZERO, Raft::commit_index)
}

/// The committed voters and learners.
pub(super) fn count_members(cluster: &Cluster, place: usize) -> Option<(usize, usize)> {
    let committed = cluster.nodes[place].serving()?.batcher.configurations().committed();
    Some((committed.voters.len(), committed.learners.len()))
}

fn leads(cluster: &Cluster, place: usize) -> bool {
    raft(cluster, place).is_some_and(Raft::is_leader)
}

impl Cluster {
    /// Runs until the state occurs, for at most 20 simulated seconds.
    pub(super) fn reach(&mut self, state: &str, is_reached: impl Fn(&Self) -> bool) -> Result<(), Violation> {
        self.watch(20 * NS_PER_S, &is_reached)?;
        if is_reached(self) { Ok(()) } else { Err(Violation::new(REACHES_ITS_STATE, state)) }
    }

    /// Waits until a leader has acknowledged more events and all nodes know it. Returns its place.
    pub(super) fn reach_leader(&mut self) -> Result<usize, Violation> {
        let before = self.acknowledgements;
        self.reach("a leader that acknowledges events", |cluster| {
            let follows = |place| {
                raft(cluster, place)
                    .is_some_and(|raft| raft.leader().is_some() && raft.unconfirmed_tail().is_none())
            };
            cluster.acknowledgements > before + 200
                && cluster.leading_place().is_some()
                && (0..cluster.nodes.len())
                    .all(|place| cluster.nodes[place].running.is_none() || follows(place))
        })?;
        Ok(self.leading_place().unwrap_or_default())
    }

    /// Ends all cuts, and then cuts this node off from the other nodes.
    pub(super) fn isolate_only(&self, place: usize) {
        self.world.borrow_mut().heal_all();
        isolate(&self.world, &self.nodes, &[place]);
    }

    fn transfer_to(&mut self, place: usize) -> Result<(), Violation> {
        let job = Job::Transfer(self.nodes[place].id);
        self.repeat_job("a leadership transfer", job, |_, leader| leader == place)
    }

    /// Afterwards the leader has committed this many voters and learners.
    fn change_members(&mut self, job: Job, members: (usize, usize)) -> Result<(), Violation> {
        self.repeat_job("a change of members", job, |cluster, leader| {
            count_members(cluster, leader) == Some(members)
        })
    }

    /// `is_done` gets the place of the leader.
    pub(super) fn repeat_job(
        &mut self,
        state: &str,
        job: Job,
        is_done: impl Fn(&Self, usize) -> bool,
    ) -> Result<(), Violation> {
        for _ in 0..ROUNDS_MAX {
            match self.leading_place() {
                Some(leader) if is_done(self, leader) => return Ok(()),
                Some(leader) => self.operator.request(self.now_ns(), self.nodes[leader].id, job),
                None => {}
            }
            self.run_for(50 * NS_PER_MS)?;
        }
        Err(Violation::new(REACHES_ITS_STATE, state))
    }

    /// Damages a flushed entry above the watermark of this node, and restarts it. Returns whether there was one.
    pub(super) fn tear_tail(&mut self, place: usize) -> Result<bool, Violation> {
        let now_ns = self.now_ns();
        self.adversary.damaged_disks.refresh(&self.nodes, &self.shape);
        self.adversary.rot_tail(now_ns, &mut self.nodes, place);
        if self.nodes[place].running.is_some() {
            return Ok(false);
        }
        self.nodes[place].restart_at_ns = Some(now_ns);
        self.reach("a restart", |cluster| cluster.nodes[place].running.is_some())?;
        Ok(raft(self, place).is_some_and(|raft| raft.unconfirmed_tail().is_some()))
    }
}

/// If node 3 took the new disk of node 1 for that of the founder, it would be a second leader of the first term.
fn join_in_place_of_unmet_founder(cluster: &mut Cluster) -> Result<(), Violation> {
    /// A dial into a cut ends with the timeout of its handshake, and the next one follows soon.
    const DIAL_NS: u64 = ConductorSettings::HANDSHAKE_TIMEOUT_NS + NS_PER_S;
    let knows_all = |cluster: &Cluster, place| raft(cluster, place).is_some_and(Raft::knows_all_voters);
    let first = cluster.nodes[0].host();
    let third = cluster.nodes[2].host();
    cluster.world.borrow_mut().blocked_dial = Some((third, first));
    cluster.isolate_only(0);
    cluster.run_for(DIAL_NS)?;
    cluster.isolate_only(1);
    cluster.run_for(DIAL_NS)?;
    cluster.isolate_only(2);
    cluster.reach("a leader without node 3", |cluster| cluster.acknowledgements > 100)?;
    cluster.reach("node 3 has not connected to node 1", |cluster| !knows_all(cluster, 2))?;
    cluster.isolate_only(1);
    cluster.adversary.replace_disk(cluster.now_ns(), &mut cluster.nodes, 0, &cluster.shape);
    cluster.adversary.count(fault::DISK_LOST);
    cluster.world.borrow_mut().blocked_dial = None;
    cluster.reach("the new disk runs", |cluster| raft(cluster, 0).is_some())?;
    cluster.coverage.count(rare::UNMET_FOUNDER_JOINED);
    cluster.run_for(2 * DIAL_NS)
}

/// The unconfirmed tail of the follower protects these entries, so the leader may count them.
fn acknowledge_and_tear(cluster: &mut Cluster) -> Result<(), Violation> {
    for _ in 0..ROUNDS_MAX {
        cluster.world.borrow_mut().heal_all();
        let leader = cluster.reach_leader()?;
        let torn = (leader + 1) % 3;
        let behind = (leader + 2) % 3;
        cluster.isolate_only(behind);
        cluster.run_for(10 * NS_PER_MS)?;
        cluster.reach("an entry that the follower has not flushed", |cluster| {
            last_index(cluster, torn) > DiskWork::of(&cluster.nodes[torn]).flushed
        })?;
        cluster.nodes[leader].paused_until_ns = u64::MAX;
        cluster.run_for(10 * NS_PER_MS)?;
        let is_torn = cluster.tear_tail(torn)?;
        let before = commit_index(cluster, leader);
        // The follower must not get the entries again before the leader has read its acknowledgement.
        cluster.nodes[torn].paused_until_ns = cluster.now_ns() + 20 * NS_PER_MS;
        cluster.nodes[leader].paused_until_ns = cluster.now_ns();
        cluster.run_for(10 * NS_PER_MS)?;
        let elsewhere = last_index(cluster, torn).max(last_index(cluster, behind));
        if is_torn && commit_index(cluster, leader) > elsewhere.max(before) {
            cluster.coverage.count(rare::TORN_ENTRY_COMMITTED);
            return Ok(());
        }
    }
    Err(Violation::new(REACHES_ITS_STATE, "a commit of an entry that only the leader has intact"))
}

/// Node 2 leads, so the first configuration, which is all that the learner knows, does not name it.
fn tear_beside_empty_learner(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.nodes[2].restart_at_ns = None;
    cluster.reach("two voters and a learner", |cluster| count_members(cluster, 1) == Some((2, 1)))?;
    for _ in 0..ROUNDS_MAX {
        cluster.world.borrow_mut().heal_all();
        cluster.reach_leader()?;
        cluster.transfer_to(1)?;
        cluster.reach_leader()?;
        cluster.isolate_only(1);
        cluster.run_for(40 * NS_PER_MS)?;
        let is_torn = cluster.tear_tail(1)?;
        let tail = raft(cluster, 1).and_then(Raft::unconfirmed_tail).filter(|_| is_torn);
        if tail.is_some_and(|tail| tail.index > last_index(cluster, 0).max(last_index(cluster, 1)))
            && last_index(cluster, 0) < last_index(cluster, 1)
        {
            cluster.coverage.count(rare::EMPTY_LEARNER_ASKED);
            return Ok(());
        }
    }
    Err(Violation::new(REACHES_ITS_STATE, "a torn entry that no other node has"))
}

fn lead_again_after_truncation(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.reach_leader()?;
    let old = cluster.reach_leader()?;
    cluster.isolate_only(old);
    cluster.run_for(40 * NS_PER_MS)?;
    let publishers = std::mem::take(&mut cluster.publishers);
    cluster.reach("another leader", |cluster| (0..3).any(|place| place != old && leads(cluster, place)))?;
    cluster.world.borrow_mut().heal_all();
    cluster
        .reach("a truncation", |cluster| raft(cluster, old).is_some_and(|raft| raft.log_generation() > 0))?;
    cluster.transfer_to(old)?;
    cluster.coverage.count(rare::LED_AFTER_TRUNCATION);
    cluster.publishers = publishers;
    cluster.run_for(NS_PER_S)
}

/// Until its first commit, a leader needs seconds to notice that it has no quorum (decision 0004).
fn publish_to_deposed_leader(cluster: &mut Cluster) -> Result<(), Violation> {
    let has_many_gaps = |cluster: &Cluster| cluster.publishers.iter().any(Publisher::has_many_gaps);
    for _ in 0..ROUNDS_MAX {
        cluster.world.borrow_mut().heal_all();
        let old = cluster.reach_leader()?;
        let deposed = (old + 1) % 3;
        let third = (old + 2) % 3;
        let job = Job::Transfer(cluster.nodes[deposed].id);
        cluster.operator.request(cluster.now_ns(), cluster.nodes[old].id, job);
        cluster.watch(NS_PER_S, |cluster| leads(cluster, deposed))?;
        cluster.isolate_only(deposed);
        let before = cluster.acknowledgements;
        cluster.watch(2 * NS_PER_S, |cluster| cluster.acknowledgements > before + 200)?;
        // Now only the deposed leader answers.
        let restart_ns = cluster.now_ns() + NS_PER_S;
        for place in [old, third] {
            cluster.nodes[place].crash(Crash::Killed);
            cluster.nodes[place].restart_at_ns = Some(restart_ns);
        }
        cluster.watch(NS_PER_S, has_many_gaps)?;
        if has_many_gaps(cluster) {
            cluster.coverage.count(rare::DEPOSED_LEADER_REFUSED);
            return Ok(());
        }
    }
    Err(Violation::new(REACHES_ITS_STATE, "a deposed leader that refuses a publisher several times"))
}

fn change_members_in_vain(cluster: &mut Cluster) -> Result<(), Violation> {
    let count_voters =
        |cluster: &Cluster, place| raft(cluster, place).map(|raft| raft.membership().voters().len());
    let old = cluster.reach_leader()?;
    cluster.isolate_only(old);
    for other in [(old + 1) % 3, (old + 2) % 3] {
        let node = cluster.nodes[other].id;
        let change = MemberChange { kind: ChangeKind::Remove, node, incarnation: Incarnation(0) };
        cluster.operator.request(cluster.now_ns(), cluster.nodes[old].id, Job::Change(change));
        cluster.run_for(20 * NS_PER_MS)?;
    }
    cluster.reach("a change that is not committed", |cluster| count_voters(cluster, old) == Some(2))?;
    cluster.reach("another leader", |cluster| (0..3).any(|place| place != old && leads(cluster, place)))?;
    cluster.world.borrow_mut().heal_all();
    cluster.reach("the old configuration", |cluster| count_voters(cluster, old) == Some(3))?;
    cluster.coverage.count(rare::CHANGE_TRUNCATED);
    cluster.transfer_to(old)?;
    cluster.reach_leader().map(drop)
}

/// The learner then knows a later configuration than its leader.
fn add_learner_twice(cluster: &mut Cluster) -> Result<(), Violation> {
    let added_at = |cluster: &Cluster, place: usize| {
        let known = cluster.nodes[place].serving()?.batcher.configurations();
        known.newest().member(cluster.nodes[3].id).map(|_| known.index()).filter(|index| index.0 > 0)
    };
    // Until the end, the operator changes no members by itself.
    let founders = std::mem::replace(&mut cluster.shape.founders, cluster.shape.nodes);
    cluster.nodes[3].restart_at_ns = None;
    let old = cluster.reach_leader()?;
    isolate(&cluster.world, &cluster.nodes, &[old, 3]);
    let before = last_index(cluster, old);
    cluster.reach("entries that will be lost", |cluster| last_index(cluster, old).0 > before.0 + 1)?;
    let publishers = std::mem::take(&mut cluster.publishers);
    cluster.operator.request(cluster.now_ns(), cluster.nodes[old].id, Job::Add(cluster.nodes[3].id));
    cluster.reach("a new learner", |cluster| added_at(cluster, old).is_some())?;
    cluster.nodes[3].restart_at_ns = Some(cluster.now_ns());
    cluster.reach("the learner has that entry", |cluster| added_at(cluster, 3).is_some())?;
    let lost = added_at(cluster, 3);
    let find_new = |cluster: &Cluster| (0..3).find(|place| *place != old && leads(cluster, *place));
    cluster.reach("another leader", |cluster| find_new(cluster).is_some())?;
    cluster.world.borrow_mut().heal_all();
    cluster.shape.founders = founders;
    cluster.reach("an addition at a lower index", |cluster| {
        find_new(cluster).and_then(|new| added_at(cluster, new)).is_some_and(|index| Some(index) < lost)
    })?;
    cluster.coverage.count(rare::LEARNER_ADDED_AGAIN);
    cluster.publishers = publishers;
    Ok(())
}

/// The follower knows the leader only as a learner, and has pinned its first disk.
fn lead_with_second_disk(cluster: &mut Cluster) -> Result<(), Violation> {
    // Until the end, the operator changes no members by itself.
    let founders = std::mem::replace(&mut cluster.shape.founders, cluster.shape.nodes);
    cluster.nodes[3].restart_at_ns = None;
    let follower = (cluster.reach_leader()? + 1) % 3;
    let node = cluster.nodes[3].id;
    let change = |kind| Job::Change(MemberChange { kind, node, incarnation: Incarnation(0) });
    cluster.change_members(Job::Add(node), (3, 1))?;
    cluster.nodes[3].restart_at_ns = Some(cluster.now_ns());
    cluster.run_for(2 * NS_PER_S)?;
    cluster.nodes[follower].crash(Crash::Killed);
    cluster.nodes[follower].restart_at_ns = None;
    cluster.change_members(change(ChangeKind::Remove), (3, 0))?;
    cluster.shape.founders = founders;
    cluster.adversary.replace_disk(cluster.now_ns(), &mut cluster.nodes, 3, &cluster.shape);
    // The operator can promote the node before the next look.
    cluster.repeat_job("a new member", Job::Add(node), |cluster, leader| {
        matches!(count_members(cluster, leader), Some((3, 1) | (4, 0)))
    })?;
    cluster.change_members(change(ChangeKind::Promote), (4, 0))?;
    cluster.shape.founders = cluster.shape.nodes;
    cluster.transfer_to(3)?;
    cluster.shape.founders = founders;
    cluster.nodes[follower].restart_at_ns = Some(cluster.now_ns());
    cluster.coverage.count(rare::LED_WITH_SECOND_DISK);
    Ok(())
}

/// The first flush after a start also writes the watermark.
fn fail_power_after_each_start(cluster: &mut Cluster) -> Result<(), Violation> {
    let follower = (cluster.reach_leader()? + 1) % 3;
    for round in 0..40 {
        cluster.nodes[follower].disk.plan(1 + round % 4, Fault::Crash);
        cluster.reach("a power failure", |cluster| cluster.nodes[follower].running.is_none())?;
        // Otherwise the leader would need seconds to notice.
        cluster.world.borrow_mut().kill_host(cluster.nodes[follower].host(), false);
        cluster.nodes[follower].restart_at_ns = Some(cluster.now_ns());
        cluster.reach("a leader", |cluster| {
            raft(cluster, follower).is_some_and(|raft| raft.leader().is_some())
        })?;
    }
    Ok(())
}

/// The clients must accept a leader of an earlier term than they have seen.
fn lose_terms_of_candidate(cluster: &mut Cluster) -> Result<(), Violation> {
    let term = |cluster: &Cluster| raft(cluster, 0).map_or(0, |raft| raft.term().0);
    cluster.reach_leader()?;
    let lost = term(cluster) + 2;
    cluster.nodes[0].crash(Crash::Killed);
    cluster.nodes[0].restart_at_ns = Some(cluster.now_ns());
    cluster.nodes[0].stalled_until_ns = u64::MAX;
    cluster.reach("two elections without a disk", |cluster| term(cluster) >= lost)?;
    // The clients connect again.
    cluster.run_for(NS_PER_S)?;
    cluster.nodes[0].crash(Crash::Killed);
    cluster.nodes[0].restart_at_ns = Some(cluster.now_ns());
    cluster.nodes[0].stalled_until_ns = 0;
    cluster.reach("a leader of an earlier term", |cluster| leads(cluster, 0) && term(cluster) < lost)?;
    cluster.coverage.count(rare::TERM_LOST);
    Ok(())
}

fn is_saver(node: &SimNode) -> bool {
    node.serving().is_some_and(|at| {
        at.batcher.service_report(tercet::base::service::ServiceKind::Program).saver == Some(node.id)
    })
}

fn interrupt_saves(cluster: &mut Cluster) -> Result<(), Violation> {
    let count = |cluster: &Cluster, counter| -> u64 {
        let running = cluster.nodes.iter().flat_map(|node| &node.running);
        running.filter_map(|running| running.counters.value(counter)).sum()
    };
    let count_saves = |cluster: &Cluster| count(cluster, "service_states_saved");
    let mut has_interrupted = false;
    for round in 0..60 {
        // In most rounds, the leader is cut off before the first part of the save, or after the last one.
        if round >= 4 && has_interrupted {
            break;
        }
        cluster.reach("a save", |cluster| cluster.nodes.iter().any(is_saver))?;
        cluster.run_for(round % 20 * 300_000)?;
        let old = cluster.reach_leader()?;
        cluster.isolate_only(old);
        cluster
            .reach("another leader", |cluster| (0..3).any(|place| place != old && leads(cluster, place)))?;
        cluster.world.borrow_mut().heal_all();
        let before = count_saves(cluster);
        cluster.reach("a saved state", |cluster| count_saves(cluster) > before)?;
        has_interrupted |= count(cluster, "service_parts_sent_again") > 0;
        let now_ns = cluster.now_ns();
        for node in &mut cluster.nodes {
            node.crash(Crash::Killed);
            node.restart_at_ns = Some(now_ns);
        }
    }
    Ok(())
}

fn hold_save(cluster: &mut Cluster) -> Result<(), Violation> {
    let Some((_, record)) = cluster.shape.service.clone() else { return Ok(()) };
    let saves = || record.saves.load(Ordering::Relaxed);
    let pause_ns = cluster.shape.batcher.service.save_pause_ns;
    cluster.reach("a save", |_| saves() > 0)?;
    for place in 0..3 {
        cluster.transfer_to(place)?;
        cluster.run_for(pause_ns / 2)?;
    }
    if saves() > 1 {
        return Err(Violation::new("a node stays the saver", format!("`save` was called {} times", saves())));
    }
    cluster.nodes.iter_mut().filter(|node| is_saver(node)).for_each(|node| node.crash(Crash::Killed));
    record.holds_saves.store(false, Ordering::Relaxed);
    cluster.watch(3 * pause_ns, |_| saves() > 1)?;
    let what = "no other node has begun to save";
    if saves() <= 1 {
        return Err(Violation::new("a dead node is no saver", what));
    }
    cluster.reach("a saved state", |cluster| {
        let mut running = cluster.nodes.iter().filter_map(|node| node.running.as_ref());
        running.any(|node| node.counters.value("service_states_saved") > Some(0))
    })
}

/// In the simulator, the reader runs the syncs.
fn stall_syncs_of_leader(cluster: &mut Cluster) -> Result<(), Violation> {
    const STALL_NS: u64 = 3 * NS_PER_S;
    let leader = cluster.reach_leader()?;
    let end_ns = cluster.now_ns() + STALL_NS;
    cluster.nodes[leader].stall_reader(end_ns);
    cluster.watch(STALL_NS - NS_PER_MS, |cluster| !leads(cluster, leader))?;
    if leads(cluster, leader) {
        return Err(Violation::new("a leader whose syncs hang steps down", "it still leads"));
    }
    Ok(())
}

fn stall_reads_of_leader(cluster: &mut Cluster) -> Result<(), Violation> {
    let leader = cluster.reach_leader()?;
    let behind = (leader + 1) % 3;
    let down = (leader + 2) % 3;
    cluster.isolate_only(behind);
    cluster.run_for(100 * NS_PER_MS)?;
    cluster.nodes[down].crash(Crash::Killed);
    // Now the leader flushes all its entries, so only the reads show that its disk hangs.
    cluster.run_for(10 * NS_PER_MS)?;
    cluster.nodes[leader].stalled_until_ns = u64::MAX;
    cluster.world.borrow_mut().heal_all();
    let reads =
        |cluster: &Cluster| cluster.nodes[leader].serving().is_some_and(|at| at.batcher.owes_old_entries());
    cluster.reach("a leader that has to read", reads)?;
    cluster.coverage.count(rare::READING_LEADER_STALLED);
    cluster.run_for(cluster.shape.election.disk_stall_limit_ns + NS_PER_S)?;
    if leads(cluster, leader) {
        return Err(Violation::new("a leader whose reads hang steps down", "it still leads"));
    }
    Ok(())
}

fn stop_while_catching_up(cluster: &mut Cluster) -> Result<(), Violation> {
    let leader = cluster.reach_leader()?;
    let behind = (leader + 1) % 3;
    let end = last_index(cluster, behind);
    cluster.nodes[behind].crash(Crash::Killed);
    let is_trimmed =
        |cluster: &Cluster| raft(cluster, leader).is_some_and(|raft| raft.log().base().index > end);
    // If the node has not sent its settings yet, the leader waits 30 s for them.
    cluster.watch(20 * NS_PER_S, is_trimmed)?;
    cluster.reach("a trim", is_trimmed)?;
    cluster.nodes[behind].restart_at_ns = Some(cluster.now_ns());
    cluster.reach("a log that catches up with its checkpoint", |cluster| {
        cluster.nodes[behind].serving().is_some_and(|at| {
            let applied = at.batcher.applied().index;
            let flushed = at.writer.store().flushed_index();
            at.batcher.state().index > applied
                && applied.min(flushed) > at.batcher.raft().log().base().index.plus(20)
        })
    })?;
    cluster.nodes[behind].crash(Crash::Stopped);
    cluster.coverage.count(rare::STOPPED_AHEAD);
    Ok(())
}

fn lose_report_of_subscriber(cluster: &mut Cluster) -> Result<(), Violation> {
    let leader = cluster.reach_leader()?;
    let follower = (leader + 1) % 3;
    let has_subscribers =
        |cluster: &Cluster| cluster.nodes[follower].serving().is_some_and(|at| at.batcher.has_subscribers());
    let is_reported = |cluster: &Cluster| {
        let id = cluster.nodes[follower].id;
        cluster.nodes[leader].serving().and_then(|at| at.batcher.awaits_commits(id)) == Some(true)
    };
    cluster.reach("a follower without subscribers", |cluster| {
        !has_subscribers(cluster) && !is_reported(cluster)
    })?;
    cluster.world.borrow_mut().set_cut(cluster.nodes[follower].host(), cluster.nodes[leader].host(), true);
    cluster.reach("a subscriber", has_subscribers)?;
    // The subscribers don't run, so they don't disconnect and cause another report.
    let subscribers = std::mem::take(&mut cluster.subscribers);
    cluster.run_for(5 * NS_PER_MS)?;
    cluster.world.borrow_mut().heal_all();
    cluster.coverage.count(rare::REPORT_LOST);
    cluster.watch(3 * NS_PER_S, is_reported)?;
    cluster.subscribers = subscribers;
    if !is_reported(cluster) {
        return Err(Violation::new("the leader knows which followers have subscribers", "a lost report"));
    }
    Ok(())
}

/// Only the disk may limit it: the disk is always busy, and needs few flushes for a segment. The follower reads no heartbeats
/// while it waits for its disk, but that must not cause an election.
fn catch_up_with_slow_disk(cluster: &mut Cluster) -> Result<(), Violation> {
    const FLUSHES_PER_SEGMENT_MAX: u64 = 8;
    const PERIOD_NS: u64 = 10 * NS_PER_S;
    let leader = cluster.reach_leader()?;
    let slow = (leader + 1) % 3;
    cluster.nodes[slow].crash(Crash::Killed);
    let count_segments =
        |node: &SimNode| node.serving().map_or(0, |at| at.writer.store().segment_count() as u64);
    cluster.reach("a long log", |cluster| count_segments(&cluster.nodes[leader]) > 12)?;
    cluster.publishers.iter_mut().for_each(Publisher::stop_new_events);
    cluster.nodes[slow].restart_at_ns = Some(cluster.now_ns());
    cluster.nodes[slow].flush_ns = 300 * NS_PER_MS;
    cluster.run_for(2 * NS_PER_S)?;
    let before: Vec<DiskWork> = cluster.nodes.iter().map(DiskWork::of).collect();
    let segments = count_segments(&cluster.nodes[slow]);
    let term = raft(cluster, leader).map(Raft::term);
    cluster.run_for(PERIOD_NS)?;
    let flushes = cluster.nodes[slow].disk.syncs() - before[slow].syncs;
    let segments = count_segments(&cluster.nodes[slow]) - segments;
    let is_limited = cluster.is_limited_by_disk(&before, cluster.last_index(), PERIOD_NS);
    if !is_limited
        || flushes > FLUSHES_PER_SEGMENT_MAX * segments
        || raft(cluster, leader).map(Raft::term) != term
    {
        let what = format!("{flushes} flushes for {segments} segments in 10 s; the leader had term {term:?}");
        return Err(Violation::new("only its disk limits a follower", what));
    }
    cluster.coverage.count(rare::LIMITED_BY_DISK);
    Ok(())
}
