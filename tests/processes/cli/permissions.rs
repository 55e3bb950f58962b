//! What clients may do that are no administrators.

use std::assert_matches;
use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mio::Poll;
use rustix::process::Signal;
use tercet::base::ids::{ClusterId, Epoch, GroupId, Incarnation, NodeId, Offset, ProducerId, Sequence};
use tercet::base::net::{Net, NetStream};
use tercet::base::prng::Prng;
use tercet::base::tls::ANY_NODE;
use tercet::entry::Passing;
use tercet::entry::{EventParts, encode_event};
use tercet::net::{Credentials, MioNet, MioStream, SharedCredentials};
use tercet::protocol::client::{
    ChangeKind, ClientHello, ClientMessage, CopyKind, EventRun, MemberChange, Opening, Publish,
    PublishErrorCode, Purpose, RequestErrorCode, ServerMessage, Subscribe, SubscribeFrom, SubscribeMode,
    SubscriptionErrorCode,
};
use tercet::protocol::frame::{ProtocolOffer, split_frame};
use tercet::{Cluster, Error, Event, StartAt};

use crate::certificates::Authority;
use crate::cluster::{TestCluster, run, run_with, spawn, use_certificate, wait_for};

const GROUP: GroupId = GroupId(0);
const ADMIN: &str = "[admin]\nadmin = true\n";

/// One node. Each client in `clients` has a file in the directory.
pub fn start(dir: &Path, names: &[&str], clients: &str) -> TestCluster {
    start_with_retention(dir, names, clients, None)
}

pub fn start_with_retention(dir: &Path, names: &[&str], clients: &str, age_ns: Option<u64>) -> TestCluster {
    let authority = Authority::new();
    fs::write(dir.join("clients.toml"), ADMIN.to_owned() + clients).expect("a file");
    for name in names.iter().chain(&["admin"]) {
        authority.client(dir, name);
    }
    use_certificate(Some(dir.join("admin.pem")));
    TestCluster::start_with(1, |settings| {
        settings.security.tls_cert = Some(authority.node(dir, settings.node_id.0));
        settings.security.clients = Some(dir.join("clients.toml"));
        settings.log.retention_age_ns = age_ns;
    })
}

/// A connection without the checks of the client library.
struct RawClient {
    stream: MioStream,
    received: Vec<u8>,
}

impl RawClient {
    fn connect(server: SocketAddr, file: PathBuf, purpose: Purpose) -> Self {
        let poll = Poll::new().expect("a poll");
        let mut net = MioNet::new(poll.registry().try_clone().expect("a poll"), 0);
        let credentials = Credentials::read(&file.into()).expect("a certificate");
        net.set_credentials(Some(SharedCredentials::new(credentials)));
        let mut stream = net.connect(server, Some(ANY_NODE)).expect("a socket");
        wait_for("a connection", || stream.poll_connected().expect("a connection").then_some(()));
        let mut client = Self { stream, received: Vec::new() };
        let hello =
            ClientHello { offer: ProtocolOffer::OURS, cluster_id: ClusterId(0), purpose, name: "raw" };
        client.ask(&ClientMessage::Hello(hello), |answer| {
            assert_matches!(answer, ServerMessage::HelloReply(_));
        });
        client
    }

    /// Sends a message, and passes the answer to `check`.
    fn ask(&mut self, message: &ClientMessage<'_>, check: impl FnOnce(&ServerMessage<'_>)) {
        let mut bytes = Vec::new();
        message.encode(GROUP, &mut bytes);
        self.stream.write_all(&bytes).expect("an open stream");
        self.receive(check);
    }

    fn receive(&mut self, check: impl FnOnce(&ServerMessage<'_>)) {
        let used = loop {
            if let Some((frame, used)) = split_frame(&self.received).expect("a frame") {
                let answer = ServerMessage::decode(frame).expect("a message");
                if !matches!(answer, ServerMessage::LeaderUpdate(_)) {
                    check(&answer);
                    break used;
                }
                self.received.drain(..used);
                continue;
            }
            let mut more = [0; 4096];
            let count = wait_for("an answer", || match self.stream.read(&mut more) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => None,
                read => Some(read.expect("an open stream")),
            });
            assert!(count > 0, "the node has closed the connection");
            self.received.extend_from_slice(&more[..count]);
        };
        self.received.drain(..used);
    }
}

/// Opens a producer. Its next frame can have events of any topic.
fn open_producer(client: &mut RawClient, name: &str) -> (ProducerId, Epoch) {
    let mut opened = None;
    client.ask(&ClientMessage::OpenProducer { request_id: 7, name, is_anonymous: false }, |answer| {
        let ServerMessage::ProducerOpened(producer) = answer else { panic!("{answer:?}") };
        opened = Some((producer.producer_id, producer.epoch));
    });
    opened.expect("an answer")
}

fn event(topic: &str, sequence: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    let parts = EventParts {
        sequence: Sequence(sequence),
        timestamp_unix_ns: 1,
        priority: 0,
        topic,
        attributes: &[],
        body: b"x",
    };
    encode_event(&mut bytes, &parts).expect("a valid event");
    bytes
}

#[test]
fn forbidden_messages_change_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let clients = "[none]\n[some]\npublish = ['out']\nread = ['in.*']\n";
    let cluster = start(dir.path(), &["none", "some"], clients);
    let server = cluster.nodes[0].client;
    let mut owner = RawClient::connect(server, dir.path().join("admin.pem"), Purpose::Publisher);
    let (producer_id, epoch) = open_producer(&mut owner, "victim");
    let producers = run(&["producer", "list", "--servers", &cluster.server(0)]).expect_code(0).text();
    let before = cluster.wait_in_sync();

    let change = MemberChange { kind: ChangeKind::Remove, node: NodeId(1), incarnation: Incarnation(0) };
    let request_id = 7;
    let node = NodeId(2);
    let add =
        |is_standby| ClientMessage::AddMember { request_id, node, client: "a:1", peer: "a:2", is_standby };
    let opening = Opening::Reset { position: Offset(1), passing: Passing::NONE };
    let requests = [
        ClientMessage::DeleteProducer { request_id, name: "other" },
        ClientMessage::ListProducers { request_id, after: "" },
        ClientMessage::TransferLeadership { request_id, to: NodeId(1) },
        ClientMessage::ChangeMember { request_id, change },
        add(false),
        add(true),
        ClientMessage::Copy { request_id, what: CopyKind::Log, from: 1 },
        ClientMessage::OpenConsumer { request_id, name: "other", opening },
        ClientMessage::DeleteConsumer { request_id, name: "other" },
        ClientMessage::Query { request_id, name: "out", offset: Offset(0), request: b"" },
    ];
    for name in ["none", "some"] {
        let mut control =
            RawClient::connect(server, dir.path().join(format!("{name}.pem")), Purpose::Control);
        for request in &requests {
            control.ask(request, |answer| {
                let ServerMessage::RequestError { request_id: 7, code, text } = answer else {
                    panic!("{request:?}: {answer:?}");
                };
                assert_eq!(*code, RequestErrorCode::NotAllowed);
                assert!(text.starts_with(&format!("'{name}' may not ")), "{text}");
            });
        }
        control.ask(&ClientMessage::Ping { request_id }, |answer| {
            assert_matches!(answer, ServerMessage::Pong { .. });
        });
    }

    let mut publisher = RawClient::connect(server, dir.path().join("some.pem"), Purpose::Publisher);
    let open = ClientMessage::OpenProducer { request_id, name: "victim", is_anonymous: false };
    publisher.ask(&open, |answer| {
        assert_matches!(answer, ServerMessage::RequestError { code: RequestErrorCode::NotAllowed, .. });
    });
    // First a topic is forbidden, then the producer.
    for events in [[event("out", 1), event("in.a", 2)], [event("out", 2), event("out", 3)]] {
        let publish = Publish { producer_id, epoch, event_count: 2, bytes: &events.concat() };
        publisher.ask(&ClientMessage::Publish(publish), |answer| {
            let ServerMessage::PublishError(error) = answer else { panic!("{answer:?}") };
            assert_eq!((error.code, error.count), (PublishErrorCode::NotAllowed, 2), "{answer:?}");
        });
    }

    let mut subscriber = RawClient::connect(server, dir.path().join("some.pem"), Purpose::Subscriber);
    for (subscription, filter) in (1..).zip(["", "*", "in*", "out", "in.*"]) {
        let mode = SubscribeMode::Complete;
        let subscribe =
            Subscribe { subscription, from: SubscribeFrom::Latest, credit_bytes: 1, filter, mode };
        subscriber.ask(&ClientMessage::Subscribe(subscribe), |answer| match answer {
            ServerMessage::Subscribed { .. } => assert_eq!(filter, "in.*"),
            ServerMessage::SubscriptionError(error) => {
                assert!(error.code == SubscriptionErrorCode::NotAllowed && filter != "in.*", "{answer:?}");
            }
            answer => panic!("{answer:?}"),
        });
    }
    let after = cluster.wait_in_sync();
    assert_eq!(before[0]["log_checksum"], after[0]["log_checksum"]);
    assert_eq!(run(&["producer", "list", "--servers", &cluster.server(0)]).text(), producers);
}

#[test]
fn invalid_event_does_not_escape_the_permissions() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = start(dir.path(), &["some"], "[some]\npublish = ['out']\n");
    let mut client =
        RawClient::connect(cluster.nodes[0].client, dir.path().join("some.pem"), Purpose::Publisher);
    let (producer_id, epoch) = open_producer(&mut client, "some");
    let mut bytes = event("secret", 1);
    let mut frame = Vec::new();
    // Its `producer_slot`, which must be zero.
    bytes[24] = 1;
    ClientMessage::Publish(Publish { producer_id, epoch, event_count: 1, bytes: &bytes })
        .encode(GROUP, &mut frame);
    client.stream.write_all(&frame).expect("an open stream");
    let outcome = wait_for("a refusal", || {
        let status = &cluster.status()[0];
        let outcome = [&status["counters"]["dispatcher_clients_refused"], &status["last_offset"]];
        Some(outcome.map(|count| count.as_u64().unwrap_or(0))).filter(|outcome| *outcome != [0, 0])
    });
    assert_eq!(outcome, [1, 0]);
}

#[test]
fn events_of_other_topics_are_not_sent() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = start(dir.path(), &["some"], "[some]\nread = ['in.*']\n");
    let server = cluster.nodes[0].client;
    let mut owner = RawClient::connect(server, dir.path().join("admin.pem"), Purpose::Publisher);
    let (producer_id, epoch) = open_producer(&mut owner, "owner");
    // The events of a frame share an entry.
    let bytes = [event("secret", 1), event("in.a", 2), event("in.b", 3), event("secret", 4)].concat();
    let publish = Publish { producer_id, epoch, event_count: 4, bytes: &bytes };
    owner.ask(&ClientMessage::Publish(publish), |answer| {
        assert_matches!(answer, ServerMessage::PublishAck(_));
    });
    let mut subscriber = RawClient::connect(server, dir.path().join("some.pem"), Purpose::Subscriber);
    let subscribe = Subscribe {
        subscription: 1,
        from: SubscribeFrom::Earliest,
        credit_bytes: 1,
        filter: "in.*",
        mode: SubscribeMode::Complete,
    };
    subscriber.ask(&ClientMessage::Subscribe(subscribe), |answer| {
        assert_matches!(answer, ServerMessage::Subscribed { .. });
    });
    subscriber.receive(|answer| {
        let ServerMessage::Events(events) = answer else { panic!("{answer:?}") };
        let (run, size) = EventRun::parse(events.bytes).expect("a run");
        assert_eq!((run.first_offset, run.producer, size), (Offset(2), "owner", events.bytes.len()));
        let expected = [event("in.a", 2), event("in.b", 3)].concat();
        assert_eq!(run.events, expected);
    });
}

/// A topic, or a pattern, of the letters `a` and `b`.
fn random_pattern(prng: &mut Prng, is_topic: bool) -> String {
    let length = 1 + prng.below(3);
    let mut text: String = (0..length).map(|_| if prng.below(2) == 0 { 'a' } else { 'b' }).collect();
    if !is_topic && prng.below(2) == 0 {
        text.push('*');
    }
    text
}

fn matches(pattern: &str, topic: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == topic, |prefix| topic.starts_with(prefix))
}

#[test]
fn clients_get_exactly_what_their_patterns_allow() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut prng = Prng::new(38);
    let names = ["c0", "c1", "c2", "c3", "c4", "c5"];
    let patterns: Vec<[Vec<String>; 2]> = names
        .iter()
        .map(|_| [(); 2].map(|()| (0..1 + prng.below(2)).map(|_| random_pattern(&mut prng, false)).collect()))
        .collect();
    let tables = names
        .iter()
        .zip(&patterns)
        .map(|(name, [publish, read])| format!("[{name}]\npublish = {publish:?}\nread = {read:?}\n"));
    let cluster = start(dir.path(), &names, &tables.collect::<String>());
    let client = |name: &str| {
        let cluster = Cluster::new(&cluster.server(0)).expect("an address");
        cluster.with_tls_cert(dir.path().join(format!("{name}.pem"))).expect("a certificate")
    };
    // Some events share an entry and a producer, others don't.
    let mut stored: Vec<(u64, String, String)> = Vec::new();
    for (name, [publish, _]) in names.iter().zip(&patterns) {
        for _ in 0..3 {
            let mut publisher = client(name).publisher(name).expect("its own name");
            let topic = random_pattern(&mut prng, true);
            let is_allowed = publish.iter().any(|pattern| matches(pattern, &topic));
            match publisher.publish(Event::new(&topic, name)) {
                Ok(ack) => {
                    assert!(is_allowed, "{name} has published to {topic}");
                    stored.push((ack.offset.expect("a new event"), topic, (*name).to_owned()));
                }
                Err(error) => assert!(!is_allowed, "{name} and {topic}: {error}"),
            }
        }
    }
    let mut admin = client("admin").publisher("admin").expect("a name");
    for _ in 0..200 {
        let topic = random_pattern(&mut prng, true);
        admin.send(Event::new(&topic, "admin")).expect("space");
        stored.push((stored.len() as u64 + 1, topic, "admin".to_owned()));
    }
    admin.flush().expect("a leader");

    let mut allowed = 0;
    for (name, [_, read]) in names.iter().zip(&patterns) {
        for filter in
            (0..6).map(|_| random_pattern(&mut prng, false)).chain([read[0].clone(), "*".to_owned()])
        {
            let covers = |pattern: &String| match filter.strip_suffix('*') {
                Some(prefix) => pattern.ends_with('*') && matches(pattern, prefix),
                None => matches(pattern, &filter),
            };
            let subscriber = client(name).subscribe(StartAt::Earliest, &filter);
            if !read.iter().any(covers) {
                let refused = subscriber.map(|_| ());
                assert_matches!(refused, Err(Error::Refused { .. }), "{name} reads {filter}: {refused:?}");
                continue;
            }
            let mut subscriber = subscriber.expect("a node");
            allowed += 1;
            for (offset, topic, producer) in stored.iter().filter(|(_, topic, _)| matches(&filter, topic)) {
                let event = subscriber.next(Duration::from_secs(30)).expect("a node").expect("an event");
                assert_eq!((event.offset, event.topic, event.producer), (*offset, &topic[..], &producer[..]));
                assert_eq!(event.body, producer.as_bytes());
            }
        }
    }
    assert!(allowed > names.len(), "{allowed}");
}

#[test]
fn permissions_are_explained_and_taken_away() {
    let dir = tempfile::tempdir().expect("a directory");
    let table = "[billing]\npublish = ['invoices.*']\nread = ['invoices.*']\nproducers = ['old']\n";
    let cluster = start(dir.path(), &["billing"], table);
    let server = cluster.server(0);
    use_certificate(Some(dir.path().join("billing.pem")));
    let publish = |topic: &str, more: &[&str]| {
        let command = ["publish", "--topic", topic, "--servers", &server];
        run_with(&[&command, more].concat(), b"1\n")
    };
    publish("invoices.new", &[]).expect_code(0);
    publish("invoices.new", &["--producer", "old"]).expect_code(0);
    // It compares the stored event, which it may read.
    let repeated = publish("invoices.new", &["--producer", "old"]).expect_code(0);
    assert_eq!(repeated.stderr, "");
    assert!(!cluster.nodes[0].stderr().contains("refused a request"));
    publish("orders.new", &[]).expect_code(1).expect_line(
        "may not publish to 'orders.new'; change the clients file of the nodes; no line was published",
    );
    let log = cluster.nodes[0].wait_log("refused a request");
    let refusal = log.lines().find(|line| line.contains("refused a request")).expect("a line");
    assert!(
        refusal.contains(" from 127.0.0.1:") && refusal.contains("(billing.client.tercet.internal, sha256:")
    );
    publish("invoices.new", &["--producer", "usgs"])
        .expect_code(1)
        .expect_line("may not use the producer 'usgs'");
    use_certificate(Some(dir.path().join("admin.pem")));
    publish("orders.new", &["--producer", "usgs"]).expect_code(0);
    use_certificate(Some(dir.path().join("billing.pem")));
    let listed = run(&["producer", "list", "--servers", &server]).expect_code(0).text();
    assert!(listed.contains("\nold ") && !listed.contains("usgs"), "{listed}");
    run(&["producer", "delete", "old", "--servers", &server]).expect_code(0);
    let log = cluster.nodes[0].wait_log("deletion of producer");
    assert!(log.contains("deletion of producer 'old' from 127.0.0.1:"), "{log}");
    run(&["subscribe", "--topic", "invoices.*", "--until-end", "--servers", &server]).expect_code(0);
    run(&["subscribe", "--until-end", "--servers", &server]).expect_code(1).expect_line("may not read '*'");
    let backup = dir.path().join("backup");
    run(&["backup", "--output", &backup.to_string_lossy(), "--servers", &server])
        .expect_code(1)
        .expect_line("may not read '*'");
    assert!(!backup.exists());

    let mut publisher = spawn(&["publish", "--topic", "invoices.a", "--servers", &server, "--timeout", "2s"]);
    let subscriber = spawn(&["subscribe", "--topic", "invoices.*", "--servers", &server]);
    publisher.feed(b"2\n");
    // The status has a connection too.
    let wait_for_clients = |count: u64| {
        wait_for("the clients", || (cluster.status()[0]["counters"]["clients"] == count).then_some(()));
    };
    wait_for_clients(3);
    // In one step, or the node could read an empty file.
    fs::write(dir.path().join("new.toml"), ADMIN.to_owned() + "[billing]\n").expect("a file");
    fs::rename(dir.path().join("new.toml"), dir.path().join("clients.toml")).expect("a file");
    wait_for_clients(1);
    publisher.feed(b"3\n");
    publisher.wait_with_open_input().expect_code(3).expect_line("'billing' may not publish");
    subscriber.signal(Signal::INT);
    subscriber.wait().expect_code(5);
}

#[test]
fn list_of_topics_fails_if_only_the_listed_node_hides_them() {
    let dir = tempfile::tempdir().expect("a directory");
    let authority = Authority::new();
    for name in ["admin", "shop"] {
        authority.client(dir.path(), name);
    }
    use_certificate(Some(dir.path().join("admin.pem")));
    // Each node hides another topic, so it doesn't matter which node leads.
    let topics = ["t1", "t2", "t3"];
    let cluster = TestCluster::start_with(3, |settings| {
        let hidden = format!("t{}", settings.node_id.0);
        let readable = Vec::from_iter(topics.iter().filter(|topic| **topic != hidden));
        let file = dir.path().join(format!("without-{hidden}.toml"));
        fs::write(&file, format!("{ADMIN}[shop]\nread = {readable:?}\n")).expect("a file");
        settings.security.tls_cert = Some(authority.node(dir.path(), settings.node_id.0));
        settings.security.clients = Some(file);
    });
    use_certificate(Some(dir.path().join("shop.pem")));
    for (node, topic) in topics.into_iter().enumerate() {
        run(&["topic", "list", topic, "--servers", &cluster.server(node)])
            .expect_code(1)
            .expect_line("may not read all of");
    }
}

#[test]
fn consumers_follow_the_same_rules() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = start(dir.path(), &["billing"], "[billing]\npublish = ['paid']\nread = ['invoices.*']\n");
    let server = cluster.server(0);
    let consume = |name: &str| {
        run(&["subscribe", "--consumer", name, "--topic", "invoices.*", "--until-end", "--servers", &server])
    };
    run_with(&["publish", "--topic", "invoices.new", "--servers", &server], b"1\n").expect_code(0);
    consume("other").expect_code(0);
    use_certificate(Some(dir.path().join("billing.pem")));
    consume("billing/mail").expect_code(0);
    consume("other").expect_code(1).expect_line("'billing' may not use the consumer 'other'");
    for command in [&["reset", "--to", "earliest"][..], &["delete"]] {
        run(&[&["consumer"], command, &["other", "--servers", &server]].concat())
            .expect_code(1)
            .expect_line("'billing' may not use the consumer 'other'");
    }
    run(&["consumer", "reset", "--to", "earliest", "billing/mail", "--servers", &server]).expect_code(0);
    let shown = run(&["consumer", "show", "billing/mail", "--servers", &server]).expect_code(0).text();
    assert!(shown.contains("it reads 'invoices.*'"), "{shown}");
    let list = run(&["consumer", "list", "--servers", &server]).expect_code(0).text();
    assert!(list.contains("billing/mail") && !list.contains("other"), "{list}");

    let client = Cluster::new(&server).expect("an address");
    let client = client.with_tls_cert(dir.path().join("billing.pem")).expect("a certificate");
    let publish_to = |name: &str, topic: &str| {
        let mut consumer = client.consumer(name, StartAt::Earliest, "invoices.*").expect("its own name");
        let waker = consumer.waker();
        consumer.run(|_, outputs| {
            waker.wake()?;
            Ok(outputs.send(Event::new(topic, "1"))?)
        })?;
        consumer.flush()
    };
    publish_to("billing/allowed", "paid").expect("an allowed topic");
    let refused = publish_to("billing/forbidden", "secret");
    let text = "'billing' may not publish to 'secret'; change the clients file of the nodes";
    assert_matches!(&refused, Err(Error::Refused { text: why, .. }) if why == text);
}
