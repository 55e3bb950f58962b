//! Outgoing messages. Messages that depend on hard state are held until it is durable. Each of the two lists has at
//! most one message for each peer and slot.
//!
//! A *slot* is a kind of message. A newer message replaces the older one in its slot, so the lists don't grow while the disk is
//! slow. That is safe, because Raft tolerates lost messages.

use std::hash::{Hash, Hasher};

use tercet_core::base::ids::NodeId;
use tercet_core::base::limits::NODES_MAX;

use super::message::{MESSAGE_SLOTS, Message};

pub(super) const OUTBOX_MAX: usize = NODES_MAX * MESSAGE_SLOTS as usize;

#[derive(Clone, Debug, PartialEq, Eq)]
struct Held {
    /// The version of the hard state that must be durable first.
    version: u64,
    to: NodeId,
    message: Message,
}

/// Ignores the version, so that the model checker treats equivalent states as equal.
impl Hash for Held {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (self.to, &self.message).hash(hasher);
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Default)]
pub(super) struct Outbox {
    /// The messages that may be sent now, with their receivers.
    free: Vec<(NodeId, Message)>,
    held: Vec<Held>,
}

impl Outbox {
    /// Queues a message that may be sent at once.
    pub(super) fn push(&mut self, to: NodeId, message: Message) {
        let slot = message.slot();
        match self.free.iter_mut().find(|(node, old)| *node == to && old.slot() == slot) {
            Some((_, old)) => *old = message,
            None => self.free.push((to, message)),
        }
        debug_assert!(self.free.len() <= OUTBOX_MAX);
    }

    /// Queues a message that may be sent once hard state `version` is durable.
    pub(super) fn hold(&mut self, version: u64, to: NodeId, message: Message) {
        let slot = message.slot();
        match self.held.iter_mut().find(|held| held.to == to && held.message.slot() == slot) {
            Some(held) => {
                held.version = version;
                held.message = message;
            }
            None => self.held.push(Held { version, to, message }),
        }
        debug_assert!(self.held.len() <= OUTBOX_MAX);
    }

    /// Allows sending the held messages whose hard state is durable. `flushed` is the newest durable version.
    pub(super) fn release(&mut self, flushed: u64) {
        let mut at = 0;
        while at < self.held.len() {
            if self.held[at].version <= flushed {
                let held = self.held.remove(at);
                self.push(held.to, held.message);
            } else {
                at += 1;
            }
        }
    }

    pub(super) fn drop_held(&mut self) {
        self.held.clear();
    }

    /// Drops the requests of a campaign that has ended. Held replies stay valid.
    pub(super) fn drop_held_requests(&mut self) {
        self.held.retain(|held| !matches!(held.message, Message::Vote { .. } | Message::PreVote { .. }));
    }

    pub(super) fn has_free(&self) -> bool {
        !self.free.is_empty()
    }

    pub(super) fn held_count(&self) -> usize {
        self.held.len()
    }

    pub(super) fn take(&mut self) -> Vec<(NodeId, Message)> {
        std::mem::take(&mut self.free)
    }
}
