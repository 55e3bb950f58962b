//! Hard state: it must be durable before messages that depend on it are sent (Raft paper, figure 2).
//!
//! A node that forgets its vote in a crash could vote twice in a term. But the core can't wait for the disk. So each change gets
//! a version: the caller writes the state and reports that version, and the core holds its messages until then.

use std::hash::{Hash, Hasher};

use tercet_core::base::ids::{COUNTER_MAX, EntryId, LogIndex, NodeId, Term};

/// Term, vote and unconfirmed tail. Always synced to disk, also in a `memory` cluster (rule 6).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
pub struct HardState {
    /// Latest term that this node has seen. It never falls.
    pub term: Term,
    pub voted_for: Option<NodeId>,
    /// The [unconfirmed tail](super::unconfirmed_tail): the last entry that this node may have acknowledged and lost.
    pub unconfirmed_tail: Option<EntryId>,
}

impl HardState {
    /// Whether the term is later than `after`, and the node `own` has not voted for itself in it. Then `own` has not led this term.
    pub fn has_other_leader(&self, own: NodeId, after: Term) -> bool {
        self.term > after && self.voted_for != Some(own)
    }
}

/// A hard state that the caller must make durable.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct HardStateWrite {
    /// Pass it to [`Raft::hard_state_flushed`](super::Raft::hard_state_flushed) afterwards.
    pub version: u64,
    pub state: HardState,
}

/// The unconfirmed tail of a node that does not know which entries it lost, in terms up to `term`.
pub const fn unknown_tail(term: Term) -> EntryId {
    EntryId { term, index: LogIndex(COUNTER_MAX) }
}

pub const fn is_unknown_tail(tail: EntryId) -> bool {
    tail.index.0 == COUNTER_MAX
}

/// The hard state and its versions, with `flushed <= reported <= version`. Version 0 is the restored one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct HardStateCell {
    state: HardState,
    /// Increases with each change of `state`.
    version: u64,
    /// The newest version that the caller has taken for writing.
    reported: u64,
    /// The newest version that is durable.
    flushed: u64,
}

/// Hashes only how many versions are pending, so that the model checker treats equivalent states as equal.
impl Hash for HardStateCell {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.state.hash(hasher);
        (self.version - self.reported, self.version - self.flushed.min(self.version)).hash(hasher);
    }
}

impl HardStateCell {
    pub(super) fn restored(state: HardState) -> Self {
        Self { state, version: 0, reported: 0, flushed: 0 }
    }

    pub(super) fn get(&self) -> &HardState {
        &self.state
    }

    pub(super) fn version(&self) -> u64 {
        self.version
    }

    pub(super) fn is_durable(&self) -> bool {
        self.flushed == self.version
    }

    pub(super) fn has_flushed(&self, version: u64) -> bool {
        self.flushed >= version
    }

    pub(super) fn put(&mut self, state: HardState) {
        assert!(
            state.term >= self.state.term,
            "hard state invariant: the term must not fall (from {} to {})",
            self.state.term,
            state.term
        );
        assert!(
            state.term > self.state.term
                || self.state.voted_for.is_none()
                || state.voted_for == self.state.voted_for,
            "hard state invariant: second vote in term {}",
            state.term
        );
        if state != self.state {
            self.state = state;
            self.version += 1;
        }
    }

    /// Creates a new version of the same state, so that it is written again. A restored unconfirmed tail may not be durable yet.
    pub(super) fn require_write(&mut self) {
        self.version += 1;
    }

    pub(super) fn has_unreported(&self) -> bool {
        self.reported < self.version
    }

    /// Returns the state that the caller must write, once for each version.
    pub(super) fn take_new(&mut self) -> Option<HardStateWrite> {
        if self.reported == self.version {
            return None;
        }
        self.reported = self.version;
        Some(HardStateWrite { version: self.version, state: self.state })
    }

    /// Records that `version` is durable, unless the caller never got that version. Returns the newest durable version.
    pub(super) fn note_flushed(&mut self, version: u64) -> u64 {
        if version <= self.reported {
            self.flushed = self.flushed.max(version);
        }
        self.flushed
    }
}
