//! Programs that use the real client through its public API. They crash, and start again after each error.

mod archive;
mod call;
mod cluster_id;
mod consume;
pub(super) mod draw;
mod erase;
mod gateway;
mod history;
mod kafka;
mod kafka_admin;
pub(super) mod loss;
mod machine;
mod publish;
mod read;
mod subscribe;
mod table;
mod tap;
mod time;
mod topic_changes;
mod transaction;

use std::cell::{Ref, RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use self::gateway::Sockets;
use self::machine::{Machine, Process};
use super::invariants::tables::History;
use super::net::{Causes, Host, SharedWorld};
use super::node::client_address;
use super::report::Violation;
use super::workload::Fact;
use crate::sim::workload::FailureCounts;
use tercet::base::clock::NS_PER_MS;
use tercet::base::ids::{Epoch, NodeId, Offset, ProducerId, Term};
use tercet::base::prng::Prng;
use tercet::{Cluster, Consumer, Error};

const TIMEOUT: Duration = Duration::from_secs(5);
/// A program that has stopped looks this often whether it should start again.
const STOPPED_NS: u64 = 100 * NS_PER_MS;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Kind {
    #[default]
    Publisher,
    Caller,
    /// A subscriber of the node with the program's number.
    Subscriber,
    /// One of two programs of a consumer. Sometimes it crashes, or one of its requests is lost.
    Consumer,
    /// It stands by while another program has the consumer.
    Standby,
    Shared,
    /// A consumer that uses `next`.
    Reader {
        is_shared: bool,
    },
    /// It writes and reads a table.
    Table,
    Watcher,
    /// It commits transactions.
    Teller,
    /// A consumer with a state.
    State {
        is_shared: bool,
    },
    /// It lets rows expire, and delays and cancels events.
    Timers,
    /// A consumer that delays events.
    Reminder,
    Lock,
    /// It changes the rules of the archive.
    Keeper,
    /// It erases events all the time.
    Eraser,
    /// It reads kept topics from old offsets.
    Historian,
    /// It erases rows, and then watches them.
    RowEraser,
    /// It erases rows that a consumer has, and then searches for their data.
    HeldRowEraser,
    /// It erases rows and timers, and leaves their deletes to the leader.
    TimerEraser,
    /// A consumer whose program adds and drops a topic.
    TopicChanger,
    /// It erases while snapshots of a large row are written.
    SnapshotEraser,
    /// It reads events that the cluster then loses.
    LossReader,
    /// It checks that reads by time fail at wrong clocks.
    ClockChecker,
    /// It names a cluster id in its list of servers.
    IdChecker,
    /// The numbers of these three are their places: of the gateway, or of the topic.
    Gateway,
    KafkaProducer,
    KafkaGroup,
    /// It creates and deletes a topic.
    KafkaAdmin,
}

/// A fault of a program.
#[derive(Clone, Copy)]
enum Upset {
    Freeze { ms: u64 },
    Crash,
}

/// The event or the batch that a program handles.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Running {
    /// A set.
    pub partitions: u64,
    /// The first event.
    pub offset: Offset,
    pub until_ns: u64,
    /// When it began, if it is the first one after a takeover.
    pub takeover_ns: Option<u64>,
    /// The program was frozen or cut off meanwhile, so another one may have the partition too.
    pub is_excused: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Errand {
    /// It keeps a row that fills the tables, and tries to change that row.
    Fill,
    /// It keeps [`OCCUPIED_BYTES`] of rows, and puts each two or three times.
    Occupy,
    Read,
}

pub const OCCUPIED_BYTES: u64 = 512 << 10;

/// What the simulation and a program know of each other.
#[derive(Default)]
pub struct Record {
    pub kind: Kind,
    /// That of its producer or consumer in facts. The other partitions follow it.
    number: u16,
    /// It finishes what it has begun, and starts nothing new.
    pub is_stopping: bool,
    pub has_stopped: bool,
    /// The requests of a gateway that get no answer for now.
    outage: Option<gateway::Outage>,
    /// A subscriber no longer ends its subscription.
    pub stays_subscribed: bool,
    /// The last event that it has received.
    pub last_read: Offset,
    /// The time in which it loads its state at a takeover.
    pub takeover_ms: u64,
    /// Its handler never fails, and gives nothing back. A worker dies at some events.
    pub is_reliable: bool,
    /// What a writer of rows does in place of its random calls.
    pub errand: Option<Errand>,
    /// The number of those that it has sent.
    pub dead_letters: u64,
    /// How often a program of a scenario has checked its promise.
    pub checks: u64,
    /// How often it was started.
    starts: u64,
    /// It has its client, and neither ends nor releases it.
    is_working: bool,
    /// The last temporary error.
    obstacle: String,
    /// When a node has last reported the leader.
    news_ns: u64,
    /// The highest term that a node has reported.
    newest_term: Term,
    /// The partition and offset of the event of `next` that it has not finished.
    held: Option<(usize, Offset)>,
    /// The partitions and offsets of all events that a crash would repeat.
    unstored: BTreeSet<(usize, Offset)>,
    /// Each event takes some time.
    pub is_always_busy: bool,
    /// When a node has last sent it entries that were not the newest ones.
    pub catching_up_ns: u64,
    /// The network delays its next request to open, and all later ones.
    pub open_delay_ns: Option<u64>,
    pub running: Option<Running>,
    /// The partitions and offsets of the events that it has begun since the last turn.
    pub started: Vec<(usize, Offset)>,
    /// While it has its consumer: for each partition, the event after the last one that it has begun.
    pub next: Option<BTreeMap<usize, Offset>>,
    /// The partitions of the leader's last reply.
    pub assigned: u64,
    /// Until when the leader gives each partition to nobody else.
    pub leases_ns: BTreeMap<usize, u64>,
    /// Until then the leader counts it as alive, and waits for its event.
    pub alive_until_ns: u64,
    /// Retention has deleted events that it has not read.
    pub is_overtaken: bool,
    /// Each name that it has opened: its number in facts, and the most failures that it has had or requested.
    opened: BTreeMap<(ProducerId, Epoch), (u16, FailureCounts)>,
    /// The most crashes of earlier programs that a leader has reported to it.
    pub reported_crashes: u32,
    /// The event that it has announced in each partition, until the leader answers.
    announced: BTreeMap<usize, Offset>,
    /// The names that it has opened without a position, until the cluster confirms one.
    unplaced: BTreeSet<(ProducerId, Epoch)>,
    /// Since the program's last start, another program has given one of those names its first position.
    has_lost_start: bool,
    /// The position and the attempts of the last request that the cluster has confirmed.
    stored: (Offset, u32),
    /// The last event that it has published.
    pub acknowledged: u64,
    /// All programs with tables share it.
    pub history: Rc<RefCell<History>>,
    /// All gateways and their clients share them.
    pub sockets: Rc<RefCell<Sockets>>,
    /// Its next fault, and the time.
    upset: Option<(u64, Upset)>,
    /// An upset has frozen the program since it last cleared this.
    has_frozen: bool,
    facts: Vec<Fact>,
    violation: Option<Violation>,
}

impl Record {
    /// A gateway stops after its clients.
    fn may_stop(&self) -> bool {
        self.is_stopping && (self.kind != Kind::Gateway || self.sockets.borrow().clients == 0)
    }

    fn fail(&mut self, invariant: &'static str, what: String) {
        self.violation.get_or_insert(Violation::new(invariant, what));
    }

    fn note_error(&mut self, error: &Error, causes: Causes) {
        match *error {
            Error::DeletedUnread { position: asked, first_offset, .. }
            | Error::Trimmed { asked, first_offset } => {
                self.is_overtaken = true;
                self.facts.push(Fact::LogTrimmed { asked: Offset(asked), first: Offset(first_offset) });
            }
            // The leader stores the start of a new consumer as a reset.
            Error::ConsumerReset { .. } if self.has_lost_start => {}
            // A correction of its state has ended it.
            Error::ConsumerFenced { .. } if matches!(self.kind, Kind::State { .. }) => {}
            // A late request of an earlier start can have opened the name again.
            Error::Fenced { .. }
                if matches!(self.kind, Kind::Publisher | Kind::Caller) && self.starts > 1 => {}
            // The cluster forgets a name until it has an event.
            Error::IdentityExpired { .. } if self.acknowledged == 0 => {}
            Error::TooManyProducers { .. } if causes.has_many_names => {}
            Error::ReadFailed { .. } if causes.has_bad_disks => {}
            _ if error.is_temporary() => {}
            _ => self.fail("programs get only possible errors", format!("{:?}: {error:?}", self.kind)),
        }
    }
}

pub struct Program {
    process: Process,
    pub frozen_until_ns: u64,
}

impl Program {
    #[must_use]
    pub fn new(
        (kind, number): (Kind, u16),
        nodes: u16,
        (world, host): (&SharedWorld, Host),
        prng: Prng,
    ) -> Self {
        // After this, the client's warnings don't go to stderr.
        drop(tracing::dispatcher::set_default(&tracing::Dispatch::none()));
        let record = Record { kind, number, ..Record::default() };
        let process = Process::new(Rc::clone(world), host, prng, record, move |machine| {
            supervise(machine, kind, nodes)
        });
        Self { process, frozen_until_ns: 0 }
    }

    #[must_use]
    pub fn record(&self) -> Ref<'_, Record> {
        self.process.machine.record.borrow()
    }

    #[must_use]
    pub fn record_mut(&self) -> RefMut<'_, Record> {
        self.process.machine.record.borrow_mut()
    }

    #[must_use]
    pub fn next_due_ns(&self) -> u64 {
        self.process.next_due_ns().max(self.frozen_until_ns)
    }

    /// It starts again at once.
    pub fn crash(&self) {
        self.process.machine.crash();
    }

    /// Why it has not stopped.
    #[must_use]
    pub fn find_unfinished(&self) -> Option<String> {
        let record = self.record();
        (!record.has_stopped)
            .then(|| format!("{:?} {} waits for replies ({})", record.kind, record.number, record.obstacle))
    }

    /// # Errors
    /// The client has broken a promise.
    pub fn turn(&mut self, now_ns: u64, facts: &mut Vec<Fact>) -> Result<(), Violation> {
        let upset = self.record_mut().upset.take_if(|(at_ns, _)| now_ns >= *at_ns);
        match upset.filter(|_| !self.record().is_stopping) {
            Some((_, Upset::Freeze { ms })) => {
                self.frozen_until_ns = now_ns + ms * NS_PER_MS;
                self.record_mut().has_frozen = true;
            }
            Some((_, Upset::Crash)) => self.crash(),
            None => {}
        }
        if now_ns >= self.frozen_until_ns {
            self.process.turn(now_ns);
        }
        let mut record = self.record_mut();
        facts.append(&mut record.facts);
        record.violation.take().map_or(Ok(()), Err)
    }
}

fn supervise(machine: &Rc<Machine>, kind: Kind, nodes: u16) {
    while machine.restart() {
        let is_stopping = machine.record.borrow().may_stop();
        machine.record.borrow_mut().has_stopped = is_stopping;
        if is_stopping {
            machine.sleep(STOPPED_NS);
            continue;
        }
        machine.record.borrow_mut().starts += 1;
        let mut servers: Vec<_> = (1..=nodes).map(|id| client_address(NodeId(id))).collect();
        servers.rotate_left(machine.between(0, u64::from(nodes) - 1) as usize);
        if kind == Kind::Subscriber {
            servers = vec![client_address(NodeId(machine.record.borrow().number))];
        } else if let Some(server) = machine.only_server() {
            servers = vec![server];
        }
        let cluster = Cluster::at(&servers).expect("the list is valid").with_timeout(TIMEOUT);
        let cluster = cluster.with_system(machine.system());
        let place = usize::from(machine.record.borrow().number);
        let (ended, pause_ms_max) = match kind {
            Kind::Gateway => (gateway::run(machine, &cluster, place), 300),
            Kind::KafkaProducer | Kind::KafkaGroup => {
                (if kind == Kind::KafkaGroup { kafka::read } else { kafka::produce })(machine, place);
                (Ok(()), 1)
            }
            Kind::KafkaAdmin => (kafka_admin::run(machine, &cluster), 1),
            Kind::Publisher => (publish::run(machine, &cluster), 600),
            Kind::Caller => (call::run(machine, &cluster), 600),
            Kind::Subscriber => (subscribe::run(machine, &cluster), 50),
            Kind::Table => (table::write_and_read(machine, &cluster, nodes), 100),
            Kind::Reader { is_shared } => (read::run(machine, &cluster, is_shared), 600),
            Kind::Teller => (transaction::run(machine, &cluster, nodes), 100),
            Kind::Timers => (time::set_timers(machine, &cluster), 100),
            Kind::Reminder => (time::remind(machine, &cluster), 600),
            Kind::Lock => (time::take_turns(machine, &cluster), 100),
            Kind::Keeper => (archive::change_rules(machine, &cluster), 100),
            Kind::Eraser => (archive::erase_often(machine, &cluster, nodes), 100),
            Kind::Historian => (archive::read_history(machine, &cluster), 200),
            Kind::RowEraser => (history::erase_row(machine, &cluster), 100),
            Kind::SnapshotEraser => (erase::erase_during_snapshots(machine, &cluster), 100),
            Kind::HeldRowEraser => (erase::erase_held_rows(machine, &cluster), 100),
            Kind::TimerEraser => (erase::erase_without_deletes(machine, &cluster), 100),
            Kind::TopicChanger => (topic_changes::run(machine, &cluster), 100),
            Kind::LossReader => (loss::read_through_loss(machine, &cluster), 100),
            Kind::ClockChecker => (history::check_clock_steps(machine, &cluster), 100),
            Kind::IdChecker => (cluster_id::check(machine, &servers), 200),
            Kind::Watcher => (table::watch(machine, &cluster), 50),
            Kind::State { is_shared } => (table::count_changes(machine, &cluster, is_shared), 600),
            _ => (consume::run(machine, &cluster), 600),
        };
        let mut record = machine.record.borrow_mut();
        record.running = None;
        record.next = None;
        record.held = None;
        record.unstored.clear();
        // After a crash, the errors of the client mean nothing.
        if let (Err(error), Ok(())) = (ended, machine.check()) {
            record.note_error(&error, machine.causes());
        }
        record.has_lost_start = false;
        let pause_ms = if record.is_stopping { 0 } else { machine.between(1, pause_ms_max) };
        drop(record);
        machine.restart();
        machine.sleep(pause_ms * NS_PER_MS);
    }
}

/// Takes steps until the program should stop, and then flushes. Both are repeated after temporary errors.
fn run_until_stop<C>(
    machine: &Machine,
    client: &mut C,
    mut step: impl FnMut(&mut C) -> Result<(), Error>,
    flush: impl Fn(&mut C) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut result = Ok(());
    while machine.check().is_ok() && result.is_ok() {
        machine.record.borrow_mut().is_working = true;
        let is_stopping = machine.record.borrow().is_stopping;
        match if is_stopping { flush(client) } else { step(client) } {
            Ok(()) if is_stopping => break,
            Err(error) if !error.is_temporary() => result = Err(error),
            Err(error) => machine.record.borrow_mut().obstacle = error.to_string(),
            Ok(()) => {}
        }
    }
    machine.record.borrow_mut().is_working = false;
    result
}

/// Lets other programs continue.
fn release(machine: &Machine, consumer: &mut Consumer) -> Result<(), Error> {
    machine.record.borrow_mut().is_working = false;
    consumer.release()
}
