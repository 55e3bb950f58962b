//! The signals that `tercet lock` gets, and passes on to its command.
//!
//! Users also signal the child of `tercet lock`, or the parent of the command. Those two processes relay each signal to `tercet lock`.

use std::collections::HashMap;
use std::ffi::c_int;
use std::io;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use libc::{SIGALRM, SIGHUP, SIGINT, SIGIO, SIGPROF, SIGPWR, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGVTALRM};
use rustix::process::getppid;
use signal_hook::iterator::exfiltrator::WithOrigin;
use signal_hook::iterator::{Signals, SignalsInfo};
use signal_hook::low_level::siginfo::Cause;

use super::messages::{Order, Stop, send};
use super::processes::send_to_all;
use crate::cli::terminal::interrupt::{Interrupt, without_ignored};
use crate::cli::terminal::output::flush_stderr;
use crate::client::system::boot_ns;

/// These ask the command to end.
pub const STOP_SIGNALS: [c_int; 4] = [SIGHUP, SIGINT, SIGQUIT, SIGTERM];

/// A signal for several processes arrives directly, and by a relay within this time.
const RELAY_TIME: Duration = Duration::from_millis(250);

/// The signals that would end a process, except those that report its own faults.
pub fn list_passed() -> Vec<c_int> {
    let mut signals = vec![SIGUSR1, SIGUSR2, SIGALRM, SIGVTALRM, SIGPROF, SIGIO, SIGPWR];
    signals.extend(STOP_SIGNALS);
    signals.extend(libc::SIGRTMIN()..=libc::SIGRTMAX());
    without_ignored(&signals)
}

/// For the guard, which these signals must not end.
pub fn relay_to_parent() -> io::Result<()> {
    let mut signals = Signals::new(list_passed())?;
    let parent = getppid();
    std::thread::spawn(move || {
        for number in signals.forever().take_while(|_| getppid() == parent) {
            send_to_all(parent.iter(), number);
        }
    });
    Ok(())
}

struct Arrival {
    time: Instant,
    is_relayed: bool,
}

impl Arrival {
    fn repeats(&self, earlier: &Self) -> bool {
        self.is_relayed != earlier.is_relayed && self.time - earlier.time < RELAY_TIME
    }
}

/// What this process has received so far.
#[derive(Clone, Default)]
pub struct Received {
    /// Any signal ends the wait for the lock.
    pub interrupt: Interrupt,
    pub guard_id: Arc<OnceLock<u32>>,
    has_stop: Arc<AtomicBool>,
    has_sigint: Arc<AtomicBool>,
    first_stop: Arc<OnceLock<Stop>>,
    fatal: Arc<OnceLock<c_int>>,
}

impl Received {
    /// From now on, each signal becomes an order for the guard.
    pub fn pass_on(guard: UnixStream) -> io::Result<Self> {
        let received = Self::default();
        let passed = list_passed();
        let mut signals = SignalsInfo::<WithOrigin>::new(&passed)?;
        // The handler sets these flags, because the command can end before the thread runs.
        for number in passed.into_iter().filter(|number| STOP_SIGNALS.contains(number)) {
            let flag = if number == SIGINT { &received.has_sigint } else { &received.has_stop };
            signal_hook::flag::register(number, Arc::clone(flag))?;
        }
        let shared = received.clone();
        std::thread::spawn(move || {
            let mut last_passed = HashMap::new();
            for origin in signals.forever() {
                let number = origin.signal;
                let is_relayed =
                    origin.process.is_some_and(|sender| shared.guard_id.get() == Some(&(sender.pid as u32)));
                let arrival = Arrival { time: Instant::now(), is_relayed };
                if last_passed.get(&number).is_some_and(|earlier| arrival.repeats(earlier)) {
                    continue;
                }
                last_passed.insert(number, arrival);
                let is_typed = origin.cause == Cause::Kernel && matches!(number, SIGINT | SIGQUIT);
                if is_typed || !matches!(number, SIGHUP | SIGINT | SIGTERM) {
                    shared.fatal.get_or_init(|| number);
                }
                if STOP_SIGNALS.contains(&number) {
                    shared.first_stop.get_or_init(|| if is_typed { Stop::Typed } else { Stop::Other });
                }
                shared.interrupt.set();
                send(&guard, Order::Signal { number, typed_ns: is_typed.then(boot_ns) });
            }
        });
        Ok(received)
    }

    pub fn has_sigint(&self) -> bool {
        self.has_sigint.load(Ordering::SeqCst)
    }

    pub fn stop(&self) -> Stop {
        if !self.has_sigint() && !self.has_stop.load(Ordering::SeqCst) {
            return Stop::None;
        }
        // Only the thread learns the sender, and the same handler has woken it.
        *self.first_stop.wait()
    }

    /// For a command that has not begun. SIGHUP, SIGINT and SIGTERM from a program give the exit code of each interrupted command.
    /// Ctrl-C and all other signals end this process.
    pub fn end_if_fatal(&self) {
        if let Some(number) = self.fatal.get() {
            end_by(*number);
        }
    }
}

/// After Ctrl-C, a shell continues its script unless the program has died of SIGINT. This returns only in process 1 of a container.
pub fn end_by(number: c_int) {
    flush_stderr();
    restore_default(number);
    let _ = signal_hook::low_level::raise(number);
}

pub fn restore_default(number: c_int) {
    // SAFETY: this installs no handler.
    unsafe { libc::signal(number, libc::SIG_DFL) };
}

#[cfg(test)]
mod tests {
    use super::{Arrival, Instant, RELAY_TIME};

    #[test]
    fn only_another_route_repeats_a_signal() {
        let time = Instant::now();
        let [direct, relayed] = [false, true].map(|is_relayed| Arrival { time, is_relayed });
        assert!(relayed.repeats(&direct) && direct.repeats(&relayed));
        assert!(!relayed.repeats(&relayed) && !direct.repeats(&direct));
        assert!(!Arrival { time: time + RELAY_TIME, is_relayed: true }.repeats(&direct));
    }
}
