//! Invites clients on this machine to shared memory.
//!
//! The client's hello stays in the inbox meanwhile. Afterwards it is checked again, and answered on the transport that the stream
//! has then. So an invitation needs no deadline: an idle client answers at its next call, and keeps its place until then.
//!
//! Shared memory lets a local client exchange frames without the kernel's TCP stack. This file lets the stream create that memory, sends
//! the invitation, and changes the handshake's stage and deadline. If no memory can be offered, the client stays on TCP. An invited client
//! that loses its permission is disconnected.

use tercet_core::base::net::{Invitation, Net, NetStream};
use tercet_core::protocol::client::ServerMessage;

use super::Conductor;
use super::handshake::{Handshake, Outcome};
use super::stage::Stage;
use crate::agent::connections::connection::Connection;

/// A thread looks at each connection in shared memory in each turn, so their number is small.
const CONNECTIONS_MAX: usize = 64;
/// An open invitation needs a socket and the memory's file, besides the TCP connection.
const DESCRIPTORS_MAX: usize = 2 * CONNECTIONS_MAX;

impl<N: Net> Conductor<N> {
    /// Offers clients rings of this size.
    pub fn with_shared_memory(self, shared_memory_bytes: Option<usize>) -> Self {
        Self { shared_memory_bytes, ..self }
    }

    /// Invites a local client, and moves its handshake to `AwaitTransport`. Without an invitation, the hello is next answered on TCP.
    pub(super) fn send_invitation(
        &mut self,
        handshake: &mut Handshake<N::Stream>,
        connection: &mut Connection<N::Stream>,
    ) -> Outcome {
        handshake.may_invite = false;
        let Some(ring_bytes) = self.shared_memory_bytes.filter(|_| connection.stream.is_local()) else {
            return Outcome::Moved;
        };
        match self.create_invitation(&mut connection.stream, ring_bytes) {
            Ok(invitation) => {
                let message = ServerMessage::Invitation(invitation);
                connection.outbox.push_with(|out| message.encode(self.settings.group, out));
                if connection.write().is_err() || !connection.outbox.is_empty() {
                    return Outcome::Over;
                }
                // The end of the stream may have been read with the hello.
                connection.readable = true;
                handshake.stage = Stage::AwaitTransport;
                handshake.deadline_ns = u64::MAX;
            }
            Err(reason) => self.warn_of_tcp(&connection.stream, &reason),
        }
        Outcome::Moved
    }

    pub(super) fn continue_invitation(&mut self, handshake: &mut Handshake<N::Stream>) -> Outcome {
        let Some(connection) = handshake.connection.as_mut() else { return Outcome::Over };
        if !std::mem::take(&mut connection.readable) {
            return Outcome::Waiting;
        }
        match connection.stream.poll_invitation() {
            // The client has not answered the invitation yet.
            Ok(false) => return Outcome::Waiting,
            Ok(true) => {}
            // A failed invitation is normal behind a proxy, where a remote client seems to be local.
            Err(error) => tracing::debug!("client {} stays on TCP: {error}", connection.stream.peer_label()),
        }
        handshake.stage = Stage::AwaitClientHello;
        handshake.deadline_ns = self.now_ns + self.settings.handshake_timeout_ns;
        Outcome::Moved
    }

    /// A client that has lost its permission must not keep a place.
    pub(super) fn close_forbidden_invitations(&mut self) {
        for slot in 0..self.handshakes.len() {
            let is_forbidden = |handshake: &mut Handshake<N::Stream>| {
                let certificate = handshake.connection.as_ref().and_then(|it| it.stream.certificate());
                matches!(handshake.stage, Stage::AwaitTransport)
                    && self.settings.access.check_client(certificate).is_err()
            };
            if let Some(handshake) = self.handshakes[slot].take_if(is_forbidden) {
                self.close(handshake);
            }
        }
    }

    fn create_invitation(&self, stream: &mut N::Stream, ring_bytes: usize) -> Result<Invitation, String> {
        let handshakes = self.handshakes.iter().flatten();
        let invited = handshakes.filter(|handshake| matches!(handshake.stage, Stage::AwaitTransport)).count();
        if invited + self.rings.gauge.in_shared_memory() >= CONNECTIONS_MAX {
            let pending = if invited > 0 { ", some by clients that are still connecting" } else { "" };
            return Err(format!("all {CONNECTIONS_MAX} places are taken{pending}; let fewer clients spin"));
        }
        if stream.descriptor() + DESCRIPTORS_MAX >= self.settings.client_descriptors {
            return Err("too many open files; raise the node's limit of open files".to_owned());
        }
        stream.invite(ring_bytes).map_err(|error| {
            format!("{error}; check that this node may use memfd_create and abstract Unix sockets")
        })
    }

    fn warn_of_tcp(&mut self, stream: &N::Stream, reason: &str) {
        if self.recent_warnings.should_log(reason, self.now_ns) {
            tracing::warn!(
                "client {} gets no shared memory, and stays on TCP: {reason}",
                stream.peer_label()
            );
        }
    }
}
