//! The public API for a node in the caller's process: [`NodeBuilder`], [`Node`] and [`NodeError`].
//!
//! A [`RunningNode`] needs regular calls, for example to restart after a repair. The caller should not have to make them. So the thread
//! `supervisor` owns the running node, and [`Node`] only reads its state and asks it to stop. The supervisor also
//! notifies systemd.
//!
//! This file also has the public constructors of [`Settings`], which return a [`NodeError`]. A start formats a new data directory if the
//! caller asks for that, and logs what recovery has found.

use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use findshlibs::{IterationControl, SharedLibrary, TargetSharedLibrary};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use super::monitor::Monitor;
use super::notify::ServiceManager;
use super::{NodeFailure, RunningNode, StartReport, UnconfirmedTail, format};
use crate::agent::service::ServicePlan;
use crate::config::{ConfigError, Settings, SettingsBuilder};
use crate::log::{Disk, LOST_AND_FOUND, RealDisk};
use crate::runtime::plan_process;

/// How often the supervisor checks the node.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The interval of the checks until the node is ready.
const START_CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// Why a node can't start, or has stopped.
///
/// ```
/// use tercet::{Node, Settings};
///
/// let settings = Settings::from_toml(
///     "cluster = 'demo'\nnode_id = 1\ndata_dir = '/does/not/exist'\n\
///      [[nodes]]\nid = 1\nclient = '127.0.0.1:9001'\npeer = '127.0.0.1:9101'",
/// )?;
/// let error = Node::builder(settings).start().unwrap_err();
/// assert_eq!(error.exit_code(), 2);
/// # Ok::<(), tercet::NodeError>(())
/// ```
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{text}")]
pub struct NodeError {
    text: String,
    exit_code: u8,
}

impl NodeError {
    /// The exit code of `tercet node`: 2 for a wrong configuration or environment, 4 for damaged data, 6 for a disk error.
    #[must_use]
    pub const fn exit_code(&self) -> u8 {
        self.exit_code
    }
}

impl From<NodeFailure> for NodeError {
    fn from(error: NodeFailure) -> Self {
        Self { text: error.to_string(), exit_code: error.exit_code() as u8 }
    }
}

impl From<ConfigError> for NodeError {
    fn from(error: ConfigError) -> Self {
        Self { text: error.to_string(), exit_code: 2 }
    }
}

impl Settings {
    /// Reads a configuration file.
    ///
    /// # Errors
    /// The file can't be read, or a setting is missing or wrong. The error names it.
    pub fn from_file(path: impl AsRef<Path>) -> Result<Self, NodeError> {
        let path = path.as_ref();
        let text = std::fs::read_to_string(path).map_err(|error| NodeError {
            text: format!("cannot read {}: {error}", path.display()),
            exit_code: 2,
        })?;
        Ok(Self::parse(Some((&path.display().to_string(), &text)), &[], &[])?)
    }

    /// Reads settings in the format of the configuration file.
    ///
    /// # Errors
    /// A setting is missing or wrong. The error names it.
    pub fn from_toml(text: &str) -> Result<Self, NodeError> {
        Ok(Self::parse(Some(("settings", text)), &[], &[])?)
    }

    /// Settings of the node with this id and data directory. Add all nodes of the cluster.
    #[must_use]
    pub fn builder(cluster: &str, node_id: u16, data_dir: impl AsRef<Path>) -> SettingsBuilder {
        SettingsBuilder::new(cluster, node_id, data_dir.as_ref())
    }

    /// Moves the calling thread off the cores on which this node spins. Returns its new cores, unless no thread is pinned.
    #[doc(hidden)]
    pub fn leave_spinning_cores(&self) -> Option<rustix::thread::CpuSet> {
        self.threads
            .leave_spinning_cores(self.nodes.len().saturating_sub(1), self.security.tls_cert.is_some())
    }
}

impl SettingsBuilder {
    /// Checks the settings.
    ///
    /// # Errors
    /// A setting is missing or wrong. The error names it.
    pub fn build(self) -> Result<Settings, NodeError> {
        Ok(self.finish()?)
    }
}

/// Starts a [`Node`].
#[derive(Clone, Debug)]
pub struct NodeBuilder {
    settings: Settings,
    formats: bool,
    accepts_loss: bool,
    notifies_systemd: bool,
    service: Option<BuiltService>,
    service_version: Option<String>,
}

/// A service, or why it can't be used. Panics of the program's code are caught on the service's thread.
struct BuiltService(AssertUnwindSafe<Result<ServicePlan, String>>);

impl Clone for BuiltService {
    fn clone(&self) -> Self {
        Self(AssertUnwindSafe(self.0.clone()))
    }
}

impl std::fmt::Debug for BuiltService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.as_ref().map(|plan| &plan.name).fmt(f)
    }
}

impl NodeBuilder {
    /// Formats the data directory first if it is new or empty, like `tercet format`.
    #[must_use]
    pub fn format_if_new(mut self) -> Self {
        self.formats = true;
        self
    }

    /// DANGER: may permanently lose acknowledged events, like `tercet node --accept-loss`. Use only if the error
    /// of a start tells you to.
    #[must_use]
    pub fn accept_loss(mut self, accepts_loss: bool) -> Self {
        self.accepts_loss = accepts_loss;
        self
    }

    /// Names the build of the [service](Self::service), in up to 64 bytes. `tercet status` shows it for each node. The default is the
    /// program's build id. Different versions can run together.
    #[must_use]
    pub fn service_version(mut self, version: &str) -> Self {
        self.service_version = Some(version.to_owned());
        self
    }

    /// Whether the node notifies systemd, if the variable `NOTIFY_SOCKET` is set. The default is true.
    ///
    /// The node sends `READY=1` when it is [ready](Node::is_ready) or repairs its log, `WATCHDOG=1` while its threads work, and
    /// `STOPPING=1` when it stops. systemd takes each message as the state of the whole program. So pass false if your program sends its
    /// own messages, or continues after its node has stopped. `tercet dev` waits for `READY=1` too.
    #[must_use]
    pub fn notify_systemd(mut self, notifies_systemd: bool) -> Self {
        self.notifies_systemd = notifies_systemd;
        self
    }

    /// Sets the service. If `plan` is an error, or a service is already set, [`start`](Self::start) fails.
    pub(crate) fn with_service(mut self, plan: Result<ServicePlan, String>) -> Self {
        let second = "a cluster has only one service; put both state machines into one";
        let plan = if self.service.is_some() { Err(second.to_owned()) } else { plan };
        self.service = Some(BuiltService(AssertUnwindSafe(plan)));
        self
    }

    /// Opens the data directory, recovers the log, and starts the node's threads.
    ///
    /// # Errors
    /// The data directory isn't formatted: use [`format_if_new`](Self::format_if_new) or `tercet format`. Or the directory or a
    /// port can't be used, or the name of the service is not valid.
    pub fn start(self) -> Result<Node, NodeError> {
        self.start_on(RealDisk)
    }

    /// Runs the node until the process gets SIGTERM or SIGINT, and then [stops](Node::stop) it. The process ignores these signals from
    /// then on, so return from `main` afterwards.
    ///
    /// # Errors
    /// Those of [`start`](Self::start), or the reason if the node has stopped by itself.
    pub fn run(self) -> Result<(), NodeError> {
        let mut signals = Signals::new([SIGINT, SIGTERM])
            .map_err(|error| NodeError { text: format!("cannot handle signals: {error}"), exit_code: 2 })?;
        let node = self.start()?;
        while signals.pending().next().is_none() && !node.has_stopped() {
            std::thread::sleep(CHECK_INTERVAL);
        }
        node.stop()
    }

    #[doc(hidden)]
    pub fn start_on<D: Disk + Clone + 'static>(self, disk: D) -> Result<Node, NodeError> {
        let Self { settings, formats, accepts_loss, notifies_systemd, service, service_version } = self;
        let service = match (service, settings.services.first()) {
            (Some(_), Some(_)) => {
                Err("a cluster has only one service; remove [[services]] from the settings of this program"
                    .to_owned())
            }
            (Some(BuiltService(AssertUnwindSafe(plan))), None) => {
                plan.and_then(|plan| add_version(plan, service_version)).map(Some)
            }
            (None, command) => Ok(command.map(|command| plan_process(command, &settings))),
        };
        let service = service.map_err(|text| NodeError { text, exit_code: 2 })?;
        if formats && is_new(&settings.data_dir) {
            format(&settings)?;
        }

        let shared = Arc::new(Shared::default());
        let (report_start, started) = mpsc::channel();
        let logging = tracing::dispatcher::get_default(Clone::clone);
        // The node starts on its own thread, so the caller's thread keeps its cores, and the node's other threads don't inherit them.
        let supervisor = {
            let shared = Arc::clone(&shared);
            std::thread::Builder::new().name("supervisor".to_owned()).spawn(move || {
                settings.leave_spinning_cores();
                let running = tracing::dispatcher::with_default(&logging, || {
                    let (running, report) = RunningNode::start(disk, &settings, accepts_loss, service)?;
                    log_start_report(&settings, &report);
                    Ok::<_, NodeError>(running)
                })?;
                let service_manager = match notifies_systemd {
                    true => ServiceManager::from_environment(running.monitor()),
                    false => ServiceManager::default(),
                };
                // The caller waits for this message, so the channel is open.
                let _ = report_start.send(running.monitor().clone());
                let outcome = supervise(running, service_manager, &settings, &shared);
                shared.is_ready.store(false, Ordering::SeqCst);
                outcome
            })
        };
        let supervisor = supervisor
            .map_err(|error| NodeError { text: format!("cannot start a thread: {error}"), exit_code: 2 })?;
        match started.recv() {
            Ok(monitor) => Ok(Node { shared, monitor, supervisor: Some(supervisor) }),
            Err(_) => {
                Err(join(supervisor).expect_err("a supervisor ends before its report only after an error"))
            }
        }
    }
}

/// The first digits of the id that the linker has given to this program. Empty if it has none.
fn read_build_id() -> String {
    let mut digits = String::new();
    // The program comes before its libraries.
    TargetSharedLibrary::each(|program| {
        digits.extend(
            program.id().iter().flat_map(|id| id.as_bytes().iter().take(6)).map(|byte| format!("{byte:02x}")),
        );
        IterationControl::Break
    });
    digits
}

fn add_version(plan: ServicePlan, version: Option<String>) -> Result<ServicePlan, String> {
    let version = version.unwrap_or_else(read_build_id);
    if version.len() > 64 || version.contains(char::is_control) {
        return Err("the service's version must have at most 64 bytes, and no control characters".to_owned());
    }
    Ok(ServicePlan { version, ..plan })
}

fn join(supervisor: JoinHandle<Result<(), NodeError>>) -> Result<(), NodeError> {
    let panicked = || NodeError { text: "the node has panicked".to_owned(), exit_code: 4 };
    supervisor.join().unwrap_or_else(|_| Err(panicked()))
}

fn is_new(data_dir: &Path) -> bool {
    // `format` creates a missing directory, and reports any other problem.
    let Ok(mut entries) = std::fs::read_dir(data_dir) else { return true };
    entries.all(|entry| entry.is_ok_and(|entry| entry.file_name() == LOST_AND_FOUND))
}

/// The supervisor sets `is_ready`, and [`Node`] sets `is_stopping` to make the supervisor shut down.
#[derive(Default)]
struct Shared {
    is_ready: AtomicBool,
    is_stopping: AtomicBool,
}

/// A node of a cluster that runs in this process. It stops when it is dropped, which can take some seconds.
///
/// A new cluster starts once all its nodes have connected; later a majority is enough. A node logs with the crate
/// `tracing`, so install a subscriber to see its messages.
///
/// ```
/// use std::time::Duration;
/// use tercet::{Cluster, Event, Node, Settings};
///
/// # let dir = tempfile::tempdir()?;
/// # let port = || std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
/// # let client = port();
/// # let peer = port();
/// # let dir = dir.path().display();
/// let settings = Settings::from_toml(&format!(
///     "cluster = 'demo'\n\
///      node_id = 1\n\
///      data_dir = '{dir}/node-1'\n\
///      [[nodes]]\n\
///      id = 1\n\
///      client = '{client}'\n\
///      peer = '{peer}'"
/// ))?;
/// let node = Node::builder(settings).format_if_new().start()?;
/// assert!(node.wait_until_ready(Duration::from_secs(10)));
///
/// let mut publisher = Cluster::new(&client.to_string())?.publisher("billing")?;
/// assert_eq!(publisher.publish(Event::new("invoices", b"paid"))?.offset, Some(1));
/// node.stop()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Node {
    shared: Arc<Shared>,
    monitor: Monitor,
    /// `None` after the thread was joined.
    supervisor: Option<JoinHandle<Result<(), NodeError>>>,
}

impl Node {
    /// A node with these settings.
    #[must_use]
    pub const fn builder(settings: Settings) -> NodeBuilder {
        NodeBuilder {
            settings,
            formats: false,
            accepts_loss: false,
            notifies_systemd: true,
            service: None,
            service_version: None,
        }
    }

    /// Whether the node accepts connections. The cluster may have no leader yet. A node with damaged log entries first
    /// fetches them from the other nodes. A [service](NodeBuilder::service) first applies what was committed at the start, unless it
    /// stops.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.shared.is_ready.load(Ordering::SeqCst)
    }

    #[doc(hidden)]
    pub const fn monitor(&self) -> &Monitor {
        &self.monitor
    }

    /// Whether it has stopped by itself. [`stop`](Self::stop) returns the reason.
    #[must_use]
    pub fn has_stopped(&self) -> bool {
        self.supervisor.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Waits until the node is ready. False: it has stopped, or the time is over.
    #[must_use]
    pub fn wait_until_ready(&self, timeout: Duration) -> bool {
        let started = Instant::now();
        while !self.is_ready() && !self.has_stopped() && started.elapsed() < timeout {
            std::thread::sleep(START_CHECK_INTERVAL);
        }
        self.is_ready()
    }

    /// Stops the node: refuses new events, transfers leadership, waits for events in flight, and flushes the log.
    ///
    /// # Errors
    /// The reason if the node had stopped by itself.
    pub fn stop(mut self) -> Result<(), NodeError> {
        self.end()
    }

    fn end(&mut self) -> Result<(), NodeError> {
        let Some(supervisor) = self.supervisor.take() else { return Ok(()) };
        self.shared.is_stopping.store(true, Ordering::SeqCst);
        supervisor.thread().unpark();
        join(supervisor)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Err(error) = self.end() {
            tracing::error!("the node has failed: {error}");
        }
    }
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("is_ready", &self.is_ready()).finish_non_exhaustive()
    }
}

/// Restarts the node when its log is repaired or damaged, until it fails or shall stop.
fn supervise<D: Disk + Clone + 'static>(
    mut running: RunningNode<D>,
    mut service_manager: ServiceManager,
    settings: &Settings,
    shared: &Shared,
) -> Result<(), NodeError> {
    while !shared.is_stopping.load(Ordering::SeqCst) && !running.is_ending() {
        let is_ready = running.is_ready();
        shared.is_ready.store(is_ready, Ordering::SeqCst);
        if is_ready {
            service_manager.report_running();
        } else if running.monitor().is_repairing() {
            service_manager.report_repairing();
        }
        if let Some(report) = running.restart_if_needed()? {
            log_start_report(settings, &report);
            continue;
        }
        std::thread::park_timeout(if is_ready { CHECK_INTERVAL } else { START_CHECK_INTERVAL });
    }
    // systemd learns of the stop before the shutdown, which can take some seconds.
    drop(service_manager);
    running.shut_down().map_or(Ok(()), |fatal| Err(NodeFailure::Fatal(fatal).into()))
}

/// Logs what recovery found.
fn log_start_report(settings: &Settings, report: &StartReport) {
    if let Some(cut) = &report.cut {
        tracing::warn!("recovery removed a torn tail: {cut}");
    }
    let id = settings.node_id;
    match report.discarded_tail {
        None => {}
        Some(UnconfirmedTail::Unknown) => tracing::warn!(
            "started with --accept-loss: node {id} gave up the entries that it may have lost. Acknowledged events that \
             no other node has are lost"
        ),
        Some(UnconfirmedTail::Torn(entry)) => {
            tracing::warn!(
                "started with --accept-loss: node {id} gave up entry {entry}, which it may have acknowledged"
            );
        }
    }

    match report.unconfirmed_tail {
        None => {}
        Some(UnconfirmedTail::Unknown) => tracing::warn!(
            "node {id} may have lost acknowledged events: its machine stopped without a clean shutdown, or its disk failed, and the cluster \
             has durability 'memory'. The node does not vote until it has caught up with a leader. First start all other nodes, \
             which may have these events. Only if there is still no leader, restart the nodes that log this with --accept-loss: \
             events that no other node has are then lost"
        ),
        Some(UnconfirmedTail::Torn(entry)) => tracing::warn!(
            "node {id}: entry {entry} at the end of its log is incomplete, and the node may have acknowledged it. Until \
             the other nodes show whether the entry is committed, this node does not campaign and votes only for \
             candidates that have the entry. First start all other nodes, which may have it. Only if there is still no leader, \
             because another node lost its disk or the same entry, restart this node with --accept-loss"
        ),
    }

    if report.is_repairing {
        tracing::warn!(
            "node {id} has damaged log entries and fetches them from other nodes; until then it does not vote"
        );
    } else if let Some(own) = settings.nodes.iter().find(|node| node.id == id) {
        let last = report.last_index;
        let client = settings.listen.client.map_or_else(|| own.client.to_string(), |bound| bound.to_string());
        let peer = settings.listen.peer.map_or_else(|| own.peer.to_string(), |bound| bound.to_string());
        tracing::info!("started: clients on {client}, peers on {peer}, log at index {last}");
        if let Some(waits) = report.waits {
            tracing::info!("node {id} takes no part in the cluster yet: it waits {waits}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::is_new;

    #[test]
    fn empty_mount_point_is_new() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("lost+found")).unwrap();
        assert!(is_new(dir.path()));
        std::fs::write(dir.path().join("identity"), "").unwrap();
        assert!(!is_new(dir.path()));
    }
}
