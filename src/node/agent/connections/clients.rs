//! The table of client connections, of which the dispatcher and delivery each have one.
//!
//! A client's slot is also its token in the poll. Slots are reused, so a [`ConnectionId`] adds a generation: a late reply must not reach
//! the next client in that slot. The table owns the sockets, and lowers the node's count of connections when it closes one. It also
//! queues two messages for clients: a change of leader, and the goodbye after a protocol violation.

use tercet_core::base::ids::{NodeId, Term};
use tercet_core::base::net::{Net, NetStream, Readiness, Token};
use tercet_core::protocol::client::{GoodbyeReason, Purpose, ServerMessage};
use tercet_core::protocol::frame::Protocol;

use super::access::User;
use super::connection::Connection;
use super::greeter::ClientGreeter;
use crate::agent::rings::commands::{ConnectionId, NewClient};
use crate::agent::rings::gauge::ConnectionGauge;

/// A connection, with the `state` that its agent keeps of it.
pub(in super::super) struct Client<S, T> {
    pub id: ConnectionId,
    pub connection: Connection<S>,
    pub user: User,
    pub purpose: Purpose,
    pub protocol: Protocol,
    /// Refused: close after the last write.
    pub is_closing: bool,
    pub state: T,
}

/// A client is large, and each turn moves it out of its table and back.
type Boxed<N, T> = Box<Client<<N as Net>::Stream, T>>;

/// An agent takes a client out of the table to serve it, and then puts it back or closes it.
pub(in super::super) struct Clients<N: Net, T> {
    net: N,
    greeter: ClientGreeter,
    /// `None` is a free slot, or a client that the agent has taken out. Only the slots in `free` are reused.
    slots: Vec<Option<Boxed<N, T>>>,
    free: Vec<u32>,
    /// The generation of the last accepted client.
    generation: u32,
    gauge: ConnectionGauge,
}

impl<N: Net, T: Default> Clients<N, T> {
    pub const fn new(net: N, greeter: ClientGreeter, gauge: ConnectionGauge) -> Self {
        Self { net, greeter, slots: Vec::new(), free: Vec::new(), generation: 0, gauge }
    }

    pub const fn greeter(&self) -> &ClientGreeter {
        &self.greeter
    }

    /// All slots are below this number.
    pub const fn slots(&self) -> u32 {
        self.slots.len() as u32
    }

    pub fn iter(&self) -> impl Iterator<Item = &Client<N::Stream, T>> {
        self.slots.iter().flatten().map(Box::as_ref)
    }

    /// Takes a client over from the conductor, and returns its slot. `None`: it was closed.
    pub fn accept(&mut self, new: NewClient<N::Stream>) -> Option<u32> {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots() - 1
        });
        let NewClient { purpose, protocol, .. } = new;
        let uses_shared_memory = new.stream.uses_shared_memory();
        let Some((connection, user)) = self.greeter.accept(&mut self.net, Token(slot), new) else {
            self.release(slot, uses_shared_memory);
            return None;
        };
        if protocol == Protocol::Previous {
            self.gauge.enter_previous_protocol();
        }
        self.generation = self.generation.wrapping_add(1);
        let id = ConnectionId { slot, generation: self.generation };
        self.put_back(Box::new(Client {
            id,
            connection,
            user,
            purpose,
            protocol,
            is_closing: false,
            state: T::default(),
        }));
        Some(slot)
    }

    pub fn in_slot(&mut self, slot: u32) -> Option<&mut Client<N::Stream, T>> {
        self.slots.get_mut(slot as usize)?.as_deref_mut()
    }

    /// `None` if that connection is closed.
    pub fn find(&mut self, id: ConnectionId) -> Option<&mut Client<N::Stream, T>> {
        self.in_slot(id.slot).filter(|client| client.id == id)
    }

    /// Stores a readiness event. Returns whether it belongs to a client.
    pub fn note(&mut self, event: &Readiness) -> bool {
        self.in_slot(event.token.0).map(|client| client.connection.note(event)).is_some()
    }

    pub fn take(&mut self, slot: u32) -> Option<Boxed<N, T>> {
        self.slots[slot as usize].take()
    }

    pub fn put_back(&mut self, client: Boxed<N, T>) {
        let slot = client.id.slot as usize;
        self.slots[slot] = Some(client);
    }

    /// Takes the clients whose permissions have changed. After the caller has closed them, they connect again.
    pub fn take_changed(&mut self) -> Vec<Boxed<N, T>> {
        if !self.greeter.has_access_changed() {
            return Vec::new();
        }
        let access = self.greeter.access();
        let has_changed =
            |client: &mut Boxed<N, T>| access.has_changed(&client.user, &client.connection.stream);
        self.slots.iter_mut().filter_map(|slot| slot.take_if(has_changed)).collect()
    }

    /// Takes all publishers and subscribers.
    pub fn take_all_but_control(&mut self) -> Vec<Boxed<N, T>> {
        self.slots
            .iter_mut()
            .filter_map(|slot| slot.take_if(|client| client.purpose != Purpose::Control))
            .collect()
    }

    /// Queues a goodbye for a client that has broken the protocol. The goodbye is lost unless the socket takes it at once.
    pub fn refuse(&self, client: &mut Client<N::Stream, T>, reason: &str) {
        let what = if client.purpose == Purpose::Subscriber { "subscriber" } else { "client" };
        tracing::warn!("closed the connection of {what} {}: {reason}", client.connection.stream.peer_label());
        let goodbye = ServerMessage::Goodbye { reason: GoodbyeReason::ProtocolViolation, text: reason };
        client.connection.outbox.push_with(|out| goodbye.encode(self.greeter.group(), out));
        client.is_closing = true;
    }

    /// Closes a client that was taken, and returns its state.
    pub fn close(&mut self, mut client: Client<N::Stream, T>) -> T {
        let _ = self.net.deregister(&mut client.connection.stream);
        client.connection.stream.shutdown();
        if client.protocol == Protocol::Previous {
            self.gauge.leave_previous_protocol();
        }
        self.release(client.id.slot, client.connection.stream.uses_shared_memory());
        client.state
    }

    fn release(&mut self, slot: u32, uses_shared_memory: bool) {
        self.free.push(slot);
        self.gauge.leave();
        if uses_shared_memory {
            self.gauge.leave_shared_memory();
        }
    }

    /// If the leader has changed, queues a message for each client, and returns `true`.
    pub fn announce_leader(&mut self, term: Term, leader: Option<NodeId>) -> bool {
        let Some(frame) = self.greeter.set_leader(term, leader) else { return false };
        self.slots.iter_mut().flatten().for_each(|client| client.connection.outbox.push_bytes(&frame));
        true
    }
}
