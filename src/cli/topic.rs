//! `tercet topic`.

use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};

use crate::TopicStatus;
use crate::base::units::age_text;
use crate::cli::args::{TopicCommand, TopicListOptions};
use crate::cli::exit::Outcome;
use crate::cli::interrupt::Interrupt;
use crate::cli::{connect, output};

pub fn run(command: &TopicCommand) -> Outcome {
    let TopicCommand::List(TopicListOptions { filter, topic, cluster: options }) = command;
    let _interrupt = Interrupt::install(Duration::ZERO)?;
    let cluster = connect::cluster(&options.servers, &options.tls, "tercet topic", options.timeout)?;
    let topics = cluster.topics(topic.as_ref().unwrap_or(filter))?;
    if options.json {
        output::print_json(&list_json(topics.iter()))?;
    } else {
        let head = ["TOPIC", "EVENTS", "FIRST OFFSET", "LAST OFFSET", "IDLE"].map(str::to_owned).to_vec();
        let rows: Vec<Vec<String>> = std::iter::once(head).chain(topics.iter().map(to_cells)).collect();
        output::print_stdout(output::table(&rows))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// The output of `list --json`.
pub fn list_json<'a>(topics: impl Iterator<Item = &'a TopicStatus>) -> Value {
    let to_json = |topic: &TopicStatus| {
        let written = topic.last_written.duration_since(UNIX_EPOCH).unwrap_or_default();
        json!({
            "name": topic.name,
            "events": topic.events,
            "first_offset": topic.first_offset,
            "last_offset": topic.last_offset,
            "last_written_unix_ns": written.as_nanos() as u64,
            "idle_ms": idle(topic).as_millis() as u64,
        })
    };
    json!({ "topics": topics.map(to_json).collect::<Vec<Value>>() })
}

fn idle(topic: &TopicStatus) -> Duration {
    topic.last_written.elapsed().unwrap_or_default()
}

fn to_cells(topic: &TopicStatus) -> Vec<String> {
    let numbers = [topic.events, topic.first_offset, topic.last_offset].map(|number| number.to_string());
    let name = topic.name.escape_debug().to_string();
    std::iter::once(name).chain(numbers).chain([age_text(idle(topic))]).collect()
}
