//! What operators ask for.

use std::time::Duration;

use pyo3::prelude::*;
use pyo3::types::PyType;

use crate::pickle::{Reduced, reduce};

/// A consumer that the cluster knows, and how far it is behind.
#[pyclass(frozen, get_all, module = "tercet")]
pub struct ConsumerStatus {
    /// Its name.
    name: String,
    /// The offset of the first event that isn't done. `None`: it has never stored one.
    position: Option<u64>,
    /// Number of events from there to the end of the log, whatever their topics.
    events_behind: u64,
    /// Time since the event at `position` was written. `None`: that event can't be read.
    time_behind: Option<Duration>,
    /// Time since the oldest event of its own topics was written that it still has to handle. Zero: no event
    /// waits. `None`: not known.
    time_waiting: Option<Duration>,
    /// The failed attempts at the event at `position`.
    attempts: u32,
    /// It is a shared consumer. Then each value is that of its worst partition.
    is_shared: bool,
}

type ConsumerStatusFields = (String, Option<u64>, u64, Option<Duration>, Option<Duration>, u32, bool);

#[pymethods]
impl ConsumerStatus {
    fn __reduce__<'py>(&self, py: Python<'py>) -> Reduced<'py, ConsumerStatusFields> {
        reduce::<Self, _>(
            py,
            (
                self.name.clone(),
                self.position,
                self.events_behind,
                self.time_behind,
                self.time_waiting,
                self.attempts,
                self.is_shared,
            ),
        )
    }

    #[classmethod]
    fn _restore(_class: &Bound<'_, PyType>, fields: ConsumerStatusFields) -> Self {
        let (name, position, events_behind, time_behind, time_waiting, attempts, is_shared) = fields;
        Self { name, position, events_behind, time_behind, time_waiting, attempts, is_shared }
    }

    fn __repr__(&self) -> String {
        let Self { name, events_behind, .. } = self;
        format!("ConsumerStatus(name='{name}', events_behind={events_behind})")
    }
}

impl From<client::ConsumerStatus> for ConsumerStatus {
    fn from(status: client::ConsumerStatus) -> Self {
        let client::ConsumerStatus {
            name,
            position,
            events_behind,
            time_behind,
            time_waiting,
            attempts,
            is_shared,
            ..
        } = status;
        Self { name, position, events_behind, time_behind, time_waiting, attempts, is_shared }
    }
}

/// A node's report of itself and the cluster.
#[pyclass(frozen, get_all, module = "tercet")]
pub struct NodeStatus {
    /// The node.
    node_id: u16,
    /// One of "leader", "follower", "candidate" and "learner".
    role: String,
    /// The leader that it knows.
    leader_id: Option<u16>,
    /// Its term.
    term: u64,
    /// Index of the last entry that it knows to be committed.
    commit_index: u64,
    /// Newest committed event.
    last_offset: Option<u64>,
}

type NodeStatusFields = (u16, String, Option<u16>, u64, u64, Option<u64>);

#[pymethods]
impl NodeStatus {
    fn __reduce__<'py>(&self, py: Python<'py>) -> Reduced<'py, NodeStatusFields> {
        reduce::<Self, _>(
            py,
            (self.node_id, self.role.clone(), self.leader_id, self.term, self.commit_index, self.last_offset),
        )
    }

    #[classmethod]
    fn _restore(_class: &Bound<'_, PyType>, fields: NodeStatusFields) -> Self {
        let (node_id, role, leader_id, term, commit_index, last_offset) = fields;
        Self { node_id, role, leader_id, term, commit_index, last_offset }
    }

    fn __repr__(&self) -> String {
        let Self { node_id, role, commit_index, .. } = self;
        format!("NodeStatus(node_id={node_id}, role='{role}', commit_index={commit_index})")
    }
}

impl From<client::NodeStatus> for NodeStatus {
    fn from(status: client::NodeStatus) -> Self {
        Self {
            node_id: status.node_id,
            role: status.role.as_str().to_owned(),
            leader_id: status.leader_id,
            term: status.term,
            commit_index: status.commit_index,
            last_offset: status.last_offset,
        }
    }
}
