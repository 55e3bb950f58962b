//! Failover: known leader loss, repeated pre-votes, leadership transfers and stalled disks.

use tercet_core::base::ids::{EntryId, NodeId};

use super::{accepted, append, drain, elect, i, id, members, n, node, sets_election, t};
use crate::raft::{Message, ProgressState, Raft, Role, TimerKind, TimerRequest, TransferError};

fn pre_vote(term: u64, last: EntryId) -> Message {
    Message::PreVote { term: t(term), last }
}

fn heartbeat(term: u64, round: u64) -> Message {
    Message::Heartbeat { term: t(term), commit: i(0), round }
}

fn granted(term: u64) -> Message {
    Message::PreVoteReply { term: t(term), granted: true, last: EntryId::ZERO }
}

fn refused(term: u64) -> Message {
    Message::PreVoteReply { term: t(term), granted: false, last: EntryId::ZERO }
}

fn grants(raft: &mut Raft, from: NodeId, message: Message) -> bool {
    raft.step(from, message);
    drain(raft).messages.iter().any(|(_, m)| matches!(m, Message::PreVoteReply { granted: true, .. }))
}

/// The nodes that `raft` asks for a pre-vote within `rounds` retry timers, and the round in which it asks.
fn asks_within(raft: &mut Raft, rounds: usize) -> (usize, Vec<NodeId>) {
    let asked = |raft: &mut Raft| -> Vec<NodeId> {
        let messages = drain(raft).messages;
        messages.iter().filter(|(_, m)| matches!(m, Message::PreVote { .. })).map(|(to, _)| *to).collect()
    };
    for round in 0..=rounds {
        let to = asked(raft);
        if !to.is_empty() {
            return (round, to);
        }
        raft.timer_fired(TimerKind::PreVoteRetry);
    }
    (rounds, Vec::new())
}

fn follower(own: u16, voters: u16, leader: u16) -> Raft {
    let mut raft = node(own, members(voters, &[]), &[1]);
    raft.step(n(leader), heartbeat(1, 1));
    drain(&mut raft);
    raft
}

/// Leader 1 of term 1. Its no-op is stable here and on node 2.
fn leader_with_follower_2() -> Raft {
    let mut raft = node(1, members(3, &[]), &[]);
    elect(&mut raft);
    raft.log_stable(0, i(1));
    raft.next_send(n(2)).unwrap();
    raft.sent(n(2), i(0), 0);
    raft.step(n(2), accepted(1, 0, 0));
    raft.next_send(n(2)).unwrap();
    raft.sent(n(2), i(1), 100);
    raft.step(n(2), accepted(1, 1, 1));
    assert_eq!(raft.progress(n(2)).unwrap().state(), ProgressState::Replicate);
    assert_eq!(raft.commit_index(), i(1));
    drain(&mut raft);
    raft
}

fn transfer_targets(raft: &mut Raft) -> Vec<NodeId> {
    let messages = drain(raft).messages;
    messages.iter().filter(|(_, m)| matches!(m, Message::TimeoutNow { .. })).map(|(to, _)| *to).collect()
}

/// Raft paper 5.2: differs: a node asks for pre-votes as soon as the leader's process is certainly down.
#[test]
fn pitfall_10b_only_the_leaders_loss_starts_pre_votes() {
    let mut raft = follower(1, 3, 2);
    raft.suspect_leader(n(3));
    assert!(drain(&mut raft).messages.is_empty(), "node 3 does not lead");
    assert!(!grants(&mut raft, n(3), pre_vote(2, id(1, 1))), "it still follows node 2");
    raft.suspect_leader(n(2));
    let ready = drain(&mut raft);
    assert_eq!(ready.messages, [(n(2), pre_vote(2, id(1, 1))), (n(3), pre_vote(2, id(1, 1)))]);
    assert!(
        ready.hard_state.is_none() && raft.term() == t(1),
        "a pre-vote must neither write nor change the term"
    );
    raft.step(n(2), heartbeat(1, 2));
    drain(&mut raft);
    assert_eq!(raft.leader(), Some(n(2)), "a message from the leader ends the campaign");
    assert!(!grants(&mut raft, n(3), pre_vote(2, id(1, 1))));
    raft.timer_fired(TimerKind::PreVoteRetry);
    assert!(drain(&mut raft).messages.is_empty(), "a late retry timer has no effect");
}

/// Raft thesis 4.2.3: differs: a wrong suspicion deposes no leader, because other nodes refuse pre-votes.
#[test]
fn pitfall_10b_wrong_suspicion_deposes_no_leader() {
    let mut mistaken = follower(1, 3, 2);
    let mut loyal = follower(3, 3, 2);
    mistaken.suspect_leader(n(2));
    for _ in 0..40 {
        for (to, message) in drain(&mut mistaken).messages {
            if to == n(3) {
                loyal.step(n(1), message);
            }
        }
        for (_, reply) in drain(&mut loyal).messages {
            mistaken.step(n(3), reply);
        }
        mistaken.timer_fired(TimerKind::PreVoteRetry);
    }
    assert_eq!((mistaken.term(), loyal.term()), (t(1), t(1)), "a live leader must not be deposed");
    assert_eq!(loyal.leader(), Some(n(2)));
}

#[test]
fn pitfall_10c_survivors_ask_one_after_another() {
    let mut first = follower(1, 3, 2);
    let mut second = follower(3, 3, 2);
    first.suspect_leader(n(2));
    second.suspect_leader(n(2));
    assert_eq!(asks_within(&mut first, 0).1, [n(2), n(3)]);
    assert!(drain(&mut second).messages.is_empty(), "the lower id has priority");
    assert!(grants(&mut second, n(1), pre_vote(2, id(1, 1))));
    assert_eq!(asks_within(&mut second, 11).1, [], "a granted pre-vote defers the own campaign");
    let (_, asked) = asks_within(&mut second, 3);
    assert_eq!(asked, [n(1), n(2)], "it asks again later");
}

#[test]
fn refused_pre_vote_is_granted_later() {
    let ask = pre_vote(2, id(1, 1));
    let mut late = follower(3, 3, 2);
    assert!(!grants(&mut late, n(1), ask.clone()), "it still hears from its leader");
    late.suspect_leader(n(2));
    assert_eq!(
        drain(&mut late).messages,
        [(n(1), Message::PreVoteReply { term: t(2), granted: true, last: id(1, 1) })]
    );
    assert_eq!(asks_within(&mut late, 11).1, [], "it defers to the node that asked");

    let mut loyal = follower(3, 3, 2);
    assert!(!grants(&mut loyal, n(1), ask.clone()));
    loyal.step(n(2), heartbeat(1, 2));
    drain(&mut loyal);
    loyal.suspect_leader(n(2));
    assert!(drain(&mut loyal).messages.is_empty(), "a later message from the leader voids the old request");

    let mut first = follower(1, 3, 2);
    assert!(!grants(&mut first, n(3), ask));
    first.suspect_leader(n(2));
    let asked = drain(&mut first).messages;
    assert!(
        asked.iter().all(|(_, message)| matches!(message, Message::PreVote { .. })),
        "the lower id has priority"
    );
    assert_eq!(first.role(), Role::PreCandidate);
}

/// Raft paper 5.2: differs: of two nodes that ask for pre-votes at the same time, one has priority.
#[test]
fn pitfall_10c_one_of_two_requests_is_granted() {
    let mut low = follower(1, 3, 2);
    let mut high = follower(3, 3, 2);
    for raft in [&mut low, &mut high] {
        raft.timer_fired(TimerKind::Election);
        assert_eq!(raft.role(), Role::PreCandidate);
        drain(raft);
    }
    assert!(!grants(&mut low, n(3), pre_vote(2, id(1, 1))), "the lower id has priority");
    assert!(grants(&mut high, n(1), pre_vote(2, id(1, 1))));
    assert_eq!(high.role(), Role::Follower);
    high.step(n(1), granted(2));
    assert_eq!(high.term(), t(1), "a late grant must not revive its campaign");
    low.step(n(3), granted(2));
    assert_eq!(low.role(), Role::Candidate);
}

#[test]
fn pitfall_10c_longer_log_has_priority() {
    let mut short = follower(1, 3, 2);
    let mut long = follower(3, 3, 2);
    long.step(n(2), append(1, id(1, 1), &[1], 0));
    drain(&mut long);
    short.suspect_leader(n(2));
    long.suspect_leader(n(2));
    drain(&mut short);
    assert!(!grants(&mut long, n(1), pre_vote(2, id(1, 1))), "its log is longer");
    assert_eq!(asks_within(&mut long, 1), (1, vec![n(1), n(2)]));
    assert!(grants(&mut short, n(3), pre_vote(2, id(1, 2))));
}

#[test]
fn pitfall_10c_priority_ends_after_some_attempts() {
    let mut low = follower(1, 5, 2);
    low.timer_fired(TimerKind::Election);
    drain(&mut low);
    assert!(!grants(&mut low, n(3), pre_vote(2, id(1, 1))));
    for _ in 0..15 {
        low.timer_fired(TimerKind::PreVoteRetry);
        drain(&mut low);
    }
    assert_eq!(low.role(), Role::PreCandidate, "it received no reply");
    assert!(grants(&mut low, n(3), pre_vote(2, id(1, 1))));
}

#[test]
fn pitfall_10c_node_defers_to_another_once() {
    let mut raft = follower(3, 3, 2);
    raft.timer_fired(TimerKind::LeaderQuiet);
    raft.step(n(1), pre_vote(2, id(1, 1)));
    assert!(sets_election(&drain(&mut raft)), "the first grant defers the own campaign");
    raft.step(n(1), pre_vote(2, id(1, 1)));
    let ready = drain(&mut raft);
    assert!(ready.messages.iter().any(|(_, m)| matches!(m, Message::PreVoteReply { granted: true, .. })));
    assert!(!sets_election(&ready), "the second does not");
    raft.timer_fired(TimerKind::Election);
    drain(&mut raft);
    assert!(grants(&mut raft, n(1), pre_vote(2, id(1, 1))));
    assert_eq!(raft.role(), Role::PreCandidate, "its own campaign continues");
    raft.step(n(2), heartbeat(1, 2));
    raft.timer_fired(TimerKind::LeaderQuiet);
    drain(&mut raft);
    raft.step(n(1), pre_vote(2, id(1, 1)));
    assert!(sets_election(&drain(&mut raft)), "after a message from the leader it defers again");
}

#[test]
fn only_missing_pre_votes_are_requested_again() {
    let mut raft = follower(1, 5, 2);
    raft.timer_fired(TimerKind::Election);
    let ready = drain(&mut raft);
    assert!(ready.timers.contains(&TimerRequest::Set(TimerKind::PreVoteRetry)));
    raft.step(n(3), refused(1));
    raft.step(n(4), granted(2));
    raft.timer_fired(TimerKind::PreVoteRetry);
    assert_eq!(asks_within(&mut raft, 0).1, [n(2), n(3), n(5)]);
    raft.step(n(3), granted(2));
    assert_eq!(raft.role(), Role::Candidate, "both grants count");
    drain(&mut raft);
    raft.timer_fired(TimerKind::PreVoteRetry);
    assert!(drain(&mut raft).messages.is_empty(), "the campaign is over");
}

#[test]
fn pre_vote_attempts_are_limited() {
    let mut raft = follower(1, 3, 2);
    raft.timer_fired(TimerKind::Election);
    let mut asked = 0;
    for _ in 0..100 {
        asked += drain(&mut raft).messages.len();
        raft.timer_fired(TimerKind::PreVoteRetry);
    }
    assert_eq!(asked, 2 * 40);
}

#[test]
fn pitfall_9_refused_node_retries_in_higher_term() {
    let mut raft = follower(1, 3, 2);
    raft.timer_fired(TimerKind::Election);
    drain(&mut raft);
    raft.step(n(3), refused(7));
    assert_eq!(raft.term(), t(7));
    drain(&mut raft);
    raft.timer_fired(TimerKind::PreVoteRetry);
    assert_eq!(drain(&mut raft).messages[0], (n(2), pre_vote(8, id(1, 1))));
}

/// Raft thesis 3.10: the target of a transfer must have the whole log before it is asked to campaign.
#[test]
fn pitfall_35_transfer_waits_for_the_target() {
    let mut raft = leader_with_follower_2();
    raft.propose().unwrap();
    raft.log_stable(0, i(2));
    raft.next_send(n(2)).unwrap();
    raft.sent(n(2), i(2), 100);
    raft.transfer_to(n(2)).unwrap();
    assert!(raft.is_transferring());
    assert!(transfer_targets(&mut raft).is_empty(), "entry 2 is not stable there yet");
    assert_eq!(raft.transfer_to(n(3)), Err(TransferError::InProgress));
    raft.step(n(2), accepted(1, 2, 2));
    assert_eq!(raft.commit_index(), i(2));
    assert_eq!(transfer_targets(&mut raft), [n(2)]);
    raft.step(n(2), accepted(1, 2, 2));
    assert!(transfer_targets(&mut raft).is_empty(), "the target is asked only once");
    raft.step(n(2), Message::Vote { term: t(2), last: id(1, 2) });
    assert_eq!((raft.role(), raft.term()), (Role::Follower, t(2)));
    assert!(!raft.is_transferring());
}

/// Raft thesis 3.10: differs: all entries must be committed before the target is asked to campaign.
#[test]
fn pitfall_35_transfer_waits_for_commits() {
    let mut raft = leader_with_follower_2();
    raft.propose().unwrap();
    raft.next_send(n(2)).unwrap();
    raft.sent(n(2), i(2), 100);
    raft.transfer_to(n(2)).unwrap();
    // Only the target has it on disk, which is no quorum.
    raft.step(n(2), accepted(1, 2, 2));
    assert!(transfer_targets(&mut raft).is_empty());
    raft.log_stable(0, i(2));
    assert_eq!(transfer_targets(&mut raft), [n(2)]);
}

/// Raft thesis 3.10: after an election timeout the leader gives up a transfer and accepts proposals again.
#[test]
fn pitfall_35_failed_transfer_resumes_proposals() {
    let mut raft = leader_with_follower_2();
    raft.transfer_to(n(3)).unwrap();
    assert!(transfer_targets(&mut raft).is_empty());
    raft.timer_fired(TimerKind::Transfer);
    assert!(!raft.is_transferring());
    assert_eq!(raft.propose().unwrap(), id(1, 2));
    let mut target = follower(2, 3, 1);
    for stale in [Message::TimeoutNow { term: t(0) }, Message::TimeoutNow { term: t(2) }] {
        target.step(n(1), stale);
    }
    target.step(n(3), Message::TimeoutNow { term: t(1) });
    assert_eq!((target.role(), target.term()), (Role::Follower, t(1)), "not from the leader of this term");
    target.step(n(1), Message::TimeoutNow { term: t(1) });
    assert_eq!((target.role(), target.term()), (Role::Candidate, t(2)));
}

/// Raft thesis 3.10: only a leader can transfer leadership, and only to another voter.
#[test]
fn thesis_3_10_invalid_transfers_are_refused() {
    let mut raft = node(1, members(2, &[3]), &[]);
    assert_eq!(raft.transfer_to(n(2)), Err(TransferError::NotLeader));
    elect(&mut raft);
    for target in [1, 3, 9] {
        assert_eq!(raft.transfer_to(n(target)), Err(TransferError::NotAVoter), "{target}");
    }
    assert_eq!(raft.transfer_to(n(2)), Ok(()));
}

/// Raft thesis 3.10: no entry may be proposed during a leadership transfer.
#[test]
#[should_panic(expected = "propose() was called during a leadership transfer")]
fn thesis_3_10_proposal_during_transfer_panics() {
    let mut raft = leader_with_follower_2();
    raft.transfer_to(n(3)).unwrap();
    drain(&mut raft);
    let _ = raft.propose();
}

#[test]
fn pitfall_12_stalled_disk_costs_leadership() {
    let mut raft = leader_with_follower_2();
    assert_eq!(raft.best_successor(), Some(n(2)), "node 3 has acknowledged nothing");
    raft.set_disk_stalled(true);
    assert_eq!(raft.role(), Role::Follower);
    assert_eq!(transfer_targets(&mut raft), [n(2)]);
    raft.timer_fired(TimerKind::LeaderQuiet);
    raft.timer_fired(TimerKind::Election);
    let ready = drain(&mut raft);
    assert!(ready.messages.is_empty(), "its vote for itself would not become durable");
    assert!(sets_election(&ready));
    raft.step(n(2), heartbeat(2, 1));
    raft.suspect_leader(n(2));
    raft.step(n(2), Message::TimeoutNow { term: t(2) });
    assert_eq!((raft.role(), raft.term()), (Role::Follower, t(2)));
    drain(&mut raft);
    raft.set_disk_stalled(false);
    raft.timer_fired(TimerKind::Election);
    assert_eq!(raft.role(), Role::PreCandidate);
}

#[test]
fn successors_take_turns() {
    let raft = leader_with_follower_2();
    let successors = [1, 2, 3].map(|node| raft.successor_after(n(node)));
    assert_eq!(successors, [2, 3, 2].map(|node| Some(n(node))));
}

#[test]
fn single_voter_leads_despite_stalled_disk() {
    let mut raft = node(1, members(1, &[]), &[]);
    assert_eq!(raft.role(), Role::Leader);
    raft.set_disk_stalled(true);
    assert_eq!(raft.role(), Role::Leader, "its entries wait for the disk");
}
