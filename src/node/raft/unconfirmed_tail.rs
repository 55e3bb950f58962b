//! The unconfirmed tail (rule 11): the last entry above the durable watermark that has a valid header but damaged bytes. This node
//! may have acknowledged it. Until that is settled, the node votes only for candidates whose logs reach at least as far, and does not
//! campaign. The tail is part of the hard state, so it survives restarts. This file lowers or clears the tail, and can adopt a higher
//! term, which makes the node a follower. It also records replies and queues messages, but changes no entry.
//!
//! # How it is settled
//!
//! 1. **By a leader.** The tail is cleared once this node's log is stable up to its index and verified against a
//!    leader's log. Then the entry is back, or another one has replaced it. An entry that is only appended does not
//!    count, because a crash would lose it again, together with the tail. A quiet log may never reach that index. So an
//!    entry of a later term is enough: it follows all entries that were committed in the tail's term.
//! 2. **By the other voters.** If the entry was committed with this node's help, each [blocking
//!    set](super::quorum::blocking_others) of other voters contains a node that has it. So this node asks how far the
//!    others reach. Of the blocking set that reaches least far, the highest reach becomes the new tail. It is cleared
//!    if this node's stable log reaches it. A reply counts only in a term above the tail's. Its sender never again
//!    helps the leader to which this node acknowledged the entry, so an entry that it lacks now stays uncommitted.
//! 3. **Because no node has it.** After a power failure, several disks may have damaged copies of the same entry, and
//!    none of these nodes will ever recover it. So a reply also contains the sender's last intact entry. Once all
//!    other members have replied, the tail is lowered to the highest of these. With fewer replies, a silent node may
//!    have an intact copy. This rule does not apply while one of the others has an unknown tail.
//!
//! Standby nodes are not asked, and their replies don't count. Their WAN link can be broken, and their logs far behind.
//!
//! # Unknown tails
//!
//! In a `memory` cluster, a machine that goes down without a clean stop loses its page cache. No headers remain, so
//! the node cannot tell which entries it lost. It is *recovering*, with an [unknown tail](super::unknown_tail): one above
//! all entries of the terms in which it may have acknowledged something. So it votes only for candidates that have an
//! entry of a later term. Recovering nodes reply with their own unknown tails, so they settle nothing for each other.
//! If a quorum is recovering, there is no leader until an operator accepts the loss.
//!
//! A leader settles an unknown tail alone. It replies how far its log reaches, and this becomes the node's new tail.
//! That covers every committed entry that the node had acknowledged. An entry of an earlier term is in the log of
//! each leader that was elected without recovering nodes. An entry of the leader's own term was in its log before it
//! was sent. The reply cannot be too old: it arrives on a stream that was opened after the restart.
//!
//! A query carries a term above the tail's. As with pre-votes, a node that hears from a leader does not adopt it, so
//! a query deposes no leader.

use tercet_core::base::ids::{EntryId, LogIndex, NodeId, Term};

use super::hard_state::{HardState, is_unknown_tail};
use super::message::Message;
use super::node::Raft;
use super::quorum::blocking_others;
use super::state::TailReply;

impl Raft {
    /// Asks all witnesses how far their logs reach. This node's own term doesn't change.
    pub(super) fn send_tail_queries(&mut self, tail: EntryId) {
        let term = self.term().max(tail.term.next());
        for witness in self.tail_witnesses() {
            self.send(witness, Message::TailQuery { term, tail });
        }
    }

    /// The *witnesses*: all other members except standby nodes. Only their replies count.
    fn tail_witnesses(&self) -> Vec<NodeId> {
        self.memberships.newest().possible_voters().filter(|&member| member != self.config.id).collect()
    }

    /// Asks the leader how far its log reaches, if this node has an unknown tail.
    pub(super) fn query_leader_if_recovering(&mut self, leader: NodeId) {
        if let Some(tail) = self.unconfirmed_tail().filter(|tail| is_unknown_tail(*tail)) {
            let term = self.term().max(tail.term.next());
            self.send(leader, Message::TailQuery { term, tail });
        }
    }

    /// The last entry that this node has or may have acknowledged.
    fn reach(&self) -> EntryId {
        self.unconfirmed_tail().map_or(self.last_id(), |tail| tail.max(self.last_id()))
    }

    pub(super) fn on_tail_query(&mut self, from: NodeId, term: Term, tail: EntryId) {
        // This data directory is not the member's accepted one, so its log proves nothing (rule 13).
        if self.is_own_incarnation_replaced() {
            return;
        }
        let reach = self.reach();
        let last = self.last_id();
        let leader_settles = self.leading.is_some() && is_unknown_tail(tail);
        // A reply that lacks the entry counts only in a term above the tail's. Don't depose a live leader for that.
        if last < tail && self.term() <= tail.term && !leader_settles {
            if self.leading.is_some() || !self.is_leader_suspected {
                return;
            }
            self.adopt_term(term);
        }
        self.send(from, Message::TailReply { term: self.term(), tail: reach, last });
    }

    /// Records a reply, and lowers or clears the tail once enough witnesses have replied. `reach` is the last entry that the sender has or
    /// may have acknowledged, and `last` is its last intact entry.
    pub(super) fn on_tail_reply(&mut self, from: NodeId, term: Term, reach: EntryId, last: EntryId) {
        if term > self.term() {
            self.adopt_term(term);
        }
        let Some(tail) = self.unconfirmed_tail() else { return };

        // The leader settles an unknown tail alone.
        if is_unknown_tail(tail) && self.leader == Some(from) && term == self.term() {
            self.tail_replies.clear();
            self.set_unconfirmed_tail(Some(reach));
            self.clear_tail_if_stable(self.stable.min(self.matched));
            return;
        }

        let witnesses = self.tail_witnesses();
        // A sender that is still in the tail's term could yet receive the entry, and help to commit it.
        if term <= tail.term || !witnesses.contains(&from) {
            return;
        }
        let others = witnesses.len();
        let needed = self.tail_replies_needed();
        let replies = &mut self.tail_replies;
        let reply = TailReply { reach, last, node: from };
        match replies.iter_mut().find(|known| known.node == from) {
            Some(known) => *known = reply,
            None => replies.push(reply),
        }
        if replies.len() < needed {
            return;
        }

        // Each blocking set has a node with every committed entry, so use the set that reaches least far.
        replies.sort_unstable_by_key(|reply| reply.reach);
        let mut furthest = replies[needed - 1].reach;
        let has_unknown_tail =
            is_unknown_tail(tail) || replies.iter().any(|reply| is_unknown_tail(reply.reach));
        if replies.len() >= others && !has_unknown_tail {
            // All witnesses have replied, so no node can supply an entry beyond their intact ones.
            let intact = replies.iter().map(|reply| reply.last).max();
            furthest = intact.map_or(furthest, |intact| intact.min(furthest));
        }

        // Only stable entries count: a crash would lose an appended one again, together with the tail.
        let stable = self.log.term_at(self.stable).map(|term| EntryId::new(term, self.stable));
        if stable.is_some_and(|stable| furthest <= stable) {
            self.set_unconfirmed_tail(None);
        } else if furthest < tail {
            self.set_unconfirmed_tail(Some(furthest));
        }
    }

    /// Number of replies that settle the tail. With plain learners, all witnesses must reply: the lost entries may
    /// contain a promotion and entries that the promoted node helped to commit. Without plain learners, two lost promotions are not
    /// covered, nor a lost change of an even number of voters.
    fn tail_replies_needed(&self) -> usize {
        let membership = self.memberships.newest();
        let voters = membership.voters().len();
        if membership.possible_voters().count() == voters {
            blocking_others(voters)
        } else {
            self.tail_witnesses().len()
        }
    }

    /// Clears the tail if the log is verified against the leader's, and stable up to it or up to an entry of a later term.
    pub(super) fn clear_tail_if_stable(&mut self, stable: LogIndex) {
        let Some(tail) = self.unconfirmed_tail() else { return };
        let has_later_term = self.log.term_at(stable).is_some_and(|term| term > tail.term);
        if stable >= tail.index || has_later_term {
            self.set_unconfirmed_tail(None);
        }
    }

    fn set_unconfirmed_tail(&mut self, unconfirmed_tail: Option<EntryId>) {
        let hard = *self.hard.get();
        self.hard.put(HardState { unconfirmed_tail, ..hard });
        if unconfirmed_tail.is_none() {
            self.tail_replies.clear();
        }
    }
}
