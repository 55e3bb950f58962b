//! Starts the command of `tercet lock` so that job control treats it as under `flock`. This runs in the guard, the child process that
//! ends the command if the lock is lost.
//!
//! The command stays in the process group of `tercet lock`, so that it can use the terminal. The guard must leave that group, or Ctrl-Z
//! would stop it too. But the kernel looks at the parents of a group to decide whether a shell controls it:
//!
//! * With a parent in another group of the session, Ctrl-Z stops a script that no shell can continue.
//! * With a parent in another session, a command such as `timeout` gets errors from the terminal.
//!
//! So the guard takes a session of its own, and the command gets a parent that stays in the group. That parent only waits, and reports its
//! signals to the guard. The guard needs them to recognize a signal for the whole group, which the command has got already. The guard also
//! becomes the parent of the command's orphans.

use std::ffi::{OsString, c_int};
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::Command;

use rustix::process::{self, Pid, Signal, WaitId, WaitIdOptions};
use tercet_client::system::boot_ns;

use super::processes::adopt_orphans;
use super::signals::{self, KEYBOARD_SIGNALS};
use crate::terminal::inherited;

/// Linux before 5.9 can't close all descriptors in one call.
const DESCRIPTORS_MAX: c_int = 1 << 14;

pub struct Started {
    pub parent: Pid,
    /// The command becomes a child of the guard when it has ended.
    pub command: Pid,
    /// From this boot time on, the signals of a terminal reach the command.
    pub since_ns: u64,
    /// Each byte is a signal that the parent has got.
    pub parent_signals: UnixStream,
}

pub fn start(words: &[OsString]) -> io::Result<Started> {
    adopt_orphans()?;
    let (to_command, to_guard) = UnixStream::pair()?;
    let (parent_signals, signals_out) = UnixStream::pair()?;
    // `spawn` returns only when the command runs, and the guard must have left the session before. So another thread does that.
    let leaving = std::thread::spawn(move || leave_session(&to_command));
    let mut command = Command::new(&words[0]);
    let handled = signals::list_forwarded();
    // SAFETY: the closure only makes system calls, and allocates nothing.
    unsafe { command.pre_exec(move || fork_command(&to_guard, signals_out.as_raw_fd(), &handled)) };
    let parent = Pid::from_child(&inherited::pass_to(&mut command).args(&words[1..]).spawn()?);
    // This closes `to_guard`, which the closure owns. Otherwise the thread would wait for ever if the parent was killed before its fork.
    drop(command);
    let Forked { command, since_ns } = leaving.join().expect("the thread doesn't panic")?;
    Ok(Started { parent, command, since_ns, parent_signals })
}

/// The command's process, before it runs its program.
struct Forked {
    command: Pid,
    /// The boot time at which the guard has let the command begin.
    since_ns: u64,
}

/// Waits until the command's process exists, moves the guard into a new session, and then lets the command begin.
fn leave_session(mut command: &UnixStream) -> io::Result<Forked> {
    let mut bytes = [0; size_of::<libc::pid_t>()];
    command.read_exact(&mut bytes)?;
    let pid = Pid::from_raw(libc::pid_t::from_ne_bytes(bytes)).expect("the command has sent its id");
    process::setsid().expect("the guard leads no process group");
    let since_ns = boot_ns();
    // If this fails, a signal has ended the command, and the guard gets its status.
    let _ = command.write_all(&[1]);
    Ok(Forked { command: pid, since_ns })
}

/// Runs in the new parent, and returns only in the command's process.
fn fork_command(mut guard: &UnixStream, signals_out: RawFd, handled: &[c_int]) -> io::Result<()> {
    process::set_parent_process_death_signal(Some(Signal::KILL))?;
    // The handlers of the guard must not run in either process.
    // SAFETY: zeros are a valid set of signals, which the calls fill.
    let (all, inherited_mask) = unsafe {
        let mut all: libc::sigset_t = std::mem::zeroed();
        let mut before = all;
        libc::sigfillset(&raw mut all);
        // The parent stops with `tercet lock`, so that both report a signal at the same time.
        for number in [libc::SIGTSTP, libc::SIGTTIN, libc::SIGTTOU] {
            libc::sigdelset(&raw mut all, number);
        }
        libc::sigprocmask(libc::SIG_BLOCK, &raw const all, &raw mut before);
        (all, before)
    };

    // SAFETY: this process has one thread.
    let forked = unsafe { libc::fork() };
    if forked < 0 {
        return Err(io::Error::last_os_error());
    }
    if let Some(command) = Pid::from_raw(forked) {
        wait_as_parent(command, &all, signals_out, handled);
    }

    // Only the command's process gets here. It sends its id, and waits until the guard has left the session.
    process::set_parent_process_death_signal(Some(Signal::KILL))?;
    guard.write_all(&process::getpid().as_raw_nonzero().get().to_ne_bytes())?;
    handled.iter().copied().for_each(signals::restore_default);
    // SAFETY: the set is valid.
    unsafe { libc::sigprocmask(libc::SIG_SETMASK, &raw const inherited_mask, std::ptr::null_mut()) };
    guard.read_exact(&mut [0])
}

/// Ends with the command, and leaves its exit status to the guard.
fn wait_as_parent(command: Pid, blocked: &libc::sigset_t, signals_out: RawFd, handled: &[c_int]) -> ! {
    // SAFETY: only descriptor 0 is used after this.
    unsafe {
        libc::dup2(signals_out, 0);
        if libc::syscall(libc::SYS_close_range, 1, libc::c_uint::MAX, 0) != 0 {
            for descriptor in 1..DESCRIPTORS_MAX {
                libc::close(descriptor);
            }
        }
    }
    // With `NOWAIT`, the command stays a zombie. The guard adopts it when this process ends, and reads its status.
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT | WaitIdOptions::NOHANG;
    while matches!(process::waitid(WaitId::Pid(command), options), Ok(None)) {
        // SAFETY: zeros are a valid value, which the call fills. The written array has one byte.
        unsafe {
            let mut info: libc::siginfo_t = std::mem::zeroed();
            let number = libc::sigwaitinfo(blocked, &raw mut info);
            // `tercet lock` recognizes the signals of the keyboard itself.
            let is_typed = info.si_code == libc::SI_KERNEL && KEYBOARD_SIGNALS.contains(&number);
            if handled.contains(&number) && !is_typed {
                libc::write(0, [number as u8].as_ptr().cast(), 1);
            }
        }
    }
    // SAFETY: this ends the process without running any code of the guard.
    unsafe { libc::_exit(0) }
}
