//! What a reader of a filter can get before the log's start.
//!
//! The archive can have some of a filter's topics and lack others, and it can lack spans that were given up. So no single offset
//! stands for 'earliest': from the first stored event on, others are missing; after the last missing one, stored events are skipped.
//! A reader therefore starts at the first stored event, and carries a [`Passing`]. That lets it pass exactly what was missing when it
//! began. An event that goes missing later is an error, as for any reader.
//!
//! This file only reads the rules, and opens no archive file. A span is *given up* when no node has it and an operator accepts the
//! loss. Indexes here are versions of the rules: the index of the entry that changed them.

use super::rule::have_common_topic;
use super::{ArchiveRules, KeepRule, NEVER, Span, split_filter};
use crate::base::checksum::crc32;
use crate::base::ids::{COUNTER_MAX, LogIndex, Offset};
use crate::base::layout::layout;
use crate::entry::target_topic;

layout! {
    /// The missing events that a reader passes.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
    pub struct Passing {
        /// It passes missing events only before this offset. 0: it passes none.
        pub before: Offset;
        /// It passes no event that later rules than those of this index have deleted or given up.
        pub rules_index: LogIndex;
    }
}

impl Passing {
    pub const NONE: Self = Self { before: Offset::ZERO, rules_index: LogIndex::ZERO };
    /// For a reader of one topic: it passes each span that is given up, whenever that happens.
    pub const LOSSES: Self = Self { before: NEVER, rules_index: LogIndex(COUNTER_MAX) };

    pub const fn is_none(self) -> bool {
        self.before.0 == 0
    }
}

/// The stored events of a filter, from some offset on.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Stored {
    /// No earlier event is stored.
    pub first: Offset,
    /// The missing events that a reader must pass if it starts at `first`. `NONE`: no later event is missing.
    pub passing: Passing,
    /// The spans that are given up, and that may have had events of the filter.
    pub lost: Vec<Span>,
}

impl ArchiveRules {
    fn overlapping<'a>(&'a self, filter: &'a str) -> impl Iterator<Item = &'a KeepRule> {
        self.rules.iter().filter(|rule| split_filter(filter).any(|part| rule.overlaps(part)))
    }

    /// The offset from which on any topic of a filter is kept, or [`NEVER`].
    pub fn keeps_any_from(&self, filter: &str) -> Offset {
        self.overlapping(filter).map(|rule| rule.keeping.first_offset).min().unwrap_or(NEVER)
    }

    /// Whether an erasure can match an event of this topic at this offset or later.
    pub fn may_erase_from(&self, topic: &str, offset: Offset) -> bool {
        // Old erasures may have been dropped from the list. Their topics are unknown, so they can match any early event.
        let has_forgotten = self.history_or_worst_case().forgotten > LogIndex::ZERO;
        if has_forgotten && self.erasures.first().is_none_or(|oldest| offset < oldest.before) {
            return true;
        }
        // The rows of timers are erased with the events of their topic.
        let topic_crcs = [topic, target_topic(topic).unwrap_or(topic)].map(|topic| crc32(topic.as_bytes()));
        self.erasures.iter().any(|erasure| offset < erasure.before && topic_crcs.contains(&erasure.topic_crc))
    }

    /// The first offset from this one on that the rules cover, and that was not given up.
    pub fn first_archived_from(&self, offset: Offset) -> Offset {
        let pass = |first, lost: &Span| if lost.contains(first) { lost.next } else { first };
        self.lost.iter().fold(offset.max(self.first_offset()), pass)
    }

    /// The stored events of a filter from `offset` on. The log begins at `log_start`.
    pub fn find_stored(&self, filter: &str, offset: Offset, log_start: Offset) -> Stored {
        let archived = Span::new(self.keeps_any_from(filter).max(offset), log_start);
        let lost = self.lost.iter().map(|lost| lost.clip(archived)).filter(|lost| !lost.is_empty());
        let intact = archived.without(self.lost.iter().copied());
        let first = intact.first().map_or(log_start.max(offset), |part| part.first);
        // The offset zero asks for the earliest start after which no event of the filter is missing.
        let complete_from = self.find_start(filter, Offset::ZERO).min(log_start);
        let passing = match first < complete_from {
            true => Passing { before: complete_from, rules_index: self.index },
            false => Passing::NONE,
        };
        Stored { first, passing, lost: lost.collect() }
    }

    /// The part from `offset` on in which a reader of this filter may pass the missing events. It can be empty.
    pub fn passable_span(&self, filter: &str, offset: Offset, passing: Passing) -> Span {
        let nothing = Span::new(offset, offset);
        let is_later = |index: LogIndex| index > passing.rules_index;
        let history = self.history_or_worst_case();
        // `history.stopped` stands for stopped rules whose patterns are unknown, so it affects the readers of all topics.
        if offset >= passing.before || offset < self.keeps_any_from(filter) || is_later(history.stopped) {
            return nothing;
        }

        // A part of the filter that a rule still keeps as a whole has lost nothing, whatever other rules have deleted.
        let is_exposed = |part: &&str| self.first_offset_of(|rule| rule.covers(part)) > offset;
        let affects_reader = |pattern: &str| {
            split_filter(filter).filter(is_exposed).any(|part| have_common_topic(pattern, part))
        };
        // After the reader began, a rule's first offset has moved beyond `offset`, and no wider rule keeps these events.
        let has_overtaken = |rule: &KeepRule| {
            is_later(rule.raised)
                && affects_reader(&rule.pattern)
                && self.first_offset_of(|wider| wider.covers(&rule.pattern)) > offset
        };
        let is_stopped = self.stops.iter().any(|stop| is_later(stop.index) && affects_reader(&stop.pattern));
        if is_stopped || self.rules.iter().any(has_overtaken) {
            return nothing;
        }

        // If a span was given up after the reader began, any lost span may be the new one. So stop before the next one.
        let new_loss =
            self.lost.iter().find(|lost| lost.next > offset).filter(|_| is_later(history.given_up));
        let end = new_loss.map_or(passing.before, |lost| lost.first.clamp(offset, passing.before));
        Span::new(offset, end)
    }
}

#[cfg(test)]
mod tests {
    use super::super::History;
    use super::super::tests::{rules, spans};
    use super::{ArchiveRules, LogIndex, Offset, Passing, Stored};

    const LOG_START: Offset = Offset(100);

    fn with_history() -> ArchiveRules {
        ArchiveRules { history: Some(History::default()), ..rules() }
    }

    #[test]
    fn reader_starts_at_the_first_stored_event() {
        let mut rules = with_history();
        rules.lost = spans(&[(28, 33), (60, 70)]);
        for (filter, offset, first, before, lost) in [
            ("prices", 0, 100, 0, &[][..]),
            ("fills", 0, 33, 70, &[(30, 33), (60, 70)]),
            ("fills", 65, 70, 0, &[(65, 70)]),
            ("orders.* prices", 0, 10, 100, &[(28, 33), (60, 70)]),
            ("pay*", 0, 40, 100, &[(60, 70)]),
            ("fills", 120, 120, 0, &[]),
        ] {
            let rules_index = if before > 0 { rules.index } else { LogIndex::ZERO };
            let passing = Passing { before: Offset(before), rules_index };
            let expected = Stored { first: Offset(first), passing, lost: spans(lost) };
            assert_eq!(rules.find_stored(filter, Offset(offset), LOG_START), expected, "{filter}");
        }
    }

    #[test]
    fn aged_dead_letters_stop_no_reader_of_a_kept_prefix() {
        let mut rules = with_history();
        let passing = Passing { before: LOG_START, rules_index: rules.index };
        rules.rules[0].raised = LogIndex(60);
        let end = |filter| rules.passable_span(filter, Offset(25), passing).next.0;
        assert_eq!(["orders.* prices", "orders.* prices.*"].map(end), [100, 25]);
    }

    #[test]
    fn pitfall_78_reader_passes_only_what_was_missing_at_its_start() {
        const FILTER: &str = "fills orders.new prices";
        let passing = with_history().find_stored(FILTER, Offset::ZERO, LOG_START).passing;
        let end = |rules: &ArchiveRules, offset| rules.passable_span(FILTER, Offset(offset), passing).next.0;
        let later = LogIndex(60);
        let mut rules = ArchiveRules { index: later, ..with_history() };
        assert_eq!([9, 10, 99, 100].map(|offset| end(&rules, offset)), [9, 100, 100, 100]);

        rules.rules[1].keeping.first_offset = Offset(50);
        rules.rules[1].raised = later;
        assert_eq!([10, 49, 50].map(|offset| end(&rules, offset)), [10, 49, 100], "fills have aged");

        rules.lost = spans(&[(60, 70)]);
        rules.history = Some(History { given_up: later, ..History::default() });
        assert_eq!([50, 65, 70].map(|offset| end(&rules, offset)), [60, 65, 100]);

        for (pattern, expected) in [("payments", 100), ("pri*", 70)] {
            rules.note_stop(pattern.to_owned(), later);
            assert_eq!(end(&rules, 70), expected, "{pattern} is stopped");
        }
        rules.stops.clear();
        for history in [Some(History { stopped: later, ..History::default() }), None] {
            rules.history = history;
            assert_eq!(end(&rules, 70), 70);
        }
    }
}
