//! Passes the topic lists of deleted events between the reader and the peers (decision 0021). With these lists, a subscription can pass
//! deleted events that don't match its filter.
//!
//! Nobody reports which lists it has. A node asks one peer for as long as that answers, and otherwise the next one, once a second. A
//! learner gets no vote while it copies from its leader: the operator could then remove the only node that has the lists.
//!
//! A node that has installed a checkpoint lacks these lists, and copies them from the newest to the oldest. The reader reads and writes the
//! files. This file changes only [`ListCopies`]: whom this node asks, and which peers are still copying from it.

use std::collections::BTreeMap;

use crate::agent::batcher::Batcher;
use crate::agent::rings::commands::ArchiveTask;
use crate::base::clock::{Clock, NS_PER_S};
use crate::base::ids::{NodeId, Offset};
use crate::entry::{CopiedList, Place};
use crate::protocol::peer::Report;

/// A peer that makes no progress for this time has all the lists that it can get.
const COPY_PAUSE_NS_MAX: u64 = NS_PER_S;

#[derive(Default)]
pub(in super::super) struct ListCopies {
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
}

impl<C: Clock> Batcher<C> {
    pub(super) fn want_list(&mut self, wanted: Option<Place>) {
        let copies = &mut self.list_copies;
        // An older list continues the copy from the same peer. A new copy begins at the leader.
        let is_continued = wanted.zip(copies.wanted).is_some_and(|(next, last)| next.index < last.index);
        if !is_continued {
            copies.source = self.cx.raft.leader();
        }
        copies.wanted = wanted;
        copies.has_progressed = true;
        self.request_list();
    }

    /// Asks the next connected peer if the copy has made no progress since the last call. Call this every second.
    pub(in super::super) fn tick_list_copies(&mut self) {
        let copies = &mut self.list_copies;
        if copies.wanted.is_none() || std::mem::take(&mut copies.has_progressed) {
            return;
        }
        let linked =
            || self.peers.iter().filter(|peer| peer.link.is_some()).map(crate::agent::batcher::Peer::id);
        copies.source = linked().filter(|peer| Some(*peer) > copies.source).min().or_else(|| linked().min());
        self.request_list();
    }

    fn request_list(&mut self) {
        if let ListCopies { wanted: Some(end), source: Some(peer), .. } = self.list_copies {
            self.send_report(peer, Report::FetchTopicList(end));
        }
    }

    pub(super) fn send_list(&mut self, peer: NodeId, list: Box<CopiedList>) {
        let served = &mut self.list_copies.served;
        // A peer that can't store a list requests it for ever. So sending the same list again doesn't count as progress.
        if list.is_unfinished() || served.get(&peer).is_none_or(|last| last.start != Some(list.start)) {
            served.insert(peer, Served { start: Some(list.start), sent_ns: self.cx.now_ns });
        }
        self.send_report(peer, Report::TopicList(list));
    }

    /// Handles a peer's report about topic lists. Returns any other report to the caller.
    pub(in super::super) fn receive_for_lists(&mut self, peer: NodeId, report: Report) -> Option<Report> {
        let task = match report {
            Report::FetchTopicList(end) => ArchiveTask::CopyList { peer, end },
            Report::TopicList(list) if self.list_copies.wanted != Some(list.end) => return None,
            Report::TopicList(list) if list.is_unfinished() => {
                self.list_copies.source = Some(peer);
                self.list_copies.has_progressed = true;
                self.request_list();
                return None;
            }
            Report::TopicList(list) => {
                self.list_copies.source = Some(peer);
                ArchiveTask::List(list)
            }
            _ => return Some(report),
        };
        // If the ring is full, a later tick repeats the request.
        let _ = self.cx.rings.archive.sender.push(task);
        None
    }
}
