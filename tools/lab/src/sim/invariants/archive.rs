//! What the simulation knows of the archives.

use std::collections::BTreeMap;
use std::sync::Arc;

use tercet::archive::Erased;
use tercet::base::ids::{Incarnation, LogIndex, NodeId, Offset};
use tercet::entry::{ArchiveRules, Erasure, LogHistory, Span};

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

/// The events of publishers have no key.
pub fn is_erased(erasures: &[Erasure], topic: &str, offset: Offset) -> bool {
    let selectors = || [Erased::All, Erased::Offset(offset)].map(|erased| erased.hash(topic).selector);
    let crc = tercet::base::checksum::crc32(topic.as_bytes());
    erasures.iter().any(|it| it.topic_crc == crc && offset < it.before && selectors().contains(&it.selector))
}
