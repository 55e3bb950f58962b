//! `tercet-lab failover` measures how long clients wait when the leader dies, freezes or is cut off.
//!
//! In each round all nodes have caught up and an open-loop load is running. The leader fails at a random moment. The
//! outage is the greatest time between the due time of an event and its acknowledgement. Then the old leader returns
//! and catches up. At the end all events are read back from every node, and all files are verified.
//!
//! The kind `stall` is the opposite test: it delays the flushes of a random node, which must not cause an election.

mod campaign;
pub mod report;

use std::ops::RangeInclusive;
use std::process::ExitCode;
use std::time::Duration;

use clap::ValueEnum;
use tercet::base::units::parse_duration_ns;
use tercet::config::ThreadingMode;
use tercet::entry::Durability;

use self::campaign::Campaign;
use crate::harness::arguments;
use crate::harness::error::LabResult;
use crate::harness::hogs::Hogs;
use crate::harness::interrupt::Interrupt;

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Kind {
    /// Kill the leader with SIGKILL, then restart it
    Kill,
    /// Freeze the leader with SIGSTOP, then resume it
    Freeze,
    /// Cut the leader off from peers and clients, then reconnect it
    Cut,
    /// Stop the leader with SIGTERM, which transfers leadership, then restart it
    Term,
    /// Freeze a random node for 200 ms, as a host that pauses virtual processors does
    Pause,
    /// Delay the flushes of a random node by 100 ms; this must not cause an election
    Stall,
}

impl Kind {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Freeze => "freeze",
            Self::Cut => "cut",
            Self::Term => "term",
            Self::Pause => "pause",
            Self::Stall => "stall",
        }
    }

    /// Whether the fault replaces the leader.
    const fn replaces_leader(self) -> bool {
        !matches!(self, Self::Pause | Self::Stall)
    }

    /// Whether the fault may cause elections.
    const fn can_cause_elections(self) -> bool {
        !matches!(self, Self::Stall)
    }

    /// Whether the old leader is alive when it is replaced. After two such elections the nodes wait longer before the
    /// next one.
    const fn raises_detection_time(self) -> bool {
        matches!(self, Self::Freeze | Self::Cut)
    }
}

/// Measures how long clients wait for acknowledgements when the leader fails.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The fault to inject
    #[arg(long)]
    kind: Kind,
    /// Number of faults
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Run for this time (1s to 7d) instead of a number of --rounds
    #[arg(long, value_parser = run_length, conflicts_with = "rounds")]
    duration: Option<Duration>,
    /// Number of busy threads beside the cluster, pinned to the cores in turn
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u16).range(0..=256))]
    hogs: u16,
    /// Events per second
    #[arg(long, default_value_t = 1_000.0, value_parser = arguments::rate)]
    rate: f64,
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(3..=7))]
    nodes: u16,
    /// Size of each event in bytes
    #[arg(long, default_value = "512", value_parser = arguments::size)]
    size: usize,
    /// When an event is acknowledged: after it is on disk, or in memory
    #[arg(long, default_value = "disk", value_parser = arguments::durability())]
    durability: Durability,
    /// Threading mode of the nodes
    #[arg(long, default_value = "auto", value_parser = arguments::threads())]
    threads: ThreadingMode,
    /// Heartbeat interval of the leader [default: the nodes' default]
    #[arg(long, value_parser = heartbeat)]
    heartbeat_interval: Option<Duration>,
    /// Also measure synced writes to a separate file, to show the delays of the disk itself
    #[arg(long)]
    probe: bool,
    /// Seed of the random times [default: random; the run prints it]
    #[arg(long)]
    seed: Option<u64>,
    /// Print one JSON object on stdout
    #[arg(long)]
    json: bool,
}

fn duration(text: &str, bounds: RangeInclusive<Duration>, said: &str) -> Result<Duration, String> {
    let duration = parse_duration_ns(text).map(Duration::from_nanos).map_err(|error| error.to_string())?;
    if bounds.contains(&duration) { Ok(duration) } else { Err(format!("must be {said}")) }
}

fn run_length(text: &str) -> Result<Duration, String> {
    duration(text, Duration::from_secs(1)..=Duration::from_secs(7 * 86_400), "1s to 7d")
}

/// The range is the one of the nodes' settings.
fn heartbeat(text: &str) -> Result<Duration, String> {
    duration(text, Duration::from_millis(1)..=Duration::from_secs(60), "1ms to 1m")
}

/// Runs the tool.
///
/// # Errors
/// The run ended before the check was complete.
pub fn run(args: &Args) -> LabResult<ExitCode> {
    let lab = std::env::current_exe()?;
    let interrupt = Interrupt::install()?;
    let _hogs = Hogs::start(args.hogs)?;
    let (report, ended) = Campaign::new(args, lab, &interrupt).run();
    // After an error, still show the rounds that are complete.
    if report.rounds.is_empty() && ended.is_err() {
        return ended.map(|()| ExitCode::SUCCESS);
    }
    if args.json {
        println!("{}", report.to_json());
    } else {
        print!("{}", report.to_text());
    }
    for kept in &report.kept {
        eprintln!("tercet-lab: the cluster's files are kept in {}", kept.display());
    }
    let broken = report.violations();
    if !broken.is_empty() {
        eprintln!("tercet-lab: violations: {}", broken.join(", "));
        return Ok(ExitCode::from(4));
    }
    ended?;
    // A busy machine may cause an additional election after a failure of the leader, but not with this kind of fault.
    if !args.kind.can_cause_elections() && report.elections_uncaused > 0 {
        eprintln!("tercet-lab: {} election(s) without a cause", report.elections_uncaused);
        return Ok(ExitCode::FAILURE);
    }
    Ok(ExitCode::SUCCESS)
}
