//! A service with stored replies, rejected calls, and a snapshot that no majority has confirmed.

use std::fs;

use serde_json::json;
use tercet_lab::services::WITH_UNSTABLE_LEDGER;
use tercet_test_nodes::packed::{list_releases, pack_dir, unpack};

use super::features::{TERCET_WITH_LEDGER, keep_log};
use super::steps::{call_ledger, client, tercet};
use crate::cluster::{TERCET, TestCluster, TestNode, run, wait_for};

const TERCET_WITH_UNSTABLE_LEDGER: &[&str] = &[TERCET[0], WITH_UNSTABLE_LEDGER];
/// The calls before the snapshot, with their results. The first word is also the id.
const BEFORE: [(&str, &str); 2] = [("1 0 1 10", "1 90"), ("2 0 1 500", "rejected: not enough money")];
const AFTER: [(&str, &str); 2] = [("3 0 1 10", "3 80"), ("4 0 1 500", "rejected: not enough money")];

fn assert_calls(cluster: &TestCluster, calls: &[(&str, &str)]) {
    for (transfer, result) in calls {
        assert_eq!(call_ledger(cluster, transfer), *result);
    }
}

fn start_all(cluster: &mut TestCluster, program: &'static [&'static str]) {
    for node in &mut cluster.nodes {
        node.program = program;
        node.launch();
    }
    cluster.nodes.iter_mut().for_each(TestNode::wait_ready);
    cluster.leader();
}

fn pack_calls() -> Vec<u8> {
    let mut cluster = TestCluster::start_with(3, keep_log);
    cluster.stop_and_verify();
    start_all(&mut cluster, TERCET_WITH_UNSTABLE_LEDGER);
    assert_calls(&cluster, &BEFORE);
    let snapshot = tercet(&cluster, "service snapshot --json", "").expect_code(0).json();
    assert_eq!(snapshot["agreed"], json!([]), "the snapshot is unproven");
    for node in &cluster.nodes {
        let is_whole = |file: fs::DirEntry| file.file_name() != "unfinished";
        wait_for("the node's own snapshot", || {
            fs::read_dir(node.data_dir.join("snapshots")).ok()?.flatten().any(is_whole).then_some(())
        });
    }
    assert_calls(&cluster, &AFTER);
    wait_for("the dead letters", || {
        let letters = tercet(&cluster, "subscribe --topic ledger.dead-letter --until-end", "").text();
        (letters.lines().count() == 2).then_some(())
    });
    tercet(&cluster, &format!("backup --output {}", cluster.path("backup").display()), "").expect_code(0);
    cluster.wait_in_sync();
    cluster.stop_and_verify();
    let mut packed = Vec::new();
    for name in ["node-1", "node-2", "node-3", "backup"] {
        pack_dir(&cluster.path(""), name, &mut packed);
    }
    packed
}

/// Each repeated call gets its first result, and is not applied again.
fn assert_continued(cluster: &TestCluster) {
    assert_calls(cluster, &BEFORE);
    assert_calls(cluster, &AFTER);
    assert_eq!(call_ledger(cluster, "5 0 1 10"), "5 70");
    let offset = client(cluster).last_offset().unwrap().unwrap().to_string();
    for position in 0..3 {
        let query = ["query", "--servers", &cluster.server(position), "--offset", &offset, "ledger", "2"];
        assert_eq!(run(&query).expect_code(0).text(), "70 130");
    }
    let letters = tercet(cluster, "subscribe --topic ledger.dead-letter --until-end", "").expect_code(0);
    assert_eq!(letters.text(), "2 0 1 500\n4 0 1 500\n");
}

#[test]
fn released_replies_and_unproven_snapshots_are_continued() {
    for release in list_releases("tests/releases/calls", pack_calls) {
        println!("{}", release.display());
        let dir = tempfile::tempdir().unwrap();
        unpack(&release, dir.path());
        let mut cluster = TestCluster::in_dir(dir, 3, keep_log);
        start_all(&mut cluster, TERCET_WITH_LEDGER);
        assert_continued(&cluster);

        cluster.restore(cluster.path("backup").to_str().unwrap());
        assert_continued(&cluster);
    }
}
