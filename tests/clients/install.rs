//! Installs a debug build of the client for C and C++, as users do.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use crate::files::root;
use crate::needs::require;

/// Runs a command of a build, and returns what it prints.
#[track_caller]
pub fn build(command: &mut Command) -> String {
    // Dependencies that use these variables would be compiled again.
    for (name, _) in std::env::vars_os() {
        let is_cargo = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
        if name.to_str().is_some_and(is_cargo) {
            command.env_remove(name);
        }
    }
    let output = command.output().expect("it starts");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{command:?}:\n{text}{}", String::from_utf8_lossy(&output.stderr));
    text
}

/// Where cargo has put this test. Most dependencies are compiled there already.
pub fn cargo_dir() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).parent().expect("the directory of cargo").to_owned()
}

/// What CMake needs to use cargo like this test.
pub fn cargo_settings() -> [String; 3] {
    [
        "-DCMAKE_BUILD_TYPE=Debug".to_owned(),
        format!("-DCARGO={}", env!("CARGO")),
        format!("-DTERCET_CARGO_DIR={}", cargo_dir().display()),
    ]
}

pub fn target() -> PathBuf {
    root().join("target/clients")
}

/// The directory with `include` and `lib`.
pub fn installed() -> &'static Path {
    static INSTALLED: LazyLock<PathBuf> = LazyLock::new(install);
    require(&["c++", "cmake", "pkg-config"]);
    &INSTALLED
}

fn install() -> PathBuf {
    let build_dir = target().join("cmake");
    let installed = target().join("installed");
    let source = root().join("tools/clients/c");
    build(Command::new("cmake").arg("-S").arg(source).arg("-B").arg(&build_dir).args(cargo_settings()));
    build(Command::new("cmake").arg("--build").arg(&build_dir));
    build(Command::new("cmake").arg("--install").arg(&build_dir).arg("--prefix").arg(&installed));
    installed
}
