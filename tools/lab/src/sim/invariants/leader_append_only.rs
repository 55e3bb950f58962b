//! A leader only appends to its log; it never overwrites or deletes entries (Raft paper, figure 3). Retention may
//! delete entries from the start of the log.

use std::collections::BTreeMap;

use super::{Invariant, View};
use tercet::base::ids::{EntryId, NodeId, Term};
use tercet::raft::Role;

#[derive(Default)]
pub(super) struct LeaderAppendOnly {
    /// Term, start, last entry and truncations of each leader when it was last seen.
    leaders: BTreeMap<NodeId, (Term, u64, EntryId, u64)>,
}

impl Invariant for LeaderAppendOnly {
    fn name(&self) -> &'static str {
        "leader append-only"
    }

    fn observe(&mut self, view: &View<'_>) -> Result<(), String> {
        if view.raft.role() != Role::Leader {
            self.leaders.remove(&view.node);
            return Ok(());
        }
        let term = view.raft.term();
        let last = view.raft.last_id();
        let cuts = view.raft.log_generation();
        let before = self.leaders.insert(view.node, (term, view.start_count, last, cuts));
        let Some((led, start_count, end, cuts_before)) = before else { return Ok(()) };
        if (led, start_count) != (term, view.start_count) {
            return Ok(());
        }
        if cuts != cuts_before || !view.raft.log().contains(end) || last < end {
            return Err(format!(
                "leader {} of term {term} had {end} as its last entry, and now has {last}",
                view.node
            ));
        }
        Ok(())
    }
}
