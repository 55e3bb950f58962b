//! `tercet-lab powercut` cuts the power of real nodes under full load. After each cut, every node must have each
//! acknowledged event exactly once, at its offset. The topic is kept, and the last check reads it after the logs have deleted it.
//!
//! `kill -9` does not test syncs, because the page cache survives it. Here each node has its own ext4 file system,
//! which is shut down without a flush of its journal, so that unsynced writes are lost. This needs root, loop devices
//! and `mkfs.ext4`, and leaves nothing behind.
//!
//! Exit codes: 0 no violation; 4 a violation; 2 this machine or build cannot run the test. With `--durability memory
//! --target all` lost events are counted but are no violation, because such a cluster does not promise to keep them.
//! Wrong order, duplicates and different logs are still violations.

pub mod campaign;

use std::hash::{BuildHasher, RandomState};
use std::process::ExitCode;

use serde_json::{Value, json};
use tercet::config::ThreadingMode;
use tercet::entry::Durability;

use self::campaign::{Campaign, PowerCutOptions, Report, Target};
use crate::bugs::find_bug;
use crate::harness::arguments;
use crate::harness::error::LabResult;
use crate::harness::interrupt::Interrupt;
use crate::harness::power::enter_private_mounts;

/// Cuts the power of real nodes under load and checks that no acknowledged event is lost.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The nodes whose power is cut
    #[arg(long)]
    target: Target,
    /// Number of power cuts
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// When an event is acknowledged: after it is on disk, or in memory
    #[arg(long, default_value = "disk", value_parser = arguments::durability())]
    durability: Durability,
    /// Events per second; the default exceeds what any machine can handle, so that the cluster is always fully loaded
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: u32,
    /// Size of each event in bytes
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(0..=1 << 20))]
    size: u32,
    /// Seed of the random times [default: random; the run prints it]
    #[arg(long)]
    seed: Option<u64>,
    /// Give every node this injected bug, to test the checks; needs the program that `tercet-lab bugs` builds
    #[arg(long, value_parser = find_bug)]
    bug: Option<&'static str>,
    /// Print one JSON object on stdout
    #[arg(long)]
    json: bool,
}

impl Args {
    fn options(&self) -> LabResult<PowerCutOptions> {
        Ok(PowerCutOptions {
            lab: std::env::current_exe()?,
            target: self.target,
            rounds: self.rounds,
            durability: self.durability,
            rate: f64::from(self.rate),
            size: self.size as usize,
            seed: self.seed.unwrap_or_else(|| RandomState::new().hash_one(0) >> 32),
            threads: ThreadingMode::Auto,
            disk_bytes: 1 << 30,
            bug: self.bug,
        })
    }
}

fn to_json(report: &Report, options: &PowerCutOptions) -> Value {
    json!({
        "target": match options.target { Target::All => "all", Target::Leader => "leader" },
        "durability": options.durability.as_str(),
        "seed": options.seed,
        "rounds": report.rounds,
        "clusters": report.clusters,
        "acknowledged": report.acknowledged,
        "archived": report.archived,
        "lost": report.lost,
        "rounds_with_loss": report.rounds_with_loss,
        "torn_tails": report.torn_tails,
        "rounds_without_third": report.rounds_without_third,
        "verify_exit_codes": report.verify_exit_codes,
        "violations": report.violations,
    })
}

/// Runs the tool.
///
/// # Errors
/// The run ended before the check was complete.
pub fn run(args: &Args) -> LabResult<ExitCode> {
    let options = args.options()?;
    enter_private_mounts()?;
    let interrupt = Interrupt::install()?;
    let (report, ended) = Campaign::new(&options, &interrupt).run();
    // After an error, still show the rounds that are complete.
    if report.rounds == 0 && report.violations.is_empty() && ended.is_err() {
        return ended.map(|()| ExitCode::SUCCESS);
    }
    if args.json {
        println!("{}", to_json(&report, &options));
    } else {
        print!("{}", report.to_text(&options));
    }
    for kept in &report.kept {
        eprintln!("tercet-lab: the cluster's files are kept in {}", kept.display());
    }
    if !report.violations.is_empty() {
        return Ok(ExitCode::from(4));
    }
    ended.map(|()| ExitCode::SUCCESS)
}
