//! The messages between clients and nodes, on the client port.
//!
//! A connection starts with a [`ClientHello`] and its reply, which set its [`Purpose`]. [`ClientMessage::requirements`] says
//! which messages may follow.
//!
//! Decoded messages borrow from the receive buffer. Only rare ones, such as status replies, allocate. This module only encodes and
//! decodes; the agents enforce the requirements and carry out the requests.

mod conditions;
mod consumers;
mod hello;
mod ids;
mod latency;
mod leader;
mod list;
mod members;
mod permission;
mod producers;
mod publish;
mod query;
mod service;
mod status;
mod subscribe;
mod tables;
mod work;

pub use conditions::{Condition, Conditions, check_guarded};
pub use consumers::{
    Advance, AdvanceOutcome, CONSUMERS_PAGE_MAX, ConsumerBinding, ConsumerDetails, ConsumerOpened,
    ConsumerRow, Opening, SEARCHED_BYTES_MAX, SEARCHED_MAX, Suspects, Waiting,
};
pub use hello::{
    CLIENT_MAGIC, CLIENT_NAME_BYTES_MAX, ClientHello, ClientHelloAccept, ClientHelloReply, MemberAddress,
    MemberStart, Purpose,
};
pub use ids::{ID_TOPICS_MAX, IdRuleRow, IdTopicRow, IdsChange, IdsReply};
pub use latency::{
    EventTimes, HISTOGRAM_TIMES_MAX, HISTOGRAMS_MAX, LatencyReply, SLOWEST_MAX, STAGES, TimeCount,
    TimeHistogram,
};
pub use leader::{Leader, TransferOutcome};
pub use list::{List, WireItem};
pub use members::{ChangeKind, ChangeOutcome, LeaderMembers, MemberChange, MemberRow, MembersAnswer};
pub use permission::Permission;
pub use producers::{PRODUCERS_PAGE_MAX, ProducerRow};
pub use publish::{
    AckKind, AckRun, EventsError, ProducerOpened, Publish, PublishAck, PublishError, PublishErrorCode,
    PublishKind,
};
pub use query::QueryOutcome;
pub use service::{CompareOutcome, CompareRequest, Replies, ReplyKind, ReplyView, ServiceOrder};
pub use status::{CommitAnswer, Counter, NodeRole, PeerState, PeerStatus, StatusReply};
pub use subscribe::{
    Entries, EntriesError, EventRun, Events, Subscribe, SubscribeFrom, SubscribeMode, SubscriptionError,
    SubscriptionErrorCode,
};
pub use tables::{
    DuePlace, EMPTY_PAGE, ListPage, Owner, Page, ReadKind, Record, RecordHead, RowDue, RowRef, TableRead,
    TableSize, encode_list, encode_page,
};
pub use work::{Assignment, WORKER_SILENCE_NS, WORKERS_MAX, Work, WorkerRow};

use std::borrow::Cow;

use crate::base::bytes::ByteWriter;
use crate::base::ids::{ClusterId, EntryId, Epoch, GroupId, LogIndex, NodeId, Offset, ProducerId};
use crate::base::limits::{
    FILTERS_MAX, NODES_MAX, PRODUCER_NAME_BYTES_MAX, QUERY_BYTES_MAX, TOPIC_BYTES_MAX,
};
use crate::base::net::Invitation;
use crate::base::status::{StatusText, TextKind};
use crate::entry::{Durability, Stored};

use super::archive::{ArchiveAnswer, ArchiveChange, ArchiveQuestion};
use super::frame::{
    ERROR_TEXT_BYTES_MAX, Field, Fields, Frame, FrameWriter, ProtocolError, TEXT_BYTES_MAX, Variants, kind,
    wire_enum, wire_messages,
};

/// Longest address: a host name, a colon and a port.
pub const ADDRESS_BYTES_MAX: usize = 262;
/// Approximate size of a part of a backup. A single larger entry is allowed.
pub const COPY_BYTES_MAX: usize = 256 << 10;
/// Approximate size of the rows in one reply to `Topics`.
pub const TOPIC_ROWS_BYTES: usize = 1 << 20;
/// Most events in one publish frame.
pub const PUBLISH_EVENTS_MAX: usize = 1024;
/// Most runs in one acknowledgement.
pub const ACK_RUNS_MAX: usize = 1024;
/// Most counters in one status reply.
pub const COUNTERS_MAX: usize = 512;
/// Longest name of a counter, and longest version of a build.
pub const COUNTER_NAME_BYTES_MAX: usize = 64;
/// Most terms in one reply.
pub const TERMS_MAX: usize = 64;
/// Longest list of filters: each has the longest topic and a `*`, and spaces stand between them.
pub const FILTER_BYTES_MAX: usize = FILTERS_MAX * (TOPIC_BYTES_MAX + 2) - 1;

wire_enum! {
    /// The reason why a request failed.
    RequestErrorCode {
        /// The producer's name is invalid.
        BadProducerName = 1,
        /// The cluster has reached its limit for producers. The text names the setting.
        TooManyProducers = 2,
        /// The node can't answer now, for example because it is starting. Retry.
        NotReady = 3,
        /// The node's storage failed. The node accepts no events any more.
        StorageFailed = 4,
        /// The outputs put a row, and the tables have reached their limit. Retry.
        StorageFull = 5,
        /// Connections of this purpose can't send this request.
        WrongPurpose = 6,
        /// The client's certificate doesn't allow this request.
        NotAllowed = 7,
        /// A node doesn't support the cluster version that the request needs. The text names it.
        NeedsUpgrade = 8,
        /// The name belongs to a publisher, and the request is for consumers, or the reverse.
        OtherKindOfName = 9,
        /// No consumer has this name.
        UnknownConsumer = 10,
        /// The filter is neither a topic nor a prefix that ends in `*`, or another value of the request is not valid.
        BadFilter = 11,
    }
}

wire_enum! {
    /// What a backup copies.
    CopyKind {
        /// Committed entries. If the log starts later than requested, the reply starts there.
        Log = 1,
        /// The state that the deleted entries have left: a checkpoint.
        Checkpoint = 2,
    }
}

wire_enum! {
    /// The reason why a node closes a connection.
    GoodbyeReason {
        /// The node is shutting down. Connect to another one. The result of unanswered requests is unknown.
        Draining = 1,
        /// The client sent something invalid, which the text describes.
        ProtocolViolation = 2,
        /// The client didn't read its replies, or didn't complete the handshake in time.
        TooSlow = 3,
        /// The node has too many connections or subscriptions.
        Overloaded = 4,
        /// The node's storage failed.
        StorageFailed = 5,
    }
}

wire_messages! {
    /// A message from a client to a node. A reply repeats the `request_id` of its request. `frame/layout.rs` explains `as`.
    pub enum ClientMessage<'a> {
        /// The first frame of the connection.
        CLIENT_HELLO => Hello(hello: ClientHello<'a>),
        /// Tests the connection and keeps it open. The reply is a [`ServerMessage::Pong`].
        PING => Ping { request_id: u64 },
        /// Requests the node's status. The reply is a [`ServerMessage::Status`].
        STATUS_QUERY => StatusQuery { request_id: u64 },
        /// Requests the commit index. The reply is a [`ServerMessage::CommitReply`].
        COMMIT_QUERY => CommitQuery {
            request_id: u64,
            /// True: the leader must reply, linearizably. False: the node replies with the commit index that it knows.
            leader_required: bool,
        },
        /// Opens a producer's name. If the name exists, the producer gets a new epoch, and older publishers are fenced.
        /// Leader only. The reply is a [`ServerMessage::ProducerOpened`].
        OPEN_PRODUCER => OpenProducer {
            request_id: u64,
            /// The name; follows the rules of `entry::validate_name`.
            name: &'a str as name(PRODUCER_NAME_BYTES_MAX),
            /// Whether the name is used only once.
            is_anonymous: bool,
        },
        /// Deletes a producer. If its name is opened again, the sequences start at 1. The reply has the deleted producer, or none if the
        /// name is unknown. Leader only.
        DELETE_PRODUCER => DeleteProducer {
            request_id: u64,
            name: &'a str as name(PRODUCER_NAME_BYTES_MAX),
        },
        /// Requests up to [`PRODUCERS_PAGE_MAX`] producers, ordered by name. Leader only.
        LIST_PRODUCERS => ListProducers {
            request_id: u64,
            /// The reply starts after this name. Empty: it starts with the first producer.
            after: &'a str as name(PRODUCER_NAME_BYTES_MAX),
        },
        /// Publishes events of one producer, in order of their sequences. Leader only.
        PUBLISH => Publish(publish: Publish<'a>),
        /// Starts a subscription.
        SUBSCRIBE => Subscribe(subscribe: Subscribe<'a>),
        /// Adds credit to a subscription.
        SUBSCRIBE_CREDIT => SubscribeCredit {
            subscription: u32,
            /// Bytes of entries that the client has processed.
            bytes: u32,
        },
        /// Transfers leadership to another voter. Leader only.
        TRANSFER_LEADERSHIP => TransferLeadership {
            request_id: u64,
            /// The voter to become leader.
            to: NodeId,
        },
        /// Requests the members of the cluster. Leader only.
        LIST_MEMBERS => ListMembers { request_id: u64 },
        /// Changes one member. Leader only.
        CHANGE_MEMBER => ChangeMember {
            request_id: u64,
            change: MemberChange,
        },
        /// Adds a member as a learner, or changes the addresses of an existing member. Leader only. The reply is
        /// `ChangeMemberReply`.
        ADD_MEMBER => AddMember {
            request_id: u64,
            node: NodeId,
            /// Its address for clients.
            client: &'a str as address(ADDRESS_BYTES_MAX),
            /// Its address for the other nodes.
            peer: &'a str as address(ADDRESS_BYTES_MAX),
            /// The learner is a standby node. A standby node stays one in any case.
            is_standby: bool,
        },
        /// Requests a part of this node's committed log, or of its state.
        COPY => Copy {
            request_id: u64,
            /// The log or the state.
            what: CopyKind,
            /// The first index, or the position in the checkpoint. Position 0 starts a new checkpoint.
            from: u64,
        },
        /// Requests where the time of events went.
        LATENCY_QUERY => LatencyQuery { request_id: u64 },
        /// Opens, resets or creates a consumer. A new epoch fences the older ones. Leader only. The reply is
        /// [`ServerMessage::ConsumerOpened`].
        OPEN_CONSUMER => OpenConsumer {
            request_id: u64,
            name: &'a str as name(PRODUCER_NAME_BYTES_MAX),
            opening: Opening<'a>,
        },
        /// Moves a consumer's position. Leader only. The reply is [`ServerMessage::Advanced`].
        ADVANCE => Advance(advance: Advance<'a>),
        /// Deletes a consumer. The reply has the deleted consumer, or none if the name is unknown. The name of a shared consumer deletes
        /// all its partitions, and the reply has the last one. Leader only.
        DELETE_CONSUMER => DeleteConsumer {
            request_id: u64,
            name: &'a str as name(PRODUCER_NAME_BYTES_MAX),
        },
        /// Requests the first event that a leader wrote at this time or later, by its clock. Every node replies from its own log,
        /// with [`ServerMessage::OffsetFound`].
        OFFSET_AT => OffsetAt {
            request_id: u64,
            /// Time since the Unix epoch.
            unix_ns: u64,
        },
        /// Requests the same offset, but for good: no event that is written later has an earlier time. Leader only. If the
        /// leader's clock has not reached the time, it replies with [`ServerMessage::NotYet`].
        WINDOW_END => WindowEnd {
            request_id: u64,
            /// Time since the Unix epoch.
            unix_ns: u64,
        },
        /// Requests how far consumers are behind: one, or up to [`CONSUMERS_PAGE_MAX`] in the order of their names. Leader only.
        /// The reply is [`ServerMessage::ConsumerDetails`].
        DESCRIBE_CONSUMERS => DescribeConsumers {
            request_id: u64,
            /// True: only the consumer with this name. False: those after it; empty for the first ones.
            is_single: bool,
            name: &'a str as name(PRODUCER_NAME_BYTES_MAX),
        },
        /// Leader only. The reply is [`ServerMessage::Binding`].
        GET_BINDING => GetBinding { request_id: u64, name: &'a str as name(PRODUCER_NAME_BYTES_MAX) },
        /// Reports what a program works on. Leader only. The reply is [`ServerMessage::Assignment`].
        WORK => Work(work: Work<'a>),
        /// Requests the programs that use a consumer. Leader only.
        LIST_WORKERS => ListWorkers {
            request_id: u64,
            name: &'a str as name(PRODUCER_NAME_BYTES_MAX),
        },
        /// Requests the topics in a part of this node's log. The reply is [`ServerMessage::TopicRows`]. The node chooses where that part
        /// ends, and it can be empty. From a deleted offset on, the rows can also count earlier events.
        TOPICS => Topics {
            request_id: u64,
            /// The first event to count. Zero: the oldest one that is kept.
            offset: Offset,
            /// As for a subscription.
            filter: &'a str as name(FILTER_BYTES_MAX),
        },
        /// Asks this node's service. The reply is [`ServerMessage::QueryReply`].
        QUERY => Query {
            request_id: u64,
            /// The name of the service.
            name: &'a str as name(PRODUCER_NAME_BYTES_MAX),
            /// The service must have applied this event.
            offset: Offset,
            request: &'a [u8] as bytes(QUERY_BYTES_MAX),
        },
        /// Requests [`ServerMessage::Terms`]. A subscriber gets them at once, and again before each new term. Others must ask the
        /// leader, which confirms that it leads. Only clients of release 0.6 send it.
        LIST_TERMS => ListTerms { request_id: u64 },
        /// Says that this anonymous producer is in use while the connection is open. It has no reply.
        USE_PRODUCER => UseProducer { name: &'a str as name(PRODUCER_NAME_BYTES_MAX) },
        /// Asks a follower for the acknowledgements or replies of this producer, if it can send them before the leader does. It has no reply,
        /// and replaces an earlier request on this connection.
        AWAIT_ANSWERS => AwaitAnswers { producer_id: ProducerId, epoch: Epoch },
        /// Requests whether events wait for these consumers. Leader only. The reply is [`ServerMessage::Waiting`].
        FIND_WAITING => FindWaiting {
            request_id: u64,
            /// A line for each consumer or partition. Only the first [`SEARCHED_MAX`] count.
            names: &'a str as name(SEARCHED_BYTES_MAX),
        },
        /// Changes how long ids last. Leader only. The reply is `ChangeMemberReply`.
        CHANGE_IDS => ChangeIds { request_id: u64, change: IdsChange<'a> },
        /// Leader only. The reply is [`ServerMessage::Ids`].
        LIST_IDS => ListIds { request_id: u64 },
        /// The reply is [`ServerMessage::ArchiveReply`].
        ASK_ARCHIVE => AskArchive { request_id: u64, question: ArchiveQuestion<'a> },
        /// Changes the rules of the archive. Leader only. The reply is `ChangeMemberReply`.
        CHANGE_ARCHIVE => ChangeArchive { request_id: u64, change: ArchiveChange<'a> },
        /// Ends a subscription. It has no reply.
        UNSUBSCRIBE => Unsubscribe { subscription: u32 },
        /// Reads this node's tables. The reply is [`ServerMessage::QueryReply`].
        READ_TABLE => ReadTable {
            request_id: u64,
            /// Only the leader replies, with all that was acknowledged before.
            is_current: bool,
            /// Otherwise the tables must have applied this event.
            offset: Offset,
            read: TableRead<'a>,
        },
        /// Publishes one row, if its key has this version. Zero: if it has no row.
        PUBLISH_IF => PublishIf { if_offset: Offset, publish: Publish<'a> },
        /// A transaction: publishes all events in one entry, if all conditions hold.
        PUBLISH_TOGETHER => PublishTogether { conditions: Conditions<'a>, publish: Publish<'a> },
        /// Publishes calls of this service. From now on, [`ServerMessage::Replies`] replaces the acknowledgements on this connection.
        CALL => Call { service: &'a str as name(PRODUCER_NAME_BYTES_MAX), publish: Publish<'a> },
        /// The node holds these events until the next `Publish`, and then gives all of them consecutive offsets.
        PUBLISH_PART => PublishPart { publish: Publish<'a> },
        /// Leader only. The reply is [`ServerMessage::StatesCompared`].
        COMPARE_STATES => CompareStates { request_id: u64, request: CompareRequest },
        /// For the leader, or for the node that must restart its service. The reply is [`ServerMessage::StatesCompared`].
        ORDER_SERVICE => OrderService { request_id: u64, name: &'a str as name(PRODUCER_NAME_BYTES_MAX), order: ServiceOrder },
    }
}

wire_messages! {
    /// A message from a node to a client.
    pub enum ServerMessage<'a> {
        /// The reply to the hello. The node closes the connection after a refusal.
        CLIENT_HELLO_REPLY => HelloReply(reply: ClientHelloReply<'a>),
        /// This node and its connected peers. It precedes the reply to a hello with `wants_starts`.
        STARTS => Starts {
            /// The id that publishers get, or zero. Two restores of one backup differ only in this id.
            cluster_id: ClusterId,
            members: Vec<MemberStart> as list(NODES_MAX),
        },
        /// Offers shared memory. It can precede all other replies to a hello with `wants_shared_memory`.
        INVITATION => Invitation(invitation: Invitation),
        /// The reply to a ping.
        PONG => Pong { request_id: u64 },
        /// The reply to a status query.
        STATUS_REPLY => Status { status: Box<StatusReply<'a>>, texts: Vec<StatusText> as list(TextKind::ALL.len()) },
        /// The reply to a commit query.
        COMMIT_REPLY => CommitReply {
            request_id: u64,
            /// The commit index, or where to ask for it.
            answer: CommitAnswer<'a>,
        },
        /// This node isn't the leader (any more). The result of all unanswered publishes on this connection is *unknown*:
        /// they may or may not be in the log. Send them again to the leader, with the same sequences.
        REDIRECT => Redirect(leader: Leader<'a>),
        /// The leader changed. Doesn't affect any request. A node may send it on every connection.
        LEADER_UPDATE => LeaderUpdate(leader: Leader<'a>),
        /// The node closes the connection after this frame.
        GOODBYE => Goodbye {
            reason: GoodbyeReason,
            text: &'a str as text(TEXT_BYTES_MAX),
        },
        /// A request failed. The connection stays open.
        REQUEST_ERROR => RequestError {
            request_id: u64,
            code: RequestErrorCode,
            text: &'a str as text(ERROR_TEXT_BYTES_MAX),
        },
        /// The reply to `OpenProducer`, after its entry is committed.
        PRODUCER_OPENED => ProducerOpened(opened: ProducerOpened),
        /// The reply to `ListProducers` or `DeleteProducer`.
        PRODUCERS => Producers {
            request_id: u64,
            /// The producers, ordered by name. Empty: there are no more.
            producers: Vec<ProducerRow<'a>> as list(PRODUCERS_PAGE_MAX),
        },
        /// Events are committed.
        PUBLISH_ACK => PublishAck(ack: PublishAck<'a>),
        /// Events were rejected and aren't in the log.
        PUBLISH_ERROR => PublishError(error: PublishError<'a>),
        /// The reply to `Subscribe`.
        SUBSCRIBED => Subscribed {
            subscription: u32,
            /// The offset at which the subscription starts.
            start_offset: Offset,
            /// This node's commit index.
            commit_index: LogIndex,
            /// Offset of the last committed event; zero if there is none.
            last_offset: Offset,
        },
        /// Committed entries.
        ENTRIES => Entries(entries: Entries<'a>),
        /// The position of a subscription, at least once a second while no events match. The node has sent all matching
        /// events up to here.
        PROGRESS => Progress {
            subscription: u32,
            /// Index of the last entry that the node has processed for this subscription.
            commit_index: LogIndex,
            /// Offset of the last event up to that entry.
            last_offset: Offset,
        },
        /// A subscription ended or couldn't start.
        SUBSCRIPTION_ERROR => SubscriptionError(error: SubscriptionError<'a>),
        /// The reply to `TransferLeadership`, after the transfer has ended.
        TRANSFER_REPLY => TransferReply {
            request_id: u64,
            outcome: TransferOutcome<'a>,
        },
        /// The reply to `ListMembers`.
        MEMBERS => Members {
            request_id: u64,
            /// The members, or where to ask for them.
            answer: Box<MembersAnswer<'a>>,
        },
        /// The reply to `ChangeMember` or `AddMember`, after the change was committed or rejected.
        CHANGE_MEMBER_REPLY => ChangeMemberReply {
            request_id: u64,
            outcome: ChangeOutcome<'a>,
        },
        /// The reply to `Copy`.
        COPIED => Copied {
            request_id: u64,
            /// Where the log or the checkpoint ends: the commit index, or the size in bytes.
            end: u64,
            /// Complete log entries, or bytes of the checkpoint. Empty: try again later.
            bytes: &'a [u8] as absent(&[]),
        },
        /// The reply to `LatencyQuery`.
        LATENCY_REPLY => Latency(latency: Box<LatencyReply<'a>>),
        /// The reply to `OpenConsumer`, after its entry is committed.
        CONSUMER_OPENED => ConsumerOpened(opened: ConsumerOpened),
        /// The reply to `Advance`, after its entry is committed.
        ADVANCED => Advanced {
            request_id: u64,
            outcome: AdvanceOutcome,
        },
        /// The reply to `DeleteConsumer`, or to the question `Consumers` of `AskArchive`.
        CONSUMERS => Consumers {
            request_id: u64,
            /// The consumers, ordered by name. Empty: there are no more.
            consumers: Vec<ConsumerRow<'a>> as list(CONSUMERS_PAGE_MAX),
        },
        /// The reply to `OffsetAt`.
        OFFSET_FOUND => OffsetFound {
            request_id: u64,
            /// The event, or the next one if there is none yet.
            offset: Offset,
        },
        /// Committed events, for a client that may not read all topics, or wants only some keys.
        EVENTS => Events(events: Events<'a>),
        /// The reply to `WindowEnd` if the leader's clock has not reached the time.
        NOT_YET => NotYet {
            request_id: u64,
            /// How long that takes.
            wait_ns: u64,
        },
        /// The reply to `DescribeConsumers`.
        CONSUMER_DETAILS => ConsumerDetails {
            request_id: u64,
            /// Repeat the request with this name for the next ones. Empty: there are no more.
            next: Cow<'a, str> as name(PRODUCER_NAME_BYTES_MAX),
            /// The consumers, ordered by name.
            consumers: Vec<ConsumerDetails<'a>> as list(CONSUMERS_PAGE_MAX),
        },
        /// The reply to `GetBinding`.
        BINDING => Binding { request_id: u64, binding: Box<ConsumerBinding<'a>> },
        /// The reply to `Work`.
        ASSIGNMENT => Assignment(assignment: Assignment<'a>),
        /// The reply to `ListWorkers`.
        WORKERS => Workers {
            request_id: u64,
            workers: Vec<WorkerRow<'a>> as list(WORKERS_MAX),
        },
        /// The reply to `AskArchive`.
        ARCHIVE_REPLY => ArchiveReply { request_id: u64, answer: Box<ArchiveAnswer> },
        /// Where a subscription from the earliest event starts, and what it passes. `Subscribed` follows.
        STORED => Stored { subscription: u32, stored: Box<Stored> },
        /// The reply to `Topics`.
        TOPIC_ROWS => TopicRows {
            request_id: u64,
            /// The first event that it covers. It is later than requested if deleted events can't be counted.
            first_offset: Offset,
            /// The event after its last one. Repeat the request with this offset.
            next_offset: Offset,
            /// Encoded [`TopicRow`](crate::entry::TopicRow)s.
            bytes: &'a [u8] as absent(&[]),
        },
        /// The reply to `Query`.
        QUERY_REPLY => QueryReply {
            request_id: u64,
            outcome: QueryOutcome<'a>,
        },
        /// The reply to `ListTerms`.
        TERMS => Terms {
            request_id: u64,
            /// The newest terms of the committed log, ascending, each with its first entry that is known.
            terms: Vec<EntryId> as list(TERMS_MAX),
        },
        /// The reply to `FindWaiting`.
        WAITING => Waiting {
            request_id: u64,
            /// The results are in the order of the request.
            results: Vec<Waiting> as list(SEARCHED_MAX),
        },
        /// The reply to `ListIds`.
        IDS => Ids(ids: Box<IdsReply<'a>>),
        /// The service has applied calls.
        REPLIES => Replies(replies: Replies<'a>),
        /// The reply to `CompareStates`.
        STATES_COMPARED => StatesCompared { request_id: u64, outcome: CompareOutcome<'a> },
    }
}

impl<'a> ClientMessage<'a> {
    /// The kind of its frame.
    pub fn kind(&self) -> u8 {
        self.wire_code()
    }

    const fn requirements_of_read(kind: ReadKind, table: &'a str) -> (&'static [Purpose], Permission<'a>) {
        match kind {
            // The reply leaves out tables that the client may not read.
            ReadKind::Tables | ReadKind::Timers => (&[Purpose::Control], Permission::None),
            ReadKind::Owners => (&[Purpose::Control, Purpose::Publisher], Permission::None),
            _ => (&[Purpose::Control], Permission::ReadTable(table)),
        }
    }

    /// Who may send this message: the purposes of the connections, and the permission of the client.
    pub const fn requirements(&self) -> (&'static [Purpose], Permission<'a>) {
        use Purpose::{Control, Publisher, Subscriber};
        match self {
            // A hello is valid only as the first frame, before the connection has a purpose.
            Self::Hello(_) => (&[], Permission::None),
            Self::Ping { .. } | Self::StatusQuery { .. } | Self::CommitQuery { .. } => {
                (&[Publisher, Subscriber, Control], Permission::None)
            }
            Self::UseProducer { .. } | Self::AwaitAnswers { .. } => (&[Publisher], Permission::None),
            Self::ListTerms { .. } => (&[Publisher, Subscriber], Permission::None),
            // The reader leaves out topics that the client may not read.
            Self::SubscribeCredit { .. } | Self::Unsubscribe { .. } | Self::Topics { .. } => {
                (&[Subscriber], Permission::None)
            }
            Self::ListMembers { .. }
            | Self::LatencyQuery { .. }
            | Self::OffsetAt { .. }
            | Self::WindowEnd { .. } => (&[Control], Permission::None),
            Self::OpenProducer { name, .. } => (&[Publisher], Permission::OpenProducer(name)),
            Self::Publish(publish) | Self::PublishPart { publish } => {
                (&[Publisher], Permission::Publish(*publish))
            }
            Self::DeleteProducer { name, .. } => (&[Publisher, Control], Permission::UseProducer(name)),
            Self::Subscribe(subscribe) => (&[Subscriber], Permission::Read(subscribe.filter)),
            // A consumer reads through a subscription, whose topics are checked separately.
            Self::OpenConsumer { name, opening, .. } => {
                let purposes: &[Purpose] = match opening {
                    Opening::Continue { .. } => &[Publisher],
                    Opening::Reset { .. } => &[Publisher, Control],
                    Opening::Create { .. } | Opening::Rewind { .. } | Opening::Rebind { .. } => &[Control],
                };
                (purposes, Permission::UseConsumer(name))
            }
            Self::DeleteConsumer { name, .. } | Self::ListWorkers { name, .. } => {
                (&[Control], Permission::UseConsumer(name))
            }
            Self::Call { service, publish } => (&[Publisher], Permission::Call(service, *publish)),
            Self::CompareStates { request, .. } if !request.stores() => (&[Control], Permission::None),
            Self::PublishIf { publish, .. } => (&[Publisher], Permission::PublishIf(*publish)),
            Self::PublishTogether { conditions, publish } => {
                (&[Publisher], Permission::PublishTogether(*publish, *conditions))
            }
            Self::ReadTable { read, .. } => Self::requirements_of_read(read.kind, read.table),
            Self::Work(work) => (&[Publisher], Permission::UseConsumer(work.name)),
            Self::Advance(advance) => (&[Publisher], Permission::PublishOutputs(advance.outputs())),
            // The batcher leaves out the consumers that the client may not use.
            Self::DescribeConsumers { .. } | Self::FindWaiting { .. } => (&[Control], Permission::None),
            Self::Query { name, .. } => (&[Control], Permission::Read(name)),
            // These replies can contain events of any topic. The empty filter means all topics.
            Self::Copy { .. }
            | Self::AskArchive {
                question: ArchiveQuestion::Events { .. } | ArchiveQuestion::Rules { .. },
                ..
            } => (&[Control], Permission::Read("")),
            Self::AskArchive {
                question:
                    ArchiveQuestion::Start { filter, consumer, .. }
                    | ArchiveQuestion::Stored { filter, consumer, .. },
                ..
            } if consumer.is_empty() => (&[Control], Permission::Read(filter)),
            // The node leaves out what the client may not read.
            Self::GetBinding { name, .. } => (&[Control], Permission::UseConsumer(name)),
            Self::AskArchive { .. } | Self::ListIds { .. } => (&[Control], Permission::None),
            // The batcher leaves out the producers of other clients. Without `after`, a client tests whether it is an administrator.
            Self::ListProducers { after, .. } if !after.is_empty() => (&[Control], Permission::None),
            Self::ListProducers { .. }
            | Self::TransferLeadership { .. }
            | Self::ChangeMember { .. }
            | Self::ChangeIds { .. }
            | Self::ChangeArchive { .. }
            | Self::CompareStates { .. }
            | Self::OrderService { .. }
            | Self::AddMember { .. } => (&[Control], Permission::Administer),
        }
    }

    /// The id of a request; zero for other messages.
    pub const fn request_id(&self) -> u64 {
        match self {
            Self::Ping { request_id }
            | Self::StatusQuery { request_id }
            | Self::CommitQuery { request_id, .. }
            | Self::OpenProducer { request_id, .. }
            | Self::DeleteProducer { request_id, .. }
            | Self::ListProducers { request_id, .. }
            | Self::TransferLeadership { request_id, .. }
            | Self::ListMembers { request_id }
            | Self::ChangeMember { request_id, .. }
            | Self::AddMember { request_id, .. }
            | Self::Copy { request_id, .. }
            | Self::OpenConsumer { request_id, .. }
            | Self::DeleteConsumer { request_id, .. }
            | Self::OffsetAt { request_id, .. }
            | Self::WindowEnd { request_id, .. }
            | Self::DescribeConsumers { request_id, .. }
            | Self::ListWorkers { request_id, .. }
            | Self::Topics { request_id, .. }
            | Self::Query { request_id, .. }
            | Self::ListTerms { request_id }
            | Self::ReadTable { request_id, .. }
            | Self::FindWaiting { request_id, .. }
            | Self::ChangeIds { request_id, .. }
            | Self::GetBinding { request_id, .. }
            | Self::CompareStates { request_id, .. }
            | Self::OrderService { request_id, .. }
            | Self::ListIds { request_id }
            | Self::AskArchive { request_id, .. }
            | Self::ChangeArchive { request_id, .. }
            | Self::LatencyQuery { request_id } => *request_id,
            Self::Work(work) => work.request_id,
            Self::Advance(advance) => advance.request_id,
            Self::Hello(_)
            | Self::Publish(_)
            | Self::PublishPart { .. }
            | Self::Call { .. }
            | Self::PublishIf { .. }
            | Self::PublishTogether { .. }
            | Self::Subscribe(_)
            | Self::SubscribeCredit { .. }
            | Self::Unsubscribe { .. }
            | Self::AwaitAnswers { .. }
            | Self::UseProducer { .. } => 0,
        }
    }

    /// Appends the message as one frame of the current protocol.
    ///
    /// # Panics
    /// If a name or list exceeds its limit. The caller must validate before.
    pub fn encode(&self, group: GroupId, out: &mut Vec<u8>) {
        let mut frame = FrameWriter::begin(out, self.kind(), group);
        self.put_fields(&mut frame);
        frame.finish();
    }

    /// Decodes a client's message of the current protocol. It doesn't check the events of a publish.
    pub fn decode(frame: Frame<'a>) -> Result<Self, ProtocolError> {
        let mut f = Fields::without_tail(&frame)?;
        let kind = f.kind();
        let message = Self::read_fields(kind, &mut f)?
            .ok_or(ProtocolError::UnexpectedKind { what: "a node's client port", kind })?;
        f.finish()?;
        Ok(message)
    }
}

impl<'a> ServerMessage<'a> {
    /// The kind of its frame.
    pub fn kind(&self) -> u8 {
        self.wire_code()
    }

    /// Appends the message as one frame. [`Entries::encode_header`] avoids copying the entries.
    ///
    /// # Panics
    /// If a name or list exceeds its limit. Texts for people are shortened.
    pub fn encode(&self, group: GroupId, out: &mut Vec<u8>) {
        if let Self::Entries(entries) = self {
            entries.encode_header(group, out);
            out.put(entries.bytes);
            return;
        }
        if let Self::Events(events) = self {
            return events.encode(group, out);
        }
        let mut frame = FrameWriter::begin(out, self.kind(), group);
        self.put_fields(&mut frame);
        if let Self::Copied { bytes, .. } | Self::TopicRows { bytes, .. } = self {
            frame.finish_before_tail(bytes.len());
            out.put(bytes);
        } else {
            frame.finish();
        }
    }

    /// Decodes a node's message. It doesn't check the entries; [`Entries::iter`] does.
    pub fn decode(frame: Frame<'a>) -> Result<Self, ProtocolError> {
        let kind = frame.header.kind;
        let has_tail = matches!(kind, kind::ENTRIES | kind::EVENTS | kind::COPIED | kind::TOPIC_ROWS);
        let mut f = if has_tail { Fields::with_tail(&frame) } else { Fields::without_tail(&frame)? };
        let mut message = Self::read_fields(kind, &mut f)?
            .ok_or(ProtocolError::UnexpectedKind { what: "a client", kind })?;
        // `read_fields` leaves `bytes` empty, because they are the frame's *tail*: the part after the fields.
        if let Self::Entries(Entries { bytes, .. })
        | Self::Events(Events { bytes, .. })
        | Self::TopicRows { bytes, .. }
        | Self::Copied { bytes, .. } = &mut message
        {
            *bytes = frame.tail();
        }
        f.finish()?;
        Ok(message)
    }
}

impl Field<'_> for Durability {
    fn put(&self, out: &mut impl ByteWriter) {
        out.put_u8(self.code());
    }

    fn read(f: &mut Fields<'_>, name: &'static str) -> Result<Self, ProtocolError> {
        f.code(name, Self::from_code)
    }
}

#[cfg(test)]
mod tests;
#[cfg(test)]
mod tests_rules;
