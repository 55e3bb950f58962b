//! The adversary injects faults at random times. Each seed draws its own rates and enables only some kinds of fault,
//! so that some runs concentrate on one kind.

mod archive;
mod choice;
mod corner;
mod damaged_disks;
mod disk;
pub mod fault;
pub(super) mod focus;
mod minority;
mod network;
pub(super) mod plan;
mod reading_leader;
mod refused_clients;
mod rollback;
mod slow;
mod stop;
mod topic_lists;

use std::collections::BTreeMap;

pub(super) use corner::isolate;
pub use damaged_disks::{Damage, DamagedDisks};
pub use focus::Focus;
pub use plan::FaultPlan;
pub use slow::DiskWork;

use super::disk::Fault;
use super::net::{Host, NetFaults, SharedWorld, WallClocks};
use super::node::{Crash, Shape, SimNode};
use super::plan::Plan;
use tercet::base::clock::NS_PER_MS;
use tercet::base::prng::Prng;
use tercet::entry::{CLUSTER_VERSION_MAX, Durability};

pub struct Adversary {
    prng: Prng,
    plan: FaultPlan,
    /// Whether any number of machines may lose power. In a `memory` cluster only a minority may, or entries are lost.
    is_durable: bool,
    /// The disks that have lost or damaged something.
    pub damaged_disks: DamagedDisks,
    /// The node that was stopped last.
    stopped: Option<usize>,
    /// Time of the next fault.
    pub next_ns: u64,
    /// Time at which all cuts end.
    heal_at_ns: Option<u64>,
    /// The first step of [`fault::CORNERED`] is done.
    corner: Option<corner::Corner>,
    /// From then on, the operator gives the standby node a vote.
    promotion_ns: u64,
    pub counts: BTreeMap<&'static str, u64>,
}

impl Adversary {
    #[must_use]
    pub fn new(plan: &Plan) -> Self {
        Self {
            prng: plan.generator("faults"),
            plan: plan.faults.clone().unwrap_or_default(),
            is_durable: plan.shape.durability == Durability::Disk,
            damaged_disks: DamagedDisks::new(plan.shape.founders),
            stopped: None,
            next_ns: if plan.faults.is_some() { 300 * NS_PER_MS } else { u64::MAX },
            heal_at_ns: None,
            corner: None,
            promotion_ns: plan.generator("promotion").below(3 * plan.faults_ns + 1),
            counts: BTreeMap::new(),
        }
    }

    pub fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_insert(0) += 1;
    }

    /// Whether this seed injects faults of this kind.
    #[must_use]
    pub fn is_enabled(&self, name: &'static str) -> bool {
        !self.plan.disabled.contains(name)
    }

    /// Whether the phase with faults is over.
    #[must_use]
    pub const fn has_ended(&self) -> bool {
        self.next_ns == u64::MAX
    }

    #[must_use]
    pub const fn promotes_standby(&self, now_ns: u64) -> bool {
        !self.has_ended() && now_ns >= self.promotion_ns
    }

    #[must_use]
    pub fn next_due_ns(&self) -> u64 {
        self.heal_at_ns.map_or(self.next_ns, |at| at.min(self.next_ns))
    }

    /// Injects a fault if one is due.
    pub fn act(&mut self, now_ns: u64, world: &SharedWorld, nodes: &mut [SimNode], shape: &Shape) {
        if self.heal_at_ns.is_some_and(|at| at <= now_ns) {
            self.heal_at_ns = None;
            world.borrow_mut().heal_all();
        }
        if now_ns < self.next_ns {
            return;
        }
        self.damaged_disks.refresh(nodes, shape);
        if let Some(focus) = self.plan.focus {
            return self.inject_focused(focus, now_ns, world, nodes);
        }
        if let Some(corner) = self.corner.take() {
            self.finish_corner(now_ns, world, nodes, &corner);
            return;
        }
        self.next_ns = now_ns + self.prng.between(NS_PER_MS, 2 * self.plan.every_ns);
        if self.is_enabled(fault::CORNERED) && self.prng.chance(30_000) {
            self.begin_corner(now_ns, world, nodes);
            return;
        }
        self.damage_topic_list(nodes);
        self.damage_archive(nodes);
        let [net, node, disk, storage] = self.plan.weights;
        let draw = self.prng.below(net + node + disk + storage);
        if draw < net {
            self.inject_network_fault(now_ns, world, nodes);
        } else if draw < net + node {
            self.inject_node_fault(now_ns, nodes, shape);
        } else if draw < net + node + disk {
            self.inject_disk_fault(now_ns, nodes);
        } else {
            self.inject_storage_fault(now_ns, nodes, shape);
        }
        world.borrow_mut().fold_trace(self.prng.next_u64());
    }

    /// Injects faults again, in a restored cluster.
    pub fn begin_again(&mut self, now_ns: u64, shape: &Shape) {
        self.damaged_disks = DamagedDisks::new(shape.founders);
        self.next_ns = now_ns + self.prng.below(300 * NS_PER_MS);
    }

    /// Ends all faults: the network, disks and clocks work again, and every node that is down starts soon.
    pub fn end_faults(&mut self, now_ns: u64, world: &SharedWorld, nodes: &mut [SimNode]) {
        self.next_ns = u64::MAX;
        self.heal_at_ns = None;
        self.corner = None;
        self.damaged_disks.end_faults();
        world.borrow_mut().heal_all();
        world.borrow_mut().faults = NetFaults::default();
        if let WallClocks::Right(wrong) = &mut world.borrow_mut().wall_clocks {
            *wrong = None;
        }
        for (place, node) in nodes.iter_mut().enumerate() {
            let is_old = node.cluster_version_max < CLUSTER_VERSION_MAX;
            if is_old || (!self.damaged_disks.is_whole(place) && node.serving().is_some()) {
                // Only a start reads again what was written and read since the last one.
                node.crash(Crash::Killed);
            }
            node.upgrade();
            node.disk.heal();
            node.disk_delay_ns = (20_000, 2 * NS_PER_MS);
            node.report_delay_ns = 0;
            node.paused_until_ns = node.paused_until_ns.min(now_ns);
            node.stalled_until_ns = node.stalled_until_ns.min(now_ns);
            node.space_at_ns = None;
            node.clock.set_drift(now_ns, 0);
            if node.running.is_none() {
                node.restart_at_ns = Some(now_ns + self.prng.below(200 * NS_PER_MS));
            }
        }
    }

    fn inject_node_fault(&mut self, now_ns: u64, nodes: &mut [SimNode], shape: &Shape) {
        let place = self.prng.below(nodes.len() as u64) as usize;
        match self.prng.below(12) {
            0 | 1 if nodes[place].running.is_some() && self.is_enabled(fault::PAUSE) => {
                nodes[place].paused_until_ns = now_ns + self.prng.between(NS_PER_MS, 800 * NS_PER_MS);
                self.count(fault::PAUSE);
            }
            2 if self.is_durable && self.is_enabled(fault::POWER_LOSS_ALL) => {
                for node in nodes {
                    self.crash_node(now_ns, node, Crash::PowerLost);
                }
                self.count(fault::POWER_LOSS_ALL);
            }
            3..=6
                if (self.is_durable || self.damaged_disks.can_damage(nodes, place, true))
                    && self.is_enabled(fault::POWER_LOSS) =>
            {
                self.crash_node(now_ns, &mut nodes[place], Crash::PowerLost);
                self.count(fault::POWER_LOSS);
            }
            7 | 8 if self.is_enabled(fault::CLOCK_DRIFT) => {
                let drift = self.prng.below(2 * self.plan.drift_max + 1) as i64;
                nodes[place].clock.set_drift(now_ns, drift - self.plan.drift_max as i64);
                self.count(fault::CLOCK_DRIFT);
            }
            // The other nodes forget the starts of a node that is removed.
            9 if shape.nodes > 2 && !shape.changes_members() => self.roll_back_disk(now_ns, nodes),
            10 if nodes[place].cluster_version_max < CLUSTER_VERSION_MAX => {
                self.crash_node(now_ns, &mut nodes[place], Crash::Killed);
                nodes[place].upgrade();
                self.count(fault::UPGRADE);
            }
            _ if self.plan.stops_nodes => self.stop_node(now_ns, nodes, place),
            _ if self.is_enabled(fault::KILL) => {
                self.crash_node(now_ns, &mut nodes[place], Crash::Killed);
                self.count(fault::KILL);
            }
            _ => {}
        }
    }

    /// Sometimes a node dies right after it granted a vote and restarts while other candidates still ask for votes.
    pub fn after_vote(&mut self, now_ns: u64, node: &mut SimNode) {
        if self.has_ended() || !self.is_enabled(fault::DEATH_AFTER_VOTE) || !self.prng.chance(300_000) {
            return;
        }
        node.crash(if self.is_durable { Crash::PowerLost } else { Crash::Killed });
        node.restart_at_ns = Some(now_ns + self.prng.between(NS_PER_MS / 10, 3 * NS_PER_MS));
        self.count(fault::DEATH_AFTER_VOTE);
    }

    /// Sometimes a node dies while its log catches up with an installed checkpoint. So its next start has newer state than
    /// entries.
    pub fn while_catching_up(&mut self, now_ns: u64, node: &mut SimNode) {
        if !self.has_ended() && self.is_enabled(fault::KILL) && self.prng.chance(50_000) {
            self.crash_node(now_ns, node, Crash::Killed);
            self.count(fault::KILL);
        }
    }

    pub fn crash_node(&mut self, now_ns: u64, node: &mut SimNode, crash: Crash) {
        node.crash(crash);
        if crash == Crash::Killed && !self.is_durable && self.prng.chance(500_000) {
            node.mount_again();
            self.count(fault::NEW_MOUNT);
        }
        self.copy_disk(node);
        let most_ns = if self.prng.chance(300_000) { 20 * NS_PER_MS } else { 1200 * NS_PER_MS };
        node.restart_at_ns = Some(now_ns + self.prng.between(NS_PER_MS, most_ns));
    }

    /// A failed flush leaves entries in the cache that never reached the device. Only a power loss soon after the restart
    /// shows whether the node took them for durable.
    pub fn plan_power_loss(&mut self, nodes: &[SimNode], place: usize) {
        let may_lose_power = self.is_durable || self.damaged_disks.can_damage(nodes, place, true);
        if may_lose_power && !self.has_ended() && self.is_enabled(fault::POWER_LOSS_MID_WRITE) {
            nodes[place].disk.plan(self.prng.between(1, 60), Fault::Crash);
        }
    }

    fn pick(&mut self, hosts: &[Host]) -> Host {
        hosts[self.prng.below(hosts.len() as u64) as usize]
    }
}
