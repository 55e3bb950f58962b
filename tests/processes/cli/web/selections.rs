//! Several filters, an end, and a time whose events are deleted.

use super::Web;
use crate::cli::selections::{publish_names, start_trimmed};
use crate::cluster::TestCluster;

fn header(web: &Web, path: &str, name: &str) -> Option<String> {
    let response = web.send("GET", path, &[], b"");
    assert_eq!(response.status(), 200);
    response.headers().get(name).map(|value| value.to_str().expect("ASCII").to_owned())
}

#[test]
fn several_topics_are_read_until_an_offset() {
    let cluster = TestCluster::start(1);
    publish_names(&cluster, &["b.1", "c", "a", "b.2"]);
    let web = Web::start(&cluster, &[]);
    for more in ["", "&follow=true"] {
        assert_eq!(web.bodies(&format!("/v1/events?topic=a&topic=b.*&until_offset=4{more}")), ["b.1", "a"]);
    }
    assert_eq!(web.bodies("/v1/events?topic=a&topic=c&last=5"), ["c", "a"]);
    assert!(header(&web, "/v1/events?topic=a,c", "Tercet-Warning").is_some_and(|text| text.contains("a,c")));
    assert_eq!(header(&web, "/v1/events?topic=a", "Tercet-Warning"), None);
}

#[test]
fn deleted_start_time_has_a_header() {
    let (cluster, kept) = start_trimmed();
    let web = Web::start(&cluster, &[]);
    for more in ["", "&last=5"] {
        let path = format!("/v1/events?topic=kept&from=2020-01-01T00:00:00Z{more}");
        assert_eq!(web.bodies(&path), ["kept"]);
        assert!(header(&web, &path, "Tercet-Deleted-Before").is_some());
        assert_eq!(web.get(&format!("{path}&strict=true")).0, web.get("/v1/events?from=1").0);
    }
    let path = format!("/v1/events?topic=kept&from={kept}&strict=true");
    assert_eq!(header(&web, &path, "Tercet-Deleted-Before"), None);
}
