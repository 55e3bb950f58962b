//! Which file has which events, and what should be written next. It does no I/O.
//!
//! Files can overlap after a crash, damage or a new rule. The catalog chooses one for each offset. Each file that it uses only in
//! part is written again, so at rest the files follow each other.

use std::cmp::Reverse;

use super::ArchiveLimits;
use super::file::FileHeader;
use super::runs::find_removals;
use crate::base::ids::{LogIndex, Offset};
use crate::entry::{ArchiveRules, NEVER, Span};

/// A merged file spans at most this part of the shortest age, because its events are deleted together.
const MERGED_AGE_PARTS: u64 = 8;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Proof {
    /// It is not known yet whether the log has its events. If not, only those before this offset count.
    Pending(Offset),
    Holds,
    /// The cluster has given up its events from this offset on, and their offsets may have other events now.
    Failed(Offset),
}

#[derive(Debug)]
pub(super) struct File {
    pub header: FileHeader,
    pub proof: Proof,
    /// The parts that can't be read, in order.
    pub holes: Vec<Span>,
    /// It has no event that the rules of this index remove.
    pub clean_index: LogIndex,
    /// It is to be written again.
    pub is_outdated: bool,
}

impl File {
    pub const fn new(header: FileHeader, proof: Proof) -> Self {
        Self { header, proof, holes: Vec::new(), clean_index: header.oldest_rules, is_outdated: false }
    }

    /// The events that belong to this cluster's log.
    fn valid_span(&self) -> Span {
        match self.proof {
            Proof::Holds => self.header.span(),
            Proof::Pending(next) | Proof::Failed(next) => self.header.span().clip(Span::new(Offset(1), next)),
        }
    }
}

/// A part of the archive, and the place of its file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Part {
    pub span: Span,
    pub file: usize,
}

#[derive(Default)]
pub(super) struct Catalog {
    pub files: Vec<File>,
    /// In order, and without overlaps.
    parts: Vec<Part>,
    /// The events that the rules keep, and that no file has.
    gaps: Vec<Span>,
}

impl Catalog {
    pub fn gaps(&self) -> &[Span] {
        &self.gaps
    }

    /// The parts with events from this offset on.
    pub fn parts_from(&self, offset: Offset) -> &[Part] {
        &self.parts[self.parts.partition_point(|part| part.span.next <= offset)..]
    }

    /// Files in which nothing has changed stay clean.
    pub fn change_rules(&mut self, old: &ArchiveRules, new: &ArchiveRules) {
        let removals = find_removals(old, new);
        for file in self.files.iter_mut().filter(|file| file.clean_index == old.index) {
            if removals.iter().all(|span| span.clip(file.header.span()).is_empty()) {
                file.clean_index = new.index;
            }
        }
        self.choose(new);
    }

    /// Call this after each change of the files.
    pub fn choose(&mut self, rules: &ArchiveRules) {
        let (kept, mut offers) = (Span::new(rules.first_offset(), NEVER), Vec::new());
        let mut complete = (LogIndex::ZERO, rules.find_incomplete(LogIndex::ZERO));
        for (at, file) in self.files.iter().enumerate() {
            if complete.0 != file.header.oldest_rules {
                complete = (file.header.oldest_rules, rules.find_incomplete(file.header.oldest_rules));
            }
            let span = file.valid_span().clip(Span::new(kept.first, complete.1));
            offers.extend(
                span.without(file.holes.iter().copied()).into_iter().map(|span| Part { span, file: at }),
            );
        }
        offers.sort_by_key(|offer| offer.span.first);
        // A file that replaces others reaches at least as far, and wastes less.
        let rank = |Part { span, file }: &&Part| {
            let File { header, is_outdated, holes, .. } = &self.files[*file];
            (
                span.next,
                holes.is_empty(),
                header.first_offset,
                Reverse(header.next_offset),
                !is_outdated,
                header.oldest_rules,
            )
        };
        let (mut parts, mut next, mut rest) = (Vec::new(), Offset::ZERO, &offers[..]);
        while let [first, ..] = rest {
            let start = next.max(first.span.first);
            let (begun, later) = rest.split_at(rest.partition_point(|offer| offer.span.first <= start));
            if let Some(best) = begun.iter().max_by_key(rank).filter(|best| best.span.next > start) {
                parts.push(Part { span: Span::new(start, best.span.next), file: best.file });
                next = best.span.next;
            }
            rest = later;
        }
        let lacking = kept.without(parts.iter().map(|part| part.span));
        self.gaps = lacking.into_iter().flat_map(|gap| gap.without(rules.lost.iter().copied())).collect();
        self.parts = parts;
    }

    /// The files whose events are all removed or in other files. A damaged one stays until then, because it may be the last copy.
    pub fn find_obsolete(&self, count_max: usize) -> Vec<usize> {
        let mut is_used = vec![false; self.files.len()];
        self.parts.iter().for_each(|part| is_used[part.file] = true);
        let is_replaced = |file: &File| self.gaps.iter().all(|gap| gap.clip(file.valid_span()).is_empty());
        let unused = self.files.iter().enumerate().filter(|(at, _)| !is_used[*at]);
        let obsolete =
            unused.filter(|(_, file)| !matches!(file.proof, Proof::Pending(_)) && is_replaced(file));
        obsolete.map(|(at, _)| at).take(count_max).collect()
    }

    /// The files from which the rules may remove events.
    pub fn find_unchecked(&self, rules: &ArchiveRules, count_max: usize) -> Vec<usize> {
        let used = self.parts.iter().map(|part| (part.file, &self.files[part.file]));
        let unchecked = used.filter(|(_, file)| file.clean_index != rules.index && !file.is_outdated);
        unchecked.map(|(at, _)| at).take(count_max).collect()
    }

    /// A part whose file has other events too.
    pub fn find_outdated(&self) -> Option<Span> {
        let is_outdated = |part: &&Part| {
            let file = &self.files[part.file];
            (file.is_outdated || file.header.span() != part.span) && !matches!(file.proof, Proof::Pending(_))
        };
        self.parts
            .iter()
            .filter(is_outdated)
            .min_by_key(|part| self.files[part.file].clean_index)
            .map(|part| part.span)
    }

    /// Neighbours before this offset that should be one file.
    pub fn find_merge(&self, before: Offset, rules: &ArchiveRules, limits: &ArchiveLimits) -> Option<Span> {
        let parts = &self.parts[..self.parts.partition_point(|part| part.span.next <= before)];
        let header = |part: &Part| &self.files[part.file].header;
        parts.windows(limits.merge_count).find_map(|parts| {
            let (first, last) = (&parts[0], parts.last()?);
            let span = Span::new(first.span.first, last.span.next);
            let sum = |bytes: fn(&FileHeader) -> u64| parts.iter().map(header).map(bytes).sum::<u64>();
            let time_ns = header(last).last_time_ns.saturating_sub(header(first).first_time_ns);
            let fits = sum(|header| header.file_bytes) <= limits.merged_bytes
                && sum(|header| header.directory_bytes.into()) <= limits.rows_bytes as u64
                && parts.is_sorted_by(|one, next| one.span.next == next.span.first)
                && time_ns <= rules.shortest_age_ns(span.next) / MERGED_AGE_PARTS;
            fits.then_some(span)
        })
    }

    /// For each rule: the offset before which its events are too old at this log time.
    pub fn find_aged(&self, rules: &ArchiveRules, log_time_ns: u64) -> Vec<Offset> {
        let find = |pattern: &str| {
            let oldest_ns = log_time_ns.checked_sub(rules.find_age_ns(pattern)?)?;
            let aged =
                self.parts.partition_point(|part| self.files[part.file].header.last_time_ns < oldest_ns);
            let last = self.parts[..aged].last()?;
            // The times are in order, except in files that were copied from merged ones.
            (self.files[last.file].header.last_time_ns < oldest_ns).then_some(last.span.next)
        };
        rules.rules.iter().map(|rule| find(&rule.pattern).unwrap_or_default()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::{
        ArchiveLimits, ArchiveRules, Catalog, File, FileHeader, LogIndex, NEVER, Offset, Proof, Span,
    };
    use crate::entry::{KeepRule, Keeping};

    const fn span(first: u64, next: u64) -> Span {
        Span::new(Offset(first), Offset(next))
    }

    /// Each rule has its first offset, and its index.
    fn rules(list: &[(u64, u64)]) -> ArchiveRules {
        let rule = |(first, since): &(u64, u64)| KeepRule {
            pattern: since.to_string(),
            keeping: Keeping { age_ns: 800, first_offset: Offset(*first), since: LogIndex(*since) },
            raised: LogIndex::ZERO,
        };
        ArchiveRules { index: LogIndex(9), rules: list.iter().map(rule).collect(), ..ArchiveRules::default() }
    }

    /// Each file has its offsets, which are also its times, and the index of its rules.
    fn catalog(files: &[(u64, u64, u64)], rules: &ArchiveRules) -> Catalog {
        let file = |&(first, next, index): &(u64, u64, u64)| {
            let (first_offset, next_offset, oldest_rules) = (Offset(first), Offset(next), LogIndex(index));
            let header = FileHeader { first_offset, next_offset, oldest_rules, ..FileHeader::default() };
            File::new(FileHeader { first_time_ns: first, last_time_ns: next, ..header }, Proof::Holds)
        };
        let mut catalog = Catalog { files: files.iter().map(file).collect(), ..Catalog::default() };
        catalog.choose(rules);
        catalog
    }

    #[test]
    fn replaced_files_are_obsolete() {
        let rules = rules(&[(5, 1)]);
        let files = [(1, 5, 1), (1, 10, 1), (5, 10, 2), (10, 20, 1), (20, 30, 1), (10, 30, 1), (40, 50, 1)];
        let catalog = catalog(&files, &rules);
        assert_eq!(catalog.gaps(), [span(30, 40), span(50, NEVER.0)]);
        assert_eq!((catalog.find_obsolete(9), catalog.find_outdated()), (vec![0, 1, 3, 4], None));
    }

    #[test]
    fn file_lacks_the_events_of_a_later_rule() {
        let catalog =
            catalog(&[(1, 10, 1), (10, 20, 1), (20, 30, 1), (30, 40, 3)], &rules(&[(1, 1), (15, 3)]));
        assert_eq!(catalog.gaps()[0], span(15, 30));
        assert_eq!((catalog.find_obsolete(9), catalog.find_outdated()), (vec![], Some(span(10, 15))));
    }

    #[test]
    fn damaged_file_stays_until_it_is_replaced() {
        let rules = rules(&[(1, 1)]);
        for (files, obsolete) in [(3, vec![]), (4, vec![0])] {
            let mut catalog = catalog(&[(1, 30, 1), (1, 10, 1), (20, 30, 1), (10, 20, 1)][..files], &rules);
            catalog.files[0].holes.push(span(10, 20));
            catalog.choose(&rules);
            assert_eq!((catalog.find_obsolete(9), catalog.find_outdated()), (obsolete, None));
        }
    }

    #[test]
    fn merges_and_ages_follow_the_times() {
        let (rules, limits) =
            (rules(&[(1, 1)]), ArchiveLimits { merge_count: 2, ..ArchiveLimits::default() });
        let catalog = catalog(&[(1, 100, 1), (100, 150, 1), (160, 170, 1), (170, 180, 1)], &rules);
        let merges = [179, 180].map(|before| catalog.find_merge(Offset(before), &rules, &limits));
        assert_eq!(merges, [None, Some(span(160, 180))]);
        assert_eq!([5, 900, 901, 971].map(|now_ns| catalog.find_aged(&rules, now_ns)[0].0), [0, 0, 100, 170]);
    }
}
