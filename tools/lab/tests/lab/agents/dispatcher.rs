//! The dispatcher. The test plays the clients and the batcher.

use tercet::agent::Agent;
use tercet::agent::connections::greeter::{Credits, ServerInfo};
use tercet::agent::dispatcher::{Dispatcher, DispatcherLimits};
use tercet::agent::rings::commands::{BatcherReply, BatcherRequest, NewClient};
use tercet::agent::rings::make_rings;
use tercet::agent::rings::ring::WakeHandle;
use tercet::base::ids::{ClusterId, Epoch, GroupId, Offset, ProducerId, Sequence};
use tercet::entry::{Durability, EventParts, encode_event};
use tercet::metrics::Counters;
use tercet::protocol::client::{
    AckKind, AckRun, Advance, AdvanceOutcome, ClientMessage, Opening, Publish, Purpose, ServerMessage,
    Suspects,
};
use tercet::protocol::frame::Protocol;
use tercet_lab::sim::disk::SimFile;

use super::bench::n;
use super::pipe::{PipeNet, PipeStream, pipe};

/// Capacity of the ring to the batcher.
const REQUESTS: usize = 4096;

pub fn server_info() -> ServerInfo {
    ServerInfo {
        node_id: n(1),
        group: GroupId(0),
        durability: Durability::Disk,
        access: tercet::agent::connections::access::Access::default(),
    }
}

fn events(event_count: u16) -> Vec<u8> {
    let mut bytes = Vec::new();
    for sequence in 1..=u64::from(event_count) {
        let event = EventParts {
            sequence: Sequence(sequence),
            timestamp_unix_ns: 0,
            priority: 0,
            topic: "t",
            attributes: &[],
            body: &[b'x'; 1000],
        };
        encode_event(&mut bytes, &event).unwrap();
    }
    bytes
}

fn publish_frame(event_count: u16) -> Vec<u8> {
    let mut frame = Vec::new();
    let bytes = events(event_count);
    let publish = Publish { producer_id: ProducerId(1), epoch: Epoch(1), event_count, bytes: &bytes };
    ClientMessage::Publish(publish).encode(GroupId(0), &mut frame);
    frame
}

#[test]
fn client_that_exceeds_its_credits_blocks_no_other() {
    let counters = Counters::new();
    let mut rings = make_rings::<PipeStream, SimFile>(&[n(2)], |_| WakeHandle::none(), &counters);
    let credits = Credits { events: 2, bytes: 1 << 20 };
    // Less than the bytes of the frame that is refused.
    let limits = DispatcherLimits { credits, publish_bytes_limit: 3_000, ..DispatcherLimits::default() };
    let mut agent = Dispatcher::new(PipeNet, server_info(), limits, rings.dispatcher, counters);
    let mut requests = Vec::new();
    for event_count in [3, 2] {
        let (stream, end) = pipe(1 << 20);
        assert!(rings.conductor.gauge.try_enter(100));
        let purpose = Purpose::Publisher;
        let new = NewClient {
            stream,
            purpose,
            protocol: Protocol::Current,
            cluster_id: ClusterId(0xc1),
            leftover: publish_frame(event_count),
        };
        assert!(rings.conductor.to_dispatcher.push(new).is_ok());
        (0..8).for_each(|_| {
            agent.do_work(1, &[]);
        });
        drop(end);
        requests.extend(std::iter::from_fn(|| rings.batcher.from_dispatcher.pop()));
    }
    requests.retain(|request| !matches!(request, BatcherRequest::PublisherClosed(_)));
    let [BatcherRequest::Publish(frame)] = &requests[..] else { panic!("one frame is accepted") };
    assert_eq!(frame.last_sequence, Sequence(2), "the frame of the second client");
}

#[test]
fn end_of_a_consumer_is_not_lost_when_the_ring_is_full() {
    let counters = Counters::new();
    let mut rings = make_rings::<PipeStream, SimFile>(&[n(2)], |_| WakeHandle::none(), &counters);
    let mut agent =
        Dispatcher::new(PipeNet, server_info(), DispatcherLimits::default(), rings.dispatcher, counters);
    let mut connect = |message: &ClientMessage<'_>, count| {
        let mut leftover = Vec::new();
        (0..count).for_each(|_| message.encode(GroupId(0), &mut leftover));
        let (stream, end) = pipe(1 << 20);
        let purpose = Purpose::Publisher;
        let cluster_id = ClusterId(0xc1);
        let new = NewClient { stream, purpose, protocol: Protocol::Current, cluster_id, leftover };
        assert!(rings.conductor.gauge.try_enter(100) && rings.conductor.to_dispatcher.push(new).is_ok());
        end
    };
    let advance = Advance {
        request_id: 1,
        producer_id: ProducerId(7),
        epoch: Epoch(1),
        next_sequence: Sequence(1),
        position: Offset(1),
        attempts: 1,
        is_outage: false,
        suspects: Suspects::Backlog,
        event_count: 0,
        bytes: &[],
    };
    let open = |request_id| ClientMessage::OpenConsumer {
        request_id,
        name: "c",
        opening: Opening::Continue { filter: "", table: "" },
    };
    let old = connect(&ClientMessage::Advance(advance), 1);
    agent.do_work(1, &[]);
    let other = connect(&open(2), REQUESTS - 1);
    (0..REQUESTS / 32).for_each(|_| {
        agent.do_work(1, &[]);
    });
    agent.do_work(1, &[old.end()]);
    let new = connect(&open(3), 1);
    (0..4).for_each(|_| {
        agent.do_work(1, &[]);
    });
    let first = std::iter::from_fn(|| rings.batcher.from_dispatcher.pop()).count();
    (0..4).for_each(|_| {
        agent.do_work(1, &[]);
    });
    let later: Vec<_> = std::iter::from_fn(|| rings.batcher.from_dispatcher.pop()).collect();
    let [
        BatcherRequest::ConsumerClosed { consumer, .. },
        BatcherRequest::PublisherClosed(_),
        BatcherRequest::Message { .. },
    ] = &later[..]
    else {
        panic!("{first} requests, then {}", later.len())
    };
    assert_eq!((first, *consumer), (REQUESTS, ProducerId(7)));
    drop((other, new));
}

/// An import must not fill the log with events before which no others can be committed.
#[test]
fn import_continues_only_after_commits_while_others_publish() {
    let counters = Counters::new();
    let mut rings = make_rings::<PipeStream, SimFile>(&[n(2)], |_| WakeHandle::none(), &counters);
    let limits = DispatcherLimits { shared_bytes_min: 4_000, ..DispatcherLimits::default() };
    let mut agent = Dispatcher::new(PipeNet, server_info(), limits, rings.dispatcher, counters);
    let mut ends = Vec::new();
    for frames in [1, 10] {
        let (stream, end) = pipe(1 << 20);
        let leftover = publish_frame(1).repeat(frames);
        let purpose = Purpose::Publisher;
        let cluster_id = ClusterId(0xc1);
        let new = NewClient { stream, purpose, protocol: Protocol::Current, cluster_id, leftover };
        assert!(rings.conductor.gauge.try_enter(100) && rings.conductor.to_dispatcher.push(new).is_ok());
        agent.do_work(1, &[]);
        ends.push(end);
    }
    let mut take = |agent: &mut Dispatcher<PipeNet>| {
        (0..4).for_each(|_| {
            agent.do_work(1, &[]);
        });
        std::iter::from_fn(|| rings.batcher.from_dispatcher.pop())
            .map(|request| match request {
                BatcherRequest::Publish(frame) => frame.connection,
                _ => panic!("only events were sent"),
            })
            .collect::<Vec<_>>()
    };
    let first = take(&mut agent);
    assert_eq!(first.len(), 4, "each event has a little over 1000 bytes");
    let import = *first.last().unwrap();
    assert!(first[0] != import && first[1..].iter().all(|connection| *connection == import));
    assert_eq!(take(&mut agent), []);
    for committed in 1..=7 {
        let run = AckRun {
            producer_id: ProducerId(1),
            first_sequence: Sequence(committed),
            first_offset: Offset(committed),
            count: 1,
            kind: AckKind::Written,
        };
        assert!(rings.batcher.to_dispatcher.push(BatcherReply::Ack { connection: import, run }).is_ok());
        assert_eq!(take(&mut agent), [import], "each commit lets one more event in");
    }
}

#[test]
fn outputs_of_consumers_count_as_published() {
    let advance = |event_count| {
        let mut frame = Vec::new();
        let bytes = events(event_count);
        let advance = Advance {
            request_id: 1,
            producer_id: ProducerId(7),
            epoch: Epoch(1),
            next_sequence: Sequence(1),
            position: Offset(1),
            attempts: 0,
            is_outage: false,
            suspects: Suspects::None,
            event_count,
            bytes: &bytes,
        };
        ClientMessage::Advance(advance).encode(GroupId(0), &mut frame);
        frame
    };
    // A small client, the frame of an import, and how many frames of both pass before and after an answer to a consumer.
    let cases = [
        (advance(0), publish_frame(1), [11, 0]),
        (advance(1), publish_frame(1), [4, 1]),
        (publish_frame(1), advance(1), [4, 1]),
    ];
    for (small, import, expected) in cases {
        let counters = Counters::new();
        let mut rings = make_rings::<PipeStream, SimFile>(&[n(2)], |_| WakeHandle::none(), &counters);
        let limits = DispatcherLimits { shared_bytes_min: 4_000, ..DispatcherLimits::default() };
        let mut agent = Dispatcher::new(PipeNet, server_info(), limits, rings.dispatcher, counters);
        let _ends = [small, import.repeat(10)].map(|leftover| {
            let (stream, end) = pipe(1 << 20);
            let purpose = Purpose::Publisher;
            let new = NewClient {
                stream,
                purpose,
                protocol: Protocol::Current,
                cluster_id: ClusterId(0xc1),
                leftover,
            };
            assert!(rings.conductor.gauge.try_enter(100) && rings.conductor.to_dispatcher.push(new).is_ok());
            agent.do_work(1, &[]);
            end
        });
        let mut take = || {
            (0..4).for_each(|_| {
                agent.do_work(1, &[]);
            });
            std::iter::from_fn(|| rings.batcher.from_dispatcher.pop()).collect::<Vec<_>>()
        };
        let first = take();
        let consumer = first.iter().find_map(|request| match request {
            BatcherRequest::Advance(frame) => Some(frame.outputs.connection),
            _ => None,
        });
        let done = ServerMessage::Advanced {
            request_id: 1,
            outcome: AdvanceOutcome::Done { first_offset: Offset(1) },
        };
        assert!(rings.batcher.to_dispatcher.push(BatcherReply::message(consumer.unwrap(), &done)).is_ok());
        assert_eq!([first.len(), take().len()], expected);
    }
}
