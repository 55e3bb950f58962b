//! The service: it runs the program's state machine over the committed log. The tables have a runner of their own.
//!
//! ```text
//! batcher ═ new entries, assignments, queries ═▶ service ═ outputs, answers, saved states ═▶ batcher
//! reader  ═ older entries, saved states ══▶               ═ replies ═▶ dispatcher
//! ```
//!
//! The program's code may be slow, hang or panic. So this is no [`Agent`](super::Agent), and no agent ever waits for it.
//!
//! The runner owns the state machine. It starts from the snapshot that the batcher's assignment names, and applies one entry in
//! each step. Outputs and snapshots reach the log only through the batcher. A panic in `apply` stops the service, and the node
//! continues.
//!
//! An *assignment* is the batcher's latest message about the service: its id, its snapshot, and whether this node leads. The runner
//! *pauses* while too many of its outputs are not in the log yet. It writes only the `marker` file, which detects repeated crashes.
//!
//! Each node keeps its outputs until it finds them in the log. So a new leader can write the missing outputs, and a difference reveals a
//! program that is not deterministic. Another thread encodes each snapshot.

mod callers;
pub mod child;
mod compare;
mod feed;
mod load;
mod machine;
mod marker;
mod outputs;
mod question;
mod replies;
mod restart;
mod rings;
mod snapshot;
mod timing;

pub use compare::replaces_outvoted;
pub use load::{first_rules, load_state};
pub use machine::{Interrupt, Machine, ProcessEnd, StateMachine, WriteState};
pub use marker::{Furthest, Marker, Markers};
pub use outputs::{KeptOutputs, is_same_output};
pub use question::{Answer, DueRows, Question, Sweep};
pub use replies::{LAYOUTS, StoredReplies};
pub use rings::{
    AckedCalls, AgentWakes, AllServiceRings, BatcherServiceRings, Claim, DispatcherServiceRings, FeedRings,
    ForCaller, Leading, LocalParts, Phase, Progress, ProgressView, QUERIES_MAX, Query, ReadEntries,
    ReadReply, ReadRequest, ReaderServiceRings, RunnerRings, SaveOrder, SavePiece, ServiceAssignment,
    ServiceEvent, ServiceOutputs, ServiceRings, StartedSave, Wanted, service_rings,
};
pub use timing::{Slowest, Timing};

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::sync_channel;

use tercet_core::base::clock::{NS_PER_MS, NS_PER_S};
use tercet_core::base::ids::{GroupId, LogIndex, NodeId, Offset, ProducerId, Sequence};
use tercet_core::base::limits::QUERY_BYTES_MAX;
use tercet_core::base::service::ServiceKind;
use tercet_core::entry::{
    Entry, EntryKind, EventView, EventsView, ProducerRef, Proof, STATE_PART_BYTES_MAX, StatePart,
};
use tercet_core::protocol::child::{Input, Rules};
use tercet_core::protocol::client::{QueryOutcome, ServerMessage};

use self::callers::Callers;
use self::compare::Voting;
use self::feed::{Cursor, Feed};
use self::replies::Call;
use self::restart::{Activity, Restarts};
use self::snapshot::{Destinations, Saver};
use self::timing::Work;
use super::rings::backlog::Backlog;
use super::rings::control::Control;
use crate::stream::TABLES_NAME;

/// Nothing wakes the service when a ring has space again, or when committed entries have reached the files.
const RETRY_NS: u64 = 2 * NS_PER_MS;
/// Queries that are answered in one step.
const QUERIES_PER_STEP: usize = 16;
const COMPACTION_INTERVAL_NS: u64 = 10 * NS_PER_S;

/// A service's name, and how to create its state machine.
#[derive(Clone)]
pub struct ServicePlan {
    pub kind: ServiceKind,
    pub name: String,
    /// The build of the program, for the status. It is empty for the tables.
    pub version: String,
    pub create: Arc<dyn Fn(Interrupt) -> Result<Machine, String> + Send + Sync>,
}

impl ServicePlan {
    /// The built-in service that each node runs.
    pub fn of_tables() -> Self {
        let create = Arc::new(|_| Ok(Machine::Tables(Box::default())));
        Self { kind: ServiceKind::Tables, name: TABLES_NAME.to_owned(), version: String::new(), create }
    }
}

/// Sizes and times of a service. The simulator makes them small.
#[derive(Clone, Copy, Debug)]
pub struct ServiceLimits {
    /// The bytes of committed entries in the batcher's ring. The service reads further entries from the files.
    pub entries_bytes: u64,
    /// Approximate size of one read of the files.
    pub read_bytes: u64,
    /// The service pauses when the outputs that it has not found in the log need this many bytes.
    pub kept_bytes: usize,
    /// The bytes of a snapshot in one log entry.
    pub part_bytes: usize,
    /// Parts that a save may write before the batcher takes them.
    pub parts_ahead: usize,
    /// The log must grow by at least this much until the next save.
    pub growth_bytes_min: u64,
    /// If a save fails or doesn't begin, the next one is requested this long after it.
    pub save_pause_ns: u64,
    /// While events arrive, the nodes compare their states this often.
    pub compare_every_ns: u64,
    /// The same for their replies.
    pub tick_every_ns: u64,
}

impl Default for ServiceLimits {
    fn default() -> Self {
        Self {
            entries_bytes: 8 << 20,
            read_bytes: 1 << 20,
            kept_bytes: 64 << 20,
            part_bytes: STATE_PART_BYTES_MAX,
            parts_ahead: 16,
            growth_bytes_min: 64 << 20,
            save_pause_ns: 10 * NS_PER_S,
            compare_every_ns: 600 * NS_PER_S,
            tick_every_ns: 500 * NS_PER_MS,
        }
    }
}

/// Runs the closure of a save, usually on a new thread.
pub type RunSave = Box<dyn Fn(Box<dyn FnOnce() + Send>) -> io::Result<()>>;

/// What a runner needs besides the log.
pub struct Surroundings {
    pub markers: Markers,
    pub timing: Timing,
    /// Removes the snapshots that a node of release 0.6 kept in files.
    pub remove_old_files: Option<Box<dyn FnOnce()>>,
    pub run_save: RunSave,
}

/// Why the state machine is dropped.
pub enum End {
    /// The log begins at this entry, after the next one that is needed. A saved state has to replace the machine.
    Trimmed(LogIndex),
    /// At this `compare` entry, a majority had another state, or an operator has chosen one.
    Outvoted { index: LogIndex, is_by_operator: bool },
    /// The node stops.
    Interrupted,
    /// Its process has ended, an event was skipped, or an operator has asked.
    Restarted,
    /// The text is for the operator.
    Defect(String),
}

/// A state machine that runs, and its place in the log.
struct Running {
    machine: Machine,
    /// The producer id that the service's outputs have in the log.
    id: ProducerId,
    entries: Cursor,
    /// The entry at which the service has paused.
    unfinished: Option<Entry>,
    /// Reads ahead for the service's outputs during a pause. Finding them ends the pause, but they lie after the unapplied events.
    outputs: Cursor,
    /// The first event that is not applied.
    next_offset: Offset,
    rules: Rules,
    replies: StoredReplies,
    /// At this entry, an operator has trusted another node. The next valid snapshot replaces this state.
    distrusted_at: Option<LogIndex>,
}

impl Running {
    /// The first entry that is not applied completely.
    fn next_index(&self) -> LogIndex {
        self.unfinished.as_ref().map_or_else(|| self.entries.next_index(), Entry::index)
    }

    /// Returns what the state machine gets for the events of this entry, from the first one that is not applied.
    fn list_inputs<'e>(
        &self,
        entry: &'e Entry,
        events: &'e EventsView<'e>,
        skips: &'e BTreeSet<Offset>,
    ) -> impl Iterator<Item = Input<'e>> + use<'e> {
        let Self { id, rules, next_offset, .. } = *self;
        events.iter().filter(move |(offset, _)| *offset >= next_offset).filter_map(move |(offset, event)| {
            let producer =
                events.producers().get(event.producer_slot).filter(|producer| producer.id != id)?;
            Some(make_input(entry, offset, producer.name, event, id, rules, skips))
        })
    }

    fn answer(&mut self, question: &Question) -> Answer {
        let next_offset = self.next_offset;
        match (&mut self.machine, question) {
            (Machine::Program(program), Question::Program { request_id, request }) => {
                let answer = guard_query(|| program.query(request)).flatten();
                encode_reply(*request_id, next_offset, answer.and_then(check_answer_size))
            }
            (Machine::Tables(tables), Question::Read { request_id, read, log_time_ns }) => {
                encode_reply(*request_id, next_offset, guard_query(|| tables.answer_read(read, *log_time_ns)))
            }
            (Machine::Tables(tables), Question::Conditions(conditions)) => Answer::Verdict(
                conditions.iter().all(|it| tables.version_of_row(&it.table, &it.key) == it.version),
            ),
            (Machine::Tables(tables), Question::DueRows { until, timestamp_unix_ns, sweep }) => {
                let erasures = sweep.as_ref().map(|sweep| &*sweep.erasures);
                let mut expiries = tables.list_due_rows(*until, erasures, *timestamp_unix_ns);
                let step = |sweep: &Sweep| {
                    tables.sweep(&sweep.erasures, &sweep.after, *timestamp_unix_ns, &mut expiries)
                };
                let swept_to = sweep.as_ref().and_then(step);
                Answer::DueRows(DueRows { expiries, swept_to })
            }
            _ => unreachable!("the batcher sends each question to the service of its kind"),
        }
    }
}

#[inline]
fn make_input<'e>(
    entry: &Entry,
    offset: Offset,
    producer: &'e str,
    event: EventView<'e>,
    service: ProducerId,
    rules: Rules,
    skips: &BTreeSet<Offset>,
) -> Input<'e> {
    let header = entry.header();
    Input {
        offset,
        index: header.index,
        written_unix_ns: header.timestamp_unix_ns,
        producer,
        event,
        is_replayed: header.index.0 < service.0,
        is_skipped: !skips.is_empty() && skips.contains(&offset),
        rules,
    }
}

fn encode_reply(request_id: u64, next_offset: Offset, answer: Result<Vec<u8>, String>) -> Answer {
    let outcome = match &answer {
        Ok(answer) => QueryOutcome::Answered { offset: next_offset.prev(), answer },
        Err(text) => QueryOutcome::Failed { text: &shorten(text) },
    };
    let mut frame = Vec::new();
    ServerMessage::QueryReply { request_id, outcome }.encode(GroupId(0), &mut frame);
    Answer::Frame(frame)
}

/// The loop of a service. One thread makes all calls.
pub struct ServiceRunner {
    plan: ServicePlan,
    node: NodeId,
    limits: ServiceLimits,
    rings: ServiceRings,
    feed: Feed,
    /// Messages that wait for space in the batcher's ring.
    events: Backlog<ServiceEvent>,
    /// `None` while the cluster doesn't have this service.
    assignment: Option<ServiceAssignment>,
    /// The first entry of the log, as far as failed reads have shown.
    log_start: LogIndex,
    /// `None` before the state machine is loaded, and after it was dropped.
    running: Option<Running>,
    /// The service has a defect, or the node stops. Only a restart creates another state machine.
    is_stopped: bool,
    restarts: Restarts,
    /// All skipped events that the runner has learned of.
    skips: BTreeSet<Offset>,
    timing: Timing,
    remove_old_files: Option<Box<dyn FnOnce()>>,
    /// The comparison that has outvoted the last state machine, until the next one begins.
    outvoted_at: Option<LogIndex>,
    voting: Voting,
    callers: Callers,
    kept: KeptOutputs,
    /// Queries that wait for their offset or their deadline.
    queries: VecDeque<Query>,
    /// The last step has answered a query.
    has_queried: bool,
    saver: Saver,
    marker: Marker,
    furthest: Furthest,
    control: Control,
    now_ns: u64,
    next_compaction_ns: u64,
}

impl ServiceRunner {
    /// The state machine is created when the cluster has the service's name.
    pub fn new(
        plan: ServicePlan,
        node: NodeId,
        limits: ServiceLimits,
        RunnerRings { rings, feed, callers }: RunnerRings,
        Surroundings { markers, timing, remove_old_files, run_save }: Surroundings,
        control: Control,
    ) -> Self {
        let Markers { events: mut marker, saves: save_marker, furthest } = markers;
        let crash = marker.count_ends();
        let mut runner = Self {
            plan,
            node,
            limits,
            feed: Feed::new(feed, limits.read_bytes),
            saver: Saver::new(run_save, save_marker, rings.wake_batcher.clone(), limits),
            rings,
            events: Backlog::default(),
            assignment: None,
            log_start: LogIndex::ZERO,
            running: None,
            is_stopped: false,
            restarts: Restarts::default(),
            skips: BTreeSet::new(),
            timing,
            remove_old_files,
            outvoted_at: None,
            voting: Voting::default(),
            callers: Callers::new(callers),
            kept: KeptOutputs::default(),
            queries: VecDeque::new(),
            has_queried: false,
            marker,
            furthest,
            control,
            now_ns: 0,
            next_compaction_ns: 0,
        };
        if let Some((offset, next_output)) = crash {
            runner.rings.progress.set_next_output(next_output);
            runner.rings.progress.set_offset(offset.prev());
            let is_in_apply = next_output > Sequence::ZERO;
            if is_in_apply && offset > runner.furthest.get_any() {
                runner.rings.progress.set_new_event(offset);
            }
            let explain = if is_in_apply { defect_at_event } else { defect };
            runner.end(explain(runner.plan.kind, node, offset, "the process ended there three times"));
        }
        runner
    }

    /// Does a little work and returns how much. Zero: the thread may sleep until it is woken, or until
    /// [`Self::next_deadline_ns`].
    ///
    /// Only loading waits, because the program reads the state as a stream. It calls `wait` until the reader has answered.
    pub fn step(&mut self, now_ns: u64, wait: &mut dyn FnMut()) -> usize {
        self.now_ns = now_ns;
        if let Some(slowest) = self.timing.begin_step(now_ns) {
            self.rings.progress.set_slowest(slowest);
        }
        let mut work =
            self.finish_vote() + self.take_restart_order() + self.take_assignment() + self.callers.receive();
        // A step answers queries or applies an entry, so that its time belongs to one of them. The two take turns.
        let may_query = !std::mem::take(&mut self.has_queried);
        let followed = self.follow_comparisons();
        work += if may_query && followed.is_ok() { self.answer_queries() } else { 0 };
        let applied = followed.and_then(|()| match self.running.take() {
            Some(mut running) => self.advance(&mut running).inspect(|_| self.running = Some(running)),
            None => self.begin(wait),
        });
        // The program has returned, so a later crash must not count against its last event.
        self.marker.clear();
        work += applied.unwrap_or_else(|end| self.end(end));
        match &self.running {
            Some(running) => {
                self.callers.answer(&running.replies, running.next_offset, running.next_index());
                self.callers.send();
            }
            None => {
                self.feed.discard_new_entries();
                self.callers.redirect();
            }
        }

        self.publish_progress();
        self.compact_if_due();
        work += self.kept.send(&mut self.rings.outputs);
        // The queries that this step has passed over get the next one.
        work += usize::from(!may_query);
        work + self.events.flush(&mut self.rings.events)
    }

    /// When the next step is due even if nothing wakes the thread.
    pub fn next_deadline_ns(&self) -> Option<u64> {
        let waits_for_files = match &self.running {
            Some(running) => {
                self.feed.is_waiting(if self.is_paused() { &running.outputs } else { &running.entries })
            }
            None => self.startable_assignment().is_some(),
        };
        let is_stalled = waits_for_files
            || self.kept.has_unsent()
            || !self.events.is_empty()
            || self.callers.is_blocked()
            || self.voting.is_open();
        let query_ns = self.queries.front().map(|query| query.deadline_ns);
        is_stalled.then_some(self.now_ns + RETRY_NS).into_iter().chain(query_ns).min()
    }

    /// Whether the service has computed outputs that it has not found in the log.
    pub const fn has_kept_outputs(&self) -> bool {
        self.kept.bytes() > 0
    }

    fn take_assignment(&mut self) -> usize {
        let mut work = 0;
        while let Some(assignment) = self.rings.assignments.pop() {
            work += 1;
            if assignment.map(|assignment| assignment.id) != self.assignment.map(|assignment| assignment.id) {
                // The service was deleted, and may have begun again.
                self.drop_machine();
                self.kept = KeptOutputs::default();
                self.outvoted_at = None;
                self.skips.clear();
            }
            if assignment.is_none_or(|it| it.proof == Proof::Agreed && it.saved.first_part > LogIndex::ZERO) {
                self.remove_old_files.take().into_iter().for_each(|remove| remove());
            }
            assignment.iter().for_each(|assignment| self.follow_skips(assignment));
            self.assignment = assignment;
            self.kept.set_leading(assignment.and_then(|assignment| assignment.leading));
        }
        // With full tables, the leader needs the rows to accept the puts that don't enlarge them. The clone shares their memory.
        if work > 0
            && self.assignment.is_some_and(|assignment| assignment.full_at.is_some())
            && let Some(Running { machine: Machine::Tables(tables), .. }) = &self.running
        {
            self.events.push(ServiceEvent::Rows(tables.clone()));
        }
        work
    }

    fn compact_if_due(&mut self) {
        // A save would keep the old memory in use.
        if self.now_ns >= self.next_compaction_ns && !self.saver.is_writing() {
            self.next_compaction_ns = self.now_ns + COMPACTION_INTERVAL_NS;
            if let Some(Running { machine: Machine::Tables(tables), .. }) = &mut self.running {
                tables.compact();
            }
        }
    }

    const fn is_paused(&self) -> bool {
        self.kept.bytes() >= self.limits.kept_bytes
    }

    /// Handles one entry.
    fn advance(&mut self, running: &mut Running) -> Result<usize, End> {
        self.check_process(&mut running.machine, Activity::Other)?;
        let work = self.feed.take_replies(&mut [&mut running.entries, &mut running.outputs])?;
        if self.is_paused() {
            return Ok(work + self.find_outputs(running)?);
        }
        if self.callers.is_blocked() || self.timing.has_work() {
            return Ok(work);
        }
        if running.unfinished.is_none() {
            self.save_if_ordered(running);
        }
        let Some(entry) = running.unfinished.take().or_else(|| self.feed.next_entry(&mut running.entries))
        else {
            return Ok(work);
        };
        // The batcher has sent the acknowledgements of this entry's calls before the entry.
        self.callers.receive();
        if !self.apply_entry(running, &entry)? {
            running.unfinished = Some(entry);
        }
        Ok(work + 1)
    }

    /// Returns whether it has reached the end of the entry.
    fn apply_entry(&mut self, running: &mut Running, entry: &Entry) -> Result<bool, End> {
        let is_complete = match (&running.machine, entry.events()) {
            (Machine::Program(_), Ok(events)) => {
                self.timing.note(Work::Entry(running.next_offset));
                self.feed.take_commit_ns().into_iter().for_each(|ns| self.timing.note_commit(ns));
                let mut inputs = running.list_inputs(entry, &events, &self.skips);
                if let Machine::Program(program) = &mut running.machine {
                    program.prefetch(&mut inputs, self.kept.next_output());
                }
                drop(inputs);
                self.apply_events(running, entry, &events, events.iter())?
            }
            (Machine::Tables(tables), Ok(events)) if events.may_have_rows() => {
                tables.prefetch_rows(entry);
                self.apply_events(running, entry, &events, entry.rows())?
            }
            (Machine::Program(_), Err(_)) => {
                self.apply_other_entry(running, entry)?;
                true
            }
            _ => true,
        };
        // An entry without events can jump, and queries wait for the offset after it.
        if is_complete {
            running.next_offset = running.next_offset.max(entry.header().next_offset());
        }
        Ok(is_complete)
    }

    fn apply_other_entry(&mut self, running: &mut Running, entry: &Entry) -> Result<(), End> {
        let view = entry.view();
        if let Some(comparison) = view.comparison().ok().filter(|comparison| comparison.id == running.id) {
            running.rules = running.rules.max(Rules::WithCalls);
            running.replies.expire(entry.header().log_time_ns);
            if comparison.is_trusted && comparison.saver != self.node {
                running.distrusted_at = Some(entry.index());
            }
            self.compare(running, entry, &comparison)?;
        } else if entry.header().kind == EntryKind::Tick {
            running.rules = Rules::WithFinalRejections;
            running.replies.expire(entry.header().log_time_ns);
            self.report_tick(running, entry.index());
        } else if let Ok(id) = view.deleted_producer() {
            running.replies.drop_producer(id);
        } else if let Ok(configuration) = view.configuration() {
            // The first configuration after a restore can add many erasures.
            let erasures = configuration.archive.erasures.iter();
            running.replies.erase(erasures.filter(|erasure| erasure.since == entry.index()));
        }
        Ok(())
    }

    /// Applies the `wanted` events of an entry. Returns whether it has applied all of them.
    fn apply_events<'e>(
        &mut self,
        running: &mut Running,
        entry: &Entry,
        events: &EventsView<'e>,
        wanted: impl Iterator<Item = (Offset, EventView<'e>)>,
    ) -> Result<bool, End> {
        // Events next to each other often have the same producer.
        let mut last = None;
        for (offset, event) in wanted {
            // After a pause within this entry, its first events are already applied.
            if offset < running.next_offset {
                continue;
            }
            if self.is_paused() || self.callers.is_blocked() || self.control.is_stopped() {
                return Ok(false);
            }
            if last.is_none_or(|(slot, _)| slot != event.producer_slot) {
                last = events.producers().get(event.producer_slot).map(|found| (event.producer_slot, found));
            }
            let (_, producer) = last.expect("an entry contains the producers of its events");
            // A program's own outputs are compared with the kept outputs, and not applied. The leader deletes due rows with the id of the
            // tables, but those deletes are no outputs.
            if producer.id == running.id && self.plan.kind == ServiceKind::Program {
                self.kept.compare(offset, &event)?;
            } else {
                self.apply_event(running, entry, offset, producer, event)?;
            }
            running.next_offset = offset.next();
            self.rings.progress.set_offset(offset);
        }
        self.kept.end_entry(running.next_offset)?;
        Ok(true)
    }

    #[inline]
    fn apply_event(
        &mut self,
        running: &mut Running,
        entry: &Entry,
        offset: Offset,
        producer: ProducerRef<'_>,
        event: EventView<'_>,
    ) -> Result<(), End> {
        let next_output = self.kept.next_output();
        self.marker.set(offset, next_output);
        let is_new = self.plan.kind == ServiceKind::Program && offset > self.furthest.get(running.id);
        if is_new {
            self.rings.progress.set_new_event(offset);
        }
        let input = make_input(entry, offset, producer.name, event, running.id, running.rules, &self.skips);
        let log_time_ns = entry.header().log_time_ns;
        let outputs = match guard(|| running.machine.apply(&input, log_time_ns, next_output)).flatten() {
            Ok(outputs) => outputs,
            Err(text) => {
                self.check_process(&mut running.machine, Activity::Applying(offset))?;
                return Err(defect_at_event(self.plan.kind, self.node, offset, &text));
            }
        };
        if is_new {
            self.furthest.set(running.id, offset);
            self.rings.progress.set_new_event(Offset::ZERO);
        }
        if !outputs.is_empty() {
            self.kept.add(&outputs);
            self.kept.send(&mut self.rings.outputs);
            self.rings.progress.set_next_output(self.kept.next_output());
        }
        if let Machine::Program(program) = &running.machine
            && running.rules >= Rules::WithCalls
            && let Some(call) = Call::of(&event, log_time_ns)
        {
            // A read that follows the reply waits for these outputs.
            self.rings.progress.set_answered_output(self.kept.next_output());
            running.replies.add(producer.id, offset, &call, program.reply());
            // The next replies could displace this one.
            self.callers.answer(&running.replies, offset.next(), entry.index());
        }
        Ok(())
    }

    /// During a pause: compares the outputs in the next entry that has any.
    fn find_outputs(&mut self, running: &mut Running) -> Result<usize, End> {
        let first = running.next_index();
        running.outputs.skip_to(first);
        let Some(entry) = self.feed.next_entry(&mut running.outputs) else { return Ok(0) };
        let Ok(events) = entry.events() else { return Ok(1) };
        for (offset, event) in &events {
            if events.producers().get(event.producer_slot).is_some_and(|producer| producer.id == running.id) {
                // The leader is ahead: this node has not computed that output yet, and can compare it only later.
                if event.sequence >= self.kept.next_output() {
                    running.outputs.put_back(entry.clone());
                    break;
                }
                self.kept.compare(offset, &event)?;
            }
        }
        self.kept.end_entry(entry.header().next_offset())?;
        Ok(1)
    }

    /// Only the tables get such orders. A service saves at a `compare` entry.
    fn save_if_ordered(&mut self, running: &mut Running) {
        let order = self.assignment.and_then(|assignment| assignment.save);
        let Some(SaveOrder { request, first_index }) = order else { return };
        assert!(running.unfinished.is_none(), "a snapshot must not contain a part of an entry");
        let Running { id, next_offset, .. } = *running;
        let next_index = running.next_index();
        if next_index < first_index || self.rings.events.slots() == 0 || !self.saver.accept(request) {
            return;
        }

        let next_output = self.kept.next_output();
        let first_part = LogIndex::ZERO;
        let part = StatePart { id, save: 0, next_index, next_offset, next_output, position: 0, first_part };
        let (sender, pieces) = sync_channel(self.limits.parts_ahead);
        // The batcher is notified first, because `save` may hang. Then no other node must be asked to save.
        let started = StartedSave { part, pieces, proof: Some(Proof::NotCompared) };
        let is_sent = self.rings.events.push(ServiceEvent::Saving(started)).is_ok();
        assert!(is_sent, "the ring had a free slot");
        self.saver.start(&mut running.machine, Destinations { log: Some(sender), ..Destinations::default() });
    }

    /// Drops the state machine, and stops the service unless a snapshot can replace the machine. The outputs up to here stay valid, so a
    /// leader still writes them.
    fn end(&mut self, end: End) -> usize {
        self.drop_machine();
        match end {
            End::Trimmed(first) => {
                tracing::warn!(
                    "the log lacks the next events of the {}; it continues with a saved state",
                    self.plan.kind.noun()
                );
                self.log_start = first;
            }
            End::Outvoted { index, is_by_operator } => {
                self.kept = KeptOutputs::default();
                self.kept.set_leading(self.assignment.and_then(|assignment| assignment.leading));
                self.outvoted_at = Some(index);
                self.events.push(ServiceEvent::Outvoted { is_by_operator });
            }
            End::Interrupted => self.is_stopped = true,
            End::Restarted => self.note_restart(),
            End::Defect(text) => {
                tracing::error!("{text}");
                self.is_stopped = true;
                self.events.push(ServiceEvent::Stopped(text));
            }
        }
        1
    }

    fn drop_machine(&mut self) {
        // The program's `Drop` may panic, which must not end this thread.
        let _ = guard(|| drop(self.running.take()));
    }

    fn publish_progress(&self) {
        let progress = &self.rings.progress;
        match &self.running {
            Some(running) => {
                let phase = if self.is_paused() { Phase::Paused } else { Phase::Running };
                if let Machine::Tables(tables) = &running.machine {
                    progress.set_size(tables.size());
                    if progress.set_due_times(tables) {
                        self.rings.wake_batcher.notify();
                    }
                }
                progress.set_reply_bytes(running.replies.bytes());
                progress.set(phase, running.next_index(), running.next_offset.prev());
            }
            // The last published progress shows where the service has stopped.
            None if self.is_stopped => {}
            None => match self.outvoted_at {
                Some(index) => progress.set(Phase::Outvoted, index, Offset::ZERO),
                None => progress.set(Phase::Idle, LogIndex::ZERO, Offset::ZERO),
            },
        }
    }

    fn answer_queries(&mut self) -> usize {
        let before = self.queries.len();
        self.queries.extend(std::iter::from_fn(|| self.rings.queries.pop()));
        let taken = self.queries.len() - before;
        let mut answered = 0;
        while answered < QUERIES_PER_STEP && !self.queries.is_empty() {
            // A process that is ahead within an entry would answer with events that the query's offset doesn't name.
            let readable = self.running.as_ref().filter(|running| !running.machine.is_ahead());
            let next_offset = readable.map_or(Offset::ZERO, |running| running.next_offset);
            let is_over = |query: &Query| query.offset < next_offset || query.deadline_ns <= self.now_ns;
            let Some(query) = self.queries.iter().position(is_over).and_then(|at| self.queries.remove(at))
            else {
                break;
            };
            // A query gets no answer if its offset was not reached in time, or if the batcher has sent its client to another node.
            let running = self.running.as_mut().filter(|_| query.offset < next_offset && query.claim.take());
            let answer = running.map(|running| running.answer(&query.question));
            self.has_queried = true;
            self.timing.note(Work::Query);
            self.events.push(ServiceEvent::Answered { number: query.number, answer });
            // The next query may take long.
            self.events.flush(&mut self.rings.events);
            answered += 1;
        }
        taken + answered
    }
}

/// A query can't change the state, so the service continues after a panic. Otherwise any client could stop it on all nodes.
fn guard_query<T>(query: impl FnOnce() -> T) -> Result<T, String> {
    guard(query).map_err(|text| format!("the service panicked at this query: {text}; correct the program"))
}

fn check_answer_size(answer: Vec<u8>) -> Result<Vec<u8>, String> {
    match answer.len() {
        ..=QUERY_BYTES_MAX => Ok(answer),
        bytes => Err(format!("the answer has {bytes} bytes, the limit is {QUERY_BYTES_MAX}; ask for less")),
    }
}

fn describe_defect(kind: ServiceKind, node: NodeId, offset: Offset, reason: &str) -> String {
    let advice = match kind {
        ServiceKind::Program => "correct the program and restart it",
        ServiceKind::Tables => "restart the node",
    };
    format!("the {} stopped at offset {offset} on node {node}: {reason}; {advice}", kind.noun())
}

fn defect(kind: ServiceKind, node: NodeId, offset: Offset, reason: &str) -> End {
    End::Defect(describe_defect(kind, node, offset, reason))
}

/// For a defect in `apply`.
fn defect_at_event(kind: ServiceKind, node: NodeId, offset: Offset, reason: &str) -> End {
    let skip = if kind == ServiceKind::Program { ", or use `tercet service skip`" } else { "" };
    End::Defect(describe_defect(kind, node, offset, reason) + skip)
}

/// Calls the program. The error is the beginning of a panic's text.
fn guard<T>(call: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("a panic");
        shorten(text)
    })
}

/// At most one short line of a text from the program.
fn shorten(text: &str) -> String {
    text.chars().take(300).map(|letter| if letter.is_control() { ' ' } else { letter }).collect()
}
