//! The rules of the archive: which events the nodes keep after the log has deleted them (decision 0033).
//!
//! Each node writes its own archive, but all must agree on what is kept, erased or given up. Local settings and clocks would
//! differ. So the rules are a part of the configuration in the log, and they name events by offsets. The index of the entry that
//! last changed the rules is their version: 'the rules of this index' means that version.
//!
//! The current rules alone don't show what an earlier change has deleted. So from cluster version 9 on, they have a [`History`],
//! and also higher limits.
//!
//! This module encodes, changes and queries the rules as a value. It touches no file.
//!
//! An *erasure* removes the events of a topic, a key or an offset. A *stop* is the removal of a rule. A *lost span* is a range of
//! offsets that no node has, and that an operator has *given up*. A rule's `raised` is the version that last increased its first
//! offset.

mod inherited;
mod rule;
mod span;
mod stored;

pub use self::rule::{DEAD_LETTERS_PATTERN, FOREVER_NS, KeepRule, Keeping, REMNANT_NS, is_keep_pattern};
use self::rule::{is_intersection, selects};
pub use self::span::{NEVER, Span};
pub use self::stored::{Passing, Stored};
use super::error::EntryError;
use crate::base::bytes::{ByteReader, ByteWriter};
use crate::base::ids::{COUNTER_MAX, LogIndex, Offset};
use crate::base::layout::layout;
use crate::base::limits::ENTRY_BYTES_MAX;

/// The maximum number of rules that users can set. Without a history, remnants count too. A *remnant* is a stopped rule that stays, because
/// a wider rule keeps its events.
pub const KEEP_RULES_MAX: usize = 1024;
/// The bytes of all rules and remnants. With all erasures and lost spans, the configuration then still fits into an entry.
const RULES_BYTES_MAX: usize = 448 << 10;
/// The erasures that fit into one entry of the log, or into one message.
pub const ERASURES_MAX: usize = 16_384;
/// From cluster version 10 on, the rules have room for this many more, so that deleted topics leave room for other erasures.
pub const DELETIONS_MAX: usize = 32_768;
/// A checkpoint lists all erasures, so its configuration can be larger than an entry of the log.
pub const CONFIGURATION_BYTES_MAX: usize = ENTRY_BYTES_MAX + DELETIONS_MAX * Erasure::BYTES;
pub const LOST_SPANS_MAX: usize = 4096;
const LOST_SPANS_WITHOUT_HISTORY_MAX: usize = 64;
/// The history keeps the patterns of this many stopped rules.
pub const STOPS_MAX: usize = 16;
/// The stored number of rules has this bit if a history follows.
const HAS_HISTORY: u16 = 1 << 15;

layout! {
    /// It names events only by hashes, so that it doesn't keep a key that was erased.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub struct Erasure {
        /// CRC32 of the topic.
        pub topic_crc: u32;
        /// The first bytes of the SHA-256 of the topic, a zero byte, and one of: the byte 1; the byte 2 and a key; the byte 3 and an offset.
        pub selector: [u8; 16];
        /// Only events before this offset are erased.
        pub before: Offset;
        /// The index of the first rules that have it.
        pub since: LogIndex;
    }
}

layout! {
    /// Each field is the index of earlier rules, or 0.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
    pub struct History {
        /// The last ones that have deleted events by removing a rule whose pattern is not listed.
        pub stopped: LogIndex;
        /// The last ones that have given up a span.
        pub given_up: LogIndex;
        /// The `since` of the newest erasure that was dropped while earlier events are kept. A file that is not clean up to this index
        /// can have erased events.
        pub forgotten: LogIndex;
        /// The last ones that have lowered the age of a topic, by stopping or shortening a rule. A later change can hide that in the
        /// rules themselves, so backups and restores look here.
        pub shortened: LogIndex;
        /// The last ones with an erasure of release 0.4. Only release 0.5 reads this field.
        pub unchecked: LogIndex;
    }
}

/// A rule that was removed, with its events. The pattern is recorded, so that readers of other topics get no error.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Stop {
    pub pattern: String,
    /// The index of the first rules without it.
    pub index: LogIndex,
}

impl Stop {
    pub fn matches(&self, topic: &str) -> bool {
        selects(&self.pattern, topic)
    }
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct ArchiveRules {
    /// The index of the entry that has last changed the rules. Zero: there have never been any.
    pub index: LogIndex,
    /// Ordered by pattern.
    pub rules: Vec<KeepRule>,
    /// The oldest one is first.
    pub erasures: Vec<Erasure>,
    /// The number of older erasures that the list lacks. Only rules that were read from a single entry lack any; see [`Self::inherit`].
    pub inherited: u16,
    /// The highest `before` of the older erasures, if the newest one has a lower one. Otherwise zero.
    pub older_before: Offset,
    /// The spans that no node had, and that an operator has given up. They are sorted, and don't overlap.
    pub lost: Vec<Span>,
    /// `None`: the rules were last changed before cluster version 9.
    pub history: Option<History>,
    /// The latest stopped rules, as a part of the history. The oldest one is first.
    pub stops: Vec<Stop>,
}

/// Splits a filter at its spaces. An empty filter means all topics.
fn split_filter(filter: &str) -> impl Iterator<Item = &str> {
    filter.split(' ').map(|part| if part.is_empty() { "*" } else { part })
}

impl ArchiveRules {
    /// The newest erasure, with the highest `before` of all.
    pub fn newest_erasure(&self) -> Option<Erasure> {
        self.erasures.last().map(|newest| Erasure { before: newest.before.max(self.older_before), ..*newest })
    }

    /// The rules for a message. To its reader, the erasures that don't fit are forgotten.
    #[must_use]
    pub fn with_newest_erasures(mut self) -> Self {
        let surplus = self.erasures.len().saturating_sub(ERASURES_MAX);
        if let Some(last) = self.erasures.drain(..surplus).next_back() {
            self.history.iter_mut().for_each(|history| history.forgotten = last.since);
        }
        self
    }

    /// The first event that any rule keeps, or [`NEVER`].
    pub fn first_offset(&self) -> Offset {
        self.rules.iter().map(|rule| rule.keeping.first_offset).min().unwrap_or(NEVER)
    }

    fn first_offset_of(&self, is_chosen: impl Fn(&KeepRule) -> bool) -> Offset {
        let chosen = self.rules.iter().filter(|rule| is_chosen(rule));
        chosen.map(|rule| rule.keeping.first_offset).min().unwrap_or(NEVER)
    }

    /// The offset from which on the events of a topic are kept, or [`NEVER`].
    pub fn keeps_topic_from(&self, topic: &str) -> Offset {
        self.first_offset_of(|rule| rule.matches(topic))
    }

    /// The offset from which on all topics of a filter are kept, or [`NEVER`].
    pub fn keeps_filter_from(&self, filter: &str) -> Offset {
        split_filter(filter).map(|part| self.first_offset_of(|rule| rule.covers(part))).max().unwrap_or(NEVER)
    }

    /// The first offset from `offset` on at which a reader of this filter can start in the archive. If `offset` is zero, the result is also
    /// after all lost spans.
    pub fn find_start(&self, filter: &str, offset: Offset) -> Offset {
        let is_earliest = offset == Offset::ZERO;
        let pass = |offset: Offset, lost: &Span| {
            if is_earliest || lost.contains(offset) { offset.max(lost.next) } else { offset }
        };
        self.lost.iter().fold(self.keeps_filter_from(filter).max(offset), pass)
    }

    /// The longest age of the rules that cover this topic or pattern.
    pub fn effective_age_ns(&self, pattern: &str) -> Option<u64> {
        self.rules.iter().filter(|rule| rule.covers(pattern)).map(|rule| rule.keeping.age_ns).max()
    }

    /// The age for which all topics of a filter are kept, or zero.
    pub fn filter_age_ns(&self, filter: &str) -> u64 {
        split_filter(filter).map(|part| self.effective_age_ns(part).unwrap_or(0)).min().unwrap_or(0)
    }

    /// The shortest age of the rules that keep events before this offset.
    pub fn shortest_age_ns(&self, next: Offset) -> u64 {
        let reaching = self.rules.iter().filter(|rule| rule.keeping.first_offset < next);
        // A wider rule can only make an age longer. So the search for wider rules is needed only if this rule could lower the minimum.
        reaching.fold(FOREVER_NS, |shortest_ns, rule| match rule.keeping.age_ns < shortest_ns {
            true => {
                self.effective_age_ns(&rule.pattern).map_or(shortest_ns, |age_ns| age_ns.min(shortest_ns))
            }
            false => shortest_ns,
        })
    }

    /// From this offset on, an archive file can lack events that are kept now. `written` is the version of the rules under which the file
    /// was written.
    pub fn incomplete_from(&self, written: LogIndex) -> Offset {
        self.first_offset_of(|rule| rule.keeping.since > written)
    }

    /// The history. If the rules have none, this assumes that their last change has deleted events of any topic.
    pub fn history_or_worst_case(&self) -> History {
        let index = self.index;
        let worst_case = History {
            stopped: index,
            given_up: index,
            forgotten: LogIndex::ZERO,
            shortened: index,
            unchecked: index,
        };
        self.history.unwrap_or(worst_case)
    }

    /// Whether a rule was stopped or shortened after the rules of this index. Rules without a history don't show it.
    pub fn was_shortened_after(&self, index: LogIndex) -> bool {
        self.history.is_some_and(|history| history.shortened > index)
    }

    /// Removes the lost spans that end before all events that the rules or the log keep. The log begins at `log_start`.
    pub fn drop_obsolete_losses(&mut self, log_start: Offset) {
        let first = self.first_offset().min(log_start);
        self.lost.retain(|lost| lost.next > first);
    }

    /// Records that the rules of this index remove the rule with this pattern, and delete its events.
    pub fn note_stop(&mut self, pattern: String, index: LogIndex) {
        let Some(history) = &mut self.history else { return };
        self.stops.retain(|stop| stop.pattern != pattern);
        self.stops.push(Stop { pattern, index });
        if self.stops.len() > STOPS_MAX {
            // Without its pattern, the oldest stop counts for the readers of all topics.
            let oldest = self.stops.remove(0);
            history.stopped = history.stopped.max(oldest.index);
        }
    }

    /// Adds lost spans. Afterwards, check that the rules are [within their limits](Self::is_within_limits).
    pub fn give_up(&mut self, spans: &[Span]) {
        self.lost.extend(spans);
        self.lost.sort_unstable();

        // Taking the complement twice joins the spans that overlap or touch.
        let all = Span::new(Offset(1), NEVER);
        let intact = all.without(self.lost.iter().copied());
        self.lost = all.without(intact);
    }

    /// Whether an entry can store these rules.
    pub fn is_within_limits(&self) -> bool {
        // As in `encode`: the fixed fields, one byte for the pattern's length, the pattern, and `raised`.
        let rule_bytes = |rule: &KeepRule| Keeping::BYTES + 1 + rule.pattern.len() + size_of::<LogIndex>();
        let has_space = match self.history {
            Some(_) => self.rules.iter().map(rule_bytes).sum::<usize>() <= RULES_BYTES_MAX,
            None => self.rules.len() <= KEEP_RULES_MAX && self.lost.len() <= LOST_SPANS_WITHOUT_HISTORY_MAX,
        };
        let erasure_count = self.erasures.len() + usize::from(self.inherited);
        has_space && erasure_count <= ERASURES_MAX + DELETIONS_MAX && self.lost.len() <= LOST_SPANS_MAX
    }

    pub(super) fn check(&self) -> Result<(), EntryError> {
        let is_valid_rule = |rule: &KeepRule| match self.history {
            Some(_) => is_keep_pattern(&rule.pattern) || is_intersection(&rule.pattern),
            None => is_keep_pattern(&rule.pattern) && rule.raised == LogIndex::ZERO,
        };
        let is_valid = self.is_within_limits()
            && self.rules.iter().all(is_valid_rule)
            && (self.inherited == 0 || !self.erasures.is_empty())
            && self.stops.len() <= self.history.map_or(0, |_| STOPS_MAX)
            && self.rules.is_sorted_by(|one, next| one.pattern < next.pattern)
            && self.lost.is_sorted_by(|one, next| one.next <= next.first)
            && self.index.0 <= COUNTER_MAX
            && (self.index > LogIndex::ZERO || *self == Self::default());
        is_valid.ok_or(EntryError::Malformed("the rules of the archive"))
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64(self.index.0);
        out.put_u16(self.rules.len() as u16 | self.history.map_or(0, |_| HAS_HISTORY));
        out.put_u16(self.erasures.len() as u16);
        out.put_u16(self.lost.len() as u16);
        for rule in &self.rules {
            out.put(&rule.keeping.encode());
            put_name(out, &rule.pattern);
        }
        out.reserve(self.erasures.len() * Erasure::BYTES);
        for erasure in &self.erasures {
            out.put(&erasure.encode());
        }
        out.extend(self.lost.iter().flat_map(Span::encode));
        if let Some(history) = self.history {
            out.put(&history.encode());
            self.rules.iter().for_each(|rule| out.put_u64(rule.raised.0));
            out.put_u8(self.stops.len() as u8);
            for stop in &self.stops {
                out.put_u64(stop.index.0);
                put_name(out, &stop.pattern);
            }
        }
    }

    pub fn parse(reader: &mut ByteReader<'_>) -> Result<Self, EntryError> {
        let mut parsed = Self { index: LogIndex(reader.u64()?), ..Self::default() };
        let rule_count = reader.u16()?;
        let erasure_count = reader.u16()?;
        let lost_count = reader.u16()?;
        for _ in 0..rule_count & !HAS_HISTORY {
            let keeping = Keeping::parse(reader)?;
            let pattern = read_name(reader)?.to_owned();
            parsed.rules.push(KeepRule { pattern, keeping, raised: LogIndex::ZERO });
        }
        parsed.erasures.reserve(usize::from(erasure_count).min(reader.left() / Erasure::BYTES));
        for _ in 0..erasure_count {
            parsed.erasures.push(Erasure::parse(reader)?);
        }
        let highest = parsed.erasures.iter().map(|erasure| erasure.before).max();
        parsed.older_before =
            highest.filter(|_| highest != parsed.erasures.last().map(|it| it.before)).unwrap_or_default();
        parsed.lost = (0..lost_count).map(|_| Span::parse(reader)).collect::<Result<_, _>>()?;
        if rule_count & HAS_HISTORY != 0 {
            parsed.history = Some(History::parse(reader)?);
            for rule in &mut parsed.rules {
                rule.raised = LogIndex(reader.u64()?);
            }
            for _ in 0..reader.u8()? {
                let index = LogIndex(reader.u64()?);
                parsed.stops.push(Stop { pattern: read_name(reader)?.to_owned(), index });
            }
        }
        parsed.check().map(|()| parsed)
    }
}

pub(super) fn put_name(out: &mut Vec<u8>, name: &str) {
    out.put_u8(name.len() as u8);
    out.put(name.as_bytes());
}

pub(super) fn read_name<'a>(reader: &mut ByteReader<'a>) -> Result<&'a str, EntryError> {
    let bytes = reader.u8()?;
    str::from_utf8(reader.take(bytes.into())?).map_err(|_| EntryError::Malformed("a topic is not UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::{
        ArchiveRules, ByteReader, History, KEEP_RULES_MAX, KeepRule, Keeping, LogIndex, NEVER, Offset,
        REMNANT_NS, Span,
    };

    pub(super) fn spans(list: &[(u64, u64)]) -> Vec<Span> {
        list.iter().map(|(first, next)| Span::new(Offset(*first), Offset(*next))).collect()
    }

    pub(super) fn rules() -> ArchiveRules {
        let rule = |(pattern, first): (&str, u64)| KeepRule {
            pattern: pattern.to_owned(),
            keeping: Keeping { age_ns: first, first_offset: Offset(first), since: LogIndex(first) },
            raised: LogIndex::ZERO,
        };
        let rules = [("*.dead-letter", 40), ("fills", 30), ("orders.*", 20), ("orders.new", 10), ("t*", 5)];
        ArchiveRules { index: LogIndex(50), rules: rules.map(rule).into(), ..ArchiveRules::default() }
    }

    #[test]
    fn filter_is_kept_from_its_latest_part() {
        for (filter, first) in [
            ("orders.new", Offset(10)),
            ("orders.n*", Offset(20)),
            ("orders.new fills", Offset(30)),
            ("payer.dead-letter", Offset(40)),
            ("orders*", NEVER),
            ("fills*", NEVER),
            ("fills prices", NEVER),
            ("tercet.later.*", NEVER),
            ("", NEVER),
        ] {
            assert_eq!(rules().keeps_filter_from(filter), first, "{filter}");
        }
        assert_eq!([29, 30, 40].map(|index| rules().incomplete_from(LogIndex(index)).0), [30, 40, NEVER.0]);
    }

    #[test]
    fn losses_are_joined_and_passed() {
        let mut rules = rules();
        rules.give_up(&spans(&[(60, 70), (25, 35)]));
        rules.give_up(&spans(&[(35, 38), (65, 66)]));
        assert_eq!(rules.lost, spans(&[(25, 38), (60, 70)]));
        assert_eq!(
            [0, 1, 59, 60].map(|offset| rules.find_start("fills", Offset(offset)).0),
            [70, 38, 59, 70]
        );
        assert_encodes(&rules);
    }

    fn assert_encodes(rules: &ArchiveRules) {
        let mut bytes = Vec::new();
        rules.encode(&mut bytes);
        assert_eq!(ArchiveRules::parse(&mut ByteReader::new(&bytes)).as_ref(), Ok(rules));
    }

    #[test]
    fn released_clients_get_rules_within_their_limits() {
        let mut rules = rules();
        rules.history = Some(History {
            stopped: LogIndex(1),
            given_up: LogIndex(2),
            forgotten: LogIndex(3),
            shortened: LogIndex(4),
            unchecked: LogIndex(1),
        });
        (4..30).for_each(|index| rules.note_stop(index.to_string(), LogIndex(index)));
        assert_eq!([rules.history.unwrap().stopped.0, rules.stops[0].index.0], [13, 14]);
        let keeping = Keeping { age_ns: REMNANT_NS, ..rules.rules[0].keeping };
        let numbered = (0..KEEP_RULES_MAX).map(|number| format!("t{number:04}"));
        let patterns = ["t*.dead-letter".to_owned()].into_iter().chain(numbered);
        rules.rules.extend(patterns.map(|pattern| KeepRule { pattern, keeping, raised: LogIndex(7) }));
        let lost = spans(&Vec::from_iter((1..=100).map(|number| (10 * number, 10 * number + 1))));
        rules.give_up(&lost);
        assert_eq!(rules.lost, lost, "intact events between them are not given up");
        assert_encodes(&rules);
    }
}
