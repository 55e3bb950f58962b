//! Archives and clock steps that earlier releases have left.
//!
//! Each file in `old_data/` has the data directory of one node. Its name ends with the commit that wrote it: ff3b443d has cluster
//! version 7, c8fbfd8f has 8, and 69504cb5 has 9. These files never change.
//!
//! | name | history |
//! |---|---|
//! | `archived-order` | archived ada's order in `orders.new`, and deleted a price |
//! | `clock-step` | archived the orders of ada, wrong and bob; at the second one, the clock was an hour ahead |
//! | `deleted-archive` | archived ada in `orders`, logged bob at offset 2, stopped the rule, and deleted the archive |
//! | `early-clock-step` | logged one event with a clock that was an hour ahead, and then several segments |
//! | `erasure` | erased the key ada in the kept topic `users`, put a row, and trimmed the log |
//! | `one-event` | logged ada in `t` |
//! | `one-order` | logged ada in `orders`; has a backup |
//! | `stopped-rule` | kept `orders`, logged ada, made a backup, logged bob, and stopped the rule |
//! | `wrong-clock` | archived the order of wrong, with a clock that was 82 years ahead |
//!
//! With a clock step, the files `before` and `within` have a time before the wrong clock and a time after it.

use std::fs;

use tercet::config::Settings;
use tercet_test_nodes::packed::unpack;

use super::archive::{archive_orders, client, keep_briefly, tercet};
use super::archive_backups::wait_archived;
use super::archive_reads::{assert_errors_of_clock, format_now};
use crate::cluster::TestCluster;

/// Returns a stopped node with the stored data.
pub fn unpack_node(name: &str, change: impl Fn(&mut Settings)) -> TestCluster {
    let dir = tempfile::tempdir().expect("a temporary directory");
    unpack(&crate::files::root().join(format!("tests/processes/cli/old_data/{name}.gz")), dir.path());
    TestCluster::in_dir(dir, 1, change)
}

pub fn start_old_data(name: &str, change: impl Fn(&mut Settings)) -> TestCluster {
    let mut cluster = unpack_node(name, change);
    cluster.nodes[0].start();
    cluster.leader();
    cluster
}

fn read_time(cluster: &TestCluster, name: &str) -> String {
    fs::read_to_string(cluster.path(name)).expect("a stored time")
}

#[test]
fn rule_without_a_history_serves_mixed_readers() {
    let cluster = start_old_data("archived-order-c8fbfd8f", keep_briefly);
    for reader in ["", "--consumer new"] {
        let read =
            tercet(&cluster, &format!("subscribe --until-end --topic orders.* --topic prices {reader}"));
        assert_eq!(read.expect_code(0).text(), "order of ada\n", "{reader}");
    }
    tercet(&cluster, "topic keep o* --forever").expect_code(0);
    tercet(&cluster, "topic keep orders.* --stop --yes").expect_code(0);
    let read = tercet(&cluster, "subscribe --until-end --topic orders.*");
    assert_eq!(read.expect_code(0).text(), "order of ada\n", "the wider rule has taken the event over");
}

/// Version 9 records a step, and version 8 doesn't.
#[test]
fn time_window_fails_at_a_stored_clock_step() {
    for name in ["clock-step-c8fbfd8f", "clock-step-69504cb5"] {
        let cluster = start_old_data(name, keep_briefly);
        assert_errors_of_clock(
            &cluster,
            &read_time(&cluster, "before"),
            &read_time(&cluster, "within"),
            false,
        );
    }
}

/// After several segments, a start doesn't read the step.
#[test]
fn old_step_is_found_anywhere_in_the_log() {
    let cluster = start_old_data("early-clock-step-c8fbfd8f", |_| ());
    let read = |time| {
        let from = read_time(&cluster, time);
        tercet(&cluster, &format!("subscribe --topic none --from {from} --until-end"))
    };
    read("within").expect_code(1).expect_line("a leader's clock was wrong: at offset 2,");
    assert_eq!(read("before").expect_code(0).stderr, "");
}

#[test]
fn step_at_the_upgrade_is_found_after_a_deleted_event() {
    let cluster = start_old_data("wrong-clock-c8fbfd8f", keep_briefly);
    cluster.publish("not kept\n");
    wait_archived(&client(&cluster));
    archive_orders(&cluster, &["bob"]);
    let read = tercet(&cluster, &format!("subscribe --topic orders.* --until-time {}", format_now()));
    read.expect_code(1).expect_line("a leader's clock was wrong: at offset 4,");
}
