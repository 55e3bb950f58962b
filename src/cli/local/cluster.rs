//! A local cluster of node processes, for `dev`, `demo` and `bench`.
//!
//! The nodes are child processes of this program, so that a command can kill a single node. Each node gets a configuration file and a
//! data directory below the directory of the plan. Existing data directories are used again.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tercet_client::Cluster;
use tercet_core::base::ids::NodeId;
use tercet_core::base::text::shown;
use tercet_node::config::{LogFormat, NodeAddresses, Settings, Sources, VARIABLE_PREFIX};
use tercet_node::host::cores::{confine, join_cores};
use tercet_node::host::node_process::{NodeProcess, POLL_INTERVAL, append_to, node_command};
use tercet_node::host::ports::free_addresses;
use tercet_node::settings::ServiceCommand;
use tercet_node::settings::ThreadSettings;

use crate::terminal::exit::{FAILED, Failure, UNAVAILABLE};
use crate::terminal::output::print_stderr;

#[derive(Clone, Copy)]
pub struct NodePorts {
    pub client: u16,
    pub peer: u16,
}

/// A program with a node, and its arguments. It runs in the place of `tercet node`.
#[derive(Clone)]
pub struct Program {
    path: String,
    arguments: Vec<String>,
}

impl Program {
    /// Stands for the node's configuration file in an argument.
    const PLACEHOLDER: &str = "{}";

    pub fn new(path: &str, arguments: &[String]) -> Result<Self, Failure> {
        if !arguments.iter().any(|argument| argument.contains(Self::PLACEHOLDER)) {
            return Err(Failure::usage(format!(
                "no argument of '{}' contains {{}}; write {{}} where the program expects its settings file",
                shown(path)
            )));
        }
        Ok(Self { path: path.to_owned(), arguments: arguments.to_vec() })
    }

    fn to_command(&self, config: &Path) -> Command {
        let mut command = Command::new(&self.path);
        // Its lines are printed as text, so color codes would be visible.
        command.env("NO_COLOR", "1");
        for argument in &self.arguments {
            let parts: Vec<&OsStr> = argument.split(Self::PLACEHOLDER).map(OsStr::new).collect();
            command.arg(parts.join(config.as_os_str()));
        }
        command
    }
}

/// The cluster to start.
pub struct Plan {
    pub name: &'static str,
    /// Contains the nodes' data directories and configuration files.
    pub dir: PathBuf,
    /// The ports of each node, in the order of their ids.
    pub ports: Vec<NodePorts>,
    /// Environment variables and flags for every node.
    pub sources: Sources,
    /// Write the nodes' logs to files instead of stderr.
    pub quiet: bool,
    /// Contains the nodes' certificates, if they use TLS.
    pub certs: Option<PathBuf>,
    /// `None`: each node is a `tercet node`.
    pub program: Option<Program>,
    /// Each node runs it in a process of its own.
    pub service: Option<ServiceCommand>,
    /// More arguments of `tercet node`.
    pub flags: &'static [&'static str],
}

/// Where a node runs. The default leaves that to the kernel and to the node's settings.
#[derive(Clone, Default)]
pub struct NodeCores {
    /// No thread of the node leaves these cores.
    pub all: Vec<usize>,
    /// The node's setting `threads.cores`. It applies only if `all` is not empty.
    pub pinned: Vec<usize>,
}

pub struct LocalNode {
    pub id: NodeId,
    pub client: SocketAddr,
    pub data_dir: PathBuf,
    pub process: NodeProcess,
    program: Option<Program>,
    flags: &'static [&'static str],
    config: PathBuf,
    /// The file for the node's log messages. `None`: they go to the stderr of this process.
    log: Option<PathBuf>,
    /// The cores on which the process may run. Empty: it inherits the cores of this process.
    cores: Vec<usize>,
}

/// A running cluster. Dropping it kills the nodes.
pub struct NodeProcesses {
    pub nodes: Vec<LocalNode>,
}

/// The longest wait for the nodes to start, and for a leader.
const START_TIMEOUT: Duration = Duration::from_secs(20);

fn local(port: u16) -> SocketAddr {
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port)
}

impl NodeProcesses {
    /// Writes the configuration files, formats new data directories, and starts every node.
    pub fn start(plan: &Plan) -> Result<Self, Failure> {
        Self::start_on(plan, &vec![NodeCores::default(); plan.ports.len()])
    }

    fn start_on(plan: &Plan, cores: &[NodeCores]) -> Result<Self, Failure> {
        fs::create_dir_all(&plan.dir)
            .map_err(|error| Failure::usage(format!("cannot create {}: {error}", plan.dir.display())))?;
        let addresses: Vec<NodeAddresses> = plan
            .ports
            .iter()
            .zip(1..)
            .map(|(ports, id)| NodeAddresses {
                id: NodeId(id),
                client: local(ports.client).into(),
                peer: local(ports.peer).into(),
            })
            .collect();
        let mut nodes = Vec::new();
        for (own, cores) in addresses.iter().zip(cores) {
            nodes.push(prepare_node(plan, &addresses, own, cores)?);
        }
        let mut cluster = Self { nodes };
        for node in &mut cluster.nodes {
            node.start()?;
        }
        Ok(cluster)
    }

    /// Starts three nodes on free ports, which log to files in `dir`, and waits for their leader.
    pub fn start_quiet(name: &'static str, dir: &Path, sources: Sources) -> Result<Self, Failure> {
        Self::start_quiet_on(name, dir, sources, &vec![NodeCores::default(); 3], &[])
    }

    /// Like [`start_quiet`](Self::start_quiet), with one node for each element of `cores`.
    pub fn start_quiet_on(
        name: &'static str,
        dir: &Path,
        sources: Sources,
        cores: &[NodeCores],
        flags: &'static [&'static str],
    ) -> Result<Self, Failure> {
        let addresses = free_addresses(2 * cores.len())?;
        let ports = addresses
            .chunks(2)
            .map(|pair| NodePorts { client: pair[0].port(), peer: pair[1].port() })
            .collect();
        let plan = Plan {
            name,
            dir: dir.to_owned(),
            ports,
            sources,
            quiet: true,
            certs: None,
            program: None,
            service: None,
            flags,
        };
        let mut cluster = Self::start_on(&plan, cores)?;
        cluster.wait_ready(|| Ok(()))?;
        wait_leader(&Cluster::at(&cluster.addresses())?, START_TIMEOUT)?;
        Ok(cluster)
    }

    /// The node that leads, as the node with the highest term reports.
    pub fn leader(&mut self) -> Result<&mut LocalNode, Failure> {
        let cluster = Cluster::at(&self.addresses())?.with_timeout(Duration::from_secs(1));
        wait_leader(&cluster, START_TIMEOUT)?;
        let rows = cluster.status()?;
        let newest = rows.into_iter().filter_map(|(_, row)| row.ok()).max_by_key(|status| status.term);
        let leader = newest.and_then(|status| status.leader_id);
        let node = self.nodes.iter_mut().find(|node| Some(node.id.0) == leader);
        node.ok_or_else(|| Failure::new(UNAVAILABLE, "no leader"))
    }

    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.client).collect()
    }

    /// Waits until all nodes are ready. An error of `check_interrupt` ends the wait.
    pub fn wait_ready(
        &mut self,
        mut check_interrupt: impl FnMut() -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            check_interrupt()?;
            let mut are_all_ready = true;
            // Each round looks at all nodes, because a node may wait for another node that has ended.
            for node in &mut self.nodes {
                match node.process.wait_ready(Instant::now()) {
                    Ok(()) => {}
                    Err(None) if Instant::now() < deadline => are_all_ready = false,
                    Err(end) => return Err(node.explain_failed_start(end)),
                }
            }
            if are_all_ready {
                return Ok(());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    pub fn servers(&self) -> String {
        let list: Vec<String> = self.nodes.iter().map(|node| node.client.to_string()).collect();
        list.join(",")
    }

    /// Stops every node with SIGTERM, and kills it after `limit`. Returns true if all nodes stopped cleanly.
    pub fn stop(&mut self, limit: Duration) -> bool {
        self.nodes.iter().for_each(|node| node.process.signal(Signal::TERM));
        let deadline = Instant::now() + limit;
        let ends: Vec<_> = self
            .nodes
            .iter_mut()
            .filter_map(|node| node.process.pid().map(|_| node.process.wait_exit(deadline)))
            .collect();
        ends.iter().all(|end| end.is_some_and(|status| status.success()))
    }
}

/// Waits until all nodes report the same leader.
pub fn wait_leader(cluster: &Cluster, limit: Duration) -> Result<(), Failure> {
    let cluster = cluster.clone().with_timeout(Duration::from_millis(500));
    let deadline = Instant::now() + limit;
    while Instant::now() < deadline {
        let rows = cluster.status()?;
        let leaders: Vec<_> =
            rows.iter().filter_map(|(_, row)| row.as_ref().ok()).map(|status| status.leader_id).collect();
        let have_all_answered = leaders.len() == rows.len();
        if have_all_answered && leaders[0].is_some() && leaders.iter().all(|leader| *leader == leaders[0]) {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Err(Failure::new(UNAVAILABLE, format!("no leader was elected within {limit:?}")))
}

/// The `[threads]` that local nodes get from these sources.
pub fn read_thread_settings(sources: &Sources) -> Result<ThreadSettings, Failure> {
    // The other settings only have to be valid.
    let nodes = [NodeAddresses { id: NodeId(1), client: local(9001).into(), peer: local(9101).into() }];
    let defaults = Settings::with_defaults("local", NodeId(1), PathBuf::from("data"), &nodes);
    Ok(overwrite(&defaults, sources.clone())?.threads)
}

fn overwrite(defaults: &Settings, sources: Sources) -> Result<Settings, Failure> {
    // These flags win over environment variables that would apply to all nodes.
    let sources = sources.with_flag("--node-id", "node_id", Some(defaults.node_id));
    let sources = sources.with_flag("--data-dir", "data_dir", Some(defaults.data_dir.display()));
    Ok(Settings::parse(Some(("defaults", &defaults.render())), &sources.environment, &sources.flags)?)
}

/// Writes the node's configuration file, and formats its data directory if that is new. It starts no process.
fn prepare_node(
    plan: &Plan,
    addresses: &[NodeAddresses],
    own: &NodeAddresses,
    cores: &NodeCores,
) -> Result<LocalNode, Failure> {
    let data_dir = plan.dir.join(format!("node-{}", own.id));
    let defaults = Settings::with_defaults(plan.name, own.id, data_dir.clone(), addresses);
    let pinned = (!cores.all.is_empty()).then(|| join_cores(&cores.pinned));
    let sources = plan.sources.clone().with_flag("--node-cores", "threads.cores", pinned);
    let mut settings = overwrite(&defaults, sources)?;
    // This process reads the nodes' logs as text. The nodes can't share one HTTP port, so they get none.
    settings.log_format = LogFormat::Text;
    settings.http.listen = None;
    settings.services = Vec::from_iter(plan.service.clone());
    if let Some(certs) = &plan.certs {
        settings.security.tls_cert = Some(certs.join(format!("node-{}.pem", own.id)));
    }

    let config = plan.dir.join(format!("node-{}.toml", own.id));
    write_private(&config, &settings.render())
        .map_err(|error| Failure::usage(format!("cannot write {}: {error}", config.display())))?;
    if !data_dir.join("identity").exists() {
        tercet_node::lifecycle::format(&settings)?;
    }
    let log = plan.quiet.then(|| plan.dir.join(format!("node-{}.log", own.id)));
    Ok(LocalNode {
        id: own.id,
        client: own.client.to_listen(),
        data_dir,
        process: NodeProcess::default(),
        program: plan.program.clone(),
        flags: plan.flags,
        config,
        log,
        cores: cores.all.clone(),
    })
}

/// Writes a file that only its owner can read, because it contains the cluster's token.
fn write_private(path: &Path, text: &str) -> std::io::Result<()> {
    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    // An existing file keeps its old mode when it is opened.
    file.set_permissions(fs::Permissions::from_mode(0o600))?;
    file.write_all(text.as_bytes())
}

impl LocalNode {
    pub fn start(&mut self) -> Result<(), Failure> {
        let mut command = match &self.program {
            Some(program) => program.to_command(&self.config),
            None => node_command(Command::new(std::env::current_exe()?), &self.config, self.flags),
        };
        // The configuration file already contains these values, and flags of `dev` must win over the environment.
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with(VARIABLE_PREFIX) && name != "TERCET_LOG" {
                command.env_remove(name);
            }
        }
        confine(&mut command, &self.cores);
        let id = self.id;
        let on_line: Box<dyn FnMut(&str) + Send> = match &self.log {
            Some(log) => Box::new(append_to(log)),
            None => Box::new(move |line| print_stderr(format_args!("node {id}: {line}"))),
        };
        let program = shown(command.get_program().as_encoded_bytes());
        self.process = NodeProcess::start(command, None, on_line).map_err(|error| {
            let advice = match error.kind() {
                ErrorKind::NotFound => "; build the program, or correct its path",
                _ => "",
            };
            Failure::usage(format!("cannot start '{program}': {error}{advice}"))
        })?;
        Ok(())
    }

    pub fn wait_ready(&mut self, deadline: Instant) -> Result<(), Failure> {
        self.process.wait_ready(deadline).map_err(|end| self.explain_failed_start(end))
    }

    /// `end` is `None` if the process still runs.
    fn explain_failed_start(&self, end: Option<ExitStatus>) -> Failure {
        let id = self.id;
        let last_line = match self.process.last_line() {
            line if line.is_empty() => "it has printed nothing".to_owned(),
            line => format!("its last line: {line}"),
        };
        let Some(status) = end else {
            let advice = match self.program {
                Some(_) => {
                    "; the program must start a node, and send READY=1 itself if it calls notify_systemd(false)"
                }
                None => "",
            };
            return Failure::new(
                FAILED,
                format!("node {id} did not become ready in time{advice}; {last_line}"),
            );
        };
        // The exit codes of another program don't have the meanings of ours, and 0 would report a success.
        let own_code = status.code().filter(|code| *code != 0 && self.program.is_none());
        let code = own_code.map_or(FAILED, |code| code as u8);
        Failure::new(code, format!("node {id} ended before it was ready ({status}); {last_line}"))
    }
}
