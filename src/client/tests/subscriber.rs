//! Subscribing: order, reconnects, filters, and damaged data.

use std::assert_matches;
use std::time::{Duration, Instant};

use tercet_core::base::ids::{ClusterId, Epoch, GroupId, LogIndex, Offset, ProducerId, Sequence, Term};
use tercet_core::entry::{BatchAccumulator, BatchLimits, EventParts, ProducerRef, SealContext, encode_event};
use tercet_core::protocol::client::{ClientHelloReply, ServerMessage};
use tercet_core::protocol::frame::RefuseCode;

use super::fake::{CLUSTER, FakeCluster, dead_address, server_that_sends};
use crate::{Cluster, Error, Position, StartAt, Subscriber};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Fills the cluster's log with `batches` batches of `each` events. The topics of the batches alternate between `odd` and
/// `even`.
pub(super) fn fill(cluster: &FakeCluster, batches: u64, each: u64) {
    fill_with_topics(cluster, batches, each, |index| if index % 2 == 0 { "even" } else { "odd" });
}

pub(super) fn fill_with_topics(
    cluster: &FakeCluster,
    batches: u64,
    each: u64,
    topic: fn(u64) -> &'static str,
) {
    let mut batch = BatchAccumulator::new(BatchLimits::default());
    let mut offset = 1;
    let mut prev_chain = 0;
    let mut state = cluster.state();
    for index in 1..=batches {
        let base = offset;
        for _ in 0..each {
            let mut encoded = Vec::new();
            let parts = EventParts {
                sequence: Sequence(offset),
                timestamp_unix_ns: 5,
                priority: 1,
                topic: topic(index),
                attributes: &[("k", b"v")],
                body: &offset.to_le_bytes(),
            };
            encode_event(&mut encoded, &parts).unwrap();
            let producer = ProducerRef { id: ProducerId(1), epoch: Epoch(1), name: "usgs" };
            batch.push(0, producer, &encoded).unwrap();
            offset += 1;
        }
        let entry = batch.seal(&SealContext {
            term: Term(1),
            index: LogIndex(index),
            prev_chain,
            base_offset: Offset(base),
            log_time_ns: 0,
            timestamp_unix_ns: 0,
        });
        prev_chain = entry.chain();
        state.entries.push(entry.bytes().to_vec());
        state.offsets.push((base, offset));
    }
}

/// Receives events until the position is behind `last`, and returns their offsets.
fn read_offsets(subscriber: &mut Subscriber, last: u64) -> Result<Vec<u64>, Error> {
    let mut offsets = Vec::new();
    let started = Instant::now();
    while subscriber.position().offset <= last {
        assert!(started.elapsed() < TIMEOUT, "{subscriber:?}");
        if let Some(event) = subscriber.next(Duration::from_millis(20))? {
            assert_eq!(event.body, event.offset.to_le_bytes());
            offsets.push(event.offset);
        }
    }
    Ok(offsets)
}

#[test]
fn subscription_starts_where_requested() {
    let cluster = FakeCluster::start(1);
    fill(&cluster, 10, 7);
    for (from, first) in [(StartAt::Earliest, 1), (StartAt::Offset(24), 24), (StartAt::Offset(0), 1)] {
        let mut subscriber = cluster.client().subscribe(from, "").unwrap();
        assert_eq!(subscriber.position().offset, first);
        assert_eq!(read_offsets(&mut subscriber, 70).unwrap(), (first..=70).collect::<Vec<_>>());
        assert_eq!(subscriber.last_offset(), Some(70));
    }
    let latest = cluster.client().subscribe(StartAt::Latest, "").unwrap();
    assert_eq!(latest.position().offset, 71);
}

#[test]
fn position_is_refused_by_another_cluster() {
    let cluster = FakeCluster::start(1);
    fill(&cluster, 10, 7);
    let mut subscriber = cluster.client().subscribe(StartAt::Offset(24), "").unwrap();
    assert_eq!(subscriber.next(TIMEOUT).unwrap().unwrap().offset, 24);
    let position: Position = subscriber.position().to_string().parse().unwrap();
    assert_eq!(position, subscriber.position());
    let mut subscriber = cluster.client().subscribe(StartAt::Position(position), "").unwrap();
    assert_eq!(subscriber.next(TIMEOUT).unwrap().unwrap().offset, 25);
    cluster.state().cluster_id = ClusterId(1);
    let error = cluster.client().subscribe(StartAt::Position(position), "").unwrap_err();
    assert!(matches!(error, Error::WrongPosition { .. }) && error.exit_code() == 2, "{error}");
    for text in ["", "25", "x:25", "1:x"] {
        assert_matches!(text.parse::<Position>(), Err(Error::BadName(_)), "{text}");
    }
}

#[test]
fn position_beyond_the_end_is_refused() {
    let cluster = FakeCluster::start(3);
    fill(&cluster, 10, 7);
    cluster.state().log = vec![(1, Vec::new()); 70];
    // This follower has only 14 events.
    cluster.state().behind = vec![(3, 2)];
    let mut client = cluster.client();
    client.servers = vec![cluster.addresses[2].into()];
    let position = |offset| StartAt::Position(Position { cluster_id: CLUSTER, offset });
    assert_eq!(client.subscribe(position(71), "").unwrap().position().offset, 71);
    let error = client.subscribe(position(72), "").unwrap_err();
    assert!(matches!(error, Error::BeyondEnd { last_offset: 70, .. }) && error.exit_code() == 4, "{error}");
    assert_eq!(client.subscribe(StartAt::Offset(72), "").unwrap().position().offset, 72);

    cluster.state().leader = None;
    assert_eq!(
        client.subscribe(position(15), "").unwrap().position().offset,
        15,
        "the follower knows the end"
    );
    let short = client.clone().with_timeout(Duration::from_millis(200));
    let error = short.subscribe(position(72), "").unwrap_err();
    assert!(matches!(error, Error::NoLeader { .. }) && error.is_temporary(), "{error}");
}

#[test]
fn events_have_all_fields() {
    let cluster = FakeCluster::start(1);
    fill(&cluster, 3, 5);
    let mut subscriber = cluster.client().subscribe(StartAt::Earliest, "").unwrap();
    for n in 1..=15 {
        let event = subscriber.next(TIMEOUT).unwrap().unwrap();
        assert_eq!((event.offset, event.sequence, event.index), (n, n, (n - 1) / 5 + 1));
        assert_eq!((event.producer, event.priority, event.timestamp_unix_ns), ("usgs", 1, 5));
        assert_eq!(event.topic, if event.index.is_multiple_of(2) { "even" } else { "odd" });
        assert_eq!(event.attributes().collect::<Vec<_>>(), [("k", &b"v"[..])]);
        assert_eq!(event.body, n.to_le_bytes());
        assert_eq!(subscriber.position().offset, n + 1);
    }
    assert_eq!(subscriber.next(Duration::from_millis(20)), Ok(None));
}

#[test]
fn lost_connection_leaves_no_gap() {
    let cluster = FakeCluster::start(3);
    fill(&cluster, 40, 7);
    cluster.state().cut_after = vec![13, 5, 0, 9];
    let mut subscriber = cluster.client().subscribe(StartAt::Earliest, "").unwrap();
    assert_eq!(read_offsets(&mut subscriber, 280).unwrap(), (1..=280).collect::<Vec<_>>());
    let nodes: Vec<u16> = cluster.state().subscribes.iter().map(|(node, _)| *node).collect();
    assert_eq!(nodes, [1, 2, 3, 1, 2], "each time the next one of the list");
}

#[test]
fn subscription_resumes_within_an_entry() {
    let cluster = FakeCluster::start(2);
    fill(&cluster, 4, 10);
    let mut subscriber = cluster.client().subscribe(StartAt::Earliest, "").unwrap();
    for n in 1..=13 {
        assert_eq!(subscriber.next(TIMEOUT).unwrap().unwrap().offset, n);
    }
    cluster.cut(1);
    for n in 14..=40 {
        assert_eq!(subscriber.next(TIMEOUT).unwrap().unwrap().offset, n);
    }
}

#[test]
fn slower_node_repeats_nothing() {
    let cluster = FakeCluster::start(3);
    fill(&cluster, 40, 7);
    cluster.state().behind = vec![(1, 13), (2, 5)];
    let mut subscriber = cluster.client().subscribe(StartAt::Earliest, "").unwrap();
    let mut offsets = read_offsets(&mut subscriber, 91).unwrap();
    cluster.cut(1);
    // The next node has committed less than the subscriber has received.
    while cluster.state().subscribes.len() < 2 {
        assert_eq!(subscriber.next(Duration::from_millis(20)), Ok(None));
    }
    assert_eq!(subscriber.next(Duration::from_millis(50)), Ok(None));
    assert_eq!(cluster.state().subscribes, [(1, 1), (2, 92)]);
    cluster.cut(2);
    offsets.extend(read_offsets(&mut subscriber, 280).unwrap());
    assert_eq!(offsets, (1..=280).collect::<Vec<_>>());
}

#[test]
fn subscriber_leaves_node_without_leader() {
    let cluster = FakeCluster::start(3);
    fill(&cluster, 10, 7);
    cluster.state().behind = vec![(1, 4)];
    let mut subscriber = cluster.client().subscribe(StartAt::Earliest, "").unwrap();
    let mut offsets = read_offsets(&mut subscriber, 28).unwrap();
    // A short election is no reason to leave.
    cluster.announce(2, None);
    assert_eq!(subscriber.next(Duration::from_millis(200)), Ok(None));
    cluster.announce(2, Some(1));
    assert_eq!(subscriber.next(Duration::from_millis(1_500)), Ok(None));
    assert_eq!(cluster.state().subscribes.len(), 1);
    cluster.announce(3, None);
    offsets.extend(read_offsets(&mut subscriber, 70).unwrap());
    assert_eq!(offsets, (1..=70).collect::<Vec<_>>());
    assert_eq!(cluster.state().subscribes, [(1, 1), (2, 29)]);
}

#[test]
fn one_server_means_one_node() {
    let cluster = FakeCluster::start(3);
    fill(&cluster, 20, 3);
    cluster.state().cut_after = vec![4, 4];
    let mut client = cluster.client();
    client.servers = vec![cluster.addresses[1].into()];
    let mut subscriber = client.subscribe(StartAt::Earliest, "").unwrap();
    assert_eq!(read_offsets(&mut subscriber, 60).unwrap(), (1..=60).collect::<Vec<_>>());
    assert!(cluster.state().subscribes.iter().all(|(node, _)| *node == 2));
}

#[test]
fn unreachable_servers_are_skipped() {
    let cluster = FakeCluster::start(1);
    fill(&cluster, 2, 3);
    let mut client = cluster.client();
    client.servers = vec![dead_address().into(), cluster.addresses[0].into()];
    let mut subscriber = client.subscribe(StartAt::Earliest, "").unwrap();
    assert_eq!(read_offsets(&mut subscriber, 6).unwrap().len(), 6);

    let client = Cluster::at(&[dead_address()]).unwrap().with_timeout(Duration::from_millis(100));
    let error = client.subscribe(StartAt::Earliest, "").unwrap_err();
    assert!(matches!(error, Error::NoNodeReachable { .. }) && error.exit_code() == 3, "{error}");
}

#[test]
fn frozen_servers_are_skipped() {
    let cluster = FakeCluster::start(3);
    fill(&cluster, 2, 3);
    cluster.state().frozen = vec![1, 2];
    let mut client = cluster.client();
    client.connect_timeout = Duration::from_secs(3600);
    let mut subscriber = client.subscribe(StartAt::Earliest, "").unwrap();
    assert_eq!(read_offsets(&mut subscriber, 6).unwrap().len(), 6);
}

#[test]
fn first_answer_of_busy_nodes_counts() {
    let cluster = FakeCluster::start(3);
    fill(&cluster, 2, 3);
    let client = cluster.client();
    let busy = cluster.state();
    let opening = std::thread::spawn(move || client.subscribe(StartAt::Earliest, ""));
    // Meanwhile it tries all nodes.
    std::thread::sleep(Duration::from_millis(700));
    drop(busy);
    let mut subscriber = opening.join().unwrap().unwrap();
    assert_eq!(read_offsets(&mut subscriber, 6).unwrap(), (1..=6).collect::<Vec<_>>());
    assert_eq!(subscriber.next(Duration::from_millis(100)), Ok(None));
    assert_eq!(cluster.state().subscribes.len(), 1);
}

#[test]
fn filter_selects_topics() {
    let cluster = FakeCluster::start(1);
    fill(&cluster, 6, 4);
    for (filter, expected) in [("even", 12), ("e*", 12), ("*", 24), ("nothing", 0)] {
        let mut subscriber = cluster.client().subscribe(StartAt::Earliest, filter).unwrap();
        let offsets = read_offsets(&mut subscriber, 24).unwrap();
        assert_eq!(offsets.len(), expected, "{filter}");
        assert!(filter == "*" || offsets.iter().all(|offset| (offset - 1) / 4 % 2 == 1));
    }
    for filter in ["two words", "a*b", "**"] {
        let error = cluster.client().subscribe(StartAt::Earliest, filter).unwrap_err();
        assert!(matches!(error, Error::BadName(_)) && error.exit_code() == 2, "{error}");
    }
}

#[test]
fn next_waits_for_distant_match() {
    let cluster = FakeCluster::start(1);
    fill_with_topics(&cluster, 200, 5, |index| if index % 90 == 0 { "rare" } else { "common" });
    let mut subscriber = cluster.client().subscribe(StartAt::Earliest, "rare").unwrap();
    for offset in (446..=450).chain(896..=900) {
        assert_eq!(subscriber.next(TIMEOUT).unwrap().map(|event| event.offset), Some(offset));
    }
    assert_eq!(subscriber.next(Duration::from_millis(50)), Ok(None));
    assert_eq!(subscriber.position().offset, 1001);
}

#[test]
fn filter_allows_missing_entries() {
    let cluster = FakeCluster::start(1);
    fill(&cluster, 6, 4);
    let mut state = cluster.state();
    for place in [4, 2, 0] {
        state.entries.remove(place);
        state.offsets.remove(place);
    }
    drop(state);
    let mut subscriber = cluster.client().subscribe(StartAt::Earliest, "even").unwrap();
    assert_eq!(read_offsets(&mut subscriber, 24).unwrap().len(), 12);
}

#[test]
fn pitfall_51_damaged_entry_is_an_error() {
    for one_frame in [false, true] {
        let cluster = FakeCluster::start(1);
        fill(&cluster, 5, 4);
        let middle = cluster.state().entries[1].len() / 2;
        cluster.state().entries[1][middle] ^= 1;
        cluster.state().one_frame = one_frame;
        let mut subscriber = cluster.client().subscribe(StartAt::Earliest, "").unwrap();
        for n in 1..=4 {
            assert_eq!(subscriber.next(TIMEOUT).unwrap().map(|event| event.offset), Some(n));
        }
        let error = subscriber.next(TIMEOUT).unwrap_err();
        assert_matches!(error, Error::Corrupt { offset: 5, .. });
        assert_eq!((error.exit_code(), subscriber.position().offset), (4, 5));
        // After a repair it continues there.
        cluster.state().entries[1][middle] ^= 1;
        assert_eq!(read_offsets(&mut subscriber, 20).unwrap(), (5..=20).collect::<Vec<_>>());
    }
}

#[test]
fn entry_of_another_log_is_an_error() {
    let cluster = FakeCluster::start(1);
    fill(&cluster, 4, 5);
    // Its offsets fit, but its chain doesn't.
    let mut batch = BatchAccumulator::new(BatchLimits::default());
    let mut encoded = Vec::new();
    let parts = EventParts {
        sequence: Sequence(1),
        timestamp_unix_ns: 0,
        priority: 0,
        topic: "t",
        attributes: &[],
        body: &6u64.to_le_bytes(),
    };
    encode_event(&mut encoded, &parts).unwrap();
    batch.push(0, ProducerRef { id: ProducerId(1), epoch: Epoch(1), name: "x" }, &encoded).unwrap();
    let foreign = batch.seal(&SealContext {
        term: Term(1),
        index: LogIndex(2),
        prev_chain: 12345,
        base_offset: Offset(6),
        log_time_ns: 0,
        timestamp_unix_ns: 0,
    });
    cluster.state().entries[1] = foreign.bytes().to_vec();
    let mut subscriber = cluster.client().subscribe(StartAt::Earliest, "").unwrap();
    let error = read_offsets(&mut subscriber, 20).unwrap_err();
    assert_matches!(error, Error::Corrupt { offset: 6, .. });
}

#[test]
fn nodes_with_read_errors_are_skipped() {
    let cluster = FakeCluster::start(3);
    fill(&cluster, 5, 4);
    cluster.state().unreadable = vec![1, 2];
    let mut subscriber = cluster.client().subscribe(StartAt::Earliest, "").unwrap();
    assert_eq!(read_offsets(&mut subscriber, 20).unwrap().len(), 20);
    cluster.state().unreadable = vec![1, 2, 3];
    cluster.cut(3);
    let error = subscriber.next(TIMEOUT).unwrap_err();
    assert_matches!(error, Error::ReadFailed { offset: 21, .. });
}

#[test]
fn credit_is_returned() {
    let cluster = FakeCluster::start(1);
    fill(&cluster, 400, 60);
    let bytes: u64 = cluster.state().entries.iter().map(|entry| entry.len() as u64).sum();
    assert!(bytes > 1 << 20, "less than one return of credit: {bytes}");
    let mut subscriber = cluster.client().subscribe(StartAt::Earliest, "").unwrap();
    assert_eq!(cluster.state().credits, 0);
    assert_eq!(read_offsets(&mut subscriber, 24_000).unwrap().len(), 24_000);
    assert_eq!(subscriber.next(Duration::from_millis(20)), Ok(None));
    cluster.wait("credit", |state| state.credits + (1 << 20) > bytes && state.credits <= bytes);
}

#[test]
fn random_bytes_are_an_error() {
    for bytes in [vec![0xff; 100], vec![0; 100], b"HTTP/1.1 400 Bad Request\r\n\r\n".to_vec()] {
        let cluster = Cluster::at(&[server_that_sends(bytes)]).unwrap();
        let error = cluster.subscribe(StartAt::Latest, "").unwrap_err();
        assert_matches!(error, Error::WrongPort { .. });
    }
}

#[test]
fn refusal_is_reported() {
    let reason = "too many client connections";
    let refusal = ClientHelloReply::Refuse { code: RefuseCode::TooManyConnections, text: reason };
    let mut bytes = Vec::new();
    ServerMessage::HelloReply(refusal).encode(GroupId(0), &mut bytes);
    let client = Cluster::at(&[dead_address(), server_that_sends(bytes)]).unwrap();
    let error = client.with_timeout(Duration::from_millis(500)).subscribe(StartAt::Latest, "").unwrap_err();
    assert_matches!(&error, Error::NotAccepted { text, .. } if text == reason);
    assert_eq!(error.exit_code(), 3);
}

#[test]
fn new_client_needs_only_one_node_that_accepts_it() {
    let text = "'billing' is not in the node's clients file";
    let mut bytes = Vec::new();
    let refusal = ClientHelloReply::Refuse { code: RefuseCode::ProtocolRange, text };
    ServerMessage::HelloReply(refusal).encode(GroupId(0), &mut bytes);
    let refusing = [server_that_sends(bytes.clone()), server_that_sends(bytes)];
    let cluster = FakeCluster::start(1);
    let accepting = cluster.state().members[0].1;
    let client = Cluster::at(&[refusing[0], refusing[1], accepting]).unwrap();
    client.subscribe(StartAt::Latest, "").unwrap();
    client.publisher("billing").unwrap();
    client.consumer("billing", StartAt::Latest, "").unwrap();

    cluster.state().members.push((2, refusing[0]));
    cluster.state().leader = Some(2);
    let client = Cluster::at(&[refusing[0], accepting]).unwrap().with_timeout(Duration::from_millis(500));
    let error = client.publisher("billing").unwrap_err().to_string();
    assert!(
        error.ends_with(&format!("node 2 leads, but {} refuses this client: {text}", refusing[0])),
        "{error}"
    );

    let client = Cluster::at(&refusing).unwrap();
    let refused = Err(Error::Refused { server: refusing[0], text: text.to_owned() });
    assert_eq!(client.subscribe(StartAt::Latest, "").map(drop), refused);
    assert_eq!(client.publisher("billing").map(drop), refused);
}

#[test]
fn deleted_events_are_an_error_each_time() {
    let cluster = FakeCluster::start(1);
    fill(&cluster, 2, 5);
    let mut subscriber = cluster.client().subscribe(StartAt::Earliest, "").unwrap();
    read_offsets(&mut subscriber, 10).unwrap();
    cluster.state().first_offset = 15;
    cluster.cut(1);
    for _ in 0..3 {
        assert_eq!(subscriber.next(TIMEOUT), Err(Error::Trimmed { asked: 11, first_offset: 15 }));
    }
}

#[test]
fn slow_node_is_asked_before_events_count_as_deleted() {
    let cluster = FakeCluster::start(3);
    fill(&cluster, 4, 5);
    // Only node 3 can continue at 14.
    cluster.state().first_offset = 15;
    cluster.state().behind = vec![(3, 4)];
    cluster.state().frozen = vec![3];
    let client = cluster.client();
    let refused = Error::Trimmed { asked: 14, first_offset: 15 };
    assert_eq!(client.subscribe(StartAt::Offset(14), "t*").unwrap_err(), refused);
    assert!(cluster.state().subscribes.len() > 4, "it retries while node 3 is frozen");
    cluster.state().frozen.clear();
    for filter in ["", "t*"] {
        assert_eq!(client.subscribe(StartAt::Offset(14), filter).unwrap().position().offset, 14);
    }
}

#[test]
fn node_without_a_leader_hides_no_deletion() {
    let cluster = FakeCluster::start(3);
    fill(&cluster, 4, 5);
    // Node 3 ends at 15, and accepts a subscription at 16. The others have deleted that event.
    cluster.state().first_offset = 17;
    cluster.state().behind = vec![(3, 3)];
    cluster.state().hello_leader = Some((1, None));
    let subscribed = cluster.client().subscribe(StartAt::Offset(16), "t*");
    let read = subscribed.and_then(|mut subscriber| subscriber.next(TIMEOUT).map(|event| event.is_some()));
    assert_eq!(read, Err(Error::Trimmed { asked: 16, first_offset: 17 }));
}

#[test]
fn time_between_calls_is_no_timeout() {
    let cluster = FakeCluster::start(1);
    fill(&cluster, 2, 5);
    let client = cluster.client().with_timeout(Duration::from_secs(1));
    let mut subscriber = client.subscribe(StartAt::Earliest, "").unwrap();
    read_offsets(&mut subscriber, 10).unwrap();
    std::thread::sleep(Duration::from_millis(1100));
    cluster.cut(1);
    assert_eq!(subscriber.next(Duration::from_millis(100)), Ok(None));
}

#[test]
fn subscriber_leaves_a_node_whose_disk_hangs() {
    let cluster = FakeCluster::start(2);
    // Such a node reports no leader.
    cluster.state().hello_leader = Some((1, None));
    cluster.state().hanging.push(1);
    cluster.client().subscribe(StartAt::Earliest, "t").unwrap();
    assert_eq!(cluster.state().subscribes, [(2, 1)]);
}
