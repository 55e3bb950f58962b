//! Nodes with wiped or reformatted data directories. They have no vote until `tercet member replace` puts their new
//! incarnation into the configuration.

#![allow(clippy::unwrap_used)]

use std::fs;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;
use tercet::config::Settings;
use tercet::entry::Durability;

use crate::cluster::{CommandOutput, TestCluster, TestNode, copy_dir, run, spawn, unused_address, wait_for};

/// Deletes and reformats the data directory of a stopped node. Returns the new incarnation.
fn wipe(node: &TestNode) -> String {
    fs::remove_dir_all(&node.data_dir).unwrap();
    fs::create_dir(&node.data_dir).unwrap();
    let output = run(&["format", "--config", node.config.to_str().unwrap()]).expect_code(0).text();
    let (_, incarnation) = output.trim_end().trim_end_matches(')').rsplit_once(' ').unwrap();
    incarnation.to_owned()
}

/// Makes a node of three a follower, then restarts it with a reformatted data directory.
fn lose_disk(cluster: &mut TestCluster, position: usize) {
    let to = cluster.nodes[(position + 1) % 3].id.to_string();
    // A transfer may time out, so try again.
    wait_for("another leader", || {
        let leads = cluster.leader() == position;
        if leads {
            run(&["transfer", "--servers", &cluster.servers(), "--to", &to]);
        }
        (!leads).then_some(())
    });
    cluster.nodes[position].kill();
    wipe(&cluster.nodes[position]);
    cluster.nodes[position].start();
}

fn member(arguments: &[&str], servers: &str) -> CommandOutput {
    run(&[&["member"], arguments, &["--servers", servers, "--json"]].concat())
}

fn list(cluster: &TestCluster) -> Value {
    member(&["list"], &cluster.servers()).expect_code(0).json()
}

fn row(list: &Value, node: u16) -> Value {
    let rows = list["members"].as_array().unwrap();
    rows.iter()
        .find(|row| row["node_id"] == node)
        .unwrap_or_else(|| panic!("no node {node} in {list}"))
        .clone()
}

struct Load {
    is_over: Arc<AtomicBool>,
    thread: JoinHandle<(Vec<u8>, CommandOutput)>,
}

impl Load {
    fn start(cluster: &TestCluster) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let servers = cluster.servers();
        let end = Arc::clone(&is_over);
        let thread = std::thread::spawn(move || {
            let mut publisher = spawn(&["publish", "--servers", &servers, "--topic", "t"]);
            let mut lines = Vec::new();
            while !end.load(Ordering::Relaxed) {
                let from = lines.len();
                for line in 0..50 {
                    lines.extend_from_slice(format!("{from}-{line} {}\n", "load ".repeat(60)).as_bytes());
                }
                publisher.feed(&lines[from..]);
                std::thread::sleep(Duration::from_millis(5));
            }
            (lines, publisher.wait())
        });
        Self { is_over, thread }
    }

    /// Stops publishing. Returns the events, all of which are acknowledged.
    fn end(self) -> Vec<u8> {
        self.is_over.store(true, Ordering::Relaxed);
        let (lines, ended) = self.thread.join().unwrap();
        ended.expect_code(0);
        lines
    }
}

#[test]
fn wiped_node_is_replaced_under_load() {
    let mut cluster = TestCluster::start(3);
    cluster.publish("before\n");
    let load = Load::start(&cluster);
    let leader = cluster.leader();
    let wiped = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    let id = cluster.nodes[wiped].id;
    cluster.nodes[wiped].kill();
    let incarnation = wipe(&cluster.nodes[wiped]);
    cluster.nodes[wiped].launch();
    let seen = wait_for("the leader sees the new incarnation", || {
        let row = row(&list(&cluster), id);
        (!row["new_incarnation"].is_null()).then_some(row)
    });
    assert_eq!((&seen["new_incarnation"], &seen["role"]), (&Value::from(&incarnation[..]), &"voter".into()));
    assert_eq!(seen["connected"], false, "{seen}");
    let done = member(&["replace", "--node", &id.to_string()], &cluster.servers()).expect_code(0);
    assert!(done.stderr.contains("learner") && done.stderr.contains("voter"), "{}", done.stderr);
    assert_eq!(
        (&done.json()["role"], &done.json()["incarnation"]),
        (&"voter".into(), &Value::from(incarnation))
    );
    // Repeating a finished change succeeds.
    member(&["promote", "--node", &id.to_string()], &cluster.servers()).expect_code(0);
    // Without the old leader, the cluster needs the vote and the log of the replaced node.
    cluster.nodes[leader].kill();
    wait_for("another leader", || {
        let rows = cluster.status();
        [wiped, other].iter().any(|&position| rows[position]["role"] == "leader").then_some(())
    });
    std::thread::sleep(Duration::from_millis(300));
    let lines = load.end();
    cluster.nodes[leader].start();
    let input = [b"before\n", &lines[..]].concat();
    let all = list(&cluster);
    assert!(all["members"].as_array().unwrap().iter().all(|row| row["role"] == "voter"), "{all}");
    cluster.assert_events(&input);
    cluster.stop_and_verify();
}

/// Each new node knows only the first one. The other addresses come from the cluster.
#[test]
fn cluster_grows_and_shrinks_under_load() {
    let mut cluster = TestCluster::start(1);
    let load = Load::start(&cluster);
    let second = cluster.add_node();
    let third = cluster.add_node();
    // The first node leads. It hands over, and is refused afterwards, also after a restart.
    member(&["remove", "--node", "1"], &cluster.servers()).expect_code(0);
    let lines = load.end();
    // It learns this while it runs, and again after a restart.
    for _ in 0..2 {
        let removed = wait_for("the removed node is refused", || {
            cluster.nodes[0]
                .stderr()
                .contains("removed from the cluster")
                .then(|| cluster.status()[0].clone())
        });
        assert_eq!(removed["leader_id"], Value::Null, "{removed}");
        let status = run(&["status", "--servers", &cluster.servers()]).text();
        assert!(status.contains("\nnode 1: no member of the cluster. "), "{status}");
        cluster.nodes[0].stop();
        cluster.nodes[0].start();
    }
    let members = member(&["list"], &cluster.server(second)).expect_code(0).json();
    let rows = members["members"].as_array().unwrap();
    let voters: Vec<_> = rows.iter().map(|row| (row["node_id"].as_u64().unwrap(), &row["role"])).collect();
    assert_eq!(voters, [(2, &"voter".into()), (3, &"voter".into())]);
    // It comes back with a new data directory. Its settings know only itself, and the other nodes remember the old directory.
    let others = [cluster.server(second), cluster.server(third)].join(",");
    let first = &mut cluster.nodes[0];
    first.kill();
    fs::remove_dir_all(&first.data_dir).unwrap();
    let settings = Settings::from_file(&first.config).unwrap();
    let with_second =
        [settings.own().clone(), Settings::from_file(&cluster.nodes[second].config).unwrap().own().clone()];
    fs::write(
        &cluster.nodes[0].config,
        Settings { nodes: with_second.to_vec(), ..settings.clone() }.render(),
    )
    .unwrap();
    run(&["format", "--join", "--config", cluster.nodes[0].config()]).expect_code(0);
    cluster.nodes[0].start();
    let client = settings.own().client.to_string();
    let peer = settings.own().peer.to_string();
    member(&["add", "--node", "1", "--client", &client, "--peer", &peer], &others).expect_code(0);
    cluster.leader();
    cluster.assert_events(&lines);
    assert_eq!((second, third), (1, 2));
    cluster.stop_and_verify();
}

#[test]
fn pitfall_48_wiped_and_stale_nodes_elect_nobody() {
    let mut cluster = TestCluster::start(3);
    cluster.publish("first\n");
    cluster.wait_in_sync();
    let leader = cluster.leader();
    let wiped = (leader + 1) % 3;
    let stale = (leader + 2) % 3;
    cluster.nodes[stale].kill();
    cluster.publish("acknowledged by two\n");
    cluster.nodes[wiped].kill();
    cluster.nodes[leader].kill();
    wipe(&cluster.nodes[wiped]);
    cluster.nodes[stale].start();
    cluster.nodes[wiped].start();
    // Two of three nodes run, but neither has the acknowledged event.
    assert_no_leader(&cluster, &[0, 1, 2]);
    let id = cluster.nodes[wiped].id.to_string();
    let refused = member(&["replace", "--node", &id, "--timeout", "3s"], &cluster.servers());
    refused.expect_code(3).expect_line("no leader");
    // The wiped node reports which node refuses it, and does not wait for a new cluster.
    let stderr = cluster.nodes[wiped].wait_log("it was refused by node");
    let by = format!("takes no part: it was refused by node {}, whose cluster", cluster.nodes[stale].id);
    let advice = format!("`tercet member replace --servers LIST --node {id}`");
    assert!(stderr.lines().any(|line| line.contains(&by) && line.contains(&advice)), "{stderr}");
    assert!(!stderr.contains("a new cluster starts"), "{stderr}");
    // It tries to connect twice a second, but logs the failure once.
    let stale = cluster.nodes[stale].id;
    let dialled = format!("cannot connect to node {stale} at 127.0.0.1:");
    let refused = format!(": node {stale} refuses this node: ");
    let warnings = stderr.lines().filter(|line| line.contains(&dialled) && line.contains(&refused));
    assert_eq!(warnings.count(), 1, "{stderr}");
    let status = run(&["status", "--servers", &cluster.servers()]).expect_code(3);
    let text = status.text();
    assert!(text.contains(&format!("\nnode {id}: excluded: another data directory than before. ")), "{text}");
    assert!(text.contains(&advice), "{text}");
    cluster.nodes[leader].start();
    cluster.publish("after\n");
    member(&["replace", "--node", &id], &cluster.servers()).expect_code(0);
    cluster.assert_events(b"first\nacknowledged by two\nafter\n");
    cluster.stop_and_verify();
}

/// Waits for many election timeouts. None of these nodes may become leader.
fn assert_no_leader(cluster: &TestCluster, positions: &[usize]) {
    for _ in 0..40 {
        let rows = cluster.status();
        assert!(positions.iter().all(|&position| rows[position]["role"] != "leader"), "{rows:?}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn pitfall_48_new_cluster_needs_all_voters() {
    let mut cluster = TestCluster::start(3);
    cluster.kill_and_restart();
    for node in &mut cluster.nodes {
        node.kill();
        wipe(node);
    }
    // No peer has seen this start of node 3. So a copy of its data directory is accepted later.
    cluster.nodes[2].start();
    cluster.nodes[2].kill();
    let blank = cluster.path("blank");
    copy_dir(&cluster.nodes[2].data_dir, &blank);
    // A new cluster needs connections to all voters. If two of three were enough, a wiped node and the third one could
    // start another cluster later.
    cluster.nodes[0].start();
    cluster.nodes[1].start();
    wait_for("two connected nodes", || {
        (cluster.status()[0]["counters"]["batcher_voters_unmet"] == 1).then_some(())
    });
    // The node remembers its contacts. After a restart it reports only the missing one.
    cluster.nodes[0].kill();
    cluster.nodes[0].start();
    assert_no_leader(&cluster, &[0, 1]);
    let stderr = cluster.nodes[0].wait_log("waiting for node 3:");
    let shown = run(&["status", "--servers", &cluster.server(0)]).expect_code(3).text();
    assert!(shown.contains("waiting for nodes"), "{shown}");
    assert!(stderr.contains("waiting for node 3:") && !stderr.contains("waiting for node 2"), "{stderr}");
    cluster.nodes[2].start();
    cluster.leader();
    cluster.publish("acknowledged\n");
    cluster.wait_in_sync();
    for node in &mut cluster.nodes {
        node.kill();
    }
    // Node 3 returns to its state before the first contact, and node 2 loses its data directory.
    fs::remove_dir_all(&cluster.nodes[2].data_dir).unwrap();
    copy_dir(&blank, &cluster.nodes[2].data_dir);
    wipe(&cluster.nodes[1]);
    cluster.nodes[1].start();
    cluster.nodes[2].start();
    assert_no_leader(&cluster, &[1, 2]);
    cluster.nodes[0].start();
    cluster.publish("after\n");
    member(&["replace", "--node", "2"], &cluster.servers()).expect_code(0);
    cluster.wait_in_sync();
    // With two lost data directories, a cluster of three must not elect a leader.
    for node in &mut cluster.nodes {
        node.kill();
    }
    let kept = [0, 1].map(|position: usize| cluster.path(&format!("kept-{position}")));
    for (position, kept) in kept.iter().enumerate() {
        fs::rename(&cluster.nodes[position].data_dir, kept).unwrap();
        fs::create_dir(&cluster.nodes[position].data_dir).unwrap();
        wipe(&cluster.nodes[position]);
        cluster.nodes[position].start();
    }
    assert_no_leader(&cluster, &[0, 1]);
    cluster.nodes[2].start();
    assert_no_leader(&cluster, &[0, 1, 2]);
    for (position, kept) in kept.iter().enumerate() {
        cluster.nodes[position].kill();
        fs::remove_dir_all(&cluster.nodes[position].data_dir).unwrap();
        fs::rename(kept, &cluster.nodes[position].data_dir).unwrap();
        cluster.nodes[position].start();
    }
    cluster.assert_events(b"acknowledged\nafter\n");
    cluster.stop_and_verify();
}

#[test]
fn replaced_incarnation_stays_excluded() {
    let mut cluster = TestCluster::start(3);
    cluster.publish("first\n");
    cluster.wait_in_sync();
    let leader = cluster.leader();
    let wiped = (leader + 1) % 3;
    let id = cluster.nodes[wiped].id.to_string();
    assert_eq!(cluster.nodes[wiped].stop(), Some(0));
    let kept = cluster.path("old-disk");
    fs::rename(&cluster.nodes[wiped].data_dir, &kept).unwrap();
    fs::create_dir(&cluster.nodes[wiped].data_dir).unwrap();
    let incarnation = wipe(&cluster.nodes[wiped]);
    cluster.nodes[wiped].start();
    let servers = cluster.servers();
    member(&["replace", "--node", &id, "--incarnation", &incarnation], &servers).expect_code(0);
    cluster.publish("second\n");
    cluster.wait_in_sync();
    cluster.kill_and_restart();
    cluster.leader();
    cluster.publish("third\n");
    cluster.wait_in_sync();
    // The node restarts with its old data directory. Its incarnation was replaced, so the others refuse it.
    assert_eq!(cluster.nodes[wiped].stop(), Some(0));
    let newer = cluster.path("newer-disk");
    fs::rename(&cluster.nodes[wiped].data_dir, &newer).unwrap();
    fs::rename(&kept, &cluster.nodes[wiped].data_dir).unwrap();
    cluster.nodes[wiped].launch();
    let id = cluster.nodes[wiped].id;
    let row = wait_for("the leader sees the old incarnation", || {
        let row = row(&list(&cluster), id);
        (!row["new_incarnation"].is_null()).then_some(row)
    });
    assert_eq!((&row["role"], &row["connected"]), (&"voter".into(), &false.into()), "{row}");
    let refused = member(&["replace", "--node", &id.to_string()], &servers).expect_code(1);
    assert!(refused.stderr.contains("was used before (its log ends at index "), "{}", refused.stderr);
    cluster.publish("fourth\n");
    let status = cluster.status();
    assert!(status[wiped]["last_offset"].as_u64().unwrap() < 4, "a replaced incarnation receives no entries");
    cluster.nodes[wiped].kill();
    fs::remove_dir_all(&cluster.nodes[wiped].data_dir).unwrap();
    fs::rename(&newer, &cluster.nodes[wiped].data_dir).unwrap();
    cluster.nodes[wiped].start();
    cluster.assert_events(b"first\nsecond\nthird\nfourth\n");
    cluster.stop_and_verify();
}

#[test]
fn invalid_member_changes_are_refused() {
    let mut cluster = TestCluster::start(3);
    cluster.publish("first\n");
    let leader = cluster.leader();
    let wiped = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    let id = |position: usize| cluster.nodes[position].id.to_string();
    let leader_id = id(leader);
    let wiped_id = id(wiped);
    let servers = cluster.servers();
    let before = list(&cluster);
    let refused = |arguments: &[&str], code: i32, line: &str| {
        member(arguments, &servers).expect_code(code).expect_line(line);
    };
    refused(&["replace", "--node", "9"], 1, "no member");
    refused(&["promote", "--node", "9"], 1, "no member");
    refused(&["replace", "--node", &leader_id], 1, "is the leader");
    refused(&["replace", "--node", "0"], 2, "--node");
    refused(&["replace", "--node", "1", "--incarnation", "xyz"], 2, "32 hexadecimal digits");
    member(&["list", "--timeout", "300ms"], &unused_address()).expect_code(3).expect_line("reachable");
    let works = "is connected with its old data directory";
    let waited = member(&["replace", "--node", &wiped_id, "--timeout", "2s"], &servers).expect_code(3);
    assert!(waited.stderr.contains(works), "{}", waited.stderr);
    // The address of any node is enough.
    member(&["list"], &cluster.server(other)).expect_code(0);
    // One other node is stopped. Without the replaced node, the leader could commit nothing.
    let strange = "0123456789abcdef0123456789abcdef";
    cluster.nodes[other].signal(Signal::STOP);
    let alone = wait_for("the leader reports a lost connection", || {
        let row = row(&list(&cluster), cluster.nodes[other].id);
        (row["connected"] == false).then_some(row)
    });
    assert_eq!(alone["role"], "voter");
    refused(
        &["replace", "--node", &wiped_id, "--incarnation", strange, "--timeout", "2s"],
        3,
        "no quorum without node",
    );
    cluster.nodes[other].signal(Signal::CONT);
    // A connected or paused node is not replaced by an incarnation that has never connected.
    refused(&["replace", "--node", &wiped_id, "--incarnation", strange, "--timeout", "5s"], 3, works);
    cluster.nodes[wiped].signal(Signal::STOP);
    wait_for("the leader reports a lost connection", || {
        (row(&list(&cluster), cluster.nodes[wiped].id)["connected"] == false).then_some(())
    });
    let named = ["replace", "--node", &wiped_id, "--incarnation", strange, "--timeout", "2s"];
    let unseen = member(&named, &servers).expect_code(3);
    let line = format!("incarnation {strange} of node {wiped_id} has not connected");
    assert!(unseen.stderr.contains(&line), "{}", unseen.stderr);
    cluster.nodes[wiped].signal(Signal::CONT);
    let after = list(&cluster);
    assert_eq!(after["configuration_index"], before["configuration_index"], "{after}");
    cluster.publish("second\n");
    cluster.assert_events(b"first\nsecond\n");
    cluster.stop_and_verify();
}

/// Two of three machines lose committed entries that they had not flushed, and then elect a leader. The third node
/// still has these entries.
#[test]
fn extra_committed_entries_need_accept_loss() {
    let mut cluster = TestCluster::start_with(3, |settings| settings.log.durability = Durability::Memory);
    cluster.publish("kept\n");
    cluster.wait_in_sync();
    let stop_all = |cluster: &mut TestCluster| {
        for node in &mut cluster.nodes {
            assert_eq!(node.stop(), Some(0));
        }
    };
    stop_all(&mut cluster);
    for position in [0, 1] {
        let log = cluster.nodes[position].data_dir.join("group-0");
        copy_dir(&log, &cluster.path(&format!("log-{position}")));
    }
    for node in &mut cluster.nodes {
        node.launch();
    }
    cluster.leader();
    cluster.publish("lost\nlost too\n");
    cluster.wait_in_sync();
    stop_all(&mut cluster);
    // Two nodes get back their old logs. Their hard state stays, because it is always flushed.
    for position in [0, 1] {
        let log = cluster.nodes[position].data_dir.join("group-0");
        fs::remove_dir_all(&log).unwrap();
        copy_dir(&cluster.path(&format!("log-{position}")), &log);
        cluster.nodes[position].start();
    }
    cluster.leader();
    cluster.publish("what came instead\n");
    cluster.nodes[2].launch();
    assert_eq!(cluster.nodes[2].wait_end(), Some(4));
    let stderr = cluster.nodes[2].stderr();
    let last = stderr.lines().last().unwrap();
    assert!(last.contains("member replace") && last.contains("loss was accepted"), "{stderr}");
    assert!(!stderr.contains("panicked"), "{stderr}");
    // Every start fails until the operator accepts the loss.
    cluster.nodes[2].launch();
    assert_eq!(cluster.nodes[2].wait_end(), Some(4));
    cluster.nodes[2].launch_with(&["--accept-loss"]);
    cluster.nodes[2].wait_ready();
    cluster.wait_in_sync();
    // The decision survives a crash.
    cluster.nodes[2].kill();
    cluster.nodes[2].start();
    cluster.publish("and on\n");
    cluster.assert_events(b"kept\nwhat came instead\nand on\n");
    cluster.stop_and_verify();
}

/// The log ends with the leader's checkpoint, so the new node has no entry to flush.
#[test]
fn node_is_replaced_from_checkpoint_alone() {
    let mut cluster = TestCluster::start_with(3, |settings| {
        settings.log.retention_bytes = Some(8 << 20);
        settings.log.retention_slack_bytes = Some(8 << 20);
    });
    let lines: String = (0..40 * 64).map(|line| format!("{line:08} {}\n", "x".repeat(16 << 10))).collect();
    cluster.publish(&lines);
    cluster.wait_in_sync();
    cluster.wait_deleted(1);
    let wiped = (cluster.leader() + 1) % 3;
    let id = cluster.nodes[wiped].id.to_string();
    cluster.nodes[wiped].kill();
    let incarnation = wipe(&cluster.nodes[wiped]);
    // The node connects once, and is down while the change is committed.
    let named = ["replace", "--node", &id, "--incarnation", &incarnation, "--timeout", "3s"];
    wait_for("a learner that is away", || {
        if row(&list(&cluster), cluster.nodes[wiped].id)["incarnation"] == incarnation[..] {
            return Some(());
        }
        cluster.nodes[wiped].launch();
        wait_for("an attempt to connect", || {
            let row = row(&list(&cluster), cluster.nodes[wiped].id);
            (row["new_incarnation"] == incarnation[..]).then_some(())
        });
        cluster.nodes[wiped].kill();
        // On a slow machine, the leader may have forgotten the attempt. Then try again.
        let stderr = member(&named, &cluster.servers()).expect_code(3).stderr;
        stderr.contains("learner").then_some(())
    });
    cluster.nodes[wiped].start();
    let rows = cluster.wait_in_sync();
    wait_for("the learner reports a flushed log", || {
        let flushed = cluster.status()[wiped]["flushed_index"].as_u64();
        (flushed >= rows[wiped]["last_index"].as_u64()).then_some(())
    });
    member(&["promote", "--node", &id, "--timeout", "5s"], &cluster.servers()).expect_code(0);
    let stderr = cluster.nodes[wiped].wait_log("restored from");
    assert!(stderr.contains("restored from the leader's checkpoint"), "{stderr}");
}

/// Replaces the data directories of all nodes, one by one. New nodes must receive all retained events.
#[test]
fn retained_events_survive_replacing_all_nodes() {
    const KEPT_BYTES: usize = 16 << 20;
    let mut cluster = TestCluster::start_with(3, |settings| {
        settings.log.retention_bytes = Some(KEPT_BYTES as u64);
        settings.log.retention_slack_bytes = Some(KEPT_BYTES as u64);
    });
    let lines: String = (0..60 * 64).map(|line| format!("{line:08} {}\n", "x".repeat(16 << 10))).collect();
    cluster.publish(&lines);
    let before = cluster.wait_log_start();
    let read = |cluster: &TestCluster, position: usize| {
        let server = cluster.server(position);
        run(&["subscribe", "--servers", &server, "--until-end", "--json"]).expect_code(0).stdout
    };
    let from = &before[0]["first_offset"];
    let kept = read(&cluster, 0);
    assert!(*from != 1 && kept.len() > KEPT_BYTES, "{from}: {} bytes", kept.len());
    for position in 0..3 {
        lose_disk(&mut cluster, position);
        let id = cluster.nodes[position].id.to_string();
        let servers = cluster.servers();
        let replacing = spawn(&["member", "replace", "--node", &id, "--servers", &servers]);
        // The node restarts while it still receives entries, once after a clean stop and twice after a crash.
        let line = "restored from the leader's checkpoint";
        wait_for("a log from a checkpoint", || cluster.nodes[position].stderr().contains(line).then_some(()));
        if position == 1 {
            assert_eq!(cluster.nodes[position].stop(), Some(0));
        } else {
            cluster.nodes[position].kill();
        }
        cluster.nodes[position].start();
        replacing.wait().expect_code(0);
    }
    cluster.wait_in_sync();
    cluster.kill_and_restart();
    cluster.wait_in_sync();
    // The leader applies retention every second. Wait for it, so that the log start does not move while events are
    // read.
    std::thread::sleep(Duration::from_millis(2500));
    for (position, row) in cluster.wait_in_sync().iter().enumerate() {
        assert_eq!(row["producers_checksum"], before[0]["producers_checksum"], "node {}", position + 1);
        // Retention deletes whole segments, and nodes may have different segments. So a node may have fewer events than
        // before, but never less than the settings require.
        let first = &row["first_offset"];
        let has = read(&cluster, position);
        assert!(has.len() > KEPT_BYTES && kept.ends_with(&has), "node {}: from {first}", position + 1);
    }
}

/// A node is damaged and down until the others have trimmed the damaged entries. No peer can repair it, so it must be
/// replaced.
#[test]
fn node_with_unrepairable_damage_is_replaced() {
    const SEGMENT_BYTES: u64 = 8 << 20;
    let mut cluster = TestCluster::start_with(3, |settings| {
        settings.log.retention_bytes = Some(SEGMENT_BYTES);
        settings.log.retention_slack_bytes = Some(SEGMENT_BYTES);
    });
    let lines = |from: usize, mib: usize| -> String {
        (from..from + mib * 64).map(|line| format!("{line:08} {}\n", "x".repeat(16 << 10))).collect()
    };
    cluster.publish(lines(0, 20));
    cluster.wait_in_sync();
    let away = (cluster.leader() + 1) % 3;
    let id = cluster.nodes[away].id.to_string();
    assert_eq!(cluster.nodes[away].stop(), Some(0));
    let log = cluster.nodes[away].data_dir.join("group-0");
    let name = |file: std::io::Result<fs::DirEntry>| file.unwrap().file_name().into_string().unwrap();
    let mut segments: Vec<String> =
        fs::read_dir(&log).unwrap().map(name).filter(|name| name.starts_with("seg-")).collect();
    segments.sort();
    let file = fs::File::options().read(true).write(true).open(log.join(&segments[0])).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, SEGMENT_BYTES / 2).unwrap();
    file.write_all_at(&[byte[0] ^ 4], SEGMENT_BYTES / 2).unwrap();
    cluster.publish(lines(20 * 64, 60));
    // A repair can use deleted entries until their file is gone.
    wait_for("the end of the other copies", || {
        let has_file =
            |place: usize| cluster.nodes[place % 3].data_dir.join("group-0").join(&segments[0]).exists();
        (!has_file(away + 1) && !has_file(away + 2)).then_some(())
    });
    cluster.nodes[away].launch();
    assert_eq!(cluster.nodes[away].wait_end(), Some(4));
    let stderr = cluster.nodes[away].stderr();
    let last = stderr.lines().last().unwrap();
    assert!(last.contains(&segments[0]) && last.contains("tercet member replace"), "{stderr}");
    wipe(&cluster.nodes[away]);
    cluster.nodes[away].start();
    member(&["replace", "--node", &id], &cluster.servers()).expect_code(0);
    cluster.publish("after\n");
    let rows = cluster.wait_in_sync();
    assert!(rows.iter().all(|row| row["log_checksum"] == rows[0]["log_checksum"]), "{rows:?}");
    assert!(rows.iter().all(|row| row["last_offset"] == 80 * 64 + 1), "{rows:?}");
    cluster.stop_and_verify();
}

/// Replaces every node, and the first one twice. Each new node reads old configurations with incarnations that no
/// longer exist.
#[test]
fn all_nodes_are_replaced_in_turn() {
    let mut cluster = TestCluster::start(3);
    let mut input = String::new();
    let more = |cluster: &TestCluster, input: &mut String| {
        let lines: String = (0..200).map(|line| format!("{} {line}\n", input.len())).collect();
        cluster.publish(&lines);
        input.push_str(&lines);
    };
    more(&cluster, &mut input);
    for position in [0, 1, 2, 0] {
        lose_disk(&mut cluster, position);
        let id = cluster.nodes[position].id.to_string();
        member(&["replace", "--node", &id], &cluster.servers()).expect_code(0);
        more(&cluster, &mut input);
        cluster.wait_in_sync();
        cluster.kill_and_restart();
    }
    more(&cluster, &mut input);
    cluster.assert_events(input.as_bytes());
    cluster.stop_and_verify();
}
