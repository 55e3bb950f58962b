//! What the archive asks of the log's retention, and of changes of the members.
//!
//! A trim deletes the log's copy of kept events on all nodes, so a majority must have archived them first. That is a hard bound.
//! Consumers and slow members only delay a trim, within the slack of the retention.
//!
//! The *slack* is how much the log may keep beyond its limits. These functions change no state. The offset `NEVER` means no bound.

use super::redundancy;
use crate::agent::batcher::Batcher;
use crate::base::clock::Clock;
use crate::base::ids::{NodeId, Offset};
use crate::entry::{ArchiveRules, FOREVER_NS, NEVER, Span};
use crate::protocol::peer::RetentionSettings;

/// Whether the archive keeps a filter's events for at least as long as the log would wait for their consumer.
fn outlasts_log(rules: &ArchiveRules, filter: &str, retention: &RetentionSettings) -> bool {
    // Without a limit of age, the log waits until it has grown by its slack, however long that takes.
    let overdue_ns = retention.overdue_age_ns().unwrap_or(FOREVER_NS);
    // The age of a segment is that of its last event.
    let longest_wait_ns = overdue_ns.saturating_add(retention.age_ns.unwrap_or(0));
    rules.filter_age_ns(filter) >= longest_wait_ns
}

impl<C: Clock> Batcher<C> {
    /// As leader: the log may begin at this offset, as far as the archive is concerned.
    pub(in super::super::super) fn archive_trim_bound(&self) -> Offset {
        let newest = &self.members.configurations().newest().archive;
        let log_start = self.retention.log_start().offset;
        // An election can undo an uncommitted change that removes a rule. So nothing is trimmed until the rules are committed.
        if newest.index != self.archiving.rules.index {
            return log_start;
        }
        if newest.rules.is_empty() {
            return NEVER;
        }
        let Some(own) = self.report_of(self.cx.settings.node_id) else { return log_start };
        let membership = self.cx.raft.membership();
        let voters = self.reports_of(membership.voters().iter().copied());
        // After it has installed a checkpoint, this node's log can begin later than those of the others.
        let first = voters.iter().map(|report| report.log_start).fold(log_start, Offset::min);
        redundancy::compute_trim_bound(first, own, &voters, membership.quorum())
    }

    /// As leader: the first event that a consumer still has to read from the log, or a member to archive.
    pub(in super::super::super) fn first_needed_offset(&self) -> Offset {
        let producers = self.publishing.producers();
        let rules = &self.archiving.rules;
        if rules.rules.is_empty() {
            return producers.oldest_position().unwrap_or(NEVER);
        }
        let log_start = self.retention.log_start().offset;
        let reports = self.reports_of(self.cx.raft.membership().members());
        let unarchived = reports.into_iter().map(|report| report.find_gap(log_start.max(report.log_start)));
        let retention = self.cluster_retention();
        let needs_log = |consumer: &str, position: Offset| {
            let Some(filter) = self.archive_filter_of(consumer) else { return true };
            rules.find_start(filter, position) != position || !outlasts_log(rules, filter, &retention)
        };
        let mut consumers = producers.consumers_by_position();
        let oldest = consumers.find(|(name, state)| needs_log(name, state.position));
        unarchived.chain(oldest.map(|(_, state)| state.position)).min().unwrap_or(NEVER)
    }

    /// As leader: why this member must stay for now.
    pub(in super::super::super) fn obstacle_to_removal(&self, node: NodeId) -> Option<String> {
        let membership = self.cx.raft.membership();
        let remaining = || membership.voters().iter().copied().filter(|voter| *voter != node);
        let quorum = remaining().count() / 2 + 1;
        let archived = Span::new(self.archiving.rules.first_offset(), self.retention.log_start().offset);
        let reports = self.reports_of(remaining());
        let needed = redundancy::find_needed_copy(archived, self.report_of(node), &reports, quorum);
        let Span { first, next } = needed.filter(|_| membership.contains(node))?;
        Some(format!(
            "node {node} may have the archived events {first} to {}, which no majority of the other voters has yet; wait until \
             `tercet topic keep` shows no missing events, or add --accept-loss",
            next.prev()
        ))
    }
}
