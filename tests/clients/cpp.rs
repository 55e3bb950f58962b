//! Builds the driver in C++.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use crate::files::root;
use crate::install::{build, installed, target};

pub fn start() -> Command {
    static DRIVER: LazyLock<PathBuf> = LazyLock::new(|| compile(installed()));
    Command::new(&*DRIVER)
}

fn compile(installed: &Path) -> PathBuf {
    let driver = target().join("driver");
    let mut compiler = Command::new("c++");
    compiler.args(["-std=c++17", "-Wall", "-Wextra", "-Wpedantic", "-Wshadow", "-Werror", "-o"]);
    compiler.arg(&driver).arg(root().join("tests/clients/driver.cpp"));
    compiler.arg("-I").arg(installed.join("include")).arg("-L").arg(installed.join("lib"));
    build(compiler.arg("-ltercet").arg(format!("-Wl,-rpath,{}", installed.join("lib").display())));
    driver
}
