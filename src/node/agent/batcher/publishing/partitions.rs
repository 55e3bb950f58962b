//! Treats all partitions of a consumer as one: creates and deletes them in one step.
//!
//! Several workers can create a shared consumer at the same time, each with another start. If each one stored the start of its own
//! partitions, some partitions would skip events that others handle. So a worker opens nothing before the leader has stored a start
//! for all 64, and the first request decides.
//!
//! Each partition is opened and then reset to the start. A failover can keep only the first of these entries, and the next request then
//! copies their start. For that reason, a deletion must leave no partitions either: a worker would copy their old positions.

use tercet_core::base::ids::{LogIndex, Offset, ProducerId};
use tercet_core::entry::{
    Binding, OpenProducer, PARTITIONS, Passing, encode_delete_producer, encode_open_producer, partition_name,
};
use tercet_core::protocol::client::{ConsumerOpened, RequestErrorCode, ServerMessage};

use super::producers::{check_name, consumer_row};
use super::programs::Crashes;
use super::{Publishing, WaitingRequest, accepts_events};
use crate::agent::batcher::context::{Context, Refusal};
use crate::agent::rings::commands::{BatcherReply, ReplyTo};
use crate::stream::{ConsumerState, KnownProducer};

/// The committed state of a consumer that has a position.
fn placed_state(known: &KnownProducer<'_>) -> Option<ConsumerState> {
    known.consumer.filter(|state| state.position > Offset::ZERO && !known.is_service)
}

fn partition_names(consumer: &str) -> impl Iterator<Item = String> {
    (0..PARTITIONS).map(move |partition| partition_name(consumer, partition))
}

impl Publishing {
    /// The names and ids under which a consumer has positions, as of the end of the log. They are in the order of the partitions.
    pub(super) fn list_partitions(&self, consumer: &str) -> Vec<(String, ProducerId)> {
        let find = |name: String| {
            let id = self.producers.find(&name).filter(|known| known.consumer.is_some())?.id;
            Some((name, id))
        };
        find(consumer.to_owned())
            .map_or_else(|| partition_names(consumer).filter_map(find).collect(), |plain| vec![plain])
    }

    /// Gives a start to the consumer, or to each of its partitions. Stored positions stay. The reply has the lowest position.
    pub fn create_consumer(
        &mut self,
        reply_to: ReplyTo,
        mut start: OpenProducer<'_>,
        is_shared: bool,
        cx: &mut Context,
    ) {
        assert!(start.consumer > Some(Offset::ZERO), "a start has a position");
        if !accepts_events(cx) {
            return cx.reply(BatcherReply::NotLeader { connection: reply_to.connection });
        }
        let names = match is_shared {
            true => partition_names(start.name).collect(),
            false => vec![start.name.to_owned()],
        };
        if let Err(text) = names.iter().try_for_each(|name| check_name(name)) {
            return cx.refuse(reply_to, RequestErrorCode::BadProducerName, text);
        }

        let mut placed = Vec::new();
        let mut unplaced = Vec::new();
        for name in &names {
            let known = self.producers.find(name);
            if let Some(state) = known.as_ref().and_then(placed_state) {
                placed.extend(known.map(|known| (known, state)));
            } else if known.is_some_and(|known| self.may_get_position(&known, cx)) {
                return cx.refuse(
                    reply_to,
                    RequestErrorCode::NotReady,
                    "another program is creating this consumer",
                );
            } else {
                unplaced.push(name.as_str());
            }
        }

        if let Some((known, state)) = placed.into_iter().min_by_key(|(_, state)| state.position) {
            if unplaced.is_empty() {
                let opened = ConsumerOpened {
                    request_id: reply_to.request_id,
                    producer_id: known.id,
                    epoch: known.epoch,
                    next_sequence: known.next_sequence,
                    position: state.position,
                    attempts: state.attempts,
                    crashes: 0,
                    is_outage: state.is_outage,
                    replay: state.replay,
                };
                let opened = Box::new(ServerMessage::ConsumerOpened(opened));
                return cx.reply(BatcherReply::Opened { connection: reply_to.connection, opened });
            }
            start.consumer = Some(state.position);
            start.passing = state.passing;
        }
        self.append_starts(reply_to, start, &unplaced, cx);
    }

    /// Whether an uncommitted entry can have a position for this consumer, which a second start would replace.
    fn may_get_position(&self, known: &KnownProducer<'_>, cx: &Context) -> bool {
        // A client can open a name without a position, and then send one to this leader or to the previous one.
        let may_have_sent = self.programs.has_request(known.id) || !cx.has_applied_own_term();
        known.consumer.is_some()
            && !known.is_service
            && (may_have_sent || self.producers.is_changing(known.id))
    }

    /// Appends two entries for each name, and replies after the commit of the last one. A refusal leaves none of these names.
    fn append_starts(
        &mut self,
        reply_to: ReplyTo,
        start: OpenProducer<'_>,
        names: &[&str],
        cx: &mut Context,
    ) {
        let opening = OpenProducer { consumer: Some(Offset::ZERO), passing: Passing::NONE, ..start };
        for name in names {
            if let Err(Refusal { code, text }) = self.check_consumer(OpenProducer { name, ..opening }, cx) {
                let is_taken =
                    code == RequestErrorCode::OtherKindOfName && self.producers.find(name).is_some();
                let place = if is_taken && *name != start.name {
                    format!("it needs the name '{name}', and ")
                } else {
                    String::new()
                };
                return cx.refuse(reply_to, code, &format!("{place}{text}"));
            }
        }

        let mut last_index = None;
        for (done, name) in names.iter().enumerate() {
            let open = OpenProducer { name, ..opening };
            if let Err(error) = self.make_space_for(open, cx) {
                self.append_deletions(&names[..done], cx);
                return self.refuse_for_space(reply_to, error, cx);
            }
            let reset = OpenProducer { name, binding: Binding::NONE, ..start };
            for body in [open, reset] {
                last_index = self.append_request(cx, |context| {
                    encode_open_producer(context, body).expect("the name is valid")
                });
            }
        }
        self.reply_after_openings(reply_to, last_index, cx);
    }

    /// Answers an operator, who needs no crashes, after the commit of the last entry. `None`: the node has lost its leadership.
    pub(super) fn reply_after_openings(
        &mut self,
        reply_to: ReplyTo,
        last_index: Option<LogIndex>,
        cx: &mut Context,
    ) {
        let ReplyTo { connection, request_id } = reply_to;
        let request = WaitingRequest::OpenProducer { request_id, crashes: Crashes::default() };
        match last_index {
            Some(index) => self.waiters.add(index, connection, request),
            None => cx.reply(BatcherReply::NotLeader { connection }),
        }
    }

    /// Deletes a consumer, or all partitions of a shared consumer. The reply has the last of them.
    pub fn delete_consumer(&mut self, reply_to: ReplyTo, name: &str, cx: &mut Context) {
        if let Some(text) = self.obstacle_to_deletion(name).filter(|_| accepts_events(cx)) {
            return cx.refuse(reply_to, RequestErrorCode::NotAllowed, &text);
        }
        let find_consumer = |name: &str| self.producers.find(name).filter(|known| known.consumer.is_some());
        let names = Vec::from_iter(partition_names(name).filter(|name| find_consumer(name).is_some()));
        // `delete_position` also sends the refusals.
        let can_append = accepts_events(cx) && self.obstacle(cx).is_none();
        let Some(last) = names.last().and_then(|last| find_consumer(last)).filter(|_| can_append) else {
            return self.delete_position(reply_to, name, cx);
        };
        let reply =
            ServerMessage::Consumers { request_id: reply_to.request_id, consumers: vec![consumer_row(last)] };
        tracing::info!("deleting consumer '{name}'");
        match self.append_deletions(&names, cx) {
            Some(index) => {
                self.waiters.add(index, reply_to.connection, WaitingRequest::Delete(Box::new(reply)))
            }
            None => cx.reply(BatcherReply::NotLeader { connection: reply_to.connection }),
        }
    }

    /// Returns the index of the last entry. `None`: nothing was appended.
    fn append_deletions(&mut self, names: &[impl AsRef<str>], cx: &mut Context) -> Option<LogIndex> {
        let mut last_index = None;
        for name in names {
            let Some(KnownProducer { id, .. }) = self.producers.find(name.as_ref()) else { continue };
            self.programs.remove(id);
            last_index = self.append_request(cx, |context| encode_delete_producer(context, id));
        }
        last_index
    }
}
