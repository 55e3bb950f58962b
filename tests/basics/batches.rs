//! `run_batch`.

use std::assert_matches;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use tercet::{Batch, Error, Event, Reject, StartAt};

use crate::cluster::{LIMIT, TestCluster, wait_for};
use crate::consumers::{client, open, publish, read};

fn bodies(batch: &Batch) -> String {
    batch.events().map(|job| String::from_utf8_lossy(job.body)).collect()
}

fn copy_to_results(batch: &mut Batch) -> Result<(), Error> {
    batch.iter_mut().try_for_each(|(job, outputs)| outputs.send(Event::new("results", job.body)))
}

#[test]
fn no_event_is_done_before_its_batch() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    publish(&client, "p", "jobs", &["1", "2", "3", "4", "5", "6", "7"]);
    let mut consumer = open(&client);
    for expected in ["123", "456"] {
        let mut batch = consumer.begin_batch(3, LIMIT, LIMIT).expect("a leader").expect("a batch");
        assert_eq!(bodies(&batch), expected);
        copy_to_results(&mut batch).expect("valid outputs");
        if expected == "123" {
            consumer.commit_batch(batch).expect("a leader");
        }
    }
    drop(consumer);
    assert_eq!(client.consumer_status("worker").expect("a leader").position, Some(4));
    assert_eq!(read(&client, "results"), ["1", "2", "3"]);
}

#[test]
fn batch_waits_only_for_its_time() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    publish(&client, "p", "jobs", &["1"]);
    let mut consumer = open(&client);
    // It keeps the event while it collects.
    assert!(consumer.begin_batch(2, LIMIT, Duration::from_millis(200)).expect("a leader").is_none());
    publish(&client, "p", "jobs", &["2", "3"]);
    for (wait, expected) in [(LIMIT, "12"), (Duration::from_millis(10), "3")] {
        let batch = consumer.begin_batch(2, wait, LIMIT).expect("a leader").expect("a batch");
        assert_eq!(bodies(&batch), expected);
        consumer.commit_batch(batch).expect("a leader");
    }
    assert_matches!(consumer.begin_batch(0, LIMIT, LIMIT), Err(Error::BadName(_)));
}

#[test]
fn only_the_bad_event_of_a_batch_is_given_up() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    publish(&client, "p", "jobs", &["1", "x", "3", "4", "5"]);
    let mut consumer = open(&client);
    let mut calls = Vec::new();
    let waker = consumer.waker();
    let ended = consumer.run_batch(3, LIMIT, |batch| {
        calls.push(bodies(batch));
        copy_to_results(batch)?;
        match bodies(batch) {
            all if all.contains('x') => Err(Reject::new("no number").into()),
            all if all.contains('5') => Ok(waker.wake()?),
            _ => Ok(()),
        }
    });
    assert_eq!((ended, calls.join(" ")), (Ok(()), "1x3 1 x 345".to_owned()));
    assert_eq!(read(&client, "results"), ["1", "3", "4", "5"]);
    assert_eq!(read(&client, "worker.dead-letter"), ["x"]);
}

#[test]
fn halves_find_the_bad_event_of_a_large_batch() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    let mut jobs = ["1"; 15_000];
    jobs[3456] = "x";
    publish(&client, "p", "jobs", &jobs);
    let mut consumer = open(&client).with_attempts(2);
    let mut sizes = Vec::new();
    let mut done = 0;
    let waker = consumer.waker();
    let ended = consumer.run_batch(5000, LIMIT, |batch| {
        sizes.push(batch.len());
        if bodies(batch).contains('x') {
            return Err("no number".into());
        }
        done += batch.len();
        if done > 10_000 { Ok(waker.wake()?) } else { Ok(()) }
    });
    assert_eq!((ended, done, &sizes[..3]), (Ok(()), 13_456, &[5000, 5000, 2500][..]), "{sizes:?}");
    assert!(sizes.len() <= 20 && sizes.ends_with(&[1, 1, 5000, 5000]), "{sizes:?}");
    assert_eq!(read(&client, "worker.dead-letter"), ["x"]);
}

#[test]
fn crash_in_a_batch_costs_only_the_bad_event() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    publish(&client, "p", "jobs", &["1", "x", "3"]);
    let mut calls = Vec::new();
    let mut run = || {
        let mut consumer = open(&client).with_attempts(1);
        let waker = consumer.waker();
        consumer.run_batch(3, std::time::Duration::from_secs(1), |batch| {
            calls.push(bodies(batch));
            assert!(!bodies(batch).contains('x'), "a crash");
            if bodies(batch) == "3" { Ok(waker.wake()?) } else { Ok(()) }
        })
    };
    assert_eq!(wait_for("a program that ends", || catch_unwind(AssertUnwindSafe(&mut run)).ok()), Ok(()));
    calls.dedup();
    assert_eq!(calls, ["1x3", "1", "x", "3"]);
    assert_eq!(read(&client, "worker.dead-letter"), ["x"]);
}

#[test]
fn worker_takes_batches_from_all_partitions() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    let jobs: Vec<String> = (100..400).map(|number| number.to_string()).collect();
    publish(&client, "p", "jobs", &jobs.iter().map(String::as_str).collect::<Vec<_>>());
    let mut consumer = client.shared_consumer("worker", StartAt::Earliest, "jobs").expect("a leader");
    for _ in 0..3 {
        let mut batch = consumer.begin_batch(100, LIMIT, LIMIT).expect("a leader").expect("a batch");
        assert_eq!(batch.len(), 100);
        copy_to_results(&mut batch).and_then(|()| consumer.commit_batch(batch)).expect("a leader");
    }
    consumer.flush().expect("a leader");
    let mut results = read(&client, "results");
    results.sort();
    assert_eq!(results, jobs);
}
