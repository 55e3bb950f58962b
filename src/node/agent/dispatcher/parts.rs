//! Joins the frames of a batch whose events need consecutive offsets.
//!
//! A Kafka producer learns only the first offset of its batch, but a batch can exceed a frame. The batcher lets no event come between those
//! of one request. So the dispatcher holds the parts until the last frame has arrived, and then passes on all as one request.
//!
//! Held parts count for no other limit, because only the rest of their batch can free them. If too many wait, a batch is passed on early.
//! Its publisher sees that in the offsets of its acknowledgements.

use std::sync::Arc;

use tercet_core::base::ids::{Epoch, ProducerId};
use tercet_core::base::net::Net;
use tercet_core::net::SharedBytes;
use tercet_core::protocol::client::{PUBLISH_EVENTS_MAX, Publish};

use super::{ClientState, Dispatcher, Handled};
use crate::agent::connections::access::LimitedClient;
use crate::agent::rings::commands::{BatcherRequest, ConnectionId};

/// The bytes that the parts of all clients may have.
const HELD_BYTES_MAX: usize = 32 << 20;

pub(super) struct HeldParts {
    producer_id: ProducerId,
    epoch: Epoch,
    event_count: u16,
    pub bytes: Vec<u8>,
}

impl<N: Net> Dispatcher<N> {
    /// Takes a frame of a batch. `is_last`: the frame is no part, so it completes the batch.
    pub(super) fn take_part(
        &mut self,
        connection: ConnectionId,
        limited: Option<Arc<LimitedClient>>,
        state: &mut ClientState,
        frame: &Publish<'_>,
        is_last: bool,
    ) -> Result<Handled, String> {
        let Publish { producer_id, epoch, event_count, bytes } = *frame;
        self.held_part_bytes -= state.parts.as_ref().map_or(0, |parts| parts.bytes.len());
        // A publisher that has opened its producer again sends all events again.
        let earlier = state.parts.take().filter(|it| (it.producer_id, it.epoch) == (producer_id, epoch));
        let mut parts =
            earlier.unwrap_or(HeldParts { producer_id, epoch, event_count: 0, bytes: Vec::new() });
        parts.event_count += event_count;
        parts.bytes.extend_from_slice(bytes);

        let has_space = self.held_part_bytes + parts.bytes.len() <= HELD_BYTES_MAX
            && usize::from(parts.event_count) + PUBLISH_EVENTS_MAX <= usize::from(u16::MAX);
        if !is_last && has_space {
            self.held_part_bytes += parts.bytes.len();
            state.parts = Some(parts);
            return Ok(Handled::Later);
        }
        let all = SharedBytes::from(parts.bytes);
        let batch = Publish { producer_id, epoch, event_count: parts.event_count, bytes: &all };
        self.use_credit(&mut state.uncommitted, &batch)?;
        let frame = self.parse_publish(connection, limited, &batch, Some(&all))?;
        Ok(Handled::Request(BatcherRequest::Publish(frame)))
    }
}
