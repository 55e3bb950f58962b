//! `tercet topic`. This file has `list`, which only reads. `keep.rs` changes the rules for kept topics, and `erase.rs` deletes events.

mod erase;
mod keep;
mod shared;
mod shortening;

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use tercet_client::{Cluster, TopicStatus};
use tercet_core::base::text::escape;
use tercet_core::base::units::{age_text, show_bytes};
use tercet_ops::health::lists::{topic_idle, topics_json};

use crate::args::connect::{self, ClusterOptions};
use crate::terminal::exit::{Failure, Outcome};
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output;

#[derive(Subcommand)]
pub enum TopicCommand {
    /// Show the topics, ordered by name
    #[command(
        after_help = "The counts are those of the stored events, in the log and the archive. An erased event is stored until the log is trimmed.\n\
IDLE is the time since the last event. The cluster must have a leader.\n\
The leader counts the events, or the node in --servers if there is only one."
    )]
    List(TopicListOptions),
    /// Keep topics longer than the log, or show these rules
    Keep(keep::KeepOptions),
    /// Delete events of a topic before their time
    Erase(erase::EraseOptions),
}

#[derive(Args)]
pub struct TopicListOptions {
    /// A topic, or a prefix that ends in *. Put it in quotes, such as 'orders.*'
    #[arg(default_value = "*")]
    pub filter: String,
    #[command(flatten)]
    pub cluster: ClusterOptions,
}

pub fn run(command: &TopicCommand) -> Outcome {
    let _interrupt = Interrupt::install(Duration::ZERO)?;
    let connect = |it: &ClusterOptions| connect::cluster(&it.servers, &it.tls, "tercet topic", it.timeout);
    match command {
        TopicCommand::List(options) => list(&connect(&options.cluster)?, options),
        TopicCommand::Keep(options) => keep::run(&connect(&options.cluster)?, options),
        TopicCommand::Erase(options) => erase::run(&connect(&options.cluster)?, options),
    }
    .map(|()| ExitCode::SUCCESS)
}

fn list(
    cluster: &Cluster,
    TopicListOptions { filter, cluster: options }: &TopicListOptions,
) -> Result<(), Failure> {
    let topics = cluster.topics(filter)?;
    if options.json {
        return Ok(output::print_json(&topics_json(topics.iter()))?);
    }
    let head = ["TOPIC", "EVENTS", "FIRST OFFSET", "LAST OFFSET", "IDLE"].map(str::to_owned).to_vec();
    let mut rows: Vec<Vec<String>> = std::iter::once(head).chain(topics.iter().map(to_cells)).collect();
    let state = cluster.archive_state()?;
    if !state.rules.rules.is_empty() {
        rows[0].extend(["KEPT FOR", "ARCHIVED"].map(str::to_owned));
        for (row, topic) in rows[1..].iter_mut().zip(&topics) {
            let kept = state
                .effective_age_ns(&topic.name)
                .map(|age_ns| [keep::describe_age(age_ns), show_bytes(topic.archived_bytes)]);
            row.extend(kept.unwrap_or_else(|| ["-"; 2].map(str::to_owned)));
        }
    }
    Ok(output::print_stdout(output::table(&rows))?)
}

fn to_cells(topic: &TopicStatus) -> Vec<String> {
    let numbers = [topic.events, topic.first_offset, topic.last_offset].map(|number| number.to_string());
    let name = escape(&topic.name);
    std::iter::once(name).chain(numbers).chain([age_text(topic_idle(topic))]).collect()
}
