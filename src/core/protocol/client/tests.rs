use proptest::collection::vec;
use proptest::option;
use proptest::prelude::{Just, Strategy, any, prop_oneof, proptest};

use super::{
    AckKind, AckRun, Advance, AdvanceOutcome, Assignment, ChangeKind, ChangeOutcome, ClientHello,
    ClientHelloAccept, ClientHelloReply, ClientMessage, CommitAnswer, ConsumerDetails, ConsumerOpened,
    ConsumerRow, CopyKind, Counter, Entries, EventTimes, Events, GoodbyeReason, LatencyReply, Leader,
    LeaderMembers, List, MemberAddress, MemberChange, MemberRow, MembersAnswer, NodeRole, Opening,
    PUBLISH_EVENTS_MAX, PeerState, PeerStatus, ProducerOpened, ProducerRow, Publish, PublishAck,
    PublishError, PublishErrorCode, Purpose, QueryOutcome, RequestErrorCode, SLOWEST_MAX, ServerMessage,
    StatusReply, Subscribe, SubscribeFrom, SubscribeMode, SubscriptionError, SubscriptionErrorCode, Suspects,
    TimeCount, TimeHistogram, TransferOutcome, Work, WorkerRow,
};
use crate::base::bytes::ByteWriter;
use crate::base::ids::{
    COUNTER_MAX, ClusterId, Epoch, GroupId, Incarnation, LogIndex, NodeId, Offset, ProducerId, Sequence, Term,
};
use crate::base::status::{StatusText, TextKind};
use crate::entry::{Durability, Passing, Span};
use crate::protocol::frame::{FrameWriter, HelloFlags, ProtocolOffer, RefuseCode, kind, split_frame};

/// Random text. The messages borrow it, so it is leaked.
fn text(max: usize) -> impl Strategy<Value = &'static str> {
    vec(any::<char>(), 0..20).prop_map(move |chars| {
        let mut text: String = chars.into_iter().collect();
        while text.len() > max {
            text.pop();
        }
        &*text.leak()
    })
}

fn counter() -> impl Strategy<Value = u64> {
    prop_oneof![0..100u64, 0..=COUNTER_MAX]
}

fn offer() -> impl Strategy<Value = ProtocolOffer> {
    (any::<u16>(), any::<u16>(), any::<u64>()).prop_map(|(a, b, flags)| ProtocolOffer {
        protocol_min: a.min(b),
        protocol_max: a.max(b),
        flags: HelloFlags::from_bits(flags),
    })
}

fn node() -> impl Strategy<Value = NodeId> {
    (1..=u16::MAX).prop_map(NodeId)
}

fn durability() -> impl Strategy<Value = Durability> {
    prop_oneof![Just(Durability::Disk), Just(Durability::Memory)]
}

fn code<T: std::fmt::Debug + Clone + 'static>(
    from_code: impl Fn(u8) -> Option<T>,
) -> impl Strategy<Value = T> {
    proptest::sample::select((0..=255).filter_map(from_code).collect::<Vec<T>>())
}

fn passing() -> impl Strategy<Value = Passing> {
    let some = (1..=COUNTER_MAX, counter())
        .prop_map(|(before, index)| Passing { before: Offset(before), rules_index: LogIndex(index) });
    prop_oneof![Just(Passing::NONE), some]
}

fn subscribe_mode() -> impl Strategy<Value = SubscribeMode<'static>> {
    prop_oneof![
        Just(SubscribeMode::Complete),
        passing().prop_map(|passing| SubscribeMode::Stored { passing }),
        vec(any::<u8>(), 0..3).prop_map(|prefix| SubscribeMode::Keys { prefix: prefix.leak() }),
    ]
}

fn opening() -> impl Strategy<Value = Opening<'static>> {
    let table = || prop_oneof![Just(""), text(255)];
    prop_oneof![
        (text(256), table()).prop_map(|(filter, table)| Opening::Continue { filter, table }),
        (counter(), passing())
            .prop_map(|(position, passing)| Opening::Reset { position: Offset(position), passing }),
        (counter(), passing(), any::<bool>(), text(256), table()).prop_map(
            |(position, passing, is_shared, filter, table)| {
                Opening::Create { position: Offset(position), passing, is_shared, filter, table }
            }
        ),
    ]
}

fn client_message() -> impl Strategy<Value = ClientMessage<'static>> {
    let from = prop_oneof![
        Just(SubscribeFrom::Earliest),
        Just(SubscribeFrom::Latest),
        counter().prop_map(|offset| SubscribeFrom::Offset(Offset(offset))),
    ];
    prop_oneof![
        (offer(), code(Purpose::from_code), any::<u128>(), text(64)).prop_map(
            |(offer, purpose, id, name)| {
                ClientMessage::Hello(ClientHello { offer, purpose, cluster_id: ClusterId(id), name })
            }
        ),
        any::<u64>().prop_map(|request_id| ClientMessage::Ping { request_id }),
        any::<u64>().prop_map(|request_id| ClientMessage::StatusQuery { request_id }),
        any::<u64>().prop_map(|request_id| ClientMessage::LatencyQuery { request_id }),
        (any::<u64>(), any::<bool>()).prop_map(|(request_id, leader_required)| ClientMessage::CommitQuery {
            request_id,
            leader_required
        }),
        (any::<u64>(), text(255), any::<bool>()).prop_map(|(request_id, name, is_anonymous)| {
            ClientMessage::OpenProducer { request_id, name, is_anonymous }
        }),
        (any::<u64>(), text(255))
            .prop_map(|(request_id, name)| ClientMessage::DeleteProducer { request_id, name }),
        (any::<u64>(), text(255))
            .prop_map(|(request_id, after)| ClientMessage::ListProducers { request_id, after }),
        consumer_request(),
        (any::<u64>(), node())
            .prop_map(|(request_id, to)| ClientMessage::TransferLeadership { request_id, to }),
        any::<u64>().prop_map(|request_id| ClientMessage::ListMembers { request_id }),
        (any::<u64>(), code(ChangeKind::from_code), node(), any::<u128>()).prop_map(
            |(request_id, kind, node, incarnation)| {
                let change = MemberChange { kind, node, incarnation: Incarnation(incarnation) };
                ClientMessage::ChangeMember { request_id, change }
            }
        ),
        (any::<u64>(), code(CopyKind::from_code), any::<u64>())
            .prop_map(|(request_id, what, from)| ClientMessage::Copy { request_id, what, from }),
        (any::<u64>(), node(), 1..=u16::MAX).prop_map(|(request_id, node, port)| {
            let client = format!("node-{port}:{port}").leak();
            let peer = format!("[::1]:{port}").leak();
            ClientMessage::AddMember { request_id, node, client, peer, is_standby: port % 2 == 1 }
        }),
        (counter(), any::<u32>(), 1..=PUBLISH_EVENTS_MAX as u16, vec(any::<u8>(), 0..99)).prop_map(
            |(producer_id, epoch, event_count, bytes)| ClientMessage::Publish(Publish {
                producer_id: ProducerId(producer_id),
                epoch: Epoch(epoch),
                event_count,
                bytes: bytes.leak(),
            })
        ),
        (any::<u32>(), from, any::<u32>(), text(256), subscribe_mode()).prop_map(
            |(subscription, from, credit_bytes, filter, mode)| {
                ClientMessage::Subscribe(Subscribe { subscription, from, credit_bytes, filter, mode })
            }
        ),
        (any::<u32>(), any::<u32>())
            .prop_map(|(subscription, bytes)| ClientMessage::SubscribeCredit { subscription, bytes }),
    ]
}

fn consumer_request() -> impl Strategy<Value = ClientMessage<'static>> {
    let ids = (any::<u64>(), counter(), any::<u32>());
    prop_oneof![
        (any::<u64>(), text(255), opening()).prop_map(|(request_id, name, opening)| {
            ClientMessage::OpenConsumer { request_id, name, opening }
        }),
        (any::<u64>(), any::<u64>())
            .prop_map(|(request_id, unix_ns)| ClientMessage::OffsetAt { request_id, unix_ns }),
        (any::<u64>(), any::<u64>())
            .prop_map(|(request_id, unix_ns)| ClientMessage::WindowEnd { request_id, unix_ns }),
        (any::<u64>(), any::<bool>(), text(255)).prop_map(|(request_id, is_single, name)| {
            ClientMessage::DescribeConsumers { request_id, is_single, name }
        }),
        (any::<u64>(), text(255))
            .prop_map(|(request_id, name)| ClientMessage::ListWorkers { request_id, name }),
        (any::<u64>(), counter(), text(256)).prop_map(|(request_id, offset, filter)| {
            ClientMessage::Topics { request_id, offset: Offset(offset), filter }
        }),
        (any::<u64>(), counter().prop_map(Offset), text(255)).prop_map(|(request_id, offset, name)| {
            ClientMessage::Query { request_id, name, offset, request: name.as_bytes() }
        }),
        (text(255), [any::<u64>(); 6], [any::<bool>(); 4], counter()).prop_map(
            |(name, numbers, flags, offset)| {
                let [request_id, worker, started_unix_ns, assigned, held, running] = numbers;
                let [is_shared, is_new, is_free, can_wait] = flags;
                let offset = Offset(offset);
                let work =
                    Work { request_id, name, is_shared, is_new, worker, started_unix_ns, ..Work::default() };
                ClientMessage::Work(Work {
                    assigned,
                    held,
                    running,
                    offset,
                    is_free,
                    can_wait,
                    filter: name,
                    ..work
                })
            }
        ),
        (any::<u64>(), text(255))
            .prop_map(|(request_id, name)| ClientMessage::DeleteConsumer { request_id, name }),
        (ids, counter(), counter(), any::<u32>(), 0..=64u16, vec(any::<u8>(), 0..99)).prop_map(
            |((request_id, id, epoch), sequence, position, attempts, event_count, bytes)| {
                ClientMessage::Advance(Advance {
                    request_id,
                    producer_id: ProducerId(id),
                    epoch: Epoch(epoch),
                    next_sequence: Sequence(sequence),
                    position: Offset(position),
                    attempts,
                    is_outage: attempts % 2 == 1,
                    suspects: [Suspects::None, Suspects::Backlog, Suspects::Event][attempts as usize % 3],
                    event_count,
                    bytes: bytes.leak(),
                })
            }
        ),
    ]
}

fn worker_message() -> impl Strategy<Value = ServerMessage<'static>> {
    let fields = || (text(60), [any::<u64>(); 3], counter());
    let row = fields().prop_map(|(address, [started_unix_ns, partitions, running_ns], offset)| WorkerRow {
        address: address.into(),
        started_unix_ns,
        partitions,
        offset: Offset(offset),
        running_ns,
    });
    prop_oneof![
        (any::<u64>(), vec(row, 0..3))
            .prop_map(|(request_id, workers)| ServerMessage::Workers { request_id, workers }),
        fields().prop_map(|(other, [request_id, partitions, other_started_unix_ns], offset)| {
            let last_offset = Offset(offset);
            let other = other.into();
            let reserved = offset % 2 == 0;
            ServerMessage::Assignment(Assignment {
                request_id,
                partitions,
                last_offset,
                resets: partitions as u32,
                reserved,
                other,
                other_started_unix_ns,
            })
        }),
    ]
}

fn consumer_message() -> impl Strategy<Value = ServerMessage<'static>> {
    let outcome = prop_oneof![
        counter().prop_map(|offset| AdvanceOutcome::Done { first_offset: Offset(offset) }),
        (any::<u32>(), any::<bool>())
            .prop_map(|(epoch, is_reset)| AdvanceOutcome::Fenced { epoch: Epoch(epoch), is_reset }),
        Just(AdvanceOutcome::UnknownConsumer),
        counter().prop_map(|expected| AdvanceOutcome::SequenceGap { expected: Sequence(expected) }),
        Just(AdvanceOutcome::BadOutputs),
        Just(AdvanceOutcome::Lost { position: Offset(7), skipped: Span::new(Offset(5), Offset(900)) }),
    ];
    let row = (text(255), counter(), any::<u32>(), counter(), any::<u32>(), any::<u64>()).prop_map(
        |(name, id, epoch, position, attempts, idle_ns)| ConsumerRow {
            name: name.into(),
            producer_id: ProducerId(id),
            epoch: Epoch(epoch),
            position: Offset(position),
            attempts,
            idle_ns,
        },
    );
    let details = (text(255), (any::<u32>(), counter(), any::<u32>()), [any::<u64>(); 4]).prop_map(
        |(name, (epoch, position, attempts), numbers)| ConsumerDetails {
            name: name.into(),
            epoch: Epoch(epoch),
            position: Offset(position),
            attempts,
            idle_ns: numbers[0],
            events_behind: numbers[1],
            time_behind_ns: numbers[2],
            deleted_unread: numbers[3],
        },
    );
    prop_oneof![
        worker_message(),
        (any::<u64>(), any::<u64>())
            .prop_map(|(request_id, wait_ns)| ServerMessage::NotYet { request_id, wait_ns }),
        (any::<u64>(), text(255), vec(details, 0..3)).prop_map(|(request_id, next, consumers)| {
            ServerMessage::ConsumerDetails { request_id, next: next.into(), consumers }
        }),
        (any::<u64>(), outcome)
            .prop_map(|(request_id, outcome)| ServerMessage::Advanced { request_id, outcome }),
        (any::<u64>(), counter()).prop_map(|(request_id, offset)| ServerMessage::OffsetFound {
            request_id,
            offset: Offset(offset)
        }),
        (any::<u64>(), vec(row, 0..3))
            .prop_map(|(request_id, consumers)| ServerMessage::Consumers { request_id, consumers }),
        (any::<u64>(), counter(), any::<u32>(), counter(), counter(), any::<u32>()).prop_map(
            |(request_id, id, epoch, sequence, position, attempts)| {
                ServerMessage::ConsumerOpened(ConsumerOpened {
                    request_id,
                    replay: Default::default(),
                    crashes: !attempts,
                    is_outage: attempts % 2 == 1,
                    producer_id: ProducerId(id),
                    epoch: Epoch(epoch),
                    next_sequence: Sequence(sequence),
                    position: Offset(position),
                    attempts,
                })
            }
        ),
    ]
}

fn hello_reply() -> impl Strategy<Value = ClientHelloReply<'static>> {
    let member = (node(), text(262)).prop_map(|(node_id, address)| MemberAddress { node_id, address });
    let ids = (any::<u16>(), any::<u64>(), any::<u128>(), node(), option::of(node()), counter());
    let limits = (durability(), any::<u32>(), any::<u32>(), any::<u32>(), vec(member, 0..=7));
    let accept = (ids, limits).prop_map(|(ids, limits)| {
        ClientHelloReply::Accept(ClientHelloAccept {
            protocol: ids.0,
            flags: HelloFlags::from_bits(ids.1),
            cluster_id: ClusterId(ids.2),
            node_id: ids.3,
            leader_id: ids.4,
            term: Term(ids.5),
            durability: limits.0,
            event_bytes_max: limits.1,
            credit_events: limits.2,
            credit_bytes: limits.3,
            members: limits.4,
        })
    });
    let refuse = (code(RefuseCode::from_code), text(200))
        .prop_map(|(code, text)| ClientHelloReply::Refuse { code, text });
    prop_oneof![accept, refuse]
}

fn ack_run() -> impl Strategy<Value = AckRun> {
    let numbers = (counter(), counter(), 1..=COUNTER_MAX, 1..=u32::MAX);
    (numbers, code(AckKind::from_code)).prop_map(|((producer_id, sequence, offset, count), kind)| AckRun {
        producer_id: ProducerId(producer_id),
        first_sequence: Sequence(sequence),
        first_offset: Offset(if matches!(kind, AckKind::DuplicateOffsetUnknown | AckKind::NotStored) {
            0
        } else {
            offset
        }),
        count,
        kind,
    })
}

fn publish_message() -> impl Strategy<Value = ServerMessage<'static>> {
    let code = prop_oneof![
        counter().prop_map(|expected| PublishErrorCode::SequenceGap { expected: Sequence(expected) }),
        any::<u32>().prop_map(|epoch| PublishErrorCode::Fenced { epoch: Epoch(epoch) }),
        Just(PublishErrorCode::UnknownProducer),
        any::<u32>().prop_map(|limit_bytes| PublishErrorCode::EventTooLarge { limit_bytes }),
        Just(PublishErrorCode::Malformed),
        Just(PublishErrorCode::BadTime),
        Just(PublishErrorCode::NotAllowed),
        Just(PublishErrorCode::NeedsUpgrade),
    ];
    let row = (text(255), [counter(), counter(), counter()], any::<[bool; 2]>()).prop_map(
        |(name, [id, next, idle_ns], [is_active, is_anonymous])| ProducerRow {
            name: name.into(),
            producer_id: ProducerId(id),
            next_sequence: Sequence(next),
            idle_ns,
            is_active,
            is_anonymous,
        },
    );
    prop_oneof![
        (any::<u64>(), vec(row, 0..9))
            .prop_map(|(request_id, producers)| ServerMessage::Producers { request_id, producers }),
        (any::<u64>(), counter(), any::<u32>(), counter()).prop_map(|(request_id, id, epoch, next)| {
            ServerMessage::ProducerOpened(ProducerOpened {
                request_id,
                producer_id: ProducerId(id),
                epoch: Epoch(epoch),
                next_sequence: Sequence(next),
                marks: vec![
                    crate::entry::SumMark {
                        next_sequence: Sequence(next),
                        sum: id,
                        last_refused: Sequence(id)
                    };
                    epoch as usize % 7
                ],
            })
        }),
        (durability(), vec(ack_run(), 0..9)).prop_map(|(durability, runs)| {
            ServerMessage::PublishAck(PublishAck { durability, runs: List::from_slice(runs.leak()) })
        }),
        (counter(), counter(), any::<u16>(), code, text(200)).prop_map(
            |(id, sequence, count, code, text)| {
                ServerMessage::PublishError(PublishError {
                    producer_id: ProducerId(id),
                    sequence: Sequence(sequence),
                    count,
                    code,
                    text,
                })
            }
        ),
    ]
}

fn subscription_message() -> impl Strategy<Value = ServerMessage<'static>> {
    let code = prop_oneof![
        counter().prop_map(|first| SubscriptionErrorCode::BelowLogStart { first_offset: Offset(first) }),
        Just(SubscriptionErrorCode::BadFilter),
        Just(SubscriptionErrorCode::DuplicateSubscription),
        Just(SubscriptionErrorCode::UnknownSubscription),
        Just(SubscriptionErrorCode::TooManySubscriptions),
        Just(SubscriptionErrorCode::ReadFailed),
        Just(SubscriptionErrorCode::Draining),
        Just(SubscriptionErrorCode::NotAllowed),
    ];
    prop_oneof![
        (any::<u32>(), counter(), counter(), counter()).prop_map(|(subscription, start, commit, last)| {
            ServerMessage::Subscribed {
                subscription,
                start_offset: Offset(start),
                commit_index: LogIndex(commit),
                last_offset: Offset(last),
            }
        }),
        (any::<u32>(), counter(), counter(), any::<u32>(), vec(any::<u8>(), 0..99)).prop_map(
            |(subscription, commit, last, entry_count, bytes)| ServerMessage::Entries(Entries {
                subscription,
                commit_index: LogIndex(commit),
                last_offset: Offset(last),
                entry_count,
                bytes: bytes.leak(),
            })
        ),
        (any::<u32>(), counter(), counter(), vec(any::<u8>(), 0..99)).prop_map(
            |(subscription, commit, last, bytes)| ServerMessage::Events(Events {
                subscription,
                commit_index: LogIndex(commit),
                last_offset: Offset(last),
                bytes: bytes.leak(),
            })
        ),
        (any::<u32>(), counter(), counter()).prop_map(|(subscription, commit, last)| {
            ServerMessage::Progress {
                subscription,
                commit_index: LogIndex(commit),
                last_offset: Offset(last),
            }
        }),
        (any::<u32>(), code, text(200)).prop_map(|(subscription, code, text)| {
            ServerMessage::SubscriptionError(SubscriptionError { subscription, code, text })
        }),
    ]
}

fn status() -> impl Strategy<Value = ServerMessage<'static>> {
    let peer = (node(), any::<bool>(), counter(), counter(), counter(), code(PeerState::from_code)).prop_map(
        |(node_id, connected, next, matched, stable, state)| PeerStatus {
            node_id,
            connected,
            next_index: LogIndex(next),
            match_appended: LogIndex(matched),
            match_stable: LogIndex(stable),
            state,
        },
    );
    let counters =
        vec((text(64), any::<u64>()).prop_map(|(name, value)| Counter { name: name.into(), value }), 0..9);
    let ids = (any::<u64>(), node(), code(NodeRole::from_code), counter(), option::of(node()));
    let numbers = (proptest::array::uniform6(counter()), any::<[u64; 3]>(), any::<u32>());
    let rest = (durability(), text(64), vec(peer, 0..=7), counters);
    (ids, numbers, rest).prop_map(|(ids, (indexes, words, producers), rest)| {
        let status = Box::new(StatusReply {
            request_id: ids.0,
            node_id: ids.1,
            role: ids.2,
            term: Term(ids.3),
            leader_id: ids.4,
            commit_index: LogIndex(indexes[0]),
            last_index: LogIndex(indexes[1]),
            flushed_index: LogIndex(indexes[2]),
            first_offset: Offset(indexes[3]),
            last_offset: Offset(indexes[4]),
            log_checksum_index: LogIndex(indexes[5]),
            log_checksum: words[0],
            producers,
            producers_checksum: words[1],
            durability: rest.0,
            uptime_ms: words[2],
            version: rest.1,
            peers: rest.2,
            counters: rest.3,
        });
        let texts = Vec::from_iter(StatusText::new(
            TextKind::ALL[usize::from(ids.1.0) % TextKind::ALL.len()],
            rest.1,
        ));
        ServerMessage::Status { status, texts }
    })
}

fn latency() -> impl Strategy<Value = ServerMessage<'static>> {
    let event = (counter(), node(), any::<u64>(), any::<[u64; 5]>()).prop_map(
        |(offset, node_id, age_ns, stages_ns)| EventTimes {
            offset: Offset(offset),
            node_id,
            age_ns,
            stages_ns,
        },
    );
    let times = vec(any::<[u64; 2]>().prop_map(|[ns, count]| TimeCount { ns, count }), 0..9);
    let histogram = (text(64), times).prop_map(|(name, times)| TimeHistogram { name, times });
    (any::<u64>(), node(), vec(event, 0..=SLOWEST_MAX), vec(histogram, 0..9)).prop_map(
        |(request_id, node_id, slowest, histograms)| {
            ServerMessage::Latency(Box::new(LatencyReply { request_id, node_id, slowest, histograms }))
        },
    )
}

fn leader() -> impl Strategy<Value = Leader<'static>> {
    (counter(), option::of(node()), text(262)).prop_map(|(term, leader_id, address)| Leader {
        term: Term(term),
        leader_id,
        address: address.into(),
    })
}

fn query_outcome() -> impl Strategy<Value = QueryOutcome<'static>> {
    prop_oneof![
        (counter().prop_map(Offset), text(99))
            .prop_map(|(offset, answer)| QueryOutcome::Answered { offset, answer: answer.as_bytes() }),
        counter().prop_map(|offset| QueryOutcome::NotYet { offset: Offset(offset) }),
        text(200).prop_map(|text| QueryOutcome::Unavailable { text }),
        text(200).prop_map(|text| QueryOutcome::Failed { text }),
    ]
}

fn member_message() -> impl Strategy<Value = ServerMessage<'static>> {
    let flags = proptest::array::uniform3(any::<bool>());
    let row = (node(), flags, any::<[u128; 2]>(), counter(), text(262)).prop_map(
        |(node_id, flags, [incarnation, new_incarnation], stable, address)| MemberRow {
            node_id,
            is_voter: flags[0],
            incarnation: Incarnation(incarnation),
            is_connected: flags[1],
            is_caught_up: flags[2],
            stable_index: LogIndex(stable),
            new_incarnation: Incarnation(new_incarnation),
            address: address.into(),
        },
    );
    let members = (node(), counter(), counter(), any::<bool>(), counter(), vec(row, 0..=7)).prop_map(
        |(leader_id, term, configuration, is_committed, last, rows)| {
            MembersAnswer::Members(LeaderMembers {
                leader_id,
                term: Term(term),
                configuration_index: LogIndex(configuration),
                is_committed,
                last_index: LogIndex(last),
                rows,
            })
        },
    );
    let answer = prop_oneof![members, leader().prop_map(MembersAnswer::NotLeader)];
    let outcome = prop_oneof![
        proptest::sample::select(vec![
            ChangeOutcome::Done,
            ChangeOutcome::NotReady,
            ChangeOutcome::InProgress,
            ChangeOutcome::UnknownMember,
            ChangeOutcome::NoNewIncarnation,
            ChangeOutcome::IsLeader,
            ChangeOutcome::NotCaughtUp,
            ChangeOutcome::NoQuorum,
            ChangeOutcome::StillConnected,
            ChangeOutcome::TooManyMembers,
            ChangeOutcome::IsVoter,
        ]),
        leader().prop_map(ChangeOutcome::NotLeader),
    ];
    prop_oneof![
        (any::<u64>(), answer)
            .prop_map(|(request_id, answer)| ServerMessage::Members { request_id, answer: Box::new(answer) }),
        (any::<u64>(), outcome)
            .prop_map(|(request_id, outcome)| ServerMessage::ChangeMemberReply { request_id, outcome }),
        (any::<u64>(), any::<u64>(), vec(any::<u8>(), 0..99)).prop_map(|(request_id, end, bytes)| {
            ServerMessage::Copied { request_id, end, bytes: bytes.leak() }
        }),
        (any::<u64>(), counter().prop_map(Offset), text(99)).prop_map(|(request_id, offset, rows)| {
            let first_offset = Offset(offset.0 / 2);
            let next_offset = offset;
            let bytes = rows.as_bytes();
            ServerMessage::TopicRows { request_id, first_offset, next_offset, bytes }
        }),
        (any::<u64>(), query_outcome())
            .prop_map(|(request_id, outcome)| ServerMessage::QueryReply { request_id, outcome }),
    ]
}

fn server_message() -> impl Strategy<Value = ServerMessage<'static>> {
    let answer = prop_oneof![
        (counter(), counter(), any::<bool>()).prop_map(|(commit, last, from_leader)| {
            CommitAnswer::Committed { commit_index: LogIndex(commit), last_offset: Offset(last), from_leader }
        }),
        Just(CommitAnswer::NotLeader(Leader::default())),
        (node(), text(262)).prop_map(|(leader, address)| {
            let leader_id = Some(leader);
            CommitAnswer::NotLeader(Leader { term: Term::ZERO, leader_id, address: address.into() })
        }),
    ];
    let outcome = prop_oneof![
        proptest::sample::select(vec![
            TransferOutcome::Done,
            TransferOutcome::NotAVoter,
            TransferOutcome::TimedOut,
            TransferOutcome::InProgress,
        ]),
        leader().prop_map(TransferOutcome::NotLeader),
    ];
    prop_oneof![
        (any::<u64>(), outcome)
            .prop_map(|(request_id, outcome)| ServerMessage::TransferReply { request_id, outcome }),
        hello_reply().prop_map(ServerMessage::HelloReply),
        any::<u64>().prop_map(|request_id| ServerMessage::Pong { request_id }),
        status(),
        latency(),
        (any::<u64>(), answer)
            .prop_map(|(request_id, answer)| ServerMessage::CommitReply { request_id, answer }),
        leader().prop_map(ServerMessage::Redirect),
        leader().prop_map(ServerMessage::LeaderUpdate),
        (code(GoodbyeReason::from_code), text(200))
            .prop_map(|(reason, text)| ServerMessage::Goodbye { reason, text }),
        (any::<u64>(), code(RequestErrorCode::from_code), text(200))
            .prop_map(|(request_id, code, text)| { ServerMessage::RequestError { request_id, code, text } }),
        publish_message(),
        consumer_message(),
        subscription_message(),
        member_message(),
    ]
}

/// A frame with any contents and a valid checksum, as a broken or hostile client could send it.
pub(super) fn raw_frame(kind: u8, fixed: &[u8], tail: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    let mut writer = FrameWriter::begin(&mut out, kind, GroupId(0));
    writer.put(fixed);
    writer.finish_before_tail(tail.len());
    out.put(tail);
    out
}

proptest! {
    #![proptest_config(crate::seeded::seeded())]

    #[test]
    fn every_client_message_round_trips(message in client_message(), group in any::<u16>()) {
        let mut bytes = b"earlier".to_vec();
        message.encode(GroupId(group), &mut bytes);
        let (frame, consumed) = split_frame(&bytes[7..]).unwrap().unwrap();
        assert_eq!((consumed, frame.header.group), (bytes.len() - 7, GroupId(group)));
        assert_eq!(frame.header.kind, message.kind());
        assert_eq!(ClientMessage::decode(frame), Ok(message));
        assert!(ServerMessage::decode(frame).is_err(), "the other end must reject it");
    }

    #[test]
    fn every_server_message_round_trips(message in server_message(), group in any::<u16>()) {
        let mut bytes = Vec::new();
        message.encode(GroupId(group), &mut bytes);
        let (frame, consumed) = split_frame(&bytes).unwrap().unwrap();
        assert_eq!((consumed, frame.header.group), (bytes.len(), GroupId(group)));
        assert_eq!(frame.header.kind, message.kind());
        assert!(ClientMessage::decode(frame).is_err(), "the other end must reject it");
        assert_eq!(ServerMessage::decode(frame), Ok(message));
    }

    #[test]
    fn pitfall_51_truncated_messages_are_rejected(
        client in client_message(), server in server_message(), cut in 0.0..1.0f64,
    ) {
        let mut bytes = Vec::new();
        client.encode(GroupId(0), &mut bytes);
        // These can be cut within their events, which only `events` checks.
        let cut_at = |fixed: &[u8]| (fixed.len() as f64 * cut) as usize;
        let fixed = &bytes[16..];
        if !matches!(client, ClientMessage::Publish(_) | ClientMessage::Advance(_)) {
            let bytes = raw_frame(client.kind(), &fixed[..cut_at(fixed)], b"");
            assert!(ClientMessage::decode(split_frame(&bytes).unwrap().unwrap().0).is_err());
        }
        bytes.clear();
        server.encode(GroupId(0), &mut bytes);
        let (frame, _) = split_frame(&bytes).unwrap().unwrap();
        let bytes = raw_frame(server.kind(), &frame.fixed()[..cut_at(frame.fixed())], frame.tail());
        assert!(ServerMessage::decode(split_frame(&bytes).unwrap().unwrap().0).is_err());
    }

    #[test]
    fn every_message_has_one_encoding(
        kind in proptest::sample::select(kind::ALL), fixed in vec(prop_oneof![3 => Just(0u8), 1 => any::<u8>()], 0..120),
        tail in vec(any::<u8>(), 0..4),
    ) {
        let bytes = raw_frame(kind.0, &fixed, &tail);
        let (frame, _) = split_frame(&bytes).unwrap().unwrap();
        let mut again = Vec::new();
        if let Ok(message) = ClientMessage::decode(frame) {
            message.encode(GroupId(0), &mut again);
            assert_eq!(again, bytes);
        }
        if let Ok(message) = ServerMessage::decode(frame) {
            again.clear();
            message.encode(GroupId(0), &mut again);
            assert_eq!(again, bytes);
        }
    }
}
