//! Compares the instructions of the micro-benchmarks with `instructions.txt`. The counts are those of a release build.

#[path = "../../tests/instructions/mod.rs"]
mod instructions;
#[path = "../../tests/needs/mod.rs"]
mod needs;

use std::path::Path;
use std::process::Command;

use crate::instructions::{compare_with, compiler, count};

const BASELINE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/instructions.txt");
const BENCHMARKS: &str = env!("CARGO_BIN_EXE_tercet-benches");

#[test]
fn events_need_no_more_instructions() {
    compare_with(BASELINE, &compiler(), || {
        let output = Command::new(BENCHMARKS).output().expect("the benchmarks start");
        let names = String::from_utf8_lossy(&output.stdout).into_owned();
        let names = names.lines().filter_map(|line| line.split_whitespace().next());
        names
            .map(|name| (name.to_owned(), count(Path::new(BENCHMARKS), &[name], "measured_rounds")))
            .collect()
    });
}
