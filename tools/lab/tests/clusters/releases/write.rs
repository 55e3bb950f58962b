//! Writes the file of this release for [`super::features`]. Add each new stored feature to [`use_features`] and [`record_steps`].

use std::fs;

use serde_json::{Value, json};
use tercet::base::clock::NS_PER_S;
use tercet::config::Settings;
use tercet::entry::CLUSTER_VERSION_MAX;
use tercet::{Reject, StartAt};
use tercet_test_nodes::packed::{compress, pack, pack_dir};

use super::features::{TERCET_WITH_LEDGER, keep_log};
use super::steps::{add_offsets, call_ledger, client, kcat, run_step, tercet};
use crate::cluster::{LIMIT, TestCluster, TestNode, wait_for};

/// The log is trimmed after the first round. So only checkpoints, snapshots and the archive know that round.
const ROUNDS: [u32; 2] = [1, 2];
const CENTURY: &str = "36000d";
const IDS_AGE: &str = "365d";
/// The fields of JSON outputs that don't depend on the time of the test.
const FIELDS: &str = "age_ms at_unix_ms attempts attributes base64 body consumers duplicates events first_offset ids \
                      ids_max is_duplicate is_shared key last_offset lost members name next_sequence node_id offset \
                      pattern position priority producer producers published published_before role rows rules sequence \
                      state_of tables text timers timestamp_unix_ns topic value";

fn run(cluster: &TestCluster, command: &str, input: &str) -> String {
    tercet(cluster, command, input).expect_code(0).text()
}

fn mails(count: u32) -> String {
    (1..=count).map(|number| format!("mail {number}\n")).collect()
}

fn orders(round: u32) -> String {
    ["ada", "bob", "cyd", "dan"].map(|key| format!("{}\n", json!({ "key": key, "round": round }))).concat()
}

fn payment(round: u32) -> String {
    format!("{{\"id\":\"p{round}\"}}\n")
}

/// A call that the ledger accepts, and one that it rejects.
fn calls(round: u32) -> [String; 2] {
    [format!("{round}1 0 1 5"), format!("{round}2 0 1 500")]
}

fn transaction(round: u32) -> String {
    let key = format!("t{round}");
    let events = json!([
        { "send": { "topic": "booked", "body": key } },
        { "send": { "topic": "reminders", "body": key, "after": CENTURY, "name": key } },
        { "put": { "table": "accounts", "key": key, "value": "80" } },
    ]);
    json!({ "id": key, "require": [{ "table": "accounts", "key": key, "offset": null }], "events": events })
        .to_string()
}

/// Leaves two dead letters, of which the first is retried, and a consumer with a failed attempt.
fn fail_events(cluster: &TestCluster, round: u32) {
    let jobs = format!("jobs.{round}");
    run(cluster, &format!("publish --topic {jobs}"), "a\nb\n");
    let mut scores = client(cluster).consumer(&format!("scores{round}"), StartAt::Earliest, &jobs).unwrap();
    let waker = scores.waker();
    let ended = scores.run(|job, _| {
        if job.body == b"b" {
            waker.wake().unwrap();
        }
        Err(Reject::new("no such product").into())
    });
    ended.unwrap();
    let letter =
        tercet(cluster, &format!("subscribe --topic scores{round}.dead-letter --count 1 --json"), "");
    run(cluster, &format!("consumer retry scores{round} --offset {}", letter.json()["offset"]), "");

    let mut payer = client(cluster).consumer(&format!("payer{round}"), StartAt::Earliest, &jobs).unwrap();
    payer.begin(LIMIT).unwrap().unwrap();
    payer.fail("no money").unwrap();
    payer.flush().unwrap();
}

fn use_features(cluster: &TestCluster, round: u32) {
    let topic = format!("orders.{round}");
    let commands = [
        (format!("ids --topic refunds.{round} --for {IDS_AGE} --max 1000"), String::new()),
        ("topic keep orders.* --forever".into(), String::new()),
        (format!("topic keep audit.{round} --for {CENTURY}"), String::new()),
        (format!("topic keep drafts.{round} --forever"), String::new()),
        (format!("publish --topic audit.{round}"), "checked\n".into()),
        (format!("publish --topic drafts.{round}"), "draft\n".into()),
        (format!("topic keep drafts.{round} --stop --yes"), String::new()),
        ("publish --topic mail --producer shop".into(), mails(3 * round)),
        (format!("publish --topic {topic} --producer shop{round} --key key"), orders(round)),
        ("publish --topic orders.erased --key key".into(), orders(round)),
        ("topic erase orders.erased --key bob --yes".into(), String::new()),
        ("publish --topic payments --id id".into(), payment(round)),
        (format!("publish --topic refunds.{round} --id id"), payment(round)),
        ("transaction".into(), transaction(round)),
        ("publish --topic transfers".into(), format!("{round} 0 1 10\nno transfer\n")),
        ("subscribe --topic ledger.dead-letter --count 1".into(), String::new()),
        (format!("subscribe --consumer mailer{round} --topic {topic} --count 1"), String::new()),
        (format!("subscribe --consumer team{round} --share --topic {topic} --count 1"), String::new()),
        // In the second round, this consumer passes the deleted mails.
        (format!("subscribe --consumer mixed{round} --topic orders.* --topic mail --count 1"), String::new()),
        (format!("table put prices tea{round} {round}"), String::new()),
        (format!("table put prices milk{round} {round}"), String::new()),
        (format!("table delete prices milk{round}"), String::new()),
        (format!("table put sessions s{round} 1 --expire {CENTURY}"), String::new()),
        ("table put sessions expired 1 --expire 1ms".into(), String::new()),
        (format!("publish --topic reminders --after {CENTURY} --name after{round}"), "after\n".into()),
        (
            format!("publish --topic reminders --at 2120-01-0{round}T00:00:00Z --name at{round}"),
            "at\n".into(),
        ),
        (format!("publish --topic reminders --after {CENTURY} --name cancelled"), "never\n".into()),
        ("timer cancel reminders cancelled".into(), String::new()),
        (format!("publish --topic fired.{round} --after 1ms"), "fired\n".into()),
        (format!("subscribe --topic fired.{round} --count 1"), String::new()),
    ];
    for (command, input) in commands {
        run(cluster, &command, &input);
    }
    wait_for("the expiry", || {
        (tercet(cluster, "table get sessions expired", "").code == Some(1)).then_some(())
    });
    let results = calls(round).map(|transfer| call_ledger(cluster, &transfer));
    assert_eq!(results.map(|result| result.starts_with("rejected")), [false, true]);
    fail_events(cluster, round);
    add_offsets(cluster, 2, &format!("adder{round}"), &topic);
    kcat(cluster, "-P -t quotes -X enable.idempotence=true", "quote\n").expect_code(0);
    kcat(cluster, &format!("-G group{round} -X auto.offset.reset=earliest -c 1 {topic}"), "").expect_code(0);
}

fn keep_stable_fields(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|name, _| FIELDS.split(' ').any(|stable| stable == name));
            // A service stores its position at intervals.
            if fields.get("name").is_some_and(|name| name == "ledger") {
                fields.remove("position");
            }
            fields.values_mut().for_each(keep_stable_fields);
        }
        Value::Array(items) => items.iter_mut().for_each(keep_stable_fields),
        _ => {}
    }
}

/// Reads and continues all that [`use_features`] has stored.
fn record_steps(cluster: &TestCluster) -> String {
    let mut steps = String::new();
    let mut record = |command: &str, input: &str| {
        let mut step = json!({ "command": command, "input": input });
        let to_item = |line: &String| match command.contains("--json") {
            true => serde_json::from_str(line).unwrap(),
            false => json!(line),
        };
        step["output"] = run_step(cluster, &step).iter().map(to_item).collect();
        keep_stable_fields(&mut step["output"]);
        steps += &format!("{step}\n");
    };
    for topics in ["*", "orders.*", "audit.1"] {
        record(&format!("tercet subscribe --until-end --json --topic {topics}"), "");
    }
    record("tercet subscribe --until-end --json --topic orders.* --key cyd", "");
    for list in
        ["topic keep", "timer list", "member list", "producer list", "consumer list", "ids", "table list"]
    {
        record(&format!("tercet {list} --json"), "");
    }
    for table in ["sessions", "prices", "accounts"] {
        record(&format!("tercet table list {table} --json"), "");
    }
    record("tercet query ledger 2", "");
    record("tercet publish --topic mail --producer shop --json", &mails(10));
    record("tercet publish --topic payments --id id --json", &[1, 2, 3].map(payment).concat());
    record("tercet publish --topic transfers --json", "3 0 1 1\n");
    record("tercet subscribe --topic receipts --count 2", "");
    record("tercet subscribe --consumer mixed2 --topic orders.* --topic mail --until-end", "");
    for round in ROUNDS {
        let topic = format!("orders.{round}");
        record(&format!("tercet subscribe --consumer mailer{round} --topic {topic} --until-end"), "");
        record(&format!("tercet subscribe --consumer team{round} --share --topic {topic} --count 3"), "");
        record(&format!("kcat -G group{round} -X auto.offset.reset=earliest -c 3 {topic}"), "");
        record(&format!("add 2 adder{round} {topic}"), "");
        record(&format!("tercet table list adder{round}"), "");
        record("tercet transaction --json", &transaction(round));
        record(&format!("tercet publish --topic refunds.{round} --id id --json"), &payment(round));
        calls(round).iter().for_each(|transfer| record(&format!("call {transfer}"), ""));
    }
    record("tercet consumer retry scores2 --json", "");
    steps
}

fn restart_with(cluster: &mut TestCluster, change: fn(&mut Settings)) {
    for node in &mut cluster.nodes {
        assert_eq!(node.stop(), Some(0));
        let mut settings = Settings::from_file(&node.config).unwrap();
        change(&mut settings);
        fs::write(&node.config, settings.render()).unwrap();
        node.program = TERCET_WITH_LEDGER;
    }
    cluster.nodes.iter_mut().for_each(TestNode::start);
    cluster.leader();
}

pub fn pack_features() -> Vec<u8> {
    let mut cluster = TestCluster::start_with(3, keep_log);
    wait_for("the newest cluster version", || {
        cluster.status().iter().all(|row| row["cluster_version"] == CLUSTER_VERSION_MAX).then_some(())
    });
    cluster.add_standby();
    restart_with(&mut cluster, keep_log);
    use_features(&cluster, ROUNDS[0]);
    let backup = cluster.path("backup").display().to_string();
    run(&cluster, &format!("backup --output {backup}"), "");
    restart_with(&mut cluster, |settings| settings.log.retention_age_ns = Some(NS_PER_S));
    cluster.wait_deleted(client(&cluster).last_offset().unwrap().unwrap());
    cluster.wait_log_start();
    restart_with(&mut cluster, keep_log);
    run(&cluster, &format!("backup --update {backup}"), "");
    use_features(&cluster, ROUNDS[1]);

    run(&cluster, "transfer --to 1", "");
    cluster.wait_in_sync();
    cluster.nodes[2].kill();
    run(&cluster, "publish --topic mail --producer shop", &mails(9));
    run(&cluster, &format!("backup --update {backup}"), "");
    let filters = cluster.nodes[0].data_dir.join("group-0/keys");
    wait_for("a key filter", || fs::read_dir(&filters).ok()?.next()?.ok());
    let mut packed = Vec::new();
    for position in [0, 1, 3] {
        assert_eq!(cluster.nodes[position].stop(), Some(0));
    }
    for name in ["node-1", "node-2", "node-3", "node-4", "backup"] {
        pack_dir(&cluster.path(""), name, &mut packed);
    }

    cluster.nodes.iter_mut().for_each(TestNode::start);
    cluster.leader();
    cluster.wait_in_sync();
    pack("steps", record_steps(&cluster).as_bytes(), &mut packed);
    compress(&packed)
}
