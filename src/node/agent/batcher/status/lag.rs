//! How far consumers and standby nodes are behind. The lag is needed too often for a search, so its times come from [`WriteTimes`].

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use tercet_core::base::clock::{NS_PER_MS, NS_PER_S};
use tercet_core::base::ids::Offset;
use tercet_core::entry::{Span, consumer_of};
use tercet_core::metrics::ConsumerGauges;
use tercet_core::protocol::client::ConsumerDetails;

use super::write_times::WriteTimes;
use crate::agent::batcher::context::Context;
use crate::agent::batcher::members::Members;
use crate::agent::batcher::peers::Peers;
use crate::agent::batcher::retention::Retention;
use crate::stream::{ConsumerState, KnownProducer, Producers};

/// Most consumers in the metrics: those that are furthest behind, and those with the most attempts.
const LATE_CONSUMERS_MAX: usize = 60;
const RETRYING_CONSUMERS_MAX: usize = 40;
/// A consumer that works is often some seconds behind.
const LATE_NS_MIN: u64 = 10 * NS_PER_S;

/// The other parts of the batcher.
pub struct View<'a> {
    pub cx: &'a Context,
    pub producers: &'a Producers,
    pub members: &'a Members,
    pub peers: &'a Peers,
    pub retention: &'a Retention,
    pub write_times: &'a WriteTimes,
    /// The first event that no node's service has applied.
    pub service_position: Offset,
}

impl View<'_> {
    pub fn consumer_details(&self, known: &KnownProducer<'_>) -> ConsumerDetails<'static> {
        let state = ConsumerState {
            position: known.shown_position(self.service_position),
            ..known.consumer.unwrap_or_default()
        };
        let has_position = state.position > Offset::ZERO;
        let events_behind = if has_position { self.count_events_from(state.position) } else { 0 };
        ConsumerDetails {
            name: Cow::Owned(known.name.to_owned()),
            epoch: known.epoch,
            position: state.position,
            attempts: state.attempts,
            // The log's time continues while nothing is written.
            idle_ns: known.idle_ns + self.cx.log.quiet_ns(self.cx.now_ns),
            events_behind,
            time_behind_ns: self.time_behind_ns(state.position),
            deleted_unread: if has_position {
                self.retention.readers(self.producers).count_deleted_unread(known.name, state.position)
            } else {
                0
            },
        }
    }

    /// The committed events from a reader's position on.
    pub(super) fn count_events_from(&self, position: Offset) -> u64 {
        self.retention.history().count_events(Span::new(position, self.cx.log.applied().next_offset))
    }

    /// Time since the event at a reader's position was written. Zero: it isn't behind, or has no position.
    pub(super) fn time_behind_ns(&self, position: Offset) -> u64 {
        if position == Offset::ZERO || self.count_events_from(position) == 0 {
            return 0;
        }
        let position = self.retention.history().pass_jumps(position);
        let log_time_ns = self.cx.log.log_time_ns(self.cx.now_ns);
        self.write_times.at(position).map_or(0, |written_ns| log_time_ns.saturating_sub(written_ns).max(1))
    }

    /// As leader: the consumers for the metrics. The cost doesn't depend on the number of all consumers.
    pub fn find_late_consumers(&self) -> Vec<ConsumerGauges> {
        if !self.cx.raft.is_leader() {
            return Vec::new();
        }
        let producers = self.producers;
        let log_start = self.retention.log_start().offset;
        let is_late = |(_, ConsumerState { position, .. }): &(&str, ConsumerState)| {
            *position < log_start || self.time_behind_ns(*position) >= LATE_NS_MIN
        };
        let mut found = BTreeMap::new();
        self.merge_partitions(&mut found, producers.retrying_consumers(), RETRYING_CONSUMERS_MAX);
        let late = producers.consumers_by_position().take_while(is_late);
        self.merge_partitions(&mut found, late, LATE_CONSUMERS_MAX);
        found.into_values().collect()
    }

    /// Adds up to `max` consumers, each with the worst values of its partitions.
    fn merge_partitions<'n>(
        &self,
        found: &mut BTreeMap<&'n str, ConsumerGauges>,
        rows: impl Iterator<Item = (&'n str, ConsumerState)>,
        max: usize,
    ) {
        let mut added = BTreeSet::new();
        for (partition, ConsumerState { position, attempts, .. }) in rows {
            let name = consumer_of(partition);
            if added.insert(name) && added.len() > max {
                return;
            }
            let worst = found.entry(name).or_insert_with(|| ConsumerGauges {
                name: name.to_owned(),
                behind_ms: 0,
                waiting_ms: None,
                attempts: 0,
                deleted_unread: 0,
            });
            worst.behind_ms = worst.behind_ms.max(self.time_behind_ns(position) / NS_PER_MS);
            worst.attempts = worst.attempts.max(attempts);
            worst.deleted_unread = worst
                .deleted_unread
                .max(self.retention.readers(self.producers).count_deleted_unread(partition, position));
        }
    }
}
