//! The public items of the releases, as programs use them. This file compiles only while all of them exist with the same types,
//! and while no type that isn't `non_exhaustive` has a new field or variant. Add items only with a release.

#![cfg(feature = "node")]

use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::Path;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use tercet::{
    Ack, Batch, Change, Client, Cluster, ClusterId, Consumer, ConsumerStatus, Due, DueTime, Durability,
    Error, ErrorKind, Event, Incarnation, Lock, Member, MemberStep, Members, Node, NodeBuilder, NodeError,
    NodeRole, NodeStatus, Outputs, PeerStatus, Position, Producer, Publisher, Readable, Reject, Row, Service,
    ServiceClient, Settings, SettingsBuilder, SharedPublisher, StandbyProgress, StartAt, StoredEvent,
    Subscriber, Table, TableStatus, Timer, Timers, TopicStatus, Waker, Watcher, WorkerStatus, WriteState,
    arm, wait,
};

type AnyError = Box<dyn std::error::Error>;
type Statuses = Vec<(SocketAddr, Result<NodeStatus, Error>)>;

fn is_plain<T: Clone + Debug + Eq + Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>() {}
fn is_copied<T: Copy>() {}
fn is_shown<T: Display>() {}
fn is_ordered<T: Copy + Display + Hash + Ord>() {}
fn is_error<T: std::error::Error>() {}
fn is_parsed<T: FromStr>() {}
fn is_client<T: Client + AsFd + AsRawFd + Debug + Send + Sync + Unpin>() {}
fn is_handle<T: Clone + Debug + Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>() {}

#[test]
fn types_have_their_traits() {
    is_plain::<(Ack, ClusterId, Durability, Error, Event<'_>, Incarnation)>();
    is_plain::<(Member, MemberStep, Members, NodeError, NodeRole, NodeStatus)>();
    is_plain::<(PeerStatus, Position, Producer, Settings, StartAt, StoredEvent<'_>)>();
    is_copied::<(Ack, Durability, Event<'_>, MemberStep, Position, StartAt, StoredEvent<'_>)>();
    is_ordered::<ClusterId>();
    is_ordered::<Incarnation>();
    is_ordered::<NodeRole>();
    is_shown::<Durability>();
    is_shown::<Position>();
    is_parsed::<Position>();
    is_error::<Error>();
    is_error::<NodeError>();
    is_client::<Publisher>();
    is_client::<Subscriber>();
    is_handle::<(Cluster, NodeBuilder, Waker)>();
    assert_eq!((ClusterId::default(), Incarnation::default()), (ClusterId(0), Incarnation(0)));
}

#[test]
fn functions_have_their_types() {
    let _: fn(Cluster, Duration) -> Cluster = Cluster::with_timeout;
    let _: fn(&str) -> Result<Cluster, Error> = Cluster::new;
    let _: fn(&[SocketAddr]) -> Result<Cluster, Error> = Cluster::at;
    let _: fn(Cluster, &str) -> Cluster = Cluster::with_client_name;
    let _: fn(&Cluster, &str) -> Result<Publisher, Error> = Cluster::publisher;
    let _: fn(&Cluster) -> Result<Publisher, Error> = Cluster::anonymous_publisher;
    let _: fn(&Cluster, StartAt, &str) -> Result<Subscriber, Error> = Cluster::subscribe;
    let _: fn(&Cluster) -> Result<Option<u64>, Error> = Cluster::last_offset;
    let _: fn(&Cluster, u16) -> Result<u64, Error> = Cluster::transfer_leadership;
    let _: fn(&Cluster) -> Result<Members, Error> = Cluster::members;
    let _: fn(&Cluster, u16) -> Result<Members, Error> = Cluster::remove_member;
    let _: fn(&Cluster) -> Result<Vec<Producer>, Error> = Cluster::producers;
    let _: fn(&Cluster, &str) -> Result<Producer, Error> = Cluster::delete_producer;
    let _: fn(&Cluster) -> Result<Statuses, Error> = Cluster::status;
    let _: fn(&Members, u16) -> Option<&Member> = Members::member;

    let _: fn(&mut Publisher, Event<'_>) -> Result<Ack, Error> = Publisher::publish;
    let _: fn(&mut Publisher, Event<'_>) -> Result<u64, Error> = Publisher::send;
    let _: fn(&mut Publisher, Event<'_>) -> Result<Option<u64>, Error> = Publisher::try_send;
    let _: fn(&mut Publisher) -> Result<(), Error> = Publisher::flush;
    let _: fn(&Publisher) -> usize = Publisher::in_flight;
    let _: fn(&Publisher) -> u64 = Publisher::next_sequence;
    let _: fn(&mut Publisher, u64) = Publisher::set_next_sequence;
    let _: fn(Publisher, usize) -> Publisher = Publisher::with_window;
    let _: fn(&Publisher) -> Waker = Publisher::waker;

    let _: fn(&mut Subscriber, Duration) -> Result<Option<StoredEvent<'_>>, Error> = Subscriber::next;
    let _: fn(&Subscriber) -> Position = Subscriber::position;
    let _: fn(&Subscriber) -> Option<u64> = Subscriber::last_offset;
    let _: fn(&Subscriber) -> Waker = Subscriber::waker;
    let _: fn(&Waker) -> io::Result<()> = Waker::wake;
    let _: fn(&mut [&mut dyn Client], Duration) -> Result<(), Error> = wait;

    let _: fn(&str) -> Result<Settings, NodeError> = Settings::from_toml;
    let _: fn(&'static Path) -> Result<Settings, NodeError> = Settings::from_file;
    let _: fn(String) -> Result<Settings, NodeError> = Settings::from_file;
    let _: fn(Settings) -> NodeBuilder = Node::builder;
    let _: fn(NodeBuilder) -> NodeBuilder = NodeBuilder::format_if_new;
    let _: fn(NodeBuilder, bool) -> NodeBuilder = NodeBuilder::accept_loss;
    let _: fn(NodeBuilder) -> Result<Node, NodeError> = NodeBuilder::start;
    let _: [fn(&Node) -> bool; 2] = [Node::is_ready, Node::has_stopped];
    let _: fn(&Node, Duration) -> bool = Node::wait_until_ready;
    let _: fn(Node) -> Result<(), NodeError> = Node::stop;
    let _: fn(&NodeError) -> u8 = NodeError::exit_code;
}

/// Functions with arguments or results that have no name, as programs call them.
#[expect(dead_code, reason = "it is only compiled")]
fn call_generic_functions(cluster: &Cluster, publisher: &mut Publisher) -> Result<(), Error> {
    let mut steps: Vec<MemberStep> = Vec::new();
    let _: Members = cluster.add_member(4, "a:1", "a:2", |step| steps.push(step))?;
    let _: Members = cluster.replace_member(4, Some(Incarnation(7)), |step| steps.push(step))?;
    let _: Members = cluster.promote_member(4, |step| steps.push(step))?;
    for ack in publisher.poll(Duration::ZERO)? {
        let _: Ack = ack;
    }
    Ok(())
}

#[test]
fn constants_can_be_computed() {
    const ERROR: &Error = &Error::TransferInProgress;
    const IS_TEMPORARY: bool = ERROR.is_temporary();
    const EXIT_CODE: u8 = ERROR.exit_code();
    const NAMES: [&str; 6] = [
        Durability::Disk.as_str(),
        Durability::Memory.as_str(),
        NodeRole::Follower.as_str(),
        NodeRole::Candidate.as_str(),
        NodeRole::Leader.as_str(),
        NodeRole::Learner.as_str(),
    ];
    assert_eq!(NAMES, ["disk", "memory", "follower", "candidate", "leader", "learner"]);
    assert_eq!((IS_TEMPORARY, EXIT_CODE), (false, 1));
}

/// These types get no new fields: programs build them, or take them apart.
#[test]
fn fields_are_complete() {
    let event =
        Event { topic: "t", body: b"b", attributes: &[("a", b"1")], priority: 1, timestamp_unix_ns: None };
    let Event { topic: _, body: _, attributes: _, priority: _, timestamp_unix_ns } = event;
    assert_eq!(timestamp_unix_ns, None::<u64>);
    assert_eq!((Event::new("t", "b").body, Event::new("t", &vec![98]).body), (event.body, event.body));
    let Ack { sequence, offset, is_duplicate } = Ack { sequence: 1, offset: Some(2), is_duplicate: true };
    assert_eq!((sequence, offset, is_duplicate), (1_u64, Some(2_u64), true));
    let Position { cluster_id, offset } = Position { cluster_id: ClusterId(5_u128), offset: 6_u64 };
    assert_eq!(format!("{}", Position { cluster_id, offset }).parse(), Ok(Position { cluster_id, offset }));
}

/// These types get no new variants: programs match them without `_`.
#[test]
fn variants_are_complete() {
    let start = |at: StartAt| match at {
        StartAt::Earliest | StartAt::Latest => 0,
        StartAt::Position(Position { cluster_id: _, offset }) | StartAt::Offset(offset) => offset,
    };
    assert_eq!([StartAt::Latest, StartAt::Offset(3)].map(start), [0, 3]);
    let step = |step: MemberStep| match step {
        MemberStep::WaitingForNode | MemberStep::Added | MemberStep::Promoted => 0,
        MemberStep::Accepted(Incarnation(number)) => number as u64,
        MemberStep::CatchingUp { missing_entries, is_connected: true | false } => missing_entries,
    };
    assert_eq!([MemberStep::Added, MemberStep::Accepted(Incarnation(4))].map(step), [0, 4]);
    let durability = |durability: Durability| match durability {
        Durability::Disk => 0,
        Durability::Memory => 1,
    };
    assert_eq!(durability(Durability::Memory), 1);
    let role = |role: NodeRole| match role {
        NodeRole::Follower | NodeRole::Candidate | NodeRole::Leader => true,
        NodeRole::Learner => false,
    };
    assert!(role(NodeRole::Leader) && !role(NodeRole::Learner));
}

/// The fields that programs read.
#[expect(dead_code, reason = "it is only compiled")]
fn read_fields(members: &Members, status: &NodeStatus, producer: &Producer, event: &StoredEvent<'_>) {
    let Members { leader_id, term, configuration_index, is_committed, last_index, members, .. } = members;
    let _: (&u16, [&u64; 3], &bool) = (leader_id, [term, configuration_index, last_index], is_committed);
    let _: &Vec<Member> = members;
    let Member { node_id, is_voter, incarnation, is_connected, is_caught_up, .. } = &members[0];
    let _: (&u16, [&bool; 3], &Option<Incarnation>) =
        (node_id, [is_voter, is_connected, is_caught_up], incarnation);
    let Member { stable_index, missing_entries, new_incarnation, address, .. } = &members[0];
    let _: ([&u64; 2], &Option<Incarnation>, &Option<String>) =
        ([stable_index, missing_entries], new_incarnation, address);

    let NodeStatus { cluster_id, node_id, role, term, leader_id, commit_index, last_index, .. } = status;
    let _: (&ClusterId, &u16, &NodeRole, &Option<u16>) = (cluster_id, node_id, role, leader_id);
    let NodeStatus { flushed_index, first_offset, last_offset, log_checksum_index, log_checksum, .. } =
        status;
    let _: [&u64; 6] = [term, commit_index, last_index, flushed_index, log_checksum_index, log_checksum];
    let NodeStatus { producers, producers_checksum, durability, uptime, version, peers, counters, .. } =
        status;
    let _: ([&Option<u64>; 2], &u32, &u64) = ([first_offset, last_offset], producers, producers_checksum);
    let _: (&Durability, &Duration, &String) = (durability, uptime, version);
    let _: (&Vec<PeerStatus>, &Vec<(String, u64)>) = (peers, counters);
    let PeerStatus { node_id, is_connected, next_index, match_appended, match_stable, state, .. } = &peers[0];
    let _: (&u16, &bool, &&'static str) = (node_id, is_connected, state);
    let _: [&u64; 3] = [next_index, match_appended, match_stable];

    let Producer { name, id, next_sequence, idle, is_active, is_anonymous, .. } = producer;
    let _: (&String, [&u64; 2], &Duration, [&bool; 2]) =
        (name, [id, next_sequence], idle, [is_active, is_anonymous]);
    let StoredEvent { offset, index, topic, producer, sequence, timestamp_unix_ns, priority, body, .. } =
        event;
    let _: ([&u64; 4], &u8) = ([offset, index, sequence, timestamp_unix_ns], priority);
    let _: ([&&str; 2], &&[u8]) = ([topic, producer], body);
    let _: Vec<(&str, &[u8])> = event.attributes().collect();
}

/// Each variant of the error, with its fields.
#[test]
fn errors_have_their_variants() {
    let server = SocketAddr::from(([127, 0, 0, 1], 1));
    let text = || String::from("text");
    let waited = Duration::ZERO;
    let position = Position { cluster_id: ClusterId(1), offset: 1 };
    let errors = [
        Error::BadServers { text: text() },
        Error::NoNodeReachable { servers: text(), waited, last: text() },
        Error::NotAccepted { server, waited, text: text() },
        Error::NoLeader { waited, last: text() },
        Error::NoProgress { waiting: 1, waited },
        Error::Unreachable { server, text: text() },
        Error::NoAnswer { server, waited },
        Error::WrongCluster { server, text: text() },
        Error::WrongPosition { server, position },
        Error::Refused { server, text: text() },
        Error::WrongPort { server, text: text() },
        Error::NotAcknowledged { sequence: 1, reason: Box::new(Error::NoProgress { waiting: 1, waited }) },
        Error::EventTooLarge { what: "an event", bytes: 2, limit: 1 },
        Error::BadName(text()),
        Error::SequenceGap { expected: 1, sent: 2 },
        Error::Fenced { epoch: 1_u32, waiting: 1 },
        Error::IdentityExpired { waiting: 1 },
        Error::TooManyProducers { text: text() },
        Error::UnknownProducer { name: text() },
        Error::NotDeleted { name: text(), text: text() },
        Error::AcksNotTaken { held: 1 },
        Error::Trimmed { asked: 1, first_offset: 2 },
        Error::ReadFailed { server, offset: 1, text: text() },
        Error::Corrupt { server, offset: 1, text: text() },
        Error::OffsetGap { server, expected: 1, found: 2 },
        Error::NotAVoter { node: 1 },
        Error::TransferTimedOut { node: 1 },
        Error::TransferInProgress,
        Error::BadCopy { text: text() },
        Error::BadAddress { address: text(), text: text() },
        Error::OldClusterVersion,
        Error::TooManyMembers,
        Error::UnknownMember { node: 1 },
        Error::MemberReformatted { node: 1 },
        Error::MemberLeads { node: 1 },
        Error::NoNewIncarnation { node: 1 },
        Error::IncarnationNotSeen { node: 1, incarnation: Box::new(Incarnation(1)) },
        Error::MemberWorks { node: 1 },
        Error::NotCaughtUp { node: 1 },
        Error::NoQuorumWithout { node: 1 },
        Error::ChangeInProgress,
        Error::System { what: "clock", text: text() },
    ];
    // As release 0.2 prints them.
    let codes: Vec<u8> = errors.iter().map(Error::exit_code).collect();
    assert_eq!(
        codes,
        [
            2, 3, 3, 3, 3, 3, 3, 2, 2, 1, 2, 3, 2, 2, 2, 1, 1, 1, 1, 1, 1, 1, 1, 4, 4, 1, 1, 1, 4, 2, 1, 1,
            1, 1, 1, 3, 3, 3, 3, 3, 3, 1
        ]
    );
    let temporary = errors.iter().map(|error| if error.is_temporary() { 'x' } else { '.' });
    assert_eq!(temporary.collect::<String>(), ".xxxxxx....x.......................xxxxxx.");
}

#[test]
fn items_of_release_0_3_have_their_types() {
    fn is_sent<T: Debug + Send>() {}
    fn is_shared<T: Clone + Debug + Send + Sync>() {}
    type Begun<'a> = Option<(StoredEvent<'a>, Outputs)>;
    type Open = fn(&Cluster, &str, StartAt, &str) -> Result<Consumer, Error>;
    is_plain::<(ConsumerStatus, ErrorKind, Reject, TopicStatus, WorkerStatus)>();
    is_error::<Reject>();
    is_parsed::<StartAt>();
    is_sent::<(Consumer, Outputs, ServiceClient)>();
    is_shared::<(SettingsBuilder, SharedPublisher)>();

    let _: [Open; 2] = [Cluster::consumer, Cluster::shared_consumer];
    let _: fn(&Cluster) -> Result<Vec<ConsumerStatus>, Error> = Cluster::consumers;
    let _: fn(&Cluster, &str) -> Result<ConsumerStatus, Error> = Cluster::consumer_status;
    let _: fn(&Cluster, &str) -> Result<ConsumerStatus, Error> = Cluster::delete_consumer;
    let _: fn(&Cluster, &str) -> Result<Vec<WorkerStatus>, Error> = Cluster::consumer_workers;
    let _: fn(&Cluster, &str, StartAt) -> Result<u64, Error> = Cluster::reset_consumer;
    let _: fn(&Cluster, &str) -> Result<Vec<TopicStatus>, Error> = Cluster::topics;
    let _: fn(&Cluster, &str) -> Result<ServiceClient, Error> = Cluster::service;
    let _: fn(&Cluster, SystemTime) -> Result<u64, Error> = Cluster::offset_at;

    let _: fn(&mut Consumer, Duration) -> Result<Option<StoredEvent<'_>>, Error> = Consumer::next;
    let _: fn(&mut Consumer, Duration) -> Result<Begun<'_>, Error> = Consumer::begin;
    let _: fn(&mut Consumer, Outputs) -> Result<(), Error> = Consumer::commit;
    let _: fn(&mut Consumer) -> Result<(), Error> = Consumer::abandon;
    let _: fn(&mut Consumer) -> Result<(), Error> = Consumer::flush;
    let _: fn(&Consumer) -> Waker = Consumer::waker;
    let _: fn(Consumer, u32) -> Consumer = Consumer::with_attempts;
    let _: fn(&Outputs) -> bool = Outputs::is_takeover;
    let _: fn(&mut Outputs, Event<'_>) -> Result<(), Error> = Outputs::send;

    let _: fn(Publisher) -> Result<(), Error> = Publisher::close;
    let _: fn(Publisher) -> SharedPublisher = Publisher::into_shared;
    let _: fn(&SharedPublisher, Event<'_>) -> Result<Ack, Error> = SharedPublisher::publish;
    let _: fn(&SharedPublisher, Event<'_>) -> Result<u64, Error> = SharedPublisher::send;
    let _: fn(&SharedPublisher, Event<'_>) -> Result<Option<u64>, Error> = SharedPublisher::try_send;
    let _: fn(&SharedPublisher) -> Result<(), Error> = SharedPublisher::flush;
    let _: fn(SharedPublisher) -> Result<(), Error> = SharedPublisher::close;
    let _: fn(&SharedPublisher) -> u64 = SharedPublisher::next_sequence;
    let _: fn(&mut dyn Client) -> Result<bool, Error> = arm;
    let _: fn(&Error) -> ErrorKind = Error::kind;

    let kinds = [
        ErrorKind::Unavailable,
        ErrorKind::NotAcknowledged,
        ErrorKind::BadInput,
        ErrorKind::Refused,
        ErrorKind::PublisherEnded,
        ErrorKind::LimitReached,
        ErrorKind::NotFound,
        ErrorKind::DataLoss,
        ErrorKind::Conflict,
        ErrorKind::Interrupted,
        ErrorKind::System,
    ];
    assert!(kinds.map(|kind| kind as u8).into_iter().eq(1..=11));
}

#[expect(dead_code, reason = "it is only compiled")]
fn use_items_of_release_0_3(cluster: Cluster, consumer: &mut Consumer) -> Result<(), AnyError> {
    /// The trait gets no new function without a default.
    struct Empty;
    impl Service for Empty {
        fn apply(&mut self, _: StoredEvent<'_>, _: &mut Outputs) -> Result<(), AnyError> {
            Ok(())
        }
        fn query(&self, _: &[u8]) -> Vec<u8> {
            Vec::new()
        }
        fn save(&self) -> WriteState {
            Box::new(|out: &mut dyn io::Write| out.flush())
        }
        fn load(&mut self, _: &mut dyn Read) -> Result<(), AnyError> {
            Ok(())
        }
    }
    let settings = Settings::builder("name", 1, "data").node(1, "a:1", "a:2").set("key", 1).build()?;
    let _: NodeBuilder = Node::builder(settings).service("name", || Empty);
    let cluster = cluster.with_check(|| true).with_tls_cert("a")?.with_tls_files("a", "b", "c")?;
    let _: Vec<u8> = cluster.service("name")?.query("request", Some(1))?;
    let _ = Event::new("t", "b").with_attributes(&[("a", b"1")]).with_priority(1).with_timestamp_unix_ns(1);
    consumer.run(|event, _| Err(Reject::new(u64::to_string(&event.written_unix_ns)).into()))?;
    consumer.fail("reason")?;
    let mut input = Readable::new(io::stdin());
    let _: bool = input.is_ready();
    wait(&mut [consumer, &mut input], Duration::ZERO)?;

    let ConsumerStatus {
        name,
        position,
        events_behind,
        time_behind,
        deleted_unread,
        attempts,
        epoch,
        idle,
        is_shared,
        ..
    } = cluster.consumer_status("name")?;
    let _: (String, Option<u64>, [u64; 2], [u32; 2]) =
        (name, position, [events_behind, deleted_unread], [attempts, epoch]);
    let _: (Option<Duration>, Duration, bool) = (time_behind, idle, is_shared);
    let WorkerStatus {
        address, started, partitions, last_partition, events_behind, time_behind, event, ..
    } = cluster.consumer_workers("name")?.remove(0);
    let _: (String, SystemTime, Vec<u8>, Option<u8>) = (address, started, partitions, last_partition);
    let _: (u64, Option<Duration>, Option<(u64, Duration)>) = (events_behind, time_behind, event);
    let TopicStatus { name, events, first_offset, last_offset, last_written, .. } =
        cluster.topics("")?.remove(0);
    let _: (String, [u64; 3], SystemTime) = (name, [events, first_offset, last_offset], last_written);
    Ok(())
}

#[expect(dead_code, reason = "it is only compiled")]
fn read_errors_of_release_0_3(error: Error) {
    match error {
        Error::BeyondEnd { position: Position { .. }, last_offset: number, .. }
        | Error::OffsetBeyondEnd { offset: _, last_offset: number, .. }
        | Error::TooManyOutputs { offset: number, .. } => _ = u64::count_ones(number),
        Error::Tls { server: _, text, .. }
        | Error::BadCertificate { text, .. }
        | Error::NeedsUpgrade { text, .. }
        | Error::NotReady { text, .. }
        | Error::QueryFailed { text, .. }
        | Error::UsedDirectory { node: 1_u16, text, .. }
        | Error::ConsumerFenced { name: text, epoch: 1_u32, .. }
        | Error::ConsumerReset { name: text, .. }
        | Error::UnknownConsumer { name: text, is_deleted: true, .. } => drop::<String>(text),
        Error::DeletedUnread { name, position, first_offset, filter, matching, .. } => {
            let _: ([String; 2], [u64; 2], Option<u64>) =
                ([name, filter], [position, first_offset], matching);
        }
        Error::NotFlushed { waiting: 1_usize, reason, .. } => drop::<Box<Error>>(reason),
        Error::NotBegun | Error::Interrupted | Error::Forked => drop(error),
        _ => {}
    }
}

#[test]
fn items_of_release_0_3_1_have_their_types() {
    fn is_sent<T: Debug + Send>() {}
    type Open<T> = fn(&T, &str, StartAt, &[&str]) -> Result<Consumer, Error>;
    type BeginBatch = fn(&mut Consumer, usize, Duration, Duration) -> Result<Option<Batch>, Error>;
    type End = fn(&mut Consumer) -> Result<(), Error>;
    is_plain::<(Change, Row, TableStatus)>();
    is_sent::<(Batch, Table)>();
    is_client::<Watcher>();

    let _: [Open<Cluster>; 2] = [Cluster::consumer_of, Cluster::shared_consumer_of];
    let _: fn(&Cluster, StartAt, &[&str]) -> Result<Subscriber, Error> = Cluster::subscribe_to;
    let _: fn(&Cluster, SystemTime) -> Result<u64, Error> = Cluster::offset_at_strict;
    let _: fn(&Cluster, u32) -> Result<(), Error> = Cluster::set_ids_max;
    let _: fn(&Cluster, &str) -> Result<Table, Error> = Cluster::table;
    let _: fn(&Cluster) -> Result<Vec<TableStatus>, Error> = Cluster::tables;

    let _: fn(&mut Subscriber, u64) = Subscriber::end_before;
    let _: fn(&mut Subscriber, SystemTime) = Subscriber::end_before_time;
    let _: fn(&Subscriber) -> bool = Subscriber::has_ended;

    let _: BeginBatch = Consumer::begin_batch;
    let _: fn(&mut Consumer, Batch) -> Result<(), Error> = Consumer::commit_batch;
    let _: [End; 2] = [Consumer::give_back, Consumer::release];
    let _: fn(&Batch) -> usize = Batch::len;
    let _: fn(&Batch) -> bool = Batch::is_takeover;
    let _: fn(&mut Batch, usize) -> Option<&mut Outputs> = Batch::outputs;

    let _: [Open<Table>; 2] = [Table::consumer, Table::shared_consumer];
    let _: fn(&Table) -> &str = Table::name;
    let _: fn(&mut Watcher, Duration) -> Result<Option<Change>, Error> = Watcher::next;
    let _: fn(&Watcher) -> Waker = Watcher::waker;
}

#[expect(dead_code, reason = "it is only compiled")]
fn use_items_of_release_0_3_1(cluster: &Cluster, consumer: &mut Consumer) -> Result<(), AnyError> {
    consumer.run_batch(2, Duration::ZERO, |batch: &mut Batch| {
        let _: Vec<StoredEvent<'_>> = batch.events().collect();
        for (event, outputs) in batch.iter_mut() {
            let _: Option<Vec<u8>> = outputs.get("t", event.body)?;
            let _: [(); 2] = [outputs.put("t", "k", b"v")?, outputs.delete("t", "k")?];
        }
        Ok(())
    })?;
    let _: Option<Duration> = cluster.consumer_status("name")?.time_waiting;

    let mut publisher = cluster.publisher("name")?;
    let _: [u64; 2] = [publisher.put("t", "k", b"v")?, publisher.delete("t", "k")?];
    let shared = publisher.into_shared();
    let _: [u64; 2] = [shared.put("t", "k", b"v")?, shared.delete("t", "k")?];

    let mut table = cluster.table("t")?;
    let _: [Option<Row>; 2] = [table.get("k")?, table.get_at(b"k", 1_u64)?];
    let _: [u64; 2] = [table.put("k", b"v")?, table.put_if("k", b"v", Some(1_u64))?];
    let _: [u64; 2] = [table.delete("k")?, table.delete_if("k", 1_u64)?];
    let _: Vec<Row> = table.list("k")?;
    // It gets no new variants or fields.
    let _: (Vec<u8>, Vec<u8>, u64) = match table.watch("k")?.next(Duration::ZERO)? {
        Some(Change::Put(Row { key, value, offset, .. })) => (key, value, offset),
        Some(Change::Delete { key, offset }) => (key, Vec::new(), offset),
        Some(Change::CaughtUp { offset }) => (Vec::new(), Vec::new(), offset),
        None => return Ok(()),
    };
    let TableStatus { name, rows, bytes, .. } = cluster.tables()?.remove(0);
    let _: (String, [u64; 2]) = (name, [rows, bytes]);
    Ok(())
}

#[expect(dead_code, reason = "it is only compiled")]
fn read_errors_of_release_0_3_1(error: Error) {
    match error {
        Error::Conflict { text, .. } | Error::TablesFull { text, .. } => drop::<String>(text),
        Error::UnknownResult { reason, .. } => drop::<Box<Error>>(reason),
        Error::EventsLost { offset, .. } => _ = u64::count_ones(offset),
        _ => {}
    }
}

#[test]
fn items_of_release_0_4_have_their_types() {
    fn is_shared<T: Debug + Send + Sync>() {}
    type OffsetSinceIn = fn(&Cluster, &[&str], SystemTime) -> Result<u64, Error>;
    is_plain::<(Due, DueTime, StandbyProgress, Timer)>();
    is_copied::<(DueTime, StandbyProgress)>();
    is_shared::<(Lock, Timers)>();

    let _: fn(Cluster, bool) -> Cluster = Cluster::with_retry_forever;
    let _: fn(Cluster, Duration) -> Cluster = Cluster::with_spin;
    let _: fn(&Cluster, SystemTime) -> Result<u64, Error> = Cluster::offset_since;
    let _: OffsetSinceIn = Cluster::offset_since_in;
    let _: fn(&Cluster) -> Timers = Cluster::timers;
    let _: fn(&Timers, &str, usize) -> Result<Vec<Timer>, Error> = Timers::list;

    let _: fn(Duration) -> Due = Due::after;
    let _: fn(SystemTime) -> Due = Due::at;
    let _: fn(DueTime) -> Duration = DueTime::remaining;
    let _: fn(&mut Publisher, Event<'_>, Due) -> Result<Ack, Error> = Publisher::publish_later;
    let _: fn(&mut Publisher, Event<'_>, Due) -> Result<u64, Error> = Publisher::send_later;
    let _: fn(&SharedPublisher, Event<'_>, Due) -> Result<Ack, Error> = SharedPublisher::publish_later;
    let _: fn(&SharedPublisher, Event<'_>, Due) -> Result<u64, Error> = SharedPublisher::send_later;
    let _: fn(&mut Outputs, Event<'_>, Due) -> Result<(), Error> = Outputs::send_later;

    let _: fn(&mut Table) -> Result<u64, Error> = Table::clear;
    let _: fn(&Lock) -> u64 = Lock::token;
    let _: fn(&Lock) -> Duration = Lock::remaining;
    let _: fn(&Lock) -> bool = Lock::is_held;
    let _: fn(&Lock, Duration) -> bool = Lock::wait_until_lost;
    let _: fn(&Lock) -> Result<(), Error> = Lock::release;
}

#[expect(dead_code, reason = "it is only compiled")]
fn use_items_of_release_0_4(
    cluster: &Cluster,
    outputs: &mut Outputs,
    event: &StoredEvent<'_>,
) -> Result<(), AnyError> {
    let delay = Duration::ZERO;
    let _: Due = Due::after(delay).named("name");
    // It gets no new variants.
    match DueTime::from(SystemTime::now()) {
        DueTime::After(delay) => _ = Duration::as_secs(&delay),
        DueTime::At(time) => _ = SystemTime::elapsed(&time),
    }
    let _: [(); 2] = [outputs.put_expiring("t", "k", b"v", delay)?, outputs.cancel("t", "name")?];
    let mut publisher = cluster.publisher("name")?;
    let _: [u64; 2] = [publisher.put_expiring("t", "k", b"v", delay)?, publisher.cancel("t", "name")?];
    let shared = publisher.into_shared();
    let _: [u64; 2] = [shared.put_expiring("t", "k", b"v", delay)?, shared.cancel("t", "name")?];
    let _: bool = cluster.timers().cancel("t", "name")?;
    let Timer { topic, name, body, due, offset, .. } = cluster.timers().list("", 1)?.remove(0);
    let _: (String, [Vec<u8>; 2], DueTime, u64) = (topic, [name, body], due, offset);

    let mut table = cluster.table("t")?;
    let _: u64 = table.put_expiring("k", b"v", delay)?;
    let _: u64 = table.put_expiring_if("k", b"v", SystemTime::now(), Some(1_u64))?;
    let _: u64 = table.delete_prefix("k")?;
    let _: Option<Lock> = table.lock("k", delay, delay)?;
    let _: Option<DueTime> = table.list("k")?[0].expiry;
    let _: (Option<Change>, bool) = (event.change(), event.is_expiry());
    let _: u64 = cluster.topics("")?[0].archived_bytes;

    let members: Members = cluster.add_standby(4_u16, "client", "peer", |_: MemberStep| ())?;
    let _: bool = members.members[0].is_standby;
    if let Some(StandbyProgress { events_behind, time_behind, can_be_restored, .. }) =
        members.members[0].standby_progress
    {
        let _: (u64, Duration, bool) = (events_behind, time_behind, can_be_restored);
    }
    Ok(())
}

#[expect(dead_code, reason = "it is only compiled")]
fn read_errors_of_release_0_4(error: Error) {
    match error {
        Error::LockLost { text, .. } => drop::<String>(text),
        Error::TimeTrimmed { time, first_offset, .. } => {
            drop::<Box<(SystemTime, u64)>>((time, first_offset).into())
        }
        Error::MemberVotes { node, .. } => _ = u16::count_ones(node),
        Error::ChangesDeleted => {}
        _ => {}
    }
}
