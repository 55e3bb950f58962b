//! Requests that the library can't be made to send: exact retries, several in one packet, and invalid ones.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::ops::RangeInclusive;

use tercet::Event;
use tercet::base::ids::{ClusterId, GroupId, Offset, Sequence};
use tercet::base::limits::EVENT_BYTES_MAX;
use tercet::entry::{EventParts, encode_event};
use tercet::protocol::client::AckKind::{self, Duplicate, DuplicateId, NotStored, Written};
use tercet::protocol::client::{
    ClientHello, ClientMessage, Condition, Conditions, ProducerOpened, Publish, PublishErrorCode, Purpose,
    ServerMessage,
};
use tercet::protocol::frame::{ProtocolOffer, split_frame};

use super::{commit, connect, last_offset, open};
use crate::cluster::{LIMIT, TestCluster};

/// The kind and the offset of an event's acknowledgement, or why it is refused.
type Reply = Result<(AckKind, u64), PublishErrorCode>;

const NOT_STORED: Reply = Ok((NotStored, 0));
const MALFORMED: Reply = Err(PublishErrorCode::Malformed);

struct Connection {
    stream: TcpStream,
    unsent: Vec<u8>,
    received: Vec<u8>,
}

impl Connection {
    /// One node whose table `t` has the key `k` at offset 1.
    fn start() -> (TestCluster, Self) {
        let cluster = TestCluster::start(1);
        commit(&connect(&cluster), |write| write.put("t", "k", "")).expect("a leader");
        let stream = TcpStream::connect(cluster.servers()).expect("a node");
        stream.set_read_timeout(Some(LIMIT)).expect("a socket");
        let mut connection = Self { stream, unsent: Vec::new(), received: Vec::new() };
        let hello = ClientHello {
            offer: ProtocolOffer::OURS,
            cluster_id: ClusterId(0),
            purpose: Purpose::Publisher,
            name: "raw",
        };
        ClientMessage::Hello(hello).encode(GroupId(0), &mut connection.unsent);
        connection.exchange(|message| matches!(message, ServerMessage::HelloReply(_)).then_some(()));
        (cluster, connection)
    }

    /// Sends the queued requests in one write, and passes messages to `take` until that has a result.
    fn exchange<T>(&mut self, mut take: impl FnMut(ServerMessage<'_>) -> Option<T>) -> T {
        self.stream.write_all(&std::mem::take(&mut self.unsent)).expect("an open connection");
        loop {
            while let Some((frame, bytes)) = split_frame(&self.received).expect("a frame") {
                let result = take(ServerMessage::decode(frame).expect("a message"));
                self.received.drain(..bytes);
                if let Some(result) = result {
                    return result;
                }
            }
            let mut buffer = [0; 4096];
            let count = self.stream.read(&mut buffer).expect("a reply");
            assert!(count > 0, "the node has closed the connection");
            self.received.extend(&buffer[..count]);
        }
    }

    fn open(&mut self, name: &str) -> ProducerOpened {
        ClientMessage::OpenProducer { request_id: 1, name, is_anonymous: false }
            .encode(GroupId(0), &mut self.unsent);
        self.exchange(
            |message| if let ServerMessage::ProducerOpened(opened) = message { Some(opened) } else { None },
        )
    }

    /// Queues a transaction. `events` repeats for all sequences. `required` has keys of `t`, and their versions.
    fn queue(
        &mut self,
        producer: &ProducerOpened,
        sequences: RangeInclusive<u64>,
        events: &[Event<'_>],
        required: &[(&str, u64)],
    ) {
        let mut bytes = Vec::new();
        for (sequence, &Event { topic, attributes, body, .. }) in
            sequences.clone().map(Sequence).zip(events.iter().cycle())
        {
            let parts = EventParts { sequence, timestamp_unix_ns: 1, priority: 0, topic, attributes, body };
            encode_event(&mut bytes, &parts).expect("a valid event");
        }
        let ProducerOpened { producer_id, epoch, .. } = producer;
        let publish = Publish {
            producer_id: *producer_id,
            epoch: *epoch,
            event_count: sequences.count() as u16,
            bytes: &bytes,
        };
        let list = required.iter().map(|&(key, version)| Condition {
            table: "t".into(),
            key: key.into(),
            version: Offset(version),
        });
        let mut buffer = Vec::new();
        let conditions = Conditions::encode(&Vec::from_iter(list), &mut buffer);
        ClientMessage::PublishTogether { conditions, publish }.encode(GroupId(0), &mut self.unsent);
    }

    #[track_caller]
    fn expect(&mut self, expected: &[Reply]) {
        let mut replies = Vec::new();
        self.exchange(|message| {
            match message {
                ServerMessage::PublishError(error) => {
                    replies.extend(vec![Err(error.code); error.count.into()])
                }
                ServerMessage::PublishAck(ack) => {
                    for run in ack.runs.iter() {
                        let step = u64::from(run.first_offset != Offset::ZERO);
                        replies.extend(
                            (0..u64::from(run.count))
                                .map(|at| Ok((run.kind, run.first_offset.0 + at * step))),
                        );
                    }
                }
                _ => {}
            }
            (replies.len() >= expected.len()).then_some(())
        });
        assert_eq!(replies, expected);
    }
}

fn plain() -> Event<'static> {
    Event::new("orders", "")
}

fn with_id() -> Event<'static> {
    plain().with_attributes(&[("tercet.id", b"o17")])
}

fn put_k() -> Event<'static> {
    Event::new("t", "").with_attributes(&[("key", b"k"), ("tercet.row", b"put t")])
}

#[test]
fn retry_gets_the_first_result() {
    let (cluster, mut node) = Connection::start();
    let producer = &node.open("p");
    for kind in [Written, Duplicate] {
        node.queue(producer, 1..=2, &[plain(), put_k()], &[("k", 1)]);
        node.expect(&[Ok((kind, 2)), Ok((kind, 3))]);
    }
    // The condition holds at the retry.
    for _ in 0..2 {
        node.queue(producer, 3..=4, &[with_id(), put_k()], &[("k", 0)]);
        node.expect(&[NOT_STORED; 2]);
        open(&connect(&cluster), "t").delete("k").expect("a leader");
    }
}

#[test]
fn retry_of_a_conflict_is_no_success_after_forgotten_ids() {
    let (cluster, mut node) = Connection::start();
    let client = connect(&cluster);
    commit(&client, |write| write.send(plain().with_attributes(&[("tercet.id", b"a")]))).expect("a leader");
    cluster.forget_ids("*");
    let producer = &node.open("p");
    for first in [NOT_STORED, Ok((DuplicateId, 0))] {
        node.queue(producer, 1..=2, &[with_id(), put_k()], &[("k", 0)]);
        node.expect(&[first, NOT_STORED]);
    }
}

#[test]
fn id_is_checked_again_at_the_decision() {
    let (_cluster, mut node) = Connection::start();
    for producer in &[node.open("p"), node.open("q")] {
        node.queue(producer, 1..=2, &[with_id(), put_k()], &[("k", 1)]);
    }
    node.expect(&[Ok((Written, 2)), Ok((Written, 3)), Ok((DuplicateId, 2)), NOT_STORED]);
}

#[test]
fn change_of_any_key_outdates_the_question() {
    let (_cluster, mut node) = Connection::start();
    for producer in &[node.open("p"), node.open("q")] {
        node.queue(producer, 1..=2, &[plain(), put_k()], &[("none", 0), ("k", 1)]);
    }
    node.expect(&[Ok((Written, 2)), Ok((Written, 3)), NOT_STORED, NOT_STORED]);
}

#[test]
fn used_up_sequences_precede_the_next_transaction() {
    let (mut cluster, mut node) = Connection::start();
    let producer = &node.open("p");
    node.queue(producer, 1..=1, &[with_id()], &[]);
    node.queue(producer, 2..=3, &[with_id(), plain()], &[]);
    node.queue(producer, 4..=5, &[plain()], &[]);
    node.expect(&[Ok((Written, 2)), Ok((DuplicateId, 2)), NOT_STORED, Ok((Written, 3)), Ok((Written, 4))]);
    cluster.stop_and_verify();
}

#[test]
fn node_stores_no_part_of_an_invalid_transaction() {
    let (cluster, mut node) = Connection::start();
    let producer = &node.open("p");
    node.queue(producer, 1..=1, &[Event::new("t", "")], &[("k", 1)]);
    node.expect(&[MALFORMED]);
    let half = vec![0; EVENT_BYTES_MAX / 2];
    let no_key = Event::new("t", "").with_attributes(&[("tercet.row", b"put t")]);
    let empty_id = plain().with_attributes(&[("tercet.id", b"")]);
    for events in
        [[Event::new("orders", &half); 2], [plain(), with_id()], [plain(), no_key], [empty_id, plain()]]
    {
        node.queue(producer, 1..=2, &events, &[]);
        node.expect(&[MALFORMED; 2]);
    }
    node.queue(producer, 1..=1, &[plain()], &[("", 0)]);
    node.expect(&[MALFORMED]);
    node.queue(producer, 2..=3, &[plain()], &[]);
    node.expect(&[Err(PublishErrorCode::SequenceGap { expected: Sequence(1) }); 2]);
    node.queue(producer, 1..=1, &[plain()], &[]);
    node.expect(&[Ok((Written, 2))]);
    node.queue(producer, 1..=2, &[plain()], &[]);
    node.expect(&[MALFORMED; 2]);
    assert_eq!(last_offset(&connect(&cluster)), 2);
}
