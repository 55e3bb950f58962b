//! The discrete-event loop: time jumps to the next event, then everything that is due runs and is checked.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use super::coverage::{Coverage, rare};
use super::faults::{Adversary, fault};
use super::invariants::History;
use super::invariants::{Archives, Invariants, View};
use super::net::{Host, SharedWorld, SimNet, WallClocks, World};
use super::node::{Crash, Outcome, Serving, Shape, SimNode, client_owner};
use super::plan::{Feature, Plan};
use super::program::draw::{draw_consumers, draw_kafka_programs, draw_programs};
use super::program::{Kind, Program};
use super::report::Violation;
use super::workers::Workers;
use super::workload::{
    Ack, Backup, CommitReader, Delivered, Fact, Inputs, Job, Operator, Publisher, PublisherPlan,
    ShortSubscriber,
};
use tercet::agent::batcher::RetentionSettings;
use tercet::base::clock::NS_PER_MS;
use tercet::base::ids::{Incarnation, LogIndex, NodeId, Offset};
use tercet::base::prng::Prng;
use tercet::base::units::show_ns;
use tercet::entry::{Durability, Member};
use tercet::log::LogError;
use tercet::protocol::client::{ChangeKind, MemberChange};

/// More steps than this without progress of time are a livelock.
const STEPS_AT_ONE_TIME_MAX: u64 = 10_000;
/// After this long in repair, the operator looks for a node that cannot finish.
const REPAIR_TIMEOUT_NS: u64 = 5_000 * NS_PER_MS;
/// A leader that started less than this ago waits for voters that it has never connected to, before it deletes entries.
const FIRST_CONTACT_NS: u64 = 25_000 * NS_PER_MS;
/// Events that each publisher adds in a phase after most faults.
pub const LATE_EVENTS: u64 = 20;
pub(super) const PUBLISHERS: Host = 100;
/// The producer of the real client, which follows the other publishers.
pub(super) const LIBRARY: u16 = 4;
const BACKUP: Host = 108;
const OPERATOR: Host = 109;
const SUBSCRIBERS: Host = 200;
const SHORT_SUBSCRIBERS: Host = 300;
const COMMIT_READERS: Host = 400;

/// One wrong clock is a minority only of three voters or more.
fn draw_wall_clocks(plan: &Plan) -> WallClocks {
    let wrong = plan.generator("wrong clock").between(1, plan.shape.nodes.into()) as Host;
    if plan.has(Feature::Timers) {
        WallClocks::Right((plan.shape.founders >= 3).then_some(wrong))
    } else {
        WallClocks::Wrong
    }
}

/// The simulated cluster with its clients.
pub struct Cluster {
    /// The network, which also holds the time.
    pub world: SharedWorld,
    pub shape: Shape,
    pub nodes: Vec<SimNode>,
    /// They run on copies of the nodes' disks.
    pub copies: Vec<SimNode>,
    pub publishers: Vec<Publisher>,
    /// One for each node, which reads everything.
    pub subscribers: Vec<Program>,
    pub short_subscribers: Vec<ShortSubscriber>,
    pub commit_readers: Vec<CommitReader>,
    /// In some runs: a publisher, and two programs for each consumer.
    pub programs: Vec<Program>,
    /// What they have done with tables.
    pub history: Rc<RefCell<History>>,
    pub workers: Option<Workers>,
    pub inputs: Inputs,
    pub archives: Archives,
    pub operator: Operator,
    /// After the run, the cluster is restored from it.
    pub backup: Option<Backup>,
    pub adversary: Adversary,
    pub invariants: Invariants,
    pub coverage: Coverage,
    pub acknowledgements: u64,
    /// Places of the nodes that stay faulty for a while after all other faults have ended.
    pub faulty: Vec<usize>,
    /// The place of a node that the invariants don't see, because it still has a log that the cluster has given up.
    pub unchecked: Option<usize>,
    /// Publishers send ids.
    pub has_ids: bool,
    /// A node has got a log without the service's state for a valid reason. It can pass that log on.
    pub may_lack_state: bool,
    /// Logs the changes of each node to stderr.
    pub narrate: bool,
    last_logged: BTreeMap<NodeId, String>,
    steps_at_this_time: u64,
}

fn format_and_schedule(id: NodeId, shape: &Shape, world: &SharedWorld, prng: Prng) -> SimNode {
    let mut node = SimNode::format(id, shape, world, prng);
    node.restart_at_ns = Some(NS_PER_MS);
    node
}

impl Cluster {
    /// Formats all nodes and schedules their start.
    #[must_use]
    pub fn new(plan: &Plan) -> Self {
        let shape = plan.shape.clone();
        let world = World::new(plan.generator("network"));
        let prng = |host: Host| plan.generator(&format!("host {host}"));
        let net = |host: Host| SimNet::new(Rc::clone(&world), client_owner(host));
        let nodes = shape.ids().map(|id| format_and_schedule(id, &shape, &world, prng(id.0)));
        let publishers = (0..).zip(&plan.publishers).map(|(place, publisher)| {
            let publisher = PublisherPlan { nodes: shape.nodes, ..*publisher };
            Publisher::new(place, publisher, net(PUBLISHERS + place), prng(PUBLISHERS + place))
        });
        let program = |(role, host)| Program::new(role, shape.nodes, (&world, host), prng(host));
        let subscribers = shape.ids().map(|id| program(((Kind::Subscriber, id.0), SUBSCRIBERS + id.0)));
        let readers = || shape.ids().filter(|_| plan.has(Feature::Readers));
        let short_subscribers = readers().map(|id| {
            ShortSubscriber::new(id, net(SHORT_SUBSCRIBERS + id.0), prng(SHORT_SUBSCRIBERS + id.0))
                .with_keys(plan.publishers.iter().any(|publisher| publisher.has_keys))
        });
        let pause_ns = [0, 10, 60, 200][prng(COMMIT_READERS).below(4) as usize] * NS_PER_MS;
        let commit_readers = readers().map(|id| {
            CommitReader::new(id, net(COMMIT_READERS + id.0), prng(COMMIT_READERS + id.0), pause_ns)
        });
        let library = plan.has(Feature::Library).then_some(((plan.library, LIBRARY), PUBLISHERS + LIBRARY));
        let history = Rc::<RefCell<History>>::default();
        let programs = draw_consumers(plan).chain(library).chain(draw_programs(plan));
        let sockets = Rc::default();
        let programs = programs.chain(draw_kafka_programs(plan)).map(program).inspect(|program| {
            let mut record = program.record_mut();
            record.history = Rc::clone(&history);
            record.sockets = Rc::clone(&sockets);
        });
        let workers =
            || Workers::new(Rc::clone(&world), shape.nodes, plan.workers, plan.generator("workers"));
        let adversary = Adversary::new(plan);
        world.borrow_mut().causes = plan.causes(|name| adversary.is_enabled(name));
        world.borrow_mut().wall_clocks = draw_wall_clocks(plan);
        let transfers_leadership = plan.faults.is_some() && adversary.is_enabled(fault::TRANSFER);
        let is_durable = shape.durability == Durability::Disk;
        let mut cluster = Self {
            nodes: nodes.collect(),
            copies: Vec::new(),
            publishers: publishers.collect(),
            subscribers: subscribers.collect(),
            short_subscribers: short_subscribers.collect(),
            commit_readers: commit_readers.collect(),
            programs: programs.collect(),
            history: Rc::clone(&history),
            workers: plan.has(Feature::Workers).then(workers),
            inputs: Inputs::default(),
            archives: Archives::default(),
            operator: Operator::new(shape.nodes, net(OPERATOR), prng(OPERATOR), transfers_leadership)
                .with_ids(plan.has(Feature::Ids)),
            backup: plan.has(Feature::Restore).then(|| Backup::new(shape.nodes, net(BACKUP), prng(BACKUP))),
            adversary,
            invariants: Invariants::new(is_durable, shape.batcher, shape.segment_bytes, shape.retention),
            coverage: Coverage::default(),
            acknowledgements: 0,
            faulty: Vec::new(),
            unchecked: None,
            has_ids: plan.has(Feature::Ids),
            may_lack_state: false,
            narrate: false,
            last_logged: BTreeMap::new(),
            steps_at_this_time: 0,
            world,
            shape,
        };
        cluster.draw_slowness(plan);
        cluster
    }

    #[must_use]
    pub fn now_ns(&self) -> u64 {
        self.world.borrow().now_ns()
    }

    /// Runs until `until_ns`, or until `is_done` returns true (it is asked every 64 steps).
    ///
    /// # Errors
    /// The first invariant that does not hold.
    pub fn advance(
        &mut self,
        until_ns: u64,
        mut is_done: impl FnMut(&Self) -> bool,
    ) -> Result<(), Violation> {
        let mut steps = 0u64;
        loop {
            let now_ns = self.now_ns();
            let next_ns = self.next_due_ns(now_ns).max(now_ns);
            if next_ns > until_ns {
                self.world.borrow_mut().advance_to(until_ns.max(now_ns));
                return Ok(());
            }
            self.steps_at_this_time = if next_ns > now_ns { 0 } else { self.steps_at_this_time + 1 };
            if self.steps_at_this_time > STEPS_AT_ONE_TIME_MAX {
                return Err(Violation::new("no livelock", self.describe_livelock(now_ns)));
            }
            self.world.borrow_mut().advance_to(next_ns);
            self.step(next_ns)?;
            steps += 1;
            if steps.is_multiple_of(64) && is_done(self) {
                return Ok(());
            }
        }
    }

    pub(super) fn run_for(&mut self, duration_ns: u64) -> Result<(), Violation> {
        self.advance(self.now_ns() + duration_ns, |_| false)
    }

    /// Runs until a state occurs, or the time is over. Unlike [`Cluster::advance`], it sees states that last only one step.
    pub(super) fn watch(
        &mut self,
        limit_ns: u64,
        is_reached: impl Fn(&Self) -> bool,
    ) -> Result<(), Violation> {
        let end_ns = self.now_ns() + limit_ns;
        while self.now_ns() < end_ns && !is_reached(self) {
            let now_ns = self.now_ns();
            self.advance(self.next_due_ns(now_ns).clamp(now_ns, end_ns), |_| false)?;
        }
        Ok(())
    }

    fn describe_livelock(&self, now_ns: u64) -> String {
        let mut text = format!("no progress after {now_ns} ns:");
        for node in &self.nodes {
            let ready = self.world.borrow().host_is_ready(node.host());
            let due_ns = node.next_due_ns(now_ns);
            text.push_str(&format!(
                " node {} ready {ready}, due {due_ns:?} {};",
                node.id,
                node.describe_due(now_ns)
            ));
        }
        for publisher in &self.publishers {
            text.push_str(&format!(" {}, due {};", publisher.describe(), publisher.next_due_ns()));
        }
        for subscriber in &self.subscribers {
            text.push_str(&format!(" subscriber due {};", subscriber.next_due_ns()));
        }
        text
    }

    fn next_due_ns(&self, now_ns: u64) -> u64 {
        let world = self.world.borrow();
        let nodes = self.nodes.iter().chain(&self.copies).filter_map(|node| {
            let ready =
                node.running.is_some() && node.paused_until_ns <= now_ns && world.host_is_ready(node.host());
            if ready { Some(now_ns) } else { node.next_due_ns(now_ns) }
        });
        let clients = self
            .publishers
            .iter()
            .map(Publisher::next_due_ns)
            .chain(self.subscribers.iter().map(Program::next_due_ns))
            .chain(self.short_subscribers.iter().map(ShortSubscriber::next_due_ns))
            .chain(self.commit_readers.iter().map(CommitReader::next_due_ns))
            .chain(self.programs.iter().map(Program::next_due_ns))
            .chain(self.workers.as_ref().map(Workers::next_due_ns))
            .chain([self.operator.next_due_ns()])
            .chain(self.backup.as_ref().map(Backup::next_due_ns));
        nodes
            .chain(clients)
            .chain(world.next_arrival_ns())
            .chain([self.adversary.next_due_ns()])
            .min()
            .unwrap_or(u64::MAX)
    }

    fn step(&mut self, now_ns: u64) -> Result<(), Violation> {
        if self.adversary.next_due_ns() <= now_ns {
            self.adversary.act(now_ns, &self.world, &mut self.nodes, &self.shape);
        }
        for place in 0..self.nodes.len() {
            self.step_node(place, now_ns)?;
            if self.narrate {
                self.log_changes(place);
            }
        }
        self.step_copies(now_ns)?;
        self.step_clients(now_ns)
    }

    fn step_node(&mut self, place: usize, now_ns: u64) -> Result<(), Violation> {
        let node = &mut self.nodes[place];
        if node.running.is_none() {
            return match node.restart_at_ns {
                Some(at) if at <= now_ns => self.start(place, now_ns),
                _ => Ok(()),
            };
        }
        let ready = self.world.borrow().host_is_ready(node.host());
        if !ready && node.next_due_ns(now_ns).is_none_or(|at| at > now_ns) {
            return Ok(());
        }
        let outcome = node.run(now_ns, &self.shape);
        self.check_node(place)?;
        self.check_replies(place)?;
        let is_ahead = |serving: &Serving| serving.batcher.state().index > serving.batcher.applied().index;
        if self.nodes[place].serving().is_some_and(is_ahead) {
            self.adversary.while_catching_up(now_ns, &mut self.nodes[place]);
        }
        self.adversary.after_clean_stop(now_ns, &mut self.nodes, place);
        if self.nodes[place].running.is_none() {
            return Ok(());
        }
        match outcome? {
            Outcome::Alive => Ok(()),
            Outcome::DiskFailed => {
                self.handle_disk_failure(place, now_ns);
                Ok(())
            }
            Outcome::Restart => {
                self.nodes[place].close();
                self.nodes[place].restart_at_ns = Some(now_ns);
                Ok(())
            }
            Outcome::RepairFailed(what) => {
                self.nodes[place].close();
                self.handle_failed_repair(place, now_ns, &what)
            }
        }
    }

    /// A node has stopped because it cannot repair its disk, so its data directory is reformatted. This is a
    /// violation unless the adversary has damaged that disk.
    fn handle_failed_repair(&mut self, place: usize, now_ns: u64, what: &str) -> Result<(), Violation> {
        let id = self.nodes[place].id;
        if self.adversary.damaged_disks.is_whole(place) {
            return Err(Violation::new("nodes restart", format!("node {id}: {what}")));
        }
        if self.narrate {
            eprintln!("{:>14} node {id} stopped, its data directory is reformatted: {what}", show_ns(now_ns));
        }
        self.nodes[place].count_rare("disk_given_up", 1);
        self.adversary.replace_disk(now_ns, &mut self.nodes, place, &self.shape);
        Ok(())
    }

    fn handle_disk_failure(&mut self, place: usize, now_ns: u64) {
        let node = &mut self.nodes[place];
        let (crash, name) = if node.disk.is_down() {
            (Crash::PowerLost, fault::POWER_LOSS_MID_WRITE)
        } else {
            (Crash::Killed, fault::DISK_ERROR)
        };
        self.adversary.count(name);
        self.adversary.crash_node(now_ns, node, crash);
        if name == fault::DISK_ERROR {
            self.adversary.plan_power_loss(&self.nodes, place);
        }
    }

    fn start(&mut self, place: usize, now_ns: u64) -> Result<(), Violation> {
        let node = &mut self.nodes[place];
        let operations = node.disk.operations();
        let outcome = node.start(&self.shape);
        match outcome {
            Ok(()) => {
                if node.start_count > 1 {
                    self.adversary.count(fault::RESTART);
                }
                let word = (u64::from(node.id.0) << 32) | node.start_count;
                self.world.borrow_mut().fold_trace(word);
                if node.is_repairing() && self.adversary.damaged_disks.is_whole(place) {
                    let what = format!("node {}: {}", node.id, node.last_damage().unwrap_or_default());
                    return Err(Violation::new("only damaged disks need a repair", what));
                }
                self.check_node(place)
            }
            // A planned disk fault hit during recovery: start the node again later.
            Err(tercet::agent::boot::BootError::Log(
                LogError::Disk(_) | LogError::Final(_) | LogError::Poisoned(_),
            )) if node.disk.operations() > operations => {
                self.handle_disk_failure(place, now_ns);
                Ok(())
            }
            Err(error) => self.handle_failed_repair(place, now_ns, &error.to_string()),
        }
    }

    fn check_node(&mut self, place: usize) -> Result<(), Violation> {
        let node = &self.nodes[place];
        let Some(serving) = node.serving().filter(|_| self.unchecked != Some(place)) else { return Ok(()) };
        let version = serving.batcher.configurations().newest().cluster_version;
        if version > node.cluster_version_max {
            let what = format!("node {} does not support cluster version {version}", node.id);
            return Err(Violation::new("older builds get no new formats", what));
        }
        let view = View {
            node: node.id,
            incarnation: node.incarnation,
            start_count: node.start_count,
            raft: serving.batcher.raft(),
            configurations: serving.batcher.configurations(),
            producers: serving.batcher.producers(),
            applied: (serving.batcher.applied().index, serving.batcher.applied().chain),
            applied_next_offset: serving.batcher.applied_next_offset(),
            state: (serving.batcher.state().index, serving.batcher.state().chain),
            flushed: serving.writer.store().flushed_index(),
            flushed_generation: serving.writer.store().generation(),
            started_after_repair: node.started_after_repair,
            listed: serving.reader.lists().last_index(),
            holdings: serving.batcher.holdings(),
            trim: serving.batcher.trim_in_progress().map(|id| (id, self.find_largest_retention(place))),
        };
        self.invariants.observe(&view)?;
        self.coverage.observe(&self.nodes, place);
        if self.has_ids {
            self.publishers.iter_mut().for_each(Publisher::begin_ids);
        }
        self.check_standby(place)?;
        self.check_archive(place)?;
        self.check_erased_events(place)?;
        self.check_service(place)
    }

    /// For each setting the largest value of this node and the voters that it is connected to. While a voter may still connect
    /// for the first time since this node's start, everything is kept.
    fn find_largest_retention(&self, place: usize) -> RetentionSettings {
        let node = &self.nodes[place];
        let Some(Serving { batcher, .. }) = node.serving() else { return node.retention };
        let is_new = self.now_ns() < node.serves_since_ns + FIRST_CONTACT_NS;
        let is_voter =
            |other: &&SimNode| other.id != node.id && batcher.raft().membership().is_voter(other.id);
        self.nodes.iter().filter(is_voter).fold(node.retention, |largest, other| {
            let is_connected = other.is_identified_by(batcher.connected_start(other.id));
            if is_connected && other.serving().is_some() {
                largest.max(other.retention)
            } else if is_new && !batcher.has_contacted(other.id) {
                RetentionSettings::default()
            } else {
                largest
            }
        })
    }

    fn log_changes(&mut self, place: usize) {
        let node = &self.nodes[place];
        let state = match node.serving() {
            None if node.is_repairing() => "repairing".to_owned(),
            None => "down".to_owned(),
            Some(serving) => {
                let raft = serving.batcher.raft();
                let known = serving.batcher.configurations().newest();
                let ids =
                    |members: &[Member]| members.iter().map(|member| member.node_id.0).collect::<Vec<_>>();
                format!(
                    "voters {:?}, learners {:?}, start {}, {:?} in term {}, leader {:?}, last {:?}, flushed {}, committed {}, unconfirmed tail {:?}",
                    ids(&known.voters),
                    ids(&known.learners),
                    node.start_count,
                    raft.role(),
                    raft.term(),
                    raft.leader(),
                    raft.last_id(),
                    serving.writer.store().flushed_index(),
                    raft.commit_index(),
                    raft.unconfirmed_tail(),
                )
            }
        };
        let now_ns = self.now_ns();
        let id = self.nodes[place].id;
        if self.last_logged.get(&id) != Some(&state) {
            eprintln!("{:>14} node {id}: {state}", show_ns(now_ns));
            self.last_logged.insert(id, state);
        }
    }

    fn check_replies(&mut self, place: usize) -> Result<(), Violation> {
        let replies = self.world.borrow_mut().take_replies();
        let node = &self.nodes[place];
        let Some(serving) = node.serving() else {
            return match replies.first() {
                Some(reply) if node.is_repairing() => Err(Violation::new(
                    "a node in repair sends no replies",
                    format!("node {} replied to node {} during its repair", node.id, reply.to),
                )),
                _ => Ok(()),
            };
        };
        let flushed: LogIndex = serving.writer.store().flushed_index();
        let from = (node.id, node.incarnation);
        let mut voted = false;
        for reply in replies {
            voted |= self.invariants.check_reply(from, NodeId(reply.to), &reply.frame, flushed)?;
        }
        if voted {
            let now_ns = self.now_ns();
            self.adversary.after_vote(now_ns, &mut self.nodes[place]);
        }
        Ok(())
    }

    fn step_clients(&mut self, now_ns: u64) -> Result<(), Violation> {
        let mut facts = Vec::new();
        for (place, publisher) in self.publishers.iter_mut().enumerate() {
            let events = self.world.borrow_mut().take_ready(client_owner(PUBLISHERS + place as u16));
            if !events.is_empty() || publisher.next_due_ns() <= now_ns {
                publisher.turn(now_ns, &mut facts)?;
            }
        }
        self.subscribers.iter_mut().try_for_each(|subscriber| subscriber.turn(now_ns, &mut facts))?;
        self.step_readers(now_ns, &mut facts)?;
        self.step_programs(now_ns, &mut facts)?;
        if let Some(backup) = &mut self.backup {
            let events = self.world.borrow_mut().take_ready(client_owner(BACKUP));
            if !events.is_empty() || backup.next_due_ns() <= now_ns {
                backup.turn(now_ns)?;
                facts.extend(backup.newest().map(Fact::Copied));
            }
        }
        self.step_operator(now_ns)?;
        for fact in &facts {
            if let Fact::Acknowledged(ack) = fact {
                self.acknowledgements += 1;
                let word = (u64::from(ack.producer) << 48) ^ (ack.sequence.0 << 24) ^ ack.offset.0;
                self.world.borrow_mut().fold_trace(word);
            }
            if matches!(fact, Fact::ConsumerOpened { position: Offset(2..), .. }) {
                self.coverage.count(rare::CONSUMER_CONTINUED);
            }
            if matches!(fact, Fact::Acknowledged(Ack { producer: LIBRARY, .. })) {
                self.coverage.count(rare::LIBRARY_ACKNOWLEDGED);
            }
            self.invariants.check_fact(fact)?;
        }
        Ok(())
    }

    fn step_programs(&mut self, now_ns: u64, facts: &mut Vec<Fact>) -> Result<(), Violation> {
        self.programs.iter_mut().try_for_each(|program| program.turn(now_ns, facts))?;
        if self.workers.is_none() {
            return Ok(());
        }
        for fact in &*facts {
            if let Fact::Delivered(Delivered { offset, is_input, .. }) = fact {
                self.inputs.add(*offset, *is_input, &self.archives.history);
            }
        }
        let now = (now_ns, self.leading_place().is_some());
        self.workers.iter_mut().try_for_each(|workers| workers.step(now, &self.inputs, facts))
    }

    fn step_readers(&mut self, now_ns: u64, facts: &mut Vec<Fact>) -> Result<(), Violation> {
        for (place, short_subscriber) in self.short_subscribers.iter_mut().enumerate() {
            let events =
                self.world.borrow_mut().take_ready(client_owner(SHORT_SUBSCRIBERS + 1 + place as u16));
            if !events.is_empty() || short_subscriber.next_due_ns() <= now_ns {
                short_subscriber.history = Arc::clone(&self.archives.history);
                short_subscriber.turn(now_ns, facts)?;
            }
        }
        for (place, commit_reader) in self.commit_readers.iter_mut().enumerate() {
            let events = self.world.borrow_mut().take_ready(client_owner(COMMIT_READERS + 1 + place as u16));
            if !events.is_empty() || commit_reader.next_due_ns() <= now_ns {
                commit_reader.turn(now_ns, facts)?;
            }
        }
        Ok(())
    }

    /// Reformats each node that has learned from its peers that its disk was rolled back.
    fn replace_rolled_back_disks(&mut self, now_ns: u64) -> Result<(), Violation> {
        for place in 0..self.nodes.len() {
            if !self.nodes[place].has_noticed_rollback() {
                continue;
            }
            if !self.adversary.damaged_disks.is_rolled_back(place) {
                let what =
                    format!("node {} halted as rolled back, but its disk was not", self.nodes[place].id);
                return Err(Violation::new("only rolled-back nodes halt", what));
            }
            self.adversary.replace_disk(now_ns, &mut self.nodes, place, &self.shape);
        }
        Ok(())
    }

    fn step_operator(&mut self, now_ns: u64) -> Result<(), Violation> {
        self.replace_rolled_back_disks(now_ns)?;
        let events = self.world.borrow_mut().take_ready(client_owner(OPERATOR));
        if events.is_empty() && self.operator.next_due_ns() > now_ns {
            return Ok(());
        }
        if self.adversary.has_ended() {
            self.adversary.damaged_disks.refresh(&self.nodes, &self.shape);
            self.replace_unrepairable_disks(now_ns);
            self.accept_loss_if_stuck(now_ns);
        }
        let jobs = self.member_jobs();
        self.operator.turn(now_ns, &self.adversary.damaged_disks.to_replace(), &jobs)
    }

    /// The changes of members that the operator may request. After the faults, all nodes become members again.
    fn member_jobs(&self) -> Vec<Job> {
        if !self.shape.changes_members() {
            return Vec::new();
        }
        let configurations =
            || self.nodes.iter().filter_map(SimNode::serving).map(|at| at.batcher.configurations());
        let Some(newest) = configurations().max_by_key(|known| known.committed_entry().header.index) else {
            return Vec::new();
        };
        let committed = newest.committed();
        let add =
            |node| if self.shape.standby == Some(node) { Job::AddStandby(node) } else { Job::Add(node) };
        let add = self.shape.ids().filter(|node| committed.member(*node).is_none()).map(add);
        let change = |kind, node| Job::Change(MemberChange { kind, node, incarnation: Incarnation(0) });
        // The cluster must refuse to promote a standby node.
        let learners = committed.learners.iter().map(|learner| learner.node_id);
        let learners = learners.filter(|node| !committed.is_standby(*node) || !self.adversary.has_ended());
        let mut jobs: Vec<Job> = add.chain(learners.map(|node| change(ChangeKind::Promote, node))).collect();
        if self.adversary.promotes_standby(self.now_ns()) {
            jobs.extend(committed.standbys.iter().map(|node| change(ChangeKind::EndStandby, *node)));
        }
        let may_shrink =
            configurations().all(|known| known.newest().voters.len() > usize::from(self.shape.founders));
        if !self.adversary.has_ended() && may_shrink {
            jobs.extend(committed.members().map(|member| change(ChangeKind::Remove, member.node_id)));
        }
        jobs
    }

    /// A repair asks only the data directories that the node knows (decision 0006). If one of them was reformatted
    /// and no other node has a copy, the repair never ends. The operator then reformats this node too.
    fn replace_unrepairable_disks(&mut self, now_ns: u64) {
        let was_replaced = |node: &SimNode| node.format_count > 1;
        for place in 0..self.nodes.len() {
            let waits = self.nodes[place]
                .repair_start_ns
                .is_some_and(|since_ns| since_ns + REPAIR_TIMEOUT_NS < now_ns);
            let others = self.nodes.iter().enumerate().any(|(at, node)| at != place && was_replaced(node));
            if waits && others {
                self.nodes[place].count_rare("mending_in_vain", 1);
                self.adversary.replace_disk(now_ns, &mut self.nodes, place, &self.shape);
            }
        }
    }

    /// A node with an unconfirmed tail waits for a disk that may have the entry. If that disk was reformatted or has
    /// lost the entry too, the cluster never gets a leader. The operator then restarts the node with `--accept-loss`
    /// (decision 0008). This loses no acknowledged entry, because only nodes with intact disks are restarted like
    /// this.
    fn accept_loss_if_stuck(&mut self, now_ns: u64) {
        if self.shape.durability != Durability::Disk {
            return;
        }
        for place in 0..self.nodes.len() {
            let Some(unconfirmed) = self.nodes[place].find_stuck_tail(now_ns, REPAIR_TIMEOUT_NS) else {
                continue;
            };
            let asks_in_vain = |node: &SimNode| {
                node.repair_start_ns.is_some_and(|since_ns| since_ns + REPAIR_TIMEOUT_NS < now_ns)
                    && node.requested_index().is_some_and(|first| first <= unconfirmed)
            };
            let cannot_tell = |node: &SimNode| node.format_count > 1 || asks_in_vain(node);
            let is_hopeless = self.nodes.iter().any(cannot_tell) || self.is_learner_ahead_of_voters();
            if is_hopeless && self.adversary.damaged_disks.is_whole(place) {
                let node = &mut self.nodes[place];
                node.count_rare(rare::LOSS_ACCEPTED, 1);
                node.crash(Crash::Killed);
                node.accept_loss = true;
                node.restart_at_ns = Some(now_ns);
            }
        }
    }

    /// A learner can't lead, so it never returns a torn entry. But it may have helped to commit that entry, after a lost promotion.
    fn is_learner_ahead_of_voters(&self) -> bool {
        let mut of_voters = None;
        let mut of_learners = None;
        for node in &self.nodes {
            let Some(raft) = node.serving().map(|serving| serving.batcher.raft()) else { return false };
            if raft.membership().is_voter(node.id) {
                of_voters = of_voters.max(Some(raft.last_id()));
            } else if raft.membership().possible_voters().any(|member| member == node.id) {
                of_learners = of_learners.max(Some(raft.last_id()));
            }
        }
        of_learners > of_voters
    }

    /// Ends all faults; clients only finish what they have begun.
    pub fn end_faults(&mut self) {
        let now_ns = self.now_ns();
        self.adversary.end_faults(now_ns, &self.world, &mut self.nodes);
        self.publishers.iter_mut().for_each(Publisher::stop_new_events);
        self.programs.iter().for_each(|program| program.record_mut().is_stopping = true);
        self.workers.iter_mut().for_each(Workers::kill_all);
        self.subscribers.iter().for_each(|subscriber| subscriber.record_mut().stays_subscribed = true);
        self.operator.stop_transfers();
    }

    /// Keeps a minority faulty and publishes a few more events. Returns false if no node stays faulty.
    pub fn keep_minority_faulty(&mut self) -> bool {
        if self.shape.changes_members() {
            // All nodes must become members first.
            return false;
        }
        let now_ns = self.now_ns();
        let most = usize::from(self.shape.nodes).saturating_sub(1) / 2;
        self.faulty = self.adversary.keep_minority_faulty(now_ns, &self.world, &mut self.nodes, most);
        if !self.faulty.is_empty() {
            self.publishers.iter_mut().for_each(|publisher| publisher.publish_more(LATE_EVENTS));
        }
        !self.faulty.is_empty()
    }

    /// Whether one node began the cluster, and this many were added that it can lose any disk.
    #[must_use]
    pub const fn has_grown_from_one(&self) -> bool {
        self.shape.founders == 1 && self.shape.nodes > 2 + self.shape.standby.is_some() as u16
    }

    /// Whether the cluster can lose a disk. A node that is still recovering would be a second one that may lack entries.
    #[must_use]
    pub fn all_nodes_vote(&self) -> bool {
        let votes = |serving: &Serving| {
            let committed = serving.batcher.configurations().committed();
            committed.voters.len() + committed.standbys.len() == self.nodes.len()
                && serving.batcher.raft().unconfirmed_tail().is_none()
        };
        self.nodes.iter().all(|node| node.serving().is_some_and(votes))
    }

    /// Loses the disk of the node that began the cluster; see [`fault::FOUNDER_LOST`].
    pub fn lose_founder(&mut self) {
        let terms =
            self.nodes.iter().filter_map(SimNode::serving).map(|serving| serving.batcher.raft().term());
        let term = terms.max().unwrap_or_default();
        let now_ns = self.now_ns();
        self.adversary.replace_disk(now_ns, &mut self.nodes, 0, &self.shape);
        self.nodes[0].receive_first_entry(&self.shape, term).expect("a new disk has no faults");
        self.adversary.count(fault::FOUNDER_LOST);
        self.publishers.iter_mut().for_each(|publisher| publisher.publish_more(LATE_EVENTS));
    }

    /// Replaces the disk of the last node.
    pub fn lose_last_disk(&mut self) {
        let now_ns = self.now_ns();
        self.adversary.replace_disk(now_ns, &mut self.nodes, self.shape.nodes as usize - 1, &self.shape);
        self.adversary.count(fault::DISK_LOST);
        self.publishers.iter_mut().for_each(|publisher| publisher.publish_more(LATE_EVENTS));
    }

    pub fn heal(&mut self) {
        let now_ns = self.now_ns();
        let faulty = std::mem::take(&mut self.faulty);
        self.adversary.heal(now_ns, &self.world, &mut self.nodes, &faulty);
    }
}
