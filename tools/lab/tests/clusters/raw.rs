//! A simple client that sends frames over a blocking socket.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use tercet::base::clock::NS_PER_MS;
use tercet::base::ids::{ClusterId, Epoch, GroupId, Offset, ProducerId, Sequence};
use tercet::base::limits::FRAME_BYTES_MAX;
use tercet::config::ThreadingMode;
use tercet::entry::{EventParts, encode_event};
use tercet::protocol::client::{
    AckRun, ClientHello, ClientHelloReply, ClientMessage, ProducerOpened, Publish, PublishErrorCode, Purpose,
    ServerMessage, Subscribe, SubscribeFrom, SubscribeMode,
};
use tercet::protocol::frame::{ProtocolOffer, RefuseCode, split_frame_within};

use crate::cluster::TestCluster;

const GROUP: GroupId = GroupId(0);

/// The raw client can't follow a new leader, so long timeouts prevent elections on a busy machine.
pub fn start_cluster(nodes: u16, mode: ThreadingMode) -> TestCluster {
    TestCluster::start_with(nodes, |settings| {
        settings.threads.mode = mode;
        settings.election.heartbeat_interval_ns = 100 * NS_PER_MS;
    })
}

/// Checks that all nodes commit the same log, which ends at `offset`.
pub fn assert_equal(cluster: &TestCluster, offset: u64) {
    let rows = cluster.wait_in_sync();
    for row in &rows {
        assert_eq!(row["last_offset"], offset);
        assert_eq!(row["log_checksum"].as_str(), Some(rows[0]["log_checksum"].as_str().expect("a text")));
        assert_eq!(row["producers_checksum"], rows[0]["producers_checksum"]);
    }
}

/// A client without redirects, retries or reconnects.
pub struct RawClient {
    stream: TcpStream,
    inbox: Vec<u8>,
}

impl RawClient {
    /// Connects. Retries while the node has not committed its cluster's id.
    pub fn connect(address: SocketAddr, purpose: Purpose) -> Self {
        let deadline = Instant::now() + Duration::from_secs(20);
        loop {
            if let Some(client) = Self::connect_once(address, purpose) {
                return client;
            }
            assert!(Instant::now() < deadline, "{address} is not ready");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    fn connect_once(address: SocketAddr, purpose: Purpose) -> Option<Self> {
        let stream = TcpStream::connect(address).expect("connects");
        stream.set_read_timeout(Some(Duration::from_secs(20))).expect("a timeout");
        stream.set_nodelay(true).expect("no delay");
        let mut client = Self { stream, inbox: Vec::new() };
        client.send(&ClientMessage::Hello(ClientHello {
            offer: ProtocolOffer::OURS,
            purpose,
            cluster_id: ClusterId(0),
            name: "raw",
        }));
        let is_accepted = client.receive(|message| match message {
            ServerMessage::HelloReply(ClientHelloReply::Accept(_)) => Some(true),
            ServerMessage::HelloReply(ClientHelloReply::Refuse { code: RefuseCode::NotReady, .. }) => {
                Some(false)
            }
            other => panic!("not accepted: {other:?}"),
        });
        is_accepted.then_some(client)
    }

    pub fn send(&mut self, message: &ClientMessage<'_>) {
        let mut out = Vec::new();
        message.encode(GROUP, &mut out);
        self.stream.write_all(&out).expect("writes");
    }

    pub fn receive<R>(&mut self, mut take: impl FnMut(ServerMessage<'_>) -> Option<R>) -> R {
        loop {
            let split = split_frame_within(&self.inbox, FRAME_BYTES_MAX).expect("a valid frame");
            if let Some((frame, consumed)) = split {
                let taken = take(ServerMessage::decode(frame).expect("a message"));
                self.inbox.drain(..consumed);
                if let Some(result) = taken {
                    return result;
                }
                continue;
            }
            let mut chunk = [0; 65_536];
            let count = self.stream.read(&mut chunk).expect("reads in time");
            assert!(count > 0, "the node closed the connection");
            self.inbox.extend_from_slice(&chunk[..count]);
        }
    }

    pub fn open_producer(&mut self, name: &str) -> ProducerOpened {
        self.send(&ClientMessage::OpenProducer { request_id: 1, name, is_anonymous: false });
        self.receive(|message| match message {
            ServerMessage::ProducerOpened(opened) => Some(opened),
            ServerMessage::LeaderUpdate(_) => None,
            other => panic!("not opened: {other:?}"),
        })
    }

    pub fn publish(&mut self, opened: &ProducerOpened, first: Sequence, bodies: &[String]) {
        self.publish_as(opened.producer_id, opened.epoch, first, bodies);
    }

    pub fn publish_as(&mut self, producer_id: ProducerId, epoch: Epoch, first: Sequence, bodies: &[String]) {
        let mut bytes = Vec::new();
        for (body, sequence) in bodies.iter().zip(first.0..) {
            let event = EventParts {
                sequence: Sequence(sequence),
                timestamp_unix_ns: 0,
                priority: 0,
                topic: "raw",
                attributes: &[],
                body: body.as_bytes(),
            };
            encode_event(&mut bytes, &event).expect("encodes");
        }
        let event_count = bodies.len() as u16;
        self.send(&ClientMessage::Publish(Publish { producer_id, epoch, event_count, bytes: &bytes }));
    }

    /// Reads acknowledgements of at least `count` events.
    pub fn acks(&mut self, count: u32) -> Vec<AckRun> {
        let mut runs: Vec<AckRun> = Vec::new();
        self.receive(|message| {
            match message {
                ServerMessage::PublishAck(ack) => runs.extend(ack.runs.iter()),
                ServerMessage::LeaderUpdate(_) => {}
                other => panic!("no acknowledgement: {other:?}"),
            }
            (runs.iter().map(|run| run.count).sum::<u32>() >= count).then_some(())
        });
        runs
    }

    pub fn publish_error(&mut self) -> PublishErrorCode {
        self.receive(|message| match message {
            ServerMessage::PublishError(error) => Some(error.code),
            ServerMessage::LeaderUpdate(_) => None,
            other => panic!("no error: {other:?}"),
        })
    }
}

pub fn read_all(address: SocketAddr, count: usize) -> Vec<Vec<u8>> {
    let mut client = RawClient::connect(address, Purpose::Subscriber);
    client.send(&ClientMessage::Subscribe(Subscribe {
        subscription: 1,
        from: SubscribeFrom::Earliest,
        credit_bytes: u32::MAX,
        filter: "",
        mode: SubscribeMode::Complete,
    }));
    let mut bodies = Vec::new();
    let mut next = Offset(1);
    client.receive(|message| {
        if let ServerMessage::Entries(entries) = message {
            for entry in entries.iter() {
                let entry = entry.expect("a valid entry");
                for (offset, event) in &entry.events().expect("events") {
                    if offset >= next {
                        assert_eq!(offset, next, "offsets have no gap");
                        next = offset.next();
                        bodies.push(event.body.to_vec());
                    }
                }
            }
        }
        (bodies.len() >= count).then_some(())
    });
    bodies
}
