//! A cluster of real node processes in a temporary directory.

use std::ffi::OsString;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tempfile::TempDir;
use tercet::NodeStatus;
use tercet::base::address::Address;
use tercet::base::ids::NodeId;
use tercet::config::{NodeAddresses, Settings, ThreadingMode};
use tercet::entry::Durability;
use tercet::host::ports::free_addresses;
use tercet::log::hard_state::HardStateFile;
use tercet::log::layout::HARD_STATE_NAME;
use tercet::log::{LogError, RealDisk};
use tercet::settings::{IdleStrategy, ThreadSettings};
use tercet_test_nodes::{agreed_leader, are_in_sync};

use super::error::{LabError, LabResult};
use super::faulty_disk::{self, FLUSH_STALL, WRITE_STALL};
use super::interrupt::Interrupt;
use super::namespaces::{Namespaces, host_name};
use super::network::Network;
use super::power::{self, LossyDisk, Switch};
use crate::bugs::BUG_VARIABLE;

/// Timeout for steps that normally take much less time.
pub const TIMEOUT: Duration = Duration::from_secs(30);
/// The spinning threads of several nodes take the cores from each other.
const SPINNING_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(150);
const LOOK: Duration = Duration::from_millis(5);
const STATUS_LIMIT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub struct Plan {
    /// The program `tercet` that runs the nodes, with its first arguments.
    pub program: Vec<OsString>,
    /// Number of nodes, 1 to 7.
    pub nodes: u16,
    pub durability: Durability,
    pub threads: ThreadingMode,
    pub idle: IdleStrategy,
    /// `threads.cores` of each node.
    pub cores: Vec<usize>,
    /// Size of segments; `None` for the default.
    pub segment_bytes: Option<u64>,
    pub retention_bytes: Option<u64>,
    pub retention_age_ns: Option<u64>,
    pub heartbeat_interval: Option<Duration>,
    /// Whether all connections to nodes go through proxies that can fail. The proxies of a killed node refuse them.
    pub proxied: bool,
    /// Whether the nodes use a [`faulty_disk`](super::faulty_disk), which slows their writes.
    pub has_faulty_disks: bool,
    /// The cluster gets a temporary directory in this one.
    pub parent_dir: PathBuf,
    pub bug: Option<&'static str>,
    /// Gives each node its own file system of this size, whose power can be cut.
    pub lossy_disk_bytes: Option<u64>,
    /// Whether the nodes find each other by their [host names](host_name).
    pub has_host_names: bool,
    /// Whether the nodes have an HTTP port.
    pub has_http: bool,
    /// Whether nodes and clients have certificates.
    pub has_tls: bool,
    /// Whether clients use the smallest rings of shared memory. They then pass no proxy.
    pub has_shared_memory: bool,
}

/// `.ci/deep` runs some tests again with `TEST_IDLE_STRATEGY=spin` and `backoff`.
fn idle_strategy() -> IdleStrategy {
    match std::env::var("TEST_IDLE_STRATEGY").as_deref() {
        Err(_) | Ok("park") => IdleStrategy::Park,
        Ok("backoff") => IdleStrategy::Backoff,
        Ok("spin") => IdleStrategy::Spin,
        Ok(other) => panic!("TEST_IDLE_STRATEGY is '{other}'; use 'park', 'backoff' or 'spin'"),
    }
}

impl Plan {
    /// Three nodes with default settings and without faults. `lab` is the program `tercet-lab`, which contains `tercet`.
    #[must_use]
    pub fn new(lab: PathBuf) -> Self {
        let idle = idle_strategy();
        Self {
            program: vec![lab.into_os_string(), "tercet".into()],
            nodes: 3,
            durability: Durability::Disk,
            threads: ThreadingMode::Auto,
            idle,
            cores: Vec::new(),
            segment_bytes: None,
            retention_bytes: None,
            retention_age_ns: None,
            heartbeat_interval: (idle != IdleStrategy::Park).then_some(SPINNING_HEARTBEAT_INTERVAL),
            proxied: false,
            has_faulty_disks: false,
            parent_dir: std::env::temp_dir(),
            bug: None,
            lossy_disk_bytes: None,
            has_host_names: false,
            has_http: false,
            has_tls: false,
            has_shared_memory: false,
        }
    }
}

pub type Node = tercet_test_nodes::Node<Vec<OsString>>;

/// A running cluster. Dropping it kills all nodes.
pub struct Cluster {
    /// In the order of their ids, from 1. The first field, so that they are killed first.
    pub nodes: Vec<Node>,
    /// The proxies, if the plan has any.
    pub network: Option<Network>,
    /// Ends every wait.
    interrupt: Interrupt,
    /// The nodes' own disks, if the plan has any. They are unmounted before `dir` is deleted.
    disks: Vec<LossyDisk>,
    /// The certificate of the clients, if the plan has any.
    pub certificate: Option<PathBuf>,
    /// The spin time of the clients.
    spin: Duration,
    dir: TempDir,
}

impl Cluster {
    /// Formats and starts all nodes, and waits until they agree on a leader.
    ///
    /// # Errors
    /// A node does not start, or there is no leader in time.
    pub fn start(plan: &Plan, interrupt: &Interrupt) -> LabResult<Self> {
        let addresses = free_addresses(2 * usize::from(plan.nodes))?;
        let direct: Vec<(u16, SocketAddr, SocketAddr)> =
            addresses.as_chunks::<2>().0.iter().zip(1..).map(|(pair, id)| (id, pair[0], pair[1])).collect();
        Self::start_at(plan, &direct, None, interrupt)
    }

    /// Like [`start`](Self::start), with each node in its own network namespace. There must be enough of them.
    pub fn start_on(plan: &Plan, hosts: &Namespaces, interrupt: &Interrupt) -> LabResult<Self> {
        Self::start_at(plan, &hosts.addresses()[..usize::from(plan.nodes)], Some(hosts), interrupt)
    }

    fn start_at(
        plan: &Plan,
        direct: &[(u16, SocketAddr, SocketAddr)],
        hosts: Option<&Namespaces>,
        interrupt: &Interrupt,
    ) -> LabResult<Self> {
        let dir = tempfile::Builder::new().prefix("tercet-lab-").tempdir_in(&plan.parent_dir)?;
        let network = if plan.proxied { Some(Network::start(direct)?) } else { None };
        let mut nodes = Vec::new();
        let mut disks = Vec::new();
        for (id, _, _) in direct {
            if let Some(bytes) = plan.lossy_disk_bytes {
                disks.push(LossyDisk::create(&data_dir(dir.path(), *id), bytes)?);
            }
            let node = create_node(plan, dir.path(), *id, direct, network.as_ref(), hosts)?;
            node.format()?;
            nodes.push(node);
        }
        let certificate = plan.has_tls.then(|| certificate(dir.path(), 1));
        if plan.has_tls {
            nodes[0].create_certificates(dir.path())?;
        }
        let spin = if plan.has_shared_memory { Duration::from_micros(5) } else { Duration::ZERO };
        let mut cluster =
            Self { nodes, network, interrupt: interrupt.clone(), disks, certificate, spin, dir };
        cluster.launch_all()?;
        cluster.leader(TIMEOUT)?;
        Ok(cluster)
    }

    /// Starts all nodes at the same time, and waits until they are ready.
    ///
    /// # Errors
    /// A node is not ready within [`TIMEOUT`].
    pub fn launch_all(&mut self) -> LabResult<()> {
        for node in &mut self.nodes {
            launch(node, &[])?;
        }
        self.nodes.iter_mut().try_for_each(|node| node.try_wait_ready(|| self.interrupt.check()))
    }

    /// Adds a node to a running cluster. It is a voter when this returns.
    ///
    /// # Errors
    /// The node does not start, or the cluster does not add it.
    pub fn add_node(&mut self, plan: &Plan, hosts: &Namespaces, id: u16) -> LabResult<()> {
        let mut direct = hosts.addresses();
        direct.retain(|(node, _, _)| *node == id || self.ids().contains(node));
        let mut node = create_node(plan, self.dir.path(), id, &direct, None, Some(hosts))?;
        node.join(&self.list_servers(), &[])?;
        self.nodes.push(node);
        Ok(())
    }

    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Keeps the directory after the cluster is dropped, and returns its path.
    pub fn keep(&mut self) -> PathBuf {
        self.dir.disable_cleanup(true);
        self.dir.path().to_owned()
    }

    /// A client of this cluster.
    pub fn client(&self) -> LabResult<tercet::Cluster> {
        self.client_at(&self.servers())
    }

    /// A client that uses only these addresses.
    ///
    /// # Errors
    /// The client's certificate cannot be read.
    pub fn client_at(&self, servers: &[SocketAddr]) -> LabResult<tercet::Cluster> {
        let client = tercet::Cluster::at(servers)?.with_spin(self.spin);
        Ok(match &self.certificate {
            Some(file) => client.with_tls_cert(file)?,
            None => client,
        })
    }

    #[must_use]
    pub fn servers(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.client).collect()
    }

    /// The value of `--servers`.
    #[must_use]
    pub fn list_servers(&self) -> String {
        Vec::from_iter(self.servers().iter().map(ToString::to_string)).join(",")
    }

    /// # Panics
    /// No node has this id.
    #[must_use]
    pub fn node(&self, id: u16) -> &Node {
        self.nodes.iter().find(|node| node.id == id).expect("a node with this id exists")
    }

    /// # Panics
    /// No node has this id.
    pub fn node_mut(&mut self, id: u16) -> &mut Node {
        self.nodes.iter_mut().find(|node| node.id == id).expect("a node with this id exists")
    }

    #[must_use]
    pub fn others(&self, id: u16) -> Vec<u16> {
        self.nodes.iter().map(|node| node.id).filter(|other| *other != id).collect()
    }

    /// The proxies.
    ///
    /// # Errors
    /// The plan has no proxies.
    pub fn network(&self) -> LabResult<&Network> {
        let missing =
            || LabError::Failed("this cluster has no proxies; set `proxied` in its plan".to_owned());
        self.network.as_ref().ok_or_else(missing)
    }

    /// Kills a node with SIGKILL. Its proxies then refuse connections.
    ///
    /// # Errors
    /// A proxy has failed.
    pub fn kill(&mut self, id: u16) -> LabResult<()> {
        if let Some(network) = &self.network {
            // Existing connections end with the process.
            network.refuse_node(id, false)?;
        }
        self.node_mut(id).kill();
        Ok(())
    }

    /// Stops a node with SIGTERM. Returns its exit code, or `None` if a signal ended it.
    ///
    /// # Errors
    /// The node did not stop within [`TIMEOUT`] and was killed.
    pub fn terminate(&mut self, id: u16) -> LabResult<Option<i32>> {
        let node = self.node_mut(id);
        node.process.signal(Signal::TERM);
        let code = if node.is_running() { node.try_wait_end()? } else { None };
        if let Some(network) = &self.network {
            network.refuse_node(id, true)?;
        }
        Ok(code)
    }

    /// Starts a node that is down, and waits until it is ready.
    ///
    /// # Errors
    /// The node is not ready within [`TIMEOUT`].
    pub fn restart(&mut self, id: u16) -> LabResult<()> {
        self.restart_with(id, &[])
    }

    /// Like [`restart`](Self::restart), with more flags for `tercet node`.
    pub fn restart_with(&mut self, id: u16, flags: &[&str]) -> LabResult<()> {
        let interrupt = self.interrupt.clone();
        launch(self.node_mut(id), flags)?;
        // A node that repairs its log needs its peers before it is ready.
        if let Some(network) = &self.network {
            network.listen_node(id)?;
        }
        self.node_mut(id).try_wait_ready(|| interrupt.check())
    }

    /// Cuts the power of these nodes at the same moment and ends their processes. Unsynced writes are lost.
    ///
    /// # Errors
    /// The plan has no such disks, or their power cannot be cut.
    pub fn cut_power(&mut self, ids: &[u16]) -> LabResult<()> {
        let disks = ids.iter().map(|id| self.disk_place(*id)).collect::<LabResult<Vec<usize>>>()?;
        let switches = disks.iter().map(|at| self.disks[*at].switch()).collect::<LabResult<Vec<Switch>>>()?;
        power::cut_all(&switches)?;
        ids.iter().try_for_each(|id| self.kill(*id))
    }

    /// Mounts the disks of these nodes again after a power cut. It does not start the nodes.
    ///
    /// # Errors
    /// A disk cannot be mounted.
    pub fn restore_power(&mut self, ids: &[u16]) -> LabResult<()> {
        for id in ids {
            let at = self.disk_place(*id)?;
            self.disks[at].restore()?;
        }
        Ok(())
    }

    /// Delays each sync of a node's disk from now on. The plan must have faulty disks.
    pub fn delay_syncs(&self, id: u16, delay: Duration) -> LabResult<()> {
        Ok(fs::write(faults_dir(self.node(id)).join(FLUSH_STALL), delay.as_millis().to_string())?)
    }

    /// The same for each write.
    pub fn delay_writes(&self, id: u16, delay: Duration) -> LabResult<()> {
        Ok(fs::write(faults_dir(self.node(id)).join(WRITE_STALL), delay.as_millis().to_string())?)
    }

    /// Reverts a node's unsynced writes. Its process must have ended.
    pub fn revert_unsynced(&self, id: u16) -> LabResult<()> {
        let node = self.node(id);
        Ok(faulty_disk::revert_unsynced(&faults_dir(node), &node.data_dir)?)
    }

    /// Changes the boot id in the hard state of a stopped node, so that its next start looks like one after a reboot.
    pub fn pretend_reboot(&self, id: u16) -> LabResult<()> {
        let path = self.node(id).data_dir.join(HARD_STATE_NAME);
        let failed = |error: LogError| LabError::Failed(format!("node {id}: {error}"));
        let (mut file, mut stored) = HardStateFile::open(&RealDisk, &path, true).map_err(failed)?;
        stored.boot_id_hash = !stored.boot_id_hash;
        file.write(&stored).and_then(|()| file.sync_copy()).map_err(|error| failed(error.into()))
    }

    /// Whether each node has its own file system.
    #[must_use]
    pub fn has_own_disks(&self) -> bool {
        !self.disks.is_empty()
    }

    fn disk_place(&self, id: u16) -> LabResult<usize> {
        let place = self.nodes.iter().position(|node| node.id == id).filter(|at| *at < self.disks.len());
        place.ok_or_else(|| {
            LabError::Failed(format!("node {id} has no disk of its own, so its power cannot be cut"))
        })
    }

    /// The status of these nodes, without those that don't reply within a second.
    ///
    /// # Errors
    /// No request can be sent.
    pub fn statuses(&self, ids: &[u16]) -> LabResult<Vec<NodeStatus>> {
        let servers: Vec<SocketAddr> = ids.iter().map(|id| self.node(*id).direct).collect();
        let rows = self.client_at(&servers)?.with_timeout(STATUS_LIMIT).status()?;
        Ok(rows.into_iter().filter_map(|(_, row)| row.ok()).collect())
    }

    #[must_use]
    pub fn ids(&self) -> Vec<u16> {
        self.nodes.iter().map(|node| node.id).collect()
    }

    /// Polls `found` until it returns a value.
    ///
    /// # Errors
    /// An error of `found`, [`LabError::Failed`] with `what` after `limit`, or an interrupt.
    pub fn until<T>(
        &self,
        what: &str,
        limit: Duration,
        mut found: impl FnMut(&Self) -> LabResult<Option<T>>,
    ) -> LabResult<T> {
        let deadline = Instant::now() + limit;
        loop {
            self.interrupt.check()?;
            if let Some(found) = found(self)? {
                return Ok(found);
            }
            if Instant::now() >= deadline {
                let said = self.last_log_lines();
                return Err(LabError::Failed(format!("timeout after {limit:?}, expected: {what}; {said}")));
            }
            std::thread::sleep(LOOK);
        }
    }

    /// The leader on which all nodes agree, and its term.
    ///
    /// # Errors
    /// There is none within `limit`.
    pub fn leader(&self, limit: Duration) -> LabResult<(u16, u64)> {
        self.leader_among(&self.ids(), limit)
    }

    /// The leader on which these nodes agree, and its term.
    ///
    /// # Errors
    /// There is none within `limit`.
    pub fn leader_among(&self, ids: &[u16], limit: Duration) -> LabResult<(u16, u64)> {
        self.until("all nodes agree on one leader", limit, |cluster| {
            let rows = cluster.statuses(ids)?;
            Ok(agreed_leader(&rows).filter(|_| rows.len() == ids.len()))
        })
    }

    /// For a cluster under load: waits until all nodes follow one leader and have committed everything that any node
    /// had committed at the previous look. Returns the leader and its term.
    ///
    /// # Errors
    /// This takes longer than `limit`.
    pub fn wait_caught_up(&self, limit: Duration) -> LabResult<(u16, u64)> {
        let mut newest = None;
        self.until("all nodes have caught up", limit, |cluster| {
            let rows = cluster.statuses(&cluster.ids())?;
            let leader = agreed_leader(&rows).filter(|_| rows.len() == cluster.nodes.len());
            let linked = rows.iter().all(|row| row.peers.iter().all(|peer| peer.is_connected));
            let lowest = rows.iter().map(|row| row.commit_index).min();
            let reached = newest.is_some_and(|newest| lowest >= Some(newest));
            newest = rows.iter().map(|row| row.commit_index).max();
            Ok(leader.filter(|_| linked && reached))
        })
    }

    /// For a cluster without load: waits until all nodes have committed their complete logs at the same index.
    ///
    /// # Errors
    /// This takes longer than `limit`.
    pub fn settled(&self, limit: Duration) -> LabResult<Vec<NodeStatus>> {
        self.until("all nodes have the same commit index", limit, |cluster| {
            let rows = cluster.statuses(&cluster.ids())?;
            Ok((rows.len() == cluster.nodes.len() && are_in_sync(&rows)).then_some(rows))
        })
    }

    /// Checks that no node has ended unexpectedly and that none of its threads has panicked.
    ///
    /// # Errors
    /// [`LabError::Violation`] with the node and its last message.
    pub fn check_alive(&mut self) -> LabResult<()> {
        for node in &mut self.nodes {
            if let Some(panic) = panic_message(&node.read_log()) {
                return Err(LabError::Violation(format!("node {}: {panic}", node.id)));
            }
            if let Some(status) = node.process.take_exit_status() {
                let said = node.process.last_line();
                return Err(LabError::Violation(format!(
                    "node {} ended unexpectedly ({status}): {said}",
                    node.id
                )));
            }
        }
        Ok(())
    }

    fn last_log_lines(&self) -> String {
        let last = self
            .nodes
            .iter()
            .map(|node| format!("last log line of node {}: {}", node.id, node.process.last_line()));
        last.collect::<Vec<_>>().join("; ")
    }
}

/// The last panic in a node's log, with its location.
fn panic_message(log: &str) -> Option<String> {
    let lines: Vec<&str> = log.lines().collect();
    let at = lines.iter().rposition(|line| line.contains("panicked at"))?;
    Some(format!("{} {}", lines[at], lines.get(at + 1).unwrap_or(&"")))
}

/// The addresses for one node's settings: its own ones are direct, those of the other nodes lead through proxies.
fn addresses_for(
    own: u16,
    direct: &[(u16, SocketAddr, SocketAddr)],
    network: Option<&Network>,
    plan: &Plan,
) -> Vec<NodeAddresses> {
    let seen = |(id, client, peer): &(u16, SocketAddr, SocketAddr)| {
        let through = network.filter(|_| *id != own);
        let seen = NodeAddresses {
            id: NodeId(*id),
            client: client_proxy(plan, through, *id).unwrap_or(*client).into(),
            peer: through.and_then(|network| network.peer_address(own, *id)).unwrap_or(*peer).into(),
        };
        if plan.has_host_names { with_host_name(&seen) } else { seen }
    };
    direct.iter().map(seen).collect()
}

fn client_proxy(plan: &Plan, network: Option<&Network>, id: u16) -> Option<SocketAddr> {
    network.filter(|_| !plan.has_shared_memory)?.client_address(id)
}

/// The same ports at the node's host name.
fn with_host_name(node: &NodeAddresses) -> NodeAddresses {
    let at = |address: &Address| Address::Name { host: host_name(node.id.0), port: address.port() };
    NodeAddresses { id: node.id, client: at(&node.client), peer: at(&node.peer) }
}

fn data_dir(dir: &Path, id: u16) -> PathBuf {
    dir.join(format!("node-{id}"))
}

/// A node's certificate, which clients can use too.
fn certificate(dir: &Path, id: u16) -> PathBuf {
    dir.join(format!("node-{id}.pem"))
}

fn create_node(
    plan: &Plan,
    dir: &Path,
    id: u16,
    all: &[(u16, SocketAddr, SocketAddr)],
    network: Option<&Network>,
    hosts: Option<&Namespaces>,
) -> LabResult<Node> {
    let &(_, direct, peer) = all.iter().find(|own| own.0 == id).expect("the node has addresses");
    let seen = addresses_for(id, all, network, plan);
    let mut settings = Settings::with_defaults("lab", NodeId(id), data_dir(dir, id), &seen);
    settings.log.durability = plan.durability;
    settings.log.retention_bytes = plan.retention_bytes;
    settings.log.retention_age_ns = plan.retention_age_ns;
    settings.threads =
        ThreadSettings { mode: plan.threads, cores: plan.cores.clone(), idle: plan.idle, service: None };
    if let Some(bytes) = plan.segment_bytes {
        settings.log.segment_bytes = bytes;
    }
    if let Some(interval) = plan.heartbeat_interval {
        settings.election.heartbeat_interval_ns = interval.as_nanos() as u64;
    }
    if plan.has_http {
        settings.http.listen = free_addresses(1)?.first().copied();
    }
    settings.listen.shared_memory_bytes = plan.has_shared_memory.then_some(4 << 10);
    settings.security.tls_cert = plan.has_tls.then(|| certificate(dir, id));
    settings.security.allow_plaintext = !plan.has_tls && settings.is_reachable_from_other_machines();
    let mut node = Node::create(dir, &settings, plan.program.clone(), TIMEOUT)?;
    node.client = client_proxy(plan, network, id).unwrap_or(direct);
    node.direct = direct;
    node.peer = peer;
    node.prefix = hosts.map(|hosts| hosts.prefix(id)).unwrap_or_default();
    node.log = Some(dir.join(format!("node-{id}.log")));
    node.variables.extend(plan.bug.map(|bug| (BUG_VARIABLE, bug.into())));
    if plan.has_faulty_disks {
        fs::create_dir(faults_dir(&node))?;
        node.variables.push((faulty_disk::DIRECTORY_VARIABLE, faults_dir(&node).into()));
    }
    Ok(node)
}

/// The control directory of the node's [`faulty_disk`].
fn faults_dir(node: &Node) -> PathBuf {
    node.data_dir.with_file_name(format!("faults-{}", node.id))
}

fn launch(node: &mut Node, flags: &[&str]) -> LabResult<()> {
    if faults_dir(node).exists() {
        faulty_disk::forget_unsynced(&faults_dir(node))?;
    }
    Ok(node.try_launch(flags)?)
}
