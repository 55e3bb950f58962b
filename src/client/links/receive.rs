//! Reads one connection, and passes its messages to the [`Handler`].
//!
//! A handler can close the connection while it reads a message. So each step compares the connection's generation afterwards, and
//! drops the remaining messages of a closed connection.
//!
//! Handshakes and reports of the leader are handled here, so they change [`Links`] itself. An error or a goodbye closes the connection. A
//! link's *generation* counts its closed connections. `kept` means that the handler has left a message in the inbox for later.

use tercet_core::base::limits::FRAME_BYTES_MAX;
use tercet_core::base::tls::TlsError;
use tercet_core::net::InBuffer;
use tercet_core::protocol::client::ServerMessage;
use tercet_core::protocol::frame::{
    Checksum, FrameHeader, HELLO_FRAME_BYTES_MAX, ProtocolError, split_frame_with,
};

use super::link::{Link, Stage};
use super::{Flow, GROUP, Handler, LinkRef, Links};
use crate::cluster::addresses::Starts;
use crate::error::Error;

/// Bytes that are read from one connection before the others get a turn.
const READ_BUDGET: usize = 1 << 20;

impl Links {
    /// Continues the handshake of one connection, reads from it, and writes what the handler has queued.
    pub(super) fn process(&mut self, slot: usize, handler: &mut impl Handler) -> Result<(), Error> {
        if matches!(self.links[slot].stage, Stage::Connecting { .. }) && !self.send_hello(slot)? {
            return Ok(());
        }
        if matches!(self.links[slot].stage, Stage::Invited { .. }) && !self.continue_invitation(slot) {
            return Ok(());
        }
        if self.links[slot].kept {
            // The client doesn't read while a message is kept, so this time must not count as silence of the node.
            let now_ns = self.now_ns();
            self.links[slot].note_received(now_ns);
        }

        let mut budget = READ_BUDGET;
        loop {
            let link = &mut self.links[slot];
            let generation = link.generation;
            let until = link.read_until();
            let Some(stream) = link.stream.as_mut() else { return Ok(()) };
            let mut close_reason = None;
            if link.readable && budget > 0 && !link.kept {
                match link.inbox.read_from(stream, budget, until) {
                    Ok(outcome) => {
                        budget -= outcome.bytes.min(budget);
                        link.readable = !outcome.drained;
                        close_reason = outcome.closed.then(|| "the node closed the connection".to_owned());
                    }
                    Err(error) if TlsError::of(&error).is_some() => {
                        return self.on_stream_error(slot, &error);
                    }
                    Err(error) => close_reason = Some(error.to_string()),
                }
                if budget < READ_BUDGET {
                    link.note_received(self.held_ns.unwrap_or_else(|| self.started.elapsed_ns()));
                }
            }

            // Messages that arrived before the end of the stream still count.
            self.process_frames(slot, handler)?;
            let link = &self.links[slot];
            if link.generation != generation {
                return Ok(());
            }
            if let Some(why) = close_reason {
                self.lose(slot, why);
                return Ok(());
            }
            // A large frame has released its memory. The next one needs none until the caller has used this one.
            if !link.readable || link.kept || budget == 0 || link.inbox.capacity_bytes() == 0 {
                self.write(slot);
                return Ok(());
            }
        }
    }

    /// Takes the inbox out of the link, so that the handler can use `self` while it reads a message.
    fn process_frames(&mut self, slot: usize, handler: &mut impl Handler) -> Result<(), Error> {
        let link = &mut self.links[slot];
        let generation = link.generation;
        link.kept = false;
        if link.inbox.is_empty() {
            return Ok(());
        }
        // The one-byte buffer is only a placeholder.
        let mut inbox = std::mem::replace(&mut link.inbox, InBuffer::new(1, 1));
        let outcome = self.process_inbox(slot, &mut inbox, handler);
        let link = &mut self.links[slot];
        if link.generation == generation {
            link.inbox = inbox;
            if let Ok(Some(why)) = outcome {
                self.fail(slot, why);
                return Ok(());
            }
        }
        outcome.map(|_| ())
    }

    /// `Some`: the reason to close the connection.
    fn process_inbox(
        &mut self,
        slot: usize,
        inbox: &mut InBuffer,
        handler: &mut impl Handler,
    ) -> Result<Option<String>, Error> {
        let generation = self.links[slot].generation;
        loop {
            let ready = self.links[slot].is_ready();
            let limit = if ready { FRAME_BYTES_MAX } else { HELLO_FRAME_BYTES_MAX };
            let (message, consumed) = match Self::decode_message(inbox.unread(), limit, &self.links[slot]) {
                Ok(Some(decoded)) => decoded,
                Ok(None) => {
                    // The inbox grows for the incomplete frame. `decode_within` has checked the length, so the result of `reserve` is not
                    // needed.
                    if let Ok(Some(header)) = FrameHeader::decode_within(inbox.unread(), limit) {
                        let _ = inbox.reserve(header.length_bytes as usize);
                    }
                    return Ok(None);
                }
                Err(error) if ready => return Ok(Some(error.to_string())),
                Err(error) => return self.on_bad_hello_reply(slot, inbox.unread(), &error),
            };

            let link = LinkRef { slot, generation };
            let flow = match message {
                ServerMessage::HelloReply(reply) if !ready => {
                    if let Some(why) = self.on_hello_reply(link, &reply, handler)? {
                        return Ok(Some(why));
                    }
                    Flow::Next
                }
                ServerMessage::Starts { cluster_id, members } if !ready => {
                    self.links[slot].starts = Starts { cluster_id, members };
                    Flow::Next
                }
                ServerMessage::Invitation(invitation) if !ready && self.policy.wants_shared_memory => {
                    self.on_invitation(slot, invitation);
                    Flow::Next
                }
                _ if !ready => return Ok(Some("its first message is not a hello reply".to_owned())),
                ServerMessage::Pong { request_id } => {
                    self.note_pong(slot, request_id);
                    handler.on_notice(link, &message);
                    Flow::Next
                }
                ServerMessage::Goodbye { text, .. } => {
                    handler.on_notice(link, &message);
                    return Ok(Some(format!("the node closes the connection: {text}")));
                }
                ServerMessage::LeaderUpdate(leader) => {
                    if self.note_leader(link, &leader) {
                        handler.on_new_leader();
                    }
                    Flow::Next
                }
                message => handler.on_message(self, link, &message)?,
            };

            if flow == Flow::Keep {
                self.links[slot].kept = true;
                return Ok(None);
            }
            inbox.consume(consumed);
            if self.links[slot].generation != generation {
                return Ok(None);
            }
        }
    }

    /// The first message of an inbox and its size. `None`: it is incomplete.
    fn decode_message<'a>(
        bytes: &'a [u8],
        limit: usize,
        link: &Link,
    ) -> Result<Option<(ServerMessage<'a>, usize)>, ProtocolError> {
        let checksum = Checksum::of_connection(link.uses_shared_memory());
        let Some((frame, consumed)) = split_frame_with(bytes, limit, checksum)? else { return Ok(None) };
        frame.check_group(GROUP)?;
        Ok(Some((link.protocol.decode_reply(frame)?, consumed)))
    }
}
