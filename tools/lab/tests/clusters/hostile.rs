//! Invalid input on both ports: random bytes, half-open connections, impossible lengths, truncated frames. A node
//! closes and counts such a connection, and serves the others as before.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use socket2::{Domain, Socket, Type};
use tercet::base::ids::{ClusterId, GroupId, Incarnation, LogIndex, NodeId, Offset, Sequence, StartId, Term};
use tercet::base::prng::Prng;
use tercet::config::Settings;
use tercet::entry::Durability;
use tercet::log::hard_state::HardStateFile;
use tercet::protocol::client::{ClientHello, ClientHelloReply, ClientMessage, Purpose, ServerMessage};
use tercet::protocol::frame::{ProtocolOffer, RefuseCode, split_frame};
use tercet::protocol::peer::{PeerFrame, PeerHello, PeerHelloReply, decode_peer_frame, encode_message};
use tercet::raft::Message;

use crate::cluster::{TestCluster, threading_mode, wait_for};
use crate::raw::{RawClient, assert_equal, start_cluster};

pub fn counter(cluster: &TestCluster, node: usize, name: &str) -> u64 {
    cluster.status()[node]["counters"][name].as_u64().unwrap_or_else(|| panic!("no counter {name}"))
}

pub fn first_settings(cluster: &TestCluster) -> Settings {
    Settings::from_file(&cluster.nodes[0].config).expect("valid settings")
}

/// The hello of node 2 to node 1.
pub fn peer_hello(cluster: &TestCluster) -> PeerHello {
    let identity = tercet::log::Identity::read(&tercet::log::RealDisk, &cluster.nodes[1].data_dir);
    PeerHello {
        offer: ProtocolOffer::OURS,
        cluster_id: first_settings(cluster).cluster_id(),
        from: NodeId(2),
        to: NodeId(1),
        incarnation: identity.expect("an identity").incarnation,
        start: StartId { count: 1, nonce: 1 },
        group: GroupId(0),
        durability: Durability::Disk,
        cluster_version: 1,
        configuration_index: LogIndex(1),
    }
}

/// Sends bytes. Returns whether the node closes the connection within `limit`.
fn is_closed_after(address: SocketAddr, bytes: &[u8], limit: Duration) -> bool {
    let mut stream = TcpStream::connect(address).expect("connects");
    let _ = stream.write_all(bytes);
    stream.set_read_timeout(Some(Duration::from_millis(100))).expect("a timeout");
    let deadline = Instant::now() + limit;
    let mut sink = [0; 4096];
    while Instant::now() < deadline {
        match stream.read(&mut sink) {
            Ok(0) => return true,
            Ok(_) => {}
            Err(error)
                if matches!(error.kind(), std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut) => {}
            Err(_) => return true,
        }
    }
    false
}

fn hello_bytes(purpose: Purpose) -> Vec<u8> {
    let mut out = Vec::new();
    let hello = ClientHello { offer: ProtocolOffer::OURS, purpose, cluster_id: ClusterId(0), name: "x" };
    ClientMessage::Hello(hello).encode(GroupId(0), &mut out);
    out
}

fn publish_works(cluster: &TestCluster, first: u64) {
    let mut client = RawClient::connect(cluster.nodes[cluster.leader()].client, Purpose::Publisher);
    let opened = client.open_producer("steady");
    assert_eq!(opened.next_sequence, Sequence(first));
    client.publish(&opened, Sequence(first), &["still here".to_owned()]);
    assert_eq!(client.acks(1)[0].first_offset, Offset(first));
}

#[test]
fn invalid_bytes_close_only_their_connection() {
    let mut cluster = start_cluster(3, threading_mode());
    publish_works(&cluster, 1);
    let client = cluster.nodes[0].client;
    let peer = first_settings(&cluster).own().peer.to_listen();
    let mut prng = Prng::new(7);
    let mut cases: Vec<Vec<u8>> = vec![vec![0xff; 64], vec![0; 64], b"GET / HTTP/1.1\r\n\r\n".to_vec()];
    for _ in 0..20 {
        let mut bytes = vec![0; prng.between(16, 3000) as usize];
        prng.fill(&mut bytes);
        cases.push(bytes);
    }
    for place in [0, 4, 8, 12, 16, 20] {
        let mut bytes = hello_bytes(Purpose::Control);
        bytes[place] ^= 0x10;
        cases.push(bytes);
    }
    let before = counter(&cluster, 0, "conductor_malformed");
    for bytes in &cases {
        for address in [client, peer] {
            assert!(is_closed_after(address, bytes, Duration::from_secs(5)), "{bytes:02x?} on {address}");
        }
    }
    assert!(counter(&cluster, 0, "conductor_malformed") > before);
    publish_works(&cluster, 2);
    assert_equal(&cluster, 2);
    cluster.stop_and_verify();
}

#[test]
fn incomplete_handshakes_time_out() {
    let mut cluster = start_cluster(1, threading_mode());
    let addresses = [cluster.nodes[0].client, first_settings(&cluster).own().peer.to_listen()];
    for address in addresses {
        assert!(is_closed_after(address, b"", Duration::from_secs(10)), "silence on {address}");
        let hello = hello_bytes(Purpose::Control);
        assert!(
            is_closed_after(address, &hello[..hello.len() - 1], Duration::from_secs(10)),
            "half on {address}"
        );
    }
    assert!(counter(&cluster, 0, "conductor_timed_out") >= 3);
    publish_works(&cluster, 1);
    cluster.stop_and_verify();
}

#[test]
fn invalid_frames_close_only_their_connection() {
    let mut cluster = start_cluster(1, threading_mode());
    let client = cluster.nodes[0].client;
    let huge = u32::MAX.to_le_bytes();
    for purpose in [Purpose::Publisher, Purpose::Subscriber, Purpose::Control] {
        let mut bytes = hello_bytes(purpose);
        bytes.extend_from_slice(&huge);
        bytes.extend_from_slice(&[0; 60]);
        assert!(is_closed_after(client, &bytes, Duration::from_secs(5)), "{purpose:?}");
        // A second hello, and a message that this purpose does not allow.
        let mut twice = hello_bytes(purpose);
        twice.extend_from_slice(&hello_bytes(purpose));
        assert!(is_closed_after(client, &twice, Duration::from_secs(5)), "second hello as {purpose:?}");
        if purpose != Purpose::Control {
            let mut transfer = hello_bytes(purpose);
            ClientMessage::TransferLeadership { request_id: 1, to: NodeId(1) }
                .encode(GroupId(0), &mut transfer);
            assert!(is_closed_after(client, &transfer, Duration::from_secs(5)), "transfer as {purpose:?}");
        }
    }
    assert!(counter(&cluster, 0, "dispatcher_clients_refused") >= 4);
    assert!(counter(&cluster, 0, "delivery_subscribers_refused") >= 2);
    publish_works(&cluster, 1);
    cluster.stop_and_verify();
}

pub fn answers(address: SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(address).expect("connects");
    stream.set_read_timeout(Some(Duration::from_secs(20))).expect("a timeout");
    stream.write_all(bytes).expect("writes");
    let mut answers = Vec::new();
    stream.read_to_end(&mut answers).expect("the node closes");
    answers
}

const OTHER_GROUP: GroupId = GroupId(7);
const OTHER_GROUP_REASON: &str = "this node has no such group";

#[test]
fn client_frames_need_a_known_group() {
    let mut cluster = start_cluster(1, threading_mode());
    for purpose in [Purpose::Publisher, Purpose::Subscriber, Purpose::Control] {
        let mut bytes = hello_bytes(purpose);
        ClientMessage::Ping { request_id: 1 }.encode(OTHER_GROUP, &mut bytes);
        let answers = answers(cluster.nodes[0].client, &bytes);
        let text = String::from_utf8_lossy(&answers);
        assert!(text.contains(OTHER_GROUP_REASON), "{purpose:?}: {text}");
    }
    cluster.stop_and_verify();
}

#[test]
fn client_hello_needs_a_known_group() {
    let mut cluster = start_cluster(1, threading_mode());
    let offer = ProtocolOffer::OURS;
    let purpose = Purpose::Subscriber;
    let hello = ClientHello { offer, purpose, cluster_id: ClusterId(0), name: "x" };
    let mut bytes = Vec::new();
    ClientMessage::Hello(hello).encode(OTHER_GROUP, &mut bytes);
    // If the node accepted the first hello, the second one would close the connection.
    ClientMessage::Hello(hello).encode(GroupId(0), &mut bytes);
    let answers = answers(cluster.nodes[0].client, &bytes);
    let (frame, _) = split_frame(&answers).expect("a valid frame").expect("a complete frame");
    match ServerMessage::decode(frame).expect("a message") {
        ServerMessage::HelloReply(ClientHelloReply::Refuse { code: RefuseCode::UnknownGroup, text }) => {
            assert!(text.contains(OTHER_GROUP_REASON), "{text}");
        }
        other => panic!("{other:?}"),
    }
    cluster.stop_and_verify();
}

#[test]
fn peer_frames_need_a_known_group() {
    let mut cluster = start_cluster(3, threading_mode());
    publish_works(&cluster, 1);
    assert_equal(&cluster, 1);
    // Connect as node 2, which has stopped.
    let file = cluster.nodes[1].data_dir.join("hard_state");
    let (_, stored) = HardStateFile::open(&tercet::log::RealDisk, &file, false).expect("a hard state");
    let mut hello = PeerHello { start: stored.start, ..peer_hello(&cluster) };
    hello.offer.flags.process_tag = (stored.start.nonce as u16).max(1);
    assert_eq!(cluster.nodes.remove(1).stop(), Some(0));
    let settings = first_settings(&cluster);
    let mut bytes = Vec::new();
    hello.encode(&mut bytes);
    let beat = Message::Heartbeat { term: Term(1), commit: LogIndex(0), round: 1 };
    encode_message(OTHER_GROUP, &beat, &mut bytes);
    // On a busy machine, the node may close the connection without counting its frame.
    let refused = wait_for("the refusal", || {
        assert!(is_closed_after(settings.own().peer.to_listen(), &bytes, Duration::from_secs(5)));
        Some(counter(&cluster, 0, "ack_receiver_frames_refused.2")).filter(|count| *count > 0)
    });
    assert_eq!(refused, 1);
    cluster.stop_and_verify();
}

/// Sends a hello to the peer port. Returns the refuse code, or `None` if the node accepts it.
fn peer_reply(address: SocketAddr, hello: &PeerHello) -> Option<RefuseCode> {
    peer_reply_on(TcpStream::connect(address).expect("connects"), hello)
}

fn peer_reply_on(mut stream: TcpStream, hello: &PeerHello) -> Option<RefuseCode> {
    stream.set_read_timeout(Some(Duration::from_secs(10))).expect("a timeout");
    let mut out = Vec::new();
    hello.encode(&mut out);
    stream.write_all(&out).expect("writes");
    let mut inbox = Vec::new();
    loop {
        while let Some((frame, length)) = split_frame(&inbox).expect("a valid frame") {
            match decode_peer_frame(frame).expect("a reply") {
                PeerFrame::HelloReply(PeerHelloReply::Accept { .. }) => return None,
                PeerFrame::HelloReply(PeerHelloReply::Refuse { code, .. }) => return Some(code),
                PeerFrame::Addresses(_) => {}
                other => panic!("{other:?}"),
            }
            inbox.drain(..length);
        }
        let mut chunk = [0; 4096];
        let count = stream.read(&mut chunk).expect("reads");
        assert!(count > 0, "closed without a reply");
        inbox.extend_from_slice(&chunk[..count]);
    }
}

#[test]
fn pitfall_47_and_48_foreign_peers_are_refused() {
    let mut cluster = start_cluster(3, threading_mode());
    let address = first_settings(&cluster).own().peer.to_listen();
    let good = PeerHello { incarnation: Incarnation(1), ..peer_hello(&cluster) };
    // After this, node 1 has pinned the incarnations of both peers.
    publish_works(&cluster, 1);
    assert_equal(&cluster, 1);
    let cases = [
        (PeerHello { cluster_id: ClusterId(5), ..good }, RefuseCode::WrongCluster),
        (PeerHello { to: NodeId(3), ..good }, RefuseCode::WrongNode),
        (PeerHello { from: NodeId(9), ..good }, RefuseCode::UnknownMember),
        (good, RefuseCode::IncarnationMismatch),
    ];
    for (hello, code) in cases {
        assert_eq!(peer_reply(address, &hello), Some(code), "{hello:?}");
    }
    publish_works(&cluster, 2);
    cluster.stop_and_verify();
}

/// Connects to node 1, from the address 127.0.0.`host`.
fn connect_from(cluster: &TestCluster, host: u8) -> TcpStream {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    socket.bind(&SocketAddr::from(([127, 0, 0, host], 0)).into()).expect("binds");
    socket.connect(&first_settings(cluster).own().peer.to_listen().into()).expect("connects");
    socket.into()
}

fn reply_from(cluster: &TestCluster, host: u8, hello: &PeerHello) -> Option<RefuseCode> {
    peer_reply_on(connect_from(cluster, host), hello)
}

#[test]
fn clone_of_a_running_node_is_refused() {
    let mut cluster = start_cluster(3, threading_mode());
    publish_works(&cluster, 1);
    assert_equal(&cluster, 1);
    let file = cluster.nodes[1].data_dir.join("hard_state");
    let (_, stored) = HardStateFile::open(&tercet::log::RealDisk, &file, false).expect("a hard state");
    let mut hello = PeerHello { start: stored.start, ..peer_hello(&cluster) };
    hello.offer.flags.process_tag = (stored.start.nonce as u16).max(1);

    wait_for("the refusal of the clone", || {
        (reply_from(&cluster, 2, &hello) == Some(RefuseCode::NotReady)).then_some(())
    });
    cluster.nodes[0].wait_log("and also from 127.0.0.2, which is refused");

    // Behind NAT, both have the same address.
    wait_for("the warning of a clone at that address", || {
        reply_from(&cluster, 1, &hello);
        std::thread::sleep(Duration::from_millis(200));
        cluster.nodes[0].stderr().contains("keeps replacing its open connection").then_some(())
    });
    publish_works(&cluster, 2);

    // The original has no stream, so the clone is only reported.
    cluster.nodes[1].kill();
    wait_for("the acceptance of the clone", || reply_from(&cluster, 3, &hello).is_none().then_some(()));
    reply_from(&cluster, 4, &hello);
    cluster.nodes[0].wait_log("and also from 127.0.0.4, which is accepted");

    // After a restart, node 1 has never seen the original's source address.
    cluster.nodes[0].kill();
    cluster.nodes[0].start();
    wait_for("the port of node 1", || {
        TcpStream::connect(first_settings(&cluster).own().peer.to_listen()).ok()
    });
    let clone = connect_from(&cluster, 5);
    assert_eq!(peer_reply_on(clone.try_clone().expect("a descriptor"), &hello), None);
    cluster.nodes[0].wait_log("but node 2 is connected from 127.0.0.5");
    drop(clone);
    cluster.nodes[1].start();
    cluster.stop_and_verify();
}

#[test]
fn peer_with_other_durability_is_refused() {
    let mut cluster = start_cluster(3, threading_mode());
    let settings = first_settings(&cluster);
    let hello = PeerHello { durability: Durability::Memory, ..peer_hello(&cluster) };
    assert_eq!(peer_reply(settings.own().peer.to_listen(), &hello), Some(RefuseCode::DurabilityMismatch));
    cluster.stop_and_verify();
}

#[test]
fn client_that_never_reads_is_throttled() {
    let mut cluster = start_cluster(1, threading_mode());
    for purpose in [Purpose::Subscriber, Purpose::Control] {
        let mut stream = TcpStream::connect(cluster.nodes[0].client).expect("connects");
        stream.write_all(&hello_bytes(purpose)).expect("writes");
        stream.set_write_timeout(Some(Duration::from_millis(500))).expect("a timeout");
        let mut pings = Vec::new();
        for request_id in 0..2_000 {
            ClientMessage::Ping { request_id }.encode(GroupId(0), &mut pings);
        }
        // The node must stop reading when nobody reads its replies. Socket buffers hold some more requests.
        let limit = 128 << 20;
        let mut sent = 0;
        while sent < limit && stream.write_all(&pings).is_ok() {
            sent += pings.len();
        }
        assert!(sent < limit, "{purpose:?}: the node read {sent} bytes of requests without sending replies");
    }
    publish_works(&cluster, 1);
    cluster.stop_and_verify();
}

#[test]
fn half_open_connections_block_no_client() {
    let mut cluster = start_cluster(3, threading_mode());
    let mut held = Vec::new();
    for _ in 0..400 {
        for node in &cluster.nodes {
            held.push(TcpStream::connect(node.client).expect("connects"));
        }
    }
    publish_works(&cluster, 1);
    drop(held);
    assert_equal(&cluster, 1);
    cluster.stop_and_verify();
}
