//! How the dispatcher and delivery receive clients: the reply to the hello, and messages about a new leader.
//!
//! Both agents also decode each message of a client here, so no message can bypass the check of its permissions. A greeter changes the
//! connection that it is given, and its own notes of the leader and of changed permissions. Through `access.rs`, it also records refusals
//! and clients without TLS, and logs the requests of administrators.

use std::sync::Arc;

use parking_lot::Mutex;
use tercet_core::base::ids::{GroupId, NodeId, Sequence, Term};
use tercet_core::base::limits::{EVENT_BYTES_MAX, FRAME_BYTES_MAX};
use tercet_core::base::net::{Net, NetStream, Token};
use tercet_core::entry::Durability;
use tercet_core::protocol::client::{
    ClientHelloAccept, ClientHelloReply, ClientMessage, Leader, MemberAddress, PublishError,
    PublishErrorCode, Purpose, RequestErrorCode, ServerMessage, SubscriptionError, SubscriptionErrorCode,
};
use tercet_core::protocol::frame::{Frame, HelloFlags, Protocol};

use super::access::{Access, User};
use super::connection::{Connection, InboxSize};
use crate::agent::rings::commands::NewClient;

/// Many clients send little. For the others, the inbox grows.
const CLIENT_INBOX_SIZE: InboxSize = InboxSize { usual_bytes: 16 << 10, limit_bytes: FRAME_BYTES_MAX };

/// The client addresses of the cluster's nodes. The conductor changes them with the configuration. Replies to clients contain
/// them, but not those on the data path.
#[derive(Clone, Debug, Default)]
pub struct ClientAddresses(Arc<Mutex<Vec<ClientAddress>>>);

#[derive(Clone, Debug)]
pub struct ClientAddress {
    pub node_id: NodeId,
    pub address: String,
    /// The reply to a hello omits other standby nodes: most clients connect to all listed members, and should stay at their site.
    pub is_standby: bool,
}

impl ClientAddresses {
    pub fn set(&self, addresses: Vec<ClientAddress>) {
        *self.0.lock() = addresses;
    }

    /// The address of a node, or an empty text.
    pub fn of(&self, node: NodeId) -> String {
        let addresses = self.0.lock();
        addresses
            .iter()
            .find(|known| known.node_id == node)
            .map_or_else(String::new, |known| known.address.clone())
    }

    /// The leader, as messages to clients name it.
    pub(in super::super) fn leader(&self, term: Term, leader: Option<NodeId>) -> Leader<'static> {
        let address = leader.map_or_else(String::new, |leader| self.of(leader)).into();
        Leader { term, leader_id: leader, address }
    }
}

/// The facts about this node and its cluster in the reply to a client's hello.
#[derive(Clone, Debug)]
pub struct ServerInfo {
    pub node_id: NodeId,
    pub group: GroupId,
    /// The cluster's durability, which defines what an acknowledgement means.
    pub durability: Durability,
    /// Who may connect.
    pub access: Access,
}

/// Limits of one client's unacknowledged data.
#[derive(Clone, Copy, Debug)]
pub struct Credits {
    pub events: u32,
    /// Unacknowledged bytes. A single larger event is allowed.
    pub bytes: u32,
}

impl Default for Credits {
    fn default() -> Self {
        Self { events: 16_384, bytes: 8 << 20 }
    }
}

/// A message of a client.
pub(in super::super) struct Received<'c> {
    pub message: ClientMessage<'c>,
    /// The protocol of `frame`.
    pub protocol: Protocol,
    pub frame: Frame<'c>,
    /// The size of the frame.
    pub frame_bytes: usize,
    /// The client may not send this message, and gets this frame instead of an answer.
    pub refusal: Option<Vec<u8>>,
}

/// The facts for replies, and the leader that this agent knows.
pub(in super::super) struct ClientGreeter {
    server_info: ServerInfo,
    addresses: ClientAddresses,
    credits: Credits,
    leader: Option<NodeId>,
    term: Term,
    /// The value of [`Access::changes`] when this agent last checked its clients.
    access_changes: u64,
}

impl ClientGreeter {
    pub const fn new(server_info: ServerInfo, addresses: ClientAddresses, credits: Credits) -> Self {
        Self { server_info, addresses, credits, leader: None, term: Term::ZERO, access_changes: 0 }
    }

    pub const fn access(&self) -> &Access {
        &self.server_info.access
    }

    /// True once after each change of the allowed clients.
    pub fn has_access_changed(&mut self) -> bool {
        let changes = self.server_info.access.changes();
        let has_changed = changes != self.access_changes;
        self.access_changes = changes;
        has_changed
    }

    pub const fn node_id(&self) -> NodeId {
        self.server_info.node_id
    }

    pub const fn group(&self) -> GroupId {
        self.server_info.group
    }

    pub const fn durability(&self) -> Durability {
        self.server_info.durability
    }

    pub fn is_leader(&self) -> bool {
        self.leader == Some(self.server_info.node_id)
    }

    /// The leader, if it is known and is another node.
    pub fn other_leader(&self) -> Leader<'static> {
        let leader = self.leader.filter(|leader| *leader != self.server_info.node_id);
        self.addresses.leader(self.term, leader)
    }

    /// The next message of a client. The error is the reason to close the connection.
    pub fn next_message<'c, S: NetStream>(
        &self,
        connection: &'c mut Connection<S>,
        user: &mut User,
        purpose: Purpose,
        protocol: Protocol,
    ) -> Result<Option<Received<'c>>, String> {
        let next = connection.next_frame(self.server_info.group).map_err(|error| error.to_string())?;
        let Some((frame, consumed)) = next else { return Ok(None) };
        let message = protocol.decode_request(frame).map_err(|error| error.to_string())?;
        let (purposes, needed) = message.requirements();
        if !purposes.contains(&purpose) {
            return Err("this message is not allowed on a connection with this purpose".to_owned());
        }
        let refusal = user.check(needed).err().map(|text| {
            self.access().log_refusal(user, &text);
            self.encode_refusal(&message, protocol, &text)
        });
        // Only control connections are logged: a publisher that deletes its own producer is no administrator.
        if refusal.is_none() && purpose == Purpose::Control {
            user.log_admin_request(&message);
        }
        Ok(Some(Received { message, protocol, frame, frame_bytes: consumed, refusal }))
    }

    fn encode_refusal(&self, message: &ClientMessage<'_>, protocol: Protocol, text: &str) -> Vec<u8> {
        let refusal = match message {
            ClientMessage::Publish(publish)
            | ClientMessage::PublishPart { publish }
            | ClientMessage::Call { publish, .. }
            | ClientMessage::PublishIf { publish, .. }
            | ClientMessage::PublishTogether { publish, .. } => ServerMessage::PublishError(PublishError {
                producer_id: publish.producer_id,
                sequence: publish
                    .events()
                    .next()
                    .and_then(Result::ok)
                    .map_or(Sequence::ZERO, |event| event.sequence),
                count: publish.event_count,
                code: PublishErrorCode::NotAllowed,
                text,
            }),
            ClientMessage::Subscribe(subscribe) => ServerMessage::SubscriptionError(SubscriptionError {
                subscription: subscribe.subscription,
                code: SubscriptionErrorCode::NotAllowed,
                text,
            }),
            message => ServerMessage::RequestError {
                request_id: message.request_id(),
                code: RequestErrorCode::NotAllowed,
                text,
            },
        };
        let mut frame = Vec::new();
        protocol.encode_reply(&refusal, self.group(), &mut frame);
        frame
    }

    /// Takes a client over from the conductor. `None` if the socket could not be registered, or the client is no longer allowed;
    /// it is then closed.
    pub fn accept<N: Net>(
        &self,
        net: &mut N,
        token: Token,
        new: NewClient<N::Stream>,
    ) -> Option<(Connection<N::Stream>, User)> {
        let user = self.server_info.access.accept(new.purpose, &new.stream);
        let mut connection = Connection::new(new.stream, CLIENT_INBOX_SIZE, &new.leftover).with_short_reads();
        let Some(user) = user.filter(|_| net.register(&mut connection.stream, token).is_ok()) else {
            connection.stream.shutdown();
            return None;
        };

        let addresses = self.addresses.0.lock().clone();
        let members = addresses
            .iter()
            .filter(|member| !member.is_standby || member.node_id == self.server_info.node_id);
        let members =
            members.map(|member| MemberAddress { node_id: member.node_id, address: &member.address });
        let accept = ClientHelloAccept {
            protocol: new.protocol.version(),
            flags: HelloFlags::OURS,
            cluster_id: new.cluster_id,
            node_id: self.server_info.node_id,
            leader_id: self.leader,
            term: self.term,
            durability: self.server_info.durability,
            event_bytes_max: EVENT_BYTES_MAX as u32,
            credit_events: self.credits.events,
            credit_bytes: self.credits.bytes,
            members: members.collect(),
        };
        let reply = ServerMessage::HelloReply(ClientHelloReply::Accept(accept));
        connection.outbox.push_with(|out| reply.encode(self.server_info.group, out));
        Some((connection, user))
    }

    /// Stores the leader. If it changed, returns the frame that notifies clients.
    pub fn set_leader(&mut self, term: Term, leader: Option<NodeId>) -> Option<Vec<u8>> {
        if term < self.term || (term == self.term && leader == self.leader) {
            return None;
        }
        self.term = term;
        self.leader = leader;
        let message = ServerMessage::LeaderUpdate(self.addresses.leader(term, leader));
        let mut frame = Vec::new();
        message.encode(self.server_info.group, &mut frame);
        Some(frame)
    }
}
