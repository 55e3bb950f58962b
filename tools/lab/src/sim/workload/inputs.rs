//! The events that workers have to handle.

use std::collections::BTreeMap;

use super::partition_of_input;
use tercet::base::ids::Offset;
use tercet::entry::LogHistory;

/// The committed events, as far as all are known.
#[derive(Default)]
pub struct Inputs {
    /// The last event before which all are known.
    last_known: Offset,
    /// Whether each later event comes from a publisher.
    later: BTreeMap<Offset, bool>,
    /// The events of publishers: all of them under `None`, and those of each partition.
    partitions: BTreeMap<Option<usize>, Vec<Offset>>,
}

impl Inputs {
    pub fn add(&mut self, offset: Offset, is_input: bool, history: &LogHistory) {
        if offset > self.last_known {
            self.later.insert(offset, is_input);
        }
        while let Some((offset, is_input)) =
            self.later.remove_entry(&history.pass_jumps(self.last_known.next()))
        {
            self.last_known = offset;
            for partition in [None, Some(partition_of_input(offset))] {
                self.partitions.entry(partition).or_default().extend(is_input.then_some(offset));
            }
        }
    }

    /// The first event of a publisher from `position` on, in one partition or in all.
    #[must_use]
    pub fn next_of(&self, partition: Option<usize>, position: Offset) -> Option<Offset> {
        let inputs = self.partitions.get(&partition)?;
        inputs.get(inputs.partition_point(|input| *input < position)).copied()
    }
}
