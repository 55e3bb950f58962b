//! The ids of applied events, and the decision which of them to forget.
//!
//! Each topic has a *chain* of rows. The chains of one rule form a *pool*, and so do all other chains. A row leaves in three ways:
//!
//! 1. A topic without a rule has more than `ids_max` rows, and loses its oldest. So a busy topic needs little memory.
//! 2. The row's rule has promised a time, which is over.
//! 3. The row has no rule, it is older than the default time, and its pool is large. So a quiet cluster remembers ids for days.
//!
//! The first way can leave only a second, which is too little for a program that has crashed. So the last rows of a silent producer move
//! to the *spare chain*, which forgets its oldest row at `ids_max`.
//!
//! Before cluster version 10, each producer has a chain, and only the number of rows counts. Those chains stay, and age like the others.

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeMap, BinaryHeap};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use tercet_core::base::ids::{Offset, ProducerId};
use tercet_core::entry::IdRules;

use super::row::{IdEvent, IdKey, IdRow, Original};
use super::rows::{Chain, Rows};

/// Each entry forgets at most this many ids besides those that it replaces, so that it causes no pause.
const FORGOTTEN_PER_ENTRY_MAX: usize = 1024;
/// The pool of the chains without a rule. The pool of a rule has the rule's place plus one.
pub(super) const DEFAULT_POOL: usize = 0;

/// Whose rows a chain has.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) enum Owner {
    /// Rows from before cluster version 10.
    Producer(ProducerId),
    Topic(Arc<str>),
    /// The rows of transactions whose keys have no topic. In the topic's own chain, they would halve the number of its ids.
    Transactions(Arc<str>),
}

impl Owner {
    pub(super) fn topic(&self) -> Option<&str> {
        match self {
            Self::Producer(_) => None,
            Self::Topic(topic) | Self::Transactions(topic) => Some(topic),
        }
    }

    /// A long name needs as much memory as some rows.
    fn size(&self) -> usize {
        self.topic().map_or(0, |topic| topic.len() / 64)
    }
}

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
    /// The table's rules apply, and this many ids for each topic without a rule.
    ByTime {
        ids_max: usize,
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
    /// The log time of the newest id without a rule that this process has forgotten.
    pub(super) forgotten_ns: Option<u64>,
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
            forgotten_ns: None,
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

    /// The size at which the leader refuses ids that would enlarge the pool.
    pub(super) fn limit_of(&self, pool: usize) -> usize {
        let rule = pool.checked_sub(1).map(|place| &self.rules.rules[place]);
        rule.map_or_else(|| self.rules.unreserved(), |rule| rule.reserve) as usize
    }

    fn age_of(&self, pool: usize) -> u64 {
        pool.checked_sub(1).map_or(self.rules.age_ns, |place| self.rules.rules[place].age_ns)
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

    /// Adds rows of one topic, and replaces its oldest ones. `may_be_repeated` selects those of them that move to the spare chain.
    pub(super) fn add_to_topic(
        &mut self,
        owner: &Owner,
        rows: &[IdRow],
        ids_max: usize,
        mut may_be_repeated: impl FnMut(&IdRow) -> bool,
    ) {
        // Cache misses are most of the cost of an id, so the loads for several ids overlap.
        let has_several = rows.len() > 1;
        rows.iter().filter(|_| has_several).for_each(|row| self.rows.preload(row.key));
        let added = self.append(owner, rows.iter().copied());
        let is_limited = self.pool_of_owner(owner) == DEFAULT_POOL;
        let Some(chain) = self.chains.get_mut(owner).filter(|_| is_limited) else { return };

        // After the limit was lowered, the chain shrinks twice as fast as it grows.
        let replaced = chain.count.saturating_sub(ids_max).min(2 * added);
        let oldest = self.rows.iter(*chain).take(if has_several { replaced } else { 0 });
        oldest.for_each(|row| self.rows.preload(row.key));
        self.pools[DEFAULT_POOL].size -= replaced;
        for _ in 0..replaced {
            let row = self.rows.pop(chain);
            if may_be_repeated(&row) {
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

    fn forget_old(&mut self, ids_max: usize, now_ns: u64) {
        for _ in 0..self.spare.count.saturating_sub(ids_max).min(4 * FORGOTTEN_PER_ENTRY_MAX) {
            let row = self.rows.pop(&mut self.spare);
            self.note_forgotten(DEFAULT_POOL, &row);
        }
        for pool in 0..self.pools.len() {
            // Transactions have several rows, so this is more than the limit of one topic.
            let kept = if pool == DEFAULT_POOL { (2 * ids_max).min(self.limit_of(pool) / 2) } else { 0 };
            let age_ns = self.age_of(pool);
            let is_old = |row: &IdRow| now_ns - row.log_time_ns >= age_ns;
            for _ in 0..FORGOTTEN_PER_ENTRY_MAX {
                if self.pools[pool].size <= kept || !self.forget_oldest(pool, is_old) {
                    break;
                }
            }
        }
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
