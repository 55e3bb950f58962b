//! The headers `traceparent` and `tracestate`, and the outputs that inherit them.

use serde_json::{Value, json};
use tercet::{Event, StartAt};

use super::{Web, read};
use crate::cli::archive::{client, tercet};
use crate::cluster::{LIMIT, TestCluster};

const TRACE_ID: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

fn parent(span: u64) -> String {
    format!("00-{TRACE_ID}-{span:016x}-01")
}

/// The body, `traceparent` and `tracestate` of each event of the trace.
fn read_trace(cluster: &TestCluster) -> Vec<Value> {
    let command = format!("subscribe --attribute traceparent={} --until-end --json", TRACE_ID.to_uppercase());
    let describe = |event: &Value| {
        let mut attributes = event["attributes"].as_array().expect("a list").iter();
        let mut find = |name| attributes.find(|pair| pair[0] == name).map(|pair| pair[1]["text"].clone());
        json!([event["body"], find("traceparent"), find("tracestate")])
    };
    tercet(cluster, &command).expect_code(0).json_lines().iter().map(describe).collect()
}

#[test]
fn each_write_stores_the_trace_and_ignores_it_in_a_retry() {
    let cluster = TestCluster::start(1);
    let web = Web::start(&cluster, &["--allow-publish"]);
    let transaction =
        json!({ "id": "1", "events": [{ "send": { "topic": "t", "body": "together" } }] }).to_string();
    let requests = [
        ("POST", "/v1/events?topic=t&key=%C3%A4", Some("7"), "with id"),
        ("POST", "/v1/events?topic=t&producer=p&sequence=1", None, "with sequence"),
        ("POST", "/v1/events?topic=t&lines=true&producer=q&sequence=1", None, "line"),
        ("POST", "/v1/transactions", None, &transaction),
    ];
    for span in 1..=2 {
        for (method, path, id, body) in requests {
            let parent = parent(span);
            let mut headers = vec![("Traceparent", &*parent), ("tracestate", "a=1"), ("tracestate", "b=2")];
            headers.extend(id.map(|id| ("Idempotency-Key", id)));
            let (status, text) = read(web.send(method, path, &headers, body.as_bytes()));
            assert_eq!(status, 200, "{path}: {text}");
        }
    }
    assert_eq!(read(web.send("PUT", "/v1/tables/rows/a", &[("traceparent", &parent(1))], b"row")).0, 200);
    let broken = [("traceparent", TRACE_ID), ("tracestate", "a=1")];
    assert_eq!(read(web.send("POST", "/v1/events?topic=t", &broken, b"untraced")).0, 200);

    let mut expected = ["with id", "with sequence", "line", "together"]
        .map(|body| json!([body, parent(1), "a=1,b=2"]))
        .to_vec();
    expected.push(json!(["row", parent(1), null]));
    assert_eq!(read_trace(&cluster), expected);
    assert_eq!(
        web.bodies(&format!("/v1/events?key=%C3%A4&attribute=traceparent={}", parent(9))),
        ["with id"]
    );
    assert_eq!(web.bodies("/v1/events?key=%C3%A4&attribute=tracestate=a"), [""; 0]);
    assert_eq!(web.bodies("/v1/events?key=%FF&last=5"), [""; 0]);
    let (status, text) = web.get("/v1/events?key=");
    assert!(status == 400 && text.contains("bad key"), "{text}");
}

#[test]
fn outputs_inherit_unless_they_have_their_own_or_no_room() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    let mut publisher = client.anonymous_publisher().unwrap();
    let first = parent(1);
    for body in ["small", "large", "rejected"] {
        let attributes = [("traceparent", first.as_bytes()), ("tracestate", b"a=1")];
        publisher.publish(Event::new("in", body).with_attributes(&attributes)).unwrap();
    }

    let mut consumer = client.consumer("c", StartAt::Earliest, "in").unwrap();
    let (_, mut outputs) = consumer.begin(LIMIT).unwrap().unwrap();
    outputs.send(Event::new("out", "inherited")).unwrap();
    outputs.send(Event::new("out", "own").with_attributes(&[("traceparent", parent(2).as_bytes())])).unwrap();
    consumer.commit(outputs).unwrap();
    let (_, mut outputs) = consumer.begin(LIMIT).unwrap().unwrap();
    (0..1024).for_each(|_| outputs.send(Event::new("large", &[0; 1000])).unwrap());
    consumer.commit(outputs).unwrap();
    consumer.begin(LIMIT).unwrap().unwrap();
    consumer.fail(tercet::Reject::new("no")).unwrap();
    consumer.flush().unwrap();

    let inherited = |body| json!([body, first, "a=1"]);
    let expected = [inherited("inherited"), json!(["own", parent(2), "a=1"]), inherited("rejected")];
    assert_eq!(read_trace(&cluster)[3..], expected);
    assert_eq!(tercet(&cluster, "subscribe --topic large --until-end --json").json_lines().len(), 1024);
}

#[test]
fn many_outputs_lose_only_a_large_tracestate() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    let first = parent(1);
    let attributes = [("traceparent", first.as_bytes()), ("tracestate", &[b'a'; 2000])];
    client.anonymous_publisher().unwrap().publish(Event::new("in", "").with_attributes(&attributes)).unwrap();
    let mut consumer = client.consumer("c", StartAt::Earliest, "in").unwrap();
    let (_, mut outputs) = consumer.begin(LIMIT).unwrap().unwrap();
    (0..600).for_each(|_| outputs.send(Event::new("out", "1")).unwrap());
    consumer.commit(outputs).unwrap();
    consumer.flush().unwrap();
    assert_eq!(read_trace(&cluster)[1..], vec![json!(["1", first, null]); 600]);
}

#[test]
fn trace_is_found_under_any_case_of_its_name() {
    let cluster = TestCluster::start(1);
    let mut publisher = client(&cluster).anonymous_publisher().expect("a leader");
    for name in ["traceparent", "TraceParent", "other"] {
        let parent = parent(1);
        publisher
            .publish(Event::new("t", name).with_attributes(&[(name, parent.as_bytes())]))
            .expect("a leader");
    }
    let bodies = Vec::from_iter(read_trace(&cluster).iter().map(|event| event[0].clone()));
    assert_eq!(bodies, ["traceparent", "TraceParent"]);
}
