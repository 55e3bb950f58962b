//! Simulates each injected bug with its profile, until a run finds it.

use std::collections::BTreeSet;
use std::process::{Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Instant;

use parking_lot::Mutex;
use serde_json::Value;

use super::{Args, BUG_VARIABLE, BUGS, find_bug};
use crate::harness::error::{LabError, LabResult};
use crate::sim::scenarios::REACHES_ITS_STATE;

/// A profile must find its bug in at least 1 of 20 runs. Then this many runs miss it once in five million searches.
const TRIES_MAX: u64 = 300;
/// This many runs miss a bug once in 170 searches.
const TRIES_USUAL: u64 = 100;

/// Simulates a seed and returns the violated invariant. Uses a new process, because a bug belongs to a whole process.
fn simulate(profile: &str, seed: u64, bug: Option<&str>) -> LabResult<Option<String>> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["sim", "--json", "--profile", profile, "--seeds", "1", "--seed", &seed.to_string()]);
    command.env(BUG_VARIABLE, bug.unwrap_or_default()).env_remove("RUST_BACKTRACE");
    let output = command.stderr(Stdio::null()).output()?;
    match output.status.code() {
        Some(0) => Ok(None),
        Some(4) => {
            let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
            let violation = report["violated"][0]["violation"].as_str().unwrap_or("no panics");
            Ok(violation.split(": ").next().map(str::to_owned))
        }
        _ => Err(LabError::Failed(format!(
            "`sim --profile {profile} --seed {seed}` ended with {}",
            output.status
        ))),
    }
}

struct Search<'a> {
    args: &'a Args,
    /// Profiles and seeds that pass without a bug.
    correct_runs: Mutex<BTreeSet<(&'static str, u64)>>,
}

impl Search<'_> {
    /// Returns the invariant that the bug violates in this run.
    fn try_seed(&self, bug: &str, profile: &'static str, seed: u64) -> LabResult<Option<String>> {
        let invariant =
            simulate(profile, seed, Some(bug))?.filter(|invariant| invariant != REACHES_ITS_STATE);
        if invariant.is_some() && !self.correct_runs.lock().contains(&(profile, seed)) {
            if let Some(other) = simulate(profile, seed, None)? {
                return Err(LabError::Violation(format!(
                    "'{other}' fails without an injected bug; replay: tercet-lab sim --profile {profile} --seeds 1 --seed {seed}"
                )));
            }
            self.correct_runs.lock().insert((profile, seed));
        }
        Ok(invariant)
    }

    /// Prints a row for the bug. Returns whether it was found often enough.
    fn find(&self, bug: &str, profile: &'static str) -> LabResult<bool> {
        let started = Instant::now();
        let mut found = 0;
        let mut tries = 0;
        let mut invariant = String::new();
        while found < self.args.finds && tries < TRIES_MAX * self.args.finds {
            if let Some(violated) = self.try_seed(bug, profile, self.args.seed + tries)? {
                invariant = format!("seed {} breaks '{violated}'", self.args.seed + tries);
                found += 1;
            }
            tries += 1;
        }
        let seconds = started.elapsed().as_secs_f64();
        println!("{bug:32} {profile:21} {found:>2} in {tries:>3} runs {seconds:>5.1} s  {invariant}");
        if found > 0 && tries > TRIES_USUAL * found {
            eprintln!("warning: '{profile}' rarely finds {bug}; improve the profile, or write a scenario");
        }
        Ok(found == self.args.finds)
    }
}

pub fn run(args: &Args) -> LabResult<ExitCode> {
    let only: Result<Vec<_>, _> = args.only.iter().map(|name| find_bug(name)).collect();
    let only = only.map_err(LabError::Environment)?;
    let bugs: Vec<_> = BUGS.iter().filter(|bug| only.is_empty() || only.contains(&bug.0)).collect();
    let search = Search { args, correct_runs: Mutex::default() };
    let next = AtomicUsize::new(0);
    let missed = Mutex::new(Vec::new());
    let find_next = || {
        while let Some((bug, _, profile)) = bugs.get(next.fetch_add(1, Ordering::Relaxed)) {
            let is_found = search.find(bug, profile).unwrap_or_else(|error| {
                eprintln!("{bug}: {error}");
                false
            });
            missed.lock().extend((!is_found).then_some(*bug));
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(find_next);
        }
    });
    let missed = missed.into_inner();
    println!("{} of {} bugs found, with seeds from {}", bugs.len() - missed.len(), bugs.len(), args.seed);
    if missed.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    eprintln!("not found: {}", missed.join(", "));
    Ok(ExitCode::from(4))
}
