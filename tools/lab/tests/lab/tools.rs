//! The calculations of the tools `chaos`, `failover` and `monitor`.

use tercet_lab::chaos::checker::{compare, find_two_leaders, writer_name};
use tercet_lab::chaos::readers::{Seen, UNKNOWN_WRITER, writer_number};
use tercet_lab::chaos::watcher::Leaders;
use tercet_lab::failover::report::{histogram, quantile};
use tercet_lab::monitor::prometheus::{RULES, shorten};

fn seen(offset: u64, writer: u16, sequence: u64) -> Seen {
    Seen { offset, writer, sequence }
}

#[test]
fn differences_from_the_log_are_violations() {
    let log = [seen(1, 0, 1), seen(2, 1, 1), seen(3, 0, 2)];
    let count_violations = |received: &[Seen]| {
        let mut violations = Vec::new();
        compare("reader", received, &log, &mut violations);
        violations.len()
    };
    assert_eq!(count_violations(&log), 0);
    assert_eq!(count_violations(&[log[0], seen(2, 0, 2), log[2]]), 1, "another event at the second offset");
    assert_eq!(count_violations(&log[..2]), 1, "the last event is missing");
    assert_eq!(count_violations(&[log[0], log[1], log[2], seen(4, 0, 3)]), 1, "an additional event");
    assert_eq!(count_violations(&[log[0], log[2]]), 1, "a gap");
}

#[test]
fn two_leaders_in_a_term_are_a_violation() {
    let leaders = |rows: &[(u64, u16)]| {
        let mut leaders = Leaders::new();
        for (term, node) in rows {
            leaders.entry(*term).or_default().insert(*node);
        }
        leaders
    };
    assert!(find_two_leaders(&leaders(&[(1, 2), (2, 2), (3, 1), (3, 1)])).is_empty());
    assert_eq!(find_two_leaders(&leaders(&[(1, 2), (2, 1), (2, 3)])).len(), 1);
}

#[test]
fn producer_name_identifies_the_writer() {
    assert_eq!(writer_number(&writer_name(7)), 7);
    assert_eq!(writer_number("somebody"), UNKNOWN_WRITER);
}

#[test]
fn quantiles_are_measured_values() {
    let values: Vec<u64> = (1..=100).collect();
    assert_eq!(quantile(&values, 0.0), 1);
    assert_eq!(quantile(&values, 0.5), 50);
    assert_eq!(quantile(&values, 0.99), 99);
    assert_eq!(quantile(&values, 1.0), 100);
    assert_eq!((quantile(&[7], 0.99), quantile(&[], 0.5)), (7, 0));
}

#[test]
fn histogram_counts_each_value_once() {
    let ms = 1_000_000;
    assert_eq!(histogram(&[]), []);
    assert_eq!(histogram(&[12 * ms, 15 * ms, 15 * ms + 1]), [(Some(15), 2), (Some(20), 1)]);
    let rows = histogram(&[ms, 11_000 * ms]);
    assert_eq!((rows[0], rows[rows.len() - 1]), ((Some(5), 1), (None, 1)));
    assert_eq!(rows.iter().map(|(_, count)| count).sum::<usize>(), 2);
}

#[test]
fn durations_are_shortened() {
    let text = "expr: rate(x[1h]) > 0\n        for: 30s\n        for: 15m\n  targets: [\"a\"]\n";
    let expected = "expr: rate(x[60s]) > 0\n        for: 5s\n        for: 15s\n  targets: [\"a\"]\n";
    assert_eq!(shorten(text), expected);
    assert!(!shorten(RULES).contains("m]"));
}
