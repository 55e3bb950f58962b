//! The answers of followers, which can come one hop before the leader's (decision 0036).
//!
//! The leader still answers each event. So the publisher takes a follower's answer only in the plain case, and otherwise ignores it: the
//! answer is for the oldest event in flight, and that event is no repetition.
//!
//! The leader counts an event against the connection's credit until it has answered it itself. [`Lead`] keeps that credit in use.

use tercet_core::base::ids::Sequence;
use tercet_core::protocol::client::{AckKind, AckRun, ClientMessage, ReplyKind, ServerMessage};

use super::core::{Core, Identity, Mode};
use crate::error::Error;
use crate::links::{Credit, LinkRef, Links};
use crate::requests::queue::Answer;

/// The followers may be ahead of the leader by this many events.
const EVENTS_AHEAD_MAX: usize = 64;
/// After the leader was first this often in a row, no follower is expected any more.
const CHANCES: u8 = 8;

/// How far the followers are ahead of the leader.
#[derive(Default)]
pub(super) struct Lead {
    /// The events that only a follower has answered.
    events: usize,
    /// Half of the leader's credit, at most [`EVENTS_AHEAD_MAX`].
    events_max: usize,
    chances: u8,
}

impl Lead {
    pub(super) const fn is_expected(&self) -> bool {
        self.chances > 0
    }

    /// The part of the leader's credit that new events may use.
    pub(super) fn reduce(&mut self, credit: Credit) -> Credit {
        self.events_max = EVENTS_AHEAD_MAX.min(credit.events / 2);
        Credit { events: credit.events.saturating_sub(self.events), ..credit }
    }

    /// The leader answers this run. `first` is the oldest event without an answer.
    pub(super) fn note_leader(&mut self, run: &AckRun, first: Sequence) {
        let late = first.0.saturating_sub(run.first_sequence.0).min(run.count.into());
        self.events = self.events.saturating_sub(late as usize);
        self.chances = self.chances.saturating_sub((late == 0).into());
    }
}

impl Core {
    /// Asks a node for its answers as follower. Any node can become one.
    pub(super) fn ask_for_answers(&self, links: &mut Links, link: LinkRef) {
        let Some(Identity { producer_id, epoch }) = self.identity else { return };
        let request = ClientMessage::AwaitAnswers { producer_id, epoch };
        if links.is_live(link) && links.check_known(link, &request).is_ok() {
            links.send(link, &request);
            links.flush(link);
        }
    }

    pub(super) fn take_followers_answer(
        &mut self,
        links: &Links,
        message: &ServerMessage<'_>,
    ) -> Result<Answer<'static>, Error> {
        match message {
            ServerMessage::PublishAck(ack) if self.calls.is_none() => {
                let first = self.outbox.first();
                let run = ack.runs.iter().find(|run| run.first_sequence == first);
                let is_taken = run.is_some_and(|run| self.take_run(&run));
                Ok(if is_taken { self.take_answers(links) } else { Answer::Nothing })
            }
            // The leader may still have a reply that this follower has forgotten.
            ServerMessage::Replies(replies)
                if self.calls.is_some()
                    && replies.iter().all(|reply| reply.kind != ReplyKind::Forgotten)
                    && self.take_run(&replies.run) =>
            {
                self.take_replies(links, replies)
            }
            ServerMessage::PublishAck(_) | ServerMessage::Replies(_) => Ok(Answer::Nothing),
            _ => Ok(Answer::Unexpected),
        }
    }

    /// Records the run in the outbox, if it is the plain case.
    fn take_run(&mut self, run: &AckRun) -> bool {
        let count = run.count as usize;
        let is_taken = self.identity.is_some_and(|identity| identity.producer_id == run.producer_id)
            && run.kind == AckKind::Written
            && run.first_sequence == self.outbox.first()
            && run.first_sequence >= self.first_new_sequence
            && matches!(self.mode, Mode::Stream)
            && self.repetition.is_none()
            // All these events were sent to the present leader, so it will answer them too.
            && count <= self.outbox.len() - self.outbox.unsent_events()
            && self.lead.events + count <= self.lead.events_max
            && self.outbox.acknowledge(run, self.first_new_sequence).is_ok();
        if is_taken {
            self.lead.events += count;
            self.lead.chances = CHANCES;
        }
        is_taken
    }
}
