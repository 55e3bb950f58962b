//! The ids of recent events, so that an event is stored once, whoever publishes it (decision 0023).
//!
//! Sequences recognize only the retries of one producer. An id also recognizes the same event from another program, and its sum shows
//! whether it is the same event. Memory is limited, so old ids must be forgotten, and every node must forget the same ones. With one limit
//! for all ids, a busy topic would push out those of the others. So `table.rs` keeps a promise for each topic, and the leader refuses ids
//! for which it has no space.
//!
//! Only applied entries add and forget ids. The leader keeps uncommitted ids in `pending.rs`. This file connects the two with the events.

mod encoding;
mod index;
mod owner;
mod pace;
mod pending;
mod row;
mod rows;
mod table;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeSet;

pub(super) use self::encoding::{ChainHeader, IdsEnd};
pub(super) use self::pending::PendingIds;
pub use self::row::{HashedId, IdKey, Original, id_key};
pub(super) use self::row::{IdEvent, IdRow};
pub(super) use self::table::{CountLimits, IdLimits, IdTable};
use tercet_core::base::ids::{Offset, ProducerId, Sequence};
use tercet_core::entry::{EventsView, IdRule, IdRules, Signature, raw_events};

use self::owner::Owner;
use self::pace::LARGE_ROWS;
use self::table::DEFAULT_POOL;

/// An event with an id at its place in the log.
#[derive(Clone, Copy)]
pub(super) struct IdPlace {
    pub offset: Offset,
    pub producer: ProducerId,
    pub sequence: Sequence,
}

impl IdPlace {
    const fn to_row(self, key: IdKey, sum: u64) -> IdRow {
        let Self { offset, producer, sequence } = self;
        // A row gets its log time when its entry is applied.
        IdRow { key, offset, producer, sequence, log_time_ns: 0, sum }
    }
}

/// The events of an entry that have ids, except those of the producers for which `is_publisher` is false.
pub(super) fn find_ids<'a>(
    events: &EventsView<'a>,
    has_sums: bool,
    is_publisher: impl Fn(ProducerId) -> bool,
) -> Vec<(IdEvent<'a>, IdPlace)> {
    let sign = |name| has_sums.then(|| Signature::of(name));
    let publishers = Vec::from_iter(
        events.producers().iter().map(|it| is_publisher(it.id).then(|| (it.id, sign(it.name)))),
    );
    let mut found = Vec::with_capacity(events.event_count() as usize);
    for ((raw, bytes), offset) in raw_events(events.encoded()).zip(events.base_offset().0..) {
        if let Some((producer, signature)) = publishers[usize::from(raw.producer_slot())]
            && let Some(event) = IdEvent::read(bytes, signature)
        {
            found.push((event, IdPlace { offset: Offset(offset), producer, sequence: raw.sequence() }));
        }
    }
    found
}

/// The pool that has no space for an id.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FullPool<'a> {
    /// All topics without a rule have this many ids.
    Default {
        limit: usize,
    },
    /// The topics without a rule have almost all their ids, and this topic has many of them.
    Topic(LargeTopic<'a>),
    Rule(&'a IdRule),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LargeTopic<'a> {
    pub ids: TopicIds<'a>,
    /// At its highest rate, the topic gets as many ids as it has in this time.
    pub fill_ns: Option<u64>,
}

/// The ids of a topic without a rule.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TopicIds<'a> {
    pub topic: &'a str,
    pub count: usize,
    /// The log time of its oldest id.
    pub oldest_ns: u64,
}

/// The committed ids, for operators.
#[derive(Clone, Copy)]
pub struct IdUsage<'a>(pub(super) &'a IdTable);

impl<'a> IdUsage<'a> {
    pub fn count(self) -> usize {
        self.0.len()
    }

    /// The log time of the newest id that this process has forgotten, except those of rules with a time.
    pub const fn newest_forgotten_ns(self) -> Option<u64> {
        self.0.forgotten_ns
    }

    /// Whether further entries would free space in a pool that is almost full.
    pub const fn has_overdue_ids(self) -> bool {
        self.0.has_overdue_rows
    }

    pub fn rules(self) -> &'a IdRules {
        &self.0.rules
    }

    /// How much of its reserve the rule at this place uses.
    pub fn count_of_rule(self, place: usize) -> usize {
        self.0.size_of(place + 1)
    }

    /// How much of its limit the fullest pool uses. A rule without a time refuses no id, so it doesn't count.
    pub fn used_percent(self) -> u64 {
        let used = |pool| (100 * self.0.size_of(pool) / self.0.first_limit_of(pool)).min(100) as u64;
        (0..=self.0.rules.rules.len())
            .filter(|pool| self.0.age_of(*pool).is_some())
            .map(used)
            .max()
            .unwrap_or(0)
    }

    /// The largest topics without a rule that `is_wanted` accepts, the largest first.
    pub fn largest_topics(self, count_max: usize, is_wanted: impl Fn(&str) -> bool) -> Vec<TopicIds<'a>> {
        let mut largest = Vec::<TopicIds<'a>>::new();
        for (owner, chain) in &self.0.chains {
            let place = largest.partition_point(|larger| Reverse(larger.count) <= Reverse(chain.count));
            if let Owner::Topic(topic) = owner
                && place < count_max
                && self.0.pool_of(topic) == DEFAULT_POOL
                && is_wanted(topic)
            {
                let oldest_ns = self.0.rows.first(chain).log_time_ns;
                largest.insert(place, TopicIds { topic, count: chain.count, oldest_ns });
                largest.truncate(count_max);
            }
        }
        largest
    }
}

/// A row that only a transaction has.
struct FurtherRow {
    key: IdKey,
    owner: Owner,
}

impl IdTable {
    /// The rows of a transaction besides that of its first write. Empty for any other event.
    #[inline]
    fn list_further_rows(&self, event: &IdEvent<'_>) -> Vec<FurtherRow> {
        if event.transaction_sum.is_none() {
            return Vec::new();
        }
        let topics =
            BTreeSet::from_iter(event.write_topics().filter(|topic| topic.as_bytes() != event.content.topic));
        let in_topic = |topic: &str| FurtherRow {
            key: event.key_in(topic.as_bytes()),
            owner: Owner::Topic(topic.into()),
        };
        let everywhere = FurtherRow {
            key: event.key_in(&[]),
            owner: Owner::Transactions(self.choose_topic(event).into()),
        };
        topics.into_iter().map(in_topic).chain([everywhere]).collect()
    }

    /// The first event with this id, in the table or among the leader's uncommitted events.
    #[inline]
    pub(super) fn find_original(&self, pending: &PendingIds, id: &HashedId<'_>) -> Option<Original> {
        let find = |key| pending.find(key).or_else(|| self.find(key));
        if id.event.transaction_sum.is_none() {
            return find(id.key);
        }
        // One topic can forget the id, and give it to another event. The other topics then still show the duplicate.
        let keys =
            [id.key].into_iter().chain(self.list_further_rows(&id.event).into_iter().map(|row| row.key));
        keys.filter_map(find).min_by_key(|original| original.differs_from(id))
    }

    /// `None`: the table can keep its promise for this new id, after all uncommitted ones.
    #[inline]
    pub(super) fn find_full_pool(
        &self,
        pending: &PendingIds,
        id: &HashedId<'_>,
        ids_max: Option<usize>,
    ) -> Option<FullPool<'_>> {
        let size_of = |pool| self.size_of(pool) + pending.count_in(pool);
        let is_full = |pool| size_of(pool) >= self.first_limit_of(pool) && self.age_of(pool).is_some();
        if self.rules.rules.is_empty() && !is_full(DEFAULT_POOL) {
            return None;
        }
        let check = |owner: Owner| {
            let pool = Some(self.pool_of_owner(&owner)).filter(|pool| is_full(*pool))?;
            if let Some(rule) = self.rule_of(pool) {
                return Some(FullPool::Rule(rule));
            }
            let limit = self.limit_of(pool);
            let without_space = (size_of(pool) >= limit).then_some(FullPool::Default { limit });
            let Some((owner, chain)) = self.chains.get_key_value(&owner) else { return without_space };
            match ids_max {
                // The id replaces one of its own topic.
                Some(max) if chain.count >= max => None,
                None if chain.count > LARGE_ROWS.min(limit / 20) => {
                    let oldest_ns = self.rows.first(chain).log_time_ns;
                    let ids = TopicIds { topic: owner.topic()?, count: chain.count, oldest_ns };
                    Some(FullPool::Topic(LargeTopic {
                        ids,
                        fill_ns: self.paces.time_for(owner, chain.count),
                    }))
                }
                _ => without_space,
            }
        };
        let own = is_full(self.pool_of(id.event.topic())).then(|| Owner::Topic(id.event.topic().into()));
        own.into_iter()
            .chain(self.list_further_rows(&id.event).into_iter().map(|row| row.owner))
            .find_map(check)
    }

    /// Records the rows of an uncommitted event.
    #[inline]
    pub(super) fn stage(&self, pending: &mut PendingIds, id: &HashedId<'_>, place: IdPlace) {
        let pool = if self.rules.rules.is_empty() { DEFAULT_POOL } else { self.pool_of(id.event.topic()) };
        pending.add(place.to_row(id.key, id.sum), pool);
        for FurtherRow { key, owner } in self.list_further_rows(&id.event) {
            pending.add(place.to_row(key, id.sum), self.pool_of_owner(&owner));
        }
    }

    /// Adds the ids of an applied entry, and removes them from `pending`. `may_be_repeated` selects the replaced rows that stay for a while.
    pub(super) fn apply(
        &mut self,
        pending: &mut PendingIds,
        ids: &[(IdEvent<'_>, IdPlace)],
        limits: IdLimits,
        log_time_ns: u64,
        mut may_be_repeated: impl FnMut(&IdRow) -> bool,
    ) {
        let mut rows = Vec::with_capacity(ids.len());
        for of_topic in ids.chunk_by(|(event, _), (next, _)| event.content.topic == next.content.topic) {
            rows.clear();
            for (event, place) in of_topic {
                // A leader has already hashed the id. A follower has no pending rows.
                let row = pending.take(place.offset).unwrap_or_else(|| {
                    let HashedId { key, sum, .. } = event.hash();
                    place.to_row(key, sum)
                });
                let row = IdRow { log_time_ns, ..row };
                rows.push(row);
                // Only the entry decides which rows follow, so that all nodes add the same ones.
                while pending.take(place.offset).is_some() {}
                let IdLimits::ByTime { ids_max } = limits else { continue };
                for FurtherRow { key, owner } in self.list_further_rows(event) {
                    self.add_to_topic(&owner, &[IdRow { key, ..row }], ids_max, &mut may_be_repeated);
                }
            }
            match limits {
                IdLimits::ByCount(limits) => rows.iter().for_each(|row| self.add_to_producer(*row, limits)),
                IdLimits::ByTime { ids_max } => {
                    let owner = Owner::Topic(of_topic[0].0.topic().into());
                    self.add_to_topic(&owner, &rows, ids_max, &mut may_be_repeated);
                }
            }
        }
    }
}
