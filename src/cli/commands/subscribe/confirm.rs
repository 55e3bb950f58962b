//! `subscribe --confirm`: a program confirms each event with a line on stdin.
//!
//! A program can read an event from the pipe and then fail. So the command prints one event, and waits for the line before it counts
//! the event as done. A line that arrives before the event was read is an error, because it would confirm the wrong event.
//!
//! Storing the consumer's position after each event would slow a fast program. So stores take at most about a tenth of the time.

use std::io::{self, Read};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{ioctl_fionread, retry_on_intr};

use super::explain_write_error;
use super::source::Source;
use crate::terminal::exit::{FAILED, Failure};
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output::{Stdin, is_broken_pipe, unread_bytes};

/// A signal is noticed within this time.
const WAIT: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };
/// The pause between two stores of the position is at least this multiple of the last store's duration.
const STORE_INTERVAL: u32 = 9;

/// The last time that the position was stored in the cluster.
#[derive(Clone, Copy)]
struct LastStore {
    ended: Instant,
    took: Duration,
}

/// The lines on stdin.
#[derive(Default)]
pub struct Confirmations {
    /// The offset of the printed event that has no line yet.
    unconfirmed: Option<u64>,
    last_store: Option<LastStore>,
}

impl Confirmations {
    /// Records that the event at this offset is printed next. Fails if stdin has input already, because then each line would confirm an
    /// event too early.
    pub fn expect(&mut self, offset: u64) -> Result<(), Failure> {
        // Not every kind of file can report its unread bytes.
        if ioctl_fionread(io::stdin()).unwrap_or(0) > 0 {
            return Err(explain_early_line(offset));
        }
        self.unconfirmed = Some(offset);
        Ok(())
    }

    /// Waits for the line that confirms the printed event. `written` is the result of printing it. False: no event was printed.
    pub fn wait(&mut self, written: io::Result<()>, interrupt: &Interrupt) -> Result<bool, Failure> {
        let Some(offset) = self.unconfirmed.take() else { return Ok(false) };
        let end = |reason| {
            let line = format!(
                "{reason} before the event at offset {offset} was confirmed; the next start repeats it"
            );
            Failure::new(FAILED, line)
        };
        written.map_err(|error| match is_broken_pipe(&error) {
            true => end("the reader of stdout has ended"),
            false => explain_write_error(&error),
        })?;

        let stdin = io::stdin();
        let stdout = io::stdout();
        let mut byte = [0];
        while byte != *b"\n" {
            interrupt.check()?;
            // `poll` reports a closed stdout even without flags.
            let mut polled = [PollFd::new(&stdin, PollFlags::IN), PollFd::new(&stdout, PollFlags::empty())];
            retry_on_intr(|| poll(&mut polled, Some(&WAIT))).map_err(io::Error::from)?;
            let [has_input, is_closed] = polled.map(|polled| !polled.revents().is_empty());
            // Only one byte is read, so that a further line stays in stdin, where `expect` finds it. Without input, `Ok(1)` means that
            // stdin has not ended.
            let read = if has_input { Stdin.read(&mut byte) } else { Ok(1) };
            // If stdin and stdout are one socket, a reader that ends with an unread event causes an error, and not the end of the input.
            if matches!(read, Ok(0)) || read.as_ref().is_err_and(is_broken_pipe) {
                return Err(end("stdin has ended"));
            }
            read?;
            // A program can end right after its last line.
            if is_closed && !has_input {
                return Err(end("the reader of stdout has ended"));
            }
        }

        // If the event is still in the pipe, the line can't be its confirmation.
        if unread_bytes()?.unwrap_or(0) > 0 { Err(explain_early_line(offset)) } else { Ok(true) }
    }

    /// Marks the events before this offset as done, and stores the position in the cluster if a store is due. The store also notices if
    /// another program has opened the consumer during a pause.
    pub fn store(&mut self, offset: u64, source: &mut Source) -> Result<(), Failure> {
        source.finish_before(offset);
        if self.last_store.is_none_or(|last| last.ended.elapsed() >= STORE_INTERVAL * last.took) {
            let started = Instant::now();
            source.store()?;
            self.last_store = Some(LastStore { ended: Instant::now(), took: started.elapsed() });
        }
        Ok(())
    }
}

fn explain_early_line(offset: u64) -> Failure {
    Failure::usage(format!(
        "stdin had a line before the event at offset {offset} was read. Write one line after each event, and nothing else"
    ))
}
