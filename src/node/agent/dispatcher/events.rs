//! Checks the events of a client's frame, and charges them to its budgets. The batcher relies on these checks.

use std::sync::Arc;

use tercet_core::base::ids::Sequence;
use tercet_core::base::net::Net;
use tercet_core::entry::{ID_ATTRIBUTE, check_event, next_checked};
use tercet_core::net::SharedBytes;
use tercet_core::protocol::client::Publish;

use super::Dispatcher;
use super::fair_share::Uncommitted;
use crate::agent::connections::access::LimitedClient;
use crate::agent::rings::commands::{ConnectionId, IdLengths, PublishFrame, Rows};

impl<N: Net> Dispatcher<N> {
    /// Adds the events to the client's uncommitted events, and checks its credit. Call this before `parse_publish`: the batcher would never
    /// return the bytes of a refused frame.
    pub(super) fn use_credit(
        &mut self,
        uncommitted: &mut Uncommitted,
        publish: &Publish<'_>,
    ) -> Result<(), String> {
        self.shares.add(uncommitted, publish.event_count.into(), publish.bytes.len() as u64, self.now_ns);
        let limit = self.limits.credits.events;
        if uncommitted.events > u64::from(limit) {
            return Err(format!("credit exceeded: more than {limit} unacknowledged events"));
        }
        Ok(())
    }

    /// Checks the events, and adds their size to `publish_bytes`. The frame shares the memory of `received`, or else gets a copy.
    pub(super) fn parse_publish(
        &mut self,
        connection: ConnectionId,
        limited: Option<Arc<LimitedClient>>,
        publish: &Publish<'_>,
        received: Option<&SharedBytes>,
    ) -> Result<PublishFrame, String> {
        let mut at = 0;
        let mut previous = None::<Sequence>;
        let mut id_bytes = None;
        let mut rows = Rows::None;
        for _ in 0..publish.event_count {
            let event = check_event(&publish.bytes[at..])
                .map_err(|error| format!("invalid event in a publish frame: {error}"))?;
            // `LimitedClient` stops checking at such an event, so accepting the frame would bypass the permissions.
            if event.producer_slot() != 0 {
                return Err("invalid event in a publish frame: its producer_slot is not zero".to_owned());
            }
            if previous.is_some_and(|previous| event.sequence() != previous.next()) {
                return Err("invalid publish frame: its sequences are not contiguous".to_owned());
            }
            if event.has_attributes()
                && let Some((event, _)) = next_checked(&publish.bytes[at..])
            {
                if let Some(id) = event.attributes.get(ID_ATTRIBUTE) {
                    let known = id_bytes.unwrap_or(IdLengths { least: id.len(), most: id.len() });
                    let least = known.least.min(id.len());
                    let most = known.most.max(id.len());
                    id_bytes = Some(IdLengths { least, most });
                }
                rows = rows.max(Rows::of(&event));
            }
            previous = Some(event.sequence());
            at += event.event_bytes();
        }
        if at != publish.bytes.len() {
            return Err("invalid publish frame: extra bytes after the last event".to_owned());
        }

        self.counters.publish_frames.increment();
        self.publish_bytes += publish.bytes.len();
        let events = received.map_or_else(|| publish.bytes.to_vec().into(), |all| all.share(publish.bytes));
        Ok(PublishFrame {
            connection,
            limited,
            producer_id: publish.producer_id,
            epoch: publish.epoch,
            last_sequence: previous.unwrap_or(Sequence::ZERO),
            events,
            id_bytes,
            rows,
            is_transaction: false,
            received_ns: self.now_ns,
        })
    }
}
