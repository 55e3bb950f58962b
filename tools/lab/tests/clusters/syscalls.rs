//! Counts the system calls of each node for one entry. They hardly depend on the machine, but on its load. So `.ci/deep` runs
//! this test alone.

#![allow(clippy::unwrap_used)]

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tercet::config::ThreadingMode;
use tercet::{Event, NodeRole};
use tercet_lab::harness::cluster::{Cluster, Plan, TIMEOUT};
use tercet_lab::harness::interrupt::Interrupt;

use crate::needs::{Skip, require, skip};

/// Each event is published after the acknowledgement of the one before, so it has its own entry.
const EVENTS: u32 = 500;
/// Calls for each entry when this was changed last. The test accepts 10 % more. `perf/syscalls --rate 1000` shows them.
const LEADER: f64 = 12.5;
const FOLLOWER: f64 = 9.5;

/// Counts the calls of a process until its input ends.
fn start_counter(pid: u32) -> Result<Child, String> {
    let mut counter = Command::new("perf")
        .args(["stat", "-x", ",", "-e", "raw_syscalls:sys_enter", "-p", &pid.to_string(), "--", "cat"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("perf starts");
    // `perf` starts `cat` after it has begun to count.
    let _ = counter.stdin.as_mut().unwrap().write_all(b"\n");
    let mut line = String::new();
    BufReader::new(counter.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    if line.is_empty() {
        let output = counter.wait_with_output().unwrap();
        return Err(String::from_utf8_lossy(&output.stderr).trim().to_owned());
    }
    Ok(counter)
}

fn read_counter(mut counter: Child) -> f64 {
    drop(counter.stdin.take());
    let output = counter.wait_with_output().unwrap();
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    let count = text.lines().find_map(|line| line.split_once(",,raw_syscalls")?.0.parse::<f64>().ok());
    count.unwrap_or_else(|| panic!("no count: {text}"))
}

#[test]
fn entry_needs_no_more_system_calls() {
    require(&["perf"]);
    let plan = Plan {
        threads: ThreadingMode::Shared,
        // Heartbeats would count too.
        heartbeat_interval: Some(Duration::from_secs(1)),
        ..Plan::new(env!("CARGO_BIN_EXE_tercet-lab").into())
    };
    let cluster = Cluster::start(&plan, &Interrupt::default()).unwrap();
    let statuses = cluster.settled(TIMEOUT).unwrap();
    let mut publisher = cluster.client().unwrap().publisher("p").unwrap();
    let mut publish = |count| {
        for _ in 0..count {
            publisher.send(Event::new("topic", &[b'x'; 512])).unwrap();
            publisher.flush().unwrap();
        }
    };
    publish(EVENTS / 10);
    let counters: Result<Vec<Child>, String> =
        cluster.nodes.iter().map(|node| start_counter(node.pid().unwrap())).collect();
    let counters = match counters {
        Ok(counters) => counters,
        Err(reason) => return skip(Skip::NotPermitted, format!("system calls cannot be counted: {reason}")),
    };
    publish(EVENTS);
    for (status, counter) in statuses.iter().zip(counters) {
        let calls = read_counter(counter) / f64::from(EVENTS);
        let stored = if status.role == NodeRole::Leader { LEADER } else { FOLLOWER };
        println!("{:?}: {calls:.1} system calls for each entry", status.role);
        assert!(
            calls <= 1.1 * stored,
            "{:?}: {calls:.1} system calls for each entry, not {stored}",
            status.role
        );
    }
}
