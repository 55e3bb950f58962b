//! The next rules of the archive: after a request to keep, to erase or to accept a loss, and when kept events become too old.
//!
//! The rules are part of the configuration, so each change is an entry at some [`Place`] of the log. Their *history* has the indexes of the
//! last changes that removed events.

use std::sync::Arc;

use tercet_core::base::ids::Offset;
use tercet_core::entry::{ArchiveRules, Configuration, Erasure, Span};
use tercet_core::protocol::archive::{ArchiveChange, ErasureHash, join_selector};
use tercet_core::protocol::client::RequestErrorCode;
use tercet_core::protocol::erased::Erased;

use super::archives::Archives;
use super::facts::Facts;
use super::{Retention, erasures, redundancy};
use crate::agent::batcher::context::Refusal;
use crate::archive::changes::{self, Keep, Place};

/// A copy of the newest rules. It has a history, even if the stored rules are too old for one.
fn copy_newest_rules(facts: &Facts<'_>) -> ArchiveRules {
    let newest = &facts.newest.archive;
    ArchiveRules { history: Some(newest.history_or_worst_case()), ..ArchiveRules::clone(newest) }
}

/// Whether the next erasure has to wait until the rules have a history, and the members have reported under it.
fn needs_history(facts: &Facts<'_>) -> bool {
    let newest = facts.newest;
    let is_full = newest.archive.erasures.len() >= facts.erasure_limits.records_max;
    is_full && newest.archive.history.is_none()
}

impl Retention {
    /// As leader: whether the rules must change by themselves, because events are too old, or to get a history.
    pub fn are_rules_due(&self, facts: &Facts<'_>) -> bool {
        self.is_ageing_due(facts) || needs_history(facts)
    }

    /// The configuration for [`Retention::are_rules_due`]. Call [`Retention::note_aged_rules`] if it is appended.
    pub fn age_rules(&self, place: Place, facts: &Facts<'_>) -> Option<Configuration> {
        let mut next = copy_newest_rules(facts);
        if self.is_ageing_due(facts) {
            changes::age(&mut next, &self.archives.aged, place);
        }
        // If the new remnants exceed the limits of the rules, nothing is appended, and the old events stay longer.
        next.is_within_limits().then(|| self.with_rules(next, place, facts)).flatten()
    }

    pub const fn note_aged_rules(&mut self, now_ns: u64) {
        self.archives.last_ageing_ns = Some(now_ns);
    }

    /// The configuration after an administrator's request. `None`: it changes nothing.
    pub fn change_rules(
        &self,
        change: ArchiveChange<'_>,
        place: Place,
        facts: &Facts<'_>,
    ) -> Result<Option<Configuration>, Refusal<RequestErrorCode>> {
        assert!(self.boundaries.trim_in_progress().is_none(), "a new rule begins at a log start that stays");
        let next = self.with_rules(self.apply_change(change, place, facts)?, place, facts);
        // A request for the pattern `*` makes that rule the operator's own, even if its age stays.
        if facts.newest.restore_rule.is_none() || !matches!(change, ArchiveChange::Keep { pattern: "*", .. })
        {
            return Ok(next);
        }
        Ok(Some(Configuration { restore_rule: None, ..next.unwrap_or_else(|| facts.newest.clone()) }))
    }

    fn list_member_reports<'a>(&'a self, facts: &Facts<'a>) -> Vec<erasures::Member<'a>> {
        let members = facts.raft.membership().members();
        members.map(|node| erasures::Member { node, report: self.report_of(node, facts) }).collect()
    }

    /// The configuration with these rules. `None`: it has them already.
    fn with_rules(&self, mut rules: ArchiveRules, place: Place, facts: &Facts<'_>) -> Option<Configuration> {
        if rules == copy_newest_rules(facts) && !needs_history(facts) {
            return None;
        }
        rules.drop_obsolete_losses(place.log_start);
        erasures::drop_obsolete(
            &mut rules,
            place.log_start,
            &self.list_member_reports(facts),
            facts.erasure_limits,
        );
        let newest = facts.newest;
        assert!(place.index > newest.archive.index, "later rules have a higher index");
        let begin_in_time = rules.rules.iter().all(|rule| rule.keeping.first_offset <= place.next_offset);
        assert!(begin_in_time, "each rule keeps all future events");
        let archive = Arc::new(ArchiveRules { index: place.index, ..rules });
        Some(Configuration { archive, ..newest.clone() })
    }

    fn is_ageing_due(&self, facts: &Facts<'_>) -> bool {
        let log_start = self.log_start().offset;
        let Archives { rules, aged, step_ns, last_ageing_ns, .. } = &self.archives;
        let has_aged =
            rules.rules.iter().zip(aged).any(|(rule, aged)| log_start.min(*aged) > rule.keeping.first_offset);
        let are_committed = rules.index == facts.newest.archive.index;
        let is_step_over =
            last_ageing_ns.is_none_or(|last_ns| facts.now_ns >= last_ns + step_ns.unwrap_or(0));
        has_aged && are_committed && is_step_over
    }

    /// Returns a changed copy of the newest rules.
    fn apply_change(
        &self,
        change: ArchiveChange<'_>,
        place: Place,
        facts: &Facts<'_>,
    ) -> Result<ArchiveRules, Refusal<RequestErrorCode>> {
        let mut next = copy_newest_rules(facts);
        let changed = match change {
            ArchiveChange::Keep { pattern, age_ns, may_delete } => {
                changes::keep(&mut next, Keep { pattern, age_ns, may_delete }, place)
            }
            ArchiveChange::Erase { topic_crc, selector } => {
                let selector = join_selector(selector);
                let erasure = Erasure { topic_crc, selector, before: place.next_offset, since: place.index };
                let limits = facts.erasure_limits;
                let room = limits.records_max + limits.deletions_max;
                return self.add_erasure(next, erasure, room, place, facts);
            }
            ArchiveChange::DeleteTopic { topic, before } => {
                return self.delete_topic(next, topic, before, place, facts);
            }
            ArchiveChange::AcceptLoss {} => {
                let lost = self
                    .find_lost(&next, place, facts)
                    .map_err(|text| Refusal { code: RequestErrorCode::NotReady, text })?;
                changes::give_up(&mut next, &lost, place)
            }
        };
        changed.map(|()| next).map_err(|text| Refusal { code: RequestErrorCode::BadFilter, text })
    }

    fn delete_topic(
        &self,
        next: ArchiveRules,
        topic: &str,
        before: Offset,
        place: Place,
        facts: &Facts<'_>,
    ) -> Result<ArchiveRules, Refusal<RequestErrorCode>> {
        if before > place.next_offset {
            let text = format!("the log ends before offset {before}");
            return Err(Refusal { code: RequestErrorCode::BadFilter, text });
        }
        let ErasureHash { topic_crc, selector } = Erased::All.hash(topic);
        if next.erasures.iter().any(|older| older.selector == selector && older.before >= before) {
            return Ok(next);
        }
        let erasure = Erasure { topic_crc, selector, before, since: place.index };
        self.add_erasure(next, erasure, facts.erasure_limits.deletions_max, place, facts)
    }

    fn add_erasure(
        &self,
        mut next: ArchiveRules,
        erasure: Erasure,
        room: usize,
        place: Place,
        facts: &Facts<'_>,
    ) -> Result<ArchiveRules, Refusal<RequestErrorCode>> {
        if needs_history(facts) {
            // The leader soon appends rules with a history, so a retry can succeed.
            let text = "the leader upgrades the rules of the archive".to_owned();
            return Err(Refusal { code: RequestErrorCode::NotReady, text });
        }
        let members = self.list_member_reports(facts);
        let limits = facts.erasure_limits;
        erasures::drop_obsolete(&mut next, place.log_start, &members, limits);
        match erasures::add(&mut next, erasure, room, &members, limits) {
            Ok(()) => Ok(next),
            Err(obstacle) => {
                Err(Refusal { code: RequestErrorCode::NotReady, text: obstacle.explain(next.erasures.len()) })
            }
        }
    }

    /// The kept events that no member has. The error says why that isn't known yet.
    fn find_lost(&self, rules: &ArchiveRules, place: Place, facts: &Facts<'_>) -> Result<Vec<Span>, String> {
        let last_loss = rules.history_or_worst_case().given_up;
        let mut reports = Vec::new();
        for node in facts.raft.membership().members() {
            // An older report can be full of the gaps that are given up already.
            let report = self.report_of(node, facts).filter(|report| report.rules_index >= last_loss);
            let missing = || format!("node {node} has not reported its archive; start it, or remove it");
            reports.push(report.ok_or_else(missing)?);
        }
        Ok(redundancy::find_lost(Span::new(rules.first_offset(), place.log_start), &reports))
    }
}
