//! One simulation: a phase with faults, a phase without, then a check of every log.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::atomic::Ordering;

use super::cluster::Cluster;
use super::coverage::rare;
use super::faults::{DiskWork, fault};
use super::invariants::{End, Request, Seen, check_reader};
use super::node::{DATA_DIR, SimNode};
use super::plan::{Feature, Plan};
use super::profile::Profile;
use super::report::{Report, Violation};
use crate::bugs::BUG_VARIABLE;
use tercet::Error;
use tercet::base::clock::NS_PER_S;
use tercet::base::service::ServiceKind;
use tercet::entry::Entry;
use tercet::log;

/// After the faults, the cluster must commit everything and converge within this time.
pub(super) const LIVENESS_LIMIT_NS: u64 = 30 * NS_PER_S;

/// The options of a simulation; everything else is drawn from the seed.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    pub profile: &'static Profile,
    /// Replaces the random faults of the profile.
    pub fault: Option<&'static str>,
    /// Number of nodes; drawn when `None`.
    pub nodes: Option<u16>,
    /// Logs the changes of each node to stderr.
    pub narrate: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self { profile: &Profile::DEFAULT, fault: None, nodes: None, narrate: false }
    }
}

impl Options {
    /// The command that repeats a run.
    #[must_use]
    pub fn describe_replay(&self, seed: u64) -> String {
        let what = match (self.fault, self.nodes) {
            (Some(fault), _) => format!("--fault {fault}"),
            (None, Some(nodes)) => format!("--nodes {nodes}"),
            (None, None) => format!("--profile {}", self.profile.name),
        };
        let bug = std::env::var(BUG_VARIABLE).ok().filter(|bug| !bug.is_empty());
        let bug = bug.map_or_else(String::new, |bug| format!("{BUG_VARIABLE}={bug} "));
        format!("replay: {bug}tercet-lab sim {what} --seeds 1 --seed {seed}")
    }
}

/// Runs the simulation of `seed`. A panic counts as a violation if panics unwind.
#[must_use]
pub fn run(seed: u64, options: Options) -> Report {
    let mut report = Report { seed, ..Report::default() };
    let outcome = catch_unwind(AssertUnwindSafe(|| simulate(seed, options, &mut report)));
    report.violation = match outcome {
        Ok(Ok(())) => None,
        Ok(Err(violation)) => Some(violation),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
            Some(Violation::new("no panics", text.unwrap_or_default()))
        }
    };
    report
}

fn simulate(seed: u64, options: Options, report: &mut Report) -> Result<(), Violation> {
    let mut plan = options.profile.plan(seed, options.nodes);
    options.fault.into_iter().for_each(|name| plan.force(name));
    report.nodes = plan.shape.nodes;
    report.durability = plan.shape.durability.as_str();
    let mut cluster = Cluster::new(&plan);
    cluster.narrate = options.narrate;
    let outcome = match options.profile.script {
        Some(script) => script(&mut cluster),
        None => cluster.run_for(plan.faults_ns),
    };
    let outcome = outcome.and_then(|()| run_late_phases(&mut cluster, &plan));
    fill_report(report, &cluster);
    outcome?;
    let end = stop_and_read(&mut cluster)?;
    count_rare_states(report, &cluster);
    report.events_committed = end.log().iter().map(|entry| u64::from(entry.header().event_count)).sum();
    cluster.invariants.finish(&end)?;
    cluster
        .check_final_archives(&end)
        .map_err(|what| Violation::new("archives have the kept events", what))?;
    check_reader(end.log(), &cluster.history.borrow().done)
        .map_err(|what| Violation::new("positions pass only events that are done", what))?;
    cluster
        .history
        .borrow()
        .time
        .check(&end)
        .map_err(|what| Violation::new("timers fire once, and never early", what))?;
    let checked = cluster.history.borrow().transactions.check(end.log());
    checked.map_err(|what| Violation::new("transactions are atomic", what))?;
    cluster.history.borrow().kafka.check(end.log())?;
    cluster.history.borrow().check(end.log()).map_err(|what| Violation::new("tables are linearizable", what))
}

fn count_rare_states(report: &mut Report, cluster: &Cluster) {
    let loaded =
        cluster.shape.service.as_ref().map_or(0, |(_, record)| record.loaded.load(Ordering::Relaxed));
    report.rare.insert("service_state_loaded", loaded);
    let history = cluster.history.borrow();
    let is_unknown =
        |it: &Request| matches!(it, Request::Write { result: Err(Error::UnknownResult { .. }), .. });
    report.rare.insert("write_unknown", history.count(is_unknown));
    report.rare.insert(
        "watcher_caught_up",
        history.count(|it| matches!(it, Request::Watch(_, seen) if seen.len() > 1)),
    );
    let repeated = history.transactions.count(|result| matches!(result, Ok(it) if it.is_duplicate));
    report.rare.insert("transaction_repeated", repeated);
    report.rare.insert("lock_passed_on", history.time.holders.saturating_sub(1));
    report.rare.insert("kafka_batch_refused", history.kafka.count(|it| matches!(it, Seen::Refused)));
    let is_gap = |it: &Seen| matches!(it, Seen::Fetched(range, all) if all.is_empty() && !range.is_empty());
    report.rare.insert("kafka_gap_passed", history.kafka.count(is_gap));
    for node in &cluster.nodes {
        for (name, count) in &node.rare {
            *report.rare.entry(name).or_insert(0) += count;
        }
    }
    for (name, count) in cluster.coverage.counts() {
        *report.rare.entry(name).or_insert(0) += count;
    }
    let done = cluster.operator.counts;
    for (name, count) in [
        (rare::MEMBER_REPLACED, done.replaced),
        (rare::MEMBER_PROMOTED, done.promoted),
        (rare::MEMBER_ADDED, done.added),
        (rare::MEMBER_REMOVED, done.removed),
    ] {
        *report.rare.entry(name).or_insert(0) += count;
    }
}

fn run_late_phases(cluster: &mut Cluster, plan: &Plan) -> Result<(), Violation> {
    cluster.end_faults();
    if (plan.has(Feature::FaultyMinority) && cluster.keep_minority_faulty())
        || (plan.has(Feature::ReadingLeader) && cluster.stall_reading_leader()?)
    {
        advance_until(cluster, "after the last fault of a majority", |cluster| {
            cluster.is_converged() || cluster.needs_faulty_nodes()
        })?;
        let name = if cluster.is_converged() { rare::MINORITY_ILL } else { rare::MINORITY_NEEDED };
        cluster.coverage.count(name);
        cluster.heal();
    }
    advance_until(cluster, "after the last fault", Cluster::is_converged)?;
    if plan.faults.is_some() && cluster.has_grown_from_one() {
        advance_until(cluster, "after the last fault", Cluster::all_nodes_vote)?;
        cluster.lose_founder();
        advance_until(cluster, "after the loss of a disk", Cluster::is_converged)?;
    }
    if plan.has(Feature::RefusedClients) && plan.shape.nodes > 2 {
        cluster.refuse_clients()?;
        advance_until(cluster, "while all nodes refuse new clients", Cluster::is_converged)?;
    }
    cluster.lose_and_restore()?;
    cluster.disturb_workers()
}

pub(super) fn advance_until(
    cluster: &mut Cluster,
    since: &str,
    is_done: impl Fn(&Cluster) -> bool,
) -> Result<(), Violation> {
    // On slow links, a new node needs long for a large log.
    let is_slow = cluster.world.borrow().peer_delay_ns > 0 || cluster.world.borrow().far_host.is_some();
    let limit_ns = LIVENESS_LIMIT_NS * if is_slow { 3 } else { 1 };
    let mut reached = cluster.find_service_progress().0;
    let mut end = None;
    let mut is_catching_up = true;
    let mut last_index = None;
    let mut next_offset = None;
    // A service that may keep only a few outputs needs a commit for each few events.
    while is_catching_up {
        let disks: Vec<DiskWork> = cluster.nodes.iter().map(DiskWork::of).collect();
        let archived = cluster.find_archived_end();
        let file_count = cluster.count_archive_files();
        cluster.advance(cluster.now_ns() + limit_ns, &is_done)?;
        if is_done(cluster) {
            return Ok(());
        }
        let (applied, committed) = cluster.find_service_progress();
        // Before the first period, the only node that has the events can be down.
        is_catching_up = reached < applied && reached < *end.get_or_insert(committed);
        reached = applied;
        let last_index = *last_index.get_or_insert_with(|| cluster.last_index());
        is_catching_up |= cluster.is_limited_by_disk(&disks, last_index, limit_ns);
        let next_offset = *next_offset.get_or_insert_with(|| cluster.next_offset());
        is_catching_up |= cluster.has_archived_backlog(archived, next_offset);
        is_catching_up |= cluster.has_merged_backlog(file_count);
    }
    let limit_s = limit_ns / NS_PER_S;
    let faulty = &cluster.faulty;
    let what = cluster.unfinished().unwrap_or_default();
    Err(Violation::new(
        "liveness",
        format!("not converged {limit_s} s {since} (faulty nodes, counted from 0: {faulty:?}): {what}"),
    ))
}

fn fill_report(report: &mut Report, cluster: &Cluster) {
    let world = cluster.world.borrow();
    report.trace_hash = world.trace();
    report.simulated_ns = world.now_ns();
    report.acknowledgements = cluster.acknowledgements;
    report.elections = cluster.invariants.elections();
    report.faults.clone_from(&cluster.adversary.counts);
    let net = [
        (fault::LATE, world.counts.late),
        (fault::LOST, world.counts.lost),
        (fault::REORDERED, world.counts.reordered),
        (fault::DUPLICATED, world.counts.duplicated),
        (fault::CUT, world.counts.cut),
        (fault::CLOGGED, world.counts.clogged),
        (fault::TRANSFER, cluster.operator.counts.requested),
    ];
    for (name, count) in net {
        *report.faults.entry(name).or_insert(0) += count;
    }
}

/// Stops every node cleanly, recovers each log as a start would, and reads it.
fn stop_and_read(cluster: &mut Cluster) -> Result<End, Violation> {
    let options = cluster.shape.log_options();
    let mut logs = Vec::new();
    let is_lost = |kind| {
        cluster.nodes.iter().filter_map(SimNode::serving).all(|serving| serving.batcher.lacks_state(kind))
    };
    let [is_state_lost, are_tables_lost] = ServiceKind::ALL.map(is_lost);
    cluster.nodes[0].count_rare("service_state_lost", is_state_lost.into());
    let appended: Vec<BTreeMap<u64, Entry>> =
        cluster.nodes.iter_mut().map(|node| std::mem::take(&mut node.appended)).collect();
    for node in &mut cluster.nodes {
        let raft = node.serving().map(|serving| serving.batcher.raft());
        // The log may know of more flushes than the core, because a report of them can be late.
        let committed = raft.map(|raft| raft.commit_index().min(raft.stable_index())..=raft.commit_index());
        node.close();
        let mut entries = Vec::new();
        let report = log::verify(&node.disk, Path::new(DATA_DIR), &options, &mut |entry, _| {
            entries.extend(Entry::decode(entry.bytes()));
        });
        let report = match report {
            Ok(report) => report,
            Err(error) => return Err(Violation::new("logs verify", format!("node {}: {error}", node.id))),
        };
        if let Some(committed) = committed.filter(|committed| !committed.contains(&report.commit_hint)) {
            let what = format!("node {}: {committed:?}, but its log says {}", node.id, report.commit_hint);
            return Err(Violation::new("commit index after a clean stop", what));
        }
        // Follow the chain values back to the first entry, through the entries that retention has deleted.
        let mut before = Vec::new();
        let mut chain = entries.first().map_or(report.last_chain, |first: &Entry| first.header().prev_chain);
        while chain != 0 {
            let known = appended.iter().find_map(|entries| entries.get(&chain)).cloned();
            let Some(entry) = known else {
                let what =
                    format!("node {}: no node ever appended an entry with chain value {chain:016x}", node.id);
                return Err(Violation::new("logs verify", what));
            };
            chain = entry.header().prev_chain;
            before.push(entry);
        }
        before.reverse();
        before.append(&mut entries);
        logs.push((node.id, before));
    }
    Ok(End { logs, is_state_lost, are_tables_lost })
}
