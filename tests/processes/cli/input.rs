//! Input as people save it, input past its limits, and tools that could do harm.

use std::fs;

use super::archive::tercet;
use crate::cluster::{CommandOutput, TestCluster, run, run_with};

fn feed(cluster: &TestCluster, command: &str, input: impl AsRef<[u8]>) -> CommandOutput {
    let servers = cluster.servers();
    run_with(&Vec::from_iter(command.split(' ').chain(["--servers", &servers])), input.as_ref())
}

#[test]
fn files_from_windows_work_or_name_their_encoding() {
    let cluster = TestCluster::start(1);
    for (command, line) in [
        ("publish --topic t --key k", r#"{"k":"ü"}"#),
        ("publish --input-format json", r#"{"topic":"t","body":"ü","attributes":{"desk":"fx"}}"#),
        ("table import rows", r#"{"key":"k","value":"ü"}"#),
        ("transaction", r#"{"events":[{"send":{"topic":"t","body":"ü","attributes":{"desk":"fx"}}}]}"#),
    ] {
        feed(&cluster, command, format!("\u{feff}{line}\r\n\r\n")).expect_code(0);
        let utf16 = |text: &str| Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
        let latin1 = Vec::from_iter(line.chars().map(|letter| letter as u8));
        for bytes in [utf16(&format!("\u{feff}{line}\r\n")), utf16(&line.replace('ü', "u")), latin1] {
            feed(&cluster, command, bytes).expect_code(2).expect_line("line 1 is not UTF-8");
        }
    }
    let events = tercet(&cluster, "subscribe --topic t --until-end --json").expect_code(0).json_lines();
    assert_eq!(events.len(), 3);
    assert_eq!(events[2]["attributes"], serde_json::json!([["desk", { "text": "fx" }]]));
    feed(&cluster, "publish --topic t", b"a\ncaf\xe9\n").expect_code(2).expect_line("--raw");
    feed(&cluster, "publish --topic t --raw", b"caf\xe9\0\n").expect_code(0);
    feed(&cluster, "publish --topic t --after 100y", "late\n").expect_code(0);
}

#[test]
fn errors_quote_little_and_harmless_text() {
    let cluster = TestCluster::start(1);
    let long = format!("\\u001b[2J{}", "x".repeat(900_000));
    let send = |fields: &str| format!(r#"{{"events":[{{"send":{{"body":"b",{fields}}}}}]}}"#);
    for (command, input) in [
        ("transaction", r#"{"LONG":1}"#.to_owned()),
        ("transaction", send(r#""topic":"LONG""#)),
        ("transaction", send(r#""topic":"LONG","after":"1s""#)),
        ("transaction", send(r#""topic":"t","after":"LONG""#)),
        ("transaction", send(r#""topic":"t","at":"-LONG""#)),
        ("transaction", send(r#""topic":"t","priority":"LONG""#)),
        ("transaction", send(r#""topic":"t","attributes":[["LONG",{"base64":"?"}]]"#)),
        ("transaction", send(r#""topic":"t","attributes":[["a",{"LONG":""}]]"#)),
        ("transaction", r#"{"events":[{"put":{"table":"LONG","key":"k","value":""}}]}"#.to_owned()),
        ("publish --input-format json", r#"{"LONG":1}"#.to_owned()),
        ("publish --input-format json", r#"{"topic":"LONG","body":""}"#.to_owned()),
        ("publish --topic t --key k", r#""LONG""#.to_owned()),
        ("table import rows", r#"{"LONG":1}"#.to_owned()),
        ("subscribe --topic \u{1b}[2J", String::new()),
        ("producer delete \u{1b}[2J", String::new()),
    ] {
        let error = feed(&cluster, command, input.replace("LONG", &long)).expect_code(2).stderr;
        assert!(error.len() < 600 && !error.contains('\u{1b}'), "{command} {input}: {error:.600}");
    }
}

#[test]
fn node_without_certificates_stays_on_loopback() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("cluster.toml");
    let check = |host: &str, security: &str| {
        let node = format!("[[nodes]]\nid = 1\nclient = '{host}:9001'\npeer = '{host}:9101'\n");
        fs::write(&file, format!("cluster = 'c'\ndata_dir = 'data'\n{node}{security}")).unwrap();
        run(&["config", "check", "--config", file.to_str().unwrap()])
    };
    check("localhost", "").expect_code(0);
    check("tercet-1", "").expect_code(2).expect_line("tercet certs").expect_line("security.allow_plaintext");
    check("tercet-1", "[security]\nallow_plaintext = true").expect_code(0);
}

#[test]
fn bench_spares_the_events_of_others() {
    let cluster = TestCluster::start_with(1, |settings| settings.log.retention_bytes = Some(1 << 30));
    let bench =
        |flags: &str| tercet(&cluster, &format!("bench --rate 100 --duration 100ms --warmup 0s {flags}"));
    assert_ne!(bench("").code, Some(2));
    assert_ne!(bench("").code, Some(2), "its own events don't count");
    cluster.publish("order\n");
    bench("").expect_code(2).expect_line("log.retention_bytes");
    let endless = TestCluster::start(1);
    endless.publish("order\n");
    tercet(&endless, "bench --ids 50").expect_code(2).expect_line("refuse ids");
    assert_ne!(bench("--yes").code, Some(2));
}
