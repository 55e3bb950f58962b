//! Sends the service's replies to its callers.
//!
//! Credits limit the number of a caller's replies, but not their size. So the dispatcher leaves replies in their ring while the caller's
//! outbox is full, which makes the service wait. Other callers then wait too, so a caller that doesn't read is soon closed.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tercet_core::base::clock::NS_PER_MS;
use tercet_core::base::limits::STORED_REPLIES_BYTES_MAX;
use tercet_core::base::net::{Net, NetStream};
use tercet_core::protocol::client::{AckRun, Replies};
use tercet_core::protocol::frame::Checksum;

use super::{Client, Dispatcher};
use crate::agent::rings::commands::ConnectionId;
use crate::agent::service::{DispatcherServiceRings, ForCaller};

/// A caller with a full outbox is closed after this time.
const WAIT_NS_MAX: u64 = 200 * NS_PER_MS;

/// A client that has sent a call.
pub(super) struct CallerState {
    /// The name in its last call. Its frames share it.
    service: Arc<str>,
    /// Committed calls without a reply. A reply can overtake its acknowledgement, so this can be negative.
    pub awaited: i64,
}

impl CallerState {
    /// Returns the service's name.
    pub(super) fn note_call(state: &mut Option<Self>, service: &str) -> Arc<str> {
        let state = state.get_or_insert_with(|| Self { service: service.into(), awaited: 0 });
        if *state.service != *service {
            state.service = service.into();
        }
        Arc::clone(&state.service)
    }
}

impl<N: Net> Dispatcher<N> {
    /// Connects the program's service.
    #[must_use]
    pub fn with_service(self, service: Option<DispatcherServiceRings>) -> Self {
        Self { service, ..self }
    }

    /// Whether a caller must not send further calls, because it doesn't wait for its replies, or doesn't read them.
    pub(super) fn is_paused(&self, client: &Client<N::Stream>) -> bool {
        client.state.caller.as_ref().is_some_and(|caller| {
            caller.awaited > i64::from(self.limits.credits.events) || self.has_full_outbox(client)
        })
    }

    fn has_full_outbox(&self, client: &Client<N::Stream>) -> bool {
        client.connection.outbox.len_bytes() > self.limits.outbox_bytes_limit / 2
    }

    pub(super) fn take_from_service(&mut self) -> usize {
        let mut work = 0;
        while work < self.limits.replies_limit
            && let Some(next) = self.service.as_ref().and_then(|service| service.replies.peek())
        {
            if let ForCaller::Replies { connection, .. } = *next
                && self.waits_for(connection)
            {
                break;
            }
            self.caller_full_since_ns = None;
            work += 1;
            match self.service.as_mut().and_then(|service| service.replies.pop()) {
                Some(ForCaller::Replies { connection, run, replies }) => {
                    self.send_replies(connection, run, &replies)
                }
                Some(ForCaller::Redirect { connection, count }) => {
                    self.note_answered(connection, count);
                    self.send_redirect(connection);
                }
                None => {}
            }
        }
        work
    }

    /// Whether the next replies must wait for this caller. Closes the caller if they have waited too long.
    fn waits_for(&mut self, connection: ConnectionId) -> bool {
        let limit = self.limits.outbox_bytes_limit / 2;
        if self.clients.find(connection).is_none_or(|client| client.connection.outbox.len_bytes() <= limit) {
            return false;
        }
        if self.now_ns < *self.caller_full_since_ns.get_or_insert(self.now_ns) + WAIT_NS_MAX {
            return true;
        }
        if let Some(client) = self.clients.take(connection.slot) {
            self.counters.clients_too_slow.increment();
            self.close(*client);
        }
        false
    }

    fn send_replies(&mut self, connection: ConnectionId, run: AckRun, bytes: &[u8]) {
        self.service
            .iter()
            .for_each(|service| _ = service.taken_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed));
        self.note_answered(connection, run.count);
        let Some(client) = self.clients.find(connection) else { return };
        let checksum = Checksum::of_connection(client.connection.stream.uses_shared_memory());
        // The nodes must be able to store all replies that their callers have not confirmed.
        let window_bytes = (STORED_REPLIES_BYTES_MAX as u64 / 2 / self.shares.publishers().max(1)) as u32;
        self.send(connection, |group, out| Replies { run, window_bytes, bytes }.encode(group, checksum, out));
    }

    fn note_answered(&mut self, connection: ConnectionId, count: u32) {
        if let Some(caller) = self.clients.find(connection).and_then(|client| client.state.caller.as_mut()) {
            caller.awaited -= i64::from(count);
        }
    }

    /// After a change of the leader. This node's service may be the reason, so its callers must not wait for it.
    pub(super) fn redirect_callers(&mut self) {
        let is_waiting = |client: &&Client<N::Stream>| {
            client.state.caller.as_ref().is_some_and(|caller| caller.awaited > 0)
        };
        let callers: Vec<_> = self.clients.iter().filter(is_waiting).map(|client| client.id).collect();
        callers.into_iter().for_each(|connection| self.send_redirect(connection));
    }
}
