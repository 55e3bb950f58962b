//! `tercet transfer` asks the leader to transfer the leadership to another node, and waits until that node leads.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use serde_json::json;

use crate::args::connect::{self, TlsOptions};
use crate::args::parse_timeout;
use crate::terminal::exit::Outcome;
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output;

#[derive(Args)]
pub struct TransferOptions {
    /// Client addresses of one or more nodes, comma-separated
    #[arg(long, env = "TERCET_SERVERS")]
    pub servers: String,
    #[command(flatten)]
    pub tls: TlsOptions,
    /// Id of the new leader
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    pub to: u16,
    /// Give up after this long
    #[arg(long, default_value = "5s", value_parser = parse_timeout)]
    pub timeout: Duration,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

pub fn run(options: &TransferOptions) -> Outcome {
    let _interrupt = Interrupt::install(Duration::ZERO)?;
    let cluster = connect::cluster(&options.servers, &options.tls, "tercet transfer", options.timeout)?;
    let started = Instant::now();
    let term = cluster.transfer_leadership(options.to)?;
    if options.json {
        let elapsed_ms = (started.elapsed().as_secs_f64() * 1e6).round() / 1e3;
        output::print_json(&json!({ "leader_id": options.to, "term": term, "elapsed_ms": elapsed_ms }))?;
    } else {
        output::print_stdout(format_args!("node {} is now the leader (term {term})\n", options.to))?;
    }
    Ok(ExitCode::SUCCESS)
}
