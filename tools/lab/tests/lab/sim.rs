//! Short runs of the simulator. No test needs a certain seed: it tries seeds until the state that it is about has occurred.

use std::sync::atomic::{AtomicUsize, Ordering};

use tercet_lab::sim::faults::fault;
use tercet_lab::sim::plan::Feature;
use tercet_lab::sim::profiles::Profile;
use tercet_lab::sim::workload::ServiceKind;
use tercet_lab::sim::{Options, Report, run};

/// A state that occurs in 1 of 10 runs is missed once in 38,000 searches.
const SEEDS_MAX: u64 = 100;

fn with_profile(profile: &'static Profile) -> Options {
    Options { profile, ..Options::default() }
}

fn run_checked(seed: u64, options: Options) -> Report {
    let report = run(seed, options);
    if let Some(violation) = &report.violation {
        panic!("{violation}\n{}", options.describe_replay(seed));
    }
    report
}

/// Runs seeds until all these faults and rare states have occurred, in runs that commit events.
fn reach(options: Options, states: &[&str]) {
    let mut missing = states.to_vec();
    for seed in 1..=SEEDS_MAX {
        let report = run_checked(seed, options);
        missing.retain(|state| report.events_committed == 0 || !report.has_seen(state));
        if missing.is_empty() {
            return;
        }
    }
    panic!("no run has {missing:?}\n{}", options.describe_replay(1));
}

fn check_on_all_cores<T: Sync>(cases: &[T], check: impl Fn(&T) + Sync) {
    let next = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while let Some(case) = cases.get(next.fetch_add(1, Ordering::Relaxed)) {
                    check(case);
                }
            });
        }
    });
}

fn run_scenario(name: &str) {
    let profile = Profile::find(name).expect("a scenario");
    for seed in 1..=2 {
        let report = run_checked(seed, with_profile(profile));
        assert!(profile.reaches.iter().all(|state| report.has_seen(state)), "{name}: {report:?}");
    }
}

#[test]
fn cluster_without_faults_commits_everything() {
    const CALM: Profile = Profile { adjust: |plan| plan.calm(), ..Profile::PLAIN };
    let report = run_checked(1, with_profile(&CALM));
    assert!(report.events_committed > 500, "{report:?}");
    assert_eq!(report.elections, 1, "an election without a reason: {report:?}");
}

#[test]
fn invariants_hold_under_each_fault() {
    let faults: Vec<_> = fault::all().collect();
    check_on_all_cores(&faults, |name| {
        reach(Options { fault: Some(name), ..with_profile(&Profile::PLAIN) }, &[name]);
    });
}

#[test]
fn invariants_hold_in_each_profile() {
    let profiles: Vec<_> = Profile::all().filter(|profile| profile.script.is_none()).collect();
    check_on_all_cores(&profiles, |profile| {
        assert!(!profile.reaches.is_empty(), "{} must name the states that it is for", profile.name);
        reach(with_profile(profile), profile.reaches);
    });
}

#[test]
fn each_scenario_reaches_its_state() {
    let scenarios: Vec<_> = Profile::all().filter(|profile| profile.script.is_some()).collect();
    check_on_all_cores(&scenarios, |scenario| run_scenario(scenario.name));
}

#[test]
fn default_profile_combines_any_two_features() {
    let plans: Vec<_> = (1..=20_000).map(|seed| Profile::DEFAULT.plan(seed, None)).collect();
    let features = || Feature::RATES.iter().map(|(feature, _)| *feature);
    for (one, other) in features().flat_map(|one| features().map(move |other| (one, other))) {
        // A focus has small segments, and these would be too slow.
        let is_excluded =
            [one, other].contains(&Feature::Focus) && [one, other].contains(&Feature::SlowDisks);
        let is_combined = plans.iter().any(|plan| plan.has(one) && plan.has(other));
        assert_eq!(is_combined, !is_excluded, "{one:?} and {other:?}");
    }
}

#[test]
fn each_injected_bug_names_a_profile() {
    let rows = include_str!("../../bugs.patch").lines().filter_map(|line| line.strip_prefix("+    "));
    let names: Vec<&str> =
        rows.filter_map(|row| row.strip_suffix("\",")?.split_once(" in \"").map(|row| row.1)).collect();
    assert!(names.len() > 100, "{names:?}");
    for name in names {
        assert!(Profile::find(name).is_some(), "tools/lab/bugs.patch names the unknown profile '{name}'");
    }
}

#[test]
fn iteration_over_a_hash_map_is_found() {
    const HASH_MAP: Profile = Profile {
        features: &[Feature::Service],
        adjust: |plan| plan.shape.service.iter_mut().for_each(|(kind, _)| *kind = ServiceKind::HashMap),
        ..Profile::PLAIN
    };
    let violation = (1..=SEEDS_MAX).find_map(|seed| run(seed, with_profile(&HASH_MAP)).violation);
    let violation = violation.expect("a violation").to_string();
    assert!(violation.contains("output "), "{violation}");
}

#[test]
fn same_seed_gives_same_trace() {
    const SHORT: Profile = Profile {
        features: &[Feature::Readers, Feature::Consumers, Feature::Service, Feature::Ids],
        adjust: |plan| plan.faults_ns /= 4,
        ..Profile::PLAIN
    };
    let options = with_profile(&SHORT);
    let first = run(3, options);
    let second = run(3, options);
    assert_eq!(first, second);
    assert_ne!(first.trace_hash, run(4, options).trace_hash);
}

#[test]
fn pitfall_84_leader_is_found_behind_a_balancer() {
    run_scenario("balancer");
}
