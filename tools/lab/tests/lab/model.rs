//! Checks `tercet::raft` with a model checker: every order of deliveries, flushes and crashes within small bounds. This
//! takes seconds. `tercet-lab model` has larger bounds.

use std::time::Instant;

use stateright::{Checker, HasDiscoveries, Model};
use tercet_lab::model::bounds::{DiskFault, Promises};
use tercet_lab::model::cluster::Bounds;
use tercet_lab::model::rows::{PROMISING, ROWS};

/// Stops the checker if the model has grown unexpectedly. The limit includes repeated states.
const STATES_MAX: usize = 30_000_000;

#[test]
fn raft_is_safe_within_small_bounds() {
    for row in ROWS.iter().filter(|row| row.is_short) {
        let start = Instant::now();
        let checker = row.bounds.checker().threads(2).target_state_count(STATES_MAX).spawn_dfs().join();
        let states = checker.unique_state_count();
        let steps = checker.max_depth();
        let seconds = start.elapsed().as_secs_f64();
        println!("{:44} {states:>10} states {steps:>4} steps {seconds:>8.1} s", row.name);
        assert!(checker.is_done() && checker.state_count() < STATES_MAX, "{}: too many states", row.name);
        checker.assert_properties();
        assert_eq!(states, row.states, "states of {} in tools/lab/src/model/rows.rs", row.name);
    }
}

/// The checker must find a violation if a disk loses data that it reported as flushed, or a node relies on data that it has not stored.
#[test]
fn lost_writes_are_detected() {
    // Assertions in Raft fail here as expected, so print no panics of the checker's threads.
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        if !std::thread::current().name().is_some_and(|name| name.starts_with("checker")) {
            usual(info);
        }
    }));
    for bounds in [
        Bounds { disk_fault: DiskFault::HardState, elections: 2, crashes: 1, ..Bounds::MINIMAL },
        Bounds { disk_fault: DiskFault::Log, crashes: 1, ..Bounds::MINIMAL },
        Bounds { disk_fault: DiskFault::UnconfirmedTail, elections: 2, tears: 1, ..Bounds::MINIMAL },
        Bounds { promises: Promises::OfUnstoredEntries, link: 2, ..PROMISING },
        Bounds { promises: Promises::AnsweredAtOnce, ..PROMISING },
    ] {
        let checker = bounds
            .checker()
            .threads(2)
            .target_state_count(STATES_MAX)
            .finish_when(HasDiscoveries::AnyFailures)
            .spawn_dfs()
            .join();
        let broken: Vec<_> = checker.discoveries().into_keys().collect();
        let always = ["no invariant is broken", "log matching", "committed entries are durable on a quorum"];
        assert!(broken.iter().any(|name| always.contains(name)), "{bounds:?}: only {broken:?}");
    }
}
