//! One rule of the archive, and the topics of its pattern.
//!
//! A rule is complete only from its first offset on. So a wider rule that is added later can't simply begin where a narrow one does:
//! it lacks the other topics there. When the narrow rule is stopped, it stays as a *remnant* instead. A remnant has no age of its own,
//! so its events stay for as long as the rules that cover it say.
//!
//! This file only compares patterns, and changes no rule. The *age* of a rule is how long its events are kept.

use crate::base::ids::{LogIndex, Offset};
use crate::base::layout::layout;
use crate::entry::names::validate_topic;
use crate::entry::row_time::matches_prefix;

/// The age of a rule that never deletes.
pub const FOREVER_NS: u64 = u64::MAX;
/// The age of a remnant. The longest age of the covering rules applies.
pub const REMNANT_NS: u64 = 1;
/// The only pattern with a suffix that users may set.
pub const DEAD_LETTERS_PATTERN: &str = "*.dead-letter";

layout! {
    /// The pattern's length (one byte) and the pattern follow.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub struct Keeping {
        /// How long events stay, in log time. 2^64 - 1: for ever. 1: as long as wider rules say.
        pub age_ns: u64, from 1;
        /// The archive has each matching event from this offset on. The leader raises it as events age.
        pub first_offset: Offset, from 1;
        /// A file has these events if it was written under the rules of this index, or later ones.
        pub since: LogIndex;
    }
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct KeepRule {
    /// A topic, a prefix that ends in `*`, or [`DEAD_LETTERS_PATTERN`]. A remnant can also have a prefix before that pattern.
    pub pattern: String,
    pub keeping: Keeping,
    /// The index of the configuration entry that last increased `keeping.first_offset`. Zero in rules without a history.
    pub raised: LogIndex,
}

/// Whether a user can give a rule this pattern.
pub fn is_keep_pattern(pattern: &str) -> bool {
    let start = pattern.strip_suffix('*').unwrap_or(pattern);
    let is_topic_or_prefix = validate_topic(start).is_ok() && pattern.len() <= u8::MAX.into();
    is_topic_or_prefix || matches!(pattern, "*" | DEAD_LETTERS_PATTERN)
}

/// Whether the pattern selects the dead letters among the topics of a prefix, as `orders.*.dead-letter` does.
pub(super) fn is_intersection(pattern: &str) -> bool {
    let prefix = pattern.strip_suffix(DEAD_LETTERS_PATTERN);
    prefix.is_some_and(|prefix| validate_topic(prefix).is_ok()) && pattern.len() <= u8::MAX.into()
}

/// Whether a pattern, or one part of a filter, selects this topic.
#[inline]
pub(super) fn selects(pattern: &str, topic: &str) -> bool {
    match pattern.split_once('*') {
        Some((prefix, suffix)) => matches_prefix(topic, prefix) && topic.ends_with(suffix),
        None => topic == pattern,
    }
}

/// Whether two patterns, or parts of a filter, can select the same topic.
pub(super) fn have_common_topic(pattern: &str, other: &str) -> bool {
    let Some((other_prefix, _)) = other.split_once('*') else { return selects(pattern, other) };
    let Some((prefix, _)) = pattern.split_once('*') else { return selects(other, pattern) };
    // The only possible suffix is that of dead letters, so two suffixes never exclude each other.
    matches_prefix(other_prefix, prefix) || matches_prefix(prefix, other_prefix)
}

impl KeepRule {
    pub const fn is_remnant(&self) -> bool {
        self.keeping.age_ns == REMNANT_NS
    }

    #[inline]
    pub fn matches(&self, topic: &str) -> bool {
        selects(&self.pattern, topic)
    }

    /// Whether this rule matches each topic of this pattern, or of this part of a filter.
    pub fn covers(&self, other: &str) -> bool {
        let Some((other_prefix, other_suffix)) = other.split_once('*') else { return self.matches(other) };
        let Some((prefix, suffix)) = self.pattern.split_once('*') else { return false };
        matches_prefix(other_prefix, prefix) && other_suffix.ends_with(suffix)
    }

    /// Whether this rule can match a topic of this pattern, or of this part of a filter.
    pub fn overlaps(&self, other: &str) -> bool {
        have_common_topic(&self.pattern, other)
    }

    /// The pattern for the topics of both rules. `None`: they have none in common, or one rule covers the other.
    pub fn intersect(&self, other: &Self) -> Option<String> {
        if !self.overlaps(&other.pattern) || self.covers(&other.pattern) || other.covers(&self.pattern) {
            return None;
        }
        // Two rules overlap partly only if one has the longer prefix, and the other has the suffix of dead letters.
        let (prefix, _) = self.pattern.split_once('*')?;
        let (other_prefix, _) = other.pattern.split_once('*')?;
        let longer = if prefix.len() > other_prefix.len() { prefix } else { other_prefix };
        let pattern = format!("{longer}{DEAD_LETTERS_PATTERN}");
        if is_intersection(&pattern) {
            return Some(pattern);
        }
        // The pattern would exceed 255 bytes. With such a long prefix, look for a single topic that both rules match.
        let suffix = &DEAD_LETTERS_PATTERN[1..];
        let mut topics =
            (0..=longer.len()).rev().filter_map(|end| Some(format!("{}{suffix}", longer.get(..end)?)));
        topics.find(|topic| validate_topic(topic).is_ok() && self.matches(topic) && other.matches(topic))
    }
}

#[cfg(test)]
mod tests {
    use super::{KeepRule, Keeping, LogIndex, Offset};

    fn rule(pattern: &str) -> KeepRule {
        let keeping = Keeping { age_ns: 9, first_offset: Offset(1), since: LogIndex(1) };
        KeepRule { pattern: pattern.to_owned(), keeping, raised: LogIndex::ZERO }
    }

    #[test]
    fn patterns_relate_as_their_topics_do() {
        let patterns =
            ["*", "a", "a*", "a.*", "a.b", "b*", "t*", "*.dead-letter", "a*.dead-letter", "a.dead-letter"];
        let topics = ["a", "ab", "a.b", "a.c", "b", "t", "tercet.later.a", "c", "c.dead-letter"];
        let letters = ["a.dead-letter", "ab.dead-letter", "b.dead-letter", "t.dead-letter"];
        for (one, other) in patterns.iter().flat_map(|one| patterns.map(|other| (rule(one), rule(other)))) {
            let mut of_other = topics.iter().chain(&letters).filter(|topic| other.matches(topic));
            let names = format!("{} and {}", one.pattern, other.pattern);
            assert_eq!(one.covers(&other.pattern), of_other.clone().all(|it| one.matches(it)), "{names}");
            assert_eq!(one.overlaps(&other.pattern), of_other.any(|it| one.matches(it)), "{names}");
            if let Some(both) = one.intersect(&other) {
                for topic in topics.iter().chain(&letters) {
                    assert_eq!(rule(&both).matches(topic), one.matches(topic) && other.matches(topic));
                }
            }
        }
        assert_eq!(rule("a.*").intersect(&rule("*.dead-letter")).unwrap(), "a.*.dead-letter");
        let longest = "x".repeat(243);
        let both = rule(&format!("{longest}*")).intersect(&rule("*.dead-letter"));
        assert_eq!(both, Some(format!("{longest}.dead-letter")));
    }
}
