//! Whether events wait for consumers. The batcher knows their filters and positions, and the reader searches the log.
//!
//! A position before the end of the log doesn't show that work waits: the later events may all have other topics. So the leader starts a
//! search, for a client or for the metrics. This file keeps the last results in `waiting_times`, and writes them to the consumers' gauges
//! in the node's registry of metrics. It moves no position.

use std::collections::BTreeMap;

use crate::agent::batcher::Batcher;
use crate::agent::connections::access::LimitedClient;
use crate::agent::rings::commands::{BatcherReply, ReplyTo, SearchedConsumer, WaitingSearch};
use crate::base::clock::{Clock, NS_PER_MS, NS_PER_S};
use crate::base::ids::{COUNTER_MAX, LogIndex, Offset};
use crate::entry::{PARTITIONS, consumer_of, split_partition};
use crate::metrics::ConsumerGauges;
use crate::protocol::client::{RequestErrorCode, SEARCHED_MAX, ServerMessage, Waiting};
use crate::stream::TopicFilter;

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

impl<C: Clock> Batcher<C> {
    /// As leader: starts a search for these consumers, one name per line. A client with limited permissions learns only of its own.
    pub(in super::super) fn start_waiting_search(
        &mut self,
        reply_to: ReplyTo,
        names: &str,
        limited: Option<&LimitedClient>,
    ) {
        if !self.cx.raft.is_leader() {
            return self.cx.reply(BatcherReply::NotLeader { connection: reply_to.connection });
        }
        let is_visible = |name| limited.is_none_or(|client| client.may_use(name));
        // A hidden consumer gets the empty name, which is unknown. So the results keep the order of the request.
        let names = names.lines().take(SEARCHED_MAX).map(|name| if is_visible(name) { name } else { "" });
        // The search includes each event that was acknowledged before.
        let search = self.plan_search(Some(reply_to), names, self.cx.log.applied().next_offset);
        if self.cx.rings.searches.sender.push(search).is_err() {
            self.cx.refuse(reply_to, RequestErrorCode::NotReady, "the node searches its log for others");
        }
    }

    /// Adds how long these consumers' events have waited, and starts a search for the next times if that is due.
    pub(super) fn add_waiting_times(&mut self, late: &mut [ConsumerGauges]) {
        if late.is_empty() {
            self.waiting_times.known.clear();
        } else if self.cx.now_ns >= self.waiting_times.next_ns {
            let search = self.plan_search(
                None,
                late.iter().map(|it| &*it.name),
                self.cx.log.readable().last_offset.next(),
            );
            self.search_for_metrics(search);
        }
        let log_time_ns = self.cx.log.log_time_ns(self.cx.now_ns);
        let age_ms = |written_ns| (log_time_ns.saturating_sub(written_ns) / NS_PER_MS).max(1);
        for consumer in late {
            consumer.waiting_ms =
                self.waiting_times.known.get(&consumer.name).map(|oldest| oldest.map_or(0, age_ms));
            // After a start, only this search knows the times of archived events.
            consumer.behind_ms = consumer.behind_ms.max(consumer.waiting_ms.unwrap_or(0));
        }
    }

    fn search_for_metrics(&mut self, search: WaitingSearch) {
        let is_sent = self.cx.rings.searches.sender.push(search).is_ok();
        self.waiting_times.next_ns = if is_sent { u64::MAX } else { 0 };
    }

    pub(in super::super) fn receive_searches(&mut self) -> usize {
        let mut work = 0;
        while let Some(search) = self.cx.rings.searches.receiver.pop() {
            work += 1;
            let results: Vec<_> = search.consumers.iter().map(|consumer| consumer.result).collect();
            if let Some(ReplyTo { connection, request_id }) = search.reply_to {
                self.cx.answer(connection, &ServerMessage::Waiting { request_id, results });
            } else if results.contains(&Waiting::Searching) && self.cx.raft.is_leader() {
                // The reader hasn't finished, so the search goes back to it.
                self.search_for_metrics(search);
            } else {
                let to_known = |SearchedConsumer { name, result, .. }| {
                    let age_ns = result.age_ns()?;
                    let written_ns = (age_ns > 0).then(|| search.log_time_ns.saturating_sub(age_ns));
                    Some((name, written_ns))
                };
                let known = search.consumers.into_iter().filter_map(to_known).collect();
                self.waiting_times = WaitingTimes { known, next_ns: self.cx.now_ns + INTERVAL_NS };
                let mut late = self.cx.registry.consumers();
                self.add_waiting_times(&mut late);
                self.cx.registry.set_consumers(late);
            }
        }
        work
    }

    fn plan_search<'a>(
        &self,
        reply_to: Option<ReplyTo>,
        names: impl Iterator<Item = &'a str>,
        end: Offset,
    ) -> WaitingSearch {
        let plan = |name: &str| {
            let found = self.find_filter_and_positions(name);
            let result = if found.is_some() { Waiting::Searching } else { Waiting::Unknown };
            let (filter, positions) = found.unwrap_or_default();
            // The mask selects all partitions.
            let passing = self.passing_of(name, u64::MAX);
            // A producer's id is the index of the entry that has created it.
            let created = LogIndex(self.publishing.producers().find(name).map_or(0, |known| known.id.0));
            SearchedConsumer { name: name.to_owned(), created, filter, positions, passing, result }
        };
        let upto = self.cx.log.readable().index;
        let log_time_ns = self.cx.log.log_time_ns(self.cx.now_ns);
        WaitingSearch { reply_to, consumers: names.map(plan).collect(), upto, end, log_time_ns }
    }

    /// `None`: the consumer is unknown, or a partition has no filter or position. If workers have different filters, all of these count.
    fn find_filter_and_positions(&self, name: &str) -> Option<(TopicFilter, Vec<Offset>)> {
        let producers = self.publishing.producers();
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
