//! A follower's answers to publishers and callers (decision 0036).
//!
//! After a promise, a follower commits an entry one hop before its leader. Publishers are connected to all nodes, so the follower can send
//! the acknowledgement itself, or let its service reply. The leader still answers everything, and the client takes the first answer. So a
//! follower may always stay silent.
//!
//! The answers come from the committed entry alone. Only the leader answers what the log doesn't contain: duplicates and refusals.

use std::collections::BTreeMap;
use std::sync::Arc;

use tercet_core::base::ids::{Epoch, LogIndex, ProducerId};
use tercet_core::entry::{Entry, EventsView, ProducerRef, REPLY_ATTRIBUTE};
use tercet_core::protocol::client::{AckKind, AckRun};

use super::context::Context;
use crate::agent::connections::access::LimitedClient;
use crate::agent::rings::commands::{BatcherReply, ConnectionId};
use crate::agent::service::AckedCalls;

/// Larger entries show a busy cluster, in which each further message delays all events.
const EVENTS_MAX: u32 = 4;

/// A client that has asked for the answers of a producer.
struct Asker {
    /// A publisher that was fenced must not get the answers of its successor.
    epoch: Epoch,
    limited: Option<Arc<LimitedClient>>,
}

impl Asker {
    fn may_get(&self, producer: &ProducerRef<'_>) -> bool {
        self.epoch == producer.epoch
            && self.limited.as_ref().is_none_or(|client| client.may_use(producer.name))
    }

    fn may_call(&self, service: &str) -> bool {
        self.limited.as_ref().is_none_or(|client| client.may_read(service))
    }
}

#[derive(Default)]
pub struct Answers {
    askers: BTreeMap<(ProducerId, ConnectionId), Asker>,
    producers: BTreeMap<ConnectionId, ProducerId>,
}

impl Answers {
    pub fn add(
        &mut self,
        connection: ConnectionId,
        id: ProducerId,
        epoch: Epoch,
        limited: Option<Arc<LimitedClient>>,
    ) {
        self.remove(connection);
        self.producers.insert(connection, id);
        self.askers.insert((id, connection), Asker { epoch, limited });
    }

    pub fn remove(&mut self, connection: ConnectionId) {
        if let Some(id) = self.producers.remove(&connection) {
            self.askers.remove(&(id, connection));
        }
    }

    pub fn is_empty(&self) -> bool {
        self.askers.is_empty()
    }

    /// Answers the events of an entry that this follower has just applied. `service` is the name of its service, if that replies as
    /// the leader's does.
    pub fn send(&self, entry: &Entry, service: Option<&str>, cx: &mut Context) {
        assert!(entry.index() <= cx.raft.commit_index(), "only committed events are answered");
        let Ok(events) = entry.events() else { return };
        if entry.header().event_count > EVENTS_MAX || !cx.reply_backlog.is_empty() {
            return;
        }
        for (slot, producer) in (0..).zip(events.producers().iter()) {
            let first = (producer.id, ConnectionId { slot: 0, generation: 0 });
            let askers = self.askers.range(first..).take_while(|((id, _), _)| *id == producer.id);
            for ((_, connection), asker) in askers.filter(|(_, asker)| asker.may_get(&producer)) {
                let can_reply = service.is_some_and(|name| asker.may_call(name));
                answer_events(*connection, &events, slot, producer.id, can_reply, cx);
            }
        }
    }
}

/// Answers the events of the producer in this slot of the entry.
fn answer_events(
    connection: ConnectionId,
    events: &EventsView<'_>,
    slot: u16,
    producer_id: ProducerId,
    can_reply: bool,
    cx: &mut Context,
) {
    for (first_offset, event) in events.iter().filter(|(_, event)| event.producer_slot == slot) {
        let is_call = event.attributes.get(REPLY_ATTRIBUTE).is_some();
        if is_call && (!can_reply || cx.callers.is_backed_up()) {
            return;
        }
        let run = AckRun {
            producer_id,
            first_sequence: event.sequence,
            first_offset,
            count: 1,
            kind: AckKind::Written,
        };
        cx.reply(BatcherReply::Answer { connection, run, is_call });
        if is_call {
            let last_offset = cx.log.applied().last_offset();
            cx.callers.send(AckedCalls { connection, run, last_offset, erased_at: LogIndex::ZERO });
        }
        cx.counters.events_answered_as_follower.increment();
        cx.has_urgent_output = true;
    }
}
