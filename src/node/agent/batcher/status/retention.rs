//! The gauges of retention and of the archive.

use crate::agent::counter_set::counter_set;
use crate::base::ids::Offset;
use crate::entry::{ArchiveRules, Configuration, LogHistory, Span};
use crate::log::DiskErrorKind;
use crate::metrics::{Counters, names};
use crate::protocol::archive::ArchiveReport;
use crate::protocol::peer::RetentionSettings;

counter_set!(ArchiveCounters {
    rules = names::ARCHIVE_RULES,
    first_offset = names::ARCHIVE_FIRST_OFFSET,
    files = "archive_files",
    bytes = names::ARCHIVE_BYTES,
    missing = names::ARCHIVE_MISSING,
    is_failing = names::ARCHIVE_IS_FAILING,
    has_restore_rule = names::HAS_RESTORE_RULE,
    age_before_restore_ns = names::RESTORE_RULE_AGE_BEFORE_NS,
    offsets_skipped = names::OFFSETS_SKIPPED,
    jump_first_offset = names::JUMP_FIRST_OFFSET,
    jump_next_offset = names::JUMP_NEXT_OFFSET,
    // The `DiskErrorKind` for which the archive can't be written, or 0.
    failure = names::ARCHIVE_FAILURE,
    // As leader: 1 while it takes no events, because the disks are full.
    events_wait = names::EVENTS_WAIT_FOR_SPACE,
});

pub struct RetentionGauges(ArchiveCounters);

impl RetentionGauges {
    pub fn new(settings: &RetentionSettings, committed: &Configuration, registry: &Counters) -> Self {
        show_settings(settings, registry);
        let gauges = Self(ArchiveCounters::new(registry));
        gauges.show_history(committed);
        gauges
    }

    pub fn show_history(&self, Configuration { history, restore_rule, .. }: &Configuration) {
        self.0.has_restore_rule.set(restore_rule.is_some().into());
        self.0.age_before_restore_ns.set(restore_rule.map_or(0, |rule| rule.age_before_ns));
        self.0.offsets_skipped.set(history.jumps.iter().map(|jump| jump.span().count()).sum());
        self.0.jump_first_offset.set(history.jumps.last().map_or(0, |jump| jump.first.0));
        self.0.jump_next_offset.set(history.last_jump_end().0);
    }

    pub fn show_rules(&self, rules: &ArchiveRules) {
        self.0.rules.set(rules.rules.len() as u64);
        self.0.first_offset.set(if rules.rules.is_empty() { 0 } else { rules.first_offset().0 });
    }

    pub fn show_archive(
        &self,
        report: Option<&ArchiveReport>,
        failure: Option<DiskErrorKind>,
        history: &LogHistory,
    ) {
        self.0.is_failing.set(failure.is_some().into());
        self.0.failure.set(failure.map_or(0, |kind| kind as u64));
        let Some(report) = report else { return };
        self.0.files.set(report.files);
        self.0.bytes.set(report.bytes);
        let deleted = Span::new(Offset(1), report.log_start);
        let missing = report.gaps.iter().map(|gap| gap.clip(deleted)).filter(|gap| !gap.is_empty());
        // A gap stops readers even if it has only skipped offsets.
        self.0.missing.set(missing.map(|gap| history.count_events(gap).max(1)).sum());
    }

    pub fn show_waiting_events(&self, must_wait: bool) {
        self.0.events_wait.set(must_wait.into());
    }
}

/// Shows this node's settings in `status`, which compares them between nodes. Not set: the largest number.
fn show_settings(settings: &RetentionSettings, counters: &Counters) {
    counters.register(names::RETENTION_BYTES).set(settings.bytes.unwrap_or(u64::MAX));
    counters.register(names::RETENTION_AGE_NS).set(settings.age_ns.unwrap_or(u64::MAX));
    counters
        .register(names::RETENTION_SLACK_AGE_NS)
        .set(settings.effective_slack_age_ns().unwrap_or(u64::MAX));
}
