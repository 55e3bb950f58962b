//! Delivery: serves subscribers. It keeps a window of the newest committed entries (shared buffers, no copies) and
//! requests older ones from the reader. So a subscriber that is far behind delays nobody else.
//!
//! A subscriber never gets an uncommitted entry. The batcher sends entries after their commit, and reads of the log
//! end at the published commit index (PITFALLS 29).
//!
//! A queue for each subscriber would grow without limit while that subscriber is slow. So a subscription is only a position, and gets
//! entries when it has credit and its socket has space. Delivery changes its connections, its window and the shared count of subscribers,
//! but never the log.
//!
//! Delivery also announces the leader, and answers requests for the commit index, the terms and the topics. It disconnects its subscribers
//! if this node may run on a copied data directory.

mod erasures;
mod reads;
mod start;
mod subscription;
mod window;

use std::sync::Arc;

use tercet_core::base::ids::{LogIndex, Offset, Term};
use tercet_core::base::limits::FRAME_BYTES_MAX;
use tercet_core::base::net::{Net, Readiness};
use tercet_core::entry::{LogHistory, TopicFilter};
use tercet_core::metrics::Counters;
use tercet_core::protocol::client::{ClientMessage, CommitAnswer, Purpose, RequestErrorCode, ServerMessage};

use self::erasures::Erasures;
use self::reads::{Asker, OpenRead, Reads};
use self::start::{BAD_FILTER, below_log_start, encode_loss};
use self::subscription::{Source, Subscription, Target, queue_frames};
use self::window::Window;
use super::Agent;
use super::connections::clients::{Client, Clients};
use super::connections::greeter::{ClientGreeter, Credits, Received, ServerInfo};
use super::counters::DeliveryCounters;
use super::rings::cold_reads::Wanted;
use super::rings::{DeliveryNotice, DeliveryRings};

#[derive(Clone, Copy, Debug)]
pub struct DeliveryLimits {
    /// Committed entries kept in memory for subscribers near the end of the log.
    pub window_bytes_limit: usize,
    /// Subscriptions per connection.
    pub subscriptions_limit: usize,
    /// Bytes that may wait for one subscriber's socket. Above that, nothing more is queued for it.
    pub outbox_bytes_limit: usize,
    /// Entry bytes in one frame. A single larger entry is allowed.
    pub frame_bytes_limit: usize,
    /// Bytes requested from the reader at once.
    pub cold_read_bytes: usize,
    /// Entries read from the log for subscribers: this many reads at once, to limit memory.
    pub cold_reads_limit: usize,
    /// Bytes of entries handled in one turn, for all subscribers. Most can be entries that don't match their filters. A long turn
    /// delays the leader's heartbeats if the agents share a thread.
    pub turn_bytes: usize,
    /// Bytes read from one subscriber in one turn.
    pub read_budget: usize,
}

impl Default for DeliveryLimits {
    fn default() -> Self {
        Self {
            window_bytes_limit: 8 << 20,
            subscriptions_limit: 16,
            outbox_bytes_limit: 256 << 10,
            frame_bytes_limit: 256 << 10,
            cold_read_bytes: 256 << 10,
            cold_reads_limit: 16,
            turn_bytes: 4 << 20,
            read_budget: 64 << 10,
        }
    }
}

type Subscriber<S> = Client<S, Reading>;

/// What delivery keeps of a client.
#[derive(Default)]
struct Reading {
    subscriptions: Vec<Subscription>,
    terms: Option<TermsRequest>,
    /// The subscriptions were compared with the history after this many changes.
    history_changes: u64,
    /// What the subscriptions have from the reader is filtered by the erasures up to this index.
    erasure: LogIndex,
}

/// A client's request for the terms of the log. Each new term gets another answer.
struct TermsRequest {
    request_id: u64,
    /// The newest term in the last answer. `None` before the first answer.
    newest_sent: Option<Term>,
}

pub struct Delivery<N: Net> {
    clients: Clients<N, Reading>,
    limits: DeliveryLimits,
    rings: DeliveryRings<N::Stream>,
    /// The slot at which the next turn begins, so that the same subscribers don't always use up the turn's bytes or reads.
    first: Option<u32>,
    /// What is left of [`DeliveryLimits::turn_bytes`].
    turn_bytes: usize,
    source: Source,
    reads: Reads,
    /// The committed history of the log, and the number of its changes that it includes.
    history: Arc<LogHistory>,
    history_changes: u64,
    /// The commit index when subscribers were last served. A full ring drops notices, so only this index shows each commit.
    seen_commit: u64,
    /// The earliest time at which a `progress` message is due, or a read must be retried.
    deadline_ns: Option<u64>,
    /// A subscriber needs another turn, and no event will announce it.
    needs_turn: bool,
    counters: DeliveryCounters,
}

impl<N: Net> Agent for Delivery<N> {
    fn name(&self) -> &'static str {
        "delivery"
    }

    fn do_work(&mut self, now_ns: u64, readiness: &[Readiness]) -> usize {
        let mut work = self.take_subscribers();
        for subscriber in self.clients.take_changed() {
            self.close(*subscriber);
            work += 1;
        }
        work += self.take_notices();
        let cold = self.take_cold_reads();
        for event in readiness {
            self.clients.note(event);
        }

        let commit = self.rings.commit_tail.commit_index();
        let is_due = self.deadline_ns.is_some_and(|at| at <= now_ns);
        let needs_turn = std::mem::take(&mut self.needs_turn);
        if work + cold + readiness.len() == 0 && commit == self.seen_commit && !is_due && !needs_turn {
            self.source.window.trim_ahead();
            return 0;
        }

        self.seen_commit = commit;
        self.deadline_ns = None;
        let first = self.first.take().unwrap_or(0);
        let count = self.clients.slots();
        self.turn_bytes = self.limits.turn_bytes;
        for slot in (first..count).chain(0..first) {
            work += self.serve(slot, now_ns);
        }
        work + cold
    }

    fn next_deadline_ns(&self) -> Option<u64> {
        self.deadline_ns
    }
}

impl<N: Net> Delivery<N> {
    /// Starts without subscribers.
    pub fn new(
        net: N,
        server_info: ServerInfo,
        limits: DeliveryLimits,
        rings: DeliveryRings<N::Stream>,
        counters: &Counters,
    ) -> Self {
        let greeter = ClientGreeter::new(server_info, rings.client_addresses.clone(), Credits::default());
        Self {
            clients: Clients::new(net, greeter, rings.gauge.clone()),
            source: Source { window: Window::new(limits.window_bytes_limit), erasures: Erasures::default() },
            limits,
            rings,
            first: None,
            turn_bytes: 0,
            reads: Reads::default(),
            history: Arc::default(),
            history_changes: 0,
            seen_commit: 0,
            deadline_ns: None,
            needs_turn: false,
            counters: DeliveryCounters::new(counters),
        }
    }

    fn take_subscribers(&mut self) -> usize {
        let mut work = 0;
        while let Some(new) = self.rings.from_conductor.pop() {
            work += 1;
            if self.clients.accept(new).is_some() {
                // This only counts the subscriber. The conductor has already checked the limit of connections.
                let _ = self.rings.subscribers.try_enter(usize::MAX);
            }
        }
        work
    }

    fn take_notices(&mut self) -> usize {
        let mut work = 0;
        // The ring's capacity limits this loop.
        while let Some(notice) = self.rings.from_batcher.pop() {
            work += 1;
            match notice {
                DeliveryNotice::Committed(entry) => self.source.window.push(entry),
                DeliveryNotice::CloseClients => {
                    for subscriber in self.clients.take_all_but_control() {
                        self.close(*subscriber);
                    }
                }
                DeliveryNotice::Leadership { term, leader } => {
                    self.clients.announce_leader(term, leader);
                }
            }
        }
        work
    }

    /// Reads one subscriber's requests, queues its entries, and writes to its socket. Closes the connection after an error.
    fn serve(&mut self, slot: u32, now_ns: u64) -> usize {
        let Some(mut subscriber) = self.clients.take(slot) else { return 0 };
        let mut work = 0;
        let mut must_close = false;
        let outbox_limit = self.limits.outbox_bytes_limit;
        match subscriber.connection.read(self.limits.read_budget) {
            Ok(result) => {
                work += result.bytes;
                must_close |= result.closed;
            }
            Err(_) => must_close = true,
        }
        if !subscriber.is_closing
            && let Err(reason) = self.handle_frames(&mut subscriber, now_ns)
        {
            self.counters.subscribers_refused.increment();
            self.clients.refuse(&mut subscriber, &reason);
        }
        if !subscriber.is_closing {
            work += self.queue_entries(&mut subscriber, now_ns);
            self.end_watchers_at_erasures(&mut subscriber);
        }

        let was_full = subscriber.connection.outbox.len_bytes() >= outbox_limit;
        match subscriber.connection.write() {
            Ok(bytes) => work += bytes,
            Err(_) => must_close = true,
        }

        if must_close || subscriber.is_closing || self.is_too_slow(&subscriber) {
            self.close(*subscriber);
            return 1;
        }
        // The socket took everything, so no event will announce that it is writable.
        let has_capacity = subscriber.connection.outbox.len_bytes() < outbox_limit;
        self.needs_turn |= has_capacity && (subscriber.connection.readable || was_full);
        self.clients.put_back(subscriber);
        usize::from(work > 0)
    }

    /// Whether unread messages have piled up. Entries exceed the outbox's limit by at most one frame. Other messages, such as those about
    /// leaders, may use a further 1 MiB.
    fn is_too_slow(&self, subscriber: &Subscriber<N::Stream>) -> bool {
        subscriber.connection.outbox.len_bytes()
            > self.limits.outbox_bytes_limit + FRAME_BYTES_MAX + (1 << 20)
    }

    fn close(&mut self, subscriber: Subscriber<N::Stream>) {
        self.clients.close(subscriber);
        self.rings.subscribers.leave();
    }

    fn handle_frames(&mut self, subscriber: &mut Subscriber<N::Stream>, now_ns: u64) -> Result<(), String> {
        // One turn's read limits the loop. A subscriber that does not read its answers gets no more.
        while subscriber.connection.outbox.len_bytes() < self.limits.outbox_bytes_limit {
            let connection = &mut subscriber.connection;
            let user = &mut subscriber.user;
            let next = self.clients.greeter().next_message(
                connection,
                user,
                Purpose::Subscriber,
                subscriber.protocol,
            )?;
            let Some(Received { message, frame_bytes, refusal, .. }) = next else { break };
            if let Some(frame) = refusal {
                connection.inbox.consume(frame_bytes);
                connection.outbox.push_bytes(&frame);
                continue;
            }

            let mut answers = Vec::new();
            let answer = match message {
                ClientMessage::SubscribeCredit { subscription, bytes } => {
                    if let Some(found) =
                        subscriber.state.subscriptions.iter_mut().find(|s| s.id == subscription)
                    {
                        found.credit_bytes = found.credit_bytes.saturating_add(i64::from(bytes));
                    }
                    None
                }
                ClientMessage::Subscribe(request) => {
                    let may_read_all = user.limited().is_none_or(|client| client.may_read_all());
                    let subscriptions = &mut subscriber.state.subscriptions;
                    if self.refuse_lost_start(request, &mut answers) {
                        None
                    } else {
                        self.subscribe(subscriptions, request, may_read_all, &mut answers, now_ns)
                    }
                }
                ClientMessage::Unsubscribe { subscription } => {
                    subscriber.state.subscriptions.retain(|it| it.id != subscription);
                    None
                }
                ClientMessage::ListTerms { request_id } => {
                    subscriber.state.terms = Some(TermsRequest { request_id, newest_sent: None });
                    None
                }
                ClientMessage::Topics { request_id, offset, filter } => match TopicFilter::parse_list(filter)
                {
                    Some(filter) => {
                        let read = OpenRead { connection: subscriber.id, asker: Asker::Topics(request_id) };
                        let wanted = Wanted::Topics(user.limited().cloned());
                        if self.request_read(read, wanted, &filter, offset, now_ns).is_none() {
                            // The frame stays for a later turn.
                            break;
                        }
                        None
                    }
                    None => {
                        let code = RequestErrorCode::BadFilter;
                        Some(ServerMessage::RequestError { request_id, code, text: BAD_FILTER })
                    }
                },
                _ => self.answer_query(&message, now_ns),
            };

            answer.iter().for_each(|answer| answer.encode(self.clients.greeter().group(), &mut answers));
            if !answers.is_empty() {
                self.queue_terms(subscriber);
                subscriber.connection.outbox.push_bytes(&answers);
            }
            subscriber.connection.inbox.consume(frame_bytes);
        }
        Ok(())
    }

    /// Answers a request that changes no state.
    fn answer_query(&self, message: &ClientMessage<'_>, now_ns: u64) -> Option<ServerMessage<'static>> {
        match *message {
            ClientMessage::Ping { request_id } => Some(ServerMessage::Pong { request_id }),
            ClientMessage::CommitQuery { request_id, leader_required: false } => {
                let Target { commit: commit_index, last_offset, .. } = self.target(now_ns);
                let answer = CommitAnswer::Committed { commit_index, last_offset, from_leader: false };
                Some(ServerMessage::CommitReply { request_id, answer })
            }
            ClientMessage::CommitQuery { request_id, .. } | ClientMessage::StatusQuery { request_id } => {
                let code = RequestErrorCode::WrongPurpose;
                let text = "this request needs a control connection";
                Some(ServerMessage::RequestError { request_id, code, text })
            }
            // Subscribers may send no other messages.
            _ => None,
        }
    }

    /// Call this after the commit index was read, so that the history has each jump up to there.
    fn follow_history(&mut self) -> &LogHistory {
        if let Some(history) = self.rings.archive_rules.take_history(&mut self.history_changes) {
            self.history = history;
        }
        &self.history
    }

    /// Ends the subscriptions that a new jump has overtaken: they have waited for a lost event, or have got lost events from this node.
    /// Moves the others over the jumps at their positions.
    fn apply_jumps(&self, subscriber: &mut Subscriber<N::Stream>) {
        let group = self.clients.greeter().group();
        let Reading { subscriptions, history_changes, .. } = &mut subscriber.state;
        if std::mem::replace(history_changes, self.history_changes) != self.history_changes {
            let outbox = &mut subscriber.connection.outbox;
            subscriptions.retain(|subscription| {
                let loss = encode_loss(&self.history, subscription.id, subscription.next_offset(), group);
                loss.inspect(|frame| outbox.push_bytes(frame)).is_none()
            });
        }
        subscriptions.iter_mut().for_each(|subscription| subscription.pass_jumps(&self.history));
    }

    /// The reader filters the archive's events, so its answers from before a new erasure are requested again.
    fn apply_erasures(&mut self, subscriber: &mut Subscriber<N::Stream>) {
        let newest = self.source.erasures.follow(&self.rings.archive_rules);
        if std::mem::replace(&mut subscriber.state.erasure, newest) != newest {
            for subscription in &mut subscriber.state.subscriptions {
                subscription.drop_fetched();
                subscription.cold = None;
            }
        }
    }

    /// If a watcher missed an erased delete, it would keep that row for ever.
    fn end_watchers_at_erasures(&self, subscriber: &mut Subscriber<N::Stream>) {
        let group = self.clients.greeter().group();
        subscriber.state.subscriptions.retain(|subscription| {
            let error = subscription.erased_change_end.map(|end| below_log_start(subscription.id, end));
            error
                .inspect(|error| subscriber.connection.outbox.push_with(|out| error.encode(group, out)))
                .is_none()
        });
    }

    fn log_start(&self) -> Offset {
        Offset(self.rings.commit_tail.log_start_offset()).max(Offset(1))
    }

    fn target(&self, now_ns: u64) -> Target {
        // The index is read first. So the offset is at least as new as the index.
        let commit = LogIndex(self.rings.commit_tail.commit_index());
        let last_offset = Offset(self.rings.commit_tail.last_offset());
        Target {
            commit,
            last_offset,
            log_start: self.log_start(),
            group: self.clients.greeter().group(),
            now_ns,
        }
    }

    fn set_deadline(&mut self, at_ns: u64) {
        self.deadline_ns = Some(self.deadline_ns.map_or(at_ns, |earlier| earlier.min(at_ns)));
    }

    /// Queues the log's terms if the client has asked for them and lacks the newest term. Call this after the commit index was read, so
    /// that the client knows the term of each index that it gets.
    fn queue_terms(&self, subscriber: &mut Subscriber<N::Stream>) {
        let Some(TermsRequest { request_id, newest_sent }) = &mut subscriber.state.terms else { return };
        let newest = self.rings.terms.newest();
        if *newest_sent != Some(newest) {
            *newest_sent = Some(newest);
            let terms = ServerMessage::Terms { request_id: *request_id, terms: self.rings.terms.list() };
            subscriber.connection.outbox.push_with(|out| terms.encode(self.clients.greeter().group(), out));
        }
    }

    /// Queues the next frames of each subscription, and asks the reader for entries that the window lacks.
    fn queue_entries(&mut self, subscriber: &mut Subscriber<N::Stream>, now_ns: u64) -> usize {
        let mut work = 0;
        let target = self.target(now_ns);
        if !self.follow_history().jumps.is_empty() {
            self.apply_jumps(subscriber);
        }
        self.queue_terms(subscriber);
        self.apply_erasures(subscriber);
        let outbox = &mut subscriber.connection.outbox;

        let DeliveryLimits { outbox_bytes_limit, frame_bytes_limit, .. } = self.limits;
        for subscription in &mut subscriber.state.subscriptions {
            if self.turn_bytes == 0 {
                self.needs_turn = true;
                return work + 1;
            }
            let queued = queue_frames(
                subscription,
                &mut self.source,
                outbox,
                outbox_bytes_limit,
                frame_bytes_limit,
                &mut self.turn_bytes,
                &target,
            );
            if self.turn_bytes == 0 {
                // This subscriber has used up the turn, so the next turn begins with the subscriber after it.
                self.first = Some(subscriber.id.slot + 1);
                self.needs_turn = true;
                work += 1;
            }
            self.counters.entries_delivered.add(queued.delivered);
            work += usize::from(queued.delivered > 0);
            if let Some(wake_ns) = queued.wake_ns {
                self.set_deadline(wake_ns);
            }
            if queued.is_cold {
                let read =
                    OpenRead { connection: subscriber.id, asker: Asker::Subscription(subscription.id) };
                let filter = subscription.filter();
                let offset = subscription.next_offset();
                let wanted = Wanted::Entries {
                    passing: subscription.passing,
                    attribute: subscription.attribute().cloned(),
                };
                subscription.cold = self.request_read(read, wanted, filter, offset, now_ns);
                work += usize::from(subscription.cold.is_some());
            }
            if outbox.len_bytes() >= outbox_bytes_limit {
                subscription.drop_fetched();
            }
        }
        work
    }
}
