//! Tests of [`Producers`].

use std::assert_matches;

use tercet_core::base::ids::{Epoch, LogIndex, Offset, ProducerId, Sequence};
use tercet_core::base::limits::PRODUCER_RUNS_MAX;
use tercet_core::entry::{Entry, OpenProducer};

use super::tests_kit::{CONSUMER, SECOND, TestLog, Written, classify, consumer};
use super::{
    Admit, Applied, ApplyError, BrokenRule, ConsumerState, EXPIRED_PER_ENTRY_MAX, OpenError, OpenPlan,
    Opened, Producers,
};

const DAY: u64 = 86_400 * SECOND;

/// A log with the producer 'p' (id 2).
fn log_with_p() -> (TestLog, ProducerId) {
    let mut log = TestLog::new(DAY, 100);
    log.open("p");
    (log, ProducerId(2))
}

fn row(id: ProducerId, sequences: std::ops::RangeInclusive<u64>) -> Vec<Written<'static>> {
    sequences.map(|sequence| (id, 1, "p", sequence)).collect()
}

fn duplicate(offset: u64) -> Admit {
    Admit::Duplicate { offset: Offset(offset) }
}

fn pending(offset: u64, index: LogIndex) -> Admit {
    Admit::DuplicatePending { offset: Offset(offset), index }
}

#[test]
fn new_producer_starts_at_sequence_one() {
    let (log, p) = log_with_p();
    let producers = log.applied_up_to(log.last_index());
    assert_eq!(classify(&producers, p, 1, 1), Admit::Append);
    assert_eq!(classify(&producers, p, 1, 2), Admit::Gap { expected: Sequence(1) });
    assert_eq!(classify(&producers, p, 1, 0), Admit::Gap { expected: Sequence(1) });
    assert_eq!(classify(&producers, ProducerId(3), 1, 1), Admit::UnknownProducer);
    assert_eq!(classify(&producers, p, 2, 1), Admit::UnknownProducer, "an epoch that does not exist yet");
    assert_eq!(producers.name_of(p), Some("p"));
    assert_eq!(producers.name_of(ProducerId(1)), None);
}

#[test]
fn new_leader_knows_uncommitted_producers() {
    let (log, p) = log_with_p();
    let leader = log.leader_at(LogIndex(1));
    assert_eq!(classify(&leader, p, 1, 1), Admit::Append);
    assert_eq!(leader.name_of(p), Some("p"), "otherwise the leader would refuse its retries");
}

#[test]
fn pitfall_38_entry_is_applied_exactly_once() {
    let (mut log, p) = log_with_p();
    log.batch(&row(p, 1..=3));
    let producers = log.applied_up_to(log.last_index());
    assert_eq!(producers.applied_index(), LogIndex(3));
    for index in [1, 2] {
        let mut again = producers.clone();
        let entry = log.entries[index].clone();
        let twice = std::panic::catch_unwind(move || again.apply(&entry.view()));
        assert!(!matches!(twice, Ok(Ok(_))), "the entry at position {index} must not be applied twice");
    }
    let mut gap = log.applied_up_to(LogIndex(2));
    let mut longer = log.clone();
    let later = longer.batch(&row(p, 4..=4));
    let left_out = std::panic::catch_unwind(move || gap.apply(&later.view()));
    assert!(!matches!(left_out, Ok(Ok(_))), "no entry can be skipped");
}

#[test]
fn invalid_event_is_an_apply_error() {
    let (mut log, p) = log_with_p();
    log.batch(&row(p, 1..=2));
    let before = log.applied_up_to(log.last_index());
    let other = ProducerId(77);
    let broken = [
        (
            vec![(p, 1, "p", 3), (p, 1, "p", 5)],
            4,
            p,
            BrokenRule::Sequence { found: Sequence(5), expected: Sequence(4) },
        ),
        (vec![(p, 1, "p", 2)], 3, p, BrokenRule::Sequence { found: Sequence(2), expected: Sequence(3) }),
        (vec![(p, 2, "p", 3)], 3, p, BrokenRule::Epoch { found: Epoch(2), current: Epoch(1) }),
        (vec![(p, 1, "p", 3), (other, 1, "q", 1)], 4, other, BrokenRule::Unknown),
    ];
    for (events, offset, producer, rule) in broken {
        let entry = log.clone().batch(&events);
        let error = before.clone().apply(&entry.view()).unwrap_err();
        assert_eq!(error, ApplyError::Rule { offset: Offset(offset), producer, rule });
    }
    let mut slept = log.clone();
    slept.log_time_ns += 2 * DAY;
    // Producers expire by the log time of the previous entry.
    slept.noop();
    let late = slept.batch(&row(p, 3..=3));
    let mut table = before.clone();
    table.apply(&slept.entries[slept.entries.len() - 2].view()).unwrap();
    let error = table.apply(&late.view()).unwrap_err();
    assert_matches!(error, ApplyError::Rule { rule: BrokenRule::Expired | BrokenRule::Unknown, .. });
}

#[test]
fn pitfall_38_restart_applies_committed_entries() {
    let (mut log, p) = log_with_p();
    log.batch(&row(p, 1..=3));
    let committed = log.last_index();
    log.batch(&row(p, 4..=6));
    let leader = log.leader_at(committed);
    assert_eq!((leader.applied_index(), leader.tail_index()), (committed, committed.next()));
    let restarted = log.applied_up_to(committed);
    assert_eq!(leader.without_overlay(), restarted);
    assert_eq!(leader.checksum(), restarted.checksum(), "the checksum covers only committed entries");
    assert_ne!(leader.checksum(), log.applied_up_to(log.last_index()).checksum());
}

#[test]
fn pitfall_40_retry_after_failover_gets_original_offset() {
    let (mut log, p) = log_with_p();
    log.batch(&row(p, 1..=3));
    log.noop();
    log.batch(&row(p, 4..=5));
    // The new leader has only the log, of which three entries are committed.
    let mut leader = log.leader_at(LogIndex(3));
    let last = log.last_index();
    for (sequence, expected) in [
        (1, duplicate(1)),
        (3, duplicate(3)),
        (4, pending(4, last)),
        (5, pending(5, last)),
        (6, Admit::Append),
        (7, Admit::Gap { expected: Sequence(6) }),
    ] {
        assert_eq!(classify(&leader, p, 1, sequence), expected, "sequence {sequence}");
    }
    for entry in &log.entries[3..] {
        leader.apply(&entry.view()).unwrap();
    }
    assert_eq!(classify(&leader, p, 1, 4), duplicate(4));
    assert_eq!(leader, log.applied_up_to(last), "the overlay is empty");
}

#[test]
fn duplicate_of_staged_event_waits() {
    let (mut log, p) = log_with_p();
    let q = ProducerId(log.open("q").index().0);
    let mut leader = log.applied_up_to(log.last_index());
    for (id, sequence) in [(p, 1), (q, 1), (p, 2)] {
        assert_eq!(classify(&leader, id, 1, sequence), Admit::Append);
        leader.stage(id, Sequence(sequence), 1);
    }
    let index = log.last_index().next();
    assert_eq!(classify(&leader, p, 1, 1), pending(1, index));
    assert_eq!(classify(&leader, q, 1, 1), pending(2, index));
    assert_eq!(classify(&leader, p, 1, 2), pending(3, index));
    assert_eq!(classify(&leader, p, 1, 3), Admit::Append);
    let entry = log.batch(&[(p, 1, "p", 1), (q, 1, "q", 1), (p, 1, "p", 2)]);
    let before = leader.clone();
    leader.note_appended(&entry.view()).unwrap();
    assert_eq!(classify(&leader, p, 1, 2), pending(3, index), "the promised offset is right");
    assert_eq!(leader.staged_count(), 0);
    leader.apply(&entry.view()).unwrap();
    assert_eq!(classify(&leader, p, 1, 2), duplicate(3));

    // An entry with other events than the staged ones panics.
    let mut other = log.clone();
    other.truncate(LogIndex(3));
    let entry = other.batch(&[(q, 1, "q", 1), (p, 1, "p", 1)]);
    let mut wrong = before.clone();
    assert!(std::panic::catch_unwind(move || wrong.note_appended(&entry.view())).is_err());
    other.truncate(LogIndex(3));
    let entry = other.noop();
    let mut wrong = before;
    assert!(std::panic::catch_unwind(move || wrong.note_appended(&entry.view())).is_err());
}

#[test]
fn pitfall_41_expiry_ignores_the_wall_clock() {
    let build = |unix_ns: u64| {
        let mut log = TestLog::new(10 * SECOND, 100);
        log.unix_ns = unix_ns;
        log.open("p");
        log.log_time_ns = 10 * SECOND;
        log.noop();
        log.log_time_ns += 1;
        log.noop();
        log
    };
    // The wall clock of the leader has no effect on expiry.
    let states: Vec<Vec<Producers>> = [0, 366 * DAY]
        .map(build)
        .iter()
        .map(|log| (1..=4).map(|index| log.applied_up_to(LogIndex(index))).collect())
        .collect();
    assert_eq!(states[0], states[1]);
    let p = ProducerId(2);
    assert_eq!(classify(&states[0][2], p, 1, 1), Admit::Append, "idle for exactly the window");
    assert_eq!(classify(&states[0][3], p, 1, 1), Admit::UnknownProducer, "idle for one nanosecond longer");
    assert_eq!((states[0][2].count(), states[0][3].count(), states[0][3].checksum()), (1, 0, 0));
}

#[test]
fn pitfall_41_log_time_never_decreases() {
    let mut log = TestLog::new(10 * SECOND, 100);
    log.log_time_ns = 100 * SECOND;
    log.open("p");
    log.log_time_ns = 50 * SECOND;
    log.batch(&row(ProducerId(2), 1..=1));
    let producers = log.applied_up_to(log.last_index());
    assert_eq!(producers.log_time_ns(), 100 * SECOND);
    assert_eq!(classify(&producers, ProducerId(2), 1, 2), Admit::Append);
}

#[test]
fn pitfall_42_truncation_rolls_back_deduplication() {
    let (mut log, p) = log_with_p();
    log.batch(&row(p, 1..=2));
    let committed = log.last_index();
    let clean = log.applied_up_to(committed);
    log.batch(&row(p, 3..=4));
    log.open("p");
    log.open("q");
    let mut deposed = log.leader_at(committed);
    assert_eq!(classify(&deposed, p, 1, 3), Admit::Fenced { current: Epoch(2) });
    deposed.drop_overlay();
    assert_eq!(deposed, clean);
    assert_eq!(classify(&deposed, p, 1, 3), Admit::Append, "the retry must be appended");
    assert_eq!(deposed.check_open("q"), Ok(OpenPlan { existing: None, epoch: Epoch(1) }));

    log.truncate(committed);
    log.batch(&row(p, 3..=3));
    deposed.apply(&log.entries.last().unwrap().view()).unwrap();
    assert_eq!(deposed, log.applied_up_to(log.last_index()));
}

#[test]
fn pitfall_42_step_down_drops_staged_events() {
    let (log, p) = log_with_p();
    let clean = log.applied_up_to(log.last_index());
    let mut leader = clean.clone();
    leader.stage(p, Sequence(1), 1);
    leader.drop_overlay();
    assert_eq!(leader, clean);
}

#[test]
fn pitfall_43_retry_after_the_window_is_refused() {
    let mut log = TestLog::new(10 * SECOND, 100);
    log.open("p");
    let p = ProducerId(2);
    log.batch(&row(p, 1..=3));
    let committed = log.last_index();
    log.log_time_ns = 11 * SECOND;
    log.noop();
    // The producer expires when the entry is appended, before it is committed.
    let leader = log.leader_at(committed);
    for sequence in [1, 3, 4] {
        assert_eq!(classify(&leader, p, 1, sequence), Admit::UnknownProducer, "sequence {sequence}");
    }
    assert_eq!(leader.count(), 1, "the table changes only at commit");
    assert_eq!(leader.name_of(p), None);
    let reopened = log.open("p");
    let mut later = log.applied_up_to(committed.next());
    assert_eq!(later.check_open("p"), Ok(OpenPlan { existing: None, epoch: Epoch(1) }));
    let applied = later.apply(&reopened.view()).unwrap();
    let fresh = ProducerId(reopened.index().0);
    assert_matches!(applied, Applied::Opened(Opened { producer_id, .. }) if producer_id == fresh);
    assert_eq!(classify(&later, p, 1, 4), Admit::UnknownProducer, "the old id stays unknown");
    assert_eq!(classify(&later, fresh, 1, 1), Admit::Append);
}

#[test]
fn pitfall_43_old_duplicate_has_no_offset() {
    let (mut log, p) = log_with_p();
    let q = ProducerId(log.open("q").index().0);
    let runs = PRODUCER_RUNS_MAX as u64 + 3;
    for sequence in 1..=runs {
        log.batch(&[(p, 1, "p", sequence), (q, 1, "q", sequence)]);
    }
    let producers = log.applied_up_to(log.last_index());
    assert_eq!(producers.runs_of(p).len(), PRODUCER_RUNS_MAX, "bounded");
    for sequence in 1..=3 {
        assert_eq!(classify(&producers, p, 1, sequence), Admit::DuplicateOffsetUnknown);
    }
    for sequence in 4..=runs {
        assert_eq!(classify(&producers, p, 1, sequence), duplicate(2 * sequence - 1));
    }
}

#[test]
fn adjacent_runs_are_merged() {
    let (mut log, p) = log_with_p();
    let q = ProducerId(log.open("q").index().0);
    log.batch(&row(p, 1..=64));
    log.noop();
    log.batch(&row(p, 65..=70));
    log.batch(&[(q, 1, "q", 1), (p, 1, "p", 71), (p, 1, "p", 72), (q, 1, "q", 2)]);
    let producers = log.applied_up_to(log.last_index());
    let shown: Vec<_> = producers
        .runs_of(p)
        .iter()
        .map(|run| (run.first_sequence.0, run.first_offset.0, run.count))
        .collect();
    assert_eq!(shown, [(1, 1, 70), (71, 72, 2)]);
    assert_eq!(producers.runs_of(q).len(), 2);
    assert_eq!(classify(&producers, p, 1, 72), duplicate(73));
    assert_eq!(producers.checksum(), producers.recompute_checksum());
}

#[test]
fn appended_open_fences_older_epochs() {
    let (mut log, p) = log_with_p();
    log.batch(&row(p, 1..=2));
    let committed = log.last_index();
    let mut leader = log.applied_up_to(committed);
    assert_eq!(leader.check_open("p"), Ok(OpenPlan { existing: Some(p), epoch: Epoch(2) }));
    let tail = log.batch(&row(p, 3..=3));
    leader.note_appended(&tail.view()).unwrap();
    let open = log.open("p");
    leader.note_appended(&open.view()).unwrap();
    for sequence in 1..=4 {
        assert_eq!(classify(&leader, p, 1, sequence), Admit::Fenced { current: Epoch(2) });
    }
    assert_eq!(leader.apply(&tail.view()), Ok(Applied::Nothing));
    assert_eq!(classify(&leader, p, 1, 4), Admit::Fenced { current: Epoch(2) });
    let opened = Opened {
        index: open.index(),
        producer_id: p,
        epoch: Epoch(2),
        next_sequence: Sequence(4),
        consumer: None,
    };
    assert_eq!(
        leader.apply(&open.view()),
        Ok(Applied::Opened(opened)),
        "the last event of the older epoch counts"
    );
    assert_eq!(classify(&leader, p, 2, 3), duplicate(3), "deduplication continues in the next epoch");
    assert_eq!(classify(&leader, p, 2, 4), Admit::Append);
}

#[test]
fn expired_producers_free_space() {
    let mut log = TestLog::new(10 * SECOND, 2);
    for name in ["a", "b"] {
        log.open(name);
    }
    let mut producers = log.applied_up_to(log.last_index());
    let too_many = OpenError::TooMany { limit: 2 };
    assert_eq!(producers.check_open("c"), Err(too_many));
    assert!(producers.check_open("a").is_ok(), "a known name can always be opened");
    let refused = log.open("c");
    assert_eq!(producers.apply(&refused.view()), Ok(Applied::OpenRefused(too_many)));
    assert_eq!(producers.count(), 2);

    log.log_time_ns = 5 * SECOND;
    producers.apply(&log.batch(&[(ProducerId(2), 1, "a", 1)]).view()).unwrap();
    log.log_time_ns = 11 * SECOND;
    let late = log.noop();
    producers.note_appended(&late.view()).unwrap();
    assert!(producers.check_open("c").is_ok(), "'b' expires when the entry is applied");
    let opened = log.open("c");
    producers.note_appended(&opened.view()).unwrap();
    assert_eq!(producers.check_open("d"), Err(too_many), "'a' is active");
    producers.apply(&late.view()).unwrap();
    assert_matches!(producers.apply(&opened.view()), Ok(Applied::Opened(_)));
    assert_eq!(producers.count(), 2);
    assert_eq!(producers.checksum(), producers.recompute_checksum());
}

#[test]
fn entry_expires_limited_number_of_producers() {
    let count = EXPIRED_PER_ENTRY_MAX as u32 + 10;
    let mut log = TestLog::new(SECOND, count);
    (0..count).for_each(|number| {
        log.open(&format!("p{number}"));
    });
    log.log_time_ns = 10 * SECOND;
    log.noop();
    let mut producers = log.applied_up_to(log.last_index());
    assert_eq!(producers.count(), 10, "the rest is removed by the next entry");
    let last = ProducerId(u64::from(count) + 1);
    assert_eq!(classify(&producers, last, 1, 1), Admit::UnknownProducer, "it counts as expired already");
    assert_eq!(producers.name_of(last), None);
    producers.apply(&log.open(&format!("p{}", count - 1)).view()).unwrap();
    assert_eq!(producers.count(), 1);
    assert_eq!(producers.checksum(), producers.recompute_checksum());
}

#[test]
fn longer_window_restores_no_expired_producer() {
    let mut log = TestLog::new(SECOND, 10);
    let p = ProducerId(log.open("p").index().0);
    log.log_time_ns = 3 * SECOND;
    log.noop();
    let expired = log.last_index();
    log.configure(DAY, 10);
    let leader = log.leader_at(LogIndex(2));
    assert_eq!(classify(&leader, p, 1, 1), Admit::UnknownProducer);
    assert_eq!(classify(&log.leader_at(expired), p, 1, 1), Admit::UnknownProducer);
    assert_eq!(classify(&log.applied_up_to(log.last_index()), p, 1, 1), Admit::UnknownProducer);
}

#[test]
fn expired_name_keeps_its_next_sequence() {
    let mut log = TestLog::remembering(100, 10 * SECOND, 100);
    let p = ProducerId(log.open("p").index().0);
    log.batch(&row(p, 1..=3));
    log.log_time_ns = 11 * SECOND;
    log.noop();
    let mut producers = log.applied_up_to(log.last_index());
    assert_eq!(classify(&producers, p, 1, 3), Admit::DuplicateOffsetUnknown);
    assert_eq!(producers.find("p").map(|known| (known.is_active, known.next_sequence.0)), Some((false, 4)));
    assert_eq!(producers.check_open("p"), Ok(OpenPlan { existing: Some(p), epoch: Epoch(2) }));
    // Its publisher can continue.
    assert_eq!(classify(&producers, p, 1, 4), Admit::Append);
    producers.apply(&log.batch(&row(p, 4..=5)).view()).unwrap();
    assert_eq!(classify(&producers, p, 1, 5), duplicate(5));
    assert_eq!(producers.find("p").map(|known| known.is_active), Some(true));
    assert_eq!(producers.checksum(), producers.recompute_checksum());
}

#[test]
fn configuration_enables_keeping_names() {
    let mut log = TestLog::new(10 * SECOND, 100);
    let early = ProducerId(log.open("early").index().0);
    log.log_time_ns = 11 * SECOND;
    let late = ProducerId(log.open("late").index().0);
    log.names_max = 100;
    log.configure(10 * SECOND, 100);
    log.log_time_ns = 50 * SECOND;
    log.noop();
    for committed in 1..=log.last_index().0 {
        let leader = log.leader_at(LogIndex(committed));
        assert_eq!(classify(&leader, early, 1, 1), Admit::UnknownProducer, "it expired before");
        assert_eq!(classify(&leader, late, 1, 1), Admit::Append, "committed up to {committed}");
    }
}

#[test]
fn unused_older_producers_are_deleted() {
    let mut log = TestLog::new(10 * SECOND, 100);
    let unused = ProducerId(log.open("publish-1f3a").index().0);
    let job = ProducerId(log.open("job").index().0);
    log.batch(&row(job, 1..=1));
    let opened = log.last_index();
    log.names_max = 2;
    log.configure(10 * SECOND, 100);
    log.open("job");
    log.log_time_ns = 11 * SECOND;
    log.noop();
    for committed in opened.0..=log.last_index().0 {
        let leader = log.leader_at(LogIndex(committed));
        let refusal = leader.check_open("new").unwrap_err();
        assert_eq!(refusal, OpenError::TooManyNames { limit: 2 });
        assert_eq!(leader.find_dispensable(refusal), Some(unused), "committed up to {committed}");
    }
    log.delete(unused);
    let leader = log.applied_up_to(log.last_index());
    assert!(leader.check_open("new").is_ok());
    let refusal = OpenError::TooManyNames { limit: 2 };
    assert_eq!(leader.find_dispensable(refusal), None, "'job' was opened again");
    assert_eq!(leader.checksum(), leader.recompute_checksum());
}

#[test]
fn producer_limits_spare_known_names() {
    let mut log = TestLog::remembering(3, 10 * SECOND, 2);
    let a = ProducerId(log.open("a").index().0);
    log.batch(&row(a, 1..=1));
    let b = ProducerId(log.open_anonymous("b").index().0);
    log.batch(&row(b, 1..=1));
    let producers = log.applied_up_to(log.last_index());
    let refusal = producers.check_open("c").unwrap_err();
    assert!(refusal.to_string().contains("`producers.max`"), "{refusal}");
    assert_eq!(producers.find_dispensable(refusal), None);
    log.log_time_ns = 11 * SECOND;
    log.noop();
    let c = ProducerId(log.open("c").index().0);
    log.batch(&row(c, 1..=1));
    log.log_time_ns = 22 * SECOND;
    log.noop();
    let leader = log.leader_at(LogIndex(5));
    let refusal = leader.check_open("d").unwrap_err();
    assert!(refusal.to_string().contains("`producers.names_max`"), "{refusal}");
    assert!(leader.check_open("a").is_ok(), "a known name can always be opened");
    assert_eq!(leader.find_dispensable(refusal), Some(b), "the expired anonymous producer can be deleted");
    log.delete(b);
    assert!(log.leader_at(LogIndex(5)).check_open("d").is_ok());
    let producers = log.applied_up_to(log.last_index());
    assert!(producers.check_open("d").is_ok() && producers.find_dispensable(refusal).is_none());
    assert_eq!(producers.names_after("").map(|known| known.name).collect::<Vec<_>>(), ["a", "c"]);
}

#[test]
fn names_without_events_make_space() {
    let mut log = TestLog::remembering(3, 10 * SECOND, 3);
    let [old, used, young] = ["old", "used", "young"].map(|name| ProducerId(log.open(name).index().0));
    log.batch(&row(used, 1..=1));
    let check = |log: &TestLog, expected, counts: [usize; 2]| {
        let producers = log.applied_up_to(log.last_index());
        let refusal = producers.check_open("new").unwrap_err();
        assert_eq!(producers.find_dispensable(refusal), Some(expected), "{refusal}");
        let found = producers.dispensable_counts();
        assert_eq!([found.active, found.expired], counts);
    };
    check(&log, old, [2, 0]);
    log.open("old");
    log.log_time_ns = 1;
    log.open("old");
    check(&log, young, [2, 0]);
    // All have expired, so only the limit of names is left.
    log.log_time_ns = 20 * SECOND;
    log.noop();
    check(&log, young, [0, 2]);
    log.delete(young);
    let producers = log.applied_up_to(log.last_index());
    assert!(producers.check_open("new").is_ok());
    assert_eq!(producers.checksum(), producers.recompute_checksum());
}

#[test]
fn deleted_producer_starts_again_at_one() {
    let mut log = TestLog::remembering(100, DAY, 100);
    let p = ProducerId(log.open("p").index().0);
    log.batch(&row(p, 1..=3));
    let committed = log.last_index();
    log.delete(p);
    for leader in [log.leader_at(committed), log.applied_up_to(log.last_index())] {
        assert_eq!(classify(&leader, p, 1, 4), Admit::UnknownProducer);
        assert_eq!(leader.check_open("p"), Ok(OpenPlan { existing: None, epoch: Epoch(1) }));
    }
    let fresh = ProducerId(log.open("p").index().0);
    let mut leader = log.leader_at(committed);
    assert_eq!(classify(&leader, fresh, 1, 1), Admit::Append);
    for entry in &log.entries[committed.0 as usize..] {
        leader.apply(&entry.view()).unwrap();
    }
    assert_eq!(leader, log.applied_up_to(log.last_index()));
}

#[test]
fn invalid_entry_changes_nothing() {
    let (mut log, p) = log_with_p();
    let entry = log.batch(&row(p, 1..=1));
    let mut producers = log.applied_up_to(LogIndex(2));
    let before = producers.clone();
    // An entry with right checksums whose header has a wrong event count.
    let bytes = entry.bytes().to_vec();
    let mut header = *entry.header();
    header.event_count = 2;
    let mut damaged = bytes;
    damaged[64] = 2;
    let crc = tercet_core::base::checksum::crc32(&damaged[..76]);
    damaged[76..80].copy_from_slice(&crc.to_le_bytes());
    header.header_crc = crc;
    let chain_at = damaged.len() - 16;
    damaged[chain_at..chain_at + 8].copy_from_slice(&header.chain().to_le_bytes());
    let (view, _) = tercet_core::entry::EntryView::parse(&damaged).unwrap();
    assert!(producers.apply(&view).is_err());
    assert!(producers.note_appended(&view).is_err());
    assert_eq!(producers, before);
}

/// A log with an open consumer (id 2).
fn log_with_consumer() -> (TestLog, ProducerId) {
    let mut log = TestLog::remembering(100, DAY, 100);
    log.open_consumer(0);
    (log, ProducerId(2))
}

fn state_of(producers: &Producers) -> (u64, u32, bool) {
    let ConsumerState { position, attempts, is_reset, .. } =
        producers.find(CONSUMER).unwrap().consumer.unwrap();
    (position.0, attempts, is_reset)
}

#[test]
fn position_moves_with_outputs_and_never_back() {
    let (mut log, id) = log_with_consumer();
    let mut producers = log.applied_up_to(log.last_index());
    let mut after = |entry: &Entry| {
        producers.apply(&entry.view()).unwrap();
        state_of(&producers)
    };
    assert_eq!(after(&log.advance(id, 1, 5, 2)), (5, 2, false));
    assert_eq!(after(&log.advance(id, 1, 4, 0)), (5, 2, false), "a late copy of an older request");
    assert_eq!(after(&log.batch(&[(id, 1, CONSUMER, 1), (id, 1, CONSUMER, 2)])), (20, 0, false));
    assert_eq!(after(&log.advance(id, 1, 20, 1)), (20, 1, false));
    assert_eq!(after(&log.open_consumer(0)), (20, 1, false), "a new program continues there");
    assert_eq!(after(&log.open_consumer(3)), (3, 0, true));
    assert_eq!(after(&log.open_consumer(0)), (3, 0, false));
    assert_eq!(producers.oldest_position(), Some(Offset(3)));
}

#[test]
fn older_epoch_moves_no_position() {
    let (mut log, id) = log_with_consumer();
    log.open_consumer(0);
    let mut producers = log.applied_up_to(log.last_index());
    assert_eq!(classify(&producers, id, 1, 1), Admit::Fenced { current: Epoch(2) });
    let rule = BrokenRule::Epoch { found: Epoch(1), current: Epoch(2) };
    let error = producers.apply(&log.advance(id, 1, 5, 0).view()).unwrap_err();
    assert_eq!(error, ApplyError::Position { producer: id, rule });
    assert_eq!(state_of(&producers), (0, 0, false));
}

#[test]
fn names_belong_to_publishers_or_consumers() {
    let (mut log, id) = log_with_consumer();
    log.open("p");
    let leader = log.leader_at(LogIndex(1));
    let epoch = Epoch(1);
    let sequence = Sequence(1);
    let classify = |id| [leader.classify(id, epoch, sequence), leader.classify_output(id, epoch, sequence)];
    assert_eq!(classify(id), [Admit::UnknownProducer, Admit::Append]);
    assert_eq!(classify(ProducerId(3)), [Admit::Append, Admit::UnknownProducer]);
    assert!(
        leader.find(CONSUMER).unwrap().consumer.is_some() && leader.find("p").unwrap().consumer.is_none()
    );
}

#[test]
fn consumers_never_expire_and_need_no_active_place() {
    let mut log = TestLog::remembering(3, SECOND, 1);
    log.open_consumer(0);
    log.advance(ProducerId(2), 1, 5, 0);
    log.log_time_ns += DAY;
    log.open("p");
    log.noop();
    let producers = log.applied_up_to(log.last_index());
    assert_eq!((producers.active_count(), producers.count()), (1, 2));
    assert_eq!(state_of(&producers), (5, 0, false));
    assert_eq!(producers.check_open("q"), Err(OpenError::TooMany { limit: 1 }));
    let other = OpenProducer { name: "other", ..consumer(0) };
    assert!(producers.check_open(other).is_ok());
    log.open("q");
    let full = log.applied_up_to(log.last_index());
    assert_eq!(full.check_open(other), Err(OpenError::TooManyNames { limit: 3 }));
    let names: Vec<_> = full.consumers_after("").map(|known| known.name).collect();
    assert_eq!((names, full.consumers_after(CONSUMER).count()), (vec![CONSUMER], 0));
}
