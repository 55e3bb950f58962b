//! The three standard streams, for pipes that can be in non-blocking mode.

use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::fstat;
use rustix::io::{Errno, retry_on_intr};
use rustix::pipe::{fcntl_getpipe_size, fcntl_setpipe_size};

/// Stdin without a buffer. Unlike [`io::Stdin`], it waits if another program has made the pipe non-blocking, as Node.js and ssh do.
pub struct Stdin;

impl Read for Stdin {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let stdin = io::stdin();
        wait_and_retry(&stdin, PollFlags::IN, || rustix::io::read(&stdin, &mut *into))
    }
}

/// Stdout without a buffer. It waits like [`Stdin`].
pub struct Stdout;

impl Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let stdout = io::stdout();
        wait_and_retry(&stdout, PollFlags::OUT, || rustix::io::write(&stdout, bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Stderr without a buffer, for one thread. It waits like [`Stdin`].
pub(super) struct Stderr;

/// When the current write to stderr began.
static STDERR_WRITE_START: Mutex<Option<Instant>> = Mutex::new(None);

/// The largest pipe that Linux allows an unprivileged process by default.
pub(super) const PIPE_BYTES_MAX: usize = 1 << 20;

impl Stderr {
    /// How long the current write has taken. Zero between writes.
    pub(super) fn blocked_time() -> Duration {
        STDERR_WRITE_START.lock().map_or(Duration::ZERO, |start| start.elapsed())
    }

    /// Whether a write would begin at once.
    pub(super) fn has_room() -> bool {
        let stderr = io::stderr();
        let mut polled = [PollFd::new(&stderr, PollFlags::OUT)];
        retry_on_intr(|| poll(&mut polled, Some(&Timespec::default()))).is_ok_and(|ready| ready > 0)
    }

    /// Doubles the capacity of stderr's pipe, and returns the new capacity. `None`: stderr is no pipe, or the pipe can't grow.
    pub(super) fn enlarge_pipe() -> Option<usize> {
        let capacity = fcntl_getpipe_size(io::stderr()).ok()?;
        if capacity >= PIPE_BYTES_MAX {
            return None;
        }
        fcntl_setpipe_size(io::stderr(), 2 * capacity).ok()
    }
}

impl Write for Stderr {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let stderr = io::stderr();
        *STDERR_WRITE_START.lock() = Some(Instant::now());
        let written = wait_and_retry(&stderr, PollFlags::OUT, || rustix::io::write(&stderr, bytes));
        *STDERR_WRITE_START.lock() = None;
        written
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Whether both streams go to the same pipe, terminal or file.
pub(super) fn is_stderr_also_stdout() -> bool {
    let Ok(stdout) = fstat(io::stdout()) else { return false };
    let Ok(stderr) = fstat(io::stderr()) else { return false };
    stdout.st_dev == stderr.st_dev && stdout.st_ino == stderr.st_ino
}

fn wait_and_retry(
    file: &impl AsFd,
    ready: PollFlags,
    mut transfer: impl FnMut() -> rustix::io::Result<usize>,
) -> io::Result<usize> {
    loop {
        match retry_on_intr(&mut transfer) {
            Err(Errno::AGAIN) => retry_on_intr(|| poll(&mut [PollFd::new(file, ready)], None))?,
            result => return Ok(result?),
        };
    }
}
