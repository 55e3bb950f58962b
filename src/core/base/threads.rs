//! Starts the library's threads inside the programs of users, without taking signals away from these programs.

use std::io;
use std::mem::MaybeUninit;
use std::thread::{Builder, JoinHandle};

use libc::{SIGABRT, SIGBUS, SIGFPE, SIGILL, SIGSEGV, SIGSYS, SIGTRAP};

/// Starts a thread that takes none of the program's signals. Otherwise SIGTERM would end a program that has blocked it, to
/// wait for it with `sigwait`.
///
/// # Errors
/// The system refuses another thread.
pub fn spawn_without_signals<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    let builder = Builder::new().name(name.to_owned());
    let mut blocked = MaybeUninit::uninit();
    let mut before = MaybeUninit::uninit();
    // SAFETY: `sigfillset` and `pthread_sigmask` fill the two sets. With these arguments, none of the calls can fail.
    unsafe {
        libc::sigfillset(blocked.as_mut_ptr());
        // These come from the thread itself, and the program's handler of crashes must get them.
        for fault in [SIGABRT, SIGBUS, SIGFPE, SIGILL, SIGSEGV, SIGSYS, SIGTRAP] {
            libc::sigdelset(blocked.as_mut_ptr(), fault);
        }
        libc::pthread_sigmask(libc::SIG_SETMASK, blocked.as_ptr(), before.as_mut_ptr());
    }
    // The new thread inherits the mask, so no signal reaches it before its first line.
    let started = builder.spawn(work);
    // SAFETY: the first call has filled `before`.
    unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, before.as_ptr(), std::ptr::null_mut()) };
    started
}
