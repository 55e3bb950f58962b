//! Starts and stops a node.
//!
//! ```text
//! Settings ─▶ bind ports ─▶ open (lock, recover, rebuild producers) ─▶ NodeThreads::start ─▶ RunningNode
//!                 ▲            │ damage below the watermark
//!                 └─ repaired ─┴─▶ NodeThreads::start_repair
//! ```
//!
//! Damage in the log, and a flush on a full disk, both need a new recovery. Ending the process would also end a program that embeds the
//! node. So [`RunningNode`] stops and starts only the agents' threads. It keeps what outlives them: the HTTP port, the certificates, the
//! known addresses and the services. Other files of this module format, copy and restore directories that no node uses.
//!
//! A start can change the data directory: it recovers the log, rebuilds damaged segment headers, and deletes the archive's old marks. It also
//! raises the process's limit of open files. [`RunningNode::restart_if_needed`] rereads the certificates, and writes the file `addresses`.

mod error;
mod format;
mod handle;
mod monitor;
pub(crate) mod notify;
mod open;
mod open_files;
mod repair;
mod security;

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

pub use error::NodeFailure;
pub use format::{
    Formatted, NO_NODE, find_formatted, format, format_to_join, log_options, random_incarnation,
};
pub use handle::{Node, NodeBuilder, NodeError};
pub use monitor::{FAMILIES, Family, RaftStatus};
pub use open_files::raise_file_limit;
pub use security::check_security;

use tercet_core::base::document::Document;
use tercet_core::base::ids::{EntryId, GroupId, LogIndex, StartId};
use tercet_core::base::limits::NODES_MAX;
use tercet_core::base::service::ServiceKind;
use tercet_core::entry::Configuration;
use tercet_core::http::HttpServer;
use tercet_core::metrics::Counters;
use tercet_core::net::{bind_listener, raise_listener};

use self::monitor::{HostGauges, Monitor, Phase, start_http};
use self::security::Security;
use crate::agent::batcher::{BatcherLimits, BatcherSettings, RetentionSettings};
use crate::agent::boot::Booted;
use crate::agent::conductor::ConductorSettings;
use crate::agent::connections::access::Access;
use crate::agent::rings::control::{Control, Fatal};
use crate::agent::service::ServicePlan;
use crate::config::Settings;
use crate::log::layout::LOCK_NAME;
use crate::log::{Disk, DiskErrorKind, Identity, KnownAddresses, LogError, RealDisk};
use crate::raft::is_unknown_tail;
use crate::runtime::remove_old_snapshots;
use crate::runtime::{Listeners, NodeParts, NodeThreads, ServiceThread};

/// The id of the only Raft group.
pub const GROUP: GroupId = GroupId(0);
/// How long a shutdown waits for events in flight.
const DRAIN_LIMIT: Duration = Duration::from_secs(3);
/// Time between two starts while the disk is full.
const FULL_DISK_PAUSE: Duration = Duration::from_secs(2);

/// A running node. It is a member of the cluster, or repairs its log first. Dropping it calls
/// [`RunningNode::shut_down`], which can take some seconds.
pub struct RunningNode<D: Disk + Clone + 'static = RealDisk> {
    disk: D,
    settings: Settings,
    /// The node gives up its unconfirmed tail. This is cleared after the first start as a member, so that no restart gives up more.
    accept_loss: bool,
    /// `None` after a failed restart, and while the node waits for space.
    threads: Option<NodeThreads>,
    /// The next start after a flush failed because the disk is full.
    starts_again_at: Option<Instant>,
    /// The first damage, while the node repairs its log.
    repair: Option<String>,
    /// The last damage that was found or repaired. If the same damage appears again, it cannot be repaired.
    last_damage: Option<String>,
    /// The next start checks the whole log, because damage was found while the node ran.
    reads_all: bool,
    monitor: Monitor,
    gauges: Option<HostGauges>,
    known_addresses: KnownAddresses,
    security: Security,
    /// The program's service, if it has one, and the tables.
    services: [Option<ServiceThread>; 2],
    /// Damaged entries that were repaired since the process started.
    repaired_entries: u64,
    /// Held only to keep the HTTP port open.
    _http: Option<HttpServer>,
}

/// Entries that a node may have acknowledged, but no longer has (rule 11).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UnconfirmedTail {
    /// Up to this entry, which is incomplete on disk.
    Torn(EntryId),
    /// Unknown entries. This happens in a `memory` cluster after a reboot without a clean shutdown.
    Unknown,
}

impl UnconfirmedTail {
    fn from_entry(unconfirmed: EntryId) -> Self {
        if is_unknown_tail(unconfirmed) { Self::Unknown } else { Self::Torn(unconfirmed) }
    }
}

/// The result of the recovery.
pub struct StartReport {
    /// The last entry in the log.
    pub last_index: u64,
    /// A description of the torn tail that was removed, if any.
    pub cut: Option<String>,
    /// Until this is resolved, the node does not campaign and does not vote for shorter logs.
    pub unconfirmed_tail: Option<UnconfirmedTail>,
    /// The unconfirmed tail that the node gave up because of `accept_loss`.
    pub discarded_tail: Option<UnconfirmedTail>,
    /// The log is damaged, and the node repairs it before it joins the cluster.
    pub is_repairing: bool,
    /// What the node waits for before it takes part in the cluster, if it can't lead alone.
    pub waits: Option<&'static str>,
}

impl<D: Disk + Clone + 'static> RunningNode<D> {
    /// Binds both ports, recovers the log and starts the threads. Call [`RunningNode::restart_if_needed`] regularly
    /// afterwards.
    ///
    /// With `accept_loss`, the node gives up its unconfirmed tail and joins the cluster. Acknowledged events that no other
    /// node has are then lost. Two situations need this: a majority of a `memory` cluster stopped without a clean shutdown,
    /// or no other node can confirm a torn tail (decision 0008).
    ///
    /// # Errors
    /// The ports, the data directory or the threads cannot be used.
    pub fn start(
        disk: D,
        settings: &Settings,
        accept_loss: bool,
        service: Option<ServicePlan>,
    ) -> Result<(Self, StartReport), NodeFailure> {
        let settings = settings.clone();
        let security = Security::start(&settings).map_err(NodeFailure::Mismatch)?;
        // This port answers during the recovery, which can take long.
        let monitor = Monitor::new();
        let http = settings.http.listen.map(|listen| start_http(listen, monitor.clone()));
        let mut node = Self {
            services: [service, Some(ServicePlan::of_tables())]
                .map(|plan| Some(ServiceThread::new(plan?, settings.data_dir.clone()))),
            known_addresses: KnownAddresses::read(&disk, &settings.data_dir),
            disk,
            settings,
            accept_loss,
            threads: None,
            starts_again_at: None,
            repair: None,
            last_damage: None,
            reads_all: false,
            monitor,
            gauges: None,
            security,
            repaired_entries: 0,
            _http: http.transpose()?,
        };
        let report = node.launch()?;
        Ok((node, report))
    }

    /// Binds the ports, recovers the log, and starts the agents. If the log is damaged, starts its repair instead.
    fn launch(&mut self) -> Result<StartReport, NodeFailure> {
        let settings = &self.settings;
        let me = settings.node(settings.node_id).ok_or(NodeFailure::NotInNodes(settings.node_id))?;
        // Each log segment needs a file descriptor.
        raise_file_limit();
        // Binds the ports first, so that a port in use is reported before a long recovery. Connections are accepted only
        // when the threads run.
        let bind = || -> Result<Listeners, NodeFailure> {
            Ok(Listeners {
                peer: raise_listener(bind_listener(
                    settings.listen.peer.unwrap_or_else(|| me.peer.to_listen()),
                )?),
                client: raise_listener(bind_listener(
                    settings.listen.client.unwrap_or_else(|| me.client.to_listen()),
                )?),
                shared_memory_bytes: settings.listen.shared_memory_bytes,
            })
        };
        let listeners =
            bind().map_err(|error| match self.disk.lock(&settings.data_dir.join(LOCK_NAME), false) {
                // A locked data directory shows that this node already runs, which explains the failure better than the port does.
                Err(locked) if locked.kind() == DiskErrorKind::Locked => LogError::from(locked).into(),
                _ => error,
            })?;

        let opened = match open::open(&self.disk, settings, self.accept_loss, self.reads_all) {
            Ok(opened) => opened,
            Err(error) => return self.launch_repair(error, listeners),
        };
        if self.services[ServiceKind::Program as usize].is_none() {
            // No service would remove these files, so erased data could stay in them.
            remove_old_snapshots(&settings.data_dir).map_err(|error| {
                NodeFailure::Mismatch(format!(
                    "cannot remove the snapshots of a service that no longer runs: {error}"
                ))
            })?;
        }
        let last = opened.start.restored.log.last_id().index;
        if let Some(ahead) = opened.start.ahead {
            tracing::info!(
                "the log ends at index {last}, before its checkpoint at index {}; fetching the missing entries",
                ahead.index
            );
        }
        let unconfirmed_tail = opened.start.restored.hard_state.unconfirmed_tail;
        let report = StartReport {
            last_index: last.0,
            cut: opened.cut.clone(),
            unconfirmed_tail: unconfirmed_tail.map(UnconfirmedTail::from_entry),
            discarded_tail: opened.discarded_tail.map(UnconfirmedTail::from_entry),
            is_repairing: false,
            waits: open::describe_wait(settings.node_id, &opened.start),
        };

        let mut parts = node_parts(settings, opened, listeners, self.services.clone());
        self.add_lasting_state(&mut parts.conductor);
        let threads = NodeThreads::start(parts, Control::new())?;
        self.note_started(threads, Phase::Running);
        self.accept_loss = false;
        self.reads_all = false;
        if self.repair.take().is_some() {
            // The repair worked. If the same damage appears later, it can be repaired again.
            self.last_damage = None;
        }
        Ok(report)
    }

    /// Adds what survives a restart of the node's threads.
    fn add_lasting_state(&self, conductor: &mut ConductorSettings) {
        conductor.known_addresses = self.known_addresses.clone();
        conductor.access = self.security.access.clone();
    }

    fn note_started(&mut self, threads: NodeThreads, phase: Phase) {
        let counters = threads.counters();
        self.security.show_in(counters, threads.control());
        self.gauges = Some(HostGauges::new(counters, &self.settings.data_dir, self.repaired_entries));
        self.monitor.set(phase, counters.clone());
        self.threads = Some(threads);
    }

    /// Starts the repair of the log if other nodes can provide the damaged entries. Otherwise returns `error`.
    fn launch_repair(
        &mut self,
        error: NodeFailure,
        listeners: Listeners,
    ) -> Result<StartReport, NodeFailure> {
        let settings = &self.settings;
        let Some(log_repair) = repair::open_log_repair(&self.disk, settings, &error)? else {
            return Err(error.with_playbook());
        };
        for file in log_repair.rebuilt() {
            tracing::warn!("rebuilt the damaged header of {} from its neighbour segments", file.display());
        }
        let first = log_repair.runs().first().map(ToString::to_string);
        let rebuilt = log_repair.rebuilt().first().map(|file| file.display().to_string());
        if first.is_none() && rebuilt.is_some() && rebuilt != self.last_damage {
            // Only headers were damaged. The next start needs the lock and the ports.
            drop((log_repair, listeners));
            self.last_damage = rebuilt;
            return self.launch();
        }
        // No entry is lost, or the same damage is back, or there is no peer to ask.
        if first.is_none() || first == self.last_damage || settings.nodes.len() < 2 {
            return Err(error.with_playbook());
        }

        let last_index = log_repair.last_index().0;
        let mut parts = repair::repair_parts(&self.disk, settings, log_repair, listeners)?;
        self.add_lasting_state(&mut parts.conductor);
        let threads = NodeThreads::start_repair(parts, Control::new())?;
        self.last_damage.clone_from(&first);
        self.note_started(threads, Phase::Repairing);
        self.repair = first;
        Ok(StartReport {
            last_index,
            cut: None,
            unconfirmed_tail: None,
            discarded_tail: None,
            is_repairing: true,
            waits: None,
        })
    }

    /// Restarts the node if the log is repaired, or if the running node found damage in it. After a flush without space, it
    /// restarts when there is space. Returns `None` if no restart was needed or possible.
    ///
    /// # Errors
    /// Like [`RunningNode::start`]. The node is then stopped.
    pub fn restart_if_needed(&mut self) -> Result<Option<StartReport>, NodeFailure> {
        if self.has_full_disk() {
            let fatal = self.threads.take().and_then(Self::end);
            tracing::error!(
                "{}; the node starts again when there is space",
                fatal.as_ref().map_or("", Fatal::line)
            );
            self.monitor.set(Phase::DiskFull, Counters::new());
            self.starts_again_at = Some(Instant::now());
        }
        // After a change of the certificate or the permissions, the agents may have to close connections.
        if self.security.read_again()
            && let Some(threads) = &self.threads
        {
            threads.wake_all();
        }
        if let Some(at) = self.starts_again_at {
            return if Instant::now() < at { Ok(None) } else { self.start_again() };
        }

        self.update_gauges();
        let Some(threads) = &self.threads else { return Ok(None) };
        if let Err(error) = self.known_addresses.write_changes(&self.disk, &self.settings.data_dir) {
            tracing::warn!("{error}; after a restart without DNS, this node may not find the others");
        }

        let control = threads.control();
        if self.repair.is_some() {
            // The repair has succeeded only if its threads end by themselves, without a shutdown or an error.
            if !threads.is_ending() || control.is_draining() || control.fatal().is_some() {
                return Ok(None);
            }
        } else {
            match control.damage() {
                None => return Ok(None),
                found if found == self.last_damage => {
                    let what = found.unwrap_or_default();
                    return Err(NodeFailure::Damaged(format!(
                        "{what}; this damage was found before, but the repair did not find it"
                    )));
                }
                // A normal start does not check old entries.
                found => {
                    self.last_damage = found;
                    self.reads_all = true;
                }
            }
        }

        self.repaired_entries += threads.counters().metrics().entries_repaired;
        self.monitor.set(Phase::Starting, Counters::new());
        let fatal = self.threads.take().and_then(Self::end);
        fatal.map_or_else(|| self.launch().map(Some), |fatal| Err(NodeFailure::Fatal(fatal)))
    }

    fn update_gauges(&mut self) {
        let Some(threads) = &self.threads else { return };
        let Some(gauges) = &mut self.gauges else { return };
        gauges.update(|| threads.wake_all());
        // The repair agent has no gauges.
        self.monitor.set_stuck(gauges.is_stuck() && self.repair.is_none());
        if gauges.has_lost_directory {
            threads.control().fail(Fatal::Disk(format!(
                "disk error: {} was deleted, moved or unmounted while the node ran; bring it back and start the node, or see {}",
                self.settings.data_dir.display(),
                Document("playbooks/node-lost-its-disk.md")
            )));
        }
    }

    fn has_full_disk(&self) -> bool {
        self.control().is_some_and(|control| matches!(control.fatal(), Some(Fatal::DiskFull(_))))
    }

    /// Recovery writes the entries of the failed flush again, so it fails too while the disk is full.
    fn start_again(&mut self) -> Result<Option<StartReport>, NodeFailure> {
        self.starts_again_at = None;
        match self.launch() {
            Err(error) if error.is_disk_full() => {
                self.starts_again_at = Some(Instant::now() + FULL_DISK_PAUSE);
                Ok(None)
            }
            started => started.map(Some),
        }
    }

    /// What the HTTP port reports.
    pub fn monitor(&self) -> &Monitor {
        &self.monitor
    }

    fn control(&self) -> Option<&Control> {
        self.threads.as_ref().map(NodeThreads::control)
    }

    /// True after a thread failed or ended.
    #[must_use]
    pub fn is_ending(&self) -> bool {
        let Some(threads) = &self.threads else { return self.starts_again_at.is_none() };
        // The threads also end when the log is repaired. The node then restarts.
        let is_repaired = self.repair.is_some() && threads.control().fatal().is_none();
        threads.is_ending() && !is_repaired && !self.has_full_disk()
    }

    /// True if the node is a member of the cluster and accepts connections on both ports, and its service and tables have started.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        let is_ready = |control: &Control| control.is_ready() && control.damage().is_none();
        let has_started = |threads: &NodeThreads| {
            let metrics = threads.counters().metrics();
            !metrics.service_is_starting && !metrics.tables_is_starting
        };
        self.repair.is_none()
            && self.control().is_some_and(is_ready)
            && self.threads.as_ref().is_some_and(has_started)
    }

    /// Refuses new events, waits some seconds for events in flight, flushes the log and ends all threads. Returns the
    /// error if the node failed.
    pub fn shut_down(mut self) -> Option<Fatal> {
        self.monitor.set_stopping();
        self.threads.take().and_then(Self::end)
    }

    fn end(threads: NodeThreads) -> Option<Fatal> {
        threads.control().drain();
        threads.wake_all();
        let begun = Instant::now();
        while !threads.control().is_drained() && !threads.is_ending() && begun.elapsed() < DRAIN_LIMIT {
            std::thread::sleep(Duration::from_millis(1));
        }
        // The last acknowledgements must be sent before the sockets close.
        std::thread::sleep(Duration::from_millis(20));
        threads.stop()
    }
}

impl<D: Disk + Clone + 'static> Drop for RunningNode<D> {
    fn drop(&mut self) {
        if let Some(fatal) = self.threads.take().and_then(Self::end) {
            tracing::error!("node {} failed: {}", self.settings.node_id, fatal.line());
        }
        self.services.iter().flatten().for_each(ServiceThread::wait_for_end);
    }
}

fn conductor_settings(
    settings: &Settings,
    identity: &Identity,
    start: StartId,
    configuration_index: LogIndex,
    configuration: Configuration,
    seed: u64,
) -> ConductorSettings {
    let connections_limit = settings.limits.connections_max as usize;
    let files_limit = raise_file_limit();
    let shares = open_files::split_descriptors(files_limit, NODES_MAX - 1);
    open_files::warn_if_too_few(files_limit, shares, connections_limit);
    let version = configuration.cluster_version;
    if settings.cluster_version_max < version {
        tracing::warn!(
            "cluster_version_max has no effect, because the cluster already uses version {version}"
        );
    }
    ConductorSettings {
        cluster_id: identity.cluster_id,
        node_id: settings.node_id,
        incarnation: identity.incarnation,
        start,
        group: GROUP,
        cluster_version_max: settings.cluster_version_max,
        listed: settings.addresses(),
        durability: settings.log.durability,
        configuration,
        configuration_index,
        committed: Vec::new(),
        known_addresses: KnownAddresses::default(),
        connections_limit,
        client_descriptors: shares.client_descriptors,
        handshakes_limit: shares.handshakes,
        handshake_timeout_ns: ConductorSettings::HANDSHAKE_TIMEOUT_NS,
        access: Access::default(),
        seed,
    }
}

/// A different seed for each node and each start, so that nodes do not campaign at the same time again and again. The process id
/// would not do: it is the same in each container.
fn seed(identity: &Identity) -> u64 {
    RandomState::new().hash_one(identity.incarnation.0)
}

fn node_parts<D: Disk>(
    settings: &Settings,
    opened: Booted<D>,
    listeners: Listeners,
    services: [Option<ServiceThread>; 2],
) -> NodeParts<D> {
    let identity = opened.identity;
    let seed = seed(&identity);
    let configuration = opened.start.configurations.newest().clone();
    let index = opened.start.configurations.index();
    let conductor = conductor_settings(
        settings,
        &identity,
        opened.start.hard_state.start,
        index,
        configuration,
        opened.nonce,
    );
    let batcher = BatcherSettings {
        cluster_id: identity.cluster_id,
        node_id: settings.node_id,
        incarnation: identity.incarnation,
        batch: settings.batch.limits(),
        election: settings.election,
        retention: RetentionSettings {
            bytes: settings.log.retention_bytes,
            age_ns: settings.log.retention_age_ns,
            slack_bytes: settings.log.retention_slack_bytes(),
            slack_age_ns: settings.log.retention_slack_age_ns,
        },
        producers_names_max: settings.producers.names_max,
        cluster_version_max: settings.cluster_version_max,
        listed: settings.addresses(),
        seed,
        limits: BatcherLimits { tables_bytes_max: settings.tables.bytes_max, ..BatcherLimits::default() },
        version: env!("CARGO_PKG_VERSION"),
    };
    NodeParts {
        batcher,
        conductor,
        pins: opened.start.hard_state.pins.clone(),
        services,
        store: opened.store,
        start: opened.start,
        listeners,
        threading: settings.threads.clone(),
    }
}
