//! `tercet lock` runs a command while it holds a lock in the cluster.
//!
//! The lock is a row of a table. Unless it is renewed, it expires, and another program can take it. The command must have ended by then.
//!
//! ```text
//! tercet lock ══ deadlines, signals ══▶ guard ─▶ a waiting parent ─▶ the command ─▶ its processes
//! ```
//!
//! This process holds the lock. The guard is another process, so it ends the command also if this process is killed or frozen.
//! After each renewal, this process sends the new deadline to the guard. It releases the lock when the guard has ended.
//! `spawn.rs` explains the waiting parent.

mod arrivals;
pub mod guard;
mod messages;
mod processes;
mod signals;
mod spawn;

use std::ffi::OsString;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitCode, ExitStatus};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::Pid;
use tercet_client::Lock;
use tercet_core::base::shell::last_argument;
use tercet_core::base::text::shown;

use self::messages::{CommandEnded, Order, receive, send};
use self::processes::{adopt_orphans, has_child, kill_descendants, send_to_all};
use self::signals::Received;
use crate::args::connect::{self, TlsOptions};
use crate::args::{parse_delay, parse_timeout};
use crate::terminal::exit::{FAILED, Failure, INTERRUPTED, Outcome, UNAVAILABLE, reserve_code_1};
use crate::terminal::inherited;
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output::print_stderr;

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

enum Ending {
    /// The command has ended by itself, or by a signal of the user.
    Command(ExitStatus),
    /// The guard has ended the command, or not started it. It has printed the reason, and has this exit code.
    Guard(u8),
}

pub fn run(options: &LockOptions) -> Outcome {
    processes::check_proc().map_err(Failure::usage)?;
    let (socket, socket_of_guard) = UnixStream::pair()?;
    // This installs the signal handlers. Their orders wait in the socket until the guard runs.
    let received = Received::pass_on(socket.try_clone()?)?;
    let lock = Arc::new(acquire(options, &received.interrupt).inspect_err(|_| received.end_if_fatal())?);

    let socket_for_renewals = socket.try_clone()?;
    let mut had_sigint_while_running = false;
    let ending = start_guard(options, lock.token(), socket_of_guard)
        .map_err(|error| Failure::usage(format!("cannot start the guard of the command: {error}")))
        .inspect(|guard| report_renewals(Arc::clone(&lock), socket_for_renewals, Pid::from_child(guard)))
        .and_then(|guard| {
            // This blocks until the command ends. `None`: the guard has ended without that report.
            let ended = receive(&socket).next();
            let has_stop = received.has_stop();
            had_sigint_while_running = received.take_sigint();
            send(&socket, Order::Finish { has_stop });
            wait_for_guard(guard, ended)
        });

    // The lock is released before an error of the guard is returned.
    let released = lock.release();
    let status = match ending? {
        Ending::Command(status) => status,
        Ending::Guard(code) => {
            if code == INTERRUPTED {
                received.end_if_fatal();
            }
            return Ok(ExitCode::from(code));
        }
    };
    if let Err(error) = &released {
        print_stderr(format_args!("tercet: {error}"));
    }

    // A calling shell stops its script only if this process dies of SIGINT. So the process does that if SIGINT has killed the command, or
    // has arrived after the command's end.
    let has_killed_command = had_sigint_while_running && status.signal() == Some(libc::SIGINT);
    if has_killed_command || received.take_sigint() {
        signals::end_by(libc::SIGINT);
    }
    Ok(ExitCode::from(if released.is_ok() { to_exit_code(status) } else { UNAVAILABLE }))
}

/// As in a shell, a signal adds 128.
fn to_exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or(status.signal().map(|number| 128 + number));
    code.expect("the process has ended") as u8
}

fn acquire(options: &LockOptions, interrupt: &Interrupt) -> Result<Lock, Failure> {
    let LockOptions { name, table, expire, wait, .. } = options;
    let own = interrupt.clone();
    let cluster = connect::cluster(&options.servers, &options.tls, "tercet lock", options.timeout)?;
    let mut locks = cluster.with_check(move || !own.is_set()).table(table)?;
    let lock = locks.lock(name.as_bytes(), *expire, wait.unwrap_or(Duration::MAX));
    lock.map_err(|error| reserve_code_1(error.into()))?.ok_or_else(|| {
        let name = shown(name.as_bytes());
        let table = last_argument(table);
        Failure::new(
            FAILED,
            format!("another program has the lock '{name}'; `tercet table list {table}` shows the holder"),
        )
    })
}

/// Starts a thread that sends each new deadline of the lock to the guard, and at the end the loss of the lock.
fn report_renewals(lock: Arc<Lock>, guard: UnixStream, guard_id: Pid) {
    std::thread::spawn(move || {
        let mut known_ns = None;
        while let Some(until_ns) = lock.wait_for_renewal(known_ns) {
            send(&guard, Order::HeldUntil(until_ns));
            known_ns = Some(until_ns);
        }
        send(&guard, Order::Lost);
        // A stopped guard would let the command run on.
        if has_child(guard_id) {
            send_to_all([guard_id].iter(), libc::SIGCONT);
        }
    });
}

fn start_guard(options: &LockOptions, token: u64, socket: UnixStream) -> io::Result<Child> {
    // If the caller ignores this signal, the kernel drops the exit codes of children.
    signals::restore_default(libc::SIGCHLD);
    // If the guard is killed, the command's processes stay descendants of this process, so that `wait_for_guard` can kill them.
    adopt_orphans()?;
    // Clears close-on-exec, so that the guard inherits the socket.
    fcntl_setfd(&socket, FdFlags::empty())?;
    let descriptor = socket.as_raw_fd().to_string();
    // The guard's deadline is a tenth of the expiry before the cluster can delete the lock. SIGKILL comes after half of that margin.
    let grace_ns = (options.expire / 20).as_nanos().to_string();
    inherited::pass_to(&mut Command::new("/proc/self/exe"))
        .args(["lock-guard", &descriptor, &grace_ns, "--"])
        .args(&options.command)
        .env("TERCET_LOCK_TOKEN", token.to_string())
        .spawn()
}

fn wait_for_guard(mut guard: Child, ended: Option<CommandEnded>) -> Result<Ending, Failure> {
    let status = guard.wait()?;
    match (ended, status.signal()) {
        (Some(ended), _) if status.success() => Ok(Ending::Command(ExitStatus::from_raw(ended.status))),
        (_, None) => Ok(Ending::Guard(to_exit_code(status))),
        // The guard handles these signals before it starts the command. So a signal for the whole group came even earlier.
        (_, Some(number)) if signals::list_forwarded().contains(&number) => Ok(Ending::Command(status)),
        (_, Some(_)) => {
            let line = match kill_descendants() {
                Ok(()) => format!("the command is killed, because its guard has ended with {status}"),
                Err(survivors) => {
                    format!("the guard of the command has ended with {status}, and {survivors}")
                }
            };
            Err(Failure::new(UNAVAILABLE, line))
        }
    }
}
