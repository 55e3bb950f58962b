//! One example of each message, for the dumps in the documents.

mod consumers;

use tercet::base::ids::{
    ClusterId, EntryId, Epoch, GroupId, Incarnation, LogIndex, NodeId, Offset, ProducerId, Sequence, StartId,
    Term,
};
use tercet::base::net::Invitation;
use tercet::base::service::ServiceCondition;
use tercet::base::status::{StatusText, TextKind};
use tercet::entry::{
    CopiedList, Durability, Entry, EventParts, LogBase, POSITION_ATTRIBUTE, Passing, Place, SealContext,
    StatePart, Stored, TopicCounts, TopicRow, encode_event, encode_noop,
};
use tercet::entry::{FOREVER_NS, NEVER, Span};
use tercet::protocol::archive::{
    ArchiveAnswer, ArchiveChange, ArchiveQuestion, ArchiveReport, Piece, PieceRequest,
};
use tercet::protocol::client::{
    AckKind, AckRun, Advance, ChangeKind, ChangeOutcome, ClientHello, ClientHelloAccept, ClientHelloReply,
    ClientMessage, CommitAnswer, CompareRequest, CopyKind, Counter, Entries, EventRun, EventTimes, Events,
    GoodbyeReason, LatencyReply, Leader, LeaderMembers, List, MemberAddress, MemberChange, MemberRow,
    MemberStart, MembersAnswer, NodeRole, Opening, PeerState, PeerStatus, ProducerOpened, ProducerRow,
    Publish, PublishAck, PublishError, PublishErrorCode, Purpose, RequestErrorCode, ServerMessage,
    ServiceOrder, StatusReply, Subscribe, SubscribeFrom, SubscribeMode, SubscriptionError,
    SubscriptionErrorCode, Suspects, TimeCount, TimeHistogram, TransferOutcome, Work,
};
use tercet::protocol::client::{
    Condition, Conditions, IdRuleRow, IdTopicRow, IdsChange, IdsReply, ReadKind, TableRead,
};
use tercet::protocol::frame::{HelloFlags, ProtocolOffer, RefuseCode, kind};
use tercet::protocol::peer::{
    AppendHeader, CheckpointChunk, CopyState, DiskSpace, PeerAddress, PeerAddresses, PeerFrame, PeerHello,
    PeerHelloReply, RepairMessage, Report, RetentionSettings, ServiceReport, StandbyReport, TickSum, Vote,
    VoteReport, encode_append_header, encode_checkpoint_header, encode_message, encode_repair_header,
};
use tercet::raft::{AppendOutcome, Message};

use self::consumers::consumer_samples;

pub const GROUP: GroupId = GroupId(0);
const CLUSTER: ClusterId = ClusterId(0x0f0e_0d0c_0b0a_0908_0706_0504_0302_0100);
const ADDRESS: &str = "127.0.0.1:9002";

fn encode_transaction(publish: Publish<'_>) -> Vec<u8> {
    let condition = |key: &str, version| Condition { table: "accounts".into(), key: key.into(), version };
    let list = [condition("alice", Offset(1707)), condition("bob", Offset::ZERO)];
    let mut buffer = Vec::new();
    let conditions = Conditions::encode(&list, &mut buffer);
    let mut bytes = Vec::new();
    ClientMessage::PublishTogether { conditions, publish }.encode(GROUP, &mut bytes);
    bytes
}

const COMPARISON: CompareRequest =
    CompareRequest { offset: Offset(1707), stored_index: LogIndex(42), trusted: None };

pub fn samples() -> Vec<(String, Vec<u8>)> {
    let mut all = Vec::new();
    for frame in peer_samples() {
        all.push((name_of(&frame), encode_peer(&frame)));
    }
    let probe = append_frame(Vec::new());
    all.push(("append (probe)".to_owned(), encode_peer(&probe)));
    for (note, message) in client_samples().into_iter().chain(id_samples()).chain(ARCHIVE_REQUESTS) {
        let mut bytes = Vec::new();
        message.encode(GROUP, &mut bytes);
        all.push((format!("{}{note}", kind::name(message.kind())), bytes));
    }
    let events = event();
    let entry = noop();
    for (note, message) in server_samples(&entry) {
        let mut bytes = Vec::new();
        message.encode(GROUP, &mut bytes);
        all.push((format!("{}{note}", kind::name(message.kind())), bytes));
    }
    let publish = Publish { producer_id: ProducerId(2), epoch: Epoch(1), event_count: 1, bytes: &events };
    let mut bytes = Vec::new();
    ClientMessage::Publish(publish).encode(GROUP, &mut bytes);
    all.push(("publish".to_owned(), bytes));
    let mut bytes = Vec::new();
    ClientMessage::Call { service: "ledger", publish }.encode(GROUP, &mut bytes);
    all.push(("call".to_owned(), bytes));
    let mut bytes = Vec::new();
    ClientMessage::PublishPart { publish }.encode(GROUP, &mut bytes);
    all.push(("publish_part".to_owned(), bytes));
    let mut bytes = Vec::new();
    ClientMessage::PublishIf { if_offset: Offset(1707), publish }.encode(GROUP, &mut bytes);
    all.push(("publish_if".to_owned(), bytes));
    all.push(("publish_together".to_owned(), encode_transaction(publish)));
    let advance = Advance {
        request_id: 5,
        producer_id: ProducerId(2),
        epoch: Epoch(1),
        next_sequence: Sequence(7),
        position: Offset(1001),
        attempts: 0,
        is_outage: false,
        suspects: Suspects::Backlog,
        event_count: 1,
        bytes: &output(),
    };
    let mut bytes = Vec::new();
    ClientMessage::Advance(advance).encode(GROUP, &mut bytes);
    all.push(("advance".to_owned(), bytes));
    all
}

fn name_of(frame: &PeerFrame<'_>) -> String {
    let bytes = encode_peer(frame);
    let note = match frame {
        PeerFrame::HelloReply(PeerHelloReply::Refuse { .. }) => " (refused)",
        PeerFrame::Raft {
            message: Message::AppendReply { outcome: AppendOutcome::Rejected { .. }, .. },
            ..
        } => " (rejected)",
        PeerFrame::Repair { message: RepairMessage::Fetched { state: CopyState::Damaged, .. }, .. } => {
            " (damaged)"
        }
        _ => "",
    };
    format!("{}{note}", kind::name(bytes[4]))
}

fn id(term: u64, index: u64) -> EntryId {
    EntryId::new(Term(term), LogIndex(index))
}

fn noop() -> Entry {
    encode_noop(&SealContext {
        term: Term(3),
        index: LogIndex(42),
        prev_chain: 0x1122_3344_5566_7788,
        base_offset: Offset(1708),
        log_time_ns: 1_000_000,
        timestamp_unix_ns: 1_700_000_000_000_000_000,
    })
}

fn event() -> Vec<u8> {
    encode(&[("station", b"ANMO")])
}

fn output() -> Vec<u8> {
    encode(&[(POSITION_ATTRIBUTE, b"1001")])
}

fn encode(attributes: &[(&str, &[u8])]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let parts = EventParts {
        sequence: Sequence(7),
        timestamp_unix_ns: 1_700_000_000_000_000_000,
        priority: 0,
        topic: "quakes",
        attributes,
        body: b"M 4.2",
    };
    encode_event(&mut bytes, &parts).expect("a valid event");
    bytes
}

fn append_frame(entries: Vec<Entry>) -> PeerFrame<'static> {
    let message = Message::Append {
        term: Term(3),
        prev: id(3, 41),
        entries: entries.iter().map(Entry::term).collect(),
        commit: LogIndex(40),
        wants_reply: entries.is_empty(),
    };
    PeerFrame::Raft { group: GROUP, message, prev_chain: noop().header().prev_chain, entries }
}

const NODE_4: PeerAddress<'_> =
    PeerAddress { node_id: NodeId(4), client: "node-4.example:9001", peer: "node-4.example:9101" };

fn reports() -> [Report; 18] {
    let settings =
        RetentionSettings { bytes: Some(10 << 30), age_ns: None, slack_bytes: 256 << 20, slack_age_ns: None };
    let part = StatePart {
        id: ProducerId(3),
        save: 77,
        next_index: LogIndex(42),
        next_offset: Offset(1708),
        next_output: Sequence(12),
        position: 0,
        first_part: LogIndex::ZERO,
    };
    [
        Report::FlushTime { flush_ns: 1_500_000 },
        Report::ClockTime { unix_ns: 1_797_869_988_000_000_000 },
        Report::ServiceVersion { checksum: 0x1ad5_be0d },
        Report::TickSums { sums: vec![TickSum { index: LogIndex(12), sum: 0x1ad5_be0d }] },
        Report::Subscribers { has_subscribers: true },
        Report::Retention(RetentionSettings { slack_age_ns: Some(600_000_000_000), ..settings }),
        Report::CopyRefused { start: StartId { count: 4, nonce: 0x5eed } },
        Report::DiskSpace(DiskSpace { free_bytes: 10 << 30, segment_bytes: 64 << 20 }),
        Report::Standby(StandbyReport { next_offset: Offset(1708), can_be_restored: true }),
        Report::Archive(Box::new(archive_report())),
        Report::FetchArchive(PieceRequest {
            rules_index: LogIndex(7),
            span: Span::new(Offset(1), Offset(500)),
        }),
        Report::ArchivePiece(Box::new(Piece { boundary: Offset(500), ..Piece::default() })),
        Report::FetchTopicList(PLACE),
        Report::TopicList(Box::new(CopiedList::unfinished(PLACE))),
        Report::Service(Box::new(ServiceReport {
            name: "ledger".to_owned(),
            condition: ServiceCondition::Running,
            offset: Offset(1707),
            index: LogIndex(42),
            saver: Some(NodeId(2)),
            request: 9,
        })),
        Report::Vote(Box::new(VoteReport {
            abstains: false,
            vote: Vote { index: LogIndex(42), hash: Some(7), ..Vote::default() },
        })),
        Report::Tables(Box::new(ServiceReport {
            name: "tables".to_owned(),
            condition: ServiceCondition::Running,
            offset: Offset(1707),
            index: LogIndex(42),
            saver: None,
            request: 0,
        })),
        Report::StatePart { part: Box::new(part), bytes: b"bob 20".to_vec() },
    ]
}

fn peer_samples() -> Vec<PeerFrame<'static>> {
    let term = Term(3);
    let last = id(2, 41);
    let tail = id(2, 41);
    let mut all = vec![
        PeerFrame::Hello(PeerHello {
            offer: ProtocolOffer::OURS,
            cluster_id: CLUSTER,
            from: NodeId(1),
            to: NodeId(2),
            incarnation: Incarnation(0xaa << 120 | 1),
            start: StartId { count: 3, nonce: 0xa3a3 },
            group: GROUP,
            durability: Durability::Disk,
            cluster_version: 1,
            configuration_index: LogIndex(1),
        }),
        PeerFrame::HelloReply(PeerHelloReply::Accept {
            protocol: 10,
            flags: HelloFlags::OURS,
            node_id: NodeId(2),
            incarnation: Incarnation(0xbb << 120 | 2),
            start: StartId { count: 4, nonce: 0xb4b4 },
            configuration_index: LogIndex(1),
        }),
        PeerFrame::HelloReply(PeerHelloReply::Refuse {
            code: RefuseCode::WrongCluster,
            text: "this node belongs to another cluster",
        }),
        PeerFrame::Addresses(PeerAddresses { members: vec![NODE_4] }),
        append_frame(vec![noop()]),
    ];
    let matched = LogIndex(42);
    let stable = LogIndex(41);
    let rejected = AppendOutcome::Rejected { prev_index: LogIndex(41), hint: id(2, 30) };
    let messages = vec![
        Message::PreVote { term: Term(4), last },
        Message::PreVoteReply { term: Term(4), granted: true, last },
        Message::Vote { term: Term(4), last },
        Message::VoteReply { term: Term(4), granted: true, last },
        Message::AppendReply { term, outcome: AppendOutcome::Accepted { matched, stable } },
        Message::AppendReply { term, outcome: rejected },
        Message::Heartbeat { term, commit: LogIndex(40), round: 9 },
        Message::HeartbeatReply { term, round: 9, matched, stable },
        Message::TailQuery { term, tail },
        Message::TailReply { term, tail: id(2, 35), last: id(2, 35) },
        Message::TimeoutNow { term },
        Message::Promise { term, index: LogIndex(1042) },
    ];
    all.extend(messages.into_iter().map(|message| PeerFrame::Raft {
        group: GROUP,
        message,
        prev_chain: 0,
        entries: Vec::new(),
    }));
    all.extend(reports().map(|report| PeerFrame::Report { group: GROUP, report }));
    let first = LogIndex(42);
    let last = LogIndex(44);
    let repair_frame = |message, entries| PeerFrame::Repair { group: GROUP, message, entries };
    all.push(repair_frame(RepairMessage::Fetch { question: 7, first, last }, Vec::new()));
    let held = RepairMessage::Fetched { question: 7, first, last: first, state: CopyState::Held };
    all.push(repair_frame(held, vec![noop()]));
    let damaged = RepairMessage::Fetched { question: 7, first, last, state: CopyState::Damaged };
    all.push(repair_frame(damaged, Vec::new()));
    let id = EntryId::new(Term(3), LogIndex(42));
    let before = EntryId::new(Term(2), LogIndex(17));
    let base = LogBase { id: before, chain: 0x1122_3344_5566_7788, next_offset: Offset(9), log_time_ns: 5 };
    let chunk = CheckpointChunk { term: Term(3), id, base, total_bytes: 600_000, position: 524_288 };
    all.push(PeerFrame::Checkpoint { group: GROUP, chunk, bytes: b"16 bytes of them" });
    all
}

const SKIP: ServiceOrder = ServiceOrder::Skip { offset: Offset(40) };

fn client_samples() -> Vec<(&'static str, ClientMessage<'static>)> {
    let node = NodeId(4);
    let client = "far-1:9001";
    let peer = "far-1:9101";
    let hello = ClientHello {
        offer: ProtocolOffer::OURS,
        purpose: Purpose::Publisher,
        cluster_id: ClusterId(0),
        name: "tercet publish",
    };
    let subscribe = Subscribe {
        subscription: 1,
        from: SubscribeFrom::Offset(Offset(1000)),
        credit_bytes: 1 << 20,
        filter: "quakes*",
        mode: SubscribeMode::Complete,
    };
    let latest = Subscribe {
        from: SubscribeFrom::Latest,
        credit_bytes: 4 << 20,
        filter: "prices",
        mode: SubscribeMode::Keys { prefix: b"EUR" },
        ..subscribe
    };
    let read = TableRead::new(ReadKind::Row, "prices", b"EURUSD");
    let open = |opening| ClientMessage::OpenConsumer { request_id: 5, name: "mailer", opening };
    vec![
        ("", ClientMessage::Hello(hello)),
        ("", ClientMessage::Ping { request_id: 5 }),
        ("", ClientMessage::StatusQuery { request_id: 5 }),
        ("", ClientMessage::CommitQuery { request_id: 5, leader_required: true }),
        ("", ClientMessage::OpenProducer { request_id: 5, name: "usgs", is_anonymous: false }),
        (
            " (anonymous)",
            ClientMessage::OpenProducer { request_id: 5, name: "publish-1", is_anonymous: true },
        ),
        ("", ClientMessage::DeleteProducer { request_id: 5, name: "usgs" }),
        ("", ClientMessage::ListProducers { request_id: 5, after: "" }),
        ("", ClientMessage::Subscribe(subscribe)),
        ("", ClientMessage::SubscribeCredit { subscription: 1, bytes: 65_536 }),
        ("", ClientMessage::TransferLeadership { request_id: 5, to: NodeId(2) }),
        ("", ClientMessage::ListMembers { request_id: 5 }),
        ("", ClientMessage::ChangeMember { request_id: 5, change: CHANGE }),
        ("", ClientMessage::LatencyQuery { request_id: 5 }),
        ("", ClientMessage::Copy { request_id: 5, what: CopyKind::Log, from: 1 }),
        ("", open(Opening::Continue { filter: "orders.*", table: "totals" })),
        (" (reset)", open(Opening::Reset { position: Offset(20), passing: Passing::NONE })),
        (" (rewind)", open(Opening::Rewind { position: Offset(20), passing: Passing::NONE })),
        (" (rebind)", open(Opening::Rebind { filter: "orders.*", table: "totals" })),
        ("", ClientMessage::GetBinding { request_id: 5, name: "mailer" }),
        ("", ClientMessage::OffsetAt { request_id: 5, unix_ns: 1_700_000_000_000_000_000 }),
        ("", ClientMessage::WindowEnd { request_id: 5, unix_ns: 1_700_000_000_000_000_000 }),
        ("", ClientMessage::DescribeConsumers { request_id: 5, is_single: true, name: "mailer" }),
        ("", ClientMessage::Work(WORK)),
        ("", ClientMessage::ListWorkers { request_id: 5, name: "mailer" }),
        ("", ClientMessage::Topics { request_id: 5, offset: Offset::ZERO, filter: "orders.*" }),
        ("", ClientMessage::Query { request_id: 5, name: "ledger", offset: Offset(1707), request: b"bob" }),
        ("", ClientMessage::CompareStates { request_id: 5, request: COMPARISON }),
        ("", ClientMessage::ListTerms { request_id: 5 }),
        ("", ClientMessage::UseProducer { name: "publish-1" }),
        ("", ClientMessage::AwaitAnswers { producer_id: ProducerId(7), epoch: Epoch(2) }),
        ("", ClientMessage::OrderService { request_id: 9, name: "book", order: SKIP }),
        ("", ClientMessage::ReadTable { request_id: 5, is_current: true, offset: Offset::ZERO, read }),
        ("", ClientMessage::FindWaiting { request_id: 5, names: "mailer" }),
        ("", ClientMessage::Unsubscribe { subscription: 1 }),
        (" (keys)", ClientMessage::Subscribe(latest)),
        ("", ClientMessage::AddMember { request_id: 5, node, client, peer, is_standby: true }),
        ("", ClientMessage::DeleteConsumer { request_id: 5, name: "mailer" }),
    ]
}

fn id_samples() -> Vec<(&'static str, ClientMessage<'static>)> {
    let change = |change| ClientMessage::ChangeIds { request_id: 5, change };
    vec![
        ("", change(IdsChange::Defaults { age_ns: 0, ids_max: 0, total: 300_000 })),
        (" (rule)", change(IdsChange::SetRule { pattern: "pay.*", age_ns: 1 << 40, reserve: 9 })),
        ("", ClientMessage::ListIds { request_id: 5 }),
    ]
}

const WORK: Work<'_> = Work {
    request_id: 5,
    name: "mailer",
    is_shared: true,
    is_new: false,
    filter_crc: 0x5566_7788,
    filter: "orders.*",
    worker: 0x1122_3344_5566_7788,
    started_unix_ns: 1_700_000_000_000_000_000,
    assigned: 0xffff,
    held: 0xffff,
    running: 4,
    offset: Offset(1000),
    is_free: false,
    can_wait: true,
};
const CHANGE: MemberChange =
    MemberChange { kind: ChangeKind::Replace, node: NodeId(3), incarnation: Incarnation(0) };

fn members() -> LeaderMembers<'static> {
    let row = MemberRow {
        node_id: NodeId(2),
        is_voter: true,
        incarnation: Incarnation(0x2a),
        is_connected: true,
        is_caught_up: true,
        stable_index: LogIndex(42),
        new_incarnation: Incarnation(0),
        address: ADDRESS.into(),
    };
    let away = MemberRow {
        node_id: NodeId(3),
        incarnation: Incarnation(0x2b),
        is_connected: false,
        is_caught_up: false,
        stable_index: LogIndex(0),
        new_incarnation: Incarnation(0x2c),
        address: "".into(),
        ..row
    };
    LeaderMembers {
        leader_id: NodeId(2),
        term: Term(3),
        configuration_index: LogIndex(1),
        is_committed: true,
        last_index: LogIndex(42),
        rows: vec![row, away],
    }
}

fn accept() -> ClientHelloAccept<'static> {
    ClientHelloAccept {
        protocol: 10,
        flags: HelloFlags::OURS,
        cluster_id: CLUSTER,
        node_id: NodeId(1),
        leader_id: Some(NodeId(2)),
        term: Term(3),
        durability: Durability::Disk,
        event_bytes_max: 1_082_368,
        credit_events: 8192,
        credit_bytes: 8 << 20,
        members: vec![
            MemberAddress { node_id: NodeId(1), address: "127.0.0.1:9001" },
            MemberAddress { node_id: NodeId(2), address: ADDRESS },
        ],
    }
}

fn status_with_texts() -> ServerMessage<'static> {
    let texts = Vec::from_iter(StatusText::new(TextKind::ServiceName, "book"));
    ServerMessage::Status { status: Box::new(status()), texts }
}

fn status() -> StatusReply<'static> {
    StatusReply {
        request_id: 5,
        node_id: NodeId(2),
        role: NodeRole::Leader,
        term: Term(3),
        leader_id: Some(NodeId(2)),
        commit_index: LogIndex(41),
        last_index: LogIndex(42),
        flushed_index: LogIndex(42),
        first_offset: Offset(1),
        last_offset: Offset(1707),
        log_checksum_index: LogIndex(41),
        log_checksum: 0x1122_3344_5566_7788,
        producers: 1,
        producers_checksum: 0x99aa_bbcc_ddee_ff00,
        durability: Durability::Disk,
        uptime_ms: 12_345,
        version: "0.1.0",
        peers: vec![PeerStatus {
            node_id: NodeId(1),
            connected: true,
            next_index: LogIndex(43),
            match_appended: LogIndex(42),
            match_stable: LogIndex(41),
            state: PeerState::Replicate,
        }],
        counters: vec![Counter { name: "entries_committed".into(), value: 41 }],
    }
}

fn latency() -> LatencyReply<'static> {
    let event = EventTimes {
        offset: Offset(1707),
        node_id: NodeId(1),
        age_ns: 2_000_000_000,
        stages_ns: [1_000, 20_000, 300_000, 14_000_000, 5_000],
    };
    let times = vec![TimeCount { ns: 14_155_776, count: 1 }];
    let flush = TimeHistogram { name: "stage_flush", times };
    LatencyReply { request_id: 5, node_id: NodeId(2), slowest: vec![event], histograms: vec![flush] }
}

const RUNS: &[AckRun] = &[
    AckRun {
        producer_id: ProducerId(2),
        first_sequence: Sequence(1),
        first_offset: Offset(1),
        count: 6,
        kind: AckKind::Duplicate,
    },
    AckRun {
        producer_id: ProducerId(2),
        first_sequence: Sequence(7),
        first_offset: Offset(1708),
        count: 1,
        kind: AckKind::Written,
    },
];

fn server_samples(entry: &Entry) -> Vec<(&'static str, ServerMessage<'_>)> {
    let leader = || Leader { term: Term(3), leader_id: Some(NodeId(2)), address: ADDRESS.into() };
    let commit_index = LogIndex(42);
    let last_offset = Offset(1707);
    let refuse = ClientHelloReply::Refuse { code: RefuseCode::Draining, text: "this node is shutting down" };
    let committed = CommitAnswer::Committed { commit_index, last_offset, from_leader: true };
    let no_leader = CommitAnswer::NotLeader(Leader::default());
    let not_leader = CommitAnswer::NotLeader(Leader { term: Term(0), ..leader() });
    let elsewhere = TransferOutcome::NotLeader(leader());
    let asked_elsewhere = MembersAnswer::NotLeader(leader());
    let changed_elsewhere = ChangeOutcome::NotLeader(leader());
    let mut all = publish_samples();
    all.extend(consumer_samples());
    all.extend([
        ("", ServerMessage::HelloReply(ClientHelloReply::Accept(accept()))),
        (" (refused)", ServerMessage::HelloReply(refuse)),
        ("", ServerMessage::Pong { request_id: 5 }),
        ("", status_with_texts()),
        ("", ServerMessage::Latency(Box::new(latency()))),
        ("", ServerMessage::TransferReply { request_id: 5, outcome: TransferOutcome::Done }),
        (" (not leader)", ServerMessage::TransferReply { request_id: 5, outcome: elsewhere }),
        ("", ServerMessage::Members { request_id: 5, answer: Box::new(MembersAnswer::Members(members())) }),
        (" (not leader)", ServerMessage::Members { request_id: 5, answer: Box::new(asked_elsewhere) }),
        ("", ServerMessage::ChangeMemberReply { request_id: 5, outcome: ChangeOutcome::Done }),
        (" (not leader)", ServerMessage::ChangeMemberReply { request_id: 5, outcome: changed_elsewhere }),
        ("", ServerMessage::Copied { request_id: 5, end: 42, bytes: entry.bytes() }),
        ("", ServerMessage::CommitReply { request_id: 5, answer: committed }),
        (" (no leader)", ServerMessage::CommitReply { request_id: 5, answer: no_leader }),
        (" (not leader)", ServerMessage::CommitReply { request_id: 5, answer: not_leader }),
        ("", ServerMessage::Redirect(leader())),
        ("", ServerMessage::LeaderUpdate(Leader { term: Term(4), ..Leader::default() })),
        ("", ServerMessage::Goodbye { reason: GoodbyeReason::Draining, text: "this node is shutting down" }),
        (
            "",
            ServerMessage::Subscribed {
                subscription: 1,
                start_offset: Offset(1000),
                commit_index,
                last_offset,
            },
        ),
        ("", ServerMessage::Progress { subscription: 1, commit_index, last_offset }),
    ]);
    let bytes = entry.bytes();
    let entries = Entries { subscription: 1, commit_index, last_offset, entry_count: 1, bytes };
    all.push(("", ServerMessage::Entries(entries)));
    all.push((
        "",
        ServerMessage::Events(Events { subscription: 1, commit_index, last_offset, bytes: run() }),
    ));
    let answer = Box::new(ArchiveAnswer::Start { offset: Offset(1), is_complete: true });
    all.push(("", ServerMessage::ArchiveReply { request_id: 5, answer }));
    let stored =
        Stored { first: Offset(20), passing: PASSING, lost: vec![Span::new(Offset(90), Offset(100))] };
    let own = MemberStart {
        node_id: NodeId(1),
        incarnation: Incarnation(0xaa << 120 | 1),
        start: StartId { count: 4, nonce: 0x5eed },
        tag: 77,
    };
    all.push(("", ServerMessage::Starts { cluster_id: ClusterId(9), members: vec![own] }));
    let invitation = Invitation { client_port: 40_000, name: 1, client_secret: 2, node_secret: 3 };
    all.push(("", ServerMessage::Invitation(invitation)));
    all.push(("", ServerMessage::Stored { subscription: 1, stored: Box::new(stored) }));
    let code = SubscriptionErrorCode::BelowLogStart { first_offset: Offset(500) };
    let text = "offset 1 is gone; the log begins at 500";
    all.push(("", ServerMessage::SubscriptionError(SubscriptionError { subscription: 1, code, text })));
    all
}

fn run() -> &'static [u8] {
    let mut events = Vec::new();
    let mut bytes = Vec::new();
    let event = EventParts {
        sequence: Sequence(7),
        timestamp_unix_ns: 1_700_000_000_000_000_000,
        priority: 0,
        topic: "invoices.paid",
        attributes: &[],
        body: b"42",
    };
    encode_event(&mut events, &event).expect("a valid event");
    let run = EventRun {
        index: LogIndex(42),
        written_unix_ns: 1_700_000_000_000_000_500,
        first_offset: Offset(1707),
        producer: "billing",
        events: &events,
    };
    run.encode(&mut bytes);
    bytes.leak()
}

fn publish_samples() -> Vec<(&'static str, ServerMessage<'static>)> {
    let opened = ProducerOpened {
        request_id: 5,
        producer_id: ProducerId(2),
        epoch: Epoch(1),
        next_sequence: Sequence(7),
        marks: vec![tercet::entry::SumMark {
            next_sequence: Sequence(7),
            sum: 0x1122_3344_5566_7788,
            last_refused: Sequence(3),
        }],
    };
    let ids = IdsReply {
        request_id: 5,
        age_ns: 3_600_000_000_000,
        total: 4_000_000,
        rules: vec![IdRuleRow { pattern: "pay.*".into(), age_ns: 1 << 40, reserve: 9, count: 2 }],
        topics: vec![IdTopicRow { topic: "orders".into(), count: 1707, oldest_age_ns: 95_000_000_000 }],
    };
    let ack = PublishAck { durability: Durability::Disk, runs: List::from_slice(RUNS) };
    let gap = PublishError {
        producer_id: ProducerId(2),
        sequence: Sequence(9),
        count: 1,
        code: PublishErrorCode::SequenceGap { expected: Sequence(8) },
        text: "sequence 9 where 8 is next",
    };
    let row = ProducerRow {
        name: "usgs".into(),
        producer_id: ProducerId(2),
        next_sequence: Sequence(1708),
        idle_ns: 90_000_000_000,
        is_active: true,
        is_anonymous: false,
    };
    let code = RequestErrorCode::BadProducerName;
    let text = "a producer's name has 1 to 255 bytes";
    vec![
        ("", ServerMessage::ProducerOpened(opened)),
        ("", ServerMessage::Ids(Box::new(ids))),
        ("", ServerMessage::Producers { request_id: 5, producers: vec![row] }),
        ("", ServerMessage::PublishAck(ack)),
        ("", ServerMessage::PublishError(gap)),
        ("", ServerMessage::RequestError { request_id: 5, code, text }),
    ]
}

fn topic_rows() -> ServerMessage<'static> {
    let first_offset = Offset(17);
    let last_offset = Offset(900);
    let row =
        TopicRow { events: 3, first_offset, last_offset, last_written_unix_ns: 1_700_000_000_000_000_000 };
    let mut counts = TopicCounts::default();
    counts.add_row("orders.eu", row);
    let first_offset = Offset(1);
    let next_offset = Offset(1001);
    let bytes = counts.encode().leak();
    ServerMessage::TopicRows { request_id: 5, first_offset, next_offset, bytes }
}

const KEEP: ArchiveChange<'_> =
    ArchiveChange::Keep { pattern: "fills", age_ns: FOREVER_NS, may_delete: false };

const PASSING: Passing = Passing { before: Offset(500), rules_index: LogIndex(7) };

const ARCHIVE_REQUESTS: [(&str, ClientMessage<'_>); 4] = [
    (
        " (stored)",
        ClientMessage::Subscribe(Subscribe {
            subscription: 1,
            from: SubscribeFrom::Offset(Offset(20)),
            credit_bytes: 1 << 20,
            filter: "fills prices",
            mode: SubscribeMode::Stored { passing: PASSING },
        }),
    ),
    (
        " (create)",
        ClientMessage::OpenConsumer {
            request_id: 5,
            name: "mailer",
            opening: Opening::Create {
                position: Offset(20),
                passing: PASSING,
                is_shared: true,
                filter: "orders.*",
                table: "totals",
            },
        },
    ),
    ("", ClientMessage::AskArchive { request_id: 5, question: ArchiveQuestion::State {} }),
    ("", ClientMessage::ChangeArchive { request_id: 5, change: KEEP }),
];

const PLACE: Place = Place { index: LogIndex(42), offset: Offset(1708), chain: 0x5eed };

fn archive_report() -> ArchiveReport {
    let index = LogIndex(7);
    let gaps = vec![Span::new(Offset(900), NEVER)];
    let log_start = Offset(500);
    let first_stored = Offset(500);
    ArchiveReport {
        rules_index: index,
        clean_index: index,
        log_start,
        first_stored,
        files: 2,
        bytes: 4096,
        gaps,
    }
}

pub fn encode_peer(read: &PeerFrame<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    match read {
        PeerFrame::Hello(hello) => hello.encode(&mut out),
        PeerFrame::HelloReply(reply) => reply.encode(GROUP, &mut out),
        PeerFrame::Addresses(addresses) => addresses.encode(GROUP, &mut out),
        PeerFrame::Raft {
            message: Message::Append { term, prev, commit, wants_reply, .. },
            prev_chain,
            entries,
            ..
        } => {
            let bytes: Vec<u8> = entries.iter().flat_map(|entry| entry.bytes().to_vec()).collect();
            let header = AppendHeader {
                term: *term,
                prev: *prev,
                prev_chain: *prev_chain,
                commit: *commit,
                wants_reply: *wants_reply,
            };
            encode_append_header(GROUP, header, entries.len(), bytes.len(), &mut out);
            out.extend_from_slice(&bytes);
        }
        PeerFrame::Raft { message, .. } => encode_message(GROUP, message, &mut out),
        PeerFrame::Report { report, .. } => report.encode(GROUP, &mut out),
        PeerFrame::Checkpoint { chunk, bytes, .. } => {
            encode_checkpoint_header(GROUP, chunk, bytes.len(), &mut out);
            out.extend_from_slice(bytes);
        }
        PeerFrame::Repair { message, entries, .. } => {
            let bytes: Vec<u8> = entries.iter().flat_map(|entry| entry.bytes().to_vec()).collect();
            encode_repair_header(GROUP, message, entries.len(), bytes.len(), &mut out);
            out.extend_from_slice(&bytes);
        }
    }
    out
}
