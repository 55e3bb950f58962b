//! `tercet-lab chaos` injects random faults into a real cluster under load and then checks everything that its
//! clients saw. The log has a short retention and all topics are kept, so the last check reads the archive of each node.
//!
//! A seed determines the faults, their targets and their lengths. Their timing relative to the nodes' work differs
//! from run to run.

pub mod checker;
pub mod consumers;
mod faults;
mod ledger;
mod orders;
mod phases;
pub mod readers;
mod tables;
pub mod watcher;
mod workers;

use std::fmt::Write as _;
use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tercet::Error;
use tercet::base::clock::NS_PER_S;
use tercet::base::limits::SEGMENT_BYTES_MIN;
use tercet::base::prng::Prng;
use tercet::base::units::parse_duration_ns;
use tercet::config::ThreadingMode;
use tercet::entry::Durability;

use self::checker::{Checked, Record};
use self::consumers::Consumers;
use self::faults::Injector;
use self::readers::Reader;
use self::watcher::Watcher;
use crate::bugs::find_bug;
use crate::harness::cluster::{Cluster, Plan, TIMEOUT};
use crate::harness::error::{LabError, LabResult};
use crate::harness::interrupt::Interrupt;
use crate::harness::load::{Load, LoadPlan};
use crate::harness::{archive, arguments};

const NODES: u16 = 3;
/// The topic of the writers.
const TOPIC: &str = "chaos";
/// After most faults, a node catches up from the log. After the longest ones, it copies the archive.
const RETENTION_AGE_NS: u64 = 3 * NS_PER_S;
const CALM_MAX: Duration = Duration::from_millis(600);

/// Injects faults into a real cluster and checks its guarantees.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// How long faults are injected
    #[arg(long, default_value = "60s", value_parser = duration)]
    duration: Duration,
    /// Seed of the faults [default: random; the run prints it]
    #[arg(long)]
    seed: Option<u64>,
    /// Number of writers, each with its own producer
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=64))]
    writers: u16,
    /// Number of readers; each reads all events
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=64))]
    readers: u16,
    /// Number of workers that share a consumer. They are killed, frozen and restarted
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(0..=64))]
    workers: u16,
    /// Workers load their state for this long at each takeover. After each fault of one, the partitions must stop moving within 15 s
    #[arg(long, value_parser = duration, requires = "calm")]
    takeover: Option<Duration>,
    /// Longest time between two faults of nodes. How soon workers take over is measured only between them [default: 600ms]
    #[arg(long, value_parser = duration)]
    calm: Option<Duration>,
    /// Events per second of each writer
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// Size of each event in bytes
    #[arg(long, default_value_t = 128, value_parser = clap::value_parser!(u32).range(0..=1_048_576))]
    size: u32,
    /// When an event is acknowledged: after it is on disk, or in memory
    #[arg(long, default_value = "disk", value_parser = arguments::durability())]
    durability: Durability,
    /// Threading mode of the nodes
    #[arg(long, default_value = "auto", value_parser = arguments::threads())]
    threads: ThreadingMode,
    /// Run a ledger in the nodes, with retention. Three publishers send each order with an id. Nodes are replaced, added and restored
    #[arg(long, conflicts_with_all = ["writers", "readers", "workers"])]
    ledger: bool,
    /// With --ledger: some queries take 8 s, and some saves 4 or 12 s
    #[arg(long, requires = "ledger")]
    slow: bool,
    /// Use tables, with a retention of 10 s: eight clients add to a counter, and four workers keep 100,000 positions. Nodes are
    /// replaced, added and restored
    #[arg(long, conflicts_with_all = ["writers", "readers", "workers", "ledger"])]
    tables: bool,
    /// Give nodes and clients certificates
    #[arg(long)]
    tls: bool,
    /// Let writers and readers use shared memory, with rings of 4 KiB. Faults of the network then affect only nodes
    #[arg(long)]
    shared_memory: bool,
    /// Give every node this injected bug, to test the checker; needs the program that `tercet-lab bugs` builds
    #[arg(long, value_parser = find_bug)]
    bug: Option<&'static str>,
    /// Print one JSON object on stdout
    #[arg(long)]
    json: bool,
}

fn duration(text: &str) -> Result<Duration, String> {
    let duration = parse_duration_ns(text).map(Duration::from_nanos).map_err(|error| error.to_string())?;
    if duration >= Duration::from_secs(1) { Ok(duration) } else { Err("must be at least 1s".to_owned()) }
}

/// The cluster with its clients.
struct Setup {
    cluster: Cluster,
    loads: Vec<Load>,
    readers: Vec<Reader>,
    consumers: Consumers,
    watcher: Watcher,
}

/// Runs the tool.
///
/// # Errors
/// The run ended before the check was complete.
pub fn run(args: &Args) -> LabResult<ExitCode> {
    let lab = std::env::current_exe()?;
    let interrupt = Interrupt::install()?;
    let seed = args.seed.unwrap_or_else(|| RandomState::new().hash_one(0) >> 32);
    eprintln!("seed {seed}");
    if args.ledger {
        return ledger::run(args, lab, seed, &interrupt);
    }
    if args.tables {
        return tables::run(args, lab, seed, &interrupt);
    }
    let mut setup = set_up(args, lab, seed, &interrupt)?;
    let mut injector = Injector::new(Prng::new(seed), args.calm.unwrap_or(CALM_MAX));
    let begun = Instant::now();
    let injected = injector.inject_faults(&mut setup.cluster, &setup.loads, args.duration, &interrupt);
    let injected = injected.and_then(|()| injector.heal(&mut setup.cluster));
    if let Err(error) = injected {
        // A node that has died explains most other errors, and its log says more.
        let error = setup.cluster.check_alive().err().unwrap_or_else(|| as_violation(error));
        let kept = setup.cluster.keep();
        fs::write(kept.join("faults.txt"), injector.log.join("\n"))?;
        eprintln!("tercet-lab: the cluster's files are kept in {}", kept.display());
        return Err(error);
    }
    let elapsed = begun.elapsed();
    let (mut cluster, record) = match gather(setup, &interrupt) {
        Ok(gathered) => gathered,
        Err((error, kept)) => {
            eprintln!("tercet-lab: the cluster's files are kept in {}", kept.display());
            return Err(error);
        }
    };
    let mut counters = record.statuses.iter().flat_map(|status| &status.counters);
    if args.shared_memory && !counters.any(|(name, count)| name == "conductor_shared_memory" && *count > 0) {
        return Err(LabError::Failed("no client has used shared memory".to_owned()));
    }
    let checked = checker::check(&mut cluster, &record, args.size as usize, &interrupt)?;
    show(args, seed, elapsed, &injector, &record, &checked);
    if checked.violations.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    let kept = cluster.keep();
    checker::write_history(&kept, &record, &checked)?;
    fs::write(kept.join("faults.txt"), injector.log.join("\n"))?;
    eprintln!(
        "tercet-lab: {} violations; the cluster's files and the history are kept in {}",
        checked.violations.len(),
        kept.display()
    );
    Ok(ExitCode::from(4))
}

fn plan(args: &Args, lab: PathBuf) -> Plan {
    Plan {
        nodes: NODES,
        durability: args.durability,
        threads: args.threads,
        proxied: true,
        has_faulty_disks: true,
        bug: args.bug,
        has_tls: args.tls,
        has_shared_memory: args.shared_memory,
        ..Plan::new(lab)
    }
}

fn set_up(args: &Args, lab: PathBuf, seed: u64, interrupt: &Interrupt) -> LabResult<Setup> {
    let plan = Plan {
        retention_age_ns: Some(RETENTION_AGE_NS),
        segment_bytes: Some(SEGMENT_BYTES_MIN),
        ..plan(args, lab.clone())
    };
    let cluster = Cluster::start(&plan, interrupt)?;
    archive::keep(&cluster, "*")?;
    let servers = cluster.servers();
    let direct: Vec<_> = cluster.nodes.iter().map(|node| node.direct).collect();
    let watcher = Watcher::start(cluster.client_at(&direct)?)?;
    let loads = (0..args.writers).map(|writer| {
        Load::start(LoadPlan {
            cluster: cluster.client()?,
            producer: checker::writer_name(writer),
            topic: TOPIC.to_owned(),
            rate: f64::from(args.rate),
            size: args.size as usize,
        })
    });
    let loads = loads.collect::<LabResult<Vec<Load>>>()?;
    let readers = (0..args.readers).map(|reader| {
        // Each reader begins at another node.
        let mut servers = servers.clone();
        let first = usize::from(reader) % servers.len();
        servers.rotate_left(first);
        Reader::start(&cluster.client_at(&servers)?, args.size as usize)
    });
    let readers = readers.collect::<LabResult<Vec<Reader>>>()?;
    let consumers = Consumers::start(&lab, &cluster, (args.workers.into(), args.takeover), seed)?;
    Ok(Setup { cluster, loads, readers, consumers, watcher })
}

/// Turns client errors that no fault may cause into violations. A producer cannot expire moments after it was opened.
/// Writers resend from the first unacknowledged event, so a cluster that expects an earlier one has lost an
/// acknowledged event. Damaged data or a gap at a reader also means a loss.
fn as_violation(error: LabError) -> LabError {
    let LabError::Client(error) = error else { return error };
    match error {
        Error::IdentityExpired { .. } => {
            LabError::Violation(format!("the cluster lost an acknowledged producer: {error}"))
        }
        Error::SequenceGap { .. } => {
            LabError::Violation(format!("the cluster lost acknowledged events of a producer: {error}"))
        }
        Error::Corrupt { .. } | Error::OffsetGap { .. } => {
            LabError::Violation(format!("a reader received damaged data or a gap: {error}"))
        }
        error => LabError::Client(error),
    }
}

/// Stops all clients and collects their observations. After an error the cluster's files are kept.
fn gather(setup: Setup, interrupt: &Interrupt) -> Result<(Cluster, Record), (LabError, PathBuf)> {
    let Setup { mut cluster, loads, readers, consumers, watcher } = setup;
    let collect = || {
        cluster.wait_caught_up(TIMEOUT)?;
        let mut record = Record::default();
        for load in loads {
            record.writers.push(load.finish(TIMEOUT)?);
        }
        let end = cluster.client()?.last_offset()?.unwrap_or(0);
        record.has_workers = consumers.has_workers();
        record.worker_faults = consumers.finish(end, TIMEOUT, interrupt)?;
        record.statuses = cluster.settled(TIMEOUT)?;
        let end = record.statuses[0].last_offset.unwrap_or(0);
        for reader in readers {
            record.readers.push(reader.finish(end, TIMEOUT, interrupt)?);
        }
        record.leaders = watcher.finish();
        archive::wait_until_only_archived(&cluster, end)?;
        Ok(record)
    };
    match collect() {
        Ok(record) => Ok((cluster, record)),
        Err(error) => {
            Err((cluster.check_alive().err().unwrap_or_else(|| as_violation(error)), cluster.keep()))
        }
    }
}

fn show(args: &Args, seed: u64, elapsed: Duration, injector: &Injector, record: &Record, checked: &Checked) {
    let faults: u64 = injector.counts.values().sum();
    let terms = record.leaders.keys().next_back().copied().unwrap_or(0);
    let takeovers = workers::sort_takeovers(&checked.takeovers, &injector.times).map(|times| {
        let ms = |percent: usize| {
            times.get((times.len() * percent).div_ceil(100).saturating_sub(1)).map(Duration::as_millis)
        };
        json!({ "count": times.len(), "p50_ms": ms(50), "p99_ms": ms(99) })
    });
    if args.json {
        let counts: Value =
            injector.counts.iter().map(|(name, count)| ((*name).to_owned(), json!(count))).collect();
        let object = json!({
            "seed": seed,
            "elapsed_s": elapsed.as_secs_f64(),
            "faults": counts,
            "faults_injected": faults,
            "events_acknowledged": checked.acknowledged,
            "events_in_log": checked.events,
            "events_read": checked.events_read,
            "takeover_after_kill": takeovers[0],
            "takeover_after_freeze": takeovers[1],
            "terms": terms,
            "terms_with_a_leader_seen": record.leaders.len(),
            "verify_exit_codes": checked.verify_exit_codes,
            "violations": checked.violations,
        });
        println!("{object}");
        return;
    }
    let mut text = format!("seed {seed}: {faults} faults in {:.0} s\n", elapsed.as_secs_f64());
    for (name, count) in &injector.counts {
        let _ = writeln!(text, "  {name:<18}{count:>6}");
    }
    let _ = writeln!(
        text,
        "checked in the archive of each of {NODES} nodes: {} acknowledged events; {} events read by {} readers; {} terms",
        checked.acknowledged,
        checked.events_read,
        record.readers.len(),
        terms
    );
    for (times, what) in takeovers.iter().zip(["killed", "frozen"]).filter(|(times, _)| times["count"] != 0) {
        let count = &times["count"];
        let p50 = &times["p50_ms"];
        let p99 = &times["p99_ms"];
        let _ = writeln!(text, "others continued for {count} {what} workers: p50 {p50} ms, p99 {p99} ms");
    }
    let _ = writeln!(
        text,
        "exit codes of log verify: {:?}; violations: {}",
        checked.verify_exit_codes,
        checked.violations.len()
    );
    for violation in &checked.violations {
        let _ = writeln!(text, "  {violation}");
    }
    print!("{text}");
}
