//! The record of the dead letters that were published. With it, a repeated or killed `consumer retry` publishes no event twice.
//!
//! The record consists of the names of producers that never publish, which every release can store. An event could be erased, a
//! consumer would delay retention, and a table would need other permissions.
//!
//! ```text
//! scores/retry/done-4-90-8-2-88-0                         the 8 letters from offset 4 to 90, of the events 2 to 88, were published
//! scores/retry/state-3-7-51-1-0-0-95-120-12-93-117-80317  the sequences from 51 on are for the 12 letters from offset 95 to 120
//! ```
//!
//! A name is a fact that stays true. New names are added before the old ones are deleted, so a kill at any step loses nothing. But an
//! operator can delete a name, and so does a leader at its limit of producers. So the facts form a chain of checksums, which shows
//! a missing name. This file opens and deletes only the producers with such names.
//!
//! A *letter* is a dead letter: it contains an event that a consumer has given up. A *copy* is that event, published again by a retry. A
//! letter is *doubtful* if nothing shows whether it has a copy. Only [`Record::save`] changes the cluster.

use std::collections::{BTreeMap, BTreeSet};

use super::copies::Copies;
use super::letters::{Letter, Letters};
use crate::base::checksum::crc32;
use crate::cli::terminal::exit::{FAILED, Failure};
use crate::client::PositionStore;
use crate::{Cluster, Error, ErrorKind, Publisher};

/// The result of all earlier retries.
#[derive(PartialEq, Eq, Debug, Default)]
pub(super) struct Progress {
    /// The events that were published again, as in [`Letter::event`].
    pub published: BTreeSet<u64>,
    /// A letter before this offset is doubtful, unless its event is in `published`.
    pub doubt_before: u64,
    /// A range that covers the events that were published from letters that are deleted now. After a reset of the consumer, such an event
    /// can get a new letter, which is doubtful.
    pub forgotten: Events,
}

/// The lowest and the highest original offset of some events. Zeros: there is none.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) struct Events {
    lowest: u64,
    highest: u64,
}

impl Events {
    fn of(letter: &Letter) -> Self {
        // An event always precedes its letter. Otherwise the letter names no valid event, and the range is empty.
        match letter.named_offset < letter.offset {
            true => Self { lowest: letter.named_offset, highest: letter.named_offset },
            false => Self::default(),
        }
    }

    const fn is_empty(self) -> bool {
        self.highest == 0
    }

    pub(super) fn contains(self, event: u64) -> bool {
        !self.is_empty() && (self.lowest..=self.highest).contains(&event)
    }

    fn join(self, other: Self) -> Self {
        if self.is_empty() || other.is_empty() {
            // The empty range sorts first, so `max` returns the other range.
            return self.max(other);
        }
        Self { lowest: self.lowest.min(other.lowest), highest: self.highest.max(other.highest) }
    }
}

/// All letters from one offset to another. Each gets one sequence, in their order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) struct Batch {
    pub first: u64,
    pub last: u64,
    /// The number of letters when the batch was made. If fewer are stored later, some were deleted.
    pub count: u64,
    /// The range of the letters' original events, which stays known when the letters are deleted.
    events: Events,
}

impl Batch {
    pub(super) fn of(letters: &[&Letter]) -> Self {
        let first = letters.first().expect("a batch has a letter").offset;
        let last = letters.last().expect("a batch has a letter").offset;
        let events = letters.iter().map(|letter| Events::of(letter)).fold(Events::default(), Events::join);
        Self { first, last, count: letters.len() as u64, events }
    }

    fn to_text(self) -> String {
        let Self { first, last, count, events } = self;
        format!("{first}-{last}-{count}-{}-{}", events.lowest, events.highest)
    }

    fn parse(numbers: &[u64]) -> Option<Self> {
        let &[first, last, count, lowest, highest] = numbers else { return None };
        Some(Self { first, last, count, events: Events { lowest, highest } })
    }
}

/// How far a retry has got. Of several states, the greatest counts, so the order of the fields matters. A retry that a newer retry has
/// ended can still add a state, but its lower epoch sorts first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
struct State {
    /// The id of the producer `NAME/retry`. It changes if the producer is deleted and opened again.
    producer_id: u64,
    /// Each retry opens the producer, and so gets a higher epoch.
    epoch: u64,
    /// Each earlier sequence was for a letter that is done, or that precedes `doubt_before`.
    sequence: u64,
    /// See [`Progress::doubt_before`].
    doubt_before: u64,
    /// See [`Progress::forgotten`].
    forgotten: Events,
    /// The letters that get the sequences from `sequence` on.
    batch: Batch,
    /// The checksum of the first [`Fact::Done`], or [`CHAIN_END`].
    link: u64,
}

/// No fact has this checksum.
const CHAIN_END: u64 = 0;

/// The contents of one producer name of the record. `State` must be the last variant, because facts are stored in their sort order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Fact {
    /// The event of each of these letters was published. `link` is the checksum of the next such fact.
    Done {
        letters: Batch,
        link: u64,
    },
    State(State),
}

impl Fact {
    fn to_text(self) -> String {
        match self {
            Self::Done { letters, link } => format!("done-{}-{link}", letters.to_text()),
            Self::State(State { producer_id, epoch, sequence, doubt_before, forgotten, batch, link }) => {
                let Events { lowest, highest } = forgotten;
                let batch = batch.to_text();
                format!(
                    "state-{producer_id}-{epoch}-{sequence}-{doubt_before}-{lowest}-{highest}-{batch}-{link}"
                )
            }
        }
    }

    fn checksum(self) -> u64 {
        // Adding 1 keeps the checksum different from `CHAIN_END`.
        u64::from(crc32(self.to_text().as_bytes())) + 1
    }

    fn parse(text: &str) -> Option<Self> {
        let (kind, numbers) = text.split_once('-')?;
        // `u64::MAX` is refused, because adding 1 to such an offset would overflow.
        let parse_number = |number: &str| number.parse().ok().filter(|number| *number < u64::MAX);
        let numbers = numbers.split('-').map(parse_number).collect::<Option<Vec<u64>>>()?;
        match (kind, &numbers[..]) {
            ("done", &[ref letters @ .., link]) => Some(Self::Done { letters: Batch::parse(letters)?, link }),
            (
                "state",
                &[producer_id, epoch, sequence, doubt_before, lowest, highest, ref batch @ .., link],
            ) => {
                let forgotten = Events { lowest, highest };
                let batch = Batch::parse(batch)?;
                Some(Self::State(State {
                    producer_id,
                    epoch,
                    sequence,
                    doubt_before,
                    forgotten,
                    batch,
                    link,
                }))
            }
            _ => None,
        }
    }
}

pub(super) struct Record<'a> {
    cluster: &'a Cluster,
    /// The name `NAME/retry` of the producer that publishes the copies. The names of all facts begin with it.
    producer: &'a str,
    /// The id and the epoch with which this command has opened the producer.
    producer_id: u64,
    epoch: u64,
    /// The facts in the cluster, as this retry has last read or saved them.
    facts: BTreeSet<Fact>,
    /// Why this retry adds nothing to the record. The next retry then searches the log for the copies.
    refusal: Option<String>,
}

impl<'a> Record<'a> {
    pub(super) fn read(
        cluster: &'a Cluster,
        producer: &'a str,
        publisher: &Publisher,
    ) -> Result<Self, Failure> {
        let (producer_id, epoch) = publisher.identity()?.expect("the producer was just opened");
        let mut store = PositionStore::new(cluster)?;
        let mut facts = list_facts(&mut store, producer)?;
        // An ended retry may still add and delete names between two pages of the list. So the list is read until two results are equal.
        loop {
            let again = list_facts(&mut store, producer)?;
            if again == facts {
                break;
            }
            facts = again;
        }
        let record = Self {
            cluster,
            producer,
            producer_id: producer_id.0,
            epoch: epoch.0.into(),
            facts,
            refusal: None,
        };
        if record.latest_state().is_some_and(|state| state.epoch > record.epoch) {
            return Err(Failure::new(FAILED, "another `tercet consumer retry` has taken over"));
        }
        Ok(record)
    }

    pub(super) const fn producer(&self) -> &'a str {
        self.producer
    }

    fn states(&self) -> impl Iterator<Item = State> {
        self.facts.iter().filter_map(|fact| match fact {
            Fact::State(state) => Some(*state),
            Fact::Done { .. } => None,
        })
    }

    fn latest_state(&self) -> Option<State> {
        self.states().filter(|state| state.producer_id == self.producer_id).max()
    }

    /// Whether all facts exist on which the state relies.
    fn has_all_facts(&self, state: State) -> bool {
        let mut by_checksum: BTreeMap<_, _> =
            self.facts.iter().map(|fact| (fact.checksum(), *fact)).collect();
        let mut next = state.link;
        while let Some(Fact::Done { link, .. }) = by_checksum.remove(&next) {
            next = link;
        }
        next == CHAIN_END
    }

    /// Whether the last command has finished, and nothing was published since.
    pub(super) fn explains(&self, next_sequence: u64) -> bool {
        self.latest_state().is_some_and(|state| state.sequence == next_sequence && self.has_all_facts(state))
    }

    /// Computes what earlier commands have published. This needs the copies, unless the record [explains](Self::explains) all sequences.
    pub(super) fn compute_progress(&self, letters: &Letters, copies: Option<&Copies>) -> Progress {
        let mut progress = Progress::default();
        for fact in &self.facts {
            match *fact {
                Fact::Done { letters: done, .. } => {
                    progress.published.extend(letters.events_within(done.first..done.last + 1));
                    progress.add_deleted_letters(done, letters);
                }
                Fact::State(state) => {
                    progress.add_doubt(state.doubt_before);
                    progress.forgotten = progress.forgotten.join(state.forgotten);
                }
            }
        }

        let Some(copies) = copies else { return progress };
        let copied = copies.letters.iter().filter_map(|offset| letters.by_offset.get(offset));
        progress.published.extend(copied.map(|letter| letter.event));
        // The sequence of a deleted producer no longer shows how far its batch got.
        for state in self.states().filter(|state| state.producer_id != self.producer_id) {
            progress.add_doubt(copies.complete_from.min(state.batch.last + 1));
            progress.add_deleted_letters(state.batch, letters);
        }
        // A `Done` fact was deleted, so only the copies show which letters had the earlier sequences.
        if let Some(state) = self.latest_state().filter(|state| !self.has_all_facts(*state)) {
            progress.add_doubt(copies.doubt_before_for(1..state.sequence));
        }
        // `add_batch` adds the sent part of the last batch to `progress`. Without a state, all sequences from 1 are unexplained.
        let first_unexplained =
            self.latest_state().map_or(1, |state| progress.add_batch(state, letters, copies));
        progress.add_doubt(copies.doubt_before_for(first_unexplained..copies.next_sequence));
        progress
    }

    /// Records the progress, and that the sequences from `sequence` on are for this batch.
    pub(super) fn save(
        &mut self,
        letters: &Letters,
        progress: &Progress,
        sequence: u64,
        batch: Batch,
    ) -> Result<(), Failure> {
        if self.refusal.is_some() {
            return Ok(());
        }
        // The new facts omit the letters before the start of the read. A node may still have such a letter, so it becomes doubtful.
        let doubt_before = progress.doubt_before.max(letters.offsets.start);
        let mut facts = BTreeSet::new();
        let mut link = CHAIN_END;
        // The chain is built from its end. The first batch changes most often, and then no other `Done` fact needs a new link.
        for letters in list_done_batches(letters, progress).into_iter().rev() {
            let done = Fact::Done { letters, link };
            link = done.checksum();
            facts.insert(done);
        }

        let Self { producer_id, epoch, .. } = *self;
        let forgotten = progress.forgotten;
        facts.insert(Fact::State(State {
            producer_id,
            epoch,
            sequence,
            doubt_before,
            forgotten,
            batch,
            link,
        }));

        match self.replace(&facts) {
            Ok(()) => self.facts = facts,
            // The retry continues without a record. The client lacks a permission, or the name doesn't fit.
            Err(error @ (Error::Refused { .. } | Error::BadName(_) | Error::TooManyProducers { .. })) => {
                self.refuse(error.to_string());
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Makes `facts` the record in the cluster: creates a producer for each new fact, and then deletes the producers of outdated facts.
    fn replace(&self, facts: &BTreeSet<Fact>) -> Result<(), Error> {
        assert!(
            matches!(facts.last(), Some(Fact::State(_))),
            "old facts may be deleted only after a new state, which is stored last"
        );

        let to_name = |fact: &Fact| format!("{}/{}", self.producer, fact.to_text());
        // The state relies on the other facts, and the order of the set puts it last.
        for fact in facts.difference(&self.facts) {
            self.cluster.publisher(&to_name(fact))?.close()?;
        }
        for fact in self.facts.difference(facts) {
            match self.cluster.delete_producer(&to_name(fact)) {
                // Another retry has deleted the name already.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                deleted => drop(deleted?),
            }
        }
        Ok(())
    }

    /// Turns off [`Self::save`] for the rest of this retry. The user gets `reason` in a warning.
    pub(super) fn refuse(&mut self, reason: String) {
        self.refusal = Some(reason);
    }

    pub(super) fn describe_refusal(&self) -> Option<String> {
        let reason = self.refusal.as_ref()?;
        Some(format!(
            "this retry is not recorded, so later ones recognize it only while its events are stored: {reason}"
        ))
    }
}

impl Progress {
    fn add_doubt(&mut self, before: u64) {
        self.doubt_before = self.doubt_before.max(before);
    }

    /// If a letter of the batch is deleted, its event is unknown. So this adds the batch's whole range of events to `forgotten`.
    fn add_deleted_letters(&mut self, batch: Batch, letters: &Letters) {
        let stored = letters.within(batch.first..batch.last + 1).count() as u64;
        if stored < batch.count {
            self.forgotten = self.forgotten.join(batch.events);
        }
    }

    /// Adds the part of an interrupted batch that was published. Returns the first sequence that is still unexplained.
    fn add_batch(&mut self, state: State, letters: &Letters, copies: &Copies) -> u64 {
        let State { sequence, batch, .. } = state;
        let sent = copies.next_sequence.saturating_sub(sequence).min(batch.count) as usize;
        let sequences = sequence..sequence + sent as u64;
        let stored: Vec<_> = letters.within(batch.first..batch.last + 1).collect();
        // Each letter that is gone may have had one of the sequences.
        let gone = (batch.count as usize).saturating_sub(stored.len());
        // Whether this letter can have had this place in the batch.
        let fits = |place: usize, letter: u64| match stored.binary_search_by_key(&letter, |it| it.offset) {
            Ok(found) => (found..=found + gone).contains(&place),
            Err(_) => gone > 0 && (batch.first..=batch.last).contains(&letter),
        };
        let mut found = copies.by_sequence.range(sequences.clone());
        // A command that keeps no record may have used the sequences for other letters.
        if stored.len() as u64 > batch.count
            || !found.all(|(at, copy)| fits((at - sequence) as usize, copy.letter))
        {
            return sequence;
        }

        if sent > 0 {
            self.add_deleted_letters(batch, letters);
        }
        // Even if all deleted letters came first, this many stored letters were sent. Further letters, up to `sent`, may have been sent.
        let certain = sent.saturating_sub(gone);
        self.published.extend(stored.iter().take(certain).map(|letter| letter.event));
        if let Some(last_possible) = stored.iter().take(sent).skip(certain).next_back() {
            self.add_doubt(copies.doubt_before_for(sequences.clone()).min(last_possible.offset + 1));
        }
        sequences.end
    }
}

/// A batch for each series of consecutive letters whose events are published.
fn list_done_batches(letters: &Letters, progress: &Progress) -> Vec<Batch> {
    let is_done = |letter: &Letter| progress.published.contains(&letter.event);
    let all: Vec<_> = letters.within(letters.offsets.clone()).collect();
    let series = all.chunk_by(|one, next| is_done(one) == is_done(next));
    series.filter(|series| is_done(series[0])).map(Batch::of).collect()
}

fn list_facts(store: &mut PositionStore, producer: &str) -> Result<BTreeSet<Fact>, Error> {
    let prefix = format!("{producer}/");
    let mut facts = BTreeSet::new();
    let mut after = prefix.clone();
    // The list is sorted by name, so the facts end at the first name without the prefix, or at an empty page.
    while after.starts_with(&prefix) {
        // With `true`, the list includes each producer that was opened before this call.
        let page = store.list_producers(&after, true)?;
        facts.extend(page.iter().filter_map(|it| Fact::parse(it.name.strip_prefix(&prefix)?)));
        after = page.last().map(|last| last.name.clone()).unwrap_or_default();
    }
    Ok(facts)
}

#[cfg(test)]
mod tests {
    use super::super::copies::FoundCopy;
    use super::{Batch, CHAIN_END, Cluster, Copies, Events, Fact, Letter, Letters, Record, State};

    /// The sequences from 5 on are for the letters 10, 20, 30 and 40.
    const STATE: State = State {
        producer_id: 1,
        epoch: 2,
        sequence: 5,
        doubt_before: 0,
        forgotten: Events { lowest: 1, highest: 2 },
        batch: batch(10, 40, 4),
        link: CHAIN_END,
    };

    const fn batch(first: u64, last: u64, count: u64) -> Batch {
        Batch { first, last, count, events: Events { lowest: first - 1, highest: last - 1 } }
    }

    /// The published letters and the end of the doubt. `found` has the sequence and the letter of each copy that is left.
    fn resume(facts: &[Fact], stored: &[u64], next_sequence: u64, found: &[(u64, u64)]) -> (Vec<u64>, u64) {
        let letter = |offset| Letter {
            offset,
            index: offset,
            event: offset,
            topic: String::new(),
            is_copy: false,
            is_of_row: false,
            is_incomplete: false,
            is_foreign: false,
            named_offset: offset,
            is_erased: false,
            is_event_erased: false,
            may_be_erased: false,
        };
        let by_offset = stored.iter().map(|offset| (*offset, letter(*offset))).collect();
        let copy = |&(sequence, letter): &(u64, u64)| (sequence, FoundCopy { offset: 50 + sequence, letter });
        let copies = Copies {
            letters: found.iter().map(|(_, letter)| *letter).collect(),
            by_sequence: found.iter().map(copy).collect(),
            next_sequence,
            complete_from: 99,
        };
        let cluster = Cluster::new("127.0.0.1:1").unwrap();
        let facts = facts.iter().copied().collect();
        let record =
            Record { cluster: &cluster, producer: "", producer_id: 1, epoch: 9, facts, refusal: None };
        let progress = record.compute_progress(&Letters { by_offset, ..Letters::default() }, Some(&copies));
        (progress.published.into_iter().collect(), progress.doubt_before)
    }

    #[test]
    fn sequence_shows_how_far_a_killed_command_got() {
        let facts = [Fact::State(STATE)];
        let all = [10, 20, 30, 40];
        for sent in 0..=4 {
            assert_eq!(resume(&facts, &all, 5 + sent as u64, &[]), (all[..sent].to_vec(), 0));
        }
        assert_eq!(resume(&facts, &[10, 30, 40], 9, &[]), (vec![10, 30, 40], 0), "an erased letter");
        assert_eq!(resume(&facts, &[10, 30, 40], 7, &[]), (vec![10], 31), "30 may have been the second");
        assert_eq!(resume(&facts, &[10, 30, 40], 7, &[(5, 10), (6, 20)]), (vec![10], 0));
    }

    #[test]
    fn state_of_a_replaced_command_is_ignored() {
        let late = State { epoch: 1, batch: batch(40, 40, 1), ..STATE };
        assert_eq!(
            resume(&[Fact::State(STATE), Fact::State(late)], &[10, 20, 30, 40], 6, &[]),
            (vec![10], 0)
        );
    }

    #[test]
    fn unrecorded_retries_are_found_or_doubtful() {
        let all = [10, 20, 30, 40];
        assert_eq!(resume(&[], &all, 3, &[(1, 10), (2, 30)]), (vec![10, 30], 0));
        assert_eq!(resume(&[], &all, 3, &[(2, 30)]), (vec![30], 52));
        assert_eq!(resume(&[], &all, 3, &[(1, 10)]), (vec![10], 99));
        assert_eq!(resume(&[Fact::State(STATE)], &all, 6, &[(5, 30)]), (vec![30], 0), "not the batch");
        let deleted = Fact::State(State { producer_id: 7, ..STATE });
        assert_eq!(resume(&[deleted], &all, 1, &[]), (vec![], 41));
    }

    #[test]
    fn deleted_fact_causes_doubt() {
        let done = Fact::Done { letters: batch(3, 4, 2), link: CHAIN_END };
        let state = Fact::State(State { link: done.checksum(), ..STATE });
        assert_eq!(resume(&[done, state], &[3, 4, 10, 20, 30, 40], 5, &[]), (vec![3, 4], 0));
        assert_eq!(resume(&[state], &[3, 4, 10, 20, 30, 40], 5, &[]), (vec![], 99));
    }

    #[test]
    fn facts_are_parsed_from_their_names() {
        for fact in [Fact::Done { letters: batch(4, 90, 8), link: 7 }, Fact::State(STATE)] {
            assert_eq!(Fact::parse(&fact.to_text()), Some(fact));
        }
        assert_eq!(["done-4", "done-4-x-0", "other-4-5-0", ""].map(Fact::parse), [None; 4]);
    }
}
