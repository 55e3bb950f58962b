//! How the leader divides waiting events into entries.

use std::collections::BTreeMap;

use rustix::process::Signal;
use tercet::{Cluster, Event, StartAt};

use crate::cluster::{LIMIT, TestCluster};

/// The events wait in the sockets of a frozen node. Returns the most events in one entry.
fn find_largest_entry(publishers: usize, events: u32) -> usize {
    let cluster = TestCluster::start(1);
    let client = Cluster::new(&cluster.servers()).expect("addresses").with_timeout(LIMIT);
    let mut all =
        Vec::from_iter((0..publishers).map(|it| client.publisher(&format!("p{it}")).expect("a leader")));
    cluster.nodes[0].signal(Signal::STOP);
    for publisher in &mut all {
        for number in 0..events {
            publisher.send(Event::new("t", &number.to_le_bytes())).expect("a window");
        }
    }
    cluster.nodes[0].signal(Signal::CONT);
    all.iter_mut().for_each(|publisher| publisher.flush().expect("a leader"));

    let mut subscriber = client.subscribe_to(StartAt::Earliest, &["t"]).expect("a node");
    let mut next_numbers = BTreeMap::<String, u32>::new();
    let mut counts = BTreeMap::<u64, usize>::new();
    for _ in 0..publishers * events as usize {
        let event = subscriber.next(LIMIT).expect("a node").expect("an event");
        let next = next_numbers.entry(event.producer.to_owned()).or_default();
        assert_eq!(event.body, next.to_le_bytes());
        *next += 1;
        *counts.entry(event.index).or_default() += 1;
    }
    counts.into_values().max().expect("events")
}

#[test]
fn waiting_events_share_an_entry() {
    assert!((65..=1024).contains(&find_largest_entry(1, 2000)));
}

#[test]
fn entry_has_the_events_of_at_most_64_publishers() {
    assert!(find_largest_entry(200, 5) <= 64 * 5);
}
