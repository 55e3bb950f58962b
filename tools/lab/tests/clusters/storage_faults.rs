//! Full and failing disks on real nodes. Tests skip themselves if the machine doesn't permit mounts or strace.

#![allow(clippy::unwrap_used)]

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, prlimit};
use tercet::base::clock::NS_PER_S;
use tercet::base::ids::{ClusterId, GroupId};
use tercet::base::limits::FRAME_BYTES_MAX;
use tercet::entry::Durability;
use tercet::protocol::client::{ClientHello, ClientHelloReply, ClientMessage, Purpose, ServerMessage};
use tercet::protocol::frame::{ProtocolOffer, split_frame_within};
use tercet_lab::harness::power::{LossyDisk, enter_private_mounts};

use crate::cluster::{TestCluster, TestNode, read_ack_log, run, run_with, spawn, wait_for};
use crate::needs::{Skip, require, skip};

/// Small file systems in memory. They are unmounted on drop.
#[derive(Default)]
struct SmallDisks(Vec<PathBuf>);

impl SmallDisks {
    /// Returns false and prints the reason if this machine doesn't permit mounts.
    fn mount(&mut self, dir: &Path, mebibytes: u32) -> bool {
        require(&["mount"]);
        let options = format!("size={mebibytes}m");
        let mount = Command::new("mount").args(["-t", "tmpfs", "-o", &options, "tmpfs"]).arg(dir).output();
        let reason = match mount {
            Ok(done) if done.status.success() => {
                self.0.push(dir.to_owned());
                return true;
            }
            Ok(done) => String::from_utf8_lossy(&done.stderr).trim().to_owned(),
            Err(error) => error.to_string(),
        };
        skip(Skip::NotPermitted, format!("can't mount a tmpfs: {reason}"));
        false
    }
}

impl Drop for SmallDisks {
    fn drop(&mut self) {
        for dir in &self.0 {
            let _ = Command::new("umount").arg("-l").arg(dir).stderr(Stdio::null()).status();
        }
    }
}

/// Fills the file system of a node with one large file. First waits for the node's second segment, so that all nodes can
/// write equally much afterwards.
fn fill(dir: &Path) -> PathBuf {
    wait_for("the second segment is allocated", || dir.join("group-0/spare").exists().then_some(()));
    let ballast = dir.join("ballast");
    let mut file = fs::File::create(&ballast).unwrap();
    let piece = vec![1; 64 << 10];
    while std::io::Write::write_all(&mut file, &piece).is_ok() {}
    ballast
}

fn lines(count: usize) -> Vec<u8> {
    let line = |at| format!("{at:06} {}\n", "tercet ".repeat(140));
    (0..count).flat_map(|at| line(at).into_bytes()).collect()
}

#[test]
fn full_disk_ends_leadership_without_losses() {
    let mut disks = SmallDisks::default();
    let mut mounted = true;
    let mut cluster = TestCluster::start_on(3, |dir| mounted &= disks.mount(dir, 128));
    if !mounted {
        return;
    }
    let leader = cluster.leader();
    let ballast = fill(&cluster.nodes[leader].data_dir);
    let input = cluster.path("input");
    let acks = cluster.path("acks");
    // More than a node accepts without writing it to disk.
    let events = lines(70_000);
    fs::write(&input, &events).unwrap();
    let servers = cluster.servers();
    let files = ["--input", input.to_str().unwrap(), "--ack-log", acks.to_str().unwrap()];
    let publish =
        [&["publish", "--servers", &servers, "--topic", "t", "--producer", "p"][..], &files].concat();
    spawn(&publish).wait().expect_code(0);
    assert_eq!(
        read_ack_log(&acks).len(),
        70_000,
        "all events are acknowledged, although one of three disks is full"
    );
    cluster.nodes[leader].wait_log("No space left on device");
    let rows = wait_for("a status of every node", || {
        let rows = cluster.status();
        rows.iter().all(|row| row["error"].is_null()).then_some(rows)
    });
    assert_eq!(rows.iter().filter(|row| row["storage"] == "ok").count(), 2, "{rows:?}");
    assert_eq!(rows[leader]["storage"], "disk full");
    assert_ne!(rows[leader]["role"], "leader");
    // The full node has stopped reading its peers' messages, so it may not know their newest leader.
    let table = wait_for("the cluster can commit", || {
        let status = run(&["status", "--servers", &servers]);
        (status.code == Some(0)).then(|| status.text())
    });
    assert!(table.contains(": disk full. "), "{table}");
    // The node still serves the events that it has.
    let node = cluster.server(leader);
    let first = run(&["subscribe", "--servers", &node, "--topic", "t", "--from", "1", "--count", "100"]);
    assert!(first.expect_code(0).stdout == lines(100));

    cluster.nodes[leader].kill();
    cluster.nodes[leader].start();
    wait_for("the status 'disk full' after a restart", || {
        (cluster.status()[leader]["storage"] == "disk full").then_some(())
    });

    fs::remove_file(ballast).unwrap();
    cluster.assert_events(&events);
    cluster.nodes[leader].wait_log("the log accepts entries again");
    cluster.stop_and_verify();
}

#[test]
fn publishers_wait_while_disks_are_full() {
    let mut disks = SmallDisks::default();
    let mut mounted = true;
    let cluster = TestCluster::start_on(3, |dir| mounted &= disks.mount(dir, 64));
    if !mounted {
        return;
    }
    let ballasts: Vec<PathBuf> = cluster.nodes.iter().map(|node| fill(&node.data_dir)).collect();
    let input = cluster.path("input");
    let events = lines(20_000);
    // The input is a file, because the publisher may stop reading a pipe while the disks are full.
    fs::write(&input, &events).unwrap();
    let servers = cluster.servers();
    let files = ["--input", input.to_str().unwrap()];
    let publish =
        [&["publish", "--servers", &servers, "--topic", "t", "--producer", "p"][..], &files].concat();
    let publisher = spawn(&publish);
    let impatient =
        spawn(&[&["publish", "--servers", &servers, "--topic", "u", "--timeout", "3s"][..], &files].concat());
    for node in &cluster.nodes {
        let is_full = || node.stderr().contains("No space left on device").then_some(());
        wait_for("a node with a full disk", is_full);
    }
    wait_for("`status` reports the full disks", || {
        let ended = run(&["status", "--servers", &servers]);
        let expected = "the cluster accepts no events: disk full on nodes 1, 2, 3";
        (ended.code == Some(3) && ended.stderr.contains(expected)).then_some(())
    });
    let late = run_with(&["publish", "--servers", &servers, "--topic", "u", "--timeout", "2s"], b"a\n");
    for refused in [impatient.wait(), late] {
        let refused = refused.expect_code(3);
        assert!(refused.stderr.contains("their problems in `tercet status`"), "{}", refused.stderr);
    }
    for ballast in &ballasts[..2] {
        fs::remove_file(ballast).unwrap();
    }
    publisher.wait().expect_code(0);
    fs::remove_file(&ballasts[2]).unwrap();
    cluster.assert_events(&events);
}

#[test]
fn status_fails_with_full_disks() {
    let mut disks = SmallDisks::default();
    let mut mounted = true;
    let cluster = TestCluster::start_on(3, |dir| mounted &= disks.mount(dir, 64));
    if !mounted {
        return;
    }
    let leader = cluster.leader();
    let followers: Vec<&TestNode> = (0..3).filter(|at| *at != leader).map(|at| &cluster.nodes[at]).collect();
    let ballasts: Vec<PathBuf> = followers.iter().map(|node| fill(&node.data_dir)).collect();
    let servers = cluster.servers();
    let status = || run(&["status", "--servers", &servers]);
    status().expect_code(0);
    let input = cluster.path("input");
    fs::write(&input, lines(20_000)).unwrap();
    let publisher =
        spawn(&["publish", "--servers", &servers, "--topic", "t", "--input", input.to_str().unwrap()]);
    let expected =
        format!("the cluster accepts no events: disk full on nodes {}, {}", followers[0].id, followers[1].id);
    wait_for(&expected, || {
        let ended = status();
        (ended.code == Some(3) && ended.stderr.contains(&expected)).then_some(())
    });
    fs::remove_file(&ballasts[0]).unwrap();
    publisher.wait().expect_code(0);
    status().expect_code(0);
}

fn send_hello(address: SocketAddr, purpose: Purpose) -> (TcpStream, Result<(), String>) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(crate::cluster::LIMIT)).unwrap();
    let offer = ProtocolOffer::OURS;
    let cluster_id = ClusterId(0);
    let hello = ClientMessage::Hello(ClientHello { offer, purpose, cluster_id, name: "idle" });
    let mut out = Vec::new();
    let mut received = Vec::new();
    hello.encode(GroupId(0), &mut out);
    stream.write_all(&out).unwrap();
    loop {
        if let Some((frame, _)) = split_frame_within(&received, FRAME_BYTES_MAX).unwrap() {
            let reply = match ServerMessage::decode(frame).unwrap() {
                ServerMessage::HelloReply(ClientHelloReply::Accept(_)) => Ok(()),
                ServerMessage::HelloReply(ClientHelloReply::Refuse { text, .. }) => Err(text.to_owned()),
                other => panic!("not a reply to a hello: {other:?}"),
            };
            return (stream, reply);
        }
        let mut chunk = [0; 4096];
        let count = stream.read(&mut chunk).unwrap();
        assert!(count > 0, "the node closed the connection without a reply");
        received.extend_from_slice(&chunk[..count]);
    }
}

#[test]
fn idle_clients_cannot_exhaust_file_descriptors() {
    let mut cluster = TestCluster::start(3);
    for node in &mut cluster.nodes {
        assert_eq!(node.stop(), Some(0));
        node.set_limits("ulimit -S -n 64 && ulimit -H -n 256");
    }
    cluster.nodes.iter_mut().for_each(TestNode::launch);
    cluster.nodes.iter_mut().for_each(TestNode::wait_ready);
    let leader = cluster.leader();
    cluster.nodes[leader].wait_log("raise it");
    let servers = cluster.servers();
    let mut publisher = spawn(&["publish", "--servers", &servers, "--topic", "t", "--producer", "p"]);
    let events = lines(30_000);
    publisher.feed(&events[..events.len() / 2]);
    wait_for("the publisher is connected", || {
        cluster.status().iter().any(|row| row["last_offset"].as_u64() > Some(100)).then_some(())
    });
    let mut idle = Vec::new();
    for node in &cluster.nodes {
        let refused = (0..300).find_map(|count| {
            let (stream, reply) = send_hello(node.client, Purpose::Publisher);
            idle.push(stream);
            reply.err().map(|reason| (count, reason))
        });
        let (count, reason) = refused.expect("a limit of connections");
        assert!(count > 64 && reason.contains("too many open files"), "{count} accepted, then: {reason}");
    }
    let rows = cluster.status();
    assert!(rows.iter().all(|row| row["error"].is_null()), "`status` can still connect: {rows:?}");
    // The nodes can still create segments and reconnect to peers.
    publisher.feed(&events[events.len() / 2..]);
    publisher.wait().expect_code(0);
    let follower = (leader + 1) % 3;
    cluster.nodes[follower].kill();
    cluster.nodes[follower].start();
    let rows = cluster.wait_in_sync();
    assert!(rows.iter().all(|row| row["storage"] == "ok"), "{rows:?}");
    drop(idle);
    assert!(cluster.read(leader, "t") == events);
}

#[test]
fn node_waits_for_file_descriptors() {
    let cluster = TestCluster::start(3);
    let follower = (cluster.leader() + 1) % 3;
    let node = &cluster.nodes[follower];
    let pid = rustix::process::Pid::from_raw(node.pid() as i32);
    let limit = |current| {
        let maximum = getrlimit(Resource::Nofile).maximum;
        prlimit(pid, Resource::Nofile, Rlimit { current, maximum }).unwrap().current
    };
    let before = limit(Some(3));
    let events = lines(30_000);
    run_with(&["publish", "--servers", &cluster.servers(), "--topic", "t"], &events).expect_code(0);
    wait_for("a log that cannot grow", || node.stderr().contains("Too many open files").then_some(()));
    wait_for("the node refuses entries", || node.stderr().contains("accepts no entries").then_some(()));
    let names_reason =
        || node.stderr().lines().any(|line| line.ends_with("WARN too many open files")).then_some(());
    wait_for("the log names the reason", names_reason);
    limit(before);
    cluster.wait_in_sync();
    assert!(cluster.read(follower, "t") == events);
}

#[test]
fn file_size_limit_counts_as_full_disk() {
    let cluster = TestCluster::start(3);
    let follower = (cluster.leader() + 1) % 3;
    let node = &cluster.nodes[follower];
    let pid = rustix::process::Pid::from_raw(node.pid() as i32);
    let limit = |current| {
        let maximum = getrlimit(Resource::Fsize).maximum;
        prlimit(pid, Resource::Fsize, Rlimit { current, maximum }).unwrap().current
    };
    let before = limit(Some(1 << 20));
    let events = lines(30_000);
    run_with(&["publish", "--servers", &cluster.servers(), "--topic", "t"], &events).expect_code(0);
    wait_for("a log that cannot grow", || node.stderr().contains("file size limit reached").then_some(()));
    wait_for("the status 'disk full'", || {
        (cluster.status()[follower]["storage"] == "disk full").then_some(())
    });
    limit(before);
    cluster.wait_in_sync();
    assert!(cluster.read(follower, "t") == events);
}

/// Runs `tercet format` on the data directory `dir/data`, as the last arguments of another command.
fn format_within(dir: &Path, command: &[&str]) -> Output {
    let config = dir.join("cluster.toml");
    let nodes = "[[nodes]]\nid = 1\nclient = '127.0.0.1:9001'\npeer = '127.0.0.1:9101'\n";
    let data_dir = dir.join("data");
    let settings = format!("cluster = 'c'\nnode_id = 1\ndata_dir = '{}'\n{nodes}", data_dir.display());
    fs::write(&config, settings).unwrap();
    let arguments = command[1..].iter().chain(crate::cluster::TERCET).chain(&["format", "--config"]);
    Command::new(command[0]).args(arguments).arg(&config).output().unwrap()
}

#[test]
fn format_reports_file_size_limit() {
    let temp = tempfile::tempdir().unwrap();
    let format = |limit| format_within(temp.path(), &["sh", "-c", "ulimit -f $0 && exec \"$@\"", limit]);
    let refused = format("100");
    let stderr = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(refused.status.code(), Some(2), "{stderr}");
    assert!(stderr.contains("file size limit reached") && stderr.lines().count() == 1, "{stderr}");
    assert!(format("unlimited").status.success(), "the directory can be formatted afterwards");
}

#[test]
fn interrupted_allocation_is_retried() {
    require(&["strace"]);
    let temp = tempfile::tempdir().unwrap();
    let inject = "inject=fallocate:error=EINTR:when=1";
    let strace = ["strace", "-f", "-qq", "-e", "trace=fallocate", "-e", inject, "-o", "/dev/null"];
    let done = format_within(temp.path(), &strace);
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
}

/// Makes every fdatasync of a node fail until the returned process ends.
fn fail_fdatasync(node: &TestNode, errno: &str) -> Child {
    let inject = format!("inject=fdatasync:error={errno}");
    Command::new("strace")
        .args(["-f", "-qq", "-e", "trace=fdatasync", "-e", &inject, "-o", "/dev/null", "-p"])
        .arg(node.pid().to_string())
        .stderr(Stdio::null())
        .spawn()
        .unwrap()
}

#[test]
fn node_continues_after_flush_without_space() {
    require(&["strace"]);
    let cluster = TestCluster::start(3);
    let leader = &cluster.nodes[cluster.leader()];
    let input = cluster.path("input");
    let events = lines(20_000);
    fs::write(&input, &events).unwrap();
    let servers = cluster.servers();
    let files = ["--input", input.to_str().unwrap()];
    let options = ["publish", "--servers", &servers, "--topic", "t", "--producer", "p", "--rate", "5000"];
    let publisher = spawn(&[&options[..], &files].concat());
    let mut strace = fail_fdatasync(leader, "ENOSPC");
    let waits = || leader.stderr().contains("the node starts again when there is space").then_some(());
    wait_for("the node waits, or strace can't attach", || {
        waits().or_else(|| strace.try_wait().unwrap().map(drop))
    });
    if waits().is_none() {
        skip(Skip::NotPermitted, "strace can't attach to a process");
        return;
    }
    let dir = leader.data_dir.display().to_string();
    let is_named = |line: &str| line.contains(&format!("disk full: cannot sync {dir}/"));
    assert!(leader.stderr().lines().any(is_named), "{}", leader.stderr());
    kill_process(Pid::from_child(&strace), Signal::TERM).unwrap();
    strace.wait().unwrap();
    publisher.wait().expect_code(0);
    cluster.assert_events(&events);
}

/// After a failed flush, the page cache still has the entries. The next start must not take them for durable.
#[test]
fn pitfall_55_cached_entries_reach_the_device_after_restart() {
    require(LossyDisk::PROGRAMS);
    if let Err(reason) = enter_private_mounts() {
        skip(Skip::NotPermitted, reason);
        return;
    }
    let memory = tempfile::tempdir().unwrap();
    let mut small = SmallDisks::default();
    if !small.mount(memory.path(), 160) {
        return;
    }
    let mut disk = None;
    let mut cluster = TestCluster::start_on(1, |dir| {
        std::os::unix::fs::symlink(memory.path().join("image"), dir.with_extension("image")).unwrap();
        disk = Some(LossyDisk::create(dir, 64 << 20));
    });
    let mut disk = match disk.unwrap() {
        Ok(disk) => disk,
        Err(reason) => return skip(Skip::NotPermitted, reason),
    };
    // The log ends in the middle of a large folio of the second segment, which was filled with zeros before.
    let events: Vec<u8> =
        (0..163).flat_map(|at| format!("{at:03} {}\n", "e".repeat(55_000)).into_bytes()).collect();
    let server = cluster.server(0);
    let publish = ["publish", "--servers", &server, "--topic", "t", "--producer", "p", "--rate", "300"];
    run_with(&publish, &events).expect_code(0);
    let segment = cluster.nodes[0].data_dir.join("group-0/seg-0000000000000002.log");
    let end = fs::read(&segment).unwrap().iter().rposition(|byte| *byte != 0).unwrap() as u64;
    Command::new("sync").status().unwrap();
    disk.make_thin(&segment, end + 1).unwrap();
    let mut ballast = fs::File::create(memory.path().join("ballast")).unwrap();
    while ballast.write_all(&[1; 4096]).is_ok() {}

    let last = format!("last {}\n", "e".repeat(30_000)).into_bytes();
    let mut publisher = spawn(&[&publish[..], &["--first-sequence", "164"]].concat());
    publisher.feed(&last);
    let node = &mut cluster.nodes[0];
    wait_for("a failed flush", || node.stderr().contains("disk full: cannot sync").then_some(()));
    node.kill();
    // Linux reports an error that the killed node hasn't seen to the next flush. That must not be the one of the start.
    let _ = fs::File::open(&segment).unwrap().sync_data();
    ballast.set_len(0).unwrap();
    node.start();
    publisher.wait().expect_code(0);
    // Mounted again, the file system has only what reached the device.
    node.kill();
    disk.restore().unwrap();
    node.start();
    cluster.assert_events(&[events, last].concat());
}

#[test]
fn pitfall_55_failed_fdatasync_stops_the_leader() {
    require(&["strace"]);
    let mut cluster = TestCluster::start(3);
    let leader = cluster.leader();
    let input = cluster.path("input");
    let acks = cluster.path("acks");
    let events = lines(20_000);
    fs::write(&input, &events).unwrap();
    let servers = cluster.servers();
    let files = ["--input", input.to_str().unwrap(), "--ack-log", acks.to_str().unwrap()];
    let options = ["publish", "--servers", &servers, "--topic", "t", "--producer", "p", "--rate", "5000"];
    let publisher = spawn(&[&options[..], &files].concat());
    wait_for("some acknowledgements", || (read_ack_log(&acks).len() > 2_000).then_some(()));
    let mut strace = fail_fdatasync(&cluster.nodes[leader], "EIO");
    if !wait_for("the end of strace", || strace.try_wait().unwrap()).success() {
        return skip(Skip::NotPermitted, "strace can't attach to a process");
    }
    let code = cluster.nodes[leader].wait_end();
    assert_eq!(code, Some(6), "{}", cluster.nodes[leader].stderr());
    // Usually a segment, but the first failed flush may also be that of another file.
    let stderr = cluster.nodes[leader].stderr();
    let dir = cluster.nodes[leader].data_dir.display().to_string();
    assert!(stderr.lines().last().unwrap().contains(&format!("{dir}/")), "the file is named: {stderr}");
    cluster.nodes[leader].start();
    publisher.wait().expect_code(0);
    cluster.assert_events(&events);
}

/// Remounts a file system as `ro` or `rw`. Returns false and prints the reason if this machine doesn't permit it.
fn remount(dir: &Path, mode: &str) -> bool {
    let options = format!("remount,{mode}");
    let done = Command::new("mount").args(["-o", &options]).arg(dir).output().unwrap();
    if !done.status.success() {
        skip(Skip::NotPermitted, String::from_utf8_lossy(&done.stderr).trim());
    }
    done.status.success()
}

#[test]
fn read_only_disk_prevents_the_start() {
    let mut disks = SmallDisks::default();
    let mut mounted = true;
    let mut cluster = TestCluster::start_on(1, |dir| mounted &= disks.mount(dir, 64));
    if !mounted {
        return;
    }
    let servers = cluster.servers();
    run_with(&["publish", "--servers", &servers, "--topic", "t"], &lines(100)).expect_code(0);
    assert_eq!(cluster.nodes[0].stop(), Some(0));
    let dir = cluster.nodes[0].data_dir.clone();
    let config = cluster.nodes[0].config.clone();
    if !remount(&dir, "ro") {
        return;
    }
    let refused = run(&["node", "--config", config.to_str().unwrap()]).expect_code(6);
    refused.expect_line("Read-only file system").expect_line(dir.to_str().unwrap());
    // The files are unchanged, and `verify` works on a read-only disk.
    run(&["log", "verify", "--data-dir", dir.to_str().unwrap()]).expect_code(0);
    assert!(remount(&dir, "rw"));
    cluster.nodes[0].start();
    assert!(cluster.read(0, "t") == lines(100));
    assert_eq!(cluster.nodes[0].stop(), Some(0));
}

/// Three nodes with a file system each. Prints the reason if this machine doesn't permit that.
fn start_on_lossy_disks(durability: Durability) -> Option<(Vec<LossyDisk>, TestCluster)> {
    require(LossyDisk::PROGRAMS);
    let mut disks = Vec::new();
    let mut refused = enter_private_mounts().err();
    if refused.is_none() {
        let prepare = |dir: &Path| match LossyDisk::create(dir, 128 << 20) {
            Ok(disk) => disks.push(disk),
            Err(reason) => refused = Some(reason),
        };
        let cluster = TestCluster::start_as(3, prepare, |settings| {
            settings.log.durability = durability;
            settings.election.disk_stall_limit_ns = 2 * NS_PER_S;
        });
        if refused.is_none() {
            return Some((disks, cluster));
        }
    }
    skip(Skip::NotPermitted, refused?);
    None
}

/// The last events were only in the cache of the broken file system, and on nodes that are down.
#[test]
fn memory_node_notices_that_its_disk_was_mounted_again() {
    // The node flushes once a second. If it does so just before the fault, it loses nothing, and the test starts again.
    for _ in 0..10 {
        let Some((mut disks, mut cluster)) = start_on_lossy_disks(Durability::Memory) else { return };
        let broken = (cluster.leader() + 1) % 3;
        cluster.publish("a\n");
        let stored = cluster.wait_in_sync()[broken]["last_index"].as_u64().unwrap();
        if !disks[broken].break_to_read_only().unwrap() {
            skip(Skip::KernelLacksFault, "it can't trigger an error of ext4");
            return;
        }
        cluster.publish("b\n");
        assert_eq!(cluster.nodes[broken].wait_end(), Some(6), "{}", cluster.nodes[broken].stderr());
        let others = [(broken + 1) % 3, (broken + 2) % 3];
        others.iter().for_each(|at| cluster.nodes[*at].kill());
        disks[broken].restore().unwrap();
        cluster.nodes[broken].start();
        let (is_in_doubt, last_index) = wait_for("the node's status", || {
            let status = cluster.status()[broken].take();
            status["in_doubt"].as_bool().zip(status["last_index"].as_u64())
        });
        assert!(is_in_doubt || last_index >= stored, "the node has lost entries, and doesn't know it");
        others.iter().for_each(|at| cluster.nodes[*at].start());
        cluster.assert_events(b"a\nb\n");
        if is_in_doubt {
            return;
        }
    }
    panic!("the disk never lost an entry");
}

#[test]
fn unmount_after_killed_processes_loses_nothing() {
    let Some((mut disks, mut cluster)) = start_on_lossy_disks(Durability::Memory) else { return };
    let events = lines(1_000);
    run_with(&["publish", "--servers", &cluster.servers(), "--topic", "t"], &events).expect_code(0);
    cluster.nodes.iter_mut().for_each(TestNode::kill);
    for disk in &mut disks {
        disk.restore().unwrap();
    }
    cluster.nodes.iter_mut().for_each(TestNode::start);
    cluster.assert_events(&events);
    cluster
        .nodes
        .iter()
        .for_each(|node| assert!(!node.stderr().contains("may have lost"), "{}", node.stderr()));
}

#[test]
fn subscribers_leave_a_node_whose_disk_hangs() {
    let Some((disks, cluster)) = start_on_lossy_disks(Durability::Disk) else { return };
    let leader = cluster.leader();
    cluster.publish("a\n");
    let servers = [0, 1, 2].map(|at| cluster.server((leader + at) % 3)).join(",");
    let subscriber = spawn(&["subscribe", "--servers", &servers, "--count", "3"]);
    let hanging = disks[leader].freeze().unwrap();
    cluster.publish("b\n");
    wait_for("another leader", || (cluster.status()[leader]["role"] != "leader").then_some(()));
    cluster.publish("c\n");
    assert_eq!(subscriber.wait().expect_code(0).stdout, b"a\nb\nc\n");
    drop(hanging);
    cluster.assert_events(b"a\nb\nc\n");
}

#[test]
fn status_fails_with_hanging_disks() {
    let Some((disks, cluster)) = start_on_lossy_disks(Durability::Disk) else { return };
    let leader = cluster.leader();
    let followers: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
    let hanging: Vec<_> = followers.iter().map(|at| disks[*at].freeze().unwrap()).collect();
    let servers = cluster.servers();
    let mut publisher = spawn(&["publish", "--servers", &servers, "--topic", "t"]);
    publisher.feed(b"a\n");
    let [one, other] = [0, 1].map(|at| cluster.nodes[followers[at]].id);
    let expected = format!("the cluster cannot commit: the disk finishes no writes on nodes {one}, {other}");
    wait_for(&expected, || {
        let ended = run(&["status", "--servers", &servers]);
        (ended.code == Some(3) && ended.stderr.contains(&expected)).then_some(())
    });
    drop(hanging);
    publisher.wait().expect_code(0);
    cluster.assert_events(b"a\n");
}

#[test]
fn read_only_disk_stops_the_leader() {
    let Some((mut disks, mut cluster)) = start_on_lossy_disks(Durability::Disk) else { return };
    let leader = cluster.leader();
    let input = cluster.path("input");
    let acks = cluster.path("acks");
    let events = lines(20_000);
    fs::write(&input, &events).unwrap();
    let servers = cluster.servers();
    let files = ["--input", input.to_str().unwrap(), "--ack-log", acks.to_str().unwrap()];
    let options = ["publish", "--servers", &servers, "--topic", "t", "--producer", "p", "--rate", "5000"];
    let publisher = spawn(&[&options[..], &files].concat());
    wait_for("some acknowledgements", || (read_ack_log(&acks).len() > 2_000).then_some(()));
    if !disks[leader].break_to_read_only().unwrap() {
        skip(Skip::KernelLacksFault, "it can't trigger an error of ext4");
        return;
    }
    assert_eq!(cluster.nodes[leader].wait_end(), Some(6), "{}", cluster.nodes[leader].stderr());
    // Usually a segment, but the first failed flush may also be that of another file.
    let stderr = cluster.nodes[leader].stderr();
    let dir = cluster.nodes[leader].data_dir.display().to_string();
    assert!(stderr.lines().last().unwrap().contains(&format!("{dir}/")), "the file is named: {stderr}");
    publisher.wait().expect_code(0);
    assert_eq!(read_ack_log(&acks).len(), 20_000, "two of three nodes acknowledge all events");
    // The node starts only when the disk is writable again.
    let config = cluster.nodes[leader].config.clone();
    run(&["node", "--config", config.to_str().unwrap()]).expect_code(6).expect_line("Read-only file system");
    disks[leader].restore().unwrap();
    cluster.nodes[leader].start();
    cluster.assert_events(&events);
    cluster.stop_and_verify();
}

#[test]
fn read_error_is_repaired_without_exit() {
    require(&["strace"]);
    let cluster = TestCluster::start(3);
    // Several segments, so that the node reads the first ones with `pread`.
    let events = lines(30_000);
    run_with(&["publish", "--servers", &cluster.servers(), "--topic", "t"], &events).expect_code(0);
    cluster.wait_in_sync();
    let follower = (cluster.leader() + 1) % 3;
    // Only reads of the reader thread fail. A restart of the node's threads ends this.
    let tasks = fs::read_dir(format!("/proc/{}/task", cluster.nodes[follower].pid())).unwrap();
    let is_reader = |task: &PathBuf| fs::read_to_string(task.join("comm")).unwrap().contains("reader");
    let reader = tasks.map(|task| task.unwrap().path()).find(is_reader).expect("a thread for cold reads");
    let trace = ["-qq", "-e", "trace=pread64", "-e", "inject=pread64:error=EIO", "-o", "/dev/null", "-p"];
    let mut strace = Command::new("strace").args(trace).arg(reader.file_name().unwrap()).spawn().unwrap();
    let node = cluster.server(follower);
    let read = ["subscribe", "--servers", &node, "--topic", "t", "--count", "1", "--from", "1"];
    let refused = wait_for("an error or the end of strace", || {
        let ended = run(&read);
        let detached = strace.try_wait().unwrap().is_some();
        (detached || ended.code != Some(0)).then_some(ended)
    });
    let _ = strace.kill();
    let _ = strace.wait();
    // The node restarts its threads. If that closes the connection before the error is sent, the client retries and gets the event.
    if refused.code != Some(0) {
        refused.expect_code(1).expect_line("cannot read its log at offset 1");
    } else if reader.exists() && !cluster.nodes[follower].stderr().contains("Input/output error") {
        return skip(Skip::NotPermitted, "strace can't attach to a process");
    }
    let stderr = cluster.nodes[follower].wait_log("Input/output error");
    assert!(
        stderr.contains("Input/output error") && stderr.contains("group-0/seg-"),
        "the file is named: {stderr}"
    );
    wait_for("a repaired node", || {
        let row = &cluster.status()[follower];
        (row["error"].is_null() && row["mending_entries"] == 0).then_some(())
    });
    cluster.assert_events(&events);
}
