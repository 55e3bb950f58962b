//! The bare replication of `tercet-lab yardstick`.

use std::process::{Command, Output};

use serde_json::{Value, json};
use tercet::host::processes::own_cores;

use crate::needs::{Skip, skip};

fn yardstick(arguments: &str) -> Output {
    Command::new(env!("CARGO_BIN_EXE_tercet-lab"))
        .arg("yardstick")
        .args(arguments.split(' '))
        .output()
        .expect("the lab starts")
}

#[test]
fn floor_answers_every_event() {
    let [core, _, ..] = own_cores()[..] else { return skip(Skip::OneCore, "the node and the client spin") };
    let floor = |load: &str| -> Value {
        let output = yardstick(&format!("--spin --nodes 1 --durability memory --duration 300ms {load}"));
        assert!(output.status.success(), "{output:?}");
        serde_json::from_slice(&output.stdout).unwrap()
    };
    let paced = floor(&format!("--node-cores {core} --rate 1000 --warmup 100ms --end-to-end"));
    assert_eq!([&paced["events"], &paced["end_to_end"]["events"]], [300, 300], "{paced}");
    assert_eq!((&paced["spin"], &paced["node_cores"]), (&json!(true), &json!([core])));

    let single = floor("--rate max --window 1 --warmup 0s");
    let [events, p50_us, max_us] =
        ["events", "p50_us", "max_us"].map(|field| single[field].as_f64().unwrap());
    // Half of the events take at least the median, and their times don't overlap.
    assert!(events > 0.0 && events / 2.0 * p50_us <= 1.01 * (300_000.0 + max_us), "{single}");
}

#[test]
fn floor_needs_all_its_options() {
    for arguments in ["--spin", "--nodes 1", "--nodes 0", "--durability memory", "--end-to-end"] {
        assert_eq!(yardstick(arguments).status.code(), Some(2), "{arguments}");
    }
}
