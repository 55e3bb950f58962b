//! Consumers without a handler: begin, commit and fail. And consumers in event loops.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::consumer::{TIMEOUT, open, start, stored};
use super::fake::FakeCluster;
use super::subscriber::{fill, fill_with_topics};
use crate::{Client, Consumer, Error, ErrorKind, Event, Outputs, Reject, StartAt, arm, wait};

/// The offset of the next event, and its outputs.
fn begin(consumer: &mut Consumer) -> (u64, Outputs) {
    let (event, outputs) = consumer.begin(TIMEOUT).unwrap().unwrap();
    (event.offset, outputs)
}

/// The topics of all outputs.
fn topics(cluster: &FakeCluster) -> Vec<String> {
    let state = cluster.state();
    state.consumer.steps.iter().flat_map(|step| &step.outputs).map(|(topic, ..)| topic.clone()).collect()
}

#[test]
fn attempts_end_by_commit_or_fail() {
    let cluster = start(1);
    let mut consumer = open(&cluster).unwrap().with_attempts(2);
    let (offset, mut outputs) = begin(&mut consumer);
    outputs.send(Event::new("copies", "1")).unwrap();
    consumer.commit(outputs).unwrap();
    assert_eq!(offset, 1);
    for error in ["first", "second"] {
        let (offset, mut outputs) = begin(&mut consumer);
        outputs.send(Event::new("lost", "")).unwrap();
        consumer.fail(error).unwrap();
        assert_eq!(offset, 2);
    }
    assert_eq!(begin(&mut consumer).0, 3);
    consumer.fail(Reject::new("bad order")).unwrap();
    assert_eq!(begin(&mut consumer).0, 4, "a rejected event is not repeated");
    consumer.flush().unwrap();
    assert_eq!(topics(&cluster), ["copies", "mailer.dead-letter", "mailer.dead-letter"]);
}

#[test]
fn dead_letter_gets_another_only_if_the_filter_names_it() {
    for (filter, letters) in [("", 0), ("scores.*", 0), ("scores.dead-letter", 1)] {
        let cluster = FakeCluster::start(1);
        fill_with_topics(&cluster, 1, 2, |_| "scores.dead-letter");
        let mut consumer = cluster.client().consumer("mailer", StartAt::Earliest, filter).unwrap();
        assert_eq!(begin(&mut consumer).0, 1);
        consumer.fail(Reject::new("bad order")).unwrap();
        assert_eq!(begin(&mut consumer).0, 2);
        consumer.flush().unwrap();
        assert_eq!(topics(&cluster).len(), letters, "{filter}");
    }
}

#[test]
fn refused_output_fails_the_attempt() {
    let cluster = start(1);
    let mut consumer = open(&cluster).unwrap().with_attempts(1);
    let (_, mut outputs) = begin(&mut consumer);
    outputs.send(Event::new("bad topic", "")).unwrap_err();
    consumer.commit(outputs).unwrap();
    assert_eq!(begin(&mut consumer).0, 2);
    assert_eq!(topics(&cluster), ["mailer.dead-letter"]);
}

#[test]
fn attempt_without_an_end_has_failed() {
    let cluster = start(1);
    let mut consumer = open(&cluster).unwrap().with_attempts(3);
    let (_, old) = begin(&mut consumer);
    assert_eq!(begin(&mut consumer).0, 1);
    assert_eq!(consumer.commit(old), Err(Error::NotBegun), "an earlier attempt has ended");
    assert!(consumer.begin(Duration::ZERO).unwrap().is_none(), "the next one begins after a pause");
    assert_eq!((begin(&mut consumer).0, begin(&mut consumer).0), (1, 2));
    consumer.flush().unwrap();
    assert_eq!(topics(&cluster), ["mailer.dead-letter"]);
    let attributes =
        cluster.state().consumer.steps.iter().flat_map(|step| &step.outputs).next().unwrap().2.clone();
    assert!(attributes.iter().any(|(_, value)| value.starts_with("the program has called neither")));
    let (_, outputs) = begin(&mut consumer);
    consumer.commit(outputs).unwrap();
    let error = consumer.fail("too late").unwrap_err();
    assert_eq!((error.kind(), error.exit_code()), (ErrorKind::BadInput, 2));
}

#[test]
fn next_continues_after_an_attempt() {
    let cluster = start(1);
    let mut consumer = open(&cluster).unwrap();
    begin(&mut consumer);
    assert_eq!(consumer.next(TIMEOUT).unwrap().unwrap().offset, 1);
    assert_eq!(consumer.fail("not begun"), Err(Error::NotBegun));
    let (offset, outputs) = begin(&mut consumer);
    consumer.commit(outputs).unwrap();
    assert_eq!((offset, consumer.next(TIMEOUT).unwrap().unwrap().offset), (2, 3));
}

#[test]
fn wake_takes_back_the_last_failure() {
    for ends in [true, false] {
        let cluster = start(1);
        let mut consumer = open(&cluster).unwrap();
        begin(&mut consumer);
        consumer.fail("perhaps because the program ends").unwrap();
        consumer.waker().wake().unwrap();
        assert!(consumer.begin(TIMEOUT).unwrap().is_none());
        if ends {
            drop(consumer);
            assert_eq!(stored(&cluster).last(), Some(&(1, 0)));
        } else {
            // The waker had another reason.
            begin(&mut consumer);
            drop(consumer);
            assert_eq!(stored(&cluster).last(), Some(&(1, 1)));
        }
    }
}

#[test]
fn abandoned_attempt_does_not_count() {
    let cluster = start(1);
    let mut consumer = open(&cluster).unwrap();
    begin(&mut consumer);
    consumer.fail("the first attempt").unwrap();
    begin(&mut consumer);
    consumer.abandon().unwrap();
    assert_eq!(begin(&mut consumer).0, 1);
    consumer.fail("perhaps because the program ends").unwrap();
    consumer.abandon().unwrap();
    drop(consumer);
    assert_eq!(stored(&cluster).last(), Some(&(1, 1)));
}

/// A consumer whose calls fail if they wait while the flag is set.
fn impatient(cluster: &FakeCluster) -> (Consumer, Arc<AtomicBool>) {
    let never_waits = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&never_waits);
    let client = cluster.client().with_check(move || !flag.load(Ordering::Relaxed));
    (client.consumer("mailer", StartAt::Earliest, "").unwrap(), never_waits)
}

/// Calls this until it returns something. The client doesn't wait for that itself.
fn repeat<T>(mut call: impl FnMut() -> Option<T>) -> T {
    let started = std::time::Instant::now();
    loop {
        if let Some(found) = call() {
            return found;
        }
        assert!(started.elapsed() < TIMEOUT);
        std::thread::yield_now();
    }
}

#[test]
fn zero_timeout_never_waits_for_the_leader() {
    let cluster = FakeCluster::start(1);
    fill(&cluster, 30, 60);
    let (mut consumer, never_waits) = impatient(&cluster);
    cluster.state().consumer.answer_limit = 1;
    never_waits.store(true, Ordering::Relaxed);
    for offset in 1..=1000 {
        let next = repeat(|| consumer.next(Duration::ZERO).unwrap().map(|event| event.offset));
        assert_eq!(next, offset);
    }
    for _ in 0..100 {
        assert_eq!(consumer.next(Duration::ZERO), Ok(None));
        assert!(consumer.begin(Duration::ZERO).unwrap().is_none());
    }
    cluster.state().consumer.answer_limit = usize::MAX;
    cluster.cut(1);
    for offset in 1001..=1100 {
        let begun =
            repeat(|| consumer.begin(Duration::ZERO).unwrap().map(|(event, out)| (event.offset, out)));
        assert_eq!(begun.0, offset);
        consumer.commit(begun.1).unwrap();
    }
    never_waits.store(false, Ordering::Relaxed);
    consumer.flush().unwrap();
}

#[test]
fn zero_timeout_reports_deleted_events_without_waiting() {
    let cluster = start(1);
    let (mut consumer, never_waits) = impatient(&cluster);
    cluster.state().first_offset = 100;
    cluster.state().consumer.answer_limit = 1;
    cluster.cut(1);
    never_waits.store(true, Ordering::Relaxed);
    // After the subscriber's error, the leader is asked.
    repeat(|| {
        consumer.next(Duration::ZERO).expect("the leader has not answered yet");
        (cluster.state().consumer.steps.len() > 1).then_some(())
    });
    assert_eq!(consumer.next(Duration::ZERO), Ok(None));
    cluster.state().consumer.answer_limit = usize::MAX;
    cluster.cut(1);
    let error = repeat(|| consumer.next(Duration::ZERO).err());
    assert_matches!(error, Error::DeletedUnread { first_offset: 100, .. });
    never_waits.store(false, Ordering::Relaxed);
}

/// How often the program is woken before the next attempt begins.
fn count_wakes(consumer: &mut Consumer, mut wait: impl FnMut(&mut Consumer)) -> u32 {
    for wakes in 0.. {
        if consumer.begin(Duration::ZERO).unwrap().is_some() {
            return wakes;
        }
        wait(consumer);
    }
    unreachable!("a u32 is larger")
}

#[test]
fn program_sleeps_until_the_next_attempt() {
    let with_wait: fn(&mut Consumer) = |consumer| wait(&mut [consumer], TIMEOUT).unwrap();
    let with_descriptor: fn(&mut Consumer) =
        |consumer| assert!(arm(consumer).unwrap() || wait_until_readable(consumer));
    for sleep in [with_wait, with_descriptor] {
        let cluster = FakeCluster::start(1);
        // Each entry can arrive by itself, and wake the program.
        fill(&cluster, 6, 300);
        let mut consumer = open(&cluster).unwrap();
        // Heartbeats wake it about three times a second, so the test ends after the pause of 1 s.
        for _ in 0..3 {
            let wakes = count_wakes(&mut consumer, sleep);
            assert!(wakes < 30, "{wakes}");
            consumer.fail("the database is down").unwrap();
        }
    }
}

/// An event loop that knows nothing but descriptors. False: the limit is over.
fn wait_until_readable(client: &dyn Client) -> bool {
    let limit = Timespec::try_from(TIMEOUT).unwrap();
    poll(&mut [PollFd::from_borrowed_fd(client.as_fd(), PollFlags::IN)], Some(&limit)).unwrap() > 0
}

#[test]
fn armed_consumer_needs_only_its_descriptor() {
    let cluster = start(3);
    let mut consumer = open(&cluster).unwrap();
    let mut handled = Vec::new();
    let waker = consumer.waker();
    while handled.len() < 70 {
        if !arm(&mut consumer).unwrap() {
            assert!(wait_until_readable(&consumer), "after {handled:?}");
        }
        while let Some((event, mut outputs)) = consumer.begin(Duration::ZERO).unwrap() {
            outputs.send(Event::new("copies", event.body)).unwrap();
            handled.push(event.offset);
            consumer.commit(outputs).unwrap();
            match handled.len() {
                20 => cluster.elect(2, None),
                40 => cluster.cut(1),
                60 => cluster.cut(2),
                _ => {}
            }
        }
    }
    assert!(handled.into_iter().eq(1..=70));
    // The position is stored without any other call, and a waker ends the wait.
    repeat(|| {
        arm(&mut consumer).unwrap();
        stored(&cluster).pop().filter(|(position, _)| *position == 71)
    });
    while arm(&mut consumer).unwrap() {
        assert!(consumer.begin(Duration::ZERO).unwrap().is_none());
    }
    waker.wake().unwrap();
    assert!(wait_until_readable(&consumer));
}
