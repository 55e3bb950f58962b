//! A leader's answers about times. The test plays the leader's reader, which looks for the events.

use tercet::agent::rings::commands::{BatcherReply, CatchUpPurpose};
use tercet::base::clock::{NS_PER_MS, NS_PER_S};
use tercet::base::ids::{Offset, Term};
use tercet::protocol::client::{ClientMessage, ServerMessage};
use tercet::raft::Message;

use super::bench::Bench;
use super::consumers;

const NOON: u64 = 1_700_000_000 * NS_PER_S;

fn ask(bench: &mut Bench, unix_ns: u64) {
    bench.ask(&ClientMessage::WindowEnd { request_id: 7, unix_ns });
}

/// The searches that the reader got since the last call: the time, and the offset if no event is found.
fn searches(bench: &mut Bench) -> Vec<(u64, u64)> {
    let requests = std::iter::from_fn(|| bench.reader.from_batcher.pop());
    let times = requests.filter_map(|request| match request.purpose {
        CatchUpPurpose::Time { unix_ns, next_offset, .. } => Some((unix_ns, next_offset.0)),
        _ => None,
    });
    times.collect()
}

fn last_time(bench: &mut Bench) -> u64 {
    bench.delivered().last().unwrap().header().timestamp_unix_ns
}

#[test]
fn no_event_follows_the_end_of_its_time_window() {
    let mut bench = Bench::fresh();
    let (term, producer, epoch) = bench.leader_with_producer();
    bench.clock.unix_ns.set(NOON - 5);
    bench.publish(producer, epoch, 1);
    bench.settle(term);
    bench.replies();
    ask(&mut bench, NOON);
    assert_eq!(bench.answers(), [ServerMessage::NotYet { request_id: 7, wait_ns: 5 }]);

    bench.publish(producer, epoch, 2);
    bench.clock.unix_ns.set(NOON + 5);
    ask(&mut bench, NOON);
    assert_eq!(searches(&mut bench), [], "an earlier event is not committed yet");
    bench.settle(term);
    assert_eq!(searches(&mut bench), [(NOON, 3)]);

    // The clock is set back.
    bench.clock.unix_ns.set(NOON - 3 * NS_PER_S);
    bench.publish(producer, epoch, 3);
    bench.settle(term);
    assert!(last_time(&mut bench) >= NOON, "an event belongs before the end of a window that was read");
    ask(&mut bench, NOON - 4 * NS_PER_S);
    assert_eq!(searches(&mut bench), [(NOON - 4 * NS_PER_S, 4)], "the log is beyond that time already");

    // It was wrong by far.
    bench.clock.unix_ns.set(NOON - 60 * NS_PER_S);
    bench.publish(producer, epoch, 4);
    bench.settle(term);
    assert_eq!(last_time(&mut bench), NOON - 60 * NS_PER_S);
}

#[test]
fn deposed_leader_does_not_know_the_end_of_a_window() {
    let mut bench = Bench::fresh();
    let (term, ..) = bench.leader_with_producer();
    bench.replies();
    bench.clock.unix_ns.set(NOON);
    ask(&mut bench, NOON);
    bench.receive(
        2,
        Message::Heartbeat { term: Term(term + 1), commit: bench.batcher.applied().index, round: 1 },
    );
    let is_refusal = |reply: &BatcherReply| matches!(reply, BatcherReply::NotLeader { .. });
    assert_eq!(bench.replies().iter().filter(|reply| is_refusal(reply)).count(), 1);
    assert_eq!(searches(&mut bench), []);
}

#[test]
fn leader_knows_how_far_consumers_are_behind() {
    let (mut bench, term) = consumers::leader();
    let (producer, epoch) = bench.open_producer(term, "p");
    for name in ["a", "b"] {
        bench.ask(&consumers::open_request(name, 0));
    }
    bench.settle(term);
    let Some(ServerMessage::ConsumerOpened(opened)) = bench.answers().pop() else { panic!("not opened") };
    for sequence in 1..=3 {
        bench.publish(producer, epoch, sequence);
        bench.settle(term);
        bench.wait(10 * NS_PER_MS);
    }
    bench.push(consumers::request(opened.producer_id, opened.epoch, (1, 0, 2)));
    bench.settle(term);
    bench.answers();
    // The log is quiet.
    bench.wait(100 * NS_PER_MS);
    bench.ask(&ClientMessage::DescribeConsumers { request_id: 7, is_single: true, name: "b" });
    bench.ask(&ClientMessage::DescribeConsumers { request_id: 7, is_single: false, name: "" });
    let answers = bench.answers();
    let [
        ServerMessage::ConsumerDetails { consumers: single, .. },
        ServerMessage::ConsumerDetails { consumers: all, next, .. },
    ] = &answers[..]
    else {
        panic!("{answers:?}")
    };
    let names: Vec<_> = all.iter().map(|consumer| &*consumer.name).collect();
    assert_eq!((names, &**next, &all[1..]), (vec!["a", "b"], "", &single[..]));
    let b = &single[0];
    assert_eq!((b.position, b.events_behind, b.deleted_unread), (Offset(2), 2, 0));
    assert!((100..110).contains(&(b.idle_ns / NS_PER_MS)), "{b:?}");
    assert!((120..130).contains(&(b.time_behind_ns / NS_PER_MS)), "{b:?}");
    assert_eq!((all[0].position, all[0].events_behind, all[0].time_behind_ns), (Offset(0), 0, 0));
}
