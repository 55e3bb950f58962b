//! Checks that a program which repeats used sequences also repeats their events (decision 0023).
//!
//! The cluster acknowledges each event with a used sequence as a duplicate, and stores nothing. Another event would be lost silently. So
//! the publisher holds these acknowledgements back, and adds up the events' terms. If the repetition begins and ends at *marks* of the
//! producer's running sum, one subtraction verifies it, without any reading. Otherwise `stored.rs` adds up the events in the log.

use std::collections::{BTreeSet, VecDeque};

use tercet_core::base::ids::{Offset, ProducerId, Sequence};
use tercet_core::base::limits::FILTERS_MAX;
use tercet_core::entry::{EventView, ID_ATTRIBUTE, Signature, SumMark};
use tercet_core::protocol::client::AckKind;

use super::event::AckRange;
use super::outbox::{Acked, append};
use super::stored::{Search, Wanted};
use crate::cluster::Cluster;
use crate::error::Error;

/// Beyond this many events, neighbours share a block. An error then names a range of sequences instead of one.
const BLOCKS_MAX: usize = if cfg!(test) { 16 } else { 1 << 18 };

/// Consecutive events that must be in the log under the producer's name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Block {
    sum: u64,
    count: u64,
}

impl Block {
    const fn join(self, other: Self) -> Self {
        Self { sum: self.sum.wrapping_add(other.sum), count: self.count + other.count }
    }
}

/// The events that the cluster has answered, but that are not verified.
struct Unverified {
    first: Sequence,
    next: Sequence,
    /// The sum of all their terms.
    sum: u64,
    /// The marks show that some of them differ.
    is_different: bool,
    /// The log lacks one of them, because its id was known then, and is now forgotten.
    has_forgotten_id: bool,
    /// They leave out the events that the cluster has compared by their ids.
    blocks: Vec<Block>,
    /// Each block has `1 << block_shift` sequences.
    block_shift: u32,
    /// The offset of the first event in the blocks, if it is known.
    first_offset: Offset,
    /// The sequence of the last event in the blocks. Zero: they have none.
    last_stored: Sequence,
    acks: VecDeque<AckRange>,
}

impl Unverified {
    const fn begin_at(first: Sequence) -> Self {
        Self {
            first,
            next: first,
            sum: 0,
            is_different: false,
            has_forgotten_id: false,
            blocks: Vec::new(),
            block_shift: 0,
            first_offset: Offset::ZERO,
            last_stored: Sequence::ZERO,
            acks: VecDeque::new(),
        }
    }

    const fn block_of(&self, sequence: Sequence) -> usize {
        (sequence.since(self.first) >> self.block_shift) as usize
    }

    fn add_stored(&mut self, sequence: Sequence, offset: Offset, term: u64) {
        while self.block_of(sequence) >= BLOCKS_MAX {
            let join = |pair: &[Block]| pair.iter().copied().fold(Block::default(), Block::join);
            self.blocks = self.blocks.chunks(2).map(join).collect();
            self.block_shift += 1;
        }
        let place = self.block_of(sequence);
        self.blocks.resize(place + 1, Block::default());
        self.blocks[place] = self.blocks[place].join(Block { sum: term, count: 1 });
        if self.last_stored == Sequence::ZERO {
            self.first_offset = offset;
        }
        self.last_stored = sequence;
    }
}

pub(super) struct Repetition {
    producer: String,
    producer_id: ProducerId,
    signature: Signature,
    /// The first sequence that the producer has not used.
    pub(super) end: Sequence,
    marks: Vec<SumMark>,
    unverified: Unverified,
    topics: BTreeSet<String>,
    search: Search,
    /// A comparison that the program had not asked for was impossible.
    pub(super) is_postponed: bool,
}

impl Repetition {
    pub(super) fn new(
        producer: &str,
        producer_id: ProducerId,
        first: Sequence,
        end: Sequence,
        marks: &[SumMark],
    ) -> Self {
        Self {
            producer: producer.to_owned(),
            producer_id,
            signature: Signature::of(producer),
            end,
            marks: marks.to_vec(),
            unverified: Unverified::begin_at(first),
            topics: BTreeSet::new(),
            search: Search::default(),
            is_postponed: false,
        }
    }

    /// The number of events whose acknowledgements are held back.
    pub(super) const fn held_count(&self) -> usize {
        self.unverified.next.since(self.unverified.first) as usize
    }

    pub(super) fn is_finished(&self) -> bool {
        self.unverified.first == self.end
    }

    /// If the cluster has forgotten an event's id, its answer is a guess. The marks know the last refusal before each of them. So each
    /// range that they verify reports a refusal if it had any.
    pub(super) fn correct(&self, event: &EventView<'_>, mut acked: Acked) -> Acked {
        let is_guess = acked.offset == Offset::ZERO && acked.kind != AckKind::NotStored;
        if is_guess && event.attributes.get(ID_ATTRIBUTE).is_some() {
            if self.marks.iter().any(|mark| mark.last_refused == event.sequence) {
                acked.kind = AckKind::IdReused;
            } else if acked.kind == AckKind::IdReused {
                acked.kind = AckKind::DuplicateId;
            }
        }
        acked
    }

    /// The error for the unverified events, if the program doesn't wait for another comparison.
    pub(super) fn explain_obstacle(&self, obstacle: &Error) -> Error {
        let Unverified { first, next, .. } = self.unverified;
        Error::SequenceReused {
            first: first.0,
            last: next.prev().0,
            next_sequence: self.end.0,
            obstacle: Some(obstacle.to_string()),
        }
    }

    /// Takes the answer to the next repeated event. Moves the acknowledgements to `verified` if the event completes a range of marks.
    pub(super) fn add(&mut self, event: &EventView<'_>, acked: Acked, verified: &mut VecDeque<AckRange>) {
        let unverified = &mut self.unverified;
        assert_eq!(event.sequence, unverified.next, "answers are taken in order");
        let term = event.content().term(event.sequence, self.signature);
        unverified.sum = unverified.sum.wrapping_add(term);
        unverified.next = event.sequence.next();
        if acked.kind != AckKind::IdReused {
            append(&mut unverified.acks, acked.to_range(event.sequence));
        }
        match acked.kind {
            AckKind::IdReused | AckKind::DuplicateId if acked.offset != Offset::ZERO => {}
            kind => {
                unverified.has_forgotten_id |= matches!(kind, AckKind::IdReused | AckKind::DuplicateId);
                unverified.add_stored(event.sequence, acked.offset, term);
                if !self.topics.contains(event.topic) && self.topics.len() <= FILTERS_MAX {
                    self.topics.insert(event.topic.to_owned());
                }
            }
        }

        let sum_before =
            |sequence| self.marks.iter().find(|mark| mark.next_sequence == sequence).map(|mark| mark.sum);
        if let Some((after, before)) = sum_before(unverified.next).zip(sum_before(unverified.first)) {
            unverified.is_different = after.wrapping_sub(before) != unverified.sum;
            if !unverified.is_different {
                verified.append(&mut self.take_unverified().acks);
            }
        }
    }

    fn take_unverified(&mut self) -> Unverified {
        let next = Unverified::begin_at(self.unverified.next);
        self.is_postponed = false;
        std::mem::replace(&mut self.unverified, next)
    }

    /// Drops the held acknowledgements, after an error of [`compare`](Self::compare) that the program has got.
    pub(super) fn give_up(&mut self) {
        self.take_unverified();
    }

    /// Compares the unverified events with the log, and moves their acknowledgements to `verified`.
    ///
    /// # Errors
    /// [`Error::SequenceReused`], or the log can't be read now. The acknowledgements are still held.
    pub(super) fn compare(
        &mut self,
        cluster: &Cluster,
        verified: &mut VecDeque<AckRange>,
    ) -> Result<(), Error> {
        if self.unverified.last_stored != Sequence::ZERO
            && let Err(error) = self.compare_blocks(cluster)
        {
            self.search = Search::default();
            return Err(error);
        }
        verified.append(&mut self.take_unverified().acks);
        Ok(())
    }

    fn compare_blocks(&mut self, cluster: &Cluster) -> Result<(), Error> {
        let Self { unverified, signature, .. } = &*self;
        let wanted = Wanted {
            producer: &self.producer,
            producer_id: self.producer_id,
            sequences: unverified.first..=unverified.last_stored,
            first_offset: unverified.first_offset,
            topics: &self.topics,
        };
        let signature = *signature;
        let unverified = &self.unverified;
        let mut stored = vec![Block::default(); unverified.blocks.len()];
        let read = self.search.visit(cluster, &wanted, |sequence, content| {
            let block = &mut stored[unverified.block_of(sequence)];
            *block = block.join(Block { sum: content.term(sequence, signature), count: 1 });
        });

        let reused = |first: Sequence, next: Sequence, obstacle| Error::SequenceReused {
            first: first.0,
            last: next.min(unverified.next).prev().0,
            next_sequence: self.end.0,
            obstacle,
        };
        // The marks can prove a difference even if the events are deleted.
        let cannot_compare = |reason: String| {
            reused(unverified.first, unverified.next, (!unverified.is_different).then_some(reason))
        };
        let explain = |error: Error| match error {
            Error::Trimmed { .. } => cannot_compare(DELETED.to_owned()),
            _ if !unverified.is_different && (error.is_temporary() || error == Error::Interrupted) => error,
            _ => cannot_compare(error.to_string()),
        };
        read.map_err(explain)?;

        let Some(place) = stored.iter().zip(&unverified.blocks).position(|(stored, sent)| stored != sent)
        else {
            return Ok(());
        };
        if stored[place].count < unverified.blocks[place].count {
            let state = cluster.archive_state().map_err(explain)?;
            if state.log_start > unverified.first_offset.max(Offset(1)) {
                return Err(cannot_compare(DELETED.to_owned()));
            }
            if state.rules.newest_erasure().is_some_and(|erasure| erasure.before > unverified.first_offset) {
                return Err(cannot_compare(ERASED.to_owned()));
            }
            if unverified.has_forgotten_id {
                return Err(cannot_compare(FORGOTTEN.to_owned()));
            }
        }
        let start_of = |place: usize| unverified.first.plus((place as u64) << unverified.block_shift);
        Err(reused(start_of(place), start_of(place + 1), None))
    }
}

const DELETED: &str = "retention has deleted them";
const ERASED: &str = "some are missing, and may be erased";
const FORGOTTEN: &str = "some had known ids, which the cluster has forgotten since";
