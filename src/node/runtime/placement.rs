//! Which threads a node has, which of them spin, and on which cores they run.
//!
//! A thread for each agent is faster only if each thread has its own core. So by default most agents share the thread `node`.
//! Threads take the cores of `threads.cores` in order, and the remaining threads avoid the cores on which a thread spins. This file
//! starts no thread, and changes only the cores and the time slice of its caller.

use std::io;

use core_affinity::CoreId;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use tercet_core::base::ids::NodeId;

use super::idle::Neighbours;
use crate::agent::rings::AgentRole;
use crate::settings::{IdleStrategy, ServicePlace, ThreadSettings, ThreadingMode};

/// The thread that runs most agents in `shared` mode.
pub(super) const NODE: &str = "node";

/// The shortest time slice that Linux allows.
const TIME_SLICE_NS: u64 = 100_000;

/// One thread of a node.
#[derive(Debug)]
pub(super) struct ThreadPlan {
    pub name: String,
    pub roles: Vec<AgentRole>,
    pub idle: IdleStrategy,
    pub core: Option<usize>,
}

impl ThreadPlan {
    /// `others` are the cores of the threads that are not pinned, if any thread is pinned.
    pub fn find_neighbours(&self, others: Option<&CpuSet>) -> Neighbours {
        match self.core.zip(others) {
            None => Neighbours::Unknown,
            Some((core, others)) if others.is_set(core) => Neighbours::OwnThreads,
            Some(_) => Neighbours::None,
        }
    }

    /// A thread that parks, and has no place in `threads.cores`.
    pub fn unpinned(name: &str) -> Self {
        Self { name: name.to_owned(), roles: Vec::new(), idle: IdleStrategy::Park, core: None }
    }
}

/// A core in `threads.cores` that the process can't use.
#[derive(Debug, thiserror::Error)]
#[error(
    "threads.cores or threads.service contains core {wanted}, which this process can't use: {source}. It runs on {own:?} now. Check that the machine \
     has the core, and that the container or the service may use it"
)]
pub struct NoSuchCore {
    wanted: usize,
    own: Vec<usize>,
    source: io::Error,
}

fn thread_name(role: AgentRole) -> String {
    match role {
        AgentRole::Conductor => "conductor".to_owned(),
        AgentRole::Dispatcher => "dispatcher".to_owned(),
        AgentRole::Batcher => "batcher".to_owned(),
        AgentRole::LogWriter => "log-writer".to_owned(),
        AgentRole::Reader => "reader".to_owned(),
        AgentRole::Delivery => "delivery".to_owned(),
        AgentRole::PeerSender(peer) => format!("sender-{peer}"),
        AgentRole::AckReceiver(peer) => format!("receiver-{peer}"),
    }
}

impl ThreadSettings {
    /// The mode of a node with this number of peers. It is never `Auto`.
    ///
    /// In `dedicated` mode, an event passes many threads. That is slower than one thread unless each has its own core.
    #[must_use]
    pub fn resolved_mode(&self, peers: usize) -> ThreadingMode {
        match self.mode {
            ThreadingMode::Auto if self.service == Some(ServicePlace::Node) => ThreadingMode::Shared,
            // A node has six agents of its own, and a sender and a receiver for each peer.
            ThreadingMode::Auto if self.cores.len() >= 6 + 2 * peers => ThreadingMode::Dedicated,
            ThreadingMode::Auto => ThreadingMode::Shared,
            mode => mode,
        }
    }

    pub(super) const fn service_core(&self) -> Option<usize> {
        if let Some(ServicePlace::Core(core)) = self.service { Some(core) } else { None }
    }

    /// The cores to which the settings pin threads.
    pub(super) fn list_cores(&self) -> Vec<usize> {
        self.cores.iter().copied().chain(self.service_core()).collect()
    }

    /// The number of threads that don't park when they are idle.
    #[must_use]
    pub fn count_spinning(&self, peers: usize) -> usize {
        let peers: Vec<NodeId> = (1..=peers as u16).map(NodeId).collect();
        self.plan_threads(&peers, false).iter().filter(|thread| thread.idle != IdleStrategy::Park).count()
    }

    /// The threads in the order of `threads.cores`.
    ///
    /// `is_secure`: the conductor has its own thread, because a handshake with TLS takes too long for one that sends heartbeats.
    pub(super) fn plan_threads(&self, peers: &[NodeId], is_secure: bool) -> Vec<ThreadPlan> {
        use AgentRole::{
            AckReceiver, Batcher, Conductor, Delivery, Dispatcher, LogWriter, PeerSender, Reader,
        };
        let of_peers = peers.iter().flat_map(|peer| [PeerSender(*peer), AckReceiver(*peer)]);
        let roles =
            [Batcher, LogWriter, Dispatcher].into_iter().chain(of_peers).chain([Delivery, Conductor, Reader]);
        let alone = |role| ThreadPlan { roles: vec![role], ..ThreadPlan::unpinned(&thread_name(role)) };
        let mut threads: Vec<ThreadPlan> = if self.resolved_mode(peers.len()) == ThreadingMode::Dedicated {
            roles.map(alone).collect()
        } else {
            // The two agents that wait for the disk always have their own threads. The conductor has its own thread only with TLS.
            let apart = &[LogWriter, Reader, Conductor][..2 + usize::from(is_secure)];
            let roles = roles.filter(|role| !apart.contains(role)).collect();
            let node = ThreadPlan { roles, ..ThreadPlan::unpinned(NODE) };
            [node].into_iter().chain(apart.iter().copied().map(alone)).collect()
        };

        for (place, thread) in threads.iter_mut().enumerate() {
            thread.idle = match thread.roles[..] {
                // No new event passes these agents, so spinning would gain nothing.
                [Conductor | Reader] => IdleStrategy::Park,
                [LogWriter] => self.idle_on_own_core(place),
                _ => self.idle,
            };
            thread.core = self.cores.get(place).copied();
        }
        threads
    }

    /// The thread for a peer that joins while the node runs. `place` is the number of threads before it.
    pub(super) fn plan_late_peer(&self, peer: NodeId, place: usize) -> ThreadPlan {
        ThreadPlan {
            name: format!("peer-{peer}"),
            roles: vec![AgentRole::AckReceiver(peer), AgentRole::PeerSender(peer)],
            idle: self.idle_on_own_core(place),
            core: self.cores.get(place).copied(),
        }
    }

    /// A thread that shares its core would take half of it from the others if it spun.
    fn idle_on_own_core(&self, place: usize) -> IdleStrategy {
        if place < self.cores.len() { self.idle } else { IdleStrategy::Park }
    }

    /// The cores for all threads without a core of their own: those of `allowed` on which no pinned thread spins, if there are any.
    pub(super) fn choose_other_cores(&self, threads: &[ThreadPlan], allowed: CpuSet) -> CpuSet {
        let pinned = threads.iter().filter_map(|thread| Some((thread.idle, thread.core?)));
        // Peers that join later take the remaining cores.
        let further = self
            .cores
            .iter()
            .copied()
            .skip(threads.len())
            .chain(self.service_core())
            .map(|core| (self.idle, core));
        let mut others = allowed;
        pinned
            .chain(further)
            .filter(|(idle, _)| *idle != IdleStrategy::Park)
            .for_each(|(_, core)| others.unset(core));
        if others.count() > 0 { others } else { allowed }
    }

    /// Moves the calling thread off the cores on which a node with these peers spins, if it may use others. Threads that it starts later
    /// inherit its cores. Returns them, unless no thread is pinned.
    pub fn leave_spinning_cores(&self, peers: usize, is_secure: bool) -> Option<CpuSet> {
        if self.list_cores().is_empty() {
            return None;
        }
        let peers: Vec<NodeId> = (1..=peers as u16).map(NodeId).collect();
        let others =
            self.choose_other_cores(&self.plan_threads(&peers, is_secure), sched_getaffinity(None).ok()?);
        // A thread that can't move only costs some latency.
        sched_setaffinity(None, &others).ok().map(|()| others)
    }
}

/// Logs the threads that are pinned or spin, if there are any.
pub(super) fn log_threads(threads: &[ThreadPlan]) {
    let describe =
        |ThreadPlan { name, idle, core, .. }: &ThreadPlan| match (*idle == IdleStrategy::Park, core) {
            (true, None) => None,
            (true, Some(core)) => Some(format!("{name} sleeps on core {core}")),
            (false, None) => Some(format!("{name} spins on any core")),
            (false, Some(core)) => Some(format!("{name} spins on core {core}")),
        };
    let described: Vec<String> = threads.iter().filter_map(describe).collect();
    if !described.is_empty() {
        tracing::info!("threads: {}", described.join(", "));
    }
}

/// Checks that the process may use each of these cores. Returns the cores of the calling thread.
pub(super) fn check_cores(wanted: &[usize]) -> io::Result<Result<CpuSet, NoSuchCore>> {
    let own = sched_getaffinity(None)?;
    // Pins this thread to each of them for a moment. Only that shows whether the process may use a core: isolated ones are
    // not in `own`.
    let checked = wanted.iter().try_for_each(|core| pin_to(*core).map_err(|error| (*core, error)));
    sched_setaffinity(None, &own)?;
    Ok(checked.map(|()| own).map_err(|(wanted, source)| {
        let own = (0..CpuSet::MAX_CPU).filter(|core| own.is_set(*core)).collect();
        NoSuchCore { wanted, own, source }
    }))
}

/// Pins the calling thread.
pub(super) fn pin_to(core: usize) -> io::Result<()> {
    if core >= CpuSet::MAX_CPU {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    if core_affinity::set_for_current(CoreId { id: core }) { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// In case the calling thread shares a core with a spinning one: it gets that core at once when it wakes up, and loses it at the
/// next tick. Kernels before Linux 6.12 ignore this.
pub(super) fn shorten_time_slice() {
    // SAFETY: the structure has only numbers, so zeros are valid. Both calls use no more than its size, and only while they run.
    unsafe {
        let mut attributes: libc::sched_attr = std::mem::zeroed();
        let is_known =
            libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attributes, size_of_val(&attributes), 0) == 0;
        // The operator may have chosen a real-time policy.
        if is_known && attributes.sched_policy == libc::SCHED_OTHER as u32 {
            attributes.sched_runtime = TIME_SLICE_NS;
            libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use rustix::thread::{CpuSet, sched_getaffinity};

    use super::{IdleStrategy, NodeId, ThreadSettings, ThreadingMode, check_cores};

    const PEERS: [NodeId; 2] = [NodeId(2), NodeId(3)];

    fn spinning(mode: ThreadingMode, cores: impl IntoIterator<Item = usize>) -> ThreadSettings {
        ThreadSettings { mode, cores: cores.into_iter().collect(), idle: IdleStrategy::Spin, service: None }
    }

    fn cpu_set(cores: &[usize]) -> CpuSet {
        let mut set = CpuSet::new();
        cores.iter().for_each(|core| set.set(*core));
        set
    }

    #[test]
    fn missing_core_is_an_error() {
        let own = sched_getaffinity(None);
        for missing in [1_000, 99_999] {
            assert_eq!(check_cores(&[missing]).unwrap().unwrap_err().wanted, missing);
        }
        assert_eq!(sched_getaffinity(None), own, "this thread keeps its cores");
    }

    #[test]
    fn auto_needs_a_core_for_each_thread() {
        let mode = |cores: Vec<usize>| spinning(ThreadingMode::Auto, cores).resolved_mode(2);
        assert_eq!(mode((2..12).collect()), ThreadingMode::Dedicated);
        for too_few in [Vec::new(), (2..11).collect()] {
            assert_eq!(mode(too_few), ThreadingMode::Shared);
        }
        assert_eq!(spinning(ThreadingMode::Dedicated, []).resolved_mode(2), ThreadingMode::Dedicated);
    }

    #[test]
    fn threads_take_cores_in_the_released_order() {
        let names = |mode, is_secure| {
            let threads = spinning(mode, []).plan_threads(&PEERS, is_secure);
            threads.into_iter().map(|thread| thread.name).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(
            names(ThreadingMode::Dedicated, false),
            "batcher log-writer dispatcher sender-2 receiver-2 sender-3 receiver-3 delivery conductor reader"
        );
        assert_eq!(names(ThreadingMode::Shared, false), "node log-writer reader");
        assert_eq!(names(ThreadingMode::Shared, true), "node log-writer reader conductor");
    }

    #[test]
    fn log_writer_spins_only_on_its_own_core() {
        let count = |mode, cores: &[usize]| spinning(mode, cores.to_vec()).count_spinning(2);
        let shared = [&[][..], &[2], &[2, 3]].map(|cores| count(ThreadingMode::Shared, cores));
        assert_eq!(shared, [1, 1, 2]);
        assert_eq!([count(ThreadingMode::Dedicated, &[]), count(ThreadingMode::Dedicated, &[2, 3])], [7, 8]);
    }

    #[test]
    fn late_peer_parks_without_a_core() {
        let settings = spinning(ThreadingMode::Shared, 2..6);
        let plans = [3, 4].map(|place| settings.plan_late_peer(NodeId(4), place));
        assert_eq!(
            plans.map(|plan| (plan.idle, plan.core)),
            [(IdleStrategy::Spin, Some(5)), (IdleStrategy::Park, None)]
        );
    }

    #[test]
    fn other_threads_avoid_spinning_cores() {
        let others = |cores: &[usize], allowed: &[usize]| {
            let settings = spinning(ThreadingMode::Shared, cores.to_vec());
            settings.choose_other_cores(&settings.plan_threads(&PEERS, false), cpu_set(allowed))
        };
        assert_eq!(others(&[1], &[0, 1]), cpu_set(&[0]));
        assert_eq!(others(&[1, 2, 3, 4], &[0, 1, 2, 3, 4]), cpu_set(&[0, 3]), "the reader parks");
        assert_eq!(others(&[1], &[1]), cpu_set(&[1]), "no core is left");
        let node = &spinning(ThreadingMode::Shared, [1]).plan_threads(&PEERS, false)[0];
        let neighbours = [0, 1].map(|other| node.find_neighbours(Some(&cpu_set(&[other]))));
        assert_eq!(neighbours, [super::Neighbours::None, super::Neighbours::OwnThreads]);
    }
}
