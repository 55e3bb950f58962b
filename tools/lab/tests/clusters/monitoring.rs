//! `tercet status` names the usual faults of a real cluster and their playbooks, and alerts fire.

use std::process::{Command, Stdio};

fn run_monitor(arguments: &[&str]) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tercet-lab"));
    let output = command.arg("monitor").args(arguments).output().expect("the binary starts");
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text);
    assert!(output.status.success(), "{text}");
    println!("{text}");
}

#[test]
fn status_names_each_fault() {
    run_monitor(&[]);
}

/// The whole list takes minutes: `tercet-lab monitor --alerts`.
#[test]
fn dead_node_fires_its_alert() {
    if Command::new("prometheus").arg("--version").stderr(Stdio::null()).output().is_err() {
        eprintln!("skipped: the program `prometheus` is not installed");
        return;
    }
    run_monitor(&["--alerts", "--fault", "dead peer"]);
}

#[test]
fn alerts_pass_their_unit_tests() {
    let rules = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/alerts.yaml");
    match Command::new("promtool").args(["test", "rules", rules]).output() {
        Ok(output) => assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr)),
        Err(error) => eprintln!("skipped: the program `promtool` can't be started: {error}"),
    }
}
