//! Readers that keep running while the cluster loses events.

use std::assert_matches;
use std::time::Duration;

use tercet::entry::Durability;
use tercet::{Error, ErrorKind, StartAt};

use crate::cluster::{LIMIT, TestCluster, copy_dir, wait_for};
use crate::consumers::{client, publish};

/// Takes events until the call fails.
fn find_error(mut next: impl FnMut() -> Result<Option<u64>, Error>) -> Error {
    wait_for("an error", || {
        next().map(|offset| assert_eq!(offset, None, "it continues after the loss")).err()
    })
}

#[test]
fn readers_notice_that_their_events_were_replaced() {
    let mut cluster = TestCluster::start_with(1, |settings| settings.log.durability = Durability::Memory);
    let client = client(&cluster);
    let data = cluster.nodes[0].data_dir.clone();
    let copy = cluster.path("copy");
    publish(&client, "p", "jobs", &["1"]);
    let mut early = client.subscribe(StartAt::Earliest, "").expect("a node");
    early.next(LIMIT).expect("a node").expect("the first event");
    let mut consumer = client.consumer("worker", StartAt::Earliest, "jobs").expect("a leader");
    cluster.nodes[0].kill();
    copy_dir(&data, &copy);
    cluster.nodes[0].start();

    publish(&client, "p", "jobs", &["lost"; 4]);
    // They pass the lost events in entries, in progress messages, and at their start.
    let starts = [(StartAt::Earliest, ""), (StartAt::Earliest, "other"), (StartAt::Latest, "")];
    let mut subscribers = starts.map(|(start, filter)| client.subscribe(start, filter).expect("a node"));
    for subscriber in &mut subscribers {
        while subscriber.position().offset < 6 {
            subscriber.next(Duration::from_millis(20)).expect("a node");
        }
    }
    while consumer.next(LIMIT).expect("a leader").expect("a job").offset < 5 {}
    // Without the thread, it stores nothing until the log has grown again.
    tercet::arm(&mut consumer).expect("a timer");
    // The machine loses its page cache.
    cluster.nodes[0].kill();
    std::fs::remove_dir_all(&data).expect("a directory");
    copy_dir(&copy, &data);
    cluster.nodes[0].launch_with(&["--accept-loss"]);
    cluster.nodes[0].wait_ready();
    publish(&client, "p", "jobs", &["new"; 9]);

    let error = wait_for("an error", || consumer.flush().err());
    assert_matches!(error, Error::EventsLost { offset: 6, .. });
    drop(consumer);
    assert_eq!(client.consumer_status("worker").expect("a leader").position, Some(1));
    for subscriber in &mut subscribers {
        for _ in 0..2 {
            let error =
                find_error(|| Ok(subscriber.next(Duration::from_millis(20))?.map(|event| event.offset)));
            assert_eq!((error.kind(), error.exit_code()), (ErrorKind::DataLoss, 4), "{error}");
        }
    }
    assert_eq!(
        early.next(LIMIT).expect("it has passed no lost event").map(|event| event.body),
        Some(&b"new"[..])
    );
}
