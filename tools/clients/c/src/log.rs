//! Warnings of the client: on standard error, unless the program takes them.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ffi::{CString, c_char, c_int};
use std::io::Write as _;
use std::mem::MaybeUninit;
use std::ptr;
use std::sync::{Mutex, Once, PoisonError};

/// If more lines wait, the program does not take them.
const LINES_MAX: usize = 1000;

/// `None`: the program doesn't take them.
static LINES: Mutex<Option<VecDeque<String>>> = Mutex::new(None);

thread_local! {
    /// The line that the program has taken last.
    static TAKEN: RefCell<CString> = RefCell::default();
}

/// Call it before any client is opened.
pub fn start() {
    static START: Once = Once::new();
    START.call_once(|| {
        occupy_standard_descriptors();
        tercet_common::send_warnings_to(write);
        // SAFETY: the function has the right type, exists for as long as the program, and doesn't panic. If the system lacks the
        // memory for this, the last lines are lost.
        unsafe { atexit(show_rest) };
    });
}

/// A daemon can have closed its standard input and output. Then a connection would get their numbers, and whatever the program
/// prints. Rust programs do the same when they start.
fn occupy_standard_descriptors() {
    // SAFETY: the calls touch no memory but the path, which ends with a zero.
    unsafe {
        for descriptor in 0..3 {
            // The lowest free number is this one.
            if libc::fcntl(descriptor, libc::F_GETFD) == -1 {
                libc::open(c"/dev/null".as_ptr(), libc::O_RDWR);
            }
        }
    }
}

fn write(line: String) {
    let mut lines = LINES.lock().unwrap_or_else(PoisonError::into_inner);
    match &mut *lines {
        Some(lines) if lines.len() < LINES_MAX => lines.push_back(line),
        _ => show(&line),
    }
}

/// Nobody may read stderr any more. That is no reason to end the program, which may not ignore SIGPIPE.
fn show(line: &str) {
    let mut pipe = MaybeUninit::uninit();
    let mut before = MaybeUninit::uninit();
    let mut pending = MaybeUninit::uninit();
    // SAFETY: each set is initialized before it is read, and only this thread's signals change.
    unsafe {
        libc::sigemptyset(pipe.as_mut_ptr());
        libc::sigaddset(pipe.as_mut_ptr(), libc::SIGPIPE);
        libc::pthread_sigmask(libc::SIG_BLOCK, pipe.as_ptr(), before.as_mut_ptr());
        libc::sigemptyset(pending.as_mut_ptr());
        libc::sigpending(pending.as_mut_ptr());
        let was_pending = libc::sigismember(pending.as_ptr(), libc::SIGPIPE) == 1;
        let _ = writeln!(std::io::stderr(), "tercet: {line}");
        if !was_pending {
            let now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
            libc::sigtimedwait(pipe.as_ptr(), ptr::null_mut(), &raw const now);
        }
        libc::pthread_sigmask(libc::SIG_SETMASK, before.as_ptr(), ptr::null_mut());
    }
}

/// Lines that the program hasn't taken can say that events were lost.
extern "C" fn show_rest() {
    // In a forked child, a thread of the parent can have the lock for ever.
    if let Ok(mut lines) = LINES.try_lock() {
        lines.take().unwrap_or_default().iter().for_each(|line| show(line));
    }
}

#[unsafe(no_mangle)]
extern "C" fn tercet_next_log_line() -> *const c_char {
    start();
    let line = LINES.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert_default().pop_front();
    let Some(line) = line else { return ptr::null() };
    let line = CString::new(line.replace('\0', "\\0")).unwrap_or_default();
    TAKEN
        .try_with(|taken| {
            taken.replace(line);
            taken.borrow().as_ptr()
        })
        .unwrap_or(ptr::null())
}

// SAFETY: the signature is that of POSIX.
unsafe extern "C" {
    fn atexit(hook: extern "C" fn()) -> c_int;
}
