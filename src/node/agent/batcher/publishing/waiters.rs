//! Clients that wait until an entry is committed.
//!
//! Entries are committed in order. So a queue with one slot for each entry finds the clients of a commit without a search. This file
//! changes only that queue; `commit.rs` sends the replies.

use std::collections::VecDeque;

use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::protocol::client::{AckRun, ServerMessage};

use super::programs::Crashes;
use crate::agent::rings::commands::ConnectionId;

/// A client whose reply is due when an entry is committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiter {
    pub connection: ConnectionId,
    pub request: WaitingRequest,
}

/// The request of a waiting client. It has all that the reply needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitingRequest {
    Publish(AckRun),
    /// Opens a publisher or a consumer.
    OpenProducer {
        request_id: u64,
        crashes: Crashes,
    },
    /// Stores a consumer's new position.
    Advance {
        request_id: u64,
        /// The offset of the first output, or zero.
        first_offset: Offset,
    },
    /// Deletes a producer or a consumer. The reply is made in advance, while the deleted name is still known.
    Delete(Box<ServerMessage<'static>>),
    /// The number is the client's request id.
    ChangeMember(u64),
}

/// Waiters by the index of their entry.
///
/// Invariant: `slots[i]` belongs to index `base + i`, and `base` is the first index that is not committed.
#[derive(Debug)]
pub struct Waiters {
    base: LogIndex,
    slots: VecDeque<Vec<Waiter>>,
    /// Empty vectors to use again.
    pool: Vec<Vec<Waiter>>,
    count: usize,
}

impl Waiters {
    pub const fn new(committed: LogIndex) -> Self {
        Self { base: committed.next(), slots: VecDeque::new(), pool: Vec::new(), count: 0 }
    }

    /// # Panics
    /// When `index` is already committed: the reply would never be sent.
    pub fn add(&mut self, index: LogIndex, connection: ConnectionId, request: WaitingRequest) {
        assert!(
            index >= self.base,
            "waiter for index {index}, but entries before {} are committed",
            self.base
        );
        let place = index.since(self.base) as usize;
        while self.slots.len() <= place {
            self.slots.push_back(self.pool.pop().unwrap_or_default());
        }
        // A repeated transaction is answered at once, whatever the limits say. So its events must not each need a waiter.
        if let (
            Some(Waiter { connection: other, request: WaitingRequest::Publish(run) }),
            WaitingRequest::Publish(next),
        ) = (self.slots[place].last_mut(), &request)
            && *other == connection
            && run.is_continued_by(next)
        {
            run.count += next.count;
            return;
        }
        self.slots[place].push(Waiter { connection, request });
        self.count += 1;
    }

    /// Passes every waiter up to `commit` to `reply`, in log order.
    pub fn complete(&mut self, commit: LogIndex, mut reply: impl FnMut(LogIndex, Waiter)) {
        while self.base <= commit {
            let Some(mut waiters) = self.slots.pop_front() else {
                self.base = commit.next();
                return;
            };
            self.count -= waiters.len();
            for waiter in waiters.drain(..) {
                reply(self.base, waiter);
            }
            // The limit keeps a burst of entries from holding memory for ever.
            if self.pool.len() < 64 {
                self.pool.push(waiters);
            }
            self.base = self.base.next();
        }
    }

    /// Whether `index` is the next entry, and only publishers wait for it.
    pub fn has_only_publishers(&self, index: LogIndex) -> bool {
        let is_publisher = |waiter: &Waiter| matches!(waiter.request, WaitingRequest::Publish(_));
        index == self.base && self.slots.front().is_some_and(|waiters| waiters.iter().all(is_publisher))
    }

    /// Removes all waiters: this node has lost leadership and cannot know what becomes of their entries.
    pub fn abandon(&mut self) -> impl Iterator<Item = Waiter> {
        self.count = 0;
        self.slots.drain(..).flatten()
    }

    pub const fn count(&self) -> usize {
        self.count
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::base::ids::{LogIndex, Offset, ProducerId, Sequence};
    use tercet_core::protocol::client::{AckKind, AckRun};

    use super::{Waiters, WaitingRequest};
    use crate::agent::rings::commands::ConnectionId;

    const CONNECTION: ConnectionId = ConnectionId { slot: 0, generation: 0 };

    const fn open(request_id: u64) -> WaitingRequest {
        WaitingRequest::OpenProducer { request_id, crashes: super::Crashes { count: 0, event: None } }
    }

    #[test]
    fn consecutive_duplicates_share_a_waiter() {
        let duplicates = |first, count| {
            WaitingRequest::Publish(AckRun {
                producer_id: ProducerId(2),
                first_sequence: Sequence(first),
                first_offset: Offset(10 + first),
                count,
                kind: AckKind::Duplicate,
            })
        };
        let mut waiters = Waiters::new(LogIndex(6));
        (1..=1024).chain([1]).for_each(|first| waiters.add(LogIndex(7), CONNECTION, duplicates(first, 1)));
        assert_eq!(waiters.count(), 2);
        let mut replies = Vec::new();
        waiters.complete(LogIndex(7), |_, waiter| replies.push(waiter.request));
        assert_eq!(replies, [duplicates(1, 1024), duplicates(1, 1)]);
    }

    #[test]
    fn replies_leave_in_log_order_after_commit() {
        let mut waiters = Waiters::new(LogIndex(6));
        for (index, id) in [(7, 70), (9, 90), (7, 71), (12, 120)] {
            waiters.add(LogIndex(index), CONNECTION, open(id));
        }
        let mut replies = Vec::new();
        waiters.complete(LogIndex(9), |index, waiter| replies.push((index.0, waiter.request)));
        assert_eq!(replies, [(7, open(70)), (7, open(71)), (9, open(90))]);
        waiters.add(LogIndex(10), CONNECTION, open(100));
        replies.clear();
        waiters.complete(LogIndex(20), |index, waiter| replies.push((index.0, waiter.request)));
        assert_eq!(replies, [(10, open(100)), (12, open(120))]);
        assert_eq!(waiters.count(), 0);
        waiters.add(LogIndex(40), CONNECTION, open(1));
        assert_eq!((waiters.abandon().count(), waiters.count()), (1, 0));
    }
}
