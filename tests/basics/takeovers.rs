//! Consumers that give back an event, or leave their name to another program.

use std::assert_matches;
use std::time::Duration;

use tercet::{Cluster, Consumer, Error, Event, StartAt};

use crate::cluster::{LIMIT, TestCluster};
use crate::consumers::{client, open, publish, read};

fn next(consumer: &mut Consumer) -> u64 {
    consumer.next(LIMIT).expect("a leader").expect("a job").offset
}

#[test]
fn event_that_is_given_back_comes_again() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    publish(&client, "p", "jobs", &["1", "2"]);
    let mut consumer = open(&client).with_attempts(1);
    next(&mut consumer);
    for _ in 0..3 {
        assert_eq!(next(&mut consumer), 2);
        consumer.give_back().expect("a leader");
        let (job, outputs) = consumer.begin(LIMIT).expect("a leader").expect("a job");
        assert_eq!(job.offset, 2);
        consumer.give_back().expect("a leader");
        assert_eq!(consumer.commit(outputs), Err(Error::NotBegun));
    }
    assert_eq!(next(&mut consumer), 2);
    consumer.give_back().and_then(|()| consumer.flush()).expect("a leader");
    let status = client.consumer_status("worker").expect("a leader");
    assert_eq!((status.position, status.attempts), (Some(2), 0));
}

#[test]
fn released_consumer_is_taken_again_by_its_next_call() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    publish(&client, "p", "jobs", &["1", "2", "3"]);
    let mut first = open(&client);
    assert_eq!([next(&mut first), next(&mut first)], [1, 2]);
    first.release().expect("a leader");
    let mut second = open(&client);
    assert_eq!(next(&mut second), 2);
    assert!(first.next(Duration::from_millis(100)).expect("a leader").is_none(), "it stands by");
    second.flush().expect("a leader");
    drop(second);
    assert_eq!(next(&mut first), 3);
}

/// Handles the next job, and writes this invoice.
fn write_invoice(consumer: &mut Consumer, number: usize, asks: bool) -> Result<(), Error> {
    let (_, mut outputs) = consumer.begin(LIMIT)?.expect("a job");
    assert!(!asks || outputs.is_takeover());
    outputs.send(Event::new("invoices", &number.to_string()))?;
    consumer.commit(outputs).and_then(|()| consumer.flush())
}

/// A second copy starts, and calls `prepare`. The first one writes `more` invoices, and ends.
fn take_over<T>(prepare: impl FnOnce(&Cluster) -> T, more: usize, asks: bool) -> Result<(), Error> {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    publish(&client, "p", "jobs", &["a", "b", "c"]);
    let mut first = open(&client);
    write_invoice(&mut first, 1, false).expect("a leader");
    let mut second = open(&client);
    let _kept = prepare(&client);
    (0..more).for_each(|at| write_invoice(&mut first, 2 + at, false).expect("a leader"));
    drop(first);
    let ended = write_invoice(&mut second, 2, asks);
    drop(second);
    assert_eq!(read(&client, "invoices").len(), 1 + more + usize::from(ended.is_ok()));
    assert_eq!(client.consumer_status("worker").expect("a leader").attempts, 0);
    ended
}

#[test]
fn copy_with_an_old_state_writes_nothing() {
    let ended = take_over(|client| read(client, "invoices"), 1, false);
    assert_matches!(ended, Err(Error::ConsumerFenced { .. }));
}

#[test]
fn other_copies_take_over() {
    let follow = |client: &Cluster| {
        let mut invoices = client.subscribe(StartAt::Earliest, "invoices").expect("a node");
        invoices.next(LIMIT).expect("a node").expect("an invoice");
        invoices
    };
    assert_eq!(take_over(follow, 1, false), Ok(()), "it follows its outputs");
    assert_eq!(take_over(|client| read(client, "invoices"), 0, false), Ok(()), "its state is new");
    assert_eq!(take_over(|client| read(client, "invoices"), 1, true), Ok(()), "it asks");
    assert_eq!(take_over(|client| read(client, "jobs"), 1, false), Ok(()), "it has no state");
}
