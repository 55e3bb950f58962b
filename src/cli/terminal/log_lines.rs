//! Log messages and other lines on stderr, as text or as JSON.
//!
//! A command writes to stderr and blocks, like any Unix tool. But a stopped terminal or an unread pipe must not block a server, or a
//! command that the user has interrupted. So after [`stop_blocking_on_stderr`], lines go into a queue. The queue, the format and the
//! `tracing` subscriber are global to the process.

use std::fmt::{self, Debug, Display};
use std::io::{self, IsTerminal, Write};
use std::sync::{Mutex, OnceLock, mpsc};
use std::time::Duration;

use rustix::thread::{CpuSet, sched_setaffinity};
use serde_json::Value;
use tercet_client::take_unacknowledged;
use tercet_core::base::ids::NodeId;
use tercet_core::base::units::counted;
use tercet_node::config::LogFormat;
use tercet_node::lifecycle::RaftStatus;
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::{Format, Writer};
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;

use super::streams::Stderr;

/// Lines that wait for a blocked stderr. Further lines are dropped.
const QUEUED_LINES_MAX: usize = 1024;
/// The longest wait for the queued lines at the exit.
const EXIT_WAIT: Duration = Duration::from_millis(500);

static QUEUE: OnceLock<NonBlocking> = OnceLock::new();
/// Dropping the guard waits until the queue is empty.
static QUEUE_GUARD: Mutex<Option<WorkerGuard>> = Mutex::new(None);

/// The cores to which the queue's thread moves before its next line.
static NEW_CORES: Mutex<Option<CpuSet>> = Mutex::new(None);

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

/// From this call on, a full stderr doesn't block the caller. Lines wait in a queue, and are dropped if that is full.
pub fn stop_blocking_on_stderr() {
    QUEUE.get_or_init(|| {
        let builder = NonBlockingBuilder::default().buffered_lines_limit(QUEUED_LINES_MAX);
        let (queue, guard) = builder.thread_name("stderr").finish(QueueOutput { reported_drops: 0 });
        if let Ok(mut kept) = QUEUE_GUARD.lock() {
            *kept = Some(guard);
        }
        queue
    });
}

/// Keeps the queue's thread on these cores.
pub fn move_thread(cores: CpuSet) {
    if let Ok(mut wanted) = NEW_CORES.lock() {
        *wanted = Some(cores);
    }
}

/// Writes the queue's lines, and says where some are missing.
struct QueueOutput {
    reported_drops: usize,
}

impl Write for QueueOutput {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if let Some(cores) = NEW_CORES.lock().ok().and_then(|mut wanted| wanted.take()) {
            // A thread that can't move only costs some latency.
            let _ = sched_setaffinity(None, &cores);
        }
        let drops = QUEUE.get().map_or(0, |queue| queue.error_counter().dropped_lines());
        if drops > self.reported_drops {
            let lines = counted((drops - self.reported_drops) as u64, "message", "messages");
            self.reported_drops = drops;
            let warning = format!("warning: dropped {lines}, because stderr is read too slowly");
            Stderr.write_all(to_line(&warning).as_bytes())?;
        }
        Stderr.write_all(line).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn open_stderr() -> Box<dyn Write> {
    match QUEUE.get() {
        Some(queue) => Box::new(queue.clone()),
        None => Box::new(Stderr),
    }
}

/// Starts logging to stderr, filtered by `TERCET_LOG` (default: info).
pub fn init_logging() -> Result<(), String> {
    let filter = match std::env::var("TERCET_LOG") {
        Ok(text) if !text.is_empty() => parse_filter(&text)?,
        _ => Targets::new().with_default(LevelFilter::INFO),
    };
    // The level `TRACE` leaves all filtering to `filter`.
    let subscriber = tracing_subscriber::fmt()
        .with_max_level(LevelFilter::TRACE)
        .with_writer(open_stderr)
        .with_ansi(io::stderr().is_terminal())
        .log_internal_errors(false)
        .event_format(TextOrJson(Format::default().with_target(false)))
        .finish()
        .with(filter);
    // `try_init` would also print the messages of `ureq`, which have signed URLs. An existing subscriber stays.
    let _ = tracing::subscriber::set_global_default(subscriber);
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

fn to_json(node_id: NodeId, level: &str, message: &str) -> String {
    let mut time = String::new();
    let _ = SystemTime.format_time(&mut Writer::new(&mut time));
    let leadership = LEADERSHIP.lock().ok().and_then(|current| current.as_ref()?());
    let leadership = leadership.map_or_else(String::new, |RaftStatus { is_leader, term }| {
        let role = if is_leader { "leader" } else { "follower" };
        format!(",\"role\":\"{role}\",\"term\":{term}")
    });
    let message = tercet_ops::forms::json::to_json_line(&Value::from(message));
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

/// Prints a line to stderr, in order with the logs. A path or another program's error in the line can't control the terminal.
pub fn print_stderr(line: impl Display) {
    let mut text = String::new();
    for letter in line.to_string().chars() {
        match letter.is_control() && letter != '\n' {
            true => text.extend(letter.escape_debug()),
            false => text.push(letter),
        }
    }
    // A failure to write stderr can't be reported anywhere.
    let _ = open_stderr().write_all(to_line(&text).as_bytes());
}

/// Writes the last lines to stderr. Call it before the process exits.
pub fn finish_stderr() {
    // The library's exit handler would write these lines past the queue.
    for text in take_unacknowledged() {
        print_stderr(format_args!("tercet: {text}"));
    }
    let Some(guard) = QUEUE_GUARD.lock().ok().and_then(|mut guard| guard.take()) else { return };
    // With a full queue, the guard prints to stdout, which can be the same blocked pipe. So another thread drops it.
    let (running, ended) = mpsc::channel::<()>();
    let _ = std::thread::Builder::new().spawn(move || drop((guard, running)));
    let _ = ended.recv_timeout(EXIT_WAIT);
}

/// Ends the process. [`std::process::exit`] alone could lose the queued lines.
pub fn exit_after_stderr(code: u8) -> ! {
    finish_stderr();
    std::process::exit(i32::from(code))
}

#[cfg(test)]
mod tests {
    use super::parse_filter;

    #[test]
    fn filter_selects_levels_and_modules() {
        let shows_info =
            |text| parse_filter(text).unwrap().would_enable("tercet_node::lifecycle", &tracing::Level::INFO);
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
}
