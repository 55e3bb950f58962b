//! The answers of followers, which can come one hop before the leader's (decision 0036).
//!
//! The leader still answers each event. So the publisher takes a follower's answer only in the plain case, and otherwise ignores it: the
//! answer is for the oldest event in flight, and that event is no repetition.

use tercet_core::protocol::client::{AckKind, AckRun, ClientMessage, ReplyKind, ServerMessage};

use super::core::{Core, Identity, Mode};
use crate::error::Error;
use crate::links::{LinkRef, Links};
use crate::requests::queue::Answer;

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
            && self.lead.has_space_for(count)
            && self.outbox.acknowledge(run, self.first_new_sequence).is_ok();
        if is_taken {
            self.lead.note_follower(count);
        }
        is_taken
    }
}
