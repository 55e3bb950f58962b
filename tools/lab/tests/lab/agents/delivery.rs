//! Delivery. The test plays the batcher, the reader and the subscribers: reads of the log are late or useless,
//! sockets are full, and committed entries may be missing from the window.

use tercet::agent::Agent;
use tercet::agent::connections::greeter::ServerInfo;
use tercet::agent::delivery::{Delivery, DeliveryLimits};
use tercet::agent::rings::cold_reads::{ColdReadError, ColdReadReply, ColdReadRequest, Found};
use tercet::agent::rings::commands::NewClient;
use tercet::agent::rings::ring::WakeHandle;
use tercet::agent::rings::{BatcherRings, ConductorRings, DeliveryNotice, ReaderRings, make_rings};
use tercet::base::clock::{NS_PER_MS, NS_PER_S};
use tercet::base::ids::{ClusterId, Epoch, GroupId, Offset, ProducerId, Sequence};
use tercet::base::net::Readiness;
use tercet::entry::{
    BatchAccumulator, BatchLimits, Durability, Entry, EventParts, ProducerRef, encode_event,
};
use tercet::metrics::Counters;
use tercet::protocol::client::{
    ClientMessage, Purpose, ServerMessage, Subscribe, SubscribeFrom, SubscribeMode, SubscriptionErrorCode,
};
use tercet::protocol::frame::{Protocol, split_frame};
use tercet_lab::sim::disk::SimFile;

use super::bench::{context_after, first_entry, n};
use super::pipe::{PipeEnd, PipeNet, PipeStream, pipe};

const GROUP: GroupId = GroupId(0);
const BODY_BYTES: usize = 1_000;
const MUCH: u32 = u32::MAX;

/// An entry with one event. After the first entry, entries and events have the same numbers.
fn batch(last: &Entry, topic: &str) -> Entry {
    let sequence = Sequence(last.header().next_offset().0);
    let body = vec![b'x'; BODY_BYTES];
    let parts =
        EventParts { sequence, timestamp_unix_ns: 5, priority: 0, topic, attributes: &[], body: &body };
    let mut encoded = Vec::new();
    encode_event(&mut encoded, &parts).unwrap();
    let mut batch =
        BatchAccumulator::new(BatchLimits { events_max: 64, bytes_max: 1 << 20, delay_max_ns: 1 });
    let producer = ProducerRef { id: ProducerId(1), epoch: Epoch(1), name: "p" };
    batch.push(0, producer, &encoded).unwrap();
    batch.seal(&context_after(Some(last), 2))
}

struct Harness {
    agent: Delivery<PipeNet>,
    conductor: ConductorRings<PipeStream>,
    batcher: BatcherRings,
    reader: ReaderRings<SimFile>,
    now_ns: u64,
    log: Vec<Entry>,
}

impl Harness {
    fn new(limits: DeliveryLimits) -> Self {
        let counters = Counters::new();
        let rings = make_rings::<PipeStream, SimFile>(&[n(2)], |_| WakeHandle::none(), &counters);
        let server_info = ServerInfo {
            node_id: n(1),
            group: GROUP,
            durability: Durability::Disk,
            access: tercet::agent::connections::access::Access::default(),
        };
        let agent = Delivery::new(PipeNet, server_info, limits, rings.delivery, &counters);
        let conductor = rings.conductor;
        let batcher = rings.batcher;
        let reader = rings.reader;
        Self { agent, conductor, batcher, reader, now_ns: NS_PER_MS, log: vec![first_entry()] }
    }

    fn turn(&mut self, readiness: &[Readiness]) {
        self.agent.do_work(self.now_ns, readiness);
        for _ in 0..8 {
            self.agent.do_work(self.now_ns, &[]);
        }
    }

    /// Commits an event, which this node's files contain. `is_notified`: the batcher's notice fits in the ring.
    fn commit(&mut self, topic: &str, is_notified: bool) {
        let entry = batch(self.log.last().unwrap(), topic);
        self.log.push(entry.clone());
        if is_notified {
            assert!(self.batcher.to_delivery.push(DeliveryNotice::Committed(entry.clone())).is_ok());
        }
        let index = entry.index().0;
        let offset = entry.header().base_offset.0;
        self.batcher.commit_tail.set_readable(index, offset);
        self.batcher.commit_tail.set_committed(index, offset);
        self.turn(&[]);
    }

    /// Connects a subscriber whose socket takes this many bytes.
    fn connect_subscriber(&mut self, room: usize) -> Subscriber {
        let (stream, end) = pipe(room);
        assert!(self.conductor.gauge.try_enter(100));
        let new = NewClient {
            stream,
            purpose: Purpose::Subscriber,
            protocol: Protocol::Current,
            cluster_id: ClusterId(0xc1),
            leftover: Vec::new(),
        };
        assert!(self.conductor.to_delivery.push(new).is_ok());
        self.turn(&[]);
        Subscriber { end, unread: Vec::new(), filtered_to: Offset::ZERO, progress_frames: 0 }
    }

    fn send(&mut self, to: &Subscriber, message: &ClientMessage<'_>) {
        let mut bytes = Vec::new();
        message.encode(GROUP, &mut bytes);
        let readiness = to.end.send(&bytes);
        self.turn(&[readiness]);
    }

    fn subscribe(&mut self, who: &Subscriber, from: SubscribeFrom, filter: &str, credit_bytes: u32) {
        let wish = Subscribe { subscription: 1, from, credit_bytes, filter, mode: SubscribeMode::Complete };
        self.send(who, &ClientMessage::Subscribe(wish));
    }

    fn requested(&mut self) -> Option<ColdReadRequest> {
        let requested = self.reader.from_delivery.pop();
        if let Some(requested) = &requested {
            assert!(
                requested.upto.0 <= self.batcher.commit_tail.readable_index(),
                "the entry is not in the files yet"
            );
        }
        requested
    }

    fn return_entries(&mut self, requested: &ColdReadRequest, events: std::ops::RangeInclusive<usize>) {
        // `log[n]` holds event n. The first entry holds none.
        let entries = self.log[events.clone()].to_vec();
        let last = self.log[*events.end()].header();
        let found =
            Found { entries, last_index: last.index, next_offset: last.next_offset(), ..Found::default() };
        let reply = ColdReadReply { key: requested.key, offset: requested.offset, found: Ok(found) };
        assert!(self.reader.to_delivery.push(reply).is_ok());
        self.turn(&[]);
    }
}

struct Subscriber {
    end: PipeEnd,
    unread: Vec<u8>,
    /// The subscriber knows that no event up to here is missing.
    filtered_to: Offset,
    progress_frames: usize,
}

#[derive(Default, Debug, PartialEq, Eq)]
struct Received {
    start: Option<Offset>,
    offsets: Vec<u64>,
    error: Option<SubscriptionErrorCode>,
}

impl Subscriber {
    fn receive(&mut self) -> Received {
        let mut bytes = std::mem::take(&mut self.unread);
        bytes.extend(self.end.take());
        let mut received = Received::default();
        while let Some((frame, consumed)) = split_frame(&bytes).unwrap() {
            match ServerMessage::decode(frame).unwrap() {
                ServerMessage::HelloReply(_) => {}
                ServerMessage::Subscribed { start_offset, .. } => received.start = Some(start_offset),
                ServerMessage::Progress { last_offset, .. } => {
                    assert!(last_offset >= self.filtered_to, "{last_offset} after {}", self.filtered_to);
                    self.filtered_to = last_offset;
                    self.progress_frames += 1;
                }
                ServerMessage::Entries(entries) => {
                    for entry in entries.iter() {
                        let offset = entry.unwrap().header().base_offset;
                        self.advance_to(offset);
                        received.offsets.push(offset.0);
                    }
                }
                ServerMessage::SubscriptionError(error) => received.error = Some(error.code),
                other => panic!("{other:?}"),
            }
            bytes.drain(..consumed);
        }
        self.unread = bytes;
        received
    }

    /// A subscriber that reconnects continues after this event, so nothing before it may follow.
    fn advance_to(&mut self, upto: Offset) {
        assert!(upto > self.filtered_to, "{upto} after {}", self.filtered_to);
        self.filtered_to = upto;
    }
}

fn offsets(from: u64, to: u64) -> Received {
    Received { offsets: (from..=to).collect(), ..Received::default() }
}

/// Both subscriptions have the number 1, and the subscribers use the same slot one after the other.
#[test]
fn late_read_is_not_sent_to_the_next_subscriber() {
    let mut harness = Harness::new(DeliveryLimits::default());
    (0..6).for_each(|_| harness.commit("t", false));
    let gone = harness.connect_subscriber(usize::MAX);
    harness.subscribe(&gone, SubscribeFrom::Offset(Offset(4)), "", MUCH);
    let late = harness.requested().unwrap();
    assert_eq!(late.offset, Offset(4));
    let end = gone.end.end();
    harness.turn(&[end]);
    assert_eq!(harness.conductor.gauge.open(), 0, "the connection is closed");

    let mut next = harness.connect_subscriber(usize::MAX);
    harness.subscribe(&next, SubscribeFrom::Offset(Offset(2)), "", MUCH);
    assert_eq!(next.receive().start, Some(Offset(2)));
    let own = harness.requested().unwrap();
    assert_eq!(own.offset, Offset(2));
    harness.return_entries(&late, 4..=6);
    assert_eq!(next.receive(), Received::default(), "events 2 and 3 would be skipped");
    harness.return_entries(&own, 2..=6);
    assert_eq!(next.receive(), offsets(2, 6));
}

/// Rule 15: entries for a subscriber that reads nothing are dropped from memory and read again later.
#[test]
fn entries_for_a_full_socket_are_read_again() {
    const EVENTS: u64 = 20;
    let limits =
        DeliveryLimits { outbox_bytes_limit: 4 * BODY_BYTES, frame_bytes_limit: 1, ..Default::default() };
    let mut harness = Harness::new(limits);
    (0..EVENTS).for_each(|_| harness.commit("t", false));
    let mut slow = harness.connect_subscriber(0);
    harness.subscribe(&slow, SubscribeFrom::Earliest, "", MUCH);
    let first = harness.requested().unwrap();
    harness.return_entries(&first, 1..=EVENTS as usize);
    assert!(harness.requested().is_none(), "nothing is read for a full socket");
    let mut reads = vec![first.offset.0];
    let mut received = Vec::new();
    for _ in 0..EVENTS {
        let readiness = slow.end.add_capacity(5 * BODY_BYTES);
        harness.turn(&[readiness]);
        received.extend(slow.receive().offsets);
        if let Some(requested) = harness.requested() {
            reads.push(requested.offset.0);
            harness.return_entries(&requested, requested.offset.0 as usize..=EVENTS as usize);
        }
    }
    received.extend(slow.receive().offsets);
    assert!(received.iter().copied().eq(1..=EVENTS), "in order and once: {received:?}");
    assert!(reads.len() > 2, "dropped entries must be read again: {reads:?}");
    assert!(reads.is_sorted_by(|one, two| one < two), "{reads:?}");
}

#[test]
fn subscriber_credit_limits_sent_entries() {
    let mut harness = Harness::new(DeliveryLimits { frame_bytes_limit: 1, ..Default::default() });
    (0..6).for_each(|_| harness.commit("t", true));
    let entry_bytes = harness.log[1].len_bytes() as u32;
    let mut reader = harness.connect_subscriber(usize::MAX);
    harness.subscribe(&reader, SubscribeFrom::Earliest, "", entry_bytes * 3 / 2);
    assert_eq!(reader.receive(), Received { start: Some(Offset(1)), ..offsets(1, 2) });
    let grant = |bytes| ClientMessage::SubscribeCredit { subscription: 1, bytes };
    harness.send(&reader, &grant(entry_bytes / 4));
    assert_eq!(reader.receive(), Received::default(), "the last frame has used up this credit");
    harness.send(&reader, &grant(entry_bytes / 2));
    assert_eq!(reader.receive(), offsets(3, 3));
    harness.commit("t", true);
    assert_eq!(reader.receive(), Received::default());
    harness.send(&reader, &grant(MUCH));
    assert_eq!(reader.receive(), offsets(4, 7));
}

/// Otherwise many subscribers that look for a rare topic would hold up the other agents of a shared thread.
#[test]
fn turn_filters_a_limited_part_of_the_log() {
    const EVENTS: u64 = 20;
    let mut harness = Harness::new(DeliveryLimits { turn_bytes: 1, ..Default::default() });
    (1..EVENTS).for_each(|_| harness.commit("other", true));
    harness.commit("wanted", true);
    let mut readers = [(); 2].map(|()| harness.connect_subscriber(usize::MAX));
    readers.iter().for_each(|reader| harness.subscribe(reader, SubscribeFrom::Earliest, "wanted", MUCH));
    for reader in &mut readers {
        assert!(reader.receive().offsets.is_empty(), "one entry for each turn");
    }
    // A turn without work would let the thread sleep.
    let turns = (0..100).take_while(|_| harness.agent.do_work(harness.now_ns, &[]) > 0).count();
    assert!(turns < 100, "the work ends");
    for reader in &mut readers {
        assert_eq!(reader.receive().offsets, [EVENTS]);
    }
}

#[test]
fn latest_starts_at_the_next_event() {
    for is_notified in [true, false] {
        let mut harness = Harness::new(DeliveryLimits::default());
        (0..3).for_each(|_| harness.commit("t", is_notified));
        let mut reader = harness.connect_subscriber(usize::MAX);
        harness.subscribe(&reader, SubscribeFrom::Latest, "", MUCH);
        assert_eq!(reader.receive(), Received { start: Some(Offset(4)), ..Received::default() });
        harness.commit("t", is_notified);
        harness.commit("t", is_notified);
        while let Some(requested) = harness.requested() {
            let event = requested.offset.0 as usize;
            harness.return_entries(&requested, event..=event);
        }
        assert_eq!(reader.receive(), offsets(4, 5));
    }
}

/// This also holds after a full ring has dropped notices.
#[test]
fn progress_covers_only_filtered_entries() {
    let mut harness = Harness::new(DeliveryLimits::default());
    for (topic, is_notified) in [("other", false), ("wanted", false), ("other", false), ("wanted", true)] {
        harness.commit(topic, is_notified);
    }
    let mut reader = harness.connect_subscriber(usize::MAX);
    harness.subscribe(&reader, SubscribeFrom::Earliest, "wanted", MUCH);
    assert_eq!(reader.receive().start, Some(Offset(1)));
    let requested = harness.requested().unwrap();
    harness.return_entries(&requested, 1..=1);
    assert_eq!((reader.receive(), reader.filtered_to), (Received::default(), Offset::ZERO));
    let requested = harness.requested().unwrap();
    assert_eq!(requested.offset, Offset(2));
    harness.return_entries(&requested, 2..=3);
    assert_eq!(reader.receive().offsets, [2, 4]);
    // Only at the end of the log does progress wait for its interval.
    harness.commit("other", true);
    assert_eq!(
        (reader.receive(), reader.filtered_to),
        (Received::default(), Offset(4)),
        "a frame was just sent"
    );
    harness.now_ns = harness.agent.next_deadline_ns().unwrap();
    harness.turn(&[]);
    assert_eq!((reader.receive(), reader.filtered_to), (Received::default(), Offset(5)));
    harness.commit("other", true);
    let wait_ns = harness.agent.next_deadline_ns().unwrap() - harness.now_ns;
    assert_eq!(wait_ns, 100 * NS_PER_MS, "each one wakes a client for which nothing matches");
    harness.commit("wanted", true);
    assert_eq!(reader.receive().offsets, [7]);
}

#[test]
fn progress_is_sent_every_second_while_nothing_matches() {
    let mut harness = Harness::new(DeliveryLimits::default());
    (0..3).for_each(|_| harness.commit("other", false));
    let mut reader = harness.connect_subscriber(usize::MAX);
    harness.subscribe(&reader, SubscribeFrom::Earliest, "wanted", MUCH);
    let mut progress_after = |harness: &mut Harness, time_ns: u64| {
        harness.now_ns += time_ns;
        harness.turn(&[]);
        assert!(reader.receive().offsets.is_empty());
        (std::mem::take(&mut reader.progress_frames), reader.filtered_to.0)
    };
    // An old part of the log is being read, which can take long.
    for read in 1..=2 {
        let requested = harness.requested().unwrap();
        harness.return_entries(&requested, read..=read);
        assert_eq!(progress_after(&mut harness, NS_PER_S), (1, read as u64));
    }
    let requested = harness.requested().unwrap();
    harness.return_entries(&requested, 3..=3);
    assert_eq!(progress_after(&mut harness, 10 * NS_PER_MS), (1, 3), "the end must be reported soon");
    for _ in 0..3 {
        assert_eq!(progress_after(&mut harness, 0), (0, 3));
        let wait_ns = harness.agent.next_deadline_ns().unwrap() - harness.now_ns;
        assert!(wait_ns <= NS_PER_S, "{wait_ns}");
        assert_eq!(progress_after(&mut harness, wait_ns), (1, 3));
    }
}

/// So `subscribe` of a client still fails at once if its events are deleted.
#[test]
fn subscription_begins_after_the_search_of_deleted_events() {
    let skip_to = |offset| Ok(Found { next_offset: Offset(offset), ..Found::default() });
    let error = Some(SubscriptionErrorCode::BelowLogStart { first_offset: Offset(5) });
    for (last, expected) in [
        (skip_to(5), Received { start: Some(Offset(1)), ..offsets(6, 6) }),
        (Err(ColdReadError::Trimmed), Received { error, ..Received::default() }),
    ] {
        let mut harness = Harness::new(DeliveryLimits::default());
        // The window has the deleted events too.
        (0..5).for_each(|_| harness.commit("other", true));
        harness.commit("wanted", true);
        harness.batcher.commit_tail.set_log_start(5);
        let mut reader = harness.connect_subscriber(usize::MAX);
        harness.subscribe(&reader, SubscribeFrom::Offset(Offset(1)), "wanted", MUCH);
        for found in [skip_to(3), last] {
            assert_eq!((reader.receive(), reader.progress_frames), (Received::default(), 0));
            let ColdReadRequest { key, offset, .. } = harness.requested().unwrap();
            assert!(harness.reader.to_delivery.push(ColdReadReply { key, offset, found }).is_ok());
            harness.turn(&[]);
        }
        assert_eq!(reader.receive(), expected);
    }
}

#[test]
fn long_searches_take_turns() {
    let mut harness = Harness::new(DeliveryLimits { cold_reads_limit: 1, ..Default::default() });
    (0..6).for_each(|_| harness.commit("other", false));
    let readers = ["a", "b", "c"].map(|filter| (harness.connect_subscriber(usize::MAX), filter));
    readers
        .iter()
        .for_each(|(reader, filter)| harness.subscribe(reader, SubscribeFrom::Earliest, filter, MUCH));
    let mut filters = String::new();
    for _ in 0..6 {
        let requested = harness.requested().unwrap();
        filters += &requested.filter.to_string();
        harness.return_entries(&requested, requested.offset.0 as usize..=requested.offset.0 as usize);
    }
    assert_eq!(filters, "abcabc");
}
