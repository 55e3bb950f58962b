//! The rules of the archive: which events the nodes keep after the log has deleted them (decision 0033). They are a part of the
//! configuration.

use super::due::matches_prefix;
use super::error::EntryError;
use super::names::validate_topic;
use crate::base::bytes::{ByteReader, ByteWriter};
use crate::base::ids::{COUNTER_MAX, LogIndex, Offset};
use crate::base::layout::layout;

pub const KEEP_RULES_MAX: usize = 1024;
/// With all rules, the configuration then still fits into an entry.
pub const ERASURES_MAX: usize = 16_384;
pub const LOST_SPANS_MAX: usize = 64;
/// The age of a rule that never deletes.
pub const FOREVER_NS: u64 = u64::MAX;
/// The only pattern that names the end of topics.
pub const DEAD_LETTERS_PATTERN: &str = "*.dead-letter";
/// No event has this offset or a later one.
pub const NEVER: Offset = Offset(COUNTER_MAX);

layout! {
    /// The events from one offset to the one before another.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
    pub struct Span {
        /// The first event.
        pub first: Offset;
        /// The event after the last one.
        pub next: Offset;
    }
}

impl Span {
    pub const fn new(first: Offset, next: Offset) -> Self {
        Self { first, next }
    }

    pub const fn count(self) -> u64 {
        self.next.0.saturating_sub(self.first.0)
    }

    pub const fn is_empty(self) -> bool {
        self.count() == 0
    }

    pub fn contains(self, offset: Offset) -> bool {
        (self.first..self.next).contains(&offset)
    }

    /// The events that are in both.
    pub fn clip(self, other: Self) -> Self {
        Self::new(self.first.max(other.first), self.next.min(other.next))
    }

    /// Its parts that are in none of these, which are ordered by their first events.
    pub fn without(self, others: impl IntoIterator<Item = Self>) -> Vec<Self> {
        let (mut parts, mut first) = (Vec::new(), self.first);
        for other in others.into_iter().filter(|other| !other.is_empty()) {
            parts.push(Self::new(first, other.first.min(self.next)));
            parts.pop_if(|part| part.is_empty());
            first = first.max(other.next);
        }
        parts.extend(Some(Self::new(first, self.next)).filter(|rest| !rest.is_empty()));
        parts
    }
}

layout! {
    /// The pattern's length (one byte) and the pattern follow.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub struct Keeping {
        /// How long events stay, in log time. 2^64 - 1: for ever.
        pub age_ns: u64, from 1;
        /// The archive has each matching event from this offset on. The leader raises it as events age.
        pub first_offset: Offset, from 1;
        /// A file has these events if it was written under the rules of this index, or later ones.
        pub since: LogIndex;
    }
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct KeepRule {
    /// A topic, a prefix that ends in `*`, or [`DEAD_LETTERS_PATTERN`].
    pub pattern: String,
    pub keeping: Keeping,
}

pub fn is_keep_pattern(pattern: &str) -> bool {
    matches!(pattern, "*" | DEAD_LETTERS_PATTERN) || {
        let start = pattern.strip_suffix('*').unwrap_or(pattern);
        validate_topic(start).is_ok() && pattern.len() <= u8::MAX.into()
    }
}

impl KeepRule {
    #[inline]
    pub fn matches(&self, topic: &str) -> bool {
        match (self.pattern.strip_suffix('*'), self.pattern.strip_prefix('*')) {
            (Some(prefix), _) => matches_prefix(topic, prefix),
            (None, Some(suffix)) => topic.ends_with(suffix),
            (None, None) => topic == self.pattern,
        }
    }

    /// Whether it matches each topic of this filter or pattern.
    pub fn covers(&self, other: &str) -> bool {
        match other.strip_suffix('*') {
            Some(prefix) => self.pattern.ends_with('*') && self.matches(prefix),
            None if other == DEAD_LETTERS_PATTERN => matches!(&*self.pattern, "*" | DEAD_LETTERS_PATTERN),
            None => self.matches(other),
        }
    }
}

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

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct ArchiveRules {
    /// The index of the entry that has last changed them. Zero: there have never been any.
    pub index: LogIndex,
    /// Ordered by pattern.
    pub rules: Vec<KeepRule>,
    pub erasures: Vec<Erasure>,
    /// The parts that no node had, and that an operator has given up. They are in order.
    pub lost: Vec<Span>,
}

impl ArchiveRules {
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

    /// The same for all topics of a filter, as in a request.
    pub fn keeps_filter_from(&self, filter: &str) -> Offset {
        let parts = filter.split(' ').map(|part| if part.is_empty() { "*" } else { part });
        parts.map(|part| self.first_offset_of(|rule| rule.covers(part))).max().unwrap_or(NEVER)
    }

    /// The first offset from `offset` on at which a reader of this filter can start in the archive. Zero asks for the earliest one
    /// that no lost part follows.
    pub fn find_start(&self, filter: &str, offset: Offset) -> Offset {
        let is_earliest = offset == Offset::ZERO;
        let pass = |offset: Offset, lost: &Span| {
            if is_earliest || lost.contains(offset) { offset.max(lost.next) } else { offset }
        };
        self.lost.iter().fold(self.keeps_filter_from(filter).max(offset), pass)
    }

    /// The longest age of the rules that cover this topic or pattern.
    pub fn find_age_ns(&self, pattern: &str) -> Option<u64> {
        self.rules.iter().filter(|rule| rule.covers(pattern)).map(|rule| rule.keeping.age_ns).max()
    }

    /// The shortest age of the rules that keep events before this offset.
    pub fn shortest_age_ns(&self, next: Offset) -> u64 {
        let reaching = self.rules.iter().filter(|rule| rule.keeping.first_offset < next);
        // A wider rule can only make an age longer.
        reaching.fold(FOREVER_NS, |shortest_ns, rule| match rule.keeping.age_ns < shortest_ns {
            true => self.find_age_ns(&rule.pattern).map_or(shortest_ns, |age_ns| age_ns.min(shortest_ns)),
            false => shortest_ns,
        })
    }

    /// From this offset on, a file that was written under the rules of this index can lack events that are kept now.
    pub fn find_incomplete(&self, written: LogIndex) -> Offset {
        self.first_offset_of(|rule| rule.keeping.since > written)
    }

    /// Forgets the erasures and losses that concern no event any more. The log begins at `log_start`.
    pub fn drop_obsolete(&mut self, log_start: Offset) {
        let first = self.first_offset().min(log_start);
        self.erasures.retain(|erasure| erasure.before > first);
        self.lost.retain(|lost| lost.next > first);
    }

    /// Adds to the parts that are given up. If there are too many, the oldest ones are joined.
    pub fn give_up(&mut self, spans: &[Span]) {
        self.lost.extend(spans);
        self.lost.sort_unstable();
        let all = Span::new(Offset(1), NEVER);
        self.lost = all.without(all.without(self.lost.iter().copied()));
        if let Some(excess @ 1..) = self.lost.len().checked_sub(LOST_SPANS_MAX) {
            self.lost[excess].first = self.lost[0].first;
            self.lost.drain(..excess);
        }
    }

    pub(super) fn check(&self) -> Result<(), EntryError> {
        let is_valid = self.rules.len() <= KEEP_RULES_MAX
            && self.erasures.len() <= ERASURES_MAX
            && self.lost.len() <= LOST_SPANS_MAX
            && self.rules.iter().all(|rule| is_keep_pattern(&rule.pattern))
            && self.rules.is_sorted_by(|one, next| one.pattern < next.pattern)
            && self.lost.is_sorted_by(|one, next| one.next <= next.first)
            && self.index.0 <= COUNTER_MAX
            && (self.index > LogIndex::ZERO || *self == Self::default());
        is_valid.then_some(()).ok_or(EntryError::Malformed("the rules of the archive"))
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64(self.index.0);
        for count in [self.rules.len(), self.erasures.len(), self.lost.len()] {
            out.put_u16(count as u16);
        }
        for KeepRule { pattern, keeping } in &self.rules {
            out.put(&keeping.encode());
            put_name(out, pattern);
        }
        out.extend(self.erasures.iter().flat_map(Erasure::encode));
        out.extend(self.lost.iter().flat_map(Span::encode));
    }

    pub fn parse(reader: &mut ByteReader<'_>) -> Result<Self, EntryError> {
        let (index, rules, erasures, lost) =
            (LogIndex(reader.u64()?), reader.u16()?, reader.u16()?, reader.u16()?);
        let mut parsed = Self { index, ..Self::default() };
        for _ in 0..rules {
            let keeping = Keeping::parse(reader)?;
            parsed.rules.push(KeepRule { pattern: read_name(reader)?.to_owned(), keeping });
        }
        parsed.erasures = (0..erasures).map(|_| Erasure::parse(reader)).collect::<Result<_, _>>()?;
        parsed.lost = (0..lost).map(|_| Span::parse(reader)).collect::<Result<_, _>>()?;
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
    use super::{ArchiveRules, ByteReader, KeepRule, Keeping, LogIndex, NEVER, Offset, Span};

    fn spans(list: &[(u64, u64)]) -> Vec<Span> {
        list.iter().map(|(first, next)| Span::new(Offset(*first), Offset(*next))).collect()
    }

    fn rules() -> ArchiveRules {
        let rule = |(pattern, first): (&str, u64)| KeepRule {
            pattern: pattern.to_owned(),
            keeping: Keeping { age_ns: first, first_offset: Offset(first), since: LogIndex(first) },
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
        assert_eq!([29, 30, 40].map(|index| rules().find_incomplete(LogIndex(index)).0), [30, 40, NEVER.0]);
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
        let mut bytes = Vec::new();
        rules.encode(&mut bytes);
        assert_eq!(ArchiveRules::parse(&mut ByteReader::new(&bytes)), Ok(rules));
    }
}
