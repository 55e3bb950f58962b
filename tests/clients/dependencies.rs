//! The libraries of the program and of the clients in other languages.

use std::fs;
use std::process::Command;

use crate::files::root;

/// Each of them allows every use, also in closed programs.
const LICENCES: &[&str] = &[
    "0BSD",
    "Apache-2.0",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "BSL-1.0",
    "ISC",
    "LLVM-exception",
    "MIT",
    "Unicode-3.0",
    "Unlicense",
    "Zlib",
];

/// All packages of a workspace, with their dependencies.
fn packages(workspace: &str) -> Vec<serde_json::Value> {
    let platform = format!("{}-unknown-linux-gnu", std::env::consts::ARCH);
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["metadata", "--format-version", "1", "--locked", "--filter-platform", &platform]);
    let output = cargo.current_dir(root().join(workspace)).output().expect("cargo starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    metadata["packages"].as_array().expect("a list").clone()
}

#[test]
fn dependencies_are_from_crates_io_and_have_known_licences() {
    let own = packages(".");
    let clients = packages("tools/clients");
    assert!(own.len() > 100 && clients.len() > 20, "{} and {}", own.len(), clients.len());
    for package in own.iter().chain(&clients) {
        let name = &package["name"];
        let source = &package["source"];
        let licence = &package["license"];
        let is_known = source.is_null() || source == "registry+https://github.com/rust-lang/crates.io-index";
        assert!(is_known, "{name} comes from {source}");
        let words = licence.as_str().unwrap_or("none").split([' ', '/', '(', ')']);
        let mut names = words.filter(|word| !["", "AND", "OR", "WITH"].contains(word));
        assert!(names.all(|name| LICENCES.contains(&name)), "{name} has the licence {licence}");
    }
}

/// They are released together.
#[test]
fn clients_have_the_same_version() {
    let version = env!("CARGO_PKG_VERSION");
    for package in packages("tools/clients") {
        let is_own = package["source"].is_null();
        assert!(!is_own || package["version"] == version, "{} isn't {version}", package["name"]);
    }
    let header = fs::read_to_string(root().join("tools/clients/c/include/tercet.h")).expect("the header");
    assert!(header.contains(&format!("#define TERCET_VERSION \"{version}\"\n")), "tercet.h isn't {version}");
}

/// A lock file also names libraries for other systems, and for features that are off.
#[test]
fn no_async_runtime_is_compiled() {
    for workspace in [".", "tools/clients"] {
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(["tree", "--locked", "--workspace", "--all-features", "--prefix", "none"]);
        let output = cargo.current_dir(root().join(workspace)).output().expect("cargo starts");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let tree = String::from_utf8_lossy(&output.stdout);
        let is_compiled = |name| tree.lines().any(|line| line.split(' ').next() == Some(name));
        assert!(is_compiled("mio"), "{tree}");
        for runtime in ["tokio", "async-std", "smol", "async-executor"] {
            assert!(!is_compiled(runtime), "see `cargo tree -i {runtime}` in {workspace}");
        }
    }
}
