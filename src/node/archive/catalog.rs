//! Which file has which events, and what should be written next. It changes only the [`Catalog`] in memory; `work.rs` rewrites, merges and
//! deletes the files that the catalog proposes.
//!
//! Files can overlap after a crash, damage or a new rule. The catalog chooses one for each offset. Each file that it uses only in
//! part is written again, so at rest the files follow each other.
//!
//! The *rules* say which topics are kept and which events are erased. Their *index* is that of the entry that last changed them. A file is
//! *clean* up to an index if it has no event that the rules of this index remove. The rules drop old erasures; `forgotten_index` is the
//! index of the newest dropped one. A file that is not clean up to there is *refused*: nobody may read it.
//!
//! A *gap* is a span of kept events that no usable file has.
//!
//! A node can have archived events that the cluster has given up while the node was away. The cluster has then *jumped* over their offsets.
//! So a file counts only up to the first jump that it doesn't know, and not at all if its rules are from after that jump's index.

use std::cmp::Reverse;

use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::entry::{ArchiveRules, LogHistory, NEVER, Span};

use super::ArchiveLimits;
use super::file::{FileHeader, FileName};
use super::keep_filter::{forgotten_index, list_removals};

/// A merged file spans at most the shortest age of the rules divided by this number, so that its events can be deleted together.
pub(super) const MERGED_AGE_PARTS: u64 = 8;

/// Whether a file's events belong to this cluster's log. After an accepted loss in cluster version 9, other events get the same offsets. So a file names an
/// entry and its chain value (`proof_index`, `proof_chain`), which the archive compares with the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LogCheck {
    /// The comparison has no result yet. Until then, only its events before this offset count.
    Pending(Offset),
    Passed,
    /// The cluster has given up its events from this offset on, and their offsets may have other events now.
    Failed(Offset),
}

#[derive(Debug)]
pub(super) struct File {
    pub header: FileHeader,
    pub log_check: LogCheck,
    /// The parts that can't be read, in order.
    pub holes: Vec<Span>,
    /// The file has no event that the rules of this index remove.
    pub clean_index: LogIndex,
    /// The clean index in its name. Only this one survives a restart.
    pub named_index: LogIndex,
    /// See [`FileName::clock_lag_ns`].
    pub clock_lag_ns: Option<u64>,
    /// The file is to be written again.
    pub is_outdated: bool,
    /// Together with the next file, it has too many topics for a merge.
    pub is_full: bool,
    /// See [`FileName::last_jump_end`].
    pub last_jump_end: Offset,
    /// Later events of the file were given up.
    valid_before: Offset,
    /// The file was written or checked under rules that the cluster has given up, so it can lack kept events, or have erased ones.
    is_given_up: bool,
}

impl File {
    /// Without a clean index in the name, nothing is known: release 0.4 has left the rows of timers in the files that it wrote.
    pub fn new(name: FileName, log_check: LogCheck, history: &LogHistory) -> Self {
        let mut file = Self {
            header: name.header,
            log_check,
            holes: Vec::new(),
            clean_index: name.clean_index,
            named_index: name.clean_index,
            clock_lag_ns: name.clock_lag_ns,
            is_outdated: false,
            is_full: false,
            last_jump_end: name.last_jump_end,
            valid_before: NEVER,
            is_given_up: false,
        };
        file.compare_with(history);
        file
    }

    pub fn compare_with(&mut self, history: &LogHistory) {
        let unknown = history.jumps_after(self.last_jump_end).first();
        self.valid_before = unknown.map_or(NEVER, |jump| jump.first);
        let has_other_rules = unknown.is_some_and(|jump| self.name().newest_rules() >= jump.index);
        self.is_given_up = has_other_rules || !history.had_last_jump_end(self.last_jump_end);
    }

    /// Whether all events and rules of the file belong to the cluster's history.
    pub fn fits_history(&self) -> bool {
        !self.is_given_up && self.header.next_offset <= self.valid_before
    }

    pub const fn name(&self) -> FileName {
        FileName {
            header: self.header,
            clean_index: self.named_index,
            clock_lag_ns: self.clock_lag_ns,
            last_jump_end: self.last_jump_end,
        }
    }

    /// The file's clean index, or zero if it is higher than the index of the rules. Such an index is from a log that was given up.
    pub fn clean_index_under(&self, rules: &ArchiveRules) -> LogIndex {
        if self.clean_index > rules.index { LogIndex::ZERO } else { self.clean_index }
    }

    /// Whether the file can have erased events that the rules no longer name, or is from rules that were given up. Then its span counts as a gap.
    ///
    /// A restart knows only the name. That can lag too far if the leader has dropped records while this node was no member.
    pub fn is_refused(&self, rules: &ArchiveRules) -> bool {
        self.is_given_up
            || self.header.has_events() && self.clean_index.min(self.named_index) < forgotten_index(rules)
    }

    /// The events that belong to this cluster's log.
    fn valid_span(&self) -> Span {
        let next = match self.log_check {
            LogCheck::Passed => self.valid_before,
            LogCheck::Pending(next) | LogCheck::Failed(next) => next.min(self.valid_before),
        };
        self.header.span().clip(Span::new(Offset(1), next))
    }
}

/// A span of offsets that is read from one file. `file` is an index into `Catalog::files`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Part {
    pub span: Span,
    pub file: usize,
}

/// Of overlapping files, the catalog uses the one with the highest rank. The fields are compared in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    usable_until: Offset,
    is_intact: bool,
    first_offset: Offset,
    next_offset: Reverse<Offset>,
    is_up_to_date: bool,
    oldest_rules: LogIndex,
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

    /// Raises the clean index of the files from which the new rules remove nothing, and chooses the files again.
    pub fn change_rules(&mut self, old: &ArchiveRules, new: &ArchiveRules) {
        let removals = list_removals(old, new);
        // If an erasure was both added and dropped since the old rules, `removals` lacks it. Then no clean index may grow.
        let knows_all_removals = forgotten_index(new) <= old.index;
        for file in self.files.iter_mut().filter(|file| knows_all_removals && file.clean_index == old.index) {
            if removals.iter().all(|span| span.clip(file.header.span()).is_empty()) {
                file.clean_index = new.index;
            }
        }
        self.choose(new);
    }

    /// Files from later rules than the committed ones belong to a log that was given up. They are written again.
    pub fn distrust_later_rules(&mut self, rules: &ArchiveRules) {
        for file in &mut self.files {
            if file.name().newest_rules().max(file.clean_index) > rules.index {
                file.is_outdated = true;
                file.clean_index = file.clean_index.min(forgotten_index(rules));
            }
        }
    }

    /// Chooses one file for each offset, and computes the gaps. Call this after each change of the files.
    pub fn choose(&mut self, rules: &ArchiveRules) {
        let offers = self.list_offers(rules);
        // A file that replaces others reaches at least as far, and wastes less.
        let rank = |Part { span, file }: &&Part| {
            let File { header, is_outdated, holes, .. } = &self.files[*file];
            Rank {
                usable_until: span.next,
                is_intact: holes.is_empty(),
                first_offset: header.first_offset,
                next_offset: Reverse(header.next_offset),
                is_up_to_date: !is_outdated,
                oldest_rules: header.oldest_rules,
            }
        };

        // From the lowest offset on, the best offer that has begun is used up to its end.
        let mut parts = Vec::new();
        let mut next = Offset::ZERO;
        let mut rest = &offers[..];
        while let [first, ..] = rest {
            let start = next.max(first.span.first);
            let (begun, later) = rest.split_at(rest.partition_point(|offer| offer.span.first <= start));
            if let Some(best) = begun.iter().max_by_key(rank).filter(|best| best.span.next > start) {
                parts.push(Part { span: Span::new(start, best.span.next), file: best.file });
                next = best.span.next;
            }
            rest = later;
        }

        // The spans in `rules.lost` are no gaps, because an operator has given them up.
        let lacking = Span::new(rules.first_offset(), NEVER).without(parts.iter().map(|part| part.span));
        self.gaps = lacking.into_iter().flat_map(|gap| gap.without(rules.lost.iter().copied())).collect();
        self.parts = parts;
    }

    /// The spans for which a file has all kept events, ordered by their first offsets. They can overlap.
    fn list_offers(&self, rules: &ArchiveRules) -> Vec<Part> {
        let first_kept = rules.first_offset();
        let mut offers = Vec::new();
        // A file can lack the events of rules that were added after it was begun. `complete` excludes those offsets. It is computed again
        // only when the rules differ from those of the previous file.
        let mut written = LogIndex::ZERO;
        let mut complete = Span::new(first_kept, rules.incomplete_from(written));
        for (at, file) in self.files.iter().enumerate().filter(|(_, file)| !file.is_refused(rules)) {
            if written != file.header.oldest_rules {
                written = file.header.oldest_rules;
                complete.next = rules.incomplete_from(written);
            }
            let intact = file.valid_span().clip(complete).without(file.holes.iter().copied());
            offers.extend(intact.into_iter().map(|span| Part { span, file: at }));
        }
        offers.sort_by_key(|offer| offer.span.first);
        offers
    }

    /// The files whose events are all removed or in other files. A damaged or refused one stays until then, because it may be the
    /// last copy.
    pub fn find_obsolete(&self, count_max: usize) -> Vec<usize> {
        let mut is_used = vec![false; self.files.len()];
        self.parts.iter().for_each(|part| is_used[part.file] = true);
        let is_replaced = |file: &File| self.gaps.iter().all(|gap| gap.clip(file.valid_span()).is_empty());
        let unused = self.files.iter().enumerate().filter(|(at, _)| !is_used[*at]);
        let obsolete =
            unused.filter(|(_, file)| !matches!(file.log_check, LogCheck::Pending(_)) && is_replaced(file));
        obsolete.map(|(at, _)| at).take(count_max).collect()
    }

    /// Files from which the rules may remove events. Those that have waited longest come first, so new erasures starve none.
    pub fn find_unchecked(&self, rules: &ArchiveRules, count_max: usize) -> Vec<usize> {
        let is_unchecked = |at: &usize| {
            let file = &self.files[*at];
            file.clean_index != rules.index && !file.is_outdated && file.holes.is_empty()
        };
        let mut unchecked = Vec::from_iter(self.parts.iter().map(|part| part.file).filter(is_unchecked));
        unchecked.sort_by_key(|at| self.files[*at].clean_index);
        unchecked.truncate(count_max);
        unchecked
    }

    /// A part to write again, because its file is outdated or only partly used.
    pub fn find_outdated(&self) -> Option<Span> {
        let is_outdated = |part: &&Part| {
            let file = &self.files[part.file];
            (file.is_outdated || file.header.span() != part.span)
                && !matches!(file.log_check, LogCheck::Pending(_))
        };
        self.parts
            .iter()
            .filter(is_outdated)
            .min_by_key(|part| self.files[part.file].clean_index)
            .map(|part| part.span)
    }

    /// Neighbours before this offset that should be one file, unless they have too many different topics. The smallest ones come
    /// first. Otherwise one file would grow by a few small ones at a time, and be written again for each.
    pub fn find_merge(
        &self,
        before: Offset,
        rules: &ArchiveRules,
        limits: &ArchiveLimits,
    ) -> Option<&[Part]> {
        let parts = &self.parts[..self.parts.partition_point(|part| part.span.next <= before)];
        let file_of = |part: &Part| &self.files[part.file];
        let count_bytes = |parts: &[Part]| {
            parts.iter().map(|part| file_of(part).header.file_bytes).fold(0, u64::saturating_add)
        };
        let can_merge = |parts: &&[Part]| {
            let [first, .., last] = parts else { return false };
            let time_ns =
                file_of(last).header.last_time_ns.saturating_sub(file_of(first).header.first_time_ns);
            count_bytes(parts) <= limits.merged_bytes
                && parts.is_sorted_by(|one, next| one.span.next == next.span.first && !file_of(one).is_full)
                && time_ns <= rules.shortest_age_ns(last.span.next) / MERGED_AGE_PARTS
        };
        parts.windows(limits.merge_count).filter(can_merge).min_by_key(|parts| count_bytes(parts))
    }

    /// The end of the files whose events are all from before this log time. Zero: there are none.
    pub fn find_older(&self, log_time_ns: u64) -> Offset {
        let is_older = |part: &Part| self.files[part.file].header.last_time_ns < log_time_ns;
        let older = &self.parts[..self.parts.partition_point(is_older)];
        // The times are in order, except in files that were copied from merged ones.
        older.last().filter(|last| is_older(last)).map_or(Offset::ZERO, |last| last.span.next)
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::entry::{KeepRule, Keeping, LogHistory};

    use super::{
        ArchiveLimits, ArchiveRules, Catalog, File, FileHeader, FileName, LogCheck, LogIndex, NEVER, Offset,
        Span,
    };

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
            let first_offset = Offset(first);
            let next_offset = Offset(next);
            let oldest_rules = LogIndex(index);
            let header = FileHeader { first_offset, next_offset, oldest_rules, ..FileHeader::default() };
            let header = FileHeader { first_time_ns: first, last_time_ns: next, ..header };
            let name = FileName { header, clean_index: oldest_rules, ..FileName::default() };
            File::new(name, LogCheck::Passed, &LogHistory::default())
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
    fn file_counts_only_up_to_a_jump_that_it_does_not_know() {
        let rules = rules(&[(1, 1)]);
        let mut history = LogHistory::default();
        history.jump_to_time(LogIndex(5), Offset(15), 100_000);
        let mut catalog = catalog(&[(1, 10, 1), (10, 20, 1), (20, 30, 1)], &rules);
        let find_gap = |catalog: &mut Catalog| {
            catalog.files.iter_mut().for_each(|file| file.compare_with(&history));
            catalog.choose(&rules);
            catalog.gaps()[0].first.0
        };
        assert_eq!(find_gap(&mut catalog), 15);
        catalog.files[1].last_jump_end = Offset(100);
        assert_eq!(find_gap(&mut catalog), 20, "it was written after the jump");
        catalog.files[1].last_jump_end = Offset(99);
        assert_eq!(find_gap(&mut catalog), 10, "its jump was given up");
        catalog.files[0].header.newest_rules = LogIndex(5);
        assert_eq!(find_gap(&mut catalog), 1, "its rules were given up");
    }

    #[test]
    fn smallest_files_are_merged_first() {
        let rules = rules(&[(1, 1)]);
        let limits = ArchiveLimits { merge_count: 2, ..ArchiveLimits::default() };
        let mut catalog = catalog(&[(1, 10, 1), (10, 20, 1), (20, 30, 1)], &rules);
        catalog.files[0].header.file_bytes = 1000;
        let merged = catalog.find_merge(Offset(30), &rules, &limits);
        assert_eq!(merged.map(|parts| parts[0].span), Some(span(10, 20)));
    }

    #[test]
    fn merges_and_ages_follow_the_times() {
        let rules = rules(&[(1, 1)]);
        let limits = ArchiveLimits { merge_count: 2, ..ArchiveLimits::default() };
        let catalog = catalog(&[(1, 100, 1), (100, 150, 1), (160, 170, 1), (170, 180, 1)], &rules);
        let find_merge =
            |before| catalog.find_merge(Offset(before), &rules, &limits).map(|parts| parts[0].span);
        assert_eq!([179, 180].map(find_merge), [None, Some(span(160, 170))]);
        assert_eq!([0, 100, 101, 171].map(|time_ns| catalog.find_older(time_ns).0), [0, 0, 100, 170]);
    }
}
