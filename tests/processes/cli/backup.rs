//! `tercet backup` and `tercet restore`.

use serde_json::Value;

use crate::cluster::{TestCluster, run, run_with, wait_for};

/// Fills four segments, so that retention deletes the first ones.
const LINES: u64 = 70;

fn large_lines() -> Vec<u8> {
    (0..LINES).flat_map(|line| format!("{line} {}\n", "x".repeat(500_000)).into_bytes()).collect()
}

fn publish(cluster: &TestCluster, lines: &[u8]) -> Value {
    let arguments = ["publish", "--servers", &cluster.servers(), "--topic", "t", "--producer", "p", "--json"];
    run_with(&arguments, lines).expect_code(0).json()
}

#[test]
fn restored_cluster_continues_the_log() {
    let mut cluster = TestCluster::start_with(3, |settings| {
        settings.log.retention_bytes = Some(8 << 20);
        settings.log.retention_slack_bytes = Some(0);
    });
    let lines = large_lines();
    publish(&cluster, &lines);
    let mut published = LINES;
    wait_for("retention deletes events", || {
        // The leader looks at most once a second, and only when there is something to do.
        cluster.publish("tick\n");
        published += 1;
        (cluster.status()[0]["first_offset"] != 1).then_some(())
    });
    let copy = cluster.path("copy");
    let copy = copy.to_str().unwrap();
    let backup = run(&["backup", "--servers", &cluster.servers(), "--output", copy, "--json"]);
    let backup = backup.expect_code(0).json();
    assert_eq!(backup["last_offset"], published);
    let verified = run(&["log", "verify", "--data-dir", copy, "--json"]).expect_code(0).json();
    assert_eq!(verified["last_index"], backup["commit_index"], "{verified}");
    let verified = run(&["log", "verify", "--data-dir", copy]).expect_code(0).text();
    assert!(verified.contains(": backup of cluster "), "{verified}");
    // The old cluster continues, so its last event is not in the copy.
    publish(&cluster, &[&lines[..], b"after the backup\n"].concat());

    let old = cluster.status()[0]["cluster_id"].clone();
    let restored = cluster.restore(copy);
    assert_eq!(restored["last_offset"], published);
    let rows = cluster.wait_in_sync();
    // The second half becomes random when the cluster starts.
    let half = |id: &Value| id.as_str().unwrap()[..16].to_owned();
    assert!(rows.iter().all(|row| half(&row["cluster_id"]) == half(&restored["cluster_id"])), "{rows:?}");
    assert_ne!(half(&restored["cluster_id"]), half(&old));
    // The new cluster still recognizes what the old one had stored, also deleted events.
    let again = publish(&cluster, &[&lines[..], b"after the restore\n"].concat());
    assert_eq!(
        (&again["duplicates"], &again["acknowledged"]),
        (&LINES.into(), &(LINES + 1).into()),
        "{again}"
    );
    cluster.stop_and_verify();
}
