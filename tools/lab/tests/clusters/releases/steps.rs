//! Commands with the output that a released program has printed for them.
//!
//! The file `steps` has a JSON object on each line, with `command`, `output`, and optionally `input` and `code`. A command is
//! `tercet ...`, `kcat ...`, `call TRANSFER` for the ledger, or `add COUNT NAME TOPIC` for a consumer with a state. `output` has an
//! item for each line. An item is a text, or those fields of a JSON object that don't depend on the time.

use std::fs;
use std::net::TcpStream;
use std::ops::Range;
use std::process::Command;

use serde_json::{Value, json};
use tercet::{Cluster, Error, Event, StartAt};
use tercet_lab::services::ledger::{LEDGER, TRANSFERS};

use crate::cluster::{
    CommandOutput, LIMIT, TestCluster, run_with, spawn, spawn_program, unused_address, wait_for,
};

pub fn client(cluster: &TestCluster) -> Cluster {
    Cluster::new(&cluster.servers()).unwrap().with_timeout(LIMIT)
}

pub fn tercet(cluster: &TestCluster, command: &str, input: &str) -> CommandOutput {
    let servers = cluster.servers();
    run_with(&Vec::from_iter(command.split(' ').chain(["--servers", &servers])), input.as_bytes())
}

pub fn kcat(cluster: &TestCluster, command: &str, input: &str) -> CommandOutput {
    crate::needs::require(&["kcat"]);
    let address = unused_address();
    let _gateway =
        spawn(&["kafka", "--servers", &cluster.servers(), "--listen", &address, "--allow-publish"]);
    wait_for("the gateway", || TcpStream::connect(&address).ok());
    let mut kcat = spawn_program(Command::new("kcat").args(["-b", &address]).args(command.split(' ')));
    kcat.feed(input.as_bytes());
    kcat.wait()
}

/// Appends the offsets of the consumer's next events to its state, which is the table with its name.
pub fn add_offsets(cluster: &TestCluster, count: usize, name: &str, topic: &str) {
    let table = client(cluster).table(name).unwrap();
    let mut consumer = table.consumer(name, StartAt::Earliest, &[topic]).unwrap();
    for _ in 0..count {
        let (event, mut outputs) = consumer.begin(LIMIT).unwrap().unwrap();
        let mut offsets = outputs.get(name, "offsets").unwrap().unwrap_or_default();
        offsets.extend(format!("{};", event.offset).bytes());
        outputs.put(name, "offsets", offsets).unwrap();
        consumer.commit(outputs).unwrap();
    }
    consumer.flush().unwrap();
    consumer.release().unwrap();
}

/// Returns the reply, or the reason for a rejection. The number of the order is the call's id.
pub fn call_ledger(cluster: &TestCluster, transfer: &str) -> String {
    let id = [("tercet.id", transfer.split(' ').next().unwrap().as_bytes())];
    let mut caller = client(cluster).anonymous_caller(LEDGER).unwrap();
    match caller.call(Event::new(TRANSFERS, transfer).with_attributes(&id)) {
        Err(Error::Rejected { text, .. }) => format!("rejected: {text}"),
        reply => String::from_utf8(reply.unwrap().body).unwrap(),
    }
}

/// Runs a step, and returns the lines that it prints.
#[track_caller]
pub fn run_step(cluster: &TestCluster, step: &Value) -> Vec<String> {
    let input = step["input"].as_str().unwrap_or_default();
    let (program, command) = step["command"].as_str().unwrap().split_once(' ').unwrap();
    let output = match (program, &Vec::from_iter(command.split(' '))[..]) {
        // Before release 0.6, a reader of all topics has got the rows of timers, and only the events after the last gap.
        ("tercet", ["subscribe", "--until-end", "--json"]) => {
            let first = step["output"][0]["offset"]
                .as_u64()
                .map_or("earliest".to_owned(), |offset| offset.to_string());
            tercet(cluster, &format!("{command} --topic * --topic tercet.later.* --from {first}"), input)
        }
        ("tercet", _) => tercet(cluster, command, input),
        ("kcat", _) => kcat(cluster, command, input),
        ("call", _) => return vec![call_ledger(cluster, command)],
        ("add", [count, name, topic]) => {
            add_offsets(cluster, count.parse().unwrap(), name, topic);
            return Vec::new();
        }
        _ => panic!("unknown command in {step}"),
    };
    if output.stderr.contains("retention has deleted them; no new line was published") {
        return continue_producer(cluster, step, &output.stderr);
    }
    assert_eq!(json!(output.code), step["code"].as_i64().unwrap_or(0), "{command}: {}", output.stderr);
    let mut lines = Vec::from_iter(output.text().lines().map(str::to_owned));
    // A shared consumer keeps only the order of each key.
    if command.contains("--share") {
        lines.sort();
    }
    lines
}

/// Runs the retries of dead letters, which need cluster version 10.
pub fn assert_retries(cluster: &TestCluster) {
    for step in read_steps(cluster).iter().filter(|step| is_retry(step)) {
        let name = step["command"].as_str().unwrap().split(' ').nth(3).unwrap();
        // The upgrade step of the changelog.
        let stored = client(cluster).fetch_binding(name).unwrap();
        drop(client(cluster).consumer(name, StartAt::Earliest, &stored.filter).unwrap());
        assert_output(step, &run_step(cluster, step));
    }
}

fn is_retry(step: &Value) -> bool {
    step["command"].as_str().unwrap().starts_with("tercet consumer retry ")
}

/// Old data has no sums, so a repetition of deleted events is refused. This follows the advice, and returns the recorded result with the
/// offset of the last new line.
fn continue_producer(cluster: &TestCluster, step: &Value, error: &str) -> Vec<String> {
    let mut result = step["output"][0].clone();
    let stored = result["duplicates"].as_u64().unwrap() as usize;
    assert!(error.contains(&format!("--first-sequence next, which is {}.", stored + 1)), "{error}");
    let rest = String::from_iter(step["input"].as_str().unwrap().split_inclusive('\n').skip(stored));
    if !rest.is_empty() {
        let command = step["command"].as_str().unwrap().replacen("tercet ", "", 1) + " --first-sequence next";
        result["last_offset"] = tercet(cluster, &command, &rest).expect_code(0).json()["last_offset"].take();
    }
    vec![result.to_string()]
}

/// Removes the fields that `expected` lacks. Lists keep their length.
fn keep_fields_of(expected: &Value, found: &mut Value) {
    match found {
        Value::Object(fields) => {
            fields.retain(|name, _| expected.get(name).is_some());
            fields.iter_mut().for_each(|(name, field)| keep_fields_of(&expected[name], field));
        }
        Value::Array(items) => {
            items.iter_mut().enumerate().for_each(|(at, item)| keep_fields_of(&expected[at], item));
        }
        _ => {}
    }
}

#[track_caller]
pub fn assert_step(cluster: &TestCluster, step: &Value) {
    assert_step_after_jump(cluster, step, &(0..0));
}

/// Turns each offset after the jump into the one that the event would have without it.
fn undo_jump(line: &str, jump: &Range<u64>) -> String {
    let new = jump.end..jump.end + (jump.end - jump.start).min(1000);
    let undo = |digits: &[u8]| {
        let text = String::from_utf8_lossy(digits).into_owned();
        let offset = text.parse().ok().filter(|offset| new.contains(&(offset + 1)));
        offset.map_or(text, |offset: u64| (offset + jump.start - jump.end).to_string())
    };
    line.as_bytes().chunk_by(|one, next| one.is_ascii_digit() == next.is_ascii_digit()).map(undo).collect()
}

/// The step was recorded in a cluster that has not skipped these offsets.
#[track_caller]
pub fn assert_step_after_jump(cluster: &TestCluster, step: &Value, jump: &Range<u64>) {
    if is_retry(step) {
        // The later steps were recorded after the retried events, so these take their offsets. `assert_retries` does the retry.
        let published = step["output"][0]["published"].as_u64().unwrap() as usize;
        tercet(cluster, "publish --topic retried", &"x\n".repeat(published)).expect_code(0);
        return;
    }
    assert_output(step, &Vec::from_iter(run_step(cluster, step).iter().map(|line| undo_jump(line, jump))));
}

#[track_caller]
fn assert_output(step: &Value, lines: &[String]) {
    let command = step["command"].as_str().unwrap();
    // Earlier releases have served this event until the trim, although they had erased it.
    let is_erased =
        |line: &Value| line["topic"] == "orders.erased" && line["attributes"][0][1]["text"] == "bob";
    let mut expected =
        Vec::from_iter(step["output"].as_array().unwrap().iter().filter(|line| !is_erased(line)));
    // This consumer prints only bodies. It gets the erased order after one with the same body in another topic.
    let is_order = |line: &&Value| **line == r#"{"key":"bob","round":2}"#;
    if command.contains("--consumer mixed2") && expected.iter().copied().filter(is_order).count() == 2 {
        expected.remove(expected.iter().rposition(is_order).unwrap());
    }
    for (line, &expected) in lines.iter().zip(&expected) {
        let mut found = if expected.is_string() { json!(line) } else { serde_json::from_str(line).unwrap() };
        keep_fields_of(expected, &mut found);
        // Earlier releases had a limit for the ids of each topic.
        if command.starts_with("tercet ids") && expected.get("ids_max").is_some() {
            found["ids_max"] = expected["ids_max"].clone();
        }
        assert!(found == *expected, "{command}\n   found: {found}\nexpected: {expected}");
    }
    assert_eq!(lines.len(), expected.len(), "{command}: {lines:?}");
}

pub fn read_steps(cluster: &TestCluster) -> Vec<Value> {
    let text = fs::read_to_string(cluster.path("steps")).unwrap();
    let steps = Vec::from_iter(text.lines().map(|line| serde_json::from_str(line).unwrap()));
    assert!(!steps.is_empty());
    steps
}
