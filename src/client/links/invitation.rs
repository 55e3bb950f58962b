//! Moves a connection into shared memory, between the hello and its reply. After any failure, the same connection stays on TCP.
//!
//! A client that spins asks a node on its machine for this, because shared memory is faster than a socket. The node's offer is the
//! *invitation*, and a *ring* is the buffer of one direction. This file changes only the link's stage and stream, and can send a ping.

use std::io;

use tercet_core::base::net::Invitation;
use tercet_core::protocol::client::ClientMessage;

use super::link::{Link, Stage};
use super::{GROUP, LinkRef, Links};

impl Links {
    pub(crate) fn uses_shared_memory(&self, link: LinkRef) -> bool {
        self.get(link).is_some_and(Link::uses_shared_memory)
    }

    pub(crate) fn has_rings(&self) -> bool {
        self.policy.wants_shared_memory && self.links.iter().any(Link::uses_shared_memory)
    }

    /// Whether bytes wait for space in shared memory. A socket would have taken megabytes, and sent them without further calls.
    pub(crate) fn has_full_ring(&self) -> bool {
        self.policy.wants_shared_memory
            && self.links.iter().any(|link| !link.out.is_empty() && link.uses_shared_memory())
    }

    pub(super) fn on_invitation(&mut self, slot: usize, invitation: Invitation) {
        let Some(stream) = &mut self.links[slot].stream else { return };
        match stream.accept_invitation(invitation) {
            Ok(()) => self.links[slot].stage = Stage::Invited { deadline_ns: self.step_deadline_ns() },
            Err(error) => self.decline_invitation(slot, &error),
        }
    }

    /// False: the transport is not decided yet.
    pub(super) fn continue_invitation(&mut self, slot: usize) -> bool {
        let link = &mut self.links[slot];
        let has_event = std::mem::take(&mut link.readable);
        let Some(stream) = link.stream.as_mut().filter(|_| has_event) else { return false };
        match stream.poll_invitation() {
            Ok(false) => return false,
            Ok(true) => self.resume_handshake(slot),
            Err(error) => self.decline_invitation(slot, &error),
        }
        true
    }

    pub(super) fn decline_invitation(&mut self, slot: usize, reason: &io::Error) {
        let link = &mut self.links[slot];
        tracing::debug!(
            "the connection to {} gets no shared memory, and stays on TCP: {reason}",
            link.address
        );
        if let Some(stream) = &mut link.stream {
            stream.cancel_invitation();
        }
        // Any frame declines. A ping does no harm if the node has given up already.
        link.out.push_with(|out| ClientMessage::Ping { request_id: 0 }.encode(GROUP, out));
        self.resume_handshake(slot);
        self.write(slot);
    }

    fn resume_handshake(&mut self, slot: usize) {
        let deadline_ns = self.step_deadline_ns();
        let link = &mut self.links[slot];
        link.stage = Stage::Handshaking { deadline_ns };
        // An event can have come from the Unix socket. The next read finds the true state of the stream.
        link.is_closing = false;
        link.readable = true;
    }

    /// Each step gets the whole timeout, because the caller can come back late.
    fn step_deadline_ns(&self) -> u64 {
        self.now_ns().saturating_add(self.policy.connect_timeout_ns)
    }
}
