//! Notes that say that an erasure is incomplete.
//!
//! An erasure removes only what precedes it in the log. If the tables still have an erased event as a row or a timer, later snapshots
//! have a copy, even if the row is deleted by now. Only another erasure removes those snapshots. Until then, the event must not be reported
//! as gone.
//!
//! A note is itself an erasure, of a topic that has no events. So each release stores it, and it follows its erasure through backups
//! and restores. A repeated erasure moves to the end of the list, and then no note follows it.
//!
//! An *erasure* is the record of a `tercet topic erase` in the archive's rules. Its *selector* is a hash that says which events it removes.
//! That command stores and checks notes, and a restore can add a note. This file does no I/O. Only [`add_restore_note`] changes anything:
//! the rules that it gets.

use super::Erased;
use crate::base::ids::Offset;
use crate::entry::{ArchiveRules, ERASURES_MAX, Erasure};
use crate::protocol::archive::ErasureHash;

const TOPIC: &str = "tercet.incomplete-erasure";

/// The hash of the note for the erasure with this selector.
pub fn hash_note(selector: [u8; 16]) -> ErasureHash {
    Erased::Key(&selector).hash(TOPIC)
}

/// The hash of the note for all erasures that end at this offset.
fn hash_restore_note(before: Offset) -> ErasureHash {
    Erased::Offset(before).hash(TOPIC)
}

/// For a restored cluster that has erasures from after its point, and the tables of that point. The log continues at `next_offset`.
pub fn add_restore_note(rules: &mut ArchiveRules, next_offset: Offset) {
    let ErasureHash { topic_crc, selector } = hash_restore_note(next_offset);
    rules.erasures.retain(|erasure| erasure.selector != selector);
    // If the list is full, no note is stored. Then only the restore's warning says that the erasures are incomplete.
    if rules.erasures.len() < ERASURES_MAX {
        rules.erasures.push(Erasure { topic_crc, selector, before: next_offset, since: rules.index });
    }
}

/// Whether a note follows this erasure. A restore gives all records the same index, so only their order counts.
pub fn is_incomplete(rules: &ArchiveRules, erasure: &Erasure) -> bool {
    let notes = [hash_note(erasure.selector), hash_restore_note(erasure.before)];
    let mut later = rules.erasures.iter().skip_while(|record| *record != erasure);
    later
        .any(|record| notes.contains(&ErasureHash { topic_crc: record.topic_crc, selector: record.selector }))
}
