//! The messages between a node and the process of its service, its *child*.
//!
//! The node sends tasks, and the child answers each in order. A frame has the size of its payload (`u32`), its kind (one byte), and the
//! payload. The node doesn't trust its child, so each decoder accepts any bytes.

use std::io::{self, ErrorKind};
use std::ops::Range;

use super::client::{ReplyKind, ReplyView};
use crate::base::bytes::{ByteReader, ByteWriter};
pub use crate::base::duplex::Duplex;
use crate::base::ids::{LogIndex, Offset, Sequence};
use crate::base::limits::{REPLY_BYTES_MAX, SERVICE_OUTPUTS_BYTES_MAX};
use crate::entry::{EventView, parse_event};

/// It changes whenever a release changes these messages, or the outputs that the library computes.
pub const CHILD_PROTOCOL: u16 = 1;
/// The bytes of a state in one frame.
pub const STATE_FRAME_BYTES: usize = 256 << 10;

const HEADER_BYTES: usize = 5;
const PAYLOAD_BYTES_MAX: usize = SERVICE_OUTPUTS_BYTES_MAX + REPLY_BYTES_MAX + 64;
const READ_BYTES: usize = 64 << 10;

/// An event for a service.
#[derive(Clone, Copy)]
pub struct Input<'a> {
    pub offset: Offset,
    pub index: LogIndex,
    pub written_unix_ns: u64,
    pub producer: &'a str,
    pub event: EventView<'a>,
    /// The event is older than the service.
    pub is_replayed: bool,
    /// An operator has ordered that the event fails.
    pub is_skipped: bool,
    pub rules: Rules,
}

/// An event must have the same result in each later release. So the log says from where on a new rule applies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Rules {
    /// A service of release 0.5, until its first `compare` entry.
    WithoutCalls,
    /// The service replies to calls, and can have more outputs.
    WithCalls,
    /// From the service's first tick on, a rejected call has no dead letter.
    WithFinalRejections,
}

pub enum ToChild<'a> {
    Hello {
        protocol: u16,
        spins: bool,
        name: &'a str,
    },
    /// The next event's first output has this sequence.
    Continue(Sequence),
    Apply(Input<'a>),
    Query(&'a [u8]),
    Hash,
    Save,
    /// A part of the state for the next `Load`.
    State(&'a [u8]),
    Load,
}

pub enum FromChild<'a> {
    Hello {
        protocol: u16,
        version: &'a str,
    },
    Applied {
        reply: ReplyView<'a>,
        outputs: &'a [u8],
    },
    Answer(&'a [u8]),
    Hash(Option<u64>),
    /// A part of the saved state.
    State(&'a [u8]),
    /// The state is saved or loaded.
    Done,
    /// A query, a save or a load has failed.
    Failed(&'a str),
}

fn put_frame(out: &mut Vec<u8>, kind: u8, parts: &[&[u8]]) {
    out.put_u32(parts.iter().map(|part| part.len()).sum::<usize>() as u32);
    out.put_u8(kind);
    parts.iter().for_each(|part| out.put(part));
}

impl<'a> ToChild<'a> {
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Hello { protocol, spins, name } => {
                put_frame(out, 1, &[&protocol.to_le_bytes(), &[(*spins).into()], name.as_bytes()]);
            }
            Self::Continue(sequence) => put_frame(out, 2, &[&sequence.0.to_le_bytes()]),
            Self::Apply(input) => {
                let numbers = [input.offset.0, input.index.0, input.written_unix_ns].map(u64::to_le_bytes);
                let small = [
                    input.is_replayed.into(),
                    input.is_skipped.into(),
                    input.rules as u8,
                    input.producer.len() as u8,
                ];
                put_frame(
                    out,
                    3,
                    &[numbers.as_flattened(), &small, input.producer.as_bytes(), input.event.encoded],
                );
            }
            Self::Query(request) => put_frame(out, 4, &[request]),
            Self::Hash => put_frame(out, 5, &[]),
            Self::Save => put_frame(out, 6, &[]),
            Self::State(bytes) => put_frame(out, 7, &[bytes]),
            Self::Load => put_frame(out, 8, &[]),
        }
    }

    /// `frame` begins with its kind.
    pub fn decode(frame: &'a [u8]) -> Option<Self> {
        let mut reader = ByteReader::new(frame);
        Some(match reader.u8().ok()? {
            1 => Self::Hello {
                protocol: reader.u16().ok()?,
                spins: reader.u8().ok()? != 0,
                name: str::from_utf8(reader.rest()).ok()?,
            },
            2 => Self::Continue(Sequence(reader.u64().ok()?)),
            3 => Self::Apply(decode_input(&mut reader)?),
            4 => Self::Query(reader.rest()),
            5 => Self::Hash,
            6 => Self::Save,
            7 => Self::State(reader.rest()),
            8 => Self::Load,
            _ => return None,
        })
    }
}

fn decode_input<'a>(reader: &mut ByteReader<'a>) -> Option<Input<'a>> {
    let offset = Offset(reader.u64().ok()?);
    let index = LogIndex(reader.u64().ok()?);
    let written_unix_ns = reader.u64().ok()?;
    let [is_replayed, is_skipped, rules, producer_bytes] = reader.array().ok()?;
    let all_rules = [Rules::WithoutCalls, Rules::WithCalls, Rules::WithFinalRejections];
    Some(Input {
        offset,
        index,
        written_unix_ns,
        producer: str::from_utf8(reader.take(producer_bytes.into()).ok()?).ok()?,
        event: parse_event(reader.rest()).ok()?.0,
        is_replayed: is_replayed != 0,
        is_skipped: is_skipped != 0,
        rules: *all_rules.get(usize::from(rules))?,
    })
}

impl<'a> FromChild<'a> {
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Hello { protocol, version } => {
                put_frame(out, 1, &[&protocol.to_le_bytes(), version.as_bytes()])
            }
            Self::Applied { reply, outputs } => {
                let is_rejected = reply.kind == ReplyKind::Rejected;
                let reply_bytes = (reply.body.len() as u32).to_le_bytes();
                put_frame(out, 2, &[&[is_rejected.into()], &reply_bytes, reply.body, outputs]);
            }
            Self::Answer(answer) => put_frame(out, 3, &[answer]),
            Self::Hash(None) => put_frame(out, 4, &[]),
            Self::Hash(Some(hash)) => put_frame(out, 4, &[&hash.to_le_bytes()]),
            Self::State(bytes) => put_frame(out, 5, &[bytes]),
            Self::Done => put_frame(out, 6, &[]),
            Self::Failed(text) => put_frame(out, 7, &[text.as_bytes()]),
        }
    }

    /// `frame` begins with its kind.
    pub fn decode(frame: &'a [u8]) -> Option<Self> {
        let mut reader = ByteReader::new(frame);
        let message = match reader.u8().ok()? {
            1 => Self::Hello { protocol: reader.u16().ok()?, version: str::from_utf8(reader.rest()).ok()? },
            2 => {
                let kind = *[ReplyKind::Replied, ReplyKind::Rejected].get(usize::from(reader.u8().ok()?))?;
                let reply_bytes =
                    Some(reader.u32().ok()? as usize).filter(|bytes| *bytes <= REPLY_BYTES_MAX)?;
                let reply = ReplyView { kind, body: reader.take(reply_bytes).ok()? };
                Self::Applied { reply, outputs: reader.rest() }
            }
            3 => Self::Answer(reader.rest()),
            4 if reader.left() == 0 => Self::Hash(None),
            4 => Self::Hash(Some(reader.u64().ok()?)),
            5 => Self::State(reader.rest()),
            6 => Self::Done,
            7 => Self::Failed(str::from_utf8(reader.rest()).ok()?),
            _ => return None,
        };
        (reader.left() == 0).then_some(message)
    }
}

/// The frames of one side. The node reads while it writes, so that two full rings can't block each other.
pub struct Frames {
    pub duplex: Box<dyn Duplex + Send>,
    /// Append whole frames here.
    pub outbox: Vec<u8>,
    sent_bytes: usize,
    inbox: Vec<u8>,
    /// The frame that was received last, without its size. The unread bytes follow it.
    current: Range<usize>,
    end: usize,
}

impl Frames {
    pub fn new(duplex: Box<dyn Duplex + Send>) -> Self {
        Self { duplex, outbox: Vec::new(), sent_bytes: 0, inbox: Vec::new(), current: 0..0, end: 0 }
    }

    /// Writes what fits. Returns whether all is written.
    pub fn send(&mut self) -> io::Result<bool> {
        while self.sent_bytes < self.outbox.len() {
            match self.duplex.write(&self.outbox[self.sent_bytes..]) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                written => self.sent_bytes += written?,
            }
        }
        self.outbox.clear();
        self.sent_bytes = 0;
        Ok(true)
    }

    /// Moves to the next frame, if that has arrived. The end of the stream is the error `UnexpectedEof`.
    pub fn receive(&mut self) -> io::Result<bool> {
        loop {
            let start = self.current.end;
            if let Some(size) = self.inbox[start..self.end].first_chunk() {
                let payload_bytes = u32::from_le_bytes(*size) as usize;
                if payload_bytes > PAYLOAD_BYTES_MAX {
                    return Err(io::Error::new(
                        ErrorKind::InvalidData,
                        format!("a message has {payload_bytes} bytes"),
                    ));
                }
                if start + HEADER_BYTES + payload_bytes <= self.end {
                    self.current = start + size.len()..start + HEADER_BYTES + payload_bytes;
                    return Ok(true);
                }
            }
            if start > 0 {
                self.inbox.copy_within(start..self.end, 0);
                self.end -= start;
                self.current = 0..0;
            }
            self.inbox.resize(self.inbox.len().max(self.end + READ_BYTES), 0);
            match self.duplex.read(&mut self.inbox[self.end..][..READ_BYTES]) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                read => self.end += read?,
            }
        }
    }

    /// The frame that [`Frames::receive`] has found.
    pub fn current(&self) -> &[u8] {
        &self.inbox[self.current.clone()]
    }
}
