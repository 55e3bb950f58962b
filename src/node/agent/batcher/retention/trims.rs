//! Where the leader trims the log, and which members must stay.
//!
//! A trim deletes the log's copy of kept events on all nodes, so a majority must have archived them first. That is a hard bound, and so
//! are the snapshots. Consumers and slow members only delay a trim, within the *slack*: how much the log may keep beyond its limits.
//!
//! The offset `NEVER` means no bound.

use tercet_core::base::ids::{NodeId, Offset};
use tercet_core::entry::{ArchiveRules, FOREVER_NS, LogStart, NEVER, Span};

use super::boundaries::Excess;
use super::facts::{Facts, ServiceNeeds};
use super::voter_settings::{VoterSettings, judge_voter};
use super::{Retention, redundancy};
use crate::agent::rings::commands::LogCommand;
use crate::protocol::peer::RetentionSettings;
use crate::raft::Progress;

/// Whether the archive keeps a filter's events for at least as long as the log would wait for their consumer.
fn outlasts_log(rules: &ArchiveRules, filter: &str, retention: &RetentionSettings) -> bool {
    // Without a limit of age, the log waits until it has grown by its slack, however long that takes.
    let overdue_ns = retention.overdue_age_ns().unwrap_or(FOREVER_NS);
    // The age of a segment is that of its last event.
    let longest_wait_ns = overdue_ns.saturating_add(retention.age_ns.unwrap_or(0));
    rules.filter_age_ns(filter) >= longest_wait_ns
}

/// This node, unless it is a standby node, and the voters that count, with their settings. `None` until all of them have sent theirs.
fn list_voter_settings(facts: &Facts<'_>) -> Option<Vec<(NodeId, RetentionSettings)>> {
    let membership = facts.raft.membership();
    let own = (facts.node, facts.own_settings);
    let mut voters = if membership.is_standby(facts.node) { Vec::new() } else { vec![own] };
    for peer in facts.peers.iter().filter(|peer| membership.is_voter(peer.id)) {
        match judge_voter(peer.settings, peer.link, facts.started_ns, facts.now_ns) {
            VoterSettings::Known(settings) => voters.push((peer.id, settings)),
            VoterSettings::Expected => return None,
            VoterSettings::Ignored => {}
        }
    }
    voters.sort_unstable_by_key(|(node, _)| *node);
    Some(voters)
}

/// The largest retention settings of this node and the voters. Until all voters have sent theirs, these are only this node's settings.
pub(super) fn join_settings(facts: &Facts<'_>) -> RetentionSettings {
    let voters = list_voter_settings(facts).into_iter().flatten();
    voters.fold(facts.own_settings, |all, (_, one)| all.max(one))
}

impl Retention {
    /// Puts the voters' settings in force.
    pub fn follow_settings(&mut self, facts: &Facts<'_>) {
        self.boundaries.update_settings(list_voter_settings(facts), facts.raft.is_leader());
        let segment_age_ns = self.boundaries.segment_age_limit_ns(facts.log_time_ns());
        if segment_age_ns != self.segment_age_ns {
            self.segment_age_ns = segment_age_ns;
            self.ask_writer(LogCommand::LimitSegmentAge(segment_age_ns));
        }
    }

    /// As leader: where to trim the log now, and why.
    pub fn plan_trim(&self, services: ServiceNeeds, facts: &Facts<'_>) -> Option<(LogStart, Excess)> {
        assert!(facts.raft.is_leader(), "only a leader trims the log");
        let needed = self.needed_log_start(None, services, facts);
        let kept = self.protected_log_start(services, facts);
        self.boundaries.plan_trim(needed, kept, facts.log, facts.now_ns)
    }

    /// As leader: whether a deletion waits for the log's time, which only an entry moves on.
    pub fn needs_time(&self, facts: &Facts<'_>) -> bool {
        self.boundaries.is_time_entry_due(facts.log, facts.now_ns)
            || self.needs_time_for_trim(facts)
            || self.needs_time_for_archive(facts)
    }

    /// As leader: whether the log needs an entry, so that the members end their segments and archive them. A member's segment can end
    /// later than the leader's, because it has learned the settings later.
    fn needs_time_for_trim(&self, facts: &Facts<'_>) -> bool {
        self.boundaries.is_quiet(facts.log, facts.now_ns)
            && self.archive_trim_bound(facts) < self.boundaries.expired_span(facts.log_time_ns()).next
    }

    /// As leader: the first entry that snapshots need, and the first event that is not safely archived. No trim may pass either.
    /// The parts of a snapshot have the offset of the next event, so only an index can protect them.
    pub fn protected_log_start(&self, services: ServiceNeeds, facts: &Facts<'_>) -> LogStart {
        LogStart { index: services.saved, offset: self.archive_trim_bound(facts) }
    }

    /// As leader: the first entry and the first event that consumers, services and members still need, except one member.
    pub fn needed_log_start(
        &self,
        except: Option<NodeId>,
        services: ServiceNeeds,
        facts: &Facts<'_>,
    ) -> LogStart {
        let others = facts
            .raft
            .membership()
            .members()
            .filter(|member| *member != facts.node && Some(*member) != except);
        let reached = others.filter_map(|member| facts.raft.progress(member)).map(Progress::stable).min();
        let applied = facts.log.applied().index;
        let reached = reached.map_or(applied, |reached| reached.min(applied));
        let index = services.running.map_or(reached.next(), |index| index.min(reached.next()));
        LogStart { index, offset: self.first_needed_offset(facts) }
    }

    /// As leader: the log may begin at this offset, as far as the archive is concerned.
    fn archive_trim_bound(&self, facts: &Facts<'_>) -> Offset {
        let newest = &facts.newest.archive;
        let log_start = self.log_start().offset;
        // An election can undo an uncommitted change that removes a rule. So nothing is trimmed until the rules are committed.
        if newest.index != self.archives.rules.index {
            return log_start;
        }
        if newest.rules.is_empty() {
            return NEVER;
        }
        let Some(own) = self.report_of(facts.node, facts) else { return log_start };
        let membership = facts.raft.membership();
        let voters = self.reports_of(membership.voters().iter().copied(), facts);
        // After it has installed a checkpoint, this node's log can begin later than those of the others.
        let first = voters.iter().map(|report| report.log_start).fold(log_start, Offset::min);
        redundancy::compute_trim_bound(first, own, &voters, membership.quorum())
    }

    /// As leader: the first event that a consumer still has to read from the log, or a member to archive.
    fn first_needed_offset(&self, facts: &Facts<'_>) -> Offset {
        let producers = facts.producers;
        let rules = &self.archives.rules;
        if rules.rules.is_empty() {
            return producers.oldest_position().unwrap_or(NEVER);
        }
        let log_start = self.log_start().offset;
        let reports = self.reports_of(facts.raft.membership().members(), facts);
        let unarchived = reports.into_iter().map(|report| report.find_gap(log_start.max(report.log_start)));
        let retention = join_settings(facts);
        let needs_log = |consumer: &str, position: Offset| {
            let Some(filter) = self.readers(producers).find_filter(consumer) else { return true };
            rules.find_start(filter, position) != position || !outlasts_log(rules, filter, &retention)
        };
        let mut consumers = producers.consumers_by_position();
        let oldest = consumers.find(|(name, state)| needs_log(name, state.position));
        unarchived.chain(oldest.map(|(_, state)| state.position)).min().unwrap_or(NEVER)
    }

    /// As leader: why this member must stay for now.
    pub fn obstacle_to_removal(&self, node: NodeId, facts: &Facts<'_>) -> Option<String> {
        let membership = facts.raft.membership();
        let remaining = || membership.voters().iter().copied().filter(|voter| *voter != node);
        let quorum = remaining().count() / 2 + 1;
        let archived = Span::new(self.archives.rules.first_offset(), self.log_start().offset);
        let reports = self.reports_of(remaining(), facts);
        let needed = redundancy::find_needed_copy(archived, self.report_of(node, facts), &reports, quorum);
        let Span { first, next } = needed.filter(|_| membership.contains(node))?;
        Some(format!(
            "node {node} may have the archived events {first} to {}, which no majority of the other voters has yet; wait until \
             `tercet topic keep` shows no missing events, or add --accept-loss",
            next.prev()
        ))
    }
}
