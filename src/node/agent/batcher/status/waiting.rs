//! Whether events wait for consumers. The batcher knows their filters and positions, and the reader searches the log.
//!
//! A position before the end of the log doesn't show that work waits: the later events may all have other topics. So the leader starts a
//! search, for a client or for the metrics.

use std::collections::BTreeMap;

use tercet_core::base::clock::{NS_PER_MS, NS_PER_S};
use tercet_core::base::ids::{COUNTER_MAX, LogIndex, Offset};
use tercet_core::entry::{PARTITIONS, TopicFilter, consumer_of, split_partition};
use tercet_core::metrics::ConsumerGauges;
use tercet_core::protocol::client::Waiting;

use super::lag::View;
use crate::agent::rings::commands::{SearchPurpose, SearchedConsumer, WaitingSearch};

/// The metrics are searched at most this often. A busy log has topic lists for most new events by then.
const INTERVAL_NS: u64 = 5 * NS_PER_S;

/// The results for the metrics.
#[derive(Default, Debug)]
pub struct WaitingTimes {
    /// The log time of each consumer's oldest unread event. `None`: no event waits.
    known: BTreeMap<String, Option<u64>>,
    /// When the next search may begin. `u64::MAX` while one runs.
    next_ns: u64,
}

impl WaitingTimes {
    /// Adds how long these consumers' events have waited. Returns a search for the next times, if that is due.
    pub fn add_to(&mut self, late: &mut [ConsumerGauges], view: &View<'_>) -> Option<WaitingSearch> {
        let View { cx, .. } = view;
        if late.is_empty() {
            self.known.clear();
            return None;
        }
        let log_time_ns = cx.log.log_time_ns(cx.now_ns);
        let age_ms = |written_ns| (log_time_ns.saturating_sub(written_ns) / NS_PER_MS).max(1);
        for consumer in &mut *late {
            consumer.waiting_ms = self.known.get(&consumer.name).map(|oldest| oldest.map_or(0, age_ms));
            // After a start, only this search knows the times of archived events.
            consumer.behind_ms = consumer.behind_ms.max(consumer.waiting_ms.unwrap_or(0));
        }
        let names = late.iter().map(|consumer| &*consumer.name);
        (cx.now_ns >= self.next_ns)
            .then(|| view.plan_search(SearchPurpose::Metrics, names, cx.log.readable().last_offset.next()))
    }

    /// A search that the reader has not got is due again at once.
    pub const fn note_search(&mut self, is_sent: bool) {
        self.next_ns = if is_sent { u64::MAX } else { 0 };
    }

    pub fn finish_search(&mut self, search: WaitingSearch, now_ns: u64) {
        let to_known = |SearchedConsumer { name, result, .. }| {
            let age_ns = result.age_ns()?;
            let written_ns = (age_ns > 0).then(|| search.log_time_ns.saturating_sub(age_ns));
            Some((name, written_ns))
        };
        let known = search.consumers.into_iter().filter_map(to_known).collect();
        *self = Self { known, next_ns: now_ns + INTERVAL_NS };
    }
}

impl View<'_> {
    pub fn plan_search<'n>(
        &self,
        purpose: SearchPurpose,
        names: impl Iterator<Item = &'n str>,
        end: Offset,
    ) -> WaitingSearch {
        let plan = |name: &str| {
            let found = self.find_filter_and_positions(name);
            let result = if found.is_some() { Waiting::Searching } else { Waiting::Unknown };
            let (filter, positions) = found.unwrap_or_default();
            // The mask selects all partitions.
            let passing = self.retention.readers(self.producers).passing_of(name, u64::MAX);
            // A producer's id is the index of the entry that has created it.
            let created = LogIndex(self.producers.find(name).map_or(0, |known| known.id.0));
            SearchedConsumer {
                name: name.to_owned(),
                created,
                filter,
                except: None,
                positions,
                next: Offset::ZERO,
                passing,
                result,
            }
        };
        let upto = self.cx.log.readable().index;
        let log_time_ns = self.cx.log.log_time_ns(self.cx.now_ns);
        WaitingSearch { purpose, consumers: names.map(plan).collect(), upto, end, log_time_ns }
    }

    /// `None`: the consumer is unknown, or a partition has no filter or position. If workers have different filters, all of these count.
    fn find_filter_and_positions(&self, name: &str) -> Option<(TopicFilter, Vec<Offset>)> {
        let producers = self.producers;
        // A shared consumer is stored as its partitions, with the names `NAME*0`, `NAME*1` and so on. A publisher can have `NAME`.
        let rows: Vec<_> = match producers.find(name).filter(|known| known.consumer.is_some()) {
            Some(known) => vec![known],
            None => producers
                .consumers_after(&format!("{name}*"))
                .take_while(|it| consumer_of(it.name) == name)
                .collect(),
        };
        let count = if split_partition(rows.first()?.name).is_some() { PARTITIONS } else { 1 };
        let mut texts = Vec::new();
        // A partition that isn't stored keeps the highest offset, so no event waits for it.
        let mut positions = vec![Offset(COUNTER_MAX); count];
        for row in rows {
            let partition = split_partition(row.name).map_or(0, |parts| parts.partition);
            positions[partition] =
                Some(row.consumer?.position).filter(|position| *position > Offset::ZERO)?;
            texts.push(producers.filter_of(row.id)?);
        }
        texts.sort_unstable();
        texts.dedup();
        let filters = texts.into_iter().map(TopicFilter::parse_list).collect::<Option<_>>()?;
        Some((TopicFilter::any_of(filters), positions))
    }
}
