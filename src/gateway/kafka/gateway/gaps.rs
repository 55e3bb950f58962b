//! The offsets at which a partition has no record, although its topic has some.
//!
//! The reader of a quiet partition stays at an old offset. Once retention has deleted the other partitions' records after that offset, no
//! node can prove that the reader has missed nothing. The reader would get `OFFSET_OUT_OF_RANGE`, and most programs then skip records.
//! Its group would also seem to be behind for ever.
//!
//! So a gateway *scans* each topic with partitions, at the latest before retention reaches its events. It stores the largest gaps of each
//! partition in a table. Readers and the positions of groups pass these gaps.
//! A gap never becomes false, so an old row only proves less.
//!
//! Only `scan_topics` writes to the cluster.

use std::ops::Range;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tercet_client::{Cluster, Error, Read, ReadFrom, StartAt};
use tercet_core::entry::Passing;

use super::Gateway;
use super::account::{Account, Needs, Scans, TIMEOUT, unless_refused};
use super::created::{Created, has_no_conflict};
use super::facts::SETTINGS_AGE_MAX;
use super::known_ends::PartitionEnds;
use super::partitions::Router;
use crate::kafka::wire::{Code, PartitionId, Refusal};

/// Kafka allows no topic with this name, so Kafka clients don't see the table.
const TABLE: &str = "kafka/gaps";
/// The partitions of a row share this many gaps, besides the one after each partition's last record.
const GAPS_MAX: usize = 512;
/// Scans are at least as frequent as for a retention of this age.
const AGE_MS_MAX: u64 = 120_000;
/// After this time, a scan stores its result, and the next topic gets its turn.
const SCAN_MAX: Duration = Duration::from_secs(2);

/// The row of one topic.
#[derive(Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Gaps {
    /// The first offset that is not scanned.
    until: u64,
    partitions: Vec<PartitionGaps>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct PartitionGaps {
    /// The partition has no record from here up to `until`.
    quiet_from: u64,
    earlier: Vec<Range<u64>>,
}

impl PartitionGaps {
    /// The gap ends at `end`, and the next one begins at `next`.
    fn close(&mut self, end: u64, next: u64, gaps_max: usize) {
        let gap = std::mem::replace(&mut self.quiet_from, next)..end;
        let length = |gap: &Range<u64>| gap.end.saturating_sub(gap.start);
        if self.earlier.len() < gaps_max {
            self.earlier.extend((!gap.is_empty()).then_some(gap));
        } else if let Some(shortest) = self.earlier.iter_mut().min_by_key(|known| length(known))
            && length(shortest) < length(&gap)
        {
            *shortest = gap;
        }
    }
}

impl Gaps {
    /// Without the permission for the table, there are no gaps.
    pub fn read(account: &Account, topic: &str) -> Result<Self, Error> {
        let row =
            account.with_rights(topic, Needs::ReadOrPublish, |acting| Self::read_row(&acting.cluster, topic));
        Ok(unless_refused(row)?.map(|(gaps, _)| gaps).unwrap_or_default())
    }

    /// Also returns the row's version. The next scan replaces a row that is not valid.
    fn read_row(cluster: &Cluster, topic: &str) -> Result<(Self, Option<u64>), Error> {
        let row = cluster.table(TABLE)?.get(topic)?;
        let gaps = row.as_ref().and_then(|row| serde_json::from_slice(&row.value).ok());
        Ok((gaps.unwrap_or_default(), row.map(|row| row.offset)))
    }

    pub fn delete(cluster: &Cluster, topic: &str) -> Result<(), Error> {
        match Self::read_row(cluster, topic)? {
            (_, Some(_)) => cluster.table(TABLE)?.delete(topic).map(drop),
            (_, None) => Ok(()),
        }
    }

    /// The first offset from `offset` on at which the partition can have a record.
    pub fn skip(&self, index: i32, offset: u64) -> u64 {
        let Some(PartitionGaps { quiet_from, earlier }) = self.partitions.get(index as usize) else {
            return offset;
        };
        let mut all = earlier.iter().cloned().chain(std::iter::once(*quiet_from..self.until));
        all.find(|gap| gap.contains(&offset)).map_or(offset, |gap| gap.end)
    }

    pub fn to_ends(&self) -> PartitionEnds {
        PartitionEnds { until: self.until, ends: self.partitions.iter().map(|it| it.quiet_from).collect() }
    }

    /// Prepares a scan from `first` on. Readers need no gap that ends before `topic_start`.
    fn resume(&mut self, first: u64, created: &Created, topic_start: u64) {
        assert!(first >= self.until, "no event is scanned twice");
        let gaps_max = GAPS_MAX / created.partitions as usize;
        for partition in &mut self.partitions {
            // Retention has deleted events that no scan has seen.
            if first > self.until {
                partition.close(self.until, first, gaps_max);
            }
            partition.earlier.retain(|gap| gap.end >= topic_start);
        }
        for index in self.partitions.len() as i32..created.partitions {
            let quiet_from = if created.find_begin(index) >= first { 0 } else { first };
            self.partitions.push(PartitionGaps { quiet_from, earlier: Vec::new() });
        }
        self.until = first;
    }

    fn note_record(&mut self, index: i32, offset: u64) {
        let gaps_max = GAPS_MAX / self.partitions.len();
        // A partition that is added during the scan has no record before the scan's end.
        if let Some(partition) = self.partitions.get_mut(index as usize) {
            partition.close(offset, offset + 1, gaps_max);
        }
    }
}

/// Whether it is proven that the partition never had a record at these offsets.
pub fn is_gap(account: &Account, partition: &PartitionId, offsets: Range<u64>) -> Result<bool, Error> {
    let topic = &partition.topic;
    if account.ends.is_gap(topic, offsets.clone())? {
        return Ok(true);
    }
    let first = Gaps::read(account, topic)?.skip(partition.index, offsets.start);
    Ok(first > offsets.start && account.ends.is_gap(topic, first..offsets.end)?)
}

/// Whether a scan has seen that the topic has partitions.
pub fn has_partitions(account: &Account, topic: &str) -> bool {
    account.gateway_and_own().any(|acting| acting.scans.lock().topics.contains(topic))
}

pub fn has_any_partitions(account: &Account) -> bool {
    account.gateway_and_own().any(|acting| !acting.scans.lock().topics.is_empty())
}

pub fn check_may_store(account: &Account) -> Result<(), Refusal> {
    let is_allowed = account.of_gateway().unwrap_or(account).is_allowed(TABLE, Needs::Publish)?;
    let text =
        "partitions need the permission to publish to 'kafka/gaps'; change the clients file of the nodes";
    is_allowed.ok_or_else(|| Code::PolicyViolation.because(text))
}

/// Scans the topics of this gateway that have partitions, if that is due. Call this often.
pub fn scan_topics(gateway: &Gateway, account: &Account) -> Result<(), Error> {
    let Some(facts) = account.facts.get(SETTINGS_AGE_MAX) else { return Ok(()) };
    let age_ms = facts.retention_ms.unwrap_or(AGE_MS_MAX).min(AGE_MS_MAX);
    let is_due = |scans: &mut Scans| scans.until < scans.aged.first_recent(account, Some(age_ms));
    // An account that may read nothing has no readers.
    if unless_refused(account.ends.keep_recent(&[]))?.is_none() || !is_due(&mut account.scans.lock()) {
        return Ok(());
    }

    // The end comes first, so the list has each partition with a record before it.
    let end = account.ends.watermarks().log_end;
    let listed = unless_refused(account.created.list())?.unwrap_or_default();
    let valid = listed.into_iter().filter_map(|(topic, created)| Some((topic, created.ok()?)));
    let topics = Vec::from_iter(valid.filter(|(_, created)| created.partitions > 1));
    account.scans.lock().topics = topics.iter().map(|(topic, _)| topic.clone()).collect();
    let mut is_complete = true;
    for (topic, created) in topics.iter().filter(|(topic, _)| gateway.brokers.is_own(topic)) {
        if unless_refused(account.ends.check_readable(topic))?.is_some() {
            is_complete &= scan_topic(account, topic, created, end)?;
        }
    }
    if is_complete {
        account.scans.lock().until = end;
    }
    Ok(())
}

/// Returns whether the topic is scanned up to `end`.
fn scan_topic(account: &Account, topic: &str, created: &Created, end: u64) -> Result<bool, Error> {
    let cluster = &account.cluster;
    let (mut gaps, version) = Gaps::read_row(cluster, topic)?;
    let next = gaps.until.max(1);
    // The nodes can prove that the whole topic was quiet.
    let has_all = gaps.partitions.len() >= created.partitions as usize || version.is_none();
    if next >= end || (has_all && account.ends.skip_quiet(topic, next).is_some()) {
        return Ok(true);
    }

    let open = |first| {
        let from = ReadFrom::Passing(StartAt::Offset(first), Passing::LOSSES);
        cluster.open_read(&Read::new(&[topic], from)).map(|opened| (first, opened.subscriber))
    };
    let topic_start = account.ends.watermarks().start(topic);
    let (first, mut subscriber) = match open(next) {
        Err(Error::Trimmed { .. }) => open(topic_start.max(next)),
        Err(Error::EventsLost { skipped: Some(skipped), .. }) => open(skipped.end),
        opened => opened,
    }?;
    subscriber.end_before(end);
    gaps.resume(first, created, topic_start);

    let mut router = Router::default();
    let deadline = cluster.now() + SCAN_MAX;
    while cluster.now() < deadline
        && let Some(event) = subscriber.next(TIMEOUT)?
    {
        gaps.note_record(router.route(account, &event)?, event.offset);
    }
    gaps.until = subscriber.position().offset.min(end).max(first);
    let row = serde_json::to_vec(&gaps).expect("these are numbers");
    // After a conflict, the next call continues the other gateway's scan.
    let is_stored = has_no_conflict(cluster.table(TABLE)?.put_if(topic, row, version))?;
    Ok(is_stored && subscriber.has_ended())
}

#[cfg(test)]
mod tests {
    use tercet_core::base::prng::Prng;

    use super::{Created, GAPS_MAX, Gaps};

    fn created(partitions: i32) -> Created {
        Created::new([].into(), partitions)
    }

    #[test]
    fn quiet_partition_skips_to_its_next_record() {
        let mut gaps = Gaps::default();
        gaps.resume(1, &created(2), 1);
        (1..1000).for_each(|offset| gaps.note_record(i32::from(offset == 3 || offset == 700), offset));
        gaps.until = 1000;
        assert_eq!([1, 3, 4, 701, 1000].map(|offset| gaps.skip(1, offset)), [3, 3, 700, 1000, 1000]);
        assert_eq!([gaps.skip(0, 4), gaps.skip(2, 4)], [4, 4]);

        gaps.resume(2000, &created(3), 900);
        gaps.until = 3000;
        assert_eq!([4, 701, 1000, 2000].map(|offset| gaps.skip(1, offset)), [4, 1000, 1000, 3000]);
        assert_eq!([1500, 2000].map(|offset| gaps.skip(2, offset)), [1500, 3000]);
    }

    #[test]
    fn no_gap_has_a_record() {
        let mut prng = Prng::new(1);
        let mut gaps = Gaps::default();
        let partition_of =
            Vec::from_iter((0..5000).map(|_| (prng.below(100) * prng.below(100)).min(3) as i32));
        for first in (0..5000).step_by(500) {
            gaps.resume(first, &created(64), first / 2);
            (first..first + 500).for_each(|offset| gaps.note_record(partition_of[offset as usize], offset));
            gaps.until = first + 500;
            for (offset, index) in (0..gaps.until).flat_map(|offset| (0..4).map(move |index| (offset, index)))
            {
                assert!(!partition_of[offset as usize..gaps.skip(index, offset) as usize].contains(&index));
            }
            assert!(gaps.partitions.iter().all(|partition| partition.earlier.len() <= GAPS_MAX / 64));
        }
    }
}
