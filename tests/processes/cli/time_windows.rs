//! Consecutive time windows: each event is in exactly one of them.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::process::{Pid, Signal, kill_process};
use tercet::{Cluster, Event};

use crate::cluster::{TestCluster, run, tercet};

/// `seconds` before or after now, as with a clock that is wrong by as much.
fn clock(seconds: f64) -> SystemTime {
    let now = SystemTime::now();
    let off = Duration::from_secs_f64(seconds.abs());
    if seconds < 0.0 { now - off } else { now + off }
}

fn text(time: SystemTime) -> String {
    format!("@{:.9}", time.duration_since(UNIX_EPOCH).expect("after 1970").as_secs_f64())
}

/// Publishes numbers until `read` returns.
fn under_load<T>(cluster: &Cluster, read: impl FnOnce() -> T) -> T {
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut publisher = cluster.anonymous_publisher().expect("a leader");
            for number in 0_u64.. {
                publisher.send(Event::new("t", &number.to_string())).expect("a leader");
                publisher.poll(Duration::from_micros(200)).expect("a leader").for_each(drop);
                if is_over.load(Ordering::Relaxed) {
                    break;
                }
            }
        });
        let result = read();
        is_over.store(true, Ordering::Relaxed);
        result
    })
}

#[test]
fn no_event_is_added_before_an_offset_that_was_found() {
    let cluster = TestCluster::start(3);
    let cluster = Cluster::new(&cluster.servers()).expect("addresses");
    let found = under_load(&cluster, || {
        let times = (0..100).map(|at| clock(f64::from(at % 3 - 1) / 50.0));
        times.map(|time| (time, cluster.offset_at(time).expect("a leader"))).collect::<Vec<_>>()
    });
    for (time, offset) in found {
        assert_eq!(cluster.offset_at(time).expect("a leader"), offset, "{time:?}");
    }
    let far = clock(3600.0);
    let next = cluster.last_offset().expect("a leader").unwrap_or(0) + 1;
    let patient = cluster.clone().with_timeout(Duration::from_secs(5));
    assert_eq!(patient.offset_at(far).expect("a leader"), next, "it doesn't wait for an hour");
    let reading =
        patient.open_read(&tercet::Read::new(&["t"], tercet::ReadFrom::Time(far))).expect("a leader");
    assert!(reading.warnings.concat().contains("is in the future"), "{:?}", reading.warnings);
}

#[test]
fn future_start_is_awaited() {
    let cluster = TestCluster::start(1);
    let servers = cluster.servers();
    let client = Cluster::new(&servers).expect("addresses");
    let from = clock(1.0);
    let to = clock(1.2);
    let command =
        ["subscribe", "--json", "--servers", &servers, "--from", &text(from), "--until-time", &text(to)];
    let window = under_load(&client, || run(&command)).expect_code(0);
    let offsets: Vec<_> =
        window.json_lines().iter().map(|event| event["offset"].as_u64().expect("a number")).collect();
    let expected: Vec<_> =
        (client.offset_at(from).expect("a leader")..client.offset_at(to).expect("a leader")).collect();
    assert_eq!(offsets, expected);

    let later = ["subscribe", "--servers", &servers, "--from", "2999-01-01T00:00:00Z", "--consumer"];
    let mut waiting = tercet()
        .args(later)
        .arg("new")
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("a child");
    let mut note = String::new();
    BufReader::new(waiting.stderr.take().expect("a pipe")).read_line(&mut note).expect("a note");
    assert!(note.contains("waiting"), "{note}");
    kill_process(Pid::from_child(&waiting), Signal::INT).expect("a process");
    assert_eq!(waiting.wait().expect("a child").code(), Some(5));

    // Only a new consumer starts at --from.
    run(&["subscribe", "--servers", &servers, "--consumer", "known", "--count", "1"]).expect_code(0);
    let next = run(&[&later[..], &["known", "--count", "1"]].concat()).expect_code(0);
    assert_eq!(next.text(), "1\n");
}

#[test]
fn consecutive_windows_have_all_events() {
    let cluster = TestCluster::start(1);
    let servers = cluster.servers();
    let client = Cluster::new(&servers).expect("addresses");
    for off in [-0.5, 0.0, 0.5] {
        let first = client.last_offset().expect("a leader").unwrap_or(0) + 1;
        let printed = under_load(&client, || {
            let mut from = first.to_string();
            let mut printed = Vec::new();
            while printed.len() < 300 {
                let to = text(clock(off + 0.1));
                let command =
                    ["subscribe", "--json", "--servers", &servers, "--from", &from, "--until-time", &to];
                printed.extend(run(&command).expect_code(0).json_lines());
                from = to;
            }
            printed
        });
        let offsets: Vec<_> =
            printed.iter().map(|event| event["offset"].as_u64().expect("a number")).collect();
        assert_eq!(offsets[0], first);
        assert!(offsets.windows(2).all(|pair| pair[1] == pair[0] + 1), "{off}: {offsets:?}");
    }
}
