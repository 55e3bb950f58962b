//! Creates a consumer, with one start for all its partitions.
//!
//! Several workers can create a shared consumer at the same time, each with another start. If each one stored the start of its own
//! partitions, some partitions would skip events that others handle. So a worker opens nothing before the leader has stored a start
//! for all 64, and the first request decides.
//!
//! Each partition gets an entry of its own, so a failover can keep only the first ones. The next request then copies their start.

use super::{Publishing, accepts_events};
use crate::agent::batcher::context::{Context, Refusal};
use crate::agent::rings::commands::{BatcherReply, ReplyTo};
use crate::base::clock::Clock;
use crate::base::ids::Offset;
use crate::entry::{OpenProducer, PARTITIONS, Passing, encode_open_producer, partition_name, validate_name};
use crate::protocol::client::{ConsumerOpened, RequestErrorCode, ServerMessage};
use crate::stream::{ConsumerState, KnownProducer};

/// The committed state of a consumer that has a position.
fn placed_state(known: &KnownProducer<'_>) -> Option<ConsumerState> {
    known.consumer.filter(|state| state.position > Offset::ZERO && !known.is_service)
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
        assert!(start.is_start, "a creation resets nothing");
        if !accepts_events(cx) {
            return cx.reply(BatcherReply::NotLeader { connection: reply_to.connection });
        }
        // A checkpoint stores no `rules_index` for a consumer that passes nothing.
        if start.passing.is_none() {
            start.passing = Passing::NONE;
        }
        let names = match is_shared {
            true => Vec::from_iter((0..PARTITIONS).map(|partition| partition_name(start.name, partition))),
            false => vec![start.name.to_owned()],
        };
        if names.iter().any(|name| validate_name(name).is_err()) {
            let text = "it is empty, too long or contains a control character";
            return cx.refuse(reply_to, RequestErrorCode::BadProducerName, text);
        }

        let mut placed = Vec::new();
        let mut unplaced = Vec::new();
        for name in &names {
            let known = self.producers.find(name);
            if let Some(state) = known.as_ref().and_then(placed_state) {
                placed.extend(known.map(|known| (known, state)));
            } else if known.is_some_and(|known| self.may_get_position(&known)) {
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

    /// The position in an uncommitted entry is not known here, and a second start would replace it.
    fn may_get_position(&self, known: &KnownProducer<'_>) -> bool {
        known.consumer.is_some() && !known.is_service && self.producers.is_changing(known.id)
    }

    /// Appends an entry for each name. The reply waits for the commit of the last entry.
    fn append_starts(
        &mut self,
        reply_to: ReplyTo,
        start: OpenProducer<'_>,
        names: &[&str],
        cx: &mut Context,
    ) {
        let (last, others) = names.split_last().expect("a name lacks its start");
        for name in others {
            let open = OpenProducer { name, ..start };
            if let Err(Refusal { code, text }) = self.check_consumer(open, cx) {
                return cx.refuse(reply_to, code, &text);
            }
            if let Err(error) = self.make_space_for(open, cx) {
                return self.refuse_for_space(reply_to, error, cx);
            }
            let appended = self.append_request(cx, |context| {
                encode_open_producer(context, open).expect("the name is valid")
            });
            if appended.is_none() {
                return cx.reply(BatcherReply::NotLeader { connection: reply_to.connection });
            }
        }
        self.open_consumer(reply_to, OpenProducer { name: last, ..start }, cx);
    }
}
