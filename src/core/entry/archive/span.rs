//! Ranges of offsets, with intersection and difference. They describe which events an archive has or lacks.

use crate::base::ids::{COUNTER_MAX, Offset};
use crate::base::layout::layout;

/// No event has this offset or a later one.
pub const NEVER: Offset = Offset(COUNTER_MAX);

layout! {
    /// The events from `first` up to, but not including, `next`.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
    pub struct Span {
        /// The first event.
        pub first: Offset;
        /// The event after the last one.
        pub next: Offset;
    }
}

impl Span {
    pub const fn new(first: Offset, next: Offset) -> Self {
        Self { first, next }
    }

    pub const fn count(self) -> u64 {
        self.next.0.saturating_sub(self.first.0)
    }

    pub const fn is_empty(self) -> bool {
        self.count() == 0
    }

    pub fn contains(self, offset: Offset) -> bool {
        (self.first..self.next).contains(&offset)
    }

    /// The events that are in both.
    pub fn clip(self, other: Self) -> Self {
        Self::new(self.first.max(other.first), self.next.min(other.next))
    }

    /// The parts of this span that are in none of `others`, which must be ordered by their first events.
    pub fn without(self, others: impl IntoIterator<Item = Self>) -> Vec<Self> {
        let mut parts = Vec::new();
        let mut first = self.first;
        for other in others.into_iter().filter(|other| !other.is_empty()) {
            parts.push(Self::new(first, other.first.min(self.next)));
            parts.pop_if(|part| part.is_empty());
            first = first.max(other.next);
        }
        parts.extend(Some(Self::new(first, self.next)).filter(|rest| !rest.is_empty()));
        parts
    }
}
