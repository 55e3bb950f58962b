//! Tells a signal for the whole process group from a signal for one process.
//!
//! The guard is the process that passes the signals of `tercet lock` on to the user's command. A signal for the group has reached the
//! command already. If the guard passed it on, the second SIGTERM would end the command's cleanup.
//!
//! A signal doesn't say who else got it. But `tercet lock` and the command's parent are both in that group, and the guard is not.
//! So the guard queues each signal for a moment, and compares the recipients. This file has that queue, and sends no signals.

use std::collections::VecDeque;
use std::ffi::c_int;

use tercet_core::base::clock::NS_PER_MS;

/// How long a signal waits for further recipients, because a sender needs time to signal several processes.
pub const WAIT_NS: u64 = 50 * NS_PER_MS;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Recipient {
    /// `tercet lock`.
    Holder,
    /// The command's parent, which only waits and reports its signals (`spawn.rs`).
    Parent,
    Guard,
    /// The whole group, because the signal comes from the keyboard.
    Group,
}

/// One signal, and the processes that have reported it so far.
struct Arrival {
    number: c_int,
    /// The boot time at which the wait for further recipients ends.
    due_ns: u64,
    recipients: Vec<Recipient>,
}

/// A signal whose wait is over, and the conclusion about its target.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sent {
    pub number: c_int,
    pub is_for_group: bool,
    /// The signal comes from the keyboard. Otherwise `is_for_group` is a guess: the sender may have signalled just the two processes.
    pub is_typed: bool,
}

/// The signals that wait for reports of further recipients, the oldest first.
#[derive(Default)]
pub struct Arrivals {
    waiting: VecDeque<Arrival>,
}

impl Arrivals {
    /// Adds the recipient to a waiting signal with this number. A second report of the same recipient is a new signal.
    pub fn note(&mut self, number: c_int, recipient: Recipient, now_ns: u64) {
        match self.waiting.iter_mut().find(|it| it.number == number && !it.recipients.contains(&recipient)) {
            Some(same) => same.recipients.push(recipient),
            None => self.waiting.push_back(Arrival {
                number,
                due_ns: now_ns + WAIT_NS,
                recipients: vec![recipient],
            }),
        }
    }

    pub fn next_due_ns(&self) -> Option<u64> {
        self.waiting.front().map(|first| first.due_ns)
    }

    /// Removes the oldest signal if its wait is over. A signal with only one recipient waits longer while `have_reported` returns false,
    /// because a busy process may still report it.
    pub fn take_due(&mut self, now_ns: u64, have_reported: impl FnOnce() -> bool) -> Option<Sent> {
        let first = self.waiting.front_mut().filter(|first| first.due_ns <= now_ns)?;
        if first.recipients.len() == 1 && !have_reported() {
            first.due_ns = now_ns + WAIT_NS / 10;
            return None;
        }
        let Arrival { number, recipients, .. } = self.waiting.pop_front()?;
        let is_typed = recipients.contains(&Recipient::Group);
        // A signal for the group reaches the holder and the parent. `kill $(pidof tercet)` reaches the guard too, but not the command.
        let is_for_group = is_typed || (recipients.len() == 2 && !recipients.contains(&Recipient::Guard));
        if is_for_group && number < libc::SIGRTMIN() {
            // `timeout` signals both its child and its group, so the second copy is dropped. For real-time signals, each copy matters.
            let is_copy = |later: &Arrival| later.number == number && later.recipients == [Recipient::Holder];
            if let Some(place) = self.waiting.iter().position(is_copy) {
                self.waiting.remove(place);
            }
        }
        Some(Sent { number, is_for_group, is_typed })
    }
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;

    use libc::{SIGTERM, SIGUSR1, SIGUSR2};

    use super::Recipient::{Group, Guard, Holder, Parent};
    use super::{Arrivals, WAIT_NS};

    #[test]
    fn each_signal_counts_once() {
        for (recipients, are_for_group) in [
            (&[Holder][..], &[false][..]),
            (&[Parent], &[false]),
            (&[Parent, Holder, Parent, Holder], &[true, true]),
            (&[Group, Holder], &[true]),
            (&[Guard, Guard], &[false, false]),
            (&[Parent, Holder], &[true]),
            (&[Holder, Holder, Parent], &[true]),
            (&[Holder, Guard, Parent], &[false]),
        ] {
            let mut arrivals = Arrivals::default();
            recipients.iter().for_each(|recipient| arrivals.note(SIGTERM, *recipient, 0));
            assert_eq!(arrivals.take_due(WAIT_NS - 1, || true), None);
            let sent = from_fn(|| arrivals.take_due(WAIT_NS, || true));
            assert_eq!(Vec::from_iter(sent.map(|it| it.is_for_group)), are_for_group);
        }
    }

    #[test]
    fn signal_waits_for_a_stalled_process() {
        let mut arrivals = Arrivals::default();
        arrivals.note(SIGTERM, Parent, 0);
        assert_eq!(arrivals.take_due(WAIT_NS, || false), None);
        arrivals.note(SIGTERM, Holder, 9 * WAIT_NS);
        assert!(arrivals.take_due(9 * WAIT_NS, || true).unwrap().is_for_group);
    }

    #[test]
    fn signals_keep_their_order_and_distance() {
        let mut arrivals = Arrivals::default();
        let signals = [(0, SIGUSR1), (10, SIGUSR2), (20, SIGUSR1)];
        for (time_ns, number) in signals {
            arrivals.note(number, Holder, time_ns);
        }
        for (time_ns, number) in signals {
            let sent = from_fn(|| arrivals.take_due(time_ns + WAIT_NS, || true));
            assert_eq!(Vec::from_iter(sent.map(|it| it.number)), [number]);
        }
    }
}
