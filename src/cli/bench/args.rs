//! The arguments of `tercet bench`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use tercet_node::host::cores::{CoreList, parse_cores};

use super::mix::Mix;
use crate::args::connect::TlsOptions;
use crate::args::{parse_duration, parse_rate, parse_size};

/// How fast `bench` publishes.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Rate {
    /// Open loop: events per second, over all connections.
    PerSecond(f64),
    /// Closed loop: as fast as the cluster acknowledges.
    Max,
    /// First the maximum, then parts of it.
    Ladder,
}

#[derive(Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Latency counts from the scheduled send time of an event to its acknowledgement. It includes the wait for the next send.\n\
With --rate max, it counts from the actual send, so --rate max --window 1 measures single round trips.\n\
The exit code is 1 if the result is not valid:\n\
- a connection failed,\n\
- more than 1 % of the events were not acknowledged in time, or\n\
- this machine was too busy: 1 % of the events were sent over 1 ms late, and later than half of the p99.\n\
With --rate ladder, it is 1 only if no rate below the maximum gave a valid result.\n\
If nodes run on this machine, the command first measures its disk and its network for about 2 seconds."
)]
pub struct BenchOptions {
    #[command(subcommand)]
    pub command: Option<BenchCommand>,
    /// Events per second; max for as many as possible; ladder to measure the maximum, then 10 %, 20 %, … 90 % of it
    #[arg(long, default_value = "10000", value_parser = parse_bench_rate)]
    pub rate: Rate,
    /// Size of each event, for example 512 or 4KiB
    #[arg(long, default_value = "512", value_parser = parse_size)]
    pub size: u64,
    /// Duration of the measurement, without the warm-up. With --rate ladder: of each step
    #[arg(long, default_value = "10s", value_parser = parse_duration)]
    pub duration: Duration,
    /// Directory for the results: report.html to read, result.json, and the histograms latency.hgrm and latency.hlog
    #[arg(long)]
    pub output: Option<PathBuf>,
    /// Client addresses, comma-separated. The events stay in the log of this cluster, with the topic `bench`. Default: start
    /// nodes on this machine, in a temporary directory
    #[arg(long)]
    pub servers: Option<String>,
    /// DANGER: run even if the load can push other events out of the log, or make the cluster refuse their ids
    #[arg(long, requires = "servers")]
    pub yes: bool,
    #[command(flatten)]
    pub tls: TlsOptions,
    /// Number of nodes to start. Default: 3. Only without --servers
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=7))]
    pub nodes: Option<u16>,
    /// When the started nodes acknowledge an event: after a flush (disk, the default) or after a write (memory). Only without
    /// --servers
    #[arg(long, value_parser = ["disk", "memory"])]
    pub durability: Option<String>,
    /// Cores for the started nodes, for example 0,2-5. The nodes divide them in order, and the load uses the other cores. Default
    /// with --spin: all but one. Only without --servers
    #[arg(long, value_name = "LIST", value_parser = parse_cores)]
    pub node_cores: Option<CoreList>,
    /// Poll on one thread instead of sleeping, and send each event at its scheduled time. The started nodes spin too, unless
    /// TERCET_THREADS_IDLE is set. Each spinning thread needs its own core
    #[arg(long)]
    pub spin: bool,
    /// With --spin: use shared memory instead of TCP. The started nodes offer rings of 256KiB, unless TERCET_LISTEN_SHARED_MEMORY
    /// is set
    #[arg(long, requires = "spin")]
    pub shared_memory: bool,
    /// Maximum number of events in flight on each connection. Default: 16384
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=16_384))]
    pub window: Option<u16>,
    /// Measure calls: the started nodes run a service that replies with 8 bytes, and latency counts to that reply. With shared threads,
    /// the node's own thread runs the service, unless TERCET_THREADS_SERVICE is set. With --servers, the nodes need --echo-service
    #[arg(long)]
    pub call: bool,
    /// Also measure the time until a subscriber has the event. It reads from a follower
    #[arg(long)]
    pub end_to_end: bool,
    /// Kill the leader in the middle of the measurement and restart it. Only without --servers
    #[arg(long)]
    pub kill_leader: bool,
    /// Number of connections. Each uses its own producer
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub connections: u16,
    /// Duration of the load before the measurement
    #[arg(long, default_value = "2s", value_parser = parse_duration)]
    pub warmup: Duration,
    /// Fixed time between two sends of a connection, for example 200us; at most 1/200 of --duration. Default without --spin: after a send,
    /// wait for an acknowledgement, but at most 1 ms
    #[arg(long, value_parser = parse_duration)]
    pub send_interval: Option<Duration>,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub mix: Mix,
}

#[derive(Subcommand)]
pub enum BenchCommand {
    /// Compare two results: directories of --output, or their result.json files
    Compare(CompareOptions),
}

#[derive(Args)]
pub struct CompareOptions {
    /// The first result
    pub before: PathBuf,
    /// The second result
    pub after: PathBuf,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

fn parse_bench_rate(text: &str) -> Result<Rate, String> {
    match text {
        "max" => Ok(Rate::Max),
        "ladder" => Ok(Rate::Ladder),
        _ => parse_rate(text).map(Rate::PerSecond).map_err(|error| format!("{error}, max, or ladder")),
    }
}
