//! The calls that report an event whose id or sequence belongs to another event.
//!
//! Only the answer shows that, and later events are on their way by then. So such an event doesn't end the publisher. It gets no
//! acknowledgement, and its error waits for the next call that reports results: `poll`, `flush`, `close`, or the `publish` of this event.

use std::time::Duration;

use tercet_core::base::ids::{Offset, Sequence};
use tercet_core::entry::ID_ATTRIBUTE;
use tercet_core::protocol::client::AckKind;

use super::core::Core;
use super::engine::Engine;
use super::event::Refusal;
use super::outbox::{Acked, Outbox, append};
use super::repetition::Repetition;
use crate::error::Error;
use crate::system::ns;

/// A program that polls without waiting has probably ended its repetition if it has sent nothing for this long.
pub(super) const QUIET: Duration = Duration::from_millis(100);

impl Core {
    /// Like `Outbox::take_acknowledged`, if events are refused or repeated.
    #[cold]
    pub(super) fn take_unusual_answers(&mut self) {
        let Self { outbox, acks, refusals, repetition, .. } = self;
        outbox.take_answered(|outbox: &Outbox, acked: Acked| {
            let event = outbox.first_event();
            let acked = repetition.as_ref().map_or(acked, |repetition| repetition.correct(&event, acked));
            if acked.kind == AckKind::IdReused {
                let id = event.attributes.get(ID_ATTRIBUTE).unwrap_or_default().to_vec();
                let offset = (acked.offset != Offset::ZERO).then_some(acked.offset.0);
                let error = Error::IdReused { id, sequence: event.sequence.0, offset };
                refusals.push_back(Refusal { sequence: event.sequence, error });
            }
            match repetition {
                Some(repetition) => repetition.add(&event, acked, acks),
                None if acked.kind == AckKind::IdReused => {}
                None => append(acks, acked.to_range(event.sequence)),
            }
        });
        self.note_results();
    }

    /// Puts back a refusal that has not reached the program yet.
    pub(super) fn keep_refusal(&mut self, sequence: Sequence, error: Error) {
        let place = self.refusals.partition_point(|refusal| refusal.sequence < sequence);
        self.refusals.insert(place, Refusal { sequence, error });
        self.note_results();
    }

    /// Call this after each change of the refusals or the repetition.
    pub(super) fn note_results(&mut self) {
        self.repetition.take_if(|repetition| repetition.is_finished());
        self.unreported = self.refusals.len() + self.repetition.as_ref().map_or(0, |it| it.held_count());
        self.pending.set_unreported(self.unreported);
    }

    /// Fails with the first refusal that `is_wanted` selects.
    pub(super) fn report_refusal(&mut self, is_wanted: impl Fn(Sequence) -> bool) -> Result<(), Error> {
        let place = self.refusals.iter().position(|refusal| is_wanted(refusal.sequence));
        let Some(refusal) = place.and_then(|place| self.refusals.remove(place)) else { return Ok(()) };
        self.note_results();
        Err(refusal.error)
    }

    /// The next event has this sequence.
    pub(super) fn continue_at(&mut self, sequence: Sequence, is_checked: bool) {
        let next = self.outbox.next_sequence();
        // This publisher has written the sequences before `next`, so a repetition of them must be reported as a duplicate.
        if next > self.first_sequence {
            self.first_new_sequence = self.first_new_sequence.max(next);
        }
        self.outbox.start_at(sequence);
        self.first_sequence = sequence;
        let end = self.first_new_sequence;
        let producer_id = self.identity.map_or(self.first_id, |identity| identity.producer_id);
        self.repetition = (is_checked && sequence < end)
            .then(|| Box::new(Repetition::new(&self.name, producer_id, sequence, end, &self.marks)));
        self.note_results();
    }
}

impl Engine {
    /// Whether the next event can be taken. The first new event waits until all repeated ones are verified.
    #[cold]
    pub(super) fn is_ready_during_repetition(&mut self) -> Result<bool, Error> {
        let core = &self.queue.requests;
        if core.repetition.as_ref().is_none_or(|repetition| core.outbox.next_sequence() < repetition.end) {
            return Ok(true);
        }
        if !core.outbox.is_empty() {
            self.queue.step();
            return Ok(false);
        }
        self.verify_repetition().map(|()| true)
    }

    /// Releases the acknowledgements of repeated events, or fails.
    pub(super) fn verify_repetition(&mut self) -> Result<(), Error> {
        let compared = self.compare_repetition();
        if let Err(error @ Error::SequenceReused { .. }) = &compared {
            let core = &mut self.queue.requests;
            core.repetition.iter_mut().for_each(|repetition| repetition.give_up());
            core.last_difference = Some(error.clone());
            core.note_results();
        }
        compared
    }

    fn compare_repetition(&mut self) -> Result<(), Error> {
        if self.queue.requests.repetition.is_none() {
            return Ok(());
        }
        let cluster = self.queue.cluster().clone();
        let Core { repetition, acks, .. } = &mut self.queue.requests;
        let compared = repetition.as_mut().map_or(Ok(()), |repetition| repetition.compare(&cluster, acks));
        self.queue.requests.note_results();
        compared
    }

    /// The errors that `poll` reports. `is_waiting`: the program waits for acknowledgements.
    ///
    /// A program can poll in the middle of a complete repetition, which the marks will verify. So if the log can't be compared, the error
    /// comes only when the program has sent nothing for the cluster's timeout.
    pub(super) fn report_to_poll(&mut self, is_waiting: bool) -> Result<(), Error> {
        self.queue.requests.report_refusal(|_| true)?;
        let core = &self.queue.requests;
        let Some(repetition) = core.repetition.as_ref().filter(|_| core.outbox.is_empty()) else {
            return Ok(());
        };
        let quiet_ns = self.queue.links.now_ns() - core.repeated_ns;
        if quiet_ns >= ns(self.queue.cluster().timeout) {
            return self.verify_repetition();
        }
        let is_waiting = is_waiting && !self.defers_comparison;
        if repetition.is_postponed || (!is_waiting && quiet_ns < ns(QUIET)) {
            return Ok(());
        }
        match self.compare_repetition() {
            Err(Error::SequenceReused { obstacle: Some(_), .. }) => {
                self.queue
                    .requests
                    .repetition
                    .iter_mut()
                    .for_each(|repetition| repetition.is_postponed = true);
                Ok(())
            }
            Err(Error::SequenceReused { .. }) => self.verify_repetition(),
            compared => compared,
        }
    }
}
