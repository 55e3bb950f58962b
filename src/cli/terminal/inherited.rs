//! Records which standard streams were closed, and whether SIGPIPE and SIGXFSZ were ignored, when this process started.
//!
//! A consumer must not print its events to a closed stdout, and `tercet lock` must pass the caller's state on to its command. In `main`
//! it is too late to look: Rust's runtime has opened /dev/null in place of closed streams, and ignores SIGPIPE. So a function in
//! `.init_array` records the state earlier, in static variables.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

/// For stdin, stdout and stderr.
static WAS_CLOSED: [AtomicBool; 3] = [const { AtomicBool::new(false) }; 3];
/// This process changes the action of these signals, even if they were ignored.
const WRITE_SIGNALS: [libc::c_int; 2] = [libc::SIGPIPE, libc::SIGXFSZ];
static WAS_IGNORED: [AtomicBool; 2] = [const { AtomicBool::new(false) }; 2];

/// Runs before Rust's start.
// SAFETY: the C library calls the functions of this section, which can have no arguments. This one makes only system calls.
#[used]
#[unsafe(link_section = ".init_array")]
static RECORD: extern "C" fn() = record;

extern "C" fn record() {
    for (descriptor, was_closed) in (0..).zip(&WAS_CLOSED) {
        // SAFETY: this request takes no memory, and changes nothing.
        was_closed.store(unsafe { libc::fcntl(descriptor, libc::F_GETFD) } < 0, Ordering::Relaxed);
    }
    for (number, was_ignored) in WRITE_SIGNALS.into_iter().zip(&WAS_IGNORED) {
        // SAFETY: zeros are a valid action. Without a new one, the call only fills it.
        let action = unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            libc::sigaction(number, std::ptr::null(), &raw mut action);
            action
        };
        was_ignored.store(action.sa_sigaction == libc::SIG_IGN, Ordering::Relaxed);
    }
}

/// Whether stdout was closed when the program started, as by `>&-`.
pub fn was_stdout_closed() -> bool {
    WAS_CLOSED[libc::STDOUT_FILENO as usize].load(Ordering::Relaxed)
}

/// Lets a command start as if the caller of this process had started it.
pub fn pass_to(command: &mut Command) -> &mut Command {
    // SAFETY: the closure only makes system calls, in the new process. There, nothing else owns the standard streams.
    unsafe {
        command.pre_exec(|| {
            for (descriptor, was_closed) in (0..).zip(&WAS_CLOSED) {
                if was_closed.load(Ordering::Relaxed) {
                    libc::close(descriptor);
                }
            }
            for (number, was_ignored) in WRITE_SIGNALS.into_iter().zip(&WAS_IGNORED) {
                if was_ignored.load(Ordering::Relaxed) {
                    libc::signal(number, libc::SIG_IGN);
                }
            }
            Ok(())
        })
    }
}
