//! Scripts that were written for the previous release work with this one.
//!
//! `releases/` has that release's page `docs/REFERENCE.md`. Replace it at a release, and never edit it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use super::reference::TLS_OPTIONS;
use crate::cluster::{TERCET, TestCluster, run};

const PREVIOUS: &str = include_str!("releases/0.6.0.md");
/// The flags of the previous release that this one lacks. The changelog names each.
const REMOVED_FLAGS: &[&str] = &["tercet subscribe --strict"];
const TODAY: &str = include_str!("../../../docs/REFERENCE.md");

/// The part of a page between two markers.
fn part<'a>(page: &'a str, name: &str) -> &'a str {
    let (_, rest) = page.split_once(&format!("<!-- {name} -->\n")).expect("a start marker");
    rest.split_once(&format!("<!-- end of {name} -->\n")).expect("an end marker").0
}

/// The title of each section, and its code block.
fn examples(part: &str) -> impl Iterator<Item = (&str, &str)> {
    part.split("### ").skip(1).map(|section| {
        let (title, text) = section.split_once("\n\n```").expect("a code block");
        let (_, text) = text.split_once('\n').expect("its language");
        (title, text.split("\n```").next().expect("its end"))
    })
}

/// `<SERVERS>` becomes `<>`: the name of a value doesn't matter.
fn without_names(text: &str) -> String {
    let parts = text.split('<').enumerate().map(|(at, part)| match part.split_once('>') {
        Some((_, rest)) if at > 0 => format!("<>{rest}"),
        _ => part.to_owned(),
    });
    parts.collect()
}

/// All flags, arguments and subcommands of each command, and the choices for their values.
fn flags(page: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for (command, help) in examples(part(page, "commands")) {
        let help =
            help.replace(TLS_OPTIONS, "--tls-cert <>\n  --tls-key <>\n  --tls-ca <>") + "\n  -h, --help";
        // Long descriptions stand below their flag.
        let is_flag = |line: &&str| line.starts_with("  ") && !line.starts_with("          ");
        for line in help.lines().filter(is_flag) {
            // A flag with an optional value still works alone.
            let flag = line.trim().split("  ").flat_map(|flag| flag.split("[=")).next();
            let flag = without_names(flag.unwrap_or_default());
            let (_, values) = line.split_once("[possible values: ").unwrap_or_default();
            let values = values.trim_end_matches(']').split(", ").filter(|value| !value.is_empty());
            found.extend(values.map(|value| format!("{command} {flag} {value}")));
            found.insert(format!("{command} {flag}"));
        }
    }
    found
}

/// What each command can't do without.
fn required(page: &str) -> BTreeMap<&str, Vec<String>> {
    let mut found = BTreeMap::new();
    for (command, help) in examples(part(page, "commands")) {
        let usage = help.lines().find_map(|line| line.strip_prefix("Usage: ")).expect("its usage");
        // An optional part can have two words, as in `[-- <COMMAND>...]`.
        let is_required = |word: &&str| !word.starts_with('[') && !word.ends_with(']');
        let words = without_names(usage.strip_prefix(command).expect("the command"));
        found.insert(command, words.split_whitespace().filter(is_required).map(str::to_owned).collect());
    }
    found
}

/// The path and type of each JSON field. `None`: the example has no value.
fn fields(page: &str) -> BTreeMap<String, Option<&'static str>> {
    fn add(value: &Value, path: &str, out: &mut BTreeMap<String, Option<&'static str>>) {
        let kind = match value {
            Value::Null => None,
            Value::Bool(_) => Some("a boolean"),
            Value::Number(_) => Some("a number"),
            Value::String(_) => Some("a string"),
            Value::Array(elements) => {
                elements.iter().for_each(|element| add(element, &format!("{path}[]"), out));
                Some("a list")
            }
            Value::Object(fields) => {
                fields.iter().for_each(|(name, value)| add(value, &format!("{path}.{name}"), out));
                Some("an object")
            }
        };
        out.insert(path.to_owned(), kind);
    }
    let mut found = BTreeMap::new();
    for (command, json) in examples(part(page, "json")) {
        add(&serde_json::from_str(json).expect("JSON"), command, &mut found);
    }
    found
}

/// Name and type of each metric.
fn metrics(page: &str) -> BTreeSet<String> {
    let rows = part(page, "metrics").lines().filter(|line| line.starts_with("| `tercet_"));
    rows.map(|row| row.split('|').take(3).collect()).collect()
}

fn assert_kept(what: &str, before: &BTreeSet<String>, now: &BTreeSet<String>) {
    assert!(before.len() > 20, "only {} {what} are found", before.len());
    let lost: Vec<&String> = before.difference(now).collect();
    assert!(lost.is_empty(), "scripts for the previous release need these {what}: {lost:#?}");
}

// Other tests compare today's page with the program.
#[test]
fn commands_of_previous_release_are_kept() {
    let mut kept_flags = flags(PREVIOUS);
    assert!(REMOVED_FLAGS.iter().all(|flag| kept_flags.remove(*flag)));
    assert_kept("flags", &kept_flags, &flags(TODAY));
    assert_kept("metrics", &metrics(PREVIOUS), &metrics(TODAY));
    let today = required(TODAY);
    for (command, before) in required(PREVIOUS) {
        let mut new = today[command].clone();
        for word in before {
            if let Some(at) = new.iter().position(|known| *known == word) {
                new.remove(at);
            }
        }
        assert!(new.is_empty(), "scripts for the previous release don't pass {new:?} to `{command}`");
    }
}

#[test]
fn json_fields_of_previous_release_are_kept() {
    let now = fields(TODAY);
    let before = fields(PREVIOUS);
    assert!(before.len() > 100, "only {} fields are found", before.len());
    for (path, kind) in before {
        let found = now.get(&path).unwrap_or_else(|| panic!("the previous release has the field {path}"));
        assert!(kind.is_none() || found.is_none() || *found == kind, "{path} was {kind:?}, and is {found:?}");
    }
}

/// Otherwise a file of this release would prevent a downgrade.
#[test]
fn new_settings_are_optional() {
    let example = run(&["config", "example"]).expect_code(0).text();
    for word in example.lines().filter_map(|line| line.split(' ').next()).filter(|word| *word != "#") {
        assert!(
            PREVIOUS.lines().any(|line| line.trim_start_matches("# ").split(' ').next() == Some(word)),
            "{word}"
        );
    }
}

#[test]
fn settings_of_previous_release_are_valid() {
    let (_, rest) = PREVIOUS.split_once("```toml\n").expect("the example");
    let example = rest.split("```").next().expect("its end");
    // Most optional settings are comments.
    let lines: Vec<&str> = example.lines().map(|line| line.strip_prefix("# ").unwrap_or(line)).collect();
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("tercet.toml");
    fs::write(&file, lines.join("\n")).expect("a writable directory");
    let shown = run(&["config", "show", "--config", file.to_str().expect("UTF-8")]).expect_code(0).text();
    let keys = lines.iter().filter_map(|line| line.split_once(" = ").map(|(key, _)| key));
    assert!(keys.clone().count() > 30, "{example}");
    for key in keys {
        assert!(
            shown.lines().any(|line| line.starts_with(&format!("{key} = "))),
            "{key} is not in:\n{shown}"
        );
    }
}

/// Runs a script with the program in its path.
fn run_script(cluster: &TestCluster, script: &str) -> String {
    let bin = Path::new(TERCET[0]).parent().expect("a directory").display();
    let mut shell = Command::new("bash");
    shell.args(["-c", &format!("PATH='{bin}':$PATH\n{script}")]).current_dir(env!("CARGO_MANIFEST_DIR"));
    shell.env("TERCET_SERVERS", cluster.servers()).env("NODE", cluster.server(2));
    let output = shell.output().expect("bash starts");
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

/// The README of the previous release. The first line of each part is the command, the others are parts of its output.
const README: &[&[&str]] = &[
    &[
        "tercet publish --topic quakes --producer usgs --input data/earthquakes.ndjson",
        "1707 of 1707 events acknowledged at offsets 1 to 1707, 0 of them duplicates, in ",
    ],
    &[
        "tercet publish --topic quakes --producer usgs --input data/earthquakes.ndjson",
        "1707 of 1707 events acknowledged at offsets 1 to 1707, 1707 of them duplicates, in ",
    ],
    &[
        "tercet subscribe --servers $NODE --until-end | cmp - data/earthquakes.ndjson && echo identical",
        "identical\n",
    ],
    &["tercet topic list", "TOPIC   EVENTS  FIRST OFFSET  LAST OFFSET", "quakes  1707    1             1707"],
    &["tercet status", "NODE  SERVER ", "  ROLE ", "  leader  ", "  1-1707  "],
];

#[test]
fn readme_of_previous_release_works() {
    let cluster = TestCluster::start(3);
    for example in README {
        let output = run_script(&cluster, example[0]);
        assert!(example[1..].iter().all(|part| output.contains(part)), "{}: {output}", example[0]);
    }
}
