//! The last hour of the cluster, for `GET /v1/history`.
//!
//! A page that was just opened should show what happened before. So `tercet web` records the rates of each second, and each change of a
//! role or a problem. The record is only in memory, and each of its lists has a limit.

use std::collections::{BTreeMap, VecDeque};
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};
use tercet_client::Member;
use tercet_ops::health::Row;
use tercet_ops::health::problems::Problem;
use tercet_ops::health::sample::History;
use tercet_ops::health::standbys::role_of;

/// An hour, with a sample each second.
const SAMPLES_MAX: usize = 3_600;
const CHANGES_MAX: usize = 1_000;

/// A sample or a change.
struct Item {
    /// Never decreases within a list, so that a binary search works.
    time_unix_ms: u64,
    json: Value,
}

/// Samples and changes with their Unix times in milliseconds. The newest are last.
#[derive(Default)]
pub struct Record {
    samples: VecDeque<Item>,
    role_changes: VecDeque<Item>,
    /// A separate list, so that a recurring problem can't push a failover out of the record.
    problem_changes: VecDeque<Item>,
    /// The last state of each server.
    nodes: BTreeMap<String, NodeState>,
    /// The ids that the leader has named for servers that have never answered.
    ids: BTreeMap<String, u16>,
    /// The problems of the last sample. The next sample is compared with them.
    problems: Vec<Problem>,
}

#[derive(Clone, PartialEq, Eq)]
struct NodeState {
    /// Stays known while the node does not answer.
    node_id: Option<u16>,
    /// `None`: the node does not answer.
    role: Option<&'static str>,
    /// The node's term, if it is the leader.
    term: Option<u64>,
}

impl Record {
    /// Records the latest sample of `history`, and the roles and problems that have changed with it.
    pub fn add(&mut self, history: &History) {
        let Some(sample) = &history.last else { return };
        let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        let change = &history.change;
        let total = change.stages.as_ref().map(|stages| stages.total()).filter(|total| total.count > 0);
        let us = |ns: u64| ns as f64 / 1e3;
        let point = json!({
            "time_unix_ms": time,
            "events_per_s": change.events_per_s.round(),
            "bytes_per_s": change.bytes_per_s.round(),
            "p50_us": total.map(|total| us(total.p50_ns)),
            "p99_us": total.map(|total| us(total.p99_ns)),
        });
        // The first sample has nothing to compare with.
        if !history.rates.is_empty() {
            push(&mut self.samples, SAMPLES_MAX, time, point);
        }

        sample.rows.iter().for_each(|row| self.compare_node(time, row));

        // A node that does not answer is recorded as a change of its role, so its problems are left out.
        let answers =
            |problem: &&Problem| self.nodes.get(&problem.server).is_some_and(|node| node.role.is_some());
        let problems: Vec<Problem> = history.problems.iter().filter(answers).cloned().collect();
        // The first pass records the new problems. The second pass swaps the lists, and so records the solved problems.
        for (now, before, kind) in
            [(&problems, &self.problems, "problem"), (&self.problems, &problems, "solved")]
        {
            for problem in now.iter().filter(|problem| !before.iter().any(|other| is_same(problem, other))) {
                let mut change = problem.to_json();
                change["time_unix_ms"] = time.into();
                change["kind"] = kind.into();
                push(&mut self.problem_changes, CHANGES_MAX, time, change);
            }
        }
        self.problems = problems;
    }

    pub fn has_unknown_node(&self, rows: &[Row]) -> bool {
        rows.iter().any(|row| self.find_id(row).is_none())
    }

    fn find_id(&self, (server, answer): &Row) -> Option<u16> {
        let known = || self.nodes.get(server).and_then(|node| node.node_id).or(self.ids.get(server).copied());
        answer.as_ref().map_or_else(|_| known(), |status| Some(status.node_id))
    }

    /// Finds the ids of the servers that have never answered: by their addresses, or because only one member is left.
    pub fn identify(&mut self, rows: &[Row], members: &[Member]) {
        let unknown = Vec::from_iter(rows.iter().filter(|row| self.find_id(row).is_none()));
        let is_listed = |member: &Member| rows.iter().any(|row| self.find_id(row) == Some(member.node_id));
        let others = Vec::from_iter(members.iter().filter(|member| !is_listed(member)));
        for (server, _) in &unknown {
            let is_last = |member: &Member| unknown.len() == 1 && others.len() == 1 && !member.is_connected;
            let member =
                others.iter().find(|member| member.address.as_ref() == Some(server) || is_last(member));
            self.ids.extend(member.map(|member| (server.clone(), member.node_id)));
        }
    }

    /// Records a change if the state of this server differs from the last sample.
    fn compare_node(&mut self, time: u64, row @ (server, answer): &Row) {
        let old = self.nodes.get(server);
        let new = match answer {
            Ok(status) => {
                let role = role_of(status);
                let term = (role == "leader").then_some(status.term);
                NodeState { node_id: Some(status.node_id), role: Some(role), term }
            }
            Err(_) => NodeState { node_id: self.find_id(row), role: None, term: None },
        };
        if old == Some(&new) {
            return;
        }
        let change = json!({
            "time_unix_ms": time,
            "kind": "role",
            "server": server,
            "node_id": new.node_id,
            "role": new.role,
            "term": new.term,
            "error": answer.as_ref().err().map(ToString::to_string),
        });
        push(&mut self.role_changes, CHANGES_MAX, time, change);
        self.nodes.insert(server.clone(), new);
    }

    /// The samples and changes after `since`, a Unix time in milliseconds.
    pub fn to_json(&self, since: u64) -> Value {
        let after = |list: &VecDeque<Item>| {
            let start = list.partition_point(|item| item.time_unix_ms <= since);
            list.range(start..).map(|item| item.json.clone()).collect::<Vec<Value>>()
        };
        let mut changes = [after(&self.role_changes), after(&self.problem_changes)].concat();
        changes.sort_by_key(|change| change["time_unix_ms"].as_u64());
        json!({ "samples": after(&self.samples), "changes": changes })
    }
}

fn push(list: &mut VecDeque<Item>, limit: usize, time: u64, value: Value) {
    if list.len() >= limit {
        list.pop_front();
    }
    // The system's clock can go back.
    let time = list.back().map_or(time, |last| time.max(last.time_unix_ms));
    list.push_back(Item { time_unix_ms: time, json: value });
}

/// Compares two problems without their digits, because numbers such as the free space of a disk change all the time.
fn is_same(problem: &Problem, other: &Problem) -> bool {
    let words = |problem: &Problem| problem.note.replace(|c: char| c.is_ascii_digit(), "");
    problem.server == other.server && words(problem) == words(other)
}
