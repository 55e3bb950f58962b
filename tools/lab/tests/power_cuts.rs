//! Power cuts on real nodes: a short run of `tercet-lab powercut`, and `memory` clusters after a reboot (rule 6). Tests
//! skip themselves if the machine doesn't permit mounts.

#![allow(clippy::unwrap_used)]

#[path = "../../../tests/needs/mod.rs"]
mod needs;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use parking_lot::Mutex;
use tercet::base::checksum::crc32;
use tercet::base::clock::NS_PER_S;
use tercet::client::NodeStatus;
use tercet::config::ThreadingMode;
use tercet::entry::Durability;
use tercet_lab::harness::cluster::{Cluster, Plan, TIMEOUT};
use tercet_lab::harness::error::LabError;
use tercet_lab::harness::interrupt::Interrupt;
use tercet_lab::harness::load::{Load, LoadPlan};
use tercet_lab::harness::power::{LossyDisk, enter_private_mounts};
use tercet_lab::powercut::campaign::{Campaign, PowerCutOptions, Report, Target};

use crate::needs::{Skip, require, skip};

/// Runs the tests one at a time, because each puts full load on the machine.
static SERIAL: Mutex<()> = Mutex::new(());
/// How long a cluster must stay without a leader. An election takes much less time.
const WATCH_MS: u128 = 2_000;

/// Returns `None` and prints the reason if this machine doesn't permit power cuts.
fn run_power_cuts(target: Target, durability: Durability, rounds: u32) -> Option<Report> {
    let options = PowerCutOptions {
        lab: env!("CARGO_BIN_EXE_tercet-lab").into(),
        target,
        rounds,
        durability,
        rate: 20_000.0,
        size: 200,
        seed: 1,
        threads: ThreadingMode::Shared,
        disk_bytes: 256 << 20,
        bug: None,
    };
    let (report, ended) = Campaign::new(&options, &Interrupt::default()).run();
    assert!(report.violations.is_empty(), "{}", report.to_text(&options));
    if let Err(LabError::Environment(reason)) = ended {
        skip(Skip::NotPermitted, reason);
        return None;
    }
    ended.unwrap();
    assert_eq!(report.rounds, rounds);
    assert!(report.acknowledged > 0);
    assert_eq!(report.archived, report.acknowledged);
    Some(report)
}

#[test]
fn power_cuts_lose_no_acknowledged_events() {
    let _guard = SERIAL.lock();
    require(LossyDisk::PROGRAMS);
    if let Err(reason) = enter_private_mounts() {
        skip(Skip::NotPermitted, reason);
        return;
    }
    let Some(all) = run_power_cuts(Target::All, Durability::Disk, 3) else { return };
    assert_eq!(all.lost, 0);
    let Some(leader) = run_power_cuts(Target::Leader, Durability::Disk, 2) else { return };
    assert_eq!(leader.lost, 0);
}

#[test]
fn memory_cluster_survives_one_power_cut() {
    let _guard = SERIAL.lock();
    require(LossyDisk::PROGRAMS);
    if let Err(reason) = enter_private_mounts() {
        skip(Skip::NotPermitted, reason);
        return;
    }
    let Some(leader) = run_power_cuts(Target::Leader, Durability::Memory, 2) else { return };
    assert_eq!(leader.lost, 0);
}

/// The checksum of each file, and `None` for each directory.
fn list_files(dir: &Path) -> BTreeMap<PathBuf, Option<u32>> {
    let mut files = BTreeMap::new();
    for path in fs::read_dir(dir).unwrap().map(|name| name.unwrap().path()) {
        if path.is_dir() {
            files.extend(list_files(&path));
        }
        files.insert(path.clone(), path.is_file().then(|| crc32(&fs::read(&path).unwrap())));
    }
    files
}

/// Runs a command in the directory of the disk, and cuts the power at once.
#[track_caller]
fn assert_durable(disk: &mut LossyDisk, command: &str) {
    let before = list_files(disk.mount_point());
    let switch = disk.switch().unwrap();
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("echo event | \"$0\" tercet {command}"), env!("CARGO_BIN_EXE_tercet-lab")]);
    let ended = shell.current_dir(disk.mount_point()).output().unwrap();
    assert!(ended.status.success(), "{command}: {ended:?}");
    let written = list_files(disk.mount_point());
    assert_ne!(written, before, "{command}");
    switch.cut().unwrap();
    drop(switch);
    disk.restore().unwrap();
    assert_eq!(list_files(disk.mount_point()), written, "{command}");
}

#[test]
fn exit_code_0_means_on_the_disk() {
    let _guard = SERIAL.lock();
    require(LossyDisk::PROGRAMS);
    let dir = tempfile::tempdir().unwrap();
    let mut disk =
        match enter_private_mounts().and_then(|()| LossyDisk::create(&dir.path().join("disk"), 1 << 30)) {
            Ok(disk) => disk,
            Err(reason) => return skip(Skip::NotPermitted, reason),
        };
    let plan = Plan {
        nodes: 1,
        segment_bytes: Some(8 << 20),
        retention_age_ns: Some(NS_PER_S),
        ..Plan::new(env!("CARGO_BIN_EXE_tercet-lab").into())
    };
    let cluster = Cluster::start(&plan, &Interrupt::default()).unwrap();
    let address = cluster.servers()[0].to_string();
    let servers = format!("--servers {address}");
    let config = format!("--config {}", cluster.node(1).config.display());
    let keep =
        |age| cluster.node(1).run(&["topic", "keep", "t", age, "--yes", "--servers", &address]).unwrap();

    keep("--forever");
    assert_durable(&mut disk, &format!("publish --topic t --ack-log acks {servers}"));
    let is_archived =
        |cluster: &Cluster| Ok((cluster.client()?.archive_state()?.log_start.0 > 1).then_some(()));
    cluster.until("a trimmed log", TIMEOUT, is_archived).unwrap();
    assert_durable(&mut disk, &format!("backup --output backups/daily {servers}"));
    assert_durable(&mut disk, &format!("restore --input backups/daily --data-dir restored/data {config}"));
    assert_durable(&mut disk, &format!("restore --input backups/daily --data-dir twin {config}"));
    fs::remove_dir_all(disk.mount_point().join("restored/data/group-0/archive")).unwrap();
    assert_durable(&mut disk, "log import-archive --input twin --data-dir restored/data");
    publish(&cluster, "p", 1);
    assert_durable(&mut disk, &format!("backup --update backups/daily {servers}"));
    keep("--stop");
    assert_durable(&mut disk, &format!("backup --update backups/daily {servers}"));
    assert_durable(
        &mut disk,
        &format!("restore --input backups/daily/previous-1 --data-dir earlier {config}"),
    );
    assert_durable(&mut disk, &format!("backup --update backups/daily --prune {servers}"));
    assert_durable(&mut disk, &format!("format --data-dir new/data {config}"));
    assert_durable(&mut disk, &format!("certs --output tls/ca --client shop {config}"));
    // With a fixed rate, the exit code would depend on a quiet machine.
    let load = "--duration 1s --rate max --window 1";
    assert_durable(&mut disk, &format!("bench --output results/first {load} {servers}"));
}

/// Whether a node may have lost acknowledged entries.
fn is_recovering(row: &NodeStatus) -> bool {
    row.counters.iter().any(|(name, value)| name == "batcher_in_doubt" && *value > 0)
}

fn memory_cluster() -> Cluster {
    let tercet = env!("CARGO_BIN_EXE_tercet-lab").into();
    let plan = Plan {
        durability: Durability::Memory,
        threads: ThreadingMode::Shared,
        segment_bytes: Some(8 << 20),
        // With long timeouts, a busy machine causes no election.
        heartbeat_interval: Some(std::time::Duration::from_millis(200)),
        ..Plan::new(tercet)
    };
    Cluster::start(&plan, &Interrupt::default()).unwrap()
}

/// Publishes events until at least `events` are acknowledged.
fn publish(cluster: &Cluster, producer: &str, events: u64) {
    let load = Load::start(LoadPlan {
        cluster: cluster.client().unwrap(),
        producer: producer.to_owned(),
        topic: "t".to_owned(),
        rate: 5_000.0,
        size: 100,
    });
    let load = load.unwrap();
    cluster.until("events", TIMEOUT, |_| Ok((load.acked() >= events).then_some(()))).unwrap();
    load.finish(TIMEOUT).unwrap();
}

fn reboot(cluster: &mut Cluster, id: u16) {
    cluster.kill(id).unwrap();
    cluster.pretend_reboot(id).unwrap();
}

#[test]
fn pitfall_60_rebooted_quorum_needs_accept_loss() {
    let _guard = SERIAL.lock();
    let mut cluster = memory_cluster();
    publish(&cluster, "before", 500);
    let before = cluster.settled(TIMEOUT).unwrap()[0].last_offset;
    for id in cluster.ids() {
        reboot(&mut cluster, id);
    }
    for id in cluster.ids() {
        cluster.restart(id).unwrap();
    }
    let rows = cluster.until("all nodes up for a while", TIMEOUT, |cluster| {
        let rows = cluster.statuses(&cluster.ids())?;
        let all = rows.len() == 3 && rows.iter().all(|row| row.uptime.as_millis() > WATCH_MS);
        Ok(all.then_some(rows))
    });
    let rows = rows.unwrap();
    assert!(rows.iter().all(|row| is_recovering(row) && row.leader_id.is_none()), "{rows:?}");
    assert!(
        cluster.nodes.iter().all(|node| node.count_in_log("--accept-loss") == 1),
        "each node logs what to do"
    );
    // The operator accepts the loss on a quorum. The third node recovers from the leader.
    for id in [1, 2] {
        assert_eq!(cluster.terminate(id).unwrap(), Some(0));
        cluster.restart_with(id, &["--accept-loss"]).unwrap();
    }
    let rows = cluster.settled(TIMEOUT).unwrap();
    let jump = rows[0].counters.iter().find(|(name, _)| name == "jump_first_offset");
    assert_eq!(jump.unwrap().1, before.unwrap() + 1, "the reboot was simulated, so nothing is lost");
    let settled = |cluster: &Cluster| {
        let rows = cluster.statuses(&cluster.ids())?;
        Ok((rows.len() == 3 && !rows.iter().any(is_recovering)).then_some(()))
    };
    cluster.until("no node is recovering", TIMEOUT, settled).unwrap();
    publish(&cluster, "after", 100);
}

#[test]
fn rebooted_node_recovers_from_its_leader() {
    let _guard = SERIAL.lock();
    let mut cluster = memory_cluster();
    publish(&cluster, "before", 500);
    let (leader, _) = cluster.leader(TIMEOUT).unwrap();
    let [follower, third] = cluster.others(leader)[..] else { unreachable!("three nodes") };
    reboot(&mut cluster, follower);
    cluster.restart(follower).unwrap();
    assert_eq!(cluster.node(follower).count_in_log("its machine stopped without a clean shutdown"), 1);
    let settled = |cluster: &Cluster| {
        let rows = cluster.statuses(&[follower])?;
        Ok(rows.iter().any(|row| row.leader_id == Some(leader) && !is_recovering(row)).then_some(()))
    };
    cluster.until("the node has caught up with its leader", TIMEOUT, settled).unwrap();
    cluster.kill(leader).unwrap();
    cluster.leader_among(&[follower, third], TIMEOUT).unwrap();
    cluster.restart(leader).unwrap();
    assert_eq!(
        cluster.node(leader).count_in_log("its machine stopped without a clean shutdown"),
        0,
        "without a reboot, the page cache survives"
    );
    assert_eq!(cluster.terminate(third).unwrap(), Some(0));
    cluster.pretend_reboot(third).unwrap();
    cluster.restart(third).unwrap();
    assert_eq!(cluster.node(third).count_in_log("its machine stopped without a clean shutdown"), 0);
    publish(&cluster, "after", 100);
    cluster.settled(TIMEOUT).unwrap();
}

#[test]
fn accept_loss_is_refused_without_loss() {
    let _guard = SERIAL.lock();
    let plan = Plan { nodes: 1, ..Plan::new(env!("CARGO_BIN_EXE_tercet-lab").into()) };
    let mut cluster = Cluster::start(&plan, &Interrupt::default()).unwrap();
    cluster.terminate(1).unwrap();
    let config = cluster.dir().join("node-1.toml");
    let mut command = Command::new(env!("CARGO_BIN_EXE_tercet-lab"));
    let ended = command
        .args(["tercet", "node", "--accept-loss", "--config"])
        .arg(config)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&ended.stderr).into_owned();
    assert_eq!(ended.status.code(), Some(2), "{stderr}");
    assert!(stderr.contains("has nothing to accept"), "{stderr}");
}
