//! `tercet doctor`: measures what limits the latency on this machine, and says what to change.
//!
//! It changes no setting and no data. It writes a temporary file to measure the disk, and connects to the other nodes to measure the
//! network. No node needs to run, so an operator can check a machine before the first start.

mod check;
mod cores;
mod host;
mod measure;
mod wakeups;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};
use tercet_core::base::document::Document;
use tercet_core::entry::Durability;
use tercet_core::metrics::LatencySummary;
use tercet_node::config::Settings;
use tercet_node::host::machine::Limits;
use tercet_node::lifecycle::check_security;
use tercet_ops::forms::show;

use self::check::Check;
use self::cores::{Cores, find_node};
use self::host::Host;
use self::measure::RoundTrips;
use crate::args::node;
use crate::terminal::exit::{Failure, Outcome};
use crate::terminal::output;

#[derive(Args)]
#[command(
    after_help = "It changes nothing, but writes to the disk for about 2 seconds. That slows a node that runs there."
)]
pub struct DoctorOptions {
    /// Configuration file of the node. Without it, only the disk and this machine are measured
    #[arg(long, env = "TERCET_CONFIG")]
    pub config: Option<PathBuf>,
    /// Node id; overrides node_id in the configuration file
    #[arg(long)]
    pub node_id: Option<u16>,
    /// Directory on the disk to measure. Default: data_dir in the configuration file, or the current directory
    #[arg(long)]
    pub data_dir: Option<PathBuf>,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

const SPIN_TIME: Duration = Duration::from_secs(1);
/// A longer pause of a busy thread delays events noticeably.
const GAP_NS_MAX: u64 = 1_000_000;
/// From this share of time in pauses on, the processor limits the latency.
const PAUSED_PCT_MAX: f64 = 25.0;
/// A slower median flush gets advice. A disk with a write cache that survives a power failure is faster.
const FLUSH_NS_MAX: u64 = 5_000_000;
/// Flushes count as uneven if their p99 exceeds both this multiple of the median and `FLUSH_NS_MAX`.
const SLOWEST_RATIO_MAX: u64 = 20;

pub fn run(options: &DoctorOptions) -> Outcome {
    let settings = match &options.config {
        Some(config) => Some(node::load(config, options.node_id, options.data_dir.as_deref())?),
        None => None,
    };
    let dir = match &settings {
        Some(settings) => settings.data_dir.clone(),
        None => options.data_dir.clone().unwrap_or_else(|| PathBuf::from(".")),
    };
    let dir = existing_parent(&dir);

    output::print_stderr(format_args!("measuring {} and the network for a few seconds …", dir.display()));
    let limits = Limits::measure(&dir).map_err(|error| {
        Failure::usage(format!("cannot write to {}: {error}; use --data-dir", dir.display()))
    })?;
    let peers = settings.as_ref().map_or_else(Vec::new, measure_peers);

    let host = Host::default();
    let mut checks = vec![check_flushes(&limits.flush)];
    checks.push(Check::good(
        "disk bandwidth",
        format!("{} MiB/s", show::count(limits.disk_bytes_per_s / 1048576.0)),
    ));
    checks.extend(peers.iter().map(RoundTrips::check));
    let gaps = measure::scheduler_gaps(SPIN_TIME);
    checks.push(check_gaps(&gaps));
    checks.extend(host.checks(&dir));
    let cores = Cores::read(&host, find_node(&host, &dir));
    let threads = settings.as_ref().map(|settings| &settings.threads);
    checks.extend(cores.checks(&host, threads, peers.len()));
    checks.extend(wakeups::checks(&host, &cores, threads));
    checks.extend(settings.as_ref().map(check_certificate));

    let durability = settings.as_ref().map_or(Durability::Disk, |settings| settings.log.durability);
    let expected = Expected::new(&limits, &peers, durability).with_pauses(gaps.lost_pct);
    if options.json {
        let checks: Vec<Value> = checks.iter().map(Check::to_json).collect();
        output::print_json(&json!({
            "checks": checks,
            "expected_p50_us": expected.p50_ns as f64 / 1e3,
            "expected_p99_us": expected.p99_ns as f64 / 1e3,
            "limited_by": expected.limited_by,
        }))?;
    } else {
        print_text(&checks, &expected)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// The data directory may not exist yet.
fn existing_parent(dir: &Path) -> PathBuf {
    let existing = dir.ancestors().find(|dir| dir.is_dir());
    existing.filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new(".")).to_owned()
}

fn measure_peers(settings: &Settings) -> Vec<RoundTrips> {
    settings.others().map(|peer| RoundTrips::measure(peer.id.0, &peer.peer)).collect()
}

fn check_certificate(settings: &Settings) -> Check {
    let name = "certificate";
    match &settings.security.tls_cert {
        Some(file) => {
            let warnings = check_security(settings).unwrap_or_else(|problem| vec![problem]);
            let advice = (!warnings.is_empty()).then(|| warnings.join("; "));
            Check::new(name, file.display().to_string(), advice.as_deref())
        }
        None if settings.is_reachable_from_other_machines() => {
            let advice = check_security(settings).err().unwrap_or_else(|| {
                "anyone who reaches this node can read and change everything: create certificates with `tercet certs`".to_owned()
            });
            Check::new(name, "none", Some(&advice))
        }
        None => Check::good(name, "none, but only this machine can connect"),
    }
}

fn check_flushes(flush: &LatencySummary) -> Check {
    let [p50, p99, max] = [flush.p50_ns, flush.p99_ns, flush.max_ns].map(|ns| show::time(ns as f64));
    let advice = if flush.p50_ns > FLUSH_NS_MAX {
        Some("use a faster disk, best an NVMe drive with power-loss protection")
    } else if flush.p99_ns > FLUSH_NS_MAX.max(SLOWEST_RATIO_MAX * flush.p50_ns) {
        Some("some flushes are much slower than others: let nothing else write to this disk")
    } else {
        None
    };
    Check::new("flush of 32 KiB", format!("p50 {p50}, p99 {p99}, max {max}"), advice)
}

fn check_gaps(gaps: &measure::Gaps) -> Check {
    let value = format!(
        "longest {}, {} % of the time",
        show::time(gaps.longest_ns as f64),
        show::number(gaps.lost_pct)
    );
    let page = Document("LOW_LATENCY.md");
    let advice = format!("other processes or virtual machines take the processor: see {page}");
    Check::new("pauses of a thread", value, (gaps.longest_ns > GAP_NS_MAX).then_some(&advice))
}

/// The latency of an event in an idle cluster: with `disk` a flush, and a round trip each from client to leader and from leader to
/// follower.
struct Expected {
    p50_ns: u64,
    p99_ns: u64,
    limited_by: &'static str,
}

impl Expected {
    fn new(limits: &Limits, peers: &[RoundTrips], durability: Durability) -> Self {
        let flush = if durability == Durability::Disk { limits.flush } else { LatencySummary::default() };
        // A majority is enough, so the slower half of the peers doesn't count.
        let mut reachable: Vec<&LatencySummary> =
            peers.iter().filter_map(|peer| peer.latency.as_ref().ok()).collect();
        reachable.sort_by_key(|latency| latency.p50_ns);
        // This is the place, from 0, of the slowest peer that a majority needs. If no peer is reachable, the loopback time is used.
        let needed = peers.len().div_ceil(2).saturating_sub(1);
        let network = reachable.get(needed).or(reachable.last()).copied().unwrap_or(&limits.round_trip);
        let add = |flush_ns: u64, network_ns: u64| flush_ns + 2 * network_ns;
        Self {
            p50_ns: add(flush.p50_ns, network.p50_ns),
            p99_ns: add(flush.p99_ns, network.p99_ns),
            limited_by: if flush.p50_ns > 2 * network.p50_ns { "disk" } else { "network" },
        }
    }

    /// An event needs several threads, so frequent pauses delay most events more than the disk and the network do.
    fn with_pauses(self, paused_pct: f64) -> Self {
        if paused_pct >= PAUSED_PCT_MAX { Self { limited_by: "processor", ..self } } else { self }
    }
}

fn print_text(checks: &[Check], expected: &Expected) -> Result<(), Failure> {
    let mut rows = vec![["CHECK", "RESULT", "WHAT TO CHANGE"].map(str::to_owned).to_vec()];
    rows.extend(checks.iter().map(|check| {
        vec![check.name.to_owned(), check.value.clone(), check.advice.clone().unwrap_or_default()]
    }));
    let [p50, p99] = [expected.p50_ns, expected.p99_ns].map(|ns| show::time(ns as f64));
    output::print_stdout(format_args!(
        "{}\nExpect a latency of about {p50} (p99 {p99}) at a low rate. The {} limits it.\n",
        output::table(&rows),
        expected.limited_by
    ))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use tercet_core::metrics::LatencySummary;
    use tercet_node::host::machine::Limits;

    use super::{Durability, Expected, RoundTrips, check_flushes, existing_parent};

    fn latency(p50_ns: u64, p99_ns: u64) -> LatencySummary {
        LatencySummary { p50_ns, p99_ns, ..LatencySummary::default() }
    }

    #[test]
    fn slow_and_uneven_disks_get_advice() {
        let advice = |p50_ns, p99_ns| check_flushes(&latency(p50_ns, p99_ns)).advice;
        assert_eq!(advice(50_000, 900_000), None);
        assert!(advice(9_000_000, 9_000_000).unwrap().contains("a faster disk"));
        assert!(advice(100_000, 9_000_000).unwrap().contains("nothing else"));
    }

    #[test]
    fn fastest_majority_determines_the_latency() {
        let limits =
            Limits { round_trip: latency(1, 1), flush: latency(1_000, 5_000), disk_bytes_per_s: 1.0 };
        let peer =
            |p50_ns| RoundTrips { peer: 2, latency: Ok(latency(p50_ns, 2 * p50_ns)), is_refused: false };
        let expected = Expected::new(&limits, &[peer(9_000), peer(100)], Durability::Disk);
        assert_eq!((expected.p50_ns, expected.p99_ns, expected.limited_by), (1_200, 5_400, "disk"));
        let expected =
            Expected::new(&limits, &[peer(700), peer(9_000), peer(600), peer(9_000)], Durability::Disk);
        assert_eq!((expected.p50_ns, expected.limited_by), (2_400, "network"));
        let expected = Expected::new(&limits, &[peer(100)], Durability::Memory);
        assert_eq!((expected.p50_ns, expected.limited_by), (200, "network"));
        let expected = expected.with_pauses(0.5);
        assert_eq!(expected.limited_by, "network");
        assert_eq!(expected.with_pauses(88.0).limited_by, "processor");
    }

    #[test]
    fn missing_data_directory_is_no_problem() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(existing_parent(&dir.path().join("not/yet")), dir.path());
        assert_eq!(existing_parent("missing".as_ref()), std::path::PathBuf::from("."));
    }
}
