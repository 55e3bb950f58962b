//! Converts sequences to the numbers of lines. They differ by the first sequence, and by the skipped lines, which get no sequence.

/// Consecutive lines that were skipped.
#[derive(Clone, Debug)]
struct SkippedLines {
    /// The sequence of the line after them.
    next_sequence: u64,
    /// The number of all skipped lines up to there.
    total: u64,
}

#[derive(Clone, Debug)]
pub struct LineNumbers {
    pub first_sequence: u64,
    skipped: Vec<SkippedLines>,
}

impl LineNumbers {
    pub(super) const fn new(first_sequence: u64) -> Self {
        Self { first_sequence, skipped: Vec::new() }
    }

    /// `sequence` is that of the next line that is sent.
    pub(super) fn record_skipped(&mut self, sequence: u64) {
        let count = self.skipped.last().map_or(0, |skipped| skipped.total);
        self.skipped.pop_if(|skipped| skipped.next_sequence == sequence);
        self.skipped.push(SkippedLines { next_sequence: sequence, total: count + 1 });
    }

    /// The number in the input of the line with this sequence, from 1.
    pub fn of_sequence(&self, sequence: u64) -> u64 {
        let before =
            &self.skipped[..self.skipped.partition_point(|skipped| skipped.next_sequence <= sequence)];
        sequence + 1 - self.first_sequence + before.last().map_or(0, |skipped| skipped.total)
    }

    /// The number of the line that follows this many events.
    pub fn after_events(&self, count: u64) -> u64 {
        self.of_sequence(self.first_sequence + count)
    }
}

/// Lists ascending numbers. If an option has changed, thousands of lines can differ, so consecutive numbers become a range.
pub fn list_numbers(numbers: &[u64]) -> String {
    let ranges = numbers.chunk_by(|number, next| number + 1 == *next).map(|range| match range {
        [first, .., last] => format!("{first} to {last}"),
        _ => range[0].to_string(),
    });
    Vec::from_iter(ranges).join(", ")
}

#[cfg(test)]
mod tests {
    #[test]
    fn consecutive_numbers_become_a_range() {
        assert_eq!(super::list_numbers(&[2, 4, 5, 6, 9, 10, 12]), "2, 4 to 6, 9 to 10, 12");
    }
}
