//! Requests about groups that need the cluster: committing and fetching offsets, and those of tools.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use parking_lot::MutexGuard;

use super::account::{Account, TIMEOUT, group_error};
use super::coordinator::SharedPositions;
use super::gateway::Gateway;
use super::log::{shown, warn};
use super::positions::{GroupName, Positions};
use crate::Error;
use crate::client::PositionStore;
use crate::kafka::response::{self, Committed, GroupDescription};
use crate::kafka::{Caller, Code, Partition, Writer};

/// The type of protocol of a group that has only offsets.
const CONSUMER: &str = "consumer";

/// The groups of one account.
#[derive(Clone, Copy)]
pub struct Groups<'a> {
    pub gateway: &'a Gateway,
    pub account: &'a Account,
}

impl Groups<'_> {
    /// An error if another gateway coordinates it.
    pub fn find(self, id: &str) -> Result<GroupName, Code> {
        let name = GroupName::new(&self.account.prefix, id).inspect_err(|_| {
            warn(format_args!(
                "the name of the group '{}' is empty or too long; choose another one",
                shown(id)
            ));
        })?;
        if self.gateway.brokers.is_own(id) { Ok(name) } else { Err(Code::NotCoordinator) }
    }

    pub fn commit(self, caller: &Caller<'_>, offsets: &[Partition<&str, i64>], w: &mut Writer) {
        let name = self.find(caller.group);
        let check = |offset: &Partition<&str, i64>| {
            name.as_ref().map_err(|code| *code).and_then(|name| self.check_topic(name, offset))?;
            let is_known = || offset.value <= self.account.ends.table().log_end.cast_signed();
            if !is_known() {
                self.account.ends.update(&[]).map_err(|error| group_error(&error))?;
            }
            if is_known() { Ok(()) } else { Err(Code::OffsetOutOfRange) }
        };
        let mut results: Vec<_> = offsets.iter().map(|offset| offset.with(check(offset))).collect();
        let valid = offsets.iter().zip(&results).filter(|(_, result)| result.value.is_ok());
        let valid = valid.map(|(offset, _)| (offset.topic, offset.value)).collect();
        let stored = name.and_then(|name| self.store(&name, caller, &valid));
        results.iter_mut().for_each(|result| result.value = result.value.and(stored));
        response::offset_commit(w, &mut results);
    }

    fn check_topic<T>(self, name: &GroupName, partition: &Partition<&str, T>) -> Result<(), Code> {
        partition.check().map_err(|refusal| refusal.code)?;
        name.consumer(partition.topic).inspect_err(|_| {
            let (group, topic) = (shown(name.id()), shown(partition.topic));
            warn(format_args!(
                "the names of the group '{group}' and the topic '{topic}' are too long together; shorten one"
            ));
        })?;
        let readable = self.account.check_readable(partition.topic);
        readable.map_err(|code| if code == Code::NotLeader { Code::CoordinatorLoadInProgress } else { code })
    }

    fn store(self, name: &GroupName, caller: &Caller<'_>, offsets: &HashMap<&str, i64>) -> Result<(), Code> {
        let shared = self.gateway.coordinator.positions(name).unwrap_or_default();
        let mut positions = lock(&shared)?;
        // After the lock, so that a member of the next generation reads what this one has stored.
        self.gateway.coordinator.check_commit(name, caller)?;
        self.account.ends.update_if_due(&offsets.keys().copied().collect::<Vec<_>>());
        self.change(name, |store| {
            let mut valid = HashMap::new();
            for (topic, offset) in offsets {
                match u64::try_from(*offset) {
                    Ok(offset) => drop(valid.insert(*topic, offset.max(1))),
                    // Tools of kafkajs reset a group like this.
                    Err(_) => positions.delete(store, name, topic)?,
                }
            }
            positions.commit(store, name, &valid, |topic, offset| self.account.ends.skip_quiet(topic, offset))
        })
    }

    /// `work` returns false if another program has changed a position.
    fn change(
        self,
        name: &GroupName,
        work: impl FnOnce(&mut PositionStore) -> Result<bool, Error>,
    ) -> Result<(), Code> {
        if self.account.with_store(name.id(), work)? {
            return Ok(());
        }
        self.gateway.coordinator.remove_members(name);
        Err(Code::UnknownMemberId)
    }

    /// After a failure, this never answers 'no offset': the client would then skip or repeat events.
    pub fn fetch(self, group: &str, asked: Option<&[Partition<&str, ()>]>, w: &mut Writer) {
        let owned = |it: &Partition<&str, ()>, value| Partition {
            topic: it.topic.to_owned(),
            index: it.index,
            value,
        };
        let found = self.find(group).and_then(|name| {
            let Some(asked) = asked else {
                let all = self.read_offsets(&name, None)?.into_iter();
                return Ok(all
                    .map(|(topic, offset)| Partition { topic, index: 0, value: Ok(Some(offset)) })
                    .collect());
            };
            let checked: Vec<_> = asked.iter().map(|it| (it, self.check_topic(&name, it))).collect();
            if checked.iter().any(|(_, result)| *result == Err(Code::CoordinatorLoadInProgress)) {
                return Err(Code::CoordinatorLoadInProgress);
            }
            let topics: Vec<_> =
                checked.iter().filter(|(_, result)| result.is_ok()).map(|(it, _)| it.topic).collect();
            let offsets = self.read_offsets(&name, Some(&topics))?;
            Ok(checked
                .into_iter()
                .map(|(it, result)| owned(it, result.map(|()| offsets.get(it.topic).copied())))
                .collect())
        });
        let error = found.as_ref().err().copied();
        let mut partitions: Vec<Partition<String, Committed>> = found
            .unwrap_or_else(|code| asked.unwrap_or_default().iter().map(|it| owned(it, Err(code))).collect());
        response::offset_fetch(w, error, &mut partitions);
    }

    /// No offset is beyond the end of its topic.
    fn read_offsets(self, name: &GroupName, topics: Option<&[&str]>) -> Result<BTreeMap<String, u64>, Code> {
        let shared = self.gateway.coordinator.positions(name);
        let mut positions = shared.as_ref().map(lock).transpose()?;
        let listed = self.account.with_store(name.id(), |store| name.list(store))?;
        let all: Vec<&str> = listed.keys().map(String::as_str).collect();
        let topics = topics.unwrap_or(&all);
        let existing: Vec<&str> =
            topics.iter().copied().filter(|topic| listed.contains_key(*topic)).collect();
        if let Some(positions) = &mut positions {
            let is_current = topics.iter().all(|topic| positions.is_current(topic, listed.get(*topic)));
            let changed =
                self.change(name, |store| Ok(is_current && positions.open(store, name, &existing)?));
            changed.map_err(|code| {
                if code == Code::UnknownMemberId { Code::CoordinatorLoadInProgress } else { code }
            })?;
        }
        if !existing.is_empty() {
            self.account.ends.update(&existing).map_err(|error| group_error(&error))?;
        }
        let table = self.account.ends.table();
        let offset_of = |topic: &str| match &mut positions {
            Some(positions) => Some((topic.to_owned(), positions.hand_out(topic, table.end(topic))?)),
            None => Some((topic.to_owned(), listed[topic].position?.min(table.end(topic)))),
        };
        Ok(existing.into_iter().filter_map(offset_of).collect())
    }

    /// Only those that this gateway coordinates. Clients ask all gateways.
    pub fn list(self, w: &mut Writer) {
        let prefix = &self.account.prefix;
        let groups = self.account.with_store("", |store| store.list(prefix)).map(|consumers| {
            let stored =
                consumers.iter().filter_map(|consumer| GroupName::of_consumer(prefix, &consumer.name));
            let active = self
                .gateway
                .coordinator
                .list()
                .into_iter()
                .filter(|(name, ..)| name.belongs_to(self.account));
            let all = stored
                .map(|name| (name, CONSUMER.to_owned()))
                .chain(active.map(|(name, _, kind)| (name, kind)));
            let all: BTreeMap<_, _> = all.map(|(name, kind)| (name.id().to_owned(), kind)).collect();
            all.into_iter().filter(|(id, _)| self.gateway.brokers.is_own(id)).collect()
        });
        response::list_groups(w, groups);
    }

    pub fn describe(self, ids: &[&str], w: &mut Writer) {
        let describe = |name: GroupName| {
            self.gateway.coordinator.describe(&name).map(Ok).unwrap_or_else(|| {
                let is_unknown = self.account.with_store(name.id(), |store| name.list(store))?.is_empty();
                let (state, protocol_type) = if is_unknown { ("Dead", "") } else { ("Empty", CONSUMER) };
                Ok(GroupDescription {
                    state,
                    protocol_type: protocol_type.to_owned(),
                    ..GroupDescription::default()
                })
            })
        };
        // A description can be large, so a request can't have it several times.
        let ids: BTreeSet<&str> = ids.iter().copied().collect();
        response::describe_groups(
            w,
            ids.into_iter().map(|id| (id, self.find(id).and_then(describe))).collect(),
        );
    }

    pub fn delete(self, ids: &[&str], w: &mut Writer) {
        let delete = |name: GroupName| {
            if self.gateway.coordinator.positions(&name).is_some() {
                return Err(Code::NonEmptyGroup);
            }
            let count = self.account.with_store(name.id(), |store| {
                let consumers = name.list(store)?;
                consumers
                    .values()
                    .try_for_each(|consumer| store.delete(&consumer.name))
                    .map(|()| consumers.len())
            })?;
            if count == 0 { Err(Code::GroupIdNotFound) } else { Ok(()) }
        };
        response::delete_groups(
            w,
            &ids.iter().map(|id| (*id, self.find(id).and_then(delete))).collect::<Vec<_>>(),
        );
    }
}

fn lock(positions: &SharedPositions) -> Result<MutexGuard<'_, Positions>, Code> {
    positions.try_lock_for(TIMEOUT).ok_or(Code::CoordinatorLoadInProgress)
}

/// Moves on the positions of all groups with members. Errors are logged, and the next call tries again.
pub fn advance_quiet_topics(gateway: &Gateway) {
    for (name, account, _) in gateway.coordinator.list() {
        let Some(shared) = gateway.coordinator.positions(&name) else { continue };
        let Ok(mut positions) = lock(&shared) else { continue };
        account.ends.update_if_due(&positions.topics().iter().map(String::as_str).collect::<Vec<_>>());
        let skip_quiet = |topic: &str, offset| {
            account.check_readable(topic).ok().and_then(|()| account.ends.skip_quiet(topic, offset))
        };
        let _ = Groups { gateway, account: &account }
            .change(&name, |store| positions.advance_quiet(store, &name, skip_quiet));
    }
}
