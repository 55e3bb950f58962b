//! A mistake at the command line prints one line on stderr, nothing on stdout, and returns the documented exit code.

use crate::cluster::{run, run_with, tercet, unused_address};

/// The command fails before it connects.
const NOWHERE: &str = "127.0.0.1:1";

/// Arguments and a part of the expected line.
const MISTAKES: &[(&[&str], &str)] = &[
    (&["frobnicate"], "unrecognized subcommand 'frobnicate'"),
    (&["publish", "--topic", "t"], "--servers"),
    (&["publish", "--servers", NOWHERE], "--topic"),
    (&["publish", "--servers", NOWHERE, "--input-format", "lines"], "--topic"),
    (&["publish", "--servers", NOWHERE, "--json", "--raw"], "--raw is only for plain lines"),
    (&["publish", "--servers", "", "--topic", "t"], "bad list of servers"),
    (&["publish", "--servers", "localhost", "--topic", "t"], "bad list of servers"),
    (&["publish", "--servers", NOWHERE, "--topic", "a b"], "bad --topic 'a b'"),
    (&["publish", "--servers", NOWHERE, "--topic", ""], "bad --topic"),
    (&["publish", "--servers", NOWHERE, "--topic", "a*"], "bad --topic"),
    (
        &["publish", "--servers", NOWHERE, "--topic", "t", "--first-sequence", "0"],
        "0 is out of range; choose 1 or more",
    ),
    (&["publish", "--servers", NOWHERE, "--topic", "t", "--window", "0"], "--window"),
    (&["publish", "--servers", NOWHERE, "--topic", "t", "--rate", "0"], "--rate"),
    (&["publish", "--servers", NOWHERE, "--topic", "t", "--rate", "nan"], "--rate"),
    (&["publish", "--servers", NOWHERE, "--topic", "t", "--timeout", "10"], "--timeout"),
    (&["publish", "--servers", NOWHERE, "--topic", "t", "--input", "/nowhere/x"], "cannot read /nowhere/x"),
    (&["publish", "--servers", NOWHERE, "--topic", "t", "--input", "/"], "cannot read /: it is a directory"),
    (
        &["publish", "--servers", NOWHERE, "--topic", "t", "--ack-log", "/nowhere/x"],
        "cannot create the ack log",
    ),
    (&["publish", "--servers", NOWHERE, "--topic", "t", "--producer", ""], "bad producer name"),
    (&["publish", "--servers", NOWHERE, "--topic", "t", "--producer", "a\nb"], "bad producer name"),
    (&["subscribe", "--servers", NOWHERE, "--from", "yesterday"], "bad --from 'yesterday'"),
    (&["subscribe", "--servers", NOWHERE, "--from", "0"], "bad --from '0'"),
    (&["subscribe", "--servers", NOWHERE, "--until-time", "1797480000"], "for a time, use @1797480000"),
    (&["subscribe", "--servers", NOWHERE, "--confirm"], "--consumer"),
    (&["subscribe", "--servers", NOWHERE, "--topic", "a*b"], "bad filter 'a*b'"),
    (&["subscribe", "--servers", NOWHERE, "--count", "many"], "--count"),
    (&["status", "--servers", "nonsense"], "bad list of servers"),
    (&["status"], "--servers"),
    (
        &["status", "--servers", NOWHERE, "--tls-cert", "/dev/stdin"],
        "use /dev/stdin: it is a pipe or a device",
    ),
    (&["format", "--accept-loss", "--config", "/nowhere"], "unexpected argument '--accept-loss'"),
    (&["member", "list"], "--servers"),
    (&["member", "list", "--servers", "nonsense"], "bad list of servers"),
    (&["member", "promote", "--servers", NOWHERE], "--node"),
    (&["member", "replace", "--servers", NOWHERE, "--node", "0"], "--node"),
    (&["member", "replace", "--servers", NOWHERE, "--node", "3", "--incarnation", "12"], "--incarnation"),
    (&["transfer", "--servers", NOWHERE], "--to"),
    (&["transfer", "--servers", NOWHERE, "--to", "0"], "--to"),
    (&["transfer", "--servers", NOWHERE, "--to", "two"], "--to"),
    (&["transfer", "--servers", "nonsense", "--to", "2"], "bad list of servers"),
    (&["bench", "--servers", NOWHERE, "--rate", "fast", "--size", "1", "--duration", "1s"], "--rate"),
    (&["bench", "--servers", NOWHERE, "--rate", "1", "--size", "2MiB", "--duration", "1s"], "--size 2097152"),
    (&["bench", "--servers", NOWHERE, "--rate", "1", "--size", "1", "--duration", "0"], "--duration"),
    (
        &[
            "bench",
            "--servers",
            NOWHERE,
            "--rate",
            "1",
            "--size",
            "1",
            "--duration",
            "1s",
            "--connections",
            "0",
        ],
        "--connections",
    ),
    (
        &["bench", "--servers", NOWHERE, "--kill-leader"],
        "--kill-leader kills only nodes that this command has started",
    ),
    (&["bench", "--rate", "ladder", "--kill-leader"], "--kill-leader needs a single --rate"),
    (&["bench", "--nodes", "1", "--kill-leader"], "use --nodes 3 or more"),
    (&["bench", "--servers", NOWHERE, "--nodes", "1"], "omit --nodes or --servers"),
    (&["bench", "--servers", NOWHERE, "--durability", "disk"], "omit --durability or --servers"),
    (&["bench", "--servers", NOWHERE, "--node-cores", "0"], "omit --node-cores or --servers"),
    (&["bench", "--node-cores", "3-1"], "use a list of cores"),
    (&["bench", "--node-cores", "1023"], "core 1023, which this process can't use"),
    (&["bench", "--nodes", "0"], "--nodes"),
    (&["bench", "--window", "0"], "--window"),
    (&["bench", "--output", "/proc/bench"], "cannot create /proc/bench"),
    (&["bench", "compare", "/nowhere/a", "/nowhere/b"], "cannot read /nowhere/a"),
    (&["node", "--config", "/nowhere/tercet.toml"], "/nowhere/tercet.toml"),
    (&["format", "--config", "/nowhere/tercet.toml"], "/nowhere/tercet.toml"),
    (&["dev", "--nodes", "8"], "--nodes"),
    (&["certs"], "--output"),
    (&["certs", "--output", "/proc/certs"], "cannot create /proc/certs"),
    (&["certs", "--output", "~/certs"], "write its full path"),
    (&["certs", "--output", "/nowhere", "--config", "/nowhere/tercet.toml"], "/nowhere/tercet.toml"),
    (&["certs", "--output", "/nowhere", "--days", "0"], "--days"),
    (
        &["certs", "--output", "/nowhere", "--client", "Billing"],
        "use 1 to 63 of the characters a-z, 0-9 and -",
    ),
    (&["certs", "--output", "/nowhere", "--client", "billing-"], "without - at the ends"),
    (&["certs", "--output", "/nowhere", "--client", "node-1"], "choose another name"),
    (&["certs", "--output", "/nowhere", "--client", "ca"], "choose another name"),
    (&["log", "verify"], "--data-dir"),
    (&["log", "verify", "--data-dir", "/nowhere/data"], "/nowhere/data"),
    (&["log", "dump", "--data-dir", "/"], "not formatted"),
    (&["log"], "Usage"),
];

#[test]
#[allow(clippy::too_many_lines, reason = "a table of cases")]
fn usage_errors_exit_with_code_2() {
    for (arguments, expected) in MISTAKES {
        let ended = run(arguments).expect_code(2);
        assert_eq!(ended.text(), "", "{arguments:?}");
        assert!(ended.stderr.contains(expected), "{arguments:?}: '{expected}' is not in: {}", ended.stderr);
        if *expected != "Usage" {
            assert_eq!(ended.stderr.lines().count(), 1, "{arguments:?}: {}", ended.stderr);
        }
    }
}

#[test]
fn help_and_version_go_to_stdout() {
    let version = run(&["--version"]).expect_code(0);
    assert!(version.text().starts_with("tercet "));
    let help = run(&["bench", "--help"]).expect_code(0).text();
    assert!(help.contains("scheduled send time") && help.contains("too busy"), "{help}");
}

#[test]
fn unreachable_cluster_exits_with_code_3() {
    let dead = unused_address();
    let publish = ["publish", "--servers", &dead, "--topic", "t", "--timeout", "300ms", "--producer", "p"];
    run_with(&publish, b"a\n").expect_code(3).expect_line("reachable");
    run(&["subscribe", "--servers", &dead, "--until-end"]).expect_code(3).expect_note("no node reachable");
    let transfer = ["transfer", "--servers", &dead, "--to", "2", "--timeout", "300ms"];
    run(&transfer).expect_code(3).expect_line("reachable");
    let status = run(&["status", "--servers", &dead, "--json"]).expect_code(3).expect_line("none of 1 nodes");
    let rows = &status.json()["nodes"];
    assert_eq!(rows[0]["server"], dead.as_str());
    assert!(rows[0]["error"].is_string());
    let top = ["top", "--servers", &dead, "--once", "--interval", "1ms"];
    run(&top).expect_code(3).expect_line("none of 1 nodes answered");
}

#[test]
fn unknown_setting_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let config = dir.path().join("tercet.toml");
    std::fs::write(&config, "cluster = \"x\"\nnode_id = 1\ndata_dir = \"d\"\nheartbeet = 1\n").unwrap();
    let config = config.to_str().unwrap();
    run(&["node", "--config", config]).expect_code(2).expect_line("heartbeet");
}

#[test]
fn data_directory_must_be_a_directory() {
    let dir = tempfile::tempdir().unwrap();
    let config = dir.path().join("tercet.toml");
    let file = dir.path().join("file");
    let nodes = "[[nodes]]\nid = 1\nclient = \"127.0.0.1:9001\"\npeer = \"127.0.0.1:9101\"\n";
    std::fs::write(&config, format!("cluster = \"x\"\nnode_id = 1\ndata_dir = \"d\"\n{nodes}")).unwrap();
    std::fs::write(&file, "mine").unwrap();
    for data_dir in [file.clone(), file.join("below")] {
        let data_dir = data_dir.to_str().unwrap();
        let format = ["format", "--config", config.to_str().unwrap(), "--data-dir", data_dir];
        run(&format).expect_code(2).expect_line(data_dir);
    }
    assert_eq!(std::fs::read(&file).unwrap(), b"mine");
}

#[test]
fn empty_variables_are_ignored() {
    let mut command = tercet();
    command.args(["publish", "--servers", NOWHERE, "--topic", "t", "--input", "/nowhere/x"]);
    let ended = command.env("TERCET_TLS_CERT", "").output().expect("the binary starts");
    let error = String::from_utf8_lossy(&ended.stderr);
    assert!(error.starts_with("tercet: cannot read /nowhere/x"), "{error}");
}
