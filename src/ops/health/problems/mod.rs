//! Finds what is wrong with a cluster, in the answers of its nodes. `tercet status` and `tercet top` show it.
//!
//! A node alone can't see many problems: its settings or its log differ from those of the others, or a second process has its id.
//! So the client compares the answers of all nodes. Each `check_` function looks for one kind of problem, and adds advice, a playbook
//! and an alert.
//!
//! One cause should give one problem. So a node that is excluded from the cluster gets no other checks, and missing connections to a node
//! that does not answer are left out. This file sends no requests, and keeps no state.

use std::fmt;

use serde_json::{Value, json};
use tercet_client::{Error, NodeStatus};
use tercet_core::base::document::Document;
use tercet_core::base::units::{duration_text, show_ns, size_text};
use tercet_core::entry::Durability;
use tercet_core::protocol::client::NodeRole;

use super::alerts::Alert;
use super::archive::{check_archive, check_erasures, check_restore_rule};
use super::archive_writes::check_archive_writes;
use super::security::check_security;
use super::service::check_service;
use super::standbys::{self, check_standbys, count_first_site, is_standby};
use super::tables::check_tables;
use super::{Finding, Row, finding};

/// The number of a full disk in `DiskErrorKind`.
const DISK_FULL: u64 = 1;
const HANGING_DISK: &str = "the disk finishes no writes";
/// A disk is slow if its average flush takes this long, or half an election timeout if that is shorter.
const FLUSH_US_MAX: u64 = 50_000;
/// A disk is almost full if its free space is below both this size and a tenth of the disk.
const FREE_BYTES_MIN: u64 = 10 << 30;
/// A follower that lacks more entries is behind. Under load, a few hundred are always on their way.
const LAG_ENTRIES_MAX: u64 = 1_000;
/// A clock that differs from the median clock by this much is a problem.
const CLOCK_OFFSET_US_MAX: i64 = 500_000;
/// From this part of a limit on, in percent, there is a warning.
const LIMIT_PERCENT: u64 = 80;

/// A problem of one node, and what to do.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Problem {
    pub server: String,
    /// Unknown if the node does not answer.
    pub node_id: Option<u16>,
    /// What is wrong, in a few words.
    pub note: String,
    pub advice: String,
    /// A file in `docs/playbooks`.
    pub playbook: &'static str,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.node_id {
            Some(id) => write!(f, "node {id}")?,
            None => write!(f, "{}", self.server)?,
        }
        let page = format!("playbooks/{}", self.playbook);
        write!(f, ": {}. {}. See {}", self.note, self.advice, Document(&page))
    }
}

impl Problem {
    pub fn to_json(&self) -> Value {
        json!({
            "server": self.server,
            "node_id": self.node_id,
            "note": self.note,
            "advice": self.advice,
            "playbook": self.playbook,
        })
    }
}

/// Damaged entries that the node still has to fetch before it joins the cluster.
pub fn entries_to_repair(status: &NodeStatus) -> u64 {
    status.metrics.entries_lost.saturating_sub(status.metrics.entries_repaired)
}

/// Whether the node may have lost entries that it acknowledged, and has not caught up yet.
pub fn is_recovering(status: &NodeStatus) -> bool {
    status.metrics.is_recovering
}

/// Whether other nodes refuse this node because its data directory is not the one they know.
fn is_refused(status: &NodeStatus) -> bool {
    status.metrics.refused_by > 0
}

/// Whether other nodes refuse this node because it is no member of their cluster.
fn is_unknown(status: &NodeStatus) -> bool {
    status.metrics.unknown_to > 0
}

/// Whether the data directory was replaced by an older copy: other nodes know a later start of this node.
pub fn is_rolled_back(status: &NodeStatus) -> bool {
    status.metrics.is_rolled_back
}

/// Why the node's log cannot grow. The numbers are those of `DiskErrorKind`.
pub fn storage(status: &NodeStatus) -> &'static str {
    match status.metrics.log_refusal {
        0 => "ok",
        DISK_FULL => "disk full",
        2 => "too many open files",
        _ => "permission denied",
    }
}

/// Like [`storage`], with the limit of the file size as a cause of its own.
fn storage_problem(status: &NodeStatus) -> &'static str {
    if status.metrics.log_is_size_limit {
        return "file size limit reached (`ulimit -f`)";
    }
    storage(status)
}

/// Why the node can't write, or soon can't: its log can't grow, or its disk hangs.
pub fn write_problem(status: &NodeStatus) -> Option<&'static str> {
    if storage(status) != "ok" {
        return Some(storage_problem(status));
    }
    (status.metrics.is_disk_stalled).then_some(HANGING_DISK)
}

pub fn find_problems(rows: &[Row]) -> Vec<Problem> {
    let cluster = ClusterView::new(rows);
    rows.iter().flat_map(|row| cluster.check(row)).collect()
}

/// How far the clock of a member is ahead of the others.
struct ClockOffset {
    node_id: u16,
    offset_us: i64,
}

/// The answers of the nodes, and the facts about the whole cluster that the checks of each node share.
struct ClusterView<'a> {
    answers: Vec<&'a NodeStatus>,
    /// Of several leaders, this is the leader with the most peers. So a node that leads a second cluster alone is not the reference.
    leader: Option<&'a NodeStatus>,
    /// Most members are refused, and there is no leader. So `tercet member replace` can't help.
    is_quorum_lost: bool,
    /// All nodes answered.
    is_complete: bool,
    /// As measured by the leader, or without a leader by the first node that answered.
    clock_offsets: Vec<ClockOffset>,
}

impl<'a> ClusterView<'a> {
    fn new(rows: &'a [Row]) -> Self {
        let answers: Vec<&NodeStatus> = rows.iter().filter_map(|(_, row)| row.as_ref().ok()).collect();
        let leaders = answers.iter().copied().filter(|status| status.role == NodeRole::Leader);
        let leader = leaders.max_by_key(|status| status.peers.len());
        // Standby nodes, and nodes that the others don't know, don't count against the quorum.
        let refused = answers
            .iter()
            .filter(|status| is_refused(status) && !is_unknown(status) && !is_standby(status))
            .count();
        let members = answers.iter().map(|status| count_first_site(status)).max().unwrap_or(0);
        Self {
            leader,
            is_quorum_lost: leader.is_none() && refused > members / 2,
            is_complete: answers.len() == rows.len(),
            clock_offsets: leader.or(answers.first().copied()).map(clock_offsets).unwrap_or_default(),
            answers,
        }
    }

    fn check(&self, (server, answer): &Row) -> Vec<Problem> {
        let (node_id, findings) = match answer {
            Ok(status) => (Some(status.node_id), self.check_node(status)),
            // No listed node is of the right cluster, so the list is at fault.
            Err(Error::WrongCluster { text, .. }) if self.answers.is_empty() => {
                let note = format!("belongs to another cluster: {text}");
                (
                    None,
                    vec![finding(
                        note,
                        "Correct the id or the addresses in --servers",
                        "back-up-and-restore.md",
                        Alert::NoMetric,
                    )],
                )
            }
            Err(error) => (None, vec![explain_missing_answer(error)]),
        };
        let problem = |Finding { note, advice, playbook, .. }| Problem {
            server: server.clone(),
            node_id,
            note,
            advice,
            playbook,
        };
        findings.into_iter().map(problem).collect()
    }

    fn check_node(&self, status: &NodeStatus) -> Vec<Finding> {
        if let Some(exclusion) = self.explain_exclusion(status) {
            return vec![exclusion];
        }
        let mut found = Vec::new();
        found.extend(self.check_duplicate_process(status));
        found.extend(check_disk(status));
        found.extend(check_security(status));
        found.extend(check_service(status, &self.answers));
        found.extend(check_tables(status, &self.answers));
        found.extend(check_archive(status));
        found.extend(check_restore_rule(status));
        found.extend(check_erasures(status));
        found.extend(check_archive_writes(status, &self.answers, count_first_site(status)));
        found.extend(self.check_clients(status));
        found.extend(self.check_authorities(status));
        found.extend(check_damage(status));
        found.extend(check_load(status));
        found.extend(check_producers(status));
        found.extend(check_ids(status));
        found.extend(check_consumers(status));
        found.extend(self.check_lag(status));
        found.extend(self.check_clock(status.node_id));
        found.extend(self.check_connections(status));
        found.extend(self.check_standbys(status));

        let bytes = |node: &NodeStatus| node.metrics.retention_bytes;
        let age = |node: &NodeStatus| node.metrics.retention_age_ns;
        found.extend(self.check_retention(status, "log.retention_bytes", bytes, size_text));
        let other_age = self.check_retention(status, "log.retention_age", age, duration_text);
        let slack = |node: &NodeStatus| node.metrics.retention_slack_age_ns;
        let check_slack = || self.check_retention(status, "log.retention_slack_age", slack, duration_text);
        found.extend(other_age.or_else(check_slack));
        found.extend(self.check_log(status));
        found
    }

    /// The reason why the node can't take part in the cluster, if there is one.
    fn explain_exclusion(&self, status: &NodeStatus) -> Option<Finding> {
        let id = status.node_id;
        let lost_disk = "node-lost-its-disk.md";
        if status.metrics.is_copy {
            let advice = "Stop it. To make a second cluster from a copy, use `tercet restore`";
            return Some(finding(
                "excluded: a copy of a node that runs",
                advice,
                "back-up-and-restore.md",
                Alert::NodeNotReady,
            ));
        }
        if is_rolled_back(status) {
            let advice =
                "Keep its data directory and start all other nodes. Then follow the instructions in its log";
            return Some(finding(
                "excluded: the data directory is an older copy",
                advice,
                lost_disk,
                Alert::NodeNotReady,
            ));
        }

        if is_refused(status) {
            return Some(self.explain_refusal(status));
        }

        let leads_alone = status.role == NodeRole::Leader && status.peers.is_empty();
        // A second process with a member's id is left to `check_duplicate_process`, which has other advice.
        if leads_alone && self.leader != Some(status) && self.check_duplicate_process(status).is_none() {
            let advice = format!(
                "If it belongs to the cluster of the others, stop it, and keep its data directory. Format another one with `tercet \
                 format --join`, start the node with it, and run `tercet member replace --servers LIST --node {id}`"
            );
            return Some(finding(
                "leads a second cluster, without any other node",
                advice,
                lost_disk,
                Alert::SeveralLeaders,
            ));
        }
        if status.metrics.other_cluster > 0 {
            let advice = "If theirs runs, stop this node and keep its data directory. Format a new one with `tercet format --join`. \
                          If you have just restored all nodes, repeat the restore with the same backup, options and list of nodes";
            return Some(finding(
                "belongs to another cluster than its other nodes",
                advice,
                "add-and-remove-nodes.md",
                Alert::NodeNotReady,
            ));
        }
        (status.metrics.voters_unmet > 0).then(|| {
            finding(
                "waiting for nodes",
                "A new cluster starts when all its nodes have connected. Start the others",
                "start-a-cluster.md",
                Alert::NodeNotReady,
            )
        })
    }

    /// Why the other nodes refuse this node.
    fn explain_refusal(&self, status: &NodeStatus) -> Finding {
        let id = status.node_id;
        let lost_disk = "node-lost-its-disk.md";
        // The leader knows the members. Without a leader, an empty log shows a node that still waits to be added.
        let is_member = self.leader.map_or(status.last_index > 0 && !is_unknown(status), |leader| {
            leader.peers.iter().any(|peer| peer.node_id == id)
        });
        if self.is_quorum_lost {
            let advice = "So are most nodes. Delete and format nothing, and put the old directories back. If they are lost, a \
                          new cluster can continue with what is left";
            finding("excluded: another data directory than before", advice, "lost-quorum.md", Alert::NoLeader)
        } else if !is_member {
            let advice = "If it was removed, stop it. Otherwise add it with `tercet member add`";
            finding("no member of the cluster", advice, "add-and-remove-nodes.md", Alert::NodeNotReady)
        } else if count_first_site(status) < 3 && !self.is_standby(id) {
            // Replacing a voter needs a majority without it, which one of two voters is not.
            let advice = "Put its old data directory back: a cluster of two nodes cannot replace it";
            finding("excluded: another data directory than before", advice, lost_disk, Alert::NodeNotReady)
        } else {
            let advice = format!(
                "Start it with the directory that it used last as a member. If that is lost, format a new one with `tercet format \
                 --join`, and run `tercet member replace --servers LIST --node {id}`"
            );
            finding("excluded: another data directory than before", advice, lost_disk, Alert::NodeNotReady)
        }
    }

    /// Finds two processes with the same node id. Each process has its own nonce, so a node that is listed twice is no problem.
    fn check_duplicate_process(&self, status: &NodeStatus) -> Option<Finding> {
        let process = |node: &NodeStatus| node.metrics.process_nonce;
        self.answers
            .iter()
            .find(|other| other.node_id == status.node_id && process(other) != process(status))?;
        let advice = "One runs on a copy of the data directory, so keep clients away from it. Use `tercet restore` for copies";
        Some(finding(
            format!("two processes answer as node {}", status.node_id),
            advice,
            "back-up-and-restore.md",
            Alert::NodeNotReady,
        ))
    }

    fn check_lag(&self, status: &NodeStatus) -> Option<Finding> {
        // Standby nodes are judged by their lag in time, in `standbys.rs`.
        let leader = self.leader.filter(|leader| leader.node_id != status.node_id && !is_standby(status))?;
        let lag = leader.metrics_of_peer(status.node_id).lag_entries;
        let lag = lag.max(status.metrics.missing_entries);
        (lag >= LAG_ENTRIES_MAX).then(|| {
            let advice = "It catches up by itself, unless its disk or its network is too slow";
            finding(
                format!("{lag} entries behind the leader"),
                advice,
                "a-node-is-slow.md",
                Alert::FollowerBehind,
            )
        })
    }

    /// Whether any answer says that this node is a standby node. The node itself need not have answered.
    fn is_standby(&self, id: u16) -> bool {
        let knows_it = |other: &&NodeStatus| {
            if other.node_id == id { is_standby(other) } else { other.standbys().any(|(node, _)| node == id) }
        };
        self.answers.iter().any(knows_it)
    }

    /// Whether this is a standby node without a known connection to the leader. A broken WAN link is reported once, by `check_standbys`,
    /// and not for each pair of nodes.
    fn is_cut_off_standby(&self, id: u16) -> bool {
        self.is_standby(id) && !self.leader.is_some_and(|leader| standbys::is_connected(leader, id))
    }

    fn check_standbys(&self, status: &NodeStatus) -> Vec<Finding> {
        let Some(leader) = self.leader else { return Vec::from_iter(standbys::check_without_leader(status)) };
        let answers = |id| self.answers.iter().any(|other| other.node_id == id);
        let do_others_answer =
            leader.peers.iter().all(|peer| answers(peer.node_id) || self.is_standby(peer.node_id));
        // A server without an answer has no known id. If all other members have answered, it is taken for the missing standby node.
        let has_silent_row = |id| !self.is_complete && do_others_answer && !answers(id);
        if leader.node_id == status.node_id { check_standbys(leader, has_silent_row) } else { Vec::new() }
    }

    fn check_clock(&self, id: u16) -> Option<Finding> {
        let offset_us = self.clock_offsets.iter().find(|clock| clock.node_id == id)?.offset_us;
        if offset_us.abs() < CLOCK_OFFSET_US_MAX {
            return None;
        }
        let offset = show_ns(offset_us.unsigned_abs() * 1_000);
        let note = match &self.clock_offsets[..] {
            // With two nodes, nobody knows which clock is wrong.
            [one, other] => {
                format!("the clocks of nodes {} and {} differ by {offset}", one.node_id, other.node_id)
            }
            _ => format!("the clock is {offset} {}", if offset_us > 0 { "ahead" } else { "behind" }),
        };
        let advice = "Check its time synchronization. Events get wrong timestamps, and timers can be late";
        Some(finding(note, advice, "wrong-clock.md", Alert::WrongClock))
    }

    /// Reports each member to which this node has no connection, unless another problem explains that.
    fn check_connections(&self, status: &NodeStatus) -> Vec<Finding> {
        let cut = status.peer_metrics.iter().filter_map(|(&peer, of_peer)| {
            let answer = self.answers.iter().find(|other| other.node_id == peer);
            // An excluded or silent peer has its own problem. If all listed servers answered, a peer without an answer is just not listed.
            let may_run = answer.map_or(self.is_complete, |other| self.explain_exclusion(other).is_none());
            let is_reported = self.is_cut_off_standby(peer) || self.is_cut_off_standby(status.node_id);
            (of_peer.is_member && !of_peer.is_connected && may_run && !is_reported).then(|| {
                let reason = describe_dial_error(of_peer.dial_error);
                let is_insecure = of_peer.dial_error == INSECURE;
                let advice = if is_insecure || of_peer.dial_error == REFUSED {
                    format!("The log of node {} says why", status.node_id)
                } else {
                    format!(
                        "Check that node {peer} runs, then its peer address in the settings of both nodes, and the network between them"
                    )
                };
                let note = format!("no connection to node {peer}{reason}");
                let page = if is_insecure { "certificates.md" } else { "nodes-cannot-connect.md" };
                finding(note, advice, page, Alert::NodesCannotConnect)
            })
        });
        cut.collect()
    }

    /// Warns if a retention setting is lower than on a voter, because the cluster uses the largest value of all voters.
    fn check_retention(
        &self,
        status: &NodeStatus,
        setting: &str,
        limit_of: fn(&NodeStatus) -> u64,
        show: fn(u64) -> String,
    ) -> Option<Finding> {
        let voters = self.answers.iter().filter(|other| !is_standby(other));
        let other = voters.max_by_key(|other| limit_of(other))?;
        let own = limit_of(status);
        let largest = limit_of(other);
        (own < largest).then(|| {
            // A node without this limit reports `u64::MAX`.
            let largest = if largest == u64::MAX { "not set".to_owned() } else { show(largest) };
            let note = format!("{setting} is {} here, but {largest} on node {}", show(own), other.node_id);
            let advice = "The log keeps what the larger value says, until that node is down for 30 s. Use the same settings on all nodes";
            finding(note, advice, "disk-full.md", Alert::NoMetric)
        })
    }

    /// All nodes need the same clients file. Otherwise a client's permissions depend on the node.
    fn check_clients(&self, status: &NodeStatus) -> Option<Finding> {
        let of = |node: &NodeStatus| node.metrics.clients_checksum;
        let own = of(status);
        // Zero means that a node reports no checksum, so that node can't be compared.
        let other = self.answers.iter().find(|other| own > 0 && of(other) > 0 && of(other) != own)?;
        let note = format!("another clients file than on node {}", other.node_id);
        Some(finding(note, "Copy the right one to all nodes", "certificates.md", Alert::NoMetric))
    }

    /// All nodes should accept the same CAs. While the CA is replaced, a difference is normal between two steps.
    fn check_authorities(&self, status: &NodeStatus) -> Option<Finding> {
        let of = |node: &NodeStatus| node.metrics.authorities_checksum;
        let own = of(status);
        let other = self.answers.iter().find(|other| own > 0 && of(other) > 0 && of(other) != own)?;
        let note = format!("accepts other CAs than node {}", other.node_id);
        let advice = "If you replace the CA, finish this step on all nodes before the next one. Otherwise copy the right CAs";
        Some(finding(note, advice, "certificates.md#replace-the-ca", Alert::NoMetric))
    }

    /// Nodes whose checksums cover the log up to the same index must have the same checksum. Nodes at other indexes can't be compared.
    fn check_log(&self, status: &NodeStatus) -> Option<Finding> {
        let differs = |other: &&&NodeStatus| {
            other.log_checksum_index == status.log_checksum_index && other.log_checksum != status.log_checksum
        };
        let other = self.answers.iter().find(differs)?;
        let note =
            format!("another log than node {} up to index {}", other.node_id, status.log_checksum_index);
        let advice = "If they belong to the same cluster, stop publishing, keep all data directories, check each with \
                      `tercet log verify`, and report a bug";
        Some(finding(note, advice, "corruption-reported.md", Alert::NoMetric))
    }
}

/// Reports only the most serious problem of the disk.
fn check_disk(status: &NodeStatus) -> Option<Finding> {
    let free = status.metrics.disk_free_bytes;
    let size = status.metrics.disk_size_bytes;
    let flush_us = status.metrics.flush_mean_us;
    let half_timeout_us = status.metrics.election_timeout_us / 2;
    // The timeout is zero until a starting node has updated its gauges.
    let flush_us_max = if half_timeout_us > 0 { FLUSH_US_MAX.min(half_timeout_us) } else { FLUSH_US_MAX };
    if storage(status) != "ok" {
        let advice = if status.metrics.log_is_size_limit {
            "The node can't extend its log. Raise the limit (`LimitFSIZE=` in systemd), and restart the node"
        } else {
            "The node can't extend its log. It continues by itself once this is fixed. Never delete files of the log"
        };
        // No metric shows the other causes, but a node that can't write falls behind.
        let is_full = status.metrics.log_refusal == DISK_FULL && !status.metrics.log_is_size_limit;
        let alert = if is_full { Alert::DiskAlmostFull } else { Alert::FollowerBehind };
        Some(finding(storage_problem(status), advice, "disk-full.md", alert))
    } else if status.metrics.is_disk_stalled {
        let advice = "Check the disk. If the node leads, another one takes over";
        Some(finding(HANGING_DISK, advice, "disk-failing.md", Alert::NodeNotReady))
    } else if flush_us >= flush_us_max {
        let note = format!("slow disk: a flush takes {}", show_ns(flush_us * 1_000));
        let advice = match status.leader_id {
            Some(_) => {
                "Check it. If this node leads and others are faster, move leadership with `tercet transfer`"
            }
            None => "Elections wait for this disk, so they take longer. Check it",
        };
        Some(finding(note, advice, "a-node-is-slow.md", Alert::SlowDisk))
    } else if free < FREE_BYTES_MIN.min(size / 10) {
        let note = format!("disk almost full: {} MiB left", free >> 20);
        let advice = "Enlarge the disk, or delete files that don't belong to Tercet. `log.retention_bytes` limits the log, and \
                      deletes old events";
        Some(finding(note, advice, "disk-full.md", Alert::DiskAlmostFull))
    } else {
        None
    }
}

fn check_damage(status: &NodeStatus) -> Option<Finding> {
    let damaged = entries_to_repair(status);
    let repaired = status.metrics.repaired_before_start;
    if damaged > 0 {
        let advice = "It fetches them from other nodes, which must run";
        Some(finding(
            format!("repairing {damaged} damaged entries"),
            advice,
            "corruption-reported.md",
            Alert::NodeNotReady,
        ))
    } else if is_recovering(status) {
        let advice = "It may have lost acknowledged events, and does not vote until it has them again. Start all nodes";
        let is_memory = status.durability == Durability::Memory;
        let page = if is_memory { "power-failed-in-a-memory-cluster.md" } else { "no-leader.md" };
        Some(finding("recovering", advice, page, Alert::NodeNotReady))
    } else if repaired > 0 {
        let note = format!("has repaired {repaired} damaged entries since its start");
        Some(finding(
            note,
            "Nothing is lost, but check the disk",
            "corruption-reported.md",
            Alert::DamagedData,
        ))
    } else {
        None
    }
}

fn check_load(status: &NodeStatus) -> Option<Finding> {
    let clients = status.metrics.clients;
    let limit = status.metrics.clients_max;
    // Above zero if the node has extended its wait for a silent leader, because leaders were replaced that still ran.
    let raised_ms = status.metrics.raised_detection_ms;
    let refused = status.metrics.refused_lately;
    let advice =
        "Find the clients that open so many, or raise `limits.connections_max` and the limit of open files";
    if limit > 0 && clients >= limit {
        let note = format!("{clients} client connections: it accepts no more");
        Some(finding(note, advice, "too-many-clients.md", Alert::TooManyClients))
    } else if refused > 0 {
        let note = format!("has refused client connections: it accepts no more than {limit}");
        Some(finding(note, advice, "too-many-clients.md", Alert::TooManyClients))
    } else if is_almost_reached(clients, limit) {
        let note = format!("{clients} client connections, and it accepts only {limit}");
        Some(finding(note, advice, "too-many-clients.md", Alert::TooManyClients))
    } else if raised_ms > 0 {
        let advice = format!(
            "Check whether the machines are paused or overloaded. The node now waits up to {raised_ms} ms before it replaces a \
             silent leader"
        );
        let note = "leaders were replaced that were still running";
        Some(finding(note, advice, "a-node-is-slow.md", Alert::LeaderChanges))
    } else {
        None
    }
}

const fn is_almost_reached(count: u64, limit: u64) -> bool {
    limit > 0 && count * 100 >= limit * LIMIT_PERCENT
}

/// How much of a limit is used.
struct LimitUsage {
    what: &'static str,
    count: u64,
    limit: u64,
    setting: &'static str,
}

/// Near these limits, new producers will be refused soon. All nodes have the same numbers, so only the leader shows them.
fn check_producers(status: &NodeStatus) -> Option<Finding> {
    // Unused and unneeded (expired) producers don't count, because they are deleted when a new name needs their place.
    let active = status.metrics.producers_active.saturating_sub(status.metrics.producers_unused);
    let names = status
        .metrics
        .producers
        .saturating_sub(status.metrics.producers_unused + status.metrics.producers_unneeded);
    let limits = [
        LimitUsage {
            what: "active producers",
            count: active,
            limit: status.metrics.producers_max,
            setting: "producers.max",
        },
        LimitUsage {
            what: "producer names",
            count: names,
            limit: status.metrics.producers_names_max,
            setting: "producers.names_max",
        },
    ];
    let reached = limits.into_iter().find(|usage| is_almost_reached(usage.count, usage.limit));
    let LimitUsage { what, count, limit, setting } = reached.filter(|_| status.role == NodeRole::Leader)?;
    let note = format!("{count} {what}, and the limit is {limit} (`{setting}`)");
    let advice = "Let clients reuse their names. Delete old ones with `tercet producer delete`";
    Some(finding(note, advice, "too-many-clients.md", Alert::NoMetric))
}

/// At the limit, events with new ids are refused.
fn check_ids(status: &NodeStatus) -> Option<Finding> {
    let percent = status.metrics.ids_used_percent;
    (status.role == NodeRole::Leader && is_almost_reached(percent, 100)).then(|| {
        let advice = "`tercet ids` shows where. Give busy topics a shorter time, or give them more space";
        finding(
            format!("the ids of events use {percent} % of their space"),
            advice,
            "ids-are-full.md",
            Alert::IdsAlmostFull,
        )
    })
}

/// Reports consumers that don't continue without help. Lag alone is no problem, because nightly jobs, for example, are always behind. Only
/// the leader has these counters.
fn check_consumers(status: &NodeStatus) -> Vec<Finding> {
    let mut found = Vec::new();
    let failing = status.metrics.consumers_failing;
    if failing > 0 {
        let attempts = status.metrics.consumer_attempts;
        let note =
            format!("consumers that fail at an event again and again: {failing} (up to {attempts} attempts)");
        let advice = "`tercet consumer list` shows their attempts, and the output of their programs says why";
        found.push(finding(note, advice, "dead-letters.md", Alert::ConsumerFailing));
    }
    let stopped = status.metrics.consumers_deleted_unread;
    if stopped > 0 {
        let note = format!("consumers whose unread events were deleted: {stopped}");
        let advice = "The events can be of any topic. If a consumer wanted one, it gets no more until `tercet consumer reset`. `tercet \
                      consumer list` shows them as `deleted`";
        found.push(finding(note, advice, "dead-letters.md", Alert::ConsumerStopped));
    }
    found
}

/// The clock of this node and of each peer that it is connected to, compared with the median clock.
fn clock_offsets(status: &NodeStatus) -> Vec<ClockOffset> {
    let connected = status.peer_metrics.iter().filter(|(_, peer)| peer.is_connected);
    let mut offsets = Vec::from_iter(
        connected
            .filter_map(|(&node_id, peer)| Some(ClockOffset { node_id, offset_us: peer.clock_offset_us? })),
    );
    offsets.push(ClockOffset { node_id: status.node_id, offset_us: 0 });
    offsets.sort_unstable_by_key(|clock| clock.offset_us);
    // Two clocks have no median. This node's clock is then the reference, so the problem is shown at its peer.
    let middle = if offsets.len() == 2 { 0 } else { offsets[offsets.len() / 2].offset_us };
    offsets.into_iter().map(|clock| ClockOffset { offset_us: clock.offset_us - middle, ..clock }).collect()
}

/// The code of a dial that the other node has refused.
const REFUSED: u64 = 3;
/// The code of a dial without a valid certificate.
const INSECURE: u64 = 6;

/// The codes are those of `DialError::code`.
fn describe_dial_error(code: u64) -> &'static str {
    match code {
        0 => ", or no answer",
        1 => ": connection refused",
        2 => ": timed out",
        REFUSED => ": refused in the handshake",
        4 => ": its host name has no address",
        INSECURE => ": no secure connection",
        _ => "",
    }
}

/// Why a node did not answer.
fn explain_missing_answer(error: &Error) -> Finding {
    let died = "a-node-died.md";
    let advice = "Check whether its process is paused or overloaded, or its machine down";
    let no_answer = || finding("no answer", advice, died, Alert::NodeDown);
    match error {
        Error::NoAnswer { .. } => no_answer(),
        // Here this error means that the server's host name has no address.
        Error::NoNodeReachable { last, .. } => finding(
            format!("no answer: {last}"),
            "Check the DNS entry",
            "nodes-cannot-connect.md",
            Alert::NodeDown,
        ),
        // The system can't know whether the machine is down or only slow.
        Error::Unreachable { text, .. } if text.starts_with("no answer") => no_answer(),
        Error::Unreachable { text, .. } => finding(
            format!("not reachable: {text}"),
            "Start the node, or check the address",
            died,
            Alert::NodeDown,
        ),
        Error::WrongCluster { text, .. } => finding(
            format!("belongs to another cluster: {text}"),
            "If it should be a member of the others' cluster, stop it and keep its data directory. Format a new one with `tercet \
             format --join`. If it is a second site that has taken over, stop the others instead. If you have just restored all \
             nodes, repeat the restore with the same backup, options and list of nodes. Otherwise correct the list of servers",
            "node-lost-its-disk.md",
            Alert::NodesCannotConnect,
        ),
        Error::Refused { text, .. } => finding(
            "refuses this client",
            format!("It says: {text}"),
            "certificates.md",
            Alert::NodeRefusesClients,
        ),
        Error::Tls { text, .. } => finding(
            "no secure connection",
            format!("It {text}"),
            "certificates.md",
            Alert::NodeRefusesClients,
        ),
        error => finding("no answer", error.to_string(), died, Alert::NodeDown),
    }
}

#[cfg(test)]
pub mod tests;
