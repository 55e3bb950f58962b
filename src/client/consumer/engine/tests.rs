//! The engine without a cluster: which requests follow from attempts and from the ends of programs.

use tercet_core::base::ids::{Epoch, Offset, ProducerId, Sequence};
use tercet_core::entry::Replay;
use tercet_core::protocol::client::{ConsumerOpened, Suspects};

use super::{Admission, Cause, Engine, Size, Verdict};
use crate::cluster::Cluster;
use crate::consumer::outputs::Outputs;
use crate::consumer::partitions::{FRONT, Progress, State};
use crate::consumer::readers::Found;
use crate::consumer::worker::Worker;

const SINGLE: Size = Size { events_max: 1, wait: None };
const BACKLOG_END: u64 = 5000;
const OPENED: ConsumerOpened = ConsumerOpened {
    request_id: 0,
    producer_id: ProducerId(1),
    epoch: Epoch(1),
    next_sequence: Sequence(1),
    position: Offset(1),
    attempts: 0,
    crashes: 0,
    is_outage: false,
    replay: Replay {
        first: Offset::ZERO,
        next: Offset::ZERO,
        earlier_first: Offset::ZERO,
        earlier_end: Offset::ZERO,
        earlier_next: Offset::ZERO,
    },
};

/// A shared consumer with these first partitions.
fn open(partitions: &[ConsumerOpened]) -> Engine {
    let system = Cluster::new("127.0.0.1:1").unwrap().system;
    let mut engine = Engine::new(Worker::new("c", "*", true, false, &*system), None, None);
    for (partition, opened) in partitions.iter().enumerate() {
        engine.partitions.change(1 << partition, State::Closed, State::Opening);
        engine.partitions.open(partition, opened, opened.position, Offset(BACKLOG_END));
    }
    engine
}

const fn event(partition: usize, offset: u64) -> Found {
    Found { partition, offset: Offset(offset), reader: Some(FRONT) }
}

/// Begins an attempt. Returns whether it has waited for the leader.
fn begin(engine: &mut Engine, found: Found) -> bool {
    engine.request_events(SINGLE);
    let has_waited = engine.admit(found, SINGLE) == Admission::AfterAnswers;
    if has_waited {
        assert!(engine.needs_answers());
        assert_eq!(engine.admit(found, SINGLE), Admission::Held);
    }
    assert_eq!(engine.begin(), found);
    has_waited
}

fn no_outputs() -> Outputs {
    Outputs::new("c".into(), Offset(1), 0, Sequence(1))
}

fn succeed(engine: &mut Engine, found: Found) -> bool {
    let has_waited = begin(engine, found);
    engine.commit([no_outputs()]);
    has_waited
}

/// Returns the number of attempts.
fn fail_until_given_up(engine: &mut Engine, found: Found) -> u32 {
    for attempts in 1.. {
        begin(engine, found);
        match engine.fail("down", false, 0) {
            Verdict::GiveUp(_, cause) => {
                engine.give_up(found, cause, no_outputs());
                return attempts;
            }
            _ => engine.pause(found, 0),
        };
    }
    unreachable!()
}

#[test]
fn no_event_waits_without_crashes() {
    let engine = &mut open(&[ConsumerOpened { crashes: 1, ..OPENED }]);
    assert!(!(1..=2000).any(|offset| succeed(engine, event(0, offset))));
}

#[test]
fn announcements_end_after_1000_events_or_the_backlog() {
    for (first, announced) in [(1, 1001), (BACKLOG_END - 9, 10)] {
        let engine = &mut open(&[ConsumerOpened { crashes: 2, position: Offset(first), ..OPENED }]);
        let waits = (first..first + 2000).filter(|offset| succeed(engine, event(0, *offset))).count();
        assert_eq!(waits, announced + 1, "the next event waits until the last announced one is cleared");
        assert_eq!(engine.partitions.requested(0), Progress::of(Offset(first + announced as u64)));
    }
}

#[test]
fn crashes_alone_give_up_no_event() {
    let engine = &mut open(&[ConsumerOpened { crashes: 100, ..OPENED }]);
    assert_eq!(fail_until_given_up(engine, event(0, 1)), 5);
}

#[test]
fn attempts_of_an_erased_event_do_not_count() {
    let opened = [ConsumerOpened { attempts: 5, ..OPENED }];
    assert_eq!(open(&opened).admit(event(0, 1), SINGLE), Admission::GiveUp);
    assert_eq!(fail_until_given_up(&mut open(&opened), event(0, 2)), 5);
}

#[test]
fn outage_is_stored_until_an_event_succeeds() {
    let engine = &mut open(&[OPENED, OPENED]);
    assert_eq!(fail_until_given_up(engine, event(0, 1)), 5);
    assert!(engine.partitions.requested(0).is_outage);
    assert_eq!(fail_until_given_up(engine, event(1, 2)), 64, "all partitions need the database");

    let engine = &mut open(&[ConsumerOpened { is_outage: true, ..OPENED }]);
    assert_eq!(fail_until_given_up(engine, event(0, 1)), 64);
    succeed(engine, event(0, 2));
    assert!(!engine.partitions.requested(0).is_outage);
    assert_eq!(fail_until_given_up(engine, event(0, 3)), 5);
}

#[test]
fn end_of_an_outage_gives_up_no_event() {
    let failing = ConsumerOpened { attempts: 5, is_outage: true, position: Offset(2), ..OPENED };
    let engine = &mut open(&[ConsumerOpened { is_outage: true, ..OPENED }, failing]);
    succeed(engine, event(0, 1));
    assert_eq!(engine.admit(event(1, 2), SINGLE), Admission::Pause);
}

#[test]
fn crashes_begin_an_outage_only_in_their_partition() {
    let engine = &mut open(&[ConsumerOpened { attempts: 5, crashes: 7, ..OPENED }, OPENED]);
    engine.give_up(event(0, 1), Cause::Crash, no_outputs());
    assert!(engine.partitions.requested(0).is_outage);
    assert_eq!(fail_until_given_up(engine, event(1, 2)), 5);
}

#[test]
fn flush_keeps_an_announcement() {
    let engine = &mut open(&[ConsumerOpened { crashes: 2, ..OPENED }]);
    begin(engine, event(0, 1));
    engine.store_all(false);
    assert_eq!(engine.partitions.requested(0).suspects, Suspects::Event);
    engine.abandon();
    engine.store_all(false);
    assert_eq!(engine.partitions.requested(0), Progress::at_opening(&OPENED));
}
