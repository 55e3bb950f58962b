//! Clusters that have used every feature of their cluster version.
//!
//! A file has the nodes' data directories, a backup if the release had backups, and [steps](super::steps). The released program
//! ran these steps on the same data, and today's program must print the same. The name of a file is the cluster version, and the
//! commit or release that wrote it. [`super::write`] shows what a cluster has done. From version 8 on, node 4 is a standby node.
//!
//! | name | history |
//! |---|---|
//! | `1-3d1716a` to `10-0.6.0` | used all features, trimmed the log, and used them again; node 3 lacks the last events |
//! | `1-f25f500-held` | was held at version 1 by release 0.2, which writes configurations in format 2; not trimmed |
//! | `5-1cb60516-memory` | has `durability = "memory"`; not trimmed |
//! | `8-c8fbfd8f-restored` | went from version 4 to 7, was trimmed, and was restored by release 0.4 from a backup of 0.3.1 |
//! | `9-69504cb5-upgraded` | used all features at each version from 1 to 9, with that version's program; not trimmed |
//!
//! The topics `early.*` have ids, rows and due times from before their cluster version, wherever the release accepted them. The last
//! steps check that these don't count.

use std::path::Path;
use std::sync::{Mutex, Once, PoisonError};

use serde_json::{Value, json};
use tercet::config::Settings;
use tercet::entry::{CLUSTER_VERSION_MAX, Durability};
use tercet_lab::services::WITH_LEDGER;
use tercet_test_nodes::packed::{list_files, unpack, write_if_asked};

use super::steps::{assert_retries, assert_step, assert_step_after_jump, client, read_steps, tercet};
use crate::cluster::{TERCET, TestCluster, TestNode, wait_for};

/// The version to which a leader raises old data, without waiting for other nodes.
const RAISED_VERSION: u32 = 10;
/// The clusters mostly wait, so several run at a time.
const CLUSTERS_AT_ONCE: usize = 4;
pub const TERCET_WITH_LEDGER: &[&str] = &[TERCET[0], WITH_LEDGER];

/// The log is never trimmed. But `topic erase` needs a limit.
pub fn keep_log(settings: &mut Settings) {
    settings.log.retention_bytes = Some(1 << 30);
    settings.log.retention_age_ns = None;
    settings.log.recycles_segments = false;
}

/// Runs `check` with each stored file, on a thread that has the file's name.
fn for_each_release(check: fn(&Path)) {
    static WRITE: Once = Once::new();
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases/features");
    let name = |release: &str| format!("{CLUSTER_VERSION_MAX}-{release}.gz");
    WRITE.call_once(|| write_if_asked(&dir, name, super::write::pack_features));
    let releases = list_files(&dir);
    for version in 1..=RAISED_VERSION {
        assert!(releases.iter().any(|release| stored_version(release) == version), "version {version}");
    }
    for chunk in releases.chunks(CLUSTERS_AT_ONCE) {
        std::thread::scope(|scope| {
            for release in chunk {
                let thread = std::thread::Builder::new().name(file_name(release).to_owned());
                thread.spawn_scoped(scope, move || check_alone(release, check)).unwrap();
            }
        });
    }
}

/// A node of a `memory` cluster records its log's end in `/dev/shm`, under its incarnation. Two copies of a stored node would share
/// that record, and one would find that its log is too short.
fn check_alone(release: &Path, check: fn(&Path)) {
    static MEMORY_CLUSTER: Mutex<()> = Mutex::new(());
    let is_in_memory = file_name(release).ends_with("-memory.gz");
    let _only_copy = is_in_memory.then(|| MEMORY_CLUSTER.lock().unwrap_or_else(PoisonError::into_inner));
    check(release);
}

fn file_name(release: &Path) -> &str {
    release.file_name().unwrap().to_str().unwrap()
}

fn stored_version(release: &Path) -> u32 {
    file_name(release).split_once('-').unwrap().0.parse().unwrap()
}

/// Returns stopped nodes with the stored data, but not more than `nodes_max`.
fn unpack_cluster(release: &Path, nodes_max: u16) -> TestCluster {
    let dir = tempfile::tempdir().unwrap();
    unpack(release, dir.path());
    let has = |name: &str| dir.path().join(name).exists();
    let nodes = (1..=nodes_max).filter(|id| has(&format!("node-{id}"))).max().unwrap();
    let durability = if has("memory") { Durability::Memory } else { Durability::Disk };
    let mut cluster = TestCluster::in_dir(dir, nodes, |settings| {
        keep_log(settings);
        settings.log.durability = durability;
    });
    if read_steps(&cluster).iter().any(|step| step["command"] == "tercet query ledger 2") {
        cluster.nodes.iter_mut().for_each(|node| node.program = TERCET_WITH_LEDGER);
    }
    cluster
}

fn start_all(nodes: &mut [TestNode]) {
    nodes.iter_mut().for_each(TestNode::launch);
    nodes.iter_mut().for_each(TestNode::wait_ready);
}

/// Waits until all running nodes have this cluster version.
fn wait_version(cluster: &TestCluster, version: u32) {
    cluster.leader();
    wait_for(&format!("cluster version {version}"), || {
        let has_version = |row: &Value| !row["error"].is_null() || row["cluster_version"] == version;
        cluster.status().iter().all(has_version).then_some(())
    });
}

/// Uses an id, a row with a due time, a timer, a transaction, a consumer and a rule.
fn use_new_features(cluster: &TestCluster) {
    let run = |command: &str, input: &str| tercet(cluster, command, input).expect_code(0);
    run("topic keep new.* --forever", "");
    assert!(!repeat_transaction(cluster));
    assert_eq!(run("subscribe --consumer new --topic new.due --count 1", "").text(), "due\n");
    run("table put new.sessions ada 1 --expire 1ms", "");
    wait_for("the expiry", || {
        (tercet(cluster, "table get new.sessions ada", "").code == Some(1)).then_some(())
    });
}

/// Returns whether the cluster knew the transaction's id.
fn repeat_transaction(cluster: &TestCluster) -> bool {
    let transaction = json!({ "id": "new", "events": [
        { "send": { "topic": "new.orders", "body": "tea" } },
        { "send": { "topic": "new.due", "body": "due", "after": "1ms" } },
        { "put": { "table": "new.stock", "key": "tea", "value": "3" } },
    ]});
    let stored = tercet(cluster, "transaction --json", &transaction.to_string()).expect_code(0).json();
    assert_eq!(tercet(cluster, "table get new.stock tea", "").expect_code(0).text().trim(), "3");
    stored["is_duplicate"].as_bool().unwrap()
}

fn assert_equal_logs(cluster: &mut TestCluster) {
    let rows = cluster.wait_in_sync();
    assert!(rows.iter().all(|row| row["log_checksum"] == rows[0]["log_checksum"]), "{rows:?}");
    cluster.stop_and_verify();
}

#[test]
fn old_data_is_served_with_a_node_down() {
    for_each_release(|release| {
        let mut cluster = unpack_cluster(release, 4);
        let version = stored_version(release).max(RAISED_VERSION);
        start_all(&mut cluster.nodes[1..]);
        cluster.leader();
        read_steps(&cluster).iter().for_each(|step| assert_step(&cluster, step));
        use_new_features(&cluster);
        for row in &cluster.status()[1..] {
            assert_eq!(row["cluster_version"], version, "{row}");
        }

        cluster.nodes[0].start();
        wait_version(&cluster, CLUSTER_VERSION_MAX);
        cluster.wait_in_sync();
        tercet(&cluster, "transfer --to 1", "").expect_code(0);
        assert!(repeat_transaction(&cluster));
        assert_retries(&cluster);
        assert_equal_logs(&mut cluster);
    });
}

/// Kills the nodes 1 and 3 as soon as node 1 has the first entry of a leader. That entry may be committed or not.
fn kill_at_first_entry(cluster: &mut TestCluster) {
    cluster.nodes[0].start();
    let stored = cluster.status()[0]["last_index"].as_u64().unwrap();
    cluster.nodes[2].launch();
    let server = cluster.server(0);
    wait_for("the first entry of a leader", || {
        let status = tercet::Cluster::new(&server).unwrap().status().unwrap().remove(0).1;
        status.ok().filter(|status| status.last_index > stored)
    });
    cluster.nodes.iter_mut().for_each(TestNode::kill);
}

#[test]
fn old_data_survives_kills_around_the_raise() {
    for_each_release(|release| {
        let mut cluster = unpack_cluster(release, 4);
        kill_at_first_entry(&mut cluster);
        // The next leader keeps or replaces that entry, and is killed too.
        start_all(&mut cluster.nodes[1..3]);
        cluster.leader();
        cluster.nodes.iter_mut().for_each(TestNode::kill);

        start_all(&mut cluster.nodes);
        wait_version(&cluster, CLUSTER_VERSION_MAX);
        cluster.wait_in_sync();
        tercet(&cluster, "transfer --to 1", "").expect_code(0);
        read_steps(&cluster).iter().for_each(|step| assert_step(&cluster, step));
        assert_retries(&cluster);
        assert_equal_logs(&mut cluster);
    });
}

#[test]
fn old_backups_are_restored() {
    for_each_release(|release| {
        let mut cluster = unpack_cluster(release, 3);
        let backup = cluster.path("backup");
        // Release 0.1 has no backups, but a node's data directory serves as one.
        if !backup.exists() {
            crate::cluster::copy_dir(&cluster.path("node-1"), &backup);
        }
        let first_lost = cluster.restore(backup.to_str().unwrap())["last_offset"].as_u64().unwrap() + 1;
        wait_version(&cluster, CLUSTER_VERSION_MAX);
        let jump = first_lost..client(&cluster).last_offset().unwrap().unwrap() + 1;
        assert!(jump.end > 1 << 50, "{jump:?}");
        tercet(&cluster, "topic keep * --stop --yes", "").expect_code(0);
        // The restored cluster has no standby node.
        let is_about_data = |step: &&Value| step["command"] != "tercet member list --json";
        read_steps(&cluster)
            .iter()
            .filter(is_about_data)
            .for_each(|step| assert_step_after_jump(&cluster, step, &jump));
        assert_retries(&cluster);
        assert_equal_logs(&mut cluster);
    });
}
