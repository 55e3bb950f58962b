//! The committed offsets of a group are the positions of the consumers `kafka/GROUP/TOPIC`, with `:n` for a partition above 0.
//!
//! If a group is at the end of a topic, its position moves on with the log. Otherwise a *quiet* topic, which gets no new events,
//! would hold retention back.
//!
//! So a position can be ahead of the committed offset, and a commit below the position is not always a step back. `Positions`
//! remembers both numbers, and resets a consumer only if the topic may have events in between.
//!
//! An operator or another gateway can change a position too. The gateway opens each consumer first, so its next change notices
//! that.
//!
//! `coordinator.rs` keeps the `Positions` of each group under a lock. `open`, `commit`, `advance_quiet` and `delete` write to the cluster
//! through the `PositionStore`. Other methods change only memory.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::sync::Arc;

use tercet_client::{ConsumerStatus, Error, OpenedConsumer, PositionChange, PositionStore};

use super::account::Account;
use super::deletions::Deletions;
use super::ends::Ends;
use super::gaps::is_gap;
use super::warnings::bad_answer;
use crate::kafka::wire::{Code, PartitionId};

/// Longest name of a consumer.
const NAME_BYTES_MAX: usize = 243;
const MISSING_MAX: usize = 100_000;

/// A group's id within one account. Logins with different certificates have different groups, even with the same id.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct GroupName {
    id: String,
    /// The beginning of the names of its consumers.
    prefix: String,
}

impl GroupName {
    /// Percent-encodes spaces, control characters, `*` and `%` for the names of the consumers. `of_consumer` reverses the encoding.
    pub fn new(account_prefix: &str, id: &str) -> Result<Self, Code> {
        let mut prefix = account_prefix.to_owned();
        for character in id.chars() {
            if character.is_whitespace() || character.is_control() || matches!(character, '*' | '%') {
                for byte in character.encode_utf8(&mut [0; 4]).bytes() {
                    let _ = write!(prefix, "%{byte:02X}");
                }
            } else {
                prefix.push(character);
            }
        }
        prefix.push('/');
        let is_valid = !id.is_empty() && prefix.len() < NAME_BYTES_MAX;
        is_valid.then(|| Self { id: id.to_owned(), prefix }).ok_or(Code::InvalidGroupId)
    }

    /// The group to which a consumer belongs.
    pub fn of_consumer(account_prefix: &str, consumer: &str) -> Option<Self> {
        let (escaped, _) = consumer.strip_prefix(account_prefix)?.rsplit_once('/')?;
        let mut parts = escaped.split('%');
        let mut id = parts.next()?.as_bytes().to_vec();
        for part in parts {
            let (digits, rest) = part.split_at_checked(2)?;
            id.push(u8::from_str_radix(digits, 16).ok()?);
            id.extend_from_slice(rest.as_bytes());
        }
        Self::new(account_prefix, str::from_utf8(&id).ok()?)
            .ok()
            .filter(|name| name.partition_of(consumer).is_some())
    }

    /// The group id as Kafka clients send it, without escapes.
    pub fn id(&self) -> &str {
        &self.id
    }

    pub fn belongs_to(&self, account: &Account) -> bool {
        Self::new(&account.prefix, &self.id).as_ref() == Ok(self)
    }

    pub fn consumer(&self, partition: &PartitionId) -> Result<String, Code> {
        Some(self.consumer_of(partition))
            .filter(|name| name.len() <= NAME_BYTES_MAX)
            .ok_or(Code::InvalidGroupId)
    }

    pub fn partition_of(&self, consumer: &str) -> Option<PartitionId> {
        PartitionId::of_name(consumer.strip_prefix(&self.prefix)?)
    }

    fn consumer_of(&self, partition: &PartitionId) -> String {
        format!("{}{}", self.prefix, partition.name())
    }

    /// The group's consumers.
    pub fn list(&self, store: &mut PositionStore) -> Result<BTreeMap<PartitionId, ConsumerStatus>, Error> {
        let all = store.list(&self.prefix)?.into_iter();
        Ok(all.filter_map(|consumer| Some((self.partition_of(&consumer.name)?, consumer))).collect())
    }
}

#[derive(Clone, Copy)]
struct Stored {
    /// The consumer after this gateway's last change. The position 0 means that the group has no offset yet.
    consumer: OpenedConsumer,
    /// The offset that the group has committed or received. The topic has no event from this offset up to the position.
    committed: u64,
}

/// A change of the position in one partition.
struct Change<'a> {
    partition: &'a PartitionId,
    request: PositionChange,
    /// The committed offset afterwards. `None`: it equals the position.
    committed: Option<u64>,
}

/// The consumers of a group that this gateway has opened. `open`, `commit` and `advance_quiet` return false if another program has
/// opened, reset or deleted one of these consumers.
#[derive(Default)]
pub struct Positions {
    opened: BTreeMap<PartitionId, Stored>,
    /// The members were notified that these partitions have no offset. If a position exists all the same, another gateway has stored
    /// it.
    missing: BTreeSet<PartitionId>,
    /// The deletions of topics that `forget_deleted` has already applied.
    deletions: Arc<Deletions>,
}

impl Positions {
    pub fn topics(&self) -> Vec<&str> {
        self.opened.keys().map(|partition| &*partition.topic).collect()
    }

    /// Forgets the positions that were deleted with their topics. That needs no rebalance: the members continue in the new topic.
    pub fn forget_deleted(&mut self, ends: &Ends) {
        let known = std::mem::replace(&mut self.deletions, Arc::clone(&ends.watermarks().deletions));
        self.opened.retain(|PartitionId { topic, .. }, stored| {
            let new = self.deletions.find(topic).filter(|deletion| Some(*deletion) != known.find(topic));
            new.is_none_or(|deletion| stored.consumer.position() > deletion.offset)
        });
    }

    /// Whether `status` shows no change by another program.
    pub fn is_current(&self, partition: &PartitionId, status: Option<&ConsumerStatus>) -> bool {
        match self.opened.get(partition) {
            Some(stored) => status.is_some_and(|status| stored.consumer.is_current(status)),
            None => !self.missing.contains(partition) || status.is_none_or(|it| it.position.is_none()),
        }
    }

    /// Returns the offset at which the members continue, and notes that they have received it.
    pub fn report_offset(&mut self, partition: &PartitionId, end: u64) -> Option<u64> {
        if !self.opened.contains_key(partition) && self.missing.len() < MISSING_MAX {
            self.missing.insert(partition.clone());
        }
        let stored = self.opened.get_mut(partition).filter(|stored| stored.consumer.position() > 0)?;
        let offset = stored.consumer.position().min(end);
        // The members may commit this offset again, which must not count as a step back.
        stored.committed = stored.committed.min(offset);
        Some(offset)
    }

    /// Opens the consumers that are not open yet. From then on, a commit notices a reset by another program.
    pub fn open<'a>(
        &mut self,
        store: &mut PositionStore,
        name: &GroupName,
        partitions: impl Iterator<Item = &'a PartitionId>,
    ) -> Result<bool, Error> {
        let new: Vec<_> = partitions.filter(|it| !self.opened.contains_key(it)).collect();
        let open =
            |it: &PartitionId| PositionChange::Open { name: name.consumer_of(it), filter: it.topic.clone() };
        let changes =
            new.iter().map(|&partition| Change { partition, request: open(partition), committed: None });
        if !self.apply(store, changes.collect())? {
            return Ok(false);
        }

        for partition in new {
            let was_missing = self.missing.remove(partition);
            // The members have started without an offset, but another program has stored a position since.
            if was_missing && self.opened[partition].consumer.position() > 0 {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Stores the offsets as positions. `check_age` fails if the client may have given up this request, which then resets no position.
    pub fn commit(
        &mut self,
        store: &mut PositionStore,
        name: &GroupName,
        offsets: &BTreeMap<PartitionId, u64>,
        account: &Account,
        check_age: impl Fn() -> Result<(), Error>,
    ) -> Result<bool, Error> {
        if !self.open(store, name, offsets.keys())? {
            return Ok(false);
        }

        let mut advances = Vec::new();
        let mut resets = Vec::new();
        for (partition, &offset) in offsets {
            let Stored { consumer, committed } = self.opened[partition];
            let to = account.ends.skip_quiet(&partition.topic, offset).unwrap_or(offset);
            assert!(to >= offset, "a position is at least what was committed");
            // A reset would overwrite the change of another program, so the position is reset only if the group wants events again.
            let is_reset = offset < committed && !is_gap(account, partition, to..consumer.position())?;
            // An advance comes first even before a reset, because only an advance notices that an operator has changed the
            // position.
            let advance = PositionChange::Advance(consumer, to.max(consumer.position()));
            let committed = if is_reset { committed } else { offset };
            advances.push(Change { partition, request: advance, committed: Some(committed) });
            if is_reset {
                assert!(to < consumer.position(), "a reset only moves a position back");
                let reset = PositionChange::Reset { name: name.consumer_of(partition), to };
                resets.push(Change { partition, request: reset, committed: Some(offset) });
            }
        }

        if !self.apply(store, advances)? {
            return Ok(false);
        }
        if resets.is_empty() {
            return Ok(true);
        }
        check_age()?;
        self.apply(store, resets)
    }

    /// Moves on the positions that are at the end of their partitions. `skip_quiet` says how far one has no record from an offset on.
    pub fn advance_quiet(
        &mut self,
        store: &mut PositionStore,
        name: &GroupName,
        mut skip_quiet: impl FnMut(&PartitionId, u64) -> Option<u64>,
    ) -> Result<bool, Error> {
        // Idle members don't commit, so nothing else would notice a reset.
        let all = self.opened.clone();
        let listed = name.list(store)?;
        if !all.keys().chain(&self.missing).all(|it| self.is_current(it, listed.get(it))) {
            return Ok(false);
        }
        let advances = all.iter().filter_map(|(partition, &Stored { consumer, committed })| {
            let position = Some(consumer.position()).filter(|position| *position > 0)?;
            let to = skip_quiet(partition, position).filter(|to| *to > position)?;
            Some(Change {
                partition,
                request: PositionChange::Advance(consumer, to),
                committed: Some(committed),
            })
        });
        self.apply(store, advances.collect())
    }

    /// The partitions that have no position, although they were opened.
    pub fn without_position(&self) -> Vec<PartitionId> {
        self.opened.iter().filter(|(_, it)| it.consumer.position() == 0).map(|(id, _)| id.clone()).collect()
    }

    pub fn delete(
        &mut self,
        store: &mut PositionStore,
        name: &GroupName,
        partition: &PartitionId,
    ) -> Result<(), Error> {
        self.opened.remove(partition);
        store.delete(&name.consumer_of(partition))
    }

    /// Sends the changes to the cluster, waits for their commit, and notes the results in `opened`. False: another program has changed a
    /// consumer. The other changes may be stored even then.
    fn apply(&mut self, store: &mut PositionStore, all: Vec<Change<'_>>) -> Result<bool, Error> {
        let requests: Vec<_> = all.iter().map(|change| change.request.clone()).collect();
        let results = store.change(&requests)?;
        for (Change { partition, committed, .. }, result) in all.into_iter().zip(results) {
            let Some(consumer) = result else { return Ok(false) };
            let committed = committed.unwrap_or(consumer.position());
            if consumer.position() < committed {
                return Err(bad_answer("a position before the committed offset"));
            }
            self.opened.insert(partition.clone(), Stored { consumer, committed });
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::entry::validate_topic;

    use super::{Code, GroupName, PartitionId};

    fn partition(topic: &str, index: i32) -> PartitionId {
        PartitionId { topic: topic.to_owned(), index }
    }

    #[test]
    fn any_group_has_a_valid_consumer() {
        for id in ["mailer", "a b", "a/b", "100%", "%20", "a*7", "ü\u{a0}\n"] {
            let name = GroupName::new("kafka/", id).unwrap();
            let consumer = name.consumer(&partition("orders", 63)).unwrap();
            assert_eq!(validate_topic(&consumer), Ok(()), "{consumer}");
            assert_eq!(GroupName::of_consumer("kafka/", &consumer), Some(name));
        }
        assert_eq!(
            GroupName::new("kafka/", "a b").unwrap().consumer(&partition("t", 0)).unwrap(),
            "kafka/a%20b/t"
        );
    }

    #[test]
    fn other_consumers_belong_to_no_group() {
        for consumer in [
            "mailer",
            "kafka/a",
            "kafka//t",
            "kafka/%4/t",
            "kafka/%41/t",
            "kafka/a/t*1",
            "kafka/a/t:0",
            "kafka/a/t:01",
            "kafka/a/t:64",
            "b/kafka/a/t",
        ] {
            assert_eq!(GroupName::of_consumer("kafka/", consumer), None, "{consumer}");
        }
        assert_eq!(GroupName::new("kafka/", "a").unwrap().partition_of("kafka/a/b/t"), None);
    }

    #[test]
    fn long_names_are_refused() {
        assert_eq!(GroupName::new("kafka/", &" ".repeat(100)), Err(Code::InvalidGroupId));
        assert_eq!(
            GroupName::new("kafka/", "a").unwrap().consumer(&partition(&"t".repeat(234), 1)),
            Err(Code::InvalidGroupId)
        );
    }
}
