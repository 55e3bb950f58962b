//! The ids of recent events, so that an event is stored once, whoever publishes it (decision 0023).
//!
//! Sequences recognize only the retries of one producer. An id also recognizes the same event from another program. Memory is
//! limited, so old ids must be forgotten, and every node must forget the same ones. With a single queue, one large import would
//! push out the ids of all other producers.
//!
//! So [`IdTable`] has one *row* for each id, and links the rows of each producer into a chain. A full table forgets its oldest row,
//! unless the adding producer has reached its own limit: that producer loses its own oldest row. A *place* is the position of a row
//! in the vector of all rows. Only applied entries add and forget ids. The leader keeps uncommitted ids in [`PendingIds`], and drops
//! them with its leadership.
//!
//! Encoding all rows at once would pause the node, so a checkpoint visits them in steps. Meanwhile, the places of forgotten rows
//! are not used again.

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::hash::{BuildHasher, Hash, Hasher, RandomState};

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use sha2::{Digest, Sha256};

use crate::base::checksum::fold64;
use crate::base::ids::{COUNTER_MAX, LogIndex, Offset, ProducerId, Sequence};
use crate::base::layout::layout;
use crate::base::prefetch::prefetch;
use crate::entry::{EventsView, TopicAndId, raw_events};

/// Stands for a topic and an id. Nobody can find another id with the same key.
pub type IdKey = [u8; 16];

/// Hashes the topic, a zero byte and the id. A topic contains no zero byte, so different pairs give different inputs.
pub fn id_key(TopicAndId { topic, id }: TopicAndId<'_>) -> IdKey {
    // `chain_update` and `finalize` copy the hasher, which is slow.
    let mut hasher = Sha256::new();
    [topic, &[0], id].into_iter().for_each(|part| hasher.update(part));
    let digest = hasher.finalize_reset();
    std::array::from_fn(|at| digest[at])
}

layout! {
    /// An event with an id.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub(super) struct IdRow {
        /// The first bytes of the SHA-256 of the topic, a zero byte, and the id.
        pub key: [u8; 16];
        pub offset: Offset, from 1;
        pub producer: ProducerId, from 1;
        pub sequence: Sequence, from 1;
        pub log_time_ns: u64, to COUNTER_MAX;
    }
}

impl IdRow {
    const fn original(&self) -> Original {
        Original { offset: self.offset, producer: self.producer, sequence: self.sequence }
    }

    /// Covers only the key and the offset, because the offset determines the other fields.
    fn checksum(&self) -> u64 {
        fold64(u128::from_le_bytes(self.key) as u64, self.offset.0)
    }
}

/// The events of a batch that have ids, except those of the producers for which `is_publisher` is false. Their log time is not set.
pub(super) fn rows_of<'a>(
    events: &'a EventsView<'a>,
    is_publisher: &dyn Fn(ProducerId) -> bool,
) -> impl Iterator<Item = IdRow> + use<'a> {
    let publishers: Vec<_> =
        events.producers().iter().map(|it| is_publisher(it.id).then_some(it.id)).collect();
    raw_events(events.encoded()).zip(events.base_offset().0..).filter_map(move |((raw, bytes), offset)| {
        let producer = publishers[usize::from(raw.producer_slot())]?;
        let key = id_key(raw.id(bytes)?);
        let sequence = raw.sequence();
        Some(IdRow { key, offset: Offset(offset), producer, sequence, log_time_ns: 0 })
    })
}

/// The first event with an id.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Original {
    pub offset: Offset,
    pub producer: ProducerId,
    pub sequence: Sequence,
}

/// A full table forgets its oldest id. A producer with `own_max` rows loses its own oldest id instead, so that an import doesn't
/// push out the ids of others.
#[derive(Clone, Copy, Debug)]
pub(super) struct IdLimits {
    /// With this many rows, the table is full.
    pub rows_max: usize,
    /// This limit of one producer applies only while the table is full.
    pub own_max: usize,
}

/// After the limit was lowered, each entry forgets at most this many ids, so that it causes no pause.
const SURPLUS_PER_ENTRY_MAX: usize = 1024;
/// A hash table moves all its places when it grows. To keep that pause short, the index of all ids has this many tables.
const SHARDS: usize = 64;

/// Finds the place of a row by its key. It stores only the places, to be small. It is never iterated,
/// so its order has no effect.
#[derive(Clone, Debug)]
struct Index<const TABLES: usize> {
    /// Empty until the first row.
    tables: Vec<HashTable<u32>>,
    /// Clients don't know this number, so they can't choose keys that collide.
    secret: u128,
}

impl<const TABLES: usize> Default for Index<TABLES> {
    fn default() -> Self {
        let random = RandomState::new();
        let secret = u128::from(random.hash_one(0)) << 64 | u128::from(random.hash_one(1));
        Self { tables: Vec::new(), secret }
    }
}

/// Where an [`Index`] has a key.
struct Location {
    table: usize,
    hash: u64,
}

/// Keys are hashes already, so one multiplication is enough.
fn mix(secret: u128, key: IdKey) -> u64 {
    let factors = secret ^ u128::from_le_bytes(key);
    let product = (factors >> 64) * u128::from(factors as u64);
    (product >> 64) as u64 ^ product as u64
}

impl<const TABLES: usize> Index<TABLES> {
    fn locate(&self, key: IdKey) -> Location {
        let hash = mix(self.secret, key);
        // A hash table uses only the lowest and the highest bits, so the middle ones choose the table.
        Location { table: (hash >> 40) as usize % TABLES, hash }
    }

    fn find<'a>(&self, key: IdKey, row_at: impl Fn(u32) -> &'a IdRow) -> Option<Original> {
        let Location { table, hash } = self.locate(key);
        let place = self.tables.get(table)?.find(hash, |place| row_at(*place).key == key)?;
        Some(row_at(*place).original())
    }

    /// The index stores no keys, so `row_at` must return the row at a place.
    fn entry<'a>(&mut self, key: IdKey, row_at: impl Fn(u32) -> &'a IdRow) -> Entry<'_, u32> {
        if self.tables.is_empty() {
            self.tables.resize_with(TABLES, HashTable::new);
        }
        let Location { table, hash } = self.locate(key);
        let hash_at = |place: &u32| mix(self.secret, row_at(*place).key);
        self.tables[table].entry(hash, |place| row_at(*place).key == key, hash_at)
    }

    /// Loads the memory that a change of this key needs. It compares no row, so nothing waits for the result.
    fn preload(&self, key: IdKey) {
        let Location { table, hash } = self.locate(key);
        let place = self.tables.get(table).and_then(|table| table.find(hash, |_| true));
        place.into_iter().for_each(prefetch);
    }

    /// Removes the key, unless a later event with the same id has replaced `place`.
    fn remove(&mut self, key: IdKey, place: u32) {
        let Location { table, hash } = self.locate(key);
        if let Ok(known) = self.tables[table].find_entry(hash, |known| *known == place) {
            known.remove();
        }
    }
}

/// A row in a [`Chain`].
#[derive(Clone, Copy, Debug)]
struct LinkedRow {
    row: IdRow,
    /// The place of its producer's next row. The last row of a chain has its own place here.
    next: u32,
}

/// Orders the chains by their oldest rows.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
struct ChainStart {
    offset: Offset,
    producer: ProducerId,
}

/// The rows of one producer, as a linked list from the oldest to the newest.
#[derive(Clone, Copy, Debug)]
struct Chain {
    first: u32,
    last: u32,
    count: usize,
}

impl Chain {
    /// Takes the oldest row out of the chain, and returns its place. The row itself stays in `rows`.
    fn pop(&mut self, rows: &[LinkedRow]) -> u32 {
        self.count -= 1;
        let next = rows[self.first as usize].next;
        std::mem::replace(&mut self.first, next)
    }
}

/// The ids of applied events.
#[derive(Clone, Debug, Default)]
pub(super) struct IdTable {
    /// Indexed by place.
    rows: Vec<LinkedRow>,
    /// The places of forgotten rows. The next rows get them.
    free: Vec<u32>,
    /// Only producers that have rows.
    chains: BTreeMap<ProducerId, Chain>,
    /// Finds the chain with the oldest row. An offset here can be lower than that of the chain's first row; `pop_oldest` corrects it.
    oldest: BinaryHeap<Reverse<ChainStart>>,
    index: Index<SHARDS>,
    /// Copies of the chains whose rows the current checkpoint has not encoded yet, the last producer first. Empty between checkpoints.
    unvisited: Vec<Chain>,
    /// The places of the rows that were forgotten during that checkpoint. The checkpoint may still read these rows.
    held_back: Vec<u32>,
    /// The XOR of the checksums of all rows.
    checksum: u64,
    /// The log time of the newest id that this process has removed from the table.
    forgotten_ns: Option<u64>,
    /// The table has forgotten no id since the cluster began. Always false before the cluster version `IDS_MAX_SINCE`.
    pub(super) is_complete: bool,
}

/// Only the rows count. Their places depend on when the node has started.
impl PartialEq for IdTable {
    fn eq(&self, other: &Self) -> bool {
        self.is_complete == other.is_complete && self.iter().eq(other.iter())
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
        self.index.find(key, |place| &self.rows[place as usize].row)
    }

    pub(super) const fn len(&self) -> usize {
        self.rows.len() - self.free.len() - self.held_back.len()
    }

    pub(super) const fn checksum(&self) -> u64 {
        self.checksum ^ self.is_complete as u64
    }

    pub(super) const fn forgotten_ns(&self) -> Option<u64> {
        self.forgotten_ns
    }

    /// All ids, ordered by producer and then by offset.
    pub(super) fn iter(&self) -> impl Iterator<Item = &IdRow> {
        self.chains.values().flat_map(|chain| {
            let next = |linked: &&LinkedRow| self.rows.get(linked.next as usize);
            let rows = std::iter::successors(self.rows.get(chain.first as usize), next);
            rows.take(chain.count).map(|linked| &linked.row)
        })
    }

    /// Starts a checkpoint. [`Self::visit`] will pass on exactly the present rows, even if ids are added or forgotten meanwhile.
    pub(super) fn begin_visit(&mut self) {
        self.unvisited = self.chains.values().rev().copied().collect();
    }

    /// Passes on the next rows, in the order of [`Self::iter`]. Returns whether any are left.
    pub(super) fn visit(&mut self, rows_max: usize, mut take: impl FnMut(&IdRow)) -> bool {
        for _ in 0..rows_max {
            let Some(chain) = self.unvisited.last_mut() else { break };
            let place = chain.pop(&self.rows);
            take(&self.rows[place as usize].row);
            self.unvisited.pop_if(|chain| chain.count == 0);
        }
        if self.unvisited.is_empty() {
            // The checkpoint has all its rows, so their places can be used again.
            self.free.append(&mut self.held_back);
        }
        !self.unvisited.is_empty()
    }

    /// Prefetches the index for several ids at once, because cache misses are most of the cost of adding an id.
    pub(super) fn preload(&self, added: &[IdRow], limits: IdLimits) {
        // A single id has no other loads to overlap with.
        let [first, _, ..] = added else { return };
        added.iter().for_each(|row| self.index.preload(row.key));
        if self.len() < limits.rows_max {
            return;
        }

        // A full table also forgets one id for each new one. Guess the chain that loses them, and load their keys too.
        let own = self.chains.get(&first.producer).filter(|own| own.count >= limits.own_max);
        let oldest = || self.oldest.peek().and_then(|Reverse(start)| self.chains.get(&start.producer));
        let Some(mut losing) = own.or_else(oldest).copied() else { return };
        for _ in 0..added.len().min(losing.count) {
            let place = losing.pop(&self.rows);
            self.index.preload(self.rows[place as usize].row.key);
        }
    }

    /// Adds the newest id of a producer. A full table also forgets one id. Returns false, and changes nothing, if the id is known.
    pub(super) fn add(&mut self, row: IdRow, limits: IdLimits) -> bool {
        let is_full = self.len() >= limits.rows_max;
        let place = self.free.last().copied().unwrap_or(self.rows.len() as u32);
        match self.index.entry(row.key, |place| &self.rows[place as usize].row) {
            Entry::Occupied(_) => return false,
            Entry::Vacant(vacant) => vacant.insert(place),
        };

        match self.free.pop() {
            Some(_) => self.rows[place as usize] = LinkedRow { row, next: place },
            None => self.rows.push(LinkedRow { row, next: place }),
        }
        self.checksum ^= row.checksum();

        // Try `get_mut` first: `BTreeMap::entry` is slow here, because it waits for the memory writes above.
        let own = match self.chains.get_mut(&row.producer) {
            Some(own) => own,
            None => {
                self.oldest.push(Reverse(ChainStart { offset: row.offset, producer: row.producer }));
                self.chains.entry(row.producer).or_insert(Chain { first: place, last: place, count: 0 })
            }
        };
        let loses_own = own.count >= limits.own_max;
        self.rows[own.last as usize].next = place;
        own.last = place;
        own.count += 1;

        if is_full {
            let place = if loses_own { own.pop(&self.rows) } else { self.pop_oldest() };
            self.forget(place);
        }
        true
    }

    /// Forgets some of the oldest ids, if there are too many.
    pub(super) fn forget_surplus(&mut self, limits: IdLimits) {
        for _ in 0..self.len().saturating_sub(limits.rows_max).min(SURPLUS_PER_ENTRY_MAX) {
            let place = self.pop_oldest();
            self.forget(place);
        }
    }

    /// Takes the oldest row of all out of its chain. Returns its place.
    fn pop_oldest(&mut self) -> u32 {
        loop {
            let mut oldest = self.oldest.peek_mut().expect("a full table has rows");
            let Reverse(ChainStart { offset, producer }) = &mut *oldest;
            let chain = self.chains.get_mut(producer).expect("each has a chain");
            let first = self.rows[chain.first as usize].row.offset;
            // Outdated offsets in the heap are corrected only here. After a correction, another chain may be the oldest.
            let is_current = *offset == first;
            *offset = first;
            if is_current {
                let place = chain.pop(&self.rows);
                if chain.count == 0 {
                    self.chains.remove(producer);
                    PeekMut::pop(oldest);
                }
                return place;
            }
        }
    }

    /// Removes a row from the index and the checksum, and releases its place. The caller has taken the row out of its chain.
    fn forget(&mut self, place: u32) {
        let row = &self.rows[place as usize].row;
        self.checksum ^= row.checksum();
        self.index.remove(row.key, place);
        self.forgotten_ns = self.forgotten_ns.max(Some(row.log_time_ns));
        self.is_complete = false;
        if self.unvisited.is_empty() { &mut self.free } else { &mut self.held_back }.push(place);
    }
}

/// An id, and the uncommitted entry that contains its event.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct PendingId {
    index: LogIndex,
    row: IdRow,
}

/// The ids of the leader's uncommitted events, including those in the open batch.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingIds {
    /// In the order of the log, with their entries.
    rows: VecDeque<PendingId>,
    /// The place of the first row. Places count up, and wrap around.
    first: u32,
    /// Only the ids in flight are here, so one hash table is enough.
    index: Index<1>,
}

impl PartialEq for PendingIds {
    fn eq(&self, other: &Self) -> bool {
        self.rows == other.rows
    }
}

impl Eq for PendingIds {}

impl Hash for PendingIds {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.rows.hash(state);
    }
}

impl PendingIds {
    pub(super) fn find(&self, key: IdKey) -> Option<Original> {
        self.index.find(key, |place| &self.rows[place.wrapping_sub(self.first) as usize].row)
    }

    pub(super) fn add(&mut self, index: LogIndex, row: IdRow) {
        let place = self.first.wrapping_add(self.rows.len() as u32);
        // An earlier leader may have forgotten the id, and stored it again. Then the later event counts.
        self.index
            .entry(row.key, |place| &self.rows[place.wrapping_sub(self.first) as usize].row)
            .insert(place);
        self.rows.push_back(PendingId { index, row });
    }

    /// Removes the rows of the entry that is applied. Their log time is not set.
    pub(super) fn take(&mut self, applied: LogIndex) -> Vec<IdRow> {
        let count = self.rows.partition_point(|pending| pending.index <= applied);
        let rows: Vec<IdRow> = self.rows.drain(..count).map(|pending| pending.row).collect();
        for row in &rows {
            self.index.remove(row.key, self.first);
            self.first = self.first.wrapping_add(1);
        }
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::{IdLimits, IdRow, IdTable, LogIndex, Offset, PendingIds, ProducerId, Sequence, id_key};
    use crate::base::prng::Prng;
    use crate::entry::TopicAndId;

    fn row(id: u64, offset: u64, producer: ProducerId) -> IdRow {
        let key = id_key(TopicAndId { topic: b"t", id: &id.to_le_bytes() });
        IdRow { key, offset: Offset(offset), producer, sequence: Sequence(offset), log_time_ns: 0 }
    }

    /// Adds one id for each of these producers to a table of four rows. Returns the offsets that are left.
    fn remembered(producers: &[u64]) -> Vec<u64> {
        let mut table = IdTable::default();
        for (offset, producer) in (1..).zip(producers) {
            let row = row(offset, offset, ProducerId(*producer));
            let limits = IdLimits { rows_max: 4, own_max: 2 };
            assert!(table.add(row, limits) && !table.add(row, limits));
        }
        (1..=producers.len() as u64)
            .filter(|id| table.find(row(*id, 1, ProducerId(1)).key).is_some())
            .collect()
    }

    #[test]
    fn full_table_forgets_its_oldest_id() {
        assert_eq!(remembered(&[1, 2, 3, 4]), [1, 2, 3, 4]);
        assert_eq!(remembered(&[1, 2, 3, 4, 5, 4]), [3, 4, 5, 6]);
    }

    #[test]
    fn import_keeps_half_of_the_other_ids() {
        assert_eq!(remembered(&[1, 1, 2, 2, 9, 9, 9, 9, 9]), [3, 4, 8, 9]);
        assert_eq!(remembered(&[9, 9, 9, 9, 9, 1, 1]), [4, 5, 6, 7]);
    }

    #[test]
    fn table_forgets_like_a_plain_list() {
        let mut random = Prng::new(7);
        for (rows_max, own_max) in [(1, 1), (2, 1), (5, 3), (40, 20), (60, 40)] {
            let limits = IdLimits { rows_max, own_max };
            let mut table = IdTable::default();
            let mut list = Vec::<IdRow>::new();
            for offset in 1..3000u64 {
                let producer = ProducerId(1 + random.below(1 + offset / 100 % 6));
                let row = row(random.below(100), offset, producer);
                let original = list.iter().find(|known| known.key == row.key).map(IdRow::original);
                assert_eq!((table.find(row.key), table.add(row, limits)), (original, original.is_none()));
                let loses_own = list.iter().filter(|it| it.producer == producer).count() >= own_max;
                list.extend(original.is_none().then_some(row));
                if list.len() > rows_max {
                    list.remove(list.iter().position(|it| !loses_own || it.producer == producer).unwrap());
                }
                let mut sorted = list.clone();
                sorted.sort_by_key(|it| it.producer);
                assert!(table.iter().eq(&sorted), "{rows_max} rows, offset {offset}");
            }
        }
    }

    #[test]
    fn checkpoint_ignores_later_ids() {
        let mut table = IdTable::default();
        let mut offsets = 1..;
        let mut add = |table: &mut IdTable, count| {
            let limits = IdLimits { rows_max: 30, own_max: 20 };
            offsets
                .by_ref()
                .take(count)
                .for_each(|id| assert!(table.add(row(id, id, ProducerId(1 + id / 7 % 3)), limits)));
        };
        for _ in 0..3 {
            add(&mut table, 100);
            let expected = Vec::from_iter(table.iter().copied());
            let mut visited = Vec::new();
            table.begin_visit();
            while table.visit(4, |row| visited.push(*row)) {
                add(&mut table, 9);
            }
            assert_eq!(visited, expected);
        }
        assert!(table.rows.len() < 100, "places are used again");
    }

    #[test]
    fn lower_limit_is_reached_in_steps() {
        let mut table = IdTable::default();
        let limits = |rows_max| IdLimits { rows_max, own_max: rows_max };
        (1..=2000).for_each(|id| assert!(table.add(row(id, id, ProducerId(1 + id % 3)), limits(2000))));
        for left in [976, 2, 2] {
            table.forget_surplus(limits(2));
            assert_eq!(table.len(), left);
        }
        assert!(table.add(row(1, 2001, ProducerId(3)), limits(3)));
        assert!(table.iter().map(|row| row.offset.0).eq([1999, 2000, 2001]));
    }

    #[test]
    fn pending_id_that_was_stored_again_outlasts_its_first_event() {
        let mut pending = PendingIds { first: u32::MAX, ..PendingIds::default() };
        let rows = [(7, 1), (8, 2), (7, 3)].map(|(id, offset)| row(id, offset, ProducerId(1)));
        rows.iter().for_each(|row| pending.add(LogIndex(row.offset.0), *row));
        assert_eq!(pending.take(LogIndex(2)), rows[..2]);
        assert_eq!(rows.map(|row| pending.find(row.key).map(|it| it.offset.0)), [Some(3), None, Some(3)]);
    }

    #[test]
    fn id_counts_within_its_topic() {
        assert_ne!(
            id_key(TopicAndId { topic: b"a", id: b"bc" }),
            id_key(TopicAndId { topic: b"ab", id: b"c" })
        );
        // The SHA-256 of the bytes 61 00 62. Checkpoints contain it, so it must never change.
        assert_eq!(
            u128::from_be_bytes(id_key(TopicAndId { topic: b"a", id: b"b" })),
            0x59b2_71ae_1bbc_b1d3_1d41_9298_17f4_b16f
        );
    }
}
