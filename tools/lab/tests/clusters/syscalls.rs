//! Counts the system calls and the sleeps of each node for one entry, and checks the takeover that saves some of them.
//!
//! Other load on the machine adds polls and sleeps, but removes none. So the lowest count of several rounds decides.

#![allow(clippy::unwrap_used)]

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tercet::config::ThreadingMode;
use tercet::settings::IdleStrategy;
use tercet::{Durability, Event, NodeRole, Publisher};
use tercet_lab::harness::cluster::{Cluster, Plan, TIMEOUT};
use tercet_lab::harness::interrupt::Interrupt;

use crate::needs::{Skip, require, skip};

/// Each event is published after the acknowledgement of the one before, so it has its own entry.
const EVENTS: u32 = 100;
const ROUNDS_MAX: usize = 50;
/// Calls and sleeps for each entry when this was changed last. The test accepts 10 % more. `perf/syscalls --rate 1000` shows them.
const LEADER: [f64; 2] = [12.5, 3.1];
const FOLLOWER: [f64; 2] = [5.5, 1.1];

const SPINNING_EVENTS: usize = 100_000;
const CALLS: &str = "raw_syscalls:sys_enter";
#[cfg(target_arch = "x86_64")]
const POLL: libc::c_long = libc::SYS_epoll_wait;
#[cfg(not(target_arch = "x86_64"))]
const POLL: libc::c_long = libc::SYS_epoll_pwait;

/// Counts the calls of a process until its input ends.
fn start_counter(pid: u32) -> Result<Child, String> {
    start_perf(&["-e", CALLS, "-p", &pid.to_string()])
}

fn start_perf(arguments: &[&str]) -> Result<Child, String> {
    let mut counter = Command::new("perf")
        .args([&["stat", "-x", ","], arguments, &["--", "cat"]].concat())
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

/// Applies to this thread, and to the nodes that it starts afterwards.
///
/// Behind other programs, a round would take longer, and contain more of the nodes' periodic work. Also, threads of one priority
/// don't preempt each other. A leader that preempts a follower would need one poll for each acknowledgement, not one for both.
fn run_before_other_programs() -> std::io::Result<()> {
    let parameters = libc::sched_param { sched_priority: 1 };
    // SAFETY: The call only reads `parameters`, which outlives it.
    let result = unsafe { libc::sched_setscheduler(0, libc::SCHED_FIFO, &raw const parameters) };
    if result == 0 { Ok(()) } else { Err(std::io::Error::last_os_error()) }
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
    if let Err(error) = run_before_other_programs() {
        return skip(Skip::NotPermitted, format!("real-time scheduling is not allowed: {error}"));
    }
    let (cluster, mut publisher) = start(false);
    let statuses = cluster.settled(TIMEOUT).unwrap();
    publish(&mut publisher, EVENTS);
    let stored =
        Vec::from_iter(statuses.iter().map(|it| if it.role == NodeRole::Leader { LEADER } else { FOLLOWER }));
    let mut lowest = vec![[f64::MAX; 2]; stored.len()];
    for _ in 0..ROUNDS_MAX {
        let counts = match count_round(&cluster, &mut publisher) {
            Ok(counts) => counts,
            Err(reason) => {
                return skip(Skip::NotPermitted, format!("system calls cannot be counted: {reason}"));
            }
        };
        for (lowest, count) in lowest.as_flattened_mut().iter_mut().zip(counts.as_flattened()) {
            *lowest = lowest.min(*count);
        }
        if lowest
            .as_flattened()
            .iter()
            .zip(stored.as_flattened())
            .all(|(count, stored)| *count <= 1.1 * stored)
        {
            return println!("{lowest:.1?} system calls and sleeps for each entry");
        }
    }
    panic!("{lowest:.1?} system calls and sleeps for each entry, not {stored:?}");
}

/// The system calls and the sleeps of each node for one entry.
fn count_round(cluster: &Cluster, publisher: &mut Publisher) -> Result<Vec<[f64; 2]>, String> {
    let pids = || cluster.nodes.iter().map(|node| node.process.pid().unwrap());
    let counters = pids().map(start_counter).collect::<Result<Vec<Child>, String>>()?;
    let before: Vec<f64> = pids().map(count_sleeps).collect();
    publish(publisher, EVENTS);
    let sleeps: Vec<f64> = pids().zip(before).map(|(pid, before)| count_sleeps(pid) - before).collect();
    let for_each_entry =
        |(counter, sleeps)| [read_counter(counter), sleeps].map(|count| count / f64::from(EVENTS));
    Ok(counters.into_iter().zip(sleeps).map(for_each_entry).collect())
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
        cluster.delay_syncs(follower, Duration::from_millis(1_500))?;
        publish(&mut publisher, 20);
        let is_hanging = read_counters() == [begun + 1, finished];
        cluster.delay_syncs(follower, Duration::ZERO)?;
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

/// One node that doesn't flush, pinned to the first cores of this machine. `None` if it has too few.
fn start_spinning(
    threads: ThreadingMode,
    cores: usize,
    change: impl FnOnce(&mut Plan),
) -> Option<(Cluster, Publisher)> {
    let allowed = core_affinity::get_core_ids().unwrap();
    if allowed.len() < 2 {
        skip(Skip::OneCore, "a spinning node would leave no core for its client");
        return None;
    }
    let mut plan = Plan {
        nodes: 1,
        durability: Durability::Memory,
        threads,
        idle: IdleStrategy::Spin,
        cores: allowed[..cores].iter().map(|core| core.id).collect(),
        parent_dir: "/dev/shm".into(),
        ..Plan::new(env!("CARGO_BIN_EXE_tercet-lab").into())
    };
    change(&mut plan);
    let cluster = Cluster::start(&plan, &Interrupt::default()).unwrap();
    let publisher = cluster.client().unwrap().with_timeout(TIMEOUT).publisher("p").unwrap();
    Some((cluster, publisher))
}

fn read_node_counter(cluster: &Cluster, name: &str) -> u64 {
    let status = cluster.until("a status", TIMEOUT, |_| Ok(cluster.statuses(&[1])?.pop())).unwrap();
    status.counters.iter().find(|counter| counter.0 == name).unwrap().1
}

/// What a spinning node has done for 100,000 events.
#[derive(Debug)]
struct Counts {
    entries: f64,
    /// Writes to an eventfd, and calls of futex.
    wake_ups: f64,
    /// New threads, and changes of the address space.
    threads_and_mappings: f64,
    /// These two are of the first pinned thread.
    calls_without_polls: f64,
    page_faults: f64,
}

/// Publishes `burst` events at a time. They all fit into the first segment.
fn count_spinning(threads: ThreadingMode, cores: usize, burst: usize) -> Option<Counts> {
    const WARM_UP: usize = 10_000;
    require(&["perf"]);
    let (cluster, mut publisher) = start_spinning(threads, cores, |_| ())?;
    let mut publish = |events: usize| {
        for _ in 0..events / burst {
            for _ in 0..burst {
                publisher.send(Event::new("topic", &[b'x'; 256])).unwrap();
            }
            publisher.flush().unwrap();
        }
    };
    publish(WARM_UP);
    let pid = cluster.node(1).process.pid().unwrap();
    let entries = read_node_counter(&cluster, "batcher_batches_sealed");
    let first =
        std::fs::read_dir(format!("/proc/{pid}/task")).unwrap().map(|task| task.unwrap().path()).find(
            |task| ["node\n", "batcher\n"].contains(&&*std::fs::read_to_string(task.join("comm")).unwrap()),
        );
    let first = first.expect("the first thread");
    let count_page_faults = || -> f64 {
        std::fs::read_to_string(first.join("stat")).unwrap().split(' ').nth(9).unwrap().parse().unwrap()
    };
    let any_of = |calls: &[libc::c_long]| {
        calls.iter().map(|call| format!("id == {call}")).collect::<Vec<_>>().join(" || ")
    };
    let pid = pid.to_string();
    let thread = first.file_name().unwrap().to_str().unwrap();
    let filters = [
        (any_of(&[libc::SYS_write, libc::SYS_futex]), ["-p", &pid]),
        (
            any_of(&[libc::SYS_clone, libc::SYS_clone3, libc::SYS_mmap, libc::SYS_mprotect, libc::SYS_brk]),
            ["-p", &pid],
        ),
        (format!("id != {POLL}"), ["-t", thread]),
    ];
    let counters =
        filters.iter().map(|(filter, [flag, id])| start_perf(&["-e", CALLS, "--filter", filter, flag, id]));
    let counters = counters.collect::<Result<Vec<Child>, String>>();
    let counters = counters
        .map_err(|reason| skip(Skip::NotPermitted, format!("system calls cannot be counted: {reason}")))
        .ok()?;
    let page_faults = count_page_faults();
    publish(SPINNING_EVENTS);
    let page_faults = count_page_faults() - page_faults;
    let counted: Vec<f64> = counters.into_iter().map(read_counter).collect();
    let entries = (read_node_counter(&cluster, "batcher_batches_sealed") - entries) as f64;
    let counts = Counts {
        entries,
        wake_ups: counted[0],
        threads_and_mappings: counted[1],
        calls_without_polls: counted[2],
        page_faults,
    };
    println!("{counts:?}");
    assert!(counts.wake_ups < counts.entries / 10.0, "{counts:?}");
    assert_eq!(counts.threads_and_mappings, 0.0, "{counts:?}");
    Some(counts)
}

#[test]
fn spinning_node_needs_three_system_calls() {
    let Some(counts) = count_spinning(ThreadingMode::Shared, 1, 1) else { return };
    assert_eq!(counts.entries, SPINNING_EVENTS as f64);
    // It wakes `log-writer` if the machine has delayed some of its writes.
    assert!(counts.calls_without_polls <= 3.0 * counts.entries + counts.wake_ups, "{counts:?}");
    assert!(counts.page_faults < 100.0, "{counts:?}");
}

#[test]
fn spinning_threads_wake_nobody() {
    // On a small machine, the threads that aren't pinned wait for a core. Single events would take too long.
    count_spinning(ThreadingMode::Dedicated, 2, 50);
    count_spinning(ThreadingMode::Shared, 2, 50);
}

#[test]
fn spinning_node_answers_while_its_write_hangs() {
    for idle in [IdleStrategy::Spin, IdleStrategy::Backoff] {
        let change = |plan: &mut Plan| {
            plan.idle = idle;
            plan.has_faulty_disks = true;
        };
        let Some((cluster, mut publisher)) = start_spinning(ThreadingMode::Shared, 1, change) else { return };
        let count_writes = || read_node_counter(&cluster, "log_writer_single_entries");
        // Sometimes the delay hits a write of `log-writer`.
        let answers_during_own_write = |_: &Cluster| {
            publish(&mut publisher, 50);
            let before = count_writes();
            publish(&mut publisher, 1);
            cluster.delay_writes(1, Duration::from_millis(1_500))?;
            publisher.send(Event::new("topic", b"late")).unwrap();
            publisher.poll(Duration::from_millis(100)).unwrap().for_each(drop);
            let has_begun = count_writes() == before + 2;
            publisher.poll(Duration::ZERO).unwrap().for_each(drop);
            let is_hanging = has_begun && publisher.in_flight() == 1;
            cluster.delay_writes(1, Duration::ZERO)?;
            publisher.flush().unwrap();
            Ok(is_hanging.then_some(()))
        };
        cluster
            .until("a status during a write of the thread `node`", TIMEOUT, answers_during_own_write)
            .unwrap();
        assert!(read_node_counter(&cluster, "log_writer_takeovers") > 0);
    }
}
