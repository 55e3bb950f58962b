//! Appends the entries of the service: its name, its outputs, and the parts of its snapshot or of the tables' snapshot. No client waits
//! for them.
//!
//! Every node computes the same outputs, with the same sequence numbers. The leader appends only those that continue the sequence in its
//! log, so each output is stored once, also after an election.
//!
//! Each method can seal the open batch, append entries to the log, and record them as uncommitted in the producers' table. An output that
//! is a row can also begin the tables. Like a publisher's row, it is noted for the waiting conditions, and for the timers that are about
//! to fire. It fences the consumer whose state it changes.

use tercet_core::base::ids::{LogIndex, Offset, ProducerId};
use tercet_core::base::service::ServiceKind;
use tercet_core::entry::{
    Comparison, LogStart, OpenProducer, StatePart, checked_events, encode_comparison, encode_open_producer,
    encode_state_part, validate_name,
};

use super::consumers::Outputs;
use super::{Publishing, accepts_events};
use crate::agent::batcher::context::Context;
use crate::agent::service::ServiceOutputs;

impl Publishing {
    pub const fn service_position(&self) -> Offset {
        self.service_position
    }

    pub const fn set_service_position(&mut self, position: Offset) {
        self.service_position = position;
    }

    /// Appends the entry that begins the service at `start`, or else at that entry. Does nothing if the leader accepts no entries now.
    pub fn open_service(&mut self, name: &str, start: Option<LogStart>, cx: &mut Context) {
        if accepts_events(cx) && self.obstacle(cx).is_none() && validate_name(name).is_ok() {
            self.append_request(cx, |context| {
                let start = start.unwrap_or(LogStart { index: context.index, offset: context.base_offset });
                tracing::info!("the service '{name}' begins at offset {}", start.offset);
                encode_open_producer(context, OpenProducer { service: Some(start), ..name.into() })
                    .expect("the name is valid")
            });
        }
    }

    /// Check [`Self::can_append`] first. `None`: the service is about to be deleted, or leadership is lost.
    pub fn append_comparison(&mut self, comparison: &Comparison, cx: &mut Context) -> Option<LogIndex> {
        self.producers.find_service().filter(|service| service.id == comparison.id)?;
        self.append_request(cx, |context| encode_comparison(context, comparison))
    }

    /// Whether this leader can append an entry of its own now.
    pub fn can_append(&self, cx: &Context) -> bool {
        accepts_events(cx) && self.has_capacity_between_frames(cx)
    }

    /// Adds the outputs to the open batch if they are the next ones. Otherwise the log has them, or the next leader writes them.
    pub fn add_service_outputs(&mut self, id: ProducerId, outputs: &ServiceOutputs, cx: &mut Context) {
        let service = self.producers.find_service().filter(|service| service.id == id && accepts_events(cx));
        let Some(service) = service.filter(|service| service.next_sequence == outputs.first) else { return };
        let first = outputs.first;
        let count = outputs.count.into();
        let events = &outputs.bytes[..];
        let has_rows = checked_events(events).any(|event| event.row().is_some());
        let outputs =
            Outputs { id, epoch: service.epoch, first, count, events, received_ns: cx.now_ns, has_rows };
        self.add_together(&outputs, None, cx).expect("the outputs of one event fit into an entry");
    }

    /// Appends a part of a snapshot. Drops the part if it is outdated, its service is deleted, it doesn't fit this log, or the node accepts no events.
    pub fn append_state_part(&mut self, part: &StatePart, bytes: &[u8], cx: &mut Context) {
        let last = cx.log.last();
        let service = self.producers.find_service().filter(|service| service.id == part.id);
        // The rows of an outdated snapshot can belong to an erasure that is reported as complete.
        let tables = self.producers.stored(ServiceKind::Tables);
        let is_of_tables =
            tables.is_some_and(|tables| tables.id == part.id && tables.saved.next_index <= part.next_index);
        // A node of release 0.6 has begun such a snapshot before cluster version 10. It could overwrite the majority's state.
        let lacks_proof = service.is_some() && part.is_last() && bytes.is_empty();
        if accepts_events(cx)
            && !lacks_proof
            && (service.is_some() || is_of_tables)
            && part.fits(last.index.next(), last.next_offset)
        {
            debug_assert!(
                !part.is_last() || service.is_none_or(|service| part.next_output <= service.next_sequence),
                "a state must follow its outputs"
            );
            self.append_request(cx, |context| encode_state_part(context, part, bytes));
        }
    }
}
