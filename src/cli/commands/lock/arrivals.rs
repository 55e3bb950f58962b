//! Tells a signal for the whole process group from a signal for one process.
//!
//! The command has the first kind already, and a second SIGTERM would end its cleanup. A signal doesn't say who else got it. But
//! `tercet lock` and the command's parent are both in that group, and the guard is not. So the guard waits for a moment, and compares.

use std::collections::BTreeMap;
use std::ffi::c_int;

use crate::base::clock::NS_PER_MS;

/// If a process reports later than this, the command gets the signal again.
const WAIT_NS: u64 = 50 * NS_PER_MS;

#[derive(Clone, Copy)]
pub enum Recipient {
    /// `tercet lock`.
    Holder,
    Parent,
    Guard,
}

/// The recent arrivals of one signal.
#[derive(Default)]
struct Counts {
    due_ns: u64,
    holder: usize,
    parent: usize,
    guard: usize,
}

#[derive(PartialEq, Eq, Debug)]
pub struct Sent {
    pub number: c_int,
    pub is_for_group: bool,
}

#[derive(Default)]
pub struct Arrivals(BTreeMap<c_int, Counts>);

impl Arrivals {
    pub fn note(&mut self, number: c_int, recipient: Recipient, now_ns: u64) {
        let counts = self.0.entry(number).or_insert(Counts { due_ns: now_ns + WAIT_NS, ..Counts::default() });
        match recipient {
            Recipient::Holder => counts.holder += 1,
            Recipient::Parent => counts.parent += 1,
            Recipient::Guard => counts.guard += 1,
        }
    }

    pub fn next_due_ns(&self) -> Option<u64> {
        self.0.values().map(|counts| counts.due_ns).min()
    }

    /// The signals whose wait is over, in the order of their arrival.
    pub fn take_due(&mut self, now_ns: u64) -> Vec<Sent> {
        let mut due = Vec::from_iter(self.0.iter().filter(|(_, counts)| counts.due_ns <= now_ns));
        due.sort_by_key(|(_, counts)| counts.due_ns);
        let mut sent = Vec::new();
        for (&number, &Counts { holder, parent, guard, .. }) in due {
            // `kill $(pidof tercet)` reaches all three, but not the command.
            let for_group = holder.min(parent).saturating_sub(guard);
            let all = holder.max(parent).max(guard);
            sent.extend((0..all).map(|place| Sent { number, is_for_group: place < for_group }));
        }
        self.0.retain(|_, counts| counts.due_ns > now_ns);
        sent
    }
}

#[cfg(test)]
mod tests {
    use super::Recipient::{Guard, Holder, Parent};
    use super::{Arrivals, WAIT_NS};

    #[test]
    fn each_signal_counts_once() {
        for (recipients, are_for_group) in [
            (&[Holder][..], &[false][..]),
            (&[Parent], &[false]),
            (&[Guard, Guard], &[false, false]),
            (&[Parent, Holder], &[true]),
            (&[Holder, Holder, Parent], &[true, false]),
            (&[Holder, Guard, Parent], &[false]),
        ] {
            let mut arrivals = Arrivals::default();
            recipients.iter().for_each(|recipient| arrivals.note(15, *recipient, 0));
            assert_eq!(arrivals.take_due(WAIT_NS - 1), []);
            assert_eq!(
                Vec::from_iter(arrivals.take_due(WAIT_NS).iter().map(|it| it.is_for_group)),
                are_for_group
            );
            assert_eq!(arrivals.next_due_ns(), None);
        }
    }
}
