//! The result of a simulation.

use std::collections::BTreeMap;
use std::fmt;

use super::faults::fault;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    pub invariant: &'static str,
    pub what: String,
}

impl Violation {
    #[must_use]
    pub fn new(invariant: &'static str, what: impl Into<String>) -> Self {
        Self { invariant, what: what.into() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.invariant, self.what)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Report {
    pub seed: u64,
    /// Hash of all events in order.
    pub trace_hash: u64,
    pub nodes: u16,
    /// "disk" or "memory".
    pub durability: &'static str,
    /// Events in the committed log at the end.
    pub events_committed: u64,
    /// Acknowledgements that clients received, with duplicates.
    pub acknowledgements: u64,
    /// Terms that had a leader.
    pub elections: u64,
    pub faults: BTreeMap<&'static str, u64>,
    pub rare: BTreeMap<&'static str, u64>,
    pub simulated_ns: u64,
    pub violation: Option<Violation>,
}

impl Report {
    /// Whether this fault or rare state has occurred.
    #[must_use]
    pub fn has_seen(&self, name: &str) -> bool {
        self.faults.get(name).max(self.rare.get(name)) > Some(&0)
    }

    /// Number of injected faults, without their consequences (lost frames, restarts).
    #[must_use]
    pub fn injected_fault_count(&self) -> u64 {
        fault::INJECTED.iter().filter_map(|name| self.faults.get(name)).sum()
    }
}
