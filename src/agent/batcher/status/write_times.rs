//! Requests about times: which event was written at a time, and how long consumers are behind.
//!
//! The reader searches the files for a time. A client that reads a *time window*, such as `subscribe --until`, stops at the offset that
//! it gets here. It would miss an event that is committed later with an earlier time. So before it answers, the leader commits an entry
//! with at least that time, if necessary a no-op. Meanwhile the request waits in `window_ends`.
//!
//! The lag of consumers is needed too often for a search. It comes from [`WriteTimes`], a bounded list of samples in memory.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::agent::batcher::Batcher;
use crate::agent::batcher::log_tail::ReadableEnd;
use crate::agent::connections::access::LimitedClient;
use crate::agent::rings::commands::{BatcherReply, CatchUpPurpose, CatchUpRequest, ReplyTo};
use crate::base::clock::{Clock, NS_PER_MS, NS_PER_S};
use crate::base::ids::{LogIndex, Offset};
use crate::entry::{Entry, EntryHeader, Span, consumer_of, encode_noop};
use crate::log::{ReadError, SegmentStart};
use crate::metrics::ConsumerGauges;
use crate::protocol::client::{CONSUMERS_PAGE_MAX, ConsumerDetails, RequestErrorCode, ServerMessage};
use crate::stream::{ConsumerState, KnownProducer};

/// Most consumers in the metrics: those that are furthest behind, and those with the most attempts.
const LATE_CONSUMERS_MAX: usize = 60;
const RETRYING_CONSUMERS_MAX: usize = 40;
/// A consumer that works is often some seconds behind.
const LATE_NS_MIN: u64 = 10 * NS_PER_S;

/// A client that asks where a time window ends, or for the offset at a time.
pub struct WindowEnd {
    reply_to: ReplyTo,
    unix_ns: u64,
    /// Once this entry is committed, no event with an earlier time can follow.
    after: LogIndex,
    /// Only a leader can close a window.
    needs_leader: bool,
}

impl<C: Clock> Batcher<C> {
    /// Finds the first event that a leader wrote at this time or later, in this node's log. Every node does this, in any role.
    pub(in super::super) fn await_time_search(&mut self, reply_to: ReplyTo, unix_ns: u64) {
        // Acknowledged events can still be in the mapped tail, which the reader doesn't search.
        let after = self.cx.log.applied().index.min(self.cx.raft.stable_index());
        if after <= self.cx.log.readable().index {
            return self.start_time_search(reply_to, unix_ns);
        }
        self.window_ends.push_back(WindowEnd { reply_to, unix_ns, after, needs_leader: false });
    }

    fn start_time_search(&mut self, reply_to: ReplyTo, unix_ns: u64) {
        let ReadableEnd { index: upto, last_offset } = self.cx.log.readable();
        let purpose = CatchUpPurpose::Time { reply_to, unix_ns, next_offset: last_offset.next() };
        // A search has no peer and no range of bytes, so `peer` and `bytes_max` only fill the request.
        let peer = self.cx.settings.node_id;
        let request = CatchUpRequest { purpose, peer, first: upto, upto, bytes_max: 0 };
        if self.cx.rings.to_reader.push(request).is_err() {
            self.cx.refuse(reply_to, RequestErrorCode::NotReady, "the node reads its log for others");
        }
    }

    /// Replies with the result of the reader's search. If it has found no entry, the answer is `next_offset`, the end of the searched log.
    pub(in super::super) fn answer_time(
        &mut self,
        reply_to: ReplyTo,
        next_offset: Offset,
        found: &Result<Vec<Entry>, ReadError>,
    ) {
        let ReplyTo { connection, request_id } = reply_to;
        let Ok(found) = found else {
            return self.cx.refuse(
                reply_to,
                RequestErrorCode::NotReady,
                "the node is about to repair its log",
            );
        };
        let offset = found.first().map_or(next_offset, |entry| entry.header().base_offset);
        // The files may have older events than the log.
        let offset = offset.max(self.retention.log_start().offset);
        self.cx.answer(connection, &ServerMessage::OffsetFound { request_id, offset });
    }

    /// As leader: finds the first event at this time or later, once no event with an earlier time can be appended.
    pub(in super::super) fn await_window_end(&mut self, reply_to: ReplyTo, unix_ns: u64) {
        let ReplyTo { connection, request_id } = reply_to;
        if !self.cx.raft.is_leader() {
            return self.cx.reply(BatcherReply::NotLeader { connection });
        }
        let wait_ns = unix_ns.saturating_sub(self.publishing.clock().unix_ns());
        if wait_ns > 0 {
            return self.cx.answer(connection, &ServerMessage::NotYet { request_id, wait_ns });
        }
        // Wall-clock times of entries don't decrease, unless a leader's clock is far behind. So an entry of this time closes the window.
        // A leader that can't append, for example with a full disk, relies on its own clock.
        if self.cx.log.written_unix_ns() < unix_ns && self.publishing.has_capacity(&self.cx) {
            self.publishing.append_request(&mut self.cx, encode_noop);
        }
        self.window_ends.push_back(WindowEnd {
            reply_to,
            unix_ns,
            after: self.cx.log.last().index,
            needs_leader: true,
        });
    }

    /// Answers the requests whose entries are committed and readable.
    pub(in super::super) fn answer_window_ends(&mut self) {
        let is_leader = self.cx.raft.is_leader();
        let readable = self.cx.log.readable().index;
        let can_answer = |end: &WindowEnd| is_leader || !end.needs_leader;
        while let Some(end) = self.window_ends.pop_front_if(|end| !can_answer(end) || end.after <= readable) {
            match can_answer(&end) {
                true => self.start_time_search(end.reply_to, end.unix_ns),
                false => self.cx.reply(BatcherReply::NotLeader { connection: end.reply_to.connection }),
            }
        }
    }

    /// As leader: replies how far consumers are behind. A restricted client (`limited`) gets only its own consumers. With `is_single`, the
    /// reply has only `name`; otherwise the list begins after `name`.
    pub(in super::super) fn describe_consumers(
        &mut self,
        ReplyTo { connection, request_id }: ReplyTo,
        name: &str,
        is_single: bool,
        limited: Option<&LimitedClient>,
    ) {
        if !self.cx.raft.is_leader() {
            return self.cx.reply(BatcherReply::NotLeader { connection });
        }
        let producers = self.publishing.producers();
        let is_visible = |known: &KnownProducer<'_>| limited.is_none_or(|client| client.may_use(known.name));
        let details = |known: KnownProducer<'_>| self.consumer_details(&known);
        let consumers: Vec<_> = if is_single {
            let known = producers.find(name).filter(|known| known.consumer.is_some() && is_visible(known));
            known.map(details).into_iter().collect()
        } else {
            let known = producers.consumers_after(name).filter(is_visible);
            known.take(CONSUMERS_PAGE_MAX).map(details).collect()
        };
        let last = consumers.last().filter(|_| consumers.len() == CONSUMERS_PAGE_MAX);
        let next = last.map_or_else(Cow::default, |last| last.name.clone());
        self.cx.answer(connection, &ServerMessage::ConsumerDetails { request_id, next, consumers });
    }

    fn consumer_details(&self, known: &KnownProducer<'_>) -> ConsumerDetails<'static> {
        let state =
            ConsumerState { position: self.cx.position_of(known), ..known.consumer.unwrap_or_default() };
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
                self.count_deleted_unread(known.name, state.position)
            } else {
                0
            },
        }
    }

    /// The committed events from a reader's position on.
    pub(super) fn count_events_from(&self, position: Offset) -> u64 {
        self.history().count_events(Span::new(position, self.cx.log.applied().next_offset))
    }

    /// Time since the event at a reader's position was written. Zero: it isn't behind, or has no position.
    pub(super) fn time_behind_ns(&self, position: Offset) -> u64 {
        if position == Offset::ZERO || self.count_events_from(position) == 0 {
            return 0;
        }
        let position = self.history().pass_jumps(position);
        let log_time_ns = self.cx.log.log_time_ns(self.cx.now_ns);
        self.write_times.at(position).map_or(0, |written_ns| log_time_ns.saturating_sub(written_ns).max(1))
    }

    /// As leader: the consumers for the metrics. The cost doesn't depend on the number of all consumers.
    pub(super) fn find_late_consumers(&self) -> Vec<ConsumerGauges> {
        if !self.cx.raft.is_leader() {
            return Vec::new();
        }
        let producers = self.publishing.producers();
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
    fn merge_partitions<'a>(
        &self,
        found: &mut BTreeMap<&'a str, ConsumerGauges>,
        rows: impl Iterator<Item = (&'a str, ConsumerState)>,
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
            worst.deleted_unread = worst.deleted_unread.max(self.count_deleted_unread(partition, position));
        }
    }
}

/// The first event of an entry, and the time of that entry.
#[derive(Clone, Copy, Debug)]
struct Sample {
    first: Offset,
    log_time_ns: u64,
}

/// When events were written, in the log's time. Older samples are further apart, so that each age is accurate to 3 %.
#[derive(Debug)]
pub struct WriteTimes {
    samples: VecDeque<Sample>,
}

impl Default for WriteTimes {
    /// The list never grows later, because that can need a system call.
    fn default() -> Self {
        Self { samples: VecDeque::with_capacity(Self::SAMPLES_MAX) }
    }
}

impl WriteTimes {
    const SAMPLES_MAX: usize = 8192;
    /// After thinning, the time between two samples is at least their age divided by this number.
    const ACCURACY: u64 = 128;
    /// The shortest time between two samples.
    const NEWEST_APART_NS: u64 = 1_000_000;

    /// The next entry is committed.
    pub fn note_entry(&mut self, header: &EntryHeader) {
        if header.event_count > 0 {
            self.note(header.base_offset, header.log_time_ns);
        }
    }

    /// Events were written at this time, beginning with `first`.
    fn note(&mut self, first: Offset, log_time_ns: u64) {
        let last = self.samples.back().map(|sample| sample.log_time_ns);
        if last.is_some_and(|last_ns| log_time_ns < last_ns + Self::NEWEST_APART_NS) {
            return;
        }
        if self.samples.len() >= Self::SAMPLES_MAX {
            self.thin_out(log_time_ns);
        }
        self.samples.push_back(Sample { first, log_time_ns });
    }

    /// Adds where older segments begin, which recovery knows without reading them.
    pub fn add_older(&mut self, segments: &[SegmentStart]) {
        let newer = self.samples.front().copied();
        let older = segments
            .iter()
            .map(|segment| Sample { first: segment.log_start.offset, log_time_ns: segment.log_time_ns });
        let older = older.take_while(|sample| newer.is_none_or(|newer| sample.first < newer.first));
        Vec::from_iter(older).into_iter().rev().for_each(|sample| self.samples.push_front(sample));
    }

    fn thin_out(&mut self, now_ns: u64) {
        let mut kept_ns = None;
        self.samples.retain(|sample| {
            let apart_ns = now_ns.saturating_sub(sample.log_time_ns) / Self::ACCURACY;
            let is_kept = kept_ns.is_none_or(|kept_ns| sample.log_time_ns - kept_ns >= apart_ns);
            if is_kept {
                kept_ns = Some(sample.log_time_ns);
            }
            is_kept
        });
    }

    /// The log time of the last sample at or before `offset`. An older event gets the time of the first sample. `None`: there are no
    /// samples.
    pub fn at(&self, offset: Offset) -> Option<u64> {
        let behind = self.samples.partition_point(|sample| sample.first <= offset);
        self.samples.get(behind.saturating_sub(1)).map(|sample| sample.log_time_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::{Sample, WriteTimes};
    use crate::base::clock::{NS_PER_MS, NS_PER_S};
    use crate::base::ids::Offset;

    #[test]
    fn samples_are_thinned_after_many_segments() {
        let count = 2 * WriteTimes::SAMPLES_MAX as u64;
        let samples = (1..count).map(|at| Sample { first: Offset(at), log_time_ns: at * NS_PER_S });
        let mut times = WriteTimes { samples: samples.collect() };
        times.note(Offset(count), count * NS_PER_S);
        assert!(times.samples.len() < WriteTimes::SAMPLES_MAX);
    }

    #[test]
    fn ages_are_accurate_at_any_distance() {
        let mut times = WriteTimes::default();
        assert_eq!(times.at(Offset(1)), None);
        let event_ns = |offset: u64| offset * 3 * NS_PER_MS;
        let count = 30 * 24 * 3600 * NS_PER_S / event_ns(1) / 100;
        (1..=count).for_each(|offset| times.note(Offset(offset), event_ns(offset)));
        assert!(times.samples.len() <= WriteTimes::SAMPLES_MAX);
        for offset in (1..=count).step_by(997).chain([count - 1, count]) {
            let real_ns = event_ns(count) - event_ns(offset);
            let found_ns = event_ns(count) - times.at(Offset(offset)).unwrap();
            assert!(
                found_ns.abs_diff(real_ns) <= real_ns / 33 + 3 * NS_PER_MS,
                "{offset}: {found_ns}, {real_ns}"
            );
        }
    }
}
