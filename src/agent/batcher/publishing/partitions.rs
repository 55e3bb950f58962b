//! Treats all partitions of a consumer as one: creates and deletes them in one step, and reports a change of their topics.
//!
//! Several workers can create a shared consumer at the same time, each with another start. If each one stored the start of its own
//! partitions, some partitions would skip events that others handle. So a worker opens nothing before the leader has stored a start
//! for all 64, and the first request decides.
//!
//! Each partition is opened and then reset to the start. A failover can keep only the first of these entries, and the next request then
//! copies their start. For that reason, a deletion must leave no partitions either: a worker would copy their old positions.

use super::producers::{check_name, consumer_row};
use super::{Publishing, WaitingRequest, accepts_events};
use crate::agent::batcher::context::{Context, Refusal};
use crate::agent::rings::commands::{BatcherReply, ReplyTo};
use crate::base::checksum::hash64;
use crate::base::clock::{Clock, NS_PER_S};
use crate::base::ids::{LogIndex, Offset};
use crate::base::shell::reset_command;
use crate::entry::{
    OpenProducer, PARTITIONS, Passing, consumer_of, encode_delete_producer, encode_open_producer,
    partition_name,
};
use crate::protocol::client::{ConsumerOpened, RequestErrorCode, ServerMessage};
use crate::stream::{ConsumerState, KnownProducer, TopicFilter};

/// The shortest time between two warnings about one consumer and filter, or state.
const WARNING_INTERVAL_NS: u64 = 10 * NS_PER_S;

/// A recent warning that a consumer may have dropped a topic, or has changed its state.
pub(super) struct OpeningWarning {
    /// The offset for the reset that it has advised.
    position: Offset,
    logged_ns: u64,
}

/// The committed state of a consumer that has a position.
fn placed_state(known: &KnownProducer<'_>) -> Option<ConsumerState> {
    known.consumer.filter(|state| state.position > Offset::ZERO && !known.is_service)
}

fn hash_texts(texts: &[&str]) -> u64 {
    texts.iter().fold(0, |hash, text| hash64(hash, text.as_bytes()))
}

fn partition_names(consumer: &str) -> impl Iterator<Item = String> {
    (0..PARTITIONS).map(move |partition| partition_name(consumer, partition))
}

impl<C: Clock> Publishing<C> {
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
                };
                return cx.answer(reply_to.connection, &ServerMessage::ConsumerOpened(opened));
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
            let reset = OpenProducer { name, filter: "", ..start };
            for body in [open, reset] {
                last_index = self.append_request(cx, |context| {
                    encode_open_producer(context, body).expect("the name is valid")
                });
            }
        }
        let request = WaitingRequest::OpenProducer { request_id: reply_to.request_id, uncounted_attempts: 0 };
        match last_index {
            Some(index) => self.waiters.add(index, reply_to.connection, request),
            None => cx.reply(BatcherReply::NotLeader { connection: reply_to.connection }),
        }
    }

    /// Warns if a program opens this name with another state than the stored one, or with a first one. `table` is empty for no state.
    ///
    /// The program warns too, unless it may not read the stored table, or has started together with the other program.
    pub fn warn_of_replaced_state(&mut self, name: &str, table: &str, now_ns: u64) {
        let Some(known) = self.producers.find(name) else { return };
        let stored = self.producers.state_of(known.id).unwrap_or("");
        let placed = placed_state(&known);
        if stored == table || (stored.is_empty() && placed.is_none()) {
            return;
        }
        let consumer = consumer_of(name);
        // The partitions of a shared consumer have different positions.
        let position = placed.filter(|_| name == consumer).map(|state| state.position);
        let at_offset = position.map(|position| format!(" at offset {position}")).unwrap_or_default();
        let warning = match stored {
            "" => format!(
                "a program continues consumer '{consumer}'{at_offset} with the state '{table}', but the previous program had no state. \
                 So the table lacks the events that the previous program has handled, unless a reset repeats them. Stop any copy that \
                 still runs without the state"
            ),
            // A reset would be the wrong advice: the right program may continue before anybody reads this, and would count events twice.
            _ => format!(
                "a program continues consumer '{consumer}'{at_offset} without its state, the table '{stored}'. So the table lacks the \
                 events that this program handles. If that is a mistake, stop the program, and correct the table's rows for these events"
            ),
        };
        if self.note_warning(hash_texts(&[&warning]), Offset::ZERO, now_ns) {
            tracing::warn!("{warning}");
        }
    }

    /// Returns whether this warning must be logged. A worker opens its partitions one by one, and needs only one warning. After a reset,
    /// the offset that a recent warning has advised can be too high.
    fn note_warning(&mut self, subject: u64, position: Offset, now_ns: u64) -> bool {
        self.opening_warnings.retain(|_, warning| now_ns < warning.logged_ns + WARNING_INTERVAL_NS);
        if self.opening_warnings.get(&subject).is_some_and(|warning| warning.position <= position) {
            return false;
        }
        self.opening_warnings.insert(subject, OpeningWarning { position, logged_ns: now_ns });
        true
    }

    /// Warns if a program opens this name with a filter that may lack topics of the stored one.
    ///
    /// Programs that run at the same time warn of different filters themselves. Only the leader sees it if they follow each other.
    pub fn warn_of_dropped_topics(&mut self, name: &str, filter: &str, now_ns: u64) {
        let Some(known) = self.producers.find(name).filter(|_| filter != "*") else { return };
        let stored = self.producers.filter_of(known.id);
        let is_covered = |(stored, new): (TopicFilter, TopicFilter)| {
            stored.parts().iter().all(|part| new.parts().iter().any(|new| new.covers(part)))
        };
        if stored
            .and_then(TopicFilter::parse_list)
            .zip(TopicFilter::parse_list(filter))
            .is_some_and(is_covered)
        {
            return;
        }

        let consumer = consumer_of(name);
        let names = partition_names(consumer).chain([name.to_owned()]);
        let states = names.filter_map(|name| placed_state(&self.producers.find(&name)?));
        let Some(lowest) = states.map(|state| state.position).min() else { return };
        let subject = hash_texts(&[consumer, filter, stored.unwrap_or("")]);
        let earlier = match stored {
            Some(stored) => format!("instead of '{}'", stored.escape_debug()),
            None => "(its earlier topics are not stored, so they may differ)".to_owned(),
        };
        if !self.note_warning(subject, lowest, now_ns) {
            return;
        }
        tracing::warn!(
            "a program continues consumer '{consumer}' with the topics '{}' {earlier}. If it lacks a topic by mistake, first run it \
             once with the right topics, and then `{}`. If this is that run, use the offset of the earlier warning",
            filter.escape_debug(),
            reset_command(consumer, lowest)
        );
    }

    /// Deletes a consumer, or all partitions of a shared consumer. The reply has the last of them.
    pub fn delete_consumer(&mut self, reply_to: ReplyTo, name: &str, cx: &mut Context) {
        let find_consumer = |name: &str| self.producers.find(name).filter(|known| known.consumer.is_some());
        let names = Vec::from_iter(partition_names(name).filter(|name| find_consumer(name).is_some()));
        // `delete_position` also sends the refusals.
        let can_append = accepts_events(cx) && self.obstacle(cx).is_none();
        let Some(last) = names.last().and_then(|last| find_consumer(last)).filter(|_| can_append) else {
            return self.delete_position(reply_to, name, cx);
        };
        let reply =
            ServerMessage::Consumers { request_id: reply_to.request_id, consumers: vec![consumer_row(last)] };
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
