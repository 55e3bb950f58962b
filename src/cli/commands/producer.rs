//! `tercet producer` lists the producers that the cluster remembers for deduplication, or deletes a producer there.

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use tercet_client::{Cluster, Producer};
use tercet_core::base::text::{escape, shown};
use tercet_core::base::units::age_text;
use tercet_ops::health::lists::{producer_json, producers_json};

use crate::args::connect::{self, ClusterOptions};
use crate::terminal::exit::Outcome;
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output;

#[derive(Subcommand)]
pub enum ProducerCommand {
    /// Show all producers with their next sequence numbers
    List(ClusterOptions),
    /// Delete a producer. If you publish its events again, they are stored a second time
    Delete(ProducerDeleteOptions),
}

#[derive(Args)]
pub struct ProducerDeleteOptions {
    /// Name of the producer
    pub name: String,
    #[command(flatten)]
    pub cluster: ClusterOptions,
}

pub fn run(command: &ProducerCommand) -> Outcome {
    let _interrupt = Interrupt::install(Duration::ZERO)?;
    match command {
        ProducerCommand::List(options) => list(options),
        ProducerCommand::Delete(options) => delete(options),
    }
}

fn cluster(options: &ClusterOptions) -> Result<Cluster, crate::terminal::exit::Failure> {
    connect::cluster(&options.servers, &options.tls, "tercet producer", options.timeout)
}

fn list(options: &ClusterOptions) -> Outcome {
    let producers = cluster(options)?.producers()?;
    if options.json {
        output::print_json(&producers_json(&producers))?;
    } else {
        let head = ["NAME", "NEXT SEQUENCE", "IDLE", "STATE"].map(str::to_owned).to_vec();
        let rows: Vec<Vec<String>> = std::iter::once(head).chain(producers.iter().map(to_cells)).collect();
        output::print_stdout(output::table(&rows))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn delete(options: &ProducerDeleteOptions) -> Outcome {
    let deleted = cluster(&options.cluster)?.delete_producer(&options.name)?;
    if options.cluster.json {
        output::print_json(&producer_json(&deleted))?;
    } else {
        let name = shown(&deleted.name);
        let next = deleted.next_sequence;
        output::print_stdout(format_args!("producer '{name}' is deleted; its next sequence was {next}\n"))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn to_cells(producer: &Producer) -> Vec<String> {
    let state = if producer.is_active { "active" } else { "expired" };
    let state = if producer.is_anonymous { format!("{state}, anonymous") } else { state.to_owned() };
    vec![escape(&producer.name), producer.next_sequence.to_string(), age_text(producer.idle), state]
}
