//! The agents of a running node, and one run of all of them.

use std::cell::Cell;
use std::collections::BTreeMap;

use super::clock::LocalClock;
use super::clock::SimClock;
use super::service::SimService;
use super::shape::Shape;
use crate::sim::disk::SimDisk;
use crate::sim::net::{Host, SharedWorld, SimNet};
use crate::sim::report::Violation;
use tercet::agent::Agent;
use tercet::agent::ack_receiver::AckReceiver;
use tercet::agent::batcher::Batcher;
use tercet::agent::conductor::Conductor;
use tercet::agent::delivery::Delivery;
use tercet::agent::dispatcher::Dispatcher;
use tercet::agent::log_writer::LogWriter;
use tercet::agent::peer_sender::PeerSender;
use tercet::agent::reader::Reader;
use tercet::agent::repair::RepairAgent;
use tercet::agent::rings::cold_reads::ColdReadReply;
use tercet::agent::rings::commands::{LogCommand, LogEvent};
use tercet::agent::rings::control::Control;
use tercet::agent::rings::ring::{RingReceiver, RingSender};
use tercet::base::ids::LogIndex;
use tercet::base::prng::Prng;
use tercet::entry::Entry;
use tercet::metrics::Counters;

/// More passes than this in one run are a livelock.
const PASSES_MAX: u64 = 20_000;

pub(super) const DISPATCHER: u32 = 0;
pub(super) const DELIVERY: u32 = 1;
pub(super) const CONDUCTOR: u32 = 2;
pub(super) const RECEIVERS: u32 = 10;
pub(super) const SENDERS: u32 = 20;

/// The agents that only a node that takes part has.
pub struct Serving {
    pub batcher: Batcher,
    pub writer: LogWriter<SimDisk, SimClock>,
    pub reader: Reader<SimDisk, SimClock>,
    /// The index is the kind of service.
    pub services: [Option<SimService>; 2],
    /// Reports of the log writer that are delayed, and the ring that they go to.
    pub(super) reports: (RingReceiver<LogEvent>, RingSender<LogEvent>),
    /// Commands for the log writer, which [`Serving::forward_commands`] archives on the way.
    pub(super) commands: (RingReceiver<LogCommand>, RingSender<LogCommand>),
    /// Replies of the reader that are delayed, and the ring that they go to.
    pub(super) answers: (RingReceiver<ColdReadReply>, RingSender<ColdReadReply>),
}

pub enum Core {
    /// It takes part in the cluster.
    Serving(Box<Serving>),
    /// Entries below its watermark are damaged, and it fetches them from the other nodes.
    Repairing(Box<RepairAgent<SimDisk>>),
}

pub struct Running {
    pub(super) control: Control,
    pub(super) receivers: Vec<AckReceiver<SimNet>>,
    pub(super) dispatcher: Dispatcher<SimNet>,
    pub core: Core,
    pub(super) senders: Vec<PeerSender<SimNet>>,
    pub(super) delivery: Delivery<SimNet>,
    pub(super) conductor: Conductor<SimNet>,
    pub counters: Counters,
    /// The next deadline, and whether an agent is stalled. Each step of the simulation needs both, for all nodes. `None` after
    /// the agents have run.
    pub(super) due: Cell<Option<(Option<u64>, bool)>>,
}

impl Core {
    fn agent(&self) -> &dyn Agent {
        match self {
            Self::Serving(serving) => &serving.batcher,
            Self::Repairing(repair) => repair.as_ref(),
        }
    }

    fn agent_mut(&mut self) -> &mut dyn Agent {
        match self {
            Self::Serving(serving) => &mut serving.batcher,
            Self::Repairing(repair) => repair.as_mut(),
        }
    }
}

impl Serving {
    /// Forwards commands to the log writer and archives the entries among them.
    pub(super) fn forward_commands(&mut self, archive: &mut BTreeMap<u64, Entry>) {
        let (from, to) = &mut self.commands;
        while to.slots() > 0 {
            let Some(command) = from.pop() else { return };
            if let LogCommand::Append(entry) = &command {
                archive.insert(entry.chain(), entry.clone());
            }
            assert!(to.push(command).is_ok(), "the ring had a free slot");
        }
    }

    /// Forwards one reply, because a real reader serves one request after the other. Returns whether it was the last.
    pub(super) fn forward_reply(&mut self) -> bool {
        let (from, to) = &mut self.answers;
        if to.slots() > 0
            && let Some(answer) = from.pop()
        {
            assert!(to.push(answer).is_ok(), "the ring had a free slot");
        }
        from.is_empty()
    }

    /// Forwards reports as long as there is space. Returns whether all were forwarded.
    pub(super) fn forward_reports(&mut self) -> bool {
        let (from, to) = &mut self.reports;
        while to.slots() > 0 {
            let Some(report) = from.pop() else { return true };
            assert!(to.push(report).is_ok(), "the ring had a free slot");
        }
        from.is_empty()
    }
}

impl Running {
    /// `None` during a repair.
    #[must_use]
    pub fn serving(&self) -> Option<&Serving> {
        match &self.core {
            Core::Serving(serving) => Some(serving),
            Core::Repairing(_) => None,
        }
    }

    /// During a repair: the first entry that the node asks the others for.
    pub(super) fn requested_index(&self) -> Option<LogIndex> {
        match &self.core {
            Core::Serving(_) => None,
            Core::Repairing(repair) => repair.requested_index(),
        }
    }

    pub(super) fn serving_mut(&mut self) -> Option<&mut Serving> {
        match &mut self.core {
            Core::Serving(serving) => Some(serving),
            Core::Repairing(_) => None,
        }
    }

    fn count(&self) -> usize {
        4 + self.receivers.len() + self.senders.len()
    }

    /// The agents in the order of the data path, each with the slot that its readiness is addressed to.
    fn agent(&mut self, place: usize) -> (u32, &mut dyn Agent) {
        let peers = self.receivers.len();
        if place < peers {
            return (RECEIVERS + place as u32, &mut self.receivers[place]);
        }
        match place - peers {
            0 => (DISPATCHER, &mut self.dispatcher),
            1 => (u32::MAX, self.core.agent_mut()),
            n if n < 2 + peers => (SENDERS + (n - 2) as u32, &mut self.senders[n - 2]),
            n if n == 2 + peers => (DELIVERY, &mut self.delivery),
            _ => (CONDUCTOR, &mut self.conductor),
        }
    }

    pub(super) fn agents(&self) -> impl Iterator<Item = &dyn Agent> {
        let receivers = self.receivers.iter().map(|agent| agent as &dyn Agent);
        let senders = self.senders.iter().map(|agent| agent as &dyn Agent);
        let others: [&dyn Agent; 4] = [&self.dispatcher, self.core.agent(), &self.delivery, &self.conductor];
        receivers.chain(senders).chain(others)
    }

    /// The next deadline of any agent, in the node's own time, and whether one of them is stalled.
    pub(super) fn find_due(&self) -> (Option<u64>, bool) {
        let due = self.due.get().unwrap_or_else(|| (self.next_deadline_ns(), self.is_stalled()));
        self.due.set(Some(due));
        due
    }

    fn next_deadline_ns(&self) -> Option<u64> {
        let disk = self.serving().into_iter().flat_map(|serving| {
            [serving.writer.next_deadline_ns(), serving.reader.next_deadline_ns()].into_iter().flatten()
        });
        self.agents().filter_map(Agent::next_deadline_ns).chain(disk).min()
    }

    fn is_stalled(&self) -> bool {
        let disk = |serving: &Serving| serving.writer.is_stalled() || serving.reader.is_stalled();
        self.agents().any(Agent::is_stalled) || self.serving().is_some_and(disk)
    }

    /// Invokes the agents until a complete pass finds no work, or the node must pause. Returns the number of passes.
    ///
    /// # Errors
    /// A livelock.
    pub(super) fn run_agents(
        &mut self,
        (host, now_ns): (Host, u64),
        clock: &LocalClock,
        world: &SharedWorld,
        shape: &Shape,
        prng: &mut Prng,
    ) -> Result<u64, Violation> {
        let own_ns = clock.at(now_ns);
        let mut order: Vec<usize> = (0..self.count()).collect();
        let mut passes = 0;
        loop {
            passes += 1;
            if shape.interleaved {
                for last in (1..order.len()).rev() {
                    order.swap(last, prng.below(last as u64 + 1) as usize);
                }
            }
            let mut work = 0;
            for place in &order {
                let (slot, agent) = self.agent(*place);
                let readiness = world.borrow_mut().take_ready((host, slot));
                work += agent.do_work(own_ns, &readiness);
            }
            let is_done = work == 0 && !world.borrow().host_is_ready(host);
            if is_done || self.control.is_stopped() || passes == shape.passes_until_pause {
                return Ok(passes);
            }
            if passes > PASSES_MAX {
                let what = format!("node {host} still finds work after {PASSES_MAX} passes at {now_ns} ns");
                return Err(Violation::new("no livelock", what));
            }
        }
    }
}
