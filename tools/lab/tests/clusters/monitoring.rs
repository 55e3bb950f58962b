//! `tercet status` names the usual faults of a real cluster and their playbooks, and alerts fire.

use std::process::Command;

use crate::needs::{Skip, require, skip};

fn run_monitor(arguments: &[&str]) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tercet-lab"));
    let output = command.arg("monitor").args(arguments).output().expect("the binary starts");
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text);
    if output.status.code() == Some(2) && text.contains("lacks root") {
        return skip(Skip::NotPermitted, "only root can fill a disk");
    }
    assert!(output.status.success(), "{text}");
    println!("{text}");
}

#[test]
fn status_names_each_fault() {
    require(&["faketime", "openssl"]);
    run_monitor(&[]);
}

/// The whole list takes minutes: `.ci/deep alerts`.
#[test]
fn dead_node_fires_its_alert() {
    require(&["prometheus"]);
    run_monitor(&["--alerts", "--fault", "dead peer"]);
}

#[test]
fn alerts_pass_their_unit_tests() {
    let rules = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/alerts.yaml");
    require(&["promtool"]);
    let output = Command::new("promtool").args(["test", "rules", rules]).output().expect("promtool starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
