//! Standby nodes: how far behind they are, and what is wrong with them. Only the leader knows both.
//!
//! If the first site, which has the voters, is lost, an operator *restores* a new cluster from the data of a standby node. So the checks
//! warn if such a restore would lack recent events, or is impossible. This file only reads answers that the caller has fetched.

use std::time::Duration;

use serde_json::{Value, json};
use tercet_client::{NodeStatus, StandbyProgress};
use tercet_core::base::units::{age_text, counted};
use tercet_core::protocol::client::NodeRole;

use super::alerts::Alert;
use super::{Finding, Row, finding};

const PAGE: &str = "second-site.md";
/// A standby node that is further behind is a problem.
const BEHIND_MAX: Duration = Duration::from_secs(10);

pub fn is_standby(status: &NodeStatus) -> bool {
    status.metrics.is_standby
}

/// The role that users see. A standby node reports its Raft role, learner, so a counter tells the two apart.
pub fn role_of(status: &NodeStatus) -> &'static str {
    if is_standby(status) { "standby" } else { status.role.as_str() }
}

/// The number of members that this node knows, including itself, but without standby nodes.
pub fn count_first_site(status: &NodeStatus) -> usize {
    status.peers.len() + usize::from(!is_standby(status)) - status.standbys().count()
}

pub fn is_connected(leader: &NodeStatus, standby: u16) -> bool {
    leader.metrics_of_peer(standby).is_connected
}

/// Finds at most one problem for each standby node in the leader's status. `has_silent_row(id)` is true if a listed server that did not
/// answer can be this node. That server is reported already, so the missing connection is left out.
pub(super) fn check_standbys(leader: &NodeStatus, has_silent_row: impl Fn(u16) -> bool) -> Vec<Finding> {
    let check = |(node, progress): (u16, Option<StandbyProgress>)| match progress {
        _ if !is_connected(leader, node) => {
            let kept = leader.first_offset.map_or(0, |first| super::count_events_after(leader, first - 1));
            // If the node lacks more events than the leader's log has, retention has deleted some of them.
            let lacks_deleted_events = progress.is_some_and(|progress| progress.events_behind > kept);
            let advice = format!(
                "The cluster works without it. Check that it runs, and the WAN link to its site; the log of node {} has the error. If the \
                 second site has taken over, stop this cluster{}",
                leader.node_id,
                if lacks_deleted_events { PASSED } else { "" }
            );
            (!has_silent_row(node)).then(|| {
                finding(format!("no connection to standby node {node}"), advice, PAGE, Alert::StandbyBehind)
            })
        }
        Some(progress) if !progress.can_be_restored => Some(finding(
            format!("standby node {node} cannot be restored now"),
            UNRESTORABLE,
            PAGE,
            Alert::StandbyBehind,
        )),
        Some(progress) if progress.time_behind > BEHIND_MAX => {
            let advice = "It catches up by itself, unless its disk or its line is too slow";
            Some(finding(
                format!("standby node {node} is over {} behind", age_text(BEHIND_MAX)),
                advice,
                PAGE,
                Alert::StandbyBehind,
            ))
        }
        // The node is healthy, or is connected and has not reported its progress yet.
        _ => None,
    };
    leader.standbys().filter_map(check).collect()
}

/// Added to the advice if the leader's log starts after the end of the standby node's log.
const PASSED: &str = ". Retention has deleted events that the node lacks, so its log is replaced when it connects. Until it has caught \
                      up, it can't be restored; copy its data directory first";
const UNRESTORABLE: &str =
    "Retention has replaced its log, and it lacks entries or a snapshot. This ends once it has caught up";

/// Finds a problem in a standby node's own status, for the case that no leader has answered.
pub(super) fn check_without_leader(status: &NodeStatus) -> Option<Finding> {
    if status.metrics.is_unrestorable {
        return Some(finding(
            "this standby node cannot be restored now",
            UNRESTORABLE,
            PAGE,
            Alert::StandbyBehind,
        ));
    }
    let advice = "Either its line is broken, or the first site has no leader, or it refuses this node; the log of this node says why. Find \
         out which before you take over";
    (is_standby(status) && status.leader_id.is_none())
        .then(|| finding("this standby node has no leader", advice, PAGE, Alert::StandbyBehind))
}

/// The leader with the highest term, because a replaced leader may not know yet that it is replaced.
fn find_leader(rows: &[Row]) -> Option<&NodeStatus> {
    let nodes = rows.iter().filter_map(|(_, row)| row.as_ref().ok());
    nodes.filter(|status| status.role == NodeRole::Leader).max_by_key(|status| status.term)
}

/// For example `31 ms behind`.
pub fn describe_time(progress: &StandbyProgress) -> String {
    match progress.time_behind {
        time if time < BEHIND_MAX => format!("{} ms behind", time.as_micros().div_ceil(1_000)),
        time => format!("{} behind", age_text(time)),
    }
}

/// For example `standby node 4: 31 ms behind, lacks 2015 events`.
pub fn describe_standby(node: u16, is_connected: bool, progress: Option<StandbyProgress>) -> String {
    let state = if is_connected { "" } else { "disconnected, " };
    let Some(progress) = progress else {
        return format!("standby node {node}: {state}has not reported to the leader how far it is");
    };
    let state = if is_connected { "" } else { "disconnected; by its last report " };
    let events = counted(progress.events_behind, "event", "events");
    let warning = if progress.can_be_restored { "" } else { ", cannot be restored now" };
    format!("standby node {node}: {state}{}, lacks {events}{warning}", describe_time(&progress))
}

pub fn describe_standbys(rows: &[Row]) -> Vec<String> {
    let Some(leader) = find_leader(rows) else { return Vec::new() };
    leader
        .standbys()
        .map(|(node, progress)| describe_standby(node, is_connected(leader, node), progress))
        .collect()
}

pub fn progress_to_json(progress: StandbyProgress) -> Value {
    json!({
        "events_behind": progress.events_behind,
        "behind_ms": progress.time_behind.as_micros() as f64 / 1e3,
        "restorable": progress.can_be_restored,
    })
}

pub(super) fn standbys_to_json(rows: &[Row]) -> Vec<Value> {
    let Some(leader) = find_leader(rows) else { return Vec::new() };
    let to_json = |(node, progress): (u16, Option<StandbyProgress>)| json!({ "node_id": node, "connected": is_connected(leader, node), "progress": progress.map(progress_to_json) });
    leader.standbys().map(to_json).collect()
}

#[cfg(test)]
mod tests {
    use tercet_client::Error;
    use tercet_core::protocol::client::NodeRole;

    use super::describe_standbys;
    use crate::health::Row;
    use crate::health::problems::find_problems;
    use crate::sample_status::status;

    /// Node 3 is a standby node. The first counters are those of the leader.
    fn rows(counters: &[(&str, i64)]) -> Vec<Row> {
        let voter = [("peer_is_member.3", 1), ("peer_is_standby.3", 1)];
        let standby = [("is_standby", 1), ("peer_is_member.1", 1), ("peer_is_member.2", 1)];
        let nodes = [
            status(1, NodeRole::Leader, &[counters, &voter, &[("standby_is_known.3", 1)]].concat()),
            status(2, NodeRole::Follower, &voter),
            status(3, NodeRole::Learner, &standby),
        ];
        nodes.map(|node| (node.node_id.to_string(), Ok(node))).into()
    }

    fn notes(rows: &[Row]) -> Vec<String> {
        find_problems(rows).into_iter().map(|problem| problem.note).collect()
    }

    #[test]
    fn broken_line_is_one_problem() {
        let mut rows = rows(&[
            ("standby_can_be_restored.3", 1),
            ("standby_events_behind.3", 7),
            ("standby_behind_us.3", 61_000_000),
        ]);
        assert_eq!(notes(&rows), ["no connection to standby node 3"]);
        assert_eq!(notes(&rows[..2]), ["no connection to standby node 3"]);
        assert_eq!(
            describe_standbys(&rows),
            ["standby node 3: disconnected; by its last report 1m 1s behind, lacks 7 events"]
        );
        for (first_offset, lacks_deleted_events) in [(4, false), (5, true)] {
            let leader = rows[0].1.as_mut().unwrap();
            leader.first_offset = Some(first_offset);
            leader.last_offset = Some(10);
            assert_eq!(find_problems(&rows)[0].advice.contains("its log is replaced"), lacks_deleted_events);
        }
        rows[2].1.as_mut().unwrap().leader_id = None;
        assert_eq!(notes(&rows[2..]), ["this standby node has no leader"]);
        rows[2].1 = Err(Error::unreachable("127.0.0.1:3".parse().unwrap(), "no answer".to_owned()));
        assert_eq!(notes(&rows), ["no answer"]);
    }

    #[test]
    fn leader_names_a_standby_that_is_of_no_use() {
        let notes = |can_be_restored, behind_us| {
            let progress =
                [("standby_can_be_restored.3", can_be_restored), ("standby_behind_us.3", behind_us)];
            notes(&rows(&[&progress[..], &[("peer_is_connected.3", 1)]].concat())[..1])
        };
        assert_eq!(notes(1, 10_000_000), [""; 0]);
        assert_eq!(notes(1, 10_000_001), ["standby node 3 is over 10s behind"]);
        assert_eq!(notes(0, 0), ["standby node 3 cannot be restored now"]);
    }
}
