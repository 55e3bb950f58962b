//! Calls of a service over HTTP.

use serde_json::Value;

use super::{Web, read};
use crate::calls::start_desk;

const ORDERS: &str = "/v1/services/desk/call?topic=orders";

#[test]
fn calls_get_replies() {
    let cluster = start_desk(1, |_| ());
    let web = Web::start(&cluster, &["--allow-publish"]);
    for is_duplicate in ["false", "true"] {
        let answer = web.send("POST", ORDERS, &[("Idempotency-Key", "1")], b"tea");
        assert_eq!(
            [&answer.headers()["tercet-offset"], &answer.headers()["tercet-duplicate"]],
            ["1", is_duplicate]
        );
        assert_eq!(read(answer), (200, "1 tea".to_owned()));
    }
    std::thread::scope(|scope| {
        for body in (0..20).map(|number| format!("order-{number}")) {
            let web = &web;
            scope.spawn(move || {
                let (status, reply) = read(web.send("POST", ORDERS, &[], body.as_bytes()));
                assert!(status == 200 && reply.ends_with(&body), "{reply}");
            });
        }
    });
    assert_eq!(read(web.send("POST", "/v1/services/desk/query", &[], b"")).1, "21");
}

#[test]
fn failed_calls_have_their_statuses() {
    let cluster = start_desk(1, |_| ());
    assert_eq!(Web::start(&cluster, &[]).post(ORDERS, "tea").0, 403);
    let web = Web::start(&cluster, &["--allow-publish"]);
    let with_id = |path, body: &str| {
        let (status, text) = read(web.send("POST", path, &[("Idempotency-Key", "1")], body.as_bytes()));
        (status, serde_json::from_str::<Value>(&text).expect("JSON"))
    };
    // The service has stored no reply to this event.
    assert_eq!(with_id("/v1/events?topic=orders", "tea").0, 200);
    let (status, forgotten) = with_id(ORDERS, "tea");
    assert!(
        status == 410 && forgotten["kind"] == "ReplyForgotten" && forgotten["offset"] == 1,
        "{forgotten}"
    );
    assert_eq!(with_id(ORDERS, "rum").0, 422);

    for (path, body, status, kind, text) in [
        ("desk/call?topic=fail", "sold out", 422, "Rejected", "sold out"),
        ("desk/call?topic=bytes", "2000000", 422, "Rejected", "the reply has 2000000 bytes"),
        ("book/call?topic=orders", "", 404, "NotFound", "no service 'book'"),
        ("desk/call", "", 400, "BadInput", "add topic"),
        ("desk/call?topic=a*", "", 400, "BadInput", "bad topic"),
        ("desk/call?topic=a&offset=1", "", 400, "BadInput", "'offset' is unknown"),
    ] {
        let (found, answer) = web.post(&format!("/v1/services/{path}"), body);
        let has_text = answer["error"].as_str().is_some_and(|error| error.contains(text));
        assert!(found == status && answer["kind"] == kind && has_text, "{path}: {found} {answer}");
    }
    assert_eq!(read(web.send("POST", ORDERS, &[], b"milk")), (200, "2 milk".to_owned()));
}
