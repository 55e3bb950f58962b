//! Compares the events of a load with their acknowledgements, for `tercet demo` and the tests in `tools/lab`.
//!
//! The comparison counts lost, duplicated, misplaced and damaged events. Each body is computed from its sequence number, so the load
//! need not keep the events that it has sent.

use tercet_core::base::prng::Prng;

/// Makes the body of an event from its sequence, so that every reader can check it.
pub fn make_body(sequence: u64, size: usize, out: &mut Vec<u8>) {
    out.resize(size, 0);
    Prng::new(sequence).fill(out);
}

/// Differences between the events on a node and the acknowledgements.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    /// Acknowledged events that are missing.
    pub lost: u64,
    pub doubled: u64,
    /// Events out of order, or not at their acknowledged offsets.
    pub misplaced: u64,
    /// Events with a wrong body, or that were never sent.
    pub damaged: u64,
}

impl Faults {
    #[must_use]
    pub const fn sum(&self) -> u64 {
        self.lost + self.doubled + self.misplaced + self.damaged
    }

    #[must_use]
    pub const fn plus(&self, other: &Self) -> Self {
        Self {
            lost: self.lost + other.lost,
            doubled: self.doubled + other.doubled,
            misplaced: self.misplaced + other.misplaced,
            damaged: self.damaged + other.damaged,
        }
    }
}

/// Compares the events of one producer with the acknowledgements, in the order in which a node delivers them.
pub struct Comparison<'a> {
    /// By sequence, from 1. `None`: not acknowledged. Zero: acknowledged, offset unknown.
    acknowledged: &'a [Option<u64>],
    /// How often the node has delivered each sequence, in the order of `acknowledged`.
    times_seen: Vec<u8>,
    /// The highest sequence so far.
    last_sequence: u64,
    size: usize,
    scratch: Vec<u8>,
    faults: Faults,
}

impl<'a> Comparison<'a> {
    /// `size` is the length of the bodies that [`make_body`] made.
    #[must_use]
    pub fn new(acknowledged: &'a [Option<u64>], size: usize) -> Self {
        let times_seen = vec![0; acknowledged.len()];
        Self {
            acknowledged,
            times_seen,
            last_sequence: 0,
            size,
            scratch: Vec::new(),
            faults: Faults::default(),
        }
    }

    /// Checks the producer's next event.
    pub fn check_event(&mut self, offset: u64, sequence: u64, body: &[u8]) {
        // Sequence 0 wraps to a place outside of the list, and so counts as never sent.
        let place = (sequence as usize).wrapping_sub(1);
        let Some(times) = self.times_seen.get_mut(place) else {
            self.faults.damaged += 1;
            return;
        };
        *times = times.saturating_add(1);
        if *times > 1 {
            self.faults.doubled += 1;
            return;
        }
        let elsewhere = self.acknowledged[place].is_some_and(|known| known != 0 && known != offset);
        if sequence < self.last_sequence || elsewhere {
            self.faults.misplaced += 1;
        }
        self.last_sequence = self.last_sequence.max(sequence);
        make_body(sequence, self.size, &mut self.scratch);
        if self.scratch != body {
            self.faults.damaged += 1;
        }
    }

    /// Counts the missing events and returns all differences.
    #[must_use]
    pub fn finish(mut self) -> Faults {
        let both = self.acknowledged.iter().zip(&self.times_seen);
        self.faults.lost = both.filter(|(known, times)| known.is_some() && **times == 0).count() as u64;
        self.faults
    }
}

#[cfg(test)]
mod tests {
    use super::{Comparison, Faults, make_body};

    /// Compares delivered events (sequence, offset) with the acknowledged offsets; zero means not acknowledged.
    fn compare(acknowledged: &[u64], seen: &[(u64, u64)]) -> Faults {
        let known: Vec<Option<u64>> =
            acknowledged.iter().map(|offset| (*offset > 0).then_some(*offset)).collect();
        let mut comparison = Comparison::new(&known, 16);
        for (sequence, offset) in seen {
            let mut body = Vec::new();
            make_body(*sequence, 16, &mut body);
            comparison.check_event(*offset, *sequence, &body);
        }
        comparison.finish()
    }

    #[test]
    fn comparison_distinguishes_kinds_of_errors() {
        let faults = |lost, doubled, misplaced, damaged| Faults { lost, doubled, misplaced, damaged };
        assert_eq!(compare(&[5, 6, 0], &[(1, 5), (2, 6), (3, 9)]), Faults::default());
        assert_eq!(compare(&[5, 6, 0], &[(1, 5), (2, 6)]), Faults::default());
        assert_eq!(compare(&[5, 6, 7], &[(1, 5), (3, 7)]), faults(1, 0, 0, 0));
        assert_eq!(compare(&[5, 6, 7], &[(1, 5), (2, 6), (2, 7), (3, 7)]), faults(0, 1, 0, 0));
        assert_eq!(compare(&[5, 0, 7], &[(1, 5), (3, 7), (2, 8)]), faults(0, 0, 1, 0));
        assert_eq!(compare(&[5, 6], &[(1, 5), (2, 7)]), faults(0, 0, 1, 0));
        assert_eq!(compare(&[5], &[(1, 5), (2, 6)]), faults(0, 0, 0, 1));
        assert_eq!(compare(&[5, 6], &[(2, 6), (1, 5)]), faults(0, 0, 1, 0));
        let known = [Some(1)];
        let mut other_body = Vec::new();
        make_body(2, 16, &mut other_body);
        let mut comparison = Comparison::new(&known, 16);
        comparison.check_event(1, 1, &other_body);
        assert_eq!(comparison.finish(), faults(0, 0, 0, 1));
    }
}
