//! Archives on full and failing disks, erased events in recycled files, and nodes that were away during a loss.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;
use tercet::config::Settings;
use tercet::{Cluster, Event};

use crate::cluster::{CommandOutput, LIMIT, TestCluster, TestNode, copy_dir, run, spawn, wait_for};
use crate::needs::{Skip, require, skip};

fn keep_one_second(settings: &mut Settings) {
    settings.log.retention_age_ns = Some(1_000_000_000);
}

fn tercet_at(servers: &str, command: &str) -> CommandOutput {
    run(&[&Vec::from_iter(command.split(' '))[..], &["--servers", servers]].concat())
}

fn tercet(cluster: &TestCluster, command: &str) -> CommandOutput {
    tercet_at(&cluster.servers(), command)
}

/// Returns the offset of the order.
fn publish_order(servers: &str, body: &str) -> u64 {
    let cluster = Cluster::new(servers).expect("addresses").with_timeout(LIMIT);
    let mut publisher = cluster.anonymous_publisher().expect("a leader");
    publisher.publish(Event::new("orders", body)).expect("an order").offset.expect("a new event")
}

/// The files in a directory, and in those below it, that contain a text.
fn find_text(dir: &Path, text: &str) -> Vec<PathBuf> {
    let find = |path: PathBuf| match fs::read(&path) {
        Ok(bytes) if String::from_utf8_lossy(&bytes).contains(text) => vec![path],
        Err(_) if path.is_dir() => find_text(&path, text),
        _ => Vec::new(),
    };
    fs::read_dir(dir).into_iter().flatten().flatten().flat_map(|name| find(name.path())).collect()
}

fn archive_dir(node: &TestNode) -> PathBuf {
    node.data_dir.join("group-0/archive")
}

/// A directory takes the name of each new file of the archive. Returns its path.
fn block_archive(node: &TestNode) -> PathBuf {
    let draft = archive_dir(node).join("draft");
    wait_for("the end of a draft", || fs::create_dir_all(&draft).ok());
    draft
}

fn wait_until_erased(cluster: &TestCluster) {
    let is_gone = || tercet(cluster, "topic erase orders --all --json").json()["is_gone"] == true;
    wait_for("the last copy", || is_gone().then_some(()));
}

#[test]
fn erasure_reaches_recycled_segments() {
    let mut cluster = TestCluster::start_with(1, keep_one_second);
    tercet(&cluster, "topic keep orders --forever").expect_code(0);
    // The first file becomes the active segment, the second one the spare, and the third one waits. Later entries are too short to
    // overwrite the end of an order.
    for padding_bytes in [600_000, 400_000, 200_000] {
        let body = format!("{} secret", "x".repeat(padding_bytes));
        cluster.wait_deleted(publish_order(&cluster.servers(), &body));
    }
    let data_dir = cluster.nodes[0].data_dir.clone();
    let is_recycled = |path: &PathBuf| !path.starts_with(archive_dir(&cluster.nodes[0]));
    assert!(find_text(&data_dir, "secret").iter().any(is_recycled));

    tercet(&cluster, "topic erase orders --all --yes").expect_erased();
    cluster.nodes[0].kill();
    cluster.nodes[0].start();
    wait_until_erased(&cluster);
    assert_eq!(find_text(&data_dir, "secret"), [] as [PathBuf; 0]);

    cluster.wait_deleted(publish_order(&cluster.servers(), "later"));
    cluster.wait_deleted(publish_order(&cluster.servers(), "last"));
    wait_for("a recycled file", || {
        find_text(&data_dir, "last")
            .iter()
            .any(|path| !path.starts_with(data_dir.join("group-0/archive")))
            .then_some(())
    });
    assert_eq!(cluster.read(0, "orders"), b"later\nlast\n");
}

#[test]
fn late_dead_letter_leaves_no_bytes() {
    let cluster = TestCluster::start_with(1, keep_one_second);
    tercet(&cluster, "topic keep orders --forever").expect_code(0);
    let order = publish_order(&cluster.servers(), "secret");
    let mut slow =
        super::archive::client(&cluster).consumer("slow", tercet::StartAt::Earliest, "orders").unwrap();
    slow.begin(LIMIT).unwrap().unwrap();
    tercet(&cluster, "topic erase orders --all --yes").expect_erased();
    cluster.wait_deleted(order);
    let data_dir = &cluster.nodes[0].data_dir;
    wait_for("no copy", || find_text(data_dir, "secret").is_empty().then_some(()));
    for _ in 0..3 {
        cluster.wait_deleted(publish_order(&cluster.servers(), "later"));
    }
    slow.fail(tercet::Reject::new("secret")).and_then(|()| slow.flush()).unwrap();
    assert_eq!(find_text(data_dir, "secret"), [] as [PathBuf; 0]);
}

#[test]
fn leader_without_an_archive_hands_over() {
    let cluster = TestCluster::start_with(3, keep_one_second);
    tercet(&cluster, "topic keep orders --forever").expect_code(0);
    let old = cluster.leader();
    let draft = block_archive(&cluster.nodes[old]);
    cluster.wait_deleted(publish_order(&cluster.servers(), "first"));
    assert_ne!(cluster.leader(), old);
    let advice = wait_for("a finding", || {
        let status = tercet(&cluster, "status").text();
        status.contains("the archive can't be written").then_some(status)
    });
    assert!(!advice.contains("Without a majority"), "{advice}");

    fs::remove_dir(draft).unwrap();
    wait_for("a whole archive", || {
        (!find_text(&archive_dir(&cluster.nodes[old]), "first").is_empty()).then_some(())
    });
}

/// The voter loses its last events, as if its machine had lost its cache.
#[test]
fn standby_replaces_events_that_were_given_up() {
    let mut cluster = TestCluster::start_with(1, keep_one_second);
    let voter = cluster.server(0);
    tercet(&cluster, "topic keep orders --forever").expect_code(0);
    let standby = cluster.add_standby();
    cluster.wait_deleted(publish_order(&voter, "first"));
    let data_dir = cluster.nodes[0].data_dir.clone();
    let before_loss = cluster.path("before-loss");
    cluster.nodes[0].signal(Signal::STOP);
    copy_dir(&data_dir, &before_loss);
    cluster.nodes[0].signal(Signal::CONT);
    // A trim would prove that the voter has flushed the order.
    block_archive(&cluster.nodes[0]);
    let lost_offset = publish_order(&voter, "given-up");
    let standby_archive = archive_dir(&cluster.nodes[standby]);
    wait_for("the standby's archive", || {
        let files = find_text(&standby_archive, "given-up");
        files.iter().any(|file| !file.ends_with("draft")).then_some(())
    });
    cluster.nodes.iter_mut().for_each(TestNode::kill);

    fs::remove_dir_all(&data_dir).unwrap();
    fs::rename(&before_loss, &data_dir).unwrap();
    cluster.nodes[0].start();
    assert_eq!(publish_order(&voter, "second"), lost_offset);
    for body in ["third", "fourth"] {
        cluster.wait_deleted(publish_order(&voter, body));
    }
    // The standby node can't replace its file yet, and restarts meanwhile.
    let draft = block_archive(&cluster.nodes[standby]);
    cluster.nodes[standby].start();
    cluster.nodes[standby].wait_log("restored from the leader's checkpoint");
    let is_note = |name: fs::DirEntry| name.file_name().to_string_lossy().starts_with("unconfirmed-");
    let group_dir = cluster.nodes[standby].data_dir.join("group-0");
    let has_note = || fs::read_dir(&group_dir).unwrap().flatten().any(is_note);
    cluster.wait_in_sync();
    let read = "subscribe --topic orders --from 1 --count 2 --timeout 1s";
    assert!(!tercet_at(&cluster.server(standby), read).text().contains("given-up") && has_note());
    cluster.nodes[standby].kill();
    fs::remove_dir(draft).unwrap();
    cluster.nodes[standby].start();

    wait_for("the replaced file", || (!has_note()).then_some(()));
    let orders = wait_for("the copy of the later events", || {
        let read = tercet_at(&cluster.server(standby), "subscribe --topic orders --from 1 --count 4");
        (!read.stderr.contains("its archive lacks this event")).then_some(read)
    });
    assert_eq!(orders.expect_code(0).text(), "first\nsecond\nthird\nfourth\n");
    assert_eq!(find_text(&standby_archive, "given-up"), [] as [PathBuf; 0]);
}

/// Small file systems in memory. They are unmounted on drop.
#[derive(Default)]
struct SmallDisks {
    dirs: Vec<PathBuf>,
    is_refused: bool,
}

impl SmallDisks {
    fn mount(&mut self, dir: &Path, mebibytes: u32) {
        let options = format!("size={mebibytes}m");
        let mount = Command::new("mount").args(["-t", "tmpfs", "-o", &options, "tmpfs"]).arg(dir).output();
        if mount.is_ok_and(|mount| mount.status.success()) {
            self.dirs.push(dir.to_owned());
        } else {
            self.is_refused = true;
        }
    }
}

impl Drop for SmallDisks {
    fn drop(&mut self) {
        for dir in &self.dirs {
            let _ = Command::new("umount").arg("-l").arg(dir).output();
        }
    }
}

/// Lines of 64 KiB that can't be compressed.
fn random_lines(count: usize) -> Vec<u8> {
    let mut state = 1_u64;
    let next_letter = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        b'0' + (state >> 58) as u8
    };
    let mut lines = Vec::from_iter(std::iter::repeat_with(next_letter).take(1 << 20));
    lines.chunks_mut(64 << 10).for_each(|line| line[line.len() - 1] = b'\n');
    lines.repeat(count / 16)
}

/// Plays another program that takes what is left. It waits while the archive has borrowed the reserve, because that space is free too.
fn take_unreserved_space(node: &TestNode) {
    wait_for("the reserve", || {
        node.signal(Signal::STOP);
        let has_reserve = node.data_dir.join("group-0/reserve-0").exists();
        if has_reserve {
            let mut ballast = fs::File::create(node.data_dir.join("ballast")).expect("a new file");
            while ballast.write_all(&[1; 64 << 10]).is_ok() {}
        }
        node.signal(Signal::CONT);
        has_reserve.then_some(())
    });
}

/// Fills the disks with kept orders, between events that must stay. The command must then make space for the waiting publisher.
fn free_full_disks(mebibytes: &[u32], command: &str) {
    require(&["mount"]);
    let mut disks = SmallDisks::default();
    let mount = |dir: &Path| disks.mount(dir, mebibytes[disks.dirs.len()]);
    let cluster = TestCluster::start_as(mebibytes.len() as u16, mount, keep_one_second);
    if disks.is_refused {
        return skip(Skip::NotPermitted, "can't mount a tmpfs");
    }
    tercet(&cluster, "topic keep orders --forever").expect_code(0);
    tercet(&cluster, "topic keep audit --forever").expect_code(0);
    let servers = cluster.servers();
    let input = cluster.path("input");
    fs::write(&input, random_lines(96)).expect("space for the input");
    let is_full = || tercet(&cluster, "status").stderr.contains("the cluster accepts no events: disk full");
    let mut audit = Vec::new();
    while !is_full() {
        let line = format!("{}\n", audit.len());
        let mut auditor = spawn(&["publish", "--servers", &servers, "--topic", "audit", "--timeout", "3s"]);
        auditor.feed(line.as_bytes());
        if auditor.wait().code == Some(0) {
            audit.extend(line.bytes());
        }
        tercet(&cluster, &format!("publish --topic orders --timeout 3s --input {}", input.display()));
    }
    cluster.nodes.iter().for_each(take_unreserved_space);
    let mut waiting = spawn(&["publish", "--servers", &servers, "--topic", "prices"]);
    waiting.feed(b"1.0842\n");

    tercet(&cluster, command).expect_code(0);
    waiting.wait().expect_code(0);
    wait_for("free space on all nodes", || {
        let list = tercet(&cluster, "topic keep --json").json();
        let is_small = |node: &serde_json::Value| node["bytes"].as_u64().is_some_and(|bytes| bytes < 8 << 20);
        let has_space = cluster.status().iter().all(|row| row["storage"] == "ok");
        (has_space && list["nodes"].as_array()?.iter().all(is_small)).then_some(())
    });
    assert!(cluster.read(0, "audit").starts_with(&audit));
}

#[test]
fn stopped_rule_frees_full_disks() {
    free_full_disks(&[80; 3], "topic keep orders --stop --yes");
}

/// Fills the disks of a cluster without retention or rules. Then it sets a retention, as the playbook says.
fn free_default_log(event_bytes: usize) {
    require(&["mount"]);
    let mut disks = SmallDisks::default();
    let mut cluster = TestCluster::start_on(3, |dir| disks.mount(dir, 64));
    if disks.is_refused {
        return skip(Skip::NotPermitted, "can't mount a tmpfs");
    }
    let input = cluster.path("input");
    let line = "x".repeat(event_bytes) + "\n";
    fs::write(&input, line.repeat((4 << 20) / line.len())).expect("space for the input");
    while !tercet(&cluster, "status").stderr.contains("the cluster accepts no events: disk full") {
        tercet(&cluster, &format!("publish --topic orders --timeout 3s --input {}", input.display()));
    }
    for node in &mut cluster.nodes {
        node.kill();
        node.configure(|settings| {
            settings.log.retention_bytes = Some(8 << 20);
            settings.log.retention_slack_bytes = Some(0);
        });
        node.start();
    }
    cluster.publish("after\n");
    wait_for("free space on all nodes", || {
        cluster.status().iter().all(|row| row["storage"] == "ok").then_some(())
    });
}

#[test]
fn retention_frees_the_disks_of_the_default_log() {
    free_default_log(500);
}

mod deep {
    use std::time::Duration;

    use super::{
        TestCluster, find_text, free_default_log, free_full_disks, keep_one_second, publish_order, tercet,
        wait_until_erased,
    };

    #[test]
    fn retention_frees_disks_full_of_small_events() {
        free_default_log(16);
    }

    #[test]
    fn shorter_rule_frees_full_disks() {
        free_full_disks(&[80; 3], "topic keep orders --for 2s --yes");
    }

    #[test]
    fn erasure_frees_a_full_disk() {
        free_full_disks(&[80], "topic erase orders --all --yes");
    }

    #[test]
    fn stopped_rule_frees_the_smallest_disk_too() {
        free_full_disks(&[96, 96, 80], "topic keep orders --stop --yes");
    }

    /// Each node waits for the settings of the third one for 30 s after its own start, and ends no segment until then.
    #[test]
    fn quiet_log_is_trimmed_after_staggered_starts() {
        let mut cluster = TestCluster::start_with(3, keep_one_second);
        tercet(&cluster, "topic keep orders --forever").expect_code(0);
        cluster.nodes.iter_mut().for_each(|node| node.kill());
        cluster.nodes[0].start();
        std::thread::sleep(Duration::from_secs(4));
        cluster.nodes[1].start();
        tercet(&cluster, "transfer --to 1").expect_code(0);
        cluster.wait_deleted(publish_order(&cluster.servers(), "secret"));

        // The second node's segment has ended after the log's new start.
        tercet(&cluster, "member remove --node 3").expect_code(0);
        tercet(&cluster, "topic erase orders --all --yes").expect_erased();
        wait_until_erased(&cluster);
        assert!(cluster.nodes[..2].iter().all(|node| find_text(&node.data_dir, "secret").is_empty()));
    }
}
