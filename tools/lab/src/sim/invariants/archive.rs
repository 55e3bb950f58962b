//! What the simulation knows of the archives.

use std::collections::BTreeMap;
use std::sync::Arc;

use tercet::base::ids::{Incarnation, LogIndex, NodeId, Offset};
use tercet::entry::{
    ArchiveRules, Erasure, EventView, LETTER_OFFSET_ATTRIBUTE, LETTER_TOPIC_ATTRIBUTE, LogHistory,
    RETRY_ATTRIBUTE, Span,
};
use tercet::protocol::erased::Erased;

#[derive(Default)]
pub struct Archives {
    /// The newest ones that any node has committed.
    pub rules: Arc<ArchiveRules>,
    /// The newest one that any node has committed.
    pub history: Arc<LogHistory>,
    /// The members when these rules were committed.
    pub members: Vec<NodeId>,
    /// Each committed erasure, in order. The rules drop their records.
    pub erasures: Vec<Erasure>,
    /// The latest one of any node.
    pub log_start: Offset,
    pub held: BTreeMap<usize, Held>,
}

impl Archives {
    pub fn note_history(&mut self, history: &Arc<LogHistory>) {
        let is_first = self.history.id == 0 && history.id != 0;
        if is_first || history.last_jump_end() > self.history.last_jump_end() {
            self.history = Arc::clone(history);
        }
    }
}

/// One node at its last check.
#[derive(Default)]
pub struct Held {
    /// Its disk, and how often that was damaged.
    pub disk: (Incarnation, u64),
    pub files: FilesState,
    /// The archived parts that were not in its log.
    pub spans: Vec<Span>,
    /// Its log has deleted the files with earlier events.
    pub first_stored: Offset,
    /// The number of erasures of which it has reported to be clean.
    pub clean_count: usize,
}

/// While this stays the same, the same files count.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct FilesState {
    pub file_count: u64,
    pub size_bytes: u64,
    /// The number of all names on the disk.
    pub name_count: usize,
    pub forgotten: LogIndex,
}

/// Whether an erasure covers the event, or the one that it repeats as a dead letter or a retry. The events of publishers have no key.
pub fn is_erased(erasures: &[Erasure], event: &EventView<'_>, offset: Offset) -> bool {
    let text = |name| event.attributes.get(name).and_then(|value| str::from_utf8(value).ok());
    let number = |name| text(name)?.parse().ok().map(Offset);
    let covers = |topic: &str, original: Offset| {
        let selectors = || [Erased::All, Erased::Offset(original)].map(|erased| erased.hash(topic).selector);
        let crc = tercet::base::checksum::crc32(topic.as_bytes());
        erasures
            .iter()
            .any(|it| it.topic_crc == crc && offset < it.before && selectors().contains(&it.selector))
    };
    let covers_event = |topic: &str, original: Offset| {
        covers(topic, original) || number(RETRY_ATTRIBUTE).is_some_and(|retried| covers(topic, retried))
    };
    let letter_of = text(LETTER_TOPIC_ATTRIBUTE).zip(number(LETTER_OFFSET_ATTRIBUTE));
    covers_event(event.topic, offset)
        || letter_of.is_some_and(|(topic, original)| covers_event(topic, original))
}
