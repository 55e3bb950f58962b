//! Reads input lines on a separate thread, so that a slow source does not delay acknowledgements.
//!
//! A read from a pipe can block for any time, but the publisher must continue to poll. So the thread sends chunks of complete lines over a
//! bounded channel, and wakes the publisher if it waits for them. If the publisher is slower, the full channel stops the reading.
//! The last message says why the input has ended.

use std::fmt;
use std::io::{self, Read};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, TryRecvError, sync_channel};

use tercet_client::Publisher;
use tercet_core::base::limits::EVENT_BODY_BYTES_MAX;
use tercet_core::base::text::{BYTE_ORDER_MARK, NotText, as_text};

const READ_BYTES: usize = 64 << 10;
const STACK_BYTES: usize = 64 << 10;
/// Chunks that can wait for the publisher. This limits the memory to about 1 MiB, or more if single lines are longer
/// than a chunk.
const CHUNKS_MAX: usize = 16;
/// The longest event in JSON: a control character takes six bytes, and there are attributes too.
const JSON_BYTES_MAX: usize = 7 * EVENT_BODY_BYTES_MAX;

/// How the input is split into lines.
#[derive(Clone, Copy, Default)]
pub struct Rules {
    /// Byte order marks stay in the lines, and the lines can have any bytes.
    pub is_raw: bool,
    /// Each line is an event in JSON, which can be longer than its body.
    pub is_json: bool,
    /// A last line without a newline is left out.
    pub needs_newline: bool,
}

impl Rules {
    pub const fn line_bytes_max(self) -> usize {
        if self.is_json { JSON_BYTES_MAX } else { EVENT_BODY_BYTES_MAX }
    }
}

/// Complete lines, with their newlines.
#[derive(Default)]
struct Chunk {
    bytes: Vec<u8>,
    /// Start and end of each line, without the newline.
    lines: Vec<Range<usize>>,
}

enum Message {
    Lines(Chunk),
    End(InputEnd),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InputEnd {
    Complete,
    /// The last line has no newline, and was left out.
    Unfinished,
    Unreadable(String),
    /// The system has no space for the input or its thread.
    NoMemory(String),
    /// A line is too long for an event.
    TooLong {
        line: u64,
    },
    /// A line is no valid event.
    NoEvent {
        line: u64,
        reason: String,
    },
    /// A line lacks the field of `--key` or `--id`.
    NoField {
        line: u64,
        flag: &'static str,
        reason: String,
    },
    NotText(NotText),
    /// No line has a valid key. The text says why the first one has none.
    AllSkipped(String),
}

impl fmt::Display for InputEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Complete => f.write_str("the input is complete"),
            Self::Unfinished => f.write_str("the last line has no newline"),
            Self::Unreadable(text) | Self::NoMemory(text) => write!(f, "cannot read the input: {text}"),
            Self::NoField { line, flag, reason } => write!(f, "line {line} has no valid {flag}: {reason}"),
            Self::TooLong { line } => {
                write!(f, "line {line} is too long for an event (maximum: {EVENT_BODY_BYTES_MAX} bytes)")
            }
            Self::NoEvent { line, reason } => write!(f, "line {line} is no valid event: {reason}"),
            Self::NotText(error) => error.fmt(f),
            Self::AllSkipped(first) => write!(f, "all lines were skipped, so nothing is stored: {first}"),
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum Next<'a> {
    /// The next line, without its newline. [`Input::advance`] removes it.
    Line(&'a [u8]),
    /// No line is available yet. `wake` is called when one is.
    Pending,
    End(&'a InputEnd),
}

/// The lines of the input, as the publisher reads them.
pub struct Input {
    messages: Receiver<Message>,
    /// Set when the channel was found empty. The input thread clears it after its next message, and wakes the publisher.
    is_waiting: Arc<AtomicBool>,
    chunk: Chunk,
    /// The index of the next line in `chunk`.
    next: usize,
    /// Why the input has ended, once that is known.
    ending: Option<InputEnd>,
}

impl Input {
    /// Reads plain lines. With `is_raw`, only newlines are removed.
    pub fn spawn(source: impl Read + Send + 'static, is_raw: bool, wake: impl Fn() + Send + 'static) -> Self {
        Self::spawn_with(source, Rules { is_raw, ..Rules::default() }, wake)
    }

    /// Reads `source` on a new thread, which interrupts the poll of `publisher` when new lines arrive.
    pub fn spawn_for(source: impl Read + Send + 'static, rules: Rules, publisher: &Publisher) -> Self {
        let waker = publisher.waker();
        // If the wake-up fails, the lines only wait until the poll times out.
        Self::spawn_with(source, rules, move || drop(waker.wake()))
    }

    /// Reads `source` on a new thread. `wake` is called when lines arrive after [`Input::peek`] returned
    /// [`Next::Pending`].
    pub fn spawn_with(
        source: impl Read + Send + 'static,
        rules: Rules,
        wake: impl Fn() + Send + 'static,
    ) -> Self {
        let (sender, messages) = sync_channel(CHUNKS_MAX);
        let is_waiting = Arc::new(AtomicBool::new(false));
        let is_publisher_waiting = Arc::clone(&is_waiting);
        let started = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
            let deliver = |message: Message| {
                let taken = sender.send(message).is_ok();
                // Wakes the publisher only if it waits.
                if is_publisher_waiting.swap(false, Ordering::SeqCst) {
                    wake();
                }
                taken
            };
            read_lines(source, rules, deliver);
        });
        let ending = started.err().map(|error| InputEnd::NoMemory(format!("cannot start a thread: {error}")));
        Self { messages, is_waiting, chunk: Chunk::default(), next: 0, ending }
    }

    pub fn peek(&mut self) -> Next<'_> {
        if self.next == self.chunk.lines.len() && self.ending.is_none() {
            self.refill();
        }
        match (self.chunk.lines.get(self.next), &self.ending) {
            (Some(line), _) => Next::Line(&self.chunk.bytes[line.clone()]),
            (None, Some(ending)) => Next::End(ending),
            (None, None) => Next::Pending,
        }
    }

    pub fn advance(&mut self) {
        self.next += 1;
    }

    fn refill(&mut self) {
        self.chunk = Chunk::default();
        self.next = 0;
        let received = self.messages.try_recv().or_else(|error| match error {
            TryRecvError::Empty => {
                // The flag is set before the second attempt. So a message in between is either received here, or wakes the publisher.
                self.is_waiting.store(true, Ordering::SeqCst);
                self.messages.try_recv()
            }
            TryRecvError::Disconnected => Err(error),
        });
        match received {
            Ok(Message::Lines(chunk)) => self.chunk = chunk,
            Ok(Message::End(ending)) => self.ending = Some(ending),
            Err(TryRecvError::Empty) => {}
            Err(TryRecvError::Disconnected) => {
                self.ending = Some(InputEnd::Unreadable("the reader thread ended".to_owned()));
            }
        }
    }
}

/// Splits the source into chunks of complete lines. `deliver` returns false when the receiver is dropped. Its result doesn't matter for the
/// last message, because the thread ends anyway.
fn read_lines(mut source: impl Read, rules: Rules, deliver: impl Fn(Message) -> bool) {
    let mut lines_before = 0;
    // The first part of a line whose end has not been read yet.
    let mut carried = Vec::new();
    loop {
        let mut bytes = std::mem::take(&mut carried);
        let old = bytes.len();
        bytes.resize(old + READ_BYTES, 0);
        let read = match read_some(&mut source, &mut bytes[old..]) {
            Ok(read) => read,
            Err(error) => {
                // The uploads of `tercet web` report a full memory budget with this kind.
                let is_full = error.kind() == io::ErrorKind::OutOfMemory;
                let ending = if is_full { InputEnd::NoMemory } else { InputEnd::Unreadable };
                deliver(Message::End(ending(error.to_string())));
                return;
            }
        };
        bytes.truncate(old + read);
        let is_end = read == 0;

        let (mut lines, rest) = split(&bytes, old, is_end && !rules.needs_newline);
        if !rules.is_raw {
            for line in &mut lines {
                *line = trim_line(&bytes, line.clone());
            }
            // A file that has only a byte order mark is empty.
            lines.retain(|line| !is_end || line.start < line.end);
        }
        let problem = find_bad_line(&bytes, &lines, rest, rules, lines_before);
        if let Some((good_lines, _)) = problem {
            lines.truncate(good_lines);
        }
        lines_before += lines.len() as u64;
        // Without a complete line, the whole buffer moves on, so that a long line isn't copied after each read.
        carried = if rest == 0 { std::mem::take(&mut bytes) } else { bytes.split_off(rest) };
        bytes.shrink_to_fit();
        if !lines.is_empty() && !deliver(Message::Lines(Chunk { bytes, lines })) {
            return;
        }
        if let Some((_, ending)) = problem {
            deliver(Message::End(ending));
            return;
        }
        if is_end {
            let ending = if carried.is_empty() { InputEnd::Complete } else { InputEnd::Unfinished };
            deliver(Message::End(ending));
            return;
        }
    }
}

/// If a line is no text or too long: the number of lines to deliver, and the error. The incomplete line, which begins at `rest`, is checked for its
/// length too, so that it can't grow for ever.
fn find_bad_line(
    bytes: &[u8],
    lines: &[Range<usize>],
    rest: usize,
    rules: Rules,
    lines_before: u64,
) -> Option<(usize, InputEnd)> {
    let bytes_max = rules.line_bytes_max();
    let is_rest_too_long = bytes.len() - rest > bytes_max + BYTE_ORDER_MARK.len();
    let too_long = lines.iter().position(|line| line.len() > bytes_max);
    let too_long = too_long.or_else(|| is_rest_too_long.then_some(lines.len()));

    let fitting_end = too_long.and_then(|place| lines.get(place)).map_or(rest, |line| line.start);
    if !rules.is_raw
        && let Err(NotText { line }) = as_text(&bytes[..fitting_end])
    {
        // The first line of another encoding can look like text.
        let good_lines = if lines_before == 0 { 0 } else { line as usize - 1 };
        return Some((good_lines, InputEnd::NotText(NotText { line: lines_before + line })));
    }
    // Otherwise all lines of such a file would become one event.
    let is_whole_input = lines_before == 0 && !lines.is_empty() && !bytes.contains(&b'\n');
    if !rules.is_raw && is_whole_input && bytes.trim_ascii_end().contains(&b'\r') {
        return Some((
            0,
            InputEnd::Unreadable("its lines end with CR alone; save it with LF or CRLF".to_owned()),
        ));
    }
    too_long.map(|place| (place, InputEnd::TooLong { line: lines_before + place as u64 + 1 }))
}

fn read_some(source: &mut impl Read, into: &mut [u8]) -> io::Result<usize> {
    loop {
        match source.read(into) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            other => return other,
        }
    }
}

/// Returns the complete lines in `bytes` and the start of the incomplete one. The first `scanned` bytes contain no
/// newline. With `takes_rest`, the rest counts as a line too, unless it is empty.
fn split(bytes: &[u8], scanned: usize, takes_rest: bool) -> (Vec<Range<usize>>, usize) {
    let mut lines = Vec::new();
    let mut from = 0;
    let newlines = bytes.iter().enumerate().skip(scanned).filter(|(_, byte)| **byte == b'\n');
    for (at, _) in newlines {
        lines.push(from..at);
        from = at + 1;
    }
    if takes_rest && from < bytes.len() {
        lines.push(from..bytes.len());
        from = bytes.len();
    }
    (lines, from)
}

/// Leaves out a byte order mark. The CR of a Windows line end stays, so that `subscribe` prints the same file.
pub fn trim_line(bytes: &[u8], line: Range<usize>) -> Range<usize> {
    let has_mark = bytes[line.clone()].starts_with(BYTE_ORDER_MARK);
    if has_mark { line.start + BYTE_ORDER_MARK.len()..line.end } else { line }
}

#[cfg(test)]
mod tests;
