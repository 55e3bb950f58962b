//! Events that only this process has for sure. A program that ends with such events says so on stderr.
//!
//! Usually the program drops its publishers, which wait a little and log what is left. But `std::process::exit` drops nothing, and the
//! end of `main` drops no `static`, and nothing that belongs to another thread. So the C library calls a function at the end of the
//! process, after the destructors of C++ programs. After a signal that kills the process, nobody can say anything.

use std::hint::black_box;
use std::io::Write;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use crate::base::ids::Sequence;
use crate::client::system::process::{Process, lock_unless_forked};

static PUBLISHERS: Mutex<Vec<Weak<Counts>>> = Mutex::new(Vec::new());

/// The C library calls the functions of this section in reverse order, so this one is among the last.
#[used]
// SAFETY: the section consists of pointers to functions without arguments. This one doesn't panic.
#[unsafe(link_section = ".fini_array.00101")]
static AT_EXIT: extern "C" fn() = report_at_exit;

/// The unacknowledged events of a publisher.
pub(super) struct Pending(Arc<Counts>);

struct Counts {
    name: String,
    process: Process,
    count: AtomicUsize,
    first: AtomicU64,
}

impl Pending {
    pub(super) fn new(name: &str) -> Self {
        // Without a use, the linker would leave it out of programs with the static library.
        black_box(&AT_EXIT);
        let (process, count, first) = (Process::current(), AtomicUsize::new(0), AtomicU64::new(0));
        let counts = Arc::new(Counts { name: name.to_owned(), process, count, first });
        if let Some(mut publishers) = lock_unless_forked(&PUBLISHERS) {
            publishers.retain(|known| known.strong_count() > 0);
            publishers.push(Arc::downgrade(&counts));
        }
        Self(counts)
    }

    /// Costs two stores, because it runs for each event.
    pub(super) fn set(&self, count: usize, first: Sequence) {
        self.0.first.store(first.0, Ordering::Relaxed);
        self.0.count.store(count, Ordering::Relaxed);
    }

    /// What to say if the publisher ends now. `None`: every event is acknowledged.
    pub(super) fn describe(&self) -> Option<String> {
        self.0.describe()
    }
}

impl Counts {
    fn describe(&self) -> Option<String> {
        let (count, first) = (self.count.load(Ordering::Relaxed), self.first.load(Ordering::Relaxed));
        let events = match count {
            0 => return None,
            1 => format!("event {first} was not acknowledged, and is lost unless it was already written"),
            _ => format!(
                "{count} events from sequence {first} on were not acknowledged, and are lost unless they were already written"
            ),
        };
        Some(format!("publisher '{}' has ended, but {events}", self.name))
    }
}

/// A line for each publisher of this process that has unacknowledged events.
fn describe_all() -> Vec<String> {
    let Some(publishers) = lock_unless_forked(&PUBLISHERS) else { return Vec::new() };
    let own = publishers.iter().filter_map(Weak::upgrade).filter(|counts| counts.process.is_current());
    own.filter_map(|counts| counts.describe()).collect()
}

/// For a process that is about to end without exit handlers, such as a worker of Python's `multiprocessing`.
///
/// Gives the threads of its publishers up to a second, and reports what is left.
pub fn wait_for_publishers() {
    let deadline = Instant::now() + Duration::from_secs(1);
    while !describe_all().is_empty() && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(1));
    }
    report_at_exit();
}

/// Uses no `tracing`, because the subscriber can have ended already.
extern "C" fn report_at_exit() {
    for text in describe_all() {
        // Perhaps nobody reads stderr. A C program may not ignore this signal, which would change its exit status.
        // SAFETY: the arguments are valid on Linux, and the process ends anyway.
        unsafe { libc::signal(libc::SIGPIPE, libc::SIG_IGN) };
        let _ = writeln!(std::io::stderr(), "tercet: {text}; call `flush` before the program ends");
    }
}
