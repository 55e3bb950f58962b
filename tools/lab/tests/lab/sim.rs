//! Runs the simulator with fixed seeds. A failure prints the seed and the command that repeats it.

use std::collections::BTreeMap;

use tercet_lab::sim::faults::fault;
use tercet_lab::sim::workload::ServiceKind;
use tercet_lab::sim::{Options, Report, run};

/// Together, these seeds inject every fault. `tercet-lab sim` runs more.
const SEEDS: std::ops::RangeInclusive<u64> = 172..=221;

fn line(report: &Report) -> String {
    format!(
        "seed {}: {} nodes, {} events, {} acknowledgements, {} elections, {} faults, {:.1} s simulated, trace {:016x}",
        report.seed,
        report.nodes,
        report.events_committed,
        report.acknowledgements,
        report.elections,
        report.injected_fault_count(),
        report.simulated_ns as f64 / 1e9,
        report.trace_hash
    )
}

fn run_checked(seed: u64, options: Options) -> Report {
    let report = run(seed, options);
    if let Some(violation) = &report.violation {
        panic!(
            "{violation}\n{}\nto repeat: TERCET_SIM_SEED={seed} cargo test --test sim replay -- --nocapture",
            line(&report)
        );
    }
    report
}

#[test]
fn cluster_without_faults_commits_everything() {
    let report = run_checked(1, Options { faults: false, nodes: Some(3), ..Options::default() });
    assert!(report.events_committed > 500, "{}", line(&report));
    assert_eq!(report.elections, 1, "an election without a reason: {}", line(&report));
}

#[test]
fn invariants_hold_under_faults() {
    let mut faults: BTreeMap<&'static str, u64> = BTreeMap::new();
    let (mut events, mut elections) = (0, 0);
    for seed in SEEDS {
        let report = run_checked(seed, Options::default());
        println!("{}", line(&report));
        for (name, count) in &report.faults {
            *faults.entry(name).or_insert(0) += count;
        }
        events += report.events_committed;
        elections += report.elections;
    }
    println!("{faults:?}");
    for name in fault::INJECTED.iter().chain(fault::CONSTANT).chain(fault::CONSEQUENCES) {
        assert!(
            faults.get(name).is_some_and(|count| *count > 0),
            "no seed has the fault '{name}': {faults:?}"
        );
    }
    let seeds = SEEDS.count() as u64;
    assert!(events / seeds > 200 && elections / seeds >= 2, "{events} events, {elections} elections");
}

/// The first leader of a restored cluster lost its disk. A node that had never met it took the new disk for the old one, and
/// became leader of the same term with its vote.
#[test]
fn node_that_joins_is_no_founder() {
    run_checked(2220, Options::default());
}

/// A follower acknowledges entries, which are then damaged on its disk. The paused leader commits them after the follower's restart.
#[test]
fn late_acknowledgement_of_torn_entries_counts() {
    run_checked(1819, Options { service: Some(ServiceKind::Correct), ids: true, ..Options::default() });
}

#[test]
fn iteration_over_a_hash_map_is_found() {
    let options = Options { service: Some(ServiceKind::HashMap), ..Options::default() };
    let violation = (1..=100).find_map(|seed| run(seed, options).violation).expect("a violation").to_string();
    assert!(violation.contains("output "), "{violation}");
}

#[test]
fn same_seed_gives_same_trace() {
    let options = Options::default();
    let (first, second) = (run(3, options), run(3, options));
    assert_eq!(first, second);
    assert_ne!(first.trace_hash, run(4, options).trace_hash);
}

#[test]
fn replay() {
    let Some(seed) = std::env::var("TERCET_SIM_SEED").ok().and_then(|text| text.parse().ok()) else { return };
    println!("{}", line(&run_checked(seed, Options { narrate: true, ..Options::default() })));
}
