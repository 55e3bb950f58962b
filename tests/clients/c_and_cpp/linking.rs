//! The installed files fit into the programs and systems of users.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::files::root;
use crate::install::{build, installed};

/// Runs a script with the installed library, and returns what it prints.
#[track_caller]
fn run_script(dir: &Path, script: &str) -> String {
    let mut shell = Command::new("sh");
    shell.args(["-ec", script]).current_dir(dir).env("SOURCE", root().join("tools/clients/c"));
    build(shell.env("PKG_CONFIG_PATH", installed().join("lib/pkgconfig")))
}

/// The second library is made like ours, because no call of ours is known to panic.
#[test]
fn static_library_has_only_its_own_names() {
    const PROGRAM: &str = "#include <errno.h>\n#include <math.h>\n#include <tercet.h>\n#include \"second.h\"
        int main(int count, char **arguments) {
          tercet_cluster *cluster;
          if (tercet_cluster_new(arguments[0], &cluster) != TERCET_BAD_INPUT || tercet_catch_panic() != 1) return 1;
          errno = 0;
          return isnan(sqrt(-count)) && errno == EDOM ? 0 : 2;
        }";
    const SECOND: &str = "#[unsafe(no_mangle)]
        extern \"C\" fn tercet_catch_panic() -> i32 { std::panic::catch_unwind(|| panic!()).is_err().into() }";
    let dir = tempfile::tempdir().expect("a temporary directory");
    for (name, text) in
        [("main.c", PROGRAM), ("second.rs", SECOND), ("second.h", "int tercet_catch_panic(void);\n")]
    {
        fs::write(dir.path().join(name), text).expect("a writable directory");
    }
    let names = run_script(
        dir.path(),
        "rustc --edition 2024 --crate-type staticlib second.rs
         cmake -Dheader=second.h -Dinput=libsecond.a -Doutput=second.a -Dld=ld -Dobjcopy=objcopy -Dar=ar \
           -P $SOURCE/cmake/join-objects.cmake
         library=$(pkg-config --variable=libdir tercet)/libtercet.a
         cc main.c second.a -static $(pkg-config --static --cflags --libs tercet) && ./a.out
         cc main.c second.a $(pkg-config --cflags tercet) $library -lm && ./a.out
         nm --defined-only --extern-only --format=just-symbols $library",
    );
    let exported = run_script(
        dir.path(),
        "nm --dynamic --defined-only --format=just-symbols $(pkg-config --variable=libdir tercet)/libtercet.so",
    );
    assert!(names == exported && names.lines().all(|name| name.starts_with("tercet_")), "{names}");
}

#[test]
fn attributes_are_a_range() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let program = "#include <ranges>\n#include <tercet.hpp>\nstatic_assert(std::ranges::forward_range<tercet::attributes>);";
    fs::write(dir.path().join("range.cpp"), program).expect("a writable directory");
    run_script(
        dir.path(),
        "c++ -std=c++20 -Wall -Wextra -Werror -fsyntax-only range.cpp $(pkg-config --cflags tercet)",
    );
}

#[test]
fn directories_can_be_absolute() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let flags = run_script(
        dir.path(),
        "cmake -S $SOURCE -B . -DCMAKE_INSTALL_PREFIX=/opt/t -DCMAKE_INSTALL_LIBDIR=/opt/libraries >&2
         PKG_CONFIG_PATH=. pkg-config --cflags --libs tercet",
    );
    assert_eq!(flags.trim(), "-I/opt/t/include -L/opt/libraries -ltercet");
}

#[test]
fn library_keeps_its_first_soname() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let project = "cmake_minimum_required(VERSION 3.18)\nproject(old C)\nfind_package(tercet 0.3 REQUIRED)\n";
    fs::write(dir.path().join("CMakeLists.txt"), project).expect("a writable directory");
    let headers = run_script(
        dir.path(),
        "cmake -S . -B build -DCMAKE_PREFIX_PATH=$(pkg-config --variable=prefix tercet) >&2
         objdump -p $(pkg-config --variable=libdir tercet)/libtercet.so.0.3",
    );
    let soname = headers.lines().find_map(|line| line.trim().strip_prefix("SONAME"));
    assert_eq!(soname.map(str::trim), Some("libtercet.so.0.3"));
}
