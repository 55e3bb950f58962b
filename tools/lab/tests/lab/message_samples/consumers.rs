//! The replies about consumers and services.

use tercet::base::ids::{Epoch, NodeId, Offset, ProducerId, Sequence};
use tercet::entry::{Replay, Span};
use tercet::protocol::client::{
    AckKind, AckRun, AdvanceOutcome, Assignment, CompareOutcome, ConsumerBinding, ConsumerDetails,
    ConsumerOpened, ConsumerRow, QueryOutcome, Replies, ServerMessage, Waiting, WorkerRow,
};

use super::{WORK, id, topic_rows};

const ASSIGNMENT: Assignment<'_> = Assignment {
    request_id: 5,
    partitions: 0xff,
    last_offset: Offset(1707),
    resets: 0,
    reserved: false,
    other: std::borrow::Cow::Borrowed(""),
    other_started_unix_ns: 0,
};

const WORKER: WorkerRow<'_> = WorkerRow {
    address: std::borrow::Cow::Borrowed("10.0.0.5:40312"),
    started_unix_ns: WORK.started_unix_ns,
    partitions: WORK.held,
    offset: WORK.offset,
    running_ns: 2_000_000_000,
};

const REPLIES: Replies<'_> = Replies {
    run: AckRun {
        producer_id: ProducerId(2),
        first_sequence: Sequence(7),
        first_offset: Offset(1708),
        count: 1,
        kind: AckKind::Written,
    },
    window_bytes: 8 << 20,
    bytes: b"\x01\x02\0\0\0ok",
};

pub(super) fn consumer_samples() -> Vec<(&'static str, ServerMessage<'static>)> {
    let consumer = ConsumerOpened {
        request_id: 5,
        producer_id: ProducerId(2),
        epoch: Epoch(1),
        next_sequence: Sequence(7),
        position: Offset(1000),
        attempts: 1,
        crashes: 2,
        is_outage: false,
        replay: Replay { first: Offset(20), next: Offset(900), ..Replay::default() },
    };
    let binding = ConsumerBinding {
        filter: "orders.*".into(),
        table: "totals".into(),
        takes_retries: true,
        replays: vec![consumer.replay],
    };
    let consumer_row = ConsumerRow {
        name: "mailer".into(),
        producer_id: ProducerId(2),
        epoch: Epoch(1),
        position: Offset(1000),
        attempts: 1,
        idle_ns: 90_000_000_000,
    };
    let details = ConsumerDetails {
        name: "mailer".into(),
        epoch: Epoch(1),
        position: Offset(1000),
        attempts: 1,
        idle_ns: 90_000_000_000,
        events_behind: 708,
        time_behind_ns: 95_000_000_000,
        deleted_unread: 0,
    };
    let done = AdvanceOutcome::Done { first_offset: Offset(1708) };
    let answered = QueryOutcome::Answered { offset: Offset(1709), answer: b"20" };
    let lost =
        AdvanceOutcome::Lost { position: Offset(950), skipped: Span::new(Offset(901), Offset(1 << 50)) };
    let compared = CompareOutcome::Done { offset: Offset(1709), agreed: vec![NodeId(1), NodeId(3)] };
    vec![
        ("", ServerMessage::ConsumerOpened(consumer)),
        ("", ServerMessage::Binding { request_id: 5, binding: Box::new(binding) }),
        ("", ServerMessage::Advanced { request_id: 5, outcome: done }),
        (" (lost)", ServerMessage::Advanced { request_id: 5, outcome: lost }),
        ("", ServerMessage::OffsetFound { request_id: 5, offset: Offset(1708) }),
        ("", ServerMessage::Consumers { request_id: 5, consumers: vec![consumer_row] }),
        ("", ServerMessage::NotYet { request_id: 5, wait_ns: 250_000_000 }),
        ("", ServerMessage::ConsumerDetails { request_id: 5, next: "".into(), consumers: vec![details] }),
        ("", ServerMessage::Assignment(ASSIGNMENT)),
        ("", ServerMessage::Workers { request_id: 5, workers: vec![WORKER] }),
        ("", topic_rows()),
        (
            "",
            ServerMessage::Waiting {
                request_id: 5,
                results: vec![Waiting::Since { age_ns: 95_000_000_000 }],
            },
        ),
        ("", ServerMessage::Terms { request_id: 5, terms: vec![id(1, 1), id(3, 40)] }),
        ("", ServerMessage::QueryReply { request_id: 5, outcome: answered }),
        ("", ServerMessage::Replies(REPLIES)),
        ("", ServerMessage::StatesCompared { request_id: 5, outcome: compared }),
    ]
}
