//! The main loop of `publish`: sends lines and receives acknowledgements. `table import`, `demo` and `web` use it too.
//!
//! Waiting for each acknowledgement would cost a round trip for each line. So the loop sends a burst of lines, and then polls. [`Pause`]
//! says why a burst has ended, and decides how long the poll waits. Whenever nothing is in flight, [`Duplicates`] compares the lines that
//! the cluster has not stored again.
//!
//! A user must be able to continue after an error, without losing or repeating a line. So a bad line ends the run only when all earlier
//! lines are acknowledged, and the error says where to continue.
//!
//! The engine publishes events, prints warnings, and writes the acknowledgement log. It counts the results in a [`Tally`].

use std::rc::Rc;
use std::time::{Duration, Instant};

use indicatif::ProgressBar;

use super::ack_log::AckLog;
use super::copies::COPY_OF_KNOWN_IDS;
use super::difference::{Difference, describe_rest, quote};
use super::duplicates::Duplicates;
use super::event::{FieldError, InputEvent, is_printed_event};
use super::input::{Input, InputEnd, Next};
use super::lost_times::LostTimes;
use super::tally::Tally;
use crate::base::limits::EVENT_BODY_BYTES_MAX;
use crate::base::units::counted;
use crate::cli::local::pace::Pace;
use crate::cli::terminal::exit::{Failure, INTERRUPTED, USAGE};
use crate::cli::terminal::interrupt::Interrupt;
use crate::cli::terminal::output;
use crate::entry::RowChange;
use crate::{Error, Publisher};

/// Lines to send before the next poll for acknowledgements.
const BURST: usize = 1024;
/// The longest poll. Input and signals end it early.
const WAIT: Duration = Duration::from_millis(250);

const STORED_AS_TEXT: &str = "tercet: the input looks like the output of `subscribe --json`, but each line is stored as text; to \
    publish the events in it, use --input-format json";

pub struct Job<'a> {
    /// Empty: each line has its own topic.
    pub topic: &'a str,
    /// The producer's name, if the user has given one. Only then can a later run continue without storing lines twice.
    pub producer: Option<&'a str>,
    pub first_sequence: u64,
    /// The rate. `None`: as fast as the cluster acknowledges.
    pub pace: Option<Pace>,
    pub interrupt: &'a Interrupt,
}

pub struct Engine<'a> {
    job: Job<'a>,
    publisher: &'a mut Publisher,
    input: Input,
    duplicates: Duplicates,
    ack_log: AckLog,
    bar: Option<&'a ProgressBar>,
    tally: Tally,
    /// The start of the schedule of `job.pace`.
    started: Instant,
    /// Another publisher has taken over the producer's name.
    is_fenced: bool,
    /// The first line still needs its check: the user gets a note if it is an event in JSON that is stored as text.
    notes_format: bool,
    /// A line has come from a log, with the id that it had there.
    copies_ids: bool,
    /// Counts the copied rows that lose their due times, and has the warnings for them.
    pub lost_times: LostTimes,
    /// The callback of [`Self::run_for_program`].
    on_done: Option<&'a mut dyn FnMut(u64)>,
}

/// Why a run has ended early.
#[derive(Debug)]
pub enum Stop {
    /// A signal has ended the run.
    Interrupted,
    Client(Error),
    /// The input can't be published from here on.
    Input(InputEnd),
    /// A line counts as a duplicate, but the cluster has stored a different event.
    Different(Box<Difference>),
    /// The acknowledgement log can't be written.
    AckLog(Failure),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Client(error)
    }
}

/// Why the loop stopped sending.
enum Pause {
    /// It is time to poll; more lines may be available.
    Burst,
    /// The publisher takes no more events until some are acknowledged.
    Full,
    /// The input has no line at the moment.
    Empty,
    /// The next line must wait until the duplicates before it are compared.
    Uncompared,
    /// The next line is due after this time.
    NotDue(Duration),
    /// No further line can be sent. The run ends when the lines in flight are acknowledged.
    End(InputEnd),
}

impl<'a> Engine<'a> {
    /// Creates a run. `publisher` must be open and set to its first sequence.
    pub fn new(publisher: &'a mut Publisher, input: Input, mut duplicates: Duplicates, job: Job<'a>) -> Self {
        duplicates.creation_index = publisher.creation_index();
        let tally = Tally::default();
        let started = Instant::now();
        Self {
            job,
            publisher,
            input,
            duplicates,
            ack_log: AckLog::default(),
            bar: None,
            tally,
            started,
            is_fenced: false,
            copies_ids: false,
            notes_format: false,
            lost_times: LostTimes::default(),
            on_done: None,
        }
    }

    /// Adds the progress bar and the acknowledgement log of `tercet publish`. With `notes_format`, the run prints a note if its first plain
    /// line looks like the output of `subscribe --json`.
    pub fn with_reports(self, bar: &'a ProgressBar, ack_log: AckLog, notes_format: bool) -> Self {
        Self { notes_format: notes_format && !self.duplicates.is_json(), bar: Some(bar), ack_log, ..self }
    }

    fn print(&self, line: &str) {
        self.bar.map_or_else(|| output::print_stderr(line), |bar| bar.suspend(|| output::print_stderr(line)));
    }

    /// Publishes all lines and waits for all acknowledgements. The tally is valid also after an error, which says how to continue.
    pub fn run(mut self) -> (Tally, Result<(), Failure>) {
        let outcome = self.publish().map_err(|stop| self.explain(stop));
        // The acknowledgement log must be complete, also after an error.
        let flushed = self.ack_log.finish();
        if let (Err(_), Err(failure)) = (&outcome, &flushed) {
            self.warn(Some(&failure.line));
        }
        (self.tally, outcome.and(flushed))
    }

    /// Like [`run`](Self::run), without an explanation for users of the command. `on_done` gets the number of lines that are
    /// acknowledged or skipped. They need no memory any more.
    pub fn run_for_program(mut self, on_done: &'a mut dyn FnMut(u64)) -> (Tally, Result<(), Stop>) {
        self.on_done = Some(on_done);
        let outcome = self.publish();
        (self.tally, outcome)
    }

    /// A duplicate doesn't restore a row that was deleted or changed since its first run.
    fn warn_of_old_rows(&mut self) {
        if self.duplicates.fields.are_rows && self.tally.duplicates > 0 && !self.duplicates.is_reported {
            let warning = "warning: duplicates are not put again; if their rows were deleted or changed since, publish the lines \
                           without a producer and without ids";
            self.warn(Some(warning));
        }
    }

    fn explain(&self, stop: Stop) -> Failure {
        let failure = match stop {
            Stop::Interrupted => {
                let left = counted(self.publisher.in_flight() as u64, "event was", "events were");
                let line =
                    format!("interrupted; {left} sent but not acknowledged, and may be in the log or not");
                Failure::new(INTERRUPTED, line)
            }
            Stop::Client(error) => error.into(),
            Stop::Input(ending) => self.explain_input(&ending),
            Stop::Different(difference) => self.explain_difference(&difference),
            Stop::AckLog(failure) => failure,
        };
        match failure.code {
            // The message of a usage error already has its own advice.
            USAGE => failure,
            code => Failure::new(code, format!("{}; {}", failure.line, self.how_to_continue())),
        }
    }

    fn publish(&mut self) -> Result<(), Stop> {
        self.warn(self.lost_times.warn_at_start());
        let outcome = self.publish_lines();
        self.tally.uncompared = self.tally.duplicates.saturating_sub(self.duplicates.compared);
        self.warn(self.lost_times.warn_at_end());
        // The error about a different line already says that a duplicate is not stored.
        if !matches!(outcome, Err(Stop::Different(_))) {
            self.warn_of_old_rows();
            self.warn_of_uncompared_lines();
        }
        outcome
    }

    /// The sequence of the first acknowledged duplicate that an early end has left uncompared.
    fn first_uncompared(&self) -> Option<u64> {
        let unacknowledged = self.job.first_sequence + self.tally.acknowledged;
        self.duplicates.first_uncompared().filter(|sequence| *sequence < unacknowledged)
    }

    fn warn_of_uncompared_lines(&mut self) {
        self.duplicates.record_not_stored(self.publisher.take_not_stored());
        let Some(sequence) = self.first_uncompared() else { return };
        let line = self.duplicates.number(sequence);
        self.warn(Some(format!(
            "from line {line} on, duplicates are not compared with the stored events, so a different event may be missing; to compare \
             them, send them again with the same ids or sequences"
        )));
    }

    /// Prints a warning, unless the run has given it before.
    fn warn(&mut self, warning: Option<impl AsRef<str>>) {
        let Some(warning) = warning else { return };
        let text = warning.as_ref().trim_start_matches("warning: ");
        if !self.tally.warnings.iter().any(|given| given == text) {
            self.print(&format!("warning: {text}"));
            self.tally.warnings.push(text.to_owned());
        }
    }

    fn publish_lines(&mut self) -> Result<(), Stop> {
        self.started = Instant::now();
        loop {
            let pause = self.send_lines();
            // All lines before the first unacknowledged event are acknowledged or skipped.
            let done = self.line_of(self.tally.acknowledged + 1) - 1;
            if let Some(on_done) = &mut self.on_done {
                // The caller treats the memory of finished lines as free, so the publisher must not keep their buffers.
                self.publisher.free_memory();
                on_done(done);
            }
            // The caller needs the number of finished lines also after an error.
            let pause = pause?;

            if self.publisher.in_flight() == 0 {
                // The newest duplicate is compared only if the next line waits for that, or the input has ended.
                self.compare(matches!(pause, Pause::Uncompared | Pause::End(_)))?;
                if let Pause::End(ending) = &pause {
                    return self.finish(ending);
                }
            }
            if self.job.interrupt.is_set() {
                return Err(Stop::Interrupted);
            }

            let wait = match pause {
                Pause::Burst => Duration::ZERO,
                // The comparison has just run, so the next line can be sent.
                Pause::Uncompared if self.publisher.in_flight() == 0 => Duration::ZERO,
                Pause::NotDue(wait) => wait.min(WAIT),
                Pause::Full | Pause::Empty | Pause::Uncompared | Pause::End(_) => WAIT,
            };
            self.poll(wait)?;
            self.bar.inspect(|bar| bar.set_position(self.tally.acknowledged));
        }
    }

    fn compare(&mut self, is_last: bool) -> Result<(), Stop> {
        self.duplicates.record_not_stored(self.publisher.take_not_stored());
        let compared = self.duplicates.compare(is_last);
        self.tally.id_conflicts = self.duplicates.conflicts;
        self.warn(self.duplicates.warn_of_unstored_ids());
        match &compared {
            Ok(warning) => self.warn(warning.as_ref()),
            Err(difference) => difference.warnings().into_iter().for_each(|warning| self.warn(Some(warning))),
        }
        compared.map(drop).map_err(Stop::Different)
    }

    /// The line number of this run's `nth` event. Both count from 1, and differ by the skipped lines.
    fn line_of(&self, nth: u64) -> u64 {
        self.duplicates.number(self.job.first_sequence + nth - 1)
    }

    /// The sequence with which a run can continue after this difference.
    const fn sequence_after(&self, difference: &Difference) -> u64 {
        // Among used sequences, the comparison ends at the first difference. So the next run must compare the later lines.
        match self.duplicates.is_new(difference.sequence) {
            true => self.job.first_sequence + self.tally.acknowledged,
            false => difference.sequence + 1,
        }
    }

    fn explain_difference(&self, difference: &Difference) -> Failure {
        let fields = &self.duplicates.fields;
        let mut text = difference.explain(self.job.producer, fields);
        // Only its acknowledgement shows a duplicate by id, so later lines are stored by now.
        if difference.id.is_some() {
            let next_sequence = self.sequence_after(difference);
            let line = self.duplicates.number(next_sequence - 1);
            let how = match self.job.producer {
                Some(_) => format!("to publish the rest, {}", describe_rest(line, next_sequence)),
                None => "publish only the lines after that one".to_owned(),
            };
            text += &format!(". The input is done up to line {line}; {how}");
        }
        if self.tally.keys() > 0 {
            text += ". A row that you publish late replaces a newer one, so leave out a line if a later line has put or deleted its key";
        }
        Failure::usage(text)
    }

    /// Names the first line that may not be stored. Lines from a pipe are gone when this process ends.
    fn how_to_continue(&self) -> String {
        // This is certain only with a single topic, because nodes can accept one topic and refuse another.
        if !self.job.topic.is_empty() && self.publisher.has_written_nothing() {
            return "no line was published".to_owned();
        }
        let acknowledged = self.tally.acknowledged;
        let sent = self.tally.published;
        let line = self.line_of(acknowledged + 1);
        let last = self.line_of(sent);
        if self.is_fenced {
            // The other publisher has used the next sequences.
            return format!(
                "the lines {line} to {last} may be stored already. Read the topic to find out, then publish the rest with a \
                 producer name of its own"
            );
        }
        let how = match self.job.producer {
            Some(name) => {
                let sequence = self.first_uncompared().unwrap_or(self.job.first_sequence + acknowledged);
                let first = self.duplicates.number(sequence);
                format!("line {first} on with --producer {} --first-sequence {sequence}", quote(name))
            }
            None if sent > acknowledged => {
                format!("there on (the lines {line} to {last} may be stored already)")
            }
            None => "there on".to_owned(),
        };
        format!(
            "line {line} is the first without an acknowledgement. To continue, publish the input from {how}"
        )
    }

    /// Says how to leave out a line, because each later run would stop there too.
    fn how_to_skip(&self, line: u64) -> String {
        let sequence = self.job.first_sequence + self.tally.published;
        match self.job.producer {
            Some(_) => {
                format!(". To leave the line out, now and in later runs, {}", describe_rest(line, sequence))
            }
            None => String::new(),
        }
    }

    /// Sends up to [`BURST`] lines. A line leaves the input only when it is sent or skipped, so the next call retries a line that must
    /// wait.
    fn send_lines(&mut self) -> Result<Pause, Error> {
        for _ in 0..BURST {
            let now = Instant::now();
            if let Some(pace) = self.job.pace {
                let wait = pace.until(self.tally.published, now.duration_since(self.started));
                if !wait.is_zero() {
                    return Ok(Pause::NotDue(wait));
                }
            }
            let line = match self.input.peek() {
                Next::Line(line) => line,
                Next::Pending => return Ok(Pause::Empty),
                Next::End(ending) => return Ok(Pause::End(ending.clone())),
            };

            let sequence = self.publisher.next_sequence();
            // An empty line has no key or id. It is skipped without counting as a bad line.
            if self.duplicates.fields.skips(line) {
                self.duplicates.record_skipped(sequence);
                self.input.advance();
                continue;
            }
            if self.duplicates.must_wait(sequence) {
                return Ok(Pause::Uncompared);
            }

            let number = self.duplicates.number(sequence);
            let bad = |reason| Ok(Pause::End(InputEnd::NoEvent { line: number, reason }));
            let parsed = match parse_line(self.job.topic, line, &self.duplicates) {
                Ok(Ok(event)) => event,
                Ok(Err(FieldError { flag, reason })) => {
                    let ending = InputEnd::NoField { line: number, flag, reason };
                    if flag != "key" || !self.duplicates.fields.skips_bad_keys {
                        return Ok(Pause::End(ending));
                    }
                    self.tally.record_skipped(&ending);
                    self.duplicates.record_skipped(sequence);
                    self.input.advance();
                    continue;
                }
                Err(reason) => return bad(reason),
            };
            if parsed.body.len() > EVENT_BODY_BYTES_MAX {
                return Ok(Pause::End(InputEnd::TooLong { line: number }));
            }

            let attributes = parsed.attributes();
            let fields = Rc::clone(&self.duplicates.fields);
            let event = parsed.to_event(&attributes);
            let timing = parsed.timing(&fields);
            let sent = self.publisher.try_send_timed(event, timing);
            self.is_fenced = matches!(sent, Err(Error::Fenced { .. }));
            // The library has refused the event before sending it. The publisher still works, so earlier lines get acknowledged.
            if let Err(error @ (Error::BadName(_) | Error::EventTooLarge { .. })) = sent {
                return bad(error.to_string());
            }
            let Some(sequence) = sent? else { return Ok(Pause::Full) };

            self.duplicates.record_sent(sequence, &event, timing);
            let row = RowChange::find(event.topic, attributes.iter().copied(), event.body);
            row.inspect(|row| self.tally.record_row(row));
            self.tally.record_direct_write(event.topic, row.as_ref());
            self.tally.imported_times.note(&parsed);

            // With `fields.due`, a copied row gets a new time anyway.
            let is_time_lost = fields.due.is_none() && row.is_some_and(|row| row.is_timed_put());
            self.copies_ids |= parsed.is_copy && fields.id.is_none();
            let copy_warnings = parsed.copy_warnings;
            if std::mem::take(&mut self.notes_format) && is_printed_event(line) {
                self.print(STORED_AS_TEXT);
            }
            copy_warnings.into_iter().for_each(|warning| self.warn(Some(warning)));
            if is_time_lost && let Some(early_warning) = self.lost_times.add(number) {
                self.print(&early_warning);
            }
            self.input.advance();
            self.tally.record_sent(now);
        }
        Ok(Pause::Burst)
    }

    fn poll(&mut self, wait: Duration) -> Result<(), Stop> {
        let wait = self.ack_log.time_to_flush().map_or(wait, |time_to_flush| wait.min(time_to_flush));
        let polled = self.publisher.poll(wait);
        self.is_fenced = matches!(polled, Err(Error::Fenced { .. }));
        let acks = polled?;
        let now = Instant::now();
        let mut has_known_id = false;
        for ack in acks {
            has_known_id |= ack.is_duplicate && self.duplicates.is_new(ack.sequence);
            self.tally.record_ack(&ack, now);
            self.duplicates.record_ack(&ack);
            self.ack_log.record(&ack, now);
        }
        if has_known_id && self.copies_ids {
            self.warn(Some(COPY_OF_KNOWN_IDS));
        }
        self.ack_log.flush_due().map_err(Stop::AckLog)
    }

    /// The result after the last acknowledgement: an error if some lines could not be sent.
    fn finish(&mut self, ending: &InputEnd) -> Result<(), Stop> {
        self.tally.is_last_left_out = *ending == InputEnd::Unfinished;
        match ending {
            // All lines were skipped, so `--key` probably names the wrong field.
            InputEnd::Complete | InputEnd::Unfinished
                if self.tally.published == 0 && self.tally.skipped > 0 =>
            {
                Err(Stop::Input(InputEnd::AllSkipped(self.tally.first_skipped.clone().unwrap_or_default())))
            }
            InputEnd::Complete | InputEnd::Unfinished => Ok(()),
            ending => Err(Stop::Input(ending.clone())),
        }
    }

    fn explain_input(&self, ending: &InputEnd) -> Failure {
        let how_to_continue = self.how_to_continue();
        Failure::usage(match ending {
            InputEnd::TooLong { line } => {
                format!("{ending}. Split it; {how_to_continue}{}", self.how_to_skip(*line))
            }
            InputEnd::NoEvent { line: 1, .. } if self.job.topic.is_empty() => {
                format!("{ending}; {how_to_continue}. If the input has plain lines, add --topic")
            }
            InputEnd::Foreign(_) => format!("{ending}. To publish its bytes as they are, use --raw"),
            InputEnd::NoObjects(_) | InputEnd::AllSkipped(_) => ending.to_string(),
            InputEnd::NoField { line: 2.., flag: "key", .. } => {
                format!("{ending}; {how_to_continue}. To skip such lines, use --skip-bad-keys")
            }
            ending => format!("{ending}; {how_to_continue}"),
        })
    }
}

/// The outer error says why the line is no event. The inner error says why it has no valid key or id.
fn parse_line<'a>(
    topic: &'a str,
    line: &'a [u8],
    duplicates: &Duplicates,
) -> Result<Result<InputEvent<'a>, FieldError>, String> {
    if duplicates.fields.are_exported {
        return Ok(InputEvent::parse_row(topic, line, duplicates.fields.id_prefix_of_timers())?
            .map_err(|reason| FieldError { flag: "key", reason }));
    }
    let event =
        if duplicates.is_json() { InputEvent::parse(topic, line)? } else { InputEvent::plain(topic, line) };
    Ok(event.with_fields(&duplicates.fields))
}
