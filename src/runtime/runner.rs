//! Runs the agents of one thread. The runner owns the thread's only poll and passes socket readiness to the agents.

use std::io;
use std::time::Duration;

use mio::{Events, Poll, Waker};

use super::clock::OsClock;
use super::idle::{IdleState, Step};
use crate::agent::Agent;
use crate::agent::control::{Control, Fatal};
use crate::agent::wake::{Sleeper, WakeHandle, sleep};
use crate::base::clock::{Clock, NS_PER_MS};
use crate::base::net::Readiness;
use crate::base::settings::IdleStrategy;
use crate::net::MioNet;

/// The longest sleep, in case a wake-up is lost.
const SLEEP_MAX_NS: u64 = 500 * NS_PER_MS;
/// After a shorter wait, the thread counts as busy: something had arrived already.
const WAIT_MIN_NS: u64 = 10_000;
/// The longest sleep while an agent waits for space in a full ring. Nobody wakes the thread when the ring has space.
const STALLED_SLEEP_NS: u64 = NS_PER_MS;
const EVENTS_MAX: usize = 256;
const WAKER: mio::Token = mio::Token(usize::MAX);

struct AgentSlot {
    agent: Box<dyn Agent + Send>,
    /// Its socket events since its last turn.
    readiness: Vec<Readiness>,
}

pub(super) struct Runner {
    /// The agents, in the order in which they run.
    agents: Vec<AgentSlot>,
    poll: Poll,
    wake: WakeHandle,
    idle: IdleState,
    has_sockets: bool,
    events: Events,
    control: Control,
    /// When the last turn began.
    now_ns: u64,
    /// The last run ended without a poll after its last turn.
    has_skipped_poll: bool,
}

/// Asked after each turn whether to end the run. It gets whether the thread had waited for work before this turn.
type EndCheck<'a> = &'a mut dyn FnMut(bool) -> bool;

impl Runner {
    pub(super) fn new(idle: IdleStrategy, control: Control) -> io::Result<Self> {
        let poll = Poll::new()?;
        let waker = Waker::new(poll.registry(), WAKER)?;
        Ok(Self {
            agents: Vec::new(),
            poll,
            // If this fails, the thread wakes up at the end of its sleep.
            wake: WakeHandle::new(move || drop(waker.wake())),
            idle: IdleState::new(idle),
            has_sockets: false,
            events: Events::with_capacity(EVENTS_MAX),
            control,
            now_ns: 0,
            has_skipped_poll: false,
        })
    }

    pub(super) const fn wake(&self) -> &WakeHandle {
        &self.wake
    }

    /// Creates a network for the agent that is added next.
    pub(super) fn create_network(&mut self) -> io::Result<MioNet> {
        self.has_sockets = true;
        Ok(MioNet::new(self.poll.registry().try_clone()?, self.agents.len() as u32))
    }

    pub(super) fn add_agent(&mut self, agent: Box<dyn Agent + Send>) {
        self.agents.push(AgentSlot { agent, readiness: Vec::new() });
    }

    /// Runs the agents until `should_end`. If the node stops first, closes them and returns false.
    pub(super) fn run_until(&mut self, should_end: EndCheck<'_>) -> bool {
        let mut run = Run { runner: self, should_end, has_ended: false };
        while !run.runner.control.is_stopped() {
            if run.has_ended {
                return true;
            }
            if let Err(error) = run.step() {
                let name = std::thread::current().name().unwrap_or_default().to_owned();
                run.runner.control.fail(Fatal::Disk(format!("thread {name}: the poll failed: {error}")));
            }
        }
        self.close();
        false
    }

    /// Ends the agents, and so closes their connections.
    pub(super) fn close(&mut self) {
        self.agents.iter_mut().for_each(|slot| slot.agent.on_close());
        self.agents.clear();
    }

    /// Runs every agent once and returns the work count.
    fn run_agents(&mut self) -> usize {
        let mut work = 0;
        for AgentSlot { agent, readiness } in &mut self.agents {
            work += agent.do_work(self.now_ns, readiness);
            readiness.clear();
        }
        work
    }

    fn sleep_duration(&self, now_ns: u64) -> Duration {
        let agents = || self.agents.iter().map(|slot| &slot.agent);
        let deadline = agents().filter_map(|agent| agent.next_deadline_ns()).min();
        let mut sleep_ns = deadline.map_or(SLEEP_MAX_NS, |at| at.saturating_sub(now_ns)).min(SLEEP_MAX_NS);
        if agents().any(|agent| agent.is_stalled()) {
            sleep_ns = sleep_ns.min(STALLED_SLEEP_NS);
        }
        Duration::from_nanos(sleep_ns)
    }

    /// Reads socket events without waiting.
    fn poll_sockets(&mut self) -> io::Result<()> {
        if self.has_sockets { self.poll(Some(Duration::ZERO)) } else { Ok(()) }
    }

    fn poll(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        match self.poll.poll(&mut self.events, timeout) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(()),
            Err(error) => return Err(error),
        }
        for event in &self.events {
            if event.token() == WAKER {
                continue;
            }
            let (place, readiness) = MioNet::readiness(event);
            self.agents[place as usize].readiness.push(readiness);
        }
        Ok(())
    }
}

/// One call of [`Runner::run_until`].
struct Run<'a> {
    runner: &'a mut Runner,
    should_end: EndCheck<'a>,
    has_ended: bool,
}

impl Run<'_> {
    fn step(&mut self) -> io::Result<()> {
        self.turn();
        // The caller's write should not wait for a poll. But if each turn ends the run, the other sockets must get their turn too.
        self.runner.has_skipped_poll = self.has_ended && !self.runner.has_skipped_poll;
        if self.has_ended {
            return if self.runner.has_skipped_poll { Ok(()) } else { self.runner.poll_sockets() };
        }
        match self.runner.idle.next_step(self.runner.now_ns) {
            Step::Again => std::hint::spin_loop(),
            Step::Yield => std::thread::yield_now(),
            Step::Sleep => return sleep(self).unwrap_or_else(|| self.runner.poll_sockets()),
        }
        self.runner.poll_sockets()
    }

    /// Returns whether an agent had work.
    fn turn(&mut self) -> bool {
        let runner = &mut *self.runner;
        runner.now_ns = OsClock.now_ns();
        let has_waited = runner.idle.idle_ns(runner.now_ns) >= WAIT_MIN_NS;
        let has_worked = runner.run_agents() > 0;
        runner.idle.note_turn(has_worked, runner.now_ns);
        self.has_ended |= (self.should_end)(has_waited);
        has_worked
    }
}

impl Sleeper for Run<'_> {
    type Waited = io::Result<()>;

    fn wake(&self) -> &WakeHandle {
        &self.runner.wake
    }

    fn look(&mut self) -> bool {
        // Work of one agent is often followed by work of another. A second turn then saves a poll.
        (self.turn() && self.turn()) || self.has_ended || self.runner.control.is_stopped()
    }

    fn wait(&mut self) -> io::Result<()> {
        let now_ns = OsClock.now_ns();
        self.runner.idle.note_turn(false, now_ns);
        self.runner.poll(Some(self.runner.sleep_duration(now_ns)))
    }
}
