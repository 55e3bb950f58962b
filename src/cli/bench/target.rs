//! The cluster that is measured: a given one, or one that the benchmark starts itself.
//!
//! The benchmark kills nodes and adds archive rules only in its own cluster. Dropping [`Target`] stops and deletes that cluster.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tempfile::TempDir;
use tercet_client::{ArchiveChange, Cluster, Event, IdsChange, NodeStatus};
use tercet_core::base::text::shown;
use tercet_core::entry::FOREVER_NS;
use tercet_node::host::echo::Echo;
use tercet_node::host::processes::{self, Usage};

use super::args::BenchOptions;
use super::mix::{KEPT_TOPIC, TOPIC, is_own_topic};
use super::setup::OwnCluster;
use crate::args::connect::{self, TlsOptions};
use crate::local::cluster::NodeProcesses;
use crate::terminal::exit::{FAILED, Failure};
use crate::terminal::output;

/// The timeout of the clients. It also limits the wait for the last acknowledgements, and for a restarted node.
pub const NO_PROGRESS_TIMEOUT: Duration = Duration::from_secs(10);

/// The rules for the load's ids have space for two million ids a second.
const RESERVED_IDS: u32 = 2_000_000;
const ID_AGE_NS: u64 = tercet_core::base::clock::NS_PER_S;
const CLIENT_NAME: &str = "tercet bench";

/// A node that answered.
pub struct Node {
    pub id: u16,
    pub server: SocketAddr,
    /// Known only if the node runs on this machine.
    pub pid: Option<u32>,
}

/// The result of [`Target::kill_leader`].
pub struct KilledLeader {
    pub node_id: u16,
    pub at: Instant,
    /// The resources that the process had used until the kill.
    pub usage: Usage,
}

/// Fails if a client has fallen back to TCP, because a result with `--shared-memory` must not show the figures of TCP.
pub fn check_transport(
    wants_shared_memory: bool,
    client: &str,
    uses_shared_memory: bool,
) -> Result<(), Failure> {
    if wants_shared_memory && !uses_shared_memory {
        return Err(Failure::usage(format!(
            "--shared-memory: {client} got only TCP; its node must run on this machine with listen.shared_memory, and has 64 \
             places for such connections"
        )));
    }
    Ok(())
}

pub struct Target {
    pub cluster: Cluster,
    tls: TlsOptions,
    /// The spin time of the clients. It is above zero only with `--shared-memory`.
    spin: Duration,
    /// The started nodes; `None` with `--servers`. This field precedes `dir`, so a drop kills the nodes before it deletes their data.
    own: Option<NodeProcesses>,
    /// The temporary directory with the data of the started nodes.
    dir: Option<TempDir>,
}

impl Target {
    pub fn open(options: &BenchOptions, own: Option<&OwnCluster>) -> Result<Self, Failure> {
        let (own, dir) = match own {
            None => (None, None),
            Some(OwnCluster { sources, nodes, .. }) => {
                let count = describe_nodes(nodes.len());
                output::print_stderr(format_args!("no --servers: starting {count} on this machine"));
                let dir = tempfile::Builder::new().prefix("tercet-bench-").tempdir()?;
                let flags: &[&str] = if options.call { &["--echo-service"] } else { &[] };
                (
                    Some(NodeProcesses::start_quiet_on("bench", dir.path(), sources.clone(), nodes, flags)?),
                    Some(dir),
                )
            }
        };
        let servers = own.as_ref().map(NodeProcesses::servers).or_else(|| options.servers.clone());
        let servers = servers.unwrap_or_default();
        // The started nodes have no certificates.
        let tls = if own.is_some() { TlsOptions::default() } else { options.tls.clone() };
        let cluster = connect::cluster(&servers, &tls, CLIENT_NAME, NO_PROGRESS_TIMEOUT)?;
        if options.call {
            // The load must not measure the start of the service.
            cluster.anonymous_caller(Echo::NAME)?.call(Event::new(TOPIC, ""))?;
        }
        // Any spin time asks for shared memory. The load only polls, so the time itself doesn't matter.
        let spin = if options.shared_memory { Duration::from_nanos(1) } else { Duration::ZERO };
        Ok(Self { cluster: cluster.with_spin(spin), tls, spin, own, dir })
    }

    /// Adds the rule for the kept events to the started nodes. In another cluster, only its operator decides what is kept.
    pub fn ensure_kept(&self) -> Result<(), Failure> {
        if self.own.is_some() {
            let rule = ArchiveChange::Keep { pattern: KEPT_TOPIC, age_ns: FOREVER_NS, may_delete: false };
            return Ok(self.cluster.change_archive(rule)?);
        }
        if self.cluster.archive_state()?.effective_age_ns(KEPT_TOPIC).is_none() {
            return Err(Failure::usage(format!(
                "--kept needs a rule for its topic; add one with `tercet topic keep {KEPT_TOPIC} --for 1h`"
            )));
        }
        Ok(())
    }

    /// Gives each topic of the load a rule for its ids, unless it has one. An hour of the load's ids would fit into no cluster. Returns the
    /// topics of the new rules.
    pub fn add_id_rules(&self, topics: Vec<&'static str>) -> Result<Vec<&'static str>, Failure> {
        if !self.cluster.is_administrator()? {
            return Ok(Vec::new());
        }
        let reserve = RESERVED_IDS / topics.len() as u32;
        let rules = self.cluster.list_ids()?.rules;
        let mut added = topics;
        added.retain(|topic| rules.iter().all(|rule| rule.pattern != *topic));
        for pattern in &added {
            self.cluster.change_ids(IdsChange::SetRule { pattern, age_ns: ID_AGE_NS, reserve })?;
        }
        Ok(added)
    }

    pub fn remove_id_rules(&self, topics: &[&str]) -> Result<(), Failure> {
        for pattern in topics.iter().filter(|_| self.own.is_none()) {
            self.cluster.change_ids(IdsChange::RemoveRule { pattern })?;
        }
        Ok(())
    }

    /// Refuses a cluster in which the load could delete other programs' events, or take the space of their ids.
    pub fn check_harmless(&self, sends_ids: bool) -> Result<(), Failure> {
        let statuses = self.cluster.status()?;
        let mut answers = statuses.iter().flat_map(|(_, status)| status);
        let harm = if answers.any(|status| status.metrics.retention_bytes != u64::MAX) {
            "push events out of the log, because log.retention_bytes is set"
        } else if sends_ids {
            "make the cluster refuse ids"
        } else {
            return Ok(());
        };
        // Other clients don't see all topics.
        let victim = match self.cluster.is_administrator()? {
            true => {
                self.cluster.topics("*")?.into_iter().map(|topic| topic.name).find(|name| !is_own_topic(name))
            }
            false => Some("*".to_owned()),
        };
        let Some(topic) = victim else { return Ok(()) };
        Err(Failure::usage(format!(
            "the load can {harm}; that can affect the topic '{}'. Measure another cluster, or add --yes",
            shown(topic)
        )))
    }

    /// A cluster whose clients use only this node.
    pub fn cluster_at(&self, node: &Node) -> Result<Cluster, Failure> {
        let cluster =
            connect::cluster(&node.server.to_string(), &self.tls, CLIENT_NAME, NO_PROGRESS_TIMEOUT)?;
        Ok(cluster.with_spin(self.spin))
    }

    /// The nodes that answer, and one of their answers.
    pub fn nodes(&self) -> Result<(Vec<Node>, Option<NodeStatus>), Failure> {
        let mut nodes = Vec::new();
        let mut last = None;
        for (server, status) in self.cluster.status()? {
            let Ok(status) = status else { continue };
            nodes.push(Node { id: status.node_id, server, pid: processes::listener(server) });
            last = Some(status);
        }
        Ok((nodes, last))
    }

    /// The data directory of one of the nodes, if it is on this machine.
    pub fn data_dir(&self, nodes: &[Node]) -> Option<PathBuf> {
        let own = self.dir.as_ref().map(|dir| dir.path().to_owned());
        own.or_else(|| nodes.iter().filter_map(|node| node.pid).find_map(open_log_dir))
    }

    /// Kills the leader and waits until its process has ended.
    pub fn kill_leader(&mut self) -> Result<KilledLeader, Failure> {
        let own = self.own.as_mut().ok_or_else(|| Failure::new(FAILED, "not a cluster of this command"))?;
        let leader = own.leader()?;
        let usage = leader.process.pid().and_then(processes::usage).unwrap_or_default();
        let at = Instant::now();
        leader.process.kill();
        Ok(KilledLeader { node_id: leader.id.0, at, usage })
    }

    /// Stops the started nodes cleanly, instead of killing them.
    pub fn stop(&mut self) {
        if let Some(own) = &mut self.own {
            own.stop(NO_PROGRESS_TIMEOUT);
        }
    }

    /// Starts a killed node, and waits until it is ready. Returns the id of its new process.
    pub fn restart(&mut self, id: u16) -> Result<Option<u32>, Failure> {
        let mut nodes = self.own.iter_mut().flat_map(|own| &mut own.nodes);
        let Some(node) = nodes.find(|node| node.id.0 == id) else { return Ok(None) };
        node.start()?;
        node.wait_ready(Instant::now() + NO_PROGRESS_TIMEOUT)?;
        Ok(node.process.pid())
    }
}

pub fn describe_nodes(count: usize) -> String {
    if count == 1 { "1 node".to_owned() } else { format!("{count} nodes") }
}

/// The directory in which a node has its log files open.
fn open_log_dir(pid: u32) -> Option<PathBuf> {
    let open = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.filter_map(Result::ok);
    let mut files = open.filter_map(|file| fs::read_link(file.path()).ok());
    let is_segment =
        |file: &PathBuf| file.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"seg-"));
    files.find(is_segment)?.parent().map(Path::to_owned)
}
