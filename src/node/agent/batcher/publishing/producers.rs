//! Requests to open, list and delete producers.
//!
//! Opening and deleting are entries of the log, so each node has the same producers. The table has limits, and programs can end without
//! deleting their producers. So before the leader refuses a new name, it deletes producers that nobody needs. For that, it tracks which
//! producer each connection uses.
//!
//! The leader's view of the table includes entries that are only appended, so the next check sees a deletion at once. The client's reply
//! waits in `waiters` until its entry is committed. `programs` notes when a consumer gets a new program.
//!
//! An *anonymous* producer has a name that is used only once. It is *abandoned* if no connection uses it.

use std::borrow::Cow;
use std::collections::BTreeSet;

use tercet_core::base::clock::NS_PER_S;
use tercet_core::base::ids::{Offset, ProducerId};
use tercet_core::base::limits::ABANDONED_AFTER_NS;
use tercet_core::entry::{
    OpenProducer, encode_delete_producer, encode_noop, encode_open_producer, validate_name,
};
use tercet_core::protocol::client::{
    ConsumerRow, PRODUCERS_PAGE_MAX, ProducerRow, RequestErrorCode, ServerMessage,
};

use super::{Publishing, WaitingRequest, accepts_events};
use crate::agent::batcher::context::Context;
use crate::agent::connections::access::LimitedClient;
use crate::agent::rings::commands::{BatcherReply, ConnectionId, ReplyTo};
use crate::stream::{ConsumerState, KnownProducer, OpenError};

/// Most producers that are deleted to make space for one.
const DELETED_PER_OPEN_MAX: usize = 32;
/// The shortest time between two no-ops that move the log's time on.
const TIME_ENTRY_INTERVAL_NS: u64 = NS_PER_S / 10;

/// The refusal of a deletion whose name belongs to the other kind: a consumer in place of a publisher, or the reverse.
struct WrongKind {
    code: RequestErrorCode,
    text: &'static str,
}

/// Checks that a client may open this name.
pub(super) fn check_name(name: &str) -> Result<(), &'static str> {
    if name == tercet_core::entry::TIMERS_PRODUCER {
        return Err("it belongs to the cluster's timers; choose another name");
    }
    validate_name(name).map_err(|_| "it is empty, too long or contains a control character")
}

impl Publishing {
    pub fn open_producer(&mut self, reply_to: ReplyTo, open: OpenProducer<'_>, cx: &mut Context) {
        let ReplyTo { connection, request_id } = reply_to;
        if let Err(text) = check_name(open.name) {
            return cx.refuse(reply_to, RequestErrorCode::BadProducerName, text);
        }
        if !accepts_events(cx) {
            return cx.reply(BatcherReply::NotLeader { connection });
        }
        let known = self.producers.find(open.name).filter(|_| open.consumer.is_none());
        if let Some(known) = known.filter(|known| known.consumer.is_some()) {
            let kind = if known.is_service { "service" } else { "consumer" };
            let text = format!("it belongs to a {kind}; choose another name");
            return cx.refuse(reply_to, RequestErrorCode::BadProducerName, &text);
        }

        if let Err(error) = self.make_space_for(open, cx) {
            return self.refuse_for_space(reply_to, error, cx);
        }
        if open.is_anonymous {
            self.note_publisher(connection, open.name);
        }

        // Offset zero opens a consumer without a reset.
        let known = self.producers.find(open.name).filter(|_| open.consumer == Some(Offset::ZERO));
        let crashes =
            known.map(|known| self.programs.open(known.id, connection, cx.now_ns)).unwrap_or_default();
        let appended = self
            .append_request(cx, |context| encode_open_producer(context, open).expect("the name is valid"));
        match appended {
            Some(index) => {
                self.waiters.add(index, connection, WaitingRequest::OpenProducer { request_id, crashes })
            }
            None => cx.reply(BatcherReply::NotLeader { connection }),
        }
    }

    pub(super) fn refuse_for_space(&self, reply_to: ReplyTo, error: OpenError, cx: &mut Context) {
        // An abandoned producer can be deleted once it has been idle for long enough, so the client should retry.
        match self.find_abandoned() {
            Some(_) => cx.refuse(
                reply_to,
                RequestErrorCode::NotReady,
                "it has too many producers, and will soon delete an unused one",
            ),
            None => cx.refuse(reply_to, RequestErrorCode::TooManyProducers, &error.to_string()),
        }
    }

    /// Makes space for a producer within the cluster's limits.
    ///
    /// Producers expire by the log's time, which stands still while nothing is appended. So a no-op moves it on before a
    /// client is refused. If that is not enough, producers are deleted in this order:
    ///
    /// 1. The *dispensable* ones: unused producers without events, and expired anonymous ones.
    /// 2. Abandoned producers.
    /// 3. Producers without events that are in use.
    pub(super) fn make_space_for(
        &mut self,
        open: OpenProducer<'_>,
        cx: &mut Context,
    ) -> Result<(), OpenError> {
        let mut outcome = self.producers.check_open(open);
        if outcome.is_err() && self.move_time_on(cx) {
            outcome = self.producers.check_open(open);
        }
        // After an election, publishers need time to reconnect. Until then, their producers only look abandoned.
        let has_waited = cx.now_ns >= self.elected_ns + ABANDONED_AFTER_NS;
        // Anonymous producers can exceed the limit of names, so one deletion may not be enough.
        for _ in 0..DELETED_PER_OPEN_MAX {
            let Err(refusal) = outcome else { break };
            // An anonymous producer opens even beyond the limit of names. For that limit, it displaces only dispensable producers.
            let is_needed = !open.is_anonymous || matches!(refusal, OpenError::TooMany { .. });
            let abandoned = || {
                let known = (is_needed && has_waited).then(|| self.find_abandoned())??;
                (known.idle_ns >= ABANDONED_AFTER_NS).then_some(known.id)
            };
            // The first event of a producer in use may be on its way, so an abandoned producer goes first.
            let is_spared =
                |id: &ProducerId| is_needed && self.is_in_use(*id) && self.find_abandoned().is_some();
            let dispensable = self.producers.find_dispensable(refusal).filter(|id| !is_spared(id));
            let Some(id) = dispensable.or_else(abandoned) else { break };
            if self.append_request(cx, |context| encode_delete_producer(context, id)).is_none() {
                break;
            }
            cx.counters.producers_forgotten.increment();
            outcome = self.producers.check_open(open);
        }
        match outcome {
            // An anonymous name is not kept, so only the limit of active producers applies.
            Err(OpenError::TooManyNames { .. }) if open.is_anonymous => Ok(()),
            outcome => outcome.map(|_| ()),
        }
    }

    /// Appends a no-op, unless it has just done so. Returns whether it has appended one.
    pub(super) fn move_time_on(&mut self, cx: &mut Context) -> bool {
        let is_appended =
            cx.now_ns >= self.next_time_entry_ns && self.append_request(cx, encode_noop).is_some();
        if is_appended {
            self.next_time_entry_ns = cx.now_ns + TIME_ENTRY_INTERVAL_NS;
        }
        is_appended
    }

    /// The leader knows the connection of an anonymous producer. A named one counts as in use if it was active recently.
    fn is_in_use(&self, id: ProducerId) -> bool {
        let known = self.producers.name_of(id).and_then(|name| self.producers.find(name));
        known.is_some_and(|known| match known.is_anonymous {
            true => known.is_active && self.connected.values().any(|name| **name == *known.name),
            false => known.idle_ns < ABANDONED_AFTER_NS,
        })
    }

    /// The longest idle anonymous producer that no connection uses.
    fn find_abandoned(&self) -> Option<KnownProducer<'_>> {
        let used: BTreeSet<&str> = self.connected.values().map(|name| &**name).collect();
        self.producers.anonymous_by_idle_time().find(|known| !used.contains(known.name))
    }

    pub fn note_publisher(&mut self, connection: ConnectionId, name: &str) {
        self.connected.insert(connection, name.into());
    }

    pub fn note_closed_publisher(&mut self, connection: ConnectionId) {
        self.connected.remove(&connection);
    }

    pub fn delete_producer(&mut self, reply_to: ReplyTo, name: &str, cx: &mut Context) {
        let refusal = WrongKind {
            code: RequestErrorCode::BadProducerName,
            text: "it is a consumer; use `tercet consumer delete`",
        };
        let is_publisher = |known: &KnownProducer<'_>| known.consumer.is_none();
        let reply = |known: Option<KnownProducer<'_>>| ServerMessage::Producers {
            request_id: reply_to.request_id,
            producers: known.map(row).into_iter().collect(),
        };
        self.delete(reply_to, name, is_publisher, refusal, reply, cx);
    }

    /// Deletes a consumer that is not shared, or one partition.
    pub(super) fn delete_position(&mut self, reply_to: ReplyTo, name: &str, cx: &mut Context) {
        let refusal = WrongKind {
            code: RequestErrorCode::OtherKindOfName,
            text: "it is a publisher; use `tercet producer delete`",
        };
        let is_consumer = |known: &KnownProducer<'_>| known.consumer.is_some();
        let reply = |known: Option<KnownProducer<'_>>| ServerMessage::Consumers {
            request_id: reply_to.request_id,
            consumers: known.map(consumer_row).into_iter().collect(),
        };
        self.delete(reply_to, name, is_consumer, refusal, reply, cx);
    }

    /// Deletes a name of the right kind. `reply` makes the answer from what is deleted.
    fn delete(
        &mut self,
        reply_to: ReplyTo,
        name: &str,
        is_right_kind: impl Fn(&KnownProducer<'_>) -> bool,
        refusal: WrongKind,
        reply: impl Fn(Option<KnownProducer<'_>>) -> ServerMessage<'static>,
        cx: &mut Context,
    ) {
        let connection = reply_to.connection;
        if !accepts_events(cx) {
            return cx.reply(BatcherReply::NotLeader { connection });
        }
        if let Some(text) = self.obstacle(cx) {
            return cx.refuse(reply_to, RequestErrorCode::NotReady, text);
        }
        let known = self.producers.find(name);
        if known.is_some_and(|known| !is_right_kind(&known)) {
            return cx.refuse(reply_to, refusal.code, refusal.text);
        }
        if known.is_some_and(|known| known.consumer.is_some()) {
            tracing::info!("deleting consumer '{name}'");
        }
        let id = known.map(|known| known.id);
        let reply = reply(known);
        // An unknown name needs no entry. The reply is then an empty list.
        let Some(id) = id else {
            // An uncommitted entry may have deleted the name, and a failover would undo that.
            let last = cx.log.last().index;
            return match last > cx.log.applied().index {
                true => self.waiters.add(last, connection, WaitingRequest::Delete(Box::new(reply))),
                false => cx.answer(connection, &reply),
            };
        };
        self.programs.remove(id);
        match self.append_request(cx, |context| encode_delete_producer(context, id)) {
            Some(index) => self.waiters.add(index, connection, WaitingRequest::Delete(Box::new(reply))),
            None => cx.reply(BatcherReply::NotLeader { connection }),
        }
    }

    /// Why this leader can't append an entry now. This is for requests that are refused, and don't wait.
    pub(super) fn obstacle(&self, cx: &Context) -> Option<&'static str> {
        (!self.has_capacity(cx))
            .then_some("the leader accepts no entries now: it transfers leadership, or its disk is behind")
    }

    pub fn list_producers(
        &self,
        ReplyTo { connection, request_id }: ReplyTo,
        after: &str,
        limited: Option<&LimitedClient>,
        cx: &mut Context,
    ) {
        if !cx.raft.is_leader() {
            return cx.reply(BatcherReply::NotLeader { connection });
        }
        let publishers = self.producers.names_after(after).filter(|known| known.consumer.is_none());
        let publishers = publishers.filter(|known| limited.is_none_or(|client| client.may_use(known.name)));
        let producers = publishers.take(PRODUCERS_PAGE_MAX).map(row).collect();
        cx.answer(connection, &ServerMessage::Producers { request_id, producers });
    }
}

fn row(producer: KnownProducer<'_>) -> ProducerRow<'static> {
    ProducerRow {
        name: Cow::Owned(producer.name.to_owned()),
        producer_id: producer.id,
        next_sequence: producer.next_sequence,
        idle_ns: producer.idle_ns,
        is_active: producer.is_active,
        is_anonymous: producer.is_anonymous,
    }
}

pub(super) fn consumer_row(known: KnownProducer<'_>) -> ConsumerRow<'static> {
    let ConsumerState { position, attempts, .. } = known.consumer.unwrap_or_default();
    ConsumerRow {
        name: Cow::Owned(known.name.to_owned()),
        producer_id: known.id,
        epoch: known.epoch,
        position,
        attempts,
        idle_ns: known.idle_ns,
    }
}
