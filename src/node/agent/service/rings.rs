//! The messages and rings between a service and the agents. The batcher sends assignments, committed entries and queries. The
//! service returns outputs, answers and snapshots, and asks the reader for entries from the files. Replies go to the dispatcher. The tables
//! use the same types.
//!
//! A service can hang inside the program's code, and would then answer no request for its status. So it publishes its [`Progress`]
//! in atomics, which the batcher reads at any time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::Receiver;

use tercet_core::base::ids::{LogIndex, Offset, ProducerId, Sequence, Term};
use tercet_core::entry::{ClockTimes, DueClock, Entry, EntryKind, Proof, Skips, StatePart};
use tercet_core::metrics::Counter;
use tercet_core::protocol::client::AckRun;

use super::question::{Answer, Question};
use super::timing::Slowest;
use crate::agent::rings::commands::ConnectionId;
use crate::agent::rings::control::CommitTail;
use crate::agent::rings::ring::{RingReceiver, RingSender, WakeHandle, ring};
use crate::log::ReadError;
use crate::protocol::peer::{TickSum, Vote};
use crate::stream::SavedState;
use crate::tables::{Tables, TotalSize};

/// Most queries that wait for the service.
pub const QUERIES_MAX: usize = 1024;

/// Batcher to service: all that it must know of the cluster. Each replaces the one before.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ServiceAssignment {
    pub id: ProducerId,
    pub saved: SavedState,
    pub proof: Proof,
    /// The first event that this state doesn't contain.
    pub next_offset: Offset,
    /// All parts of the snapshot `saved` are in the log at or before this index.
    pub valid_at: LogIndex,
    pub skips: Skips,
    pub log_start: LogIndex,
    pub leading: Option<Leading>,
    pub save: Option<SaveOrder>,
    /// Nobody waits for the votes of comparisons up to this entry.
    pub compares_after: LogIndex,
    /// The service doesn't vote at the entries that were in the log at the node's start. A `save` that crashes would crash again there.
    pub log_end_at_start: LogIndex,
    /// The last entry at which a majority had another state than this node.
    pub outvoted_at: LogIndex,
    /// This leader's tables are full, and have applied this event. They reply with [`ServiceEvent::Rows`].
    pub full_at: Option<Offset>,
}

/// This node leads, and writes the outputs. The batcher takes only those that were computed for its present term and skips.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Leading {
    pub term: Term,
    /// The skip that was given last.
    pub last_skip: Offset,
    /// The first output that the log lacked at that time.
    pub first_output: Sequence,
}

/// Batcher to service: calls that are committed.
pub struct AckedCalls {
    pub connection: ConnectionId,
    pub run: AckRun,
    /// If the run has no offsets: its calls are not after this event.
    pub last_offset: Offset,
    /// Repeated calls must not get the replies that this entry drops.
    pub erased_at: LogIndex,
}

/// Service to dispatcher.
pub enum ForCaller {
    Replies {
        connection: ConnectionId,
        run: AckRun,
        /// As in the message `replies`.
        replies: Vec<u8>,
    },
    /// The service can't reply to this number of calls, so the caller must repeat them.
    Redirect { connection: ConnectionId, count: u32 },
}

/// Asks the service for a snapshot that is not compared.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SaveOrder {
    /// The number of the request. Each number starts at most one snapshot.
    pub request: u64,
    /// The snapshot begins only when the service has applied all entries before this index.
    pub first_index: LogIndex,
}

/// Batcher to service.
pub struct Query {
    /// The batcher's number for it.
    pub number: u64,
    /// The query waits until this event is applied.
    pub offset: Offset,
    pub deadline_ns: u64,
    pub question: Question,
    pub claim: Claim,
}

/// Either the service begins a query, or the batcher sends its client to another node. Never both.
#[derive(Clone, Default)]
pub struct Claim(Arc<AtomicBool>);

impl Claim {
    /// True for the first caller.
    pub fn take(&self) -> bool {
        !self.0.swap(true, Ordering::Relaxed)
    }
}

/// The outputs of one event, or a piece of them. They stay in one entry.
#[derive(Clone)]
pub struct ServiceOutputs {
    pub first: Sequence,
    pub count: u16,
    pub bytes: Arc<[u8]>,
}

impl ServiceOutputs {
    pub(super) fn end(&self) -> Sequence {
        self.first.plus(self.count.into())
    }
}

/// From the thread that writes a state to the batcher.
pub enum SavePiece {
    Bytes(Vec<u8>),
    /// The state is complete, or can't be written for this reason.
    End(Result<(), String>),
}

/// The program is about to copy its state, and to write it.
pub struct StartedSave {
    /// The header fields that all parts of this snapshot have in common.
    pub part: StatePart,
    pub pieces: Receiver<SavePiece>,
    /// `None`: a comparison decides whether the snapshot becomes valid.
    pub proof: Option<Proof>,
}

/// Service to batcher.
pub enum ServiceEvent {
    /// Ends a query. Without an answer, the query's time is over.
    Answered {
        number: u64,
        answer: Option<Answer>,
    },
    Saving(StartedSave),
    /// The program is about to copy its state for a comparison.
    Copying,
    /// That copy is written. The text is for the operator.
    Copied {
        problem: Option<String>,
    },
    Voted(Vote),
    Ticked(TickSum),
    /// The build that the service's process has named.
    Version(String),
    /// The service has dropped its state, and begins again from the snapshot.
    Restarted,
    /// The service has dropped its state, for the majority's or for a trusted one.
    Outvoted {
        is_by_operator: bool,
    },
    /// The rows of full tables. The leader accepts puts that make none of them larger.
    Rows(Box<Tables>),
    /// The service has stopped until a restart. The text is for the operator.
    Stopped(String),
}

/// What the service is doing, unless it has stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// It has no state machine.
    Idle,
    Loading,
    Running,
    Paused,
    /// It has dropped its state, and waits for the majority's snapshot.
    Outvoted,
}

/// The values of a [`Progress`] that say where the service is.
#[derive(Clone, Copy)]
pub struct ProgressView {
    pub phase: Phase,
    /// The first entry that is not applied.
    pub next_index: LogIndex,
    /// The last event that is applied.
    pub offset: Offset,
}

/// How far the service is. Only the service writes this, except for `restart_orders`.
#[derive(Default)]
pub struct Progress {
    phase: AtomicU64,
    next_index: AtomicU64,
    offset: AtomicU64,
    next_output: AtomicU64,
    taken_bytes: AtomicU64,
    reply_bytes: AtomicU64,
    answered_output: AtomicU64,
    new_event: AtomicU64,
    slowest_offset: AtomicU64,
    slowest_ns: AtomicU64,
    /// A service that waits for its process takes no assignments, but looks at this count.
    restart_orders: AtomicU64,
    table_rows: AtomicU64,
    table_bytes: AtomicU64,
    due_rows: AtomicU64,
    /// For the log time and for Unix time (`DueClock`): one more than the earliest due time. Zero: no row has such a time.
    first_due: [AtomicU64; 2],
}

impl Progress {
    pub(super) fn set(&self, phase: Phase, next_index: LogIndex, offset: Offset) {
        self.set_offset(offset);
        self.next_index.store(next_index.0, Ordering::Release);
        self.phase.store(phase as u64, Ordering::Release);
    }

    pub(super) fn set_offset(&self, offset: Offset) {
        self.offset.store(offset.0, Ordering::Release);
    }

    pub(super) fn set_next_output(&self, next_output: Sequence) {
        self.next_output.store(next_output.0, Ordering::Relaxed);
    }

    /// The first output that the service has not computed.
    pub fn next_output(&self) -> Sequence {
        Sequence(self.next_output.load(Ordering::Relaxed))
    }

    pub(super) fn set_reply_bytes(&self, bytes: usize) {
        self.reply_bytes.store(bytes as u64, Ordering::Relaxed);
    }

    /// The size of the stored replies.
    pub fn reply_bytes(&self) -> u64 {
        self.reply_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn set_answered_output(&self, next_output: Sequence) {
        self.answered_output.store(next_output.0, Ordering::Release);
    }

    /// The first output after those of the last call that the service has applied.
    pub fn answered_output(&self) -> Sequence {
        Sequence(self.answered_output.load(Ordering::Acquire))
    }

    pub(super) fn set_new_event(&self, offset: Offset) {
        self.new_event.store(offset.0, Ordering::Release);
    }

    /// The event whose `apply` has begun, and has never returned on this node. Zero: there is none.
    pub fn new_event(&self) -> Offset {
        Offset(self.new_event.load(Ordering::Acquire))
    }

    pub(super) fn set_slowest(&self, Slowest { offset, ns }: Slowest) {
        self.slowest_offset.store(offset.0, Ordering::Relaxed);
        self.slowest_ns.store(ns, Ordering::Relaxed);
    }

    pub fn slowest(&self) -> Slowest {
        Slowest {
            offset: Offset(self.slowest_offset.load(Ordering::Relaxed)),
            ns: self.slowest_ns.load(Ordering::Relaxed),
        }
    }

    pub fn order_restart(&self) {
        self.restart_orders.fetch_add(1, Ordering::Release);
    }

    pub(super) fn last_restart_order(&self) -> u64 {
        self.restart_orders.load(Ordering::Acquire)
    }

    pub(super) fn set_size(&self, TotalSize { rows, bytes }: TotalSize) {
        self.table_rows.store(rows, Ordering::Relaxed);
        self.table_bytes.store(bytes, Ordering::Relaxed);
    }

    /// The rows and bytes of tables.
    pub fn size(&self) -> TotalSize {
        let rows = self.table_rows.load(Ordering::Relaxed);
        let bytes = self.table_bytes.load(Ordering::Relaxed);
        TotalSize { rows, bytes }
    }

    /// Publishes the number of due times, and the earliest times. Returns whether a row is due earlier than before.
    pub(super) fn set_due_times(&self, tables: &Tables) -> bool {
        if tables.due_rows() == 0 && self.due_rows() == 0 {
            return false;
        }
        let old = self.first_due();
        let new = tables.first_due();
        let is_earlier = new.iter().any(|due| old.get(due.clock).is_none_or(|old_ns| due.ns < old_ns));
        self.due_rows.store(tables.due_rows(), Ordering::Relaxed);
        for clock in DueClock::ALL {
            let shown = new.get(clock).map_or(0, |ns| ns.saturating_add(1));
            self.first_due[clock as usize].store(shown, Ordering::Relaxed);
        }
        is_earlier
    }

    /// The number of rows with a due time.
    pub fn due_rows(&self) -> u64 {
        self.due_rows.load(Ordering::Relaxed)
    }

    /// The earliest due time of each clock.
    pub fn first_due(&self) -> ClockTimes {
        ClockTimes::from_fn(|clock| self.first_due[clock as usize].load(Ordering::Relaxed).checked_sub(1))
    }

    pub(super) fn note_taken(&self, entry: &Entry) {
        self.taken_bytes.store(self.taken_bytes() + entry.len_bytes() as u64, Ordering::Relaxed);
    }

    pub fn get(&self) -> ProgressView {
        let phases = [Phase::Idle, Phase::Loading, Phase::Running, Phase::Paused, Phase::Outvoted];
        let phase = phases[self.phase.load(Ordering::Acquire) as usize];
        let next_index = LogIndex(self.next_index.load(Ordering::Acquire));
        ProgressView { phase, next_index, offset: Offset(self.offset.load(Ordering::Acquire)) }
    }

    /// The bytes of all entries that the service has taken from the batcher's ring.
    pub fn taken_bytes(&self) -> u64 {
        self.taken_bytes.load(Ordering::Relaxed)
    }
}

/// Which entries a read returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wanted {
    /// The entries that change a state or its stored replies.
    Inputs,
    /// The entries with events of this producer.
    Outputs(ProducerId),
    StateParts,
    All,
}

impl Wanted {
    pub const fn includes(self, kind: EntryKind) -> bool {
        use EntryKind::{Compare, Configuration, DeleteProducer, Events, ServiceState, Tick};
        matches!(
            (self, kind),
            (Self::Inputs, Events | Tick | Compare | Configuration | DeleteProducer)
                | (Self::Outputs(_), Events)
                | (Self::StateParts, ServiceState)
                | (Self::All, _)
        )
    }
}

/// Service to reader.
#[derive(Clone, Copy, Debug)]
pub struct ReadRequest {
    pub wanted: Wanted,
    pub first: LogIndex,
    /// The last entry to read. It is committed, and in the files.
    pub upto: LogIndex,
    /// Approximate limit of the entries that are read.
    pub bytes_max: u64,
}

/// Reader to service.
pub struct ReadReply {
    pub request: ReadRequest,
    pub found: Result<ReadEntries, ReadError>,
}

/// The wanted entries of one read.
pub struct ReadEntries {
    pub entries: Vec<Entry>,
    /// The first index that was not read.
    pub end: LogIndex,
}

/// The batcher's ends.
pub struct BatcherServiceRings {
    /// A push doesn't wake the service, because the tables need not apply each entry at once. The batcher decides when to use `wake`.
    /// Each entry has the time of its commit.
    pub entries: RingSender<(Entry, u64)>,
    pub wake: WakeHandle,
    pub assignments: RingSender<Option<ServiceAssignment>>,
    pub queries: RingSender<Query>,
    /// The batcher's `Context` takes this end.
    pub acked: Option<RingSender<AckedCalls>>,
    pub outputs: RingReceiver<(Leading, ServiceOutputs)>,
    pub events: RingReceiver<ServiceEvent>,
    pub progress: Arc<Progress>,
}

/// What the batcher gets of a service on its node.
pub struct LocalParts {
    pub name: String,
    pub version: String,
    pub rings: BatcherServiceRings,
}

/// The dispatcher's ends.
pub struct DispatcherServiceRings {
    pub replies: RingReceiver<ForCaller>,
    /// The bytes of all replies that the dispatcher has taken.
    pub taken_bytes: Arc<AtomicU64>,
}

/// The service's ends for calls.
pub struct CallerRings {
    pub(super) acked: RingReceiver<AckedCalls>,
    pub(super) replies: RingSender<ForCaller>,
    pub(super) taken_bytes: Arc<AtomicU64>,
}

/// The reader's ends.
pub struct ReaderServiceRings {
    pub requests: RingReceiver<ReadRequest>,
    pub replies: RingSender<ReadReply>,
}

/// The service's ends, except those for entries and calls.
pub struct ServiceRings {
    pub(super) assignments: RingReceiver<Option<ServiceAssignment>>,
    pub(super) queries: RingReceiver<Query>,
    pub(super) outputs: RingSender<(Leading, ServiceOutputs)>,
    pub(super) events: RingSender<ServiceEvent>,
    pub(super) wake_batcher: WakeHandle,
    pub(super) progress: Arc<Progress>,
}

/// The service's ends for entries.
pub struct FeedRings {
    pub(super) entries: RingReceiver<(Entry, u64)>,
    pub(super) requests: RingSender<ReadRequest>,
    pub(super) replies: RingReceiver<ReadReply>,
    pub(super) commit_tail: CommitTail,
    pub(super) progress: Arc<Progress>,
}

/// All ends that the service's own thread uses.
pub struct RunnerRings {
    pub(super) rings: ServiceRings,
    pub(super) feed: FeedRings,
    pub(super) callers: CallerRings,
}

/// The ends for each thread.
pub struct AllServiceRings {
    pub of_batcher: BatcherServiceRings,
    pub of_reader: ReaderServiceRings,
    pub of_dispatcher: DispatcherServiceRings,
    pub of_runner: RunnerRings,
}

/// Wakes the agents that a service sends to.
pub struct AgentWakes {
    pub batcher: WakeHandle,
    pub reader: WakeHandle,
    pub dispatcher: WakeHandle,
}

/// Makes the rings of a service. The handle `service` wakes its thread.
pub fn service_rings(agents: AgentWakes, service: WakeHandle, commit_tail: CommitTail) -> AllServiceRings {
    let AgentWakes { batcher, reader, dispatcher } = agents;
    let progress = Arc::new(Progress::default());
    let (acked_out, acked) = ring(8192, service.clone(), Counter::detached());
    let (for_callers, from_service) = ring(4096, dispatcher, Counter::detached());
    let taken_bytes = Arc::<AtomicU64>::default();
    let of_dispatcher =
        DispatcherServiceRings { replies: from_service, taken_bytes: Arc::clone(&taken_bytes) };
    let callers = CallerRings { acked, replies: for_callers, taken_bytes };
    let (entries_out, entries) = ring(4096, WakeHandle::none(), Counter::detached());
    let (assignments_out, assignments) = ring(16, service.clone(), Counter::detached());
    let (queries_out, queries) = ring(QUERIES_MAX, service.clone(), Counter::detached());
    let (outputs, outputs_in) = ring(8192, batcher.clone(), Counter::detached());
    let (events, events_in) = ring(64, batcher.clone(), Counter::detached());
    let (requests, requests_in) = ring(4, reader, Counter::detached());
    let (replies_out, replies) = ring(4, service.clone(), Counter::detached());
    let of_batcher = BatcherServiceRings {
        entries: entries_out,
        wake: service,
        assignments: assignments_out,
        queries: queries_out,
        acked: Some(acked_out),
        outputs: outputs_in,
        events: events_in,
        progress: Arc::clone(&progress),
    };
    let feed = FeedRings { entries, requests, replies, commit_tail, progress: Arc::clone(&progress) };
    let own = ServiceRings { assignments, queries, outputs, events, wake_batcher: batcher, progress };
    let of_reader = ReaderServiceRings { requests: requests_in, replies: replies_out };
    AllServiceRings {
        of_batcher,
        of_reader,
        of_dispatcher,
        of_runner: RunnerRings { rings: own, feed, callers },
    }
}
