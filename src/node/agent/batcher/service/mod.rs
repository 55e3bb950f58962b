//! A service, as the batcher sees it: that of the program, or the tables. Every node takes part, also one without a service of its
//! own: it may lead.
//!
//! The state machine runs on its own thread, and can be slow or fail, so the batcher never waits for it. Each node reports the condition
//! of its service to all others. The log can be trimmed only up to a snapshot. Snapshots are stored in the log, in parts, so
//! they need no replication, repair or backup of their own. [`Services`] has the batcher's state for one kind of service.
//!
//! | file | work |
//! |---|---|
//! | `local.rs` | feeds this node's service, and finds out its condition |
//! | `queries.rs` | queries that wait for it |
//! | `save.rs` | sends the parts of a state to the leader |
//! | `space.rs` | what a save needs and frees on the disks |
//! | `leading.rs` | as leader: opens the service, chooses who saves, and passes leadership to a working service |
//! | `rounds.rs` | as leader: decides when the nodes compare their states |
//! | `votes.rs`, `verdict.rs` | exchange and count the votes of a comparison |
//! | `ticks.rs` | compares the replies, twice a second |
//! | `reads.rs` | as leader: when a read sees the outputs of answered calls |
//! | `orders.rs` | as leader: checks the orders of operators |
//! | `calls.rs` | as leader: refuses calls that the service can't answer |
//!
//! This file changes [`Services`] and its counters. It also sends reports to peers, replies to queries, and the service's *assignment*: the
//! last snapshot, whether this node leads, and whether to take a snapshot.

mod calls;
mod leading;
mod local;
mod orders;
mod queries;
mod reads;
mod rounds;
mod save;
mod space;
mod ticks;
mod verdict;
mod votes;

pub use self::reads::OutputWait;
pub use self::rounds::NotDone;
pub use self::space::LogClaim;

use std::collections::VecDeque;

use tercet_core::base::clock::{NS_PER_MS, NS_PER_S};
use tercet_core::base::ids::{COUNTER_MAX, LogIndex, NodeId, Offset};
use tercet_core::base::service::{ServiceCondition, ServiceKind};
use tercet_core::base::status::{StatusText, TextKind};
use tercet_core::entry::{Comparison, Entry, EntryKind, StatePart};
use tercet_core::metrics::{Counter, Counters};
use tercet_core::protocol::client::{QueryOutcome, ServerMessage};

use self::leading::{SaveSchedule, TransferSchedule};
use self::local::LocalService;
use self::reads::EarlierCalls;
use self::rounds::RoundSchedule;
use self::save::SnapshotPart;
use self::ticks::Ticks;
use self::votes::Votes;
use super::context::Context;
use super::members::Members;
use super::peers::{PeerService, Peers};
use super::retention::Boundaries;
use crate::agent::connections::access::LimitedClient;
use crate::agent::counters::{ProgramCounters, TablesCounters};
use crate::agent::pace::Deadline;
use crate::agent::rings::commands::ReplyTo;
use crate::agent::service::{LocalParts, Question, ServiceLimits};
use crate::protocol::peer::{Report, ServiceReport};
use crate::stream::{Producers, StoredService};

/// The condition is checked at most this often, and at least once in five such intervals.
const UPDATE_EVERY_NS: u64 = 10 * NS_PER_MS;
const REPORT_EVERY_NS: u64 = NS_PER_S;
/// An older report of a peer doesn't count.
const REPORT_AGE_NS_MAX: u64 = 3 * REPORT_EVERY_NS;
/// The maximum number of snapshot parts that wait at the leader. It drops further parts. The saver sends them again.
const PARTS_MAX: usize = 128;

struct ServiceCounters {
    condition: Counter,
    offset: Counter,
    /// 1 until the service has applied what was committed at the start.
    is_starting: Counter,
    /// The first entry that the last valid snapshot doesn't contain, or 0 if the cluster has no service.
    saved_at: Counter,
    saved_offset: Counter,
    saved_bytes: Counter,
    /// 1 if the service has stopped at an event that the last valid snapshot already contains.
    has_later_state: Counter,
    /// 0 unless this node saves.
    saving_ms: Counter,
    outputs_waiting_ms: Counter,
    states_saved: Counter,
    parts_sent_again: Counter,
    transfers: Counter,
    /// An [`Agreement`](tercet_core::base::service::Agreement).
    agreement: Counter,
    was_outvoted: Counter,
    comparisons: Counter,
    restarts: Counter,
    /// The slowest entry of the last minute, and its first event.
    slowest_ms: Counter,
    slowest_offset: Counter,
    /// 1 if this node's last snapshot has failed.
    cannot_save: Counter,
    /// The size of the tables, and its limit.
    rows: Counter,
    bytes: Counter,
    bytes_max: Counter,
    /// Rows with a due time.
    timers: Counter,
}

impl ServiceCounters {
    fn new(kind: ServiceKind, counters: &Counters) -> Self {
        // Both kinds run the same code, but each shows only the counters of its own group.
        let hidden = Counters::new();
        let (program, tables) = match kind {
            ServiceKind::Program => (ProgramCounters::new(counters), TablesCounters::new(&hidden)),
            ServiceKind::Tables => (ProgramCounters::new(&hidden), TablesCounters::new(counters)),
        };
        let choose = |of_program, of_tables| match kind {
            ServiceKind::Program => of_program,
            ServiceKind::Tables => of_tables,
        };
        Self {
            condition: choose(program.service_condition, tables.tables_condition),
            offset: choose(program.service_offset, tables.tables_offset),
            is_starting: choose(program.service_is_starting, tables.tables_is_starting),
            saved_at: program.service_saved_at,
            saved_offset: choose(program.service_saved_offset, tables.tables_saved_offset),
            saved_bytes: choose(program.service_saved_bytes, tables.tables_saved_bytes),
            has_later_state: program.service_has_later_state,
            saving_ms: choose(program.service_saving_ms, tables.tables_saving_ms),
            outputs_waiting_ms: program.service_outputs_waiting_ms,
            states_saved: choose(program.service_states_saved, tables.tables_states_saved),
            parts_sent_again: choose(program.service_parts_sent_again, tables.tables_parts_sent_again),
            transfers: choose(program.service_transfers, tables.tables_transfers),
            agreement: program.service_agreement,
            was_outvoted: program.service_was_outvoted,
            comparisons: program.service_comparisons,
            restarts: program.service_restarts,
            slowest_ms: program.service_slowest_ms,
            slowest_offset: program.service_slowest_offset,
            cannot_save: program.service_cannot_save,
            rows: tables.tables_rows,
            bytes: tables.tables_bytes,
            bytes_max: tables.tables_bytes_max,
            timers: tables.timers,
        }
    }
}

/// The other parts of the batcher, which the service can read but not change.
pub struct View<'a> {
    pub kind: ServiceKind,
    pub cx: &'a Context,
    pub producers: &'a Producers,
    pub members: &'a Members,
    pub peers: &'a Peers,
    pub boundaries: &'a Boundaries,
    /// The last entry that this node knows to be committed, if it has a leader.
    pub known_commit: Option<LogIndex>,
}

impl View<'_> {
    fn stored(&self) -> Option<StoredService<'_>> {
        self.producers.stored(self.kind)
    }

    fn lacks_state(&self) -> bool {
        service_start(self.kind, self.producers, self.boundaries) < self.boundaries.log_start().index
    }

    /// The last committed entry, if the current leader has confirmed it.
    fn confirmed_commit(&self) -> Option<LogIndex> {
        let applied = self.cx.log.applied().index;
        let is_current = self.cx.raft.term_at(applied) == Some(self.cx.raft.term());
        self.known_commit.filter(|_| is_current).map(|commit| commit.max(applied))
    }
}

/// The log must keep this entry and all later ones for the service.
pub fn service_start(kind: ServiceKind, producers: &Producers, boundaries: &Boundaries) -> LogIndex {
    // The tables begin at their own entry, which no trim can pass before it is committed.
    match (producers.stored(kind), producers.find_service().filter(|_| kind == ServiceKind::Program)) {
        // The entry that opens the service isn't committed yet. That service begins at the log's start, so nothing may be trimmed.
        (stored, Some(newest)) if stored.is_none_or(|stored| stored.id != newest.id) => {
            boundaries.log_start().index
        }
        // Without a service, the highest index sets no bound.
        (stored, _) => stored.map_or(LogIndex(COUNTER_MAX), |stored| stored.saved.next_index),
    }
}

/// Whose state a part belongs to.
pub fn kind_of(part: &StatePart, producers: &Producers) -> ServiceKind {
    match producers.stored(ServiceKind::Tables) {
        Some(tables) if tables.id == part.id => ServiceKind::Tables,
        _ => ServiceKind::Program,
    }
}

pub struct Services {
    kind: ServiceKind,
    /// False for tables before their first entry. Until then they cost nothing.
    is_used: bool,
    limits: ServiceLimits,
    /// `None`: this node runs no service of this kind.
    local: Option<LocalService>,
    /// This node's last report. It is sent when the condition, the saver or the request changes, and again at `next_report_ns`.
    report: ServiceReport,
    next_report_ns: u64,
    next_update_ns: u64,
    saves: SaveSchedule,
    transfers: TransferSchedule,
    rounds: RoundSchedule,
    votes: Votes,
    ticks: Ticks,
    earlier_calls: Option<EarlierCalls>,
    /// Callers wait for a leader whose service works.
    has_refused_calls: bool,
    /// This leader was outvoted. Its program is wrong, also after it has loaded the majority's state.
    must_step_down: bool,
    /// As leader: parts that wait for capacity.
    parts: VecDeque<SnapshotPart>,
    counters: ServiceCounters,
}

impl Services {
    pub fn new(kind: ServiceKind, limits: ServiceLimits, counters: &Counters) -> Self {
        Self {
            kind,
            is_used: kind == ServiceKind::Program,
            limits,
            local: None,
            report: ServiceReport::default(),
            next_report_ns: 0,
            next_update_ns: 0,
            saves: SaveSchedule::default(),
            transfers: TransferSchedule::default(),
            rounds: RoundSchedule::default(),
            votes: Votes::default(),
            ticks: Ticks::default(),
            earlier_calls: None,
            has_refused_calls: false,
            must_step_down: false,
            parts: VecDeque::new(),
            counters: ServiceCounters::new(kind, counters),
        }
    }

    pub fn deadline_ns(&self) -> Option<u64> {
        let update_ns = self.next_update_ns + 4 * UPDATE_EVERY_NS;
        let save = self.local.as_ref().filter(|_| self.is_used)?.save.as_ref();
        Some(save.and_then(save::Save::deadline_ns).map_or(update_ns, |save_ns| save_ns.min(update_ns)))
    }

    /// Whether the cluster has this kind of service, or could begin it at any time.
    pub const fn is_used(&self) -> bool {
        self.is_used
    }

    /// Notices when the tables begin, by an entry or a checkpoint.
    pub fn update_use(&mut self, producers: &Producers) {
        self.is_used = self.is_used || producers.stored(self.kind).is_some();
    }

    /// The entry was applied.
    pub fn note_applied(&mut self, entry: &Entry, producers: &Producers, cx: &Context) {
        self.update_use(producers);
        if !self.is_used {
            return;
        }
        let is_part = entry.header().kind == EntryKind::ServiceState;
        let part = is_part.then(|| entry.view().state_part().ok()).flatten().map(|(part, _)| part);
        let part = part.filter(|part| kind_of(part, producers) == self.kind);
        self.saves.note_applied(entry, part.as_ref(), cx.now_ns + self.limits.save_pause_ns);
        if part.is_some_and(|part| part.is_last()) {
            self.counters.states_saved.increment();
            self.update_soon();
        }
        if self.kind == ServiceKind::Program
            && entry.header().kind == EntryKind::Compare
            && let Ok(comparison) = entry.view().comparison()
        {
            self.votes.begin_round(entry, comparison, cx.now_ns);
            self.counters.comparisons.increment();
            self.update_soon();
        }
        // A configuration can have a skip.
        if entry.header().kind == EntryKind::Configuration {
            self.next_update_ns = 0;
        }
        if let Some(local) = &mut self.local {
            local.note_applied(entry, part.as_ref(), self.limits.entries_bytes, cx);
        }
    }

    /// Call this after the commit position is published, because the service reads the entries that it didn't get.
    pub fn send_entries(&mut self, now_ns: u64) {
        if let Some(local) = &mut self.local {
            local.send_entries(self.limits.entries_bytes, now_ns);
        }
    }

    /// Sends the next committed entry before it is applied.
    pub fn send_early(&mut self, entry: &Entry, now_ns: u64) {
        if let Some(local) = &mut self.local {
            local.send_entry(entry.clone(), self.limits.entries_bytes, now_ns);
            local.wake_now();
        }
    }

    /// Drops the state of this node's service, and creates the service again. A process that hangs is killed.
    pub fn restart(&mut self, name: &str) -> Result<(), NotDone> {
        let local = self.local.as_mut().filter(|local| local.name == name);
        local
            .map(LocalService::order_restart)
            .ok_or_else(|| NotDone::Failed(format!("this node runs no service '{name}'")))
    }

    /// Makes the next turn check the condition and send the report, for example because the leader or a connection has changed.
    pub const fn update_soon(&mut self) {
        self.next_update_ns = 0;
        self.next_report_ns = 0;
        self.votes.report_soon();
    }

    /// Queues a part of a snapshot, which this node appends as leader.
    pub fn receive_part(&mut self, part: StatePart, bytes: Vec<u8>) {
        if self.parts.len() < PARTS_MAX {
            self.parts.push_back(SnapshotPart { part, bytes });
        }
    }

    /// The name, the version and the problem of this node's service, for a status. They can show what events contain.
    pub fn texts(&self, limited: Option<&LimitedClient>) -> Vec<StatusText> {
        let is_visible = |local: &&LocalService| {
            self.kind == ServiceKind::Tables || limited.is_none_or(|client| client.may_read(&local.name))
        };
        let Some(local) = self.local.as_ref().filter(is_visible) else { return Vec::new() };
        let problem = local.problem.as_ref().or(local.save_problem.as_ref()).or(local.copy_problem.as_ref());
        let problem = problem.map_or("", String::as_str);
        let texts = match self.kind {
            ServiceKind::Tables => &[(TextKind::TablesProblem, problem)][..],
            ServiceKind::Program => &[
                (TextKind::ServiceName, &*local.name),
                (TextKind::ServiceVersion, &*local.version),
                (TextKind::ServiceProblem, problem),
            ],
        };
        texts.iter().filter_map(|(kind, text)| StatusText::new(*kind, text)).collect()
    }

    /// Gives this node a service. `at_start` is the last entry that is known to be committed.
    pub fn set_local(&mut self, parts: LocalParts, at_start: LogIndex, log_end: LogIndex) {
        self.votes.log_end_at_start = log_end;
        // Tables that haven't begun get no entry to wait for. So the node stays ready when they begin later.
        self.local = Some(LocalService::new(self.kind, parts, self.is_used.then_some(at_start)));
        self.counters.is_starting.set(self.is_used.into());
    }

    /// The condition of this node's service.
    pub const fn report(&self) -> &ServiceReport {
        &self.report
    }

    /// Why this node's service has stopped, or can't begin.
    pub fn problem(&self) -> Option<&str> {
        self.local.as_ref().and_then(|local| local.problem.as_deref())
    }

    /// The node that the newest comparison has asked for a snapshot, or else the one in this node's report.
    pub fn saver(&self) -> Option<NodeId> {
        let asked = self.votes.round.as_ref().map(|round| round.comparison).filter(Comparison::is_stored);
        asked.map(|comparison| comparison.saver).or(self.report.saver)
    }

    /// Whether this node saves at less than the pace of the events.
    pub fn has_slow_save(&self) -> bool {
        self.local
            .as_ref()
            .and_then(|local| local.save.as_ref())
            .is_some_and(|save| save.pace.deadline > Deadline::SNAPSHOT_WITH_LITTLE_SPACE)
    }

    /// Whether it is time to check the condition again.
    pub const fn begin_update(&mut self, now_ns: u64) -> bool {
        let is_due = now_ns >= self.next_update_ns;
        if is_due {
            self.next_update_ns = now_ns + UPDATE_EVERY_NS;
        }
        is_due
    }

    /// Sends the service its assignment, and sets the gauges of the snapshot. Returns the first event that no node's service has applied.
    pub fn finish_update(&mut self, view: &View<'_>) -> Offset {
        self.send_assignment(view);
        let stored = view.stored();
        let counters = &self.counters;
        counters.agreement.set(self.votes.agreement as u64);
        counters.saved_at.set(stored.map_or(0, |stored| stored.saved.next_index.0));
        // `first_part` is zero until the service has its first snapshot.
        let stored = stored.filter(|stored| stored.saved.first_part > LogIndex::ZERO);
        counters.saved_offset.set(stored.map_or(0, |stored| stored.next_offset.prev().0));
        counters.saved_bytes.set(stored.map_or(0, |stored| stored.saved.bytes));
        self.reports(view).map(|(_, report)| report.offset).max().unwrap_or_default().next()
    }

    pub fn send_report(&mut self, report: ServiceReport, peers: &mut Peers, cx: &Context) {
        let last = std::mem::replace(&mut self.report, report);
        // The vote goes first. Otherwise this node would seem to have passed a comparison without one.
        if self.kind == ServiceKind::Program {
            self.send_vote(peers, cx);
            self.ticks.send(peers, cx);
        }
        let Self { report, next_report_ns, .. } = self;
        let has_changed =
            (last.condition, last.saver, last.request) != (report.condition, report.saver, report.request);
        if has_changed || (cx.now_ns >= *next_report_ns && *report != ServiceReport::default()) {
            *next_report_ns = cx.now_ns + REPORT_EVERY_NS;
            for slot in 0..peers.len() {
                let report = match self.kind {
                    ServiceKind::Program => Report::Service(Box::new(report.clone())),
                    ServiceKind::Tables => Report::Tables(Box::new(report.clone())),
                };
                peers.report(slot, report, cx);
                let program = self.local.as_ref().filter(|_| self.kind == ServiceKind::Program);
                if let Some(local) = program.filter(|_| peers[slot].has_current_protocol()) {
                    peers.report(slot, Report::ServiceVersion { checksum: local.version_checksum }, cx);
                }
            }
        }
    }

    /// This node and the connected members, as far as they run a service.
    fn reports<'a>(&'a self, view: &View<'a>) -> impl Iterator<Item = (NodeId, &'a ServiceReport)> {
        let View { cx, peers, members, .. } = *view;
        let peers = peers.iter().filter(|peer| members.is_linked(peer)).filter_map(|peer| {
            let PeerService { report, received_ns } = peer.services[self.kind as usize].as_ref()?;
            (cx.now_ns < received_ns + REPORT_AGE_NS_MAX).then_some((peer.id(), &**report))
        });
        let all = std::iter::once((cx.settings.node_id, &self.report)).chain(peers);
        all.filter(|(_, report)| report.condition != ServiceCondition::None)
    }

    /// The first entry that the slowest working service needs.
    pub fn first_needed(&self, view: &View<'_>) -> Option<LogIndex> {
        use ServiceCondition::{Behind, Loading, Paused, Running};
        let reports = self.reports(view).map(|(_, report)| report);
        let working =
            reports.filter(|report| matches!(report.condition, Loading | Running | Paused | Behind));
        working.map(|report| report.index).filter(|index| *index > LogIndex::ZERO).min()
    }

    /// Why the consumer with this name can't be deleted: its service would begin again.
    pub fn obstacle_to_deletion(&self, name: &str, view: &View<'_>) -> Option<String> {
        view.producers.find_service().filter(|service| service.name == name)?;
        let runs =
            |report: &ServiceReport| report.name == name && report.condition != ServiceCondition::LacksState;
        if let Some((node, _)) = self.reports(view).find(|(_, report)| runs(report)) {
            return Some(format!(
                "it is a service, and node {node} runs it; first restart all nodes without it"
            ));
        }
        let raft = &view.cx.raft;
        let is_linked = |node| view.peers.find(node).is_some_and(|peer| view.members.is_linked(peer));
        let answers = |node| node == raft.id() || (is_linked(node) && raft.was_heard_lately(node));
        let node = raft.membership().members().find(|node| !answers(*node))?;
        Some(format!(
            "it is a service, and node {node} does not answer; first start that node without it, or remove the node"
        ))
    }

    pub fn query(
        &mut self,
        reply_to: ReplyTo,
        name: &str,
        offset: Offset,
        question: Question,
        producers: &Producers,
        cx: &mut Context,
    ) {
        let node = cx.settings.node_id;
        let is_misnamed = producers.stored(self.kind).is_some_and(|stored| stored.name != name);
        let text = match &mut self.local {
            _ if is_misnamed => {
                format!("the cluster's service is not '{name}'; `tercet status` shows its name")
            }
            None => format!("node {node} runs no service; ask a node that runs '{name}'"),
            Some(local) if local.name != name => {
                format!("node {node} runs another service than '{name}'; `tercet status` shows its name")
            }
            Some(local) => match local.query(reply_to, offset, question, cx) {
                Ok(()) => return,
                Err(text) => text,
            },
        };
        let request_id = reply_to.request_id;
        let text = &text[..];
        // A wrong name fails on every node. After any other problem, another node may be able to answer.
        let outcome =
            if is_misnamed { QueryOutcome::Failed { text } } else { QueryOutcome::Unavailable { text } };
        cx.answer(reply_to.connection, &ServerMessage::QueryReply { request_id, outcome });
    }
}

/// Whether the service has stopped before the last valid snapshot, and could continue from it. A service that failed to load that snapshot
/// has stopped at it, not before it.
fn has_later_state(report: &ServiceReport, stored: &StoredService<'_>) -> bool {
    report.condition == ServiceCondition::Stopped
        && stored.next_offset > report.offset.next()
        && stored.saved.next_index > report.index
}
