use std::assert_matches;

use proptest::collection::vec;
use proptest::prelude::{Just, Strategy, any, prop_oneof, proptest};
use tercet_core::base::bytes::ByteWriter;
use tercet_core::base::ids::{
    COUNTER_MAX, ClusterId, EntryId, GroupId, Incarnation, LogIndex, NodeId, Offset, StartId, Term,
};
use tercet_core::entry::{CLUSTER_VERSION_MAX, Durability, Entry, LogBase, SealContext, encode_noop};
use tercet_core::protocol::frame::{
    FrameWriter, HelloFlags, Protocol, ProtocolError, ProtocolOffer, RefuseCode, kind, split_frame,
};

use super::{
    APPEND_ENTRIES_MAX, AppendHeader, CHECKPOINT_CHUNK_BYTES_MAX, CheckpointChunk, CopyState, KnownPeer,
    PeerError, PeerExpectation, PeerFrame, PeerHello, PeerHelloReply, RepairMessage, Report,
    RetentionSettings, decode_peer_frame, encode_append_header, encode_checkpoint_header, encode_message,
    encode_repair_header,
};
use crate::raft::{AppendOutcome, Message};

fn counter() -> impl Strategy<Value = u64> {
    prop_oneof![0..100u64, 0..=COUNTER_MAX]
}

fn term() -> impl Strategy<Value = Term> {
    counter().prop_map(Term)
}

fn index() -> impl Strategy<Value = LogIndex> {
    counter().prop_map(LogIndex)
}

fn id() -> impl Strategy<Value = EntryId> {
    (term(), index()).prop_map(|(term, index)| EntryId::new(term, index))
}

fn message() -> impl Strategy<Value = Message> {
    let progress = || (index(), index()).prop_map(|(a, b)| (a.max(b), a.min(b)));
    let outcome = prop_oneof![
        progress().prop_map(|(matched, stable)| AppendOutcome::Accepted { matched, stable }),
        (index(), id()).prop_map(|(prev_index, hint)| AppendOutcome::Rejected { prev_index, hint }),
    ];
    prop_oneof![
        (term(), id()).prop_map(|(term, last)| Message::PreVote { term, last }),
        (term(), any::<bool>(), id()).prop_map(|(term, granted, last)| Message::PreVoteReply {
            term,
            granted,
            last
        }),
        (term(), id()).prop_map(|(term, last)| Message::Vote { term, last }),
        (term(), any::<bool>(), id()).prop_map(|(term, granted, last)| Message::VoteReply {
            term,
            granted,
            last
        }),
        (term(), outcome).prop_map(|(term, outcome)| Message::AppendReply { term, outcome }),
        (term(), index(), any::<u64>()).prop_map(|(term, commit, round)| Message::Heartbeat {
            term,
            commit,
            round
        }),
        (term(), any::<u64>(), progress()).prop_map(|(term, round, (matched, stable))| {
            Message::HeartbeatReply { term, round, matched, stable }
        }),
        (term(), id()).prop_map(|(term, tail)| Message::TailQuery { term, tail }),
        (term(), id(), id()).prop_map(|(term, one, other)| {
            Message::TailReply { term, tail: one.max(other), last: one.min(other) }
        }),
        term().prop_map(|term| Message::TimeoutNow { term }),
        (term(), index()).prop_map(|(term, index)| Message::Promise { term, index }),
    ]
}

/// Chain value of an append's `prev`.
const PREV_CHAIN: u64 = 99;

/// Chained entries with these terms; the first has index `first`.
fn entries(first: u64, terms: &[u64]) -> Vec<Entry> {
    let mut made: Vec<Entry> = Vec::new();
    for (place, term) in terms.iter().enumerate() {
        made.push(encode_noop(&SealContext {
            term: Term(*term),
            index: LogIndex(first + place as u64),
            prev_chain: made.last().map_or(PREV_CHAIN, Entry::chain),
            base_offset: Offset(1),
            log_time_ns: 5,
            timestamp_unix_ns: 6,
        }));
    }
    made
}

/// An append in term 9, after the entry with index 7 and term 3.
fn append(entry_count: usize, tail: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    let prev = EntryId::new(Term(3), LogIndex(7));
    let header =
        AppendHeader { term: Term(9), prev, prev_chain: PREV_CHAIN, commit: LogIndex(6), wants_reply: true };
    encode_append_header(GroupId(2), header, entry_count, tail.len(), &mut out);
    out.put(tail);
    out
}

fn tail_of(entries: &[Entry]) -> Vec<u8> {
    entries.iter().flat_map(|entry| entry.bytes().to_vec()).collect()
}

fn decode(bytes: &[u8]) -> Result<PeerFrame<'_>, PeerError> {
    decode_peer_frame(split_frame(bytes)?.expect("a whole frame").0)
}

fn raw_frame(kind: u8, fixed: &[u8], tail: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    let mut writer = FrameWriter::begin(&mut out, kind, GroupId(0));
    writer.put(fixed);
    writer.finish_before_tail(tail.len());
    out.put(tail);
    out
}

fn encode_again(read: &PeerFrame<'_>, out: &mut Vec<u8>) {
    match read {
        PeerFrame::Hello(hello) => hello.encode(out),
        PeerFrame::HelloReply(reply) => reply.encode(GroupId(0), out),
        PeerFrame::Addresses(addresses) => addresses.encode(GroupId(0), out),
        PeerFrame::Raft {
            group,
            message: Message::Append { term, prev, commit, wants_reply, .. },
            prev_chain,
            entries,
        } => {
            let tail = tail_of(entries);
            let header = AppendHeader {
                term: *term,
                prev: *prev,
                prev_chain: *prev_chain,
                commit: *commit,
                wants_reply: *wants_reply,
            };
            encode_append_header(*group, header, entries.len(), tail.len(), out);
            out.put(&tail);
        }
        PeerFrame::Raft { group, message, .. } => encode_message(*group, message, out),
        PeerFrame::Report { group, report } => report.encode(*group, out),
        PeerFrame::Checkpoint { group, chunk, bytes } => {
            encode_checkpoint_header(*group, chunk, bytes.len(), out);
            out.put(bytes);
        }
        PeerFrame::Repair { group, message, entries } => {
            let tail = tail_of(entries);
            encode_repair_header(*group, message, entries.len(), tail.len(), out);
            out.put(&tail);
        }
    }
}

/// A reply about the entries 8 and 9.
fn fetched(state: CopyState, entry_count: usize, tail: &[u8]) -> Vec<u8> {
    let first = LogIndex(8);
    let last = LogIndex(9);
    let mut bytes = Vec::new();
    encode_repair_header(
        GroupId(2),
        &RepairMessage::Fetched { question: 7, first, last, state },
        entry_count,
        tail.len(),
        &mut bytes,
    );
    bytes.put(tail);
    bytes
}

#[test]
fn reports_round_trip() {
    for report in [
        Report::FlushTime { flush_ns: u64::MAX },
        Report::ClockTime { unix_ns: 7 },
        Report::Retention(RetentionSettings { slack_age_ns: Some(9), ..RetentionSettings::default() }),
        Report::CopyRefused { start: StartId { count: 2, nonce: 9 } },
        Report::Subscribers { has_subscribers: true },
        Report::Retention(RetentionSettings::default()),
        Report::Retention(RetentionSettings {
            bytes: Some(0),
            age_ns: Some(7),
            slack_bytes: u64::MAX,
            slack_age_ns: None,
        }),
        Report::Service(Box::default()),
        Report::Tables(Box::default()),
        Report::Standby(super::StandbyReport { next_offset: Offset(7), can_be_restored: true }),
        Report::DiskSpace(super::DiskSpace { free_bytes: 1 << 30, segment_bytes: 1 << 20 }),
        Report::Service(Box::new(super::ServiceReport {
            name: "n".repeat(255),
            condition: tercet_core::base::service::ServiceCondition::Refused,
            saver: Some(NodeId(3)),
            request: u64::MAX,
            ..Default::default()
        })),
    ] {
        let mut bytes = Vec::new();
        report.encode(GroupId(2), &mut bytes);
        assert_eq!(decode(&bytes).unwrap(), PeerFrame::Report { group: GroupId(2), report });
    }
}

#[test]
fn checkpoint_parts_round_trip() {
    let id = EntryId::new(Term(3), LogIndex(7));
    let before = EntryId::new(Term(2), LogIndex(5));
    let base = LogBase { id: before, chain: u64::MAX, next_offset: Offset(9), log_time_ns: 77 };
    let chunk = CheckpointChunk { term: Term(4), id, base, total_bytes: 100, position: 60 };
    let mut bytes = Vec::new();
    encode_checkpoint_header(GroupId(2), &chunk, 40, &mut bytes);
    bytes.put(&[9; 40]);
    let read = decode(&bytes).unwrap();
    assert_eq!(read, PeerFrame::Checkpoint { group: GroupId(2), chunk, bytes: &[9; 40] });
    let raw = |fixed: &[u64], tail: usize| {
        let fixed: Vec<u8> = fixed.iter().flat_map(|value| value.to_le_bytes()).collect();
        raw_frame(kind::CHECKPOINT, &fixed, &vec![9; tail])
    };
    // Term; entry's term and index; base entry's term, index, chain, next offset and time; total size; position.
    let good = [4, 3, 7, 2, 5, 1, 9, 77, 100, 60];
    assert!(decode(&raw(&good, 40)).is_ok());
    for (at, bad, tail) in [
        (9, 61, 40),
        (9, 60, 0),
        (2, 0, 40),
        (0, 2, 40),
        (8, u64::MAX, 40),
        (8, 1 << 30, CHECKPOINT_CHUNK_BYTES_MAX + 1),
        (3, 4, 40),
        (4, 0, 40),
        (4, 7, 40),
        (4, 8, 40),
        (6, 0, 40),
        (7, u64::MAX, 40),
    ] {
        let mut fixed = good;
        fixed[at] = bad;
        assert!(decode(&raw(&fixed, tail)).is_err(), "{fixed:?}");
    }
}

#[test]
fn repair_messages_round_trip() {
    let made = entries(8, &[3, 4]);
    let first = LogIndex(8);
    let last = LogIndex(9);
    let mut all = vec![(
        fetched(CopyState::Held, 2, &tail_of(&made)),
        RepairMessage::Fetched { question: 7, first, last, state: CopyState::Held },
        made,
    )];
    for state in [CopyState::Damaged, CopyState::Absent, CopyState::Unsure, CopyState::Trimmed] {
        all.push((
            fetched(state, 0, b""),
            RepairMessage::Fetched { question: 7, first, last, state },
            Vec::new(),
        ));
    }
    let mut question = Vec::new();
    encode_repair_header(GroupId(2), &RepairMessage::Fetch { question: 7, first, last }, 0, 0, &mut question);
    all.push((question, RepairMessage::Fetch { question: 7, first, last }, Vec::new()));
    for (bytes, message, entries) in all {
        assert_eq!(decode(&bytes), Ok(PeerFrame::Repair { group: GroupId(2), message, entries }));
    }
}

#[test]
fn pitfall_51_damaged_copies_are_rejected() {
    let made = entries(8, &[3, 4]);
    let whole = fetched(CopyState::Held, 2, &tail_of(&made));
    let fixed = whole[16..16 + 29].to_vec();
    let tail = tail_of(&made);
    assert!(decode(&raw_frame(kind::FETCHED, &fixed, &tail)).is_ok());
    for bit in (0..tail.len() * 8).step_by(7) {
        let mut damaged = tail.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert!(decode(&raw_frame(kind::FETCHED, &fixed, &damaged)).is_err(), "bit {bit}");
    }
    let misplaced = tail_of(&entries(9, &[3, 4]));
    assert_matches!(decode(&raw_frame(kind::FETCHED, &fixed, &misplaced)), Err(PeerError::Order { .. }));
    // Counts that don't match the range or the state, and invalid ranges.
    for (at, value) in [(25, 1), (25, 3), (24, 2), (24, 0), (24, 5), (16, 7), (8, 0)] {
        let mut other = fixed.clone();
        other[at] = value;
        assert!(decode(&raw_frame(kind::FETCHED, &other, &tail)).is_err(), "{value} at {at}");
    }
    let backwards = [7u64, 9, 8].map(u64::to_le_bytes).concat();
    assert!(decode(&raw_frame(kind::FETCH, &backwards, b"")).is_err());
}

proptest! {
    #![proptest_config(crate::seeded::seeded())]

    #[test]
    fn every_raft_message_round_trips(message in message(), group in any::<u16>()) {
        let mut bytes = b"earlier".to_vec();
        encode_message(GroupId(group), &message, &mut bytes);
        let expected = PeerFrame::Raft { group: GroupId(group), message, prev_chain: 0, entries: Vec::new() };
        assert_eq!(decode(&bytes[7..]), Ok(expected));
    }

    #[test]
    fn pitfall_51_truncated_messages_are_rejected(message in message(), cut in 0.0..1.0f64) {
        let mut bytes = Vec::new();
        encode_message(GroupId(0), &message, &mut bytes);
        let fixed = &bytes[16..];
        let bytes = raw_frame(bytes[4], &fixed[..(fixed.len() as f64 * cut) as usize], b"");
        assert_matches!(decode(&bytes), Err(PeerError::Protocol(ProtocolError::Short { .. })));
    }

    #[test]
    fn every_message_has_one_encoding(
        kind in 0..0x40u8, fixed in vec(prop_oneof![4 => Just(0u8), 1 => any::<u8>()], 0..80),
        tail in vec(any::<u8>(), 0..100),
    ) {
        for tail in [&tail[..], &[]] {
            let bytes = raw_frame(kind, &fixed, tail);
            if let Ok(read) = decode(&bytes) {
                let mut again = Vec::new();
                encode_again(&read, &mut again);
                assert_eq!(again, bytes);
            }
        }
    }

    #[test]
    fn appends_round_trip(steps in vec(0..2u64, 0..20)) {
        let terms: Vec<u64> = steps.iter().scan(3, |term, step| { *term += step; Some((*term).min(9)) }).collect();
        let made = entries(8, &terms);
        let bytes = append(made.len(), &tail_of(&made));
        let message = Message::Append {
            term: Term(9),
            prev: EntryId::new(Term(3), LogIndex(7)),
            entries: terms.into_iter().map(Term).collect(),
            commit: LogIndex(6),
            wants_reply: true,
        };
        let sent = PeerFrame::Raft { group: GroupId(2), message, prev_chain: PREV_CHAIN, entries: made };
        assert_eq!(decode(&bytes), Ok(sent));
    }
}

#[test]
fn entries_must_continue_the_log() {
    let refused = |made: &[Entry], wrong: usize| {
        let error = decode(&append(made.len(), &tail_of(made))).unwrap_err();
        assert_matches!(error, PeerError::Order { place, .. } if place == wrong);
    };
    refused(&entries(9, &[3]), 0); // a gap behind prev
    refused(&entries(7, &[3]), 0); // prev again
    refused(&entries(8, &[2]), 0); // a term below prev's
    refused(&entries(8, &[10]), 0); // a term above the leader's
    refused(&entries(8, &[3, 5, 4]), 2);
    let first = entries(8, &[3, 3]);
    let other = entries(8, &[4, 4]);
    refused(&[first[0].clone(), other[1].clone()], 1); // sound, but of another log
    refused(&[first[0].clone(), first[0].clone()], 1);
}

#[test]
fn pitfall_51_damaged_appends_are_rejected() {
    let made = entries(8, &[3, 4]);
    let tail = tail_of(&made);
    for bit in 0..tail.len() * 8 {
        let mut damaged = tail.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        let error = decode(&append(2, &damaged)).unwrap_err();
        assert_matches!(error, PeerError::Entry { .. }, "bit {bit}: {error:?}");
    }
    for end in 1..tail.len() {
        assert!(decode(&append(2, &tail[..end])).is_err(), "{end}");
    }
    let left = tail.len() - made[0].len_bytes();
    assert_eq!(decode(&append(1, &tail)), Err(PeerError::Surplus { left }));
}

#[test]
fn pitfall_50_entry_count_is_limited() {
    for count in [u32::MAX, APPEND_ENTRIES_MAX as u32 + 1, 3] {
        let mut bytes = append(2, &tail_of(&entries(8, &[3, 4])));
        let mut fixed = bytes[16..16 + 41].to_vec();
        fixed.put_u32(count);
        bytes = raw_frame(kind::APPEND, &fixed, &bytes[16 + 45..]);
        let error = decode(&bytes).unwrap_err();
        let expected =
            ProtocolError::BadField { kind: kind::APPEND, field: "entry_count", value: u64::from(count) };
        assert_eq!(error, PeerError::Protocol(expected));
    }
}

#[test]
fn pitfall_15_stable_index_above_appended_is_rejected() {
    let outcome = AppendOutcome::Accepted { matched: LogIndex(4), stable: LogIndex(5) };
    let mut bytes = Vec::new();
    encode_message(GroupId(0), &Message::AppendReply { term: Term(1), outcome }, &mut bytes);
    let error = decode(&bytes).unwrap_err();
    assert_matches!(error, PeerError::Protocol(ProtocolError::BadField { field: "stable", .. }));
}

#[test]
fn client_frames_are_rejected_by_name() {
    for kind in [kind::PUBLISH, kind::CLIENT_HELLO, 0x3f, 0x00, 0xff] {
        let bytes = raw_frame(kind, &[0; 8], b"");
        let error = decode(&bytes).unwrap_err();
        let expected = ProtocolError::UnexpectedKind { what: "a node's peer port", kind };
        assert_eq!(error, PeerError::Protocol(expected));
        assert!(error.to_string().contains(kind::name(kind)));
    }
}

fn hello() -> PeerHello {
    PeerHello {
        offer: ProtocolOffer {
            flags: HelloFlags { process_tag: 5, ..HelloFlags::OURS },
            ..ProtocolOffer::OURS
        },
        cluster_id: ClusterId(1 << 100),
        from: NodeId(2),
        to: NodeId(1),
        incarnation: Incarnation(77),
        start: StartId { count: 3, nonce: u64::MAX },
        group: GroupId(0),
        durability: Durability::Disk,
        cluster_version: 1,
        configuration_index: LogIndex(9),
    }
}

#[test]
fn hellos_and_replies_round_trip() {
    let mut bytes = Vec::new();
    let sent = PeerHello { group: GroupId(5), ..hello() };
    sent.encode(&mut bytes);
    assert_eq!(decode(&bytes), Ok(PeerFrame::Hello(sent)));
    let accept = PeerHelloReply::Accept {
        protocol: 2,
        flags: HelloFlags::OURS,
        node_id: NodeId(1),
        incarnation: Incarnation(u128::MAX),
        start: StartId { count: 4, nonce: 5 },
        configuration_index: LogIndex(1),
    };
    let refuse = PeerHelloReply::Refuse { code: RefuseCode::WrongCluster, text: "cluster a, not b" };
    for reply in [accept, refuse] {
        bytes.clear();
        reply.encode(GroupId(0), &mut bytes);
        assert_eq!(decode(&bytes), Ok(PeerFrame::HelloReply(reply)));
    }
    bytes.clear();
    PeerHelloReply::Refuse { code: RefuseCode::Malformed, text: &"x".repeat(999) }
        .encode(GroupId(0), &mut bytes);
    let PeerFrame::HelloReply(PeerHelloReply::Refuse { text, .. }) = decode(&bytes).unwrap() else {
        panic!("a refusal");
    };
    assert_eq!(text.len(), 200);
}

#[test]
fn invalid_hellos_are_rejected() {
    let mut bytes = Vec::new();
    PeerHello { incarnation: Incarnation::default(), ..hello() }.encode(&mut bytes);
    assert!(decode(&bytes).is_err());
    bytes.clear();
    let offer = ProtocolOffer { protocol_min: 3, protocol_max: 2, flags: HelloFlags::OURS };
    PeerHello { offer, ..hello() }.encode(&mut bytes);
    assert!(decode(&bytes).is_err());
}

#[test]
fn every_hello_mismatch_has_a_code() {
    let node = PeerExpectation {
        offer: ProtocolOffer::OURS,
        cluster_id: ClusterId(1 << 100),
        node_id: NodeId(1),
        group: GroupId(0),
        durability: Durability::Disk,
        cluster_version: 1,
    };
    let pinned = KnownPeer::Pinned(Incarnation(77));
    let agreed = Ok(Protocol::Current);
    assert_eq!(node.check(&hello(), pinned), agreed);
    assert_eq!(
        node.check(&hello(), KnownPeer::Unpinned),
        agreed,
        "the first connection determines the incarnation"
    );

    let refused =
        |hello: PeerHello, known, code| assert_eq!(node.check(&hello, known), Err(code), "{hello:?}");
    // PITFALLS 47. The cluster is checked first, so that nodes of other clusters learn nothing else.
    let stranger =
        PeerHello { cluster_id: ClusterId(1), to: NodeId(9), durability: Durability::Memory, ..hello() };
    refused(stranger, KnownPeer::Unknown, RefuseCode::WrongCluster);
    refused(PeerHello { to: NodeId(3), ..hello() }, pinned, RefuseCode::WrongNode);
    refused(PeerHello { from: NodeId(1), ..hello() }, pinned, RefuseCode::WrongNode);
    refused(PeerHello { group: GroupId(1), ..hello() }, pinned, RefuseCode::UnknownGroup);
    let offer = ProtocolOffer { protocol_min: 3, protocol_max: 9, flags: HelloFlags::OURS };
    refused(PeerHello { offer, ..hello() }, pinned, RefuseCode::ProtocolRange);
    refused(hello(), KnownPeer::Unknown, RefuseCode::UnknownMember);
    // PITFALLS 48: a reformatted data directory with its old node id.
    refused(hello(), KnownPeer::Pinned(Incarnation(78)), RefuseCode::IncarnationMismatch);
    let newer = PeerHello { cluster_version: CLUSTER_VERSION_MAX + 1, ..hello() };
    refused(newer, pinned, RefuseCode::ClusterVersionMismatch);
    refused(PeerHello { durability: Durability::Memory, ..hello() }, pinned, RefuseCode::DurabilityMismatch);
    let previous = PeerHello { offer: ProtocolOffer::up_to(Protocol::Previous), ..hello() };
    assert_eq!(node.check(&previous, pinned), Ok(Protocol::Previous));
    // The cluster has moved on to this release's version. Nodes that support it are accepted, even if their log is behind.
    let node = PeerExpectation { cluster_version: CLUSTER_VERSION_MAX, ..node };
    assert_eq!(node.check(&hello(), pinned), agreed);
    let old = node.check(&previous, pinned);
    assert_eq!(old, Err(RefuseCode::ClusterVersionMismatch));
    assert!(RefuseCode::Draining.is_transient() && !RefuseCode::WrongCluster.is_transient());
}
