//! Sums over all seeds, as a table or as JSON.

use std::collections::BTreeMap;

use crate::sim::Report;
use crate::sim::coverage::rare;
use crate::sim::faults::fault;
use rustix::time::{ClockId, clock_gettime};
use tercet::base::checksum::fold64;

#[derive(Default)]
pub struct Totals {
    violated: Vec<(u64, String)>,
    /// Seeds whose second run gave another report.
    unrepeated: Vec<u64>,
    seeds: u64,
    trace_hash: u64,
    simulated_ns: u64,
    events: u64,
    elections: u64,
    strikes: u64,
    faults: BTreeMap<&'static str, u64>,
    rare: BTreeMap<&'static str, u64>,
}

/// CPU time of all threads of this process.
fn core_seconds() -> f64 {
    let spent = clock_gettime(ClockId::ProcessCPUTime);
    spent.tv_sec as f64 + spent.tv_nsec as f64 / 1e9
}

impl Totals {
    /// Adds the report of one seed. `repeated` is false if a second run gave another report.
    pub fn add(&mut self, report: &Report, repeated: bool) {
        self.seeds += 1;
        self.violated.extend(report.violation.iter().map(|what| (report.seed, what.to_string())));
        self.unrepeated.extend((!repeated).then_some(report.seed));
        self.trace_hash = fold64(self.trace_hash, report.trace_hash);
        self.simulated_ns += report.simulated_ns;
        self.events += report.events_committed;
        self.elections += report.elections;
        self.strikes += report.injected_fault_count();
        for (name, count) in &report.faults {
            *self.faults.entry(name).or_insert(0) += count;
        }
        for (name, count) in &report.rare {
            *self.rare.entry(name).or_insert(0) += count;
        }
    }

    /// Required faults and rare states that never occurred.
    pub fn missing(&self) -> Vec<&'static str> {
        let faults = fault::all().filter(|name| self.faults.get(name).is_none_or(|count| *count == 0));
        let states = rare::ALL.iter().filter(|name| self.rare.get(*name).is_none_or(|count| *count == 0));
        faults.chain(states.copied()).collect()
    }

    /// Whether no seed had a violation and all repeated runs were equal.
    pub const fn has_no_violation(&self) -> bool {
        self.violated.is_empty() && self.unrepeated.is_empty()
    }

    fn per_seed(&self, sum: u64) -> f64 {
        sum as f64 / self.seeds.max(1) as f64
    }

    /// The first election of a seed is no change.
    fn leader_changes(&self) -> u64 {
        self.elections.saturating_sub(self.seeds)
    }

    pub fn print_json(&self, first: u64, seeds: u64, missing: &[&str]) {
        let violated = self.violated.iter();
        let violated = violated.map(|(seed, what)| serde_json::json!({ "seed": seed, "violation": what }));
        let object = serde_json::json!({
            "seed_first": first,
            "seeds": seeds,
            "violations": self.violated.len(),
            "violated": violated.collect::<Vec<_>>(),
            "unrepeated": self.unrepeated.len(),
            "unrepeated_seeds": self.unrepeated,
            "trace_hash": format!("{:016x}", self.trace_hash),
            "simulated_s": self.simulated_ns as f64 / 1e9,
            "core_s": core_seconds(),
            "events": self.events,
            "elections": self.elections,
            "strikes": self.strikes,
            "faults": self.faults,
            "rare": self.rare,
            "missing": missing,
        });
        println!("{object}");
    }

    /// Prints a table on stdout. `is_judged` is true if a zero count is an error.
    pub fn print(&self, first: u64, seeds: u64, is_judged: bool) {
        println!(
            "{seeds} seeds from {first}: {} violations, {:.0} s simulated in {:.1} core-minutes, trace {:016x}",
            self.violated.len(),
            self.simulated_ns as f64 / 1e9,
            core_seconds() / 60.0,
            self.trace_hash
        );
        println!(
            "a seed on average: {:.0} events committed, {:.1} leader changes, {:.1} faults",
            self.per_seed(self.events),
            self.per_seed(self.leader_changes()),
            self.per_seed(self.strikes)
        );
        let table = |title: &str, names: &BTreeMap<&'static str, u64>, all: &[&'static str]| {
            println!("{title}");
            let others = names.keys().filter(|name| !all.contains(name));
            for name in all.iter().chain(others) {
                println!("  {name:<30}{:>10}", names.get(name).copied().unwrap_or(0));
            }
        };
        let faults: Vec<&'static str> = fault::all().collect();
        table("faults", &self.faults, &faults);
        table("rare states", &self.rare, rare::ALL);
        if !is_judged && !self.missing().is_empty() {
            println!("zeros are no error here: the check needs at least 500 seeds of the default profile");
        }
    }
}
