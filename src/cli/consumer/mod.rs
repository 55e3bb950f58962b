//! `tercet consumer`.

pub mod retry;
pub mod summary;
mod workers;

use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};

use crate::base::units::age_text;
use crate::cli::args::{ConsumerCommand, ConsumerOptions, ConsumerResetOptions, MemberListOptions};
use crate::cli::connect;
use crate::cli::exit::{Failure, Outcome};
use crate::cli::interrupt::Interrupt;
use crate::cli::output;
use crate::cli::place::Place;
use crate::{Cluster, ConsumerStatus, WorkerStatus};

pub fn run(command: &ConsumerCommand) -> Outcome {
    let _interrupt = Interrupt::install(Duration::ZERO)?;
    match command {
        ConsumerCommand::List(options) => {
            let consumers = cluster(options)?.consumers()?;
            print(options, &consumers, &list_json(&consumers))
        }
        ConsumerCommand::Show(options) => show(options),
        ConsumerCommand::Reset(options) => reset(options),
        ConsumerCommand::Delete(options) => delete(options),
        ConsumerCommand::Retry(options) => retry::run(options),
    }
}

fn cluster(options: &MemberListOptions) -> Result<Cluster, Failure> {
    connect::cluster(&options.servers, &options.tls, "tercet consumer", options.timeout)
}

fn print(options: &MemberListOptions, consumers: &[ConsumerStatus], json: &Value) -> Outcome {
    if options.json {
        output::print_json(json)?;
    } else {
        let head = ["NAME", "POSITION", "EVENTS BEHIND", "TIME BEHIND", "IDLE", "ATTEMPTS", "WAITING"];
        let head = head.map(str::to_owned).to_vec();
        let rows: Vec<Vec<String>> = std::iter::once(head).chain(consumers.iter().map(to_cells)).collect();
        output::print_stdout(output::table(&rows))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn show(ConsumerOptions { name, cluster: options }: &ConsumerOptions) -> Outcome {
    let cluster = cluster(options)?;
    let (found, workers) = (cluster.consumer_status(name)?, cluster.consumer_workers(name)?);
    let printed = print(options, std::slice::from_ref(&found), &show_json(&found, &workers))?;
    if !options.json && !workers.is_empty() {
        output::print_stdout(format_args!("\n{}", workers::to_table(&workers, found.is_shared)))?;
    }
    Ok(printed)
}

fn reset(options: &ConsumerResetOptions) -> Outcome {
    let ConsumerResetOptions { consumer: ConsumerOptions { name, cluster: options }, to } = options;
    let (to, cluster) = (Place::parse("--to", to)?, cluster(options)?);
    if matches!(to, Place::Time(time) if time > SystemTime::now()) {
        return Err(Failure::usage(
            "the time in --to is in the future; use latest to continue with the next event",
        ));
    }
    let position = cluster.reset_consumer(name, to.find(&cluster)?)?;
    if options.json {
        output::print_json(&json!({ "name": name, "position": position }))?;
    } else {
        let name = name.escape_debug();
        output::print_stdout(format_args!("consumer '{name}' continues at offset {position}\n"))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn delete(options: &ConsumerOptions) -> Outcome {
    let deleted = cluster(&options.cluster)?.delete_consumer(&options.name)?;
    if options.cluster.json {
        output::print_json(&to_json(&deleted))?;
    } else {
        let (name, position) = (deleted.name.escape_debug(), position(&deleted));
        output::print_stdout(format_args!("consumer '{name}' is deleted; its position was {position}\n"))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// The output of `list --json`.
pub fn list_json(consumers: &[ConsumerStatus]) -> Value {
    json!({ "consumers": consumers.iter().map(to_json).collect::<Vec<Value>>() })
}

/// The output of `show --json`.
pub fn show_json(consumer: &ConsumerStatus, workers: &[WorkerStatus]) -> Value {
    let mut json = to_json(consumer);
    json["workers"] = workers.iter().map(workers::to_json).collect();
    json
}

fn to_json(consumer: &ConsumerStatus) -> Value {
    json!({
        "name": consumer.name,
        "position": consumer.position,
        "events_behind": consumer.events_behind,
        "time_behind_ms": consumer.time_behind.map(|time| time.as_millis() as u64),
        "has_waiting_events": consumer.time_waiting.map(|time| !time.is_zero()),
        "time_waiting_ms": consumer.time_waiting.map(|time| time.as_millis() as u64),
        "deleted_unread": consumer.deleted_unread,
        "attempts": consumer.attempts,
        "epoch": consumer.epoch,
        "idle_ms": consumer.idle.as_millis() as u64,
        "is_shared": consumer.is_shared,
    })
}

fn position(consumer: &ConsumerStatus) -> String {
    consumer.position.map_or_else(|| "none".to_owned(), |position| position.to_string())
}

fn to_cells(consumer: &ConsumerStatus) -> Vec<String> {
    let unmeasured = if consumer.deleted_unread > 0 { "deleted" } else { "unknown" };
    vec![
        consumer.name.escape_debug().to_string(),
        position(consumer),
        consumer.events_behind.to_string(),
        consumer.time_behind.map_or_else(|| unmeasured.to_owned(), age_text),
        age_text(consumer.idle),
        consumer.attempts.to_string(),
        match consumer.time_waiting {
            None => "unknown".to_owned(),
            Some(Duration::ZERO) => "none".to_owned(),
            Some(time) => age_text(time),
        },
    ]
}
