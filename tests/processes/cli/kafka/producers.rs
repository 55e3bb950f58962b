//! Sequences of idempotent producers, and requests that don't wait for each other.

use super::raw::{batch, produce_request, stamped};
use super::{Gateway, bodies};
use crate::cluster::{TestCluster, run, wait_for};

#[test]
fn repeated_batches_are_stored_once() {
    let cluster = TestCluster::start(1);
    let [mut first, second] = Gateway::start_two(&cluster);
    let (mut one, mut other) = (first.connect(), second.connect());
    let batches = [stamped(0, &["a", "b"]), stamped(2, &["c"]), stamped(3, &["d"]), stamped(4, &["e"])];
    assert_eq!([0, 0, 1].map(|place| one.produce("t", &batches[place])), [Ok(1), Ok(1), Ok(3)]);
    assert_eq!(one.produce("t", &batches[3]), Err(45));
    assert_eq!([1, 0, 2].map(|place| other.produce("t", &batches[place])), [Ok(3), Ok(1), Ok(4)]);
    // For the first gateway this is a gap, until it opens the producer again.
    assert_eq!(one.produce("t", &batches[3]), Ok(5));
    // The second one is fenced now.
    other.send(&produce_request(-1, "t", &batches[3]));
    assert!(other.is_closed());
    assert_eq!(second.connect().produce("t", &batches[3]), Ok(5));
    first.restart();
    assert_eq!(first.connect().produce("t", &batches[2]), Ok(4));
    assert_eq!(bodies(&cluster, "t"), ["a", "b", "c", "d", "e"]);
}

#[test]
fn deleted_producer_continues() {
    let cluster = TestCluster::start(1);
    let gateway = Gateway::start(&cluster);
    let mut client = gateway.connect();
    assert_eq!(client.produce("t", &stamped(0, &["a"])), Ok(1));
    run(&["producer", "delete", "--servers", &cluster.servers(), "kafka/7.0/t"]).expect_code(0);
    client.send(&produce_request(-1, "t", &stamped(1, &["b"])));
    assert!(client.is_closed());
    let mut client = gateway.connect();
    assert_eq!(client.produce("t", &stamped(1, &["b"])), Ok(2));
    gateway.wait_log("the cluster has forgotten producer 'kafka/7.0/t'");
    // After the highest sequence it begins at 0, and repeated batches are recognized again.
    assert_eq!(client.produce("t", &stamped(i32::MAX, &["c"])), Ok(3));
    assert_eq!([0; 2].map(|_| client.produce("t", &stamped(0, &["d"]))), [Ok(4); 2]);
    assert_eq!(bodies(&cluster, "t"), ["a", "b", "c", "d"]);
}

#[test]
fn responses_keep_the_order_of_requests() {
    let cluster = TestCluster::start(1);
    let gateway = Gateway::start(&cluster);
    let (mut client, numbers) = (gateway.connect(), 0..300);
    let requests = numbers.clone().map(|number| match number % 3 {
        0 => produce_request(-1, "a", &stamped(number / 3, &[number.to_string()])),
        1 => produce_request(1, "b", &batch(&[number.to_string()])),
        _ => produce_request(1, "c", b"damaged"),
    });
    client.send(&requests.collect::<Vec<_>>().concat());
    let results: Vec<_> = numbers.clone().map(|_| client.produced()).collect();
    let stored = bodies(&cluster, "");
    for (number, result) in numbers.zip(results) {
        let expected = if number % 3 == 2 { Err(87) } else { Ok(number.to_string()) };
        assert_eq!(result.map(|offset| stored[offset as usize - 1].clone()), expected);
    }
    client.send(&produce_request(0, "d", &batch(&["without a response"])));
    assert_eq!(client.list_offset("d", -1), Ok(202));
    client.send(&produce_request(0, "d", &batch(&["before the end"])));
    drop(client);
    wait_for("the last event", || (bodies(&cluster, "d").len() == 2).then_some(()));
}
