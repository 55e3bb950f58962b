//! Where each partition ends: after its last record, and at least at the topic's start.
//!
//! The end of the topic would be cheaper. But many programs read until they have the record before the end offset, and they would wait for
//! ever at a quiet partition.
//!
//! Nodes count only topics, so the gateway searches backward from the topic's end. The search stops where an earlier search or the stored
//! gaps (`gaps.rs`) already have the answer. This file writes nothing to the cluster.

use std::sync::Arc;

use tercet_client::Error;

use super::account::{Account, TIMEOUT, unless_refused};
use super::gaps::Gaps;
use super::known_ends::PartitionEnds;
use super::partitions::Router;

/// The last record is usually near the topic's end, so the search begins with this many offsets.
const FIRST_STEP: u64 = 1024;
const STEP_FACTOR: u64 = 8;

impl Account {
    /// The offset after the partition's last record. It is as recent as the high watermarks.
    pub fn find_partition_end(&self, topic: &str, index: i32) -> Result<u64, Error> {
        let topic_end = self.ends.watermarks().end(topic);
        let end = self.find_all_ends(topic)?.map_or(topic_end, |ends| ends.get(index));
        Ok(end.max(self.ends.watermarks().start(topic)).max(1))
    }

    /// An end for a reader that has got the records before `offset`. It equals `offset` only if no record follows.
    pub fn find_end_from(&self, topic: &str, index: i32, offset: u64) -> Result<u64, Error> {
        match self.known_ends.get(topic).map(|ends| ends.get(index)).filter(|end| *end > offset) {
            Some(end) => Ok(end),
            None => self.find_partition_end(topic, index).map(|end| end.max(offset)),
        }
    }

    /// Where a reader at `offset` continues. At the end of a quiet partition, it needn't search the records of the others again.
    pub fn skip_other_partitions(&self, topic: &str, index: i32, offset: u64) -> Result<u64, Error> {
        let ends = self.find_all_ends(topic)?;
        let start = self.ends.watermarks().start(topic);
        let quiet = ends.filter(|ends| offset >= ends.get(index).max(start));
        Ok(quiet.map_or(offset, |ends| ends.until.max(offset)))
    }

    /// `None`: the topic has one partition.
    fn find_all_ends(&self, topic: &str) -> Result<Option<Arc<PartitionEnds>>, Error> {
        let topic_end = self.ends.watermarks().end(topic);
        let known = self.known_ends.get(topic);
        if known.as_ref().is_some_and(|known| known.until >= topic_end) {
            return Ok(known);
        }
        // The count is read after the end, so it includes each partition with a record before that end.
        let count = unless_refused(self.read_created(topic))?.flatten().map_or(1, |it| it.partitions);
        if count == 1 {
            return Ok(None);
        }

        let mut ends = Gaps::read(self, topic)?.to_ends();
        known.inspect(|known| ends.join(known));
        let mut open = Vec::from_iter(0..count);
        let mut before = topic_end;
        let mut step = FIRST_STEP;
        while !open.is_empty() {
            let lowest = ends.until.max(self.ends.watermarks().start(topic)).max(1);
            if before <= lowest {
                break;
            }
            let first = before.saturating_sub(step).max(lowest);
            let searched = self.search_ends(topic, &open, first, before, &mut ends);
            if matches!(searched, Err(Error::Trimmed { .. })) {
                self.ends.update(&[topic])?;
                if self.ends.watermarks().start(topic) > first {
                    continue;
                }
            }
            searched?;
            open.retain(|index| ends.get(*index) <= first);
            before = first;
            step = step.saturating_mul(STEP_FACTOR);
        }
        ends.until = ends.until.max(topic_end);
        Ok(Some(self.known_ends.set(topic, ends)))
    }

    /// Raises `ends` by the records of these partitions from `first` to before `before`.
    fn search_ends(
        &self,
        topic: &str,
        indexes: &[i32],
        first: u64,
        before: u64,
        ends: &mut PartitionEnds,
    ) -> Result<(), Error> {
        let read = |ends: &mut PartitionEnds| {
            let mut subscriber = self.subscribe_to_partitions(topic, indexes, first)?;
            subscriber.end_before(before);
            let mut router = Router::default();
            while !subscriber.has_ended() {
                let position = subscriber.position();
                if let Some(event) = subscriber.next(TIMEOUT)? {
                    ends.raise(router.route(self, &event)?, event.offset + 1);
                } else if subscriber.position() == position && !subscriber.has_ended() {
                    return Err(Error::no_progress(1, TIMEOUT));
                }
            }
            Ok(())
        };
        match read(ends) {
            // The offsets of a jump have no events.
            Err(Error::EventsLost { skipped: Some(skipped), .. }) if skipped.end >= before => Ok(()),
            Err(Error::EventsLost { skipped: Some(skipped), .. }) if skipped.end > first => {
                self.search_ends(topic, indexes, skipped.end, before, ends)
            }
            searched => searched,
        }
    }
}
