//! Installs a debug build of the Python package, as users do.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use crate::files::{files, root};
use crate::install::{build, cargo_dir, target};
use crate::needs::require;

/// Prints the version, if the package supports it and virtual environments work.
const CHECK: &str = "import ensurepip, sys, venv; sys.version_info >= (3, 11) and print(sys.version)";

/// The driver.
pub fn start() -> Command {
    program(&root().join("tests/clients/driver.py"))
}

/// A program with the package.
pub fn program(file: &Path) -> Command {
    static PYTHON: LazyLock<PathBuf> = LazyLock::new(|| {
        let output = Command::new("python3").args(["-c", CHECK]).output().expect("python3 starts");
        let version = String::from_utf8(output.stdout).expect("UTF-8");
        assert!(!version.is_empty(), "this test needs Python 3.11 or newer, with the module venv");
        install(&version)
    });
    require(&["python3"]);
    let mut command = Command::new(&*PYTHON);
    command.arg(file);
    command
}

/// Changes with everything that the package is built from.
fn fingerprint(version: &str) -> String {
    let mut hasher = DefaultHasher::new();
    version.hash(&mut hasher);
    for extension in ["rs", "toml", "lock", "py", "pyi"] {
        for path in ["Cargo.toml", "src", "tools/clients"] {
            let mut sources = files(&root().join(path), extension);
            sources.sort_by(|one, other| one.path.cmp(&other.path));
            sources.iter().for_each(|source| (&source.path, &source.text).hash(&mut hasher));
        }
    }
    hasher.finish().to_string()
}

/// Installs the package into a virtual environment, unless nothing has changed. Returns the interpreter.
fn install(version: &str) -> PathBuf {
    // `.ci/deep pythons` tries other versions, each in a directory of its own.
    let environment = target().join(std::env::var("TEST_PYTHON_DIR").as_deref().unwrap_or("python"));
    let python = environment.join("bin/python");
    let installed = environment.join("installed");
    fs::create_dir_all(&environment).expect("a writable directory");
    // Other test processes do the same.
    let lock = File::create(environment.join("lock")).expect("a writable directory");
    lock.lock().expect("a lock");
    let fingerprint = fingerprint(version);
    if fs::read_to_string(&installed).is_ok_and(|found| found == fingerprint) {
        return python;
    }
    // If the build fails, the next test must try it again.
    let _ = fs::remove_file(&installed);
    build(Command::new("python3").args(["-m", "venv"]).arg(&environment));
    // Tests use them.
    build(Command::new(&python).args([
        "-m",
        "pip",
        "install",
        "--no-compile",
        "gunicorn[gevent]",
        "psycopg[binary]",
        "pyarrow",
    ]));
    let mut pip = Command::new(&python);
    pip.args(["-m", "pip", "install", "--force-reinstall", "--config-settings", "build-args=--profile=dev"]);
    build(pip.arg(root().join("tools/clients/python")).env("CARGO_TARGET_DIR", cargo_dir()));
    fs::write(&installed, fingerprint).expect("a writable directory");
    python
}

/// `.ci/deep` runs this module, because it compiles the client again.
mod deep {
    use super::{Command, build, cargo_dir, root};

    #[test]
    fn source_distribution_can_be_installed() {
        crate::needs::require(&["python3"]);
        let dir = tempfile::tempdir().expect("a temporary directory");
        let script = "python3 -m venv python && . python/bin/activate && pip install build && python -m build --sdist --outdir . $0 \
                      && pip install --config-settings build-args=--profile=dev tercet-*.tar.gz \
                      && python -c 'import tercet; print(tercet.Cluster(\"127.0.0.1:1\"))'";
        let mut shell = Command::new("sh");
        shell.args(["-c", script]).arg(root().join("tools/clients/python")).current_dir(&dir);
        assert!(build(shell.env("CARGO_TARGET_DIR", cargo_dir())).ends_with("Cluster('127.0.0.1:1')\n"));
    }
}
