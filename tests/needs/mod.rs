//! What tests need from the machine. A test that lacks something fails, unless the reason is in [`Skip`].

#![allow(dead_code, reason = "each test program uses its own part")]

use std::fmt::Display;
use std::io::Write;

/// The only reasons to skip a test. Installing a package removes none of them.
#[derive(Clone, Copy, Debug)]
pub enum Skip {
    /// The system refuses to mount, to trace, to create a namespace or to change an owner. That needs root, or more than a
    /// container may do. With these permissions, the test fails instead.
    NotPermitted,
    /// The kernel has no switch for the fault.
    KernelLacksFault,
    /// The machine has only one core.
    OneCore,
    /// Counts of instructions hold for one version of the compiler and one kind of processor.
    OtherCompiler,
    /// No package has Apache's client, so a variable must name it.
    NoKafkaForJava,
}

/// Whether this process has `CAP_SYS_ADMIN` on the machine, and not only in a user namespace.
fn has_all_permissions() -> bool {
    const CAP_SYS_ADMIN: u64 = 1 << 21;
    let read = |file| std::fs::read_to_string(file).unwrap_or_default();
    let status = read("/proc/self/status");
    let capabilities =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("CapEff:\t")?, 16).ok());
    capabilities.is_some_and(|set| set & CAP_SYS_ADMIN != 0)
        && read("/proc/self/uid_map").contains(&u32::MAX.to_string())
}

/// Reports that the rest of this test does not run.
#[track_caller]
pub fn skip(reason: Skip, details: impl Display) {
    let is_failure = matches!(reason, Skip::NotPermitted) && has_all_permissions();
    assert!(!is_failure, "this process has all permissions, so this is a failure: {details}");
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
