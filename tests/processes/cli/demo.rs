//! `tercet demo` and `tercet dev`, which start their own cluster.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};
use tercet::host::node_process::kill_with_parent;
use tercet::host::ports::free_addresses;

use crate::cluster::{run, tercet};

#[test]
fn demo_succeeds() {
    let ended = run(&["demo", "--json", "--load", "4s"]).expect_code(0);
    let report = ended.json();
    assert_eq!(report["ok"], true);
    let proofs = report["proofs"].as_object().unwrap();
    assert!(proofs.len() >= 7 && proofs.values().all(|holds| holds == true), "{report}");
    assert_eq!(report["sent"], 20_000);
    assert_eq!(report["acknowledged"], 20_000);
    assert_eq!(report["published_again"]["duplicates"], 1707);
    for field in ["outage_ms", "slowest_event_ms", "restart_ms", "startup_ms"] {
        assert!(report[field].as_f64().unwrap() > 0.0, "{field}");
    }
    for row in ["before_the_kill", "whole_load"] {
        assert!(report["latency"][row]["p50_us"].as_f64().unwrap() > 0.0, "{row}");
    }
    assert!(ended.stderr.lines().count() >= 7, "a line for each step: {}", ended.stderr);
}

/// A base port for three nodes: client ports from here, peer ports 100 above.
pub fn free_base_port() -> u16 {
    let find = |_| {
        let free: Vec<u16> = free_addresses(103).expect("free ports").iter().map(SocketAddr::port).collect();
        (free[0] + 102 == free[102]).then_some(free[0])
    };
    (0..20).find_map(find).expect("103 free ports in a row")
}

#[test]
fn dev_cluster_keeps_its_events() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("data");
    let base = free_base_port().to_string();
    let servers = format!("127.0.0.1:{base}");
    let signals = [rustix::process::Signal::INT, rustix::process::Signal::HUP];
    for ((round, expected), signal) in [(1, "1\n"), (2, "1\n2\n")].into_iter().zip(signals) {
        let mut dev = tercet()
            .args(["dev", "--base-port", &base, "--data-dir", data_dir.to_str().unwrap()])
            // `dev` uses the first variable for all nodes. It must ignore the others, which name one node.
            .envs([
                ("TERCET_LOG_DURABILITY", "memory"),
                ("TERCET_NODE_ID", "1"),
                ("TERCET_DATA_DIR", "/nowhere"),
            ])
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mut line = String::new();
        let mut stdout = BufReader::new(dev.stdout.take().unwrap());
        stdout.read_line(&mut line).unwrap();
        assert!(line.starts_with("cluster is ready: ") && line.contains(&servers), "{line}");
        let settings = std::fs::metadata(data_dir.join("node-1.toml")).unwrap();
        assert_eq!(settings.permissions().mode() & 0o777, 0o600, "it may contain the cluster's token");
        let input = dir.path().join("input");
        std::fs::write(&input, format!("{round}\n")).unwrap();
        let arguments =
            ["publish", "--servers", &servers, "--topic", "t", "--input", input.to_str().unwrap()];
        run(&arguments).expect_code(0);
        let read = run(&["subscribe", "--servers", &servers, "--until-end"]).expect_code(0);
        assert_eq!(read.text(), expected);

        let status = run(&["status", "--servers", &servers, "--json"]).expect_code(0).json();
        assert_eq!(status["nodes"][0]["durability"], "memory");

        let second = run(&["dev", "--base-port", &base]).expect_code(2);
        assert!(second.stderr.contains("in use"), "{}", second.stderr);

        // A terminal sends these signals to the whole process group.
        let group = rustix::process::Pid::from_raw(dev.id() as i32).unwrap();
        rustix::process::kill_process_group(group, signal).unwrap();
        assert_eq!(dev.wait().unwrap().code(), Some(0));
    }
}

#[test]
fn dev_keeps_data_of_nodes_started_by_hand() {
    let base = free_base_port().to_string();
    for is_interrupted in [false, true] {
        let temporary = tempfile::tempdir().unwrap();
        let mut dev = tercet();
        dev.args(["dev", "--nodes", "2", "--base-port", &base]).env("TMPDIR", temporary.path());
        let mut dev = dev.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(dev.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let dir = line.trim_end().trim_end_matches(')').split("data in ").nth(1).unwrap();
        let mut messages = BufReader::new(dev.stderr.take().unwrap()).lines().map(Result::unwrap);
        let children = std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", dev.id())).unwrap();
        let nodes: Vec<_> =
            children.split_whitespace().map(|pid| Pid::from_raw(pid.parse().unwrap()).unwrap()).collect();

        kill_process(nodes[0], Signal::KILL).unwrap();
        assert!(messages.any(|line| line.starts_with("node 1 stopped")));
        let mut by_hand = tercet();
        kill_with_parent(&mut by_hand).args(["node", "--config", &format!("{dir}/node-1.toml")]);
        let mut by_hand = by_hand.stderr(Stdio::piped()).spawn().unwrap();
        let mut log = BufReader::new(by_hand.stderr.take().unwrap()).lines().map(Result::unwrap);
        assert!(log.any(|line| line == "node is ready"));

        let (process, signal, code) = match is_interrupted {
            true => (Pid::from_child(&dev), Signal::INT, 0),
            false => (nodes[1], Signal::KILL, 1),
        };
        kill_process(process, signal).unwrap();
        assert!(messages.any(|line| line.ends_with(&format!("data is kept in {dir}"))));
        assert_eq!(dev.wait().unwrap().code(), Some(code));
        assert!(std::path::Path::new(dir).join("node-1/identity").exists());
        by_hand.kill().unwrap();
        by_hand.wait().unwrap();
    }
}

#[test]
fn dev_cluster_accepts_only_certificates() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().to_str().unwrap();
    let base = free_base_port().to_string();
    let servers = format!("127.0.0.1:{base}");
    let mut dev = tercet();
    dev.args(["dev", "--tls", "--nodes", "3", "--base-port", &base, "--data-dir", data_dir]);
    let mut dev = dev.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(dev.stdout.take().unwrap()).read_line(&mut line).unwrap();
    assert!(line.starts_with("cluster is ready: "), "{line}");
    let status = ["status", "--servers", &servers];
    let refused = run(&status).expect_code(3);
    assert!(refused.text().contains("--tls-cert"), "{}", refused.text());
    let certificate = format!("{data_dir}/certs/node-1.pem");
    run(&[&status[..], &["--tls-cert", &certificate]].concat()).expect_code(0);
    rustix::process::kill_process(rustix::process::Pid::from_child(&dev), rustix::process::Signal::INT)
        .unwrap();
    assert_eq!(dev.wait().unwrap().code(), Some(0));
}
