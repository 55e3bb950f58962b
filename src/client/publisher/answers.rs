//! The publisher's reactions to messages of the nodes.
//!
//! They set the producer's identity, and move acknowledged events out of the outbox. An `Err` ends the publisher. For a temporary
//! refusal, they return an [`Answer`] that makes the queue reconnect and send the events again.
//!
//! A refusal says only that this attempt has stored nothing. An earlier attempt, over a lost connection, may have stored the same events.
//!
//! The *identity* is the producer's id and epoch. The *outbox* holds the unacknowledged events, so that they can be sent again.
//!
//! The cluster can forget a producer. Opening it again restarts its sequences, which would store written events twice. So that is allowed
//! only while no event can be in the log (`may_reopen`). The reactions also update the publisher's first sequences and its timeout.

use tercet_core::base::ids::Sequence;
use tercet_core::protocol::client::{
    ProducerOpened, PublishAck, PublishError, PublishErrorCode, Replies, RequestErrorCode,
};

use super::core::{Core, Identity};
use super::event::Refusal;
use crate::error::Error;
use crate::links::{LinkRef, Links, SentRequest};
use crate::requests::queue::Answer;

impl Core {
    pub(super) fn on_opened(
        &mut self,
        links: &mut Links,
        link: LinkRef,
        opened: &ProducerOpened,
    ) -> Result<Answer<'static>, Error> {
        let answered = SentRequest { link, request_id: opened.request_id };
        // Only the answer to the current request counts.
        if self.identity.is_some() || self.open_request != Some(answered) {
            return Ok(Answer::Nothing);
        }
        self.open_request = None;
        self.identity = Some(Identity { producer_id: opened.producer_id, epoch: opened.epoch });
        let next_sequence = opened.next_sequence.max(Sequence(1));
        // Sequences begin at 1, so zero means that this publisher has not opened the producer before.
        let is_first_time = self.first_new_sequence == Sequence::ZERO;
        if is_first_time {
            self.first_id = opened.producer_id;
            self.marks.clone_from(&opened.marks);
            self.first_new_sequence = next_sequence;
            self.outbox.start_at(next_sequence);
            self.first_sequence = next_sequence;
        } else if next_sequence > Sequence(1) {
            // Another publisher has used the name since the cluster forgot it.
            return Err(Error::Fenced { epoch: opened.epoch.0, waiting: self.outbox.len() });
        }
        for link in Vec::from_iter(links.ready()) {
            self.ask_for_answers(links, link);
        }
        Ok(self.note_progress())
    }

    /// A full producers' table drops names without events. If no event can have been written, the publisher opens its name again.
    fn on_unknown_producer(&mut self) -> Result<Answer<'static>, Error> {
        if !self.may_reopen || self.first_new_sequence > Sequence(1) {
            return Err(Error::IdentityExpired { waiting: self.outbox.len() });
        }
        self.identity = None;
        self.may_reopen = false;
        self.outbox.rewind();
        Ok(Answer::Nothing)
    }

    pub(super) fn on_open_error<'a>(
        &self,
        links: &Links,
        link: LinkRef,
        code: RequestErrorCode,
        text: &'a str,
    ) -> Result<Answer<'a>, Error> {
        let error = match code {
            RequestErrorCode::BadProducerName => {
                Error::BadName(format!("bad producer name '{}': {text}", self.name))
            }
            RequestErrorCode::OtherKindOfName => Error::BadName(text.to_owned()),
            RequestErrorCode::TooManyProducers => Error::TooManyProducers { text: text.to_owned() },
            RequestErrorCode::NeedsUpgrade => Error::NeedsUpgrade { text: text.to_owned() },
            RequestErrorCode::BadFilter
            | RequestErrorCode::WrongPurpose
            | RequestErrorCode::NotAllowed
            | RequestErrorCode::UnknownConsumer => {
                Error::Refused { server: links.address_of(link), text: text.to_owned() }
            }
            RequestErrorCode::NotReady | RequestErrorCode::StorageFailed | RequestErrorCode::StorageFull => {
                return Ok(Answer::NotReady(text));
            }
        };
        Err(error)
    }

    pub(super) fn on_ack(
        &mut self,
        links: &mut Links,
        link: LinkRef,
        ack: &PublishAck<'_>,
    ) -> Answer<'static> {
        let Some(Identity { producer_id, .. }) = self.identity else { return Answer::Nothing };
        for run in ack.runs.iter().filter(|run| run.producer_id == producer_id) {
            self.lead.note_leader(&run, self.outbox.first());
            if self.outbox.acknowledge(&run, self.first_new_sequence).is_err() {
                links.disconnect(link, "it acknowledged an event that was not sent");
                break;
            }
        }
        self.take_answers(links)
    }

    pub(super) fn on_replies(
        &mut self,
        links: &Links,
        replies: &Replies<'_>,
    ) -> Result<Answer<'static>, Error> {
        let run = replies.run;
        let Some(calls) = &mut self.calls else { return Ok(Answer::Unexpected) };
        if self.identity.is_none_or(|identity| identity.producer_id != run.producer_id) {
            return Ok(Answer::Nothing);
        }
        if self.outbox.acknowledge(&run, self.first_new_sequence).is_err() {
            return Ok(Answer::Unexpected);
        }
        calls.set_share(replies.window_bytes as usize);
        self.lead.note_leader(&run, self.outbox.first());
        self.take_replies(links, replies)
    }

    /// The outbox has recorded the run of these replies.
    pub(super) fn take_replies(
        &mut self,
        links: &Links,
        replies: &Replies<'_>,
    ) -> Result<Answer<'static>, Error> {
        for (sequence, reply) in (replies.run.first_sequence.0..).map(Sequence).zip(replies.iter()) {
            if let Some(calls) = self.calls.as_mut().filter(|_| sequence >= self.outbox.first()) {
                calls.add(sequence, reply.kind, reply.body);
            }
        }
        let answer = self.take_answers(links);
        self.was_interrupted &= !self.outbox.is_empty();
        self.end_if_refused(answer)
    }

    /// Ends a caller whose oldest call in flight is refused.
    #[inline]
    pub(super) fn end_if_refused(&mut self, answer: Answer<'static>) -> Result<Answer<'static>, Error> {
        let first = self.outbox.first();
        let due =
            self.calls.as_mut().and_then(|calls| calls.early_refusal.take_if(|it| it.sequence <= first));
        self.was_refused |= due.is_some();
        due.map_or(Ok(answer), |refusal| Err(refusal.error))
    }

    /// Removes the answered events from the outbox.
    #[inline]
    pub(super) fn take_answers(&mut self, links: &Links) -> Answer<'static> {
        self.may_reopen = false;
        let first = self.outbox.first();
        if self.repetition.is_some() || self.outbox.may_have_refusals() {
            self.repeated_ns = links.now_ns();
            self.take_unusual_answers();
        } else {
            self.outbox.take_acknowledged(&mut self.acks);
        }
        self.note_pending();
        if self.outbox.first() > first { self.note_progress() } else { Answer::Nothing }
    }

    pub(super) fn on_publish_error<'a>(
        &mut self,
        links: &Links,
        link: LinkRef,
        refusal: &PublishError<'a>,
    ) -> Result<Answer<'a>, Error> {
        if self.identity.is_none_or(|identity| identity.producer_id != refusal.producer_id) {
            return Ok(Answer::Nothing);
        }
        // The calls after a refused one leave a gap, and are refused for that.
        if self.calls.as_ref().is_some_and(|calls| calls.early_refusal.is_some()) {
            return Ok(Answer::Nothing);
        }
        // The refusal of a call can overtake the replies to earlier calls, which are written.
        self.was_refused = self.calls.is_none() || refusal.sequence <= self.outbox.first();
        let waiting = self.outbox.len();
        let error = match refusal.code {
            code @ (PublishErrorCode::TablesFull
            | PublishErrorCode::IdsFull
            | PublishErrorCode::TablesBehind
            | PublishErrorCode::ServiceNotReady) => {
                let text = refusal.text.to_owned();
                self.refusal = Some(match code {
                    PublishErrorCode::TablesFull => Error::TablesFull { text },
                    PublishErrorCode::IdsFull => Error::IdsFull { text },
                    _ => Error::NotReady { text },
                });
                return Ok(Answer::NotReady(refusal.text));
            }
            PublishErrorCode::SequenceGap { expected } => {
                let error = Error::SequenceGap { expected: expected.0, sent: refusal.sequence.0 };
                // This publisher has sent the missing event, so the queue retries. A gap before its first event is final.
                if expected >= self.first_sequence {
                    return Ok(Answer::Gap { was_acknowledged: expected < self.outbox.first(), error });
                }
                error
            }
            PublishErrorCode::Fenced { epoch } => Error::Fenced { epoch: epoch.0, waiting },
            PublishErrorCode::UnknownProducer => return self.on_unknown_producer(),
            PublishErrorCode::EventTooLarge { limit_bytes } => {
                let limit = limit_bytes as usize;
                let bytes = self.outbox.bytes_of(refusal.sequence);
                Error::EventTooLarge { what: "an event", bytes, limit }
            }
            PublishErrorCode::NeedsUpgrade => Error::NeedsUpgrade { text: refusal.text.to_owned() },
            PublishErrorCode::NoService => Error::NoService {
                name: self.calls.as_ref().map(|calls| calls.service.clone()).unwrap_or_default(),
            },
            PublishErrorCode::BadTime => {
                // Events before this one may be written.
                self.may_reopen = false;
                Error::BadName(refusal.text.to_owned())
            }
            PublishErrorCode::Malformed | PublishErrorCode::NotAllowed => {
                // Events before a malformed one may be written.
                self.may_reopen &= refusal.code == PublishErrorCode::NotAllowed;
                Error::Refused { server: links.address_of(link), text: refusal.text.to_owned() }
            }
        };
        let Some(calls) = &mut self.calls else { return Err(error) };
        if matches!(
            refusal.code,
            PublishErrorCode::NoService | PublishErrorCode::NotAllowed | PublishErrorCode::NeedsUpgrade
        ) {
            calls.first_refused = Some(refusal.sequence).filter(|first| *first != Sequence::ZERO);
        }
        calls.early_refusal = Some(Refusal { sequence: refusal.sequence, error });
        self.end_if_refused(Answer::Nothing)
    }
}
