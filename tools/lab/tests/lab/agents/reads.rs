//! Queries that only a leader may answer. The test plays the leader's peers.

use tercet::base::clock::{NS_PER_MS, NS_PER_S};
use tercet::base::ids::{LogIndex, Offset, Term};
use tercet::protocol::client::{ClientMessage, CommitAnswer, ServerMessage};
use tercet::raft::{Message, Role};

use super::bench::Bench;

/// Answers to commit queries since the last call: the request, and commit index and offset if there are any.
type Answers = Vec<(u64, Option<(LogIndex, Offset)>)>;

fn ask(bench: &mut Bench, request_id: u64) {
    bench.ask(&ClientMessage::CommitQuery { request_id, leader_required: true });
}

fn answers(bench: &mut Bench) -> Answers {
    let answers = bench.answers().into_iter().filter_map(|answer| match answer {
        ServerMessage::CommitReply { request_id, answer } => Some(match answer {
            CommitAnswer::Committed { commit_index, last_offset, from_leader } => {
                assert!(from_leader);
                (request_id, Some((commit_index, last_offset)))
            }
            CommitAnswer::NotLeader(_) => (request_id, None),
        }),
        _ => None,
    });
    answers.collect()
}

/// The newest round of heartbeats sent to a peer since the last call.
pub fn round_to(bench: &mut Bench, peer: u16) -> Option<u64> {
    let rounds = bench.messages_to(peer).into_iter().filter_map(|message| match message {
        Message::Heartbeat { round, .. } => Some(round),
        _ => None,
    });
    rounds.max()
}

pub fn receive_heartbeat_reply(bench: &mut Bench, from: u16, term: u64, round: u64) {
    let stable = bench.batcher.applied().index;
    bench.receive(from, Message::HeartbeatReply { term: Term(term), round, matched: stable, stable });
}

/// A leader with a committed event. Returns also the term, the committed position and the last round of heartbeats.
fn leader() -> (Bench, u64, Option<(LogIndex, Offset)>, u64) {
    let mut bench = Bench::fresh();
    let (term, producer, epoch) = bench.leader_with_producer();
    bench.connect(2);
    bench.connect(3);
    bench.publish(producer, epoch, 1);
    bench.settle(term);
    bench.wait(60 * NS_PER_MS);
    bench.replies();
    let committed = Some((bench.batcher.applied().index, Offset(1)));
    let round = round_to(&mut bench, 3).unwrap();
    round_to(&mut bench, 2);
    (bench, term, committed, round)
}

#[test]
fn pitfall_45_leader_confirms_itself_before_answering() {
    let (mut bench, term, committed, before) = leader();
    ask(&mut bench, 7);
    assert_eq!(answers(&mut bench), [], "no quorum has confirmed the leader");
    let since = round_to(&mut bench, 3).unwrap();
    assert!(since > before, "the question needs a new round of heartbeats");
    for peer in [2, 3] {
        receive_heartbeat_reply(&mut bench, peer, term, before);
    }
    assert_eq!(answers(&mut bench), [], "these heartbeats are older than the question");
    receive_heartbeat_reply(&mut bench, 3, term, since);
    assert_eq!(answers(&mut bench), [(7, committed)]);
    receive_heartbeat_reply(&mut bench, 2, term, since);
    assert_eq!(answers(&mut bench), [], "there must be only one answer");
}

/// The answer includes everything that was committed before the question.
#[test]
fn pitfall_45_answer_includes_earlier_commits() {
    let mut bench = Bench::fresh();
    let (term, producer, epoch) = bench.leader_with_producer();
    for sequence in 1..=5 {
        bench.publish(producer, epoch, sequence);
        bench.settle(term);
        bench.replies();
        round_to(&mut bench, 2);
        ask(&mut bench, sequence);
        let round = round_to(&mut bench, 2).unwrap();
        receive_heartbeat_reply(&mut bench, 2, term, round);
        let committed = Some((bench.batcher.applied().index, Offset(sequence)));
        assert_eq!(answers(&mut bench), [(sequence, committed)]);
    }
}

#[test]
fn pitfall_45_deposed_leader_refuses_waiting_questions() {
    let (mut bench, term, ..) = leader();
    ask(&mut bench, 7);
    ask(&mut bench, 8);
    assert_eq!(answers(&mut bench), []);
    let commit = bench.batcher.applied().index;
    bench.receive(2, Message::Heartbeat { term: Term(term + 1), commit, round: 1 });
    assert_ne!(bench.batcher.raft().role(), Role::Leader);
    let mut refused = answers(&mut bench);
    refused.sort_unstable();
    assert_eq!(refused, [(7, None), (8, None)]);
    ask(&mut bench, 9);
    assert_eq!(answers(&mut bench), [(9, None)], "new questions must be refused too");
}

#[test]
fn pitfall_45_isolated_leader_never_answers() {
    let (mut bench, term, ..) = leader();
    ask(&mut bench, 7);
    let mut received = Answers::new();
    for _ in 0..30 {
        bench.wait(NS_PER_S / 10);
        received.extend(answers(&mut bench));
    }
    assert_ne!(bench.batcher.raft().role(), Role::Leader, "no peer answers its heartbeats");
    assert_eq!(received, [(7, None)]);
    // Replies of that term come too late.
    for peer in [2, 3] {
        receive_heartbeat_reply(&mut bench, peer, term, 1_000);
    }
    assert_eq!(answers(&mut bench), []);
}
