//! Tests with valid settings.

use std::fs;
use std::path::{Path, PathBuf};

use tercet_core::base::clock::{NS_PER_MS, NS_PER_S};
use tercet_core::base::ids::{ClusterId, NodeId};
use tercet_core::entry::Durability;

use super::file::File;
use super::{Flag, Settings, Sources, ThreadingMode, Token, cluster_id};
use crate::settings::{IdleStrategy, Row, SECTIONS, TOP_ROWS, rows};

/// The documented configuration file, with two more nodes.
fn documented_file() -> String {
    let mut file = example();
    for id in [3, 2] {
        file +=
            &format!("[[nodes]]\nid = {id}\nclient = \"127.0.0.1:900{id}\"\npeer = \"127.0.0.1:910{id}\"\n");
    }
    file
}

/// Only the required keys.
const LEAST: &str = r#"
cluster = "demo"
node_id = 1
data_dir = "data/1"
[[nodes]]
id = 1
client = "127.0.0.1:9001"
peer = "127.0.0.1:9101"
"#;

fn parse(text: &str) -> Settings {
    Settings::parse(Some(("tercet.toml", text)), &[], &[]).unwrap()
}

/// The example file, as it follows from the table.
fn example() -> String {
    let line = |setting: &str, help: &str| match help {
        "" => format!("{setting}\n"),
        _ => format!("{setting:<33} # {help}\n"),
    };
    let defaults = Settings::defaults();
    let lines = |rows: &[Row]| -> String {
        let mut rows: Vec<&Row> = rows.iter().collect();
        rows.sort_by_key(|row| !row.example.is_empty());
        let lines = rows.into_iter().map(|row| match row.example {
            "" => line(&format!("{} = {}", row.name(), (row.write)(&defaults)), row.help),
            example => line(&format!("# {} = {example}", row.name()), row.help),
        });
        lines.collect()
    };
    let mut text = lines(TOP_ROWS) + NODES;
    for section in SECTIONS {
        let is_optional = section.rows.iter().all(|row| !row.example.is_empty());
        let header = format!("{}[{}]", if is_optional { "# " } else { "" }, section.name);
        text += &format!("\n{}{}", line(&header, section.help), lines(section.rows));
    }
    text
}

const NODES: &str = r#"
[[nodes]]                         # one section for each node of the cluster
id = 1
client = "127.0.0.1:9001"         # for clients: host name or IP address, and port
peer = "127.0.0.1:9101"           # for the other nodes
"#;

#[test]
fn example_file_follows_from_the_table() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let file = root.join("src/node/settings/example.toml");
    let page = root.join("docs/REFERENCE.md");
    let text = fs::read_to_string(&page).unwrap();
    let (before, rest) = text.split_once("```toml\n").unwrap();
    let (documented, after) = rest.split_once("```").unwrap();
    if std::env::var_os("TERCET_WRITE_DOCS").is_some() {
        fs::write(&file, example()).unwrap();
        fs::write(&page, format!("{before}```toml\n{}```{after}", example())).unwrap();
    } else {
        let hint = "run `TERCET_WRITE_DOCS=1 cargo test --lib example_file`";
        assert_eq!(fs::read_to_string(&file).unwrap(), example(), "{hint}");
        assert_eq!(documented, example(), "{hint}");
    }
}

#[test]
fn documented_values_are_valid() {
    let settings = parse(&documented_file());
    let nodes = settings.nodes.clone();
    assert_eq!(settings, Settings::with_defaults("demo", NodeId(1), PathBuf::from("data/1"), &nodes));
    // With the optional keys the file has every key. `tercet dev` starts its nodes with rendered settings.
    let complete = parse(&documented_file().replace("\n# ", "\n"));
    let rendered = complete.render();
    assert_eq!(parse(&rendered), complete);
    let raw =
        super::sources::read_settings(Some(File { name: "rendered", text: &rendered }), &[], &[]).unwrap();
    rows().for_each(|row| assert!(raw.fields.contains_key(row.key), "{} is not rendered", row.key));
}

#[test]
fn builder_gives_the_settings_of_a_file() {
    let builder = || Settings::builder("demo", 1, "data/1").node(1, "127.0.0.1:9001", "127.0.0.1:9101");
    assert_eq!(builder().build().unwrap(), parse(LEAST));
    assert_eq!(format!("{:?}", builder().set("token", "secret")), "SettingsBuilder { .. }");
    let changed = builder().set("log.retention_age", "7d").set("election.missed_heartbeats", 5);
    let file = format!("{LEAST}\n[log]\nretention_age = '7d'\n[election]\nmissed_heartbeats = 5\n");
    assert_eq!(changed.build().unwrap(), parse(&file));
    for (bad, part) in [
        (builder().set("retention", "7d"), "Settings::builder: retention: there is no such key"),
        (builder().set("log.retention_age", "7"), "log.retention_age"),
        (builder().node(1, "127.0.0.1:9002", "127.0.0.1:9102"), "1 is used twice"),
        (Settings::builder("demo", 1, "data/1"), "nodes"),
        (
            Settings::builder("demo", 2, "data/1").node(1, "127.0.0.1:1", "127.0.0.1:2"),
            "2 is not in the list",
        ),
    ] {
        let error = bad.build().unwrap_err();
        assert!(error.to_string().contains(part) && error.exit_code() == 2, "{error}");
    }
}

#[test]
fn minimal_file_uses_defaults() {
    let settings = parse(LEAST);
    let nodes = settings.nodes.clone();
    assert_eq!(settings, Settings::with_defaults("demo", NodeId(1), PathBuf::from("data/1"), &nodes));
}

#[test]
fn flags_override_environment_and_file() {
    let file = LEAST.replace("data/1", "from-file") + "[batch]\nevents_max = 10\n";
    let environment = [("TERCET_DATA_DIR", "from-environment"), ("TERCET_BATCH_EVENTS_MAX", "20")]
        .map(|(name, value)| (name.to_owned(), value.to_owned()));
    let flags = [Flag { name: "--data-dir", key: "data_dir", value: "from-flag".to_owned() }];
    let read = |environment: &[(String, String)], flags: &[Flag]| {
        let settings = Settings::parse(Some(("tercet.toml", &file)), environment, flags).unwrap();
        (settings.data_dir.display().to_string(), settings.batch.events_max, settings.log.segment_bytes)
    };
    assert_eq!(read(&[], &[]), ("from-file".to_owned(), 10, 64 << 20));
    assert_eq!(read(&environment, &[]), ("from-environment".to_owned(), 20, 64 << 20));
    assert_eq!(read(&environment, &flags), ("from-flag".to_owned(), 20, 64 << 20));
}

#[test]
fn environment_sets_all_keys_except_nodes() {
    let given = [
        ("TERCET_CLUSTER", "other"),
        ("TERCET_TOKEN", "secret"),
        ("TERCET_NODE_ID", "2"),
        ("TERCET_DATA_DIR", "/var/lib/tercet"),
        ("TERCET_LISTEN_CLIENT", "0.0.0.0:9001"),
        ("TERCET_LISTEN_PEER", "[::1]:9101"),
        ("TERCET_BATCH_EVENTS_MAX", "32"),
        ("TERCET_BATCH_BYTES_MAX", "65536"),
        ("TERCET_BATCH_DELAY_MAX", "250us"),
        ("TERCET_LOG_DURABILITY", "memory"),
        ("TERCET_LOG_SEGMENT_BYTES", "8MiB"),
        ("TERCET_LOG_RETENTION_BYTES", "1GiB"),
        ("TERCET_LOG_RETENTION_AGE", "7d"),
        ("TERCET_ELECTION_HEARTBEAT_INTERVAL", "10ms"),
        ("TERCET_ELECTION_MISSED_HEARTBEATS", "5"),
        ("TERCET_ELECTION_DISK_STALL_LIMIT", "1s"),
        ("TERCET_PRODUCERS_WINDOW", "1h"),
        ("TERCET_PRODUCERS_MAX", "1_000"),
        ("TERCET_THREADS_MODE", "dedicated"),
        ("TERCET_THREADS_CORES", "2-3, 5"),
        ("TERCET_THREADS_IDLE", "spin"),
        ("TERCET_LIMITS_CONNECTIONS_MAX", "99"),
        // Not settings. Kubernetes sets the last two for a service named `tercet`.
        ("TERCET_LOG", "debug"),
        ("TERCET_CONFIG", "x.toml"),
        ("TERCET_PORT", "tcp://10.0.0.1:9001"),
        ("TERCET_SERVICE_HOST", "10.0.0.1"),
        ("PATH", "/bin"),
    ]
    .map(|(name, value)| (name.to_owned(), value.to_owned()));
    let settings = Settings::parse(Some(("tercet.toml", &documented_file())), &given, &[]).unwrap();
    assert_eq!((settings.cluster.as_str(), settings.token.0.as_str()), ("other", "secret"));
    assert_eq!((settings.node_id, settings.data_dir.to_str()), (NodeId(2), Some("/var/lib/tercet")));
    let listen = [settings.listen.client, settings.listen.peer].map(|address| address.unwrap().to_string());
    assert_eq!(listen, ["0.0.0.0:9001", "[::1]:9101"]);
    assert_eq!((settings.batch.events_max, settings.batch.bytes_max), (32, 65536));
    assert_eq!((settings.batch.delay_max_ns, settings.log.durability), (250_000, Durability::Memory));
    assert_eq!((settings.log.segment_bytes, settings.log.retention_bytes), (8 << 20, Some(1 << 30)));
    assert_eq!(settings.log.retention_age_ns, Some(7 * 86_400 * NS_PER_S));
    assert_eq!(settings.election.heartbeat_interval_ns, 10 * NS_PER_MS);
    assert_eq!(settings.election.missed_heartbeats, 5);
    assert_eq!(settings.election.disk_stall_limit_ns, NS_PER_S);
    assert_eq!((settings.producers.window_ns, settings.producers.max), (3_600 * NS_PER_S, 1000));
    assert_eq!(
        (settings.threads.mode, settings.threads.idle),
        (ThreadingMode::Dedicated, IdleStrategy::Spin)
    );
    assert_eq!(settings.threads.cores, [2, 3, 5]);
    assert_eq!(settings.limits.connections_max, 99);
    assert_eq!(parse(&settings.render()), settings, "rendering keeps all values");
}

#[test]
fn rendered_settings_parse_to_the_same() {
    let mut settings = parse(&documented_file());
    assert_eq!(parse(&settings.render()), settings);
    settings.cluster = "quote \" backslash \\ ümlaut".to_owned();
    settings.token = Token("'\"\"\"'".to_owned());
    settings.data_dir = PathBuf::from("a dir/with # and [x]");
    settings.batch.delay_max_ns = 1_500_001;
    settings.batch.bytes_max = 123_457;
    assert_eq!(parse(&settings.render()), settings);
}

#[test]
fn flags_override_file_on_disk() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("tercet.toml");
    fs::write(&path, documented_file()).unwrap();
    let sources = Sources { file: Some(path), ..Sources::default() };
    let sources =
        sources.with_flag("--node-id", "node_id", Some(3)).with_flag("--data-dir", "data_dir", None::<&str>);
    let settings = Settings::load(&sources).unwrap();
    assert_eq!((settings.node_id, settings.data_dir.to_str()), (NodeId(3), Some("data/1")));
}

#[test]
fn cluster_id_never_changes() {
    let ids = [NodeId(1), NodeId(2), NodeId(3)];
    let plain = cluster_id("demo", &Token::default(), &ids);
    // Computed with another program. Data directories contain this value.
    assert_eq!(plain, ClusterId(CLUSTER_ID_OF_DEMO), "{plain:?}");
    assert_eq!(
        cluster_id("demo", &Token::default(), &[NodeId(3), NodeId(1), NodeId(2)]),
        plain,
        "the order of the ids does not matter"
    );
    let other = |name: &str, token: &str, ids: &[NodeId]| cluster_id(name, &Token(token.to_owned()), ids);
    assert_ne!(other("demo", "x", &ids), plain);
    assert_ne!(other("demo2", "", &ids), plain);
    assert_ne!(other("demo", "", &ids[..2]), plain);
    assert_ne!(other("ab", "c", &ids), other("a", "bc", &ids), "the end of the name matters");

    let first = parse(&documented_file());
    let mut second = parse(&documented_file());
    second.node_id = NodeId(2);
    second.data_dir = PathBuf::from("elsewhere");
    assert_eq!(first.cluster_id(), plain);
    assert_eq!(first.first_configuration(plain), second.first_configuration(plain), "the same on every node");
    assert!(first.first_configuration(plain).check().is_ok());
}

/// `printf 'tercet cluster id 1\n\4\0\0\0demo\0\0\0\0\3\0\1\0\2\0\3\0' | sha256sum`, first 32 digits.
const CLUSTER_ID_OF_DEMO: u128 = 0x1126_4efa_3031_19be_e1d0_347e_a4ca_647f;

#[test]
fn token_is_not_printed() {
    let settings = Settings { token: Token("hunter2".to_owned()), ..parse(LEAST) };
    assert!(!format!("{settings:?}").contains("hunter2"));
}
