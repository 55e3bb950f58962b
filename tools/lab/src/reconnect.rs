//! `tercet-lab reconnect` measures how long each of many clients waits after the leader was killed.
//!
//! Each client publishes one event a second. Its wait is the time from the due time of an event to its acknowledgement.
//! The clients run in a few processes of `tercet bench`, so the nodes and the clients can be those of another release.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde_json::Value;
use tercet::host::processes::usage;

use crate::harness::cluster::{Cluster, Plan, TIMEOUT};
use crate::harness::error::{LabError, LabResult};
use crate::harness::interrupt::Interrupt;

/// Most connections of one `tercet bench`.
const CLIENTS_PER_PROCESS: u16 = 250;
/// Until all clients are connected.
const CONNECT_LIMIT: Duration = Duration::from_secs(60);
/// Load before the first kill.
const SETTLE: Duration = Duration::from_secs(2);
/// From one kill to the next. The node is restarted after half of it.
const ROUND: Duration = Duration::from_secs(16);

/// Measure how long each of many clients waits after the leader was killed
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Number of clients, each with an event a second
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u16).range(1..=4_000))]
    clients: u16,
    /// Number of kills
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..=100))]
    rounds: u16,
    /// Use TLS
    #[arg(long)]
    tls: bool,
    /// Run the nodes and the clients with this program `tercet`, for example of another release
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

/// Runs the tool.
///
/// # Errors
/// A node or the clients failed.
pub fn run(args: &Args) -> LabResult<ExitCode> {
    let interrupt = Interrupt::install()?;
    let mut plan = Plan::new(std::env::current_exe()?);
    plan.has_tls = args.tls;
    if let Some(program) = &args.program {
        plan.program = vec![program.clone().into_os_string()];
    }
    let mut cluster = Cluster::start(&plan, &interrupt)?;
    for id in cluster.ids() {
        let limit = 2 * u32::from(args.clients);
        cluster.node(id).change_settings(|settings| settings.limits.connections_max = limit.max(1_024))?;
        cluster.terminate(id)?;
        cluster.restart(id)?;
    }
    let clients = Clients::start(&plan.program, &cluster, args)?;
    let mut kills = Vec::new();
    for _ in 0..args.rounds {
        kills.push(kill_leader(&mut cluster, &clients)?);
    }
    let waits = clients.finish()?;
    let mut longest: Vec<Duration> = kills.iter().map(|kill| waits.longest_after(kill.at)).collect();
    for (kill, longest) in kills.iter().zip(&longest) {
        println!(
            "longest wait {:.2} s; {} new connections; CPU time: nodes {:.1} s, clients {:.1} s",
            longest.as_secs_f64(),
            kill.connections,
            kill.nodes_cpu_s,
            kill.clients_cpu_s
        );
    }
    longest.sort_unstable();
    println!(
        "{} clients, {} kills: median {:.2} s, maximum {:.2} s; {} clients gave up",
        args.clients,
        args.rounds,
        longest[longest.len() / 2].as_secs_f64(),
        longest[longest.len() - 1].as_secs_f64(),
        waits.failed
    );
    Ok(ExitCode::SUCCESS)
}

struct Kill {
    /// Since 1970.
    at: Duration,
    /// Connections that the other nodes have accepted until the restart, and the CPU time of that.
    connections: u64,
    nodes_cpu_s: f64,
    clients_cpu_s: f64,
}

/// One round.
fn kill_leader(cluster: &mut Cluster, clients: &Clients) -> LabResult<Kill> {
    let begun = Instant::now();
    let (leader, _) = cluster.wait_caught_up(TIMEOUT)?;
    let others = cluster.others(leader);
    let nodes_cpu_s = || others.iter().filter_map(|id| cluster.node(*id).pid()).map(cpu_s).sum::<f64>();
    let before = (accepted(cluster, &others)?, nodes_cpu_s(), clients.cpu_s());
    let at = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    cluster.kill(leader)?;
    std::thread::sleep(ROUND / 2);
    let nodes_cpu_s = || others.iter().filter_map(|id| cluster.node(*id).pid()).map(cpu_s).sum::<f64>();
    let kill = Kill {
        at,
        connections: accepted(cluster, &others)?.saturating_sub(before.0),
        nodes_cpu_s: nodes_cpu_s() - before.1,
        clients_cpu_s: clients.cpu_s() - before.2,
    };
    cluster.restart(leader)?;
    std::thread::sleep(ROUND.saturating_sub(begun.elapsed()));
    cluster.check_alive()?;
    Ok(kill)
}

/// How many connections these nodes have accepted.
fn accepted(cluster: &Cluster, nodes: &[u16]) -> LabResult<u64> {
    let counters = cluster.until("all other nodes answer", TIMEOUT, |cluster| {
        let rows = cluster.statuses(nodes)?;
        Ok((rows.len() == nodes.len()).then(|| rows.into_iter().flat_map(|row| row.counters)))
    })?;
    Ok(counters.filter(|(name, _)| name == "conductor_accepted").map(|(_, value)| value).sum())
}

fn cpu_s(pid: u32) -> f64 {
    usage(pid).map_or(0.0, |usage| usage.cpu_s)
}

/// Processes of `tercet bench`. Dropping them ends them.
struct Clients(Vec<Child>);

impl Drop for Clients {
    fn drop(&mut self) {
        for process in &mut self.0 {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

impl Clients {
    /// Waits until all are connected.
    fn start(program: &[OsString], cluster: &Cluster, args: &Args) -> LabResult<Self> {
        let servers: Vec<String> = cluster.servers().iter().map(ToString::to_string).collect();
        let length = ROUND * u32::from(args.rounds + 1);
        let mut clients = Self(Vec::new());
        let mut left = args.clients;
        while left > 0 {
            let count = left.min(CLIENTS_PER_PROCESS);
            left -= count;
            let mut command = Command::new(&program[0]);
            command.args(&program[1..]).args(["bench", "--json", "--size", "128", "--warmup", "0s"]);
            command.args(["--servers", &servers.join(","), "--duration", &format!("{}s", length.as_secs())]);
            command.args(["--connections", &count.to_string(), "--rate", &count.to_string()]);
            if let Some(certificate) = &cluster.certificate {
                command.arg("--tls-cert").arg(certificate);
            }
            clients
                .0
                .push(command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::inherit()).spawn()?);
        }
        cluster.until("all clients are connected", CONNECT_LIMIT, |cluster| {
            let rows = cluster.statuses(&cluster.ids())?;
            let counters = rows.iter().flat_map(|row| &row.counters);
            let connected = counters.filter(|(name, _)| name == "clients").map(|(_, value)| value);
            Ok((connected.sum::<u64>() >= u64::from(args.clients) * rows.len() as u64).then_some(()))
        })?;
        std::thread::sleep(SETTLE);
        Ok(clients)
    }

    fn cpu_s(&self) -> f64 {
        self.0.iter().map(|process| cpu_s(process.id())).sum()
    }

    /// Waits for the results.
    fn finish(mut self) -> LabResult<Waits> {
        let mut waits = Waits { seconds: Vec::new(), failed: 0 };
        for process in std::mem::take(&mut self.0) {
            let output = process.wait_with_output()?;
            let failed = |_| LabError::Failed(format!("the clients ended with {}", output.status));
            let result: Value = serde_json::from_slice(&output.stdout).map_err(failed)?;
            waits.failed += result["errors"].as_u64().unwrap_or(0);
            let started = result["slots"]["started_unix_s"].as_f64().unwrap_or(0.0);
            for (second, latency) in (0_u32..).zip(result["seconds"].as_array().into_iter().flatten()) {
                let wait = Duration::from_secs_f64(latency["max_us"].as_f64().unwrap_or(0.0) / 1e6);
                waits.seconds.push((Duration::from_secs_f64(started + f64::from(second)), wait));
            }
        }
        Ok(waits)
    }
}

struct Waits {
    /// The beginning of each second, since 1970, with the longest wait for an event that was due in it.
    seconds: Vec<(Duration, Duration)>,
    /// Clients that had no acknowledgement for 10 seconds.
    failed: u64,
}

impl Waits {
    /// The longest wait in the round that began then.
    fn longest_after(&self, kill: Duration) -> Duration {
        // The second of the kill belongs to it, that of the next kill doesn't.
        let round = kill.saturating_sub(Duration::from_secs(1))..kill + ROUND - Duration::from_secs(1);
        let waits = self.seconds.iter().filter(|(start, _)| round.contains(start)).map(|(_, wait)| *wait);
        waits.max().unwrap_or_default()
    }
}
