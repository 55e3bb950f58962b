//! Consumers: stored positions, outputs exactly once, and events that fail.

use std::assert_matches;
use std::cell::Cell;
use std::time::{Duration, Instant};

use tercet_core::protocol::client::{RequestErrorCode, Suspects};

use super::fake::FakeCluster;
use super::subscriber::fill;
use crate::{Cluster, Consumer, Error, Event, Reject, StartAt};

pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

/// A cluster with 70 events in 10 entries.
pub(super) fn start(nodes: u16) -> FakeCluster {
    let cluster = FakeCluster::start(nodes);
    fill(&cluster, 10, 7);
    cluster
}

pub(super) fn open(cluster: &FakeCluster) -> Result<Consumer, Error> {
    cluster.client().consumer("mailer", StartAt::Earliest, "")
}

fn next_offset(consumer: &mut Consumer) -> u64 {
    consumer.next(TIMEOUT).unwrap().unwrap().offset
}

/// Positions and attempts, in the order in which they were stored.
pub(super) fn stored(cluster: &FakeCluster) -> Vec<(u64, u32)> {
    cluster.state().consumer.steps.iter().map(|step| (step.position, step.attempts)).collect()
}

fn last_step(cluster: &FakeCluster) -> (u64, Suspects) {
    cluster.state().consumer.steps.last().map(|step| (step.position, step.suspects)).unwrap()
}

#[test]
fn consumer_continues_where_it_stopped() {
    let cluster = start(3);
    let mut consumer = open(&cluster).unwrap();
    assert_eq!(stored(&cluster), [(1, 0)], "the first position, before any event");
    for offset in 1..=10 {
        assert_eq!(next_offset(&mut consumer), offset);
    }
    consumer.flush().unwrap();
    assert_eq!(stored(&cluster).last(), Some(&(11, 0)));
    for offset in 11..=20 {
        assert_eq!(next_offset(&mut consumer), offset);
    }
    drop(consumer);
    assert_eq!(stored(&cluster).last(), Some(&(20, 0)), "the last event may not be done");

    // The start counts only for new consumers.
    let mut consumer = cluster.client().consumer("mailer", StartAt::Latest, "even").unwrap();
    for offset in (22..=28).chain(36..=42).chain(50..=56).chain(64..=70) {
        assert_eq!(next_offset(&mut consumer), offset);
    }
    assert_eq!(consumer.next(Duration::from_millis(20)), Ok(None));
    // Within a second without another call of the program.
    let started = Instant::now();
    assert_eq!(consumer.next(Duration::from_millis(1200)), Ok(None));
    assert!(started.elapsed() >= Duration::from_millis(1200));
    assert_eq!(stored(&cluster).last(), Some(&(71, 0)));
}

#[test]
fn position_moves_over_events_that_do_not_match() {
    let cluster = start(1);
    let mut consumer = cluster.client().consumer("mailer", StartAt::Earliest, "nothing").unwrap();
    assert_eq!(consumer.next(Duration::from_millis(100)), Ok(None));
    drop(consumer);
    assert_eq!(stored(&cluster), [(1, 0), (71, 0)]);
}

#[test]
fn second_consumer_replaces_the_first() {
    let cluster = start(3);
    let mut first = open(&cluster).unwrap();
    let mut second = open(&cluster).unwrap();
    next_offset(&mut first);
    let error = first.flush().unwrap_err();
    assert_eq!(
        error.to_string(),
        "consumer 'mailer' was opened again elsewhere, or its state was corrected (epoch 2); let only one program use the name"
    );
    assert_eq!(first.next(TIMEOUT), Err(error));
    assert_eq!(next_offset(&mut second), 1);
    second.flush().unwrap();
    cluster.state().consumer.epoch = 3;
    cluster.state().consumer.is_reset = true;
    next_offset(&mut second);
    assert_eq!(second.flush().unwrap_err().to_string(), "consumer 'mailer' was reset; open it again");
}

#[test]
fn consumer_waits_after_1000_events_without_stored_position() {
    let cluster = FakeCluster::start(1);
    fill(&cluster, 30, 60);
    let client = cluster.client().with_timeout(Duration::from_millis(300));
    let mut consumer = client.consumer("mailer", StartAt::Earliest, "").unwrap();
    cluster.state().consumer.answer_limit = 1;
    for offset in 1..=1000 {
        assert_eq!(next_offset(&mut consumer), offset);
    }
    let error = consumer.next(TIMEOUT).unwrap_err();
    assert!(matches!(error, Error::NoProgress { .. }) && error.is_temporary(), "{error}");
    cluster.state().consumer.answer_limit = usize::MAX;
    cluster.cut(1);
    for offset in 1001..=1800 {
        assert_eq!(next_offset(&mut consumer), offset);
    }
}

/// Publishes two outputs for each even offset.
fn copy_even(offset: u64, outputs: &mut crate::Outputs) -> Result<(), Error> {
    for part in ["a", "b"].into_iter().filter(|_| offset.is_multiple_of(2)) {
        outputs.send(Event::new("copies", &format!("{offset}{part}")))?;
    }
    Ok(())
}

#[test]
fn outputs_are_written_once_across_changes_of_leader() {
    let cluster = start(3);
    let mut consumer = open(&cluster).unwrap().with_attempts(0);
    let waker = consumer.waker();
    cluster.state().consumer.answer_limit = 8;
    consumer
        .run(|event, outputs| {
            copy_even(event.offset, outputs)?;
            match event.offset {
                // The new leader has two requests without an answer, and lacks the others.
                30 => {
                    let mut state = cluster.state();
                    state.consumer.steps.truncate(10);
                    state.consumer.answer_limit = usize::MAX;
                    drop(state);
                    cluster.elect(2, None);
                }
                50 => cluster.cut(2),
                70 => waker.wake()?,
                _ => {}
            }
            Ok(())
        })
        .unwrap();
    consumer.flush().unwrap();
    let steps = cluster.state().consumer.steps.clone();
    let expected = (2..=70).step_by(2).flat_map(|offset: u64| {
        let output = |part, attributes| ("copies".to_owned(), format!("{offset}{part}"), attributes);
        [output("a", vec![]), output("b", vec![("tercet.position".to_owned(), (offset + 1).to_string())])]
    });
    assert!(steps.iter().flat_map(|step| step.outputs.clone()).eq(expected));
    for step in steps.iter().filter(|step| !step.outputs.is_empty()) {
        let (_, _, attributes) = &step.outputs[step.outputs.len() - 1];
        assert_eq!((attributes[0].1.clone(), 0), (step.position.to_string(), step.attempts));
    }
}

/// While an answer is missing, the outputs of many events share a request.
#[test]
fn outputs_of_several_events_share_a_request() {
    let cluster = FakeCluster::start(1);
    fill(&cluster, 10, 60);
    let mut consumer = open(&cluster).unwrap().with_attempts(0);
    let waker = consumer.waker();
    let mut locked = None;
    let ended = consumer.run(|event, outputs| {
        // The fake can't answer while its state is locked, so it answers only between two entries.
        locked.get_or_insert_with(|| cluster.state());
        outputs.send(Event::new("copies", event.body))?;
        locked.take_if(|_| event.offset % 60 == 0);
        if event.offset == 600 { Ok(waker.wake()?) } else { Ok(()) }
    });
    drop(locked);
    assert_eq!(ended, Ok(()));
    consumer.flush().unwrap();
    let sizes: Vec<usize> = cluster.state().consumer.steps.iter().map(|step| step.outputs.len()).collect();
    assert_eq!(sizes.iter().sum::<usize>(), 600);
    assert!(sizes.len() < 300 && sizes.iter().all(|size| *size <= 64), "{sizes:?}");
}

#[test]
fn failing_event_becomes_a_dead_letter() {
    let cluster = start(1);
    let calls = Cell::new(0);
    let mut consumer = open(&cluster).unwrap().with_attempts(2);
    let waker = consumer.waker();
    consumer
        .run(|event, outputs| {
            calls.set(calls.get() + 1);
            if event.offset == 5 {
                waker.wake()?;
            }
            outputs.send(Event::new("copies", event.body))?;
            if event.offset == 2 { Err("bad order".into()) } else { Ok(()) }
        })
        .unwrap();
    assert_eq!(calls.get(), 6);
    drop(consumer);
    let state = cluster.state();
    let outputs: Vec<_> = state.consumer.steps.iter().flat_map(|step| &step.outputs).collect();
    assert_eq!(
        (outputs.len(), state.consumer.steps.last().map(|it| (it.position, it.attempts))),
        (5, Some((6, 0)))
    );
    let (topic, body, attributes) = outputs[1];
    assert_eq!((&**topic, body.as_bytes()), ("mailer.dead-letter", &2_u64.to_le_bytes()[..]));
    let attributes: Vec<_> = attributes.iter().map(|(name, value)| (&**name, &**value)).collect();
    let expected = [
        ("tercet.position", "3"),
        ("tercet.topic", "odd"),
        ("tercet.offset", "2"),
        ("tercet.error", "bad order"),
        ("k", "v"),
    ];
    assert_eq!(attributes, expected);
}

#[test]
fn event_that_kills_its_reader_becomes_a_dead_letter() {
    let cluster = start(1);
    for attempt in 1..=5 {
        let mut consumer = open(&cluster).unwrap();
        let panicked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(move || {
            let _ = consumer.run(|_, _| panic!("a bad event"));
        }));
        assert!(panicked.is_err());
        assert_eq!(stored(&cluster).last(), Some(&(1, attempt)));
    }
    let mut consumer = open(&cluster).unwrap();
    let waker = consumer.waker();
    consumer
        .run(|event, _| {
            assert_eq!(event.offset, 2);
            waker.wake()?;
            Err("interrupted".into())
        })
        .unwrap();
    assert_eq!(stored(&cluster).last(), Some(&(2, 0)), "a clean end takes its attempt back");
    assert_eq!(
        cluster.state().consumer.steps.iter().find_map(|step| step.outputs.first()).unwrap().0,
        "mailer.dead-letter"
    );
}

#[test]
fn events_are_announced_only_after_two_crashes() {
    for (crashes, max, expected) in
        [(0, 5, 0), (1, 5, 0), (2, 5, 70), (9, 5, 70), (1, 2, 70), (0, 1, 70), (9, 0, 0)]
    {
        let cluster = start(1);
        cluster.state().consumer.crashes = crashes;
        let mut consumer = open(&cluster).unwrap().with_attempts(max);
        let waker = consumer.waker();
        let mut announced = 0;
        let ended = consumer.run(|event, _| {
            announced += u32::from(last_step(&cluster) == (event.offset, Suspects::Event));
            if event.offset == 70 { Ok(waker.wake()?) } else { Ok(()) }
        });
        assert_eq!((ended, announced), (Ok(()), expected), "{crashes} crashes, {max} attempts");
        assert_eq!(last_step(&cluster), (71, Suspects::None));
    }
}

#[test]
fn panic_that_the_program_catches_counts() {
    let cluster = start(1);
    let mut consumer = open(&cluster).unwrap().with_attempts(3);
    let waker = consumer.waker();
    for _ in 0..3 {
        let run = std::panic::AssertUnwindSafe(|| consumer.run(|_, _| panic!("a bad event")));
        assert!(std::panic::catch_unwind(run).is_err());
    }
    let mut first = None;
    let ended = consumer.run(|event, _| {
        first.get_or_insert(event.offset);
        Ok(waker.wake()?)
    });
    assert_eq!((ended, first), (Ok(()), Some(2)));
}

#[derive(Debug, thiserror::Error)]
#[error("bad order")]
struct BadOrder(#[source] Reject);

#[test]
fn rejected_event_becomes_a_dead_letter_at_once() {
    let cluster = start(1);
    let mut rejected = Vec::new();
    let mut consumer = open(&cluster).unwrap().with_attempts(0);
    let waker = consumer.waker();
    let ended = consumer.run(|event, outputs| {
        outputs.send(Event::new("copies", event.body))?;
        if event.offset <= 2 {
            rejected.push(event.offset);
        }
        match event.offset {
            1 => Err(Reject::new("no such product").into()),
            2 => Err(BadOrder(Reject::new("no address")).into()),
            _ => Ok(waker.wake()?),
        }
    });
    assert_eq!((ended, rejected), (Ok(()), vec![1, 2]));
    let state = cluster.state();
    let outputs = state.consumer.steps.iter().flat_map(|step| &step.outputs);
    let errors =
        outputs.filter_map(|(_, _, attributes)| attributes.iter().find(|(name, _)| name == "tercet.error"));
    let errors: Vec<_> = errors.map(|(_, text)| &**text).collect();
    assert_eq!(errors, ["no such product", "bad order: no address"]);
}

#[test]
fn no_event_is_handled_twice_after_temporary_errors() {
    let cluster = start(1);
    let client = cluster.client().with_timeout(Duration::from_millis(100));
    // With this limit, each event is announced before it begins.
    let mut consumer = client.consumer("mailer", StartAt::Earliest, "").unwrap().with_attempts(1);
    let waker = consumer.waker();
    let mut handled = Vec::new();
    let mut errors = 0;
    // At each event, another step remains without an answer: its start, its outputs, or its position.
    while handled.len() < 70 {
        let answered = cluster.state().consumer.steps.len();
        cluster.state().consumer.answer_limit = answered + 7;
        let ended = consumer.run(|event, outputs| {
            handled.push(event.offset);
            copy_even(event.offset, outputs)?;
            if event.offset == 70 { Ok(waker.wake()?) } else { Ok(()) }
        });
        if let Err(error) = ended {
            assert!(error.is_temporary(), "{error}");
            errors += 1;
        }
        cluster.state().consumer.answer_limit = usize::MAX;
        cluster.cut(1);
    }
    assert!(handled.into_iter().eq(1..=70) && errors > 5, "{errors} errors");
}

#[test]
fn refusals_are_explained() {
    let cluster = start(1);
    let refuse = |code, text| cluster.state().consumer.refuse = Some((code, text));
    let client = cluster.client().with_timeout(Duration::from_millis(200));
    let open = |client: &Cluster| client.consumer("risk", StartAt::Earliest, "").unwrap_err();
    refuse(RequestErrorCode::NeedsUpgrade, "node 2 is old");
    assert_eq!(open(&cluster.client()).to_string(), "node 2 is old");
    refuse(RequestErrorCode::NotReady, "node 3 is not connected");
    let error = open(&client);
    assert_eq!((error.to_string().as_str(), error.exit_code()), ("node 3 is not connected", 3));
    for name in ["", "two words", "a*", &"x".repeat(244)] {
        let error = client.consumer(name, StartAt::Earliest, "").unwrap_err();
        assert_matches!(error, Error::BadName(_));
    }
}

#[test]
fn deleted_events_are_reported_with_the_gap() {
    let cluster = start(1);
    let mut consumer = open(&cluster).unwrap();
    next_offset(&mut consumer);
    consumer.flush().unwrap();
    cluster.state().first_offset = 50;
    let explanation = "consumer 'mailer' is at offset 2, but events before 50 are missing: 48 events were deleted unread; \
                       continue with `tercet consumer reset mailer --to next`";
    assert_eq!(open(&cluster).unwrap_err().to_string(), explanation);
}

#[test]
fn running_consumer_notices_a_reset_after_a_gap() {
    let cluster = start(1);
    let mut consumer = open(&cluster).unwrap();
    cluster.state().first_offset = 100;
    cluster.state().behind = vec![(1, 10)];
    cluster.cut(1);
    let mut next_error = || loop {
        if let Err(error) = consumer.next(TIMEOUT) {
            return error;
        }
    };
    assert_matches!(next_error(), Error::DeletedUnread { first_offset: 100, .. });
    cluster.state().consumer.epoch = 2;
    cluster.state().consumer.is_reset = true;
    assert_eq!(next_error().to_string(), "consumer 'mailer' was reset; open it again");
}

#[test]
fn offsets_outside_the_log_are_refused() {
    let cluster = start(3);
    cluster.state().log = vec![(1, Vec::new()); 70];
    cluster.state().first_offset = 5;
    // This follower has only 14 events.
    cluster.state().behind = vec![(3, 2)];
    let mut client = cluster.client();
    client.servers.rotate_right(1);
    let open = |offset| client.consumer("mailer", StartAt::Offset(offset), "").map(drop);
    let reset = |offset| client.reset_consumer("mailer", StartAt::Offset(offset)).map(drop);
    for refused in [open(72), reset(72)] {
        let error = refused.unwrap_err();
        assert!(error.to_string().starts_with("the log ends at 70") && error.exit_code() == 2, "{error}");
    }
    for refused in [open(4), reset(4)] {
        assert_eq!(refused, Err(Error::Trimmed { asked: 4, first_offset: 5 }));
    }
    assert_eq!(cluster.state().consumer.epoch, 0, "the name stays free");
    assert_eq!((open(71), reset(71)), (Ok(()), Ok(())));
    assert_eq!(open(72), Ok(()), "the start counts only for new consumers");
}

#[test]
fn waker_ends_a_wait_for_the_leader() {
    let cluster = start(1);
    let mut consumer = open(&cluster).unwrap().with_attempts(1);
    cluster.state().consumer.answer_limit = 1;
    let waker = consumer.waker();
    let mut handled = 0;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // The announcement of the first event is never answered.
            while cluster.state().consumer.steps.len() < 2 {
                std::thread::yield_now();
            }
            waker.wake().unwrap();
        });
        let ended = consumer.run(|_, _| {
            handled += 1;
            Ok(())
        });
        assert_eq!(ended, Ok(()));
    });
    assert_eq!(handled, 0);
}

#[test]
fn only_an_unfinished_attempt_leaves_a_suspect() {
    let cluster = start(1);
    drop(open(&cluster).unwrap());
    assert_eq!(last_step(&cluster), (1, Suspects::None));
    let mut consumer = open(&cluster).unwrap();
    consumer.begin(TIMEOUT).unwrap().unwrap();
    drop(consumer);
    assert_eq!((last_step(&cluster), stored(&cluster).pop()), ((1, Suspects::Event), Some((1, 0))));
}
