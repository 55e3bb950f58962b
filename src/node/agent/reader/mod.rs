//! The reader: reads older entries from the files, for peers, subscribers and the service when they are far behind. A
//! page fault or a bad sector stops this thread and never Raft (rule 3). In between, it writes the topic lists, the
//! key filters and the archive.
//!
//! All of these share one thread, so no request may run to its end. A search stops after a few milliseconds, and its answer says
//! how far it got. Peers come first. Without other work, the reader *scrubs*: it reads old files to find damage. It never changes
//! the log.

mod archive;
mod filter_groups;
mod keys;
mod old_clock_steps;
mod search;
mod stored;
mod waiting;

use std::sync::Arc;

use tercet_core::base::clock::{Clock, NS_PER_MS, NS_PER_S};
use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::base::net::Readiness;
use tercet_core::entry::{CopiedList, Entry, EntryView, NEVER, Passing, Place, TopicFilter};
use tercet_core::metrics::Counters;

use self::archive::ArchiveWork;
use self::keys::KeyWork;
use self::old_clock_steps::OldTimes;
use self::search::{Matches, Search};
use self::waiting::Searched;
use super::Agent;
use super::counters::ReaderCounters;
use super::rings::ReaderRings;
use super::rings::cold_reads::{self, ColdReadError, ColdReadReply, ColdReadRequest};
use super::rings::commands::{ArchiveEvent, CatchUpPurpose, CatchUpReply};
use super::rings::control::Control;
use super::service::{ReadEntries, ReadReply, ReadRequest, ReaderServiceRings, Wanted};
use crate::agent::pace::{Deadline, Pace};
use crate::archive::Archive;
use crate::log::{CatalogChange, Corruption, Disk, ListStep, LogReader, ReadError, SyncTask, TopicLists};

/// Size and interval of the background reads: at most 100 MB a second.
const SCRUB_BYTES: u64 = 1 << 20;
const SCRUB_EVERY_NS: u64 = 10 * NS_PER_MS;
/// Nothing wakes the reader when a segment is committed.
const COMMIT_CHECK_NS: u64 = 50 * NS_PER_MS;
/// The pause after a list could not be written.
const LIST_RETRY_NS: u64 = 5 * NS_PER_S;
/// A search stops after this time, because followers wait for the reader too.
const SEARCH_NS: u64 = 5 * NS_PER_MS;
const PIECE_BYTES: usize = 256 << 10;
const REQUESTS_LIMIT: usize = 16;

/// The agent.
pub struct Reader<D: Disk, C> {
    log: LogReader<D::File>,
    lists: TopicLists<D>,
    keys: KeyWork<D>,
    archiving: ArchiveWork<D>,
    /// The search for clock steps among events from before cluster version 9.
    old_times: OldTimes,
    /// A cache of where recent filters match in the topic lists.
    matches: Matches,
    /// How far the search for each consumer's oldest waiting event has come.
    searched: Searched,
    /// When the next step for the lists may run.
    lists_due_ns: u64,
    lists_pace: Pace,
    /// The last topic list could not be written, and a warning was logged.
    is_failing: bool,
    /// The list that the batcher requests from the peers.
    wanted_list: Option<Place>,
    /// Passes a sync of the log or of the archive to another thread, so that neither agent waits for it (`runtime/syncs.rs`).
    run_sync: Box<dyn FnMut(Arc<SyncTask>) + Send>,
    clock: C,
    rings: ReaderRings<D::File>,
    /// The rings of the program's service and of the tables, in this order.
    services: [Option<ReaderServiceRings>; 2],
    control: Control,
    /// A reply that waits for space in the batcher's ring.
    caught_up: Option<CatchUpReply>,
    /// A reply that waits for space in delivery's ring.
    cold: Option<ColdReadReply>,
    scrub: Scrub,
    counters: ReaderCounters,
}

/// Reads once, in the background, the parts of the log that recovery did not read. So damage is repaired while the
/// other nodes still have intact copies.
#[derive(Clone, Copy, Debug)]
enum Scrub {
    /// The log writer has not sent the segments yet.
    Waiting,
    /// Reads from `next` to `last`.
    Reading {
        next: LogIndex,
        last: LogIndex,
        at_ns: u64,
    },
    Done,
}

impl<D: Disk, C: Clock> Agent for Reader<D, C> {
    fn name(&self) -> &'static str {
        "reader"
    }

    fn do_work(&mut self, now_ns: u64, _readiness: &[Readiness]) -> usize {
        let urgent = self.apply_segment_changes() + self.serve_peers();
        let mut searched = self.serve_delivery();
        for place in 0..self.services.len() {
            searched += self.serve_service(place);
        }
        searched += self.serve_waiting_search();
        // Searches don't delay the lists. Without lists they would take even longer, and deletions would stop consumers.
        let work = searched
            + if urgent == 0 { self.write_lists(now_ns) + self.write_key_filters(now_ns) } else { urgent };
        // Nothing delays the archive, because the trims wait for it.
        let work = work + self.serve_archive(now_ns) + self.report_wanted_list();
        if work == 0 {
            self.scrub(now_ns) + self.scrub_archive(now_ns) + self.continue_old_times(now_ns)
        } else {
            work
        }
    }

    fn next_deadline_ns(&self) -> Option<u64> {
        let scrub = match self.scrub {
            Scrub::Reading { at_ns, .. } => Some(at_ns),
            Scrub::Waiting | Scrub::Done => None,
        };
        scrub
            .into_iter()
            .chain(self.lists.has_work().then_some(self.lists_due_ns))
            .chain(self.keys.due_ns)
            .chain(self.archiving.deadline_ns())
            .chain(self.old_times.due_ns)
            .min()
    }

    fn is_stalled(&self) -> bool {
        let has_request = self.services.iter().flatten().any(|rings| !rings.requests.is_empty());
        self.caught_up.is_some()
            || self.cold.is_some()
            || has_request
            || self.wanted_list != self.lists.wanted()
            || !self.rings.searches.receiver.is_empty()
            || !self.rings.archive.receiver.is_empty()
    }
}

impl<D: Disk, C: Clock> Reader<D, C> {
    /// The reader begins without segments. The log writer sends them.
    #[must_use]
    pub fn new(
        lists: TopicLists<D>,
        archive: Archive<D>,
        run_sync: impl FnMut(Arc<SyncTask>) + Send + 'static,
        clock: C,
        rings: ReaderRings<D::File>,
        control: Control,
        counters: &Counters,
    ) -> Self
    where
        D: Clone,
    {
        Self {
            log: LogReader::new(),
            keys: KeyWork::new(lists.open_key_filters(), lists.limits()),
            archiving: ArchiveWork::new(archive, lists.limits().pause_ns),
            lists,
            old_times: OldTimes::new(NEVER),
            matches: Matches::default(),
            searched: Searched::default(),
            lists_due_ns: 0,
            lists_pace: Pace::new(Deadline::SEGMENT),
            is_failing: false,
            wanted_list: None,
            run_sync: Box::new(run_sync),
            clock,
            rings,
            services: [None, None],
            control,
            caught_up: None,
            cold: None,
            scrub: Scrub::Waiting,
            counters: ReaderCounters::new(counters),
        }
    }

    /// Also reads for this node's service and its tables.
    #[must_use]
    pub fn with_services(self, services: [Option<ReaderServiceRings>; 2]) -> Self {
        Self { services, ..self }
    }

    pub const fn lists(&self) -> &TopicLists<D> {
        &self.lists
    }

    /// Applies changes of the segments. Called again after each request, because the log writer may have sent a
    /// segment that the request needs.
    fn apply_segment_changes(&mut self) -> usize {
        let mut work = 0;
        let mut has_changed = false;
        while let Some(change) = self.rings.from_writer.pop() {
            match change {
                CatalogChange::Sync(task) => (self.run_sync)(task),
                CatalogChange::Counted(part) => self.lists.take_counts(*part),
                CatalogChange::Hashed(part) => self.keys.take_hashes(*part),
                CatalogChange::Purged(purged) => self.archiving.note_purge(purged),
                change => {
                    self.prepare_archive_for(&change);
                    if let CatalogChange::SupersededFrom { first_removed } = change {
                        self.keys.note_truncation(first_removed);
                    }
                    self.log.apply(change);
                    has_changed = true;
                }
            }
            work += 1;
        }
        if has_changed {
            self.lists.follow(&self.log);
            self.keys.note_change();
            if self.archiving.is_ready {
                self.archiving.hurry();
            }
        }
        work
    }

    fn log_start(&self) -> Offset {
        Offset(self.rings.commit_tail.log_start_offset().max(1))
    }

    /// If a read has found damage in the log, reports that damage, which stops the node for a repair. Ignores other errors.
    fn check<T>(&self, result: &Result<T, ReadError>) {
        if let Err(ReadError::Corrupt(damage)) = result {
            self.report(damage);
        }
    }

    /// Reports damage. The node must repair it before it takes part again (PITFALLS 61).
    fn report(&self, damage: &Corruption) {
        if self.control.damage().is_none() {
            tracing::error!("{damage}; this node stops serving until the log is repaired");
            self.control.report_damage(damage.to_string());
        }
    }

    fn write_lists(&mut self, now_ns: u64) -> usize {
        if !self.lists.has_work() || now_ns < self.lists_due_ns {
            return 0;
        }
        // In this order: an index is readable only after the log writer has sent the changes before it.
        let committed = LogIndex(self.rings.commit_tail.readable_index());
        self.apply_segment_changes();
        if !self.lists_pace.is_due(self.log.end_bytes(), now_ns) {
            self.lists_due_ns = self.lists_pace.next_check_ns();
            return 0;
        }
        let step = self.lists.step(&mut self.log, committed);
        self.check(&step);
        let end_ns = self.clock.now_ns().max(now_ns);
        if !matches!(step, Ok(ListStep::Worked)) {
            self.lists_pace.rest();
        }
        let pause_ns = match step {
            Ok(ListStep::Waiting) => COMMIT_CHECK_NS,
            Ok(ListStep::Failed(error)) => {
                if !self.is_failing {
                    self.is_failing = true;
                    tracing::warn!(
                        "{error}; until this node can write topic lists, it searches the log instead"
                    );
                }
                LIST_RETRY_NS
            }
            Ok(ListStep::Wrote) => {
                self.is_failing = false;
                self.counters.lists_written.increment();
                self.lists.limits().pause_ns
            }
            Ok(ListStep::Worked) => {
                let limits = self.lists.limits();
                self.lists_pace.finish_step(limits.step_bytes, end_ns + limits.pause_ns);
                self.lists_pace.next_check_ns().saturating_sub(end_ns)
            }
            Err(_) => self.lists.limits().pause_ns,
        };
        self.lists_due_ns = end_ns + pause_ns;
        1
    }

    /// Notifies the batcher when the topic list that it should request from the peers has changed.
    fn report_wanted_list(&mut self) -> usize {
        let wanted = self.lists.wanted();
        if wanted == self.wanted_list
            || self.rings.archive.sender.push(ArchiveEvent::WantedList(wanted)).is_err()
        {
            return 0;
        }
        self.wanted_list = wanted;
        1
    }

    fn add_copied_list(&mut self, copy: &CopiedList) {
        match self.lists.add_copy(copy) {
            Ok(is_added) => self.counters.lists_copied.add(is_added.into()),
            Err(_) if self.is_failing => {}
            Err(error) => {
                self.is_failing = true;
                tracing::warn!(
                    "{error}; until this node can copy topic lists, it can stop readers that are behind the start of its log although they have missed nothing"
                );
            }
        }
    }

    /// Reads the next piece of the log that recovery did not read.
    fn scrub(&mut self, now_ns: u64) -> usize {
        if matches!(self.scrub, Scrub::Waiting) && self.log.first_index().is_some() {
            self.scrub = match self.log.unread() {
                Some(unread) => Scrub::Reading {
                    next: *unread.start(),
                    last: *unread.end(),
                    at_ns: now_ns + SCRUB_EVERY_NS,
                },
                None => Scrub::Done,
            };
        }
        let Scrub::Reading { next, last, at_ns } = self.scrub else { return 0 };
        if now_ns < at_ns {
            return 0;
        }
        let entries = self.log.read_from_index(next, last, SCRUB_BYTES);
        self.check(&entries);
        let next = match entries {
            Ok(entries) => entries.last().map(|entry| entry.index().next()),
            Err(ReadError::Trimmed { first, .. }) => Some(first),
            Err(ReadError::Corrupt(_)) => None,
        };
        self.scrub = match next.filter(|next| *next <= last) {
            Some(next) => Scrub::Reading { next, last, at_ns: now_ns + SCRUB_EVERY_NS },
            None => Scrub::Done,
        };
        1
    }

    /// Peers come first, because a follower that is behind weakens redundancy.
    fn serve_peers(&mut self) -> usize {
        let mut work = 0;
        while work < REQUESTS_LIMIT {
            let reply = match self.caught_up.take() {
                Some(reply) => reply,
                None => {
                    let Some(request) = self.rings.from_batcher.pop() else { break };
                    work += self.apply_segment_changes();
                    let entries = match request.purpose {
                        CatchUpPurpose::Time { unix_ns, start, .. } => self
                            .log
                            .read_from_time(start, unix_ns, request.upto)
                            .map(|entry| entry.into_iter().collect()),
                        _ => self.log.read_from_index(request.first, request.upto, request.bytes_max as u64),
                    };
                    self.check(&entries);
                    CatchUpReply {
                        purpose: request.purpose,
                        peer: request.peer,
                        first: request.first,
                        entries,
                    }
                }
            };
            if let Err(back) = self.rings.to_batcher.push(reply) {
                self.caught_up = Some(back);
                break;
            }
            work += 1;
        }
        work
    }

    /// Serves only one request of delivery, so that a peer waits for at most one search.
    fn serve_delivery(&mut self) -> usize {
        let waiting = self.cold.take();
        let is_new = waiting.is_none();
        let reply = waiting.or_else(|| self.rings.from_delivery.pop().map(|request| self.search(&request)));
        let Some(reply) = reply else { return 0 };
        self.cold = self.rings.to_delivery.push(reply).err();
        usize::from(is_new || self.cold.is_none())
    }

    fn serve_service(&mut self, place: usize) -> usize {
        let rings = self.services[place].as_mut().filter(|rings| rings.replies.slots() > 0);
        let Some(request) = rings.and_then(|rings| rings.requests.pop()) else { return 0 };
        self.apply_segment_changes();
        let ReadRequest { wanted, first, upto, bytes_max } = request;
        let mut entries = Vec::new();
        let read = self.log.visit_kinds(
            |kind| wanted.includes(kind),
            first,
            upto,
            bytes_max,
            |entry| {
                entries.extend(is_wanted(wanted, entry).then(|| Entry::copy_of(entry)));
                true
            },
        );
        self.check(&read);
        let reply = ReadReply { request, found: read.map(|end| ReadEntries { entries, end }) };
        let sent = self.services[place].as_mut().map(|rings| rings.replies.push(reply).is_ok());
        assert_eq!(sent, Some(true), "the ring had a free slot");
        1
    }

    /// Finds the oldest waiting event of each consumer in the batcher's next request.
    fn serve_waiting_search(&mut self) -> usize {
        if self.rings.searches.sender.slots() == 0 {
            return 0;
        }
        let Some(mut waiting) = self.rings.searches.receiver.pop() else { return 0 };
        // This search uses only `upto` and `bytes_max` of the request. Each consumer has its own filter and positions.
        let wanted = cold_reads::Wanted::Entries { passing: Passing::NONE, attribute: None };
        let filter = TopicFilter::All;
        let upto = waiting.upto;
        let request =
            ColdReadRequest { key: 0, wanted, filter, offset: Offset::ZERO, upto, bytes_max: PIECE_BYTES };
        let mut searched = std::mem::take(&mut self.searched);
        // After an error, the affected consumers have the result `Unknown`. `run_search` reports any damage itself.
        let _ = self.run_search(&request, |search, is_over| {
            search.find_waiting(&mut waiting, &mut searched, is_over)
        });
        self.searched = searched;
        let is_sent = self.rings.searches.sender.push(waiting).is_ok();
        assert!(is_sent, "the ring had a free slot");
        1
    }

    fn search(&mut self, request: &ColdReadRequest) -> ColdReadReply {
        let found = self.run_search(request, |search, is_over| search.run(is_over));
        ColdReadReply { key: request.key, offset: request.offset, found }
    }

    /// Updates the segments and the archive's rules, calls `run`, and reports the damage that it has found. `run` also gets a function that
    /// says when its time is over.
    fn run_search<T>(
        &mut self,
        request: &ColdReadRequest,
        run: impl FnOnce(&mut Search<'_, D>, &dyn Fn() -> bool) -> Result<T, ColdReadError>,
    ) -> Result<T, ColdReadError> {
        self.apply_segment_changes();
        let log_start = self.log_start();
        self.prepare_archive_for_search();
        let Self { log, lists, keys, archiving, matches, counters, clock, .. } = self;
        let end_ns = clock.now_ns() + SEARCH_NS;
        let mut damage = Vec::new();
        let archive = &mut archiving.archive;
        let is_ready = archiving.is_ready;
        let mut search = Search {
            log,
            lists,
            keys,
            archive,
            is_ready,
            damage: &mut damage,
            matches,
            counters,
            request,
            log_start,
        };
        let found = run(&mut search, &|| clock.now_ns() >= end_ns);
        damage.iter().for_each(|what| self.note_damage(what));
        if let Err(ColdReadError::Corrupt(damage)) = &found {
            self.report(damage);
        }
        found
    }
}

fn is_wanted(wanted: Wanted, entry: &EntryView<'_>) -> bool {
    let Wanted::Outputs(id) = wanted else { return true };
    entry.events().is_ok_and(|events| events.producers().iter().any(|producer| producer.id == id))
}
