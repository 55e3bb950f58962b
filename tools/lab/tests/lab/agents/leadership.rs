//! How long a follower waits for a silent leader. It waits longer after leaders were repeatedly replaced while alive.

use tercet::agent::rings::commands::{ConductorRequest, DialError, LinkState};
use tercet::base::clock::{NS_PER_MS, NS_PER_S};
use tercet::base::ids::{EntryId, LogIndex, Term};
use tercet::raft::Message;

use super::bench::{Bench, n};

/// A follower of node 2 in term 1.
fn follower() -> Bench {
    let mut bench = Bench::fresh();
    bench.connect(2);
    bench.connect(3);
    receive_heartbeat(&mut bench, 2, 1);
    bench
}

fn receive_heartbeat(bench: &mut Bench, leader: u16, term: u64) {
    bench.receive(leader, Message::Heartbeat { term: Term(term), commit: LogIndex(1), round: 1 });
}

/// A node answers a pre-vote request for its own term.
fn refuse_pre_vote(bench: &mut Bench, from: u16, term: u64) {
    bench.receive(from, Message::PreVoteReply { term: Term(term), granted: false, last: EntryId::ZERO });
}

fn counter(bench: &Bench, name: &str) -> u64 {
    bench.counters.value(name).unwrap()
}

fn raised_ms(bench: &Bench) -> u64 {
    counter(bench, "batcher_raised_detection_ms")
}

/// `leader` is silent for a while, another node leads in `term`, and the old leader then answers.
fn replace_living_leader(bench: &mut Bench, leader: u16, term: u64) {
    bench.wait(250 * NS_PER_MS);
    bench.messages_to(leader);
    receive_heartbeat(bench, 5 - leader, term);
    let asked = |message: &Message| matches!(message, Message::PreVote { term: Term(of), .. } if *of < term);
    assert!(bench.messages_to(leader).iter().any(asked), "the old leader must get a pre-vote request");
    refuse_pre_vote(bench, leader, term);
}

/// Whether a follower starts no pre-vote for this long after the leader's last message.
fn waits_for(bench: &mut Bench, leader: u16, term: u64, ms: u64) -> bool {
    receive_heartbeat(bench, leader, term);
    bench.messages_to(5 - leader);
    bench.wait(ms * NS_PER_MS);
    !bench.messages_to(5 - leader).iter().any(|said| matches!(said, Message::PreVote { .. }))
}

#[test]
fn second_false_election_raises_detection_time() {
    let mut bench = follower();
    replace_living_leader(&mut bench, 2, 2);
    assert_eq!((counter(&bench, "batcher_false_elections"), raised_ms(&bench)), (1, 0));
    assert!(!waits_for(&mut bench, 3, 2, 210), "one false election changes nothing");
    replace_living_leader(&mut bench, 3, 3);
    assert_eq!((counter(&bench, "batcher_false_elections"), raised_ms(&bench)), (2, 400));
    assert!(waits_for(&mut bench, 2, 3, 340));
    assert!(!waits_for(&mut bench, 2, 3, 410), "the limit is 400 ms");
    // Ten minutes without another false election.
    receive_heartbeat(&mut bench, 2, 3);
    bench.clock.mono_ns.set(bench.clock.mono_ns.get() + 600 * NS_PER_S);
    bench.turn();
    assert_eq!(raised_ms(&bench), 0);
    assert!(!waits_for(&mut bench, 2, 3, 210));
}

/// Whether the node asks node 3 for a pre-vote within this time.
fn asks_within(bench: &mut Bench, ms: u64) -> bool {
    bench.messages_to(3);
    bench.wait(ms * NS_PER_MS);
    bench.messages_to(3).iter().any(|said| matches!(said, Message::PreVote { .. }))
}

#[test]
fn voters_wait_longer_after_failed_elections() {
    let mut bench = follower();
    bench.wait(250 * NS_PER_MS);
    let vote = |bench: &mut Bench, term| {
        bench.receive(3, Message::Vote { term: Term(term), last: EntryId::new(Term(1), LogIndex(99)) });
    };
    vote(&mut bench, 2);
    assert!(asks_within(&mut bench, 210), "the first retry comes as early as before");
    vote(&mut bench, 3);
    assert!(!asks_within(&mut bench, 1_190) && asks_within(&mut bench, 420));
    vote(&mut bench, 4);
    assert!(!asks_within(&mut bench, 2_390) && asks_within(&mut bench, 820));
    assert!(!waits_for(&mut bench, 2, 5, 210), "a known leader ends this");
}

#[test]
fn deposed_leader_counts_its_own_false_elections() {
    let mut bench = Bench::fresh();
    bench.connect(2);
    bench.connect(3);
    let term = bench.elect();
    receive_heartbeat(&mut bench, 2, term + 1);
    assert_eq!(counter(&bench, "batcher_false_elections"), 1);
}

#[test]
fn transfers_and_closed_connections_are_no_false_elections() {
    let mut bench = follower();
    for term in 2..6 {
        // The old leader sent heartbeats until it transferred its leadership.
        let old = if term % 2 == 0 { 2 } else { 3 };
        receive_heartbeat(&mut bench, 5 - old, term);
        refuse_pre_vote(&mut bench, old, term);
    }
    for term in 6..10 {
        let old = if term % 2 == 0 { 2 } else { 3 };
        bench.wait(250 * NS_PER_MS);
        receive_heartbeat(&mut bench, 5 - old, term);
        // The old leader's process restarted.
        assert!(bench.senders[usize::from(old) - 2].to_batcher.push(LinkState { connected: None }).is_ok());
        bench.turn();
        bench.connect(old);
        refuse_pre_vote(&mut bench, old, term);
    }
    assert_eq!((counter(&bench, "batcher_false_elections"), raised_ms(&bench)), (0, 0));
}

#[test]
fn killed_leader_is_replaced_at_once_during_backoff() {
    let mut bench = follower();
    replace_living_leader(&mut bench, 2, 2);
    replace_living_leader(&mut bench, 3, 3);
    assert!(waits_for(&mut bench, 2, 3, 100));
    let error = DialError::Io(std::io::ErrorKind::ConnectionRefused);
    assert!(bench.senders[0].to_batcher.push(LinkState { connected: None }).is_ok());
    assert!(bench.conductor.to_batcher.push(ConductorRequest::DialFailed { peer: n(2), error }).is_ok());
    assert!(bench.conductor.to_batcher.push(ConductorRequest::PeerDown(n(2))).is_ok());
    bench.wait(20 * NS_PER_MS);
    assert!(bench.messages_to(3).iter().any(|said| matches!(said, Message::PreVote { .. })));
    // The election timer is back to normal, so a lost campaign is repeated as soon as usual.
    let term = bench.batcher.raft().term().next();
    bench.receive(3, Message::PreVoteReply { term, granted: true, last: EntryId::ZERO });
    assert_eq!(bench.batcher.raft().term(), term);
    bench.messages_to(3);
    bench.wait(210 * NS_PER_MS);
    assert!(bench.messages_to(3).iter().any(|said| matches!(said, Message::PreVote { .. })));
}
