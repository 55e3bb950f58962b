//! The text of entries, messages and states in the output. `3@t2` is the entry with index 3 and term 2.

use tercet::base::ids::EntryId;
use tercet::raft::{AppendOutcome, HardState, Membership, Message, Progress, ProgressState, Role};

use super::log::{Contents, Slot};

pub fn entry(id: EntryId) -> String {
    if id == EntryId::ZERO { "nothing".to_owned() } else { format!("{}@t{}", id.index, id.term) }
}

fn list(ids: &[tercet::base::ids::NodeId]) -> String {
    ids.iter().map(|id| id.to_string()).collect::<Vec<_>>().join(",")
}

pub fn members(membership: &Membership) -> String {
    match membership.learners() {
        [] => format!("voters {}", list(membership.voters())),
        learners => format!("voters {} learners {}", list(membership.voters()), list(learners)),
    }
}

pub fn contents(contents: &Contents) -> String {
    match contents {
        Contents::Config(membership) => members(membership),
        Contents::Noop => "no-op".to_owned(),
        Contents::Event(word) => word.clone(),
    }
}

/// The short form for tables: `{1,2,3}+{4}` are three voters and a learner.
pub fn brief(of: &Contents) -> String {
    match of {
        Contents::Config(membership) if membership.learners().is_empty() => {
            format!("{{{}}}", list(membership.voters()))
        }
        Contents::Config(membership) => {
            format!("{{{}}}+{{{}}}", list(membership.voters()), list(membership.learners()))
        }
        _ => contents(of),
    }
}

pub fn role(role: Role) -> &'static str {
    match role {
        Role::Follower => "follower",
        Role::Learner => "learner",
        Role::PreCandidate => "pre-candidate",
        Role::Candidate => "candidate",
        Role::Leader => "leader",
    }
}

pub fn hard(hard: &HardState) -> String {
    let vote = hard.voted_for.map_or("no vote".to_owned(), |node| format!("vote for n{node}"));
    let tail = hard.unconfirmed_tail.map_or(String::new(), |id| format!(", unconfirmed {}", entry(id)));
    format!("term {}, {vote}{tail}", hard.term)
}

/// `slots` are the entries of an Append.
pub fn message(message: &Message, slots: &[Slot]) -> String {
    match message {
        Message::PreVote { term, last } => {
            format!("PreVote for term {term}: my log ends at {}", entry(*last))
        }
        Message::PreVoteReply { term, granted: true, .. } => format!("PreVote granted for term {term}"),
        Message::PreVoteReply { term, .. } => format!("PreVote refused: my term is {term}"),
        Message::Vote { term, last } => format!("Vote in term {term}: my log ends at {}", entry(*last)),
        Message::VoteReply { term, granted: true, .. } => format!("Vote granted in term {term}"),
        Message::VoteReply { term, .. } => format!("Vote refused: my term is {term}"),
        Message::Append { term, prev, commit, wants_reply, .. } => {
            let index = |at: usize| EntryId::new(slots[at].term, prev.index.plus(at as u64 + 1));
            let one = |at: usize| format!("{} {}", entry(index(at)), contents(&slots[at].contents));
            let entries: Vec<String> = (0..slots.len()).map(one).collect();
            let entries = if entries.is_empty() { "no entry".to_owned() } else { entries.join(", ") };
            let asks = if *wants_reply { "; do you have that?" } else { "" };
            format!("Append in term {term}, after {}: {entries}; committed {commit}{asks}", entry(*prev))
        }
        Message::AppendReply { term, outcome: AppendOutcome::Accepted { matched, stable } } => {
            format!("Accepted in term {term}: as you up to {matched}, flushed up to {stable}")
        }
        Message::AppendReply { term, outcome: AppendOutcome::Rejected { prev_index, hint } } => {
            format!("Rejected in term {term}: not your {prev_index}; look at {} and before", entry(*hint))
        }
        Message::Heartbeat { term, commit, round } => {
            format!("Heartbeat {round} in term {term}: committed {commit}")
        }
        Message::HeartbeatReply { term, round: 0, .. } => format!("Notice: the term is {term}"),
        Message::HeartbeatReply { term, round, matched, stable } => {
            format!(
                "Heartbeat {round} answered in term {term}: as you up to {matched}, flushed up to {stable}"
            )
        }
        Message::TailQuery { term, tail } => {
            format!("TailQuery for term {term}: my disk once held {}; how far do you reach?", entry(*tail))
        }
        Message::TailReply { term, tail, last } if tail == last => {
            format!("TailReply in term {term}: I reach {}", entry(*last))
        }
        Message::TailReply { term, tail, last } => {
            format!("TailReply in term {term}: I have {} and tail {}", entry(*last), entry(*tail))
        }
        Message::Promise { term, index } => format!("Promise in term {term}: up to {index}"),
        Message::TimeoutNow { term } => format!("TimeoutNow in term {term}: campaign at once"),
    }
}

pub fn progress(peer: &Progress) -> String {
    let state = match peer.state() {
        ProgressState::Probe if peer.needs_checkpoint() => "needs a checkpoint",
        ProgressState::Probe => "is probed",
        ProgressState::Replicate => "is streamed to",
    };
    format!(
        "n{} {state}: next {}, has {}, flushed {}, in flight {}",
        peer.peer(),
        peer.next(),
        peer.matched(),
        peer.stable(),
        peer.in_flight_entries()
    )
}
