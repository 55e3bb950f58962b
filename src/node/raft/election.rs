//! Elections: pre-vote, vote and the count of votes (Raft paper, sections 5.2 and 5.4.1; thesis, section 9.6).
//!
//! ```text
//!   election timer, or leader down     pre-votes of a quorum              votes of a quorum, own one durable
//!   Follower ──────▶ PreCandidate ───────────────────────▶ Candidate ───────────────────────────▶ Leader
//!      ▲                 │ same term, nothing written          │ term + 1 and own vote: hard state first
//!      └─────────────────┴─────────────────────────────────────┘ message from a leader, or a higher term
//! ```
//!
//! A node that is cut off would raise its term at each timeout, and depose a working leader when it returns. So it first asks for
//! pre-votes, which change no term. This file changes the role, the term, the vote and the count of votes. `pre_vote.rs` decides
//! when pre-votes are requested. The winner calls `become_leader` in `leader.rs`, which appends the first entry of its term.
//!
//! It writes and sends nothing itself: the caller takes the hard state, the messages and the timer requests from `Raft::ready`.

use tercet_core::base::ids::{EntryId, NodeId, Term};

use super::hard_state::HardState;
use super::message::Message;
use super::node::Raft;
use super::ready::Role;
use super::state::{PreVoteRequest, Tally};
use super::timer::TimerKind;

impl Raft {
    /// Starts a campaign. A node with an unconfirmed tail first asks the others about it (rule 11).
    pub(super) fn election_fired(&mut self) {
        if self.leading.is_some() || !self.is_voter() {
            return;
        }
        // This timer is never shorter than the minimum election timeout, so the node may grant pre-votes from now on.
        self.is_leader_suspected = true;
        self.leader = None;
        self.become_passive();
        self.timers.set(TimerKind::Election);
        if self.disk_stalled || !self.knows_all_voters() {
            return;
        }
        if let Some(tail) = self.unconfirmed_tail() {
            self.send_tail_queries(tail);
        } else if self.memberships.newest().quorum() == 1 {
            // The only voter has nobody to ask for a pre-vote.
            self.campaign();
        } else {
            // Wait for zero rounds: the random part of the election timer has already separated the nodes.
            self.start_pre_vote_campaign(0);
        }
    }

    /// The leader was silent for the minimum election timeout, so this node grants pre-votes from now on.
    pub(super) fn leader_quiet_fired(&mut self) {
        if self.leading.is_some() {
            return;
        }
        self.is_leader_suspected = true;
        // A voter forgets its leader in `election_fired`, which does nothing on a learner.
        if self.role == Role::Learner {
            self.leader = None;
        }
    }

    pub(super) fn assert_no_unconfirmed_tail(&self) {
        assert!(
            self.unconfirmed_tail().is_none(),
            "unconfirmed tail invariant: a node with an unconfirmed tail must not campaign"
        );
    }

    /// Enters the next term as a candidate, votes for this node, and asks the other voters for their votes.
    pub(super) fn campaign(&mut self) {
        self.assert_no_unconfirmed_tail();
        assert!(
            self.knows_all_voters(),
            "identity invariant: a node must not campaign before it knows the incarnations of all voters"
        );
        self.become_passive();
        let id = self.config.id;
        self.enter_term(self.term().next(), Some(id));
        self.role = Role::Candidate;
        self.tally = Tally { granted: Vec::new(), own_version: self.hard.version() };
        self.timers.set(TimerKind::Election);
        // Held back until the vote for itself is durable (PITFALLS 4).
        self.send_voters(&Message::Vote { term: self.term(), last: self.last_id() });
    }

    /// Whether this node could vote for a candidate whose log ends at `last`.
    fn could_vote_for(&self, last: EntryId) -> bool {
        // `EntryId` compares (term, index) in that order (PITFALLS 6).
        last >= self.last_id()
            && self.unconfirmed_tail().is_none_or(|tail| last >= tail)
            // A node that doesn't know the voters' incarnations votes only for a log that names them. Each log that reaches beyond this
            // node's configuration entry does.
            && (self.knows_all_voters() || last.index > self.memberships.index())
    }

    /// Answers whether this node would vote for `from` in `term`. A node that still receives messages from a leader refuses.
    pub(super) fn on_pre_vote(&mut self, from: NodeId, term: Term, last: EntryId) {
        // The sender need not be a voter here: it counts by its own membership, which may be newer (PITFALLS 33).
        if self.is_own_incarnation_replaced() {
            return;
        }
        let own = self.term();
        let is_leader_suspected = self.leading.is_none() && self.is_leader_suspected;
        let granted = term > own
            && is_leader_suspected
            && self.could_vote_for(last)
            && !self.has_priority_over(from, last);
        if granted {
            // At the first grant to `from`, this node becomes a follower and delays its own campaign.
            self.defer_to(from);
        } else if term > own && is_leader_suspected && last < self.last_id() {
            // The sender's log is too old for this node's vote, so this node asks for pre-votes without further delay.
            self.skip_pre_vote_wait();
        } else if term > own && self.leading.is_none() && !is_leader_suspected && self.could_vote_for(last) {
            // The only reason to refuse is that the leader seems alive. If it turns out to be down, `suspect_leader` answers this
            // request again.
            self.refused_pre_vote = Some(PreVoteRequest { from, term, last });
        }
        // A refusal carries this node's term, so that a sender with an older term can catch up.
        let term = if granted { term } else { own };
        self.send(from, Message::PreVoteReply { term, granted, last: self.last_id() });
    }

    pub(super) fn on_pre_vote_reply(&mut self, from: NodeId, term: Term, granted: bool) {
        if !granted {
            // A node that restarted with a lower term adopts the higher one here, and asks again (PITFALLS 9).
            if term > self.term() {
                // `adopt_term` ends the pre-vote campaign, so save the campaign first.
                let campaign = self.pre_vote_campaign;
                self.adopt_term(term);
                self.resume_pre_vote_campaign(campaign);
            }
            return;
        }
        if self.role == Role::PreCandidate && term == self.term().next() {
            self.note_vote(from);
            // The tally lacks this node's own pre-vote.
            if self.tally.granted.len() + 1 >= self.memberships.newest().quorum() {
                self.campaign();
            }
        }
    }

    pub(super) fn on_vote(&mut self, from: NodeId, term: Term, last: EntryId) {
        // The vote of this node id belongs to another data directory (rule 13).
        if self.is_own_incarnation_replaced() {
            return;
        }
        if term > self.term() {
            self.adopt_term(term);
        }
        let hard = *self.hard.get();
        // A repeated request gets the same vote again. Nobody else gets a vote in a term that already has a leader.
        let is_vote_free =
            hard.voted_for == Some(from) || (hard.voted_for.is_none() && self.leader.is_none());
        let granted =
            term == hard.term && is_vote_free && self.leading.is_none() && self.could_vote_for(last);
        if granted {
            self.become_passive();
            self.hard.put(HardState { voted_for: Some(from), ..hard });
            self.timers.set(TimerKind::Election);
        }
        // Held back until term and vote are durable (PITFALLS 2).
        self.send(from, Message::VoteReply { term: hard.term, granted, last: self.last_id() });
    }

    pub(super) fn on_vote_reply(&mut self, from: NodeId, term: Term, granted: bool) {
        if term > self.term() {
            self.adopt_term(term);
            return;
        }
        if granted && term == self.term() && self.role == Role::Candidate {
            self.note_vote(from);
            self.count_votes();
        }
    }

    /// Becomes leader once a quorum has voted for this node and its own vote is durable. Nothing of the new term may
    /// be sent before that, even if the other votes alone are a quorum.
    pub(super) fn count_votes(&mut self) {
        if !self.hard.has_flushed(self.tally.own_version) || !self.hard.is_durable() {
            return;
        }
        if self.tally.granted.len() + 1 >= self.memberships.newest().quorum() {
            self.become_leader();
        }
    }

    fn note_vote(&mut self, from: NodeId) {
        if self.memberships.newest().is_voter(from) && !self.tally.granted.contains(&from) {
            self.tally.granted.push(from);
        }
    }

    /// Handles a leadership transfer: campaigns at once, without pre-votes. Only the leader of the current term may
    /// ask for it (PITFALLS 35).
    pub(super) fn on_timeout_now(&mut self, from: NodeId, term: Term) {
        let is_from_leader = term == self.term() && self.leader == Some(from) && self.role == Role::Follower;
        let may_campaign = self.unconfirmed_tail().is_none() && !self.disk_stalled && self.knows_all_voters();
        if is_from_leader && may_campaign {
            self.campaign();
        }
    }
}
