//! The rules for single messages. Tests with random messages are in `tests.rs`.

use std::assert_matches;

use super::tests::raw_frame;
use super::{
    ACK_RUNS_MAX, AckKind, AckRun, ChangeKind, ClientMessage, Entries, EntriesError, EventsError, List,
    MemberChange, Opening, PUBLISH_EVENTS_MAX, Publish, PublishAck, Purpose, ServerMessage,
};
use crate::base::bytes::ByteWriter;
use crate::base::ids::{Epoch, GroupId, Incarnation, LogIndex, NodeId, Offset, ProducerId, Sequence, Term};
use crate::entry::{self, Durability, Entry, EventParts, Passing, SealContext, encode_event, encode_noop};
use crate::protocol::frame::{ProtocolError, kind, split_frame};

#[test]
fn errors_name_unknown_and_reserved_kinds() {
    for (kind, name) in [(0x5b, "reserved for clients"), (0xff, "unknown"), (kind::APPEND, "append")] {
        let bytes = raw_frame(kind, b"", b"");
        let frame = split_frame(&bytes).unwrap().unwrap().0;
        let error = ClientMessage::decode(frame).unwrap_err();
        assert_matches!(error, ProtocolError::UnexpectedKind { kind: found, .. } if found == kind);
        assert!(error.to_string().contains(name), "{error}");
        assert!(ServerMessage::decode(frame).is_err());
    }
}

#[test]
fn hello_with_wrong_magic_is_rejected() {
    let bytes = raw_frame(kind::CLIENT_HELLO, b"GET / HTTP/1.1\r\n", b"");
    let error = ClientMessage::decode(split_frame(&bytes).unwrap().unwrap().0).unwrap_err();
    assert_matches!(error, ProtocolError::BadMagic { .. });
}

#[test]
fn pitfall_50_counts_in_messages_are_limited() {
    let mut fixed = vec![1];
    fixed.put_u16(ACK_RUNS_MAX as u16 + 1);
    let bytes = raw_frame(kind::PUBLISH_ACK, &fixed, b"");
    let error = ServerMessage::decode(split_frame(&bytes).unwrap().unwrap().0).unwrap_err();
    assert_matches!(error, ProtocolError::BadField { field: "runs", .. });

    for count in [0, PUBLISH_EVENTS_MAX as u16 + 1, u16::MAX] {
        let mut fixed = vec![0; 12];
        fixed.put_u16(count);
        let bytes = raw_frame(kind::PUBLISH, &fixed, b"");
        let error = ClientMessage::decode(split_frame(&bytes).unwrap().unwrap().0).unwrap_err();
        assert_matches!(error, ProtocolError::BadField { field: "event_count", .. }, "{count}: {error:?}");
    }
}

#[test]
fn acknowledgement_without_known_offset_is_checked() {
    for (kind, offset) in [(AckKind::Written, 0), (AckKind::DuplicateOffsetUnknown, 4)] {
        let run = AckRun {
            producer_id: ProducerId(1),
            first_sequence: Sequence(1),
            first_offset: Offset(offset),
            count: 1,
            kind,
        };
        let runs = [run];
        let ack = PublishAck { durability: Durability::Disk, runs: List::from_slice(&runs) };
        let mut bytes = Vec::new();
        ServerMessage::PublishAck(ack).encode(GroupId(0), &mut bytes);
        assert!(ServerMessage::decode(split_frame(&bytes).unwrap().unwrap().0).is_err(), "{kind:?}");
    }
}

fn events(count: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    for sequence in 1..=count {
        let parts = EventParts {
            sequence: Sequence(sequence),
            timestamp_unix_ns: 0,
            priority: 0,
            topic: "quakes",
            attributes: &[],
            body: b"body",
        };
        encode_event(&mut bytes, &parts).unwrap();
    }
    bytes
}

#[test]
fn head_and_events_are_a_publish_frame() {
    let bytes = events(3);
    let publish = Publish { producer_id: ProducerId(1), epoch: Epoch(2), event_count: 3, bytes: &bytes };
    let call = ClientMessage::Call { service: "book", publish };
    for (kind, message) in [
        (super::PublishKind::Publish, ClientMessage::Publish(publish)),
        (super::PublishKind::Part, ClientMessage::PublishPart { publish }),
        (super::PublishKind::Call { service: "book" }, call),
    ] {
        let mut whole = Vec::new();
        let mut parts = Vec::new();
        message.encode(GroupId(0), &mut whole);
        publish.encode_head(kind, GroupId(0), crate::protocol::frame::Checksum::Used, &mut parts);
        parts.extend(&bytes);
        assert_eq!(parts, whole);
    }
}

#[test]
fn publish_frame_with_wrong_count_is_rejected() {
    let bytes = events(3);
    let publish =
        |event_count, bytes| Publish { producer_id: ProducerId(1), epoch: Epoch(1), event_count, bytes };
    let sequences: Vec<u64> = publish(3, &bytes).events().map(|event| event.unwrap().sequence.0).collect();
    assert_eq!(sequences, [1, 2, 3]);
    let errors = |event_count, bytes| publish(event_count, bytes).events().filter_map(Result::err).last();
    assert!(errors(3, &bytes).is_none());
    assert_matches!(errors(2, &bytes), Some(EventsError::Surplus { .. }));
    assert_matches!(errors(4, &bytes), Some(EventsError::Event(_)));
    for end in 0..bytes.len() {
        assert!(errors(3, &bytes[..end]).is_some(), "{end}");
    }
    let mut slotted = bytes.clone();
    slotted[24] = 1;
    assert_matches!(errors(3, &slotted), Some(EventsError::ProducerSlot));
}

fn noop(index: u64) -> Entry {
    let context = SealContext {
        term: Term(1),
        index: LogIndex(index),
        prev_chain: 0,
        base_offset: Offset(1),
        log_time_ns: 0,
        timestamp_unix_ns: 0,
    };
    encode_noop(&context)
}

#[test]
fn entries_frame_is_verified_by_the_client() {
    let first = noop(1);
    let second = noop(2);
    let tail = [first.bytes(), second.bytes()].concat();
    let entries = Entries {
        subscription: 9,
        commit_index: LogIndex(2),
        last_offset: Offset::ZERO,
        entry_count: 2,
        bytes: &tail,
    };
    let mut whole = Vec::new();
    ServerMessage::Entries(entries).encode(GroupId(0), &mut whole);
    let mut head = Vec::new();
    Entries { bytes: &[], ..entries }.encode_header_for(tail.len(), GroupId(0), &mut head);
    assert_eq!([&head[..], &tail].concat(), whole);

    let ids: Vec<_> = entries.iter().map(|entry| entry.unwrap().header().index.0).collect();
    assert_eq!(ids, [1, 2]);
    let mut damaged = tail.clone();
    damaged[40] ^= 1;
    let read: Vec<_> = Entries { bytes: &damaged, ..entries }.iter().collect();
    assert_matches!(read[..], [Err(EntriesError::Entry(_))]);
    let read: Vec<_> = Entries { entry_count: 1, ..entries }.iter().collect();
    assert_matches!(read[..], [Ok(_), Err(EntriesError::Surplus { .. })]);
    let read: Vec<_> = Entries { entry_count: 3, ..entries }.iter().collect();
    assert_matches!(read[..], [Ok(_), Ok(_), Err(EntriesError::Entry(entry::EntryError::Truncated { .. }))]);
}

#[test]
fn purpose_restricts_the_messages() {
    let ping = ClientMessage::Ping { request_id: 1 };
    let open = ClientMessage::OpenProducer { request_id: 1, name: "p", is_anonymous: false };
    let credit = ClientMessage::SubscribeCredit { subscription: 1, bytes: 1 };
    let allowed = |message: &ClientMessage<'_>| {
        [Purpose::Publisher, Purpose::Subscriber, Purpose::Control]
            .map(|purpose| message.requirements().0.contains(&purpose))
    };
    assert_eq!(allowed(&ping), [true, true, true]);
    assert_eq!(allowed(&open), [true, false, false]);
    assert_eq!(allowed(&credit), [false, true, false]);
    let consumer = |opening| allowed(&ClientMessage::OpenConsumer { request_id: 1, name: "c", opening });
    let position = Offset(1);
    let passing = Passing::NONE;
    assert_eq!(consumer(Opening::Continue { filter: "*", table: "" }), [true, false, false]);
    assert_eq!(consumer(Opening::Reset { position, passing }), [true, false, true]);
    assert_eq!(
        consumer(Opening::Create { position, passing, is_shared: true, filter: "*", table: "" }),
        [false, false, true]
    );
    let transfer = ClientMessage::TransferLeadership { request_id: 1, to: NodeId(2) };
    assert_eq!(allowed(&transfer), [false, false, true]);
    assert_eq!(allowed(&ClientMessage::ListMembers { request_id: 1 }), [false, false, true]);
    assert_eq!(allowed(&ClientMessage::ListProducers { request_id: 1, after: "" }), [false, false, true]);
    assert_eq!(allowed(&ClientMessage::DeleteProducer { request_id: 1, name: "p" }), [true, false, true]);
    let change = MemberChange { kind: ChangeKind::Promote, node: NodeId(2), incarnation: Incarnation(0) };
    assert_eq!(allowed(&ClientMessage::ChangeMember { request_id: 1, change }), [false, false, true]);
}
