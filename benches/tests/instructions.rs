//! Compares the instructions of the micro-benchmarks with `instructions.txt`.
//!
//! Unlike times, these counts hardly vary. They are without the C library and the CRC32, which have other code for other
//! CPUs: so copies, allocations and checksums don't count. Another compiler gives other counts, so the file names it.

#[path = "../../tests/needs/mod.rs"]
mod needs;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use crate::needs::{Skip, require, skip};

const BASELINE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/instructions.txt");
const BENCHMARKS: &str = env!("CARGO_BIN_EXE_tercet-benches");
const REWRITE: &str = "TERCET_WRITE_INSTRUCTIONS=1 cargo test --test instructions";
/// The greatest accepted increase.
const INCREASE_MAX_PCT: f64 = 3.0;

/// The version and the target.
fn compiler() -> String {
    let output = Command::new("rustc").arg("-vV").output().expect("rustc starts");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let value = |key| text.lines().find_map(|line| line.strip_prefix(key)).unwrap_or("unknown").to_owned();
    format!("rustc {} {}", value("release: "), value("host: "))
}

/// Counts the instructions of `measured_rounds` in each benchmark.
fn count(dir: &Path) -> BTreeMap<String, u64> {
    let output = Command::new(BENCHMARKS).output().expect("the benchmarks start");
    let names = String::from_utf8_lossy(&output.stdout).into_owned();
    let names = names.lines().filter_map(|line| line.split_whitespace().next());
    names.map(|name| (name.to_owned(), count_one(name, &dir.join(name)))).collect()
}

fn count_one(name: &str, profile: &Path) -> u64 {
    let output = Command::new("valgrind")
        .args(["-q", "--tool=callgrind", "--compress-strings=no", "--compress-pos=no"])
        .arg("--toggle-collect=*measured_rounds*")
        .arg(format!("--callgrind-out-file={}", profile.display()))
        .args([BENCHMARKS, name])
        .output()
        .expect("valgrind starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    own_instructions(&fs::read_to_string(profile).expect("a profile"))
}

/// The instructions of the benchmarks' program, without checksums and shared libraries.
fn own_instructions(profile: &str) -> u64 {
    let mut is_own = false;
    let mut is_checksum = false;
    let mut sum = 0;
    let mut lines = profile.lines();
    while let Some(line) = lines.next() {
        if let Some(object) = line.strip_prefix("ob=") {
            is_own = object == BENCHMARKS;
        } else if let Some(function) = line.strip_prefix("fn=") {
            is_checksum = function.contains("crc32fast");
        } else if line.starts_with("calls=") {
            // The next line has the cost of the called function, which is also counted there.
            lines.next();
        } else if is_own && !is_checksum && line.starts_with(|first: char| first.is_ascii_digit()) {
            sum += line.split(' ').nth(1).and_then(|cost| cost.parse::<u64>().ok()).expect("a cost");
        }
    }
    sum
}

#[test]
fn events_need_no_more_instructions() {
    require(&["valgrind"]);
    let compiler = compiler();
    let baseline = fs::read_to_string(BASELINE).unwrap_or_default();
    let rewrites = std::env::var_os("TERCET_WRITE_INSTRUCTIONS").is_some();
    if !rewrites && baseline.lines().next() != Some(&compiler) {
        return skip(
            Skip::OtherCompiler,
            format!("{BASELINE} is not for {compiler}; to rewrite it, run {REWRITE}"),
        );
    }
    let dir = tempfile::tempdir().expect("a directory");
    let counts = count(dir.path());
    if rewrites {
        let lines: String = counts.iter().map(|(name, count)| format!("{name} {count}\n")).collect();
        return fs::write(BASELINE, format!("{compiler}\n{lines}")).expect("the file is written");
    }
    let before: BTreeMap<&str, f64> = baseline
        .lines()
        .filter_map(|line| line.split_once(' '))
        .filter_map(|(name, count)| Some((name, count.parse().ok()?)))
        .collect();
    assert!(counts.keys().eq(before.keys()), "the benchmarks have changed; run {REWRITE}");
    let changes =
        counts.iter().map(|(name, count)| (name, (*count as f64 / before[name.as_str()] - 1.0) * 100.0));
    let more: Vec<String> = changes
        .filter(|(_, change)| *change > INCREASE_MAX_PCT)
        .map(|(name, change)| format!("{name}: {change:.1} % more instructions"))
        .collect();
    assert!(
        more.is_empty(),
        "{}\nIf you can't avoid this, run {REWRITE} and give the reason",
        more.join("\n")
    );
}
