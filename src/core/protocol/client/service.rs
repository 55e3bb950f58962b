//! Messages about a service: the replies to calls, and the comparison of its states.
//!
//! A call is an event, and its reply replaces the acknowledgement. So replies come in runs like acknowledgements, and name their calls by
//! producer and sequence. This file has only the types and their encodings.

use super::super::frame::{
    Checksum, Field, Fields, FrameWriter, ProtocolError, TEXT_BYTES_MAX, kind, wire_choice, wire_enum,
    wire_struct,
};
use super::list::WireItem;
use super::publish::AckRun;
use crate::base::bytes::{ByteReader, ByteWriter};
use crate::base::ids::{GroupId, LogIndex, NodeId, Offset};
use crate::base::limits::NODES_MAX;

wire_enum! {
    /// What the service has made of a call.
    ReplyKind {
        Replied = 1,
        /// `apply` has failed. The body is the text of its error.
        Rejected = 2,
        /// The call was applied, but its reply is no longer stored.
        Forgotten = 3,
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplyView<'a> {
    pub kind: ReplyKind,
    pub body: &'a [u8],
}

impl<'a> ReplyView<'a> {
    pub const FORGOTTEN: Self = Self { kind: ReplyKind::Forgotten, body: &[] };

    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(self.kind.code());
        out.put_u32(self.body.len() as u32);
        out.put(self.body);
    }

    #[inline]
    fn parse(reader: &mut ByteReader<'a>) -> Option<Self> {
        let kind = ReplyKind::from_code(reader.u8().ok()?)?;
        let bytes = reader.u32().ok()?;
        Some(Self { kind, body: reader.take(bytes as usize).ok()? })
    }
}

/// The replies to consecutive calls of one producer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Replies<'a> {
    pub run: AckRun,
    /// The caller's share of the space for stored replies.
    pub window_bytes: u32,
    /// An encoded [`ReplyView`] for each call of the run.
    pub bytes: &'a [u8],
}

impl<'a> Replies<'a> {
    pub fn iter(&self) -> impl Iterator<Item = ReplyView<'a>> + use<'a> {
        let mut reader = ByteReader::new(self.bytes);
        std::iter::from_fn(move || ReplyView::parse(&mut reader))
    }

    /// Appends the frame of this message.
    pub fn encode(&self, group: GroupId, checksum: Checksum, out: &mut Vec<u8>) {
        let mut frame = FrameWriter::begin(out, kind::REPLIES, group).with(checksum);
        self.put(&mut frame);
        frame.finish();
    }
}

impl<'a> Field<'a> for Replies<'a> {
    fn put(&self, out: &mut impl ByteWriter) {
        WireItem::put(&self.run, out);
        out.put_u32(self.window_bytes);
        out.put(self.bytes);
    }

    fn read(f: &mut Fields<'a>, name: &'static str) -> Result<Self, ProtocolError> {
        let run =
            <AckRun as WireItem>::read(f.take(name, AckRun::BYTES)?).ok_or_else(|| f.bad_field("run", 0))?;
        let window_bytes = f.u32("window_bytes")?;
        let bytes = f.rest();
        let mut reader = ByteReader::new(bytes);
        let is_whole = (0..run.count).all(|_| ReplyView::parse(&mut reader).is_some()) && reader.left() == 0;
        if is_whole {
            Ok(Self { run, window_bytes, bytes })
        } else {
            Err(f.bad_field("count", run.count.into()))
        }
    }
}

/// A client waits for a comparison of the service's states. It repeats the request until that is done, so an election loses nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CompareRequest {
    /// The state must include this event.
    pub offset: Offset,
    /// A snapshot that includes this entry must become valid. Zero: nothing is stored.
    pub stored_index: LogIndex,
    /// The snapshot comes from this node, and counts without a majority.
    pub trusted: Option<NodeId>,
}

impl CompareRequest {
    /// Only an administrator may ask for a snapshot. The leader limits how often it compares, so each client may ask for that.
    pub const fn stores(&self) -> bool {
        self.stored_index.0 > 0 || self.trusted.is_some()
    }
}

wire_struct!(CompareRequest { offset, stored_index, trusted });

/// What an operator wants of a service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ServiceOrder {
    /// A new service begins although the log is incomplete: at its end, or at its first event.
    Begin {
        is_at_end: bool,
    },
    Skip {
        offset: Offset,
    },
    /// The node drops the state of its service, and creates the service again.
    Restart {
        node: NodeId,
    },
}

wire_choice!(ServiceOrder {
    1 => Begin { is_at_end },
    2 => Skip { offset },
    3 => Restart { node },
});

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CompareOutcome<'a> {
    Done {
        /// The last event that the state includes.
        offset: Offset,
        /// The nodes that had the majority's state. Empty: there was no majority.
        agreed: Vec<NodeId>,
    },
    /// Repeat the request. The text says what it waits for.
    Waiting {
        text: &'a str,
    },
    Failed {
        text: &'a str,
    },
}

wire_choice!(CompareOutcome<'a> {
    0 => Done { offset, agreed: list(NODES_MAX) },
    1 => Waiting { text: text(TEXT_BYTES_MAX) },
    2 => Failed { text: text(TEXT_BYTES_MAX) },
});
