//! The threads `node` and `log-writer` in `shared` mode. If `node` has nothing else to do, it writes a single entry itself.
//! That saves a wake-up of each thread. [`Takeover`] keeps the node alive if the disk hangs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::clock::OsClock;
use super::runner::Runner;
use super::takeover::Takeover;
use crate::agent::Agent;
use crate::agent::log_writer::LogWriter;
use crate::agent::wake::WakeHandle;
use crate::base::clock::Clock;
use crate::base::net::Readiness;
use crate::log::Disk;
use crate::metrics::{Counter, Counters};

type Shared<D> = Arc<Takeover<Runner, LogWriter<D, OsClock>>>;

/// Notes that the batcher has sent commands to the log writer, and wakes nobody. `node` decides which thread takes them.
pub(super) struct CommandSignal {
    wake: WakeHandle,
    is_set: Arc<AtomicBool>,
}

impl CommandSignal {
    pub(super) fn new() -> Self {
        let is_set = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_set);
        // Only the thread that has the agents uses the flag.
        let wake = WakeHandle::new(move || flag.store(true, Ordering::Relaxed));
        wake.announce_sleep();
        Self { wake, is_set }
    }

    /// For the ring of the commands.
    pub(super) const fn wake(&self) -> &WakeHandle {
        &self.wake
    }

    fn take(&self) -> bool {
        let was_set = self.is_set.swap(false, Ordering::Relaxed);
        if was_set {
            self.wake.announce_sleep();
        }
        was_set
    }
}

/// Returns the body of `node`, and the agent of `log-writer`.
pub(super) fn share_writer<D: Disk + 'static>(
    node: (Runner, WakeHandle),
    writer: (LogWriter<D, OsClock>, WakeHandle),
    commands: CommandSignal,
    counters: &Counters,
) -> (impl FnOnce() + Send + use<D>, impl Agent + Send + use<D>) {
    let shared = Arc::new(Takeover::new(node, writer));
    let takeovers = counters.register("log_writer_takeovers");
    let agent = WriterThread { shared: Arc::clone(&shared), takeovers, deadline_ns: None, is_stalled: false };
    (move || run_node(&shared, &commands), agent)
}

fn run_node<D: Disk>(shared: &Shared<D>, commands: &CommandSignal) {
    let mut wants_to_write = |has_slept: bool| {
        let has_commands = commands.take();
        // A busy thread gains more if the other one writes meanwhile.
        if has_commands && !has_slept {
            shared.wake_writer();
        }
        has_commands && has_slept
    };
    while shared.with_agents(|runner| runner.run_until(&mut wants_to_write)) == Some(true) {
        let now_ns = OsClock.now_ns();
        shared.write_or_wake(now_ns, LogWriter::has_single_entry, |writer| writer.write_single_entry(now_ns));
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
        let (mut work, mut has_taken_over) = (0, false);
        let look_ns = self.shared.watch(
            now_ns,
            |writer| {
                work = writer.do_work(now_ns, &[]);
                (self.deadline_ns, self.is_stalled) = (writer.next_deadline_ns(), writer.is_stalled());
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
