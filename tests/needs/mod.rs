//! What tests need from the machine. A test that lacks something fails, unless the reason is in [`Skip`].

#![allow(dead_code, reason = "each test program uses its own part")]

use std::fmt::Display;
use std::io::Write;

/// The only reasons to skip a test. Installing a package removes none of them.
#[derive(Clone, Copy, Debug)]
pub enum Skip {
    /// The system refuses to mount, to trace, to create a namespace or to change an owner. That needs root, or more than a
    /// container may do.
    NotPermitted,
    /// The kernel has no switch for the fault.
    KernelLacksFault,
    /// The machine has only one core.
    OneCore,
    /// Counts of instructions hold for one version of the compiler and one kind of processor.
    OtherCompiler,
}

/// Reports that the rest of this test does not run.
pub fn skip(reason: Skip, details: impl Display) {
    let thread = std::thread::current();
    let line = format!("skipped {} ({reason:?}): {details}\n", thread.name().unwrap_or("a test"));
    // The test runner would hide the output of `eprintln!`.
    let _ = std::io::stderr().write_all(line.as_bytes());
}

/// Fails unless all these programs are installed.
#[track_caller]
pub fn require(programs: &[&str]) {
    let path = std::env::var_os("PATH").unwrap_or_default();
    for program in programs {
        let is_installed = std::env::split_paths(&path).any(|dir| dir.join(program).is_file());
        assert!(is_installed, "this test needs the program `{program}`; install it, or run .ci/run as root");
    }
}
