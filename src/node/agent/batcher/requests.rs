//! Takes the requests of clients from the dispatcher, and passes each to the part that handles it. It answers `status` itself.
//!
//! Requests come on two rings. Those of publishers wait while the log has no capacity. Control requests have their own ring, because an
//! operator needs answers especially then.
//!
//! This file has no state of its own; the parts that it calls can append entries. `limited` has the permissions of a restricted client, and
//! is `None` for a client that may do everything.

use std::sync::Arc;

use tercet_core::base::clock::NS_PER_MS;
use tercet_core::base::ids::Offset;
use tercet_core::base::service::ServiceKind;
use tercet_core::entry::OpenProducer;
use tercet_core::protocol::client::{
    ClientMessage, MembersAnswer, NodeRole, PeerState, PeerStatus, PublishErrorCode, RequestErrorCode,
    ServerMessage, StatusReply,
};
use tercet_core::protocol::frame::{Frame, FrameHeader, Protocol};

use super::context::Refusal;
use super::held_reads::{HeldRead, HeldReads, reads_applied_state};
use super::publishing::Query;
use super::{Batcher, Peer, Publishing};
use crate::agent::connections::access::LimitedClient;
use crate::agent::rings::commands::{BatcherReply, BatcherRequest, ConnectionId, PublishFrame, ReplyTo};
use crate::raft::{ProgressState, Role};

/// The messages that a node still accepts while it refuses requests, because it may run on a copy of its data directory.
const fn is_allowed_on_copy(message: &ClientMessage<'_>) -> bool {
    matches!(
        message,
        ClientMessage::StatusQuery { .. }
            | ClientMessage::UseProducer { .. }
            | ClientMessage::AwaitAnswers { .. }
    )
}

fn decode_checked(protocol: Protocol, header: FrameHeader, payload: &[u8]) -> ClientMessage<'_> {
    protocol.decode_request(Frame { header, payload }).expect("the dispatcher has decoded this frame")
}

impl Batcher {
    /// Takes publishers' requests while there is capacity. The others wait in the ring (rule 4). Requests of control
    /// connections never wait for capacity: a node with a full disk still answers `status`.
    pub(super) fn take_requests(&mut self) -> usize {
        let limit = self.cx.settings.limits.requests_limit;
        let mut work = self.answer_held_reads();
        while work < limit && self.cx.reply_backlog.is_empty() {
            let Some(request) = self.cx.rings.control_from_dispatcher.pop() else { break };
            work += 1;
            self.take_request(request);
        }
        // Outputs and timers have waited for this frame, so they come before the next one.
        if self.publishing.has_unfinished_frame() {
            return work + usize::from(self.take_publishers_request());
        }
        while work < limit && self.take_publishers_request() {
            work += 1;
        }
        work
    }

    fn answer_held_reads(&mut self) -> usize {
        let mut work = 0;
        while let Some(read) = self.held_reads.take_due(&self.cx) {
            work += 1;
            match read {
                HeldRead::Message { reply_to, limited, protocol, header, payload } => {
                    let message = decode_checked(protocol, header, &payload);
                    self.take_message(reply_to.connection, limited, protocol, message);
                }
                HeldRead::TopicSearch => self.search_for_topic_change(),
            }
        }
        work
    }

    /// False: there is no request, or no capacity.
    pub(super) fn take_publishers_request(&mut self) -> bool {
        if !self.publishing.has_capacity(&self.cx) || !self.has_space_for_events() {
            return false;
        }
        // A partly taken frame comes before the next request, so events keep their order.
        if !self.publishing.resume_events(&mut self.cx) {
            let Some(request) = self.cx.rings.from_dispatcher.pop() else { return false };
            self.take_request(request);
        }
        true
    }

    fn take_request(&mut self, request: BatcherRequest) {
        match request {
            BatcherRequest::Publish(frame) => self.take_events(frame, None),
            BatcherRequest::Call(frame, service) => {
                self.cx.callers.add(frame.connection);
                let obstacle = self.obstacle_to_calls(&service);
                self.tick_before_first_call();
                self.take_events(frame, obstacle);
            }
            BatcherRequest::PublishIf(frame, if_offset) => self.take_condition(frame, if_offset),
            BatcherRequest::PublishTogether(frame, conditions) => {
                match self.obstacle_to_transaction(&frame, &conditions) {
                    Some(Refusal { code, text }) => Publishing::refuse_frame(frame, code, text, &mut self.cx),
                    None => self.publishing.take_transaction(frame, conditions, &mut self.cx),
                }
            }
            BatcherRequest::Advance(frame) => {
                let obstacle = self.obstacle_to_times(&frame.outputs);
                self.publishing.advance_consumer(frame, obstacle, &mut self.cx);
            }
            BatcherRequest::ConsumerClosed { connection, consumer } => {
                self.publishing.note_closed_consumer(consumer, connection, &self.cx);
            }
            BatcherRequest::PublisherClosed(connection) => {
                self.cx.callers.remove(connection);
                self.answers.remove(connection);
                self.publishing.note_closed_publisher(connection);
            }
            BatcherRequest::Message { connection, limited, protocol, header, payload } => {
                let message = decode_checked(protocol, header, &payload);
                if reads_applied_state(&message) && HeldReads::is_needed(&self.cx) {
                    let reply_to = ReplyTo { connection, request_id: message.request_id() };
                    let read = HeldRead::Message { reply_to, limited, protocol, header, payload };
                    self.held_reads.add(read, &mut self.cx);
                } else {
                    self.take_message(connection, limited, protocol, message);
                }
            }
        }
    }

    fn take_events(&mut self, frame: PublishFrame, obstacle: Option<Refusal<PublishErrorCode>>) {
        match obstacle.or_else(|| self.obstacle_to_events(&frame)) {
            Some(Refusal { code, text }) => Publishing::refuse_frame(frame, code, text, &mut self.cx),
            None => self.publishing.take_events(frame, 0, &mut self.cx),
        }
    }

    fn take_message(
        &mut self,
        connection: ConnectionId,
        limited: Option<Arc<LimitedClient>>,
        protocol: Protocol,
        message: ClientMessage<'_>,
    ) {
        match message {
            message if self.members.refuses_requests(&self.cx.raft) && !is_allowed_on_copy(&message) => {
                let text = "a peer knows another process as this node, so this one may run on a copy; see `tercet status`";
                self.cx.refuse(
                    ReplyTo { connection, request_id: message.request_id() },
                    RequestErrorCode::NotReady,
                    text,
                );
            }
            message
                if reads_applied_state(&message)
                    && self.cx.raft.is_leader()
                    && !self.cx.has_applied_own_term() =>
            {
                let text = "the new leader has not committed an entry yet";
                self.cx.refuse(
                    ReplyTo { connection, request_id: message.request_id() },
                    RequestErrorCode::NotReady,
                    text,
                );
            }
            ClientMessage::AskArchive { request_id, question } => {
                self.ask_archive(ReplyTo { connection, request_id }, question, limited);
            }
            ClientMessage::Copy { request_id, what, from } => {
                self.copy(ReplyTo { connection, request_id }, protocol, what, from)
            }
            ClientMessage::AwaitAnswers { producer_id, epoch } => {
                self.answers.add(connection, producer_id, epoch, limited)
            }
            message => self.answer(connection, limited.as_deref(), message),
        }
    }

    fn answer(
        &mut self,
        connection: ConnectionId,
        limited: Option<&LimitedClient>,
        message: ClientMessage<'_>,
    ) {
        let Self { publishing, cx, .. } = self;
        let to = ReplyTo { connection, request_id: message.request_id() };
        match message {
            ClientMessage::OpenProducer { name, is_anonymous, .. } => {
                publishing.open_producer(to, OpenProducer { is_anonymous, ..name.into() }, cx);
            }
            ClientMessage::OpenConsumer { name, opening, .. } => {
                publishing.take_opening(to, name, opening, cx);
                if HeldReads::is_needed(cx) {
                    self.held_reads.add(HeldRead::TopicSearch, cx);
                } else {
                    self.search_for_topic_change();
                }
            }
            ClientMessage::UseProducer { name } => publishing.note_publisher(connection, name),
            ClientMessage::DeleteProducer { name, .. } => publishing.delete_producer(to, name, cx),
            ClientMessage::ListProducers { after, .. } => publishing.list_producers(to, after, limited, cx),
            ClientMessage::CommitQuery { leader_required, .. } => {
                publishing.answer_commit_query(to, leader_required, cx);
            }
            ClientMessage::ListTerms { .. } => publishing.ask_quorum(to, Query::Terms, cx),
            ClientMessage::StatusQuery { .. } => self.answer_status(to, limited),
            ClientMessage::TransferLeadership { to: node, .. } => self.transfer(to, node),
            ClientMessage::ListMembers { .. } => self.list_members(to),
            ClientMessage::ChangeMember { change, .. } => self.change_member(to, change),
            ClientMessage::AddMember { node, client, peer, is_standby, .. } => {
                self.add_member(to, node, client, peer, is_standby)
            }
            ClientMessage::ChangeIds { change, .. } => self.change_ids(to, change),
            ClientMessage::ListIds { .. } => self.list_ids(to, limited),
            ClientMessage::OffsetAt { unix_ns, .. } => self.await_time_search(to, unix_ns),
            ClientMessage::WindowEnd { unix_ns, .. } => self.await_window_end(to, unix_ns),
            ClientMessage::ChangeArchive { change, .. } => self.change_archive(to, change),
            ClientMessage::GetBinding { name, .. } => publishing.describe_binding(to, name, cx),
            ClientMessage::Query { name, offset, request, .. } => {
                self.query_service(to, name, offset, request)
            }
            ClientMessage::CompareStates { request, .. } => self.compare_states(to, request),
            ClientMessage::OrderService { name, order, .. } => self.order_service(to, name, order),
            ClientMessage::ReadTable { is_current, offset, read, .. } => {
                self.read_table(to, (!is_current).then_some(offset), read, limited);
            }
            ClientMessage::FindWaiting { names, .. } => self.start_waiting_search(to, names, limited),
            ClientMessage::DeleteConsumer { name, .. } => self.delete_consumer(to, name),
            ClientMessage::DescribeConsumers { is_single, name, .. } => {
                self.describe_consumers(to, name, is_single, limited);
            }
            // `take_request` handles these.
            ClientMessage::AskArchive { .. }
            | ClientMessage::AwaitAnswers { .. }
            | ClientMessage::Copy { .. }
            | ClientMessage::Publish(_)
            | ClientMessage::PublishPart { .. }
            | ClientMessage::Call { .. }
            | ClientMessage::PublishIf { .. }
            | ClientMessage::PublishTogether { .. }
            | ClientMessage::Advance(_) => {}
            // Other agents answer these.
            ClientMessage::Hello(_)
            | ClientMessage::Ping { .. }
            | ClientMessage::LatencyQuery { .. }
            | ClientMessage::Work(_)
            | ClientMessage::ListWorkers { .. }
            | ClientMessage::Subscribe(_)
            | ClientMessage::SubscribeCredit { .. }
            | ClientMessage::Unsubscribe { .. }
            | ClientMessage::Topics { .. } => {}
        }
    }

    fn list_members(&mut self, ReplyTo { connection, request_id }: ReplyTo) {
        let answer = Box::new(match self.cx.raft.is_leader() {
            true => MembersAnswer::Members(self.members.list(&self.peers, &self.cx)),
            false => MembersAnswer::NotLeader(self.cx.other_leader()),
        });
        self.cx.answer(connection, &ServerMessage::Members { request_id, answer });
    }

    fn delete_consumer(&mut self, reply_to: ReplyTo, name: &str) {
        let (services, view) = self.services_with_view(ServiceKind::Program);
        match services.obstacle_to_deletion(name, &view).filter(|_| self.cx.raft.is_leader()) {
            Some(text) => self.cx.refuse(reply_to, RequestErrorCode::OtherKindOfName, &text),
            None => self.publishing.delete_consumer(reply_to, name, &mut self.cx),
        }
    }

    fn answer_status(
        &mut self,
        ReplyTo { connection, request_id }: ReplyTo,
        limited: Option<&LimitedClient>,
    ) {
        // `tercet publish` reads these gauges right after its last event, before their next regular update.
        self.update_id_gauges();
        self.update_standby_gauges();
        let role = match self.cx.raft.role() {
            Role::Leader => NodeRole::Leader,
            Role::Candidate | Role::PreCandidate => NodeRole::Candidate,
            Role::Follower => NodeRole::Follower,
            Role::Learner => NodeRole::Learner,
        };
        let first_offset = self.retention.log_start().offset;
        let last_offset = self.cx.log.applied().last_offset();
        let status = StatusReply {
            request_id,
            node_id: self.cx.settings.node_id,
            role,
            term: self.cx.raft.term(),
            leader_id: self.cx.raft.leader(),
            commit_index: self.cx.log.applied().index,
            last_index: self.cx.log.last().index,
            flushed_index: self.cx.log.flushed(),
            // Zero means that the log has no committed events.
            first_offset: if first_offset > last_offset { Offset::ZERO } else { first_offset },
            last_offset,
            log_checksum_index: self.publishing.position(&self.cx.log).index,
            log_checksum: self.publishing.position(&self.cx.log).chain,
            producers: self.publishing.producers().count() as u32,
            producers_checksum: self.publishing.producers().checksum(),
            peers: self.peer_statuses(),
            durability: self.durability,
            uptime_ms: self.cx.now_ns.saturating_sub(self.cx.started_ns) / NS_PER_MS,
            version: self.cx.settings.version,
            counters: Vec::new(),
        };
        let service_texts = self.services.each_ref().map(|service| service.texts(limited)).concat();
        let reply = BatcherReply::status(connection, status, service_texts, &self.cx.registry);
        self.cx.reply(reply);
    }

    fn peer_statuses(&self) -> Vec<PeerStatus> {
        let describe = |peer: &Peer| {
            let progress = self.cx.raft.progress(peer.id());
            PeerStatus {
                node_id: peer.id(),
                connected: self.members.is_linked(peer),
                next_index: progress.map_or_else(Default::default, |progress| progress.next()),
                match_appended: progress.map_or_else(Default::default, |progress| progress.matched()),
                match_stable: progress.map_or_else(Default::default, |progress| progress.stable()),
                state: progress.map_or(PeerState::Unknown, |progress| match progress.state() {
                    ProgressState::Probe => PeerState::Probe,
                    ProgressState::Replicate => PeerState::Replicate,
                }),
            }
        };
        // Removed nodes stay in `peers` until the next start.
        let is_member = |peer: &&Peer| self.cx.raft.membership().contains(peer.id());
        self.peers.iter().filter(is_member).map(describe).collect()
    }
}
