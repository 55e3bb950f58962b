//! `docs/REFERENCE.md` has the help of every command and an example of every JSON output.
//!
//! `TERCET_WRITE_DOCS=1 cargo test --test processes reference` writes both.

use std::collections::BTreeMap;
use std::fs;

use crate::cluster::{TestCluster, run, run_with, run_with_own_nodes};
use serde_json::Value;
use tercet::lifecycle::FAMILIES;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/REFERENCE.md");

/// Compares the part of the page between two markers with `text`, or writes it.
fn check_part(name: &str, text: &str, is_equal: impl Fn(&str, &str) -> bool) {
    let start = format!("<!-- {name} -->\n");
    let end = format!("<!-- end of {name} -->\n");
    let page = fs::read_to_string(PAGE).expect("the page");
    let (before, rest) = page.split_once(&start).expect("a start marker");
    let (found, after) = rest.split_once(&end).expect("an end marker");
    if std::env::var_os("TERCET_WRITE_DOCS").is_some() {
        fs::write(PAGE, format!("{before}{start}{text}{end}{after}")).expect("the page is written");
    } else {
        let hint = "run `TERCET_WRITE_DOCS=1 cargo test --test processes reference`";
        assert!(is_equal(found, text), "{PAGE} differs from the command line; {hint}");
    }
}

/// Stands for the three options of a client's certificate.
pub const TLS_OPTIONS: &str = "[TLS OPTIONS]";

fn squeeze(line: &str) -> String {
    line.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// The page shows these once, and must have the same texts as each command.
fn without_common_options(help: &str) -> String {
    let page = fs::read_to_string(PAGE).expect("the page");
    let (_, common) = page.split_once("\nCommon options:\n").expect("the common options");
    let common: Vec<String> = common.lines().take_while(|line| *line != "```").map(squeeze).collect();
    let mut shown = String::new();
    let mut count = 0;
    for line in help.lines() {
        let is_common = common.contains(&squeeze(line));
        count += usize::from(is_common);
        if !is_common {
            shown += &format!("{line}\n");
        } else if line.contains("--tls-cert") {
            shown += &format!("      {TLS_OPTIONS}\n");
        }
    }
    assert_eq!(count, if shown.contains(TLS_OPTIONS) { common.len() } else { 1 }, "common options in {help}");
    shown.replace("\nOptions:\n\n", "\n").trim_end_matches("Options:\n").to_owned()
}

/// The help of a command and of its subcommands. Most commands with subcommands do nothing by themselves.
fn help(command: &[&str], out: &mut String) {
    let text = run(&[command, &["--help"]].concat()).expect_code(0).text();
    let subcommands: Vec<&str> = text
        .lines()
        .skip_while(|line| *line != "Commands:")
        .skip(1)
        .take_while(|line| !line.is_empty())
        .filter_map(|line| line.split_whitespace().next())
        .filter(|name| *name != "help")
        .collect();
    if subcommands.is_empty() || text.contains("[OPTIONS]") {
        let shown = without_common_options(&text);
        out.push_str(&format!("### tercet {}\n\n```text\n{}\n```\n\n", command.join(" "), shown.trim_end()));
    }
    for subcommand in subcommands {
        help(&[command, &[subcommand]].concat(), out);
    }
}

#[test]
fn every_command_is_documented() {
    let mut text = "\n".to_owned();
    help(&[], &mut text);
    check_part("commands", &text, |found, expected| found == expected);
}

#[test]
fn every_metric_is_documented() {
    let mut text = "\n| metric | type | meaning |\n|---|---|---|\n".to_owned();
    for family in FAMILIES {
        let label = family.label().map_or(String::new(), |label| format!("{{{label}}}"));
        let name = family.full_name();
        let kind = family.kind();
        let help = family.help;
        text.push_str(&format!("| `{name}{label}` | {kind} | {help} |\n"));
    }
    text.push('\n');
    check_part("metrics", &text, |found, expected| found == expected);
}

/// The words in a text that start with `prefix` and consist of these characters.
fn words<'a>(text: &'a str, prefix: &str, is_part: impl Fn(char) -> bool) -> Vec<&'a str> {
    text.match_indices(prefix)
        .map(|(at, _)| text[at..].split(|c| !is_part(c)).next().unwrap_or_default())
        .collect()
}

#[test]
fn alerts_and_dashboard_use_existing_metrics_and_playbooks() {
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/");
    let read = |path: &str| fs::read_to_string(format!("{root}{path}")).expect("a readable file");
    let metrics: Vec<String> = FAMILIES.iter().map(|family| family.full_name()).collect();
    let is_metric = |name: &str| {
        let parts = ["_bucket", "_sum", "_count"].map(|part| name.strip_suffix(part).unwrap_or(name));
        parts.iter().any(|name| metrics.iter().any(|metric| metric == name))
    };
    for file in [
        "tools/monitoring/tercet-alerts.yaml",
        "tools/monitoring/grafana-dashboard.json",
        "docs/playbooks/monitor.md",
    ] {
        let text = read(file);
        let found = words(&text, "tercet_", |c| c.is_ascii_alphanumeric() || c == '_');
        assert!(found.len() > 3, "{file}");
        found.iter().for_each(|name| assert!(is_metric(name), "{file}: {name} does not exist"));
    }
    let alerts = read("tools/monitoring/tercet-alerts.yaml");
    for playbook in words(&alerts, "docs/playbooks/", |c| c.is_ascii_alphanumeric() || "/.-".contains(c)) {
        read(playbook);
    }
    let problems = read("src/ops/health/problems/mod.rs") + &read("src/ops/health/standbys.rs");
    let quoted = problems.split('"').filter(|text| text.ends_with(".md"));
    quoted.for_each(|name| drop(read(&format!("docs/playbooks/{name}"))));
}

/// The value with empty counters, whose names can change, and the first element of each array.
fn shorten(value: &Value) -> Value {
    match value {
        Value::Object(fields) => {
            let field = |(name, value): (&String, &Value)| {
                let value =
                    if name == "counters" { Value::Object(Default::default()) } else { shorten(value) };
                (name.clone(), value)
            };
            Value::Object(fields.iter().map(field).collect())
        }
        Value::Array(elements) => Value::Array(elements.iter().take(1).map(shorten).collect()),
        Value::String(path) if path.starts_with('/') => {
            let (_, inner) = path.split_once("/node-1/").expect("a path in the data directory");
            format!("data/{inner}").into()
        }
        other => other.clone(),
    }
}

/// The names of all fields, by their paths.
fn fields(value: &Value, path: &str, out: &mut Vec<String>) {
    match value {
        Value::Object(inner) => inner.iter().for_each(|(name, value)| {
            out.push(format!("{path}.{name}"));
            fields(value, &format!("{path}.{name}"), out);
        }),
        Value::Array(elements) => elements.iter().for_each(|element| fields(element, path, out)),
        _ => {}
    }
}

/// The fields of each example on the page.
fn documented_fields(page: &str) -> BTreeMap<String, Vec<String>> {
    let examples = page.split("### ").skip(1).map(|example| {
        let (title, rest) = example.split_once("\n\n```json\n").expect("an example");
        let json = rest.split("\n```").next().expect("its end");
        let mut found = Vec::new();
        fields(&serde_json::from_str(json).expect("JSON"), "", &mut found);
        (title.to_owned(), found)
    });
    examples.collect()
}

#[test]
fn every_json_field_is_documented() {
    let mut cluster = TestCluster::start_with(3, |settings| settings.log.retention_bytes = Some(1 << 30));
    let servers = cluster.servers();
    let publish = ["publish", "--servers", &servers, "--topic", "greetings", "--producer", "me", "--json"];
    let mut outputs = vec![("publish", run_with(&publish, b"hello\n"))];
    let leader = (cluster.leader() + 1).to_string();
    let delay =
        ["publish", "--servers", &servers, "--topic", "orders.expired", "--after", "1h", "--name", "o17"];
    run_with(&delay, b"o17\n").expect_code(0);
    for (title, command) in [
        ("subscribe", "subscribe --count 1 --consumer mailer"),
        ("status", "status --slowest"),
        ("transfer", &format!("transfer --to {leader}")),
        ("member list", "member list"),
        ("member promote", &format!("member promote --node {leader}")),
        ("timer list", "timer list"),
        ("timer cancel", "timer cancel orders.expired o17"),
        ("table put", "table put prices EURUSD 1.0842 --expire 1h"),
        ("table get", "table get prices EURUSD"),
        ("table list", "table list"),
        ("table list TABLE", "table list prices"),
        ("topic list", "topic list"),
        ("topic keep PATTERN", "topic keep greetings --for 30d"),
        ("topic keep", "topic keep"),
        ("topic erase", "topic erase greetings --all --yes"),
        ("ids", "ids --topic orders --for 7d"),
        ("producer list", "producer list"),
        ("producer delete", "producer delete me"),
        ("consumer list", "consumer list"),
        ("consumer show", "consumer show mailer"),
        ("consumer retry", "consumer retry mailer"),
        ("consumer reset", "consumer reset mailer --to latest"),
        ("consumer delete", "consumer delete mailer"),
    ] {
        let mut arguments: Vec<&str> = command.split(' ').collect();
        arguments.extend(["--servers", &servers, "--json"]);
        outputs.push((title, run(&arguments)));
    }
    let transaction = br#"{"events":[{"send":{"topic":"orders","body":"o17"}}]}"#;
    outputs.push(("transaction", run_with(&["transaction", "--servers", &servers, "--json"], transaction)));
    let dir = cluster.path("bench").display().to_string();
    // Without `--servers`, so that it can kill a leader.
    let bench =
        "bench --rate 1000 --size 100 --duration 2s --warmup 0s --end-to-end --kill-leader --json --output";
    outputs
        .push(("bench", run_with_own_nodes(&[&bench.split(' ').collect::<Vec<_>>()[..], &[&dir]].concat())));
    outputs.push(("bench compare", run(&["bench", "compare", &dir, &dir, "--json"])));
    let node = &mut cluster.nodes[0];
    node.stop();
    let data_dir = node.data_dir.display().to_string();
    for command in ["verify", "dump"] {
        let title = if command == "verify" { "log verify" } else { "log dump" };
        outputs.push((title, run(&["log", command, "--data-dir", &data_dir, "--json"])));
    }
    outputs.push(("certs", run(&["certs", "--output", &format!("{data_dir}/certs"), "--json"])));
    let mut text = "\n".to_owned();
    for (title, output) in outputs {
        let value = shorten(&output.json_lines()[0]);
        let json = serde_json::to_string_pretty(&value).expect("JSON");
        text.push_str(&format!("### tercet {title}\n\n```json\n{json}\n```\n\n"));
    }
    let is_equal = |found: &str, expected: &str| documented_fields(found) == documented_fields(expected);
    check_part("json", &text, is_equal);
}
