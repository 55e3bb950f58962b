//! Damage below the watermark on real nodes. A node repairs damaged entries with copies from its peers before it votes.
//! If no peer has an intact copy, it stops and names file and position.

#![allow(clippy::unwrap_used)]

use std::assert_matches;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rustix::process::Signal;
use tercet::base::prng::Prng;
use tercet::entry::EntryView;
use tercet::log::layout::{ENTRIES_POSITION, SegmentHeader};
use tercet::log::{LogOptions, RealDisk, verify};

use crate::cluster::{TestCluster, run, wait_for};

#[derive(Clone, Debug)]
struct EntryLocation {
    index: u64,
    file: PathBuf,
    position: u64,
    bytes: u64,
}

/// The locations of all entries of a stopped node, in order.
fn locations(data_dir: &Path) -> Vec<EntryLocation> {
    let options = LogOptions::new(tercet::lifecycle::GROUP, 8 << 20).unwrap();
    let mut sizes = Vec::new();
    let report = verify(&RealDisk, data_dir, &options, &mut |entry: &EntryView<'_>, _| {
        sizes.push(entry.bytes().len() as u64);
    })
    .unwrap();
    let mut locations = Vec::new();
    for segment in &report.segments {
        let mut position = ENTRIES_POSITION;
        for index in segment.base_index.0..=segment.last_index.0 {
            let bytes = sizes[index as usize - 1];
            locations.push(EntryLocation { index, file: segment.file.clone(), position, bytes });
            position += bytes;
        }
    }
    locations
}

fn flip(file: &Path, position: u64) {
    let file = fs::File::options().read(true).write(true).open(file).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, position).unwrap();
    file.write_all_at(&[byte[0] ^ 4], position).unwrap();
    file.sync_all().unwrap();
}

impl EntryLocation {
    /// Flips a bit in the middle of the entry. A second call repairs it.
    fn damage(&self) {
        flip(&self.file, self.position + self.bytes / 2);
    }
}

/// A cluster with about 20 MB in several segments and a small last batch. The watermark covers all of it after a
/// second.
fn filled() -> (TestCluster, Vec<u8>) {
    let cluster = TestCluster::start(3);
    let mut input = Vec::new();
    for line in 0..20_000 {
        input.extend_from_slice(format!("{line:06} {}\n", "tercet ".repeat(140)).as_bytes());
    }
    cluster.publish(&input);
    cluster.publish(b"the last batch\n");
    input.extend_from_slice(b"the last batch\n");
    cluster.wait_in_sync();
    std::thread::sleep(std::time::Duration::from_millis(1200));
    (cluster, input)
}

fn counter(row: &serde_json::Value, name: &str) -> u64 {
    row[name].as_u64().unwrap_or_else(|| panic!("no {name} in {row}"))
}

#[test]
fn pitfall_61_damage_is_repaired_at_start() {
    let (mut cluster, input) = filled();
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    assert_eq!(cluster.nodes[follower].stop(), Some(0));
    let locations = locations(&cluster.nodes[follower].data_dir);
    let sealed = &locations[locations.len() / 3];
    assert_ne!(sealed.file, locations[locations.len() - 1].file, "several segments");
    sealed.damage();
    locations[locations.len() - 1].damage();
    cluster.nodes[follower].start();
    cluster.nodes[follower].wait_log("repaired");
    // Without the leader, the repaired node is needed for a quorum.
    cluster.nodes[leader].kill();
    cluster.publish(b"after the damage\n");
    let input = [&input[..], b"after the damage\n"].concat();
    cluster.nodes[leader].start();
    cluster.assert_events(&input);
    cluster.stop_and_verify();
}

#[test]
fn three_damaged_nodes_repair_each_other() {
    let (mut cluster, input) = filled();
    let mut all = Vec::new();
    for node in &mut cluster.nodes {
        assert_eq!(node.stop(), Some(0));
        all.push(locations(&node.data_dir));
    }
    for (which, locations) in all.iter().enumerate() {
        // Damage different entries on each node, including the configuration.
        for location in locations.iter().filter(|location| location.index % 3 == which as u64).step_by(5) {
            location.damage();
        }
    }
    for node in &mut cluster.nodes {
        node.launch();
    }
    for node in &mut cluster.nodes {
        node.wait_ready();
    }
    cluster.assert_events(&input);
    cluster.stop_and_verify();
}

#[test]
fn pitfall_63_unrepairable_entry_stops_all_nodes() {
    let (mut cluster, _) = filled();
    let mut damaged = Vec::new();
    for node in &mut cluster.nodes {
        assert_eq!(node.stop(), Some(0));
        let locations = locations(&node.data_dir);
        let location = locations[10].clone();
        location.damage();
        damaged.push(location);
    }
    for node in &mut cluster.nodes {
        node.launch();
    }
    for (node, location) in cluster.nodes.iter_mut().zip(&damaged) {
        assert_eq!(node.wait_end(), Some(4), "{}", node.stderr());
        let stderr = node.stderr();
        let last = stderr.lines().last().unwrap();
        assert!(last.contains(location.file.to_str().unwrap()), "{last}");
        assert!(last.contains(&format!("at byte {}", location.position)), "{last}");
    }
    // The nodes changed nothing. Without the damage, they start again.
    for (node, location) in cluster.nodes.iter_mut().zip(&damaged) {
        location.damage();
        node.launch();
    }
    cluster.nodes.iter_mut().for_each(crate::cluster::TestNode::wait_ready);
    cluster.wait_in_sync();
}

#[test]
fn damaged_node_waits_for_a_peer() {
    let (mut cluster, input) = filled();
    for node in &mut cluster.nodes {
        assert_eq!(node.stop(), Some(0));
    }
    locations(&cluster.nodes[0].data_dir)[7].damage();
    cluster.nodes[0].launch();
    let row = wait_for("a status of the damaged node", || {
        let row = cluster.status()[0].clone();
        row["error"].is_null().then_some(row)
    });
    assert_eq!((&row["role"], counter(&row, "mending_entries")), (&"learner".into(), 1), "{row}");
    let table = run(&["status", "--servers", &cluster.server(0)]).text();
    assert!(table.contains("repairing"), "{table}");
    cluster.nodes[1].start();
    cluster.nodes[0].wait_ready();
    assert_eq!(counter(&cluster.status()[0], "mending_entries"), 0);
    cluster.nodes[2].start();
    cluster.assert_events(&input);
    cluster.stop_and_verify();
}

#[test]
fn damaged_uncommitted_entries_are_truncated() {
    let mut cluster = TestCluster::start(3);
    let servers = cluster.servers();
    let arguments = ["publish", "--servers", &servers, "--topic", "t", "--producer", "p"];
    let mut publisher = crate::cluster::spawn(&arguments);
    let mut input = Vec::new();
    let mut send = |input: &mut Vec<u8>, line: &str| {
        publisher.feed(line.as_bytes());
        input.extend_from_slice(line.as_bytes());
    };
    send(&mut input, "on all nodes\n");
    wait_for("an event on all nodes", || {
        cluster.wait_in_sync().iter().all(|row| row["last_offset"] == 1).then_some(())
    });
    // Stop both followers, so that only the leader writes the next entry. Try again if the leader steps down before.
    let (leader, others) = loop {
        let leader = cluster.leader();
        let others = [(leader + 1) % 3, (leader + 2) % 3];
        // Wait for the event of an earlier attempt, which the followers may still receive.
        let sent = input.iter().filter(|byte| **byte == b'\n').count();
        wait_for("all events on all nodes", || {
            cluster.wait_in_sync().iter().all(|row| row["last_offset"] == sent).then_some(())
        });
        let before = entry_bytes(&cluster, leader);
        others.iter().for_each(|other| cluster.nodes[*other].signal(Signal::STOP));
        send(&mut input, "on the leader\n");
        let is_written = (0..200).any(|_| {
            std::thread::sleep(std::time::Duration::from_millis(10));
            entry_bytes(&cluster, leader) > before
        });
        if is_written {
            break (leader, others);
        }
        others.iter().for_each(|other| cluster.nodes[*other].signal(Signal::CONT));
    };
    publisher.end_input();
    // After an idle second, the watermark covers the entry.
    std::thread::sleep(std::time::Duration::from_millis(1500));
    cluster.nodes[leader].kill();
    for other in others {
        cluster.nodes[other].kill();
    }
    let locations = locations(&cluster.nodes[leader].data_dir);
    locations[locations.len() - 1].damage();
    for node in &mut cluster.nodes {
        node.launch();
    }
    for node in &mut cluster.nodes {
        node.wait_ready();
    }
    let ended = publisher.wait();
    ended.expect_code(0);
    let stderr = cluster.nodes[leader].wait_log("never committed");
    assert!(stderr.contains("were never committed"), "{stderr}");
    cluster.assert_events(&input);
    cluster.stop_and_verify();
}

/// The position of the last byte in the newest segment that is not zero.
fn entry_bytes(cluster: &TestCluster, leader: usize) -> usize {
    let dir = cluster.nodes[leader].data_dir.join("group-0");
    let mut files: Vec<PathBuf> = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "log"));
    files.sort();
    let bytes = fs::read(files.last().unwrap()).unwrap();
    bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0)
}

#[test]
fn damage_found_later_is_repaired() {
    let (mut cluster, input) = filled();
    let leader = cluster.leader();
    let dir = cluster.nodes[leader].data_dir.clone();
    // The node runs. The first entries are no longer in memory.
    let files = fs::read_dir(dir.join("group-0")).unwrap().map(|file| file.unwrap().path());
    let first = files.filter(|file| file.extension().is_some_and(|kind| kind == "log")).min().unwrap();
    let head = fs::read(&first).unwrap();
    assert_matches!(SegmentHeader::decode(&head), tercet::log::layout::HeaderFound::Good(_));
    flip(&first, ENTRIES_POSITION + 100_000);
    // The node detects the damage when it reads the entry. The client may continue with another node.
    let _ = run(&["subscribe", "--servers", &cluster.server(leader), "--topic", "t", "--until-end"]);
    wait_for("a repaired node", || cluster.nodes[leader].stderr().contains("repaired").then_some(()));
    wait_for("a second start of the node", || {
        let ready = cluster.nodes[leader].stderr().lines().filter(|line| *line == "node is ready").count();
        (ready == 2).then_some(())
    });
    cluster.assert_events(&input);
    cluster.stop_and_verify();
}

#[test]
fn damage_in_old_segments_is_repaired() {
    let mut cluster = TestCluster::start(3);
    // A start reads only the last 128 MiB. The node checks older entries in the background.
    let line = "tercet ".repeat(7_000);
    let lines = (0..3_000).map(|number| format!("{number:06} {line}\n"));
    cluster.publish(lines.collect::<String>().as_bytes());
    cluster.wait_in_sync();
    let follower = (cluster.leader() + 1) % 3;
    assert_eq!(cluster.nodes[follower].stop(), Some(0));
    let dir = cluster.nodes[follower].data_dir.clone();
    locations(&dir)[3].damage();
    cluster.nodes[follower].start();
    wait_for("a repaired node", || cluster.nodes[follower].stderr().contains("log repaired").then_some(()));
    cluster.wait_in_sync();
    assert_eq!(cluster.nodes[follower].stop(), Some(0));
    run(&["log", "verify", "--data-dir", dir.to_str().unwrap()]).expect_code(0);
}

#[test]
fn missing_segment_is_rebuilt() {
    let (mut cluster, input) = filled();
    let follower = (cluster.leader() + 1) % 3;
    assert_eq!(cluster.nodes[follower].stop(), Some(0));
    let mut files: Vec<PathBuf> =
        locations(&cluster.nodes[follower].data_dir).into_iter().map(|p| p.file).collect();
    files.dedup();
    assert!(files.len() >= 3, "{files:?}");
    // Damage the first header and delete the second segment.
    flip(&files[0], 40);
    fs::remove_file(&files[1]).unwrap();
    cluster.nodes[follower].start();
    let stderr = cluster.nodes[follower].wait_log("repaired");
    assert!(stderr.contains("rebuilt the damaged header of") && stderr.contains("repaired"), "{stderr}");
    cluster.assert_events(&input);
    cluster.stop_and_verify();
}

/// Flips random bits in the files of a stopped follower. Then kills the leader, so that the cluster needs this
/// follower. Repeats this, and returns the number of flips.
fn random_flips(seed: u64, flips_min: u64) -> u64 {
    let mut prng = Prng::new(seed);
    let (mut cluster, mut input) = filled();
    let mut flips = 0;
    while flips < flips_min {
        let leader = cluster.leader();
        let node = (leader + 1 + prng.below(2) as usize) % 3;
        assert_eq!(cluster.nodes[node].stop(), Some(0));
        let locations = locations(&cluster.nodes[node].data_dir);
        let end = &locations[locations.len() - 1];
        for _ in 0..1 + prng.below(12) {
            // Any byte of a segment up to its last entry, including the header.
            let location = &locations[prng.below(locations.len() as u64) as usize];
            let last = if location.file == end.file {
                end.position + end.bytes
            } else {
                fs::metadata(&location.file).unwrap().len()
            };
            flip(&location.file, prng.below(last));
            flips += 1;
        }
        cluster.nodes[node].start();
        cluster.nodes[leader].kill();
        let line = format!("after {flips} flips\n");
        cluster.publish(line.as_bytes());
        input.extend_from_slice(line.as_bytes());
        cluster.nodes[leader].start();
        cluster.wait_in_sync();
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
    cluster.assert_events(&input);
    cluster.stop_and_verify();
    flips
}

#[test]
fn random_flips_lose_no_events() {
    let flips_min = std::env::var("MENDING_FLIPS").map_or(20, |count| count.parse().expect("a number"));
    let mut flips = 0;
    for seed in 100.. {
        flips += random_flips(seed, flips_min.min(25));
        println!("seed {seed}: {flips} flips");
        if flips >= flips_min {
            break;
        }
    }
}
