//! Passes the topic lists of deleted events between the reader and the peers (decision 0021). With these lists, a subscription can pass
//! deleted events that don't match its filter.
//!
//! Nobody reports which lists it has. A node asks one peer for as long as that answers, and otherwise the next one, once a second. A
//! learner gets no vote while it copies from its leader: the operator could then remove the only node that has the lists.
//!
//! A node that has installed a checkpoint lacks these lists, and copies them from the newest to the oldest. The reader reads and writes the
//! files.

use std::collections::BTreeMap;

use tercet_core::base::clock::NS_PER_S;
use tercet_core::base::ids::{NodeId, Offset};
use tercet_core::entry::{CopiedList, Place};

use crate::protocol::peer::Report;

/// A peer that makes no progress for this time has all the lists that it can get.
const COPY_PAUSE_NS_MAX: u64 = NS_PER_S;

#[derive(Default)]
pub struct ListCopies {
    /// The end of the list that this node lacks.
    wanted: Option<Place>,
    /// The peer that was asked last.
    source: Option<NodeId>,
    /// The copy has made progress since the last tick.
    has_progressed: bool,
    /// The progress of each peer that copies lists from this node.
    served: BTreeMap<NodeId, Served>,
}

/// The last answer that has brought a peer further.
#[derive(Clone, Copy)]
struct Served {
    /// The start of the list that was sent. `None`: the peer got a checkpoint, which leaves it without lists.
    start: Option<Place>,
    sent_ns: u64,
}

pub enum ReceivedList {
    Unwanted,
    /// The peer is still making the list, so the request must be repeated.
    Unfinished,
    Complete,
}

impl ListCopies {
    pub fn is_copying(&self, peer: NodeId, now_ns: u64) -> bool {
        let Some(served) = self.served.get(&peer) else { return false };
        let has_all = served.start.is_some_and(|start| start.offset == Offset(1));
        !has_all && now_ns < served.sent_ns + COPY_PAUSE_NS_MAX
    }

    /// Counts the peer as copying, because it can catch up with the log before its first request for a list arrives.
    pub fn note_checkpoint(&mut self, peer: NodeId, now_ns: u64) {
        self.served.insert(peer, Served { start: None, sent_ns: now_ns });
    }

    pub fn want(&mut self, wanted: Option<Place>, leader: Option<NodeId>) {
        // An older list continues the copy from the same peer. A new copy begins at the leader.
        let is_continued = wanted.zip(self.wanted).is_some_and(|(next, last)| next.index < last.index);
        if !is_continued {
            self.source = leader;
        }
        self.wanted = wanted;
        self.has_progressed = true;
    }

    /// Chooses the next of the `linked` peers, and returns true, if the copy has made no progress since the last call. Call this every
    /// second.
    pub fn tick(&mut self, linked: impl Iterator<Item = NodeId>) -> bool {
        if self.wanted.is_none() || std::mem::take(&mut self.has_progressed) {
            return false;
        }
        self.source = linked.min_by_key(|peer| (Some(*peer) <= self.source, *peer));
        true
    }

    /// The request for the wanted list, and its receiver.
    pub fn request(&self) -> Option<(NodeId, Report)> {
        self.source.zip(self.wanted.map(Report::FetchTopicList))
    }

    pub fn note_sent(&mut self, peer: NodeId, list: &CopiedList, now_ns: u64) {
        // A peer that can't store a list requests it for ever. So sending the same list again doesn't count as progress.
        if list.is_unfinished() || self.served.get(&peer).is_none_or(|last| last.start != Some(list.start)) {
            self.served.insert(peer, Served { start: Some(list.start), sent_ns: now_ns });
        }
    }

    pub fn receive(&mut self, peer: NodeId, list: &CopiedList) -> ReceivedList {
        if self.wanted != Some(list.end) {
            return ReceivedList::Unwanted;
        }
        self.source = Some(peer);
        if !list.is_unfinished() {
            return ReceivedList::Complete;
        }
        self.has_progressed = true;
        ReceivedList::Unfinished
    }
}
