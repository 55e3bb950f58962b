//! The threads `node` and `log-writer` in `shared` mode. `node` writes entries itself where that is faster than a hand-over
//! (decision 0024). [`Takeover`] keeps the node alive if the disk hangs.

use std::sync::Arc;

use super::clock::OsClock;
use super::runner::Runner;
use super::takeover::Takeover;
use crate::agent::Agent;
use crate::agent::log_writer::LogWriter;
use crate::agent::rings::wake::WakeHandle;
use crate::base::clock::Clock;
use crate::base::net::Readiness;
use crate::base::settings::IdleStrategy;
use crate::entry::Durability;
use crate::log::Disk;
use crate::metrics::{Counter, Counters};

/// Writing more than this to the page cache takes longer than a hand-over.
const INLINE_BYTES_MAX: usize = 64 << 10;
/// The limit for a thread that spins while `log-writer` sleeps. The two may share a core, where a hand-over gains nothing.
const SPINNING_INLINE_BYTES_MAX: usize = 1 << 20;

type Shared<D> = Arc<Takeover<Runner, LogWriter<D, OsClock>>>;

/// When `node` may write.
#[derive(Clone, Copy)]
struct InlinePolicy {
    when_busy: bool,
    when_idle: bool,
    bytes_max: usize,
}

impl InlinePolicy {
    fn new(durability: Durability, [node, writer]: [IdleStrategy; 2]) -> Self {
        let is_memory = durability == Durability::Memory;
        let writer_parks = writer == IdleStrategy::Park;
        let spins_alone = node != IdleStrategy::Park && writer_parks;
        Self {
            // During a flush, a busy thread gains more from its other work.
            when_busy: is_memory,
            when_idle: is_memory || writer_parks,
            bytes_max: if spins_alone { SPINNING_INLINE_BYTES_MAX } else { INLINE_BYTES_MAX },
        }
    }
}

/// Returns the body of `node`, and the agent of `log-writer`. `commands` is notified of the batcher's commands, and wakes
/// nobody. `idle` are the strategies of the two threads.
pub(super) fn share_writer<D: Disk + 'static>(
    node: (Runner, WakeHandle),
    writer: (LogWriter<D, OsClock>, WakeHandle),
    (commands, idle): (WakeHandle, [IdleStrategy; 2]),
    counters: &Counters,
) -> (impl FnOnce() + Send + use<D>, impl Agent + Send + use<D>) {
    let policy = InlinePolicy::new(writer.0.durability(), idle);
    let shared = Arc::new(Takeover::new(node, writer, idle[0] == IdleStrategy::Spin));
    let takeovers = counters.register("log_writer_takeovers");
    let agent = WriterThread { shared: Arc::clone(&shared), takeovers, deadline_ns: None, is_stalled: false };
    (move || run_node(&shared, &commands, policy), agent)
}

fn run_node<D: Disk>(shared: &Shared<D>, commands: &WakeHandle, policy: InlinePolicy) {
    let mut wants_to_write = |has_waited: bool| {
        let has_commands = commands.take_notification();
        let may_write = if has_waited { policy.when_idle } else { policy.when_busy };
        if has_commands && !may_write {
            shared.wake_writer();
        }
        has_commands && may_write
    };
    while shared.with_agents(|runner| runner.run_until(&mut wants_to_write)) == Some(true) {
        let now_ns = OsClock.now_ns();
        shared.write_or_wake(
            now_ns,
            |writer| writer.can_write_inline(policy.bytes_max, now_ns),
            |writer| writer.write_inline(policy.bytes_max, now_ns),
        );
    }
}

struct WriterThread<D: Disk> {
    shared: Shared<D>,
    takeovers: Counter,
    deadline_ns: Option<u64>,
    is_stalled: bool,
}

impl<D: Disk> Agent for WriterThread<D> {
    fn name(&self) -> &'static str {
        "log-writer"
    }

    fn do_work(&mut self, now_ns: u64, _readiness: &[Readiness]) -> usize {
        let mut work = 0;
        let mut has_taken_over = false;
        let look_ns = self.shared.watch(
            now_ns,
            |writer| {
                work = writer.do_work(now_ns, &[]);
                self.deadline_ns = writer.next_deadline_ns();
                self.is_stalled = writer.is_stalled();
            },
            |runner| {
                self.takeovers.increment();
                has_taken_over = true;
                runner.run_until(&mut |_| self.shared.is_node_back());
            },
        );
        // Each write of `node` moves the writer's own deadline, so that one would wake this thread in vain.
        self.deadline_ns = look_ns.or(self.deadline_ns);
        work + usize::from(has_taken_over)
    }

    fn next_deadline_ns(&self) -> Option<u64> {
        self.deadline_ns
    }

    fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    fn on_close(&mut self) {
        self.shared.close(Runner::close, LogWriter::on_close);
    }
}
