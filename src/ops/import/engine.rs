//! The main loop of an import: sends lines and receives acknowledgements.
//!
//! Waiting for each acknowledgement would cost a round trip for each line. So the loop sends a burst of lines, and then polls. [`Pause`]
//! says why a burst has ended, and decides how long the poll waits.
//!
//! A user must be able to continue after an error, without losing or repeating a line. So a bad line ends the run only when all earlier
//! lines are answered, and the [`Report`] says where to continue.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use tercet_client::describe_reused_id;
use tercet_client::{Ack, Error, Publisher};
use tercet_core::base::limits::EVENT_BODY_BYTES_MAX;
use tercet_core::base::pace::Pace;
use tercet_core::entry::RowChange;

use super::event::{FieldError, Fields, InputEvent, is_printed_event};
use super::input::{Input, InputEnd, Next};
use super::lines::{LineNumbers, list_numbers};
use super::tally::Tally;

/// Lines to send before the next poll for acknowledgements.
const BURST: usize = 1024;
/// The longest poll. Input and signals end it early.
const WAIT: Duration = Duration::from_millis(250);

#[derive(Default)]
pub struct Job<'a> {
    /// Empty: each line has its own topic.
    pub topic: &'a str,
    /// Each line is a whole event in JSON.
    pub is_json: bool,
    pub fields: Fields,
    /// A line whose id belongs to another event is only counted.
    pub keeps_first: bool,
    /// The rate. `None`: as fast as the cluster acknowledges.
    pub pace: Option<Pace>,
}

/// How far a run is.
#[derive(Clone, Copy)]
pub struct Progress {
    pub acknowledged: u64,
    /// The lines up to this one need no memory any more.
    pub answered_line: u64,
}

/// The caller of a run.
pub trait Observer {
    /// Returns how long the run may wait before the next call, or interrupts the run.
    fn on_turn(&mut self, progress: Progress, publisher: &Publisher) -> ControlFlow<(), Duration>;

    fn on_ack(&mut self, _: &Ack, _now: Instant) {}

    /// The [`Tally`] has the warnings too.
    fn on_warning(&mut self, _: &str) {}

    /// The first line is stored as text, but looks like the output of `subscribe --json`.
    fn on_printed_event(&mut self) {}
}

/// An observer that only says whether the run is interrupted.
impl<F: FnMut(Progress, &Publisher) -> bool> Observer for F {
    fn on_turn(&mut self, progress: Progress, publisher: &Publisher) -> ControlFlow<(), Duration> {
        if self(progress, publisher) { ControlFlow::Break(()) } else { ControlFlow::Continue(WAIT) }
    }
}

pub struct Report {
    /// It is valid also after an error.
    pub tally: Tally,
    pub lines: LineNumbers,
    pub outcome: Result<(), Stop>,
}

struct Engine<'a> {
    job: Job<'a>,
    publisher: &'a mut Publisher,
    input: Input,
    observer: &'a mut dyn Observer,
    lines: LineNumbers,
    tally: Tally,
    reused_ids: Option<ReusedIds>,
    /// The start of the schedule of `job.pace`.
    started: Instant,
}

/// Why a run has ended early.
#[derive(Debug)]
pub enum Stop {
    /// The observer has ended the run.
    Interrupted,
    Client(Error),
    /// The input can't be published from here on.
    Input(InputEnd),
    ReusedIds(ReusedIds),
}

/// Lines that are not stored, because their ids belong to other events. Only the answer shows that, so later lines are stored by then.
#[derive(Debug)]
pub struct ReusedIds {
    /// At least one.
    pub lines: Vec<u64>,
    first_id: Vec<u8>,
    first_offset: Option<u64>,
}

impl std::fmt::Display for ReusedIds {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "line {}: {}", self.lines[0], describe_reused_id(&self.first_id, self.first_offset))?;
        match &self.lines[1..] {
            [] => Ok(()),
            later => write!(f, "; so do the ids of these lines: {}", list_numbers(later)),
        }
    }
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
    /// The next line is due after this time.
    NotDue(Duration),
    /// No further line can be sent. The run ends when the lines in flight are acknowledged.
    End(InputEnd),
    /// An id was reused. The run ends when the lines in flight are acknowledged.
    Refused,
}

/// Publishes all lines, from the publisher's next sequence on, and waits for all acknowledgements.
pub fn run(publisher: &mut Publisher, input: Input, job: Job<'_>, observer: &mut dyn Observer) -> Report {
    // In a complete repetition, a checksum decides at the end. An earlier comparison would read the log for nothing.
    publisher.defer_comparison();
    let lines = LineNumbers::new(publisher.next_sequence());
    let mut engine = Engine {
        job,
        publisher,
        input,
        observer,
        lines,
        tally: Tally::default(),
        reused_ids: None,
        started: Instant::now(),
    };
    let outcome = engine.publish_lines();
    // Another error has ended the run first. Its advice continues after these lines.
    let reused = engine.reused_ids.take();
    engine.warn(reused.map(|reused| format!("{reused}. Such a line is not stored")));
    // A duplicate doesn't restore a row that was deleted or changed since its first run.
    if engine.job.fields.are_rows && engine.tally.duplicates > engine.tally.id_conflicts {
        engine.warn(Some(OLD_ROWS));
    }
    Report { tally: engine.tally, lines: engine.lines, outcome }
}

const OLD_ROWS: &str = "duplicates are not put again; if their rows were deleted or changed since, publish the lines without a producer \
                        and without ids";

impl Engine<'_> {
    /// Reports a warning, unless the run has given it before.
    fn warn(&mut self, warning: Option<impl AsRef<str>>) {
        let Some(warning) = warning else { return };
        let text = warning.as_ref().trim_start_matches("warning: ");
        if !self.tally.warnings.iter().any(|given| given == text) {
            self.observer.on_warning(text);
            self.tally.warnings.push(text.to_owned());
        }
    }

    fn publish_lines(&mut self) -> Result<(), Stop> {
        loop {
            let pause = self.send_lines()?;
            let unanswered = self.publisher.unanswered() as u64;
            let answered_line = self.lines.after_events(self.tally.published - unanswered) - 1;
            let progress = Progress { acknowledged: self.tally.acknowledged, answered_line };
            let turn = self.observer.on_turn(progress, self.publisher);
            match pause {
                Pause::End(ending) if unanswered == 0 => return self.finish(&ending),
                Pause::Refused if unanswered == 0 => return self.finish(&InputEnd::Complete),
                _ => {}
            }
            let ControlFlow::Continue(wait_max) = turn else {
                self.take_answers();
                return Err(Stop::Interrupted);
            };

            let wait = match pause {
                Pause::Burst => Duration::ZERO,
                Pause::Full if unanswered == 0 => Duration::ZERO,
                Pause::NotDue(wait) => wait.min(WAIT),
                Pause::Full | Pause::Empty | Pause::End(_) | Pause::Refused => WAIT,
            };
            self.poll(wait.min(wait_max))?;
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
            // Repeated lines store nothing, and only all of them can be verified without the log.
            if self.reused_ids.is_some() && !self.publisher.is_repeating() {
                return Ok(Pause::Refused);
            }
            let line = match self.input.peek() {
                Next::Line(line) => line,
                Next::Pending => return Ok(Pause::Empty),
                Next::End(ending) => return Ok(Pause::End(ending.clone())),
            };

            let sequence = self.publisher.next_sequence();
            // An empty line has no key or id, and is no JSON. It is skipped without counting as a bad line.
            if (self.job.is_json || self.job.fields.are_used()) && line.trim_ascii().is_empty() {
                self.lines.record_skipped(sequence);
                self.input.advance();
                continue;
            }

            let number = self.lines.of_sequence(sequence);
            let bad = |reason| Ok(Pause::End(InputEnd::NoEvent { line: number, reason }));
            let parsed = match parse_line(&self.job, self.job.topic, line) {
                Ok(Ok(event)) => event,
                Ok(Err(FieldError { flag, reason })) => {
                    let ending = InputEnd::NoField { line: number, flag, reason };
                    if flag != "key" || !self.job.fields.skips_bad_keys {
                        return Ok(Pause::End(ending));
                    }
                    self.tally.record_skipped(&ending);
                    self.lines.record_skipped(sequence);
                    self.input.advance();
                    continue;
                }
                Err(reason) => return bad(reason),
            };
            if parsed.body.len() > EVENT_BODY_BYTES_MAX {
                return Ok(Pause::End(InputEnd::TooLong { line: number }));
            }

            let mut attributes = parsed.attributes();
            let fields = &self.job.fields;
            fields.trace.iter().for_each(|trace| trace.add_to(&mut attributes));
            let event = parsed.to_event(&attributes);
            let timing = parsed.timing(fields);
            let sent = self.publisher.try_send_timed(event, timing);
            // The library has refused the event before sending it. The publisher still works, so earlier lines get acknowledged.
            if let Err(error @ (Error::BadName(_) | Error::EventTooLarge { .. })) = sent {
                return bad(error.to_string());
            }
            if sent?.is_none() {
                return Ok(Pause::Full);
            }

            let row = RowChange::find(event.topic, attributes.iter().copied(), event.body);
            row.inspect(|row| self.tally.record_row(row));
            self.tally.imported_times.note(&parsed);

            let copy_warnings = parsed.copy_warnings;
            if self.tally.published == 0 && !self.job.is_json && is_printed_event(line) {
                self.observer.on_printed_event();
            }
            copy_warnings.into_iter().for_each(|warning| self.warn(Some(warning)));
            self.input.advance();
            self.tally.record_sent(now);
        }
        Ok(Pause::Burst)
    }

    fn poll(&mut self, mut wait: Duration) -> Result<(), Error> {
        loop {
            let error = match self.publisher.poll(wait) {
                Ok(acks) => {
                    let now = Instant::now();
                    for ack in acks {
                        self.tally.record_ack(&ack, now);
                        self.observer.on_ack(&ack, now);
                    }
                    return Ok(());
                }
                Err(error) => error,
            };
            self.record_reused_id(error)?;
            wait = Duration::ZERO;
        }
    }

    /// Takes the answers that have arrived. The advice continues after their lines, so a refusal among them must be reported.
    fn take_answers(&mut self) {
        let mut before = None;
        while before.replace(self.tally.acknowledged) != Some(self.tally.acknowledged)
            && self.poll(Duration::ZERO).is_ok()
        {}
    }

    /// Returns any other error.
    fn record_reused_id(&mut self, error: Error) -> Result<(), Error> {
        let Error::IdReused { id, sequence, offset, .. } = error else { return Err(error) };
        let ack = Ack { sequence, offset, is_duplicate: true };
        let now = Instant::now();
        self.tally.record_ack(&ack, now);
        self.tally.id_conflicts += 1;
        if self.job.keeps_first {
            self.observer.on_ack(&ack, now);
        } else {
            let reused = self.reused_ids.get_or_insert(ReusedIds {
                lines: Vec::new(),
                first_id: id,
                first_offset: offset,
            });
            reused.lines.push(self.lines.of_sequence(sequence));
        }
        Ok(())
    }

    /// The result after the last answer: an error if some lines are not stored.
    fn finish(&mut self, ending: &InputEnd) -> Result<(), Stop> {
        // This compares the repeated lines.
        while let Err(error) = self.publisher.flush() {
            self.record_reused_id(error)?;
        }
        if self.tally.acknowledged < self.tally.published {
            self.poll(Duration::ZERO)?;
        }
        if let Some(reused) = self.reused_ids.take() {
            return Err(Stop::ReusedIds(reused));
        }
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
}

/// The outer error says why the line is no event. The inner error says why it has no valid key or id.
fn parse_line<'a>(
    job: &Job<'_>,
    topic: &'a str,
    line: &'a [u8],
) -> Result<Result<InputEvent<'a>, FieldError>, String> {
    if job.fields.are_exported {
        return Ok(InputEvent::parse_row(topic, line, job.fields.id_prefix_of_timers())?
            .map(|row| row.forced(job.fields.is_forced))
            .map_err(|reason| FieldError { flag: "key", reason }));
    }
    let event = if job.is_json { InputEvent::parse(topic, line)? } else { InputEvent::plain(topic, line) };
    Ok(event.with_fields(&job.fields))
}
