//! `tercet-lab sim`: runs many seeds. It exits with 4 after a violation, after a seed that was not reproducible
//! (`--twice`), or when a required fault or rare state never occurred.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;

use clap::builder::{PossibleValue, PossibleValuesParser};

use super::faults::fault;
use super::profiles::Profile;
use super::totals::Totals;
use super::{Options, Report, run};

/// With at least this many seeds, every required fault and rare state must occur.
const COVERAGE_SEEDS: u64 = 500;
/// So that the number of a seed cannot overflow.
const SEEDS_MAX: u64 = u64::MAX / 4;

/// Simulates clusters under faults, one per seed, and checks every invariant.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Number of seeds. From 500 of the default profile on, every fault and every rare state must occur.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=SEEDS_MAX))]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(..=SEEDS_MAX))]
    seed: u64,
    /// Nodes per cluster of the default profile [default: drawn from the seed].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=7), conflicts_with_all = ["profile", "fault"])]
    nodes: Option<u16>,
    /// Number of threads; each runs its own seeds [default: one per core].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=256))]
    threads: Option<u16>,
    /// The features and faults of the runs. With `all`, the seeds go through all profiles.
    #[arg(long, default_value = "default", value_parser = list_profiles())]
    profile: String,
    /// Short runs with only this fault.
    #[arg(long, value_parser = PossibleValuesParser::new(fault::all()), conflicts_with = "profile")]
    fault: Option<String>,
    /// Run each seed twice and compare the reports.
    #[arg(long)]
    twice: bool,
    /// Print one JSON object on stdout.
    #[arg(long)]
    json: bool,
    /// Print the report of each seed on stderr.
    #[arg(long, short)]
    verbose: bool,
    /// Print the changes of each node on stderr.
    #[arg(long)]
    narrate: bool,
}

fn list_profiles() -> PossibleValuesParser {
    let profiles = Profile::all().map(|profile| PossibleValue::new(profile.name).help(profile.about));
    PossibleValuesParser::new(profiles.chain([PossibleValue::new("all")]))
}

impl Args {
    fn options(&self, seed: u64) -> Options {
        let fault = fault::all().find(|name| self.fault.as_deref() == Some(name));
        let in_turn = || Profile::all().nth((seed % Profile::all().count() as u64) as usize);
        let profile = Profile::find(&self.profile).or_else(in_turn).filter(|_| fault.is_none());
        Options {
            profile: profile.unwrap_or(&Profile::PLAIN),
            fault,
            nodes: self.nodes,
            narrate: self.narrate,
        }
    }

    fn threads(&self) -> usize {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        self.threads.map_or(cores, usize::from).min(256)
    }

    fn needs_coverage(&self) -> bool {
        self.seeds >= COVERAGE_SEEDS
            && self.nodes.is_none()
            && self.fault.is_none()
            && self.profile == "default"
    }
}

thread_local! {
    /// The command that repeats the run of this thread, so that the panic hook can print it.
    static REPLAY: RefCell<String> = const { RefCell::new(String::new()) };
}

struct Outcome {
    report: Report,
    repeated: bool,
}

fn run_seed(seed: u64, args: &Args) -> Outcome {
    REPLAY.set(args.options(seed).describe_replay(seed));
    let report = run(seed, args.options(seed));
    let repeated = !args.twice || run(seed, args.options(seed)) == report;
    Outcome { report, repeated }
}

/// Runs all seeds in parallel and passes their outcomes to `take` in the order of the seeds.
fn run_all(args: &Args, mut take: impl FnMut(&Outcome)) {
    let end = args.seed.saturating_add(args.seeds);
    let next = AtomicU64::new(args.seed);
    let (sender, receiver) = mpsc::channel();
    std::thread::scope(|scope| {
        for _ in 0..args.threads() {
            let sender = sender.clone();
            let next = &next;
            scope.spawn(move || {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= end || sender.send((seed, run_seed(seed, args))).is_err() {
                        return;
                    }
                }
            });
        }
        drop(sender);
        let mut early = BTreeMap::new();
        let mut due = args.seed;
        for (seed, outcome) in receiver {
            early.insert(seed, outcome);
            while let Some(outcome) = early.remove(&due) {
                take(&outcome);
                due += 1;
            }
        }
    });
}

pub fn run_seeds(args: &Args) -> ExitCode {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        usual(info);
        if cfg!(panic = "abort") {
            REPLAY.with_borrow(|replay| eprintln!("{replay}"));
            std::process::exit(4);
        }
    }));
    let mut totals = Totals::default();
    run_all(args, |Outcome { report, repeated }| {
        totals.add(report, *repeated);
        let seed = report.seed;
        let replay = args.options(seed).describe_replay(seed);
        if let Some(violation) = &report.violation {
            eprintln!("seed {seed}: {violation}\n{replay}");
        }
        if !repeated {
            eprintln!("seed {seed}: not reproducible, the second run gave another report\n{replay} --twice");
        }
        if args.verbose {
            eprintln!("{report:?}");
        }
    });
    let missing = if args.needs_coverage() { totals.missing() } else { Vec::new() };
    if args.json {
        totals.print_json(args.seed, args.seeds, &missing)
    } else {
        totals.print(args.seed, args.seeds, args.needs_coverage())
    }
    if !missing.is_empty() {
        eprintln!("never occurred, so these seeds did not test them: {}", missing.join(", "));
    }
    if !totals.has_no_violation() || !missing.is_empty() { ExitCode::from(4) } else { ExitCode::SUCCESS }
}
