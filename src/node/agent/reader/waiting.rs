//! Finds the oldest event that waits for a consumer. All consumers of a request share one pass over the log.
//!
//! A consumer's position doesn't show whether it is behind: later events may have other topics, or be its own outputs. So the
//! events must be searched. [`Searched`] remembers how far each search has come, and the next request continues there.
//!
//! The batcher requests these searches for clients and for the metrics. Each consumer's `result` gets the age of its event. A search moves
//! no consumer's position, and writes no file. It updates the reader's caches, and notes damaged lists and archive files, which the reader
//! replaces later.

use std::collections::BTreeMap;

use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::entry::{
    EntryView, EventView, Retry, TopicFilter, consumer_of, partition_of, split_partition,
};
use tercet_core::protocol::client::Waiting;

use super::filter_groups::FilterGroups;
use super::search::{MatchSpan, STEPS_MAX, Search, read_piece};
use crate::agent::rings::cold_reads::ColdReadError;
use crate::agent::rings::commands::{SearchedConsumer, WaitingSearch};
use crate::archive::KeepFilter;
use crate::log::{Disk, ListHeader};

/// If more consumers are remembered, all are forgotten, and their searches restart from their positions.
const REMEMBERED_MAX: usize = 1 << 17;

/// For each consumer: its filter and positions at the last search, and the first event that may wait.
#[derive(Default)]
pub(super) struct Searched(BTreeMap<String, LastSearch>);

struct LastSearch {
    created: LogIndex,
    filter: TopicFilter,
    positions: Vec<Offset>,
    next: Offset,
}

impl Searched {
    fn resume_offset(&self, consumer: &SearchedConsumer) -> Offset {
        let SearchedConsumer { name, created, filter, positions, .. } = consumer;
        // After a reset, with another filter, or for a new consumer with this name, earlier events can wait.
        let known = self.0.get(name).filter(|_| consumer.except.is_none()).filter(|last| {
            last.created == *created
                && last.filter == *filter
                && last.positions.len() == positions.len()
                && last.positions.iter().zip(positions).all(|(old, new)| old <= new)
        });
        let lowest = positions.iter().min().copied().unwrap_or_default().max(consumer.next);
        known.map_or(lowest, |known| lowest.max(known.next))
    }
}

/// The search for one consumer.
struct Scan<'a> {
    consumer: &'a mut SearchedConsumer,
    /// No earlier event waits.
    next: Offset,
    /// The topic list can't skip any more events up to this offset, so the entries must be read.
    listed_to: Offset,
}

fn unfinished<'s, 'a>(scans: &'s mut [Scan<'a>]) -> impl Iterator<Item = &'s mut Scan<'a>> {
    scans.iter_mut().filter(|scan| scan.consumer.result == Waiting::Searching)
}

fn group_unfinished(scans: &[Scan<'_>], is_wanted: impl Fn(&Scan<'_>) -> bool) -> FilterGroups {
    let wanted = scans
        .iter()
        .enumerate()
        .filter(|(_, scan)| scan.consumer.result == Waiting::Searching && is_wanted(scan));
    FilterGroups::new(wanted.map(|(place, scan)| (place, &scan.consumer.filter)))
}

impl<D: Disk> Search<'_, D> {
    /// Works until all consumers have a result, or `is_over` holds.
    pub fn find_waiting(
        &mut self,
        search: &mut WaitingSearch,
        searched: &mut Searched,
        is_over: impl Fn() -> bool,
    ) -> Result<(), ColdReadError> {
        if searched.0.len() > REMEMBERED_MAX {
            searched.0.clear();
        }
        let consumers = search.consumers.iter_mut().filter(|consumer| consumer.result == Waiting::Searching);
        let mut scans: Vec<_> = consumers
            .map(|consumer| Scan {
                next: searched.resume_offset(consumer),
                listed_to: Offset::ZERO,
                consumer,
            })
            .collect();

        let mut outcome = Ok(true);
        for step in 0..=STEPS_MAX {
            unfinished(&mut scans)
                .filter(|scan| scan.next >= search.end)
                .for_each(|scan| scan.consumer.result = Waiting::Nothing);
            let Some(first) = unfinished(&mut scans).map(|scan| scan.next).min() else { break };
            if step == STEPS_MAX || (step > 0 && is_over()) || !matches!(outcome, Ok(true)) {
                break;
            }
            outcome = self.scan_from(first, &mut scans, search.log_time_ns);
            if let Err(error) = &outcome {
                unfinished(&mut scans)
                    .filter(|scan| scan.next == first)
                    .for_each(|scan| scan.consumer.result = Waiting::Unknown);
                // Deleted events end only the searches at `first`. Any other error ends this request.
                outcome = if matches!(error, ColdReadError::Trimmed) { Ok(true) } else { outcome };
            }
        }

        for Scan { consumer, next, .. } in scans {
            consumer.next = next;
            if consumer.except.is_some() {
                continue;
            }
            let filter = consumer.filter.clone();
            let positions = consumer.positions.clone();
            let last = LastSearch { created: consumer.created, filter, positions, next };
            searched.0.insert(consumer.name.clone(), last);
        }
        outcome.map(drop)
    }

    /// Advances the scans from `first` on by one step, in the archive, a topic list or the log. False: the files end before `first`.
    fn scan_from(
        &mut self,
        first: Offset,
        scans: &mut [Scan<'_>],
        log_time_ns: u64,
    ) -> Result<bool, ColdReadError> {
        if first < self.log_start {
            unfinished(scans)
                .filter(|scan| scan.next == first)
                .try_for_each(|scan| self.scan_archive(scan, log_time_ns))?;
            if unfinished(scans).all(|scan| scan.next > first) {
                return Ok(true);
            }
        }
        if let Some(list) =
            self.lists.find(first, self.request.upto).filter(|list| list.first_offset <= first)
        {
            self.skip_by_list(scans, &list)?;
            if unfinished(scans).all(|scan| scan.next > first) {
                return Ok(true);
            }
        }

        let log_start = self.log_start;
        let mut groups = group_unfinished(scans, |_| true);
        let erasures = self.archive.keep_filter();
        let mut left = unfinished(scans).count();
        let mut read_to = first;
        let has_more = read_piece(self.log, self.request, first, |entry| {
            left -= scan_entry(entry, scans, &mut groups, erasures, log_start, log_time_ns);
            read_to = entry.header().next_offset();
            left > 0
        })?;
        unfinished(scans).for_each(|scan| scan.next = scan.next.max(read_to));
        Ok(has_more)
    }

    fn scan_archive(&mut self, scan: &mut Scan<'_>, log_time_ns: u64) -> Result<(), ColdReadError> {
        let consumer = &*scan.consumer;
        let mut waiting = None;
        let next = self.read_archive(scan.next, &consumer.filter, consumer.passing, |archived| {
            if waiting.is_none()
                && is_waiting(consumer, archived.index, archived.offset, &archived.event, || {
                    archived.producer
                })
            {
                waiting = Some((archived.offset, archived.written_unix_ns));
            }
        })?;
        let Some((offset, written_unix_ns)) = waiting else {
            scan.next = next.unwrap_or(scan.next);
            return Ok(());
        };
        scan.next = offset;
        if let Some(written_ns) = self.archive.estimate_log_time_ns(offset, written_unix_ns) {
            scan.consumer.result = Waiting::Since { age_ns: log_time_ns.saturating_sub(written_ns).max(1) };
        }
        Ok(())
    }

    /// Reads the list once for all scans that it can advance.
    fn skip_by_list(&mut self, scans: &mut [Scan<'_>], list: &ListHeader) -> Result<(), ColdReadError> {
        let mut groups =
            group_unfinished(scans, |scan| scan.listed_to < scan.next && scan.next < list.next_offset);
        if groups.groups.is_empty() {
            return Ok(());
        }
        let mut spans = vec![None; groups.groups.len()];
        let is_read = self.read_list(list, |topic, row| {
            groups.visit_selecting(topic, |place, group| {
                if !is_excepted(scans[group.places[0]].consumer, topic) {
                    spans[place] = Some(MatchSpan::with_row(spans[place], row));
                }
            });
        })?;
        for (group, span) in groups.groups.iter().zip(spans) {
            for place in &group.places {
                let scan = &mut scans[*place];
                scan.listed_to = list.next_offset.prev();
                match span.filter(|span| span.last >= scan.next) {
                    // The list can't be used, so its events must be read.
                    _ if !is_read => {}
                    Some(span) => {
                        scan.next = scan.next.max(span.first);
                        scan.listed_to = span.last;
                    }
                    None => scan.next = list.next_offset,
                }
            }
        }
        Ok(())
    }
}

fn is_waiting<'a>(
    consumer: &SearchedConsumer,
    index: LogIndex,
    offset: Offset,
    event: &EventView<'_>,
    producer: impl Fn() -> &'a str,
) -> bool {
    let is_unread = || match consumer.positions[..] {
        [position] => offset >= position,
        ref positions => offset >= positions[partition_of(offset, event.attributes)],
    };
    let is_output = || is_output_of(consumer, producer(), index);
    let is_for_another = || {
        Retry::find(producer(), event.attributes)
            .is_some_and(|retry| retry.consumer != consumer_of(&consumer.name))
    };
    let is_selected = consumer.filter.selects(event.topic) && !is_excepted(consumer, event.topic);
    is_selected && is_unread() && !is_output() && !is_for_another()
}

fn is_excepted(consumer: &SearchedConsumer, topic: &str) -> bool {
    consumer.except.as_ref().is_some_and(|except| except.selects(topic))
}

/// Whether the consumer certainly skips this producer's event at this index. If it may get the event, the event must count as waiting.
fn is_output_of(consumer: &SearchedConsumer, producer: &str, index: LogIndex) -> bool {
    let is_shared = consumer.positions.len() > 1;
    match split_partition(producer) {
        Some(parts) => is_shared && parts.consumer == consumer_of(&consumer.name),
        // A publisher can have the name of a shared consumer, or can have had that of a plain one.
        None => !is_shared && producer == consumer.name && index > consumer.created,
    }
}

/// Ends the scans for which an event of the entry waits, and returns their number.
fn scan_entry(
    entry: &EntryView<'_>,
    scans: &mut [Scan<'_>],
    groups: &mut FilterGroups,
    erasures: &mut KeepFilter,
    log_start: Offset,
    log_time_ns: u64,
) -> usize {
    let Ok(events) = entry.events() else { return 0 };
    // The age is at least 1, because the age zero stands for a consumer without waiting events.
    let age_ns = log_time_ns.saturating_sub(entry.header().log_time_ns).max(1);
    let mut ended = 0;
    for (offset, event) in events.iter().filter(|(offset, event)| !erasures.hides(*offset, event)) {
        let producer = || events.producers().get(event.producer_slot).map_or("", |producer| producer.name);
        groups.visit_selecting(event.topic, |_, group| {
            group.places.retain(|place| {
                let Scan { consumer, next, .. } = &mut scans[*place];
                let is_found =
                    *next <= offset && is_waiting(consumer, entry.header().index, offset, &event, producer);
                if is_found {
                    *next = offset;
                    consumer.result =
                        if offset < log_start { Waiting::Unknown } else { Waiting::Since { age_ns } };
                    ended += 1;
                }
                !is_found
            });
        });
    }
    ended
}
