//! Tests of the problems that `tercet status` names.

use std::time::SystemTime;

use tercet_client::{Error, NodeStatus};
use tercet_core::protocol::client::NodeRole;

use super::{Problem, Row, find_problems};
use crate::sample_status::status;

fn rows(nodes: Vec<NodeStatus>) -> Vec<Row> {
    nodes.into_iter().map(|status| (format!("127.0.0.1:{}", status.node_id), Ok(status))).collect()
}

/// A healthy leader, and these counters of the leader and of a follower.
fn problems_of(leader: &[(&str, i64)], follower: &[(&str, i64)]) -> Vec<Problem> {
    let nodes = vec![
        status(1, NodeRole::Leader, leader),
        status(2, NodeRole::Follower, follower),
        status(3, NodeRole::Follower, &[]),
    ];
    find_problems(&rows(nodes))
}

#[test]
fn healthy_cluster_has_no_problems() {
    assert_eq!(problems_of(&[("clients_max", 9), ("clients", 7)], &[("disk_size_bytes", 0)]), []);
}

#[test]
fn limits_are_named_before_they_are_reached() {
    let notes = |leader: &[(&str, i64)], follower: &[(&str, i64)]| {
        problems_of(leader, follower).into_iter().map(|problem| problem.note).collect::<Vec<_>>()
    };
    let clients = [("clients", 8), ("clients_max", 10)];
    assert_eq!(notes(&[], &clients), ["8 client connections, and it accepts only 10"]);
    let full = [("clients", 10), ("clients_max", 10)];
    assert_eq!(notes(&[], &full), ["10 client connections: it accepts no more"]);
    let active = [("producers_active", 85), ("producers_unused", 5), ("producers_max", 100)];
    assert_eq!(notes(&active, &active), ["80 active producers, and the limit is 100 (`producers.max`)"]);
    let names = |unneeded| {
        let counters = [("producers", 99), ("producers_names_max", 100), ("producers_unneeded", unneeded)];
        notes(&counters, &[])
    };
    assert_eq!(names(19), ["80 producer names, and the limit is 100 (`producers.names_max`)"]);
    assert_eq!(names(20), [""; 0], "the others make space");
}

#[test]
fn different_authorities_are_named() {
    let found = problems_of(&[("authorities_checksum", 5)], &[("authorities_checksum", 7)]);
    let notes: Vec<_> = found.iter().map(|problem| &problem.note[..]).collect();
    assert_eq!(notes, ["accepts other CAs than node 2", "accepts other CAs than node 1"]);
    assert_eq!(problems_of(&[("authorities_checksum", 5)], &[]), []);
}

#[test]
fn different_clients_files_are_named() {
    assert_eq!(problems_of(&[("clients_checksum", 5)], &[("clients_checksum", 5)]), []);
    let found = problems_of(&[("clients_checksum", 5)], &[("clients_checksum", 7)]);
    let notes: Vec<_> = found.iter().map(|problem| &problem.note[..]).collect();
    assert_eq!(notes, ["another clients file than on node 2", "another clients file than on node 1"]);
}

#[test]
fn certificate_is_renewed_in_time() {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs() as i64;
    // Times are relative to now.
    let notes = |counters: &[(&'static str, i64)]| {
        let at = |(name, value): &(&'static str, i64)| {
            (*name, if *name == "client_refusal" { *value } else { value + now })
        };
        let counters: Vec<_> = counters.iter().map(at).collect();
        problems_of(&counters, &[]).into_iter().map(|problem| problem.note).collect::<Vec<_>>()
    };
    let day = 86_400;
    let none = [""; 0];
    let expires = |end, renewal| notes(&[("certificate_end", end), ("certificate_renewal", renewal)]);
    assert_eq!(expires(day, day / 2), none);
    assert_eq!(expires(day + 3_610, -day), ["its certificate expires in 1d 1h"]);
    assert_eq!(expires(-day, -2 * day), ["its certificate has expired"]);
    let refuses = "refuses new clients: its certificate is not valid now";
    assert_eq!(notes(&[("client_refusal", 1), ("certificate_end", -day)]), [refuses]);
}

#[test]
fn consumers_that_are_only_behind_are_no_problem() {
    assert_eq!(problems_of(&[("consumer_behind_ms", 1 << 40), ("consumer_attempts", 2)], &[]), []);
    let stuck = [("consumers_failing", 1), ("consumer_attempts", 7), ("consumers_deleted_unread", 2)];
    let found = problems_of(&stuck, &[]);
    let notes: Vec<_> = found.iter().map(|problem| &problem.note[..]).collect();
    assert_eq!(
        notes,
        [
            "consumers that fail at an event again and again: 1 (up to 7 attempts)",
            "consumers whose unread events were deleted: 2"
        ]
    );
}

#[test]
fn slow_disk_is_named_without_a_leader() {
    let found = problems_of(&[], &[("flush_mean_us", 49_000), ("election_timeout_us", 150_000)]);
    assert_eq!(found, []);
    let counters = [("flush_mean_us", 20_000), ("election_timeout_us", 40_000)];
    let mut node = status(2, NodeRole::Follower, &counters);
    node.leader_id = None;
    let found = find_problems(&rows(vec![node]));
    assert_eq!(found[0].note, "slow disk: a flush takes 20.00ms");
    assert!(found[0].advice.starts_with("Elections wait"), "{}", found[0].advice);
}

#[test]
fn refused_node_is_replaced() {
    let found = problems_of(&[], &[("batcher_refused_by", 1)]);
    assert_eq!((found.len(), found[0].node_id, found[0].playbook), (1, Some(2), "node-lost-its-disk.md"));
    assert!(found[0].advice.contains("`tercet member replace --servers LIST --node 2`"));
}

fn without_leader(mut status: NodeStatus) -> NodeStatus {
    status.leader_id = None;
    status
}

/// The notes and advices for nodes that others refuse, when no leader answers.
fn excluded(nodes: &[(u16, i64)]) -> Vec<(String, String)> {
    let status = |(id, unknown_to): &(u16, i64)| {
        without_leader(status(
            *id,
            NodeRole::Follower,
            &[("batcher_refused_by", 2), ("batcher_unknown_to", *unknown_to)],
        ))
    };
    let found = find_problems(&rows(nodes.iter().map(status).collect()));
    found.into_iter().map(|problem| (problem.note, problem.advice)).collect()
}

#[test]
fn removed_node_is_no_lost_quorum() {
    let found = excluded(&[(1, 2)]);
    assert_eq!(found[0].0, "no member of the cluster");
    assert!(found[0].1.starts_with("If it was removed, stop it."), "{found:?}");
    let found = excluded(&[(1, 0)]);
    assert!(found[0].1.contains("`tercet member replace"), "one of three is no majority: {found:?}");
    let found = excluded(&[(1, 0), (2, 0)]);
    assert!(found.len() == 2 && found[0].1.contains("Delete and format nothing"), "{found:?}");
}

#[test]
fn refused_standby_is_no_lost_quorum() {
    let refused = |id, is_standby| {
        without_leader(status(
            id,
            NodeRole::Follower,
            &[("batcher_refused_by", 2), ("is_standby", is_standby)],
        ))
    };
    let found = find_problems(&rows(vec![refused(1, 0), refused(2, 1)]));
    assert!(found[0].advice.contains("`tercet member replace"), "{}", found[0].advice);
}

#[test]
fn clock_that_differs_from_most_is_wrong() {
    let offsets = |second, third| {
        let of_peer = |peer, offset| {
            [(format!("peer_clock_offset_us.{peer}"), offset), (format!("peer_is_connected.{peer}"), 1)]
        };
        let counters = [of_peer(2, second), of_peer(3, third)].concat();
        let counters: Vec<(&str, i64)> =
            counters.iter().map(|(name, value)| (name.as_str(), *value)).collect();
        let found = problems_of(&counters, &[]);
        found.into_iter().map(|problem| (problem.node_id.unwrap(), problem.note)).collect::<Vec<_>>()
    };
    assert_eq!(offsets(400_000, -400_000), []);
    assert_eq!(offsets(0, -2_000_000), [(3, "the clock is 2.00s behind".to_owned())]);
    assert_eq!(offsets(2_000_000, 2_000_000), [(1, "the clock is 2.00s behind".to_owned())]);
}

#[test]
fn missing_connection_is_reported_only_between_running_nodes() {
    let cut = [("peer_is_member.3", 1), ("peer_is_connected.3", 0), ("peer_dial_error.3", 1)];
    let found = problems_of(&[], &cut);
    assert_eq!(found[0].note, "no connection to node 3: connection refused");
    let mut rows = rows(vec![status(1, NodeRole::Leader, &[]), status(2, NodeRole::Follower, &cut)]);
    let server = "127.0.0.1:3".parse().unwrap();
    let text = "connection refused".to_owned();
    rows.push(("node-3:3".to_owned(), Err(Error::unreachable(server, text))));
    let found = find_problems(&rows);
    assert_eq!((found.len(), found[0].server.as_str()), (1, "node-3:3"));
    assert_eq!(found[0].playbook, "a-node-died.md");
}

#[test]
fn smaller_retention_is_reported_with_the_node_that_keeps_more() {
    let leader = status(1, NodeRole::Leader, &[("retention_bytes", -1)]);
    let follower = status(2, NodeRole::Follower, &[("retention_bytes", 1 << 30)]);
    let found = find_problems(&rows(vec![leader.clone(), follower]));
    let notes: Vec<_> = found.iter().map(|problem| (problem.node_id, problem.note.as_str())).collect();
    assert_eq!(notes, [(Some(2), "log.retention_bytes is 1GiB here, but not set on node 1")]);
    let same = status(2, NodeRole::Follower, &[("retention_bytes", -1)]);
    assert_eq!(find_problems(&rows(vec![leader, same])), []);
}

#[test]
fn different_logs_are_found() {
    let mut nodes = vec![status(1, NodeRole::Leader, &[]), status(2, NodeRole::Follower, &[])];
    nodes[1].log_checksum = 8;
    let found = find_problems(&rows(nodes.clone()));
    assert!(found.iter().all(|problem| problem.playbook == "corruption-reported.md") && found.len() == 2);
    nodes[1].log_checksum_index = 4;
    assert_eq!(find_problems(&rows(nodes)), []);
}
