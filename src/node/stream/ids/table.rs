//! The ids of applied events, and the decision which of them to forget.
//!
//! Each topic has a *chain* of rows. The chains of one rule form a *pool*, and so do all other chains. A row leaves when the time of its
//! pool is over. Rows without a rule stay longer while their pool is small, so a quiet cluster remembers ids for days.
//!
//! All nodes must forget the same ids, so the entries of older cluster versions keep their rules:
//!
//! * In version 10, a topic without a rule loses its oldest row at `ids_max`. The last rows of a silent producer then move to the *spare
//!   chain*. At the upgrade, a topic that is at this limit gets a rule with the same count.
//! * Before version 10, each producer has a chain, and only the number of rows counts. Those chains stay, and age like the others.

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeMap, BinaryHeap};
use std::hash::{Hash, Hasher};

use tercet_core::base::ids::Offset;
use tercet_core::entry::{IdRule, IdRules};

use super::owner::Owner;
use super::pace::Paces;
use super::row::{IdEvent, IdKey, IdRow, Original};
use super::rows::{Chain, Rows};

/// Each entry forgets at most this many ids besides those that it replaces, so that it causes no pause.
const FORGOTTEN_PER_ENTRY_MAX: usize = 1024;
/// The pool of the chains without a rule keeps this many rows beyond their time.
const KEPT_ROWS: usize = 200_000;
/// The pool of the chains without a rule. The pool of a rule has the rule's place plus one.
pub(super) const DEFAULT_POOL: usize = 0;

/// Orders the chains by their oldest rows.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct ChainStart {
    offset: Offset,
    owner: Owner,
}

#[derive(Clone, Debug, Default)]
struct Pool {
    /// Has each chain once. An offset here can be lower than that of the chain's first row; `forget_oldest` corrects it.
    oldest: BinaryHeap<Reverse<ChainStart>>,
    /// The rows of its chains, and the sizes of their owners.
    size: usize,
}

/// The rows of a chain that a checkpoint has yet to encode.
#[derive(Clone, Debug)]
pub(super) struct Unvisited {
    /// `None`: the spare chain.
    pub(super) owner: Option<Owner>,
    pub(super) chain: Chain,
    pub(super) needs_header: bool,
    pub(super) row_bytes: usize,
}

/// The limits before cluster version 10. A full table forgets its oldest id. A producer with `own_max` rows loses its own oldest id instead.
#[derive(Clone, Copy, Debug)]
pub(in super::super) struct CountLimits {
    /// With this many rows, the table is full.
    pub rows_max: usize,
    pub own_max: usize,
}

#[derive(Clone, Copy, Debug)]
pub(in super::super) enum IdLimits {
    ByCount(CountLimits),
    /// The table's rules apply.
    ByTime {
        /// In cluster version 10, the most ids of each topic without a rule.
        ids_max: Option<usize>,
    },
}

#[derive(Clone, Debug)]
pub(in super::super) struct IdTable {
    pub(super) rows: Rows,
    /// Only chains that have rows.
    pub(super) chains: BTreeMap<Owner, Chain>,
    pub(super) spare: Chain,
    pub(super) rules: IdRules,
    pools: Vec<Pool>,
    /// The chains that the current checkpoint has yet to encode, the last one first.
    pub(super) unvisited: Vec<Unvisited>,
    pub(super) paces: Paces,
    /// The log time of the newest id that this process has forgotten, except those of rules with a time.
    pub(super) forgotten_ns: Option<u64>,
    /// After the last entry, a pool that is almost full still has rows whose time is over.
    pub(super) has_overdue_rows: bool,
    /// The table has forgotten no id since the cluster began. Always false before the cluster version `IDS_MAX_SINCE`.
    pub(in super::super) is_complete: bool,
}

impl Default for IdTable {
    fn default() -> Self {
        Self {
            rows: Rows::default(),
            chains: BTreeMap::new(),
            spare: Chain::default(),
            rules: IdRules::default(),
            pools: vec![Pool::default()],
            unvisited: Vec::new(),
            paces: Paces::default(),
            forgotten_ns: None,
            has_overdue_rows: false,
            is_complete: false,
        }
    }
}

/// The places of the rows depend on when the node has started, so they don't count.
impl PartialEq for IdTable {
    fn eq(&self, other: &Self) -> bool {
        self.is_complete == other.is_complete && self.rules == other.rules && self.iter().eq(other.iter())
    }
}

impl Eq for IdTable {}

impl Hash for IdTable {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.iter().for_each(|row| row.hash(state));
    }
}

impl IdTable {
    pub(super) fn find(&self, key: IdKey) -> Option<Original> {
        self.rows.find(key)
    }

    pub(in super::super) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(in super::super) const fn checksum(&self) -> u64 {
        self.rows.checksum ^ self.is_complete as u64
    }

    /// All rows with their owners. The spare chain has no owner.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Option<&Owner>, &IdRow)> {
        let chains =
            self.chains.iter().map(|(owner, chain)| (Some(owner), *chain)).chain([(None, self.spare)]);
        chains.flat_map(|(owner, chain)| self.rows.iter(chain).map(move |row| (owner, row)))
    }

    #[inline]
    pub(super) fn pool_of(&self, topic: &str) -> usize {
        self.rules.find(topic).map_or(DEFAULT_POOL, |place| place + 1)
    }

    pub(super) fn pool_of_owner(&self, owner: &Owner) -> usize {
        owner.topic().map_or(DEFAULT_POOL, |topic| self.pool_of(topic))
    }

    pub(super) fn size_of(&self, pool: usize) -> usize {
        self.pools[pool].size
    }

    pub(super) fn rule_of(&self, pool: usize) -> Option<&IdRule> {
        pool.checked_sub(1).map(|place| &self.rules.rules[place])
    }

    /// The size at which the leader refuses ids that would enlarge the pool.
    pub(super) fn limit_of(&self, pool: usize) -> usize {
        self.rule_of(pool).map_or_else(|| self.rules.unreserved(), |rule| rule.reserve) as usize
    }

    /// The size at which the leader refuses some ids. Without a rule, the last twentieth is only for small topics.
    pub(super) fn first_limit_of(&self, pool: usize) -> usize {
        let limit = self.limit_of(pool);
        if pool == DEFAULT_POOL { limit - limit / 20 } else { limit }
    }

    /// `None`: the pool's rule has no time.
    pub(super) fn age_of(&self, pool: usize) -> Option<u64> {
        self.rule_of(pool).map_or(Some(self.rules.age_ns), |rule| rule.age_ns)
    }

    /// Where a transaction's row without a topic counts: that of the first write among those with the longest time.
    pub(super) fn choose_topic<'a>(&self, transaction: &IdEvent<'a>) -> &'a str {
        let longest =
            transaction.write_topics().min_by_key(|topic| Reverse(self.age_of(self.pool_of(topic))));
        longest.unwrap_or_else(|| transaction.topic())
    }

    /// Takes the rules of a configuration. They also apply to the rows that the table has.
    pub(in super::super) fn set_rules(&mut self, rules: &IdRules) {
        if self.rules == *rules {
            return;
        }
        self.rules.clone_from(rules);
        let mut pools = vec![Pool::default(); rules.rules.len() + 1];
        for (owner, chain) in &self.chains {
            let pool = &mut pools[self.pool_of_owner(owner)];
            pool.size += chain.count + owner.size();
            pool.oldest
                .push(Reverse(ChainStart { offset: self.rows.first(chain).offset, owner: owner.clone() }));
        }
        self.pools = pools;
    }

    /// Appends rows to a chain, and forgets nothing. Returns how many it has added: for a known id, the earlier event counts.
    pub(super) fn append(&mut self, owner: &Owner, rows: impl IntoIterator<Item = IdRow>) -> usize {
        let pool = self.pool_of_owner(owner);
        let mut new = Chain::default();
        // Try `get_mut` first: `BTreeMap::entry` needs a copy of the owner.
        let chain = self.chains.get_mut(owner).unwrap_or(&mut new);
        let added = rows.into_iter().filter(|row| self.rows.push(chain, *row)).count();
        self.paces.note_rows(owner, chain.count, added, || self.rows.last(chain).log_time_ns);
        let pool = &mut self.pools[pool];
        pool.size += added;
        if new.count > 0 {
            pool.size += owner.size();
            pool.oldest
                .push(Reverse(ChainStart { offset: self.rows.first(&new).offset, owner: owner.clone() }));
            self.chains.insert(owner.clone(), new);
        }
        added
    }

    /// Adds rows of one topic. If a count limits it, they replace its oldest rows. In cluster version 10, `may_be_repeated` selects those
    /// that move to the spare chain.
    pub(super) fn add_to_topic(
        &mut self,
        owner: &Owner,
        rows: &[IdRow],
        ids_max: Option<usize>,
        mut may_be_repeated: impl FnMut(&IdRow) -> bool,
    ) {
        // Cache misses are most of the cost of an id, so the loads for several ids overlap.
        let has_several = rows.len() > 1;
        rows.iter().filter(|_| has_several).for_each(|row| self.rows.preload(row.key));
        let added = self.append(owner, rows.iter().copied());
        let pool = self.pool_of_owner(owner);
        let count_max =
            self.rule_of(pool).map_or(ids_max, |rule| rule.age_ns.is_none().then_some(rule.reserve as usize));
        let Some(count_max) = count_max else { return };
        let Some(chain) = self.chains.get_mut(owner) else { return };

        // After the limit was lowered, the chain shrinks twice as fast as it grows.
        let replaced = chain.count.saturating_sub(count_max).min(2 * added);
        let oldest = self.rows.iter(*chain).take(if has_several { replaced } else { 0 });
        oldest.for_each(|row| self.rows.preload(row.key));
        self.pools[pool].size -= replaced;
        for _ in 0..replaced {
            let row = self.rows.pop(chain);
            if ids_max.is_some() && may_be_repeated(&row) {
                self.rows.push(&mut self.spare, row);
            } else {
                self.forgotten_ns = self.forgotten_ns.max(Some(row.log_time_ns));
                self.is_complete = false;
            }
        }
    }

    /// Adds a row by the rules before cluster version 10.
    pub(super) fn add_to_producer(&mut self, row: IdRow, limits: CountLimits) {
        let owner = Owner::Producer(row.producer);
        if self.append(&owner, [row]) == 0 || self.len() <= limits.rows_max {
            return;
        }
        let own = self.chains.get_mut(&owner).expect("the row was just added");
        if own.count > limits.own_max {
            let row = self.rows.pop(own);
            self.pools[DEFAULT_POOL].size -= 1;
            self.note_forgotten(DEFAULT_POOL, &row);
        } else {
            self.forget_oldest(DEFAULT_POOL, |_| true);
        }
    }

    /// Forgets some of the ids that the table need not keep at this log time. Call this after each entry.
    #[inline]
    pub(in super::super) fn forget_surplus(&mut self, limits: IdLimits, now_ns: u64) {
        match limits {
            _ if self.chains.is_empty() && self.spare.count == 0 => {}
            IdLimits::ByCount(CountLimits { rows_max, .. }) => {
                for _ in 0..self.len().saturating_sub(rows_max).min(FORGOTTEN_PER_ENTRY_MAX) {
                    self.forget_oldest(DEFAULT_POOL, |_| true);
                }
            }
            IdLimits::ByTime { ids_max } => self.forget_old(ids_max, now_ns),
        }
    }

    fn forget_old(&mut self, ids_max: Option<usize>, now_ns: u64) {
        for _ in 0..4 * FORGOTTEN_PER_ENTRY_MAX {
            let is_old = || now_ns - self.rows.first(&self.spare).log_time_ns >= self.rules.age_ns;
            if self.spare.count == 0 || !ids_max.map_or_else(is_old, |max| self.spare.count > max) {
                break;
            }
            let row = self.rows.pop(&mut self.spare);
            self.note_forgotten(DEFAULT_POOL, &row);
        }
        self.has_overdue_rows = false;
        for pool in 0..self.pools.len() {
            let Some(age_ns) = self.age_of(pool) else { continue };
            // Transactions have several rows, so this is more than the limit of one topic.
            let kept = ids_max.map_or(KEPT_ROWS, |max| 2 * max).min(self.limit_of(pool) / 2);
            let kept = if pool == DEFAULT_POOL { kept } else { 0 };
            let is_old = |row: &IdRow| now_ns - row.log_time_ns >= age_ns;
            if self.pools[pool].size > kept {
                self.preload_old(pool, is_old);
            }
            let has_more = (0..FORGOTTEN_PER_ENTRY_MAX)
                .all(|_| self.pools[pool].size > kept && self.forget_oldest(pool, is_old));
            self.has_overdue_rows |= has_more && self.pools[pool].size >= self.first_limit_of(pool) / 10 * 9;
        }
    }

    /// The removal of each row would otherwise wait for memory. Usually, the chain with the oldest start is the busiest one.
    fn preload_old(&self, pool: usize, is_old: impl Fn(&IdRow) -> bool) {
        let Some(Reverse(start)) = self.pools[pool].oldest.peek() else { return };
        let old = self
            .rows
            .iter(self.chains[&start.owner])
            .take(FORGOTTEN_PER_ENTRY_MAX)
            .take_while(|row| is_old(row));
        old.for_each(|row| self.rows.preload(row.key));
    }

    /// Forgets the oldest row of a pool that has rows, if `may_go` accepts that row.
    fn forget_oldest(&mut self, pool: usize, may_go: impl Fn(&IdRow) -> bool) -> bool {
        let Pool { oldest, size } = &mut self.pools[pool];
        let row = loop {
            let mut start = oldest.peek_mut().expect("the pool has rows");
            let chain = self.chains.get_mut(&start.0.owner).expect("each start has a chain");
            let first = self.rows.first(chain);
            // Outdated offsets are corrected only here. After a correction, another chain may be the oldest.
            if start.0.offset != first.offset {
                start.0.offset = first.offset;
                continue;
            }
            if !may_go(first) {
                return false;
            }
            let row = self.rows.pop(chain);
            *size -= 1;
            if chain.count == 0 {
                let Reverse(ChainStart { owner, .. }) = PeekMut::pop(start);
                *size -= owner.size();
                self.chains.remove(&owner);
                self.paces.remove(&owner);
            }
            break row;
        };
        self.note_forgotten(pool, &row);
        true
    }

    fn note_forgotten(&mut self, pool: usize, row: &IdRow) {
        self.is_complete = false;
        self.forgotten_ns = self.forgotten_ns.max((pool == DEFAULT_POOL).then_some(row.log_time_ns));
    }
}
