//! The process between `tercet lock` and its command. It ends the command when it learns of no renewal in time.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::{FromRawFd, RawFd};
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use clap::Args;
use rustix::io::{Errno, FdFlags, fcntl_setfd};
use rustix::process::{self, Pid, Signal, WaitOptions};

use crate::cli::terminal::exit::{Failure, Outcome, UNAVAILABLE};
use crate::cli::terminal::interrupt::stop_signals;
use crate::client::system::boot_ns;

/// A message is zero if the lock is lost, a signal for the command, or from this number on the boot time at which the lock ends.
const DEADLINE_MIN: u64 = 128;
/// A wait doesn't count while the machine is suspended, so the guard looks at the boot time this often.
const WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Args)]
pub struct GuardOptions {
    /// The pipe with the messages
    descriptor: RawFd,
    /// Nanoseconds between SIGTERM and SIGKILL
    grace_ns: u64,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

enum News {
    Message(u64),
    HolderEnded,
    CommandEnded(u8),
    /// Its processes have ended too.
    AllEnded,
}

pub fn run(options: &GuardOptions) -> Outcome {
    // `tercet lock` passes them on, and they must not end the guard.
    let _signals = stop_signals()?;
    let (sender, news) = channel();
    read_messages(options.descriptor, sender.clone())?;
    let mut until_ns = match news.recv() {
        Ok(News::Message(1..DEADLINE_MIN)) => return Err(crate::Error::Interrupted.into()),
        Ok(News::Message(until_ns)) if until_ns > boot_ns() => until_ns,
        _ => {
            return Err(Failure::new(
                UNAVAILABLE,
                "the lock was lost before the command began; run it again",
            ));
        }
    };
    let (command, mut is_stopped) = (start(&options.command, sender)?, false);
    let reason = loop {
        // A guard that was frozen first takes the renewals that have arrived.
        match news.recv_timeout(time_until(until_ns).min(WAIT_MAX)) {
            Ok(News::Message(0)) => break "the lock is lost",
            Ok(News::Message(signal @ ..DEADLINE_MIN)) => {
                is_stopped = true;
                Signal::from_named_raw(signal as i32).into_iter().for_each(|signal| send(command, signal));
            }
            Ok(News::Message(later_ns)) => until_ns = later_ns,
            Ok(News::CommandEnded(code)) => {
                // A shell that a signal ends leaves its current step running.
                if is_stopped || code > 128 {
                    end_command(&news, until_ns.min(boot_ns()).saturating_add(options.grace_ns));
                }
                return Ok(ExitCode::from(code));
            }
            Ok(News::HolderEnded | News::AllEnded) => break "`tercet lock` has ended",
            Err(_) if time_until(until_ns).is_zero() => break "the lock was not renewed in time",
            Err(_) => {}
        }
    };
    end_command(&news, until_ns.min(boot_ns()).saturating_add(options.grace_ns));
    Err(Failure::new(
        UNAVAILABLE,
        format!("ended the command, because {reason}; check what it has done before you run it again"),
    ))
}

fn time_until(until_ns: u64) -> Duration {
    Duration::from_nanos(until_ns.saturating_sub(boot_ns()))
}

fn read_messages(descriptor: RawFd, news: Sender<News>) -> Result<(), Failure> {
    if descriptor <= 2 || fs::read_link(format!("/proc/self/fd/{descriptor}")).is_err() {
        return Err(Failure::usage("only `tercet lock` runs this command"));
    }
    // SAFETY: the descriptor is open, and nothing else in this process uses it.
    let mut pipe = unsafe { File::from_raw_fd(descriptor) };
    fcntl_setfd(&pipe, FdFlags::CLOEXEC).map_err(io::Error::from)?;
    std::thread::spawn(move || {
        let mut message = [0; 8];
        while pipe.read_exact(&mut message).is_ok()
            && news.send(News::Message(u64::from_le_bytes(message))).is_ok()
        {}
        let _ = news.send(News::HolderEnded);
    });
    Ok(())
}

fn start(words: &[OsString], news: Sender<News>) -> Result<Pid, Failure> {
    // A signal for the group of `tercet lock` must not reach the guard. The command stays there, so that it can use the terminal.
    let group = process::getpgrp();
    process::setpgid(None, None).map_err(io::Error::from)?;
    let mut command = Command::new(&words[0]);
    command.process_group(group.as_raw_nonzero().get());
    // SAFETY: the closure makes one system call, and allocates nothing.
    unsafe { command.pre_exec(|| Ok(process::set_parent_process_death_signal(Some(Signal::KILL))?)) };
    let child = adopt_orphans().and_then(|()| command.args(&words[1..]).spawn());
    let child =
        child.map_err(|error| Failure::usage(format!("cannot run {}: {error}", words[0].display())))?;
    let own = Pid::from_child(&child);
    std::thread::spawn(move || {
        loop {
            match process::wait(WaitOptions::empty()) {
                // As in a shell, a signal adds 128.
                Ok(Some((pid, status))) if pid == own => {
                    let code = status.exit_status().or_else(|| Some(128 + status.terminating_signal()?));
                    let _ = news.send(News::CommandEnded(code.unwrap_or(1) as u8));
                }
                Ok(_) | Err(Errno::INTR) => {}
                Err(_) => return news.send(News::AllEnded),
            }
        }
    });
    Ok(own)
}

/// It sends SIGKILL at this boot time.
fn end_command(news: &Receiver<News>, kill_ns: u64) {
    find_descendants().into_iter().for_each(|pid| send(pid, Signal::TERM));
    while !matches!(news.recv_timeout(time_until(kill_ns)), Ok(News::AllEnded) | Err(_)) {}
    kill_descendants();
}

/// From now on, a process whose parent has ended stays a descendant of this one.
pub(super) fn adopt_orphans() -> io::Result<()> {
    Ok(process::set_child_subreaper(Some(process::getpid()))?)
}

pub(super) fn kill_descendants() {
    // A process can start another one between the search and the signal.
    let mut killed = Vec::new();
    loop {
        let new: Vec<_> = find_descendants().into_iter().filter(|pid| !killed.contains(pid)).collect();
        if new.is_empty() {
            return;
        }
        new.iter().for_each(|pid| send(*pid, Signal::KILL));
        killed.extend(new);
    }
}

/// If this fails, the process has ended, or belongs to another user.
fn send(pid: Pid, signal: Signal) {
    let _ = process::kill_process(pid, signal);
}

/// Parents come before their children.
fn find_descendants() -> Vec<Pid> {
    let with_parent = |entry: fs::DirEntry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let stat = fs::read(entry.path().join("stat")).ok()?;
        // The name of the program is in parentheses, and can contain anything.
        let fields = str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?;
        Some((pid, Pid::from_raw(fields.split_whitespace().nth(1)?.parse().ok()?)?))
    };
    let mut others: Vec<_> =
        fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(with_parent).collect();
    let (mut found, mut at) = (vec![process::getpid()], 0);
    while let Some(&parent) = found.get(at) {
        found.extend(others.extract_if(.., |(_, of)| *of == parent).map(|(pid, _)| pid));
        at += 1;
    }
    found.split_off(1)
}
