//! Raft's messages between nodes, and the check that a message is well formed. `protocol/peer/raft.rs` encodes them.
//!
//! Each message also has a *slot*, by which `outbox.rs` replaces an older message of the same kind. This file changes no state.

use tercet_core::base::ids::{COUNTER_MAX, EntryId, LogIndex, Term};

/// A message between two members. The sender's id is sent separately.
///
/// Messages may be lost, duplicated, delayed or reordered; the core stays safe. The size of a frame limits the length
/// of `Append::entries`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// Asks whether the receiver would vote for the sender in `term`. Changes no term (Raft thesis, section 9.6).
    PreVote {
        /// The sender's term plus one.
        term: Term,
        last: EntryId,
    },
    PreVoteReply {
        /// The requested term if granted, otherwise the sender's own term.
        term: Term,
        /// Whether the sender would vote for the receiver.
        granted: bool,
        /// The sender's last entry, for information only.
        last: EntryId,
    },
    /// RequestVote (Raft paper, section 5.2).
    Vote { term: Term, last: EntryId },
    VoteReply {
        term: Term,
        /// Whether the sender voted for the receiver. The vote is durable.
        granted: bool,
        /// The sender's last entry, for information only.
        last: EntryId,
    },
    /// AppendEntries (Raft paper, section 5.3).
    Append {
        term: Term,
        /// The entry before the first one sent.
        prev: EntryId,
        /// Terms of the entries `prev.index + 1 ..`. Their bytes are sent beside the message, in this order.
        entries: Vec<Term>,
        /// The leader's commit index. The receiver clamps it to what agrees with the leader's log.
        commit: LogIndex,
        /// Whether the receiver must reply at once (a probe). Otherwise it replies when its stable index rises.
        wants_reply: bool,
    },
    /// Reply to [`Message::Append`]. Also sent whenever the stable index rises.
    AppendReply { term: Term, outcome: AppendOutcome },
    /// Shows that the leader is alive. Replies repeat `round`, so the leader knows which heartbeat a quorum has answered.
    Heartbeat {
        term: Term,
        /// The leader's commit index, clamped to what this peer is known to have.
        commit: LogIndex,
        /// Counts from 1 in each term; 0 is never sent.
        round: u64,
    },
    /// Reply to [`Message::Heartbeat`]. Round 0 notifies a leader of a higher term.
    HeartbeatReply {
        term: Term,
        round: u64,
        /// As in [`AppendOutcome::Accepted`].
        matched: LogIndex,
        /// As in [`AppendOutcome::Accepted`].
        stable: LogIndex,
    },
    /// Asks how far the receiver's log reaches, because the sender has an unconfirmed tail (rule 11).
    TailQuery {
        /// A term above the tail's.
        term: Term,
        /// The sender's unconfirmed tail.
        tail: EntryId,
    },
    TailReply {
        /// The sender's term. The reply counts only if it is above the tail's.
        term: Term,
        /// The sender's last entry or its own unconfirmed tail, whichever is higher.
        tail: EntryId,
        /// The sender's last intact entry, at most `tail`.
        last: EntryId,
    },
    /// Asks the receiver to campaign at once: a leadership transfer (Raft thesis, section 3.10).
    TimeoutNow { term: Term },
    /// The leader's log up to `index` is committed as soon as the receiver has stored it (`promise.rs`).
    Promise { term: Term, index: LogIndex },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AppendOutcome {
    /// Both logs agree up to `matched`.
    Accepted {
        /// Last index up to which the follower's log agrees with that of this term's leader (`matchIndex` in the Raft paper).
        matched: LogIndex,
        /// Last stable index, at most `matched`.
        stable: LogIndex,
    },
    /// The follower lacks `prev`.
    Rejected {
        /// Index of the missing `prev`, by which the leader recognizes a stale rejection.
        prev_index: LogIndex,
        /// The follower's last entry at or before it whose term is not above that of `prev`.
        hint: EntryId,
    },
}

/// Number of slots in the outbox. A slot is a kind of message. Only the newest message of each slot is kept for a peer. Positive and
/// negative replies have separate slots, so that a refusal never replaces a grant or an acknowledgement.
pub(super) const MESSAGE_SLOTS: u8 = 15;

fn is_in_range(index: LogIndex) -> bool {
    index.get() <= COUNTER_MAX
}

fn is_valid_id(id: EntryId) -> bool {
    id.term.get() <= COUNTER_MAX
        && is_in_range(id.index)
        && (id.index > LogIndex::ZERO || id.term == Term::ZERO)
}

impl Message {
    /// Whether the message comes from a leader, or prepares an election. Only such messages count if the sender is no member here.
    pub const fn is_for_leadership(&self) -> bool {
        matches!(
            self,
            Self::Append { .. }
                | Self::Heartbeat { .. }
                | Self::PreVote { .. }
                | Self::Vote { .. }
                | Self::TailQuery { .. }
        )
    }

    /// Whether a correct node could have sent the message. Counters are at most [`COUNTER_MAX`], so that no
    /// arithmetic overflows. Terms of entries never fall and are not above the leader's.
    pub fn is_well_formed(&self) -> bool {
        let term = self.term();
        // A node with a new data directory replies in term 0. No request has term 0.
        let is_reply =
            matches!(self, Self::PreVoteReply { .. } | Self::VoteReply { .. } | Self::TailReply { .. });
        if term.get() > COUNTER_MAX || (term == Term::ZERO && !is_reply) {
            return false;
        }
        match self {
            Self::PreVote { last, .. }
            | Self::PreVoteReply { last, .. }
            | Self::Vote { last, .. }
            | Self::VoteReply { last, .. } => is_valid_id(*last),
            Self::Append { prev, entries, commit, .. } => {
                is_valid_id(*prev)
                    && is_in_range(*commit)
                    && entries.len() as u64 <= COUNTER_MAX - prev.index.get()
                    && entries.first().is_none_or(|&first| first >= prev.term)
                    && entries.is_sorted()
                    && *entries.last().unwrap_or(&prev.term) <= term
            }
            Self::AppendReply { outcome, .. } => match *outcome {
                AppendOutcome::Accepted { matched, stable } => is_in_range(matched) && stable <= matched,
                AppendOutcome::Rejected { prev_index, hint } => is_in_range(prev_index) && is_valid_id(hint),
            },
            Self::Heartbeat { commit, round, .. } => is_in_range(*commit) && *round > 0,
            Self::HeartbeatReply { matched, stable, .. } => is_in_range(*matched) && stable <= matched,
            Self::TailQuery { tail, .. } => is_valid_id(*tail) && term > tail.term,
            Self::TailReply { tail, last, .. } => is_valid_id(*tail) && is_valid_id(*last) && last <= tail,
            Self::TimeoutNow { .. } => true,
            Self::Promise { index, .. } => is_in_range(*index),
        }
    }

    pub fn term(&self) -> Term {
        match *self {
            Self::PreVote { term, .. }
            | Self::PreVoteReply { term, .. }
            | Self::Vote { term, .. }
            | Self::VoteReply { term, .. }
            | Self::Append { term, .. }
            | Self::AppendReply { term, .. }
            | Self::Heartbeat { term, .. }
            | Self::HeartbeatReply { term, .. }
            | Self::TailQuery { term, .. }
            | Self::TailReply { term, .. }
            | Self::Promise { term, .. }
            | Self::TimeoutNow { term } => term,
        }
    }

    /// The slot of the message, below [`MESSAGE_SLOTS`].
    pub(super) fn slot(&self) -> u8 {
        match self {
            Self::PreVote { .. } => 0,
            Self::PreVoteReply { granted, .. } => 1 + u8::from(*granted),
            Self::Vote { .. } => 3,
            Self::VoteReply { granted, .. } => 4 + u8::from(*granted),
            Self::Append { .. } => 6,
            Self::AppendReply { outcome: AppendOutcome::Accepted { .. }, .. } => 7,
            Self::AppendReply { outcome: AppendOutcome::Rejected { .. }, .. } => 8,
            Self::Heartbeat { .. } => 9,
            Self::HeartbeatReply { .. } => 10,
            Self::TailQuery { .. } => 11,
            Self::TailReply { .. } => 12,
            Self::TimeoutNow { .. } => 13,
            Self::Promise { .. } => 14,
        }
    }
}
