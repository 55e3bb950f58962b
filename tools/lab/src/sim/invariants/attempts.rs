//! If a program was replaced while it was connected, it has not crashed, and its event has not failed.

use std::collections::BTreeMap;

use super::{End, Invariant};
use crate::sim::workload::FailureCounts;
use tercet::base::ids::{Epoch, NodeId, Term};

type Leader = (NodeId, Term);

#[derive(Default)]
pub(super) struct Attempts {
    /// Who has opened each epoch of a consumer, and the counts that its program got.
    opened: BTreeMap<(u16, Epoch), (Leader, FailureCounts)>,
    replaced: BTreeMap<(u16, Epoch), (Leader, FailureCounts)>,
}

impl Invariant for Attempts {
    fn name(&self) -> &'static str {
        "replaced programs have not failed"
    }

    fn note_attempts(&mut self, consumer: u16, epoch: Epoch, leader: Leader, counts: FailureCounts) {
        self.opened.insert((consumer, epoch), (leader, counts));
    }

    fn note_replaced(&mut self, consumer: u16, epoch: Epoch, leader: Leader, counts: FailureCounts) {
        self.replaced.insert((consumer, epoch), (leader, counts));
    }

    /// The log of the new disks may lack some epochs.
    fn note_restored(&mut self) {
        *self = Self::default();
    }

    /// Only now, because the replaced program may notice it first.
    fn finish(&mut self, _: &End) -> Result<(), String> {
        for ((consumer, epoch), (leader, most)) in &self.replaced {
            let next = self.opened.get(&(*consumer, Epoch(epoch.0 + 1)));
            let has_grown =
                |next: &FailureCounts| next.attempts > most.attempts || next.crashes > most.crashes;
            if let Some((_, counts)) = next.filter(|(by, counts)| by == leader && has_grown(counts)) {
                return Err(format!(
                    "{leader:?} reported {counts:?} of c{consumer}, but had replaced the connected program of {epoch:?}"
                ));
            }
        }
        Ok(())
    }
}
