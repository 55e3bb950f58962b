//! Power cuts on real nodes: a short run of `tercet-lab powercut`, and `memory` clusters after a reboot (rule 6). Tests
//! skip themselves if the machine doesn't permit mounts.

#![allow(clippy::unwrap_used)]

#[path = "../../../tests/needs/mod.rs"]
mod needs;

use std::process::{Command, Stdio};

use parking_lot::Mutex;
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
    cluster.node(id).pretend_reboot().unwrap();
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
    assert_eq!(rows[0].last_offset, before, "the reboot was simulated, so nothing is lost");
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
    cluster.node(third).pretend_reboot().unwrap();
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
