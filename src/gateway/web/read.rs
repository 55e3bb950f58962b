//! `GET /v1/events`: committed events as JSON lines, or for an `EventSource`.
//!
//! Each answer has its own subscriber, which reads only as fast as the client does. Such an answer can stay open for ever. Without limits,
//! readers would take all connections and file descriptors, so [`Streams`] counts the open answers.
//!
//! The status of HTTP is sent before the events, so it can't report a later error. An answer with lines then ends with the error as its
//! last line. An `EventSource` gets an id with each event, and continues from there after a lost connection.
//!
//! This file changes nothing in the cluster. Requests with `first`, `last` or `before` go to `search.rs`.
//!
//! [`Streams::new`] raises this process's limit of open files. `rows.rs` also uses [`Streams`] and [`Output`], and `tables.rs` uses
//! [`Semaphore`].

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::{Condvar, Mutex};
use tercet_client::{
    Cluster, LogEnd, Position, ReadFrom, Reading, StartAt, StoredEvent, Subscriber, Until, WindowEnd,
};
use tercet_core::base::text::shown;
use tercet_core::entry::explain_foreign_wildcard;
use tercet_core::http::{Exchange, Stream};
use tercet_ops::forms::place::{Bookmark, parse_end_time, parse_place};

use super::LINES;
use super::error::{STOPS, WebError};
use super::interrupt::Interrupt;
use super::parameters::Parameters;
use super::search::{Wanted, search_backwards, search_forwards};
use super::selection::{Selection, add_warning, add_warnings};

/// The maximum number of answers that follow the log, which means that they wait for new events.
const STREAMS_MAX: usize = 128;
/// The maximum number of all answers with events. Their clients can stall for ever, so connections must remain for other requests.
pub const READERS_MAX: usize = 224;
/// A reader needs its client's connection, a connection to a node, and four descriptors for waiting.
pub const READER_DESCRIPTORS: usize = 6;
/// The maximum number of parallel searches. Each search keeps its answer in memory.
const SEARCHES_MAX: usize = 4;
/// How long a search waits for its turn.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest poll. Then a stream checks whether its client has gone.
const WAIT: Duration = Duration::from_millis(500);
/// The longest poll if the answer ends with the log: the position can reach the end without another event.
const END_WAIT: Duration = Duration::from_millis(20);
/// The stream is flushed after reading this many events. Otherwise a rare match would stay buffered while other events keep arriving.
const BURST: usize = 1024;
/// A client without events gets something this often, because proxies close silent connections.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// An `EventSource` gets its first answer after this time, whether a node can be reached or not.
pub const EVENT_SOURCE_TIMEOUT: Duration = Duration::from_secs(1);
/// An answer with a known end fails after this time without progress: a node that can't reach the leader may never get the last events.
const NO_PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
pub const EVENT_STREAM: &str = "text/event-stream; charset=utf-8";

/// The open answers with events.
#[derive(Default)]
pub struct Streams {
    /// [`READERS_MAX`], or less if the limit of open files is low.
    readers_max: usize,
    /// Counts the answers that follow the log. They count in `reading` too.
    following: Semaphore,
    /// Counts all answers with events or rows, except searches.
    reading: Semaphore,
    searching: Semaphore,
    /// Set at the first signal. It ends the answers that follow the log.
    are_stopping: AtomicBool,
    /// Set a few seconds after the signal. It also ends the answers that don't follow the log.
    interrupt: Interrupt,
}

/// Limits how many requests of one kind are open.
#[derive(Default)]
pub struct Semaphore {
    /// The number of permits in use.
    open: Mutex<usize>,
    /// Wakes a waiting request when a permit is dropped.
    has_fallen: Condvar,
}

/// An open answer. Dropping it makes space for another one.
pub struct Permit<'a> {
    semaphore: &'a Semaphore,
}

/// The permits of an answer with events.
pub struct ReadPermits<'a> {
    _following: Option<Permit<'a>>,
    _reading: Permit<'a>,
}

impl Streams {
    pub fn new(readers_max: usize, interrupt: Interrupt) -> Self {
        Self { readers_max, interrupt, ..Self::default() }
    }

    pub fn open(&self, follows: bool) -> Result<ReadPermits<'_>, WebError> {
        let following =
            follows.then(|| self.following.open(STREAMS_MAX, "streams", Duration::ZERO)).transpose()?;
        let reading = self.reading.open(self.readers_max, "answers with events", Duration::ZERO)?;
        Ok(ReadPermits { _following: following, _reading: reading })
    }

    pub fn must_stop(&self, follows: bool) -> bool {
        (follows && self.are_stopping.load(Ordering::Relaxed)) || self.interrupt.is_set()
    }

    /// Ends the answers that follow the log.
    pub fn stop(&self) {
        self.are_stopping.store(true, Ordering::Relaxed);
    }
}

impl Semaphore {
    /// Waits up to `timeout` for one of `limit` permits. `what` names the kind of request in the error.
    pub fn open(&self, limit: usize, what: &str, timeout: Duration) -> Result<Permit<'_>, WebError> {
        let mut open = self.open.lock();
        self.has_fallen.wait_while_for(&mut open, |open| *open >= limit, timeout);
        if *open >= limit {
            let text = format!("{limit} {what} are open; close one, or start another tercet web");
            return Err(WebError::limit_reached(text));
        }
        *open += 1;
        Ok(Permit { semaphore: self })
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        *self.semaphore.open.lock() -= 1;
        self.semaphore.has_fallen.notify_one();
    }
}

/// Where an answer begins and ends.
pub struct Range {
    from: ReadFrom,
    until: Until,
    /// The maximum number of events to send.
    count: Option<u64>,
    /// At the end of the log, the answer waits for new events.
    follows: bool,
    /// An idle answer with lines gets a space after each [`KEEP_ALIVE_INTERVAL`].
    keeps_alive: bool,
}

impl Range {
    /// A range without an end, for a subscriber that is open already. Its `from` is only a placeholder.
    pub fn endless(keeps_alive: bool) -> Self {
        let from = ReadFrom::At(StartAt::Latest);
        Self { from, until: Until::default(), count: None, follows: true, keeps_alive }
    }

    /// How long to wait for a start time in the future. `None`: the read can open now, because opening itself waits for a very near start.
    fn until_start(&self, cluster: &Cluster) -> Result<Option<Duration>, WebError> {
        let ReadFrom::Time(time) = self.from else { return Ok(None) };
        if !self.follows {
            return Ok(None);
        }
        let wait = match time.duration_since(SystemTime::now()) {
            Ok(wait) if wait > WAIT => wait,
            // The start seems near or past, but the leader's clock can be behind this machine's clock. So the leader decides.
            _ => match cluster.window_end(time)? {
                WindowEnd::At(_) => return Ok(None),
                WindowEnd::In(wait) => wait,
            },
        };
        Ok(Some(wait).filter(|wait| *wait > WAIT))
    }
}

pub fn read(exchange: &mut Exchange, cluster: &Cluster, streams: &Streams) -> Result<(), WebError> {
    let key = exchange.request.take_bytes("key").map_err(WebError::bad_input)?;
    let text = exchange.request.take_bytes("contains").map_err(WebError::bad_input)?;
    let mut parameters = Parameters::of(&exchange.request)?;
    let selection = Selection::take(&mut parameters, key, text)?;
    if let Some(mistake) = selection.topics.iter().find_map(|topic| explain_foreign_wildcard(topic)) {
        add_warning(exchange, &mistake);
    }
    let from = parameters.take("from");
    let from = from.map(|from| parse_place("from", &from)).transpose()?;
    if let Some(count) = parameters.take_number("first")? {
        let wanted = Wanted { count: Some(count), is_partial: parameters.take_flag("partial")? };
        parameters.finish()?;
        let _search = streams.searching.open(SEARCHES_MAX, "searches", SEARCH_TIMEOUT)?;
        return search_forwards(exchange, cluster, &selection, wanted, from);
    }
    let last = parameters.take_number("last")?;
    let before = parameters.take("before");
    if last.is_some() || before.is_some() {
        let wanted = Wanted { count: last, is_partial: parameters.take_flag("partial")? };
        parameters.finish()?;
        let before = before.map(|before| parse_place("before", &before)).transpose()?;
        let _search = streams.searching.open(SEARCHES_MAX, "searches", SEARCH_TIMEOUT)?;
        return search_backwards(exchange, cluster, &selection, wanted, from, before);
    }

    // `accepted` means that the client is an `EventSource`. When it reconnects, the id of its last event replaces `from`.
    let accepted = exchange.request.accepts("text/event-stream");
    let last_id = exchange.request.header("last-event-id").filter(|id| accepted && !id.is_empty());
    let last_id = last_id.map(|id| parse_place("Last-Event-ID", id)).transpose()?;
    let until = parameters.take("until_time").map(|text| {
        let bad = |error| WebError::bad_input(format!("bad until_time '{}': {error}", shown(&text)));
        parse_end_time(&text).map_err(bad)
    });
    let time = until.transpose()?;
    let offset = parameters.take_number("until_offset")?;
    let follows = parameters.take_flag("follow")? || accepted;
    // By default, an answer with an end time or offset gets no spaces: after its last event, they would form a line without JSON.
    let keeps_alive = parameters.take_flag_or("keep_alive", follows && time.is_none() && offset.is_none())?;
    let from = last_id.or(from).unwrap_or(ReadFrom::At(StartAt::Earliest));
    let until = Until { offset, time, log_end: if follows { LogEnd::Follow } else { LogEnd::OfLeader } };
    let range = Range { from, until, count: parameters.take_number("count")?, follows, keeps_alive };
    parameters.finish()?;

    if exchange.request.method == "HEAD" {
        return Ok(exchange.start_stream(if accepted { EVENT_STREAM } else { LINES })?.finish()?);
    }
    let _opened = streams.open(range.follows)?;
    if accepted {
        return serve_event_source(exchange, cluster, streams, &selection, &range);
    }

    let mut reading = open_unless_early(cluster, &selection, &range)?;
    reading.iter().for_each(|reading| add_warnings(exchange, reading));
    let mut output = Output::new(exchange.start_stream(LINES)?, &selection, &range, streams);
    let mut send = || {
        let mut reading = reading.take().map_or_else(|| output.open_at_start(cluster), Ok)?;
        output.run(cluster, &mut reading.subscriber)
    };
    match send() {
        Ok(()) => Ok(output.stream.finish()?),
        // The status is sent already. The connection closes, so the client sees that the answer is incomplete.
        Err(error) => Err(error.end(&mut output.stream)),
    }
}

/// `None`: the request is valid, but its start is in the future.
fn open_unless_early(
    cluster: &Cluster,
    selection: &Selection,
    range: &Range,
) -> Result<Option<Reading>, WebError> {
    match range.until_start(cluster)? {
        // This subscriber is dropped at once. It only reveals a bad or forbidden topic while the HTTP status can still report that.
        Some(_) => selection.open(cluster, ReadFrom::At(StartAt::Latest), Until::default()).map(|_| None),
        None => selection.open(cluster, range.from, range.until).map(Some),
    }
}

/// An `EventSource` connects again after a lost connection, but gives up at any status except 200. So if no node can be reached, it
/// gets no error, and waits.
fn serve_event_source(
    exchange: &mut Exchange,
    cluster: &Cluster,
    streams: &Streams,
    selection: &Selection,
    range: &Range,
) -> Result<(), WebError> {
    let cluster = &cluster.clone().with_timeout(EVENT_SOURCE_TIMEOUT);
    let mut reading = match open_unless_early(cluster, selection, range) {
        Err(error) if !error.is_temporary() => return Err(error),
        // After a temporary error, or before the start time, the loop below opens the read.
        opened => opened.ok().flatten(),
    };
    reading.iter().for_each(|reading| add_warnings(exchange, reading));
    let mut output = Output::new(exchange.start_stream(EVENT_STREAM)?, selection, range, streams);
    output.is_event_source = true;
    loop {
        let is_finished = match &mut reading {
            // After an error, the subscriber continues where it was.
            Some(reading) => output.run(cluster, &mut reading.subscriber).map(|()| true),
            None => output.open_at_start(cluster).and_then(|opened| {
                // The headers are sent already.
                for warning in &reading.insert(opened).warnings {
                    output.send_comment(&format!("warning: {warning}"))?;
                }
                Ok(false)
            }),
        };
        match is_finished {
            Ok(true) => return Ok(output.stream.finish()?),
            Ok(false) => {}
            Err(error) if error.is_temporary() && !output.must_stop() => {
                output.send_comment("waiting for a node")?
            }
            // The status is sent already. The client connects again, and gets the error as the status of that request.
            Err(_) => return Err(io::Error::from(io::ErrorKind::ConnectionAborted).into()),
        }
    }
}

/// Writes the events of a subscriber into an answer whose status and headers are fixed already.
pub struct Output<'a> {
    pub stream: Stream<'a>,
    selection: &'a Selection,
    range: &'a Range,
    streams: &'a Streams,
    /// The format is server-sent events instead of JSON lines.
    pub is_event_source: bool,
    /// The number of events still to send. `None`: the request has no `count`.
    remaining: Option<u64>,
    /// Events were written to the stream's buffer since the last flush.
    has_unsent: bool,
    /// The time of the last flush, from which the keep-alive interval counts. `None` before the first flush.
    last_sent: Option<Instant>,
}

impl<'a> Output<'a> {
    pub fn new(stream: Stream<'a>, selection: &'a Selection, range: &'a Range, streams: &'a Streams) -> Self {
        Self {
            stream,
            selection,
            range,
            streams,
            is_event_source: false,
            remaining: range.count,
            has_unsent: false,
            last_sent: None,
        }
    }

    /// Waits for the start time, and opens the read. Until then an `EventSource` gets no id: reconnecting with that id would return events
    /// from before the start.
    fn open_at_start(&mut self, cluster: &Cluster) -> Result<Reading, WebError> {
        while let Some(wait) = self.range.until_start(cluster)? {
            if self.must_stop() {
                return Err(WebError::unavailable(format!("{STOPS}; repeat the request")));
            }
            if self.stream.is_abandoned() {
                return Err(io::Error::from(io::ErrorKind::ConnectionAborted).into());
            }
            if self.last_sent.is_none_or(|at| at.elapsed() >= KEEP_ALIVE_INTERVAL) {
                if self.is_event_source {
                    self.send_comment("waiting for the time in from")?;
                } else if self.range.keeps_alive && self.last_sent.is_some() {
                    self.stream.write_all(b" ")?;
                }
                self.flush()?;
            }
            std::thread::sleep(wait.min(WAIT));
        }
        self.selection.open(cluster, self.range.from, self.range.until)
    }

    /// Sends events until the count or the end is reached. Writes block while the client doesn't read, so the subscriber waits too.
    pub fn run(&mut self, cluster: &Cluster, subscriber: &mut Subscriber) -> Result<(), WebError> {
        let mut progress_offset = subscriber.position().offset;
        let mut progress_at = Instant::now();
        let mut taken = 0;
        loop {
            // Once `until_time` has come, this asks the leader for the offset of that time, and makes it the subscriber's end.
            subscriber.end_mut().ask_leader(cluster)?;
            if self.remaining == Some(0) || subscriber.has_ended() {
                return Ok(());
            }
            let position = subscriber.position();
            let bookmark = Bookmark { position, passing: subscriber.passing() };
            if self.must_stop() {
                // If the read may skip missing events, the next request needs the whole bookmark to skip them too.
                let from = if bookmark.passing.is_none() {
                    position.offset.to_string()
                } else {
                    bookmark.to_string()
                };
                return Err(WebError::unavailable(format!("{STOPS}; continue with from={from}")));
            }
            self.keep_alive(bookmark)?;

            // With a committed end, all remaining events exist already, so a long wait means that the node is stuck.
            let has_committed_end = subscriber.end_mut().committed_last().is_some();
            let wait = if has_committed_end { END_WAIT } else { WAIT };
            // Buffered events must not wait for later events, so they are flushed as soon as a poll finds nothing.
            let wait = if self.has_unsent { Duration::ZERO } else { wait };
            // After each burst, one turn takes no event, so that the buffered events are flushed.
            taken = (taken + 1) % BURST;
            let event = if taken == 0 { None } else { subscriber.next(wait)? };
            if let Some(event) = event {
                let id = Bookmark { position: Position { offset: event.offset + 1, ..position }, ..bookmark };
                if !self.send(&event, id)? {
                    return Ok(());
                }
            } else if self.has_unsent {
                self.has_unsent = false;
                self.flush()?;
            } else if !has_committed_end && self.stream.is_abandoned() {
                // A read with an end continues, because some clients close their half of the connection after the request.
                return Err(io::Error::from(io::ErrorKind::ConnectionAborted).into());
            } else if position.offset != progress_offset {
                progress_offset = position.offset;
                progress_at = Instant::now();
            } else if has_committed_end && progress_at.elapsed() > NO_PROGRESS_TIMEOUT {
                let text =
                    format!("the node makes no progress at offset {}; check its state", position.offset);
                return Err(WebError::unavailable(text));
            }
        }
    }

    /// Buffers the event if it matches. `id` is the position after the event. Returns false when the count is reached.
    fn send(&mut self, event: &StoredEvent<'_>, id: Bookmark) -> io::Result<bool> {
        if !self.selection.matches(event) {
            return Ok(true);
        }
        if self.is_event_source {
            write!(self.stream, "id: {id}\ndata: ")?;
        }
        self.selection.print(&mut self.stream, event)?;
        if self.is_event_source {
            self.stream.write_all(b"\n")?;
        }
        self.has_unsent = true;
        self.remaining = self.remaining.map(|remaining| remaining - 1);
        Ok(self.remaining != Some(0))
    }

    pub fn must_stop(&self) -> bool {
        self.streams.must_stop(self.range.follows)
    }

    fn keep_alive(&mut self, position: Bookmark) -> io::Result<()> {
        if self.has_unsent || self.last_sent.is_some_and(|at| at.elapsed() < KEEP_ALIVE_INTERVAL) {
            return Ok(());
        }
        if self.is_event_source {
            // The client continues at this id after a lost connection. Some clients ignore an id without data, so `data` is sent too. The
            // name `position` hides the message from `onmessage`, and the missing colon hides it from programs that look for `data:`.
            write!(self.stream, "event: position\nid: {position}\ndata\n\n")?;
        } else if self.range.keeps_alive && self.last_sent.is_some() {
            // JSON allows spaces before the next line.
            self.stream.write_all(b" ")?;
        }
        self.flush()
    }

    fn flush(&mut self) -> io::Result<()> {
        self.last_sent = Some(Instant::now());
        self.stream.flush()
    }

    /// Sends a comment line to an `EventSource`. No empty line follows, because that could make the client forget its last id.
    pub fn send_comment(&mut self, text: &str) -> io::Result<()> {
        writeln!(self.stream, ": {text}")?;
        self.stream.flush()
    }
}
