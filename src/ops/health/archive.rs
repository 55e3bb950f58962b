//! The rules of the archive with their sizes, and the problems of a node's archive.
//!
//! A *rule* says which topics the archive keeps, and for how long. Rules don't contain their sizes, so [`ArchiveList::read`] asks the
//! cluster to count the events. The `find_` function asks the nodes too. Nothing here changes the cluster.
//!
//! A *gap* is a range of offsets that a node's archive lacks.

use std::time::Duration;

use serde_json::{Value, json};
use tercet_client::{ArchiveState, Cluster, Error, Members, NodeStatus};
use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::base::units::{counted, days_text};
use tercet_core::entry::{ArchivedTopic, FOREVER_NS, KeepRule, Span};
use tercet_core::protocol::client::NodeRole;

use super::alerts::Alert;
use super::{Finding, finding};
use crate::erase::TRIM_ADVICE;

const ONLY_READABLE: &str = "the rules and their counts cover only the topics that this client may read; an administrator sees all topics";

/// The events of a rule before the log's start.
#[derive(Clone, Copy, Default)]
pub struct RuleSize {
    pub events: u64,
    /// Before compression.
    pub bytes: u64,
}

/// The rules and sizes that `tercet topic keep` shows.
pub struct ArchiveList {
    pub state: ArchiveState,
    /// The size of each rule, in the order of the rules in `state`. `None`: no node can count the events now.
    pub sizes: Option<Vec<RuleSize>>,
    /// Set if the client's permissions can hide rules or events.
    pub warning: Option<&'static str>,
}

/// A rule's age in milliseconds. `None`: the rule keeps its events for ever.
pub fn to_age_ms(age_ns: u64) -> Option<u64> {
    (age_ns != FOREVER_NS).then(|| age_ns.div_ceil(1_000_000))
}

impl ArchiveList {
    pub fn read(cluster: &Cluster) -> Result<Self, Error> {
        let state = cluster.archive_state()?;
        // With a gap on each node, the count would only wait for its timeout.
        let is_countable = state.rules.rules.is_empty()
            || state.members.iter().any(|member| count_missing(&member.report) == Some(0));
        // The empty filter matches all topics.
        let topics = is_countable.then(|| cluster.count_archived("", state.log_start)).transpose()?;
        let sizes = topics.map(|topics| {
            let measure = |rule: &KeepRule| {
                let rows = topics.rows.iter().filter(|(topic, _)| rule.matches(topic));
                let mut size = RuleSize::default();
                for (_, ArchivedTopic { row, bytes }) in rows {
                    size.events += row.events;
                    size.bytes += bytes;
                }
                size
            };
            state.rules.rules.iter().map(measure).collect()
        });
        let warning = (!cluster.may_read_all()).then_some(ONLY_READABLE);
        Ok(Self { state, sizes, warning })
    }

    pub fn size_of(&self, rule: usize) -> Option<RuleSize> {
        self.sizes.as_ref().map(|sizes| sizes[rule])
    }

    /// How long the events of a rule are kept. A remnant is a stopped rule, so it has the age of the wider rules that keep its events.
    pub fn effective_age_ns(&self, rule: &KeepRule) -> u64 {
        let of_others = || self.state.rules.effective_age_ns(&rule.pattern);
        rule.is_remnant().then(of_others).flatten().unwrap_or(rule.keeping.age_ns)
    }

    pub fn to_json(&self) -> Value {
        let ArchiveState { rules, log_start, members, .. } = &self.state;
        let describe = |(at, rule): (usize, &KeepRule)| {
            let size = self.size_of(at);
            json!({
                "pattern": rule.pattern,
                "age_ms": to_age_ms(self.effective_age_ns(rule)),
                "first_offset": rule.keeping.first_offset.0,
                "events": size.map(|size| size.events),
                "bytes": size.map(|size| size.bytes),
            })
        };
        // Active rules and remnants get separate lists: `rules` and `taken_over`.
        let list = |is_remnant: bool| {
            let chosen = rules.rules.iter().enumerate().filter(|(_, rule)| rule.is_remnant() == is_remnant);
            chosen.map(describe).collect::<Value>()
        };
        let nodes = members.iter().map(|member| {
            let missing = count_missing(&member.report);
            // A node that has not reported gets null instead of misleading zeros.
            let files = missing.map(|_| member.report.files);
            let bytes = missing.map(|_| member.report.bytes);
            json!({ "node_id": member.node.0, "files": files, "bytes": bytes, "missing_offsets": missing })
        });
        let lost = rules
            .lost
            .iter()
            .map(|lost| json!({ "first_offset": lost.first.0, "last_offset": lost.next.prev().0 }));
        let mut json = json!({
            "rules": list(false),
            "taken_over": list(true),
            "log_start": log_start.0,
            "nodes": nodes.collect::<Value>(),
            "lost": lost.collect::<Value>(),
        });
        if let Some(warning) = self.warning {
            json["warning"] = warning.into();
        }
        json
    }
}

/// The number of offsets that a node's archive lacks. `None`: the node has not reported, so the index of its rules is still zero.
pub fn count_missing(report: &tercet_client::ArchiveReport) -> Option<u64> {
    (report.rules_index > LogIndex::ZERO).then(|| report.count_missing())
}

/// A client for short requests to the connected members. The addresses in `cluster` are not used: they can be those of a removed member.
fn connect_to_members(cluster: &Cluster, members: &Members) -> Result<Cluster, Error> {
    const TIMEOUT: Duration = Duration::from_secs(1);
    let connected = members.members.iter().filter(|member| member.is_connected);
    let addresses = Vec::from_iter(connected.filter_map(|member| member.address.as_deref()));
    let mut all = cluster.clone().with_timeout(TIMEOUT);
    all.servers = Cluster::new(&addresses.join(","))?.servers;
    Ok(all)
}

/// Finds the consumer that is furthest behind the log's start. Returns its name if no topic list for its position can be read. Without that
/// list, nothing shows whether the deleted events had the consumer's topics.
pub fn find_consumer_without_lists(cluster: &Cluster, members: &Members) -> Result<Option<String>, Error> {
    let all = connect_to_members(cluster, members)?;
    let behind = all.consumers()?.into_iter().filter(|consumer| consumer.deleted_unread > 0);
    let oldest = behind.filter_map(|consumer| Some((Offset(consumer.position?), consumer.name))).min();
    let Some((position, name)) = oldest else { return Ok(None) };
    Ok(all.list_deleted("", Span::new(position, position.next())).is_none().then_some(name))
}

pub(super) fn check_archive(status: &NodeStatus) -> Option<Finding> {
    let missing = status.metrics.archive_missing;
    (missing > 0).then(|| {
        let advice = "It copies them from the other nodes; `tercet topic keep` shows who has them";
        finding(
            format!("the archive lacks {}", counted(missing, "offset", "offsets")),
            advice,
            "archive-has-gaps.md",
            Alert::ArchiveHasGaps,
        )
    })
}

/// Names the erasures whose bytes would stay for ever, on the leader.
pub(super) fn check_erasures(status: &NodeStatus) -> Option<Finding> {
    let metrics = &status.metrics;
    let is_trimmed = metrics.retention_bytes != u64::MAX || metrics.retention_age_ns != u64::MAX;
    (status.role == NodeRole::Leader && metrics.erasures > 0 && !is_trimmed).then(|| {
        finding(
            "the bytes of erased events stay",
            format!("The log is never trimmed; {TRIM_ADVICE}"),
            "erased-bytes-stay.md",
            Alert::NoMetric,
        )
    })
}

/// Names the rule of a restore, on the leader. The archive grows until the operator ends that rule.
pub(super) fn check_restore_rule(status: &NodeStatus) -> Option<Finding> {
    (status.role == NodeRole::Leader && status.metrics.has_restore_rule).then(|| {
        let option = match status.metrics.restore_rule_age_before_ns {
            0 => "--stop".to_owned(),
            age_ns => format!("--for {}", days_text(age_ns)),
        };
        let advice = format!(
            "Repeat the rules that were set after the backup. Then `tercet topic keep '*' {option}` shows what the old rules would delete"
        );
        finding("since the restore, the rule '*' keeps all topics for ever", advice, "back-up-and-restore.md", Alert::NoMetric)
    })
}
