//! Tests with invalid settings. Each error is one line.

use super::{ConfigError, Settings, Sources};

const GOOD: &str = r#"cluster = "demo"
node_id = 1
data_dir = "data/1"
[[nodes]]
id = 1
client = "127.0.0.1:9001"
peer = "127.0.0.1:9101"
[[nodes]]
id = 2
client = "127.0.0.1:9002"
peer = "127.0.0.1:9102"
"#;

fn fails(text: &str) -> String {
    let error = Settings::parse(Some(("t.toml", text)), &[], &[]).unwrap_err();
    one_line(&error)
}

fn one_line(error: &ConfigError) -> String {
    let line = error.to_string();
    assert!(!line.contains('\n'), "more than one line: {line}");
    line
}

/// The error for the good file with one part replaced.
fn with(from: &str, to: &str) -> String {
    assert!(GOOD.contains(from), "{from}");
    fails(&GOOD.replacen(from, to, 1))
}

/// The error for the good file with more lines at the end (from line 12 on).
fn plus(lines: &str) -> String {
    fails(&format!("{GOOD}{lines}"))
}

#[test]
fn good_file_is_valid() {
    Settings::parse(Some(("t.toml", GOOD)), &[], &[]).unwrap();
}

#[test]
fn unknown_key_is_an_error() {
    let error = plus("[batch]\nevnts_max = 3\n");
    assert_eq!(
        error,
        "t.toml:13: unknown key `evnts_max` in [batch]; known here: one of `events_max`, `bytes_max`, `delay_max`"
    );
    assert!(with("node_id", "nodeid").starts_with("t.toml:2: unknown key `nodeid`; known here: "));
    assert!(with("peer", "pier").starts_with("t.toml:7: unknown key `pier` in [[nodes]]; known here: "));
    assert!(plus("[bacth]\n").starts_with("t.toml:12: unknown key `bacth`"));
}

#[test]
fn toml_errors_have_a_line_number() {
    assert!(with("node_id = 1", "node_id = ").starts_with("t.toml:2: "));
    assert!(plus("[batch]\n[batch]\n").starts_with("t.toml:13: "));
    assert!(with("node_id = 1", "node_id = 1\nnode_id = 2").starts_with("t.toml:3: "));
    assert!(fails("batch = 3\n").starts_with("t.toml:1: invalid type: integer `3`, expected a table"));
}

#[test]
fn missing_keys_are_named() {
    let line = with("node_id = 1\n", "");
    assert_eq!(line, "t.toml: node_id is missing: set it in the file, with --node-id or with TERCET_NODE_ID");
    assert!(with("cluster = \"demo\"\n", "").starts_with("t.toml: cluster is missing: "));
    assert!(with("data_dir = \"data/1\"\n", "").starts_with("t.toml: data_dir is missing: "));
    assert!(with("peer = \"127.0.0.1:9102\"\n", "").starts_with("t.toml:8: nodes[1].peer is missing: "));
    assert!(with("id = 2\n", "").starts_with("t.toml:8: nodes[1].id is missing: "));
    let bare = "cluster = \"demo\"\nnode_id = 1\ndata_dir = \"d\"\n";
    assert!(fails(bare).starts_with("t.toml: nodes is missing: add a table [[nodes]]"));
    let nothing = Settings::parse(None, &[], &[]).unwrap_err();
    assert!(one_line(&nothing).starts_with("settings: cluster is missing"));
}

#[test]
fn nodes_are_checked() {
    assert!(with("id = 2", "id = 1").starts_with("t.toml:9: nodes[1].id: 1 is used twice"));
    assert!(
        with("id = 2", "id = 0")
            .starts_with("t.toml:9: nodes[1].id: 0 is out of range; choose from 1 to 65534")
    );
    assert!(with("id = 2", "id = 65536").contains("nodes[1].id: 65536 is out of range"));
    assert!(with("id = 2", "id = -1").contains("nodes[1].id: -1 is out of range"));
    assert!(
        with("id = 2", "id = \"2\"")
            .contains("nodes[1].id: expected a whole number without quotes, found the text \"2\"")
    );
    let line = with("node_id = 1", "node_id = 7");
    assert_eq!(line, "t.toml:2: node_id: 7 is not in the list of nodes (1, 2); correct it, or add the node");
    let eight: String = (1..=8)
        .map(|id| format!("[[nodes]]\nid = {id}\nclient = \"10.0.0.{id}:1\"\npeer = \"10.0.0.{id}:2\"\n"))
        .collect();
    let eight = format!("cluster = \"demo\"\nnode_id = 1\ndata_dir = \"d\"\n{eight}");
    assert_eq!(fails(&eight), "t.toml:32: nodes: found 8 nodes; the maximum is 7");
}

#[test]
fn addresses_are_checked() {
    let same_peer = with("127.0.0.1:9102", "127.0.0.1:9101");
    assert_eq!(
        same_peer,
        "t.toml:11: nodes[1].peer: 127.0.0.1:9101 is already used by nodes[0].peer; choose another port or address"
    );
    assert!(with("127.0.0.1:9102", "127.0.0.1:9002").contains("is already used by nodes[1].client"));
    for bad in ["localhost", "127.0.0.1", "127.0.0.1:99999", ""] {
        let line = with("127.0.0.1:9102", bad);
        assert!(line.starts_with(&format!("t.toml:11: nodes[1].peer: '{bad}': the port is ")), "{line}");
    }
    assert!(with("127.0.0.1:9102", "127.0.0.1:0").contains("port 0 is not allowed"));
    assert!(with("127.0.0.1:9102", "0.0.0.0:9102").contains("nobody can connect to 0.0.0.0"));
    let listen = |address: &str| with("data_dir", &format!("listen.peer = \"{address}\"\ndata_dir"));
    assert!(listen("node-1:9101").contains("listen.peer: 'node-1:9101' is not an IP address"));
    assert!(listen("0.0.0.0:0").contains("port 0 is not allowed"));
}

#[test]
fn names_are_checked() {
    assert!(with("\"demo\"", "\"\"").starts_with("t.toml:1: cluster: must be 1 to 255 bytes"));
    assert!(
        with("\"demo\"", &format!("\"{}\"", "x".repeat(256))).contains("cluster: must be 1 to 255 bytes")
    );
    assert!(with("\"demo\"", "\"a\\nb\"").contains("cluster: must be"));
    assert!(with("\"demo\"", "3").contains("cluster: expected text in quotes, found the number 3"));
    assert!(with("\"data/1\"", "\"\"").starts_with("t.toml:3: data_dir: is empty"));
    let long = format!("token = \"{}\"\n{GOOD}", "x".repeat(256));
    assert!(fails(&long).starts_with("t.toml:1: token: must be 0 to 255 bytes"));
    for line in ["token = \"\"\"\ns3cret\\q\"\"\"", "x = 1 ; token = \"s3cret\"", "token = s3cret"] {
        let error = fails(&format!("{line}\n{GOOD}"));
        assert!(error.starts_with("t.toml:") && !error.contains("s3cret"), "{error}");
    }
}

#[test]
fn single_brackets_around_nodes_are_named() {
    assert_eq!(fails("[nodes]\nid = 1"), "t.toml:1: write `[[nodes]]` with two brackets, once for each node");
}

/// Lines that are added to a valid file, and the start of the error.
const INVALID_VALUES: &[(&str, &str)] = &[
    ("[batch]\nevents_max = 0", "t.toml:13: batch.events_max: 0 is out of range; choose from 1 to 1024"),
    (
        "[batch]\nevents_max = 1025",
        "t.toml:13: batch.events_max: 1025 is out of range; choose from 1 to 1024",
    ),
    (
        "[batch]\nevents_max = 1.5",
        "t.toml:13: batch.events_max: expected a whole number without quotes, found a number with a decimal point",
    ),
    (
        "[batch]\nevents_max = true",
        "t.toml:13: batch.events_max: expected a whole number without quotes, found true or false",
    ),
    (
        "[batch]\nevents_max = [1]",
        "t.toml:13: batch.events_max: expected a whole number without quotes, found a list",
    ),
    (
        "[batch]\nevents_max = {}",
        "t.toml:13: batch.events_max: expected a whole number without quotes, found a table or a date",
    ),
    (
        "[batch]\nbytes_max = \"2MiB\"",
        "t.toml:13: batch.bytes_max: 2MiB is out of range; choose from 1KiB to ",
    ),
    ("[batch]\nbytes_max = 100", "t.toml:13: batch.bytes_max: 100 is out of range"),
    ("[batch]\nbytes_max = -1", "t.toml:13: batch.bytes_max: -1 is out of range"),
    ("[batch]\nbytes_max = \"1 mb\"", "t.toml:13: batch.bytes_max: '1 mb' is not a size such as"),
    ("[batch]\ndelay_max = \"2s\"", "t.toml:13: batch.delay_max: 2s is out of range; choose from 0ns to 1s"),
    (
        "[batch]\ndelay_max = 1",
        "t.toml:13: batch.delay_max: expected a duration in quotes, such as \"250ms\", found the number 1",
    ),
    ("[batch]\ndelay_max = \"1\"", "t.toml:13: batch.delay_max: '1' is not a duration such as"),
    (
        "[log]\nsegment_bytes = \"1MiB\"",
        "t.toml:13: log.segment_bytes: 1MiB is out of range; choose from 8MiB to 2GiB",
    ),
    ("[log]\nsegment_bytes = \"3GiB\"", "t.toml:13: log.segment_bytes: 3GiB is out of range"),
    (
        "[log]\nretention_bytes = \"1MiB\"",
        "t.toml:13: log.retention_bytes: 1MiB is out of range; choose 64MiB or more",
    ),
    (
        "[log]\nretention_slack_bytes = -1",
        "t.toml:13: log.retention_slack_bytes: -1 is out of range; choose 0B or more",
    ),
    (
        "[log]\nretention_slack_age = \"1h\"",
        "t.toml:13: log.retention_slack_age: has no effect without log.retention_age",
    ),
    (
        "[log]\nretention_age = \"1ms\"",
        "t.toml:13: log.retention_age: 1ms is out of range; choose 1s or more",
    ),
    ("[log]\ndurability = \"both\"", "t.toml:13: log.durability: 'both' is not one of disk, memory"),
    (
        "[election]\nheartbeat_interval = \"999us\"",
        "t.toml:13: election.heartbeat_interval: 999us is out of range; choose from 1ms",
    ),
    ("[election]\nmissed_heartbeats = 0", "t.toml:13: election.missed_heartbeats: 0 is out of range"),
    ("[election]\ndisk_stall_limit = \"0\"", "t.toml:13: election.disk_stall_limit: 0 is out of range"),
    ("[producers]\nwindow = \"0\"", "t.toml:13: producers.window: 0 is out of range"),
    ("[producers]\nmax = 0", "t.toml:13: producers.max: 0 is out of range"),
    ("[producers]\nnames_max = 0", "t.toml:13: producers.names_max: 0 is out of range"),
    ("[threads]\nmode = \"fast\"", "t.toml:13: threads.mode: 'fast' is not one of auto, shared, dedicated"),
    ("[threads]\nidle = \"nap\"", "t.toml:13: threads.idle: 'nap' is not one of park, backoff, spin"),
    (
        "[threads]\nservice = \"node\"\nmode = \"dedicated\"",
        "t.toml:13: threads.service: \"node\" needs threads.mode = \"shared\"",
    ),
    ("[threads]\nservice = 2\ncores = [2]", "t.toml:13: threads.service: core 2 is in threads.cores too"),
    (
        "[threads]\nservice = \"own\"",
        "t.toml:13: threads.service: expected a core number (0 to 1023) or \"node\"",
    ),
    ("[threads]\ncores = [1, 1]", "t.toml:13: threads.cores: core 1 is listed twice"),
    ("[threads]\ncores = \"0-2,1\"", "t.toml:13: threads.cores: core 1 is listed twice"),
    ("[threads]\ncores = \"3-2\"", "t.toml:13: threads.cores: '3-2' is not a list"),
    ("[threads]\ncores = [-1]", "t.toml:13: threads.cores: -1 is not a core number (0 to 1023)"),
    (
        "[threads]\ncores = [\"1\"]",
        "t.toml:13: threads.cores: expected a list of core numbers such as [2, 3, 4], found a list that contains",
    ),
    (
        "[threads]\ncores = 3",
        "t.toml:13: threads.cores: expected a list of core numbers such as [2, 3, 4], found the number 3",
    ),
    ("[limits]\nconnections_max = 0", "t.toml:13: limits.connections_max: 0 is out of range"),
];

#[test]
fn values_out_of_range_are_errors() {
    for (lines, expected) in INVALID_VALUES {
        let line = plus(lines);
        assert!(line.starts_with(expected), "\n  found {line}\n  not   {expected}");
    }
}

#[test]
fn errors_name_the_variable_or_flag() {
    let variable = |name: &str, value: &str| {
        let given = [(name.to_owned(), value.to_owned())];
        one_line(&Settings::parse(Some(("t.toml", GOOD)), &given, &[]).unwrap_err())
    };
    assert!(
        variable("TERCET_NODE_ID", "one").starts_with("TERCET_NODE_ID: node_id: 'one' is not a whole number")
    );
    assert!(
        variable("TERCET_THREADS_CORES", "1;2")
            .starts_with("TERCET_THREADS_CORES: threads.cores: '1;2' is not a list")
    );

    let sources = Sources::default().with_flag("--node-id", "node_id", Some("9"));
    let error = Settings::parse(Some(("t.toml", GOOD)), &[], &sources.flags).unwrap_err();
    assert!(one_line(&error).starts_with("--node-id: node_id: 9 is not in the list of nodes"));
}

#[test]
fn unreadable_file_is_named() {
    let sources = Sources { file: Some("/nowhere/t.toml".into()), ..Sources::default() };
    let line = one_line(&Settings::load(&sources).unwrap_err());
    assert!(line.starts_with("/nowhere/t.toml: cannot read the configuration file: "), "{line}");
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("big.toml");
    std::fs::write(&path, "#".repeat((1 << 20) + 1)).unwrap();
    let sources = Sources { file: Some(path.clone()), ..Sources::default() };
    assert!(one_line(&Settings::load(&sources).unwrap_err()).contains("over 1048576 bytes"));
    std::fs::write(&path, b"\xff\xfe").unwrap();
    assert!(one_line(&Settings::load(&sources).unwrap_err()).contains("cannot read"));
}
