//! A retried dead letter goes only to the consumer that has given it up, and only once.

use std::time::Duration;

use tercet::{Cluster, Consumer, Event, Reject, StartAt};

use crate::bindings::command;
use crate::cluster::{LIMIT, TestCluster};
use crate::consumers::{client, publish, read};

/// Handles the events up to the end of the log, and returns their bodies. It rejects those with the body `bad`.
fn handle_all(client: &Cluster, name: &str, bad: &str) -> Vec<String> {
    let mut consumer: Consumer = client.consumer(name, StartAt::Earliest, "sales").expect("a leader");
    let end = client.last_offset().expect("a leader");
    let mut bodies = Vec::new();
    while client.consumer_status(name).expect("a leader").position <= end {
        if let Some((sale, outputs)) = consumer.begin(Duration::from_millis(20)).expect("a leader") {
            assert_eq!(sale.topic, "sales");
            bodies.push(String::from_utf8_lossy(sale.body).into_owned());
            let is_bad = sale.body == bad.as_bytes();
            if is_bad { consumer.fail(Reject::new("no")) } else { consumer.commit(outputs) }
                .expect("a leader");
        }
        consumer.flush().expect("a leader");
    }
    bodies
}

#[test]
fn other_readers_get_no_retry() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    publish(&client, "shop", "sales", &["100", "300"]);
    assert_eq!(handle_all(&client, "mailer", "300"), ["100", "300"]);
    for published in [1, 0] {
        assert_eq!(
            command(&cluster, "consumer retry mailer --json").expect_code(0).json()["published"],
            published
        );
    }
    assert_eq!(handle_all(&client, "totals", ""), ["100", "300"]);
    assert_eq!(read(&client, "sales"), ["100", "300"]);
    assert_eq!(read(&client, "*"), ["100", "300", "300"], "the last one is the dead letter");
    assert_eq!(handle_all(&client, "mailer", ""), ["300"]);
}

#[test]
fn rewind_replaces_older_letters_and_retries() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    publish(&client, "shop", "sales", &["300", "100"]);
    handle_all(&client, "mailer", "300");
    command(&cluster, "consumer retry mailer").expect_code(0);
    client.reset_consumer("mailer", StartAt::Earliest).expect("a leader");
    assert_eq!(handle_all(&client, "mailer", "100"), ["300", "100"]);

    client.reset_consumer("mailer", StartAt::Earliest).expect("a leader");
    assert_eq!(handle_all(&client, "mailer", ""), ["300", "100"]);
    let retried = command(&cluster, "consumer retry mailer --json").expect_code(0).json();
    assert_eq!([&retried["published"], &retried["replayed"]], [0, 1]);
    assert_eq!(handle_all(&client, "mailer", ""), [""; 0]);
}

#[test]
fn letter_of_a_dropped_topic_stays() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    publish(&client, "shop", "sales", &["300"]);
    handle_all(&client, "mailer", "300");
    command(&cluster, "consumer reset mailer --topic refunds").expect_code(0);
    command(&cluster, "consumer retry mailer").expect_code(1).expect_line("doesn't read, such as 'sales'");
    command(&cluster, "consumer reset mailer --topic sales").expect_code(0);
    command(&cluster, "consumer retry mailer").expect_code(0);
    assert_eq!(handle_all(&client, "mailer", ""), ["300"]);
}

#[test]
fn retry_of_release_0_5_counts_once() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    publish(&client, "shop", "sales", &["300"]);
    handle_all(&client, "mailer", "300");
    let copy = Event::new("sales", "300").with_attributes(&[("tercet.dead_letter", b"2")]);
    client.publisher("mailer/retry").and_then(|mut old| old.publish(copy)).expect("a leader");
    assert_eq!(handle_all(&client, "mailer", ""), ["300"]);
    assert_eq!(handle_all(&client, "totals", ""), ["300"]);
    client.reset_consumer("mailer", StartAt::Earliest).expect("a leader");
    assert_eq!(handle_all(&client, "mailer", ""), ["300"]);
}

#[test]
fn retry_has_the_partition_of_its_original() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    publish(&client, "shop", "sales", &["300"]);
    let mut worker = client.shared_consumer("mailer", StartAt::Earliest, "sales").expect("a leader");
    worker.begin(LIMIT).expect("a leader").expect("the sale");
    worker.fail(Reject::new("no")).and_then(|()| worker.flush()).expect("a leader");
    drop(worker);
    command(&cluster, "consumer retry mailer").expect_code(0);
    let partition = tercet::entry::partition_of(tercet::base::ids::Offset(1), []);
    command(&cluster, &format!("consumer reset mailer*{partition} --to 1")).expect_code(0);
    publish(&client, "shop", "sales", &["last"]);
    assert_eq!(
        command(&cluster, "subscribe --consumer mailer --share --count 2").expect_code(0).text(),
        "300\nlast\n"
    );
}
