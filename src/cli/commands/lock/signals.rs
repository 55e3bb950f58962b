//! The signals that `tercet lock` gets, and passes on to its command.
//!
//! If such a signal simply ended `tercet lock`, the command would lose the lock during its cleanup. So this file installs handlers, and
//! sends each signal as an `Order` to the guard, the child process that supervises the command. The guard decides whether the command
//! still needs the signal.

use std::ffi::c_int;
use std::io::{self, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use libc::{SIGALRM, SIGHUP, SIGINT, SIGIO, SIGPROF, SIGPWR, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGVTALRM};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithOrigin;
use signal_hook::low_level::siginfo::Cause;
use tercet_client::system::boot_ns;

use super::messages::{Order, send};
use crate::terminal::interrupt::{Interrupt, without_ignored};
use crate::terminal::output::finish_stderr;

/// These signals ask the command to end.
pub const STOP_SIGNALS: [c_int; 4] = [SIGHUP, SIGINT, SIGQUIT, SIGTERM];
pub const KEYBOARD_SIGNALS: [c_int; 2] = [SIGINT, SIGQUIT];

/// The signals that would end a process, except those that report its own faults.
pub fn list_forwarded() -> Vec<c_int> {
    let mut signals = vec![SIGUSR1, SIGUSR2, SIGALRM, SIGVTALRM, SIGPROF, SIGIO, SIGPWR, libc::SIGXCPU];
    signals.extend(STOP_SIGNALS);
    signals.extend(libc::SIGRTMIN()..=libc::SIGRTMAX());
    without_ignored(&signals)
}

/// Handles these signals, and returns each arrival. The iterators of `signal_hook` drop a part of a burst.
pub fn receive_each(numbers: Vec<c_int>) -> io::Result<impl Iterator<Item = c_int>> {
    let (reader, writer) = io::pipe()?;
    let writer = Arc::new(writer);
    for number in numbers {
        let writer = Arc::clone(&writer);
        // SAFETY: the handler makes one system call, and allocates nothing.
        unsafe { signal_hook::low_level::register(number, move || drop((&*writer).write(&[number as u8])))? };
    }
    Ok(read_numbers(reader))
}

/// Each byte is a signal.
pub fn read_numbers(source: impl Read) -> impl Iterator<Item = c_int> {
    BufReader::new(source).bytes().map_while(Result::ok).map(c_int::from)
}

/// The signals that this process has received so far. Clones share them.
#[derive(Clone, Default)]
pub struct Received {
    /// Any signal ends the wait for the lock.
    pub interrupt: Interrupt,
    /// SIGHUP, SIGQUIT or SIGTERM has arrived.
    has_stop: Arc<AtomicBool>,
    /// SIGINT has arrived since the last call of `take_sigint`.
    has_sigint: Arc<AtomicBool>,
    /// The first signal that must end this process if the command has not begun.
    fatal: Arc<OnceLock<c_int>>,
}

impl Received {
    /// From now on, each signal becomes an order for the guard.
    pub fn pass_on(guard: UnixStream) -> io::Result<Self> {
        let received = Self::default();
        let passed = list_forwarded();
        let (of_keyboard, others): (Vec<c_int>, _) =
            passed.iter().partition(|it| KEYBOARD_SIGNALS.contains(it));
        let mut of_keyboard = SignalsInfo::<WithOrigin>::new(of_keyboard)?;
        let others = receive_each(others)?;

        // The handler sets these flags, because the command can end before the thread runs.
        for number in passed.into_iter().filter(|number| STOP_SIGNALS.contains(number)) {
            let flag = if number == SIGINT { &received.has_sigint } else { &received.has_stop };
            signal_hook::flag::register(number, Arc::clone(flag))?;
        }

        let shared = received.clone();
        let socket = guard.try_clone()?;
        std::thread::spawn(move || others.for_each(|number| shared.report(number, false, &socket)));
        let shared = received.clone();
        std::thread::spawn(move || {
            for origin in of_keyboard.forever() {
                shared.report(origin.signal, origin.cause == Cause::Kernel, &guard);
            }
        });
        Ok(received)
    }

    /// Records a signal, and sends it to the guard. `is_typed`: the signal comes from the keyboard, so its sender is the kernel.
    fn report(&self, number: c_int, is_typed: bool, guard: &UnixStream) {
        if is_typed || !matches!(number, SIGHUP | SIGINT | SIGTERM) {
            self.fatal.get_or_init(|| number);
        }
        self.interrupt.set();
        send(guard, Order::Signal { number, typed_ns: is_typed.then(boot_ns) });
    }

    /// Whether SIGINT has arrived since the last call.
    pub fn take_sigint(&self) -> bool {
        self.has_sigint.swap(false, Ordering::SeqCst)
    }

    pub fn has_stop(&self) -> bool {
        self.has_sigint.load(Ordering::SeqCst) || self.has_stop.load(Ordering::SeqCst)
    }

    /// Ends this process by the signal that it has received, for use before the user's command has begun. If a program has sent SIGHUP,
    /// SIGINT or SIGTERM, this returns instead, so that the caller can exit with `INTERRUPTED`.
    pub fn end_if_fatal(&self) {
        if let Some(number) = self.fatal.get() {
            end_by(*number);
        }
    }
}

/// Lets this signal kill the process. An exit code is not enough: after Ctrl-C, a shell continues its script unless the program has died of
/// SIGINT. This returns only in process 1 of a container.
pub fn end_by(number: c_int) {
    finish_stderr();
    restore_default(number);
    let _ = signal_hook::low_level::raise(number);
}

pub fn restore_default(number: c_int) {
    // SAFETY: this installs no handler.
    unsafe { libc::signal(number, libc::SIG_DFL) };
}
