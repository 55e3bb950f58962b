//! `tercet bench` with a cluster of its own, and the files that it writes.

use std::fs;

use crate::cluster::{run, run_with_own_nodes};
use serde_json::{Value, json};

fn bench(arguments: &[&str], dir: &std::path::Path) -> Value {
    let output = dir.to_str().expect("a UTF-8 path");
    let common = ["bench", "--size", "100", "--output", output, "--json"];
    let ended = run_with_own_nodes(&[&common[..], arguments].concat());
    // A busy machine may miss the rate. Then the command reports it and returns 1.
    assert!(matches!(ended.code, Some(0 | 1)), "{ended:?}");
    let printed = ended.json();
    let written = fs::read(dir.join("result.json")).expect("a result");
    let written: Value = serde_json::from_slice(&written).expect("JSON");
    assert_eq!(written, printed);
    printed
}

#[test]
fn bench_kills_its_own_leader_and_writes_a_report() {
    let dir = tempfile::tempdir().unwrap();
    let load = ["--rate", "250", "--duration", "2s", "--warmup", "200ms"];
    let result = bench(&[&load[..], &["--end-to-end", "--kill-leader"]].concat(), dir.path());
    assert_eq!((&result["events"], &result["errors"]), (&json!(500), &json!(0)));
    assert_eq!(result["end_to_end"]["events"], 500, "the subscriber has each event once");
    assert_eq!(result["nodes"].as_array().unwrap().len(), 3, "also the killed node");
    let kill = &result["leader_kill"];
    assert!(kill["node_id"].is_u64() && kill["outage_ms"].is_number(), "{kill}");
    assert!(result["limits"]["flush_p50_us"].as_f64().unwrap() > 0.0);
    let mean = |stage: &str| result["stages"][stage]["mean_us"].as_f64().unwrap();
    let sum: f64 = ["receive", "batch", "network", "flush", "acknowledge"].map(mean).iter().sum();
    // Both sides are accurate to 3 %.
    assert!((sum / mean("total") - 1.0).abs() < 0.07, "the stages add up: {}", result["stages"]);

    let read = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap();
    assert!(read("latency.hgrm").contains("Total count    =          500]"));
    let intervals = read("latency.hlog");
    let intervals: Vec<&str> = intervals.lines().filter(|line| !line.starts_with('#')).collect();
    let delivered = intervals.iter().filter(|line| line.starts_with("Tag=end-to-end,")).count();
    assert!(intervals.len() == 4 && delivered == 2, "{intervals:?}");
    let page = read("report.html");
    assert!(page.contains("Where the time went") && page.contains("The slowest events"), "{page}");
    assert!(page.contains("<svg") && page.contains(&format!("node {} restarted", kill["node_id"])), "{page}");
    assert!(!page.contains("<script") && !page.contains("http"), "the page is complete and has no scripts");

    let dir = dir.path().to_str().unwrap();
    let table = run(&["bench", "compare", dir, dir]).expect_code(0).text();
    assert!(table.contains("+0.0 %") && table.contains("too short to judge"), "{table}");
}

#[test]
fn ladder_has_a_step_for_each_tenth_of_the_maximum() {
    let dir = tempfile::tempdir().unwrap();
    let result = bench(&["--rate", "ladder", "--duration", "200ms", "--warmup", "100ms"], dir.path());
    let steps = result["steps"].as_array().unwrap();
    let names: Vec<&str> = steps.iter().map(|step| step["step"].as_str().unwrap()).collect();
    assert_eq!(names, ["max", "10%", "20%", "30%", "40%", "50%", "60%", "70%", "80%", "90%"]);
    assert!(steps[1..].is_sorted_by_key(|step| step["offered_per_s"].as_f64().unwrap()));
}
