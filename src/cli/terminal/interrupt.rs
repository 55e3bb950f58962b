//! Signals. An interrupted client command still prints its results, then exits with code 5.
//!
//! An immediate exit would not tell the user what was stored. A flag alone would not end a command that waits for a node. So the first
//! signal sets the flag of [`Interrupt`], and wakes the polls. A thread ends the process after a grace time, or at a second signal.
//!
//! Servers wait for signals themselves, with [`stop_signals`] or [`node_signals`]. All handlers apply to the whole process.

use std::ffi::c_int;
use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::Pid;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGXFSZ};
use signal_hook::iterator::Signals;
use tercet_client::Waker;

use super::exit::{Failure, INTERRUPTED};
use super::output::{exit_after_stderr, print_stderr, stop_blocking_on_stderr};

/// How long a command may run after the first signal.
pub const GRACE: Duration = Duration::from_secs(2);

/// Handles SIGINT, SIGTERM and SIGHUP. Those that are ignored at the start stay ignored: SIGHUP under `nohup`, SIGINT in
/// background jobs of a script.
pub fn stop_signals() -> io::Result<Signals> {
    handle_unless_ignored(&[SIGINT, SIGTERM, SIGHUP])
}

fn handle_unless_ignored(signals: &[c_int]) -> io::Result<Signals> {
    Signals::new(without_ignored(signals))
}

/// Leaves out the signals that this process ignores.
pub fn without_ignored(signals: &[c_int]) -> Vec<c_int> {
    let ignored = read_ignored("self");
    signals.iter().copied().filter(|signal| ignored & (1 << (signal - 1)) == 0).collect()
}

pub fn is_ignored_by(pid: Pid, signal: c_int) -> bool {
    read_ignored(pid.as_raw_nonzero()) & (1 << (signal - 1)) != 0
}

/// The signals that a process ignores, as a bit mask: signal `n` has the bit `1 << (n - 1)`.
fn read_ignored(process: impl Display) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    ignored.and_then(|bits| u64::from_str_radix(bits.trim(), 16).ok()).unwrap_or(0)
}

/// Makes a write beyond the file size limit (`ulimit -f`) fail like one on a full disk. By default, it kills the process.
pub fn survive_file_size_limit() -> io::Result<()> {
    // Nobody reads the flag. The handler only replaces the default action.
    signal_hook::flag::register(SIGXFSZ, Arc::default()).map(drop)
}

/// Like [`stop_signals`], for a node. Without a terminal that could close, SIGHUP comes from a tool that rotates logs, and is
/// ignored.
pub fn node_signals() -> io::Result<Signals> {
    if std::fs::File::open("/dev/tty").is_ok() {
        return stop_signals();
    }
    signal_hook::flag::register(SIGHUP, Arc::default())?;
    handle_unless_ignored(&[SIGINT, SIGTERM])
}

/// Waits for a second SIGINT or SIGTERM. A second SIGHUP does not count: when a terminal closes, the shell and the
/// kernel both send one.
pub fn wait_for_second(mut signals: Signals) -> bool {
    signals.forever().any(|signal| signal != SIGHUP)
}

/// Ends the process at a second signal, without waiting for events in flight.
pub fn exit_at_second(signals: Signals) {
    std::thread::spawn(move || {
        if wait_for_second(signals) {
            stop_blocking_on_stderr();
            print_stderr("tercet: second signal; stopped without waiting for events in flight");
            exit_after_stderr(INTERRUPTED);
        }
    });
}

/// A flag that is set by the first stop signal. Clones share it. `default()` installs no handler, so only `set` sets that flag.
#[derive(Clone, Default)]
pub struct Interrupt {
    set: Arc<AtomicBool>,
    wakers: Arc<Mutex<Vec<Waker>>>,
}

impl Interrupt {
    /// Handles signals from now on. The process exits `grace` after the first signal, or at the second one.
    pub fn install(grace: Duration) -> io::Result<Self> {
        Self::install_with(grace, "interrupted while waiting for a node or a leader")
    }

    /// Like [`install`](Self::install). It prints `line` if the time is over.
    pub fn install_with(grace: Duration, line: &'static str) -> io::Result<Self> {
        let interrupt = Self::default();
        let mut signals = stop_signals()?;
        let own = interrupt.clone();
        std::thread::spawn(move || {
            if signals.forever().next().is_none() {
                return;
            }
            stop_blocking_on_stderr();
            own.set();
            std::thread::spawn(move || {
                std::thread::sleep(grace);
                print_stderr(format_args!("tercet: {line}"));
                exit_after_stderr(INTERRUPTED);
            });
            if wait_for_second(signals) {
                exit_after_stderr(INTERRUPTED);
            }
        });
        Ok(interrupt)
    }

    pub fn set(&self) {
        self.set.store(true, Ordering::SeqCst);
        for waker in self.wakers.lock().iter() {
            // If this fails, the poll ends at its timeout.
            let _ = waker.wake();
        }
    }

    pub fn is_set(&self) -> bool {
        self.set.load(Ordering::SeqCst)
    }

    /// Adds a waker to call at the first signal.
    pub fn add_waker(&self, waker: Waker) {
        self.wakers.lock().push(waker);
    }

    pub fn check(&self) -> Result<(), Failure> {
        if self.is_set() { Err(Failure::new(INTERRUPTED, "interrupted")) } else { Ok(()) }
    }
}
