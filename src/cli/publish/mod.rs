//! `tercet publish`.

pub mod ack_log;
pub mod duplicates;
pub mod engine;
pub mod event;
mod field;
pub mod input;
pub mod tally;

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use self::ack_log::AckLog;
use self::duplicates::Duplicates;
use self::engine::{Engine, Job};
use self::event::{Fields, id_prefix};
use self::input::{Input, Rules};
use crate::Cluster;
use crate::base::clock::NS_PER_S;
use crate::base::units::duration_text;
use crate::cli::args::{FirstSequence, InputFormat, PublishOptions};
use crate::cli::connect;
use crate::cli::exit::{Failure, Outcome, USAGE};
use crate::cli::interrupt::{GRACE, Interrupt};
use crate::cli::output;
use crate::cli::pace::Pace;
use crate::cli::problems::counter;
use crate::cli::status::ANSWER_TIMEOUT;
use crate::metrics::names;

/// From so many lines on, the input may be an import that somebody repeats.
const IMPORT_LINES_MIN: u64 = 1000;
const REMEMBERED_MS_MIN: u64 = 3_600_000;

/// The checks that need no connection.
fn check_options(options: &PublishOptions) -> Result<(), Failure> {
    match &options.topic {
        Some(topic) => connect::check_topic(topic)?,
        None if !options.is_json() => return Err(Failure::usage("plain lines need a --topic")),
        None => {}
    }
    if options.raw && options.is_json() {
        return Err(Failure::usage("--raw is only for plain lines; in JSON, use body_base64"));
    }
    Ok(())
}

pub fn run(options: &PublishOptions) -> Outcome {
    check_options(options)?;
    let cluster = connect::cluster(&options.servers, &options.tls, "tercet publish", options.timeout)?;
    let source = open(&options.input)?;
    let ack_log = AckLog::create(options.ack_log.as_deref())?;
    let interrupt = Interrupt::install(GRACE)?;

    let opened = match &options.producer {
        Some(name) => cluster.publisher(name),
        None => cluster.anonymous_publisher(),
    };
    let mut publisher = opened
        .map_err(|error| Failure::new(error.exit_code(), format_args!("{error}; no line was published")))?;
    let expected = publisher.next_sequence();
    if let Some(window) = options.window {
        publisher = publisher.with_window(window as usize);
    }
    let first_sequence = match options.first_sequence {
        FirstSequence::Next => expected,
        FirstSequence::Number(number) => number,
    };
    publisher.set_next_sequence(first_sequence);
    interrupt.add_waker(publisher.waker());
    let waker = publisher.waker();
    let wake = move || {
        // If this fails, the next poll finds the lines.
        let _ = waker.wake();
    };
    let rules =
        Rules { is_raw: options.raw, is_json: options.is_json(), needs_newline: options.complete_lines };
    let input = Input::spawn_with(source, rules, wake);
    let (topic, producer) = (options.topic.as_deref().unwrap_or_default(), options.producer.as_deref());
    let (name, sequences) = (producer.unwrap_or_default(), (first_sequence, expected));
    let mut duplicates = Duplicates::new(cluster.clone(), topic, name, sequences)
        .with_input(&options.input, options.is_json());
    duplicates.fields =
        Fields { key: options.key.clone(), id: options.id.clone(), id_prefix: id_prefix(&cluster) };
    duplicates.keeps_first = options.keep_first;
    let bar = progress_bar();
    let job = Job {
        topic,
        producer,
        first_sequence,
        pace: options.rate.map(Pace::new),
        interrupt: &interrupt,
        bar: &bar,
    };
    let mut engine = Engine::new(&mut publisher, input, duplicates, ack_log, job);
    if options.input_format.is_none() && !options.raw {
        engine = engine.with_format_note();
    }
    let (tally, outcome) = engine.run();
    bar.finish_and_clear();
    publisher.abandon();
    if options.id.is_some() && producer.is_none() && outcome.is_ok() && tally.published >= IMPORT_LINES_MIN {
        warn_of_forgotten_ids(cluster);
    }
    // Prints the result also after an error.
    if options.json {
        let mut result = tally.to_json();
        result["complete"] = (outcome.is_ok() && !tally.is_last_left_out).into();
        output::print_json(&result)?;
    } else if !outcome.as_ref().is_err_and(|failure| failure.code == USAGE)
        || tally.acknowledged > tally.duplicates
    {
        let end = if outcome.is_err() { "; stopped early" } else { "" };
        output::print_stdout(format_args!("{}{end}\n", tally.to_line()))?;
    }
    outcome.map(|()| ExitCode::SUCCESS)
}

fn warn_of_forgotten_ids(cluster: Cluster) {
    let answers = cluster.with_timeout(ANSWER_TIMEOUT).status_by_name().unwrap_or_default();
    let times = answers
        .iter()
        .filter_map(|(_, answer)| Some(counter(answer.as_ref().ok()?, names::IDS_REMEMBERED_MS)));
    if let Some(ms) = times.filter(|ms| (1..REMEMBERED_MS_MIN).contains(ms)).min() {
        let seconds = if ms < 60_000 { ms.div_ceil(1000) } else { ms / 60_000 * 60 };
        let time = duration_text(seconds * NS_PER_S);
        output::print_stderr(format_args!(
            "warning: ids are remembered for only {time}; for imports, use --producer instead of --id"
        ));
    }
}

impl PublishOptions {
    /// Whether each line is an event in JSON. Without a topic, the input of `--json` has the format of its counterpart,
    /// `subscribe --json`.
    pub fn is_json(&self) -> bool {
        let is_implied = self.json && self.topic.is_none();
        self.input_format.map_or(is_implied, |format| format == InputFormat::Json)
    }
}

fn open(path: &Path) -> Result<Box<dyn Read + Send>, Failure> {
    if path == Path::new("-") {
        return Ok(Box::new(output::Stdin));
    }
    let unreadable = |error| Failure::usage(format!("cannot read {}: {error}", path.display()));
    let file = File::open(path).map_err(unreadable)?;
    if file.metadata().map_err(unreadable)?.is_dir() {
        return Err(Failure::usage(format!("cannot read {}: it is a directory", path.display())));
    }
    Ok(Box::new(file))
}

/// Shows the number of acknowledgements on stderr, if it is a terminal.
fn progress_bar() -> ProgressBar {
    let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
    if let Ok(style) = ProgressStyle::with_template("{spinner} {pos} acknowledged ({per_sec}, {elapsed})") {
        bar.set_style(style);
    }
    if !bar.is_hidden() {
        bar.enable_steady_tick(Duration::from_millis(100));
    }
    bar
}
