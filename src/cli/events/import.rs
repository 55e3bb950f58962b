//! The terminal's side of an import: its input, its progress, and the errors that tell a user how to continue.
//!
//! A user who follows the advice here must neither lose a line nor store one twice.

use std::fs::File;
use std::io::Read;
use std::ops::ControlFlow;
use std::path::Path;
use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use tercet_client::{Ack, Error, Publisher};
use tercet_core::base::shell::shell_word;
use tercet_core::base::units::counted;
use tercet_ops::import::engine::{Observer, Progress, ReusedIds, Stop};
use tercet_ops::import::input::InputEnd;
use tercet_ops::import::lines::LineNumbers;
use tercet_ops::import::tally::Tally;

use super::ack_log::AckLog;
use crate::terminal::exit::{Failure, INTERRUPTED, USAGE};
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output;

/// The text of a line can be the same.
const OTHER_FORM: &str =
    ". Other line ends, or other options for keys, ids, rows and times, make another event too";

const STORED_AS_TEXT: &str = "tercet: the input looks like the output of `subscribe --json`, but each line is stored as text; to \
    publish the events in it, use --input-format json";

/// `-` is standard input.
pub fn open_input(path: &Path) -> Result<Box<dyn Read + Send>, Failure> {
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

/// Shows the progress and the warnings of a run, and writes the acknowledgement log.
pub struct Terminal<'a> {
    interrupt: &'a Interrupt,
    bar: ProgressBar,
    pub ack_log: AckLog,
    /// The user has chosen no format, and gets a note if plain lines look like events in JSON.
    pub notes_format: bool,
    /// The acknowledgement log can't be written, which has ended the run.
    failure: Option<Failure>,
}

impl<'a> Terminal<'a> {
    pub fn new(interrupt: &'a Interrupt, unit: &str) -> Self {
        Self {
            interrupt,
            bar: output::progress_bar(unit),
            ack_log: AckLog::default(),
            notes_format: false,
            failure: None,
        }
    }

    /// Completes the acknowledgement log, also after an error of the run.
    pub fn finish(mut self) -> Result<(), Failure> {
        self.bar.finish_and_clear();
        let finished = self.ack_log.finish();
        self.failure.map_or(finished, Err)
    }
}

impl Observer for Terminal<'_> {
    fn on_turn(&mut self, progress: Progress, _: &Publisher) -> ControlFlow<(), Duration> {
        self.bar.set_position(progress.answered_line);
        self.failure = self.ack_log.flush_due().err();
        if self.interrupt.is_set() || self.failure.is_some() {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(self.ack_log.time_to_flush().unwrap_or(Duration::MAX))
    }

    fn on_ack(&mut self, ack: &Ack, now: Instant) {
        self.ack_log.record(ack, now);
    }

    fn on_warning(&mut self, text: &str) {
        self.bar.suspend(|| output::print_stderr(format_args!("warning: {text}")));
    }

    fn on_printed_event(&mut self) {
        if self.notes_format {
            self.bar.suspend(|| output::print_stderr(STORED_AS_TEXT));
        }
    }
}

/// A run of `tercet publish` that has ended early.
pub struct Ended<'a> {
    /// Empty: each line has its own topic.
    pub topic: &'a str,
    /// The producer's name, if the user has given one. Only then can a later run continue without storing lines twice.
    pub producer: Option<&'a str>,
    pub publisher: &'a Publisher,
    pub tally: &'a Tally,
    pub lines: &'a LineNumbers,
}

impl Ended<'_> {
    pub fn explain(&self, stop: Stop) -> Failure {
        match stop {
            Stop::Interrupted => {
                let left =
                    counted(self.tally.published - self.tally.acknowledged, "event was", "events were");
                let line =
                    format!("interrupted; {left} sent but not acknowledged, and may be in the log or not");
                self.add_advice(Failure::new(INTERRUPTED, line))
            }
            Stop::Client(Error::SequenceReused { first, last, next_sequence, obstacle, .. }) => {
                Failure::usage(self.explain_sequences(first, last, next_sequence, obstacle.as_deref()))
            }
            Stop::Client(error @ Error::Fenced { .. }) => {
                // The other publisher has used the next sequences.
                let first = self.lines.after_events(self.tally.acknowledged);
                let last = self.lines.after_events(self.tally.published) - 1;
                let Failure { code, line, .. } = error.into();
                let advice =
                    "Read the topic to find out, then publish the rest with a producer name of its own";
                Failure::new(
                    code,
                    format!("{line}; the lines {first} to {last} may be stored already. {advice}"),
                )
            }
            Stop::Client(error) => self.add_advice(error.into()),
            Stop::Input(ending) => Failure::usage(self.explain_input(&ending)),
            Stop::ReusedIds(reused) => Failure::usage(self.explain_ids(&reused)),
        }
    }

    pub fn add_advice(&self, failure: Failure) -> Failure {
        match failure.code {
            // The message of a usage error already has its own advice.
            USAGE => failure,
            code => Failure::new(code, format!("{}; {}", failure.line, self.how_to_continue())),
        }
    }

    fn explain_sequences(&self, first: u64, last: u64, next_sequence: u64, obstacle: Option<&str>) -> String {
        let producer = self.producer.unwrap_or_default();
        let line = self.lines.of_sequence(first);
        let lines = match first == last {
            true => format!("line {line}"),
            false => format!("the lines {line} to {}", self.lines.of_sequence(last)),
        };
        let problem = match obstacle {
            Some(obstacle) => format!(
                "cannot compare {lines} with the events that producer '{producer}' has under the same sequences: {obstacle}"
            ),
            None if first == last => format!(
                "{lines} is not the event that producer '{producer}' has stored under its sequence ({first})"
            ),
            None => format!(
                "{lines} differ from the events that producer '{producer}' has stored under their sequences"
            ),
        };
        let mut text = format!(
            "{problem}; no new line was published. If all lines of this input are new events, use --first-sequence next, which is \
             {next_sequence}. Otherwise that would store lines twice, so publish only the missing lines that way"
        );
        if obstacle.is_none() && line == 1 {
            text += OTHER_FORM;
        }
        if obstacle.is_none() && first == last && last + 1 == next_sequence {
            text += &format!(
                ". If the line was still being written, publish it alone: pipe this run's input through `sed -n {line}p` into the same \
                 command, without --input, --producer and --first-sequence. The incomplete line stays stored. To continue after it, {}",
                describe_rest(line, next_sequence)
            );
        }
        text
    }

    fn explain_ids(&self, reused: &ReusedIds) -> String {
        let next_sequence = self.lines.first_sequence + self.tally.published;
        let line = self.lines.of_sequence(next_sequence - 1);
        let (effect, option, how) = match self.producer {
            Some(_) => (
                ", but uses up its sequence",
                ", and without --producer",
                format!("to publish the rest, {}", describe_rest(line, next_sequence)),
            ),
            None => ("", "", "publish only the lines after that one".to_owned()),
        };
        let mut text = format!(
            "{reused}. Such a line is not stored{effect}. If it only repeats that event, for example with another delivery counter, \
             publish the rest with --keep-first. If it is a new event, publish it with another id{option}. The input is done up to line \
             {line}; {how}"
        );
        text += OTHER_FORM;
        if self.tally.keys() > 0 {
            text += ". A row that you publish late replaces a newer one, so leave out a line if a later line has put or deleted its key";
        }
        text
    }

    fn explain_input(&self, ending: &InputEnd) -> String {
        let how_to_continue = self.how_to_continue();
        match ending {
            InputEnd::TooLong { line } => {
                format!("{ending}. Split it; {how_to_continue}{}", self.how_to_skip(*line))
            }
            InputEnd::NoEvent { line: 1, .. } if self.topic.is_empty() => {
                format!("{ending}; {how_to_continue}. If the input has plain lines, add --topic")
            }
            InputEnd::NotText(_) => {
                format!(
                    "{ending}; {how_to_continue}. Convert the input, or use `publish --raw` to publish any bytes"
                )
            }
            InputEnd::AllSkipped(_) => ending.to_string(),
            InputEnd::NoField { line: 2.., flag: "key", .. } => {
                format!("{ending}; {how_to_continue}. To skip such lines, use --skip-bad-keys")
            }
            ending => format!("{ending}; {how_to_continue}"),
        }
    }

    /// Names the first line that may not be stored. Lines from a pipe are gone when this process ends.
    fn how_to_continue(&self) -> String {
        // This is certain only with a single topic, because nodes can accept one topic and refuse another.
        if !self.topic.is_empty() && self.publisher.has_written_nothing() {
            return "no line was published".to_owned();
        }
        let Tally { acknowledged, published, .. } = *self.tally;
        let line = self.lines.after_events(acknowledged);
        let how = match self.producer {
            Some(name) => {
                format!(
                    "line {line} on with --producer {} --first-sequence {}",
                    shell_word(name),
                    self.lines.first_sequence + acknowledged
                )
            }
            None if published > acknowledged => {
                format!(
                    "there on (the lines {line} to {} may be stored already)",
                    self.lines.after_events(published - 1)
                )
            }
            None => "there on".to_owned(),
        };
        format!(
            "line {line} is the first without an acknowledgement. To continue, publish the input from {how}"
        )
    }

    /// Says how to leave out a line, because each later run would stop there too.
    fn how_to_skip(&self, line: u64) -> String {
        let sequence = self.lines.first_sequence + self.tally.published;
        match self.producer {
            Some(_) => {
                format!(". To leave the line out, now and in later runs, {}", describe_rest(line, sequence))
            }
            None => String::new(),
        }
    }
}

/// Says how to publish the lines after the line with the number `line`. The user can repeat that when the file has grown.
///
/// The advice is no complete command: all other options must stay, and the input can be a pipe that has already left lines out.
fn describe_rest(line: u64, first_sequence: u64) -> String {
    format!(
        "pipe this run's input through `tail -n +{}` into the same command, without --input, and with \
         `--first-sequence {first_sequence} --complete-lines` (give each option only once)",
        line + 1
    )
}
