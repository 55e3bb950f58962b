//! `tercet-lab yardstick` measures what this machine can do, to compare Tercet with it.
//!
//! Three processes move bytes to the disks of a majority, and do nothing else: there are no events, elections or
//! producers. [`node`] stores the bytes, [`client`] sends them and measures the latency.

mod client;
mod node;

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use tercet::base::units::{parse_duration_ns, parse_size_bytes};
use tercet::cli::local::processes::{MachineTicks, usage};

use self::client::{Load, Measured};
use crate::harness::error::{LabError, LabResult};

const NODES: usize = 3;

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
    /// Run as one of the three processes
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
/// A process cannot be started, or it ended during the measurement.
pub fn run(args: &Args) -> LabResult<ExitCode> {
    if args.node {
        node::run(&args.followers)?;
        return Ok(ExitCode::SUCCESS);
    }
    let followers = [Process::start(&[])?, Process::start(&[])?];
    let leader = Process::start(&[followers[0].address, followers[1].address])?;
    let nodes = [&leader, &followers[0], &followers[1]];
    let load = Load {
        rate: args.rate.0,
        send_interval: args.send_interval,
        size: args.size,
        warmup: args.warmup,
        duration: args.duration,
    };
    let mut usages = Vec::new();
    let measured = client::run(&load, leader.address, || usages.push(Usages::read(&nodes)))?;
    let [before, after] = usages[..] else {
        return Err(LabError::Failed("the load ended too early".to_owned()));
    };
    let result = describe(&load, &measured, &before, &after);
    println!("{result:#}");
    Ok(ExitCode::SUCCESS)
}

/// The names are those of `tercet bench --json`.
fn describe(load: &Load, measured: &Measured, before: &Usages, after: &Usages) -> Value {
    let latency = measured.latency.summary();
    let us = |ns: u64| ns as f64 / 1e3;
    let cpu_s = |place: usize| after.cpu_s[place] - before.cpu_s[place];
    json!({
        "size": load.size,
        "achieved_per_s": measured.acknowledged as f64 / load.duration.as_secs_f64(),
        "p50_us": us(latency.p50_ns),
        "p90_us": us(latency.p90_ns),
        "p99_us": us(latency.p99_ns),
        "p999_us": us(latency.p999_ns),
        "max_us": us(latency.max_ns),
        "generator_cpu_s": cpu_s(NODES),
        "nodes": (0..NODES).map(|place| json!({"cpu_s": cpu_s(place)})).collect::<Vec<Value>>(),
        "stolen_pct": after.machine.stolen_pct_since(&before.machine),
    })
}

/// Resource usage since the start of the processes.
#[derive(Clone, Copy)]
struct Usages {
    /// The nodes and this process.
    cpu_s: [f64; NODES + 1],
    machine: MachineTicks,
}

impl Usages {
    fn read(nodes: &[&Process; NODES]) -> Self {
        let pids = [nodes[0].child.id(), nodes[1].child.id(), nodes[2].child.id(), std::process::id()];
        let cpu_s = pids.map(|pid| usage(pid).map_or(0.0, |usage| usage.cpu_s));
        Self { cpu_s, machine: MachineTicks::now().unwrap_or_default() }
    }
}

/// One of the three nodes. Dropping it kills the process.
struct Process {
    child: Child,
    address: SocketAddr,
}

impl Process {
    /// Starts a node and waits until its file is ready.
    fn start(followers: &[SocketAddr]) -> LabResult<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["yardstick", "--node"]).stdin(Stdio::null()).stdout(Stdio::piped());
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
