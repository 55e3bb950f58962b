//! `GET /v1/tables/NAME`: rows and their changes as JSON lines, or for an `EventSource`.
//!
//! Retention can have deleted the events of old rows, so the log alone can't give a client the table. A stream therefore begins with a
//! snapshot of the rows, and subscribes at the offset after that snapshot. It misses no change, and repeats none.
//!
//! A snapshot stays in memory until it is sent, so only a few large snapshots can be open. This file changes nothing in the cluster.

use std::io::{self, Write};

use tercet_client::{Change, Cluster, ReadFrom, Row, RowPage, StartAt, Subscriber, Until};
use tercet_core::base::limits::KEY_BYTES_MAX;
use tercet_core::http::{Exchange, Request};
use tercet_ops::forms::place::parse_place;
use tercet_ops::forms::rows::{write_change, write_row};

use super::LINES;
use super::error::{STOPS, WebError};
use super::parameters::Parameters;
use super::read::{EVENT_SOURCE_TIMEOUT, EVENT_STREAM, Output, Permit, Range, Streams};
use super::selection::Selection;
use super::tables::Tables;

/// The id of an `EventSource` that can't continue in the log, and needs all rows.
const NO_POSITION: &str = "0";

/// The rows that a request wants.
struct Wanted<'a> {
    /// The name of the table.
    name: &'a str,
    /// The request wants only the keys that begin with these bytes.
    prefix: Vec<u8>,
    tables: &'a Tables,
    streams: &'a Streams,
}

/// The table after the event at `offset`.
struct Snapshot<'a> {
    rows: Vec<Row>,
    offset: u64,
    /// Held while the rows are in memory, if they are more than one page.
    _large: Option<Permit<'a>>,
}

/// The beginning of a stream.
struct Start<'a> {
    /// `None` if the client continues an earlier stream, or after `send_changes` has taken the rows.
    snapshot: Option<Snapshot<'a>>,
    subscriber: Subscriber,
}

pub fn read(exchange: &mut Exchange, name: &str, tables: &Tables, streams: &Streams) -> Result<(), WebError> {
    let prefix = take_key(&mut exchange.request, "prefix")?.unwrap_or_default();
    let after = take_key(&mut exchange.request, "after")?;
    let mut parameters = Parameters::of(&exchange.request)?;
    let wanted = Wanted { name, prefix, tables, streams };
    let count = parameters.take_number("count")?;
    let is_event_source = exchange.request.accepts("text/event-stream");
    let follows = parameters.take_flag("follow")? || is_event_source;
    let is_page = count.is_some() || after.is_some();

    if !follows {
        if parameters.take("from").is_some() {
            return Err(WebError::bad_input("from is only for changes; add follow=true"));
        }
        parameters.finish()?;
        return if is_page { wanted.send_page(exchange, after, count) } else { wanted.send_all(exchange) };
    }
    if is_page {
        return Err(WebError::bad_input("a stream has all rows; remove count and after, or follow"));
    }

    let from = parameters.take("from").map(|from| parse_place("from", &from)).transpose()?;
    if from.is_some_and(|from| !matches!(from, ReadFrom::At(StartAt::Offset(_) | StartAt::Latest))) {
        return Err(WebError::bad_input(
            "bad from: deleted changes would be missing; use an offset, or leave it out for all rows",
        ));
    }
    let from = match exchange.request.header("last-event-id").filter(|id| is_event_source && !id.is_empty()) {
        Some(NO_POSITION) => None,
        Some(id) => Some(parse_place("Last-Event-ID", id)?),
        None => from,
    };
    let range = Range::endless(parameters.take_flag_or("keep_alive", true)?);
    parameters.finish()?;

    if exchange.request.method == "HEAD" {
        return Ok(exchange.start_stream(if is_event_source { EVENT_STREAM } else { LINES })?.finish()?);
    }
    // `true`: this answer follows the log. It counts against the limit of streams until the function returns.
    let _opened = streams.open(true)?;
    if is_event_source {
        wanted.serve_event_source(exchange, from, &range)
    } else {
        wanted.follow(exchange, from, &range)
    }
}

fn take_key(request: &mut Request, name: &str) -> Result<Option<Vec<u8>>, WebError> {
    match request.take_bytes(name).map_err(WebError::bad_input)? {
        Some(key) if key.len() > KEY_BYTES_MAX => Err(WebError::bad_input(format!(
            "bad {name}: it has {} bytes; use up to {KEY_BYTES_MAX}",
            key.len()
        ))),
        key => Ok(key),
    }
}

impl<'a> Wanted<'a> {
    /// Sends at most the rows of one reply from a node, so that a large table needs little memory.
    fn send_page(
        &self,
        exchange: &mut Exchange,
        after: Option<Vec<u8>>,
        count: Option<usize>,
    ) -> Result<(), WebError> {
        if count == Some(0) {
            return Err(WebError::bad_input("bad count '0': use a number from 1"));
        }
        let after = after.unwrap_or_default();
        let count = count.unwrap_or(usize::MAX);
        // The two `false` mean that the answer doesn't follow the log, and that the request is no put. Each has its own limit.
        let _opened = self.streams.open(false)?;
        let RowPage { mut rows, offset, has_more } =
            self.tables.lend(self.name, false, |table| table.read_page(&self.prefix, &after))?;
        exchange.add_header("Tercet-Has-More", &(has_more || rows.len() > count).to_string());
        rows.truncate(count);
        self.send_rows(exchange, Snapshot { rows, offset, _large: None })
    }

    fn send_all(&self, exchange: &mut Exchange) -> Result<(), WebError> {
        let _opened = self.streams.open(false)?;
        let page = self.tables.lend(self.name, false, |table| table.read_page(&self.prefix, &[]))?;
        self.send_rows(exchange, self.complete(&self.tables.cluster, page)?)
    }

    fn send_rows(&self, exchange: &mut Exchange, snapshot: Snapshot<'_>) -> Result<(), WebError> {
        exchange.add_header("Tercet-Offset", &snapshot.offset.to_string());
        let mut stream = exchange.start_stream(LINES)?;
        let mut line = Vec::new();
        for row in snapshot.rows {
            if self.streams.must_stop(false) {
                return Err(WebError::unavailable(format!("{STOPS}; read the rows again")).end(&mut stream));
            }
            line.clear();
            write_row(&mut line, &row);
            stream.write_all(&line)?;
        }
        Ok(stream.finish()?)
    }

    /// Returns all rows. If they don't fit into the first page, this waits for a permit for a large answer, and reads them again.
    fn complete(&self, cluster: &Cluster, first_page: RowPage) -> Result<Snapshot<'a>, WebError> {
        if let RowPage { rows, offset, has_more: false } = first_page {
            return Ok(Snapshot { rows, offset, _large: None });
        }
        // The page must not use memory during the wait for the permit.
        drop(first_page);
        let large = self.tables.open_large()?;
        let (rows, offset) = cluster.table(self.name)?.list_with_offset(&self.prefix)?;
        Ok(Snapshot { rows, offset, _large: Some(large) })
    }

    /// Subscribes at `from`, or else reads all rows and subscribes after them. The library's `Watcher` isn't used, because it can't
    /// continue where an earlier connection has ended.
    fn start(
        &self,
        cluster: &Cluster,
        selection: &Selection,
        from: Option<ReadFrom>,
    ) -> Result<Start<'a>, WebError> {
        if let Some(from) = from {
            let subscriber = selection.open(cluster, from, Until::default())?.subscriber;
            return Ok(Start { snapshot: None, subscriber });
        }
        let page = cluster.table(self.name)?.read_page(&self.prefix, &[])?;
        let snapshot = self.complete(cluster, page)?;
        let subscriber =
            cluster.subscribe_to_changes(StartAt::Offset(snapshot.offset + 1), self.name, &self.prefix)?;
        Ok(Start { snapshot: Some(snapshot), subscriber })
    }

    fn follow(&self, exchange: &mut Exchange, from: Option<ReadFrom>, range: &Range) -> Result<(), WebError> {
        let cluster = &self.tables.cluster;
        let selection = Selection::of_changes(self.name, &self.prefix);
        let mut start = self.start(cluster, &selection, from).map_err(WebError::for_watcher)?;
        let mut output = Output::new(exchange.start_stream(LINES)?, &selection, range, self.streams);
        send_changes(&mut output, cluster, &mut start)
            .map_err(|error| error.for_watcher().end(&mut output.stream))
    }

    /// An `EventSource` gives up at any status except 200. So it waits for a node, and gets all rows if it can't continue.
    fn serve_event_source(
        &self,
        exchange: &mut Exchange,
        from: Option<ReadFrom>,
        range: &Range,
    ) -> Result<(), WebError> {
        let cluster = &self.tables.cluster.clone().with_timeout(EVENT_SOURCE_TIMEOUT);
        let selection = Selection::of_changes(self.name, &self.prefix);
        let open = || match self.start(cluster, &selection, from) {
            Err(error) if from.is_some() && !error.is_temporary() => self.start(cluster, &selection, None),
            start => start,
        };
        let mut start = match open() {
            Err(error) if !error.is_temporary() => return Err(error),
            // After a temporary error, the loop below retries.
            start => start.ok(),
        };
        let mut output = Output::new(exchange.start_stream(EVENT_STREAM)?, &selection, range, self.streams);
        output.is_event_source = true;
        loop {
            let result = match &mut start {
                // After an error, the subscriber continues where it was.
                Some(start) => send_changes(&mut output, cluster, start),
                None => open().map(|opened| start = Some(opened)),
            };
            match result {
                Ok(()) => {}
                Err(WebError::Connection(error)) => return Err(error.into()),
                Err(_) if output.must_stop() => break,
                Err(error) if error.is_temporary() => output.send_comment("waiting for a node")?,
                // Retention has deleted changes, for example. The client connects again, and gets all rows or the error then.
                Err(_) => {
                    write!(output.stream, "event: position\nid: {NO_POSITION}\ndata\n\n")?;
                    output.stream.flush()?;
                    break;
                }
            }
        }
        Err(io::Error::from(io::ErrorKind::ConnectionAborted).into())
    }
}

/// Sends the snapshot, if `start` still has it, followed by `caught_up`. Then sends each change until an error occurs.
fn send_changes(output: &mut Output<'_>, cluster: &Cluster, start: &mut Start<'_>) -> Result<(), WebError> {
    if let Some(Snapshot { rows, offset, _large }) = start.snapshot.take() {
        let before = if output.is_event_source { "data: " } else { "" };
        let after = if output.is_event_source { "\n" } else { "" };
        if output.is_event_source {
            // A browser connects again by itself, so its program must learn that it has to forget its rows.
            write!(output.stream, "id: {NO_POSITION}\ndata: {{\"change\":\"reset\"}}\n\n")?;
        }
        let mut line = Vec::new();
        for change in rows.into_iter().map(Change::Put).chain([Change::CaughtUp { offset }]) {
            if output.must_stop() {
                return Err(WebError::unavailable(format!("{STOPS}; read the rows again")));
            }
            line.clear();
            line.extend(before.as_bytes());
            // `false`: this change is no expiry, because a snapshot has no deletes.
            write_change(&mut line, &change, false);
            line.extend(after.as_bytes());
            output.stream.write_all(&line)?;
        }
    }
    output.run(cluster, &mut start.subscriber)
}
