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
/// A shorter wait was no sleep: something had arrived already.
const SLEEP_MIN_NS: u64 = 10_000;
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
    /// No turn has followed the last sleep yet.
    has_slept: bool,
}

/// Asked after each turn whether to end the run. It gets whether the thread had slept before this turn.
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
            has_slept: false,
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
        let now_ns = OsClock.now_ns();
        let mut work = 0;
        for AgentSlot { agent, readiness } in &mut self.agents {
            work += agent.do_work(now_ns, readiness);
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
        let has_worked = self.turn();
        if self.has_ended {
            return Ok(());
        }
        match self.runner.idle.next_step(has_worked) {
            Step::Again => self.runner.poll_sockets(),
            Step::Sleep => sleep(self).unwrap_or_else(|| self.runner.poll_sockets()),
        }
    }

    /// Returns whether an agent had work.
    fn turn(&mut self) -> bool {
        let has_worked = self.runner.run_agents() > 0;
        self.has_ended |= (self.should_end)(std::mem::take(&mut self.runner.has_slept));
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
        let begun_ns = OsClock.now_ns();
        self.runner.poll(Some(self.runner.sleep_duration(begun_ns)))?;
        self.runner.has_slept = OsClock.now_ns() - begun_ns >= SLEEP_MIN_NS;
        Ok(())
    }
}
