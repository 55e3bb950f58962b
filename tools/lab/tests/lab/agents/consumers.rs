//! A leader's answers to consumers.

use std::assert_matches;

use tercet::agent::rings::commands::{AdvanceFrame, BatcherReply, BatcherRequest, PublishFrame};
use tercet::base::ids::{Epoch, Offset, ProducerId, Sequence};
use tercet::entry::{EntryKind, EventParts, POSITION_ATTRIBUTE, Passing, TIMERS_PRODUCER, encode_event};
use tercet::protocol::archive::ArchiveQuestion;
use tercet::protocol::client::{
    AdvanceOutcome, ClientMessage, ConsumerOpened, Opening, RequestErrorCode, ServerMessage, Suspects,
};
use tercet::protocol::frame::Protocol;

use super::bench::{Bench, CLIENT};
use super::members::elect_with;
use super::reads::{receive_heartbeat_reply, round_to};

/// With zero, the consumer continues at its stored position.
pub const fn open_request(name: &str, reset_to: u64) -> ClientMessage<'_> {
    let opening = match reset_to {
        0 => Opening::Continue { filter: "", table: "" },
        _ => Opening::Reset { position: Offset(reset_to), passing: Passing::NONE },
    };
    ClientMessage::OpenConsumer { request_id: 1, name, opening }
}

fn open(bench: &mut Bench, term: u64, reset_to: u64) -> ConsumerOpened {
    bench.ask(&open_request("c", reset_to));
    bench.settle(term);
    match &bench.answers()[..] {
        [ServerMessage::ConsumerOpened(opened)] => *opened,
        other => panic!("{other:?}"),
    }
}

/// Outputs with these sequences. The last one stores `position`.
fn outputs(first: u64, count: u64, position: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    let position = position.to_string();
    for sequence in first..first + count {
        let position = [(POSITION_ATTRIBUTE, position.as_bytes())];
        let parts = EventParts {
            sequence: Sequence(sequence),
            timestamp_unix_ns: 5,
            priority: 0,
            topic: "scores",
            attributes: if sequence + 1 == first + count { &position } else { &[] },
            body: b"7",
        };
        encode_event(&mut bytes, &parts).unwrap();
    }
    bytes
}

/// Sends an advance with these first sequence, number of outputs and position. Returns the answer once it is committed.
fn advance(
    bench: &mut Bench,
    term: u64,
    opened: &ConsumerOpened,
    numbers: (u64, u64, u64),
) -> AdvanceOutcome {
    bench.push(request(opened.producer_id, opened.epoch, numbers));
    bench.settle(term);
    match bench.answers()[..] {
        [ServerMessage::Advanced { request_id: 2, outcome }] => outcome,
        ref other => panic!("{other:?}"),
    }
}

const fn done(first_offset: u64) -> AdvanceOutcome {
    AdvanceOutcome::Done { first_offset: Offset(first_offset) }
}

pub fn leader() -> (Bench, u64) {
    let (mut bench, term) = elect_with([Protocol::Current; 2]);
    bench.settle(term);
    (bench, term)
}

fn is_not_ready(bench: &mut Bench) -> bool {
    matches!(bench.answers()[..], [ServerMessage::RequestError { code: RequestErrorCode::NotReady, .. }])
}

#[test]
fn new_leader_reports_no_old_positions() {
    let (mut bench, term) = elect_with([Protocol::Current; 2]);
    let request = ClientMessage::DescribeConsumers { request_id: 1, is_single: true, name: "c" };
    bench.ask(&request);
    assert!(is_not_ready(&mut bench));
    bench.settle(term);
    bench.ask(&request);
    assert_matches!(bench.answers()[..], [ServerMessage::ConsumerDetails { .. }]);
}

#[test]
fn second_deletion_waits_for_the_first() {
    let (mut bench, term) = leader();
    open(&mut bench, term, 0);
    for request_id in [1, 2] {
        bench.ask(&ClientMessage::DeleteConsumer { request_id, name: "c" });
    }
    assert_eq!(bench.answers().len(), 0);
    bench.settle(term);
    assert_eq!(bench.answers().len(), 2);
}

const fn create_at_offset_2(name: &str) -> ClientMessage<'_> {
    let opening = Opening::Create {
        position: Offset(2),
        passing: Passing::NONE,
        is_shared: false,
        filter: "*",
        table: "",
    };
    ClientMessage::OpenConsumer { request_id: 1, name, opening }
}

#[test]
fn no_consumer_gets_the_name_of_the_timers() {
    let (mut bench, _) = leader();
    bench.ask(&create_at_offset_2(TIMERS_PRODUCER));
    assert_matches!(
        bench.answers()[..],
        [ServerMessage::RequestError { code: RequestErrorCode::BadProducerName, .. }]
    );
}

#[test]
fn start_replaces_no_uncommitted_position() {
    let (mut bench, term) = leader();
    let opened = open(&mut bench, term, 0);
    bench.push(request(opened.producer_id, opened.epoch, (1, 0, 1)));
    let create = create_at_offset_2("c");
    bench.ask(&create);
    assert!(is_not_ready(&mut bench));
    bench.settle(term);
    bench.answers();
    bench.ask(&create);
    assert_matches!(
        bench.answers()[..],
        [ServerMessage::ConsumerOpened(ConsumerOpened { position: Offset(1), .. })]
    );
}

#[test]
fn pitfall_65_position_moves_with_its_outputs() {
    let (mut bench, term) = leader();
    let (producer, epoch) = bench.open_producer(term, "p");
    (1..=10).for_each(|sequence| bench.publish(producer, epoch, sequence));
    bench.settle(term);
    let opened = open(&mut bench, term, 0);
    let state = (opened.epoch, opened.next_sequence, opened.position, opened.attempts);
    assert_eq!(state, (Epoch(1), Sequence(1), Offset(0), 0));
    bench.delivered();
    assert_eq!(advance(&mut bench, term, &opened, (1, 0, 1)), done(0));
    assert_eq!(bench.delivered()[0].header().kind, EntryKind::Advance);
    // An entry is in flight, so the publisher's events wait in the open batch.
    (11..=50).for_each(|sequence| bench.publish(producer, epoch, sequence));
    assert_eq!(advance(&mut bench, term, &opened, (1, 64, 9)), done(51), "the outputs share an entry");
    assert_eq!(advance(&mut bench, term, &opened, (1, 64, 9)), done(51), "the same request again");
    assert_eq!(advance(&mut bench, term, &opened, (1, 0, 2)), done(0), "a late copy of an older one");
    let expected = Sequence(65);
    let gap = AdvanceOutcome::SequenceGap { expected };
    assert_eq!(advance(&mut bench, term, &opened, (66, 1, 11)), gap);
    assert_eq!(advance(&mut bench, term, &opened, (67, 0, 12)), gap, "earlier outputs were refused");
    assert_eq!(advance(&mut bench, term, &opened, (64, 2, 12)), AdvanceOutcome::BadOutputs);
    let again = open(&mut bench, term, 0);
    assert_eq!((again.epoch, again.next_sequence, again.position), (Epoch(2), expected, Offset(9)));
    for reset_to in [0, 5] {
        let current = open(&mut bench, term, reset_to);
        let fenced = AdvanceOutcome::Fenced { epoch: current.epoch, is_reset: reset_to > 0 };
        for count in [0, 1] {
            assert_eq!(advance(&mut bench, term, &again, (65, count, 20)), fenced);
        }
    }
    assert_eq!(open(&mut bench, term, 0).position, Offset(5));
}

#[test]
fn attempt_of_a_replaced_program_does_not_count() {
    let (mut bench, term) = leader();
    let opened = open(&mut bench, term, 0);
    assert_eq!(advance(&mut bench, term, &opened, (1, 0, 1)), done(0));
    let again = open(&mut bench, term, 0);
    assert_eq!((again.attempts, again.crashes, again.is_outage), (2, 0, true), "its connection is open");
    assert_eq!(advance(&mut bench, term, &again, (1, 0, 1)), done(0));
    bench.push(BatcherRequest::ConsumerClosed { connection: CLIENT, consumer: opened.producer_id });
    assert_eq!(open(&mut bench, term, 0).attempts, 3, "it has ended");
    assert_eq!(open(&mut bench, term, 5).attempts, 0, "a reset");
}

#[test]
fn outputs_between_events_do_not_change_their_offsets() {
    let (mut bench, term) = leader();
    let (producer, epoch) = bench.open_producer(term, "p");
    let opened = open(&mut bench, term, 0);
    bench.publish(producer, epoch, 1);
    // The first event is in flight, so the others share a batch.
    bench.publish(producer, epoch, 2);
    bench.push(request(opened.producer_id, opened.epoch, (1, 1, 2)));
    bench.publish(producer, epoch, 3);
    bench.settle(term);
    bench.settle(term);
    let offsets = bench.replies().into_iter().filter_map(|reply| match reply {
        BatcherReply::Ack { run, .. } => Some((run.first_sequence.0, run.first_offset.0, run.count)),
        _ => None,
    });
    assert_eq!(offsets.collect::<Vec<_>>(), [(1, 1, 1), (2, 2, 1), (3, 4, 1)]);
}

#[test]
fn names_of_publishers_and_consumers_are_kept_apart() {
    let (mut bench, term) = leader();
    let (producer_id, epoch) = bench.open_producer(term, "p");
    let opened = open(&mut bench, term, 0);
    bench.publish(opened.producer_id, opened.epoch, 1);
    assert_eq!(bench.replies().len(), 1, "publishing with a consumer's number is refused");
    let wrong = ConsumerOpened { producer_id, epoch, ..opened };
    assert_eq!(advance(&mut bench, term, &wrong, (1, 0, 2)), AdvanceOutcome::UnknownConsumer);
    bench.open("c", false);
    bench.ask(&ClientMessage::DeleteProducer { request_id: 1, name: "c" });
    bench.ask(&ClientMessage::DeleteConsumer { request_id: 1, name: "p" });
    bench.ask(&open_request("p", 0));
    bench.ask(&open_request("q", 1));
    let codes: Vec<_> = bench.answers().iter().map(code_of).collect();
    let bad_name = RequestErrorCode::BadProducerName;
    let other_kind = RequestErrorCode::OtherKindOfName;
    assert_eq!(codes, [bad_name, bad_name, other_kind, other_kind, RequestErrorCode::UnknownConsumer]);
    bench.ask(&ClientMessage::ListProducers { request_id: 1, after: "" });
    bench.ask(&ClientMessage::AskArchive {
        request_id: 1,
        question: ArchiveQuestion::Consumers { topic: "t", after: "" },
    });
    bench.ask(&ClientMessage::DeleteConsumer { request_id: 1, name: "c" });
    bench.settle(term);
    let answers = bench.answers();
    let [
        ServerMessage::Producers { producers, .. },
        ServerMessage::Consumers { consumers, .. },
        ServerMessage::Consumers { consumers: deleted, .. },
    ] = &answers[..]
    else {
        panic!("{answers:?}")
    };
    assert_eq!((producers.len(), &*producers[0].name), (1, "p"));
    assert_eq!((consumers.len(), &*consumers[0].name, consumers == deleted), (1, "c", true));
    assert_eq!(advance(&mut bench, term, &opened, (1, 0, 2)), AdvanceOutcome::UnknownConsumer);
}

fn code_of(answer: &ServerMessage<'_>) -> RequestErrorCode {
    match answer {
        ServerMessage::RequestError { code, .. } => *code,
        other => panic!("{other:?}"),
    }
}

#[test]
fn consumer_gets_no_position_zero() {
    let (mut bench, term) = leader();
    open(&mut bench, term, 0);
    let position = Offset::ZERO;
    let passing = Passing::NONE;
    for opening in [
        Opening::Reset { position, passing },
        Opening::Create { position, passing, is_shared: false, filter: "*", table: "" },
    ] {
        bench.ask(&ClientMessage::OpenConsumer { request_id: 1, name: "c", opening });
        assert_eq!(code_of(&bench.answers()[0]), RequestErrorCode::BadFilter);
    }
}

#[test]
fn position_after_open_events_is_not_stored_before_them() {
    let (mut bench, term) = leader();
    let (producer, epoch) = bench.open_producer(term, "p");
    (1..=2).for_each(|sequence| bench.publish(producer, epoch, sequence));
    bench.settle(term);
    let opened = open(&mut bench, term, 0);
    let ConsumerOpened { producer_id, epoch, .. } = opened;
    let last = bench.batcher.raft().last_id().index;
    for (first, count, position) in [(1, 0, 1), (1, 1, 2), (2, 0, 3)] {
        let request = request(producer_id, epoch, (first, count, position));
        assert!(bench.dispatcher.to_batcher.push(request).is_ok());
    }
    bench.turn();
    bench.settle(term);
    bench.wait(2_000_000);
    bench.settle(term);
    let kinds: Vec<_> = bench
        .delivered()
        .iter()
        .filter(|entry| entry.index() > last)
        .map(|entry| (entry.header().kind, entry.header().event_count))
        .collect();
    assert_eq!(kinds, [(EntryKind::Events, 1), (EntryKind::Advance, 0)]);
    assert_eq!(bench.answers().len(), 3);
    assert_eq!(open(&mut bench, term, 0).position, Offset(3));
}

#[test]
fn position_beyond_the_log_is_refused_by_a_confirmed_leader() {
    let (mut bench, term) = leader();
    let opened = open(&mut bench, term, 0);
    [2, 3].into_iter().for_each(|peer| bench.connect(peer));
    bench.push(request(opened.producer_id, opened.epoch, (1, 0, 2)));
    bench.settle(term);
    assert_eq!(bench.answers(), [], "a newer leader may have the event");
    let round = round_to(&mut bench, 3).unwrap();
    receive_heartbeat_reply(&mut bench, 3, term, round);
    let answers = bench.answers();
    assert_matches!(answers[..], [ServerMessage::RequestError { text, .. }] if text.contains("beyond the end"));
    assert_eq!(open(&mut bench, term, 0).position, Offset::ZERO);
}

pub fn request(
    producer_id: ProducerId,
    epoch: Epoch,
    (first, count, position): (u64, u64, u64),
) -> BatcherRequest {
    let outputs = PublishFrame {
        id_bytes: None,
        is_transaction: false,
        rows: tercet::agent::rings::commands::Rows::None,
        limited: None,
        connection: CLIENT,
        producer_id,
        epoch,
        last_sequence: Sequence(if count > 0 { first + count - 1 } else { 0 }),
        events: outputs(first, count, position).into(),
        received_ns: 0,
    };
    let next_sequence = Sequence(first);
    let position = Offset(position);
    let (attempts, suspects) = if count > 0 { (0, Suspects::Backlog) } else { (2, Suspects::Event) };
    BatcherRequest::Advance(AdvanceFrame {
        request_id: 2,
        next_sequence,
        position,
        attempts,
        is_outage: count == 0,
        suspects,
        outputs,
    })
}
