//! The gauges of retention and of the archive.

use tercet_core::base::ids::Offset;
use tercet_core::entry::{ArchiveRules, Configuration, LogHistory, Span};
use tercet_core::metrics::Counters;
use tercet_core::protocol::archive::ArchiveReport;

use crate::agent::counters::RetentionCounters;
use crate::log::DiskErrorKind;
use crate::protocol::peer::RetentionSettings;

pub struct RetentionGauges(RetentionCounters);

impl RetentionGauges {
    pub fn new(settings: &RetentionSettings, committed: &Configuration, registry: &Counters) -> Self {
        let gauges = Self(RetentionCounters::new(registry));
        gauges.0.retention_bytes.set(settings.bytes.unwrap_or(u64::MAX));
        gauges.0.retention_age_ns.set(settings.age_ns.unwrap_or(u64::MAX));
        gauges.0.retention_slack_age_ns.set(settings.effective_slack_age_ns().unwrap_or(u64::MAX));
        gauges.show_history(committed);
        gauges
    }

    pub fn show_history(&self, Configuration { history, restore_rule, .. }: &Configuration) {
        self.0.has_restore_rule.set(restore_rule.is_some().into());
        self.0.restore_rule_age_before_ns.set(restore_rule.map_or(0, |rule| rule.age_before_ns));
        self.0.offsets_skipped.set(history.jumps.iter().map(|jump| jump.span().count()).sum());
        self.0.jump_first_offset.set(history.jumps.last().map_or(0, |jump| jump.first.0));
        self.0.jump_next_offset.set(history.last_jump_end().0);
    }

    pub fn show_rules(&self, rules: &ArchiveRules) {
        self.0.archive_rules.set(rules.rules.len() as u64);
        self.0.erasures.set(rules.erasures.len() as u64);
        self.0.archive_first_offset.set(if rules.rules.is_empty() { 0 } else { rules.first_offset().0 });
    }

    pub fn show_archive(
        &self,
        report: Option<&ArchiveReport>,
        failure: Option<DiskErrorKind>,
        history: &LogHistory,
    ) {
        self.0.archive_is_failing.set(failure.is_some().into());
        self.0.archive_failure.set(failure.map_or(0, |kind| kind as u64));
        let Some(report) = report else { return };
        self.0.archive_files.set(report.files);
        self.0.archive_bytes.set(report.bytes);
        let deleted = Span::new(Offset(1), report.log_start);
        let missing = report.gaps.iter().map(|gap| gap.clip(deleted)).filter(|gap| !gap.is_empty());
        // A gap stops readers even if it has only skipped offsets.
        self.0.archive_missing.set(missing.map(|gap| history.count_events(gap).max(1)).sum());
    }

    pub fn show_waiting_events(&self, must_wait: bool) {
        self.0.events_wait_for_space.set(must_wait.into());
    }
}
