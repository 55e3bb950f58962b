//! The events that workers have to handle.

use std::collections::BTreeMap;

use super::partition_of_input;
use tercet::base::ids::Offset;

/// The committed events, as far as all are known.
#[derive(Default)]
pub struct Inputs {
    /// Whether each event comes from a publisher. The first one has offset 1.
    is_input: Vec<Option<bool>>,
    /// All events before it are known.
    known_to: usize,
    /// The events of publishers, by partition.
    partitions: BTreeMap<usize, Vec<Offset>>,
}

impl Inputs {
    pub fn add(&mut self, offset: Offset, is_input: bool) {
        let place = offset.0 as usize - 1;
        if self.is_input.len() <= place {
            self.is_input.resize(place + 1, None);
        }
        self.is_input[place] = Some(is_input);
        while let Some(&Some(is_input)) = self.is_input.get(self.known_to) {
            self.known_to += 1;
            let offset = Offset(self.known_to as u64);
            self.partitions.entry(partition_of_input(offset)).or_default().extend(is_input.then_some(offset));
        }
    }

    /// Like [`next`](Self::next), for one partition or all.
    #[must_use]
    pub fn next_of(&self, partition: Option<usize>, position: Offset) -> Option<Offset> {
        let Some(partition) = partition else { return self.next(position) };
        let inputs = self.partitions.get(&partition)?;
        inputs.get(inputs.partition_point(|input| *input < position)).copied()
    }

    /// The first event of a publisher from `position` on.
    fn next(&self, position: Offset) -> Option<Offset> {
        let known = self.is_input.get(position.0 as usize - 1..self.known_to)?;
        let place = known.iter().position(|is_input| *is_input == Some(true))?;
        Some(position.plus(place as u64))
    }
}
