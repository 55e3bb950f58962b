//! Queries of a service.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use crate::driver::{Driver, Start, event};
use crate::ledger::LedgerNode;
use crate::{cpp, python, start_rust};

pub fn service_answers_queries(start: Start) {
    let node = LedgerNode::start();
    let mut driver = Driver::connect(start, &node.servers);
    driver.ok("publisher", ["bank"]);
    let offset = driver.ok("publish", event("transfers", "alice bob 20")).remove(1);
    assert_eq!(driver.ok("query", ["ledger", "bob", &offset]), ["20"]);
    driver.ok("publish", event("transfers", "alice bob 5"));
    assert_eq!(driver.ok("query", ["ledger", "alice", "0"]), ["-25"]);
    for request in ["", "\0 ☃\n", &"x".repeat(1 << 20)] {
        assert!(driver.ok("query", ["ledger", request, "0"]) == [request], "{} bytes", request.len());
    }
    driver.end();
}

pub fn failed_queries_are_reported(start: Start) {
    let node = LedgerNode::start();
    let [expected, found] = [start_rust, start].map(|start| {
        let mut driver = Driver::connect(start, &node.servers);
        let mut errors = vec![
            driver.error("query", ["two words", "", "0"]),
            driver.error("query", ["ledger", &"x".repeat((1 << 20) + 1), "0"]),
            driver.error("query", ["other", "", "0"]),
        ];
        assert_eq!(driver.ok("query", ["ledger", "nobody", "0"]), ["nobody"]);
        driver.ok("cluster", [&node.servers, "300", ""]);
        // The text says whether the node has answered in time, which depends on the machine.
        errors.push((driver.error("query", ["ledger", "", "1000"]).0, String::new()));
        errors
    });
    assert!(expected.iter().map(|(kind, _)| *kind).eq([3, 3, 3, 1]), "{expected:#?}");
    assert_eq!(found, expected);
}

fn list_sockets(driver: &Driver) -> BTreeSet<PathBuf> {
    let descriptors = fs::read_dir(format!("/proc/{}/fd", driver.pid())).expect("a process");
    let files = descriptors.filter_map(|descriptor| fs::read_link(descriptor.ok()?.path()).ok());
    files.filter(|file| file.to_string_lossy().starts_with("socket:")).collect()
}

fn check_connections(start: Start) {
    let node = LedgerNode::start();
    let mut driver = Driver::connect(start, &node.servers);
    let before = list_sockets(&driver).len();
    driver.ok("query", ["ledger", "first", "0"]);
    let sockets = list_sockets(&driver);
    assert_eq!(sockets.len(), before + 1);
    for _ in 0..5 {
        assert_eq!(driver.ok("fork", ["query", "ledger", "child", "0"]), ["child"]);
        assert_eq!(driver.ok("query", ["ledger", "parent", "0"]), ["parent"]);
    }
    assert_eq!(list_sockets(&driver), sockets);
    for number in 0..40 {
        driver.error("query", [&format!("other-{number}"), "", "0"]);
    }
    assert_eq!(list_sockets(&driver).len(), before + 16);
    driver.end();
}

/// In Rust, the program keeps the client itself.
#[test]
fn cluster_keeps_some_connections() {
    check_connections(cpp::start);
    check_connections(python::start);
}
