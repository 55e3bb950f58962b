//! The handshake: sends the hello, and decides from the reply whether the client uses the connection.
//!
//! An address can belong to another cluster, to a copy of this cluster, or to a node that is already connected. A wrong list of servers
//! should fail at once, but one wrong node must not end a running client. So a permanent refusal is an error only at a listed address, and
//! only while the policy is `strict`, which ends once a publisher, subscriber or consumer is open. Otherwise the connection is closed, and
//! retried later.
//!
//! A reply also updates the known cluster id, addresses and leader. The checks for copies remember the processes that a node names, and can
//! ping another connection. An accepted connection gets the node's limits, and becomes `Ready`.

use tercet_core::base::clock::NS_PER_S;
use tercet_core::base::ids::ClusterId;
use tercet_core::base::limits::PREVIOUS_RELEASE;
use tercet_core::protocol::client::{
    ClientHello, ClientHelloAccept, ClientHelloReply, ClientMessage, Leader, Purpose,
};
use tercet_core::protocol::frame::{ProtocolError, ProtocolOffer, RefuseCode, kind, negotiate};

use super::link::{Link, Stage};
use super::{Credit, GROUP, Handler, LinkRef, Links, REFUSED};
use crate::cluster::explain_other_id;
use crate::error::Error;
use crate::error::warn::warn;

/// Pause before the next attempt at an address whose node is already connected by another one.
const ALIAS_PAUSE_NS: u64 = 30 * NS_PER_S;
/// How often a subscriber without any server asks another member for the new addresses.
const ASK_INTERVAL_NS: u64 = if cfg!(test) { NS_PER_S / 20 } else { 5 * NS_PER_S };

impl Links {
    /// Sends the hello once the connection is open. False: it isn't open yet.
    pub(super) fn send_hello(&mut self, slot: usize) -> Result<bool, Error> {
        let now_ns = self.now_ns();
        let expected = self.expected_cluster(slot);
        let link = &mut self.links[slot];
        let has_event = link.writable || link.readable;
        let Some(stream) = link.stream.as_mut().filter(|_| has_event) else { return Ok(false) };
        match stream.poll_connected() {
            Ok(true) => link.writable = true,
            Ok(false) => {
                link.readable = false;
                link.writable = false;
                // The handshake of TLS makes progress. Another attempt would take a busy node even longer.
                let timeout_ns = link.connect_timeout_ns(self.policy.connect_timeout_ns);
                link.address_check_ns = u64::MAX;
                link.stage = Stage::Connecting { deadline_ns: now_ns.saturating_add(timeout_ns) };
                return Ok(false);
            }
            Err(error) => return self.on_stream_error(slot, &error).map(|()| false),
        }

        let mut offer = ProtocolOffer::OURS;
        offer.flags.wants_starts = true;
        offer.flags.wants_shared_memory = self.policy.wants_shared_memory && stream.is_local();
        // The client checks a required id itself, because a node's refusal can name the id of its data directory.
        let expected = expected.filter(|_| self.policy.required_id.is_none());
        // Cluster id zero accepts any cluster.
        let hello = ClientMessage::Hello(ClientHello {
            offer,
            purpose: self.policy.purpose,
            cluster_id: expected.unwrap_or(ClusterId(0)),
            name: &self.policy.name,
        });
        link.out.push_with(|out| hello.encode(GROUP, out));
        // A caller that comes back late still gets the reply.
        let deadline_ns = now_ns.saturating_add(self.policy.connect_timeout_ns);
        link.stage = Stage::Handshaking { deadline_ns };
        self.write(slot);
        Ok(true)
    }

    /// `Some`: the reason to close the connection.
    pub(super) fn on_hello_reply(
        &mut self,
        link: LinkRef,
        reply: &ClientHelloReply<'_>,
        handler: &mut impl Handler,
    ) -> Result<Option<String>, Error> {
        if let Some(stream) = &mut self.links[link.slot].stream {
            // A node that gives up its invitation at once sends the reply right behind it.
            stream.cancel_invitation();
        }
        let server = self.address_of(link);
        let accept = match reply {
            ClientHelloReply::Accept(accept) => accept,
            ClientHelloReply::Refuse { code, text } if code.is_transient() => {
                // Nodes that start or stop refuse too, but the client then uses another one.
                if *code == RefuseCode::TooManyConnections {
                    self.warn_of_refusal(link.slot, text);
                }
                return Ok(Some(format!("{REFUSED}{text}")));
            }
            ClientHelloReply::Refuse { code: RefuseCode::WrongCluster, text } => {
                return self.refuse(link.slot, Error::WrongCluster { server, text: (*text).to_owned() });
            }
            ClientHelloReply::Refuse { text, .. } => {
                return self.refuse(link.slot, Error::Refused { server, text: (*text).to_owned() });
            }
        };

        // A node chooses from the client's offer, so it is never too new.
        let Ok(protocol) =
            negotiate(ProtocolOffer::OURS, ProtocolOffer::chosen(accept.protocol, accept.flags))
        else {
            let text = format!("this node is older than release {PREVIOUS_RELEASE}; upgrade the nodes");
            return self.refuse(link.slot, Error::Refused { server, text });
        };
        self.links[link.slot].protocol = protocol;
        // Only `status` sets `all_addresses`. It wants the answers of foreign nodes too, and compares the clusters itself.
        if !self.policy.all_addresses {
            if let Some(reason) = self.check_required_id(link, accept)? {
                return Ok(Some(reason));
            }
            if !self.is_expected(link.slot, accept.cluster_id) {
                let text = format!("cluster {}", accept.cluster_id);
                return self.refuse(link.slot, Error::WrongCluster { server, text });
            }
            if self.is_of_other_cluster(link) {
                let text =
                    format!("this node belongs to cluster {}", self.links[link.slot].starts.cluster_id);
                return self.refuse(link.slot, Error::WrongCluster { server, text });
            }
            self.cluster_id = Some(accept.cluster_id);
            if let Some(reason) =
                self.check_for_copy(link).or_else(|| self.check_for_unknown_processes(link, accept))
            {
                return Ok(Some(reason));
            }
        }
        self.use_connection(link, accept, handler)
    }

    /// `Some`: the reason to close the connection, because the node has not confirmed the id in the user's list of servers.
    fn check_required_id(
        &mut self,
        link: LinkRef,
        accept: &ClientHelloAccept<'_>,
    ) -> Result<Option<String>, Error> {
        let Some(required) = self.policy.required_id else { return Ok(None) };
        match self.stream_id_of(link, accept) {
            Some(found) if found == required => Ok(None),
            Some(found) => {
                let server = self.address_of(link);
                self.refuse(
                    link.slot,
                    Error::WrongCluster { server, text: explain_other_id(found, required) },
                )
            }
            None => {
                Ok(Some(format!("{REFUSED}it can't confirm the cluster id; wait for its first election")))
            }
        }
    }

    /// The cluster's id for publishers and subscribers. A control connection gets it only in `starts`, after the first election.
    fn stream_id_of(&self, link: LinkRef, accept: &ClientHelloAccept<'_>) -> Option<ClusterId> {
        match self.policy.purpose {
            Purpose::Control => {
                Some(self.links[link.slot].starts.cluster_id).filter(|id| *id != ClusterId(0))
            }
            Purpose::Publisher | Purpose::Subscriber => Some(accept.cluster_id),
        }
    }

    /// A node of the right cluster has accepted the connection. `Some`: the reason to close it.
    fn use_connection(
        &mut self,
        link: LinkRef,
        accept: &ClientHelloAccept<'_>,
        handler: &mut impl Handler,
    ) -> Result<Option<String>, Error> {
        let now_ns = self.now_ns();
        let known_elsewhere = self.of_node(accept.node_id).is_some();
        let found = &mut self.links[link.slot];
        if !found.uses_first_address() && found.node != Some(accept.node_id) {
            return Ok(Some(format!("node {} has this address now", accept.node_id)));
        }
        found.node = Some(accept.node_id);
        found.is_wrong_port = false;
        found.has_tls_failed = false;
        found.refusal = None;
        // This stores the members' addresses for all clients of the `Cluster`, and adds links for new members.
        self.note_members(link, accept);

        // A member that is no server of this client was only asked for addresses. And one connection to each node is enough.
        let is_server = self.is_server(link.slot);
        if !is_server || (known_elsewhere && !self.policy.all_addresses) {
            let pause_ns = if is_server { ALIAS_PAUSE_NS } else { ASK_INTERVAL_NS };
            self.close(link.slot, now_ns.saturating_add(pause_ns));
            self.links[link.slot].is_alias = is_server;
            return Ok(None);
        }

        let found = &mut self.links[link.slot];
        if let Stage::Handshaking { deadline_ns } = found.stage {
            let sent_ns = deadline_ns.saturating_sub(self.policy.connect_timeout_ns);
            found.round_trip_ns = now_ns.saturating_sub(sent_ns);
        }
        found.stage = Stage::Ready { since_ns: now_ns };
        found.credit = Credit {
            events: accept.credit_events as usize,
            bytes: accept.credit_bytes as usize,
            event_bytes_max: accept.event_bytes_max as usize,
        };
        let leader = Leader { term: accept.term, leader_id: accept.leader_id, address: "".into() };
        if self.note_leader(link, &leader) {
            handler.on_new_leader();
        }
        handler.on_connected(self, link, accept)?;
        Ok(None)
    }

    /// The server is no node, or this is a node's peer port. An error if that is so for all servers.
    pub(super) fn on_bad_hello_reply(
        &mut self,
        slot: usize,
        reply: &[u8],
        error: &ProtocolError,
    ) -> Result<Option<String>, Error> {
        let text = match error {
            ProtocolError::UnexpectedKind { kind: kind::PEER_HELLO_REPLY, .. } => {
                "a peer port; use the client port".to_owned()
            }
            _ if reply.starts_with(b"HTTP") => "not a Tercet node (looks like HTTP)".to_owned(),
            _ => format!("not a Tercet node ({error})"),
        };
        self.links[slot].is_wrong_port = self.uses_list(slot);
        if self.policy.strict && self.servers().all(|link| link.is_wrong_port) {
            return Err(Error::WrongPort { server: self.links[slot].address, text });
        }
        Ok(Some(text))
    }

    /// Handles a permanent refusal. `Err` fails the call; `Ok` only closes the connection. An address that the user has not listed can
    /// belong to someone else, so it never fails the call.
    fn refuse(&mut self, slot: usize, error: Error) -> Result<Option<String>, Error> {
        let is_listed = self.uses_list(slot);
        let is_final = self.policy.strict && is_listed;
        match error {
            // The clients file of one node can be older than those of the others.
            Error::Refused { .. } => {
                self.links[slot].refusal = Some(error.clone());
                match self.servers().find_map(|link| link.refusal.clone()) {
                    Some(first) if is_final && self.have_enough_refused() => Err(first),
                    _ => Ok(Some(error.to_string())),
                }
            }
            error if is_final => Err(error),
            // The client retries, because other servers may still belong to its cluster.
            Error::WrongCluster { server, text } if is_listed => {
                let text = format!("{text}; if it has replaced the old one, restart this client");
                self.links[slot].refusal = Some(Error::WrongCluster { server, text: text.clone() });
                let text = format!("it belongs to another cluster: {text}");
                self.warn_of_refusal(slot, &text);
                Ok(Some(format!("{REFUSED}{text}")))
            }
            error => Ok(Some(error.to_string())),
        }
    }

    /// Whether all servers have refused. With `accepts_majority_refusal`, half of them are enough if the others seem to be down.
    fn have_enough_refused(&self) -> bool {
        /// This many retries take 75 to 150 ms. A node that has not answered by then counts as frozen.
        const RETRIES_MIN: u32 = 4;
        let (refusing, others): (Vec<&Link>, Vec<&Link>) =
            self.servers().partition(|link| link.refusal.is_some());
        let has_waited = refusing.iter().any(|link| link.failures >= RETRIES_MIN);
        let are_others_down = others.iter().all(|link| !link.is_ready() && (link.failures > 0 || has_waited));
        let is_majority = refusing.len() >= others.len() && are_others_down;
        others.is_empty() || (self.policy.accepts_majority_refusal && is_majority)
    }

    /// Warns only once, until a connection to this address has been stable again.
    fn warn_of_refusal(&mut self, slot: usize, text: &str) {
        let link = &mut self.links[slot];
        if !link.has_warned {
            link.has_warned = true;
            warn(format_args!("{} refuses this client: {text}; retrying", link.address));
        }
    }
}
