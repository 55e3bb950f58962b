//! Retention on real nodes: the log start moves, disk usage stays limited, and old files are recycled. A follower that
//! was down for too long gets a checkpoint. The settings of all nodes count, and old events are deleted from a quiet log.

#![allow(clippy::unwrap_used)]

use std::fs;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;
use tercet::base::clock::NS_PER_S;
use tercet::log::FREE_FILES_MAX;

use crate::cluster::{TestCluster, run, run_with, wait_for};

const SEGMENT_BYTES: u64 = 8 << 20;

/// Keeps two segments of 8 MiB, and one more for members that are behind.
fn cluster() -> TestCluster {
    TestCluster::start_with(3, |settings| {
        settings.log.retention_bytes = Some(2 * SEGMENT_BYTES);
        settings.log.retention_slack_bytes = Some(SEGMENT_BYTES);
    })
}

/// Publishes `mib` MiB in numbered lines of 16 KiB, starting with `from`. Returns the next number.
fn publish(cluster: &TestCluster, from: usize, mib: usize) -> usize {
    let mut input = Vec::new();
    for line in 0..mib * 64 {
        writeln!(input, "{:08} {}", from + line, "x".repeat(16 << 10)).unwrap();
    }
    run_with(&["publish", "--servers", &cluster.servers(), "--topic", "t"], &input).expect_code(0);
    from + mib * 64
}

fn number(row: &serde_json::Value, name: &str) -> u64 {
    row[name].as_u64().unwrap_or_else(|| panic!("no {name} in {row}"))
}

fn log_bytes(data_dir: &Path) -> u64 {
    let files = fs::read_dir(data_dir.join("group-0")).unwrap();
    files.filter_map(|file| file.ok()?.metadata().ok()).map(|file| file.len()).sum()
}

fn names(data_dir: &Path) -> Vec<String> {
    let files = fs::read_dir(data_dir.join("group-0")).unwrap();
    files.map(|file| file.unwrap().file_name().into_string().unwrap()).collect()
}

/// Limit: two retained segments, the current and the next one, one partly trimmed, and one for members that are behind.
/// Small files need less than one more. Files to recycle have a limit of their own.
fn assert_within_bound(cluster: &TestCluster) {
    for node in &cluster.nodes {
        wait_for("limited disk usage", || {
            let free = names(&node.data_dir).iter().filter(|name| name.starts_with("free-")).count();
            let limit = (7 + free.min(FREE_FILES_MAX) as u64) * SEGMENT_BYTES;
            (log_bytes(&node.data_dir) <= limit).then_some(())
        });
    }
}

#[test]
fn retention_moves_the_log_start() {
    let mut cluster = cluster();
    let lines = publish(&cluster, 0, 100);
    let rows = cluster.wait_log_start();
    let first = number(&rows[0], "first_offset");
    assert!(first > 2000, "{first}: most of the 100 MiB must be deleted");
    for row in &rows {
        assert_eq!(number(row, "first_offset"), first, "all nodes have the same log start");
        assert_eq!(number(row, "last_offset"), lines as u64);
    }
    assert_within_bound(&cluster);
    for position in 0..3 {
        let server = cluster.server(position);
        let subscribe =
            |from: &str| run(&["subscribe", "--servers", &server, "--from", from, "--until-end", "--json"]);
        let refused = subscribe("1").expect_code(1);
        assert!(refused.stderr.contains(&format!("or at {first}, ")), "{}", refused.stderr);
        subscribe(&(first - 1).to_string()).expect_code(1);
        for from in ["earliest", &first.to_string()] {
            let got = subscribe(from).expect_code(0).json_lines();
            assert_eq!(got.len() as u64, lines as u64 - first + 1);
            assert_eq!(got[0]["offset"].as_u64(), Some(first));
            assert!(got[0]["body"].as_str().unwrap().starts_with(&format!("{:08} ", first - 1)));
        }
    }
    // A restart reads the checkpoint and the entries after it.
    let before = cluster.wait_in_sync();
    cluster.kill_and_restart();
    let after = cluster.wait_in_sync();
    for (before, after) in before.iter().zip(&after) {
        for name in ["first_offset", "last_offset", "producers_checksum"] {
            assert_eq!(before[name], after[name], "{name}");
        }
    }
    // The checkpoint also contains the producers, for deduplication.
    let again = ["publish", "--servers", &cluster.servers(), "--topic", "t", "--producer", "p", "--json"];
    run_with(&again, b"one\ntwo\n").expect_code(0);
    publish(&cluster, lines, 60);
    cluster.kill_and_restart();
    let ended = run_with(&again, b"one\ntwo\n").expect_code(0).json();
    assert_eq!((ended["acknowledged"].as_u64(), ended["duplicates"].as_u64()), (Some(2), Some(2)));
    cluster.stop_and_verify();
}

#[test]
fn trimmed_segments_are_recycled() {
    let cluster = cluster();
    let mut lines = publish(&cluster, 0, 60);
    // From now on, nodes recycle the files of trimmed segments, if they are trimmed before a node needs the next file.
    for _ in 0..10 {
        lines = publish(&cluster, lines, 20);
        let rows = cluster.wait_in_sync();
        assert_eq!(number(&rows[0], "last_offset"), lines as u64);
        if recycled_segments(&cluster) >= 3 {
            return;
        }
    }
    panic!("{} recycled segments on three nodes", recycled_segments(&cluster));
}

/// Counts the segments whose header has the flag for it.
fn recycled_segments(cluster: &TestCluster) -> usize {
    let is_recycled = |path: &Path| {
        // The node may delete a file at the same time.
        fs::read(path).is_ok_and(|bytes| bytes[14] & 1 == 1)
    };
    let segments = cluster.nodes.iter().flat_map(|node| {
        let group = node.data_dir.join("group-0");
        names(&node.data_dir)
            .into_iter()
            .filter(|name| name.starts_with("seg-"))
            .map(move |name| group.join(name))
    });
    segments.filter(|path| is_recycled(path)).count()
}

#[test]
fn follower_behind_log_start_gets_checkpoint() {
    let mut cluster = cluster();
    let mut lines = publish(&cluster, 0, 20);
    cluster.wait_in_sync();
    let away = (cluster.leader() + 1) % 3;
    cluster.nodes[away].kill();
    let missed = lines as u64 + 1;
    lines = publish(&cluster, lines, 120);
    cluster.wait_deleted(missed);
    cluster.nodes[away].start();
    lines = publish(&cluster, lines, 4);
    // Now that the follower is back, the others delete the segment that they kept for it.
    let rows = cluster.wait_log_start();
    cluster.nodes[away].wait_log("restored from the leader's checkpoint");
    for row in &rows {
        for name in ["first_offset", "last_offset", "producers_checksum", "producers"] {
            assert_eq!(row[name], rows[0][name], "{name}");
        }
    }
    // The follower has all retained events, including those before the checkpoint.
    let read = |position: usize| {
        let server = cluster.server(position);
        let read = run(&["subscribe", "--servers", &server, "--until-end", "--json"]);
        // A late trim can delete the first events while they are read.
        (!read.stderr.contains(" is no longer kept; ")).then(|| read.expect_code(0).stdout)
    };
    wait_for("the follower has the leader's events", || {
        let got = read(away)?;
        let leader = cluster.leader();
        let first = cluster.status()[leader]["first_offset"].as_u64()?;
        let count = got.iter().filter(|byte| **byte == b'\n').count() as u64;
        (count == lines as u64 - first + 1 && got == read(leader)?).then_some(())
    });
    wait_for("equal logs", || {
        let rows = cluster.wait_in_sync();
        rows.iter().all(|row| row["log_checksum"] == rows[0]["log_checksum"]).then_some(())
    });
    // The follower counts for the quorum, also after a crash.
    let leader = cluster.leader();
    let other = (0..3).find(|&position| position != away && position != leader).unwrap();
    cluster.nodes[other].kill();
    lines = publish(&cluster, lines, 1);
    cluster.nodes[away].kill();
    cluster.nodes[away].start();
    lines = publish(&cluster, lines, 1);
    cluster.nodes[other].start();
    let rows = cluster.wait_in_sync();
    assert!(rows.iter().all(|row| number(row, "last_offset") == lines as u64));
    cluster.stop_and_verify();
}

fn transfer(cluster: &TestCluster, position: usize) {
    let node = cluster.nodes[position].id.to_string();
    run(&["transfer", "--servers", &cluster.servers(), "--to", &node]).expect_code(0);
    assert_eq!(cluster.leader(), position);
}

#[test]
fn pitfall_64_one_settings_file_deletes_nothing() {
    let mut cluster = TestCluster::start_with(3, |settings| {
        // Node 3 keeps everything.
        let is_limited = settings.node_id.0 < 3;
        settings.log.retention_bytes = is_limited.then_some(SEGMENT_BYTES);
    });
    let mut lines = publish(&cluster, 0, 50);
    for leader in [0, 1] {
        transfer(&cluster, leader);
        lines = publish(&cluster, lines, 10);
        // Also just after a start, when the leader does not know the settings of the others yet.
        cluster.nodes[leader].kill();
        cluster.nodes[leader].start();
        transfer(&cluster, leader);
        let rows = cluster.wait_log_start();
        assert_eq!(number(&rows[0], "first_offset"), 1, "node {} leads", leader + 1);
        let log = cluster.nodes[leader].wait_log("node 3: not set");
        let what = "log.retention_bytes is not set for the whole cluster (node 1: 8MiB, node 2: 8MiB, node 3: not set)";
        assert_eq!(log.matches(what).count(), 1, "{log}");
    }
    let status = run(&["status", "--servers", &cluster.servers()]).expect_code(0).text();
    assert!(status.contains("log.retention_bytes is 8MiB here, but not set on node 3"), "{status}");
    // Once all nodes have the same value, it applies.
    cluster.nodes[2].configure(|settings| settings.log.retention_bytes = Some(SEGMENT_BYTES));
    assert_eq!(cluster.nodes[2].stop(), Some(0));
    cluster.nodes[2].start();
    let rows = wait_for("retention deletes events", || {
        let rows = cluster.wait_in_sync();
        (number(&rows[0], "first_offset") > 2000).then_some(rows)
    });
    assert_eq!(number(&rows[0], "last_offset"), lines as u64);
    let log = cluster.nodes[cluster.leader()].wait_log("deleted the events 1 to ");
    let what = "deleted the events 1 to ";
    let line = log.lines().find(|line| line.contains(what)).unwrap_or_else(|| panic!("{log}"));
    assert!(line.ends_with("the log is larger than log.retention_bytes = 8MiB"), "{line}");
    cluster.stop_and_verify();
}

/// Nobody publishes, and the first segment is nearly empty.
#[test]
fn quiet_log_deletes_old_events() {
    let mut cluster = TestCluster::start_with(3, |settings| settings.log.retention_age_ns = Some(NS_PER_S));
    let publish = |cluster: &TestCluster, lines: &str| {
        let command =
            ["publish", "--servers", &cluster.servers(), "--topic", "t", "--producer", "p", "--json"];
        run_with(&command, lines.as_bytes()).expect_code(0).json()
    };
    publish(&cluster, "1\n2\n3\n");
    wait_for("all events are deleted", || {
        let rows = cluster.wait_in_sync();
        let is_empty = |row: &Value| number(row, "first_offset") == 0 && number(row, "last_offset") == 3;
        rows.iter().all(is_empty).then_some(())
    });
    let log = cluster.nodes[cluster.leader()].wait_log("deleted the events 1 to 3");
    assert!(log.contains("deleted the events 1 to 3: they are older than log.retention_age = 1s"), "{log}");
    let read = |cluster: &TestCluster, position: usize| {
        let server = cluster.server(position);
        run(&["subscribe", "--servers", &server, "--until-end"]).expect_code(0).text()
    };
    (0..3).for_each(|position| assert_eq!(read(&cluster, position), ""));
    // An idle cluster writes nothing more, except for one entry after each election.
    let end = |cluster: &TestCluster| {
        let row = &cluster.wait_in_sync()[0];
        (number(row, "last_index"), number(row, "term"))
    };
    wait_for("3 s without an election", || {
        let before = end(&cluster);
        std::thread::sleep(Duration::from_secs(3));
        let after = end(&cluster);
        (after.1 == before.1).then(|| assert_eq!(after, before))
    });

    // A log without events can be copied, restarted, and followed by a new node.
    let copy = cluster.path("copy").to_str().unwrap().to_owned();
    let copied =
        run(&["backup", "--servers", &cluster.servers(), "--output", &copy, "--json"]).expect_code(0);
    assert_eq!(number(&copied.json(), "last_offset"), 3);
    run(&["log", "verify", "--data-dir", &copy]).expect_code(0);
    (0..3).for_each(|position| {
        cluster.nodes[position].configure(|settings| settings.log.retention_age_ns = None);
    });
    cluster.kill_and_restart();
    cluster.leader();
    let added = cluster.add_node();
    let published = publish(&cluster, "1\n2\n3\n4\n");
    assert_eq!((number(&published, "duplicates"), number(&published, "last_offset")), (3, 4), "{published}");
    cluster.wait_in_sync();
    (0..=added).for_each(|position| assert_eq!(read(&cluster, position), "4\n"));
    cluster.stop_and_verify();
    cluster.nodes.truncate(added);
    assert_eq!(number(&cluster.restore(&copy), "last_offset"), 3);
    assert_eq!(number(&publish(&cluster, "1\n2\n3\n5\n"), "duplicates"), 3);
    assert_eq!(read(&cluster, 0), "5\n");
}
