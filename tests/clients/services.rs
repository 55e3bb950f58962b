//! Queries and calls of a service.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use crate::driver::{Answer, Driver, Start, event};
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

fn with_id(topic: &str, body: &str, id: &str) -> Vec<Vec<u8>> {
    [event(topic, body), vec![b"tercet.id".to_vec(), id.into()]].concat()
}

pub fn service_replies_to_calls(start: Start) {
    let node = LedgerNode::start();
    let mut driver = Driver::connect(start, &node.servers);
    driver.ok("caller", ["ledger", "bank"]);
    assert_eq!(driver.ok("call", event("transfers", "alice bob 20")), ["1", "1", "0", "-20"]);
    assert_eq!(driver.ok("call", with_id("transfers", "alice bob 5", "t1")), ["2", "2", "0", "-25"]);
    assert_eq!(driver.ok("call", with_id("transfers", "alice bob 5", "t1")), ["3", "2", "1", "-25"]);
    assert_eq!(driver.ok("call", event("other", "no reply")), ["4", "3", "0", ""]);
    for body in ["\0 ☃\n", &"x".repeat(1 << 19)] {
        assert!(driver.ok("call", event("twice", body))[3] == body.repeat(2), "{} bytes", body.len());
    }

    // These are more calls than the first window. A `call` in between leaves their replies for `poll`.
    for number in 7..=56 {
        assert_eq!(driver.ok("send_call", event("twice", &number.to_string())), [number.to_string()]);
    }
    assert_eq!(driver.ok("call", event("twice", "a"))[3], "aa");
    for number in 7..=56 {
        let reply = driver.ok("poll_call", ["60000"]);
        assert_eq!([&reply[0], &reply[3]], [&number.to_string(), &number.to_string().repeat(2)]);
    }
    assert_eq!(driver.call("poll_call", ["1"]), Answer::None);
    driver.end();
}

pub fn failed_calls_are_reported(start: Start) {
    let node = LedgerNode::start();
    let mut driver = Driver::connect(start, &node.servers);
    assert_eq!(driver.error("caller", ["two words", ""]).0, 3);
    driver.ok("caller", ["other", ""]);
    let (kind, text) = driver.error("call", event("transfers", "alice bob 1"));
    assert!(kind == 7 && text.starts_with("the cluster has no service 'other'"), "{text}");

    // The service has stored no reply to this event.
    driver.ok("publisher", [""]);
    driver.ok("publish", with_id("twice", "plain", "p1"));
    driver.ok("caller", ["ledger", ""]);
    assert_eq!(driver.error("call", event("twice", &"x".repeat((1 << 20) + 1))).0, 3);
    let calls = [
        (with_id("twice", "plain", "p1"), "15", "the call was applied once at offset 1,"),
        (event("transfers", "nonsense"), "14", ": not a transfer"),
        (with_id("twice", "other", "p1"), "12", "use a new id"),
        (event("twice", &"x".repeat(600_000)), "14", "the reply has 1200000 bytes"),
    ];
    let called = Vec::from_iter(calls.iter().map(|(event, ..)| driver.ok("call", event)));
    calls.iter().for_each(|(event, ..)| drop(driver.ok("send_call", event)));
    let polled = Vec::from_iter(calls.iter().map(|_| driver.ok("poll_call", ["60000"])));
    assert_eq!(called[0][1], "1");
    for ((sequence, found), (_, kind, text)) in
        (1..).zip(called.iter().chain(&polled)).zip(calls.iter().cycle())
    {
        assert_eq!([&found[0], &found[2], &found[3]], [&format!("{sequence}"), "error", kind]);
        assert!(found[4].contains(text), "{found:?}");
    }
    assert_eq!(driver.ok("call", event("transfers", "alice bob 1"))[3], "-1");
    driver.end();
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
