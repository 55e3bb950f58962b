//! What a consumer can read before the log's start.
//!
//! A consumer's program reads through a plain subscription, which doesn't know the consumer. So the leader stores what the consumer
//! passes, and the program asks for that when it meets a missing event.
//!
//! To *pass* missing events means to skip them without an error.

use tercet_core::base::ids::Offset;
use tercet_core::entry::{NEVER, Passing, Span, partition_name, partitions_in};

use super::Retention;
use crate::stream::{ConsumerState, Producers};

/// The missing events that one subscription may skip for all these consumers. None of them reads the events before its own position.
fn join_passings(consumers: &[ConsumerState]) -> Passing {
    // A partition that is just being created has no position yet.
    let placed = consumers.iter().filter(|state| state.position > Offset::ZERO);
    let before = placed.map(|state| state.passing.before.max(state.position)).min();
    let passing = consumers.iter().filter(|state| !state.passing.is_none());
    let rules_index = passing.map(|state| state.passing.rules_index).min();
    before.zip(rules_index).map_or(Passing::NONE, |(before, rules_index)| Passing { before, rules_index })
}

pub struct Readers<'a> {
    retention: &'a Retention,
    producers: &'a Producers,
}

impl Retention {
    pub const fn readers<'a>(&'a self, producers: &'a Producers) -> Readers<'a> {
        Readers { retention: self, producers }
    }
}

impl<'a> Readers<'a> {
    /// The filter with which a consumer reads the archive. If none is stored, that is all topics. `None`: it reads only the log.
    pub fn find_filter(&self, consumer: &str) -> Option<&'a str> {
        let producers = self.producers;
        let known = producers.find(consumer).filter(|known| !known.is_service)?;
        Some(producers.filter_of(known.id).unwrap_or(""))
    }

    /// The first offset from this one on at which a consumer can read the archive without passing anything, or [`NEVER`].
    fn archive_start_for(&self, consumer: &str, offset: Offset) -> Offset {
        self.find_filter(consumer).map_or(NEVER, |filter| self.retention.rules().find_start(filter, offset))
    }

    pub fn is_archived_for(&self, consumer: &str, position: Offset) -> bool {
        self.archive_start_for(consumer, position) == position
    }

    /// The missing events that a consumer may skip. For a shared consumer, `partitions` selects the partitions, with one bit for each. If
    /// `consumer` names a plain consumer or a single partition, the mask is ignored, and can be 0.
    pub fn passing_of(&self, consumer: &str, partitions: u64) -> Passing {
        let find = |name: &str| self.producers.find(name)?.consumer;
        if let Some(state) = find(consumer) {
            return state.passing;
        }
        let names = partitions_in(partitions).map(|partition| partition_name(consumer, partition));
        join_passings(&Vec::from_iter(names.filter_map(|name| find(&name))))
    }

    /// How many events a consumer at this position can't read any more. Those that it passes don't count.
    pub fn count_deleted_unread(&self, consumer: &str, position: Offset) -> u64 {
        let log_start = self.retention.log_start().offset;
        if position >= log_start {
            return 0;
        }
        let passing = self.passing_of(consumer, 0);
        let filter = self.find_filter(consumer).unwrap_or("");
        let stop = self.retention.rules().passable_span(filter, position, passing).next;
        self.retention
            .history()
            .count_events(Span::new(stop, self.archive_start_for(consumer, stop).min(log_start)))
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::base::ids::LogIndex;

    use super::{ConsumerState, Offset, Passing, join_passings};

    #[test]
    fn subscription_passes_only_what_all_its_partitions_do() {
        let passing = |before, index| Passing { before: Offset(before), rules_index: LogIndex(index) };
        let at = |position, passing| ConsumerState {
            position: Offset(position),
            passing,
            ..ConsumerState::default()
        };
        assert_eq!(join_passings(&[at(5, Passing::NONE), at(9, Passing::NONE)]), Passing::NONE);
        assert_eq!(join_passings(&[at(5, passing(90, 7)), at(9, passing(80, 8))]), passing(80, 7));
        assert_eq!(join_passings(&[at(5, passing(90, 7)), at(40, Passing::NONE)]), passing(40, 7));
        assert_eq!(join_passings(&[at(5, passing(90, 7)), at(0, Passing::NONE)]), passing(90, 7));
    }
}
