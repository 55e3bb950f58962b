//! `tercet dev`: runs a local cluster until Ctrl-C.
//!
//! Each node is a child process: `tercet node`, or the user's program. It has its settings and data below one directory.
//! A temporary directory is deleted at the end, unless the nodes did not stop cleanly, all nodes had stopped before the signal, or a
//! node still runs.

use std::io::ErrorKind::AddrInUse;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use signal_hook::iterator::Signals;
use tempfile::TempDir;
use tercet_client::{Cluster, check_service_name};
use tercet_core::base::ids::NodeId;
use tercet_core::base::limits::NODES_MAX;
use tercet_core::base::shell::shell_word;
use tercet_core::base::units::counted;
use tercet_node::config::Sources;
use tercet_node::settings::ServiceCommand;

use crate::args::node::check_new_dir;
use crate::local::certs::{DAY, Holder, create};
use crate::local::cluster::{NodePorts, NodeProcesses, Plan, Program, wait_leader};
use crate::terminal::exit::{FAILED, Failure, INTERRUPTED, Outcome};
use crate::terminal::interrupt::{stop_signals, wait_for_second};
use crate::terminal::output::{exit_after_stderr, print_stderr, print_stdout};

#[derive(Args)]
pub struct DevOptions {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=7))]
    pub nodes: u16,
    /// Directory for the nodes' data. It is kept after exit. Default: a temporary directory, which is deleted after Ctrl-C
    #[arg(long)]
    pub data_dir: Option<PathBuf>,
    /// Client port of node 1; the other nodes use the next ports. Peer ports are 100 higher
    #[arg(long, default_value_t = 9001, value_parser = clap::value_parser!(u16).range(1..=65_000))]
    pub base_port: u16,
    /// When an event counts as stored: flushed to disk, or in memory. Default: disk
    #[arg(long, value_parser = ["disk", "memory"])]
    pub durability: Option<String>,
    /// Threading mode. Default: auto
    #[arg(long, value_parser = ["auto", "shared", "dedicated"])]
    pub threads: Option<String>,
    /// Accept only programs with a certificate. The directory `certs` in the data directory gets them
    #[arg(long)]
    pub tls: bool,
    /// Each node runs COMMAND as the service with this name, in a process of its own: --service book -- ./book serve
    #[arg(long, value_name = "NAME", requires = "command")]
    pub service: Option<String>,
    /// Without --service: your own program for each node. {} stands for the node's settings file: -- ./ledger node {}
    #[arg(last = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}

const PEER_PORT_DISTANCE: u16 = 100;

pub fn run(options: &DevOptions) -> Outcome {
    options.service.as_deref().map(check_service_name).transpose()?;
    let service =
        options.service.clone().map(|name| ServiceCommand { name, command: options.command.clone() });
    let own_node = options.command.split_first().filter(|_| service.is_none());
    let program = own_node.map(|(path, arguments)| Program::new(path, arguments)).transpose()?;
    let mut signals = stop_signals()?;
    let temporary = match &options.data_dir {
        Some(_) => None,
        None => Some(tempfile::Builder::new().prefix("tercet-dev-").tempdir()?),
    };
    let dir = match (&options.data_dir, &temporary) {
        (Some(dir), _) => dir.clone(),
        (None, Some(temporary)) => temporary.path().to_owned(),
        (None, None) => return Err(Failure::usage("no directory")),
    };
    check_new_dir(&dir.join("node-1"))?;
    check_node_count(&dir, usize::from(options.nodes))?;

    let first = options.base_port;
    let ports: Vec<_> = (first..first + options.nodes)
        .map(|port| NodePorts { client: port, peer: port + PEER_PORT_DISTANCE })
        .collect();
    check_ports(&ports)?;
    let certs = options.tls.then(|| dir.join("certs"));
    if let Some(certs) = &certs {
        let nodes: Vec<Holder> = (1..=options.nodes).map(|id| Holder::Node(NodeId(id))).collect();
        // This creates the CA and the missing certificates. With `false`, the certificates of an earlier run are not renewed.
        create(certs, &nodes, DAY * 3650, false)?;
    }

    let plan = Plan {
        name: "dev",
        dir: dir.clone(),
        ports: ports.clone(),
        sources: Sources::from_environment(None)?
            .with_flag("--durability", "log.durability", options.durability.as_ref())
            .with_flag("--threads", "threads.mode", options.threads.as_ref()),
        quiet: false,
        certs: certs.clone(),
        program,
        service,
        flags: &[],
    };
    let mut cluster = NodeProcesses::start(&plan)?;
    wait_for_start(&mut signals, &mut cluster, certs.as_deref())?;
    print_stdout(format_args!("cluster is ready: {} (data in {})\n", cluster.servers(), dir.display()))?;

    let kept = format!("the data is kept in {}", dir.display());
    if !wait_for_signal(&mut signals, &mut cluster) {
        // Nodes that were started again by hand may use the directory.
        temporary.map(TempDir::keep);
        return Err(Failure::new(FAILED, format!("all nodes have stopped, see the messages above; {kept}")));
    }

    exit_at_second_signal(signals, format!("tercet: interrupted again; {kept}"));
    if !cluster.stop(Duration::from_secs(6)) {
        temporary.map(TempDir::keep);
        return Err(Failure::new(FAILED, format!("a node did not stop cleanly; {kept}")));
    }
    // All child processes have ended, so a port in use suggests a node that the user has started by hand.
    if check_ports(&ports).is_err() {
        temporary.map(TempDir::keep);
        print_stderr(format_args!("tercet: a node that was started by hand still runs, so {kept}"));
    }
    Ok(ExitCode::SUCCESS)
}

/// Waits until all nodes are ready, and have a leader.
fn wait_for_start(
    signals: &mut Signals,
    cluster: &mut NodeProcesses,
    certs: Option<&Path>,
) -> Result<(), Failure> {
    cluster.wait_ready(|| match signals.pending().next() {
        Some(_) => Err(Failure::new(INTERRUPTED, "interrupted before the nodes were ready")),
        None => Ok(()),
    })?;
    let mut client = Cluster::at(&cluster.addresses())?;
    if let Some(certs) = certs {
        // A node's file also works for clients.
        let file = certs.join("node-1.pem");
        client = client.with_tls_cert(&file)?;
        let file = shell_word(file.display());
        print_stderr(format_args!("in other terminals, run `export TERCET_TLS_CERT={file}`"));
    }
    wait_leader(&client, Duration::from_secs(10))
}

/// Lets a second signal print `line` and end the process, without waiting for the nodes.
fn exit_at_second_signal(signals: Signals, line: String) {
    std::thread::spawn(move || {
        if wait_for_second(signals) {
            print_stderr(line);
            exit_after_stderr(INTERRUPTED);
        }
    });
}

/// False: all nodes have stopped by themselves.
fn wait_for_signal(signals: &mut Signals, cluster: &mut NodeProcesses) -> bool {
    while signals.pending().next().is_none() {
        for node in &mut cluster.nodes {
            if let Some(how) = node.process.take_exit_status() {
                print_stderr(format_args!("node {} stopped ({how}); the other nodes keep running", node.id));
            }
        }
        if cluster.nodes.iter().all(|node| node.process.pid().is_none()) {
            return false;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    true
}

fn check_ports(ports: &[NodePorts]) -> Result<(), Failure> {
    for port in ports.iter().flat_map(|node| [node.client, node.peer]) {
        if TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_err_and(|error| error.kind() == AddrInUse) {
            return Err(Failure::usage(format!(
                "port {port} is in use; choose other ports with --base-port"
            )));
        }
    }
    Ok(())
}

/// Refuses a directory from a run with another number of nodes, because the nodes' data has the members of that run.
fn check_node_count(dir: &Path, wanted: usize) -> Result<(), Failure> {
    let existing = (1..=NODES_MAX).filter(|node| dir.join(format!("node-{node}")).exists()).count();
    if existing == 0 || existing == wanted {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "{} has a cluster of {}; use --nodes {existing} or another directory",
        dir.display(),
        counted(existing as u64, "node", "nodes")
    )))
}
