//! The messages of release 0.6 whose form differs from today's.
//!
//! A rolling upgrade mixes two releases, so nodes and clients speak both protocols. If they handled both forms of a message, each release
//! would add cases to all of them. So they know only today's messages, and this file converts at the socket, in both directions.
//!
//! All other messages have the same bytes in both protocols. The next release empties this file (see `CONTRIBUTING.md`).

use super::archive::ArchiveQuestion;
use super::client::{AdvanceOutcome, ClientMessage, PublishError, RequestErrorCode, ServerMessage, Work};
use super::frame::{Fields, Frame, FrameWriter, Protocol, ProtocolError, TEXT_BYTES_MAX, kind};
use crate::base::ids::GroupId;
use crate::entry::explain_loss;

impl Protocol {
    /// Appends a client's message as one frame of this protocol.
    ///
    /// # Panics
    /// Like [`ClientMessage::encode`].
    pub fn encode_request(self, message: &ClientMessage<'_>, group: GroupId, out: &mut Vec<u8>) {
        match *message {
            ClientMessage::Work(work) if self == Self::Previous => {
                let mut frame = FrameWriter::begin(out, kind::WORK, group);
                work.put_without_filter(&mut frame);
                frame.finish();
            }
            _ => message.encode(group, out),
        }
    }

    /// Decodes a client's message from a frame of this protocol.
    pub fn decode_request(self, frame: Frame<'_>) -> Result<ClientMessage<'_>, ProtocolError> {
        if self != Self::Previous || frame.header.kind != kind::WORK {
            return ClientMessage::decode(frame);
        }
        let mut fields = Fields::without_tail(&frame)?;
        let work = Work::read_without_filter(&mut fields)?;
        fields.finish().map(|()| ClientMessage::Work(work))
    }

    /// Why a client must not send this message to a node of this protocol, which would close the connection.
    pub fn explain_unknown_request(self, message: &ClientMessage<'_>) -> Option<String> {
        let lack = match message {
            ClientMessage::AskArchive { question: ArchiveQuestion::Origin { .. }, .. } => {
                "records no restores"
            }
            ClientMessage::OrderService { .. } => "takes no orders for its service",
            ClientMessage::AwaitAnswers { .. } => "answers only as leader",
            _ => return None,
        };
        (self == Self::Previous).then(|| format!("the node has release 0.6, which {lack}"))
    }

    /// Appends a node's message as one frame of this protocol.
    pub fn encode_reply(self, message: &ServerMessage<'_>, group: GroupId, out: &mut Vec<u8>) {
        if self != Self::Previous {
            return message.encode(group, out);
        }
        match *message {
            // At this code, a consumer of release 0.6 ends, and shows the text.
            ServerMessage::Advanced { request_id, outcome: AdvanceOutcome::Lost { position, skipped } } => {
                let text = &explain_loss(position, skipped);
                let error =
                    ServerMessage::RequestError { request_id, code: RequestErrorCode::NotAllowed, text };
                self.encode_reply(&error, group, out);
            }
            ServerMessage::RequestError { request_id, code, text } => {
                ServerMessage::RequestError { request_id, code, text: shorten(text) }.encode(group, out);
            }
            ServerMessage::PublishError(error) => {
                ServerMessage::PublishError(PublishError { text: shorten(error.text), ..error })
                    .encode(group, out);
            }
            _ => message.encode(group, out),
        }
    }

    /// Decodes a node's message from a frame of this protocol.
    #[inline]
    pub fn decode_reply(self, frame: Frame<'_>) -> Result<ServerMessage<'_>, ProtocolError> {
        ServerMessage::decode(frame)
    }
}

/// Release 0.6 accepts only short texts in errors.
fn shorten(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]
}
