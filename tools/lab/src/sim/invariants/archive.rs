//! What the simulation knows of the archives.

use std::collections::BTreeMap;
use std::sync::Arc;

use tercet::archive::Erased;
use tercet::base::ids::{Incarnation, Offset};
use tercet::entry::{ArchiveRules, Erasure, Span};

#[derive(Default)]
pub struct Archives {
    /// The newest ones that any node has committed.
    pub rules: Arc<ArchiveRules>,
    /// The latest one of any node.
    pub log_start: Offset,
    pub held: BTreeMap<usize, Held>,
}

/// One node at its last check.
#[derive(Default)]
pub struct Held {
    /// Its disk, and how often that was damaged.
    pub disk: (Incarnation, u64),
    /// The files and bytes of its archive, and the number of all names on its disk.
    pub size: ((u64, u64), usize),
    /// The archived parts that were not in its log.
    pub spans: Vec<Span>,
}

/// The events of publishers have no key.
pub fn is_erased(erasures: &[Erasure], topic: &str, offset: Offset) -> bool {
    let selectors = || [Erased::All, Erased::Offset(offset)].map(|erased| erased.hash(topic).1);
    let crc = tercet::base::checksum::crc32(topic.as_bytes());
    erasures.iter().any(|it| it.topic_crc == crc && offset < it.before && selectors().contains(&it.selector))
}
