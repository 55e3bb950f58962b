//! Chooses the archive's rules for a restored cluster: which topics are kept, and which events are erased.
//!
//! A restore to an earlier *point* has two sets of rules: those of the point, and the newest ones of the input. By default the newest ones
//! apply, so that no erased event comes back. But they also repeat a mistaken erasure or `--stop`, so the operator can choose the others.
//!
//! The input lacks the rules that were set after the backup, and the new cluster could delete their events in its first seconds. So each
//! restore adds a rule that keeps all topics for ever, until the operator ends it.
//!
//! This file only reads the input. Reading the archive records its damaged parts as *gaps*: kept events that are missing.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::entry::{ArchiveRules, History, NEVER, Span};

use super::archive::{find_damage, gaps_before, open_archive};
use super::names::log_of;
use super::options::RestoreOptions;
use super::point::Point;
use crate::archive::changes::{Place, cover_log, keep_forever};
use crate::archive::{ARCHIVE_NAME, Archive, FileHeader};
use crate::lifecycle::NodeFailure;
use crate::log::{Disk, DiskErrorKind};

/// What the operator must know of the new cluster's rules.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RulesPlan {
    /// The age of the chosen rule for `*`, before the restore has made it endless. Zero: there is no such rule.
    pub age_of_all_ns: u64,
    /// The patterns that the input's newest rules keep for another time than the rules of the point.
    pub changed_later: BTreeSet<String>,
    /// A rule was stopped or shortened after the point, even if its age is the same again.
    pub was_shortened_later: bool,
    pub has_later_erasures: bool,
    /// The tables of the point can have rows and timers whose events were erased later.
    pub can_have_erased_rows: bool,
    /// The rules of the point whose older events the input has already deleted, each with the first offset that is left.
    pub incomplete: Vec<(String, Offset)>,
    /// The kept events that the input lacks, and that the restore gives up.
    pub given_up: Vec<Span>,
}

/// The input of a restore, up to its point.
pub(super) struct Input<'a, D> {
    pub disk: &'a D,
    pub dir: &'a Path,
    pub point: &'a Point,
    pub at_point: &'a ArchiveRules,
    /// The start of the log at the point.
    pub log_start: Offset,
    /// The cluster has used tables or timers by then.
    pub has_tables: bool,
    pub options: &'a RestoreOptions,
}

pub(super) struct ChosenRules<D: Disk> {
    pub rules: ArchiveRules,
    pub plan: RulesPlan,
    /// The archive from which the kept events are copied. `None`: the input has no rules that apply.
    pub source: Option<Archive<D>>,
}

impl<D: Disk + Clone> Input<'_, D> {
    /// `newest` is the archive of the input under its newest rules.
    pub(super) fn choose_rules(&self, newest: Option<Archive<D>>) -> Result<ChosenRules<D>, NodeFailure> {
        let mut plan = RulesPlan::default();
        let mut source = newest;
        if let Some(newest) = source.as_ref().filter(|newest| newest.rules().index > self.at_point.index) {
            plan = self.compare_with_point(newest.rules());
            if self.options.uses_rules_at_point {
                source = self.open_at_point(newest, &mut plan)?;
            }
        }

        let header = &self.point.header;
        let place = Place {
            index: header.index.next(),
            log_start: self.log_start,
            next_offset: header.next_offset(),
        };
        let mut rules = restart_rules(
            &source.as_ref().map(|source| Arc::clone(source.rules())).unwrap_or_default(),
            place,
        );
        plan.can_have_erased_rows = self.has_tables && plan.has_later_erasures;
        if let Some(source) = &mut source {
            // This reads all files, and turns their damaged parts into gaps.
            find_damage(source)?;
            plan.given_up = gaps_before(source, self.log_start);
            self.give_up(&mut rules, &plan.given_up)?;
        }

        cover_log(&mut rules, self.log_start);
        let of_all = rules.rules.iter().find(|rule| rule.pattern == "*" && !rule.is_remnant());
        plan.age_of_all_ns = of_all.map_or(0, |rule| rule.keeping.age_ns);
        for pattern in self.options.kept_patterns.iter().map(String::as_str).chain(["*"]) {
            keep_forever(&mut rules, pattern, place)
                .map_err(|why| NodeFailure::Unusable(format!("the restore can't keep '{pattern}': {why}")))?;
        }
        Ok(ChosenRules { rules, plan, source })
    }

    fn compare_with_point(&self, newest: &ArchiveRules) -> RulesPlan {
        let index = self.at_point.index;
        let patterns = self.at_point.rules.iter().chain(&newest.rules).map(|rule| &rule.pattern);
        let has_changed =
            |pattern: &&String| self.at_point.effective_age_ns(pattern) != newest.effective_age_ns(pattern);
        RulesPlan {
            changed_later: patterns.filter(has_changed).cloned().collect(),
            was_shortened_later: newest.was_shortened_after(index),
            // `forgotten` is the index of the newest erasure that the rules no longer list.
            has_later_erasures: newest.erasures.iter().any(|erasure| erasure.since > index)
                || newest.history.is_some_and(|history| history.forgotten > index),
            ..RulesPlan::default()
        }
    }

    /// The archive under the rules of the point. The newest rules may have removed events from the files, so a rule gets only the events
    /// that the files prove to have. Otherwise readers would miss events without an error.
    fn open_at_point(
        &self,
        newest: &Archive<D>,
        plan: &mut RulesPlan,
    ) -> Result<Option<Archive<D>>, NodeFailure> {
        if self.at_point.index == LogIndex::ZERO {
            return Ok(None);
        }
        // An archive uses no file that is from later rules than its own.
        let mut rules = ArchiveRules { index: newest.rules().index, ..self.at_point.clone() };
        let open = |rules| open_archive(self.disk.clone(), self.dir, Arc::new(rules), newest.history());
        let mut unproven = self.find_rewritten()?;
        unproven.extend(gaps_before(&open(rules.clone())?, self.log_start));
        for rule in &mut rules.rules {
            let covering = newest.rules().rules.iter().filter(|later| later.covers(&rule.pattern));
            let still_kept = covering.map(|later| later.keeping.first_offset).min().unwrap_or(NEVER);
            let removed =
                unproven.iter().map(|span| span.clip(Span::new(rule.keeping.first_offset, still_kept)));
            if let Some(first) = removed.filter(|span| !span.is_empty()).map(|span| span.next).max() {
                rule.keeping.first_offset = first;
                rule.raised = rules.index;
                plan.incomplete.push((rule.pattern.clone(), first));
            }
        }
        open(rules).map(Some)
    }

    /// The parts before the log's start whose files were written under later rules than those of the point.
    fn find_rewritten(&self) -> Result<Vec<Span>, NodeFailure> {
        let names = match self.disk.list(&log_of(self.dir).join(ARCHIVE_NAME)) {
            Err(error) if error.kind() == DiskErrorKind::NotFound => Vec::new(),
            names => names?,
        };
        let headers = names.iter().filter_map(|name| FileHeader::from_name(name));
        let later = headers.filter(|header| header.newest_rules > self.at_point.index);
        Ok(later
            .map(|header| Span::new(header.first_offset, header.next_offset.min(self.log_start)))
            .collect())
    }

    /// Adds the gaps of the input to the new rules, if the operator has allowed it.
    fn give_up(&self, rules: &mut ArchiveRules, gaps: &[Span]) -> Result<(), NodeFailure> {
        let Some((first, last)) = gaps.first().zip(gaps.last()) else { return Ok(()) };
        if !self.options.accepts_loss {
            return Err(NodeFailure::Damaged(format!(
                "the archive of {} lacks kept events from offset {} to {} (gaps: {}). They are missing or damaged. Use another copy, or \
                 give them up with --accept-loss",
                self.dir.display(),
                first.first,
                last.next.prev(),
                gaps.len()
            )));
        }
        rules.give_up(gaps);
        rules.history.iter_mut().for_each(|history| history.given_up = rules.index);
        if rules.is_within_limits() {
            return Ok(());
        }
        let count = rules.lost.len();
        Err(NodeFailure::Damaged(format!(
            "the archive has {count} gaps, which are more than a cluster can give up; use another copy"
        )))
    }
}

/// Adapts rules to the first configuration of a restored cluster. Later indexes will belong to other entries.
fn restart_rules(rules: &ArchiveRules, Place { index, next_offset, .. }: Place) -> ArchiveRules {
    let mut rules = ArchiveRules { index, history: Some(rules.history_or_worst_case()), ..rules.clone() };
    for rule in &mut rules.rules {
        rule.keeping.first_offset = rule.keeping.first_offset.min(next_offset);
        rule.keeping.since = index;
        // `raised` is the index at which the rule's first offset last grew. Like all indexes here, it must not exceed `index`.
        rule.raised = rule.raised.min(index);
    }
    // An erasure never covers the events of the new cluster.
    for erasure in &mut rules.erasures {
        erasure.before = erasure.before.min(next_offset);
        erasure.since = erasure.since.min(index);
    }
    rules.older_before = rules.older_before.min(next_offset);
    // The input can have later rules than the restored point. The new files are written under the rules of `index`. See `History` for the
    // meaning of these indexes.
    if let Some(History { stopped, given_up, forgotten, shortened, unchecked }) = &mut rules.history {
        for earlier in [stopped, given_up, forgotten, shortened, unchecked] {
            *earlier = index.min(*earlier);
        }
    }
    rules.stops.iter_mut().for_each(|stop| stop.index = stop.index.min(index));
    rules.lost = Vec::from_iter(rules.lost.iter().map(|lost| lost.clip(Span::new(Offset(1), next_offset))));
    rules.lost.retain(|lost| !lost.is_empty());
    rules
}
