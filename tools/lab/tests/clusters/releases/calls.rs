//! A service with stored replies, rejected calls, and a snapshot. In release 0.6, no majority has confirmed that snapshot.

use tercet_test_nodes::packed::{list_releases, pack_dir, unpack};

use super::features::{TERCET_WITH_LEDGER, keep_log};
use super::steps::{call_ledger, client, tercet};
use crate::cluster::{TestCluster, TestNode, run};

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
    start_all(&mut cluster, TERCET_WITH_LEDGER);
    assert_calls(&cluster, &BEFORE);
    tercet(&cluster, "service snapshot", "").expect_code(0);
    assert_calls(&cluster, &AFTER);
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
fn assert_continued(cluster: &TestCluster, dead_letters: &str) {
    assert_calls(cluster, &BEFORE);
    assert_calls(cluster, &AFTER);
    assert_eq!(call_ledger(cluster, "5 0 1 10"), "5 70");
    let offset = client(cluster).last_offset().unwrap().unwrap().to_string();
    for position in 0..3 {
        let query = ["query", "--servers", &cluster.server(position), "--offset", &offset, "ledger", "2"];
        assert_eq!(run(&query).expect_code(0).text(), "70 130");
    }
    let letters = tercet(cluster, "subscribe --topic ledger.dead-letter --until-end", "").expect_code(0);
    assert_eq!(letters.text(), dead_letters);
}

#[test]
fn released_replies_and_unproven_snapshots_are_continued() {
    for release in list_releases("tests/releases/calls", pack_calls) {
        println!("{}", release.display());
        // Later releases write no dead letter for a rejected call.
        let dead_letters =
            if release.to_string_lossy().contains("/0.6.") { "2 0 1 500\n4 0 1 500\n" } else { "" };
        let dir = tempfile::tempdir().unwrap();
        unpack(&release, dir.path());
        let mut cluster = TestCluster::in_dir(dir, 3, keep_log);
        start_all(&mut cluster, TERCET_WITH_LEDGER);
        assert_continued(&cluster, dead_letters);

        cluster.restore(cluster.path("backup").to_str().unwrap());
        assert_continued(&cluster, dead_letters);
    }
}
