//! The messages of release 0.5 whose form differs from today's.
//!
//! A rolling upgrade mixes two releases, so nodes and clients speak both protocols. If they handled both forms of a message, each release
//! would add cases to all of them. So they know only today's messages, and this file converts at the socket, in both directions.
//!
//! Release 0.5 has several messages for one job. It knows no jumps of the offsets, no sums, no rules for ids, no protected
//! bindings, no count of crashes, and no entries with more than 64 events. All other messages have the same bytes in both protocols. The
//! next release empties this file (see `CONTRIBUTING.md`).

mod status;

use super::archive::{ArchiveAnswer, ArchiveChange, ArchiveQuestion};
use super::client::{
    ADDRESS_BYTES_MAX, AckKind, Advance, ClientMessage, ConsumerOpened, FILTER_BYTES_MAX, IdsChange, Opening,
    ProducerOpened, PublishErrorCode, ReadKind, RequestErrorCode, ServerMessage, StatusReply, Subscribe,
    SubscribeFrom, SubscribeMode, SubscriptionError, SubscriptionErrorCode, Suspects, TableRead,
};
use super::frame::{
    Field, Fields, Frame, FrameWriter, Protocol, ProtocolError, Variants, wire_enum, wire_messages,
    wire_struct,
};
use crate::base::bytes::ByteWriter;
use crate::base::ids::{Epoch, GroupId, NodeId, Offset, ProducerId, Sequence};
use crate::base::limits::{
    BATCH_EVENTS_MAX, KEY_BYTES_MAX, PREVIOUS_RELEASE, PRODUCER_NAME_BYTES_MAX, TOPIC_BYTES_MAX,
};
use crate::entry::{Passing, Replay, Span};

/// Most consumers in one search for waiting events. The client asks again for the others.
const SEARCHED_MAX: usize = 64;

mod kind {
    pub use crate::protocol::frame::kind::{
        ADD_MEMBER, ADVANCE, CONSUMER_OPENED, FIND_WAITING, OPEN_CONSUMER, OPEN_PRODUCER, PRODUCER_OPENED,
        READ_TABLE, STATUS_REPLY, SUBSCRIBE,
    };

    pub const OPEN_ANONYMOUS_PRODUCER: u8 = 0x4a;
    pub const OPEN_WITH_FILTER: u8 = 0x6d;
    pub const SET_IDS_MAX: u8 = 0x6f;
    pub const OPEN_WITH_STATE: u8 = 0x73;
    pub const SUBSCRIBE_KEYS: u8 = 0x74;
    pub const ADD_STANDBY: u8 = 0x75;
    pub const SUBSCRIBE_STORED: u8 = 0x78;
    pub const PLACE_CONSUMER: u8 = 0x79;
}

wire_messages! {
    /// A request as release 0.5 encodes it.
    enum Request<'a> {
        OPEN_PRODUCER => OpenProducer { request_id: u64, name: &'a str as name(PRODUCER_NAME_BYTES_MAX) },
        OPEN_ANONYMOUS_PRODUCER => OpenAnonymous { request_id: u64, name: &'a str as name(PRODUCER_NAME_BYTES_MAX) },
        SUBSCRIBE => Subscribe(start: Start<'a>),
        SUBSCRIBE_KEYS => SubscribeKeys { start: Start<'a>, prefix: &'a [u8] as bytes(KEY_BYTES_MAX) },
        SUBSCRIBE_STORED => SubscribeStored { start: Start<'a>, passing: Passing, passes_timers: bool },
        ADD_MEMBER => AddMember(member: NewMember<'a>),
        ADD_STANDBY => AddStandby(member: NewMember<'a>),
        /// A reset without events to pass.
        OPEN_CONSUMER => ResetConsumer { consumer: Consumer<'a>, position: Offset },
        OPEN_WITH_FILTER => OpenWithFilter { consumer: Consumer<'a>, filter: &'a str as name(FILTER_BYTES_MAX) },
        OPEN_WITH_STATE => OpenWithState {
            consumer: Consumer<'a>,
            filter: &'a str as name(FILTER_BYTES_MAX),
            table: &'a str as name(TOPIC_BYTES_MAX),
        },
        /// Creates a consumer. Without `is_new`, it is a reset with events to pass, and the later fields are empty.
        PLACE_CONSUMER => PlaceConsumer {
            consumer: Consumer<'a>,
            position: Offset,
            passing: Passing,
            is_new: bool,
            is_shared: bool,
            filter: &'a str as name(FILTER_BYTES_MAX),
            table: &'a str as name(TOPIC_BYTES_MAX),
        },
        ADVANCE => Advance(advance: CountedAdvance<'a>),
        FIND_WAITING => FindWaiting { request_id: u64, names: &'a str as name(SEARCHED_MAX * (PRODUCER_NAME_BYTES_MAX + 1)) },
        SET_IDS_MAX => SetIdsMax { request_id: u64, ids_max: u32 },
        READ_TABLE => ReadTable {
            request_id: u64,
            is_current: bool,
            offset: Offset,
            kind: TableReadKind,
            table: &'a str as name(TOPIC_BYTES_MAX),
            key: &'a [u8] as bytes(KEY_BYTES_MAX),
            after: &'a [u8] as bytes(KEY_BYTES_MAX),
            bytes_max: u32,
        },
    }
}

wire_messages! {
    /// A reply as release 0.5 encodes it.
    enum Reply<'a> {
        STATUS_REPLY => Status(status: Box<StatusReply<'a>>),
        PRODUCER_OPENED => ProducerOpened { request_id: u64, producer_id: ProducerId, epoch: Epoch, next_sequence: Sequence },
        CONSUMER_OPENED => ConsumerOpened {
            request_id: u64,
            producer_id: ProducerId,
            epoch: Epoch,
            next_sequence: Sequence,
            position: Offset,
            attempts: u32,
        },
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Start<'a> {
    subscription: u32,
    from: SubscribeFrom,
    credit_bytes: u32,
    filter: &'a str,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct NewMember<'a> {
    request_id: u64,
    node: NodeId,
    client: &'a str,
    peer: &'a str,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Consumer<'a> {
    request_id: u64,
    name: &'a str,
}

/// Release 0.5 has no suspects: its `attempts` include the attempt that is about to begin, which its leader subtracts unless the program
/// crashes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct CountedAdvance<'a>(Advance<'a>);

impl<'a> Field<'a> for CountedAdvance<'a> {
    fn put(&self, out: &mut impl ByteWriter) {
        let attempts = self.0.attempts.saturating_add((self.0.suspects == Suspects::Event).into());
        Advance { attempts, ..self.0 }.put_position_and_outputs(out);
    }

    fn read(f: &mut Fields<'a>, _: &'static str) -> Result<Self, ProtocolError> {
        let advance = Advance::read_position_and_outputs(f)?;
        Ok(Self(match advance.attempts.checked_sub(1) {
            Some(attempts) => Advance { attempts, suspects: Suspects::Event, ..advance },
            None => advance,
        }))
    }
}

wire_struct!(Start<'a> { subscription, from, credit_bytes, filter: name(FILTER_BYTES_MAX) });
wire_struct!(NewMember<'a> { request_id, node, client: address(ADDRESS_BYTES_MAX), peer: address(ADDRESS_BYTES_MAX) });
wire_struct!(Consumer<'a> { request_id, name: name(PRODUCER_NAME_BYTES_MAX) });

wire_enum! {
    /// Today's kinds have the same codes, so a client sends them unchanged.
    TableReadKind {
        /// A page without due times. An answer says whether it has them, so the client can decode one with due times too.
        PlainPage = 3,
        Tables = 4,
        Owners = 5,
        Row = 6,
        Page = 7,
        Timers = 8,
    }
}

impl<'a> Request<'a> {
    /// `None`: the message has the same form in both protocols.
    fn of(message: &ClientMessage<'a>) -> Option<Self> {
        Some(match *message {
            ClientMessage::OpenProducer { request_id, name, is_anonymous: false } => {
                Self::OpenProducer { request_id, name }
            }
            ClientMessage::OpenProducer { request_id, name, is_anonymous: true } => {
                Self::OpenAnonymous { request_id, name }
            }
            ClientMessage::Subscribe(Subscribe { subscription, from, credit_bytes, filter, mode }) => {
                let start = Start { subscription, from, credit_bytes, filter };
                match mode {
                    SubscribeMode::Complete => Self::Subscribe(start),
                    SubscribeMode::Stored { passing } | SubscribeMode::Selected { passing, .. } => {
                        Self::SubscribeStored { start, passing, passes_timers: matches!(filter, "" | "*") }
                    }
                    SubscribeMode::Keys { prefix } => Self::SubscribeKeys { start, prefix },
                }
            }
            ClientMessage::AddMember { request_id, node, client, peer, is_standby } => {
                let member = NewMember { request_id, node, client, peer };
                if is_standby { Self::AddStandby(member) } else { Self::AddMember(member) }
            }
            ClientMessage::OpenConsumer { request_id, name, opening } => {
                Self::of_opening(Consumer { request_id, name }, opening)?
            }
            ClientMessage::Advance(advance) => Self::Advance(CountedAdvance(advance)),
            ClientMessage::FindWaiting { request_id, names } => {
                let end = names.match_indices('\n').nth(SEARCHED_MAX - 1).map_or(names.len(), |(at, _)| at);
                Self::FindWaiting { request_id, names: &names[..end] }
            }
            ClientMessage::ChangeIds {
                request_id,
                change: IdsChange::Defaults { age_ns: 0, ids_max, total: 0 },
            } => Self::SetIdsMax { request_id, ids_max },
            _ => return None,
        })
    }

    fn of_opening(consumer: Consumer<'a>, opening: Opening<'a>) -> Option<Self> {
        Some(match opening {
            Opening::Rewind { .. } | Opening::Rebind { .. } => return None,
            Opening::Continue { filter, table: "" } => Self::OpenWithFilter { consumer, filter },
            Opening::Continue { filter, table } => Self::OpenWithState { consumer, filter, table },
            // Release 0.5 takes its plain reset to offset zero for no reset at all. It refuses the other form, as today's nodes do.
            Opening::Reset { position, passing } if passing.is_none() && position > Offset::ZERO => {
                Self::ResetConsumer { consumer, position }
            }
            Opening::Reset { position, passing } => Self::PlaceConsumer {
                consumer,
                position,
                passing,
                is_new: false,
                is_shared: false,
                filter: "",
                table: "",
            },
            Opening::Create { position, passing, is_shared, filter, table } => {
                Self::PlaceConsumer { consumer, position, passing, is_new: true, is_shared, filter, table }
            }
        })
    }

    fn into_message(self) -> ClientMessage<'a> {
        let subscribe = |Start { subscription, from, credit_bytes, filter }, mode| {
            ClientMessage::Subscribe(Subscribe { subscription, from, credit_bytes, filter, mode })
        };
        let add = |NewMember { request_id, node, client, peer }, is_standby| ClientMessage::AddMember {
            request_id,
            node,
            client,
            peer,
            is_standby,
        };
        let open = |Consumer { request_id, name }, opening| ClientMessage::OpenConsumer {
            request_id,
            name,
            opening,
        };
        match self {
            Self::OpenProducer { request_id, name } => {
                ClientMessage::OpenProducer { request_id, name, is_anonymous: false }
            }
            Self::OpenAnonymous { request_id, name } => {
                ClientMessage::OpenProducer { request_id, name, is_anonymous: true }
            }
            Self::Subscribe(start) => subscribe(start, SubscribeMode::Complete),
            Self::SubscribeKeys { start, prefix } => subscribe(start, SubscribeMode::Keys { prefix }),
            Self::SubscribeStored { start, passing, .. } => {
                subscribe(start, SubscribeMode::Stored { passing })
            }
            Self::AddMember(member) => add(member, false),
            Self::AddStandby(member) => add(member, true),
            Self::ResetConsumer { consumer, position } => {
                open(consumer, Opening::Reset { position, passing: Passing::NONE })
            }
            Self::OpenWithFilter { consumer, filter } => {
                open(consumer, Opening::Continue { filter, table: "" })
            }
            Self::OpenWithState { consumer, filter, table } => {
                open(consumer, Opening::Continue { filter, table })
            }
            Self::PlaceConsumer { consumer, position, passing, is_new: false, .. } => {
                open(consumer, Opening::Reset { position, passing })
            }
            Self::PlaceConsumer { consumer, position, passing, is_new: true, is_shared, filter, table } => {
                open(consumer, Opening::Create { position, passing, is_shared, filter, table })
            }
            Self::Advance(CountedAdvance(advance)) => ClientMessage::Advance(advance),
            Self::FindWaiting { request_id, names } => ClientMessage::FindWaiting { request_id, names },
            Self::SetIdsMax { request_id, ids_max } => ClientMessage::ChangeIds {
                request_id,
                change: IdsChange::Defaults { age_ns: 0, ids_max, total: 0 },
            },
            Self::ReadTable { request_id, is_current, offset, kind, table, key, after, bytes_max } => {
                // Only the plain page has no code today.
                let kind = ReadKind::from_code(kind.code()).unwrap_or(ReadKind::Page);
                let read = TableRead { kind, table, key, after, bytes_max };
                ClientMessage::ReadTable { request_id, is_current, offset, read }
            }
        }
    }
}

impl<'a> Reply<'a> {
    fn into_message(self) -> ServerMessage<'a> {
        match self {
            Self::Status(mut status) => {
                let texts = status::take_texts(&mut status.counters);
                ServerMessage::Status { status, texts }
            }
            Self::ProducerOpened { request_id, producer_id, epoch, next_sequence } => {
                ServerMessage::ProducerOpened(ProducerOpened {
                    request_id,
                    producer_id,
                    epoch,
                    next_sequence,
                    marks: Vec::new(),
                })
            }
            Self::ConsumerOpened { request_id, producer_id, epoch, next_sequence, position, attempts } => {
                ServerMessage::ConsumerOpened(ConsumerOpened {
                    request_id,
                    producer_id,
                    epoch,
                    next_sequence,
                    position,
                    attempts,
                    crashes: 0,
                    is_outage: false,
                    replay: Replay::default(),
                })
            }
        }
    }
}

impl Protocol {
    /// Appends a client's message as one frame of this protocol.
    ///
    /// # Panics
    /// Like [`ClientMessage::encode`].
    pub fn encode_request(self, message: &ClientMessage<'_>, group: GroupId, out: &mut Vec<u8>) {
        let released = if self == Self::Previous { Request::of(message) } else { None };
        let Some(request) = released else { return message.encode(group, out) };
        let mut frame = FrameWriter::begin(out, request.wire_code(), group);
        request.put_fields(&mut frame);
        frame.finish();
    }

    /// Why a client must not send this message to a node of this protocol, which would close the connection.
    pub fn explain_unknown_request(self, message: &ClientMessage<'_>) -> Option<String> {
        let feature = match message {
            _ if self != Self::Previous => return None,
            ClientMessage::ListIds { .. } | ClientMessage::ChangeIds { .. }
                if Request::of(message).is_none() =>
            {
                "rules for ids"
            }
            ClientMessage::GetBinding { .. }
            | ClientMessage::OpenConsumer {
                opening: Opening::Rewind { .. } | Opening::Rebind { .. }, ..
            } => "retries, and changes of a consumer's topics or state,",
            ClientMessage::Call { .. } => "calls",
            ClientMessage::AskArchive { question: ArchiveQuestion::Rules { .. }, .. }
            | ClientMessage::ChangeArchive { change: ArchiveChange::DeleteTopic { .. }, .. } => {
                "deletions of topics"
            }
            ClientMessage::PublishPart { .. } => "consecutive offsets",
            ClientMessage::CompareStates { .. } => "comparisons and snapshots on request",
            ClientMessage::Advance(advance) if usize::from(advance.event_count) > BATCH_EVENTS_MAX => {
                "events with more than 64 outputs"
            }
            _ => return None,
        };
        Some(format!(
            "{feature} need cluster version 10; upgrade all nodes from {PREVIOUS_RELEASE}, and remove `cluster_version_max`"
        ))
    }

    /// Appends a node's message as one frame of this protocol.
    pub fn encode_reply(self, message: &ServerMessage<'_>, group: GroupId, out: &mut Vec<u8>) {
        let reply = match *message {
            _ if self != Self::Previous => return message.encode(group, out),
            ServerMessage::Status { ref status, ref texts } => {
                let counters = status::add_texts(&status.counters, texts);
                Reply::Status(Box::new(StatusReply { counters, ..(**status).clone() }))
            }
            ServerMessage::ProducerOpened(ProducerOpened {
                request_id,
                producer_id,
                epoch,
                next_sequence,
                ..
            }) => Reply::ProducerOpened { request_id, producer_id, epoch, next_sequence },
            ServerMessage::ConsumerOpened(ConsumerOpened {
                request_id,
                producer_id,
                epoch,
                next_sequence,
                position,
                attempts,
                ..
            }) => Reply::ConsumerOpened { request_id, producer_id, epoch, next_sequence, position, attempts },
            _ => return message.encode(group, out),
        };
        let mut frame = FrameWriter::begin(out, reply.wire_code(), group);
        reply.put_fields(&mut frame);
        frame.finish();
    }

    /// Decodes a node's message from a frame of this protocol.
    #[inline]
    pub fn decode_reply(self, frame: Frame<'_>) -> Result<ServerMessage<'_>, ProtocolError> {
        if self == Self::Previous
            && matches!(frame.header.kind, kind::PRODUCER_OPENED | kind::CONSUMER_OPENED | kind::STATUS_REPLY)
        {
            let mut f = Fields::without_tail(&frame)?;
            if let Some(reply) = Reply::read_fields(frame.header.kind, &mut f)? {
                f.finish()?;
                return Ok(reply.into_message());
            }
        }
        ServerMessage::decode(frame)
    }

    /// For a client of release 0.5, each event with a known id is a duplicate.
    #[inline]
    pub fn convert_ack(self, kind: AckKind) -> AckKind {
        if kind == AckKind::IdReused && self == Self::Previous { AckKind::DuplicateId } else { kind }
    }

    /// A client of release 0.5 retries after `TablesFull`, and shows the text.
    pub fn convert_refusal(self, code: PublishErrorCode) -> PublishErrorCode {
        if code == PublishErrorCode::IdsFull && self == Self::Previous {
            PublishErrorCode::TablesFull
        } else {
            code
        }
    }

    /// Whether a client knows that a retry is only for one consumer. One of release 0.5 gets no retry, and may publish none.
    pub const fn knows_retries(self) -> bool {
        !matches!(self, Self::Previous)
    }

    /// Whether a subscriber can get whole entries. One of release 0.5 can't decode large entries, and would not skip the events that are
    /// not for it. So it gets runs of the selected events.
    pub const fn takes_entries(self) -> bool {
        !matches!(self, Self::Previous)
    }

    /// The reply to a question about the stored events, if its offset follows lost ones.
    pub fn answer_lost_start(self, request_id: u64, skipped: Span, text: &str) -> ServerMessage<'_> {
        match self {
            Self::Previous => {
                ServerMessage::RequestError { request_id, code: RequestErrorCode::NotAllowed, text }
            }
            _ => {
                ServerMessage::ArchiveReply { request_id, answer: Box::new(ArchiveAnswer::Lost { skipped }) }
            }
        }
    }

    /// Appends the error of a subscription as one frame of this protocol.
    pub fn encode_subscription_error(self, error: SubscriptionError<'_>, group: GroupId, out: &mut Vec<u8>) {
        let code = match error.code {
            // At this code, a client of release 0.5 ends, and shows the text.
            SubscriptionErrorCode::Lost { .. } if self == Self::Previous => SubscriptionErrorCode::NotAllowed,
            code => code,
        };
        ServerMessage::SubscriptionError(SubscriptionError { code, ..error }).encode(group, out);
    }

    /// Decodes a client's message from a frame of this protocol.
    pub fn decode_request(self, frame: Frame<'_>) -> Result<ClientMessage<'_>, ProtocolError> {
        if self == Self::Previous {
            let mut f = Fields::without_tail(&frame)?;
            if let Some(request) = Request::read_fields(frame.header.kind, &mut f)? {
                f.finish()?;
                return Ok(request.into_message());
            }
        }
        ClientMessage::decode(frame)
    }
}
