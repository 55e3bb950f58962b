//! `tercet-lab yardstick` measures what this machine can do, to compare Tercet with it.
//!
//! Three processes move bytes to the disks of a majority, and do nothing else: there are no events, elections or
//! producers. [`node`] stores the bytes, [`client`] sends them and measures the latency.
//!
//! With `--spin`, it measures the [`floor`] instead: one node without a disk.

mod client;
mod floor;
mod node;

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;

use rustix::process::{Signal, set_parent_process_death_signal};
use serde_json::{Value, json};
use tercet::base::units::{parse_duration_ns, parse_size_bytes};
use tercet::host::cores::{CoreList, Division, confine, parse_cores};
use tercet::host::processes::{MachineTicks, usage};
use tercet::metrics::LatencyRecorder;

use self::client::{Load, Measured, WINDOW};
use crate::harness::error::{LabError, LabResult};

/// Measure how fast three processes store bytes without a protocol, to compare Tercet with this machine
///
/// Prints one JSON object. The files are in the temporary directory (TMPDIR).
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Events per second; max for as many as possible
    #[arg(long, default_value = "max", value_parser = rate)]
    rate: Rate,
    /// Size of each event in bytes
    #[arg(long, default_value = "512", value_parser = size)]
    size: u64,
    /// Duration of the measurement, without the warm-up
    #[arg(long, default_value = "10s", value_parser = duration)]
    duration: Duration,
    /// Duration of the load before the measurement
    #[arg(long, default_value = "2s", value_parser = duration)]
    warmup: Duration,
    /// Fixed time between two sends. Default: natural batches, as in `tercet bench`
    #[arg(long, value_parser = duration)]
    send_interval: Option<Duration>,
    /// Maximum number of events in flight. Default: 16384
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=WINDOW))]
    window: Option<u64>,
    /// Measure the floor: the node and the client poll. Needs --nodes 1 and --durability memory
    #[arg(long, conflicts_with = "send_interval")]
    spin: bool,
    /// Number of nodes: 3, or 1 with --spin
    #[arg(long, default_value_t = 3)]
    nodes: usize,
    /// With memory, the node stores nothing
    #[arg(long, default_value = "disk", value_parser = ["disk", "memory"])]
    durability: String,
    /// Cores for the nodes, for example 0,2-5. The client uses the other cores. Default with --spin: all but one
    #[arg(long, value_name = "LIST", value_parser = parse_cores)]
    node_cores: Option<CoreList>,
    /// Also measure the time until a subscriber has the event. Only with --spin
    #[arg(long, requires = "spin")]
    end_to_end: bool,
    /// Run as a node
    #[arg(long, hide = true)]
    node: bool,
    /// The other nodes, if this one is the leader
    #[arg(long, hide = true, value_delimiter = ',')]
    followers: Vec<SocketAddr>,
}

/// Events per second, or `None` for the maximum.
#[derive(Clone, Copy, Debug)]
struct Rate(Option<f64>);

fn rate(text: &str) -> Result<Rate, String> {
    if text == "max" {
        return Ok(Rate(None));
    }
    let rate = text.parse().ok().filter(|rate| (1.0..=1e8).contains(rate));
    rate.map(|rate| Rate(Some(rate))).ok_or_else(|| "must be max, or 1 to 100000000".to_owned())
}

fn size(text: &str) -> Result<u64, String> {
    let bytes = parse_size_bytes(text).map_err(|error| error.to_string())?;
    if (1..=1 << 20).contains(&bytes) { Ok(bytes) } else { Err("must be 1 to 1MiB".to_owned()) }
}

fn duration(text: &str) -> Result<Duration, String> {
    parse_duration_ns(text).map(Duration::from_nanos).map_err(|error| error.to_string())
}

/// Runs the tool.
///
/// # Errors
/// The options don't fit together, a process cannot be started, or it ended during the measurement.
pub fn run(args: &Args) -> LabResult<ExitCode> {
    if args.node {
        // Also ends a node whose parent has died before it connected.
        set_parent_process_death_signal(Some(Signal::KILL)).map_err(std::io::Error::from)?;
        if args.spin {
            floor::serve(args.end_to_end)?;
        } else {
            node::run(&args.followers)?;
        }
        return Ok(ExitCode::SUCCESS);
    }
    let cores = choose_cores(args)?;
    let mut nodes: Vec<Process> = Vec::new();
    for cores in &cores[1..] {
        nodes.push(Process::start(args, cores, &[])?);
    }
    let followers: Vec<SocketAddr> = nodes.iter().map(|node| node.address).collect();
    nodes.insert(0, Process::start(args, &cores[0], &followers)?);
    let load = Load {
        rate: args.rate.0,
        send_interval: args.send_interval,
        window: args.window.unwrap_or(WINDOW),
        size: args.size,
        warmup: args.warmup,
        duration: args.duration,
    };
    let mut usages = Vec::new();
    let mark = || usages.push(Usages::read(&nodes));
    let measured = if args.spin {
        floor::measure(&load, nodes[0].address, args.end_to_end, mark)?
    } else {
        client::run(&load, nodes[0].address, mark)?
    };
    let [before, after] = &usages[..] else {
        return Err(LabError::Failed("the load ended too early".to_owned()));
    };
    let mut result = describe(&load, &measured, before, after);
    let mut cores = cores.concat();
    cores.dedup();
    result["node_cores"] = Some(cores).filter(|cores| !cores.is_empty()).into();
    result["spin"] = args.spin.into();
    result["window"] = args.window.into();
    println!("{result:#}");
    Ok(ExitCode::SUCCESS)
}

/// The cores of each node, the leader first. An empty list leaves them to the kernel.
fn choose_cores(args: &Args) -> LabResult<Vec<Vec<usize>>> {
    if !matches!((args.spin, args.nodes, args.durability.as_str()), (false, 3, "disk") | (true, 1, "memory"))
    {
        let text = "use --spin, --nodes 1 and --durability memory together, or none of them";
        return Err(LabError::Environment(text.to_owned()));
    }
    if !args.spin && args.node_cores.is_none() {
        return Ok(vec![Vec::new(); args.nodes]);
    }
    let division = Division::claim(args.node_cores.as_ref(), args.nodes, usize::from(args.spin));
    Ok(division.map_err(|error| LabError::Environment(error.to_string()))?.nodes)
}

/// The names are those of `tercet bench --json`.
fn describe(load: &Load, measured: &Measured, before: &Usages, after: &Usages) -> Value {
    let nodes = after.nodes_cpu_s.iter().zip(&before.nodes_cpu_s);
    let mut result = describe_latency(&measured.latency);
    result["size"] = load.size.into();
    result["achieved_per_s"] = (measured.acknowledged as f64 / load.duration.as_secs_f64()).into();
    result["end_to_end"] = measured.end_to_end.as_ref().map(describe_latency).into();
    result["generator_cpu_s"] = (after.own_cpu_s - before.own_cpu_s).into();
    result["nodes"] = nodes.map(|(after, before)| json!({ "cpu_s": after - before })).collect();
    result["stolen_pct"] = after.machine.stolen_pct_since(&before.machine).into();
    result
}

fn describe_latency(latency: &LatencyRecorder) -> Value {
    let latency = latency.summary();
    let us = |ns: u64| ns as f64 / 1e3;
    json!({
        "events": latency.count,
        "p50_us": us(latency.p50_ns),
        "p90_us": us(latency.p90_ns),
        "p99_us": us(latency.p99_ns),
        "p999_us": us(latency.p999_ns),
        "max_us": us(latency.max_ns),
    })
}

/// Resource usage since the start of the processes.
struct Usages {
    nodes_cpu_s: Vec<f64>,
    own_cpu_s: f64,
    machine: MachineTicks,
}

impl Usages {
    fn read(nodes: &[Process]) -> Self {
        let cpu_s = |pid| usage(pid).map_or(0.0, |usage| usage.cpu_s);
        Self {
            nodes_cpu_s: nodes.iter().map(|node| cpu_s(node.child.id())).collect(),
            own_cpu_s: cpu_s(std::process::id()),
            machine: MachineTicks::now().unwrap_or_default(),
        }
    }
}

/// A node. Dropping it kills the process.
struct Process {
    child: Child,
    address: SocketAddr,
}

impl Process {
    /// Starts a node and waits until it listens.
    fn start(args: &Args, cores: &[usize], followers: &[SocketAddr]) -> LabResult<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["yardstick", "--node"]).stdin(Stdio::null()).stdout(Stdio::piped());
        command.args(args.spin.then_some("--spin")).args(args.end_to_end.then_some("--end-to-end"));
        confine(&mut command, cores);
        if !followers.is_empty() {
            let list: Vec<String> = followers.iter().map(SocketAddr::to_string).collect();
            command.arg("--followers").arg(list.join(","));
        }
        let mut process = Self { child: command.spawn()?, address: SocketAddr::from(([0; 4], 0)) };
        let mut line = String::new();
        if let Some(stdout) = process.child.stdout.take() {
            BufReader::new(stdout).read_line(&mut line)?;
        }
        let failed = |_| LabError::Failed("a node of the yardstick did not start".to_owned());
        process.address = line.trim().parse().map_err(failed)?;
        Ok(process)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
