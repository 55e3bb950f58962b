//! Which events an erasure removes. The rules store only a hash, the *selector*, which stands for a whole topic, or for one key or offset in
//! it.

use sha2::{Digest, Sha256};

use super::archive::ErasureHash;
use crate::base::checksum::crc32;
use crate::base::ids::Offset;
use crate::entry::{
    AttributesView, DEAD_LETTER_SUFFIX, EventView, INPUT_ATTRIBUTE, KEY_ATTRIBUTE, RETRY_ATTRIBUTE,
    TRACEPARENT_ATTRIBUTE, TRACESTATE_ATTRIBUTE, key_of_timer, target_topic,
};

/// The events of a topic that an erasure removes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Erased<'a> {
    All,
    Key(&'a [u8]),
    Offset(Offset),
}

impl Erased<'_> {
    /// The form in which the rules store this erasure.
    pub fn hash(self, topic: &str) -> ErasureHash {
        ErasureHash { topic_crc: crc32(topic.as_bytes()), selector: self.to_selector(topic) }
    }

    pub fn to_selector(self, topic: &str) -> [u8; 16] {
        let hasher = Sha256::new().chain_update(topic);
        // A zero byte ends the topic, and the next byte distinguishes the three kinds of erasure.
        let hash = match self {
            Self::All => hasher.chain_update([0, 1]),
            Self::Key(key) => hasher.chain_update([0, 2]).chain_update(key),
            Self::Offset(offset) => hasher.chain_update([0, 3]).chain_update(offset.0.to_le_bytes()),
        };
        hash.finalize().first_chunk().copied().expect("a hash has 32 bytes")
    }
}

/// Whether readers get this event while it is in the log, even if it is erased. A copy of a table would otherwise keep the row for ever. A
/// delete that has more data than its key is hidden like any other event.
pub fn is_shown_delete(event: &EventView<'_>) -> bool {
    let has_data = |name: &str| {
        let is_own = name.starts_with("tercet.") && name != INPUT_ATTRIBUTE;
        !is_own && ![KEY_ATTRIBUTE, TRACEPARENT_ATTRIBUTE, TRACESTATE_ATTRIBUTE].contains(&name)
    };
    let is_delete = event.row().is_some_and(|row| row.value.is_none()) && target_topic(event.topic).is_none();
    is_delete && event.body.is_empty() && !event.attributes.iter().any(|(name, _)| has_data(name))
}

/// The selectors of all erasures that can match this event.
pub fn list_selectors(topic: &str, offset: Offset, key: Option<&[u8]>) -> Vec<[u8; 16]> {
    let selections = key.map(Erased::Key).into_iter().chain([Erased::All, Erased::Offset(offset)]);
    selections.map(|erased| erased.to_selector(topic)).collect()
}

/// An erasure that would remove an event.
#[derive(Clone, Copy)]
pub struct Selection<'a> {
    pub topic: &'a str,
    pub erased: Erased<'a>,
    /// The offset of the event, or of the event that it copies.
    pub original: Offset,
}

/// Whether `is_chosen` accepts one of the erasures that would remove an event. An erasure also removes the copies of its events:
///
/// * The row of a timer has the whole delayed event. The delete of that row has the timer's name, which is often the event's key.
/// * A dead letter names the topic and the offset of its event, and has its attributes.
/// * A retry has the topic and the attributes of its event, and names its offset.
pub fn any_selection(
    topic: &str,
    offset: Offset,
    attributes: AttributesView<'_>,
    mut is_chosen: impl FnMut(Selection<'_>) -> bool,
) -> bool {
    let retried = attributes.find_offset(RETRY_ATTRIBUTE);
    let mut is_selected = |topic: &str, at: Offset| {
        let original = retried.map_or(at, |retried| retried.min(at));
        let mut is_selected_in = |topic: &str, key: Option<&[u8]>| {
            let all = [
                Some(Erased::All),
                key.map(Erased::Key),
                Some(Erased::Offset(at)),
                retried.map(Erased::Offset),
            ];
            all.into_iter().flatten().any(|erased| is_chosen(Selection { topic, erased, original }))
        };
        is_selected_in(topic, attributes.get(KEY_ATTRIBUTE))
            || target_topic(topic).is_some_and(|target| is_selected_in(target, key_of_timer(attributes)))
    };
    is_selected(topic, offset)
        || (topic.ends_with(DEAD_LETTER_SUFFIX)
            && attributes.list_originals().any(|(topic, at)| is_selected(topic, at.unwrap_or(offset))))
}
