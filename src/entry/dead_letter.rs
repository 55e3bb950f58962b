//! A dead letter is the copy of an event that a consumer has given up.

use super::event::EventView;
use super::events::EventsView;
use crate::base::ids::Offset;

/// The topic of a dead letter is the name of its consumer with this suffix.
pub const DEAD_LETTER_SUFFIX: &str = ".dead-letter";
/// The offset of a letter's event, in decimal digits. The letter of a letter has this attribute twice.
pub const LETTER_OFFSET_ATTRIBUTE: &str = "tercet.offset";

fn list_copied_offsets<'a>(letter: &EventView<'a>) -> impl Iterator<Item = Offset> + use<'a> {
    let offsets = letter.attributes.iter().filter(|(name, _)| *name == LETTER_OFFSET_ATTRIBUTE);
    offsets.filter_map(|(_, digits)| str::from_utf8(digits).ok()?.parse().ok().map(Offset))
}

impl EventsView<'_> {
    /// The oldest event of which this entry has a dead letter.
    pub fn find_oldest_in_letters(&self) -> Option<Offset> {
        if self.single_topic().is_some_and(|topic| !topic.ends_with(DEAD_LETTER_SUFFIX)) {
            return None;
        }
        let letters = self.iter().filter(|(_, event)| event.topic.ends_with(DEAD_LETTER_SUFFIX));
        letters.flat_map(|(_, letter)| list_copied_offsets(&letter)).min()
    }
}
