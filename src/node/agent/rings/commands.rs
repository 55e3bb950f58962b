//! All messages that the agents send each other over the rings.
//!
//! They are defined here so that agents need not import each other. They are plain data: the receiving agent makes each change.
//!
//! A *start* identifies a run of a node, and a *pin* is the incarnation and latest start that a node stores for a peer. A *copy* is a
//! second process with a clone of a node's data directory. The *reserve* is disk space that is set aside for a full disk.

use std::fmt;
use std::io::ErrorKind;
use std::sync::Arc;

use tercet_core::base::ids::{
    ClusterId, EntryId, Epoch, GroupId, Incarnation, LogIndex, NodeId, Offset, ProducerId, Sequence, StartId,
    Term,
};
use tercet_core::base::status::StatusText;
use tercet_core::entry::{
    Configuration, CopiedList, Entry, EventView, LogBase, Member, Passing, Place, RowChange, Span,
    TopicFilter, check_key,
};
use tercet_core::metrics::Counters;
use tercet_core::net::SharedBytes;
use tercet_core::protocol::archive::{ArchiveAnswer, ArchiveReport, Piece, PieceRequest};
use tercet_core::protocol::client::{
    AckRun, COUNTERS_MAX, Condition, Counter, EventTimes, PublishErrorCode, Purpose, RequestErrorCode,
    ServerMessage, StatusReply, Suspects, Waiting,
};
use tercet_core::protocol::frame::{Frame, FrameHeader, Protocol};

use crate::agent::connections::access::LimitedClient;
use crate::log::{
    CheckpointRequest, DiskErrorKind, Pin, PurgeRequest, Purged, ReadError, ReplacedLog, ReservePlan,
    SegmentStart, StoredHardState,
};
use crate::protocol::peer::{CheckpointChunk, PeerHello, RepairMessage, Report};
use crate::raft::Message;
use crate::stream::{ClockStep, StepQuestion};

/// A client connection in the dispatcher's table. The generation changes when a slot is reused, so a late reply never
/// reaches another client.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ConnectionId {
    /// Index in the dispatcher's table.
    pub slot: u32,
    /// Counts the uses of that slot.
    pub generation: u32,
}

/// Where the answer to a request goes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplyTo {
    pub connection: ConnectionId,
    pub request_id: u64,
}

/// Conductor to dispatcher or delivery: a client whose hello was accepted. The agent that receives it writes the
/// reply.
pub struct NewClient<S> {
    /// The socket, not registered anywhere.
    pub stream: S,
    /// What the client announced that it will do.
    pub purpose: Purpose,
    pub protocol: Protocol,
    pub cluster_id: ClusterId,
    /// Bytes that came after the hello.
    pub leftover: Vec<u8>,
}

/// Conductor to a peer's sender or ack receiver: a connection whose handshake is done.
pub struct NewPeer<S> {
    /// The socket, not registered anywhere.
    pub stream: S,
    /// Bytes that came after the handshake.
    pub leftover: Vec<u8>,
    pub identity: PeerIdentity,
    pub direction: Direction,
}

/// Which direction of a connection an agent uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Direction {
    /// From the node that has dialled.
    Forward,
    /// To the node that has dialled (`conductor/return_path.rs`).
    Return,
}

/// A peer's identity, from the handshake of a stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerIdentity {
    /// The incarnation of its data directory.
    pub incarnation: Incarnation,
    pub start: StartId,
    /// Index of its configuration in force.
    pub configuration_index: LogIndex,
    /// The protocol of the stream.
    pub protocol: Protocol,
    /// A random number of its process.
    pub process_tag: u16,
}

impl PeerIdentity {
    pub const fn of(hello: &PeerHello, protocol: Protocol) -> Self {
        Self {
            incarnation: hello.incarnation,
            start: hello.start,
            configuration_index: hello.configuration_index,
            protocol,
            process_tag: hello.offer.flags.process_tag,
        }
    }

    /// The part that identifies the peer's process.
    pub const fn pin(&self) -> Pin {
        Pin { incarnation: self.incarnation, start: self.start }
    }
}

/// Sender or ack receiver to conductor.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkClosed {
    /// The outbound stream closed: dial again.
    Outbound(NodeId),
    /// The inbound stream closed: the peer will dial. The receiver has got this many streams, and the next one can be on its way.
    Inbound { stream_count: u64 },
}

/// A peer that connected or was connected to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Contact {
    pub peer: NodeId,
    /// The peer's identity from the handshake.
    pub identity: PeerIdentity,
    /// The peer accepted this node's dial. A peer that only dialled is not pinned, because it may expect another
    /// incarnation of this node.
    pub has_accepted: bool,
    /// The peer has answered this node's dial, while another start of its incarnation has an open stream to this node.
    pub has_rival: bool,
}

/// The batcher's decision about a contact.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ContactVerdict {
    /// This incarnation has the vote, by the log or by a durable pin. Its start is stored durably.
    Known,
    /// The stream is accepted. The log, or the peer's answer to this node, will show whether this incarnation counts.
    Accepted,
    /// Another incarnation of this peer counts.
    Refused,
    /// This incarnation counts, but its data directory was rolled back: this node remembers a later start.
    RolledBack,
    /// This incarnation counts, but another start of it still sends messages.
    Copy,
}

/// Why a peer refuses this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exclusion {
    NoMember,
    OtherIncarnation,
    /// Another process with this node's data directory runs at the node's address.
    Copy,
}

/// Why a dial to a peer failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DialError {
    /// There was no connection, or it ended during the handshake.
    Io(ErrorKind),
    /// The peer refused this node, or another node answered.
    Refused,
    /// The peer's host name has no address.
    UnknownName,
    /// One end refused the other's certificate, or doesn't use TLS.
    Tls,
}

impl DialError {
    /// The number in the counter `peer_dial_error`.
    pub const fn code(self) -> u64 {
        match self {
            Self::Io(ErrorKind::ConnectionRefused) => 1,
            Self::Io(ErrorKind::TimedOut) => 2,
            Self::Refused => 3,
            Self::UnknownName => 4,
            Self::Io(_) => 5,
            Self::Tls => 6,
        }
    }

    /// The host answered, but no process listens on the port.
    pub fn is_connection_refused(self) -> bool {
        self == Self::Io(ErrorKind::ConnectionRefused)
    }
}

impl fmt::Display for DialError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io(kind) => kind.fmt(f),
            Self::Refused => f.write_str("refused in the handshake"),
            Self::UnknownName => f.write_str("the host name has no address"),
            Self::Tls => f.write_str("no secure connection"),
        }
    }
}

/// Conductor to batcher.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConductorRequest {
    /// Asks whether this peer may be accepted.
    Contact(Contact),
    /// A member was refused because another incarnation of it counts.
    Refused { peer: NodeId, incarnation: Incarnation },
    /// A peer refuses this node. Sent at every such dial.
    RefusedBy { peer: NodeId, reason: Exclusion },
    /// A peer is connected to another process of this node, which may be dead. Sent at every such dial.
    DoubtedBy(NodeId),
    /// This node refuses a copy of a peer. Sent once for each start of the copy.
    FoundCopy { peer: NodeId, start: StartId },
    /// A peer belongs to another cluster. Sent at every such dial.
    OtherCluster(NodeId),
    /// A dial failed. Sent each time.
    DialFailed { peer: NodeId, error: DialError },
    /// A peer refuses this node because it remembers a later start of it. Sent at every such dial.
    RolledBack,
    /// A peer's process is down: both streams closed and the next dial was refused. Sent once for each loss.
    PeerDown(NodeId),
}

/// Batcher to conductor.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ConductorNotice {
    /// The decision about a contact. A pin, if one was needed, is durable.
    Decided(Contact, ContactVerdict),
    /// Another configuration is in force.
    Configuration {
        index: LogIndex,
        configuration: Box<Configuration>,
        /// The members of the last committed configuration.
        committed: Vec<Member>,
        /// The id for clients, once this node has committed it.
        id_for_clients: Option<ClusterId>,
    },
}

/// One publish frame. The batcher reports [`BatcherReply::Taken`] when it has used the events.
pub struct PublishFrame {
    /// The client that asks.
    pub connection: ConnectionId,
    /// The same client, if it may not use all producers.
    pub limited: Option<Arc<LimitedClient>>,
    pub producer_id: ProducerId,
    /// The producer's epoch.
    pub epoch: Epoch,
    /// Sequence of the last event. Sequences are contiguous.
    pub last_sequence: Sequence,
    /// Encoded events, one after the other. The dispatcher has checked that they are complete.
    pub events: SharedBytes,
    /// `None`: no event has an id.
    pub id_bytes: Option<IdLengths>,
    pub rows: Rows,
    /// All events are stored in one entry, or none is.
    pub is_transaction: bool,
    /// When the dispatcher read it.
    pub received_ns: u64,
}

/// The lengths of the shortest and of the longest event id in a frame, in bytes.
#[derive(Clone, Copy)]
pub struct IdLengths {
    pub least: usize,
    pub most: usize,
}

/// Whether events are rows of tables. For several events, the greatest value counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Rows {
    None,
    Valid,
    /// They are valid, and one has an attribute with the name of a due time.
    Timed,
    BadKey,
}

impl Rows {
    pub fn of(event: &EventView<'_>) -> Self {
        let row = RowChange::find(event.topic, event.attributes, event.body);
        match row {
            None => Self::None,
            Some(row) if check_key(row.key).is_err() => Self::BadKey,
            Some(row) => row.time.map_or(Self::Valid, |_| Self::Timed),
        }
    }

    pub const fn are_valid(self) -> bool {
        matches!(self, Self::Valid | Self::Timed)
    }
}

/// A consumer's new position, with its outputs.
pub struct AdvanceFrame {
    pub request_id: u64,
    /// See [`Advance::next_sequence`](tercet_core::protocol::client::Advance::next_sequence).
    pub next_sequence: Sequence,
    pub position: Offset,
    pub attempts: u32,
    pub is_outage: bool,
    pub suspects: Suspects,
    /// The outputs stay in one entry. There may be none.
    pub outputs: PublishFrame,
}

/// Dispatcher to batcher.
pub enum BatcherRequest {
    /// Events to append.
    Publish(PublishFrame),
    /// Events whose client waits for the replies of the service with this name.
    Call(PublishFrame, Arc<str>),
    /// One row, and the version that its key must have.
    PublishIf(PublishFrame, Offset),
    /// A transaction.
    PublishTogether(PublishFrame, Arc<[Condition]>),
    Advance(AdvanceFrame),
    /// A connection that has opened this consumer, or sent its positions, has closed.
    ConsumerClosed {
        connection: ConnectionId,
        consumer: ProducerId,
    },
    /// A connection for publishing has closed.
    PublisherClosed(ConnectionId),
    /// Any other message, as the client has sent it. The dispatcher has checked that it can be decoded and is allowed.
    Message {
        connection: ConnectionId,
        /// The client, if it may not do everything.
        limited: Option<Arc<LimitedClient>>,
        protocol: Protocol,
        header: FrameHeader,
        payload: Vec<u8>,
    },
}

impl BatcherRequest {
    pub fn message(
        connection: ConnectionId,
        limited: Option<Arc<LimitedClient>>,
        protocol: Protocol,
        frame: Frame<'_>,
    ) -> Self {
        let payload = frame.payload.to_vec();
        Self::Message { connection, limited, protocol, header: frame.header, payload }
    }
}

/// Batcher to dispatcher.
pub enum BatcherReply {
    /// Events are committed, now or earlier.
    Ack { connection: ConnectionId, run: AckRun },
    /// Like `Ack`, but from a follower, which has not received these events from the client. The service sends the reply to a call.
    Answer { connection: ConnectionId, run: AckRun, is_call: bool },
    /// Where the time of a batch went. Follows its acknowledgements.
    Measured {
        /// The times of its first event, without the last stage.
        times: EventTimes,
        committed_ns: u64,
    },
    /// An event was refused. Neither it nor the events after it in its frame were appended.
    PublishError {
        connection: ConnectionId,
        producer_id: ProducerId,
        /// The first refused sequence.
        sequence: Sequence,
        /// Number of refused events.
        count: u16,
        code: PublishErrorCode,
        /// Replaces the usual text of the code.
        text: Option<Box<str>>,
    },
    /// A request was refused.
    RequestError { connection: ConnectionId, request_id: u64, code: RequestErrorCode, text: Box<str> },
    /// A producer or a consumer was opened.
    Opened { connection: ConnectionId, opened: Box<ServerMessage<'static>> },
    /// An answer whose form depends on the client's protocol.
    Versioned { connection: ConnectionId, message: Box<ServerMessage<'static>> },
    /// Any other answer.
    Message {
        connection: ConnectionId,
        /// The encoded message.
        frame: Vec<u8>,
    },
    /// This node is not the leader (any more). The client must resend its unacknowledged events.
    NotLeader { connection: ConnectionId },
    /// A new term or leader.
    Leadership { term: Term, leader: Option<NodeId> },
    /// This many bytes of publish frames return to the dispatcher's budget.
    Taken { bytes: usize },
    /// This node may run on a copy, or was removed, so it closes the connections of publishers and subscribers.
    CloseClients,
}

impl BatcherReply {
    pub fn message(connection: ConnectionId, message: &ServerMessage<'_>) -> Self {
        let mut frame = Vec::new();
        message.encode(GroupId(0), &mut frame);
        Self::Message { connection, frame }
    }

    /// A status with the counters of all agents, and the texts of the supervisor.
    pub fn status(
        connection: ConnectionId,
        status: StatusReply<'static>,
        mut texts: Vec<StatusText>,
        registry: &Counters,
    ) -> Self {
        let counters = registry.snapshot().into_iter().take(COUNTERS_MAX);
        let counters = counters.map(|(name, value)| Counter { name: name.into(), value }).collect();
        texts.extend(registry.texts());
        let status = Box::new(StatusReply { counters, ..status });
        Self::message(connection, &ServerMessage::Status { status, texts })
    }
}

/// Batcher to a peer's sender.
pub enum SenderCommand {
    /// An `Append` message with its entries.
    Append {
        /// The leader's term.
        term: Term,
        /// The entry before the first.
        prev: EntryId,
        /// Chain value of that entry.
        prev_chain: u64,
        /// The leader's commit index.
        commit: LogIndex,
        /// The follower must answer at once.
        wants_reply: bool,
        /// Contiguous entries from `prev.index + 1`.
        entries: Vec<Entry>,
    },
    /// Any other Raft message.
    Message(Message),
    Report(Report),
    /// A part of a checkpoint: `image[chunk.position..end]`.
    Checkpoint {
        /// Identifies the checkpoint and the part.
        chunk: CheckpointChunk,
        image: Arc<Vec<u8>>,
        /// End of the part (exclusive).
        end: usize,
    },
    /// A message about damaged entries.
    Repair {
        message: RepairMessage,
        /// The entries, if the message is an answer.
        entries: Vec<Entry>,
    },
    /// Close the stream: the node at its other end is no longer a member.
    Disconnect,
}

/// Sender to batcher: the outbound stream to that peer closed, or there is a new one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LinkState {
    /// The peer at the other end of the new stream. `None`: the stream has closed.
    pub connected: Option<PeerIdentity>,
}

/// Ack receiver to batcher: one message of the peer, with verified entries. The batcher decides by the incarnation
/// whether it counts.
pub struct PeerMessage {
    /// The peer's incarnation, from the handshake of the stream.
    pub incarnation: Incarnation,
    pub body: PeerMessageBody,
}

/// The content of a peer's message.
pub enum PeerMessageBody {
    /// The peer remembers a later start of this node.
    RolledBack,
    Raft {
        message: Message,
        /// For an Append: the chain value at `prev`.
        prev_chain: u64,
        /// For an Append: its entries.
        entries: Vec<Entry>,
    },
    /// With the start of the peer that has sent it.
    Report(Report, StartId),
    /// A part of a leader's checkpoint.
    Checkpoint {
        /// Identifies the checkpoint and the part.
        chunk: CheckpointChunk,
        bytes: Vec<u8>,
    },
    /// A message about damaged entries.
    Repair {
        message: RepairMessage,
        /// The entries, if the message is an answer.
        entries: Vec<Entry>,
    },
}

/// A log that restarts from a leader's checkpoint.
pub struct Installation {
    pub order: CheckpointRequest,
    /// The entry that the log continues from: the checkpoint's last entry or one before it.
    pub base: LogBase,
    /// Number of truncations so far, including this one (PITFALLS 28).
    pub generation: u64,
}

/// Batcher to log writer, in order.
pub enum LogCommand {
    Append(Entry),
    /// Remove this entry and all after it.
    TruncateFrom {
        first_removed: LogIndex,
        /// Number of truncations so far (PITFALLS 28).
        generation: u64,
    },
    /// Make the hard state durable. This happens in `memory` clusters too.
    HardState {
        /// Number of this write, for [`LogEvent::HardStateFlushed`].
        write_id: u64,
        state: StoredHardState,
    },
    /// From now on, start a new segment before an entry by whose log time the first event of the current segment is older
    /// than this. `None`: only when a segment is full.
    LimitSegmentAge(Option<u64>),
    /// Delete a file that only waits to be used, because the archive needs its space.
    FreeSpace,
    /// Start a new segment before the next entry.
    EndSegment,
    /// Remove the copies of erased events from recycled files.
    Purge(PurgeRequest),
    /// Set disk space aside for the archive, or release it.
    Reserve(ReservePlan),
    /// Store a note for the archive, before the installation that follows.
    NoteReplacedLog(ReplacedLog),
    /// Write a checkpoint of the entries appended so far, in the background.
    Checkpoint {
        request: Box<CheckpointRequest>,
        /// Disk space is short, so it gets no pauses.
        is_urgent: bool,
    },
    /// Restart the log from a checkpoint.
    Install(Box<Installation>),
}

/// Log writer to batcher.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogEvent {
    /// How far the log is written (page cache) and flushed (fdatasync returned).
    Progress {
        /// Number of truncations that the writer has carried out.
        generation: u64,
        /// Last index in the page cache.
        written: LogIndex,
        /// Last index on the disk.
        flushed: LogIndex,
    },
    /// Entries up to `last` are stable in the mapped tail. They are not written yet, so the reader lacks them.
    InTail { generation: u64, last: LogIndex },
    /// Hard-state writes are durable up to this one.
    HardStateFlushed {
        /// Number of the newest durable write.
        write_id: u64,
    },
    /// The log continues in a new segment.
    SegmentStarted(SegmentStart),
    /// The ordered checkpoint is durable.
    CheckpointWritten,
    /// The checkpoint waits for disk space. A later checkpoint may replace it, and may have a trim that frees some.
    CheckpointRefused,
    /// The disk accepts no more log for this reason (`DiskErrorKind::is_refusal`). `None`: it does again. The writer
    /// continues where it stopped, so nothing is lost.
    Refusal(Option<DiskErrorKind>),
    /// The reserve of disk space lacks its full size, for this reason. `None`: the reserve is complete again.
    ReserveRefusal(Option<DiskErrorKind>),
}

/// Why entries are read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CatchUpPurpose {
    /// The peer needs entries that the batcher no longer has in memory.
    Replication,
    /// The peer's own copies are damaged.
    Repair {
        /// Number of the peer's question.
        question: u64,
        asked_last: LogIndex,
    },
    /// A client makes a backup.
    Backup(ReplyTo),
    /// A client asks for the first event that was written at this time or later. The other fields of the request don't count,
    /// except `upto`.
    Time {
        reply_to: ReplyTo,
        unix_ns: u64,
        /// The times of earlier events don't count.
        start: Offset,
        /// The answer if there is no such event.
        next_offset: Offset,
    },
}

/// Batcher to reader: entries for a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CatchUpRequest {
    /// Why the peer needs them.
    pub purpose: CatchUpPurpose,
    /// The peer's node id; for a backup this node's.
    pub peer: NodeId,
    pub first: LogIndex,
    pub upto: LogIndex,
    /// Approximate limit of the answer.
    pub bytes_max: usize,
}

/// Reader to batcher.
pub struct CatchUpReply {
    /// Copied from the request.
    pub purpose: CatchUpPurpose,
    /// Copied from the request.
    pub peer: NodeId,
    /// Copied from the request.
    pub first: LogIndex,
    /// Contiguous entries from `first` (at least one), or the error.
    pub entries: Result<Vec<Entry>, ReadError>,
}

/// Batcher to reader, and back with the results: find the oldest event that waits for each of these consumers.
#[derive(Debug)]
pub struct WaitingSearch {
    pub purpose: SearchPurpose,
    pub consumers: Vec<SearchedConsumer>,
    /// Last index to read. It is committed.
    pub upto: LogIndex,
    /// The first event that doesn't count.
    pub end: Offset,
    pub log_time_ns: u64,
}

#[derive(Debug)]
pub enum SearchPurpose {
    Client(ReplyTo),
    Metrics,
    /// A program opens the consumer with another filter.
    TopicChange {
        old_filter: String,
        new_filter: String,
    },
}

#[derive(Debug)]
pub struct SearchedConsumer {
    pub name: String,
    /// The entry that has created a plain consumer.
    pub created: LogIndex,
    pub filter: TopicFilter,
    /// The topics of this filter don't count. Then no other consumer of the search has the same `filter`.
    pub except: Option<TopicFilter>,
    /// One for each partition.
    pub positions: Vec<Offset>,
    /// The reader has found no event before this one.
    pub next: Offset,
    pub passing: Passing,
    /// The reader searches only for consumers whose result is `Searching`, and replaces that result when it has finished.
    pub result: Waiting,
}

/// Batcher to reader.
pub enum ArchiveTask {
    /// Look for work, and report.
    Tick {
        log_time_ns: u64,
        /// This node has applied all that its leader has committed, and has no other entry.
        is_caught_up: bool,
    },
    Ask(ArchiveAsker, ArchiveQuery),
    /// The answer to [`ArchiveEvent::Fetch`].
    Piece(Box<Piece>),
    /// A peer wants the topic list that ends at this place.
    CopyList {
        peer: NodeId,
        end: Place,
    },
    /// The answer to [`ArchiveEvent::WantedList`].
    List(Box<CopiedList>),
}

#[derive(Clone, Copy, Debug)]
pub enum ArchiveAsker {
    Client(ReplyTo),
    /// A peer, and the first offset that the peer wants.
    Peer(NodeId, Offset),
}

pub enum ArchiveQuery {
    /// A step back of the clocks up to the first stored event of `recorded`.
    ClockStep {
        question: StepQuestion,
        recorded: Span,
    },
    /// The first event of the span that was written at this time or later.
    Time {
        span: Span,
        unix_ns: u64,
    },
    /// The first stored event of a filter that was written at this time or later, and which events since then are missing.
    StoredSince {
        filter: String,
        log_start: Offset,
        unix_ns: u64,
    },
    Topics {
        filter: TopicFilter,
        limited: Option<Arc<LimitedClient>>,
        span: Span,
    },
    Events(PieceRequest),
    /// The end of the events from before this log time.
    Older {
        log_time_ns: u64,
    },
}

pub const fn answer_clock_step(step: Option<ClockStep>) -> ArchiveAnswer {
    match step {
        Some(ClockStep { offset, from_unix_ns, to_unix_ns }) => {
            ArchiveAnswer::ClockStep { offset, from_unix_ns, to_unix_ns }
        }
        None => ArchiveAnswer::ClockStep { offset: Offset::ZERO, from_unix_ns: 0, to_unix_ns: 0 },
    }
}

/// Reader to batcher.
pub enum ArchiveEvent {
    Report {
        /// `None`: the reader doesn't know yet what the archive has.
        report: Option<ArchiveReport>,
        purged: Purged,
        /// For each rule: the offset before which its events are too old.
        aged: Vec<Offset>,
        /// Why the reader can't write the archive.
        failure: Option<DiskErrorKind>,
        /// A step has failed since the last report. Otherwise `failure` can be old, because the archive waits for something else.
        has_just_failed: bool,
    },
    /// Get this from a peer. `turn` counts the requests that have failed.
    Fetch {
        request: PieceRequest,
        turn: usize,
    },
    Answer(ArchiveAsker, Result<ArchiveAnswer, String>),
    /// The end of the topic list that the reader wants from a peer now.
    WantedList(Option<Place>),
    /// The answer to [`ArchiveTask::CopyList`].
    List(NodeId, Box<CopiedList>),
}
