//! Stdin and stdout of the commands: text, JSON, tables and progress bars.
//!
//! `println!` panics if the reader has closed the pipe, or if a non-blocking pipe is full. The functions here accept a closed pipe, and
//! wait for a full pipe. They also show whether the reader has taken the output, which a consumer must know before it stores its
//! position.

use std::ffi::c_int;
use std::fmt::Display;
use std::io::{self, Write};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, fstat};
use rustix::io::{ioctl_fionread, retry_on_intr};
use rustix::ioctl::{Getter, Opcode, ioctl};
use socket2::{Domain, SockRef};

pub use super::inherited::was_stdout_closed;
pub use super::log_lines::{
    exit_after_stderr, finish_stderr, init_logging, print_stderr, stop_blocking_on_stderr,
};
pub use super::streams::{Stdin, Stdout};
use tercet_ops::forms::json::to_json_line;

/// The longest pause between two looks at a pipe whose reader is slow.
const TAKEN_PAUSE_MAX: Duration = Duration::from_millis(50);

/// The `ioctl` request for the bytes in a socket that its reader has not taken. The number is valid on x86, ARM and RISC-V.
const TIOCOUTQ: Opcode = 0x5411;

/// Prints text to stdout. A closed pipe is not an error, because the command has done its work.
pub fn print_stdout(text: impl Display) -> io::Result<()> {
    print_bytes(text.to_string().as_bytes())
}

/// Like [`print_stdout`].
pub fn print_bytes(bytes: &[u8]) -> io::Result<()> {
    Stdout.write_all(bytes).or_else(|error| match is_broken_pipe(&error) {
        true => Ok(()),
        false => Err(io::Error::new(error.kind(), format!("cannot write to standard output: {error}"))),
    })
}

pub fn print_json(value: &serde_json::Value) -> io::Result<()> {
    print_bytes(&to_json_line(value))
}

/// Shows a count and what it counts on stderr, if it is a terminal.
pub fn progress_bar(what: &str) -> ProgressBar {
    let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
    if let Ok(style) =
        ProgressStyle::with_template(&["{spinner} {pos} ", what, " ({per_sec}, {elapsed})"].concat())
    {
        bar.set_style(style);
    }
    if !bar.is_hidden() {
        bar.enable_steady_tick(Duration::from_millis(100));
    }
    bar
}

/// Formats rows as a table with aligned columns. The first row is the header.
pub fn table(rows: &[Vec<String>]) -> String {
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| {
        rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..columns).map(width).collect();
    let line = |row: &Vec<String>| {
        let cells: Vec<String> =
            row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        format!("{}\n", cells.join("  ").trim_end())
    };
    rows.iter().map(line).collect()
}

/// Waits until the reader of stdout closes the pipe, for at most `timeout`. True if it is closed. For a file, it never is.
pub fn wait_until_stdout_closes(timeout: Option<Duration>) -> bool {
    let stdout = io::stdout();
    // `poll` reports a closed pipe even without flags.
    let mut polled = [PollFd::new(&stdout, PollFlags::empty())];
    let timeout = timeout.and_then(|timeout| Timespec::try_from(timeout).ok());
    retry_on_intr(|| poll(&mut polled, timeout.as_ref())).is_ok_and(|closed| closed > 0)
}

/// Waits until the reader of stdout has taken everything, and for `settle` after that. False: `is_stopped` was true first. Where
/// this is unknown, as for a file, everything counts as taken.
///
/// # Errors
/// The reader has closed the pipe.
pub fn wait_until_stdout_is_taken(settle: Duration, is_stopped: impl Fn() -> bool) -> io::Result<bool> {
    let mut pause = Duration::from_millis(1);
    loop {
        let unread = unread_bytes()?;
        let is_taken = unread.unwrap_or(0) == 0;
        let limit = match unread {
            None => Duration::ZERO,
            Some(0) => settle,
            Some(_) => pause,
        };
        if wait_until_stdout_closes(Some(limit)) {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        if is_taken || is_stopped() {
            return Ok(is_taken);
        }
        pause = (2 * pause).min(TAKEN_PAUSE_MAX);
    }
}

/// The number of bytes that the reader of stdout has not taken yet. `None`: stdout is neither a pipe nor a Unix socket.
pub fn unread_bytes() -> io::Result<Option<u64>> {
    let stdout = io::stdout();
    match FileType::from_raw_mode(fstat(&stdout)?.st_mode) {
        FileType::Fifo => Ok(Some(ioctl_fionread(&stdout)?)),
        FileType::Socket if SockRef::from(&stdout).domain()? == Domain::UNIX => {
            // SAFETY: this request writes one integer.
            let unread = unsafe { ioctl(&stdout, Getter::<TIOCOUTQ, c_int>::new()) }?;
            Ok(Some(unread.unsigned_abs().into()))
        }
        _ => Ok(None),
    }
}

/// Whether stdout is a connection to another machine. It doesn't show what the reader has taken.
pub fn is_stdout_remote() -> io::Result<bool> {
    let stdout = io::stdout();
    let is_socket = FileType::from_raw_mode(fstat(&stdout)?.st_mode) == FileType::Socket;
    Ok(is_socket && SockRef::from(&stdout).domain()? != Domain::UNIX)
}

/// True when the reader of stdout closed the pipe, as `| head` does. A socket with unread data returns `ConnectionReset`.
pub fn is_broken_pipe(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset)
}
