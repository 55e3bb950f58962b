//! Whether events wait for a consumer.

use tercet::{Cluster, Consumer, Event, StartAt};

use crate::cluster::{LIMIT, TestCluster, run};
use crate::consumers::{client, publish};

/// Its filter covers its outputs.
fn open(client: &Cluster) -> Consumer {
    client.consumer("worker", StartAt::Earliest, "jobs*").expect("a leader")
}

fn has_waiting(client: &Cluster) -> Option<bool> {
    client.consumer_status("worker").expect("a leader").time_waiting.map(|time| !time.is_zero())
}

#[test]
fn only_events_of_its_topics_wait() {
    let mut cluster = TestCluster::start(1);
    let client = client(&cluster);
    publish(&client, "p", "jobs", &["1"]);
    let mut consumer = open(&client);
    assert_eq!(has_waiting(&client), Some(true));
    let (_, mut outputs) = consumer.begin(LIMIT).expect("a leader").expect("a job");
    outputs.send(Event::new("jobs.own", "")).and_then(|()| consumer.commit(outputs)).expect("a leader");
    drop(consumer);
    publish(&client, "p", "other", &["x"; 5000]);
    assert_eq!(has_waiting(&client), Some(false));
    publish(&client, "p", "jobs", &["2"]);
    cluster.nodes[0].stop();
    cluster.nodes[0].start();
    let status = client.consumers().expect("a leader").remove(0);
    assert!(status.time_waiting < status.time_behind && has_waiting(&client) == Some(true), "{status:?}");
    // The leader must not continue its last search.
    for (start, expected) in [(StartAt::Latest, false), (StartAt::Offset(3), true)] {
        client.reset_consumer("worker", start).expect("a leader");
        assert_eq!(has_waiting(&client), Some(expected));
    }
    run(&["consumer", "reset", "worker", "--topic", "nothing", "--servers", &cluster.servers()])
        .expect_code(0);
    assert_eq!(has_waiting(&client), Some(false));
}

#[test]
fn events_of_a_publisher_with_its_name_wait() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    let mut consumer = client.shared_consumer("worker", StartAt::Earliest, "jobs*").expect("a leader");
    publish(&client, "worker", "jobs", &["1"]);
    let (_, mut outputs) = consumer.begin(LIMIT).expect("a leader").expect("a job");
    assert_eq!(has_waiting(&client), Some(true));
    outputs.send(Event::new("jobs.own", "")).and_then(|()| consumer.commit(outputs)).expect("a leader");
    consumer.flush().expect("a leader");
    assert_eq!(has_waiting(&client), Some(false));
}

#[test]
fn events_of_an_earlier_publisher_wait() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    publish(&client, "worker", "jobs", &["1"]);
    client.delete_producer("worker").expect("a leader");
    drop(open(&client));
    assert_eq!(has_waiting(&client), Some(true));
}

#[test]
fn new_consumer_gets_a_new_search() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    publish(&client, "p", "jobs", &["1"]);
    let mut consumer = open(&client);
    let (_, mut outputs) = consumer.begin(LIMIT).expect("a leader").expect("a job");
    outputs.send(Event::new("jobs.own", "")).and_then(|()| consumer.commit(outputs)).expect("a leader");
    drop(consumer);
    client.reset_consumer("worker", StartAt::Offset(2)).expect("a leader");
    assert_eq!(has_waiting(&client), Some(false));
    client.delete_consumer("worker").expect("a leader");
    // The leader can't tell whether the new consumer will skip its predecessor's output.
    drop(client.consumer("worker", StartAt::Offset(2), "jobs*").expect("a leader"));
    assert_eq!(has_waiting(&client), Some(true));
}

#[test]
fn events_that_their_partition_has_passed_do_not_wait() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    let mut publisher = client.publisher("p").expect("a leader");
    for key in ["a", "b"] {
        publisher
            .publish(Event::new("jobs", key).with_attributes(&[("key", key.as_bytes())]))
            .expect("a leader");
    }
    let mut consumer = client.shared_consumer("worker", StartAt::Earliest, "jobs").expect("a leader");
    for expected in [true, false] {
        let (_, outputs) = consumer.begin(LIMIT).expect("a leader").expect("a job");
        consumer.commit(outputs).and_then(|()| consumer.flush()).expect("a leader");
        assert_eq!(has_waiting(&client), Some(expected));
    }
    drop(consumer);
    // One partition goes back to before the events of the others.
    client.reset_consumer("worker*0", StartAt::Earliest).expect("a leader");
    assert_eq!(client.consumer_status("worker").expect("a leader").events_behind, 2);
    assert_eq!(has_waiting(&client), Some(false));
}
