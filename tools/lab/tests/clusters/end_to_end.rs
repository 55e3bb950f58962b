//! Clusters with real disks, sockets and threads. The tests send frames directly, so that the client
//! library can't hide a defect by a retry.

use tercet::base::ids::{Epoch, Offset, ProducerId, Sequence};
use tercet::config::{Settings, ThreadingMode};
use tercet::lifecycle::RunningNode;
use tercet::log::RealDisk;
use tercet::protocol::client::{AckKind, PublishErrorCode, Purpose};

use crate::cluster::TestNode;
use crate::raw::{RawClient, assert_equal, start_cluster};

fn events_round_trip(mode: ThreadingMode) {
    let mut cluster = start_cluster(3, mode);
    let leader = cluster.leader();
    let mut client = RawClient::connect(cluster.nodes[leader].client, Purpose::Publisher);
    let opened = client.open_producer("raw");
    assert_eq!(opened.next_sequence, Sequence(1));
    for first in (1..=1000u64).step_by(50) {
        let bodies: Vec<String> = (first..first + 50).map(|n| format!("event {n}")).collect();
        client.publish(&opened, Sequence(first), &bodies);
    }
    let runs = client.acks(1000);
    assert!(runs.iter().all(|run| run.kind == AckKind::Written));
    assert_eq!(runs[0].first_offset, Offset(1));
    // Duplicates get the offsets of the first time.
    client.publish(&opened, Sequence(401), &["event 401".to_owned(), "event 402".to_owned()]);
    let again = client.acks(2);
    assert!(again.iter().all(|run| run.kind == AckKind::Duplicate));
    assert_eq!(again[0].first_offset, Offset(401));
    client.publish(&opened, Sequence(5000), &["too far".to_owned()]);
    assert_eq!(client.publish_error(), PublishErrorCode::SequenceGap { expected: Sequence(1001) });
    client.publish_as(ProducerId(77_777), Epoch(1), Sequence(1), &["stranger".to_owned()]);
    assert_eq!(client.publish_error(), PublishErrorCode::UnknownProducer);
    for node in &cluster.nodes {
        let bodies = crate::raw::read_all(node.client, 1000);
        assert_eq!(bodies.len(), 1000);
        for (position, body) in bodies.iter().enumerate() {
            assert_eq!(body, format!("event {}", position + 1).as_bytes());
        }
    }
    assert_equal(&cluster, 1000);
    cluster.stop_and_verify();
}

#[test]
fn shared_mode_delivers_events() {
    events_round_trip(ThreadingMode::Shared);
}

#[test]
fn dedicated_mode_delivers_events() {
    events_round_trip(ThreadingMode::Dedicated);
}

#[test]
fn one_and_five_nodes_work() {
    for nodes in [1, 5] {
        let mut cluster = start_cluster(nodes, ThreadingMode::Shared);
        let leader = cluster.leader();
        let mut client = RawClient::connect(cluster.nodes[leader].client, Purpose::Publisher);
        let opened = client.open_producer("raw");
        let bodies: Vec<String> = (1..=200).map(|n| format!("event {n}")).collect();
        client.publish(&opened, Sequence(1), &bodies);
        client.acks(200);
        for node in &cluster.nodes {
            assert_eq!(crate::raw::read_all(node.client, 200).len(), 200);
        }
        assert_equal(&cluster, 200);
        cluster.stop_and_verify();
    }
}

#[test]
fn restarted_cluster_keeps_events_and_producers() {
    let mut cluster = start_cluster(3, ThreadingMode::Shared);
    for round in 0..3u64 {
        let leader = cluster.leader();
        let mut client = RawClient::connect(cluster.nodes[leader].client, Purpose::Publisher);
        let opened = client.open_producer("raw");
        assert_eq!(opened.next_sequence, Sequence(round * 100 + 1));
        assert_eq!(opened.epoch, Epoch(round as u32 + 1));
        let bodies: Vec<String> = (1..=100).map(|n| format!("round {round} event {n}")).collect();
        client.publish(&opened, Sequence(round * 100 + 1), &bodies);
        client.acks(100);
        cluster.stop_and_verify();
        cluster.nodes.iter_mut().for_each(TestNode::start);
    }
    cluster.leader();
    for node in &cluster.nodes {
        assert_eq!(crate::raw::read_all(node.client, 300).len(), 300);
    }
    assert_equal(&cluster, 300);
    cluster.stop_and_verify();
}

#[test]
fn outdated_hard_state_is_refused() {
    let mut cluster = start_cluster(1, ThreadingMode::Shared);
    cluster.stop_and_verify();
    let node = &mut cluster.nodes[0];
    let path = node.data_dir.join("hard_state");
    let outdated = tercet::log::StoredHardState::default();
    let mut bytes = std::fs::read(&path).expect("reads");
    let half = bytes.len() / 2;
    for (slot, number) in [(0, 1_000), (half, 1_001)] {
        let encoded = outdated.encode(number);
        bytes[slot..slot + encoded.len()].copy_from_slice(&encoded);
    }
    std::fs::write(&path, bytes).expect("writes");
    node.launch();
    assert_eq!(node.wait_end(), Some(4), "{}", node.stderr());
    node.wait_log("hard_state");
}

#[test]
fn dropped_node_can_be_restarted() {
    let mut cluster = start_cluster(1, ThreadingMode::Dedicated);
    cluster.stop_and_verify();
    let settings = Settings::from_file(&cluster.nodes[0].config).expect("valid settings");
    for _ in 0..3 {
        let (_running, report) =
            RunningNode::start(RealDisk, &settings, false, None).expect("ports and directory are free");
        assert_eq!(report.cut, None, "a clean stop");
        cluster.leader();
    }
}
