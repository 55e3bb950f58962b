//! The header `Idempotency-Key`.

use std::io::{self, Write};
use std::net::TcpStream;

use serde_json::{Value, json};
use tercet::base::limits::PRODUCER_RUNS_MAX;

use super::{Web, read};
use crate::cluster::{TestCluster, run, run_with};

#[test]
fn request_with_a_known_key_is_stored_once() {
    let cluster = TestCluster::start(1);
    let servers = [Web::start(&cluster, &["--allow-publish"]), Web::start(&cluster, &["--allow-publish"])];
    let post = |at: usize, query: &str, key: &str, body: &str| {
        let path = format!("/v1/events?topic=t{query}");
        let (status, text) =
            read(servers[at].send("POST", &path, &[("Idempotency-Key", key)], body.as_bytes()));
        (status, serde_json::from_str::<Value>(&text).expect("JSON"))
    };
    let first = post(0, "", "8e03", "order");
    let second = post(1, "", "\"8e03\"", "order");
    assert_eq!((first.0, second.0), (200, 200), "{first:?}");
    assert_eq!((&first.1["first_offset"], &second.1["first_offset"]), (&1.into(), &1.into()), "{second:?}");
    // A single body is no line of a file, so each byte counts.
    for body in ["other order", "order\r", "\u{feff}order"] {
        assert_eq!(post(1, "", "8e03", body).0, 422, "{body:?}");
    }
    assert_eq!(post(0, "", "\"\"", "order").0, 400);
    assert_eq!(post(0, "&lines=true", "8e04", "a\nb\n").0, 400);
    assert_eq!(post(0, "&producer=p&sequence=1", "8e03", "order").0, 200);
    assert_eq!(post(0, "&producer=p&sequence=1", "8e05", "new order").0, 409);
    for _ in 0..2 {
        assert_eq!(post(0, "&producer=p&sequence=2", "8e03", "other order").0, 422);
    }
    for query in ["sequence=1", "sequence=2", "sequence=2&lines=true"] {
        let path = format!("/v1/events?topic=t&producer=p&{query}");
        let (status, text) = read(servers[0].send("POST", &path, &[], b"without a key"));
        assert!(status == 409 && text.contains("another event; its next sequence is 3"), "{text}");
    }
    let mut stream = TcpStream::connect(servers[0].address).expect("the server");
    let head = b"POST /v1/events?topic=t HTTP/1.1\r\nHost: localhost\r\nIdempotency-Key: M\xfcller\r\n";
    stream
        .write_all(&[&head[..], b"Connection: close\r\nContent-Length: 0\r\n\r\n"].concat())
        .expect("a request");
    let answer = io::read_to_string(stream).expect("an answer");
    assert!(answer.starts_with("HTTP/1.1 400") && answer.contains("not UTF-8"), "{answer}");
    cluster.assert_events(b"order\n");
}

/// Makes the cluster forget the offset of the first event of the producer `p`.
fn forget_first_offset(web: &Web) {
    for sequence in 2..PRODUCER_RUNS_MAX + 4 {
        assert_eq!(web.post("/v1/events?topic=t", "").0, 200);
        assert_eq!(web.post(&format!("/v1/events?topic=t&producer=p&sequence={sequence}"), "").0, 200);
    }
}

#[test]
fn events_of_a_deleted_producer_are_not_compared() {
    let cluster = TestCluster::start(1);
    let servers = cluster.servers();
    let publish = |body: &str| {
        run_with(&["publish", "--servers", &servers, "--topic", "t", "--producer", "p"], body.as_bytes())
    };
    let web = Web::start(&cluster, &["--allow-publish"]);
    let post = |body: &str| web.post("/v1/events?topic=t&producer=p&sequence=1", body).0;
    // After this gap, the server keeps an unused publisher, which later creates the producer again.
    assert_eq!(web.post("/v1/events?topic=t&producer=p&sequence=2", "").0, 409);
    publish("open").expect_code(0);
    run(&["producer", "delete", "p", "--servers", &servers]).expect_code(0);
    assert_eq!(post("close"), 200);
    forget_first_offset(&web);

    assert_eq!([post("close"), post("open")], [200, 409]);
    assert_eq!(publish("close").expect_code(0).stderr, "");
    publish("open").expect_code(2).expect_line("line 1 is not the event");
}

#[test]
fn new_key_with_a_used_sequence_is_refused() {
    let cluster = TestCluster::start(1);
    let web = Web::start(&cluster, &["--allow-publish"]);
    let path = "/v1/events?topic=t&producer=p&sequence=1";
    let post = |key| read(web.send("POST", path, &[("Idempotency-Key", key)], b"buy 10"));
    assert_eq!([post("first").0, post("first").0], [200, 200]);
    let (status, text) = post("second");
    assert!(status == 409 && text.contains("for another event"), "{text}");

    forget_first_offset(&web);
    assert_eq!([post("first").0, post("second").0], [200, 409]);
}

#[test]
fn names_that_look_generated_are_compared() {
    let cluster = TestCluster::start(1);
    let web = Web::start(&cluster, &["--allow-publish"]);
    let post = |name| {
        let path = format!("/v1/events?topic=t&after=1h{name}");
        read(web.send("POST", &path, &[("Idempotency-Key", "k")], b"x")).0
    };
    assert_eq!(["&name=~a", "&name=~a", "", "&name=~b"].map(post), [200, 200, 422, 422]);
}

#[test]
fn delete_does_not_repeat_an_empty_put() {
    let cluster = TestCluster::start(1);
    let web = Web::start(&cluster, &["--allow-publish"]);
    let post = |change| {
        let attributes = [("key", "k"), ("tercet.row", change), ("tercet.id", "1")];
        let attributes = attributes.map(|(name, text)| json!([name, { "text": text }]));
        web.post("/v1/events", json!({ "topic": "t", "body": "", "attributes": attributes }).to_string()).0
    };
    assert_eq!(["put t", "put t", "delete t"].map(post), [200, 200, 422]);
}

#[test]
fn corrected_request_is_refused_without_the_log() {
    let cluster = TestCluster::start_trimmed();
    let web = Web::start(&cluster, &["--allow-publish"]);
    let post = |query: &str, key: &str, body: &str| {
        read(web.send(
            "POST",
            &format!("/v1/events?topic=t{query}"),
            &[("Idempotency-Key", key)],
            body.as_bytes(),
        ))
        .0
    };
    assert_eq!([post("", "a", "order"), post("&producer=p&sequence=1", "a", "other order")], [200, 422]);
    for query in ["", "&lines=true"] {
        assert_eq!(
            web.post(&format!("/v1/events?topic=t&producer=p&sequence=1{query}"), "other order").0,
            409
        );
    }
    assert_eq!(post("&producer=p&sequence=1", "a", "order"), 200);
    // Now the node can't know whether an id is new or forgotten.
    cluster.forget_ids("t");
    assert_eq!([post("", "b", "order"), post("&producer=p&sequence=1", "a", "order")], [200, 409]);
    assert_eq!(post("&producer=p&sequence=1", "a", "other order"), 422);
}
