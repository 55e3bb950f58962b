//! `tercet subscribe` prints committed events in order. With `--consumer`, it also stores its position in the cluster.
//!
//! A successful write to a pipe doesn't show that the reader has the event. If the position followed the writes, a reader that ends
//! early would lose all events in the pipe. So events count as done only when the pipe is empty and still open. With `--confirm`, they
//! count when the reader has confirmed them (`confirm.rs`).
//!
//! After a failed write, the position doesn't pass the unread events, so the next run repeats them.

mod confirm;
mod progress;
mod source;
mod start;

use std::ffi::OsString;
use std::io::{self, BufWriter, Write};
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime};

use clap::Args;
use tercet_client::{Cluster, End, ErrorKind, ReadFrom, explain_start_beyond_end};
use tercet_core::entry::KEY_ATTRIBUTE;
use tercet_ops::forms::place::{check_place, parse_end_time, parse_place};
use tercet_ops::forms::print::Printer;

use self::confirm::Confirmations;
use self::progress::SearchProgress;
use self::source::Source;
use self::start::wait_for_start;
use crate::args::connect::{self, TlsOptions};
use crate::args::{parse_attribute, parse_base64};
use crate::terminal::exit::{FAILED, Failure, INTERRUPTED, Outcome, UNAVAILABLE};
use crate::terminal::interrupt::{GRACE, Interrupt};
use crate::terminal::output::{
    Stdout, is_broken_pipe, is_stdout_remote, print_stderr, wait_until_stdout_closes,
    wait_until_stdout_is_taken, was_stdout_closed,
};

#[derive(Args)]
#[command(
    after_help = "With --json, an event that is not UTF-8 has `body_base64` instead of `body`. `attributes` are pairs of a name and a \
value; a value is {\"text\": …} or {\"base64\": …}.\n\n\
With --consumer, an event is done when the reader has taken it from the pipe, or when it is written to a file.\n\
The position is stored once a second, after 500 events, and at the end:\n\
- If the reader ends early, as `head` does, the events since the stored position come again.\n\
- A reader can take more events than it uses, and they may count as done. So a script that fails at an event can lose it. Use \
--confirm, or --count to get only some events.\n\
- After a full disk, events since the stored position come again. Before you continue in the same file, remove \
its incomplete last line.\n\
- The position also passes events of other topics. So a further --topic does not bring back older events. For that, or to \
drop a topic, use `tercet consumer reset`.\n\n\
With --confirm, an event is done when your program has written a line to stdin. Any line confirms, so write one after each event, and \
nothing else. If the program ends, the event comes again. Events with several lines need --json. In bash:\n\n  \
coproc tercet subscribe --consumer mailer --confirm\n  \
while IFS= read -r order <&3; do\n      \
send_mail \"$order\" || exit\n      \
echo >&4\n  \
done 3<&\"${COPROC[0]}\" 4>&\"${COPROC[1]}\"\n  \
wait $!"
)]
pub struct SubscribeOptions {
    /// Client addresses, comma-separated. With one address, only that node is read
    #[arg(long, env = "TERCET_SERVERS")]
    pub servers: String,
    #[command(flatten)]
    pub tls: TlsOptions,
    /// Where to start: earliest, latest (only new events), an offset, a program's position, or a time such as 2026-12-17T06:00:00Z,
    /// -10m or @1797487200.
    /// If the time is in the future, the command waits for it [default: earliest]
    #[arg(long, allow_hyphen_values = true)]
    pub from: Option<String>,
    /// Continue where the consumer with this name stopped, on whatever machine. The cluster stores its position. A new consumer
    /// starts at --from. While another program uses the name, this one waits
    #[arg(long, value_name = "NAME")]
    pub consumer: Option<String>,
    /// Divide the events with all programs that share this consumer. Events with the same attribute `key` keep their order.
    /// Not with --until-end or another end: a worker can always get more partitions
    #[arg(long, requires = "consumer", conflicts_with_all = ["until_end", "until_time", "until_offset"])]
    pub share: bool,
    /// After each event, wait for a line on stdin. Only then is the event done, and the next one printed
    #[arg(long, requires = "consumer")]
    pub confirm: bool,
    /// Topic, or a prefix that ends in *. Repeat it for up to 32 [default: the topics of --consumer, or *]
    #[arg(long)]
    pub topic: Vec<String>,
    /// Only events with exactly this key. Not with --consumer, whose position would skip the other events
    #[arg(long, allow_hyphen_values = true, conflicts_with = "consumer")]
    pub key: Option<OsString>,
    /// The same for a key in Base64
    #[arg(long, value_name = "KEY", value_parser = parse_base64, conflicts_with_all = ["consumer", "key"])]
    pub key_base64: Option<OsString>,
    /// Only events with this attribute. Can be repeated. For `traceparent`, the trace id is enough, and finds all spans
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_attribute, conflicts_with = "consumer")]
    pub attribute: Vec<(String, Vec<u8>)>,
    /// Stop after this many events
    #[arg(long)]
    pub count: Option<u64>,
    /// Print the events that exist now, then stop
    #[arg(long)]
    pub until_end: bool,
    /// Stop before the first event that was written at this time or later
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = parse_end_time, conflicts_with = "until_end")]
    pub until_time: Option<SystemTime>,
    /// Stop before the event with this offset. If it is in the future, wait for the events before it
    #[arg(long, value_name = "OFFSET", value_parser = clap::value_parser!(u64).range(1..))]
    pub until_offset: Option<u64>,
    /// Print one JSON object per line
    #[arg(long)]
    pub json: bool,
}

impl SubscribeOptions {
    /// The attributes that each event must have.
    fn list_attributes(&self) -> Vec<(&str, &[u8])> {
        let key =
            self.key.as_ref().or(self.key_base64.as_ref()).map(|key| (KEY_ATTRIBUTE, key.as_encoded_bytes()));
        key.into_iter().chain(self.attribute.iter().map(|(name, value)| (&**name, &**value))).collect()
    }
}

/// The longest time without a connection, or without progress towards `--until-end`.
const NO_PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
/// After this time without progress, a note says why the command waits.
const NOTE_AFTER: Duration = Duration::from_secs(2);
/// The longest poll. Signals end it early.
const WAIT: Duration = Duration::from_millis(500);
/// The longest poll with `--until-end`: the position can reach the end without another event.
const END_WAIT: Duration = Duration::from_millis(20);
/// Events to print before the next look at signals.
const BURST: usize = 256;
const STDOUT_BYTES: usize = 256 << 10;
/// A reader that ends so soon after it has taken the last events may not have used them all.
const SETTLE_TIME: Duration = Duration::from_millis(100);

pub fn run(options: &SubscribeOptions) -> Outcome {
    crate::terminal::heap::keep_freed_memory();
    let from = parse_place("--from", options.from.as_deref().unwrap_or("earliest"))?;
    let cluster = connect::cluster(&options.servers, &options.tls, "tercet subscribe", NO_PROGRESS_TIMEOUT)?;
    // Otherwise the library would print these warnings as lines of a log.
    options
        .topic
        .iter()
        .filter_map(|filter| tercet_client::take_filter_warning(filter))
        .for_each(crate::terminal::output::print_stderr);

    let interrupt = Interrupt::install(GRACE)?;
    if options.count == Some(0) {
        return Ok(ExitCode::SUCCESS);
    }
    if options.consumer.is_some() {
        check_stdout(options.confirm)?;
    }
    if let ReadFrom::Time(time) = from
        && !wait_for_start(time, options, &cluster, &interrupt)?
    {
        return Ok(ExitCode::SUCCESS);
    }

    let from = check_place(from, &cluster)?;
    interrupt.check()?;
    let (mut source, end) = Source::open(options, &cluster, from)?;
    interrupt.add_waker(source.waker());
    let waker = source.waker();
    // This thread wakes the poll when the reader closes stdout, so that the command also ends if no further event arrives.
    std::thread::spawn(move || {
        wait_until_stdout_closes(None);
        // If this fails, the next poll ends at its timeout.
        let _ = waker.wake();
    });
    let mut output = Output {
        out: BufWriter::with_capacity(STDOUT_BYTES, Stdout),
        printer: if options.json { Printer::Json } else { Printer::Raw },
        confirmations: options.confirm.then(Confirmations::default),
        remaining: options.count,
        end,
        failure: None,
        last_progress: Instant::now(),
        has_explained_wait: false,
        next_offset: 0,
        progress: SearchProgress::new(!options.list_attributes().is_empty()),
    };
    let outcome = match output.run(&cluster, &mut source, &interrupt) {
        // Missing events are no error if they are after the requested end.
        Err(failure)
            if failure.kind == Some(ErrorKind::NotFound) && output.end.is_reached(source.position()) =>
        {
            Ok(())
        }
        outcome => outcome,
    };

    output.progress.clear();
    if options.confirm {
        // Exactly the confirmed events are done, also after an error or a signal.
        source.finish_before(output.next_offset);
        return close(&mut source, outcome, &interrupt);
    }
    let written = output.finish(&mut source, &interrupt, SETTLE_TIME);
    let Err(error) = written else {
        return close(&mut source, outcome, &interrupt);
    };
    // Dropping a consumer would store its position, but nobody may have read the last events.
    std::mem::forget(source);
    // The reader closed the pipe, as `| head` does.
    if is_broken_pipe(&error) { Ok(ExitCode::SUCCESS) } else { Err(explain_write_error(&error)) }
}

/// Stores a consumer's position. It does so also after an error about missing events: the leader is reachable then, and
/// dropping the consumer would wait only briefly for the store.
fn close(
    source: &mut Source,
    outcome: Result<(), Failure>,
    interrupt: &Interrupt,
) -> Result<ExitCode, Failure> {
    let is_stopped = outcome.as_ref().is_err_and(|failure| failure.kind == Some(ErrorKind::NotFound));
    let closed = if outcome.is_ok() || is_stopped { source.close(interrupt) } else { Ok(()) };
    outcome.and(closed).map(|()| ExitCode::SUCCESS)
}

fn explain_write_error(error: &io::Error) -> Failure {
    Failure::new(FAILED, format!("cannot write to stdout: {error}"))
}

/// Refuses a stdout that doesn't show whether a reader has taken the events.
fn check_stdout(is_confirmed: bool) -> Result<(), Failure> {
    let problem = if was_stdout_closed() {
        "stdout is closed, so the events would be lost; redirect it to a file or a pipe"
    } else if !is_confirmed && is_stdout_remote()? {
        "stdout is a network connection, which doesn't show whether its reader has the events; use --confirm, or a pipe"
    } else {
        return Ok(());
    };
    Err(Failure::new(FAILED, problem))
}

/// Node.js and Python also end a line at a CR.
fn has_several_lines(body: &[u8]) -> bool {
    body.strip_suffix(b"\r").unwrap_or(body).iter().any(|byte| matches!(byte, b'\n' | b'\r'))
}

/// A program that reads ahead would confirm each of its lines, and so events that it has not handled.
fn explain_several_lines(offset: u64) -> Failure {
    Failure::usage(format!(
        "the event at offset {offset} has several lines, which --confirm can't tell from several events; use --json"
    ))
}

/// Writes a subscription's events to stdout.
struct Output {
    out: BufWriter<Stdout>,
    printer: Printer,
    /// Each event is done when a line on stdin has confirmed it.
    confirmations: Option<Confirmations>,
    /// The number of events that `--count` still allows. `None`: there is no limit.
    remaining: Option<u64>,
    /// Where the read stops, from `--until-end`, `--until-time` and `--until-offset`.
    end: End,
    /// The error of the last write to stdout.
    failure: Option<io::Error>,
    /// When the position last changed.
    last_progress: Instant,
    /// A note has said why there is no progress.
    has_explained_wait: bool,
    /// Every event before this offset was printed, and confirmed if necessary, or doesn't match.
    next_offset: u64,
    progress: SearchProgress,
}

impl Output {
    /// Prints events until the count or the end is reached, a write fails, or a signal comes.
    fn run(&mut self, cluster: &Cluster, source: &mut Source, interrupt: &Interrupt) -> Result<(), Failure> {
        loop {
            // Once `--until-time` has passed, this gets the offset of that time from the leader, and stores it in `self.end`.
            self.end.ask_leader(cluster)?;
            self.end.check_clocks(cluster)?;
            if self.failure.is_some() || self.remaining == Some(0) || self.end.is_reached(source.position()) {
                return Ok(());
            }
            if interrupt.is_set() {
                return Err(Failure::new(INTERRUPTED, "interrupted"));
            }
            if matches!(source, Source::Consumer(_)) {
                // The printed events are marked as done before the next burst, as soon as the reader has taken them.
                if let Err(error) = self.finish(source, interrupt, Duration::ZERO) {
                    self.failure = Some(error);
                    continue;
                }
            }

            let position = source.position();
            // Flushes the output before it waits for more events.
            if !self.print_next(source, Duration::ZERO)? && source.position() == position {
                if let Err(error) = self.out.flush() {
                    self.failure = Some(error);
                    continue;
                }
                if wait_until_stdout_closes(Some(Duration::ZERO)) {
                    return Ok(());
                }
                self.progress.show(position, self.end.committed_last().or(source.last_offset()));
                // `committed_last` is set if the last offset to read is known to be committed. The wait also ends when `ask_leader` is due.
                let wait = if self.end.committed_last().is_some() { END_WAIT } else { WAIT };
                self.print_next(source, self.end.until_question().map_or(wait, |pause| pause.min(wait)))?;
            }
            self.confirm(source, interrupt)?;

            // Position 0 means that the consumer stands by, which is no lack of progress.
            if source.position() != position || position == 0 {
                self.last_progress = Instant::now();
                self.has_explained_wait = false;
            } else if let Some(end) = self.end.committed_last() {
                self.check_progress(end, source.last_offset().unwrap_or(0))?;
            } else if let Some(end) = source.last_offset()
                && position > end + 1
                && self.last_progress.elapsed() > NOTE_AFTER
                && !self.has_explained_wait
            {
                self.has_explained_wait = true;
                print_stderr(format_args!("tercet: {}", explain_start_beyond_end(position, end)));
            }
        }
    }

    /// A node that was removed, or can't reach the leader, never gets to the end.
    fn check_progress(&mut self, end: u64, committed: u64) -> Result<(), Failure> {
        let waited = self.last_progress.elapsed();
        let reason = format!(
            "the node has committed offset {committed} of {end}; check with `tercet status` that it is a member and \
             reaches the leader"
        );
        if waited > NO_PROGRESS_TIMEOUT {
            return Err(Failure::new(
                UNAVAILABLE,
                format!("no progress within {NO_PROGRESS_TIMEOUT:?}: {reason}"),
            ));
        }
        if waited > NOTE_AFTER && !self.has_explained_wait {
            self.has_explained_wait = true;
            print_stderr(format_args!("tercet: waiting: {reason}"));
        }
        Ok(())
    }

    /// Flushes stdout. For a consumer, it waits until the reader has taken the output, and stdout has stayed open for `settle`. Then it
    /// marks the printed events as done.
    fn finish(&mut self, source: &mut Source, interrupt: &Interrupt, settle: Duration) -> io::Result<()> {
        match self.failure.take() {
            Some(error) => return Err(error),
            None => self.out.flush()?,
        }
        if let Source::Consumer(consumer) = source
            && wait_until_stdout_is_taken(settle, || interrupt.is_set())?
        {
            consumer.finish_before(self.next_offset);
        }
        Ok(())
    }

    /// With `--confirm`, waits for the confirmation of the printed event, and moves the consumer's position past that event.
    fn confirm(&mut self, source: &mut Source, interrupt: &Interrupt) -> Result<(), Failure> {
        let Some(confirmations) = &mut self.confirmations else { return Ok(()) };
        let written = self.failure.take().map_or_else(|| self.out.flush(), Err);
        if confirmations.wait(written, interrupt)? {
            self.next_offset += 1;
            confirmations.store(self.next_offset, source)?;
        }
        Ok(())
    }

    /// Prints the events that have arrived, or waits for one. False if there was none.
    fn print_next(&mut self, source: &mut Source, wait: Duration) -> Result<bool, Failure> {
        let mut wait = wait;
        for printed in 0..BURST {
            let Some(event) = source.next(wait)? else { return Ok(printed > 0) };
            self.next_offset = event.offset;
            // An event that was written at `--until-time` or later becomes the end of the read.
            self.end.note_event(event.offset, event.written_unix_ns);
            if self.end.is_reached(event.offset) {
                return Ok(true);
            }
            wait = Duration::ZERO;
            if let Some(confirmations) = &mut self.confirmations {
                if self.printer == Printer::Raw && has_several_lines(event.body) {
                    return Err(explain_several_lines(event.offset));
                }
                confirmations.expect(event.offset)?;
            }
            self.progress.clear();
            if let Err(error) = self.printer.print(&mut self.out, &event) {
                self.failure = Some(error);
                return Ok(true);
            }
            self.remaining = self.remaining.map(|remaining| remaining - 1);
            // The event is not done yet. `confirm` raises `next_offset` when the line has arrived.
            if self.confirmations.is_some() {
                return Ok(true);
            }
            self.next_offset += 1;
            if self.remaining == Some(0) {
                return Ok(true);
            }
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use std::io::BufWriter;
    use std::time::Instant;

    use super::{NO_PROGRESS_TIMEOUT, NOTE_AFTER, Output, Printer, Stdout};

    #[test]
    fn missing_progress_is_noted_before_it_is_an_error() {
        let mut output = Output {
            out: BufWriter::new(Stdout),
            printer: Printer::Raw,
            confirmations: None,
            remaining: None,
            end: super::End::NEVER,
            failure: None,
            last_progress: Instant::now(),
            has_explained_wait: false,
            next_offset: 0,
            progress: super::SearchProgress::new(false),
        };
        output.last_progress -= 2 * NOTE_AFTER;
        output.check_progress(9, 5).unwrap();
        assert!(output.has_explained_wait);
        output.last_progress -= NO_PROGRESS_TIMEOUT;
        let failure = output.check_progress(9, 5).unwrap_err();
        assert!(failure.code == 3 && failure.line.contains("offset 5 of 9"), "{}", failure.line);
    }
}
