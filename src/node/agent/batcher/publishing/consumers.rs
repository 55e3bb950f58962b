//! Requests of consumers: opening a name, and storing a position together with its outputs. This file also lists the consumers.
//!
//! If outputs and position were in two entries, a failover between them would lose or repeat outputs. So the last output carries the
//! position, and all outputs of a request join one batch. A consumer is a producer: its sequence numbers reveal a repeated request, and
//! its epoch a replaced program. A position without outputs goes to `positions.rs`.
//!
//! Requests change the open batch or append an entry. A consumer's stored position changes only when that entry is committed. Until then,
//! the reply waits, and the producers' table has the outputs' sequences as uncommitted. Requests, refusals and closed connections are also
//! noted in `programs.rs`, which counts crashes.

use tercet_core::base::ids::{Epoch, Offset, ProducerId, Sequence};
use tercet_core::entry::{
    AdvanceItem, ConsumerPosition, EntryError, OpenProducer, PARTITIONS, PositionDetails, ProducerRef,
    TopicFilter, checked_events, consumer_of, partition_name, split_partition,
};
use tercet_core::protocol::client::{
    AdvanceOutcome, CONSUMERS_PAGE_MAX, ConsumerRow, PublishErrorCode, RequestErrorCode, ServerMessage,
};

use super::producers::consumer_row;
use super::{Publishing, Query, WaitingRequest, accepts_events, release};
use crate::agent::batcher::context::{Context, Refusal};
use crate::agent::connections::access::LimitedClient;
use crate::agent::rings::commands::{AdvanceFrame, BatcherReply, ConnectionId, PublishFrame, ReplyTo, Rows};
use crate::stream::{Admit, KnownProducer};

impl Publishing {
    /// Opens a consumer, or resets it.
    pub fn open_consumer(&mut self, reply_to: ReplyTo, open: OpenProducer<'_>, cx: &mut Context) {
        // On any other node, `open_producer` replies that it is not the leader.
        match self.check_consumer(open, cx).err().filter(|_| accepts_events(cx)) {
            Some(Refusal { code, text }) => cx.refuse(reply_to, code, &text),
            None => {
                let reset = self.producers.find(open.name).filter(|_| open.consumer > Some(Offset::ZERO));
                reset.into_iter().for_each(|known| self.programs.note_reset(known.id));
                self.open_producer(reply_to, open, cx);
            }
        }
    }

    /// Checks that the name can be a consumer's, and that the leader can append this entry now.
    pub(super) fn check_consumer(
        &self,
        open: OpenProducer<'_>,
        cx: &Context,
    ) -> Result<(), Refusal<RequestErrorCode>> {
        let name = open.name;
        // The position zero means that the consumer continues at its stored position.
        let is_reset = open.consumer > Some(Offset::ZERO);
        let refusal = match self.producers.find(name) {
            Some(known) if known.is_service => {
                let text = match is_reset {
                    false => "it belongs to a service; choose another name",
                    true => "it belongs to a service, whose state would not match another position",
                };
                Some((RequestErrorCode::OtherKindOfName, text))
            }
            Some(known) if known.consumer.is_none() => {
                let text = match is_reset {
                    false => "it belongs to a publisher; choose another name",
                    true => "it belongs to a publisher; `tercet consumer list` shows all consumers",
                };
                Some((RequestErrorCode::OtherKindOfName, text))
            }
            None if is_reset => Some((RequestErrorCode::UnknownConsumer, "no consumer has this name")),
            known => match self.describe_name_conflict(name).filter(|_| known.is_none()) {
                Some(text) => Some((RequestErrorCode::OtherKindOfName, text)),
                None => self.obstacle(cx).map(|text| (RequestErrorCode::NotReady, text)),
            },
        };
        refusal.map_or(Ok(()), |(code, text)| Err(Refusal { code, text: text.into() }))
    }

    /// A name belongs to a shared consumer or to a plain one, never to both. Returns the refusal if the other kind exists.
    fn describe_name_conflict(&self, name: &str) -> Option<&'static str> {
        let exists = |name: &str| self.producers.find(name).is_some_and(|known| known.consumer.is_some());
        match split_partition(name) {
            Some(parts) => {
                exists(parts.consumer).then_some("it is not a shared consumer; choose another name")
            }
            None => (0..PARTITIONS)
                .any(|partition| exists(&partition_name(name, partition)))
                .then_some("it is a shared consumer; choose another name"),
        }
    }

    /// Replies with a page of consumers. Their filters match `topic`, and a client with limited permissions gets only its own.
    pub fn list_consumers(
        &self,
        ReplyTo { connection, request_id }: ReplyTo,
        after: &str,
        topic: &str,
        limited: Option<&LimitedClient>,
        cx: &mut Context,
    ) {
        let is_visible = |name: &str| limited.is_none_or(|client| client.may_use(name));
        if !cx.raft.is_leader() {
            return cx.reply(BatcherReply::NotLeader { connection });
        }
        let consumers = self.producers.consumers_after(after);
        let may_read = |consumer: &KnownProducer<'_>| {
            let filter = self.producers.filter_of(consumer.id).and_then(TopicFilter::parse_list);
            filter.is_none_or(|filter| filter.selects(topic))
        };
        let consumers = consumers.filter(|consumer| is_visible(consumer.name) && may_read(consumer));
        // The log's time continues while nothing is written.
        let quiet_ns = cx.log.quiet_ns(cx.now_ns);
        let row = |known: KnownProducer<'_>| ConsumerRow {
            idle_ns: known.idle_ns + quiet_ns,
            position: known.shown_position(self.service_position),
            ..consumer_row(known)
        };
        let consumers = consumers.take(CONSUMERS_PAGE_MAX).map(row).collect();
        cx.answer(connection, &ServerMessage::Consumers { request_id, consumers });
    }

    /// A connection that has opened this consumer, or sent its positions, has closed.
    pub fn note_closed_consumer(&mut self, consumer: ProducerId, connection: ConnectionId, cx: &Context) {
        self.programs.note_closed(consumer, connection, cx.now_ns);
    }

    /// Stores a consumer's position, and its outputs in the same entry, unless there is an obstacle.
    pub fn advance_consumer(
        &mut self,
        frame: AdvanceFrame,
        obstacle: Option<Refusal<RequestErrorCode>>,
        cx: &mut Context,
    ) {
        let connection = frame.outputs.connection;
        let request_id = frame.request_id;
        if !accepts_events(cx) {
            cx.reply(BatcherReply::NotLeader { connection });
        } else if let Some(Refusal { code, text }) = obstacle {
            self.programs.note_refusal(connection, cx.now_ns);
            cx.refuse(ReplyTo { connection, request_id }, code, &text);
        } else if let Some(outcome) = self.add_advance(&frame, cx) {
            cx.answer(connection, &ServerMessage::Advanced { request_id, outcome });
        }
        release(frame.outputs, cx);
    }

    /// Returns the reply if it is known at once. `None`: the reply waits for a commit or a quorum, or a refusal was sent already.
    fn add_advance(&mut self, frame: &AdvanceFrame, cx: &mut Context) -> Option<AdvanceOutcome> {
        let PublishFrame { connection, producer_id: id, epoch, last_sequence, ref events, .. } =
            frame.outputs;
        let reply_to = ReplyTo { connection, request_id: frame.request_id };
        if !self.may_use(&frame.outputs) {
            return Some(AdvanceOutcome::UnknownConsumer);
        }
        let admit = self.producers.classify_output(id, epoch, frame.next_sequence);
        match admit {
            Admit::Fenced { current } => {
                let is_reset = self.producers.is_reset(id);
                return Some(AdvanceOutcome::Fenced { epoch: current, is_reset });
            }
            Admit::UnknownProducer => return Some(AdvanceOutcome::UnknownConsumer),
            _ if let Some(skipped) = self.history.find_loss(frame.position) => {
                // The jump may not be committed yet, and another leader may still have the events.
                self.ask_quorum(reply_to, Query::Lost { position: frame.position, skipped }, cx);
                return None;
            }
            _ if self.is_beyond_end(id, frame.position) => {
                // A replaced leader may only lack the events. So the refusal waits until a quorum has confirmed this leader.
                let last = self.producers.tail_next_offset().prev();
                self.ask_quorum(reply_to, Query::BeyondEnd { position: frame.position, last }, cx);
                return None;
            }
            Admit::Gap { expected } => return Some(AdvanceOutcome::SequenceGap { expected }),
            _ if frame.position == Offset::ZERO => return Some(AdvanceOutcome::BadOutputs),
            _ => self.programs.note_request(id, connection, frame.position, frame.suspects, cx.now_ns),
        }

        match admit {
            _ if events.is_empty() => {
                self.add_position(reply_to, frame, cx);
                return None;
            }
            Admit::Append => return self.add_outputs(reply_to, frame, cx),
            _ => {}
        }

        // The first output is a duplicate, so the request is a retry. A retry has the same outputs, so its last output must be known too.
        let last_output = self.producers.classify_output(id, epoch, last_sequence);
        if matches!(last_output, Admit::Append | Admit::Gap { .. }) {
            return Some(AdvanceOutcome::BadOutputs);
        }
        cx.counters.duplicates.increment();
        let first_offset = match admit {
            Admit::DuplicatePending { offset, index } => {
                let request = WaitingRequest::Advance { request_id: frame.request_id, first_offset: offset };
                self.waiters.add(index, connection, request);
                return None;
            }
            Admit::Duplicate { offset } => offset,
            // The offset of the original is no longer known.
            _ => Offset::ZERO,
        };
        Some(AdvanceOutcome::Done { first_offset })
    }

    /// Whether the consumer would skip events that don't exist yet. Data of release 0.2 can have such a position, which then stays.
    fn is_beyond_end(&self, id: ProducerId, position: Offset) -> bool {
        let stored = || self.producers.find(self.producers.name_of(id)?)?.consumer;
        position > self.producers.tail_next_offset()
            && stored().is_none_or(|stored| position > stored.position)
    }

    fn add_position(&mut self, reply_to: ReplyTo, frame: &AdvanceFrame, cx: &mut Context) {
        let AdvanceFrame { position, attempts, is_outage, .. } = *frame;
        let to = ConsumerPosition {
            id: frame.outputs.producer_id,
            epoch: frame.outputs.epoch,
            position,
            attempts,
        };
        let details = PositionDetails { is_outage: is_outage.into(), ..PositionDetails::default() };
        self.batch.positions.add(AdvanceItem { to, details }, cx.now_ns + cx.settings.batch.delay_max_ns);
        let request = WaitingRequest::Advance { request_id: reply_to.request_id, first_offset: Offset::ZERO };
        self.reply_after_positions(reply_to.connection, request, cx);
    }

    /// Adds new outputs to the open batch. The result has the same meaning as in `add_advance`.
    fn add_outputs(
        &mut self,
        reply_to: ReplyTo,
        frame: &AdvanceFrame,
        cx: &mut Context,
    ) -> Option<AdvanceOutcome> {
        let PublishFrame { producer_id: id, epoch, last_sequence, ref events, received_ns, rows, .. } =
            frame.outputs;
        if rows.are_valid()
            && let Some(Refusal { code, text }) = self.puts.find_refusal(events).cloned()
        {
            self.programs.note_refusal(reply_to.connection, cx.now_ns);
            let is_full = code == PublishErrorCode::TablesFull;
            cx.refuse(
                reply_to,
                if is_full { RequestErrorCode::StorageFull } else { RequestErrorCode::NotReady },
                &text,
            );
            return None;
        }

        if rows != Rows::None
            && let Some(text) = self.obstacle_to_state(id, events)
        {
            cx.refuse(reply_to, RequestErrorCode::NotAllowed, &text);
            return None;
        }

        let first = frame.next_sequence;
        let outputs = Outputs {
            id,
            epoch,
            first,
            count: last_sequence.next().since(first),
            events,
            received_ns,
            has_rows: rows != Rows::None,
        };
        if rows == Rows::BadKey || !is_consistent(frame) {
            return Some(AdvanceOutcome::BadOutputs);
        }
        let added = self.add_together(&outputs, Some(reply_to), cx);
        if added.is_err() {
            return Some(AdvanceOutcome::BadOutputs);
        }
        self.programs.note_position(id, frame.position);
        None
    }

    /// Adds all outputs to one batch. If they don't fit into the open batch, that batch is sealed first.
    pub(super) fn add_together(
        &mut self,
        outputs: &Outputs<'_>,
        reply_to: Option<ReplyTo>,
        cx: &mut Context,
    ) -> Result<(), EntryError> {
        let name = self.producers.name_of(outputs.id).unwrap_or_default();
        let dead_letters = count_dead_letters(outputs.events, consumer_of(name));
        let blanked = (dead_letters > 0).then(|| self.blank_erased_letters(outputs.events)).flatten();
        let outputs = &Outputs { events: blanked.as_deref().unwrap_or(outputs.events), ..*outputs };
        if outputs.has_rows {
            self.fence_owners(outputs.id, outputs.events, cx);
            self.begin_tables(cx);
        }
        let mut added = self.push_outputs(outputs, cx);
        if added == Err(EntryError::BatchFull) && !self.batch.events.is_empty() {
            self.seal_batch(cx);
            added = self.push_outputs(outputs, cx);
        }
        let first_offset = added?;
        cx.counters.dead_letters.add(dead_letters);
        if outputs.has_rows {
            self.note_rows(outputs.events);
        }
        self.batch.outputs.extend(reply_to.map(|reply_to| (reply_to, first_offset)));
        if self.batch.events.is_full() {
            self.seal_batch(cx);
        }
        Ok(())
    }

    /// Returns the offset of the first output, counted from zero within the batch.
    fn push_outputs(&mut self, outputs: &Outputs<'_>, cx: &Context) -> Result<Offset, EntryError> {
        let Outputs { id, epoch, first, count, events, received_ns, .. } = *outputs;
        let before = self.batch.events.event_count();
        let producer = ProducerRef { id, epoch, name: self.producers.name_of(id).unwrap_or_default() };
        self.batch.events.push_together(cx.now_ns, producer, events, count as usize)?;
        if before == 0 {
            self.batch_clock.open(received_ns, cx.now_ns);
        }
        // The producers' table records the sequences as uncommitted, so that it recognizes a retry.
        self.producers.stage(id, first, count);
        Ok(Offset(before as u64))
    }
}

/// The encoded outputs of one event.
#[derive(Clone, Copy)]
pub(super) struct Outputs<'a> {
    pub id: ProducerId,
    pub epoch: Epoch,
    pub first: Sequence,
    pub count: u64,
    pub events: &'a [u8],
    pub received_ns: u64,
    pub has_rows: bool,
}

/// Whether the sequences and the stored position agree with the outputs. The dispatcher has checked the events.
fn is_consistent(frame: &AdvanceFrame) -> bool {
    let mut events = checked_events(&frame.outputs.events);
    events.next().is_some_and(|first| {
        let last = events.last().unwrap_or(first);
        first.sequence == frame.next_sequence && last.consumer_position() == Some(frame.position)
    })
}

fn count_dead_letters(events: &[u8], consumer: &str) -> u64 {
    checked_events(events).filter(|event| event.topic.strip_suffix(".dead-letter") == Some(consumer)).count()
        as u64
}
