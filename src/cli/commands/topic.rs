//! `tercet topic`.

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::TopicStatus;
use crate::base::units::age_text;
use crate::cli::args::connect::{self, ClusterOptions};
use crate::cli::health::lists::{topic_idle, topics_json};
use crate::cli::terminal::exit::Outcome;
use crate::cli::terminal::interrupt::Interrupt;
use crate::cli::terminal::output;

#[derive(Subcommand)]
pub enum TopicCommand {
    /// Show the topics, ordered by name
    #[command(
        after_help = "Deleted events don't count. IDLE is the time since the last event. The cluster must have a leader.\n\
The leader counts the events, or the node in --servers if there is only one."
    )]
    List(TopicListOptions),
}

#[derive(Args)]
pub struct TopicListOptions {
    /// A topic, or a prefix that ends in *. Put it in quotes, such as 'orders.*'
    #[arg(default_value = "*")]
    pub filter: String,
    /// The same, as for other commands
    #[arg(long, conflicts_with = "filter", hide = true)]
    pub topic: Option<String>,
    #[command(flatten)]
    pub cluster: ClusterOptions,
}

pub fn run(command: &TopicCommand) -> Outcome {
    let TopicCommand::List(TopicListOptions { filter, topic, cluster: options }) = command;
    let _interrupt = Interrupt::install(Duration::ZERO)?;
    let cluster = connect::cluster(&options.servers, &options.tls, "tercet topic", options.timeout)?;
    let topics = cluster.topics(topic.as_ref().unwrap_or(filter))?;
    if options.json {
        output::print_json(&topics_json(topics.iter()))?;
    } else {
        let head = ["TOPIC", "EVENTS", "FIRST OFFSET", "LAST OFFSET", "IDLE"].map(str::to_owned).to_vec();
        let rows: Vec<Vec<String>> = std::iter::once(head).chain(topics.iter().map(to_cells)).collect();
        output::print_stdout(output::table(&rows))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn to_cells(topic: &TopicStatus) -> Vec<String> {
    let numbers = [topic.events, topic.first_offset, topic.last_offset].map(|number| number.to_string());
    let name = topic.name.escape_debug().to_string();
    std::iter::once(name).chain(numbers).chain([age_text(topic_idle(topic))]).collect()
}
