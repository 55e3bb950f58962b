//! A dead letter is the copy of an event that a consumer has given up.
//!
//! This file has the names that mark dead letters, and finds the oldest event of which an entry may contain a copy. `log/purge.rs` needs
//! that offset: a segment that may contain a copy of an erased event must not be recycled. This file changes no state.

use super::event::EventView;
use super::events::EventsView;
use super::row::{DEAD_LETTER_ATTRIBUTE, RETRY_SUFFIX};
use crate::base::ids::Offset;

/// The topic of a dead letter is the name of its consumer with this suffix.
pub const DEAD_LETTER_SUFFIX: &str = ".dead-letter";
/// The offset of the original event, in decimal digits. If the original is itself a dead letter, the attribute occurs twice.
pub const LETTER_OFFSET_ATTRIBUTE: &str = "tercet.offset";
/// In a dead letter: why the consumer or the service has given up the event.
pub const LETTER_ERROR_ATTRIBUTE: &str = "tercet.error";
/// That error begins with this text if the letter lacks some attributes of its event.
pub const INCOMPLETE_LETTER: &str = "[attributes that did not fit";

/// A copy from `consumer retry` doesn't name its original event, so assume the first offset of all.
const UNKNOWN_ORIGINAL: Offset = Offset(1);

fn list_copied_offsets<'a>(letter: &EventView<'a>) -> impl Iterator<Item = Offset> + use<'a> {
    letter.attributes.iter().filter_map(|(name, digits)| match name {
        LETTER_OFFSET_ATTRIBUTE => str::from_utf8(digits).ok()?.parse().ok().map(Offset),
        DEAD_LETTER_ATTRIBUTE => Some(UNKNOWN_ORIGINAL),
        _ => None,
    })
}

impl EventsView<'_> {
    /// The oldest event of which this entry may have a dead letter, or a copy from `consumer retry`.
    pub fn find_oldest_copied(&self) -> Option<Offset> {
        if self.producers().iter().any(|producer| producer.name.ends_with(RETRY_SUFFIX)) {
            return Some(UNKNOWN_ORIGINAL);
        }
        if self.single_topic().is_some_and(|topic| !topic.ends_with(DEAD_LETTER_SUFFIX)) {
            return None;
        }
        let letters = self.iter().filter(|(_, event)| event.topic.ends_with(DEAD_LETTER_SUFFIX));
        letters.flat_map(|(_, letter)| list_copied_offsets(&letter)).min()
    }
}
