//! `tercet timer` lists the delayed events that wait in the cluster, or cancels a delayed event.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use std::time::Duration;

use clap::Subcommand;
use serde_json::json;
use tercet_client::{DueTime, Timer, Timers};
use tercet_core::base::text::{escape, shown};
use tercet_core::base::units::{age_text, utc_text};
use tercet_ops::forms::rows::timers_json;

use crate::args::connect::{self, ClusterOptions};
use crate::terminal::exit::{FAILED, Failure, Outcome, reserve_code_1};
use crate::terminal::interrupt::{GRACE, Interrupt};
use crate::terminal::output;

/// The table shows this many bytes of each body.
const BODY_BYTES: usize = 40;

#[derive(Subcommand)]
pub enum TimerCommand {
    /// Show the delayed events that wait, the next one first
    List {
        /// A topic, or a prefix that ends in *. With * alone, the topics that this client may read
        #[arg(long, default_value = "*")]
        topic: String,
        /// Show at most this many
        #[arg(long, default_value_t = 1000)]
        count: usize,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// Cancel a delayed event (exit code 1 if there is none, for example because it has fired)
    Cancel {
        /// Topic of the event
        topic: String,
        /// Name of its timer
        #[arg(allow_negative_numbers = true)]
        name: OsString,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
}

pub fn run(command: &TimerCommand) -> Outcome {
    match command {
        TimerCommand::List { topic, count, cluster } => list(topic, *count, cluster),
        TimerCommand::Cancel { topic, name, cluster } => cancel(topic, name.as_bytes(), cluster),
    }
    .map(|()| ExitCode::SUCCESS)
}

fn connect(options: &ClusterOptions) -> Result<Timers, Failure> {
    Ok(connect::cluster(&options.servers, &options.tls, "tercet timer", options.timeout)?.timers())
}

fn list(filter: &str, count: usize, options: &ClusterOptions) -> Result<(), Failure> {
    let _interrupt = Interrupt::install(Duration::ZERO)?;
    // One further timer shows whether `--count` has cut the list.
    let timers = connect(options)?.list(filter, count.saturating_add(1))?;
    if options.json {
        return Ok(output::print_json(&timers_json(&timers, count))?);
    }
    let head = ["DUE IN", "AT", "TOPIC", "NAME", "BODY", "KEY"].map(str::to_owned).to_vec();
    let rows: Vec<_> = std::iter::once(head).chain(timers.iter().take(count).map(to_cells)).collect();
    output::print_stdout(output::table(&rows))?;
    if timers.len() > count {
        output::print_stderr(format_args!("these are the next {count} timers; for more, raise --count"));
    }
    Ok(())
}

fn to_cells(timer: &Timer) -> Vec<String> {
    let at = if let DueTime::At(time) = timer.due { utc_text(time) } else { "-".to_owned() };
    let rest = if timer.body.len() > BODY_BYTES { "…" } else { "" };
    let body = escape(&timer.body[..timer.body.len().min(BODY_BYTES)]) + rest;
    let key = timer.key.as_deref().map_or_else(|| "-".to_owned(), escape);
    vec![age_text(timer.due.remaining()), at, timer.topic.clone(), escape(&timer.name), body, key]
}

fn cancel(topic: &str, name: &[u8], options: &ClusterOptions) -> Result<(), Failure> {
    let _interrupt = Interrupt::install_with(
        GRACE,
        "interrupted; the timer may be cancelled or not, so run the command again",
    )?;
    let cancel = || Ok(connect(options)?.cancel(topic, name)?);
    let is_cancelled = cancel().map_err(reserve_code_1)?;
    let name = shown(name);
    if options.json {
        output::print_json(&json!({ "cancelled": is_cancelled }))?;
    } else if is_cancelled {
        output::print_stdout(format_args!("the timer '{name}' of '{topic}' is cancelled\n"))?;
    }
    let line = || {
        format!(
            "the topic '{topic}' has no timer '{name}'; it may have fired, and `tercet timer list` shows those that wait"
        )
    };
    is_cancelled.ok_or_else(|| Failure::new(FAILED, line()))
}
