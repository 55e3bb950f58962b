//! The invariants, one file each. [`Invariants`] passes them every node after each of its turns, every reply between
//! nodes, everything that clients learn, and at the end all logs.

mod acknowledged;
mod archive;
mod attempts;
mod bounded_memory;
mod checksums;
mod clock_steps;
mod commit_never_falls;
mod consumers;
mod credit;
mod election_safety;
mod erased_rows;
mod exactly_once;
mod follower_commits;
mod ids;
mod kafka;
mod kept_rules;
mod leader_append_only;
mod leader_completeness;
mod leader_votes;
mod linearizable;
mod log_matching;
mod offsets;
mod one_change;
mod promises;
mod quorum_stable;
mod readers;
mod retention;
mod service;
mod state_machine_safety;
mod subscriptions;
pub(super) mod tables;
mod term_starts;
mod time;
mod topics;
pub(super) mod transactions;
mod versions;
mod votes;

pub use self::archive::{Archives, FilesState, is_erased};
pub use self::consumers::{READER, READER_TOPICS, check_reader};
pub use self::kafka::{BUSY_PARTITION, DELETED_TOPIC, KafkaHistory, KafkaPartition, Seen};
pub use self::tables::{FILLER, History, LIMIT_KEY, Operation, ROWS, Request, SEEN_KEY, STATE};
pub use self::time::{FAR_NS, TimeHistory};
use super::report::Violation;
use super::workload::{Ack, Delivered, Fact, SubscriptionStart, TopicsCounted};
use crate::sim::workload::FailureCounts;
use tercet::agent::batcher::{BatcherLimits, Configurations, Holdings, RetentionSettings};
use tercet::base::ids::{EntryId, Epoch, Incarnation, LogIndex, NodeId, Offset, Term};
use tercet::entry::{Entry, Member};
use tercet::protocol::peer::{PeerFrame, decode_peer_frame};
use tercet::raft::{Message, Raft, TermRuns};
use tercet::stream::Producers;

#[derive(Clone, Copy)]
pub struct View<'a> {
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// Number of the node's start.
    pub start_count: u64,
    pub raft: &'a Raft,
    /// The configuration in force, and the older ones that a truncation could restore.
    pub configurations: &'a Configurations,
    pub producers: &'a Producers,
    /// The applied index, and the chain value there.
    pub applied: (LogIndex, u64),
    /// The offset after the last applied event.
    pub applied_next_offset: Offset,
    /// The index of the producers' table, and the chain value there.
    pub state: (LogIndex, u64),
    /// The last flushed index, in the log after `flushed_generation` truncations.
    pub flushed: LogIndex,
    /// Truncations that the log writer has carried out. The core may be ahead.
    pub flushed_generation: u64,
    /// The log was repaired before this start, or its unconfirmed tail was given up.
    pub started_after_repair: bool,
    /// The last entry that a topic list contains.
    pub listed: LogIndex,
    pub holdings: Holdings,
    /// As leader: the trim that is not applied yet, and for each retention setting the largest value of this node and the
    /// voters that it is connected to.
    pub trim: Option<(EntryId, RetentionSettings)>,
}

impl View<'_> {
    /// The voters with the incarnations that this node accepts (zero: the first one that it connected to).
    fn voters(&self) -> &[Member] {
        &self.configurations.newest().voters
    }
}

/// The last index up to which two logs agree; zero if unknown.
fn last_agreed(one: &TermRuns, other: &TermRuns) -> LogIndex {
    let least = one.base().index.max(other.base().index);
    let mut index = one.last_index().min(other.last_index());
    while index > least && one.term_at(index) != other.term_at(index) {
        index = index.prev();
    }
    let same = index >= least && one.term_at(index).is_some() && one.term_at(index) == other.term_at(index);
    if same { index } else { LogIndex::ZERO }
}

/// A reply that one node sent to another.
#[derive(Clone, Copy)]
pub struct Reply<'a> {
    pub from: NodeId,
    pub incarnation: Incarnation,
    pub to: NodeId,
    pub message: &'a Message,
    /// The last index that the sender had flushed at that time.
    pub flushed: LogIndex,
}

/// All logs at the end, after a clean stop and a recovery.
pub struct End {
    /// Each log from its first entry on, with the entries that retention has deleted.
    pub logs: Vec<(NodeId, Vec<Entry>)>,
    /// All nodes lacked the state of the service.
    pub is_state_lost: bool,
    pub are_tables_lost: bool,
}

impl End {
    /// The first node's log. Another invariant checks that all logs are equal.
    #[must_use]
    pub fn log(&self) -> &[Entry] {
        self.logs.first().map_or(&[], |(_, log)| log)
    }
}

/// A property that must always hold. Each method checks one kind of observation.
trait Invariant {
    fn name(&self) -> &'static str;

    /// A node after one of its turns.
    fn observe(&mut self, _view: &View<'_>) -> Result<(), String> {
        Ok(())
    }

    /// A reply between two nodes, when it is sent.
    fn check_reply(&mut self, _reply: &Reply<'_>) -> Result<(), String> {
        Ok(())
    }

    /// A publisher received an acknowledgement.
    fn check_ack(&mut self, _ack: &Ack) -> Result<(), String> {
        Ok(())
    }

    /// A caller received the reply to the call at this offset.
    fn note_service_reply(&mut self, _offset: Offset, _body_hash: u64) {}

    /// A node has counted the topics in a part of its log.
    fn note_topics(&mut self, _counted: &TopicsCounted) {}

    /// A subscriber received an event.
    fn check_delivery(&mut self, _event: &Delivered) -> Result<(), String> {
        Ok(())
    }

    /// A subscriber learned that the log starts after the offset it asked for.
    fn note_trimmed(&mut self, _asked: Offset, _first: Offset) -> Result<(), String> {
        Ok(())
    }

    /// A short subscription began.
    fn check_subscription_start(&mut self, _start: &SubscriptionStart) -> Result<(), String> {
        Ok(())
    }

    /// A short subscription received an event.
    fn check_subscription_event(&mut self, _reading: u64, _offset: Offset) -> Result<(), String> {
        Ok(())
    }

    /// A node reported that a short subscription has received all matching events up to this offset.
    fn note_subscription_progress(&mut self, _reading: u64, _offset: Offset) -> Result<(), String> {
        Ok(())
    }

    /// A client asks for the commit position, linearizably.
    fn note_read(&mut self, _request_id: u64) -> Result<(), String> {
        Ok(())
    }

    /// The leader replied that the log is committed up to this offset.
    fn check_read_reply(&mut self, _request_id: u64, _last_offset: Offset) -> Result<(), String> {
        Ok(())
    }

    /// A backup has copied the log up to this entry.
    fn check_copy(&mut self, _newest: EntryId) -> Result<(), String> {
        Ok(())
    }

    /// A consumer's position is stored.
    fn note_position(&mut self, _consumer: u16, _epoch: Epoch, _position: Offset) -> Result<(), String> {
        Ok(())
    }

    /// A consumer's name was opened, and continues at `position`.
    fn check_consumer(&mut self, _consumer: u16, _epoch: Epoch, _position: Offset) -> Result<(), String> {
        Ok(())
    }

    /// This leader has opened a consumer's name, and reported these failures.
    fn note_attempts(
        &mut self,
        _consumer: u16,
        _epoch: Epoch,
        _leader: (NodeId, Term),
        _counts: FailureCounts,
    ) {
    }

    /// The program of this epoch was replaced while it was connected to this leader. It had at most these failures.
    fn note_replaced(
        &mut self,
        _consumer: u16,
        _epoch: Epoch,
        _leader: (NodeId, Term),
        _counts: FailureCounts,
    ) {
    }

    /// All disks were replaced. The new ones have the same committed log, and one more entry.
    fn note_restored(&mut self) {}

    /// The cluster begins with entries of these terms, which count as committed, and one more entry.
    fn begin_after(&mut self, _terms: &[Term]) {}

    /// All logs at the end.
    fn finish(&mut self, _end: &End) -> Result<(), String> {
        Ok(())
    }
}

pub struct Invariants {
    all: Vec<Box<dyn Invariant>>,
    /// The only one that holds across a loss.
    offsets: offsets::Offsets,
    leaders: election_safety::LeaderCount,
}

impl Invariants {
    /// `durable` is true if stable means flushed.
    #[must_use]
    pub fn new(
        durable: bool,
        limits: BatcherLimits,
        segment_bytes: u64,
        retention: [RetentionSettings; 2],
    ) -> Self {
        let recovered_bytes = if durable { 0 } else { 2 * segment_bytes };
        let election = election_safety::ElectionSafety::default();
        let leaders = election.count();
        let mut all: Vec<Box<dyn Invariant>> = vec![
            Box::new(election),
            Box::new(votes::Votes::default()),
            Box::new(leader_votes::LeaderVotes::default()),
            Box::new(promises::Promises::default()),
            Box::new(credit::Credit::default()),
            Box::new(versions::SupportedVersion),
            Box::new(one_change::OneChange::default()),
            Box::new(log_matching::LogMatching::default()),
            Box::new(leader_append_only::LeaderAppendOnly::default()),
            Box::new(leader_completeness::LeaderCompleteness::default()),
            Box::new(state_machine_safety::StateMachineSafety::default()),
            Box::new(bounded_memory::BoundedMemory::new(limits, recovered_bytes)),
            Box::new(commit_never_falls::CommitNeverFalls::default()),
            Box::new(follower_commits::FollowerCommits::default()),
            Box::new(checksums::Checksums::default()),
            Box::new(acknowledged::Acknowledged::default()),
            Box::new(exactly_once::ExactlyOnce),
            Box::new(consumers::Consumers::default()),
            Box::new(ids::Ids::default()),
            Box::new(clock_steps::KnownClockSteps::default()),
            Box::new(term_starts::KnownTermStarts::default()),
            Box::<service::Service>::default(),
            Box::new(attempts::Attempts::default()),
            Box::new(readers::Readers::default()),
            Box::new(subscriptions::Subscriptions::default()),
            Box::new(kept_rules::KeptRules),
            Box::new(erased_rows::ErasedRows),
            Box::new(topics::Topics::default()),
            Box::new(linearizable::Linearizable::default()),
            Box::new(retention::Retention::new(retention)),
        ];
        if durable {
            all.push(Box::new(quorum_stable::QuorumStable::default()));
        }
        Self { all, offsets: offsets::Offsets::default(), leaders }
    }

    #[must_use]
    pub fn elections(&self) -> u64 {
        self.leaders.get()
    }

    fn check_all(
        &mut self,
        mut check: impl FnMut(&mut dyn Invariant) -> Result<(), String>,
    ) -> Result<(), Violation> {
        let offsets: &mut dyn Invariant = &mut self.offsets;
        for invariant in self.all.iter_mut().map(Box::as_mut).chain([offsets]) {
            check(invariant).map_err(|what| Violation::new(invariant.name(), what))?;
        }
        Ok(())
    }

    /// Checks a node after one of its turns.
    ///
    /// # Errors
    /// The first invariant that does not hold.
    pub fn observe(&mut self, view: &View<'_>) -> Result<(), Violation> {
        self.check_all(|invariant| invariant.observe(view))
    }

    /// Checks the frame of a reply that `from` has just sent. Returns whether it grants a vote.
    ///
    /// # Errors
    /// The first invariant that does not hold.
    pub fn check_reply(
        &mut self,
        (from, incarnation): (NodeId, Incarnation),
        to: NodeId,
        frame: &[u8],
        flushed: LogIndex,
    ) -> Result<bool, Violation> {
        let split = tercet::protocol::frame::split_frame(frame);
        let Ok(Some((frame, _))) = split else { return Ok(false) };
        let Ok(PeerFrame::Raft { message, .. }) = decode_peer_frame(frame) else { return Ok(false) };
        self.check_all(|invariant| {
            invariant.check_reply(&Reply { from, incarnation, to, message: &message, flushed })
        })?;
        Ok(matches!(message, Message::VoteReply { granted: true, .. }))
    }

    /// Checks something that a client learned.
    ///
    /// # Errors
    /// The first invariant that does not hold.
    pub fn check_fact(&mut self, fact: &Fact) -> Result<(), Violation> {
        self.check_all(|invariant| match fact {
            Fact::Acknowledged(ack) => invariant.check_ack(ack),
            Fact::Replied { offset, body_hash } => {
                invariant.note_service_reply(*offset, *body_hash);
                Ok(())
            }
            Fact::Delivered(event) => invariant.check_delivery(event),
            Fact::LogTrimmed { asked, first } => invariant.note_trimmed(*asked, *first),
            Fact::SubscriptionBegan(start) => invariant.check_subscription_start(start),
            Fact::SubscriptionEvent { subscription_id, offset } => {
                invariant.check_subscription_event(*subscription_id, *offset)
            }
            Fact::SubscriptionProgress { subscription_id, offset } => {
                invariant.note_subscription_progress(*subscription_id, *offset)
            }
            Fact::TopicsCounted(counted) => {
                invariant.note_topics(counted);
                Ok(())
            }
            Fact::ReadRequested { request_id } => invariant.note_read(*request_id),
            Fact::ReadAnswered { request_id, last_offset } => {
                invariant.check_read_reply(*request_id, *last_offset)
            }
            Fact::Copied(newest) => invariant.check_copy(*newest),
            Fact::ConsumerOpened { consumer, epoch, position, counts, leader } => {
                invariant.note_attempts(*consumer, *epoch, *leader, *counts);
                invariant.check_consumer(*consumer, *epoch, *position)
            }
            Fact::ConsumerReplaced { consumer, epoch, counts, leader } => {
                invariant.note_replaced(*consumer, *epoch, *leader, *counts);
                Ok(())
            }
            Fact::PositionStored { consumer, epoch, position } => {
                invariant.note_position(*consumer, *epoch, *position)
            }
        })
    }

    /// The cluster was restored from a backup.
    pub fn note_restored(&mut self) {
        self.all.iter_mut().for_each(|invariant| invariant.note_restored());
    }

    /// The cluster continues with entries of these terms, and has lost later ones. So the `new` invariants take over.
    pub fn begin_after(&mut self, new: Self, terms: &[Term]) {
        *self = Self { offsets: std::mem::take(&mut self.offsets), ..new };
        self.all.iter_mut().for_each(|invariant| invariant.begin_after(terms));
    }

    /// The cluster has lost entries, and can't know that. So it uses their offsets again.
    pub fn forget_offsets(&mut self) {
        self.offsets = offsets::Offsets::default();
    }

    /// Checks all logs at the end.
    ///
    /// # Errors
    /// The first invariant that does not hold.
    pub fn finish(&mut self, end: &End) -> Result<(), Violation> {
        self.check_all(|invariant| invariant.finish(end))
    }
}
