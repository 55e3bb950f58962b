//! Searches the log for *copies*: the events that earlier runs of `consumer retry` have published from dead letters.
//!
//! Release 0.4 has kept no record, so these copies are the only trace of its retries. The producer's sequences have no gaps, so they
//! show whether a copy is missing.
//!
//! The search also runs if the record (`record.rs`) is incomplete, for example after a kill. It changes nothing in the cluster.

use std::collections::BTreeMap;

use super::letters::Letters;
use super::{attribute, read};
use crate::base::ids::LogIndex;
use crate::cli::terminal::exit::Failure;
use crate::entry::{ArchiveRules, DEAD_LETTER_ATTRIBUTE};
use crate::{Cluster, StartAt};

/// An event that the producer `NAME/retry` has published from a dead letter.
#[derive(Clone, Copy)]
pub(super) struct FoundCopy {
    pub offset: u64,
    /// The offset of its dead letter.
    pub letter: u64,
}

#[derive(Default)]
pub(super) struct Copies {
    /// The offsets of the letters of all found copies, including copies from before the producer was deleted.
    pub letters: Vec<u64>,
    /// The copies since the producer's sequences last restarted.
    pub by_sequence: BTreeMap<u64, FoundCopy>,
    /// The sequence that the producer continues with.
    pub next_sequence: u64,
    /// The search has found each copy of a letter from this offset on.
    pub complete_from: u64,
}

impl Copies {
    /// If the search has missed a copy with one of these sequences, its letter precedes the returned offset. Zero: no copy is missing.
    pub(super) fn doubt_before_for(&self, sequences: std::ops::Range<u64>) -> u64 {
        let last_missing = sequences.rev().find(|sequence| !self.by_sequence.contains_key(sequence));
        let Some(missing) = last_missing else { return 0 };
        // The missing copy precedes the next copy, and a letter always precedes its copy.
        let next = self.by_sequence.range(missing..).next();
        next.map_or(self.complete_from, |(_, copy)| copy.offset.min(self.complete_from))
    }
}

/// Finds the events of `producer` in the topics of this filter.
pub(super) fn search(
    cluster: &Cluster,
    producer: &str,
    next_sequence: u64,
    letters: &Letters,
    filter: &str,
) -> Result<Copies, Failure> {
    let mut copies = Copies { next_sequence, ..Copies::default() };
    let first_letter = letters.all().next().expect("there is a letter to publish").offset;
    // The archive can keep letters longer than the log keeps their topics.
    let first_kept = cluster.subscribe_after_gaps(filter)?.position().offset;
    // A copy always follows its letter, so no wanted copy precedes the first letter.
    let subscriber = cluster.subscribe(StartAt::Offset(first_kept.max(first_letter)), filter)?;
    read(subscriber, letters.offsets.end - 1, |event| {
        let letter = attribute(&event, DEAD_LETTER_ATTRIBUTE).and_then(|offset| offset.parse().ok());
        if let Some(letter) = letter.filter(|_| event.producer == producer) {
            // The sequences restart from 1 after the producer is deleted.
            if copies.by_sequence.last_key_value().is_some_and(|(last, _)| *last >= event.sequence) {
                copies.by_sequence.clear();
            }
            copies.by_sequence.insert(event.sequence, FoundCopy { offset: event.offset, letter });
            copies.letters.push(letter);
        }
        Ok(())
    })?;
    // The rules are read last, so they have each erasure that has hidden a copy from the search.
    let rules = cluster.archive_state()?.rules;
    copies.complete_from =
        first_kept.max(erased_copies_bound(&rules, letters, cluster.may_hide_erasures(&rules)));
    Ok(copies)
}

/// An erasure may have removed the copy of a letter before the returned offset.
fn erased_copies_bound(rules: &ArchiveRules, letters: &Letters, are_hidden: bool) -> u64 {
    // The rules no longer list all erasures up to this index. Zero: no dropped erasure is known.
    let forgotten = rules.history.map_or(LogIndex::ZERO, |history| history.forgotten);
    // An erasure that this client can't see may have removed the copy of any letter before this index.
    let unknown_until = if are_hidden { rules.index } else { forgotten };
    let mut erased_before = BTreeMap::new();
    for erasure in &rules.erasures {
        let before = erased_before.entry(erasure.topic_crc).or_insert(0);
        *before = erasure.before.0.max(*before);
    }
    let last_affected = letters.all().rfind(|letter| {
        let before = erased_before.get(&crc32fast::hash(letter.topic.as_bytes()));
        letter.index < unknown_until.0 || before.is_some_and(|before| letter.offset < *before)
    });
    last_affected.map_or(0, |letter| letter.offset + 1)
}
