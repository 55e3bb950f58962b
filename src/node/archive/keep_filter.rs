//! Applies the rules to single events: which ones are kept, and which ones are erased. The archive filters the events that it reads and
//! writes. Delivery, the leader, exports and restores use the same filter.
//!
//! An erasure has only a hash, so it costs several hashes to check an event. The filter avoids them for the topics without an
//! erasure, and for files that were checked before. It changes only its own cache of topics.
//!
//! An *erasure* is the record of a `tercet topic erase`. Its hash, the *selector*, stands for a whole topic, or for one key or offset in
//! it. A `clean_index` says that the erasures up to this log index are already applied. With zero, the filter checks all erasures.

use std::collections::HashMap;
use std::sync::Arc;

use tercet_core::base::checksum::crc32;
use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::entry::{
    ArchiveRules, DEAD_LETTER_SUFFIX, Erasure, EventView, KeepRule, NEVER, Span, TopicRow, target_topic,
};
use tercet_core::protocol::erased::{Selection, any_selection, is_shown_delete};

/// The filter remembers this many topics.
const TOPICS_MAX: usize = 4096;

/// The highest values among the erasures of a topic.
#[derive(Clone, Copy, Default)]
struct ErasureBounds {
    /// The index of the newest erasure.
    since: LogIndex,
    /// The erasures remove only events before this offset.
    before: Offset,
}

impl ErasureBounds {
    fn join(self, other: Self) -> Self {
        Self { since: self.since.max(other.since), before: self.before.max(other.before) }
    }

    /// Whether an erasure can match the event at this offset, in a file that is clean up to `clean_index`.
    fn includes(self, offset: Offset, clean_index: LogIndex) -> bool {
        self.since > clean_index && offset < self.before
    }
}

/// What the rules say of one topic.
#[derive(Clone, Copy, Default)]
struct TopicPolicy {
    kept_from: Offset,
    erased: ErasureBounds,
}

/// What the directory of a file says of the events that the rules remove.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Removal {
    None,
    /// An erasure can match events in this span. Only their blocks can tell.
    Possible(Span),
    Certain,
}

impl Removal {
    pub fn join(self, other: Self) -> Self {
        match (self, other) {
            (Self::Certain, _) | (_, Self::Certain) => Self::Certain,
            (Self::None, one) | (one, Self::None) => one,
            (Self::Possible(one), Self::Possible(other)) => {
                Self::Possible(Span::new(one.first.min(other.first), one.next.max(other.next)))
            }
        }
    }
}

/// Decides which events the rules keep.
#[derive(Default)]
pub struct KeepFilter {
    rules: Arc<ArchiveRules>,
    /// By the CRC32 of the topic.
    erased_topics: foldhash::HashMap<u32, ErasureBounds>,
    /// For each selector: the offset before which it erases.
    selectors: foldhash::HashMap<[u8; 16], Offset>,
    policies: HashMap<Box<str>, TopicPolicy>,
    /// The topic of `last_policy`. Consecutive events often have the same topic, so this saves most lookups in `policies`.
    last_topic: String,
    last_policy: TopicPolicy,
}

impl KeepFilter {
    pub fn new(rules: Arc<ArchiveRules>) -> Self {
        assert_eq!(rules.inherited, 0, "a filter knows all erasures");
        let mut keep_filter = Self::default();
        for of_topic in rules.erasures.chunk_by(|one, next| one.topic_crc == next.topic_crc) {
            let bounds = keep_filter.erased_topics.entry(of_topic[0].topic_crc).or_default();
            for erasure in of_topic {
                *bounds = bounds.join(ErasureBounds { since: erasure.since, before: erasure.before });
            }
        }
        keep_filter.selectors.extend(rules.erasures.iter().map(|erasure| (erasure.selector, erasure.before)));
        Self { rules, ..keep_filter }
    }

    pub const fn rules(&self) -> &Arc<ArchiveRules> {
        &self.rules
    }

    #[inline]
    fn policy_of(&mut self, topic: &str) -> TopicPolicy {
        if self.last_topic != topic {
            self.last_policy = self.policies.get(topic).copied().unwrap_or_else(|| self.cache_policy(topic));
            topic.clone_into(&mut self.last_topic);
        }
        self.last_policy
    }

    fn cache_policy(&mut self, topic: &str) -> TopicPolicy {
        if self.policies.len() == TOPICS_MAX {
            self.policies.clear();
        }
        let bounds_of = |topic: &str| self.erased_topics.get(&crc32(topic.as_bytes())).copied();
        // A topic of timers contains delayed events of its target topic, so the erasures of the target apply too.
        let of_delayed_events = target_topic(topic).and_then(bounds_of).unwrap_or_default();
        let erased = match self.rules.newest_erasure() {
            // A dead letter can contain an event of any topic.
            Some(Erasure { since, before, .. }) if topic.ends_with(DEAD_LETTER_SUFFIX) => {
                ErasureBounds { since, before }
            }
            _ => bounds_of(topic).unwrap_or_default().join(of_delayed_events),
        };
        let policy = TopicPolicy { kept_from: self.rules.keeps_topic_from(topic), erased };
        self.policies.insert(topic.into(), policy);
        policy
    }

    /// Whether the archive is to have this event. The erasures up to `clean_index` have not matched it.
    #[inline]
    pub fn keeps(&mut self, offset: Offset, event: &EventView<'_>, clean_index: LogIndex) -> bool {
        let TopicPolicy { kept_from, erased } = self.policy_of(event.topic);
        offset >= kept_from && !(erased.includes(offset, clean_index) && self.is_erased(offset, event))
    }

    /// Whether an erasure keeps this event of the log from its readers.
    pub fn hides(&mut self, offset: Offset, event: &EventView<'_>) -> bool {
        self.covers(offset, event) && !is_shown_delete(event)
    }

    /// Whether an erasure removes this stored event.
    pub fn covers(&mut self, offset: Offset, event: &EventView<'_>) -> bool {
        self.policy_of(event.topic).erased.includes(offset, LogIndex::ZERO) && self.is_erased(offset, event)
    }

    fn find_end(&self, Selection { topic, erased, .. }: Selection<'_>) -> Offset {
        self.selectors.get(&erased.to_selector(topic)).copied().unwrap_or_default()
    }

    fn is_erased(&self, offset: Offset, event: &EventView<'_>) -> bool {
        any_selection(event.topic, offset, event.attributes, |selection| offset < self.find_end(selection))
    }

    /// Whether a new dead letter contains an erased event. An erasure of earlier letters doesn't count.
    pub fn is_letter_of_erased(&self, letter: &EventView<'_>) -> bool {
        any_selection(letter.topic, NEVER, letter.attributes, |selection| {
            selection.topic != letter.topic && selection.original < self.find_end(selection)
        })
    }

    /// Whether a new retry repeats an erased event.
    pub fn is_retry_of_erased(&self, event: &EventView<'_>) -> bool {
        any_selection(event.topic, NEVER, event.attributes, |selection| {
            selection.original < self.find_end(selection)
        })
    }

    /// For the events of one topic, in a file that is clean up to `clean_index`.
    pub(super) fn classify_removal(&mut self, topic: &str, row: &TopicRow, clean_index: LogIndex) -> Removal {
        let TopicPolicy { kept_from, erased } = self.policy_of(topic);
        if row.first_offset < kept_from {
            Removal::Certain
        } else if erased.includes(row.first_offset, clean_index) {
            Removal::Possible(Span::new(row.first_offset, erased.before.min(row.last_offset.next())))
        } else {
            Removal::None
        }
    }
}

/// The parts of the log in which the new rules can remove events that the old ones kept.
pub(super) fn list_removals(old: &ArchiveRules, new: &ArchiveRules) -> Vec<Span> {
    let find_aged = |rule: &KeepRule| {
        let place = new.rules.binary_search_by(|other| other.pattern.cmp(&rule.pattern));
        let kept_from = place.map_or(NEVER, |place| new.rules[place].keeping.first_offset);
        Span::new(rule.keeping.first_offset, kept_from)
    };
    let added = new.erasures.iter().filter(|erasure| erasure.since > old.index);
    let erased = added.map(|erasure| erasure.before).max().map(|before| Span::new(Offset(1), before));
    old.rules.iter().map(find_aged).chain(erased).filter(|span| !span.is_empty()).collect()
}

/// The index of the newest erasure that the rules have dropped. A file that is not clean up to this index can have its events.
pub(super) fn forgotten_index(rules: &ArchiveRules) -> LogIndex {
    rules.history_or_worst_case().forgotten
}
