//! A leader's answers to requests that open and delete producers.

use std::assert_matches;

use tercet::agent::batcher::BatcherLimits;
use tercet::base::ids::LogIndex;
use tercet::protocol::client::{ClientMessage, RequestErrorCode, ServerMessage};

use super::bench::{Bench, formatted, n, request};

#[test]
fn names_are_remembered_from_the_first_entry_of_a_leader_on() {
    let mut bench = Bench::new(&formatted(1), BatcherLimits::default());
    let names_max = |bench: &Bench| bench.batcher.configurations().newest().producers_names_max;
    assert_eq!(names_max(&bench), 0);
    bench.elect();
    assert_eq!((names_max(&bench), bench.batcher.configurations().index()), (4, LogIndex(2)));
}

#[test]
fn producers_are_not_deleted_during_a_leadership_transfer() {
    let mut bench = Bench::fresh();
    bench.connect(2);
    bench.leader_with_producer();
    bench.ask(&ClientMessage::TransferLeadership { request_id: 2, to: n(2) });
    assert!(bench.batcher.raft().is_transferring());
    let last = bench.batcher.raft().last_id();
    let request = request(&ClientMessage::DeleteProducer { request_id: 3, name: "p" });
    assert!(bench.dispatcher.control_to_batcher.push(request).is_ok());
    bench.turn();
    assert_matches!(
        bench.answers()[..],
        [ServerMessage::RequestError { request_id: 3, code: RequestErrorCode::NotReady, .. }]
    );
    assert_eq!(bench.batcher.raft().last_id(), last);
}

#[test]
fn anonymous_producers_need_no_remembered_name() {
    let mut bench = Bench::fresh();
    let term = bench.elect();
    bench.settle(term);
    // A producer without events would make space.
    for name in ["a", "b", "c", "d"] {
        let (producer_id, epoch) = bench.open_producer(term, name);
        bench.publish(producer_id, epoch, 1);
        bench.settle(term);
    }
    bench.replies();
    bench.open("e", false);
    let answers = bench.answers();
    let [ServerMessage::RequestError { code: RequestErrorCode::TooManyProducers, text, .. }] = &answers[..]
    else {
        panic!("{answers:?}")
    };
    assert!(text.contains("`tercet producer delete`"), "{text}");
    bench.open("publish-1", true);
    bench.settle(term);
    assert_matches!(bench.answers()[..], [ServerMessage::ProducerOpened(_)]);
}
