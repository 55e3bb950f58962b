//! The header `Idempotency-Key`.

use serde_json::Value;

use super::{Web, read};
use crate::cluster::TestCluster;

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
    let (first, second) = (post(0, "", "8e03", "order"), post(1, "", "\"8e03\"", "order"));
    assert_eq!((first.0, second.0), (200, 200), "{first:?}");
    assert_eq!((&first.1["first_offset"], &second.1["first_offset"]), (&1.into(), &1.into()), "{second:?}");
    assert_eq!(post(1, "", "8e03", "other order").0, 422);
    assert_eq!(post(0, "", "\"\"", "order").0, 400);
    assert_eq!(post(0, "&lines=true", "8e04", "a\nb\n").0, 400);
    assert_eq!(post(0, "&producer=p&sequence=1", "8e03", "order").0, 200);
    assert_eq!(post(0, "&producer=p&sequence=1", "8e05", "new order").0, 409);
    for _ in 0..2 {
        assert_eq!(post(0, "&producer=p&sequence=2", "8e03", "other order").0, 422);
    }
    cluster.assert_events(b"order\n");
}
