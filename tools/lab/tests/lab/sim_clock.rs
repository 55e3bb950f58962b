//! The drifting clock of a simulated node.

use tercet_lab::sim::node::LocalClock;

#[test]
fn deadline_is_met_at_first_possible_time() {
    for drift_ppm in [-300_000, -17, 0, 3, 50_000, 1_000_000] {
        let clock = LocalClock::new(1_000, 5_000_000_000);
        clock.set_drift(2_000, drift_ppm);
        for own_ns in [5_000_001_000, 5_000_001_001, 5_000_777_777, 9_999_999_999] {
            let world_ns = clock.world_when(own_ns);
            assert!(clock.at(world_ns) >= own_ns, "{drift_ppm} ppm: too early for {own_ns}");
            assert!(
                world_ns == 2_000 || clock.at(world_ns - 1) < own_ns,
                "{drift_ppm} ppm: too late for {own_ns}"
            );
        }
    }
}

#[test]
fn changed_speed_does_not_move_the_clock() {
    let clock = LocalClock::new(0, 77);
    clock.set_drift(0, 250_000);
    let before = clock.at(1_000_000);
    clock.set_drift(1_000_000, -250_000);
    assert_eq!(clock.at(1_000_000), before);
    assert_eq!(clock.at(1_000_000) - 77, 1_250_000);
}
