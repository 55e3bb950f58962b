//! Sequences of idempotent producers, and requests that don't wait for each other.

use rustix::process::Signal;
use tercet::base::limits::PRODUCER_RUNS_MAX;
use tercet::kafka::wire::Api;

use super::raw::{batch, changed, produce_request, request, stamped, stamped_by};
use super::{Gateway, bodies};
use crate::cli::archive::keep_briefly;
use crate::cluster::{TestCluster, run, signal_pid, wait_for};

#[test]
fn repeated_batches_are_stored_once() {
    let cluster = TestCluster::start(1);
    let [mut first, second] = Gateway::start_two(&cluster);
    let mut one = first.connect();
    let mut other = second.connect();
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
    // It is idempotent from there, also at another gateway.
    assert_eq!(Gateway::start(&cluster).connect().produce("t", &stamped(1, &["b"])), Ok(2));
    assert_eq!(bodies(&cluster, "t"), ["a", "b"]);
}

#[test]
fn records_of_a_deleted_producer_are_not_compared() {
    let cluster = TestCluster::start(1);
    let mut gateway = Gateway::start(&cluster);
    assert_eq!(gateway.connect().produce("t", &stamped(0, &["open"])), Ok(1));
    run(&["producer", "delete", "--servers", &cluster.servers(), "kafka/7.0/t"]).expect_code(0);
    gateway.restart();
    let mut client = gateway.connect();
    assert_eq!(client.produce("t", &stamped(0, &["close"])), Ok(2));

    // The cluster forgets the offset of the first batch, and the gateway forgets its checksum.
    for sequence in (1..).take(PRODUCER_RUNS_MAX + 2) {
        assert!(client.produce("t", &stamped_by((8, 0), sequence - 1, &["other"])).is_ok());
        assert!(client.produce("t", &stamped(sequence, &["later"])).is_ok());
    }
    gateway.restart();

    assert_eq!(gateway.connect().produce("t", &stamped(0, &["open"])), Err(45));
    assert_eq!(gateway.connect().produce("t", &stamped(0, &["close"])), Ok(-1));
}

#[test]
fn other_records_with_old_sequences_are_refused() {
    let cluster = TestCluster::start(1);
    let mut gateway = Gateway::start(&cluster);
    assert_eq!(gateway.connect().produce("t", &stamped(0, &["a", "b"])), Ok(1));
    assert_eq!(gateway.connect().produce("t", &stamped(0, &["a", "b", "c"])), Err(45));
    // First from its memory, and then from the log.
    for _ in 0..2 {
        for other in [&["x"][..], &["a", "x"], &["x", "y", "z"]] {
            assert_eq!(gateway.connect().produce("t", &stamped(0, other)), Err(45));
        }
        gateway.restart();
    }
    assert_eq!(gateway.connect().produce("t", &stamped(0, &["a", "b", "c"])), Ok(1), "it was partly stored");
    assert_eq!(bodies(&cluster, "t"), ["a", "b", "c"]);
}

#[test]
fn new_epoch_starts_at_zero_and_fences_the_old_one() {
    let cluster = TestCluster::start(1);
    let [first, second] = Gateway::start_two(&cluster);
    let mut one = first.connect();
    let mut other = second.connect();
    assert_eq!(one.produce("t", &stamped(0, &["a"])), Ok(1));
    assert_eq!(other.produce("t", &stamped_by((7, 1), 1, &["c"])), Err(45));
    assert_eq!(other.produce("t", &stamped_by((7, 1), 0, &["b"])), Ok(2));
    one.send(&produce_request(-1, "t", &stamped(1, &["late"])));
    assert!(one.is_closed());
    assert_eq!(first.connect().produce("t", &stamped(1, &["late"])), Err(47));
    assert_eq!(bodies(&cluster, "t"), ["a", "b"]);
}

#[test]
fn requests_in_the_sockets_of_a_frozen_gateway_have_no_effect() {
    let cluster = TestCluster::start(1);
    let tool = (-1, String::new());
    let gateway = Gateway::start(&cluster);
    let mut open = gateway.connect();
    assert_eq!((open.produce("t", &batch(&["v1"])), open.commit("g", &tool, "t", 2)), (Ok(1), Ok(())));
    signal_pid(gateway.child.id(), Signal::STOP);
    // The time is the condition under test.
    std::thread::sleep(std::time::Duration::from_millis(500));
    let mut clients = [open, gateway.connect()];
    clients.iter_mut().for_each(|client| client.send(&produce_request(-1, "t", &batch(&["late"]))));
    std::thread::sleep(std::time::Duration::from_millis(1600));
    signal_pid(gateway.child.id(), Signal::CONT);
    assert!(clients[0].is_closed());
    gateway.wait_log("this gateway has not run for");
    assert!(clients[1].is_closed());
    assert_eq!(bodies(&cluster, "t"), ["v1"]);
}

#[test]
fn refusal_without_a_response_closes_the_connection() {
    let cluster = TestCluster::start(1);
    let gateway = Gateway::start(&cluster);
    let mut client = gateway.connect();
    client.send(&[produce_request(0, "t", &batch(&["good"])), produce_request(0, "t", b"damaged")].concat());
    assert!(client.is_closed());
    assert_eq!(bodies(&cluster, "t"), ["good"]);
}

#[test]
fn idle_producers_make_room() {
    let cluster = TestCluster::start_with(1, |settings| settings.producers.max = 20);
    let gateway = Gateway::start(&cluster);
    for id in 0..40 {
        wait_for("room for a producer", || {
            let mut client = gateway.connect();
            client.send(&produce_request(-1, "t", &stamped_by((id, 0), 0, &[id.to_string()])));
            (!client.is_closed()).then(|| client.produced().expect("an offset"))
        });
    }
    assert_eq!(bodies(&cluster, "t"), (0..40).map(|id| id.to_string()).collect::<Vec<_>>());
}

#[test]
fn responses_keep_the_order_of_requests() {
    let cluster = TestCluster::start(1);
    let gateway = Gateway::start(&cluster);
    let mut client = gateway.connect();
    let numbers = 0..300;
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

#[test]
fn purged_producer_is_refused_after_retention() {
    let cluster = TestCluster::start_with(1, keep_briefly);
    let mut gateway = Gateway::start(&cluster);
    let old = [stamped(0, &["a"]), stamped(1, &["b"])];
    assert_eq!(old.each_ref().map(|batch| gateway.connect().produce("t", batch)), [Ok(1), Ok(2)]);
    cluster.wait_deleted(2);
    assert_eq!(gateway.connect().produce("t", &old[0]), Ok(1), "the gateway remembers it");
    gateway.restart();
    let mut client = gateway.connect();
    assert_eq!(client.produce("t", &old[1]), Ok(2), "no client begins again there");
    assert_eq!(
        [stamped(0, &["x"]), stamped(1, &["y"]), stamped(2, &["z"])].map(|batch| client.produce("t", &batch)),
        [Err(45); 3]
    );
    assert_eq!(client.produce("t", &stamped_by((7, 1), 0, &["x", "y"])), Ok(3));
}

#[test]
fn same_values_with_new_timestamps_are_new() {
    const BASE_TIMESTAMP_AT: usize = 27;
    let cluster = TestCluster::start(1);
    let mut gateway = Gateway::start(&cluster);
    let produce = |gateway: &Gateway, version: i16, time_ms: i64| {
        let batch = changed(stamped(0, &["ping"]), BASE_TIMESTAMP_AT, &time_ms.to_be_bytes());
        let mut client = gateway.connect();
        client.send(&request(Api::Produce, version, |w| {
            w.nullable_string(None).i16(-1).i32(0).i32(1).string("t").i32(1).i32(0).bytes(&batch)
        }));
        client.produced()
    };
    // First from its memory, and then from the log.
    for _ in 0..2 {
        assert_eq!([1000, 1000, 2000].map(|time_ms| produce(&gateway, 8, time_ms)), [Ok(1), Ok(1), Err(45)]);
        assert_eq!(produce(&gateway, 7, 2000), Ok(1), "kafkajs repeats a batch like this");
        gateway.wait_log("differ only in their timestamps");
        gateway.restart();
    }
}

#[test]
fn fenced_batch_is_not_remembered_as_stored() {
    let cluster = TestCluster::start(1);
    let [first, second] = [(); 2].map(|()| Gateway::start(&cluster));
    assert_eq!(first.connect().produce("t", &stamped(0, &["a"])), Ok(1));
    assert_eq!(second.connect().produce("t", &stamped(1, &["b"])), Ok(2));
    let other = stamped(1, &["x"]);
    let mut fenced = first.connect();
    fenced.send(&produce_request(-1, "t", &other));
    assert!(fenced.is_closed());
    assert_eq!(first.connect().produce("t", &other), Err(45));
}

#[test]
fn large_batches_get_true_offsets_beside_another_producer() {
    let cluster = TestCluster::start(1);
    let gateway = Gateway::start(&cluster);
    let mut producer = gateway.connect();
    let mut other = gateway.connect();
    let values = Vec::from_iter((0..3000).map(|number| format!("{number:0300}")));
    let send = |sequence| {
        producer.send(&produce_request(-1, "t", &stamped(sequence, &values)));
        other.send(&produce_request(0, "other", &batch(&["between"])).repeat(300));
        producer.produced().expect("an offset") as u64
    };
    let reported = [0, 3000, 6000, 9000].map(send).into_iter().flat_map(|first| first..first + 3000);
    assert!(reported.eq(super::offsets(&cluster, "t")));
}
