//! Requests about groups that need the cluster: committing and fetching offsets, and those of tools.
//!
//! This file checks the requests, and `positions.rs` stores the offsets as positions of consumers. A position can be beyond the high
//! watermark of a quiet topic, or before its start, but Kafka clients expect an offset within the topic. So `read_offsets` lowers an
//! offset to the high watermark. It raises an offset to the start only if the group has certainly missed no event.
//!
//! The functions `advance_…` run periodically. They move the positions at quiet topics on, so that retention can go on.
//!
//! A topic is *quiet* if it has no event from a position on. `commit`, `delete` and `advance_…` write to the cluster. So can `fetch`:
//! it opens the consumers of a group with members. If another program has changed a position, the members must rebalance.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::MutexGuard;
use tercet_client::{Error, PositionStore};
use tercet_core::base::text::shown;

use super::account::{Account, TIMEOUT, group_error};
use super::coordinator::{ActiveGroup, SharedPositions};
use super::facts::SETTINGS_AGE_MAX;
use super::gaps::{self, Gaps};
use super::pauses::CLIENT_TIMEOUT_MIN;
use super::positions::{GroupName, Positions};
use super::warnings::warn;
use super::{Gateway, topics};
use crate::kafka::wire::response::{GroupDescription, GroupOffsets, ListedGroup};
use crate::kafka::wire::{Caller, Code, Partition, PartitionId, Refusal};

/// The time limit of `advance_empty_groups`. The same thread must also advance the groups with members.
const ADVANCING_MAX: Duration = Duration::from_secs(5);
/// The type of protocol of a group that has only offsets.
const CONSUMER: &str = "consumer";

/// The groups of one account.
#[derive(Clone, Copy)]
pub struct Groups<'a> {
    pub gateway: &'a Gateway,
    pub account: &'a Account,
}

impl Groups<'_> {
    /// The full name of the group. An error if the id is invalid, or another gateway coordinates the group.
    pub fn resolve(self, id: &str) -> Result<GroupName, Code> {
        let name = GroupName::new(&self.account.prefix, id).inspect_err(|_| {
            warn(format_args!(
                "the name of the group '{}' is empty or too long; choose another one",
                shown(id)
            ));
        })?;
        if self.gateway.brokers.is_own(id) { Ok(name) } else { Err(Code::NotCoordinator) }
    }

    /// Answers OffsetCommit. Each partition is checked alone. The valid offsets are then stored together, and share one result.
    pub fn commit<'r>(
        self,
        caller: &Caller<'_>,
        offsets: &[Partition<&'r str, i64>],
    ) -> Vec<Partition<&'r str, Result<(), Code>>> {
        let name = self.resolve(caller.group);
        let received = self.account.cluster.now();
        let check = |offset: &Partition<&str, i64>| {
            name.as_ref().map_err(|code| *code).and_then(|name| self.check_topic(name, offset))?;
            // A reader that closes after the deletion of its topic must not bring its position back.
            let is_deleted = topics::is_deleted(self.account, offset.topic);
            if is_deleted.map_err(|error| group_error(&error))? {
                return Err(Code::UnknownTopicOrPartition);
            }
            // An offset beyond the log's end is refused, but only after an update, because the cached end can be old.
            let is_known = || offset.value <= self.account.ends.watermarks().log_end.cast_signed();
            if !is_known() {
                self.account.ends.update(&[]).map_err(|error| group_error(&error))?;
            }
            if is_known() { Ok(()) } else { Err(Code::OffsetOutOfRange) }
        };

        let mut results: Vec<_> = offsets.iter().map(|offset| offset.with(check(offset))).collect();
        let valid = offsets.iter().zip(&results).filter(|(_, result)| result.value.is_ok());
        let valid = valid.map(|(offset, _)| (offset.id(), offset.value)).collect();
        let stored = name.and_then(|name| self.store(&name, caller, valid, received));
        results.iter_mut().for_each(|result| result.value = result.value.and(stored));
        results
    }

    fn check_topic<T>(self, name: &GroupName, partition: &Partition<&str, T>) -> Result<(), Code> {
        partition.check().map_err(|refusal| refusal.code)?;
        name.consumer(&partition.id()).inspect_err(|_| {
            let group = shown(name.id());
            let topic = shown(partition.topic);
            warn(format_args!(
                "the names of the group '{group}' and the topic '{topic}' are too long together; shorten one"
            ));
        })?;
        let readable = self.account.check_partition(partition);
        // Both codes mean 'retry', but a request to a coordinator needs the second.
        readable.map_err(|code| if code == Code::NotLeader { Code::CoordinatorLoadInProgress } else { code })
    }

    fn store(
        self,
        name: &GroupName,
        caller: &Caller<'_>,
        offsets: BTreeMap<PartitionId, i64>,
        received: Duration,
    ) -> Result<(), Code> {
        // A group without members gets new `Positions`, which last only for this request.
        let shared = self.gateway.coordinator.positions(name).unwrap_or_default();
        let mut positions = lock(&shared)?;
        // This check follows the lock, so that a member of the next generation reads what this request has stored.
        self.gateway.coordinator.check_commit(name, caller)?;
        self.account.ends.update_if_due(&offsets.keys().map(|it| &*it.topic).collect::<Vec<_>>());
        positions.forget_deleted(&self.account.ends);

        // After a long wait, the client may have committed a later offset at another gateway. So an old request must not move a position
        // back, or delete it.
        let check_age = || match self.account.cluster.now() - received {
            waited if waited >= CLIENT_TIMEOUT_MIN => Err(Error::no_progress(1, waited)),
            _ => Ok(()),
        };
        self.change(name, |store| {
            let mut valid = BTreeMap::new();
            for (partition, offset) in offsets {
                let start = self.account.ends.watermarks().deletions.start(&partition.topic).max(1);
                match u64::try_from(offset) {
                    Ok(offset) => drop(valid.insert(partition, offset.max(start))),
                    // Tools of kafkajs reset a group by committing a negative offset.
                    Err(_) => check_age().and_then(|()| positions.delete(store, name, &partition))?,
                }
            }
            positions.commit(store, name, &valid, self.account, check_age)
        })
    }

    /// Runs `work` with the group's store. `work` returns false if another program has changed a position. Then this function removes all
    /// members, so that they rebalance and read their offsets again.
    fn change(
        self,
        name: &GroupName,
        work: impl FnOnce(&mut PositionStore) -> Result<bool, Error>,
    ) -> Result<(), Code> {
        if self.account.with_positions(name.id(), work)? {
            return Ok(());
        }
        if self.gateway.coordinator.remove_members(name) {
            warn(format_args!(
                "another program has changed a position of group '{}', so it must rebalance; unless that was a reset, \
                 give all gateways the same --gateways, and check that they reach each other",
                shown(name.id())
            ));
        }
        Err(Code::UnknownMemberId)
    }

    /// After a failure, this never answers 'no offset': the client would then skip or repeat events. Without `asked`, it returns
    /// all offsets.
    pub fn fetch(self, group: &str, asked: Option<&[Partition<&str, ()>]>) -> GroupOffsets {
        let row = |PartitionId { topic, index }, value| Partition { topic, index, value };
        let found = self.resolve(group).and_then(|name| {
            let Some(asked) = asked else {
                let all = self.read_offsets(&name, None)?.into_iter();
                return Ok(all.map(|(id, offset)| row(id, Ok(Some(offset)))).collect());
            };
            let checked: Vec<_> = asked.iter().map(|it| (it.id(), self.check_topic(&name, it))).collect();
            if checked.iter().any(|(_, result)| *result == Err(Code::CoordinatorLoadInProgress)) {
                return Err(Code::CoordinatorLoadInProgress);
            }
            let valid = checked.iter().filter(|(_, result)| result.is_ok()).map(|(id, _)| id.clone());
            let offsets = self.read_offsets(&name, Some(valid.collect()))?;
            let answer = |(id, result): (PartitionId, Result<(), Code>)| {
                let offset = offsets.get(&id).copied();
                row(id, result.map(|()| offset))
            };
            Ok(checked.into_iter().map(answer).collect())
        });
        match found {
            Ok(partitions) => GroupOffsets { error: None, partitions },
            Err(code) => {
                let failed = asked.unwrap_or_default().iter().map(|it| row(it.id(), Err(code)));
                GroupOffsets { error: Some(code), partitions: failed.collect() }
            }
        }
    }

    /// No offset is beyond its partition's end. An offset is before the topic's start only if unread records may have been
    /// deleted.
    fn read_offsets(
        self,
        name: &GroupName,
        asked: Option<BTreeSet<PartitionId>>,
    ) -> Result<BTreeMap<PartitionId, u64>, Code> {
        let shared = self.gateway.coordinator.positions(name);
        let ends = &self.account.ends;
        let mut positions = shared.as_ref().map(lock).transpose()?;
        let listed = self.account.with_positions(name.id(), |store| name.list(store))?;
        let asked = asked.unwrap_or_else(|| listed.keys().cloned().collect());
        let existing = || asked.iter().filter(|it| listed.contains_key(it));

        // The members will continue at these offsets. Opening their consumers now lets the next commit notice a change in between.
        if let Some(positions) = &mut positions {
            ends.update_if_due(&[]);
            positions.forget_deleted(ends);
            let is_current = asked.iter().all(|it| positions.is_current(it, listed.get(it)));
            let changed =
                self.change(name, |store| Ok(is_current && positions.open(store, name, existing())?));
            // OffsetFetch names no member, so the client gets a code that makes it retry.
            changed.map_err(|code| {
                if code == Code::UnknownMemberId { Code::CoordinatorLoadInProgress } else { code }
            })?;
        }

        let topics: Vec<_> = existing().map(|it| &*it.topic).collect();
        if !topics.is_empty() {
            ends.update(&topics).map_err(|error| group_error(&error))?;
        }

        let mut offsets = BTreeMap::new();
        for partition in &asked {
            let find_end = || self.account.find_partition_end(&partition.topic, partition.index);
            // Without a position, the end is not used.
            let end = if listed.contains_key(partition) { find_end() } else { Ok(u64::MAX) };
            let end = end.map_err(|error| group_error(&error))?;
            let offset = match &mut positions {
                Some(positions) => positions.report_offset(partition, end),
                None => listed.get(partition).and_then(|it| it.position).map(|position| position.min(end)),
            };
            if let Some(offset) = offset {
                let log_start = ends.watermarks().start(&partition.topic);
                let is_gap = gaps::is_gap(self.account, partition, offset..log_start)
                    .map_err(|error| group_error(&error))?;
                offsets.insert(partition.clone(), if is_gap { offset.max(log_start) } else { offset });
            }
        }
        Ok(offsets)
    }

    /// The groups that this gateway coordinates. Clients ask all gateways.
    pub fn list(self) -> Result<Vec<ListedGroup>, Code> {
        let prefix = &self.account.prefix;
        let consumers = self.account.with_positions("", |store| store.list(prefix))?;
        let stored = consumers.iter().filter_map(|consumer| GroupName::of_consumer(prefix, &consumer.name));
        let mut protocol_types: BTreeMap<String, String> =
            stored.map(|name| (name.id().to_owned(), CONSUMER.to_owned())).collect();
        for group in self.gateway.coordinator.list() {
            if group.name.belongs_to(self.account) {
                protocol_types.insert(group.name.id().to_owned(), group.protocol_type);
            }
        }
        let own = protocol_types.into_iter().filter(|(id, _)| self.gateway.brokers.is_own(id));
        Ok(own.map(|(id, protocol_type)| ListedGroup { id, protocol_type }).collect())
    }

    pub fn describe(self, id: &str) -> Result<GroupDescription, Code> {
        let name = self.resolve(id)?;
        if let Some(description) = self.gateway.coordinator.describe(&name) {
            return Ok(description);
        }
        let is_unknown = self.account.with_positions(id, |store| name.list(store))?.is_empty();
        let state = if is_unknown { "Dead" } else { "Empty" };
        let protocol_type = if is_unknown { "" } else { CONSUMER };
        Ok(GroupDescription { state, protocol_type: protocol_type.to_owned(), ..GroupDescription::default() })
    }

    pub fn delete(self, id: &str) -> Result<(), Code> {
        if !self.gateway.allows_publish {
            warn(format_args!("the group '{}' is not deleted: {}", shown(id), Refusal::of_read_only()));
            return Err(Code::GroupAuthorizationFailed);
        }
        let name = self.resolve(id)?;
        self.gateway.coordinator.remove_stale(&self.gateway.brokers);
        if self.gateway.coordinator.positions(&name).is_some() {
            return Err(Code::NonEmptyGroup);
        }
        let count = self.account.with_positions(id, |store| {
            let consumers = name.list(store)?;
            consumers.values().try_for_each(|consumer| store.delete(&consumer.name)).map(|()| consumers.len())
        })?;
        if count == 0 { Err(Code::GroupIdNotFound) } else { Ok(()) }
    }
}

fn lock(positions: &SharedPositions) -> Result<MutexGuard<'_, Positions>, Code> {
    positions.try_lock_for(TIMEOUT).ok_or(Code::CoordinatorLoadInProgress)
}

/// Finds how far partitions have no record.
struct Skipper<'a> {
    account: &'a Account,
    /// The last topic with partitions, and its gaps.
    last: Option<(String, Gaps)>,
}

impl Skipper<'_> {
    fn skip_gap(&mut self, PartitionId { topic, index }: &PartitionId, offset: u64) -> Option<u64> {
        if !gaps::has_partitions(self.account, topic) {
            return None;
        }
        self.last.take_if(|(last, _)| last != topic);
        // Without the table, the position stays until the next periodic call.
        let read = || (topic.clone(), Gaps::read(self.account, topic).unwrap_or_default());
        Some(self.last.get_or_insert_with(read).1.skip(*index, offset)).filter(|end| *end > offset)
    }

    /// An offset up to which the partition has no record from `offset` on.
    fn skip_quiet(&mut self, partition: &PartitionId, offset: u64) -> Option<u64> {
        let of_topic = skip_quiet_topic(self.account, &partition.topic, offset);
        let after_gap = self.skip_gap(partition, of_topic.unwrap_or(offset));
        after_gap.map(|end| skip_quiet_topic(self.account, &partition.topic, end).unwrap_or(end)).or(of_topic)
    }
}

fn skip_quiet_topic(account: &Account, topic: &str, offset: u64) -> Option<u64> {
    account.check_readable(topic).ok()?;
    let ends = &account.ends;
    let log_start = account.ends.watermarks().log_start;
    ends.skip_quiet(topic, offset).or_else(|| {
        // The high watermarks prove nothing: retention has deleted uncounted events, or the topic has new events. The nodes may still
        // know that the topic had no event up to the log's start.
        let is_gap = offset < log_start && ends.is_gap(topic, offset..log_start) == Ok(true);
        is_gap.then(|| ends.skip_quiet(topic, log_start).unwrap_or(log_start))
    })
}

/// Moves on the positions of all groups with members.
pub fn advance_members(gateway: &Gateway) {
    for ActiveGroup { name, account, .. } in gateway.coordinator.list() {
        let Some(shared) = gateway.coordinator.positions(&name) else { continue };
        let Ok(mut positions) = lock(&shared) else { continue };
        account.ends.update_if_due(&positions.topics());
        positions.forget_deleted(&account.ends);
        let mut skipper = Skipper { account: &account, last: None };
        // `change` logs its errors, and the next periodic call retries.
        let _ = Groups { gateway, account: &account }.change(&name, |store| {
            positions.advance_quiet(store, &name, |partition, offset| skipper.skip_quiet(partition, offset))
        });
    }
}

/// Moves on the positions of groups without members, before retention reaches them. Each position needs two log entries (open and
/// advance). So this waits until the positions are in the older half of the log, or until half of the retention's age has passed.
pub fn advance_empty_groups(gateway: &Gateway, account: &Account) {
    let retention = account.facts.get(SETTINGS_AGE_MAX).filter(|facts| !facts.keeps_everything());
    if retention.is_none() && !gaps::has_any_partitions(account) {
        return;
    }
    // This store is temporary, unlike the account's stores, so that a login without groups keeps no connections open.
    let listed = PositionStore::new(&account.cluster).and_then(|mut store| store.list(&account.prefix));
    let consumers = match listed {
        Ok(consumers) => consumers,
        Err(Error::Refused { .. }) => return,
        Err(error) => {
            return warn(format_args!(
                "cannot list the groups, so their positions can delay retention: {error}"
            ));
        }
    };

    let mut groups: BTreeMap<GroupName, Vec<(PartitionId, u64)>> = BTreeMap::new();
    for consumer in consumers {
        let Some(name) = GroupName::of_consumer(&account.prefix, &consumer.name) else { continue };
        let partition = name.partition_of(&consumer.name).zip(consumer.position);
        groups.entry(name).or_default().extend(partition);
    }

    // The time may not be enough for all groups, so the oldest positions come first.
    let mut groups = Vec::from_iter(groups);
    groups.sort_by_key(|(_, partitions)| partitions.iter().map(|(_, position)| *position).min());
    let deadline = account.cluster.now() + ADVANCING_MAX;
    for (name, mut partitions) in groups.into_iter().take_while(|_| account.cluster.now() < deadline) {
        if !gateway.brokers.is_own(name.id()) || gateway.coordinator.positions(&name).is_some() {
            continue;
        }
        account.ends.update_if_due(&partitions.iter().map(|(it, _)| &*it.topic).collect::<Vec<_>>());
        let first_recent = retention
            .map_or(0, |facts| account.aged_positions.lock().first_recent(account, facts.retention_ms));
        let mut skipper = Skipper { account, last: None };
        // The records of other partitions would count as unread, so a position in a gap doesn't wait.
        partitions.retain(|(it, position)| match *position < first_recent {
            true => skipper.skip_quiet(it, *position).is_some(),
            false => skipper.skip_gap(it, *position).is_some(),
        });

        let advance = |store: &mut PositionStore| {
            let mut positions = Positions::default();
            positions.open(store, &name, partitions.iter().map(|(it, _)| it))?;
            // These consumers were deleted meanwhile, and opening has created them again.
            positions.without_position().iter().try_for_each(|it| positions.delete(store, &name, it))?;
            positions.advance_quiet(store, &name, |partition, offset| skipper.skip_quiet(partition, offset))
        };
        // `with_positions` logs an error. The remaining groups then wait for the next periodic call.
        if !partitions.is_empty() && account.with_positions(name.id(), advance).is_err() {
            return;
        }
    }
}
