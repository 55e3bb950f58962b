//! The three standard streams, for pipes that can be in non-blocking mode.

use std::io::{self, Read, Write};
use std::os::fd::AsFd;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{Errno, retry_on_intr};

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

/// Stderr without a buffer. It waits like [`Stdin`].
pub(super) struct Stderr;

impl Write for Stderr {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let stderr = io::stderr();
        wait_and_retry(&stderr, PollFlags::OUT, || rustix::io::write(&stderr, bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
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
