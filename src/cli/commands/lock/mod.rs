//! `tercet lock`.
//!
//! ```text
//! tercet lock ══ deadlines, signals ══▶ guard ─▶ the command ─▶ its processes
//! ```
//!
//! This process holds the lock. The guard is another process, so it ends the command also if this one is killed or frozen.

pub mod guard;

use std::ffi::OsString;
use std::io::{self, PipeWriter, Write};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use rustix::io::{FdFlags, fcntl_setfd};
use signal_hook::consts::SIGINT;

use self::guard::{adopt_orphans, kill_descendants};
use crate::Lock;
use crate::cli::args::connect::{self, TlsOptions};
use crate::cli::args::{parse_delay, parse_timeout};
use crate::cli::events::rows::escape;
use crate::cli::terminal::exit::{FAILED, Failure, Outcome, UNAVAILABLE, reserve_code_1};
use crate::cli::terminal::interrupt::{Interrupt, stop_signals};

#[derive(Args)]
#[command(
    after_help = "The command gets the fencing token in TERCET_LOCK_TOKEN. The exit code is that of the command, or 1 if \
--wait is over, or 3 if the lock was lost.\n\
If the lock is lost or `tercet lock` is killed, the command and its processes get SIGTERM, and SIGKILL before the lock can expire."
)]
pub struct LockOptions {
    /// Name of the lock
    #[arg(allow_negative_numbers = true)]
    name: OsString,
    /// The lock ends this long after its holder. It survives an outage of about half of this time
    #[arg(long, default_value = "10s", value_name = "DURATION", allow_hyphen_values = true, value_parser = parse_delay)]
    expire: Duration,
    /// Give up if another program has the lock for this long. With 0, don't wait. Default: for ever
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true, value_parser = parse_delay)]
    wait: Option<Duration>,
    /// The table with the lock's row
    #[arg(long, default_value = "locks")]
    table: String,
    /// Client addresses of one or more nodes, comma-separated
    #[arg(long, env = "TERCET_SERVERS")]
    servers: String,
    #[command(flatten)]
    tls: TlsOptions,
    /// Give up if the cluster doesn't answer at the start for this long
    #[arg(long, default_value = "5s", value_parser = parse_timeout)]
    timeout: Duration,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

pub fn run(options: &LockOptions) -> Outcome {
    let (reader, writer) = io::pipe()?;
    let (interrupt, writer) = (Interrupt::default(), Arc::new(writer));
    pass_signals_on(interrupt.clone(), Arc::clone(&writer))?;
    let lock = Arc::new(acquire(options, &interrupt)?);
    interrupt.check()?;
    let renewed = Arc::clone(&lock);
    std::thread::spawn(move || {
        let mut until_ns = u64::MAX;
        while until_ns > 0 {
            until_ns = renewed.wait_for_renewal(until_ns);
            send(&writer, until_ns);
        }
    });
    let started = adopt_orphans().and_then(|()| Ok(fcntl_setfd(&reader, FdFlags::empty())?)).and_then(|()| {
        Command::new("/proc/self/exe")
            .args([
                "lock-guard",
                &reader.as_raw_fd().to_string(),
                &(options.expire / 20).as_nanos().to_string(),
                "--",
            ])
            .args(&options.command)
            .env("TERCET_LOCK_TOKEN", lock.token().to_string())
            .status()
    });
    let code = started.as_ref().ok().and_then(|status| u8::try_from(status.code()?).ok());
    if code.is_none() {
        kill_descendants();
    }
    let released = lock.release();
    match (code, started) {
        // The guard has said why it has ended the command.
        (Some(UNAVAILABLE), _) => Ok(ExitCode::from(UNAVAILABLE)),
        (Some(code), _) => {
            released.map(|()| ExitCode::from(code)).map_err(|error| Failure::new(UNAVAILABLE, error))
        }
        (None, Ok(status)) => Err(Failure::new(
            UNAVAILABLE,
            format!("the command is killed, because its guard has ended with {status}"),
        )),
        (None, Err(error)) => Err(Failure::usage(format!("cannot start the guard of the command: {error}"))),
    }
}

fn acquire(options: &LockOptions, interrupt: &Interrupt) -> Result<Lock, Failure> {
    let LockOptions { name, table, expire, wait, .. } = options;
    let own = interrupt.clone();
    let cluster = connect::cluster(&options.servers, &options.tls, "tercet lock", options.timeout)?;
    let mut locks = cluster.with_check(move || !own.is_set()).table(table)?;
    let lock = locks.lock(name.as_bytes(), *expire, wait.unwrap_or(Duration::MAX));
    lock.map_err(|error| reserve_code_1(error.into()))?.ok_or_else(|| {
        let name = escape(name.as_bytes());
        Failure::new(
            FAILED,
            format!("another program has the lock '{name}'; `tercet table list {table}` shows the holder"),
        )
    })
}

/// Before the command runs, a signal ends the wait. Later the command decides when it ends, and keeps the lock until then.
fn pass_signals_on(interrupt: Interrupt, guard: Arc<PipeWriter>) -> io::Result<()> {
    let mut signals = stop_signals()?;
    std::thread::spawn(move || {
        for signal in signals.forever() {
            interrupt.set();
            // A terminal sends Ctrl-C to the command itself.
            if signal != SIGINT || !is_in_foreground() {
                send(&guard, signal.unsigned_abs().into());
            }
        }
    });
    Ok(())
}

fn is_in_foreground() -> bool {
    // SAFETY: both functions only read, and the descriptor is open.
    std::fs::File::open("/dev/tty")
        .is_ok_and(|terminal| unsafe { libc::tcgetpgrp(terminal.as_raw_fd()) == libc::getpgrp() })
}

/// If this fails, the guard has ended.
fn send(mut guard: &PipeWriter, message: u64) {
    let _ = guard.write_all(&message.to_le_bytes());
}
