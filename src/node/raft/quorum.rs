//! Quorums. A quorum is a majority, so any two quorums share a voter.
//!
//! This file only computes. A recovering node uses [`blocking_others`] to decide how many voters must answer (`unconfirmed_tail.rs`).

use tercet_core::base::limits::NODES_MAX;

pub fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// Size of a blocking set: the smallest number of other voters that share a node with every quorum that contains this
/// node. Such a quorum has `majority - 1` of the other `voters - 1`, which leaves `voters - majority` outside.
pub fn blocking_others(voters: usize) -> usize {
    voters - majority(voters) + 1
}

/// One number for each voter, such as its stable index. It needs no allocation.
pub(super) struct Values {
    values: [u64; NODES_MAX],
    count: usize,
}

impl Values {
    pub(super) fn new() -> Self {
        Self { values: [0; NODES_MAX], count: 0 }
    }

    pub(super) fn push(&mut self, value: u64) {
        self.values[self.count] = value;
        self.count += 1;
    }

    /// The highest value that a majority has reached or passed.
    pub(super) fn reached_by_majority(&mut self) -> u64 {
        if self.count == 0 {
            return 0;
        }
        let values = &mut self.values[..self.count];
        values.sort_unstable();
        values[values.len() - majority(values.len())]
    }
}

#[cfg(test)]
mod tests {
    use super::{Values, blocking_others, majority};

    #[test]
    fn majority_of_one_to_seven_voters() {
        let got: Vec<usize> = (1..=7).map(majority).collect();
        assert_eq!(got, [1, 2, 2, 3, 3, 4, 4]);
    }

    #[test]
    fn blocking_set_meets_every_quorum() {
        for voters in 1..=7usize {
            // Voter 0 is this node.
            let size = blocking_others(voters);
            for quorum in (0u32..1 << voters).filter(|q| q & 1 == 1) {
                if (quorum.count_ones() as usize) < majority(voters) {
                    continue;
                }
                for others in (0u32..1 << voters).filter(|s| s & 1 == 0) {
                    if others.count_ones() as usize == size {
                        assert_ne!(others & quorum, 0, "{voters} voters, {others:b} misses {quorum:b}");
                    }
                }
            }
        }
    }

    #[test]
    fn reached_value_needs_a_majority() {
        for (values, want) in [
            (&[5][..], 5),
            (&[5, 3], 3),
            (&[9, 1, 4], 4),
            (&[9, 8, 1, 2], 2),
            (&[1, 2, 3, 4, 5], 3),
            (&[7, 7, 7, 7, 0, 0, 0], 7),
        ] {
            let mut all = Values::new();
            values.iter().for_each(|&v| all.push(v));
            assert_eq!(all.reached_by_majority(), want, "{values:?}");
        }
    }
}
