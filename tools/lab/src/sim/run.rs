//! One simulation: a phase with faults, a phase without, then a check of every log.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::atomic::Ordering;

use super::cluster::Cluster;
use super::coverage::rare;
use super::faults::{DiskWork, Focus, fault};
use super::invariants::End;
use super::node::{CLUSTER, DATA_DIR, Shape, SimNode};
use super::report::{Report, Violation};
use super::services::add_service;
use super::workers::Workers;
use super::workload::{PublisherPlan, ServiceKind};
use tercet::agent::batcher::{BatcherLimits, RetentionSettings};
use tercet::agent::delivery::DeliveryLimits;
use tercet::agent::dispatcher::DispatcherLimits;
use tercet::base::clock::{NS_PER_MS, NS_PER_S};
use tercet::base::prng::Prng;
use tercet::base::settings::ElectionSettings;
use tercet::entry::{BatchLimits, Durability, Entry, PARTITIONS};
use tercet::log::{self, ListLimits};

/// The options of a simulation; everything else is drawn from the seed.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Number of nodes; drawn when `None`.
    pub nodes: Option<u16>,
    /// Simulated time with faults.
    pub safety_ns: u64,
    /// After the faults, the cluster must commit everything and converge within this time.
    pub liveness_limit_ns: u64,
    pub faults: bool,
    /// Every run has workers, not only some.
    pub workers: bool,
    /// Every run has this service in each node, not only some.
    pub service: Option<ServiceKind>,
    /// Every run has events with ids, not only some.
    pub ids: bool,
    /// Logs the changes of each node to stderr.
    pub narrate: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            nodes: None,
            safety_ns: 6 * NS_PER_S,
            liveness_limit_ns: 30 * NS_PER_S,
            faults: true,
            workers: false,
            service: None,
            ids: false,
            narrate: false,
        }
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
    let mut prng = Prng::new(seed);
    let mut shape = draw_shape(&mut prng, options);
    // Only in some runs, for the same reason as below.
    if seed.is_multiple_of(31) {
        shape.dispatcher.shared_bytes_min = 1 << 10;
        shape.delivery.turn_bytes = 1;
    }
    let focus = Focus::of(seed).filter(|_| options.faults && options.nodes.is_none());
    focus.into_iter().for_each(|focus| focus.adjust(&mut shape));
    let has_ids = options.ids || seed % 18 == 7;
    if has_ids {
        shape.batcher.checkpoint_bytes_limit = 2 << 10;
        // This is also the size of the table of ids.
        shape.names_max = 50;
    }
    let has_workers = options.workers || seed % 8 == 2;
    if has_workers {
        shape.names_max += PARTITIONS as u32;
    }
    if let Some(kind) = options.service.or((seed % 18 == 7).then_some(ServiceKind::Correct)) {
        add_service(&mut shape, kind, &mut Prng::new(seed.rotate_left(8)));
    }
    let plans = draw_publishers(&mut prng, &shape);
    (report.nodes, report.durability) = (shape.nodes, shape.durability.as_str());
    let mut cluster = Cluster::new(shape, &plans, &mut prng);
    (cluster.narrate, cluster.has_ids) = (options.narrate, has_ids);
    if !options.faults {
        cluster.disable_faults();
    } else if prng.chance(125_000) {
        cluster.begin_backup(prng.fork(4));
    }
    if options.faults {
        // Drawn apart from everything else, so that the other runs don't depend on it.
        cluster.draw_slowness(&mut Prng::new(!seed));
    }
    // Only some runs, for the same reason as below.
    cluster.adversary.stops_nodes = options.faults && seed.is_multiple_of(11);
    focus.into_iter().for_each(|focus| cluster.adversary.focus_on(focus));
    cluster.refuses_clients = options.faults && cluster.shape.nodes > 2 && seed.is_multiple_of(17);
    // Only some runs have consumers. So most seeds that find an injected bug stay valid.
    if seed.is_multiple_of(5) {
        let mut consumers = Prng::new(seed.rotate_left(32));
        cluster.begin_consumers(consumers.between(1, 2) as u16, &mut consumers);
    }
    let workers =
        || Workers::new(cluster.world.clone(), cluster.shape.nodes, Prng::new(seed.rotate_left(16)));
    cluster.workers = has_workers.then(workers);
    let outcome = run_phases(&mut cluster, options);
    fill_report(report, &cluster);
    outcome?;
    let end = stop_and_read(&mut cluster)?;
    count_rare_states(report, &cluster);
    let last = end.log().last();
    report.events_committed = last.map_or(0, |entry| entry.header().next_offset().prev().0);
    cluster.invariants.finish(&end)
}

fn count_rare_states(report: &mut Report, cluster: &Cluster) {
    let loaded =
        cluster.shape.service.as_ref().map_or(0, |(_, record)| record.loaded.load(Ordering::Relaxed));
    report.rare.insert("service_state_loaded", loaded);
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

fn run_phases(cluster: &mut Cluster, options: Options) -> Result<(), Violation> {
    cluster.advance(options.safety_ns, |_| false)?;
    cluster.end_faults();
    if options.faults && (cluster.keep_minority_faulty() || cluster.stall_reading_leader()?) {
        advance_until(cluster, options, "after the last fault of a majority", |cluster| {
            cluster.is_converged() || cluster.needs_faulty_nodes()
        })?;
        let name = if cluster.is_converged() { rare::MINORITY_ILL } else { rare::MINORITY_NEEDED };
        cluster.coverage.count(name);
        cluster.heal();
    }
    advance_until(cluster, options, "after the last fault", Cluster::is_converged)?;
    if options.faults && cluster.has_grown_from_one() {
        advance_until(cluster, options, "after the last fault", Cluster::all_nodes_vote)?;
        cluster.lose_founder();
        advance_until(cluster, options, "after the loss of a disk", Cluster::is_converged)?;
    }
    if cluster.refuses_clients {
        cluster.refuse_clients()?;
        advance_until(cluster, options, "while all nodes refuse new clients", Cluster::is_converged)?;
    }
    cluster.lose_and_restore(options)?;
    cluster.disturb_workers(options)
}

pub(super) fn advance_until(
    cluster: &mut Cluster,
    options: Options,
    since: &str,
    is_done: impl Fn(&Cluster) -> bool,
) -> Result<(), Violation> {
    // On slow links, a new node needs long for a large log.
    let is_slow = cluster.world.borrow().peer_delay_ns > 0;
    let limit_ns = options.liveness_limit_ns * if is_slow { 3 } else { 1 };
    let (mut reached, mut end, mut is_catching_up) = (cluster.find_service_progress().0, None, true);
    let mut last_index = None;
    // A service that may keep only a few outputs needs a commit for each few events.
    while is_catching_up {
        let disks: Vec<DiskWork> = cluster.nodes.iter().map(DiskWork::of).collect();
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
    }
    let (limit_s, faulty) = (limit_ns / NS_PER_S, &cluster.faulty);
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
    let is_state_lost = cluster
        .nodes
        .iter()
        .filter_map(SimNode::serving)
        .all(|serving| serving.batcher.lacks_service_state());
    cluster.nodes[0].count_rare("service_state_lost", is_state_lost.into());
    let archives: Vec<BTreeMap<u64, Entry>> =
        cluster.nodes.iter_mut().map(|node| std::mem::take(&mut node.archive)).collect();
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
            let known = archives.iter().find_map(|archive| archive.get(&chain)).cloned();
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
    Ok(End { logs, is_state_lost })
}

/// About half of the runs have retention, with small limits. In some of them the nodes have different limits.
fn draw_retention(prng: &mut Prng, segment_bytes: u64) -> [RetentionSettings; 2] {
    let first = draw_limits(prng, segment_bytes);
    [first, if prng.chance(300_000) { draw_limits(prng, segment_bytes) } else { first }]
}

fn draw_limits(prng: &mut Prng, segment_bytes: u64) -> RetentionSettings {
    let bytes = prng.chance(400_000).then(|| prng.below(3) * segment_bytes);
    let age_ns = prng.chance(200_000).then(|| prng.between(100, 3000) * NS_PER_MS);
    RetentionSettings { bytes, age_ns, slack_bytes: prng.below(3) * segment_bytes }
}

fn draw_shape(prng: &mut Prng, options: Options) -> Shape {
    let nodes = options.nodes.unwrap_or([3, 3, 3, 3, 3, 3, 5, 5, 1, 4][prng.below(10) as usize]);
    let segment_bytes = [64 << 10, 128 << 10, 512 << 10][prng.below(3) as usize];
    let remembers_names = prng.chance(500_000);
    let founders =
        if nodes > 1 && prng.chance(300_000) { [1, 3][prng.below(2) as usize].min(nodes) } else { nodes };
    Shape {
        cluster_id: CLUSTER,
        nodes,
        founders,
        has_upgrades: prng.chance(300_000),
        durability: if prng.chance(200_000) { Durability::Memory } else { Durability::Disk },
        segment_bytes,
        batch: BatchLimits {
            events_max: prng.between(1, 64) as usize,
            bytes_max: 24 << 10,
            delay_max_ns: NS_PER_MS,
        },
        batcher: BatcherLimits {
            peer_messages_limit: prng.between(1, 64) as usize,
            requests_limit: prng.between(1, 64) as usize,
            unsettled_bytes_limit: prng.between(16 << 10, 512 << 10),
            waiters_limit: prng.between(64, 512) as usize,
            hot_tail_bytes_limit: prng.between(4 << 10, 128 << 10),
            append_bytes_limit: prng.between(1 << 10, 64 << 10) as usize,
            ..BatcherLimits::default()
        },
        delivery: DeliveryLimits {
            window_bytes_limit: prng.between(1 << 10, 64 << 10) as usize,
            outbox_bytes_limit: prng.between(4 << 10, 64 << 10) as usize,
            frame_bytes_limit: prng.between(1 << 10, 32 << 10) as usize,
            cold_read_bytes: prng.between(1 << 10, 64 << 10) as usize,
            ..DeliveryLimits::default()
        },
        lists: ListLimits {
            list_bytes: [180, 1 << 20][prng.below(2) as usize],
            deleted_bytes: prng.between(4 << 10, 256 << 10),
            step_bytes: prng.between(8 << 10, 256 << 10),
        },
        dispatcher: DispatcherLimits::default(),
        service: None,
        interleaved: prng.chance(500_000),
        election: ElectionSettings {
            disk_stall_limit_ns: prng.between(50, 500) * NS_PER_MS,
            ..ElectionSettings::default()
        },
        retention: draw_retention(prng, segment_bytes),
        // Publishers cannot continue after their producer expires, unless the log keeps the producers' names.
        remembers_names,
        // More than the named publishers of a run, so that unused names fill the rest.
        names_max: 16,
        producers_window_ns: if remembers_names {
            prng.between(100, 1500) * NS_PER_MS
        } else {
            3600 * NS_PER_S
        },
    }
}

fn draw_publishers(prng: &mut Prng, shape: &Shape) -> Vec<PublisherPlan> {
    let count = prng.between(1, 4);
    (0..count)
        .map(|_| PublisherPlan {
            window: prng.between(1, 200),
            frame_events: prng.between(1, 24),
            pause_ns: prng.between(1, 30) * NS_PER_MS,
            twice_per_million: [0, 20_000, 200_000][prng.below(3) as usize],
            again_per_million: [0, 0, 50_000][prng.below(3) as usize],
            idle_per_million: [0, 5_000, 50_000][prng.below(3) as usize],
            idle_ns: prng.between(1, 3) * shape.producers_window_ns.min(NS_PER_S),
            unused_names_per_million: [0, 0, 500_000][prng.below(3) as usize],
            is_anonymous: prng.chance(250_000),
            nodes: shape.nodes,
        })
        .collect()
}
