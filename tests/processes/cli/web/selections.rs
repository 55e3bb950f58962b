//! Several filters, an end, and a time whose events are deleted.

use std::io::{BufRead, BufReader};

use super::Web;
use crate::cli::archive::{archive_orders, keep_briefly, tercet};
use crate::cli::archive_reads::{archive_with_wrong_clock, format_now};
use crate::cli::erasures::{MARK, erase_mark, spread_mark};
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
fn deleted_start_time_is_an_error() {
    let (cluster, kept) = start_trimmed();
    let web = Web::start(&cluster, &[]);
    for more in ["", "&last=5"] {
        let path = format!("/v1/events?topic=kept&topic=t&from=2020-01-01T00:00:00Z{more}");
        assert_eq!(web.get(&path).0, 410);
    }
    let path = format!("/v1/events?topic=kept&from={kept}");
    assert_eq!(header(&web, &path, "Tercet-Deleted-Before"), None);
}

#[test]
fn search_passes_an_event_from_the_future() {
    let mut cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep orders.* --forever").expect_code(0);
    archive_with_wrong_clock(&mut cluster, "+1h");
    archive_orders(&cluster, &["bob"]);
    let time = format_now();
    archive_orders(&cluster, &["cyd"]);
    let web = Web::start(&cluster, &[]);
    for query in ["from", "last=5&from"] {
        assert_eq!(web.bodies(&format!("/v1/events?topic=orders.*&{query}={time}")), ["order of cyd"]);
    }
    let answer = web.send("GET", &format!("/v1/events?topic=orders.*&until_time={time}"), &[], b"");
    let last = BufReader::new(answer.into_body().into_reader()).lines().map_while(Result::ok).last();
    assert!(last.as_ref().is_some_and(|line| line.contains("clock was wrong")), "{last:?}");
}

#[test]
fn clock_step_during_a_read_is_reported() {
    crate::needs::require(&["faketime"]);
    let mut cluster = TestCluster::start(1);
    let web = Web::start(&cluster, &[]);
    let end_s = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() + 6;
    let end = format!("@{end_s}");
    let command =
        crate::cluster::spawn(&["subscribe", "--servers", &cluster.servers(), "--until-time", &end]);
    let answer = web.send("GET", &format!("/v1/events?follow=true&until_time={end}"), &[], b"");
    for error in ["+1h", "+0"] {
        cluster.nodes[0].kill();
        cluster.nodes[0].start_with_wrong_clock(error);
        publish_names(&cluster, &["a"]);
    }
    let is_too_slow = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() >= end_s;
    let last = BufReader::new(answer.into_body().into_reader()).lines().map_while(Result::ok).last();
    assert!(is_too_slow || last.as_ref().is_some_and(|line| line.contains("leader's clock")), "{last:?}");
    let printed = command.wait();
    assert!(
        is_too_slow || (printed.code == Some(1) && printed.stderr.contains("leader's clock")),
        "{printed:?}"
    );
}

#[test]
fn future_start_that_retention_passes_is_reported() {
    crate::needs::require(&["faketime"]);
    let mut cluster = TestCluster::start_with(1, keep_briefly);
    cluster.nodes[0].kill();
    cluster.nodes[0].start_with_wrong_clock("+1h");
    publish_names(&cluster, &["a"]);
    cluster.wait_deleted(1);
    let web = Web::start(&cluster, &[]);
    let start_s = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() + 2;
    let answer = web.send("GET", &format!("/v1/events?follow=true&until_offset=2&from=@{start_s}"), &[], b"");
    // On a slow machine, that time is over before the request.
    let has_header = answer.headers().contains_key("Tercet-Deleted-Before");
    let last = BufReader::new(answer.into_body().into_reader()).lines().map_while(Result::ok).last();
    assert!(
        has_header || last.as_ref().is_some_and(|line| line.contains("retention has deleted")),
        "{last:?}"
    );
}

#[test]
fn future_start_gives_no_earlier_event() {
    let cluster = TestCluster::start(1);
    let web = Web::start(&cluster, &[]);
    let start_s = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() + 4;
    let path = format!("/v1/events?topic=a&from=@{start_s}&count=1");
    let answer = web.send("GET", &path, &[("Accept", "text/event-stream")], b"");
    let mut lines = BufReader::new(answer.into_body().into_reader()).lines().map_while(Result::ok);
    let first = lines.next().expect("a comment, or on a slow machine a position");
    let has_started = || std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() + 1 >= start_s;
    assert!(first.contains("waiting for the time") || has_started(), "{first}");
    publish_names(&cluster, &["a"]);
    crate::cluster::wait_for("the start", || {
        (std::time::UNIX_EPOCH.elapsed().ok()?.as_secs() >= start_s).then_some(())
    });
    publish_names(&cluster, &["a"]);
    let data = lines.find_map(|line| line.strip_prefix("data: ").map(str::to_owned)).expect("an event");
    let event: serde_json::Value = serde_json::from_str(&data).unwrap();
    assert!(event["written_unix_ns"].as_u64() >= Some(start_s * 1_000_000_000), "{event}");
}

#[test]
fn search_of_deleted_events_has_a_header() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    archive_orders(&cluster, &["ada"]);
    let web = Web::start(&cluster, &[]);
    for range in ["from=1", "before=3"] {
        let path = format!("/v1/events?topic=prices&last=5&{range}");
        crate::cluster::wait_for("deleted files", || web.bodies(&path).is_empty().then_some(()));
        assert_eq!(header(&web, &path, "Tercet-Deleted-Before").as_deref(), Some("3"), "{range}");
    }
}

#[test]
fn watcher_does_not_pass_an_erased_delete() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep users --forever").expect_code(0);
    tercet(&cluster, "table put users ada admin").expect_code(0);
    tercet(&cluster, "table delete users ada").expect_code(0);
    archive_orders(&cluster, &["bob"]);
    let web = Web::start(&cluster, &[]);
    let read_first_line = || {
        let answer = web.send("GET", "/v1/tables/users?follow=true&from=2", &[], b"");
        BufReader::new(answer.into_body().into_reader()).lines().next().expect("a line").expect("a text")
    };
    assert!(read_first_line().contains(r#""delete""#));
    tercet(&cluster, "topic erase users --key ada --yes").expect_erased();
    assert!(read_first_line().contains("forget all rows"));
}

#[test]
fn mixed_read_is_continued_in_the_archive() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep orders.* --forever").expect_code(0);
    archive_orders(&cluster, &["ada", "bob"]);
    cluster.wait_unreadable("prices", 4);
    let web = Web::start(&cluster, &[]);
    let path = "/v1/events?topic=orders.*&topic=prices";
    for more in ["", "&last=5"] {
        assert_eq!(web.bodies(&format!("{path}{more}")), ["order of ada", "order of bob"]);
    }
    assert!(header(&web, &format!("{path}&last=5"), "Tercet-Deleted-Before").is_some());
    let suffix = header(&web, &format!("{path}&count=1"), "Tercet-From-Suffix").expect("a suffix");
    assert_eq!(web.bodies(&format!("{path}&from=2{suffix}")), ["order of bob"]);
    let (_, passing) = suffix[1..].split_once('~').expect("the cluster's id comes first");
    let of_other_cluster = web.get(&format!("{path}&from=2~1f~{passing}")).0;
    assert_eq!(of_other_cluster, web.get(&format!("{path}&from=1f:2")).0);
    assert_ne!(of_other_cluster, 200);
    let beyond = header(&web, &format!("{path}&from=100"), "Tercet-Warning").expect("a warning");
    assert!(beyond.contains("the next event to print is 100"), "{beyond}");
    let read_one = |id: &str| {
        let headers = [("Accept", "text/event-stream"), ("Last-Event-ID", id)];
        let mut response = web.send("GET", &format!("{path}&count=1"), &headers, b"");
        response.body_mut().read_to_string().expect("an answer")
    };
    let first = read_one("");
    let id = first.lines().rev().find_map(|line| line.strip_prefix("id: ")).expect("an id");
    assert!(first.contains("order of ada") && read_one(id).contains("order of bob"), "{first}");
}

#[test]
fn search_is_complete_unless_it_may_be_partial() {
    let cluster = TestCluster::start(1);
    let lines = Vec::from_iter((0..32).map(|number| format!("{number:02}").repeat(300_000)));
    cluster.publish(lines.join("\n"));
    let web = Web::start(&cluster, &[]);
    let search = |query: &str| web.bodies(&format!("/v1/events?topic=t&{query}"));
    assert!(search("last=20") == lines[12..]);
    // These don't fit into the memory of a search.
    assert!(search("last=31") == lines[1..]);
    assert!(search("first=31") == lines[..31]);
    let newest = search("last=20&partial=true");
    assert!((1..=14).contains(&newest.len()) && lines.ends_with(&newest));
}

#[test]
fn end_of_the_log_needs_a_leader() {
    let mut cluster = TestCluster::start(2);
    publish_names(&cluster, &["a"]);
    cluster.wait_in_sync();
    cluster.nodes[1].kill();
    let web = Web::start(&cluster, &[]);
    assert_eq!([web.get("/v1/events").0, web.get("/v1/events?last=1").0], [503; 2]);
    assert_eq!(web.bodies("/v1/events?follow=true&until_offset=2"), ["a"]);
}

#[test]
fn erased_text_is_in_no_answer() {
    let cluster = TestCluster::start(1);
    spread_mark(&cluster);
    let web = Web::start(&cluster, &[]);
    let paths = [
        "events",
        "events?last=20",
        "events?topic=tercet.later.*",
        "tables/users",
        "tables/users/ada",
        "timers",
    ];
    let search = || paths.map(|path| web.get(&format!("/v1/{path}")).1.contains(MARK));
    assert_eq!(search(), [true; 6]);
    erase_mark(&cluster);
    assert_eq!(search(), [false; 6]);
}
