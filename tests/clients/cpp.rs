//! Builds the drivers in C and C++.

use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;

use crate::files::root;
use crate::install::{build, installed, target};

pub fn start() -> Command {
    static DRIVER: LazyLock<PathBuf> = LazyLock::new(|| compile("c++", "-std=c++17", "driver.cpp"));
    Command::new(&*DRIVER)
}

/// `source` is a path below `tests/clients`.
pub fn compile(compiler: &str, standard: &str, source: &str) -> PathBuf {
    let installed = installed();
    let driver = target().join(format!("driver-{compiler}"));
    let mut compiler = Command::new(compiler);
    compiler.args([standard, "-Wall", "-Wextra", "-Wpedantic", "-Wshadow", "-Werror", "-o"]);
    compiler.arg(&driver).arg(root().join("tests/clients").join(source));
    compiler.arg("-I").arg(installed.join("include")).arg("-L").arg(installed.join("lib"));
    build(compiler.arg("-ltercet").arg(format!("-Wl,-rpath,{}", installed.join("lib").display())));
    driver
}
