//! Nodes that start with an older copy of their data directory, for example after a virtual machine was restored.

#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::Path;

use crate::cluster::{TestCluster, copy_dir, run, wait_for};

/// Stops nodes 1 and 3, restores the data directory of node 3 from the copy, and starts nodes 2 and 3.
fn restore(cluster: &mut TestCluster, copy: &Path) {
    cluster.nodes[0].stop();
    cluster.nodes[2].stop();
    fs::remove_dir_all(&cluster.nodes[2].data_dir).unwrap();
    copy_dir(copy, &cluster.nodes[2].data_dir);
    cluster.nodes[1].start();
    cluster.nodes[2].start();
}

/// Nodes 1 and 3 have committed 500 events. Then node 1 stops, and node 3 restarts with a copy from before. Node 2
/// never had these events.
fn rolled_back() -> (TestCluster, String) {
    let mut cluster = TestCluster::start(3);
    let copy = cluster.path("copy");
    cluster.publish("before\n");
    cluster.nodes[2].stop();
    copy_dir(&cluster.nodes[2].data_dir, &copy);
    cluster.nodes[2].start();
    cluster.wait_in_sync();
    cluster.nodes[1].stop();
    let events: String = (0..500).map(|number| format!("event {number}\n")).collect();
    cluster.publish(&events);
    restore(&mut cluster, &copy);
    wait_for("node 3 detects the rollback", || (cluster.status()[2]["rolled_back"] == true).then_some(()));
    (cluster, format!("before\n{events}"))
}

#[test]
fn rolled_back_node_must_be_replaced() {
    let (mut cluster, events) = rolled_back();
    let status = run(&["status", "--servers", &cluster.servers()]).expect_code(3);
    let text = status.text();
    assert!(
        text.contains("the data directory is an older copy. Keep its data directory and start all other"),
        "{text}"
    );
    wait_for("node 3 logs what to do", || {
        cluster.nodes[2].stderr().contains("tercet member replace").then_some(())
    });
    for _ in 0..2 {
        cluster.nodes[2].kill();
        cluster.nodes[2].start();
        wait_for("node 3 still reports the rollback", || {
            (cluster.status()[2]["rolled_back"] == true).then_some(())
        });
    }
    assert!(cluster.status().iter().all(|row| row["leader_id"].is_null()));
    // Node 1 has the events, and forms a quorum with node 2.
    cluster.nodes[0].start();
    assert!(wait_for("a leader", || cluster.status()[0]["leader_id"].as_u64()) != 3);
    assert!(cluster.read(0, "t") == events.as_bytes());
    cluster.nodes[2].stop();
    fs::remove_dir_all(&cluster.nodes[2].data_dir).unwrap();
    run(&["format", "--config", cluster.nodes[2].config.to_str().unwrap()]).expect_code(0);
    cluster.nodes[2].start();
    wait_for("node 3 is replaced", || {
        let replaced = run(&["member", "replace", "--servers", &cluster.servers(), "--node", "3"]);
        (replaced.code == Some(0)).then_some(())
    });
    cluster.wait_in_sync();
    for position in 0..3 {
        assert!(cluster.read(position, "t") == events.as_bytes(), "node {}", position + 1);
    }
}

/// Node 1 is lost for ever, and with it the 500 events.
#[test]
fn rollback_can_be_accepted_as_loss() {
    let (mut cluster, _) = rolled_back();
    cluster.nodes[2].stop();
    cluster.nodes[2].launch_with(&["--accept-loss"]);
    cluster.nodes[2].wait_ready();
    cluster.leader();
    cluster.publish("after\n");
    cluster.nodes[2].wait_log("gave up the entries that it may have lost");
    for position in [1, 2] {
        assert!(cluster.read(position, "t") == b"before\nafter\n", "node {}", position + 1);
    }
    // From now on, node 3 starts without the flag.
    cluster.nodes[2].stop();
    cluster.nodes[2].start();
    cluster.leader();
    cluster.publish("more\n");
}

/// Node 2 was down during the last start of node 3, so it can't detect the rollback. Node 1 can.
#[test]
fn one_peer_can_detect_a_rollback() {
    let mut cluster = TestCluster::start(3);
    let copy = cluster.path("copy");
    cluster.nodes[1].stop();
    cluster.nodes[2].stop();
    copy_dir(&cluster.nodes[2].data_dir, &copy);
    cluster.nodes[2].start();
    cluster.publish("only on nodes 1 and 3\n");
    restore(&mut cluster, &copy);
    cluster.publish("without node 1\n");
    cluster.nodes[0].launch();
    wait_for("node 3 reports the rollback", || (cluster.status()[2]["rolled_back"] == true).then_some(()));
    // The logs of nodes 1 and 2 differ, so one of them stops.
    wait_for("the cluster can't commit", || {
        (run(&["status", "--servers", &cluster.servers()]).code == Some(3)).then_some(())
    });
}
