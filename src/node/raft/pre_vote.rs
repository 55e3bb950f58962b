//! A pre-vote campaign: a node asks for pre-votes every few milliseconds, for a short time. It starts when the
//! election timer expires, or when the leader's process seems to be down.
//!
//! A leader's process counts as down if it closed its connections and refuses a new one. Then this node no longer refuses
//! pre-votes for that leader's sake. The other nodes still refuse while they hear from a leader, so a wrong suspicion
//! never deposes a live leader (PITFALLS 10b). They may notice the loss a moment later, so the node repeats its
//! requests. A refused pre-vote changes no term and writes nothing.
//!
//! Two survivors that ask at the same time could grant each other's pre-vote, campaign both and split the vote. So a
//! node that asks grants a pre-vote only to a node with priority. That one has a longer log, or an equal log and a
//! lower id. This order applies only to the first attempts, and a node defers to another only once. Otherwise a node
//! that cannot win, because it receives no messages, could block the others forever (PITFALLS 10c).
//!
//! This file changes the role, the known leader, whether the leader is suspected, the campaign's counters and the timers. It records to
//! whom this node has deferred, clears the saved refused request, and queues messages. A candidate or pre-candidate that defers drops
//! its collected votes and its held requests for votes. Neither the term nor this node's own vote changes.
//!
//! A *round* is one period of the timer `PreVoteRetry`.

use tercet_core::base::ids::{EntryId, NodeId};

use super::message::Message;
use super::node::Raft;
use super::ready::Role;
use super::state::{PreVoteCampaign, PreVoteRequest};
use super::timer::TimerKind;

/// Rounds of requests in one campaign. They last about until the next election timer.
const ATTEMPTS: u8 = 40;
/// Number of rounds, from the first one, in which the order of priority applies.
const ORDERED_ATTEMPTS: u8 = 16;
/// Rounds that a node skips for each remaining voter with a lower id. It asks in the round after those, or at once if there are none.
const STAGGER_ROUNDS: u8 = 2;
/// Rounds for which a node defers to another after it has granted its pre-vote.
const DEFER_ROUNDS: u8 = 12;

impl Raft {
    /// Reports that the process of `peer` counts as down: it closed its connections and refuses a new one. If `peer` is the
    /// leader, this node grants pre-votes from now on, and asks for them after a delay that grows with the number of remaining voters
    /// with lower ids.
    pub fn suspect_leader(&mut self, peer: NodeId) {
        if self.role != Role::Follower || self.leader != Some(peer) {
            return;
        }
        self.is_leader_suspected = true;
        self.leader = None;
        self.timers.set(TimerKind::Election);
        let refused = self.refused_pre_vote.take();
        if !self.disk_stalled && self.unconfirmed_tail().is_none() && self.knows_all_voters() {
            // Voters with lower ids ask first, so that the survivors don't split the vote.
            let voters = self.memberships.newest().voters();
            let rivals = voters.iter().filter(|&&voter| voter != peer && voter < self.config.id);
            self.start_pre_vote_campaign(rivals.count() as u8 * STAGGER_ROUNDS);
        }
        // The sender noticed the loss earlier and was refused. Answer now, so that it need not ask again.
        if let Some(PreVoteRequest { from, term, last }) = refused
            && !self.has_priority_over(from, last)
        {
            self.on_pre_vote(from, term, last);
        }
    }

    pub(super) fn start_pre_vote_campaign(&mut self, wait_rounds: u8) {
        self.pre_vote_campaign = PreVoteCampaign { attempts_left: ATTEMPTS, wait_rounds };
        if wait_rounds == 0 {
            self.request_pre_votes();
        } else {
            self.timers.set(TimerKind::PreVoteRetry);
        }
    }

    pub(super) fn end_pre_vote_campaign(&mut self) {
        self.deferred_to.clear();
        self.refused_pre_vote = None;
        if self.pre_vote_campaign != PreVoteCampaign::default() {
            self.pre_vote_campaign = PreVoteCampaign::default();
            self.timers.cancel(TimerKind::PreVoteRetry);
        }
    }

    /// Continues a campaign that was ended because a refusal brought a higher term.
    pub(super) fn resume_pre_vote_campaign(&mut self, campaign: PreVoteCampaign) {
        if campaign.attempts_left > 0 {
            self.pre_vote_campaign = campaign;
            self.timers.set(TimerKind::PreVoteRetry);
        }
    }

    /// Gives `from`, whose pre-vote was granted, time to win the election (PITFALLS 10c). Happens only once for each
    /// node until `end_pre_vote_campaign` is called: one that sends but receives nothing would otherwise block all others.
    pub(super) fn defer_to(&mut self, from: NodeId) {
        if self.deferred_to.contains(&from) {
            return;
        }
        self.deferred_to.push(from);
        self.become_passive();
        self.timers.set(TimerKind::Election);
        if self.pre_vote_campaign.attempts_left > 0 {
            self.pre_vote_campaign.wait_rounds = DEFER_ROUNDS;
        }
    }

    /// Makes this node ask in the next round. Call this if another node asks whose log is behind this node's log.
    pub(super) fn skip_pre_vote_wait(&mut self) {
        if self.role == Role::Follower && self.pre_vote_campaign.attempts_left > 0 {
            self.pre_vote_campaign.wait_rounds = 0;
        }
    }

    /// Whether this node asks for pre-votes itself and wins the tie between equal logs against `from`, whose log ends at `last`.
    pub(super) fn has_priority_over(&self, from: NodeId, last: EntryId) -> bool {
        let is_asking = self.role == Role::PreCandidate
            && self.pre_vote_campaign.attempts_left > ATTEMPTS - ORDERED_ATTEMPTS;
        // Only equal logs need this tie-break. `could_vote_for` already refuses an older log.
        is_asking && last == self.last_id() && self.config.id < from
    }

    pub(super) fn pre_vote_retry_fired(&mut self) {
        let can_ask = matches!(self.role, Role::Follower | Role::PreCandidate);
        let may_campaign = !self.disk_stalled && self.knows_all_voters();
        if !can_ask || self.leader.is_some() || self.pre_vote_campaign.attempts_left == 0 || !may_campaign {
            self.pre_vote_campaign = PreVoteCampaign::default();
            return;
        }
        if self.pre_vote_campaign.wait_rounds > 0 {
            self.pre_vote_campaign.wait_rounds -= 1;
            self.timers.set(TimerKind::PreVoteRetry);
        } else {
            self.request_pre_votes();
        }
    }

    /// Becomes a pre-candidate, and asks the voters that have not granted their pre-vote yet. This uses one attempt.
    fn request_pre_votes(&mut self) {
        // No campaign starts with an unconfirmed tail, and a node gets such a tail only when it starts.
        self.assert_no_unconfirmed_tail();
        if self.role != Role::PreCandidate {
            self.become_passive();
            self.role = Role::PreCandidate;
        }
        let request = Message::PreVote { term: self.term().next(), last: self.last_id() };
        for at in 0..self.memberships.newest().voters().len() {
            let peer = self.memberships.newest().voters()[at];
            if peer != self.config.id && !self.tally.granted.contains(&peer) {
                self.send(peer, request.clone());
            }
        }
        self.pre_vote_campaign.attempts_left -= 1;
        if self.pre_vote_campaign.attempts_left > 0 {
            self.timers.set(TimerKind::PreVoteRetry);
        }
    }
}
