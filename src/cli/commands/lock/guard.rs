//! The guard: the process between `tercet lock` and its command. It ends the command if the lock is not renewed in time.
//!
//! `tercet lock` can't do that itself, because it may be killed or frozen. So it sends a deadline after each renewal, and silence is
//! enough to end the command. Deadlines use the boot time, which continues while the machine is suspended.
//!
//! Threads send the orders of `tercet lock` (the holder), signals and the command's exit status into one channel. The main thread reads
//! that channel in `handle_notification`, which also watches the deadline. If the lock is lost, all processes of the command get
//! SIGTERM, and SIGKILL after the grace time.
//!
//! The guard also passes signals on, and ends the processes that an interrupted command has left. It never contacts the cluster.

use std::ffi::{OsString, c_int};
use std::os::fd::{FromRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};
use std::{fs, io};

use clap::Args;
use rustix::io::{Errno, FdFlags, fcntl_setfd};
use rustix::process::{self, Pid, WaitOptions, WaitStatus};
use tercet_client::system::boot_ns;
use tercet_core::base::clock::NS_PER_S;

use super::arrivals::{Arrivals, Recipient, Sent, WAIT_NS};
use super::messages::{CommandEnded, Order, receive, send};
use super::processes::{
    GUARD_NAME, describe, end_descendants, find_descendants, has_children, is_idle, is_stopped, is_zombie,
    kill_descendants, process_group_of, send_to_all, stop_job, terminate_descendants,
};
use super::signals::{self, KEYBOARD_SIGNALS, STOP_SIGNALS};
use super::spawn::start;
use crate::terminal::exit::{Failure, Outcome, UNAVAILABLE};
use crate::terminal::interrupt::is_ignored_by;
use crate::terminal::output::print_stderr;

/// A wait doesn't count while the machine is suspended, so the guard looks at the boot time this often.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// While the lock is held, processes get at least this long between SIGTERM and SIGKILL.
const CLEANUP_MIN: Duration = Duration::from_secs(10);
const CLEANUP_POLL: Duration = Duration::from_millis(20);

#[derive(Args)]
pub struct GuardOptions {
    /// The socket to `tercet lock`
    descriptor: RawFd,
    /// Nanoseconds between SIGTERM and SIGKILL
    grace_ns: u64,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

enum Notification {
    Order(Order),
    Signal { number: c_int, recipient: Recipient },
    HolderEnded,
    CommandEnded(WaitStatus),
}

/// Why the command must end.
struct Loss {
    reason: &'static str,
}

struct Guard {
    /// The socket to `tercet lock`.
    holder: UnixStream,
    notifications: Receiver<Notification>,
    /// The lock is held until this boot time.
    until_ns: u64,
    grace_ns: u64,
    /// `None`: the command has ended.
    command: Option<Pid>,
    /// Whether `tercet lock` has got one of the `STOP_SIGNALS`. `None`: its `Order::Finish`, which follows the command's end, has not
    /// arrived.
    has_holder_stop: Option<bool>,
    /// The processes to which the guard has passed `last_stop`, if that is SIGINT or SIGQUIT. They get time to clean up.
    interrupted: Vec<Pid>,
    /// The last signal that asks the command to end.
    last_stop: Option<Sent>,
    /// The process between the guard and the command. It only waits, and reports its signals (`spawn.rs`).
    parent: Pid,
    /// The signals that wait until the guard knows whether the whole process group has got them.
    arrivals: Arrivals,
    /// The command began after this boot time.
    started_ns: u64,
    /// The process group of `tercet lock`, in which the command began.
    group: libc::pid_t,
    /// At the last signal, the command was in another process group, so a signal for `group` has not reached it.
    has_command_left_group: bool,
}

pub fn run(options: &GuardOptions) -> Outcome {
    let own_signals = signals::receive_each(signals::list_forwarded())?;
    // If `tercet lock` is nested, the outer guard recognizes this guard by its name.
    rustix::thread::set_name(GUARD_NAME).map_err(io::Error::from)?;
    let holder = open_socket(options.descriptor)?;
    let (sender, notifications) = channel();
    read_orders(holder.try_clone()?, sender.clone());

    // The command starts only after a deadline that is still in the future.
    let until_ns = match notifications.recv() {
        Ok(Notification::Order(Order::Signal { .. })) => return Err(tercet_client::Error::Interrupted.into()),
        Ok(Notification::Order(Order::HeldUntil(until_ns))) if until_ns > boot_ns() => until_ns,
        _ => {
            return Err(Failure::new(
                UNAVAILABLE,
                "the lock was lost before the command began; run it again",
            ));
        }
    };

    // The group is read first, because `start` moves the guard into a new session.
    let group = process_group_of(process::getpid());
    let program = options.command[0].display();
    let started =
        start(&options.command).map_err(|error| Failure::usage(format!("cannot run {program}: {error}")))?;
    reap_children(started.command, sender.clone());
    report_signals(signals::read_numbers(started.parent_signals), Recipient::Parent, sender.clone());
    report_signals(own_signals, Recipient::Guard, sender);
    Guard {
        holder,
        notifications,
        until_ns,
        grace_ns: options.grace_ns,
        command: Some(started.command),
        has_holder_stop: None,
        interrupted: Vec::new(),
        last_stop: None,
        parent: started.parent,
        arrivals: Arrivals::default(),
        started_ns: started.since_ns,
        group,
        has_command_left_group: false,
    }
    .watch()
}

impl Guard {
    /// Waits for the end of the command, or ends the command if the lock is lost.
    fn watch(mut self) -> Outcome {
        let Err(Loss { reason }) = self.wait_for_end() else { return Ok(ExitCode::SUCCESS) };

        // If the guard notices the deadline late, the grace time still counts from the deadline.
        let kill_ns = self.until_ns.min(boot_ns()).saturating_add(self.grace_ns);
        let line = match end_descendants(kill_ns) {
            Ok(()) => {
                format!("ended the command, because {reason}; check what it has done before you run it again")
            }
            Err(survivors) => format!("{reason}, but {survivors}"),
        };
        Err(Failure::new(UNAVAILABLE, line))
    }

    fn wait_for_end(&mut self) -> Result<(), Loss> {
        let status = loop {
            if let Some(status) = self.handle_notification(WAIT_MAX)? {
                break status;
            }
            // A stopped parent would not notice the end of the command.
            if self.command.is_some_and(is_zombie) {
                send_to_all([self.parent].iter(), libc::SIGCONT);
            }
        };

        self.command = None;
        send(&self.holder, CommandEnded { status: status.as_raw() });
        let has_stop = loop {
            if let Some(has_stop) = self.has_holder_stop {
                break has_stop || self.last_stop.is_some();
            }
            self.handle_notification(WAIT_MAX)?;
        };
        // A command that has ended without any signal may leave background processes running.
        if (status.signaled() || has_stop) && has_children() {
            self.end_leftovers()?;
        }
        self.finish_arrivals()
    }

    /// Handles the queued signals. It ends after about a second, so that a steady stream of signals can't delay the release of the
    /// lock.
    fn finish_arrivals(&mut self) -> Result<(), Loss> {
        let until_ns = boot_ns() + NS_PER_S;
        while self.arrivals.next_due_ns().is_some_and(|due_ns| due_ns < until_ns) {
            self.handle_notification(CLEANUP_POLL)?;
        }
        Ok(())
    }

    /// Waits for one notification, and applies it. If none arrives, it passes on a signal that is due. Returns the command's status if the
    /// notification reports its end, and fails if the lock is lost.
    fn handle_notification(&mut self, timeout: Duration) -> Result<Option<WaitStatus>, Loss> {
        let until_due =
            self.arrivals.next_due_ns().map(|due_ns| Duration::from_nanos(due_ns.saturating_sub(boot_ns())));
        let timeout = timeout.min(until_due.unwrap_or(timeout));
        // A guard that was frozen first takes the renewals that have arrived.
        match self.notifications.recv_timeout(self.time_left().min(timeout)) {
            Ok(Notification::CommandEnded(status)) => return Ok(Some(status)),
            Ok(Notification::Order(Order::HeldUntil(until_ns))) => self.until_ns = until_ns,
            Ok(Notification::Order(Order::Signal { number, typed_ns })) => {
                // A signal that was typed before the command began has not reached the command, so it must be passed on.
                let recipient =
                    if typed_ns > Some(self.started_ns) { Recipient::Group } else { Recipient::Holder };
                self.note_signal(number, recipient);
            }
            Ok(Notification::Signal { number, recipient }) => self.note_signal(number, recipient),
            Ok(Notification::Order(Order::Finish { has_stop })) => self.has_holder_stop = Some(has_stop),
            Ok(Notification::Order(Order::Lost)) => return Err(Loss { reason: "the lock is lost" }),
            Ok(Notification::HolderEnded) => return Err(Loss { reason: "`tercet lock` has ended" }),
            Err(_) if self.time_left().is_zero() => {
                return Err(Loss { reason: "the lock was not renewed in time" });
            }
            Err(_) => self.pass_on_if_due(),
        }
        Ok(None)
    }

    /// Waits for at most `limit`. Meanwhile, it handles renewals and signals, and fails if the lock is lost.
    fn wait_while(&mut self, limit: Duration, is_waiting: impl Fn() -> bool) -> Result<(), Loss> {
        let started = Instant::now();
        while is_waiting() && started.elapsed() < limit {
            self.handle_notification(CLEANUP_POLL)?;
        }
        Ok(())
    }

    fn time_left(&self) -> Duration {
        Duration::from_nanos(self.until_ns.saturating_sub(boot_ns()))
    }

    fn pass_on_if_due(&mut self) {
        let parent = self.command.map(|_| self.parent);
        let have_reported = || {
            // A process that is not idle may still report a signal. The parent gets SIGCONT, because somebody may have stopped it alone.
            let busy_parent = parent.filter(|parent| !is_idle(*parent));
            send_to_all(busy_parent.iter(), libc::SIGCONT);
            busy_parent.is_none() && process::getppid().is_none_or(is_idle)
        };
        if let Some(sent) = self.arrivals.take_due(boot_ns(), have_reported) {
            self.pass_on(sent);
        }
    }

    const fn has_reached_command(&self, sent: Sent) -> bool {
        sent.is_for_group && !self.has_command_left_group
    }

    fn note_signal(&mut self, number: c_int, recipient: Recipient) {
        // The group of a command that has just ended is not known.
        if let Some(group) = self.command.map(process_group_of).filter(|group| *group >= 0) {
            self.has_command_left_group = group != self.group;
        }
        self.arrivals.note(number, recipient, boot_ns());
    }

    /// Sends a signal to the command, unless the command has ended or has got the signal through its process group.
    fn pass_on(&mut self, sent: Sent) {
        let number = sent.number;
        if STOP_SIGNALS.contains(&number) {
            self.interrupted.clear();
            self.last_stop = Some(sent);
        }
        let Some(command) = self.command else { return };
        if self.has_reached_command(sent) {
            self.wake_after(number);
            return;
        }

        // Shells and `make` expect that their children get the signals of the keyboard too.
        let is_of_keyboard = KEYBOARD_SIGNALS.contains(&number);
        // `stop_job` sends SIGSTOP, so that all receivers have the signal before any of them runs again. SIGCONT follows below.
        let receivers = if is_of_keyboard { stop_job(command) } else { vec![command] };
        if is_of_keyboard {
            self.interrupted.clone_from(&receivers);
        }
        for pid in send_to_all(receivers.iter(), number) {
            let pid = pid.as_raw_nonzero();
            print_stderr(format_args!(
                "warning: process {pid} belongs to another user; send it signal {number} yourself"
            ));
        }
        if is_of_keyboard {
            send_to_all(receivers.iter().rev(), libc::SIGCONT);
        }
        self.wake_after(number);
    }

    /// Continues a suspended command after a signal that asks it to end. Otherwise the command would keep the lock for ever. A running
    /// command gets no SIGCONT, because it may have paused its workers.
    fn wake_after(&self, number: c_int) {
        if STOP_SIGNALS.contains(&number) && self.command.is_some_and(is_stopped) {
            let job = find_descendants()
                .into_iter()
                .map(|it| it.pid)
                .filter(|pid| process_group_of(*pid) == self.group);
            send_to_all(Vec::from_iter(job.chain(self.command)).iter(), libc::SIGCONT);
        }
    }

    /// Ends the processes that the command has left, as a killed shell leaves its current step. They get time to clean up, then SIGTERM,
    /// and at last SIGKILL. The lock stays held meanwhile.
    fn end_leftovers(&mut self) -> Result<(), Loss> {
        assert!(
            self.command.is_none(),
            "the guard must not end the processes of a running command that has the lock"
        );

        // The signal that has ended the command can still be on its way here.
        let is_just_passed_on = self.last_stop.is_some_and(|last| !last.is_for_group);
        if !is_just_passed_on {
            self.wait_while(Duration::from_nanos(2 * WAIT_NS), has_children)?;
        }
        self.finish_arrivals()?;

        let limit = CLEANUP_MIN.max(Duration::from_nanos(self.grace_ns));
        let group = self.group;
        let interrupted = std::mem::take(&mut self.interrupted);
        let last_stop = self.last_stop;
        let is_cleaning_up = |pid| {
            last_stop.is_some_and(|sent| {
                let has_signal =
                    interrupted.contains(&pid) || (sent.is_for_group && process_group_of(pid) == group);
                has_signal && !is_ignored_by(pid, sent.number)
            })
        };
        // SIGTERM would end the cleanup that the first signal has begun.
        self.wait_while(limit, || {
            has_children() && find_descendants().iter().any(|it| is_cleaning_up(it.pid))
        })?;

        let terminated = terminate_descendants();
        if !terminated.is_empty() {
            let processes = describe(&terminated);
            print_stderr(format_args!("warning: sent SIGTERM to {processes}, which the command has left"));
        }

        self.wait_while(limit, has_children)?;
        if has_children() {
            let processes = describe(&find_descendants());
            print_stderr(match kill_descendants() {
                Ok(()) => format!(
                    "warning: killed {processes}, {limit:?} after SIGTERM; for more time, let the command wait"
                ),
                Err(survivors) => format!("warning: the lock is released, but {survivors}"),
            });
        }
        Ok(())
    }
}

fn open_socket(descriptor: RawFd) -> Result<UnixStream, Failure> {
    // The descriptors 0 to 2 are the standard streams.
    if descriptor <= 2 || fs::read_link(format!("/proc/self/fd/{descriptor}")).is_err() {
        return Err(Failure::usage("only `tercet lock` runs this command"));
    }
    // SAFETY: the descriptor is open, and nothing else in this process uses it.
    let socket = unsafe { UnixStream::from_raw_fd(descriptor) };
    // The command must not inherit the socket.
    fcntl_setfd(&socket, FdFlags::CLOEXEC).map_err(io::Error::from)?;
    Ok(socket)
}

fn read_orders(holder: UnixStream, notifications: Sender<Notification>) {
    std::thread::spawn(move || {
        receive(&holder).try_for_each(|order| notifications.send(Notification::Order(order)))?;
        notifications.send(Notification::HolderEnded)
    });
}

fn report_signals(
    mut numbers: impl Iterator<Item = c_int> + Send + 'static,
    recipient: Recipient,
    notifications: Sender<Notification>,
) {
    std::thread::spawn(move || {
        numbers.try_for_each(|number| notifications.send(Notification::Signal { number, recipient }))
    });
}

/// Orphans of the command become children of the guard, so it waits for all of them.
fn reap_children(command: Pid, notifications: Sender<Notification>) {
    std::thread::spawn(move || {
        loop {
            match process::wait(WaitOptions::empty()) {
                Ok(Some((pid, status))) if pid == command => {
                    return notifications.send(Notification::CommandEnded(status));
                }
                Ok(_) | Err(Errno::INTR) => {}
                // The main thread has ended the command, and reaped it.
                Err(_) => return Ok(()),
            }
        }
    });
}
