//! Counts the system calls and the sleeps of each node for one entry, and checks the takeover that saves some of them. Both
//! hardly depend on the machine, but on its load. So `.ci/deep` runs these tests alone.

#![allow(clippy::unwrap_used)]

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tercet::config::ThreadingMode;
use tercet::{Event, NodeRole, Publisher};
use tercet_lab::harness::cluster::{Cluster, Plan, TIMEOUT};
use tercet_lab::harness::interrupt::Interrupt;

use crate::needs::{Skip, require, skip};

/// Each event is published after the acknowledgement of the one before, so it has its own entry.
const EVENTS: u32 = 500;
/// Calls and sleeps for each entry when this was changed last. The test accepts 10 % more. `perf/syscalls --rate 1000` shows them.
const LEADER: [f64; 2] = [12.5, 3.1];
const FOLLOWER: [f64; 2] = [5.5, 1.1];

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

/// How often the threads of a process have waited.
fn count_sleeps(pid: u32) -> f64 {
    let sleeps = std::fs::read_dir(format!("/proc/{pid}/task")).unwrap().map(|task| {
        let status = std::fs::read_to_string(task.unwrap().path().join("status")).unwrap();
        let count = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
        count.unwrap().trim().parse::<f64>().unwrap()
    });
    sleeps.sum()
}

fn start(has_faulty_disks: bool) -> (Cluster, Publisher) {
    let plan = Plan {
        threads: ThreadingMode::Shared,
        // Heartbeats would count too.
        heartbeat_interval: Some(Duration::from_secs(1)),
        // Each disk has its own number of sleeps in a flush, and on a slow one only `log-writer` writes.
        parent_dir: "/dev/shm".into(),
        segment_bytes: Some(8 << 20),
        has_faulty_disks,
        ..Plan::new(env!("CARGO_BIN_EXE_tercet-lab").into())
    };
    let cluster = Cluster::start(&plan, &Interrupt::default()).unwrap();
    let publisher = cluster.client().unwrap().publisher("p").unwrap();
    (cluster, publisher)
}

fn publish(publisher: &mut Publisher, count: u32) {
    for _ in 0..count {
        publisher.send(Event::new("topic", &[b'x'; 512])).unwrap();
        publisher.flush().unwrap();
        // The slower follower must not get two entries at once.
        std::thread::sleep(Duration::from_micros(500));
    }
}

#[test]
fn entry_needs_no_more_system_calls() {
    require(&["perf"]);
    let (cluster, mut publisher) = start(false);
    let statuses = cluster.settled(TIMEOUT).unwrap();
    publish(&mut publisher, EVENTS / 10);
    let pids = || cluster.nodes.iter().map(|node| node.pid().unwrap());
    let counters = match pids().map(start_counter).collect::<Result<Vec<Child>, String>>() {
        Ok(counters) => counters,
        Err(reason) => return skip(Skip::NotPermitted, format!("system calls cannot be counted: {reason}")),
    };
    let before: Vec<f64> = pids().map(count_sleeps).collect();
    publish(&mut publisher, EVENTS);
    let sleeps: Vec<f64> = pids().zip(before).map(|(pid, before)| count_sleeps(pid) - before).collect();
    for ((status, counter), sleeps) in statuses.iter().zip(counters).zip(sleeps) {
        let counts = [read_counter(counter), sleeps].map(|count| count / f64::from(EVENTS));
        let stored = if status.role == NodeRole::Leader { LEADER } else { FOLLOWER };
        let found = format!("{:?}: {counts:.1?} system calls and sleeps for each entry", status.role);
        println!("{found}");
        assert!(
            counts.iter().zip(stored).all(|(count, stored)| *count <= 1.1 * stored),
            "{found}, not {stored:?}"
        );
    }
}

#[test]
fn follower_answers_while_its_own_write_hangs() {
    let (cluster, mut publisher) = start(true);
    let leader = cluster.leader(TIMEOUT).unwrap();
    let follower = cluster.others(leader.0)[0];
    let read_counters = || {
        let status =
            cluster.until("a status", TIMEOUT, |_| Ok(cluster.statuses(&[follower])?.pop())).unwrap();
        ["log_writer_single_entries", "log_writer_flushes"]
            .map(|name| status.counters.iter().find(|counter| counter.0 == name).unwrap().1)
    };
    // Sometimes the delay hits a write of `log-writer`.
    let answers_during_own_write = |_: &Cluster| {
        publish(&mut publisher, 50);
        let [begun, finished] = read_counters();
        cluster.node(follower).delay_syncs(Duration::from_millis(1_500))?;
        publish(&mut publisher, 20);
        let is_hanging = read_counters() == [begun + 1, finished];
        cluster.node(follower).delay_syncs(Duration::ZERO)?;
        cluster.settled(TIMEOUT)?;
        Ok(is_hanging.then_some(()))
    };
    cluster.until("a status during a write of the thread `node`", TIMEOUT, answers_during_own_write).unwrap();
    let [before, _] = read_counters();
    let writes_again = |_: &Cluster| {
        publish(&mut publisher, 50);
        Ok((read_counters()[0] > before).then_some(()))
    };
    cluster.until("another write of the thread `node`", TIMEOUT, writes_again).unwrap();
    assert_eq!(cluster.leader(TIMEOUT).unwrap(), leader);
}
