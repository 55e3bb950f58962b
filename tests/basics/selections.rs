//! Which events a reader gets: several filters, and ends.

use std::assert_matches;
use std::time::{Duration, SystemTime};

use tercet::{Error, StartAt, Subscriber};

use crate::cluster::{LIMIT, TestCluster};
use crate::consumers::{client, publish, start_with_clients};

fn read_to_end(mut subscriber: Subscriber) -> Vec<u64> {
    let found =
        std::iter::from_fn(|| subscriber.next(LIMIT).expect("a node").map(|event| event.offset)).collect();
    assert!(subscriber.has_ended());
    found
}

#[test]
fn several_filters_keep_the_order_of_the_log() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    for topic in ["orders.eu", "other", "fills", "orders.us", "fills.old"] {
        publish(&client, "p", topic, &[""]);
    }
    let filters = ["orders.*", "fills", "orders.eu"];
    let mut subscriber = client.subscribe_to(StartAt::Earliest, &filters).expect("a node");
    subscriber.end_before(6);
    assert_eq!(read_to_end(subscriber), [1, 3, 4]);
    let mut consumer = client.consumer_of("c", StartAt::Earliest, &filters).expect("a leader");
    assert_eq!(
        [(); 3].map(|()| consumer.next(LIMIT).expect("a leader").expect("an event").offset),
        [1, 3, 4]
    );

    let longest: Vec<String> = (0..33).map(|number| format!("{number:0255}*")).collect();
    let longest: Vec<&str> = longest.iter().map(String::as_str).collect();
    client.subscribe_to(StartAt::Earliest, &longest[..32]).expect("32 filters");
    for bad in [&longest[..], &[], &["a", "b c"]] {
        assert_matches!(client.subscribe_to(StartAt::Earliest, bad), Err(Error::BadName(_)));
    }
}

#[test]
fn each_filter_needs_a_permission() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = start_with_clients(dir.path(), "");
    let billing = client(&cluster).with_tls_cert(dir.path().join("billing.pem")).expect("a certificate");
    billing.subscribe_to(StartAt::Earliest, &["jobs", "prices.*"]).expect("its topics");
    let error = billing.subscribe_to(StartAt::Earliest, &["jobs", "wages"]).expect_err("another topic");
    assert!(matches!(error, Error::Refused { .. }) && error.to_string().contains("'wages'"), "{error}");
}

#[test]
fn subscriber_returns_no_event_after_its_end() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    let subscribe = |filter| client.subscribe(StartAt::Earliest, filter).expect("a node");
    let mut early = subscribe("a");
    early.end_before(3);
    publish(&client, "p", "a", &[""]);
    assert_eq!(early.next(LIMIT).expect("a node").map(|event| event.offset), Some(1));
    assert!(!early.has_ended());
    publish(&client, "p", "b", &[""]);
    let between = SystemTime::now();
    client.offset_at(between).expect("a leader");
    publish(&client, "p", "a", &[""]);
    assert_eq!(read_to_end(early), [0; 0]);
    // No event shows the end of the last two.
    let soon = SystemTime::now() + Duration::from_millis(300);
    for (filter, time, expected) in [("a", between, &[1][..]), ("b", between, &[2]), ("", soon, &[1, 2, 3])] {
        let mut subscriber = subscribe(filter);
        subscriber.end_before_time(time);
        assert_eq!(read_to_end(subscriber), expected);
    }
}
