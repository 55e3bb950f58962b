//! At the end of the process, waits for the threads of publishers, and warns on stderr of events or positions that the cluster has not
//! acknowledged. It sends nothing itself.
//!
//! Usually the program drops its publishers and consumers, which wait and log what is left. But `std::process::exit` drops
//! nothing, and the end of `main` drops no `static`, and nothing that belongs to another thread. So the C library calls a function at
//! the end of the process, after the destructors of C++ programs. After a signal that kills the process, nobody can say anything.
//!
//! Clients add their work to a static list with [`register`]. Before the process prints a warning, it begins to ignore SIGPIPE.

use std::hint::black_box;
use std::io::Write;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use super::system::process::{Process, lock_unless_forked};

static CLIENTS: Mutex<Vec<Client>> = Mutex::new(Vec::new());

/// The C library calls the functions of this section in reverse order, so this one is among the last.
#[used]
// SAFETY: the section consists of pointers to functions without arguments. This one doesn't panic.
#[unsafe(link_section = ".fini_array.00101")]
static AT_EXIT: extern "C" fn() = report_at_exit;

/// The work of a client that the cluster has not acknowledged.
pub(super) trait Unacknowledged: Send + Sync + 'static {
    /// What to say if the client ends now. `None`: nothing is left. It must not wait, because another thread can be using the client.
    fn describe(&self) -> Option<String>;

    /// Gives the client's thread time for work that would be lost. All clients count their time from `started`.
    fn wait(&self, _started: Instant) {}
}

struct Client {
    process: Process,
    work: Weak<dyn Unacknowledged>,
}

/// Reports this work at the end of the process, unless it was dropped before.
pub(super) fn register<T: Unacknowledged>(work: &Arc<T>) {
    // Without a use, the linker would leave it out of programs with the static library.
    black_box(&AT_EXIT);
    if let Some(mut clients) = lock_unless_forked(&CLIENTS) {
        clients.retain(|client| client.work.strong_count() > 0);
        clients.push(Client { process: Process::current(), work: Arc::<T>::downgrade(work) });
    }
}

fn list_own() -> Vec<Arc<dyn Unacknowledged>> {
    let Some(clients) = lock_unless_forked(&CLIENTS) else { return Vec::new() };
    clients
        .iter()
        .filter(|client| client.process.is_current())
        .filter_map(|client| client.work.upgrade())
        .collect()
}

/// A line for each client of this process that has unacknowledged work.
fn describe_all() -> Vec<String> {
    list_own().iter().filter_map(|work| work.describe()).collect()
}

/// For a program that reports the unacknowledged work by itself, just before its end. The exit handler then prints nothing.
#[doc(hidden)]
pub fn take_unacknowledged() -> Vec<String> {
    let texts = describe_all();
    if let Some(mut clients) = lock_unless_forked(&CLIENTS) {
        clients.clear();
    }
    texts
}

/// For a process that is about to end without exit handlers, such as a worker of Python's `multiprocessing`.
///
/// Waits for the threads of its clients, and reports what is left.
pub fn wait_for_clients() {
    let deadline = Instant::now() + Duration::from_secs(1);
    while !describe_all().is_empty() && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(1));
    }
    report_at_exit();
}

/// Uses no `tracing`, because the subscriber can have ended already.
extern "C" fn report_at_exit() {
    let started = Instant::now();
    list_own().iter().for_each(|work| work.wait(started));
    for text in describe_all() {
        // Perhaps nobody reads stderr. A C program may not ignore this signal, which would change its exit status.
        // SAFETY: the arguments are valid on Linux, and the process ends anyway.
        unsafe { libc::signal(libc::SIGPIPE, libc::SIG_IGN) };
        let _ = writeln!(std::io::stderr(), "tercet: {text}; call `flush` before the program ends");
    }
}
