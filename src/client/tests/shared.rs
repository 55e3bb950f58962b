//! One publisher for several threads.

use std::assert_matches;
use std::sync::{Arc, Barrier, OnceLock};
use std::time::Duration;

use super::fake::FakeCluster;
use crate::{Error, Event, SharedPublisher};

const THREADS: u8 = 8;
const EVENTS: u8 = 100;

/// Runs this in eight threads at the same time.
fn in_threads<T: Send>(
    publisher: &SharedPublisher,
    work: impl Fn(u8, SharedPublisher) -> T + Sync,
) -> Vec<T> {
    let barrier = Barrier::new(THREADS.into());
    std::thread::scope(|scope| {
        let start = |thread| {
            let publisher = publisher.clone();
            let work = &work;
            let barrier = &barrier;
            scope.spawn(move || {
                barrier.wait();
                work(thread, publisher)
            })
        };
        let threads: Vec<_> = (0..THREADS).map(start).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

/// Each thread's events are in the log once, in order.
fn assert_complete(cluster: &FakeCluster) {
    let state = cluster.state();
    for thread in 0..THREADS {
        let found: Vec<u8> =
            state.log.iter().filter(|(_, body)| body[0] == thread).map(|(_, body)| body[1]).collect();
        assert_eq!(found, (0..EVENTS).collect::<Vec<_>>(), "thread {thread}");
    }
}

#[test]
fn threads_publish_together() {
    let cluster = FakeCluster::start(3);
    let publisher = cluster.client().publisher("web").unwrap().into_shared();
    // The threads begin each round together, while the node is busy. Otherwise each could finish before the next one runs.
    let [begin, end] = [(); 2].map(|()| Barrier::new(usize::from(THREADS) + 1));
    let acks = std::thread::scope(|scope| {
        scope.spawn(|| {
            for _ in 0..EVENTS {
                let busy = cluster.state();
                begin.wait();
                std::thread::sleep(Duration::from_millis(3));
                drop(busy);
                end.wait();
            }
        });
        in_threads(&publisher, |thread, publisher| {
            let publish = |n| {
                begin.wait();
                let ack = publisher.publish(Event::new("t", &[thread, n]));
                end.wait();
                ack
            };
            let acks: Vec<_> = (0..EVENTS).map(publish).collect();
            acks.into_iter().map(Result::unwrap).collect::<Vec<_>>()
        })
    });
    assert_complete(&cluster);
    let state = cluster.state();
    for (thread, n, ack) in
        (0..).zip(&acks).flat_map(|(t, acks)| (0..).zip(acks).map(move |(n, ack)| (t, n, ack)))
    {
        let (sequence, body) = &state.log[ack.offset.unwrap() as usize - 1];
        assert_eq!((ack.sequence, &[thread, n][..]), (*sequence, &body[..]));
    }
    let frames = state.frames.len();
    let events = state.log.len();
    assert!(frames * 2 < events, "{frames} frames for {events} events");
    assert_eq!(state.opens, 1);
}

#[test]
fn threads_send_in_order_through_a_small_window() {
    let cluster = FakeCluster::start(1);
    let publisher = cluster.client().publisher("web").unwrap().with_window(10).into_shared();
    in_threads(&publisher, |thread, publisher| {
        for n in 0..EVENTS {
            publisher.send(Event::new("t", &[thread, n])).unwrap();
        }
        publisher.flush().unwrap();
        let state = cluster.state();
        assert_eq!(state.log.iter().filter(|(_, body)| body[0] == thread).count(), usize::from(EVENTS));
    });
    assert_complete(&cluster);
}

#[test]
fn try_send_takes_nothing_into_a_full_window() {
    let cluster = FakeCluster::start(1);
    let publisher = cluster.client().publisher("web").unwrap().with_window(1).into_shared();
    {
        // The node answers nothing meanwhile.
        let _state = cluster.state();
        assert_eq!(
            [b"1", b"2"].map(|body| publisher.try_send(Event::new("t", body))),
            [Ok(Some(1)), Ok(None)]
        );
    }
    publisher.flush().unwrap();
    assert_eq!(cluster.state().log.len(), 1);
}

#[test]
fn last_clone_delivers_the_events() {
    let cluster = FakeCluster::start(1);
    let publisher = cluster.client().anonymous_publisher().unwrap().into_shared();
    in_threads(&publisher, |thread, publisher| {
        for n in 0..EVENTS {
            publisher.send(Event::new("t", &[thread, n])).unwrap();
        }
    });
    drop(publisher);
    assert_complete(&cluster);
}

#[test]
fn final_error_reaches_all_clones() {
    let cluster = FakeCluster::start(1);
    cluster.state().ack_limit = 0;
    let publisher = cluster.client().publisher("web").unwrap().into_shared();
    let errors = in_threads(&publisher, |thread, publisher| {
        if thread == 0 {
            cluster.wait("the others wait", |state| state.log.len() == 7);
            cluster.client().publisher("web").unwrap();
        }
        publisher.publish(Event::new("t", &[thread, 0])).unwrap_err()
    });
    for error in errors {
        let Error::NotAcknowledged { reason, .. } = error else { panic!("{error}") };
        assert_matches!(*reason, Error::Fenced { epoch: 2, .. });
    }
    assert_matches!(publisher.send(Event::new("t", "")), Err(Error::Fenced { .. }));
    assert_matches!(publisher.flush(), Err(Error::Fenced { .. }));
}

#[test]
fn missing_acknowledgements_end_the_calls_of_all_threads() {
    let cluster = FakeCluster::start(1);
    cluster.state().ack_limit = 0;
    let client = cluster.client().with_timeout(Duration::from_secs(1));
    let publisher = client.publisher("web").unwrap().into_shared();
    for error in in_threads(&publisher, |thread, publisher| publisher.publish(Event::new("t", &[thread, 0])))
    {
        let error = error.unwrap_err();
        assert!(matches!(error, Error::NotAcknowledged { .. }) && error.is_temporary(), "{error}");
    }
    cluster.release();
    publisher.flush().unwrap();
    assert_eq!(cluster.state().log.len(), 8);
}

#[test]
fn last_clone_reports_what_is_lost() {
    let cluster = FakeCluster::start(1);
    cluster.state().ack_limit = 1;
    let client = cluster.client().with_timeout(Duration::from_millis(100));
    let publisher = client.publisher("web").unwrap().into_shared();
    publisher.publish(Event::new("t", "1")).unwrap();
    publisher.send(Event::new("t", "2")).unwrap();
    assert_eq!(publisher.next_sequence(), 3);
    let error = publisher.clone().close().unwrap_err();
    assert_matches!(error, Error::NoProgress { .. }, "the other clone continues: {error}");
    let error = publisher.close().unwrap_err();
    assert_matches!(error, Error::NotFlushed { waiting: 1, .. });
}

#[test]
fn check_can_use_the_publisher() {
    let cluster = FakeCluster::start(1);
    let shared: Arc<OnceLock<SharedPublisher>> = Arc::default();
    let in_check = Arc::clone(&shared);
    let client = cluster.client().with_timeout(Duration::from_millis(300)).with_check(move || {
        // Like the signal handler of a program.
        in_check.get().is_none_or(|publisher| publisher.next_sequence() > 0)
    });
    let publisher = shared.get_or_init(|| client.publisher("web").unwrap().into_shared());
    cluster.state().leader = None;
    cluster.cut(1);
    // The nodes are asked for the reason, and the check runs meanwhile.
    let error = publisher.publish(Event::new("t", "")).unwrap_err();
    assert!(error.is_temporary(), "{error}");
}

fn wait_until_thread_sleeps(cluster: &FakeCluster, publisher: &SharedPublisher) {
    cluster.wait("the thread sleeps", |_| publisher.is_thread_sleeping());
}

#[test]
fn lone_caller_needs_no_thread() {
    let cluster = FakeCluster::start(1);
    let publisher = cluster.client().publisher("web").unwrap().into_shared();
    wait_until_thread_sleeps(&cluster, &publisher);
    // Now and then the thread looks after the connections, or takes over a slow call.
    let is_alone = |_: &u8| {
        let turns = publisher.thread_turns();
        publisher.publish(Event::new("t", "")).unwrap();
        publisher.is_thread_sleeping() && publisher.thread_turns() == turns
    };
    let alone = (0..EVENTS).filter(is_alone).count();
    assert!(alone > usize::from(EVENTS / 2), "{alone} calls");
}

#[test]
fn lone_caller_leaves_later_events_to_the_thread() {
    let cluster = FakeCluster::start(1);
    let publisher = cluster.client().publisher("web").unwrap().into_shared();
    for round in 0..20 {
        wait_until_thread_sleeps(&cluster, &publisher);
        cluster.state().ack_limit = 0;
        std::thread::scope(|scope| {
            let first = scope.spawn(|| publisher.publish(Event::new("t", "1")));
            cluster.wait("the first event", |state| state.log.len() == 2 * round + 1);
            let second = scope.spawn(|| publisher.publish(Event::new("t", "2")));
            cluster.wait("the second event", |state| state.log.len() == 2 * round + 2);
            cluster.release();
            let offsets = [first, second].map(|call| call.join().unwrap().unwrap().offset);
            assert_eq!(offsets, [1, 2].map(|place| Some(2 * round as u64 + place)));
        });
    }
}

#[test]
fn check_ends_a_lone_caller_that_spins() {
    let cluster = FakeCluster::start(1);
    let stops = Arc::new(OnceLock::new());
    let in_check = Arc::clone(&stops);
    let client = cluster.client().with_spin(Duration::MAX).with_check(move || in_check.get().is_none());
    let publisher = client.publisher("web").unwrap().into_shared();
    wait_until_thread_sleeps(&cluster, &publisher);
    cluster.state().ack_limit = 0;
    stops.set(()).unwrap();
    // The second call waits for the thread.
    for sequence in [1, 2] {
        let reason = Box::new(Error::Interrupted);
        assert_eq!(publisher.publish(Event::new("t", "")), Err(Error::NotAcknowledged { sequence, reason }));
    }
    cluster.release();
    wait_until_thread_sleeps(&cluster, &publisher);
    assert_eq!(publisher.flush(), Ok(()));
}

#[test]
fn spinning_threads_get_their_acknowledgements() {
    let cluster = FakeCluster::start(1);
    let publisher =
        cluster.client().with_spin(Duration::from_micros(200)).publisher("web").unwrap().into_shared();
    in_threads(&publisher, |thread, publisher| {
        for n in 0..EVENTS {
            publisher.publish(Event::new("t", &[thread, n])).unwrap();
        }
    });
    assert_complete(&cluster);
}
