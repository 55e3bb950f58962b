//! Tests of the rules in the Raft paper and the Raft thesis. The doc of each test starts with the places that it
//! covers, and then states the rule.
//!
//! The names start with `paper_<section>_`, `thesis_<section>_` or `correction_2015_`. With `differs_<section>_`, the
//! core intentionally does something else than that section.

mod correction_2015;
mod section_5_1;
mod section_5_2;
mod section_5_3;
mod section_5_4;
mod section_5_5;
mod section_7;
mod section_8;
mod thesis_10_2_1;
mod thesis_3_10;
mod thesis_4;
mod thesis_6_4;
mod thesis_9_6;

use std::collections::BTreeMap;

use tercet_core::base::ids::{EntryId, NodeId};

use super::{append, drain, elect, i, members, n, node, t};
use crate::raft::{AppendOutcome, LogOp, Message, Raft, Ready, Role, TimerKind};

pub(super) fn vote(term: u64, last: EntryId) -> Message {
    Message::Vote { term: t(term), last }
}

pub(super) fn pre_vote(term: u64, last: EntryId) -> Message {
    Message::PreVote { term: t(term), last }
}

pub(super) fn vote_reply(term: u64) -> Message {
    Message::VoteReply { term: t(term), granted: true, last: EntryId::ZERO }
}

pub(super) fn pre_vote_reply(term: u64) -> Message {
    Message::PreVoteReply { term: t(term), granted: true, last: EntryId::ZERO }
}

pub(super) fn heartbeat(term: u64, commit: u64, round: u64) -> Message {
    Message::Heartbeat { term: t(term), commit: i(commit), round }
}

pub(super) fn grants(raft: &mut Raft, from: NodeId, message: Message) -> bool {
    raft.step(from, message);
    drain(raft).messages.iter().any(|(to, m)| {
        *to == from
            && matches!(
                m,
                Message::VoteReply { granted: true, .. } | Message::PreVoteReply { granted: true, .. }
            )
    })
}

/// Candidate 1 of `voters` nodes, in the term after the last one of `log`.
pub(super) fn candidate(voters: u16, log: &[u64]) -> Raft {
    let mut raft = node(1, members(voters, &[]), log);
    raft.timer_fired(TimerKind::Election);
    drain(&mut raft);
    let term = raft.term().next();
    for peer in 2..=voters {
        raft.step(n(peer), Message::PreVoteReply { term, granted: true, last: EntryId::ZERO });
        drain(&mut raft);
    }
    assert_eq!((raft.role(), raft.term()), (Role::Candidate, term));
    raft
}

/// Leader 1 of `voters` nodes, in the term after the last one of `log`. Its log is stable, including the no-op.
pub(super) fn leader(voters: u16, log: &[u64]) -> Raft {
    let mut raft = node(1, members(voters, &[]), log);
    elect(&mut raft);
    let last = raft.last_id().index;
    raft.log_stable(0, last);
    drain(&mut raft);
    raft
}

pub(super) fn propose(raft: &mut Raft, count: usize) {
    for _ in 0..count {
        raft.propose().unwrap();
    }
}

pub(super) fn outcomes(ready: &Ready) -> Vec<AppendOutcome> {
    let of = |message: &Message| match message {
        Message::AppendReply { outcome, .. } => Some(*outcome),
        _ => None,
    };
    ready.messages.iter().filter_map(|(_, message)| of(message)).collect()
}

pub(super) fn ok(matched: u64, stable: u64) -> AppendOutcome {
    AppendOutcome::Accepted { matched: i(matched), stable: i(stable) }
}

/// A small cluster that tests control step by step. Disks flush at once, and messages arrive in order unless a link
/// is cut.
pub(super) struct SmallCluster {
    pub(super) nodes: BTreeMap<NodeId, Raft>,
    pub(super) cut: Vec<(NodeId, NodeId)>,
    pub(super) probes: usize,
}

impl SmallCluster {
    pub(super) fn new(nodes: Vec<Raft>) -> Self {
        let nodes = nodes.into_iter().map(|raft| (raft.id(), raft)).collect();
        Self { nodes, cut: Vec::new(), probes: 0 }
    }

    pub(super) fn at(&mut self, id: u16) -> &mut Raft {
        self.nodes.get_mut(&n(id)).unwrap()
    }

    pub(super) fn isolate(&mut self, id: u16) {
        let others: Vec<NodeId> = self.nodes.keys().copied().filter(|&other| other != n(id)).collect();
        self.cut.extend(others.into_iter().flat_map(|other| [(n(id), other), (other, n(id))]));
    }

    /// Lets all nodes miss their leader, lets `id` start an election, and delivers all messages.
    pub(super) fn elect(&mut self, id: u16) {
        for raft in self.nodes.values_mut() {
            raft.timer_fired(TimerKind::LeaderQuiet);
        }
        self.at(id).timer_fired(TimerKind::Election);
        self.deliver_all();
    }

    pub(super) fn deliver_all(&mut self) {
        for _ in 0..1_000 {
            let mut sent = Vec::new();
            for (&id, raft) in &mut self.nodes {
                Self::flush_log(raft);
                let messages = drain(raft).messages;
                sent.extend(messages.into_iter().map(|(to, message)| (id, to, message)));
                sent.extend(Self::entries(raft).into_iter().map(|(to, message)| (id, to, message)));
            }
            if sent.is_empty() {
                return;
            }
            for (from, to, message) in sent {
                self.probes += usize::from(matches!(message, Message::Append { wants_reply: true, .. }));
                let passes = !self.cut.contains(&(from, to));
                if let Some(raft) = self.nodes.get_mut(&to).filter(|_| passes) {
                    raft.step(from, message);
                    Self::flush_log(raft);
                }
            }
        }
        panic!("the nodes never stop sending messages");
    }

    fn flush_log(raft: &mut Raft) {
        let last = raft.last_id().index;
        raft.log_stable(raft.log_generation(), last);
    }

    fn entries(raft: &mut Raft) -> Vec<(NodeId, Message)> {
        let peers: Vec<NodeId> = raft.membership().members().filter(|&peer| peer != raft.id()).collect();
        let mut out = Vec::new();
        for peer in peers {
            while let Some(plan) = raft.next_send(peer) {
                let entries = (plan.first.get()..=plan.last.get()).map(|at| raft.term_at(i(at)).unwrap());
                let message = Message::Append {
                    term: plan.term,
                    prev: plan.prev,
                    entries: entries.collect(),
                    commit: plan.commit,
                    wants_reply: plan.wants_reply,
                };
                raft.sent(peer, plan.last, 1);
                out.push((peer, message));
            }
        }
        out
    }
}

#[test]
fn small_cluster_elects_and_commits() {
    let mut cluster = SmallCluster::new((1..=3).map(|id| node(id, members(3, &[]), &[1])).collect());
    cluster.elect(2);
    let noop = append(2, EntryId::new(t(1), i(1)), &[2], 0);
    assert!(noop.is_well_formed());
    for id in 1..=3 {
        assert_eq!((cluster.at(id).leader(), cluster.at(id).commit_index()), (Some(n(2)), i(2)), "n{id}");
        assert!(!drain(cluster.at(id)).log_ops.iter().any(|op| matches!(op, LogOp::TruncateFrom { .. })));
    }
}
