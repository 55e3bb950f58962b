//! Delivery's requests to the reader, and their answers.
//!
//! Delivery must not wait for the disk, so the reader does the *cold reads*: those of events that are not in the window. Meanwhile,
//! a subscription can move on or end. So each answer is matched by its key, and then fills or ends its subscription.
//!
//! The *window* holds the newest committed entries in memory. This file changes the open reads, the subscriptions, and the time and
//! order of delivery's next turn. It also queues errors and topic counts for clients.

use std::collections::BTreeMap;

use tercet_core::base::clock::NS_PER_MS;
use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::base::net::Net;
use tercet_core::entry::TopicFilter;
use tercet_core::protocol::client::{
    RequestErrorCode, ServerMessage, SubscriptionError, SubscriptionErrorCode,
};

use super::Delivery;
use super::start::{below_log_start, first_complete_offset};
use crate::agent::rings::cold_reads::{ColdReadError, ColdReadReply, ColdReadRequest, Found, Wanted};
use crate::agent::rings::commands::ConnectionId;

const NOT_ARCHIVED: &str =
    "its archive lacks this event, and copies it if another node has it; see `tercet topic keep`";
const READ_FAILED: &str = "disk error or damaged entries";

/// Who waits for a read, on a connection.
#[derive(Clone, Copy)]
pub(super) enum Asker {
    Subscription(u32),
    /// The request with this id.
    Topics(u64),
}

/// Where the answer of a read goes.
#[derive(Clone, Copy)]
pub(super) struct OpenRead {
    pub connection: ConnectionId,
    pub asker: Asker,
}

/// The open reads, by their keys.
#[derive(Default)]
pub(super) struct Reads {
    open: BTreeMap<u64, OpenRead>,
    last_key: u64,
}

impl<N: Net> Delivery<N> {
    /// Returns the key of the read. `None`: try again in a later turn.
    pub(super) fn request_read(
        &mut self,
        read: OpenRead,
        wanted: Wanted,
        filter: &TopicFilter,
        offset: Offset,
        now_ns: u64,
    ) -> Option<u64> {
        let upto = LogIndex(self.rings.commit_tail.readable_index());
        // Committed entries may not be in this node's files yet, and no event announces when they are.
        let is_stored =
            matches!(wanted, Wanted::Topics(_)) || offset.0 <= self.rings.commit_tail.readable_offset();
        let key = self.reads.last_key + 1;
        let bytes_max = self.limits.cold_read_bytes;
        if self.reads.open.len() >= self.limits.cold_reads_limit {
            // The first subscriber without a read begins the next turn. Otherwise long searches would keep all reads for themselves.
            self.first.get_or_insert(read.connection.slot);
        } else if is_stored {
            let request = ColdReadRequest { key, wanted, filter: filter.clone(), offset, upto, bytes_max };
            if self.rings.to_reader.push(request).is_ok() {
                self.reads.open.insert(key, read);
                self.reads.last_key = key;
                self.counters.cold_reads.increment();
                return Some(key);
            }
        }
        self.set_deadline(now_ns + NS_PER_MS);
        None
    }

    pub(super) fn take_cold_reads(&mut self) -> usize {
        let mut work = 0;
        while let Some(reply) = self.rings.from_reader.pop() {
            work += 1;
            if let Err(error @ (ColdReadError::Corrupt(_) | ColdReadError::Failed(_))) = &reply.found {
                tracing::error!("cannot read the log for a subscriber: {error}");
            }
            let Some(OpenRead { connection, asker }) = self.reads.open.remove(&reply.key) else { continue };
            match asker {
                Asker::Subscription(id) => self.take_entries(connection, id, reply),
                Asker::Topics(id) => self.take_topics(connection, id, &reply),
            }
        }
        work
    }

    /// Gives the reader's answer to its subscription, or ends that subscription with an error.
    fn take_entries(&mut self, connection: ConnectionId, id: u32, reply: ColdReadReply) {
        let group = self.clients.greeter().group();
        let log_start = self.log_start();
        let Some(subscriber) = self.clients.find(connection) else { return };
        let Some(place) =
            subscriber.state.subscriptions.iter().position(|s| s.id == id && s.cold == Some(reply.key))
        else {
            return;
        };
        let subscription = &mut subscriber.state.subscriptions[place];
        subscription.cold = None;

        // The window may have served the subscription meanwhile.
        let is_trimmed = reply.offset == subscription.next_offset() && reply.offset < log_start;
        // A watcher of a table must not miss an erased delete. Delivery's archive rules are at least as new as the reader's.
        let may_lack_changes = subscription.is_watcher
            && reply.offset < log_start
            && self
                .rings
                .archive_rules
                .get()
                .may_erase_from(&subscription.filter().to_string(), reply.offset);
        let error = match reply.found {
            Ok(_) if may_lack_changes && is_trimmed => below_log_start(id, log_start),
            // The watcher has moved on since the request, so it doesn't need this answer.
            Ok(_) if may_lack_changes => return,
            Ok(found) => return subscription.set_fetched(found),
            Err(ColdReadError::Trimmed) if is_trimmed => {
                // The search may have passed events before it met the deleted one.
                let start = first_complete_offset(
                    &self.rings.archive_rules,
                    subscription.filter(),
                    reply.offset,
                    log_start,
                );
                below_log_start(id, if start > reply.offset { start } else { log_start })
            }
            // The error is not about a deleted event at the subscription's present position. The subscription can request another read.
            Err(ColdReadError::Trimmed) => return,
            Err(error) => {
                let code = SubscriptionErrorCode::ReadFailed;
                let text =
                    if matches!(error, ColdReadError::NotArchived) { NOT_ARCHIVED } else { READ_FAILED };
                ServerMessage::SubscriptionError(SubscriptionError { subscription: id, code, text })
            }
        };

        // `progress` precedes the error, because the client may want only events before the missing event.
        for message in subscription.last_progress().into_iter().chain([error]) {
            subscriber.connection.outbox.push_with(|out| message.encode(group, out));
        }
        subscriber.state.subscriptions.swap_remove(place);
    }

    fn take_topics(&mut self, connection: ConnectionId, request_id: u64, reply: &ColdReadReply) {
        let answer = match reply.found {
            Ok(Found { first_offset, next_offset, topic_rows: ref bytes, .. }) => {
                ServerMessage::TopicRows { request_id, first_offset, next_offset, bytes }
            }
            Err(_) => ServerMessage::RequestError {
                request_id,
                code: RequestErrorCode::NotReady,
                text: READ_FAILED,
            },
        };
        let group = self.clients.greeter().group();
        if let Some(subscriber) = self.clients.find(connection) {
            subscriber.connection.outbox.push_with(|out| answer.encode(group, out));
        }
    }
}
