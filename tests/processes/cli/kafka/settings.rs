//! The settings of topics, and their rules for keeping.

use tercet::kafka::wire::Api;

use super::Gateway;
use super::raw::{batch, request};
use crate::cli::archive::{client, keep_briefly, tercet};
use crate::cluster::{TestCluster, unused_address, wait_for};

const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// The name of each rule, and its age in seconds.
fn rules(cluster: &TestCluster) -> Vec<String> {
    let all = client(cluster).archive_state().expect("a leader").rules.rules;
    all.iter().map(|rule| format!("{} {}", rule.pattern, rule.keeping.age_ns / 1_000_000_000)).collect()
}

#[test]
fn setting_without_its_effect_is_refused() {
    let cluster = TestCluster::start_with(1, |settings| settings.log.retention_bytes = Some(8 << 20));
    let gateway = Gateway::start(&cluster);
    let mut client = gateway.connect();
    for (setting, result) in [
        (["retention.msec", "1000"], Err(40)),
        (["message.timestamp.type", "LogAppendTime"], Err(40)),
        (["max.message.bytes", "10485760"], Err(40)),
        (["retention.bytes", "1000000000"], Err(40)),
        (["min.insync.replicas", "3"], Err(40)),
        (["segment.bytes", "1.5"], Err(40)),
        (["retention.ms", "604800000"], Err(44)),
        (["segment.bytes", "52428800"], Ok(())),
    ] {
        assert_eq!(
            [true, false].map(|only_validates| client.create_with("t", setting, only_validates)),
            [result; 2]
        );
        assert_eq!(client.look_up("t").is_ok(), result.is_ok(), "{setting:?}");
    }
    gateway.wait_log("start this tercet kafka with --allow-keep");
    assert_eq!(client.setting("t", "segment.bytes"), "52428800");
}

#[test]
fn retention_always_gets_its_rule() {
    let cluster = TestCluster::start(1);
    let gateway = Gateway::start(&cluster);
    let mut client = gateway.connect();
    assert_eq!(client.create_with("t", ["retention.ms", "60000"], false), Ok(()));
    for repartition in [
        "a-repartition",
        "a-join-subscription-registration-topic",
        "a-join-subscription-response-topic",
        "a-KTABLE-FK-JOIN-SUBSCRIPTION-REGISTRATION-0000000006-topic",
        "a-KTABLE-FK-JOIN-SUBSCRIPTION-RESPONSE-0000000014-topic",
    ] {
        assert_eq!(client.create_with(repartition, ["retention.ms", "-1"], false), Ok(()));
    }
    let shown = client.setting("t", "retention.ms");
    assert_eq!(shown, "-1", "the log has no retention");
    client.send(&request(Api::AlterConfigs, 0, |w| {
        w.i32(1).i8(2).string("t").i32(1).string("retention.ms").string(&shown).i8(0)
    }));
    assert_eq!(client.receive(|r| Ok((r.take(8)?, r.i16()?).1)), 0);
    assert_eq!(rules(&cluster), ["t 60"]);
}

#[test]
fn topic_of_the_previous_release_gets_its_rule() {
    let cluster = TestCluster::start(1);
    let mut table = client(&cluster).table("kafka/topics").unwrap();
    table.put("old", r#"{"retention.ms":"60000","unknown.setting":"1"}"#).unwrap();
    let gateway = Gateway::start(&cluster);
    assert_eq!(gateway.connect().partitions("old"), Ok(vec![0]));
    wait_for("a new row", || {
        String::from_utf8(table.get("old").ok()??.value).ok()?.find("tercet.partitions")
    });
    assert_eq!(rules(&cluster), ["old 60"]);
    assert_eq!(gateway.connect().alter("old", SET, ["segment.ms", "1"]), Ok(()));
}

#[test]
fn compacted_topic_is_kept_for_ever() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    let start = || Gateway::start_at(&cluster, &unused_address(), &["--allow-publish", "--allow-keep"]);
    let gateway = start();
    let topic = "app-changelog";
    let mut client = gateway.connect();
    assert_eq!(client.create(topic, "compact", false), Ok(()));
    let offset = client.produce(topic, &batch(&["a"])).expect("a record");
    assert_eq!(client.create("mistyped", "Compact", false), Err(40));
    cluster.publish("later\n");
    cluster.wait_deleted(offset as u64 + 1);
    let later = start();
    for mut client in [client, later.connect()] {
        assert!(client.list_offset(topic, -2).is_ok_and(|earliest| earliest <= offset));
        assert_eq!(
            (client.list_offset(topic, 1), client.list_offset(topic, -1)),
            (Ok(offset), Ok(offset + 1))
        );
        assert_eq!(client.read(topic, offset as u64, 1), [(offset as u64, "a".to_owned())]);
        assert_eq!(client.setting(topic, "retention.ms"), "-1");
    }
}

#[test]
fn settings_of_a_group_are_refused() {
    const GROUP_RESOURCE: i8 = 32;
    let cluster = TestCluster::start(1);
    let gateway = Gateway::start(&cluster);
    let mut client = gateway.connect();
    let describe = tercet::kafka::wire::Api::DescribeConfigs;
    client.send(&super::raw::request(describe, 1, |w| w.i32(1).i8(GROUP_RESOURCE).string("g").i32(-1).i8(0)));
    assert_eq!(client.receive(|r| r.take(8).and_then(|_| r.i16())), 42);
}

#[test]
fn settings_show_what_applies() {
    let hour_ns = Some(3600 * tercet::base::clock::NS_PER_S);
    for (age_ns, bytes, shown) in
        [(None, None, "-1"), (hour_ns, None, "3600000"), (hour_ns, Some(8 << 20), "1000")]
    {
        let cluster = TestCluster::start_with(1, |settings| {
            settings.log.retention_age_ns = age_ns;
            settings.log.retention_bytes = bytes;
        });
        let gateway = Gateway::start_with_all_options(&cluster);
        let mut client = gateway.connect();
        assert_eq!(client.create_with("short", ["retention.ms", "1000"], false), Ok(()));
        assert_eq!(
            ["retention.ms", "retention.bytes"].map(|name| client.setting("short", name)),
            [shown, "-1"]
        );
    }
}

#[test]
fn client_lengthens_but_never_shortens() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    let gateway = Gateway::start_with_all_options(&cluster);
    let mut client = gateway.connect();
    assert_eq!(client.create_with("t", ["retention.ms", "60000"], false), Ok(()));
    assert_eq!(Gateway::start(&cluster).connect().alter("t", SET, ["retention.ms", "-1"]), Err(44));
    for (operation, setting, result, shown) in [
        (SET, ["retention.ms", "90000"], Ok(()), ["delete", "90000"]),
        (SET, ["retention.ms", "60000"], Err(44), ["delete", "90000"]),
        (DELETE, ["retention.ms", ""], Err(44), ["delete", "90000"]),
        (SET, ["retention.ms", "1d"], Err(40), ["delete", "90000"]),
        (SET, ["retention.msec", "1"], Err(40), ["delete", "90000"]),
        (APPEND, ["cleanup.policy", "compact"], Ok(()), ["delete,compact", "90000"]),
        (SUBTRACT, ["cleanup.policy", "delete"], Ok(()), ["compact", "-1"]),
        (SET, ["cleanup.policy", "delete"], Err(44), ["compact", "-1"]),
    ] {
        assert_eq!(client.alter("t", operation, setting), result, "{setting:?}");
        assert_eq!(["cleanup.policy", "retention.ms"].map(|name| client.setting("t", name)), shown);
    }
    tercet(&cluster, "topic keep t --stop --yes").expect_code(0);
    assert_eq!(client.setting("t", "cleanup.policy"), "delete");
}

#[test]
fn longest_retention_of_the_voters_is_shown() {
    let mut cluster = TestCluster::start_with(1, keep_briefly);
    cluster.add_node_with(|settings| settings.log.retention_age_ns = None);
    let gateway = Gateway::start_without_strict_topics(&cluster);
    let mut client = gateway.connect();
    wait_for("the other node's setting", || (client.setting("t", "retention.ms") == "-1").then_some(()));
    assert_eq!(client.create("t", "compact", false), Err(44), "that can't be promised");
}

#[test]
fn stop_of_a_rule_names_the_topics_that_rely_on_it() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep * --forever").expect_code(0);
    tercet(&cluster, "topic keep safe --forever").expect_code(0);
    let gateway = Gateway::start_with_all_options(&cluster);
    let mut client = gateway.connect();
    for topic in ["safe", "t"] {
        assert_eq!(client.create(topic, "compact", false), Ok(()));
    }
    for (change, code, topic) in
        [("* --stop", 2, "t"), ("* --stop --yes", 0, "t"), ("safe --for 1d --yes", 0, "safe")]
    {
        let changed = tercet(&cluster, &format!("topic keep {change}")).expect_code(code);
        let warning = format!("no rule keeps '{topic}' for as long as Kafka clients");
        assert!(changed.stderr.contains(&warning), "{changed:?}");
    }
}

#[test]
fn change_brings_no_stopped_rule_back() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    let gateway = Gateway::start_with_all_options(&cluster);
    let mut client = gateway.connect();
    assert_eq!(client.create("t", "compact", false), Ok(()));
    tercet(&cluster, "topic keep t --stop --yes").expect_code(0);
    assert_eq!(client.alter("t", SET, ["retention.ms", "3600000"]), Ok(()));
    assert_eq!(client.setting("t", "retention.ms"), "3600000");
}
