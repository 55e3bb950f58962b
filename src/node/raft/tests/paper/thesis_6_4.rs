//! Raft thesis, section 6.4: reads without a log entry. More tests are in `../reads.rs`.

use super::super::{drain, i, members, n, node};
use super::{SmallCluster, leader};
use crate::raft::{FinishedRead, Message, ReadAborted, TimerKind};

/// Raft thesis 6.4: a read returns the commit index at the time of the request. That covers everything that was
/// acknowledged before, and the read does not wait for later entries.
#[test]
fn thesis_6_4_read_returns_earlier_commit_index() {
    let mut raft = leader(3, &[1]);
    raft.step(n(2), super::super::accepted(2, 2, 2));
    raft.read_index(1);
    raft.propose().unwrap();
    raft.log_stable(0, i(3));
    raft.step(n(2), super::super::accepted(2, 3, 3));
    assert_eq!(raft.commit_index(), i(3));
    let answer = Message::HeartbeatReply { term: super::super::t(2), round: 2, matched: i(3), stable: i(3) };
    raft.step(n(2), answer);
    assert_eq!(drain(&mut raft).reads, [FinishedRead { token: 1, outcome: Ok(i(2)) }]);
}

/// Raft thesis 6.4: a leader that was replaced without noticing answers no reads.
#[test]
fn thesis_6_4_replaced_leader_answers_no_reads() {
    let mut cluster = SmallCluster::new((1..=3).map(|id| node(id, members(3, &[]), &[1])).collect());
    cluster.elect(1);
    cluster.isolate(1);
    cluster.elect(2);
    cluster.at(2).propose().unwrap();
    cluster.deliver_all();
    assert_eq!(cluster.at(2).commit_index(), i(4));
    cluster.at(1).read_index(7);
    for _ in 0..TimerKind::CHECKS_PER_TIMEOUT - 1 {
        cluster.at(1).timer_fired(TimerKind::Heartbeat);
        cluster.at(1).timer_fired(TimerKind::CheckQuorum);
        assert!(drain(cluster.at(1)).reads.is_empty());
    }
    cluster.at(1).timer_fired(TimerKind::CheckQuorum);
    cluster.at(1).timer_fired(TimerKind::CheckQuorum);
    let aborted = Err(ReadAborted::NotLeader { leader: None });
    assert_eq!(drain(cluster.at(1)).reads, [FinishedRead { token: 7, outcome: aborted }]);
}

/// Raft thesis 6.4: replies from learners do not confirm a heartbeat round.
#[test]
fn thesis_6_4_learner_confirms_no_reads() {
    let mut cluster = SmallCluster::new((1..=4).map(|id| node(id, members(3, &[4]), &[1])).collect());
    cluster.elect(1);
    cluster.isolate(2);
    cluster.isolate(3);
    cluster.at(1).read_index(7);
    for _ in 0..3 {
        cluster.at(1).timer_fired(TimerKind::Heartbeat);
        let beats = drain(cluster.at(1));
        assert!(beats.reads.is_empty());
        for (_, message) in beats.messages.into_iter().filter(|(to, _)| *to == n(4)) {
            cluster.at(4).step(n(1), message);
        }
        for (_, message) in drain(cluster.at(4)).messages {
            cluster.at(1).step(n(4), message);
        }
    }
    assert!(drain(cluster.at(1)).reads.is_empty());
}
