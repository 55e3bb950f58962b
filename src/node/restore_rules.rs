//! Chooses the archive's rules for a restored cluster: which topics are kept, and which events are erased. The *input* is the backup or
//! data directory that is restored, and the *point* is the last restored entry.
//!
//! A restore to an earlier point has two sets of rules: those of the point, and the newest ones of the input. By default the newest ones
//! apply, so that no erased event comes back. But they also repeat a mistaken erasure or `--stop`. So the restore shows what they
//! delete, and the operator can choose the rules of the point. That also undoes the later changes that were right, so the restore
//! shows those too.
//!
//! The input lacks the rules that an operator has set after the backup. The new cluster can delete their events in its first seconds, so
//! repeating them after the start would be a race. Therefore the restore itself can add rules that keep topics for ever (`--keep`).
//!
//! The newest rules may already have removed events from the input's files. So an earlier rule gets only the events that the files
//! prove to have. Otherwise readers would miss events without an error.
//!
//! This module only reads the input, and writes no file. It returns the rules, the opened archive and warnings; `copy.rs` does the copying.
//! Its `&mut` arguments are values in memory. Reading the archive records its damaged parts as *gaps*: kept events that are missing.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use super::archive_copy::{find_damage, gaps_before, open_archive, restart_rules};
use super::removals::{
    EventSummary, KeptEvent, find_shortened, first_kept_offset, list_names, time_text, visit_kept,
    visit_stored,
};
use super::restore_point::Point;
use super::{GROUP, NodeFailure};
use crate::agent::batcher::{Place, cover_log, keep_forever};
use crate::archive::{ARCHIVE_NAME, Archive, FileHeader, KeepFilter, incomplete};
use crate::base::checksum::crc32;
use crate::base::ids::{LogIndex, Offset};
use crate::base::units::counted;
use crate::entry::{
    ARCHIVE_SINCE, ArchiveRules, Configuration, HISTORY_SINCE, KeepRule, Span, is_keep_pattern,
};
use crate::log::layout::group_dir;
use crate::log::{Disk, DiskErrorKind, LogError};

/// A message shows at most this many gaps.
const GAPS_SHOWN_MAX: usize = 8;
/// `tercet topic erase --offset` finds the event of a timer only until retention deletes the timer's row.
const RESTORED_TIMERS: &str = "A restored timer can publish an erased event again, at a new offset. The command can miss that event if \
                               it has no key, so read the timer's topic and erase the event there";

/// What the operator has decided about the kept events.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ArchivePolicy {
    /// The restore gives up the kept events that the archive of the input lacks.
    pub accepts_loss: bool,
    /// The rules and erasures of the point apply, and not the newest ones of the input.
    pub uses_rules_at_point: bool,
    /// The new cluster keeps the topics of these patterns for ever.
    pub kept_patterns: BTreeSet<String>,
}

/// The input of a restore, up to its point.
pub(super) struct Input<'a, D> {
    pub disk: &'a D,
    pub dir: &'a Path,
    pub point: &'a Point,
    /// The configuration in force at the point.
    pub configuration: &'a Configuration,
    /// The start of the log at the point.
    pub log_start: Offset,
    /// The cluster has used tables or timers by then.
    pub has_tables: bool,
    pub policy: &'a ArchivePolicy,
}

/// The archive of the new cluster.
pub(super) struct RestoredArchive<D: Disk> {
    /// The archive from which it is copied. `None`: the input has no rules that apply.
    pub source: Option<Archive<D>>,
    pub rules: Arc<ArchiveRules>,
    /// The version at the point, because the log may contain its entries, or a later one if the rules need it.
    pub cluster_version: u32,
    pub warnings: Vec<String>,
}

impl<D: Disk + Clone> Input<'_, D> {
    /// Chooses the rules. `newest` is the archive of the input under its newest rules.
    pub(super) fn plan_archive(&self, newest: Option<Archive<D>>) -> Result<RestoredArchive<D>, NodeFailure> {
        let mut warnings = Vec::new();
        let mut source = match newest {
            // The rules have not changed since the point, so there is nothing to choose.
            Some(newest) if newest.rules().index <= self.configuration.archive.index => Some(newest),
            Some(newest) if self.policy.uses_rules_at_point => {
                self.open_at_point(newest.rules(), &mut warnings)?
            }
            Some(newest) => {
                warnings = self.describe_deletions(newest.rules())?;
                Some(newest)
            }
            None => None,
        };
        let mut rules = match &mut source {
            Some(source) => self.take_rules(source, &mut warnings)?,
            None => ArchiveRules::default(),
        };
        rules = self.extend(&rules)?;

        let mut cluster_version = self.configuration.cluster_version;
        if !self.policy.kept_patterns.is_empty() {
            // In earlier versions, a shorter rule can delete events that it shares with a new rule.
            cluster_version = cluster_version.max(HISTORY_SINCE);
            let source_rules = source.as_ref().map(|source| Arc::clone(source.rules())).unwrap_or_default();
            warnings.extend(self.explain_unmatched(&source_rules, &rules)?);
        }
        if rules.index > LogIndex::ZERO {
            cluster_version = fit_to_version(&mut rules, cluster_version)?;
        }
        Ok(RestoredArchive { source, rules: Arc::new(rules), cluster_version, warnings })
    }

    /// Adapts the rules of the source to the new cluster, and checks that the source has all their events.
    fn take_rules(
        &self,
        source: &mut Archive<D>,
        warnings: &mut Vec<String>,
    ) -> Result<ArchiveRules, NodeFailure> {
        let mut rules = self.restart(source.rules());
        if self.has_tables && self.has_later_erasure(source.rules()) {
            // The restored tables can still have erased rows. This note in the rules keeps those events from being reported as gone.
            incomplete::add_restore_note(&mut rules, self.point.header.next_offset());
            warnings.push(format!(
                "events were erased after that point, but rows and timers are those of the point, including erased ones. Repeat each \
                 later `tercet topic erase` in the new cluster, but an --offset may now name another event. {RESTORED_TIMERS}"
            ));
        }
        if source.rules().erasures.iter().any(|erasure| erasure.before > self.log_start) {
            warnings.push(
                "the restored log can have erased events, and readers get them until retention deletes them. Make sure that the \
                 new cluster has log.retention_age, and check with `tercet topic erase`"
                    .to_owned(),
            );
        }

        // This reads all files, and turns their damaged parts into gaps. The warning describes the gaps, so the returned texts are not
        // needed.
        find_damage(source)?;
        let gaps = gaps_before(source, self.log_start);
        if !gaps.is_empty() {
            warnings.push(self.give_up(&mut rules, source.rules(), &gaps)?);
        }
        Ok(rules)
    }

    /// These rules as the new cluster has them: they cover its whole log, and keep each pattern of the policy for ever.
    fn extend(&self, rules: &ArchiveRules) -> Result<ArchiveRules, NodeFailure> {
        let mut next = rules.clone();
        cover_log(&mut next, self.log_start);
        if self.policy.kept_patterns.is_empty() {
            return Ok(next);
        }

        let header = &self.point.header;
        let place = Place {
            index: header.index.next(),
            log_start: self.log_start,
            next_offset: header.next_offset(),
        };
        next.index = place.index.max(rules.index);
        next.history = Some(rules.history_or_worst_case());
        for pattern in &self.policy.kept_patterns {
            keep_forever(&mut next, pattern, place)
                .map_err(|why| NodeFailure::Unusable(format!("--keep can't add a rule: {why}")))?;
        }
        Ok(next)
    }

    /// Warns of patterns that keep no restored event. A typing error would otherwise show only when the events are deleted.
    fn explain_unmatched(
        &self,
        source_rules: &ArchiveRules,
        rules: &ArchiveRules,
    ) -> Result<Option<String>, NodeFailure> {
        let is_added = |rule: &&KeepRule| self.policy.kept_patterns.contains(&rule.pattern);
        let mut unmatched: Vec<_> = rules.rules.iter().filter(is_added).collect();
        let mut keep_filter = KeepFilter::new(Arc::new(rules.clone()));
        visit_stored(self.disk, self.dir, source_rules, self.point.header.next_offset(), |stored| {
            // Index zero makes the filter check all erasures.
            if !unmatched.is_empty() && keep_filter.keeps(stored.offset, &stored.event, LogIndex::ZERO) {
                unmatched.retain(|rule| !rule.matches(stored.event.topic));
            }
        })?;
        let patterns = list_names(unmatched.iter().map(|rule| rule.pattern.as_str()));
        Ok((!unmatched.is_empty()).then(|| {
            format!(
                "--keep matches no restored event for {patterns}. That is normal for a topic that is newer than the backup. If the \
                 pattern is wrong, restore into an empty directory with the right one"
            )
        }))
    }

    /// Whether events were erased after the point. `forgotten` is the index of the newest erasure that the rules no longer list.
    fn has_later_erasure(&self, rules: &ArchiveRules) -> bool {
        let point_index = self.configuration.archive.index;
        rules.erasures.iter().any(|erasure| erasure.since > point_index)
            || rules.history.is_some_and(|history| history.forgotten > point_index)
    }

    /// Adapts the rules to the new cluster's first configuration, which follows the point. Later indexes will belong to other entries.
    fn restart(&self, rules: &ArchiveRules) -> ArchiveRules {
        let index = self.point.header.index.next();
        restart_rules(rules, index, self.point.header.next_offset())
    }

    /// A hash of the new rules for the cluster id, or zero if they follow from the rules at the point. So nodes that restore equal logs
    /// with different rules don't form one cluster.
    pub(super) fn hash_change(&self, new: &ArchiveRules) -> u64 {
        if new.index == LogIndex::ZERO || *new == self.restart(&self.configuration.archive) {
            return 0;
        }
        let mut bytes = Vec::new();
        new.encode(&mut bytes);
        crc32(&bytes).into()
    }

    /// The rules of the point, with the index of the newest ones. An archive uses no file that is from later rules than its own.
    fn rules_at_point(&self, newest: &ArchiveRules) -> ArchiveRules {
        ArchiveRules { index: newest.index, ..ArchiveRules::clone(&self.configuration.archive) }
    }

    /// The events before `end` that the first rules keep, and that the second ones erase or don't keep.
    fn compare(
        &self,
        first: &ArchiveRules,
        second: &ArchiveRules,
        end: Offset,
    ) -> Result<Difference, NodeFailure> {
        let mut difference = Difference::default();
        let mut keep_filter = KeepFilter::new(Arc::new(second.clone()));
        visit_kept(self.disk, self.dir, first, end, |kept| {
            let is_given_up = |rules: &ArchiveRules| rules.lost.iter().any(|lost| lost.contains(kept.offset));
            // Index zero makes the filter check all erasures.
            if keep_filter.keeps(kept.offset, &kept.event, LogIndex::ZERO) {
                // Both sets of rules keep the topic, but only the second set has given up this part of the archive with `--accept-loss`.
                if kept.offset < self.log_start && is_given_up(second) && !is_given_up(first) {
                    difference.not_kept.add(kept);
                }
            } else if keep_filter.is_erased(kept.offset, &kept.event) {
                difference.erased.add(kept);
            } else {
                difference.not_kept.add(kept);
            }
        })?;
        Ok(difference)
    }

    /// What the newest rules delete, although the rules of the point keep it.
    fn describe_deletions(&self, newest: &ArchiveRules) -> Result<Vec<String>, NodeFailure> {
        const ADVICE: &str = "To undo that, restore into an empty directory with --rules-at-point";
        let at_point = self.rules_at_point(newest);
        let restored = self.extend(newest)?;
        let Difference { erased, not_kept } =
            self.compare(&self.extend(&at_point)?, &restored, self.point.header.next_offset())?;
        let mut warnings = Vec::new();
        let shortened = find_shortened(&at_point, &restored);
        if !shortened.is_empty() {
            let patterns = list_names(shortened);
            warnings.push(format!(
                "a rule for {patterns} was stopped or shortened after that point, and that also applies to the new cluster. {ADVICE}"
            ));
        }
        if !not_kept.is_empty() {
            warnings.push(format!(
                "the new cluster deletes {not_kept}, because later rules don't keep them. {ADVICE}"
            ));
        }
        if !erased.is_empty() {
            warnings.push(format!(
                "the new cluster erases {erased}, because they were erased after that point. Those in its log stay readable until \
                 retention trims it. {ADVICE}"
            ));
        }
        // Rules without a history show a change only by their ages.
        let has_lower_age = !find_shortened(&at_point, newest).is_empty();
        if has_lower_age || newest.was_shortened_after(self.configuration.archive.index) {
            warnings.extend(self.explain_shortened(&at_point, newest));
        }
        warnings.extend(self.explain_removed(newest, &self.find_rewritten()?));
        Ok(warnings)
    }

    /// Warns of rules whose first kept offset has grown since the point. An operator may have lowered a rule's age, and then set it back.
    /// The ages are equal then, but the input may have deleted events in between.
    fn explain_shortened(&self, at_point: &ArchiveRules, newest: &ArchiveRules) -> Option<String> {
        let begins_later = |rule: &&KeepRule| {
            rule.keeping.first_offset < self.log_start.min(first_kept_offset(newest, &rule.pattern))
        };
        let mut patterns =
            at_point.rules.iter().filter(begins_later).map(|rule| rule.pattern.as_str()).peekable();
        patterns.peek()?;
        Some(format!(
            "a rule was stopped or shortened after that point, so {} may have already deleted archived events of {}. For them, \
             use an older backup",
            self.dir.display(),
            list_names(patterns)
        ))
    }

    /// The archive under the rules of the point. Each rule begins after the last event that the input may have lost since.
    fn open_at_point(
        &self,
        newest: &ArchiveRules,
        warnings: &mut Vec<String>,
    ) -> Result<Option<Archive<D>>, NodeFailure> {
        let mut rules = self.rules_at_point(newest);
        if self.configuration.archive.index == LogIndex::ZERO {
            warnings.push(
                "no topic was kept at that point, so the new cluster gets no rules and no erasures from the input".to_owned(),
            );
            warnings.extend(self.describe_undone(&rules, newest)?);
            return Ok(None);
        }
        let rewritten = self.find_rewritten()?;
        let mut archive = open_archive(self.disk.clone(), self.dir, Arc::new(rules.clone()))?;
        let gaps = gaps_before(&archive, self.log_start);
        for rule in &mut rules.rules {
            // The newest rules no longer keep this span. A file that was written after the point, or a gap, can lack events of this rule
            // there.
            let removed = Span::new(rule.keeping.first_offset, first_kept_offset(newest, &rule.pattern));
            let unproven = rewritten.iter().chain(&gaps).map(|span| span.clip(removed));
            let Some(first) = unproven.filter(|span| !span.is_empty()).map(|span| span.next).max() else {
                continue;
            };
            rule.keeping.first_offset = first;
            // `raised` is the index at which the rule's first offset last grew. Rules without a history store zero.
            rule.raised = rules.history.map_or(LogIndex::ZERO, |_| newest.index);
            warnings.push(format!(
                "{} has already deleted archived events of '{}', so the new cluster keeps them only from offset {first} on. For \
                 earlier ones, use an older backup",
                self.dir.display(),
                rule.pattern.escape_debug()
            ));
        }

        warnings.extend(self.describe_undone(&rules, newest)?);
        warnings.extend(self.explain_removed(newest, &rewritten));
        archive = open_archive(self.disk.clone(), self.dir, Arc::new(rules))?;
        Ok(Some(archive))
    }

    /// The later rules and erasures that the new cluster lacks, because it has the rules of the point.
    fn describe_undone(
        &self,
        at_point: &ArchiveRules,
        newest: &ArchiveRules,
    ) -> Result<Vec<String>, NodeFailure> {
        let mut warnings = vec![describe_undone_rules(at_point, newest)];
        let end = self.point.header.next_offset();
        let restored = self.extend(&self.rules_at_point(newest))?;
        let not_kept = self.compare(newest, &restored, end)?.not_kept;
        if !not_kept.is_empty() {
            warnings.push(format!(
                "only later rules keep {not_kept}. To keep these events, restore into an empty directory with --keep PATTERN"
            ));
        }
        // A rule of the point can begin later than a narrower rule that has replaced it.
        let not_copied = self.compare(newest, at_point, self.log_start)?.not_kept;
        if !not_copied.is_empty() {
            warnings.push(format!(
                "the new cluster lacks {not_copied}, although {} has them. To get them, restore without --rules-at-point",
                self.dir.display()
            ));
        }
        if self.has_later_erasure(newest) {
            warnings.push(self.describe_undone_erasures(at_point, newest)?);
        }
        Ok(warnings)
    }

    /// An erasure also matters for a topic that no rule keeps: the log, a row or a timer can have its events.
    fn describe_undone_erasures(
        &self,
        at_point: &ArchiveRules,
        newest: &ArchiveRules,
    ) -> Result<String, NodeFailure> {
        let mut filter_at_point = KeepFilter::new(Arc::new(at_point.clone()));
        let mut newest_filter = KeepFilter::new(Arc::new(newest.clone()));
        let mut returning = EventSummary::default();
        visit_stored(self.disk, self.dir, at_point, self.point.header.next_offset(), |stored| {
            let KeptEvent { offset, event, .. } = stored;
            let is_restored =
                *offset >= self.log_start || filter_at_point.keeps(*offset, event, LogIndex::ZERO);
            let is_erased_later =
                newest_filter.hides(*offset, event) && !filter_at_point.hides(*offset, event);
            if is_restored && is_erased_later {
                returning.add(stored);
            }
        })?;

        let mut warning = "the new cluster lacks the erasures after that point".to_owned();
        if !returning.is_empty() {
            warning += &format!(", so it keeps {returning}");
        }
        warning += ". With retention on, repeat each later `tercet topic erase` that was no mistake, but an --offset may now name \
                    another event";
        if self.has_tables {
            warning += &format!(
                ". The rows and timers are those of the point, including erased ones. {RESTORED_TIMERS}"
            );
        }
        Ok(warning)
    }

    /// A warning if later erasures may have removed events from these files, where nothing can count them any more.
    fn explain_removed(&self, newest: &ArchiveRules, rewritten: &[Span]) -> Option<String> {
        let end = rewritten.iter().map(|span| span.next).max().filter(|_| self.has_later_erasure(newest))?;
        Some(format!(
            "{} may have already removed erased events before offset {end}, and those don't come back. For them, use an older backup",
            self.dir.display()
        ))
    }

    /// The parts before the log's start whose files were written under later rules than those of the point.
    fn find_rewritten(&self) -> Result<Vec<Span>, NodeFailure> {
        let names = match self.disk.list(&group_dir(self.dir, GROUP).join(ARCHIVE_NAME)) {
            Err(error) if error.kind() == DiskErrorKind::NotFound => Vec::new(),
            names => names.map_err(LogError::from)?,
        };
        let headers = names.iter().filter_map(|name| FileHeader::from_name(name));
        let later = headers.filter(|header| header.newest_rules > self.configuration.archive.index);
        let spans =
            later.map(|header| Span::new(header.first_offset, header.next_offset.min(self.log_start)));
        Ok(spans.filter(|span| !span.is_empty()).collect())
    }

    /// Adds the gaps of the source to the new rules if the policy allows it. Returns a warning that shows them.
    fn give_up(
        &self,
        rules: &mut ArchiveRules,
        source_rules: &ArchiveRules,
        gaps: &[Span],
    ) -> Result<String, NodeFailure> {
        let shown = self.describe_gaps(source_rules, gaps)?;
        if !self.policy.accepts_loss {
            return Err(NodeFailure::Damaged(format!(
                "the archive of {} lacks the kept events {shown}. They are missing or damaged. Use another copy, or give them up \
                 with --accept-loss",
                self.dir.display()
            )));
        }
        rules.give_up(gaps);
        if let Some(history) = &mut rules.history {
            history.given_up = rules.index;
        }
        Ok(format!("gave up the kept events {shown}"))
    }

    /// The events of a gap can't be read. So their times are those of the kept events around it.
    fn describe_gaps(&self, rules: &ArchiveRules, gaps: &[Span]) -> Result<String, NodeFailure> {
        let shown = &gaps[..gaps.len().min(GAPS_SHOWN_MAX)];
        let mut times_before = vec![None; shown.len()];
        let mut times_after = vec![None; shown.len()];
        visit_kept(self.disk, self.dir, rules, self.point.header.next_offset(), |kept| {
            for (at, gap) in shown.iter().enumerate() {
                if kept.offset < gap.first {
                    times_before[at] = Some(kept.written_unix_ns);
                } else if kept.offset >= gap.next {
                    times_after[at].get_or_insert(kept.written_unix_ns);
                }
            }
        })?;

        let describe = |(at, gap): (usize, &Span)| {
            let until = time_text(times_after[at].unwrap_or(self.point.header.timestamp_unix_ns));
            let since =
                times_before[at].map(|unix_ns| format!("from {} ", time_text(unix_ns))).unwrap_or_default();
            format!("from offset {} to {} (written {since}until {until})", gap.first, gap.next.prev())
        };
        let mut parts: Vec<_> = shown.iter().enumerate().map(describe).collect();
        if gaps.len() > shown.len() {
            parts.push(format!(
                "and in {}",
                counted((gaps.len() - shown.len()) as u64, "more gap", "more gaps")
            ));
        }
        let end = gaps.last().map_or(Offset::ZERO, |gap| gap.next);
        let affected = rules.rules.iter().filter(|rule| rule.keeping.first_offset < end);
        Ok(format!(
            "{}: up to {} of {}",
            parts.join(", "),
            counted(gaps.iter().map(|gap| gap.count()).sum(), "event", "events"),
            list_names(affected.map(|rule| rule.pattern.as_str()))
        ))
    }
}

/// The input has only the rules of the point and the newest ones. A rule may have come and gone in between, so this always warns.
fn describe_undone_rules(at_point: &ArchiveRules, newest: &ArchiveRules) -> String {
    let mut changed = BTreeSet::from_iter(find_shortened(at_point, newest));
    changed.extend(find_shortened(newest, at_point));
    let examples =
        if changed.is_empty() { String::new() } else { format!(", at least for {}", list_names(changed)) };
    format!(
        "the restore undoes each change of a rule after that point{examples}. Set the correct rules again in the new cluster. Until \
         then, their events are safe only if the restore has --keep with their patterns"
    )
}

#[derive(Default)]
struct Difference {
    erased: EventSummary,
    not_kept: EventSummary,
}

/// Returns the lowest cluster version from `version` on that can store the rules without a loss. It also converts `rules` to the format of
/// that version: only from `HISTORY_SINCE` on can they have a history of their changes.
fn fit_to_version(rules: &mut ArchiveRules, version: u32) -> Result<u32, NodeFailure> {
    let mut plain = ArchiveRules { history: None, stops: Vec::new(), ..rules.clone() };
    plain.rules.iter_mut().for_each(|rule| rule.raised = LogIndex::ZERO);
    // Only the history has the index of the newest dropped erasure. Without that index, files with its events would be read again.
    let has_dropped_erasures = rules.history.is_some_and(|history| history.forgotten > LogIndex::ZERO);
    let is_plain_enough = !has_dropped_erasures
        && plain.is_within_limits()
        && plain.rules.iter().all(|rule| is_keep_pattern(&rule.pattern));
    if is_plain_enough && (version < HISTORY_SINCE || rules.history.is_none()) {
        *rules = plain;
        return Ok(version.max(ARCHIVE_SINCE));
    }
    rules.history = Some(rules.history_or_worst_case());
    if !rules.is_within_limits() {
        let count = rules.lost.len();
        let what = format!(
            "the archive has {count} gaps, which are more than a cluster can give up; use another copy"
        );
        return Err(NodeFailure::Damaged(what));
    }
    Ok(version.max(HISTORY_SINCE))
}

#[cfg(test)]
mod tests {
    use super::{ArchiveRules, LogIndex, Offset, Span, fit_to_version};
    use crate::entry::History;

    #[test]
    fn version_rises_only_if_the_rules_need_it() {
        let history = Some(History::default());
        for (gaps, had_history, version, expected) in [
            (0, history, 7, Some(8)),
            (64, history, 8, Some(8)),
            (65, None, 8, Some(9)),
            (65, None, 9, Some(9)),
            (0, history, 9, Some(9)),
            (0, Some(History { forgotten: LogIndex(3), ..History::default() }), 8, Some(9)),
            (4097, history, 9, None),
        ] {
            let lost: Vec<_> =
                (1..=gaps).map(|gap| Span::new(Offset(2 * gap), Offset(2 * gap + 1))).collect();
            let mut rules =
                ArchiveRules { index: LogIndex(5), history: had_history, ..ArchiveRules::default() };
            rules.give_up(&lost);
            rules.note_stop("orders".to_owned(), LogIndex(5));
            assert_eq!(
                fit_to_version(&mut rules, version).ok(),
                expected,
                "{gaps} gaps in version {version}"
            );
            assert_eq!(rules.history.is_some(), expected != Some(8));
            assert!(rules.history.is_some() || rules.stops.is_empty());
            assert_eq!(rules.lost, lost);
        }
    }
}
