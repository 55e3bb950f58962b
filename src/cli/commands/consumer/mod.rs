//! `tercet consumer` shows the consumers, resets or deletes their positions in the cluster, and publishes their dead letters again.

mod workers;

use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use tercet_client::{Cluster, ConsumerStatus, ReadFrom, Reset, ResetTo};
use tercet_core::base::text::{escape, shown};
use tercet_core::base::units::age_text;
use tercet_ops::forms::place::{check_place, parse_place};
use tercet_ops::health::lists::{consumer_json, consumer_with_workers_json, consumers_json};
use tercet_ops::retry::{Retried, retry};

use crate::args::connect::{self, ClusterOptions};
use crate::terminal::exit::{FAILED, Failure, Outcome};
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output;

const CONSUMER_COLUMNS: &str = "POSITION       first event that is not done\n\
EVENTS BEHIND  events from there to the end of the log, of all topics\n\
TIME BEHIND    time since the first of them was written; `deleted` if some of them were deleted, of any topic\n\
IDLE           time since the position was stored, or the consumer was opened\n\
ATTEMPTS       the failed attempts at the consumer's next event\n\
WAITING        age of the oldest event of its own topics that it has not handled\n\n\
A program that runs also passes events of other topics. One that is stopped does not, so it can be behind while nothing waits.\n\
A shared consumer shows its worst partition, but the lowest IDLE. `show` and `reset` also take one partition, such as 'mailer*7'.";

#[derive(Subcommand)]
pub enum ConsumerCommand {
    /// Show all consumers and how far they are behind
    #[command(after_help = CONSUMER_COLUMNS)]
    List(ClusterOptions),
    /// Show one consumer, and the programs that use it
    #[command(after_help = CONSUMER_COLUMNS)]
    Show(ConsumerOptions),
    /// Let a consumer continue somewhere else, or change its topics or its state. A program that uses it gets an error
    #[command(
        after_help = "`earliest` is the first stored event of the consumer's topics. `next` is its next stored event: it passes \
missing events, and repeats nothing."
    )]
    Reset(ConsumerResetOptions),
    /// Delete a consumer. If a program opens it again, it is a new one
    Delete(ConsumerDeleteOptions),
    /// Give a consumer the events of its dead letters again. No other reader gets them
    #[command(
        after_help = "After an interruption, repeat the command: it publishes each event only once, even if that has several dead letters. An event that fails again becomes a new dead \
letter, and the next run publishes that one too. To leave some out, select the others with --offset."
    )]
    Retry(ConsumerRetryOptions),
}

#[derive(Args)]
pub struct ConsumerOptions {
    /// Name of the consumer
    pub name: String,
    #[command(flatten)]
    pub cluster: ClusterOptions,
}

#[derive(Args)]
pub struct ConsumerResetOptions {
    #[command(flatten)]
    pub consumer: ConsumerOptions,
    /// Where to continue: earliest, next, latest (only new events), an offset, a program's position, or a time
    #[arg(long, allow_hyphen_values = true, required_unless_present_any = ["topic", "state"])]
    pub to: Option<String>,
    /// Its new topic, or a prefix that ends in *. Repeat it for up to 32. The command says which events the consumer then skips
    #[arg(long)]
    pub topic: Vec<String>,
    /// The table with its new state, or '' for none
    #[arg(long, value_name = "TABLE")]
    pub state: Option<String>,
    /// Go back although its state has rows, which then count events twice, or although it is stopped at missing events
    #[arg(long, requires = "to")]
    pub force: bool,
}

#[derive(Args)]
pub struct ConsumerDeleteOptions {
    #[command(flatten)]
    pub consumer: ConsumerOptions,
    /// Delete it although its state has rows. The rows stay
    #[arg(long)]
    pub force: bool,
}

#[derive(Args)]
pub struct ConsumerRetryOptions {
    #[command(flatten)]
    pub consumer: ConsumerOptions,
    /// Only the dead letter at this offset
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    pub offset: Option<u64>,
}

pub fn run(command: &ConsumerCommand) -> Outcome {
    // A signal ends the process at once, without a grace period.
    let _interrupt = Interrupt::install(Duration::ZERO)?;
    match command {
        ConsumerCommand::List(options) => {
            let consumers = cluster(options)?.consumers()?;
            print(options, &consumers, &consumers_json(&consumers))
        }
        ConsumerCommand::Show(options) => show(options),
        ConsumerCommand::Reset(options) => reset(options),
        ConsumerCommand::Delete(options) => delete(options),
        ConsumerCommand::Retry(options) => retry_letters(options),
    }
}

fn cluster(options: &ClusterOptions) -> Result<Cluster, Failure> {
    connect::cluster(&options.servers, &options.tls, "tercet consumer", options.timeout)
}

fn print(options: &ClusterOptions, consumers: &[ConsumerStatus], json: &Value) -> Outcome {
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
    let found = cluster.consumer_status(name)?;
    let workers = cluster.consumer_workers(name)?;
    let printed =
        print(options, std::slice::from_ref(&found), &consumer_with_workers_json(&found, &workers))?;
    if options.json {
        return Ok(printed);
    }
    if !workers.is_empty() {
        output::print_stdout(format_args!("\n{}", workers::to_table(&workers, found.is_shared)))?;
    } else if name.starts_with("kafka/") || name.contains("/kafka/") {
        output::print_stdout(format_args!(
            "\nit is the offset of a Kafka group; Kafka's tools show the members\n"
        ))?;
    }
    if let Some(binding) = cluster.find_binding(name)?.filter(|binding| !binding.filter.is_empty()) {
        let state = if binding.table.is_empty() {
            String::new()
        } else {
            format!("; its state is the table '{}'", binding.table)
        };
        output::print_stdout(format_args!("\nit reads '{}'{state}\n", escape(&*binding.filter)))?;
    }
    Ok(printed)
}

fn reset(options: &ConsumerResetOptions) -> Outcome {
    let ConsumerResetOptions {
        consumer: ConsumerOptions { name, cluster: options },
        to,
        topic,
        state,
        force,
    } = options;
    let start = to.as_deref().filter(|to| *to != "next").map(|to| parse_place("--to", to)).transpose()?;
    let cluster = cluster(options)?;
    let to = match start {
        Some(ReadFrom::Time(time)) if time > SystemTime::now() => {
            return Err(Failure::usage(
                "the time in --to is in the future; use latest to continue with the next event",
            ));
        }
        Some(start) => ResetTo::Start(check_place(start, &cluster)?),
        None if to.is_some() => ResetTo::Next,
        None => ResetTo::Same,
    };
    let topics = &Vec::from_iter(topic.iter().map(String::as_str));
    let reset = Reset { to, topics, state: state.as_deref(), is_forced: *force };
    let mut warnings = Vec::new();
    let position = cluster.change_consumer_with(name, &reset, &mut warnings)?;
    print_warnings(&warnings);
    if options.json {
        output::print_json(&json!({ "name": name, "position": position }))?;
    } else {
        let name = shown(name);
        output::print_stdout(format_args!("consumer '{name}' continues at offset {position}\n"))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn delete(ConsumerDeleteOptions { consumer: options, force }: &ConsumerDeleteOptions) -> Outcome {
    let deleted = cluster(&options.cluster)?.delete_consumer_with(&options.name, *force)?;
    if options.cluster.json {
        output::print_json(&consumer_json(&deleted))?;
    } else {
        let name = shown(&deleted.name);
        let position = position(&deleted);
        output::print_stdout(format_args!("consumer '{name}' is deleted; its position was {position}\n"))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Unlike the library's log, these lines don't depend on `TERCET_LOG`.
fn print_warnings(warnings: &[String]) {
    for warning in warnings {
        output::print_stderr(format_args!("warning: {warning}"));
    }
}

fn position(consumer: &ConsumerStatus) -> String {
    consumer.position.map_or_else(|| "none".to_owned(), |position| position.to_string())
}

fn to_cells(consumer: &ConsumerStatus) -> Vec<String> {
    let unmeasured = if consumer.deleted_unread > 0 { "deleted" } else { "unknown" };
    vec![
        escape(&consumer.name),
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

pub fn retry_letters(options: &ConsumerRetryOptions) -> Outcome {
    let ConsumerRetryOptions { consumer: ConsumerOptions { name, cluster: shown }, offset } = options;
    let retried = retry(&cluster(shown)?, name, *offset)?;
    print_warnings(&retried.warnings);
    if shown.json {
        output::print_json(&retried.to_json(name))?;
    } else {
        let Retried { published, published_before, replayed, .. } = retried;
        let replayed = if replayed > 0 { format!(", {replayed} repeated by a reset") } else { String::new() };
        let name = escape(name);
        output::print_stdout(format_args!(
            "dead letters of consumer '{name}': {published} published again now, {published_before} before{replayed}\n"
        ))?;
    }
    retried.describe_left_out().map_or(Ok(ExitCode::SUCCESS), |line| Err(Failure::new(FAILED, line)))
}
