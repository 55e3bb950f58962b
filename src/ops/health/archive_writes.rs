//! A node that can't write its archive, and what that means for the cluster.
//!
//! The log is trimmed only when the leader and a majority have archived its events. So the advice depends on the node's role, and on how
//! many voters fail. The check only reads the answers of the nodes.

use tercet_client::NodeStatus;
use tercet_core::protocol::client::NodeRole;

use super::alerts::Alert;
use super::standbys::is_standby;
use super::{Finding, finding};

fn is_failing(status: &NodeStatus) -> bool {
    status.metrics.archive_is_failing
}

/// `answers` are all nodes that have answered, and the cluster has `voter_count` voters.
pub(super) fn check_archive_writes(
    status: &NodeStatus,
    answers: &[&NodeStatus],
    voter_count: usize,
) -> Option<Finding> {
    // The numbers are those of `DiskErrorKind`.
    let cause = match status.metrics.archive_failure {
        1 => "Its disk is full",
        2 => "It has too many open files",
        3 => "It lacks a permission, and its log names the file",
        _ => "The node's log says why",
    };
    let failing_count = answers.iter().filter(|other| is_failing(other) && !is_standby(other)).count();
    let lacks_majority = voter_count.saturating_sub(failing_count) <= voter_count / 2;
    let effect = if lacks_majority {
        "Without a majority of the archives, the log is not trimmed"
    } else if status.role == NodeRole::Leader {
        "The log is not trimmed while this node leads. It passes leadership on when a majority has archived more"
    } else {
        "The other nodes keep the events, and this node copies them when it can write again"
    };
    let advice = format!("{cause}. {effect}");
    is_failing(status).then(|| {
        finding("the archive can't be written", advice, "archive-has-gaps.md", Alert::ArchiveHasGaps)
    })
}
