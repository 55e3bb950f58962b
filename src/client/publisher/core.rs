//! The publisher's requests: it opens the producer, and then sends events.
//!
//! The producer is opened only once: its id and epoch are part of the replicated state. The only exception is a name that the
//! cluster has forgotten before its first event.
//!
//! `requests/queue.rs` calls [`Core`] to send, and to *rewind* after a lost connection. All events in the *outbox*, which holds the
//! unacknowledged events, then count as unsent. Besides publishing, `release` deletes an anonymous producer in the cluster.
//!
//! `answers.rs` handles the replies. `pending` updates the counts that the exit handler reads.

use std::collections::VecDeque;
use std::sync::Arc;

use tercet_core::base::ids::{Epoch, Offset, ProducerId, Sequence};
use tercet_core::entry::{
    DEAD_LETTER_ATTRIBUTE, ID_ATTRIBUTE, REPLY_ATTRIBUTE, RowChange, SumMark, check_id, check_key,
};
use tercet_core::protocol::client::{
    ClientMessage, Condition, Conditions, Publish, PublishKind, ServerMessage,
};

use super::calls::{Calls, push_call_or_copy};
use super::event::{AckRange, Event, FlatEvent, Refusal};
use super::lead::Lead;
use super::outbox::{Frame, Outbox};
use super::pending::Pending;
use super::repetition::Repetition;
use crate::cluster::Cluster;
use crate::cluster::notice::Notice;
use crate::due_time::{DueTime, Timing, disarm_copy, refuse_direct_write, without_time};
use crate::error::Error;
use crate::links::{Credit, LinkRef, Links, PUBLISHES_MAX, SentRequest};
use crate::requests::queue::{Answer, Requests};
use crate::system::System;

/// A write takes no more frames after this many bytes. Those that the socket doesn't accept are copied.
const WRITE_BYTES: usize = 256 << 10;

/// The cluster's number for this producer, and how often it was opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Identity {
    pub(super) producer_id: ProducerId,
    pub(super) epoch: Epoch,
}

/// How the events of the outbox belong together.
pub(super) enum Mode {
    /// Each event is stored by itself.
    Stream,
    /// The outbox has one row, which is stored only if its key has this version.
    CompareAndSet(Offset),
    /// The outbox has one transaction.
    Transaction(Arc<[Condition]>),
}

/// The publisher without its connections.
pub(super) struct Core {
    pub(super) name: String,
    /// The producer is deleted at the end.
    pub(super) is_anonymous: bool,
    /// The producer is not deleted at the end, although it is anonymous.
    pub(super) outlives_publisher: bool,
    /// The user has a `Table`, and knows of no publisher.
    pub(super) is_of_table: bool,
    /// `None` until the leader has opened the producer.
    pub(super) identity: Option<Identity>,
    /// No event of this publisher can be in the log. So if the cluster has forgotten the producer, it can be opened again.
    pub(super) may_reopen: bool,
    /// Lower sequences were written before the current events, so their acknowledgements are duplicates.
    pub(super) first_new_sequence: Sequence,
    pub(super) outbox: Outbox,
    pub(super) lead: Lead,
    /// The frames of the current write.
    frames: Vec<Frame>,
    /// The count of unacknowledged events, for the warning at the end of the process.
    pub(super) pending: Pending,
    /// The request that opens the producer, until it is answered.
    pub(super) open_request: Option<SentRequest>,
    /// Acknowledgements for the caller, in order of sequence.
    pub(super) acks: VecDeque<AckRange>,
    /// In order of sequence.
    pub(super) refusals: VecDeque<Refusal>,
    /// The events for which a thread waits in `publish`, which then gets their refusals. In order of sequence.
    pub(super) awaited: VecDeque<Sequence>,
    /// Set if the events are calls of a service.
    pub(super) calls: Option<Box<Calls>>,
    /// The producer's running sum, as of the opening.
    pub(super) marks: Vec<SumMark>,
    /// Set while the program sends used sequences, and until those are verified.
    pub(super) repetition: Option<Box<Repetition>>,
    /// When the last repeated event was answered.
    pub(super) repeated_ns: u64,
    /// The last error of a repetition. Several threads can wait for its events.
    pub(super) last_difference: Option<Error>,
    /// The refusals, and the events whose acknowledgements the repetition holds back.
    pub(super) unreported: usize,
    /// First sequence that this publisher has sent.
    pub(super) first_sequence: Sequence,
    /// The largest encoded event that all nodes accept.
    pub(super) event_bytes_max: usize,
    /// The id of the producer when this publisher has opened it first.
    pub(super) first_id: ProducerId,
    system: Arc<dyn System>,
    pub(super) mode: Mode,
    /// Why the leader has refused an event for now, until one is acknowledged.
    pub(super) refusal: Option<Error>,
    /// The leader has refused what was sent last.
    pub(super) was_refused: bool,
    /// A connection was lost while an event had no answer.
    pub(super) was_interrupted: bool,
    /// Says once that events wait.
    pub(super) notice: Notice,
}

impl Core {
    pub(super) fn new(cluster: &Cluster, name: &str, is_anonymous: bool) -> Self {
        Self {
            name: name.to_owned(),
            is_anonymous,
            outlives_publisher: false,
            is_of_table: false,
            identity: None,
            may_reopen: true,
            first_new_sequence: Sequence::ZERO,
            outbox: Outbox::new(Sequence(1)),
            lead: Lead::default(),
            frames: Vec::new(),
            pending: Pending::new(name),
            open_request: None,
            acks: VecDeque::new(),
            refusals: VecDeque::new(),
            awaited: VecDeque::new(),
            calls: None,
            marks: Vec::new(),
            repetition: None,
            repeated_ns: 0,
            last_difference: None,
            unreported: 0,
            first_sequence: Sequence(1),
            event_bytes_max: usize::MAX,
            first_id: ProducerId(0),
            system: Arc::clone(&cluster.system),
            mode: Mode::Stream,
            refusal: None,
            was_refused: false,
            was_interrupted: false,
            notice: Notice::new(cluster, cluster.timeout),
        }
    }

    /// Adds an event to the outbox. After an error, nothing has changed.
    #[inline]
    pub(super) fn push(&mut self, event: &Event<'_>, timing: Timing<'_>) -> Result<Sequence, Error> {
        if matches!(timing, Timing::Now) {
            event.flatten(|event| self.push_as_it_is(event, false))
        } else {
            event.flatten(|event| self.push_timed(event, timing))
        }
    }

    fn push_timed(&mut self, event: &FlatEvent<'_>, timing: Timing<'_>) -> Result<Sequence, Error> {
        let name = self.name.clone();
        let sequence = self.outbox.next_sequence();
        // An unnamed timer is named by producer id and sequence. The producer's name would not be unique: a deleted name restarts at 1.
        let id = self.first_id;
        timing.apply(
            *event,
            &name,
            self.system.unix_ns(),
            || format!("{id}-{sequence}"),
            |event| self.push_as_it_is(&event, true),
        )
    }

    fn push_as_it_is(&mut self, event: &FlatEvent<'_>, has_time: bool) -> Result<Sequence, Error> {
        let id = event.attributes.iter().find(|(name, _)| *name == ID_ATTRIBUTE);
        id.map_or(Ok(()), |(_, id)| check_id(id)).map_err(Error::BadName)?;
        let row = RowChange::find(event.topic, event.attributes.iter().copied(), event.body);
        row.map_or(Ok(()), |row| check_key(row.key)).map_err(Error::BadName)?;
        // The retry of a dead letter makes no row, and only its consumer gets it.
        let is_retry =
            || row.is_none() && event.attributes.iter().any(|(name, _)| *name == DEAD_LETTER_ATTRIBUTE);
        refuse_direct_write(event.topic, row.as_ref()).or_else(|error| is_retry().ok_or(error))?;
        if let Some(copy) = row.filter(|row| !has_time && row.time.is_some()) {
            if let Some(expiry) = DueTime::of_copy(&copy) {
                return self.push_timed(
                    &event.with_attributes(&without_time(event)),
                    Timing::ExpiringUnchecked(expiry),
                );
            }
            if let Some(attributes) = disarm_copy(event, &copy, &self.name) {
                return self.push_as_it_is(&event.with_attributes(&attributes), false);
            }
        }
        // `Sequence(1)` is a placeholder: the outbox assigns the sequence.
        let parts = event.to_parts(Sequence(1), || self.system.unix_ns());
        let is_copy_of_call = event.attributes.iter().any(|(name, _)| *name == REPLY_ATTRIBUTE);
        let sequence = if self.calls.is_some() || is_copy_of_call {
            push_call_or_copy(self.calls.as_deref(), &mut self.outbox, &parts, self.event_bytes_max)?
        } else {
            self.outbox.push(&parts, self.event_bytes_max)?
        };
        Ok(sequence)
    }

    /// No thread waits for this event any more.
    pub(super) fn forget_awaited(&mut self, sequence: Sequence) {
        if let Ok(place) = self.awaited.binary_search(&sequence) {
            self.awaited.remove(place);
        }
    }

    /// Whether a copy of an unacknowledged event may be in the log, or on its way.
    pub(super) const fn may_have_written(&self) -> bool {
        self.was_interrupted || (self.outbox.awaiting_ack() > 0 && !self.was_refused)
    }

    fn open_producer(&mut self, links: &mut Links, link: LinkRef) {
        if self.open_request.is_none() {
            let request_id = links.next_request_id();
            links.send(
                link,
                &ClientMessage::OpenProducer {
                    request_id,
                    name: &self.name,
                    is_anonymous: self.is_anonymous,
                },
            );
            links.flush(link);
            self.open_request = Some(SentRequest { link, request_id });
        }
    }

    /// Deletes an anonymous producer. If this message is lost, the cluster deletes it when it needs the space.
    pub(super) fn release(&mut self, links: &mut Links, link: LinkRef) {
        if self.is_anonymous && !self.outlives_publisher && self.identity.is_some() {
            let request_id = links.next_request_id();
            links.send(link, &ClientMessage::DeleteProducer { request_id, name: &self.name });
            links.flush(link);
        }
    }

    /// Sends as much as the credit and the socket allow.
    fn send_events(&mut self, links: &mut Links, link: LinkRef, Identity { producer_id, epoch }: Identity) {
        // The leader can have changed since the check of `into_caller`. The timeout then reports this error.
        if let Some(calls) = &self.calls
            && links.is_live(link)
            && let Err(error) = calls.check_known(links, link)
        {
            self.refusal = Some(error);
            return;
        }
        let credit = self.lead.reduce(links.credit_of(link));
        links.flush(link);
        while links.is_live(link) && links.unsent_bytes(link) == 0 {
            self.frames.clear();
            let mut bytes = 0;
            while self.frames.len() < PUBLISHES_MAX
                && bytes < WRITE_BYTES
                && let Some(frame) = self.outbox.take_frame(&credit)
            {
                bytes += frame.bytes;
                self.frames.push(frame);
            }
            if self.frames.is_empty() {
                return;
            }
            let publish = |frame: &Frame| Publish {
                producer_id,
                epoch,
                event_count: frame.count as u16,
                bytes: self.outbox.events_of(frame),
            };
            self.was_refused = false;
            match &self.mode {
                Mode::Stream => {
                    let knows_parts = self.frames.iter().find(|frame| frame.is_part).is_some_and(|part| {
                        links
                            .check_known(link, &ClientMessage::PublishPart { publish: publish(part) })
                            .is_ok()
                    });
                    let kind = |frame: &Frame| match &self.calls {
                        Some(calls) => PublishKind::Call { service: &calls.service },
                        None if frame.is_part && knows_parts => PublishKind::Part,
                        None => PublishKind::Publish,
                    };
                    links.publish(link, self.frames.iter().map(|frame| (kind(frame), publish(frame))));
                }
                &Mode::CompareAndSet(if_offset) => {
                    links.send(
                        link,
                        &ClientMessage::PublishIf { if_offset, publish: publish(&self.frames[0]) },
                    );
                    links.flush(link);
                }
                Mode::Transaction(conditions) => {
                    let conditions = Arc::clone(conditions);
                    self.send_transaction(links, link, Identity { producer_id, epoch }, &conditions);
                }
            }
        }
    }

    /// Sends the frames of the current write and the rest of the outbox as one message. Nothing else is in flight, so no credit is needed.
    #[cold]
    fn send_transaction(
        &mut self,
        links: &mut Links,
        link: LinkRef,
        identity: Identity,
        conditions: &[Condition],
    ) {
        let unlimited = Credit { events: usize::MAX, bytes: usize::MAX, ..links.credit_of(link) };
        self.frames.extend(std::iter::from_fn(|| self.outbox.take_frame(&unlimited)));
        let parts: Vec<_> = self.frames.iter().map(|frame| self.outbox.events_of(frame)).collect();
        let bytes = &parts.concat();
        assert_eq!(bytes.len(), self.outbox.len_bytes(), "a transaction is sent as a whole");
        let Identity { producer_id, epoch } = identity;
        let publish = Publish { producer_id, epoch, event_count: self.outbox.len() as u16, bytes };
        let mut buffer = Vec::new();
        let conditions = Conditions::encode(conditions, &mut buffer);
        links.send(link, &ClientMessage::PublishTogether { conditions, publish });
        links.flush(link);
    }

    /// The client as its user knows it.
    pub(super) fn describe(&self) -> String {
        match self.mode {
            Mode::Transaction(_) => "a transaction".to_owned(),
            _ if self.is_of_table => "a write to a table".to_owned(),
            _ if self.calls.is_some() => format!("caller '{}'", self.name),
            _ => format!("publisher '{}'", self.name),
        }
    }

    pub(super) fn note_progress(&mut self) -> Answer<'static> {
        self.refusal = None;
        if self.notice.restart() {
            tracing::info!("{} continues: events are acknowledged again", self.describe());
        }
        Answer::Progress
    }

    /// Call this after each change of the outbox.
    pub(super) fn note_pending(&self) {
        // The calls of tables report by themselves what is left.
        self.pending.set(if self.is_of_table { 0 } else { self.outbox.len() }, self.outbox.first());
    }

    /// The program ends with these events on purpose.
    pub(super) fn forget_pending(&self) {
        self.pending.set(0, self.outbox.first());
        self.pending.set_unreported(0);
    }

    /// What to say if the publisher is dropped now. `None`: every event is acknowledged.
    pub(super) fn describe_loss(&self, fatal: Option<&Error>) -> Option<String> {
        let advice = match fatal {
            Some(error) => format!("reason: {error}"),
            None => "call `close` or `flush` before".to_owned(),
        };
        self.pending.describe().map(|text| format!("{text}; {advice}"))
    }
}

impl Requests for Core {
    fn is_empty(&self) -> bool {
        self.outbox.is_empty()
    }

    fn waiting_events(&self) -> usize {
        self.outbox.len()
    }

    fn expects_answer(&self) -> bool {
        self.outbox.awaiting_ack() > 0 || self.open_request.is_some()
    }

    fn send(&mut self, links: &mut Links, link: LinkRef) {
        match self.identity {
            Some(identity) => self.send_events(links, link, identity),
            None => self.open_producer(links, link),
        }
    }

    fn rewind(&mut self) {
        // An event without an answer may be in the log, so a reopened producer could write it twice.
        self.may_reopen &= self.outbox.awaiting_ack() == 0;
        self.was_interrupted = self.may_have_written();
        self.open_request = None;
        self.outbox.rewind();
        self.lead = Lead::default();
        if let Some(calls) = &mut self.calls {
            calls.early_refusal = None;
        }
    }

    fn refusal(&self) -> Option<Error> {
        self.refusal.clone()
    }

    fn on_connected(&mut self, links: &mut Links, link: LinkRef) {
        // Before the flush: if that ends the connection, its limits are gone.
        self.event_bytes_max = self.event_bytes_max.min(links.credit_of(link).event_bytes_max);
        // Each node learns that the anonymous producer is in use, because any node can become the leader while this publisher is idle.
        if self.is_anonymous {
            links.send(link, &ClientMessage::UseProducer { name: &self.name });
            links.flush(link);
        }
        self.ask_for_answers(links, link);
    }

    fn on_followers_answer(
        &mut self,
        links: &mut Links,
        message: &ServerMessage<'_>,
    ) -> Result<Answer<'static>, Error> {
        self.take_followers_answer(links, message)
    }

    fn expects_follower(&self) -> bool {
        self.lead.is_expected()
    }

    fn on_answer<'a>(
        &mut self,
        links: &mut Links,
        link: LinkRef,
        message: &ServerMessage<'a>,
    ) -> Result<Answer<'a>, Error> {
        match message {
            ServerMessage::ProducerOpened(opened) => self.on_opened(links, link, opened),
            ServerMessage::RequestError { request_id, .. }
                if self.open_request != Some(SentRequest { link, request_id: *request_id }) =>
            {
                Ok(Answer::Nothing)
            }
            ServerMessage::RequestError { code, text, .. } => self.on_open_error(links, link, *code, text),
            ServerMessage::PublishAck(ack) => {
                let answer = self.on_ack(links, link, ack);
                self.end_if_refused(answer)
            }
            ServerMessage::Replies(replies) => self.on_replies(links, replies),
            ServerMessage::PublishError(error) => self.on_publish_error(links, link, error),
            _ => Ok(Answer::Unexpected),
        }
    }
}
