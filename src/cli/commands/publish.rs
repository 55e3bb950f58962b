//! `tercet publish` publishes one event for each line of its input.
//!
//! After a failure, the user can't know which lines are stored. So the sequence numbers follow the lines from `--first-sequence` on,
//! and by default don't continue after the producer's last event. A repeated command with the same `--producer` then sends the same
//! numbers, and the cluster stores only the missing lines.
//!
//! This file checks the options, opens the publisher and prints the result. `ops::import::engine` sends the lines.

use std::ffi::OsString;
use std::io::{Cursor, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use clap::{Args, ValueEnum};
use tercet_client::{Cluster, Due, check_timer_name, later_table};
use tercet_core::base::pace::Pace;
use tercet_ops::forms::place::parse_due_time;
use tercet_ops::import::engine::{self, Job, Report, Stop};
use tercet_ops::import::event::{Fields, id_prefix};
use tercet_ops::import::input::{Input, Rules};
use tercet_ops::import::tally::Tally;

use crate::args::connect::{self, TlsOptions};
use crate::args::{parse_delay, parse_rate, parse_timeout};
use crate::events::ack_log::AckLog;
use crate::events::import::{Ended, Terminal, open_input};
use crate::terminal::exit::{Failure, Outcome, USAGE};
use crate::terminal::interrupt::{GRACE, Interrupt};
use crate::terminal::output;

/// The sequence number of the first line that `publish` sends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FirstSequence {
    Number(u64),
    /// The one after the last stored event of the producer.
    Next,
}

/// What the lines of the input are.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum InputFormat {
    Lines,
    Json,
}

#[derive(Args)]
#[command(
    after_help = "Each line is an event, without its newline and without a byte order mark. The CR of a Windows line end stays.\n\
With --input-format json, each line is an object as `subscribe --json` prints it. It has `topic`, either `body` or `body_base64`, \
and optionally `attributes`, `timestamp_unix_ns` and `priority`. To copy events:\n\n  \
  tercet subscribe --json --until-end | tercet publish --input-format json --servers …\n\n\
To copy a table, use `tercet table export` and `tercet table import`.\n\n\
The cluster stores each sequence number of a producer only once, over all topics and runs:\n\
- If you repeat a command with the same --producer, no event is stored twice.\n\
- If the file has grown, the same command adds the new lines. While a program writes to it, also use --complete-lines.\n\
- Other new lines need --first-sequence next. If you repeat such a command, for example after a crash, its lines can be stored \
twice.\n\
- A changed line is an error, and no line after it is stored."
)]
pub struct PublishOptions {
    /// Client addresses of one or more nodes, comma-separated
    #[arg(long, env = "TERCET_SERVERS")]
    pub servers: String,
    #[command(flatten)]
    pub tls: TlsOptions,
    /// Topic of the events. With --input-format json, it replaces the topics in the input
    #[arg(long, required_unless_present_any = ["input_format", "json"])]
    pub topic: Option<String>,
    /// Input file, or - for standard input
    #[arg(long, default_value = "-")]
    pub input: PathBuf,
    /// Format of the input: each line is the body of an event, or an event as `subscribe --json` prints it. Default: lines
    #[arg(long, value_name = "FORMAT")]
    pub input_format: Option<InputFormat>,
    /// Take the attribute `key` from this field of each body, which is a JSON object. It can be a path, such as customer.id. Empty
    /// lines are skipped. Shared consumers keep the order of each key
    #[arg(long, value_name = "FIELD")]
    pub key: Option<String>,
    /// Each event puts a row into the table with the name of its topic. The value is the whole body
    #[arg(long, requires = "key")]
    pub rows: bool,
    /// Count and skip lines without a valid key. Otherwise such a line is an error
    #[arg(long, requires = "key")]
    pub skip_bad_keys: bool,
    /// Take the id from this field, as for --key. A recent event with the same topic and id is stored only once
    #[arg(long, value_name = "FIELD")]
    pub id: Option<String>,
    /// Treat the ids of copied events as ids. By default, a line with an `offset` gets its id as the attribute copied.id
    #[arg(long)]
    pub keep_ids: bool,
    /// Delay each event by this time. Readers get it exactly once, and never early
    #[arg(long, value_name = "DURATION", group = "delay", conflicts_with = "rows", allow_hyphen_values = true, value_parser = parse_delay)]
    pub after: Option<Duration>,
    /// Delay each event until this time, such as 2027-01-04T16:30:00Z
    #[arg(long, value_name = "TIME", group = "delay", conflicts_with = "rows", value_parser = parse_due_time)]
    pub at: Option<SystemTime>,
    /// Name of the timer of one delayed event, for `tercet timer cancel`. It replaces a waiting timer with the same topic and name
    #[arg(long, requires = "delay", allow_negative_numbers = true)]
    pub name: Option<OsString>,
    /// Delete each row after this time
    #[arg(long, value_name = "DURATION", requires = "rows", allow_hyphen_values = true, value_parser = parse_delay)]
    pub expire: Option<Duration>,
    /// Delete each row at this time
    #[arg(long, value_name = "TIME", requires = "rows", conflicts_with = "expire", value_parser = parse_due_time)]
    pub expire_at: Option<SystemTime>,
    /// If a known id comes with another event, keep the first event, count the line, and continue. Otherwise that is an error
    #[arg(long)]
    pub keep_first: bool,
    /// Leave out a last line without a newline, because it may still be written. With --producer, repeat the command to publish it later
    #[arg(long)]
    pub complete_lines: bool,
    /// Keep all bytes of each line, in any encoding
    #[arg(long)]
    pub raw: bool,
    /// Name of the producer. With a name you can safely repeat the command: no event is stored twice. Default: a random name
    #[arg(long)]
    pub producer: Option<String>,
    /// Sequence number of the first line; next to add new lines to a known producer
    #[arg(long, value_name = "N|next", default_value = "1", value_parser = parse_first_sequence)]
    pub first_sequence: FirstSequence,
    /// Maximum number of events that are sent but not yet acknowledged. Default: 16384
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub window: Option<u32>,
    /// Events per second, on average. Default: as fast as possible
    #[arg(long, value_parser = parse_rate)]
    pub rate: Option<f64>,
    /// Give up if no event is acknowledged for this long (exit code 3)
    #[arg(long, default_value = "30s", value_parser = parse_timeout)]
    pub timeout: Duration,
    /// Write a line `sequence offset` to this file for each acknowledged event. Offset 0: the cluster had the event, but has
    /// forgotten its offset. Each run replaces the file
    #[arg(long)]
    pub ack_log: Option<PathBuf>,
    /// Print the result as one JSON object. Without --topic and --input-format, the input is JSON too
    #[arg(long)]
    pub json: bool,
}

fn parse_first_sequence(text: &str) -> Result<FirstSequence, String> {
    match text.parse() {
        Ok(0) => Err("0 is out of range; choose 1 or more".to_owned()),
        Ok(number) => Ok(FirstSequence::Number(number)),
        _ if text == "next" => Ok(FirstSequence::Next),
        _ => Err("use a number from 1, or next".to_owned()),
    }
}

/// The checks that need no connection.
fn check_options(options: &PublishOptions) -> Result<(), Failure> {
    match &options.topic {
        Some(topic) => connect::check_topic(topic)?,
        None if !options.is_json() => return Err(Failure::usage("plain lines need a --topic")),
        None => {}
    }
    if options.after.is_some() || options.at.is_some() {
        // Delayed events wait in a table that is named after their topic. This only checks that the topic gives a valid name.
        options.topic.iter().try_for_each(|topic| later_table(topic).map(drop))?;
        options.name.iter().try_for_each(|name| check_timer_name(name.as_bytes()))?;
    }
    if options.raw && options.is_json() {
        return Err(Failure::usage("--raw is only for plain lines; in JSON, use body_base64"));
    }
    Ok(())
}

pub fn run(options: &PublishOptions) -> Outcome {
    check_options(options)?;
    let cluster = connect::cluster(&options.servers, &options.tls, "tercet publish", options.timeout)?;
    let fields = options.to_fields(&cluster);
    let rules = options.to_input_rules();
    let source = open_input(&options.input)?;
    let source = if options.name.is_some() { read_only_line(source, rules)? } else { source };
    let ack_log = AckLog::create(options.ack_log.as_deref(), &options.input)?;
    let interrupt = Interrupt::install(GRACE)?;

    let opened = match &options.producer {
        Some(name) => cluster.publisher(name),
        None => cluster.anonymous_publisher(),
    };
    let mut publisher = opened
        .map_err(|error| Failure::new(error.exit_code(), format_args!("{error}; no line was published")))?;
    // The cluster has all events of this producer before the sequence `expected`.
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

    let input = Input::spawn_for(source, rules, &publisher);
    let topic = options.topic.as_deref().unwrap_or_default();
    let producer = options.producer.as_deref();
    let job = Job {
        topic,
        is_json: options.is_json(),
        fields,
        keeps_first: options.keep_first,
        pace: options.rate.map(Pace::new),
    };
    let mut terminal = Terminal::new(&interrupt, "acknowledged");
    terminal.ack_log = ack_log;
    terminal.notes_format = options.input_format.is_none() && !options.raw;
    let Report { tally, lines, outcome } = engine::run(&mut publisher, input, job, &mut terminal);
    let ended = Ended { topic, producer, publisher: &publisher, tally: &tally, lines: &lines };
    let mut outcome = match (outcome, terminal.finish()) {
        (Ok(()), logged) => logged,
        (Err(Stop::Interrupted), Err(failure)) => Err(ended.add_advice(failure)),
        (Err(stop), logged) => {
            logged.unwrap_or_else(|failure| output::print_stderr(format_args!("warning: {}", failure.line)));
            Err(ended.explain(stop))
        }
    };
    // This closes the publisher without waiting, because the engine has all acknowledgements, or has given up.
    publisher.abandon();

    print_result(&tally, &outcome, options.json)?;
    if let Err(failure) = &mut outcome
        && options.ack_log.is_some()
        && tally.acknowledged > 0
    {
        failure.line += ". Another run replaces the ack log, unless you name another file";
    }
    outcome.map(|()| ExitCode::SUCCESS)
}

/// The result is printed also after an error. Only after a usage error, a text that would tell nothing is left out.
fn print_result(tally: &Tally, outcome: &Result<(), Failure>, is_json: bool) -> std::io::Result<()> {
    let is_usage_error = outcome.as_ref().is_err_and(|failure| failure.code == USAGE);
    if is_json {
        let mut result = tally.to_json();
        result["complete"] = (outcome.is_ok() && !tally.is_last_left_out).into();
        output::print_json(&result)?;
    } else if !is_usage_error || tally.acknowledged > tally.duplicates || !tally.list_omissions().is_empty() {
        let end = if outcome.is_err() { "; stopped early" } else { "" };
        output::print_stdout(format_args!("{}{end}\n", tally.to_line()))?;
    }
    Ok(())
}

/// Reads the input for `--name`, and fails unless it has exactly one line. Each further line would replace the timer of the line before.
fn read_only_line(source: impl Read, rules: Rules) -> Result<Box<dyn Read + Send>, Failure> {
    let mut line = Vec::new();
    // The 8 further bytes leave room for a byte order mark and the line end.
    let read = source.take(rules.line_bytes_max() as u64 + 8).read_to_end(&mut line);
    read.map_err(|error| Failure::usage(format!("cannot read the input: {error}")))?;
    if line.is_empty() || line[..line.len() - 1].contains(&b'\n') {
        return Err(Failure::usage(
            "--name needs exactly one line; no line was published. For several lines, leave it out",
        ));
    }
    Ok(Box::new(Cursor::new(line)))
}

impl PublishOptions {
    fn due(&self) -> Option<Due> {
        self.after.or(self.expire).map(Due::after).or(self.at.or(self.expire_at).map(Due::at))
    }

    /// How a line becomes an event.
    fn to_fields(&self, cluster: &Cluster) -> Fields {
        let due = self.due();
        Fields {
            is_forced: false,
            key: self.key.clone(),
            id: self.id.clone(),
            id_prefix: id_prefix(cluster),
            are_rows: self.rows,
            are_exported: false,
            repeats_timers: false,
            keeps_ids: self.keep_ids,
            trace: None,
            skips_bad_keys: self.skip_bad_keys,
            due: due.map(|due| Due { name: self.name.as_ref().map(|name| name.as_bytes().to_vec()), ..due }),
        }
    }

    /// How the input is split into lines.
    fn to_input_rules(&self) -> Rules {
        Rules { is_raw: self.raw, is_json: self.is_json(), needs_newline: self.complete_lines }
    }

    /// Whether each line is an event in JSON. Without a topic, the input of `--json` has the format of its counterpart,
    /// `subscribe --json`.
    pub fn is_json(&self) -> bool {
        let is_implied = self.json && self.topic.is_none();
        self.input_format.map_or(is_implied, |format| format == InputFormat::Json)
    }
}
