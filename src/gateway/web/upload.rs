//! Reads the bodies of requests, within a limit for the memory of all uploads. A *share* is the part of a budget that an upload holds.
//!
//! With a single budget, a few clients that pause in the middle of a body could block all others. So there are two budgets.
//! An incomplete line or body never waits for memory: if its budget is used up, it goes to a temporary file. A complete line or body waits
//! for a share of the second budget, and keeps that share until the cluster has acknowledged its events.

use std::io::{self, Read, Seek, Write};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use tempfile::{SpooledData, SpooledTempFile};
use tercet_core::base::text::BYTE_ORDER_MARK;
use tercet_core::http::{Body, Exchange};
use tercet_ops::import::input::Rules;

use super::error::{TOO_LARGE, WebError};
use crate::budget::{Budget, Share};

/// The size of each budget. Copies and buffers need about twice as much again.
const BUDGET_BYTES: usize = 24 << 20;
/// An incomplete line or body of up to this size needs no share of the budget.
const FREE_BYTES: usize = 16 << 10;
/// The memory that is counted for each line in addition to its bytes.
const LINE_BYTES: usize = 64;
/// The longest wait for a share. Proxies often give up after twice this time.
const SHARE_TIMEOUT: Duration = Duration::from_secs(30);

/// The memory of all uploads.
pub struct Budgets {
    /// For bytes that wait for the rest of their line or body.
    incomplete: Budget,
    /// For complete lines and bodies that wait for the cluster.
    complete: Budget,
}

impl Default for Budgets {
    fn default() -> Self {
        Self { incomplete: Budget::new(BUDGET_BYTES), complete: Budget::new(BUDGET_BYTES) }
    }
}

/// Collects a line or a body.
struct Part {
    bytes: SpooledTempFile,
    /// The number of collected bytes. [`Lines`] lowers it as they are read.
    len: usize,
    /// The share of the budget `incomplete`. It is empty while the part is small, or in a file.
    share: Share,
}

impl Part {
    fn new(budget: &Budgets) -> Self {
        let share = budget.incomplete.empty_share();
        // With `usize::MAX`, the bytes never move to a file by themselves. `push` decides that.
        Self { bytes: SpooledTempFile::new(usize::MAX), len: 0, share }
    }

    fn push(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.len += bytes.len();
        // `resize` enlarges the share without waiting, and returns false if the budget is used up.
        let fits = self.len <= FREE_BYTES || self.bytes.is_rolled() || self.share.resize(self.len);
        // `roll` moves the bytes to a temporary file, where they need no share.
        let moved = if fits { Ok(()) } else { self.bytes.roll() };
        if self.bytes.is_rolled() {
            self.share.resize(0);
        }
        moved.and_then(|()| self.bytes.write_all(bytes)).map_err(|error| {
            let dir = std::env::temp_dir();
            let text =
                format!("too many uploads are open, and {} takes no file: {error}; try again", dir.display());
            io::Error::new(io::ErrorKind::OutOfMemory, text)
        })
    }

    /// Rewinds the bytes for reading, and waits for a share of the budget `complete` for them and their `lines`.
    fn finish(&mut self, budget: &Budgets, lines: usize) -> io::Result<Share> {
        self.bytes.rewind()?;
        budget.complete.wait_for(self.len + lines * LINE_BYTES, SHARE_TIMEOUT).ok_or_else(|| {
            let text = format!(
                "other uploads have waited for the cluster for {SHARE_TIMEOUT:?}; check it, and try again"
            );
            io::Error::new(io::ErrorKind::OutOfMemory, text)
        })
    }
}

pub fn check_encoding(exchange: &mut Exchange) -> Result<(), WebError> {
    if exchange.request.headers("content-encoding").all(|name| name.eq_ignore_ascii_case("identity")) {
        return Ok(());
    }
    exchange.add_header("Accept-Encoding", "identity");
    Err(WebError::new("415 Unsupported Media Type", "BadInput", "send the body without Content-Encoding"))
}

/// The whole body. Keep the share until the cluster has answered.
pub fn read_body(
    exchange: &mut Exchange,
    budget: &Budgets,
    what: &str,
    bytes_max: usize,
) -> Result<(Vec<u8>, Share), WebError> {
    check_encoding(exchange)?;
    let too_large =
        || WebError::new(TOO_LARGE, "BadInput", format!("the {what} is larger than {bytes_max} bytes"));
    let length = exchange.request.header("content-length").and_then(|length| length.parse::<u64>().ok());
    if length.is_some_and(|length| length > bytes_max as u64) {
        return Err(too_large());
    }

    let mut body = exchange.body();
    let mut part = Part::new(budget);
    let mut buffer = vec![0; length.map_or(FREE_BYTES, |length| (length as usize).clamp(1, FREE_BYTES))];
    loop {
        let count = body.read(&mut buffer).map_err(|error| match error.kind() {
            // A malformed or late body still gets an answer. Other errors mean that the connection has failed.
            io::ErrorKind::InvalidData | io::ErrorKind::TimedOut => WebError::bad_input(error),
            _ => error.into(),
        })?;
        if count == 0 {
            break;
        }
        if part.len + count > bytes_max {
            return Err(too_large());
        }
        part.push(&buffer[..count]).map_err(WebError::limit_reached)?;
    }

    let share = part.finish(budget, 1).map_err(WebError::limit_reached)?;
    match part.bytes.into_inner() {
        SpooledData::InMemory(bytes) => Ok((bytes.into_inner(), share)),
        SpooledData::OnDisk(mut file) => {
            let mut bytes = Vec::with_capacity(part.len);
            file.read_to_end(&mut bytes)?;
            Ok((bytes, share))
        }
    }
}

/// A reader of a body that returns lines only when they are complete and have a share of the budget.
pub struct Lines {
    body: Body,
    budget: Arc<Budgets>,
    /// A longer line is returned before its end has arrived, because `ops/import/input.rs` refuses it anyway.
    line_bytes_max: usize,
    /// The lines that `read` is returning.
    complete: Part,
    /// The bytes after the last newline.
    incomplete: Part,
    /// The number of newlines received so far.
    newlines: u64,
    /// Passes each share from the input thread to [`Shares`] on the request's thread, which gets the acknowledgements.
    shares: Sender<LinesShare>,
}

/// The share of lines that became complete together.
struct LinesShare {
    /// The number of the last of these lines, from 1.
    last_line: u64,
    _share: Share,
}

/// The shares of the lines that were read, in their order.
pub struct Shares {
    /// The shares after `first`. They stay reserved while they are in the channel.
    later: Receiver<LinesShare>,
    /// The oldest share that is not released. It is kept here because a channel can't be peeked.
    first: Option<LinesShare>,
}

impl Lines {
    pub fn new(body: Body, budget: &Arc<Budgets>, rules: Rules) -> (Self, Shares) {
        let (shares, later) = channel();
        let complete = Part::new(budget);
        let incomplete = Part::new(budget);
        let line_bytes_max = rules.line_bytes_max() + BYTE_ORDER_MARK.len();
        let budget = Arc::clone(budget);
        (
            Self { body, budget, line_bytes_max, complete, incomplete, newlines: 0, shares },
            Shares { later, first: None },
        )
    }

    /// Receives until a line or the body is complete, and refills `self.complete`. `buffer` is only scratch space.
    fn receive(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        loop {
            let count = self.body.read(buffer)?;
            let received = &buffer[..count];
            let end = received.iter().rposition(|byte| *byte == b'\n');
            let (lines, rest) = received.split_at(end.map_or(count, |end| end + 1));
            self.incomplete.push(lines)?;
            let needs_more = end.is_none() && count > 0 && self.incomplete.len <= self.line_bytes_max;
            if needs_more {
                continue;
            }

            let newlines = lines.iter().filter(|byte| **byte == b'\n').count();
            self.newlines += newlines as u64;
            self.complete = std::mem::replace(&mut self.incomplete, Part::new(&self.budget));
            if self.complete.len > 0 {
                // The last line of the body, or a line that is too long, counts although it has no newline.
                let last_line = self.newlines + u64::from(end.is_none());
                let share = self.complete.finish(&self.budget, newlines)?;
                let held = LinesShare { last_line, _share: share };
                self.shares.send(held).map_err(|_| io::Error::other("the request has ended"))?;
            }
            return self.incomplete.push(rest);
        }
    }
}

impl Read for Lines {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.complete.len == 0 {
            self.receive(into)?;
        }
        let count = self.complete.bytes.read(into)?;
        self.complete.len -= count;
        if self.complete.len == 0 {
            // This frees the memory or the file of the lines that were read.
            self.complete = Part::new(&self.budget);
        }
        Ok(count)
    }
}

impl Shares {
    /// Releases the shares of the first `done` lines.
    pub fn release(&mut self, done: u64) {
        while self.first.as_ref().is_none_or(|first| first.last_line <= done) {
            // Overwriting `first` drops its share, which returns the memory to the budget.
            self.first = self.later.try_recv().ok();
            if self.first.is_none() {
                return;
            }
        }
    }
}
