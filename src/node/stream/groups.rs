//! Groups the events of a batch by producer.
//!
//! A *run* is a series of events with consecutive sequences and offsets. With runs, the table and the overlay are updated once
//! for each producer in a batch, and not for each event. This file changes neither of them.
//!
//! The *overlay* has the leader's uncommitted changes to the producers' table. A *slot* is a producer's index in the batch's list of
//! producers.

use tercet_core::base::ids::{Offset, ProducerId};
use tercet_core::base::limits::BATCH_EVENTS_MAX;
use tercet_core::entry::{EventIdentity, EventsView, ProducerRef, Signature, raw_events};

use super::runs::Run;

/// Consecutive events of a producer.
#[derive(Clone, Copy, Debug)]
struct Group {
    slot: u16,
    run: Run,
}

/// All runs of one producer in a batch.
pub(super) struct ProducerRuns<'a, I> {
    pub slot: u16,
    pub producer: ProducerRef<'a>,
    /// In log order.
    pub runs: I,
}

/// The runs of a batch.
pub(super) struct Groups<'a> {
    events: &'a EventsView<'a>,
    groups: Vec<Group>,
}

impl<'a> Groups<'a> {
    /// Finds the runs with at most one pass, and one allocation.
    pub(super) fn new(events: &'a EventsView<'a>) -> Self {
        let mut first_offset = events.base_offset();
        if let Some(first_sequence) = events.single_run() {
            let run = Run { first_sequence, first_offset, count: events.event_count().into() };
            return Self { events, groups: vec![Group { slot: 0, run }] };
        }
        let mut groups: Vec<Group> = Vec::with_capacity(events.producers().len());
        // The current group stays in a local variable, so that extending it doesn't access the vector.
        let mut last: Option<Group> = None;
        for EventIdentity { slot, sequence } in events.identities() {
            match &mut last {
                Some(last) if last.slot == slot && last.run.end_sequence() == sequence => {
                    last.run.count += 1;
                }
                _ => {
                    let run = Run { first_sequence: sequence, first_offset, count: 1 };
                    let finished = last.replace(Group { slot, run });
                    groups.extend(finished);
                }
            }
            first_offset = first_offset.next();
        }
        groups.extend(last);
        Self { events, groups }
    }

    fn producer(&self, slot: u16) -> ProducerRef<'a> {
        self.events.producers().get(slot).expect("decoding checked the producer slots")
    }

    pub(super) fn in_log_order(&self) -> impl Iterator<Item = (ProducerId, Run)> {
        self.groups.iter().map(|group| (self.producer(group.slot).id, group.run))
    }

    /// The runs of each producer in log order, and its slot.
    pub(super) fn by_producer(
        &mut self,
    ) -> impl Iterator<Item = ProducerRuns<'a, impl Iterator<Item = Run> + Clone>> {
        // The sort must be stable, to keep the log order within each producer.
        self.groups.sort_by_key(|group| group.slot);
        let this = &*self;
        this.groups.chunk_by(|a, b| a.slot == b.slot).map(|chunk| {
            let slot = chunk[0].slot;
            ProducerRuns { slot, producer: this.producer(slot), runs: chunk.iter().map(|group| group.run) }
        })
    }
}

/// For each slot, the last consumer position (attribute `tercet.position`) in its events. Zero: none. Only consumers use the value.
pub(super) fn last_positions(events: &EventsView<'_>) -> [Offset; BATCH_EVENTS_MAX] {
    let mut positions = [Offset::ZERO; BATCH_EVENTS_MAX];
    for (_, event) in events {
        if let Some(position) = event.consumer_position() {
            positions[usize::from(event.producer_slot)] = position;
        }
    }
    positions
}

/// What the events of the producer in this slot add to its running sum.
pub(super) fn sum_terms(events: &EventsView<'_>, slot: u16, producer: &str) -> u64 {
    let signature = Signature::of(producer);
    let own = raw_events(events.encoded()).filter(|(raw, _)| raw.producer_slot() == slot);
    own.fold(0, |sum, (raw, bytes)| sum.wrapping_add(raw.content(bytes).term(raw.sequence(), signature)))
}
