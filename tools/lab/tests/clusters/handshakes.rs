//! A release talks only to itself and to the one before it. All other ends get a refusal that says what to upgrade.

#![allow(clippy::unwrap_used)]

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use tercet::base::ids::{ClusterId, GroupId, LogIndex, NodeId, Term};
use tercet::entry::{CLUSTER_VERSION_MAX, CLUSTER_VERSION_MIN, Durability};
use tercet::protocol::client::{
    ClientHello, ClientHelloAccept, ClientHelloReply, ClientMessage, Purpose, ServerMessage,
};
use tercet::protocol::frame::{
    FRAME_HEADER_BYTES, FrameWriter, HelloFlags, ProtocolOffer, RefuseCode, kind, split_frame,
};
use tercet::protocol::peer::{PeerFrame, PeerHello, PeerHelloReply, decode_peer_frame};

use crate::cluster::{LIMIT, TestCluster, run, wait_for};
use crate::hostile::{answers, counter, first_settings, peer_hello};

const GROUP: GroupId = GroupId(0);
/// The hellos of the released programs. Release 0.6 offers the same as 0.5 if it is held at cluster version 9.
const RELEASED_FLAGS: HelloFlags = HelloFlags::from_bits(0x2fff_ffff);
const RELEASE_0_5: ProtocolOffer = ProtocolOffer::chosen(1, RELEASED_FLAGS);
const RELEASE_0_6: ProtocolOffer = ProtocolOffer { protocol_max: 10, ..RELEASE_0_5 };
const OLD_PEER: &str =
    "node 2 is older than release 0.6; upgrade it, or remove cluster_version_max from its settings";

fn client_hello(offer: ProtocolOffer) -> Vec<u8> {
    let hello = ClientHello { offer, purpose: Purpose::Publisher, cluster_id: ClusterId(0), name: "x" };
    let mut bytes = Vec::new();
    ClientMessage::Hello(hello).encode(GROUP, &mut bytes);
    bytes
}

fn refusal_of_peer(cluster: &TestCluster, hello: &[u8]) -> (RefuseCode, String) {
    let answers = answers(first_settings(cluster).own().peer.to_listen(), hello);
    match decode_peer_frame(split_frame(&answers).unwrap().unwrap().0).unwrap() {
        PeerFrame::HelloReply(PeerHelloReply::Refuse { code, text }) => (code, text.to_owned()),
        other => panic!("{other:?}"),
    }
}

/// Answers the hello of the next connection, and waits until the other end closes it.
fn reply_once(listener: &TcpListener, reply: &[u8]) {
    let (mut stream, _) = listener.accept().unwrap();
    stream.set_read_timeout(Some(LIMIT)).unwrap();
    stream.read_exact(&mut [0; FRAME_HEADER_BYTES]).unwrap();
    stream.write_all(reply).unwrap();
    let _ = stream.read_to_end(&mut Vec::new());
}

#[test]
fn unsupported_clients_are_refused() {
    let cluster = TestCluster::start(1);
    let much_newer = ProtocolOffer { protocol_min: 12, protocol_max: 13, ..ProtocolOffer::OURS };
    for (offer, expected) in [
        (RELEASE_0_5, "this client is older than release 0.6; upgrade it"),
        (much_newer, "this node is too old for this client; upgrade the nodes"),
    ] {
        let answers = answers(cluster.nodes[0].client, &client_hello(offer));
        let reply = ServerMessage::decode(split_frame(&answers).unwrap().unwrap().0).unwrap();
        let ServerMessage::HelloReply(ClientHelloReply::Refuse { code: RefuseCode::ProtocolRange, text }) =
            reply
        else {
            panic!("{reply:?}");
        };
        assert!(text.starts_with(expected), "{text}");
    }
}

#[test]
fn clients_of_the_previous_release_are_counted() {
    let cluster = TestCluster::start(1);
    cluster.publish("one\n");
    let wait_for_count = |count| {
        wait_for("the count", || (counter(&cluster, 0, "clients_previous_protocol") == count).then_some(()))
    };
    let mut client = TcpStream::connect(cluster.nodes[0].client).unwrap();
    client.write_all(&client_hello(RELEASE_0_6)).unwrap();
    wait_for_count(1);
    drop(client);
    wait_for_count(0);
}

#[test]
fn client_refuses_an_old_node() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let server = listener.local_addr().unwrap().to_string();
    let accept = ClientHelloAccept {
        protocol: 1,
        flags: RELEASED_FLAGS,
        cluster_id: ClusterId(1),
        node_id: NodeId(1),
        leader_id: Some(NodeId(1)),
        term: Term(1),
        durability: Durability::Disk,
        event_bytes_max: 1000,
        credit_events: 1,
        credit_bytes: 1000,
        members: Vec::new(),
    };
    let mut reply = Vec::new();
    ServerMessage::HelloReply(ClientHelloReply::Accept(accept)).encode(GROUP, &mut reply);
    let node = std::thread::spawn(move || reply_once(&listener, &reply));
    run(&["subscribe", "--servers", &server])
        .expect_code(1)
        .expect_line("this node is older than release 0.6; upgrade the nodes");
    node.join().unwrap();
}

#[test]
fn unsupported_peers_are_refused() {
    let mut cluster = TestCluster::start(3);
    wait_for("the newest version", || {
        (cluster.status()[0]["cluster_version"] == CLUSTER_VERSION_MAX).then_some(())
    });
    assert_eq!(cluster.nodes[1].stop(), Some(0));
    let hello = peer_hello(&cluster);
    let encode = |offer| {
        let mut bytes = Vec::new();
        PeerHello { offer, ..hello }.encode(&mut bytes);
        bytes
    };
    assert_eq!(
        refusal_of_peer(&cluster, &encode(RELEASE_0_5)),
        (RefuseCode::ProtocolRange, OLD_PEER.to_owned())
    );
    let (code, text) = refusal_of_peer(&cluster, &encode(RELEASE_0_6));
    assert_eq!(code, RefuseCode::ClusterVersionMismatch);
    assert!(
        text.starts_with("the cluster uses version 11, which node 2 does not support; upgrade that node"),
        "{text}"
    );

    let mut first_release = Vec::new();
    let mut frame = FrameWriter::begin(&mut first_release, kind::PEER_HELLO, GROUP);
    tercet::base::bytes::ByteWriter::put(&mut frame, b"TERCETP1");
    frame.finish();
    assert_eq!(
        refusal_of_peer(&cluster, &first_release).1,
        "that node is older than release 0.6; upgrade it"
    );
}

#[test]
fn reply_of_an_old_peer_is_refused() {
    let mut cluster =
        TestCluster::start_with(2, |settings| settings.cluster_version_max = CLUSTER_VERSION_MIN);
    cluster.publish("one\n");
    assert_eq!(cluster.nodes[1].stop(), Some(0));
    let PeerHello { incarnation, start, .. } = peer_hello(&cluster);
    let accept = PeerHelloReply::Accept {
        protocol: 1,
        flags: RELEASED_FLAGS,
        node_id: NodeId(2),
        incarnation,
        start,
        configuration_index: LogIndex(1),
    };
    let mut reply = Vec::new();
    accept.encode(GROUP, &mut reply);
    let listener = TcpListener::bind(&cluster.nodes[1].addresses()[1]).unwrap();
    wait_for("the warning", || {
        reply_once(&listener, &reply);
        cluster.nodes[0].stderr().contains(OLD_PEER).then_some(())
    });
}

#[test]
fn node_is_not_held_below_the_previous_release() {
    let mut cluster =
        TestCluster::start_with(1, |settings| settings.cluster_version_max = CLUSTER_VERSION_MIN);
    cluster.publish("one\n");
    assert_eq!(cluster.status()[0]["downgrade_possible"], true);
    let node = &mut cluster.nodes[0];
    assert_eq!(node.stop(), Some(0));
    let settings = std::fs::read_to_string(node.config()).unwrap();
    std::fs::write(node.config(), settings.replace("cluster_version_max = 10", "cluster_version_max = 9"))
        .unwrap();
    node.start();
    node.wait_log("cluster_version_max has no effect, because the cluster already uses version 10");
    assert_eq!(node.stop(), Some(0));

    // A new log has version 1.
    std::fs::remove_dir_all(&node.data_dir).unwrap();
    run(&["format", "--config", node.config()]).expect_code(0);
    let hard_state = || std::fs::read(node.data_dir.join("hard_state")).unwrap();
    let before = hard_state();
    run(&["node", "--config", node.config()])
        .expect_code(2)
        .expect_line("cluster_version_max is 9, but this release needs at least 10; remove the setting");
    assert_eq!(hard_state(), before, "each start changes this file");
}
