//! Counts instructions with callgrind, and compares them with a file.
//!
//! Unlike times, these counts hardly vary. They are without the C library and the CRC32, which have other code for other
//! CPUs: so copies, allocations and checksums don't count. Another compiler gives other counts, so the file names it.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use super::needs::{Skip, require, skip};

const REWRITE: &str = "run this test with TERCET_WRITE_INSTRUCTIONS=1";
/// The greatest accepted increase.
const INCREASE_MAX_PCT: f64 = 3.0;

/// The version and the target.
pub fn compiler() -> String {
    let output = Command::new("rustc").arg("-vV").output().expect("rustc starts");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let value = |key| text.lines().find_map(|line| line.strip_prefix(key)).unwrap_or("unknown").to_owned();
    format!("rustc {} {}", value("release: "), value("host: "))
}

/// Runs the program, and counts the instructions of the functions whose names contain `function`, with all that they call.
pub fn count(program: &Path, arguments: &[&str], function: &str) -> u64 {
    let dir = tempfile::tempdir().expect("a directory");
    let profile = dir.path().join("profile");
    let output = Command::new("valgrind")
        .args(["-q", "--tool=callgrind", "--compress-strings=no", "--compress-pos=no"])
        .arg(format!("--toggle-collect=*{function}*"))
        .arg(format!("--callgrind-out-file={}", profile.display()))
        .arg(program)
        .args(arguments)
        .output()
        .expect("valgrind starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let count = own_instructions(&fs::read_to_string(profile).expect("a profile"), program);
    assert!(count > 0, "{function} has not run");
    count
}

/// The instructions of the program, without checksums and shared libraries.
fn own_instructions(profile: &str, program: &Path) -> u64 {
    let mut is_own = false;
    let mut is_checksum = false;
    let mut sum = 0;
    let mut lines = profile.lines();
    while let Some(line) = lines.next() {
        if let Some(object) = line.strip_prefix("ob=") {
            is_own = Path::new(object) == program;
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

/// Fails if a count is too far above that in `file`. The first line of the file must be `build`, or else nothing is counted.
pub fn compare_with(file: &str, build: &str, count: impl FnOnce() -> BTreeMap<String, u64>) {
    require(&["valgrind"]);
    let baseline = fs::read_to_string(file).unwrap_or_default();
    let rewrites = std::env::var_os("TERCET_WRITE_INSTRUCTIONS").is_some();
    if !rewrites && baseline.lines().next() != Some(build) {
        return skip(Skip::OtherCompiler, format!("{file} is not for {build}; to rewrite it, {REWRITE}"));
    }
    let counts = count();
    if rewrites {
        let lines: String = counts.iter().map(|(name, count)| format!("{name} {count}\n")).collect();
        return fs::write(file, format!("{build}\n{lines}")).expect("the file is written");
    }
    let before: BTreeMap<&str, f64> = baseline
        .lines()
        .filter_map(|line| line.split_once(' '))
        .filter_map(|(name, count)| Some((name, count.parse().ok()?)))
        .collect();
    assert!(counts.keys().eq(before.keys()), "the benchmarks have changed; {REWRITE}");
    let changes =
        counts.iter().map(|(name, count)| (name, (*count as f64 / before[name.as_str()] - 1.0) * 100.0));
    let more: Vec<String> = changes
        .filter(|(_, change)| *change > INCREASE_MAX_PCT)
        .map(|(name, change)| format!("{name}: {change:.1} % more instructions"))
        .collect();
    assert!(more.is_empty(), "{}\nIf you can't avoid this, {REWRITE}, and give the reason", more.join("\n"));
}
