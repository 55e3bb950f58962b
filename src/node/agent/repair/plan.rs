//! Decides how to repair one *run* of consecutive lost entries, from the answers of the other nodes. It uses no clock, disk or network.
//! To *widen* a run is to extend it to the end of the next run or of its segment.
//!
//! Every other node is asked for its entries of the run, piece by piece. For each piece it answers: held (with the
//! entries), damaged there too, absent, trimmed, or unsure. An unsure node is asked again.
//!
//! If the copies form an unbroken chain from the end of the run back to its start, they are the lost entries:
//! [`Verdict::Solved`]. Otherwise, once all nodes have answered, the run is widened. If it cannot be widened, the
//! verdict is one of these:
//!
//! - [`Verdict::Trimmed`]: a node has trimmed a part, so the part was committed, and no node will have it again. This
//!   also applies if the remaining nodes stay unsure for long.
//! - [`Verdict::Unrecoverable`]: a quorum may have held the first entry that is missing everywhere. It may have been
//!   committed, so it must not be dropped (PITFALLS 63).
//! - [`Verdict::Retry`]: the copies contradict each other, or may differ from the lost entries. The other nodes
//!   will settle this among themselves.
//! - [`Verdict::Cut`]: the missing entries were never committed, so the log is truncated there.
//!
//! A cut needs a second round of questions, because the answers of one round may describe a state that never existed.

use std::collections::BTreeMap;

use tercet_core::base::ids::{LogIndex, NodeId};
use tercet_core::entry::Entry;

use crate::protocol::peer::CopyState;

/// The entries from `first` to `last`, both included.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IndexRange {
    pub first: LogIndex,
    pub last: LogIndex,
}

/// A run of lost entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Missing {
    pub first: LogIndex,
    pub last: LogIndex,
    /// Chain value before the first entry.
    pub chain_before: u64,
    /// Chain value of the last entry.
    pub chain_last: u64,
}

/// What to do about a run.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Wait for more answers.
    Wait,
    /// Put these entries in: they are the lost ones.
    Solved(Vec<Entry>),
    /// Truncate the log: the missing entries were never committed. Then append these copies, which continue it.
    Cut(Vec<Entry>),
    /// This entry may have been committed, and no node has it.
    Unrecoverable(LogIndex),
    /// Retention has removed the entries on other nodes, and no node has intact copies.
    Trimmed,
    /// The answers decide nothing. Later answers may.
    Retry,
}

#[derive(Debug)]
struct Peer {
    id: NodeId,
    /// Everything before this index is answered.
    next: LogIndex,
    /// The ranges in which the peer's own copies are damaged.
    damaged: Vec<IndexRange>,
    /// The peer held committed entries of the run until retention removed them.
    has_trimmed: bool,
    /// The number of consecutive `Unsure` answers.
    unsure_count: u32,
}

/// After this many unsure answers (one every 200 ms) a node is not waited for, if others have trimmed the entries. It
/// may be waiting for this node.
const UNSURE_MAX: u32 = 25;

/// The questions about one run, and the answers.
#[derive(Debug)]
pub struct Inquiry {
    missing: Missing,
    quorum: usize,
    peers: Vec<Peer>,
    /// The received copies of each index. Nodes can have different entries at an index that was not committed.
    copies: BTreeMap<LogIndex, Vec<Entry>>,
}

impl Inquiry {
    /// `others` are all other voters. `quorum` is the quorum of the whole cluster.
    pub fn new(missing: Missing, others: &[NodeId], quorum: usize) -> Self {
        let peer = |id: &NodeId| Peer {
            id: *id,
            next: missing.first,
            damaged: Vec::new(),
            has_trimmed: false,
            unsure_count: 0,
        };
        Self { missing, quorum, peers: others.iter().map(peer).collect(), copies: BTreeMap::new() }
    }

    /// The range to request from `peer` next. `None` if it has answered everything.
    pub fn question(&self, peer: NodeId) -> Option<IndexRange> {
        let peer = self.peers.iter().find(|known| known.id == peer)?;
        (peer.next <= self.missing.last).then_some(IndexRange { first: peer.next, last: self.missing.last })
    }

    /// Adds an answer and returns true if it was expected and useful. Answers to older questions are ignored.
    pub fn add_answer(
        &mut self,
        peer: NodeId,
        IndexRange { first, last }: IndexRange,
        state: CopyState,
        entries: Vec<Entry>,
    ) -> bool {
        let Some(known) = self.peers.iter_mut().find(|known| known.id == peer) else { return false };
        if first != known.next || last > self.missing.last || last < first {
            return false;
        }
        known.unsure_count = if state == CopyState::Unsure { known.unsure_count + 1 } else { 0 };
        match state {
            CopyState::Unsure => return false,
            // The peer's log ends here, so this answer covers the rest of the run.
            CopyState::Absent => known.next = self.missing.last.next(),
            CopyState::Trimmed => {
                known.has_trimmed = true;
                known.next = last.next();
            }
            CopyState::Damaged => {
                known.damaged.push(IndexRange { first, last });
                known.next = last.next();
            }
            CopyState::Held => {
                known.next = last.next();
                for entry in entries {
                    let copies = self.copies.entry(entry.index()).or_default();
                    if copies.iter().all(|copy| copy.chain() != entry.chain()) {
                        copies.push(entry);
                    }
                }
            }
        }
        true
    }

    /// The decision from the answers so far. `can_widen`: the run can still be widened. Then the result is
    /// [`Verdict::Wait`], and the caller widens the run once [`Inquiry::is_exhausted`].
    pub fn verdict(&self, can_widen: bool) -> Verdict {
        if let Some(copies) = self.find_lost_entries() {
            return Verdict::Solved(copies);
        }
        if self.is_deadlocked() {
            return Verdict::Trimmed;
        }
        if !self.is_exhausted() || can_widen {
            return Verdict::Wait;
        }
        if self.peers.iter().any(|peer| peer.has_trimmed) {
            return Verdict::Trimmed;
        }
        // A cut keeps the copies that continue the log. They may be the lost entries, and may be committed.
        let Some(prefix) = self.find_continuation() else { return Verdict::Retry };
        let missing = prefix.last().map_or(self.missing.first, |entry| entry.index().next());
        if missing <= self.missing.last && self.may_be_committed(missing) {
            Verdict::Unrecoverable(missing)
        } else if prefix.iter().any(|entry| self.may_be_committed(entry.index())) {
            Verdict::Retry
        } else {
            Verdict::Cut(prefix)
        }
    }

    /// Whether a quorum may have held this node's lost entry. Another node counts only if its own copy is damaged. If that node has
    /// another entry there, or its log ends earlier, it never acknowledged this entry or has truncated it. Only uncommitted entries
    /// are truncated.
    fn may_be_committed(&self, index: LogIndex) -> bool {
        let lost_too =
            |peer: &&Peer| peer.damaged.iter().any(|range| (range.first..=range.last).contains(&index));
        // The 1 counts this node.
        1 + self.peers.iter().filter(lost_too).count() >= self.quorum
    }

    /// The entries were committed and trimmed, and the nodes that may still have copies stay unsure. Without this
    /// check, two nodes in repair could wait for each other for ever.
    fn is_deadlocked(&self) -> bool {
        let is_unsure = |peer: &Peer| peer.unsure_count >= UNSURE_MAX;
        self.peers.iter().any(|peer| peer.has_trimmed)
            && self.peers.iter().any(is_unsure)
            && self.peers.iter().all(|peer| peer.next > self.missing.last || is_unsure(peer))
    }

    /// All nodes have answered everything.
    pub fn is_exhausted(&self) -> bool {
        self.peers.iter().all(|peer| peer.next > self.missing.last)
    }

    /// The copies that lead back from the chain value of the last lost entry to the value before the first. Each
    /// chain value allows only one entry, so these are the lost entries.
    fn find_lost_entries(&self) -> Option<Vec<Entry>> {
        let mut found = Vec::new();
        let mut index = self.missing.last;
        let mut chain = self.missing.chain_last;
        while index >= self.missing.first {
            let copy = self.copies.get(&index)?.iter().find(|copy| copy.chain() == chain)?;
            chain = copy.header().prev_chain;
            found.push(copy.clone());
            index = index.prev();
        }
        found.reverse();
        (chain == self.missing.chain_before).then_some(found)
    }

    /// The copies that continue the log from the start of the run. `None` if two copies of one index do.
    fn find_continuation(&self) -> Option<Vec<Entry>> {
        let mut found: Vec<Entry> = Vec::new();
        let mut index = self.missing.first;
        let mut chain = self.missing.chain_before;
        while index <= self.missing.last {
            let copies = self.copies.get(&index).into_iter().flatten();
            let mut fitting = copies.filter(|copy| copy.header().prev_chain == chain);
            let Some(next) = fitting.next() else { break };
            if fitting.next().is_some() {
                return None;
            }
            chain = next.chain();
            found.push(next.clone());
            index = index.next();
        }
        Some(found)
    }
}
