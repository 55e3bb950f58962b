//! Log messages and other lines on stderr, as text or as JSON.
//!
//! A stopped terminal or an unread pipe must not block a node. So lines go into a queue, and one thread writes them. Lines that
//! don't fit, and repeated lines, are only counted. The queue, the format and the `tracing` subscriber are global to the process.
//!
//! At its exit, a command can't know whether the reader of a full stderr only pauses, as a pager does, or never reads. So the wait is
//! short, unless the user asks for more. After the wait, the command enlarges the pipe, which keeps the last lines for a later read.

use std::fmt::{self, Debug, Display};
use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use serde_json::Value;
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::{Format, Writer};
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;

use super::streams::{PIPE_BYTES_MAX, Stderr, is_stderr_also_stdout};
use crate::base::ids::NodeId;
use crate::base::units::{counted, parse_duration_ns};
use crate::client::take_unacknowledged;
use crate::config::LogFormat;
use crate::node::RaftStatus;

/// Lines that wait for a blocked stderr. Further lines are dropped.
const QUEUED_LINES_MAX: usize = 1024;
/// The default and the minimum of `TERCET_STDERR_TIMEOUT`. A script that never reads stderr loses this time with each command.
const DEFAULT_TIMEOUT: Duration = Duration::from_millis(300);
/// How often a wait for stderr checks its limit.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Before it exits, each process waits at least this many intervals for a blocked stderr.
const LAST_POLLS: u32 = (DEFAULT_TIMEOUT.as_millis() / POLL_INTERVAL.as_millis()) as u32;
/// A line that comes again within this time is only counted.
const REPEAT_TIME: Duration = Duration::from_secs(10);

enum Message {
    Line(String),
    /// The thread answers on this channel when it has written all earlier lines.
    Flush(SyncSender<()>),
}

static STDERR: OnceLock<SyncSender<Message>> = OnceLock::new();
static AWAITS_STDERR: AtomicBool = AtomicBool::new(false);
/// The value of `TERCET_STDERR_TIMEOUT`: how long one write may block before a command stops waiting for it.
static TIMEOUT: OnceLock<Duration> = OnceLock::new();
/// Lines that the full queue has dropped since the last warning of that.
static DROPPED: AtomicU64 = AtomicU64::new(0);

type Leadership = Box<dyn Fn() -> Option<RaftStatus> + Send>;

/// The node of this process, if its messages are JSON.
static JSON: OnceLock<NodeId> = OnceLock::new();
/// The function that returns the node's role and term for JSON lines. `None`: no node has started.
static LEADERSHIP: Mutex<Option<Leadership>> = Mutex::new(None);

/// The format from now on. JSON lines name the node.
pub fn set_format(format: LogFormat, node_id: NodeId) {
    if format == LogFormat::Json {
        let _ = JSON.set(node_id);
    }
}

/// JSON lines then contain the role and the term that this returns.
pub fn set_leadership(leadership: impl Fn() -> Option<RaftStatus> + Send + 'static) {
    if let Ok(mut current) = LEADERSHIP.lock() {
        *current = Some(Box::new(leadership));
    }
}

/// Starts the thread that writes to stderr. A stopped terminal or an unread pipe blocks this thread only, and errors are
/// ignored, so logging never blocks or ends the node.
fn stderr_thread() -> SyncSender<Message> {
    let (sender, receiver) = sync_channel(QUEUED_LINES_MAX);
    // Without a name, it would have that of the thread that logs first.
    let thread = std::thread::Builder::new().name("stderr".to_owned());
    // If the system refuses it, the lines are dropped.
    let _ = thread.spawn(move || write_lines(&receiver, &DROPPED, &mut Stderr, REPEAT_TIME));
    sender
}

/// Writes the queued lines. Repetitions of the last line within `repeat_time` are replaced by one line with their count.
fn write_lines(lines: &Receiver<Message>, dropped: &AtomicU64, out: &mut impl Write, repeat_time: Duration) {
    // This is the last written line without its timestamp, and the time of that write.
    let mut last = None::<(String, Instant)>;
    let mut repeated = 0;
    loop {
        let left = |(_, at): &(String, Instant)| repeat_time.saturating_sub(at.elapsed());
        let wait = last.as_ref().filter(|_| repeated > 0).map_or(Duration::MAX, left);
        let message = lines.recv_timeout(wait);
        let count = dropped.swap(0, Ordering::Relaxed);
        if count > 0 {
            let lines = counted(count, "message", "messages");
            let _ = out.write_all(
                to_line(&format!("warning: dropped {lines}, because stderr is read too slowly")).as_bytes(),
            );
        }
        if let Ok(Message::Line(line)) = &message
            && last.as_ref().is_some_and(|last| last.0 == content(line) && !left(last).is_zero())
        {
            repeated += 1;
            continue;
        }
        if repeated > 0 {
            let plural = if repeated == 1 { "" } else { "s" };
            let line = to_line(&format!("the last message was repeated {repeated} time{plural}"));
            let _ = out.write_all(line.as_bytes());
            last = None;
            repeated = 0;
        }
        match message {
            Ok(Message::Line(line)) => {
                let _ = out.write_all(line.as_bytes());
                last = Some((content(&line).to_owned(), Instant::now()));
            }
            Ok(Message::Flush(done)) => {
                let _ = done.send(());
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

/// The line without its time.
fn content(line: &str) -> &str {
    // In text, a timestamp ends with `Z`. A space follows, or on a terminal the escape sequence of a colour.
    let is_dated = line.starts_with("{\"time\"") || line.contains("Z ") || line.contains("Z\u{1b}");
    let end = if line.starts_with('{') { ',' } else { ' ' };
    line.split_once(end).filter(|_| is_dated).map_or(line, |(_, content)| content)
}

/// Collects one log line and sends it to the stderr thread when dropped.
struct LogLine(Vec<u8>);

impl Write for LogLine {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for LogLine {
    fn drop(&mut self) {
        send(String::from_utf8_lossy(&self.0).into_owned());
    }
}

fn send(line: String) {
    if STDERR.get_or_init(stderr_thread).try_send(Message::Line(line)).is_err() {
        DROPPED.fetch_add(1, Ordering::Relaxed);
    }
}

/// Starts logging to stderr, filtered by `TERCET_LOG` (default: info). Also reads `TERCET_STDERR_TIMEOUT`.
pub fn init_logging() -> Result<(), String> {
    if let Some(text) = std::env::var_os("TERCET_STDERR_TIMEOUT").filter(|text| !text.is_empty()) {
        let timeout_ns = parse_duration_ns(&text.to_string_lossy())
            .map_err(|error| format!("TERCET_STDERR_TIMEOUT: {error}"))?;
        let _ = TIMEOUT.set(Duration::from_nanos(timeout_ns).max(DEFAULT_TIMEOUT));
    }
    let filter = match std::env::var("TERCET_LOG") {
        Ok(text) if !text.is_empty() => parse_filter(&text)?,
        _ => Targets::new().with_default(LevelFilter::INFO),
    };
    // This fails only if the process has a subscriber already, which then stays. The level `TRACE` leaves all filtering to `filter`.
    let _ = tracing_subscriber::fmt()
        .with_max_level(LevelFilter::TRACE)
        .with_writer(|| LogLine(Vec::new()))
        .with_ansi(io::stderr().is_terminal())
        .log_internal_errors(false)
        .event_format(TextOrJson(Format::default().with_target(false)))
        .finish()
        .with(filter)
        .try_init();
    Ok(())
}

fn parse_filter(text: &str) -> Result<Targets, String> {
    let is_level = text.parse::<LevelFilter>().is_ok();
    // A single word that is no level would be the name of a module, and hide all other messages.
    if !is_level && !text.contains(['=', ',']) {
        return Err(format!("TERCET_LOG: '{text}' is not one of error, warn, info, debug, trace, off"));
    }
    // `Targets` would take an empty part for the level `error`.
    let parts: Vec<&str> = text.split(',').filter(|part| !part.is_empty()).collect();
    parts.join(",").parse().map_err(|error| format!("TERCET_LOG: '{text}' is not a valid filter: {error}"))
}

struct TextOrJson(Format);

impl<S, N> FormatEvent<S, N> for TextOrJson
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let Some(node_id) = JSON.get() else { return self.0.format_event(context, writer, event) };
        let mut message = MessageText::default();
        event.record(&mut message);
        let level = event.metadata().level().as_str().to_lowercase();
        writeln!(writer, "{}", to_json(*node_id, &level, &message.0))
    }
}

#[derive(Default)]
struct MessageText(String);

impl Visit for MessageText {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        if field.name() == "message" {
            self.0 = format!("{value:?}");
        }
    }
}

/// The time comes first, so that lines can be compared without it.
fn to_json(node_id: NodeId, level: &str, message: &str) -> String {
    let mut time = String::new();
    let _ = SystemTime.format_time(&mut Writer::new(&mut time));
    let leadership = LEADERSHIP.lock().ok().and_then(|current| current.as_ref()?());
    let leadership = leadership.map_or_else(String::new, |RaftStatus { is_leader, term }| {
        let role = if is_leader { "leader" } else { "follower" };
        format!(",\"role\":\"{role}\",\"term\":{term}")
    });
    let message = super::json::to_json_line(&Value::from(message));
    let message = String::from_utf8_lossy(message.trim_ascii_end());
    format!(
        "{{\"time\":\"{time}\",\"level\":\"{level}\",\"node_id\":{node_id}{leadership},\"message\":{message}}}"
    )
}

/// Formats a line that doesn't come from `tracing`. For JSON, its prefix `tercet:` or `warning:` gives the level.
fn to_line(text: &str) -> String {
    match JSON.get() {
        Some(node_id) => {
            let level = match text.split(':').next() {
                Some("tercet") => "error",
                Some("warning") => "warn",
                _ => "info",
            };
            format!("{}\n", to_json(*node_id, level, text))
        }
        None => format!("{text}\n"),
    }
}

/// Prints a line to stderr, in order with the logs. Never blocks.
pub fn print_stderr(line: impl Display) {
    send(to_line(&line.to_string()));
}

/// Sets whether the process waits for a slow reader of stderr. By default, it waits only a moment before it exits.
pub fn set_awaits_stderr(awaits: bool) {
    AWAITS_STDERR.store(awaits, Ordering::Relaxed);
}

/// Waits until all lines are written to stderr. Another thread writes them, so the output could otherwise overtake its warnings.
pub fn flush_stderr_before_output() {
    // If both streams share a full pipe, the output would block too. So this wait needs no limit.
    wait_for_stderr(0, || is_within_timeout() || is_stderr_also_stdout());
}

/// Writes the last lines to stderr, unless stderr stays blocked. Call it before the process exits.
pub fn finish_stderr() {
    // The library's exit handler would write these lines without a time limit.
    for text in take_unacknowledged() {
        print_stderr(format_args!("tercet: {text}"));
    }
    let waited = wait_for_stderr(LAST_POLLS, is_within_timeout);
    // In an interrupted command, another thread can still write results. A larger pipe would let it go on.
    if waited == Waited::GaveUp && AWAITS_STDERR.load(Ordering::Relaxed) {
        leave_lines_in_pipe();
    }
}

/// Enlarges the pipe of stderr until it has all lines, or can't grow.
fn leave_lines_in_pipe() {
    loop {
        // Another process can have enlarged the pipe, or filled the new room. An old kernel may not wake the blocked write.
        let start = Instant::now();
        let can_write = || Stderr::has_room() && start.elapsed() < DEFAULT_TIMEOUT;
        if wait_for_stderr(1, can_write) == Waited::Done {
            return;
        }
        let Some(capacity) = Stderr::enlarge_pipe() else { return };
        if capacity >= PIPE_BYTES_MAX {
            // The next process that finds this pipe full has no way to report its loss.
            print_stderr(
                "warning: stderr is read too slowly, and its pipe has reached the maximum size, so later messages may be \
                 dropped. To keep them, set TERCET_STDERR_TIMEOUT=1h",
            );
        }
    }
}

#[derive(PartialEq)]
enum Waited {
    Done,
    GaveUp,
}

fn is_within_timeout() -> bool {
    Stderr::blocked_time() < TIMEOUT.get().copied().unwrap_or(DEFAULT_TIMEOUT)
}

/// Waits for at least `polls_min` intervals. Unlike a deadline, they don't pass while the process is stopped. After them, it waits
/// while the process awaits stderr and `expects_reader` holds.
fn wait_for_stderr(polls_min: u32, expects_reader: impl Fn() -> bool) -> Waited {
    let Some(stderr) = STDERR.get() else { return Waited::Done };
    let (done, written) = sync_channel(1);
    let mut unsent = Some(Message::Flush(done));
    let mut polls_left = polls_min;
    loop {
        let is_awaited = AWAITS_STDERR.load(Ordering::Relaxed) && expects_reader();
        if polls_left == 0 && !is_awaited {
            return Waited::GaveUp;
        }
        polls_left = polls_left.saturating_sub(1);
        if let Some(flush) = unsent.take()
            && let Err(TrySendError::Full(flush)) = stderr.try_send(flush)
        {
            unsent = Some(flush);
        }
        // The channel is disconnected if the system has refused the thread.
        if written.recv_timeout(POLL_INTERVAL) != Err(RecvTimeoutError::Timeout) {
            return Waited::Done;
        }
    }
}

/// Ends the process. Another thread writes stderr, so [`std::process::exit`] alone could lose the last warnings.
pub fn exit_after_stderr(code: u8) -> ! {
    finish_stderr();
    std::process::exit(i32::from(code))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;
    use std::sync::mpsc::sync_channel;
    use std::time::Duration;

    use super::{Message, content, parse_filter, write_lines};

    #[test]
    fn repeated_and_dropped_lines_are_counted() {
        let lines = ["10:00Z  WARN a\n", "10:01Z  WARN a\n", "10:02Z  WARN a\n", "10:02Z  WARN b\n", "c\n"];
        let written = |repeat_time, dropped| {
            let (sender, receiver) = sync_channel(9);
            lines.iter().for_each(|line| sender.send(Message::Line((*line).to_owned())).unwrap());
            drop(sender);
            let mut out = Vec::new();
            write_lines(&receiver, &AtomicU64::new(dropped), &mut out, repeat_time);
            String::from_utf8(out).unwrap()
        };
        let counted = "10:00Z  WARN a\nthe last message was repeated 2 times\n10:02Z  WARN b\nc\n";
        assert_eq!(written(Duration::from_secs(60), 0), counted);
        assert_eq!(written(Duration::ZERO, 0), lines.concat());
        let warning = "warning: dropped 3 messages, because stderr is read too slowly\n";
        assert_eq!(written(Duration::ZERO, 3), warning.to_owned() + &lines.concat());
    }

    #[test]
    fn filter_selects_levels_and_modules() {
        let shows_info =
            |text| parse_filter(text).unwrap().would_enable("tercet::node", &tracing::Level::INFO);
        for text in ["info", "info,", "debug", "TRACE", "warn,tercet=debug"] {
            assert!(shows_info(text), "{text}");
        }
        for text in ["off", "error", "warn", "info,tercet=warn"] {
            assert!(!shows_info(text), "{text}");
        }
    }

    #[test]
    fn misspelled_level_is_an_error() {
        for text in ["warn", "INFO", "tercet=debug", "warn,tercet=trace"] {
            assert!(parse_filter(text).is_ok(), "{text}");
        }
        assert!(parse_filter("warning").unwrap_err().contains("not one of error, warn"));
    }

    #[test]
    fn time_is_not_part_of_the_content() {
        assert_eq!(content("{\"time\":\"10:00Z\",\"level\":\"warn\"}"), "\"level\":\"warn\"}");
        assert_eq!(content("node is ready"), "node is ready");
    }
}
