//! The state in which each search begins.

use tercet::base::ids::{LogIndex, Term};
use tercet::raft::{HardState, TermRuns};

use super::bounds::Bounds;
use super::cluster::State;
use super::history::History;
use super::node::{Disk, Node};

impl Bounds {
    /// The initial state: all nodes have just started, and each log has only the entry of `format`.
    pub fn initial_state(&self) -> State {
        let count = usize::from(self.voters + self.learners);
        let disk = Disk {
            hard: HardState { term: Term(1), ..HardState::default() },
            log: TermRuns::from_terms(&[Term(1)]),
            hint: LogIndex(1),
            watermark: LogIndex(1),
        };
        let history = History::after_format();
        let mut nodes: Vec<Node> =
            (0..count).map(|place| Node::started(self, place, disk.clone(), &history)).collect();
        // Discard the requests for timers.
        for node in &mut nodes {
            node.raft.ready();
        }
        State::new(self, nodes, history)
    }
}
