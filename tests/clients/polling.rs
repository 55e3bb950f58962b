//! The polling clients of `docs/LOW_LATENCY.md` do what the page says.

use std::process::Command;

use crate::cluster::{LIMIT, TestCluster, spawn_program};
use crate::files::code_block;

pub const PAGE: &str = "docs/LOW_LATENCY.md";
/// Set for the program in Rust.
const POLLS: &str = "TERCET_TEST_POLLS";

include!("../../tools/examples/programs/src/bin/polling.rs");

/// Starts a program of the page, and returns its number of threads.
pub fn check_fills(mut program: Command, nodes: &TestCluster) -> usize {
    let running = spawn_program(program.env("TERCET_SERVERS", nodes.servers()));
    let client = Cluster::new(&nodes.servers()).expect("addresses");
    let mut fills = client.subscribe(StartAt::Earliest, "fills").expect("a node");
    let mut orders = client.publisher("orders").expect("a leader");
    for order in ["1", "2", "3"] {
        orders.publish(Event::new("orders", order)).expect("a leader");
        assert_eq!(fills.next(LIMIT).expect("a node").expect("a fill").body, order.as_bytes());
    }
    std::fs::read_dir(format!("/proc/{}/task", running.pid())).expect("a process").count()
}

#[test]
fn polling_client_in_rust_works() {
    if std::env::var_os(POLLS).is_some() {
        return main().expect("a cluster");
    }
    assert_eq!(
        code_block(PAGE, "polling.rs"),
        include_str!("../../tools/examples/programs/src/bin/polling.rs")
    );
    let mut program = Command::new(std::env::current_exe().expect("this program"));
    program.args(["--exact", "polling::polling_client_in_rust_works"]).env(POLLS, "1");
    check_fills(program, &TestCluster::start(1));
}
