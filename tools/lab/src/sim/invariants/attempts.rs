//! If a program was replaced while it was connected, the event that it had started hasn't failed.

use std::collections::BTreeMap;

use super::{End, Invariant};
use tercet::base::ids::{Epoch, NodeId, Term};

type Leader = (NodeId, Term);

#[derive(Default)]
pub(super) struct Attempts {
    /// Who has opened each epoch of a consumer, and the attempts that its program got.
    opened: BTreeMap<(u16, Epoch), (Leader, u32)>,
    replaced: BTreeMap<(u16, Epoch), (Leader, u32)>,
}

impl Invariant for Attempts {
    fn name(&self) -> &'static str {
        "replaced programs have not failed"
    }

    fn note_attempts(&mut self, consumer: u16, epoch: Epoch, leader: Leader, attempts: u32) {
        self.opened.insert((consumer, epoch), (leader, attempts));
    }

    fn note_replaced(&mut self, consumer: u16, epoch: Epoch, leader: Leader, attempts: u32) {
        self.replaced.insert((consumer, epoch), (leader, attempts));
    }

    /// The log of the new disks may lack some epochs.
    fn note_restored(&mut self) {
        *self = Self::default();
    }

    /// Only now, because the replaced program may notice it first.
    fn finish(&mut self, _: &End) -> Result<(), String> {
        for ((consumer, epoch), (leader, most)) in &self.replaced {
            let next = self.opened.get(&(*consumer, Epoch(epoch.0 + 1)));
            if let Some((_, attempts)) =
                next.filter(|(by, attempts)| by == leader && *attempts >= (*most).max(1))
            {
                return Err(format!(
                    "{leader:?} reported {attempts} attempts of c{consumer}, but had replaced the connected program of {epoch:?}"
                ));
            }
        }
        Ok(())
    }
}
