//! Events outside their entries: runs as in the message `events`, and the sieve that applies the rules to them.

use std::collections::HashMap;
use std::sync::Arc;

use sha2::{Digest, Sha256};

use crate::base::ids::{LogIndex, Offset};
use crate::entry::{
    ArchiveRules, EntryError, EntryView, EventView, KEY_ATTRIBUTE, Span, TopicRow, checked_events,
};
use crate::protocol::client::EventRun;

/// The sieve remembers this many topics.
const TOPICS_MAX: usize = 4096;

/// An event with all that a reader gets of its entry.
#[derive(Clone, Copy, Debug)]
pub struct Archived<'a> {
    pub index: LogIndex,
    pub written_unix_ns: u64,
    pub offset: Offset,
    pub producer: &'a str,
    pub event: EventView<'a>,
}

impl Archived<'_> {
    pub(super) const fn to_row(self) -> TopicRow {
        let Self { offset, written_unix_ns, .. } = self;
        TopicRow {
            events: 1,
            first_offset: offset,
            last_offset: offset,
            last_written_unix_ns: written_unix_ns,
        }
    }
}

/// Passes the events of a checked entry to `take`, if `is_wanted` holds.
pub(super) fn visit_entry<'a>(
    entry: &EntryView<'a>,
    mut is_wanted: impl FnMut(Offset, &EventView<'_>) -> bool,
    mut take: impl FnMut(Archived<'a>),
) {
    let Ok(events) = entry.events() else { return };
    let (index, written_unix_ns) = (entry.header().index, entry.header().timestamp_unix_ns);
    for (offset, event) in events.iter().filter(|(offset, event)| is_wanted(*offset, event)) {
        let producer = events.producers().get(event.producer_slot).map_or("", |producer| producer.name);
        take(Archived { index, written_unix_ns, offset, producer, event });
    }
}

/// Passes the events of encoded runs to `take`.
///
/// # Errors
/// A run is damaged.
pub fn visit_runs<'a>(mut runs: &'a [u8], mut take: impl FnMut(Archived<'a>)) -> Result<(), EntryError> {
    while !runs.is_empty() {
        let (EventRun { index, written_unix_ns, first_offset, producer, events }, bytes) =
            EventRun::parse(runs)?;
        for (number, event) in (0..).zip(checked_events(events)) {
            take(Archived { index, written_unix_ns, offset: first_offset.plus(number), producer, event });
        }
        runs = &runs[bytes..];
    }
    Ok(())
}

#[derive(Default)]
pub struct RunWriter {
    bytes: Vec<u8>,
    /// The entry of the last run, the offset after it, and where its events begin.
    last: Option<(LogIndex, Offset, usize)>,
    producer: String,
}

impl RunWriter {
    pub const fn len_bytes(&self) -> usize {
        self.bytes.len()
    }

    pub fn push(&mut self, Archived { index, written_unix_ns, offset, producer, event }: Archived<'_>) {
        let continued =
            self.last.filter(|last| (last.0, last.1) == (index, offset) && self.producer == producer);
        let at = continued.map(|(.., at)| at).unwrap_or_else(|| {
            EventRun { index, written_unix_ns, first_offset: offset, producer, events: &[] }
                .encode(&mut self.bytes);
            producer.clone_into(&mut self.producer);
            self.bytes.len()
        });
        self.bytes.extend_from_slice(event.encoded);
        // The length of the events is the last field before them.
        let length = (self.bytes.len() - at) as u32;
        self.bytes[at - 4..at].copy_from_slice(&length.to_le_bytes());
        self.last = Some((index, offset.next(), at));
    }

    pub fn take(&mut self) -> Vec<u8> {
        self.last = None;
        std::mem::take(&mut self.bytes)
    }
}

/// The events of a topic that an erasure removes.
#[derive(Clone, Copy, Debug)]
pub enum Erased<'a> {
    All,
    Key(&'a [u8]),
    Offset(Offset),
}

impl Erased<'_> {
    /// The fields `topic_crc` and `selector` of an erasure.
    pub fn hash(self, topic: &str) -> (u32, [u8; 16]) {
        let hasher = Sha256::new().chain_update(topic);
        let hash = match self {
            Self::All => hasher.chain_update([0, 1]),
            Self::Key(key) => hasher.chain_update([0, 2]).chain_update(key),
            Self::Offset(offset) => hasher.chain_update([0, 3]).chain_update(offset.0.to_le_bytes()),
        };
        let selector = hash.finalize().first_chunk().copied().expect("a hash has 32 bytes");
        (crc32fast::hash(topic.as_bytes()), selector)
    }
}

/// What the rules say of one topic.
#[derive(Clone, Copy, Default)]
struct Fate {
    kept_from: Offset,
    /// The latest index and the latest end of its erasures.
    erased: (LogIndex, Offset),
}

/// Decides which events the rules keep.
#[derive(Default)]
pub struct Sieve {
    rules: Arc<ArchiveRules>,
    erased_topics: HashMap<u32, (LogIndex, Offset)>,
    selectors: HashMap<[u8; 16], Offset>,
    fates: HashMap<Box<str>, Fate>,
    /// Neighbours often have the same topic.
    last: (String, Fate),
}

impl Sieve {
    pub fn new(rules: Arc<ArchiveRules>) -> Self {
        let mut sieve = Self::default();
        for erasure in &rules.erasures {
            let latest = sieve.erased_topics.entry(erasure.topic_crc).or_default();
            *latest = (latest.0.max(erasure.since), latest.1.max(erasure.before));
            sieve.selectors.insert(erasure.selector, erasure.before);
        }
        Self { rules, ..sieve }
    }

    pub const fn rules(&self) -> &Arc<ArchiveRules> {
        &self.rules
    }

    #[inline]
    fn find_fate(&mut self, topic: &str) -> Fate {
        if self.last.0 != topic {
            self.last.1 = self.fates.get(topic).copied().unwrap_or_else(|| self.add_fate(topic));
            topic.clone_into(&mut self.last.0);
        }
        self.last.1
    }

    fn add_fate(&mut self, topic: &str) -> Fate {
        if self.fates.len() == TOPICS_MAX {
            self.fates.clear();
        }
        let erased = self.erased_topics.get(&crc32fast::hash(topic.as_bytes())).copied().unwrap_or_default();
        let fate = Fate { kept_from: self.rules.keeps_topic_from(topic), erased };
        self.fates.insert(topic.into(), fate);
        fate
    }

    /// Whether the archive is to have this event. The erasures up to the index `applied` have not matched it.
    #[inline]
    pub fn keeps(&mut self, offset: Offset, event: &EventView<'_>, applied: LogIndex) -> bool {
        let Fate { kept_from, erased: (since, before) } = self.find_fate(event.topic);
        offset >= kept_from && (since <= applied || offset >= before || !self.is_erased(offset, event))
    }

    pub fn is_erased(&self, offset: Offset, event: &EventView<'_>) -> bool {
        let key = event.attributes.get(KEY_ATTRIBUTE).map(Erased::Key);
        let is_match = |erased: Erased<'_>| {
            self.selectors.get(&erased.hash(event.topic).1).is_some_and(|before| offset < *before)
        };
        !self.selectors.is_empty()
            && key.into_iter().chain([Erased::All, Erased::Offset(offset)]).any(is_match)
    }

    /// Whether the rules can remove some of the events of a topic that were archived under the rules of the index `applied`.
    pub(super) fn may_remove(&mut self, topic: &str, row: &TopicRow, applied: LogIndex) -> bool {
        let Fate { kept_from, erased: (since, before) } = self.find_fate(topic);
        row.first_offset < kept_from || (since > applied && row.first_offset < before)
    }
}

/// The parts of the log in which the new rules remove events that the old ones kept.
pub(super) fn find_removals(old: &ArchiveRules, new: &ArchiveRules) -> Vec<Span> {
    let aged = old.rules.iter().map(|rule| {
        let same =
            new.rules.binary_search_by(|other| other.pattern.cmp(&rule.pattern)).map(|at| &new.rules[at]);
        Span::new(
            rule.keeping.first_offset,
            same.map_or(crate::entry::NEVER, |same| same.keeping.first_offset),
        )
    });
    let erased =
        new.erasures.iter().filter(|erasure| erasure.since > old.index).map(|erasure| erasure.before);
    aged.chain(erased.max().map(|before| Span::new(Offset(1), before)))
        .filter(|span| !span.is_empty())
        .collect()
}
