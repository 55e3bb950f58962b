//! Publishing and reading with kcat.

use serde_json::json;

use super::raw::batch;
use super::{Gateway, events, offsets};
use crate::cli::archive::{client, tercet};
use crate::cli::consumers::reject;
use crate::cluster::TestCluster;

#[test]
fn records_come_back_with_each_codec() {
    let cluster = TestCluster::start(1);
    let gateway = Gateway::start(&cluster);
    let long = "value ".repeat(500);
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
        let options =
            format!("-P -t {codec} -z {codec} -K : -Z -H a=1 -H b -H a=2 -H key=k -H tercet.id=7 -d msg");
        let published = gateway.try_kcat(&options, &format!("k:{long}\nk:\nplain\n")).expect_code(0);
        let used = if codec == "none" { "uncompressed" } else { codec };
        assert!(published.stderr.contains(&format!(", {used})")), "{}", published.stderr);
        let read = gateway.kcat(&format!("-C -t {codec} -e -f %o,%K,%S,%h,%T,%s\\n"), "");
        let stored = events(&cluster, codec);
        let expected = stored.iter().zip([(1, 3000, &*long), (1, -1, ""), (-1, 5, "plain")]).map(
            |(event, (key, size, value))| {
                let time_ms = event["timestamp_unix_ns"].as_u64().expect("a time") / 1_000_000;
                format!(
                    "{},{key},{size},a=1,b=NULL,a=2,key=k,tercet.id=7,{time_ms},{value}\n",
                    event["offset"]
                )
            },
        );
        assert_eq!((stored.len(), read), (3, expected.collect()));
    }
    let attributes = &events(&cluster, "none")[1]["attributes"];
    let names: Vec<_> =
        attributes.as_array().expect("a list").iter().map(|attribute| &attribute[0]).collect();
    let expected =
        ["key", "kafka.null", "a", "kafka.null.b", "a", "kafka.header.key", "kafka.header.tercet.id"];
    assert_eq!(json!(names), json!(expected));
}

#[test]
fn readers_pass_gaps_and_reach_the_end() {
    let cluster = TestCluster::start(1);
    let gateway = Gateway::start_without_strict_topics(&cluster);
    assert_eq!(gateway.kcat("-C -t a -e", ""), "");
    for (topic, lines) in [("a", "1\n2\n"), ("b", "3\n"), ("a", "4\n"), ("b", "5\n6\n")] {
        gateway.connect().produce(topic, &batch(&lines.lines().collect::<Vec<_>>())).expect("an offset");
    }
    assert_eq!(offsets(&cluster, "a"), [1, 2, 4]);
    for (from, expected) in
        [("beginning", "124"), ("0", "124"), ("3", "4"), ("end", ""), ("6", ""), ("s@1", "124")]
    {
        assert_eq!(gateway.kcat(&format!("-C -t a -e -o {from} -f %s"), ""), expected, "from {from}");
    }
    assert_eq!(gateway.kcat("-Q -t a:0:-1", ""), "a [0] offset 5\n");
    assert!(gateway.kcat("-L", "").contains(" 2 topics:\n  topic \"a\" with 1 partitions:"));
    let mut client = gateway.connect();
    assert_eq!([client.fetch("a", 7), client.fetch("a", 8)], [Ok((vec![], 7)), Err(1)]);
    assert_eq!(client.list_offset("a", i64::MAX), Ok(-1));
    let waiting = gateway.spawn_kcat("-C -t t -o 1 -c 1");
    cluster.publish("new\n");
    assert_eq!(waiting.wait().expect_code(0).text(), "new\n");
}

#[test]
fn many_records_keep_their_order() {
    let cluster = TestCluster::start(1);
    let gateway = Gateway::start(&cluster);
    let lines: String = (0..50_000).map(|number| format!("{number:0200}\n")).collect();
    for (topic, option) in [("a", "enable.idempotence=true"), ("b", "batch.num.messages=50")] {
        gateway.kcat(&format!("-P -t {topic} -X {option}"), &lines);
        assert!(
            gateway.kcat(&format!("-C -t {topic} -e -X fetch.wait.max.ms=10"), "") == lines,
            "with {option}"
        );
    }
}

#[test]
fn transactions_are_refused() {
    let cluster = TestCluster::start(1);
    let gateway = Gateway::start(&cluster);
    let refused = gateway.spawn_kcat("-P -t t -X transactional.id=a").wait().expect_code(1);
    assert!(
        refused.stderr.contains("the gateway has no Kafka transactions; remove transactional.id"),
        "{}",
        refused.stderr
    );
}

#[test]
fn kafka_client_gets_no_retry() {
    let cluster = TestCluster::start(1);
    for command in ["table put t k old", "table delete t k", "table put t k new"] {
        tercet(&cluster, command).expect_code(0);
    }
    reject(&client(&cluster), "t", 2);
    tercet(&cluster, "consumer retry scores").expect_code(0);
    let records = Gateway::start(&cluster).kcat("-C -t t -e -Z -f %k=%s,", "");
    assert_eq!(records, "k=old,k=NULL,k=new,");
}
