//! Errors and panics become numbers. Their text stays with the thread.

use std::any::Any;
use std::cell::RefCell;
use std::ffi::{CStr, CString, c_char, c_int};
use std::panic::{AssertUnwindSafe, catch_unwind};

use client::{Error, ErrorKind};

#[derive(Default)]
struct Last {
    text: CString,
    is_temporary: bool,
}

thread_local! {
    static LAST: RefCell<Last> = RefCell::default();
}

/// Runs the body of a C function. Neither an error nor a panic leaves it.
pub fn guard(body: impl FnOnce() -> Result<c_int, Error>) -> c_int {
    match catch_unwind(AssertUnwindSafe(body)) {
        Ok(Ok(result)) => result,
        Ok(Err(error)) => fail(error.kind(), error.is_temporary(), &error.to_string()),
        Err(panic) => {
            let text = format!("a bug in the Tercet client: {}; please report it", panic_text(&*panic));
            fail(ErrorKind::System, false, &text)
        }
    }
}

fn fail(kind: ErrorKind, is_temporary: bool, text: &str) -> c_int {
    let text = CString::new(text.replace('\0', "\\0")).unwrap_or_default();
    // A destructor that runs at the end of a thread gets no text.
    let _ = LAST.try_with(|last| last.replace(Last { text, is_temporary }));
    -(kind as c_int)
}

fn panic_text(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("unknown")
}

pub fn bad_input(text: impl Into<String>) -> Error {
    Error::BadName(text.into())
}

/// The error for a text that isn't UTF-8.
pub fn bad_text() -> Error {
    bad_input("a name, a topic or another text is not UTF-8, or has no valid size")
}

#[unsafe(no_mangle)]
extern "C" fn tercet_error_text() -> *const c_char {
    // The text doesn't move when `LAST` is borrowed again.
    LAST.try_with(|last| last.borrow().text.as_ptr()).unwrap_or(c"".as_ptr())
}

#[unsafe(no_mangle)]
extern "C" fn tercet_error_is_temporary() -> c_int {
    LAST.try_with(|last| c_int::from(last.borrow().is_temporary)).unwrap_or(0)
}

#[unsafe(no_mangle)]
extern "C" fn tercet_version() -> *const c_char {
    const VERSION: &CStr =
        match CStr::from_bytes_with_nul(concat!(env!("CARGO_PKG_VERSION"), "\0").as_bytes()) {
            Ok(version) => version,
            Err(_) => c"",
        };
    VERSION.as_ptr()
}
