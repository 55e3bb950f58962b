//! A client's connection: sends and receives frames.

use std::io::{ErrorKind, Read, Write};
use std::net::SocketAddr;

use crate::sim::net::{SimNet, SimStream};
use crate::sim::node::GROUP;
use crate::sim::protocol::protocol_of;
use tercet::base::ids::ClusterId;
use tercet::base::net::{Net, NetStream, Token};
use tercet::protocol::client::{ClientHello, ClientHelloReply, ClientMessage, Purpose, ServerMessage};
use tercet::protocol::frame::{Protocol, ProtocolOffer, RefuseCode, split_frame};

pub(super) struct Link {
    stream: SimStream,
    purpose: Purpose,
    /// Number of restores before it connected.
    restores: usize,
    connected: bool,
    inbox: Vec<u8>,
    outbox: Vec<u8>,
    /// The choice of the node. A hello is the same in all protocols.
    protocol: Protocol,
}

impl Link {
    /// Connects and queues the hello.
    pub(super) fn dial(net: &mut SimNet, address: SocketAddr, purpose: Purpose) -> Option<Self> {
        let mut stream = net.connect(address, None).ok()?;
        net.register(&mut stream, Token(0)).ok()?;
        let (expected, restores) = net.expected_cluster();
        let mut link = Self {
            stream,
            purpose,
            restores,
            connected: false,
            inbox: Vec::new(),
            outbox: Vec::new(),
            protocol: Protocol::Current,
        };
        link.send(&ClientMessage::Hello(ClientHello {
            offer: ProtocolOffer::OURS,
            purpose,
            // Control connections get the id in the data directory.
            cluster_id: if purpose == Purpose::Control { ClusterId(0) } else { expected },
            name: "simulated",
        }));
        Some(link)
    }

    pub(super) fn is_known(&self, message: &ClientMessage<'_>) -> bool {
        self.protocol.explain_unknown_request(message).is_none()
    }

    pub(super) fn send(&mut self, message: &ClientMessage<'_>) {
        self.protocol.encode_request(message, GROUP, &mut self.outbox);
    }

    /// Moves bytes in both directions. Returns false if the connection is closed and no complete frame is left.
    pub(super) fn pump(&mut self) -> bool {
        if !self.connected {
            match self.stream.poll_connected() {
                Ok(true) => self.connected = true,
                Ok(false) => return true,
                Err(_) => return false,
            }
        }
        let mut open = true;
        while !self.outbox.is_empty() {
            match self.stream.write(&self.outbox) {
                Ok(count) => drop(self.outbox.drain(..count)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(_) => {
                    open = false;
                    break;
                }
            }
        }
        let mut buffer = [0; 4096];
        loop {
            match self.stream.read(&mut buffer) {
                Ok(0) => return !self.inbox.is_empty() && self.has_frame(),
                Ok(count) => self.inbox.extend_from_slice(&buffer[..count]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(_) => return self.has_frame(),
            }
        }
        open || self.has_frame()
    }

    fn has_frame(&self) -> bool {
        matches!(split_frame(&self.inbox), Ok(Some(_)))
    }

    /// Passes the next complete message to `take`. Returns `Ok(None)` if there is none.
    ///
    /// # Errors
    /// The node sent an invalid message.
    pub(super) fn next<T>(&mut self, take: impl FnOnce(ServerMessage<'_>) -> T) -> Result<Option<T>, String> {
        let split = split_frame(&self.inbox).map_err(|error| error.to_string())?;
        let Some((frame, consumed)) = split else { return Ok(None) };
        let message = self.protocol.decode_reply(frame).map_err(|error| error.to_string())?;
        self.check_cluster(&message)?;
        if let ServerMessage::HelloReply(ClientHelloReply::Accept(accept)) = &message {
            self.protocol = protocol_of(accept);
        }
        let taken = take(message);
        self.inbox.drain(..consumed);
        Ok(Some(taken))
    }

    /// Every node gives clients the same id of the cluster, at any time.
    fn check_cluster(&self, message: &ServerMessage<'_>) -> Result<(), String> {
        let is_right = match message {
            ServerMessage::HelloReply(ClientHelloReply::Accept(accept)) => {
                self.purpose == Purpose::Control
                    || self.stream.is_right_cluster(accept.cluster_id, self.restores)
            }
            ServerMessage::HelloReply(ClientHelloReply::Refuse { code, .. }) => {
                *code != RefuseCode::WrongCluster
            }
            _ => true,
        };
        if is_right { Ok(()) } else { Err(format!("the cluster's id has changed: {message:?}")) }
    }
}
