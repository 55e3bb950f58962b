//! The ids of recent events, so that an event is stored once, whoever publishes it (decision 0023).

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::hash::{BuildHasher, Hash, Hasher, RandomState};

use sha2::{Digest, Sha256};

use crate::base::checksum::fold64;
use crate::base::ids::{COUNTER_MAX, LogIndex, Offset, ProducerId, Sequence};
use crate::base::layout::layout;
use crate::entry::{EventsView, raw_events};

/// Stands for a topic and an id. Nobody can find another id with the same key.
pub type IdKey = [u8; 16];

/// A topic contains no zero, so no other pair has the same bytes.
pub fn id_key((topic, id): (&[u8], &[u8])) -> IdKey {
    let digest = Sha256::new().chain_update(topic).chain_update([0]).chain_update(id).finalize();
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

    /// The offset decides the other fields.
    fn checksum(&self) -> u64 {
        fold64(u128::from_le_bytes(self.key) as u64, self.offset.0)
    }
}

/// The events of a batch that have ids, except those of the producers for which `is_publisher` is false.
pub(super) fn rows_of<'a>(
    events: &'a EventsView<'a>,
    log_time_ns: u64,
    is_publisher: &dyn Fn(ProducerId) -> bool,
) -> impl Iterator<Item = IdRow> + use<'a> {
    let publishers: Vec<_> =
        events.producers().iter().map(|it| is_publisher(it.id).then_some(it.id)).collect();
    raw_events(events.encoded()).zip(events.base_offset().0..).filter_map(move |((raw, bytes), offset)| {
        let producer = publishers[usize::from(raw.producer_slot())]?;
        let (key, sequence) = (id_key(raw.id(bytes)?), raw.sequence());
        Some(IdRow { key, offset: Offset(offset), producer, sequence, log_time_ns })
    })
}

/// The first event with an id.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Original {
    pub offset: Offset,
    pub producer: ProducerId,
    pub sequence: Sequence,
}

/// Keys are hashes already, so one multiplication is enough. Clients don't know its factors, and can't choose keys that collide.
#[derive(Clone, Copy, Debug)]
struct KeyHasher(u128);

impl Default for KeyHasher {
    fn default() -> Self {
        let random = RandomState::new();
        Self(u128::from(random.hash_one(0)) << 64 | u128::from(random.hash_one(1)))
    }
}

impl BuildHasher for KeyHasher {
    type Hasher = Self;

    fn build_hasher(&self) -> Self {
        *self
    }
}

impl Hasher for KeyHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 ^= bytes.first_chunk().map_or(0, |key| u128::from_le_bytes(*key));
    }

    fn finish(&self) -> u64 {
        let product = (self.0 >> 64) * u128::from(self.0 as u64);
        (product >> 64) as u64 ^ product as u64
    }
}

/// What only speeds up a search, or is only shown. It is no part of the state that nodes compare, so the order of the hash
/// map has no effect.
#[derive(Clone, Debug, Default)]
struct Lookup {
    originals: HashMap<u128, Original, KeyHasher>,
    /// When the newest id was stored that this process has forgotten.
    forgotten_ns: Option<u64>,
}

impl PartialEq for Lookup {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Lookup {}

impl Hash for Lookup {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl Lookup {
    fn get(&self, key: IdKey) -> Option<Original> {
        self.originals.get(&u128::from_le_bytes(key)).copied()
    }
}

/// The ids of applied events.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct IdTable {
    /// For each producer, the oldest first. None is empty.
    rows: BTreeMap<ProducerId, VecDeque<IdRow>>,
    /// The oldest row of each producer.
    oldest: BTreeSet<(Offset, ProducerId)>,
    /// The XOR of the checksums of all rows.
    checksum: u64,
    lookup: Lookup,
}

impl IdTable {
    pub(super) fn find(&self, key: IdKey) -> Option<Original> {
        self.lookup.get(key)
    }

    pub(super) fn len(&self) -> usize {
        self.lookup.originals.len()
    }

    pub(super) const fn checksum(&self) -> u64 {
        self.checksum
    }

    pub(super) const fn forgotten_ns(&self) -> Option<u64> {
        self.lookup.forgotten_ns
    }

    /// By producer, and then by offset.
    pub(super) fn iter(&self) -> impl Iterator<Item = &IdRow> {
        self.rows.values().flatten()
    }

    /// Adds the newest id of a producer. Returns false, and changes nothing, if it is known.
    ///
    /// A full table forgets its oldest id. If the producer has half of it, its own oldest id is forgotten instead, so that an
    /// import doesn't push out the ids of others.
    pub(super) fn add(&mut self, row: IdRow, rows_max: usize) -> bool {
        let is_full = self.len() >= rows_max;
        match self.lookup.originals.entry(u128::from_le_bytes(row.key)) {
            Entry::Occupied(_) => return false,
            Entry::Vacant(place) => place.insert(row.original()),
        };
        self.checksum ^= row.checksum();
        let own = self.rows.entry(row.producer).or_default();
        if own.is_empty() {
            self.oldest.insert((row.offset, row.producer));
        }
        let has_half = 2 * own.len() >= rows_max;
        own.push_back(row);
        if is_full && let Some(&(_, oldest)) = self.oldest.first() {
            self.forget_oldest_of(if has_half { row.producer } else { oldest });
        }
        true
    }

    fn forget_oldest_of(&mut self, producer: ProducerId) {
        let rows = self.rows.get_mut(&producer).expect("the producer has rows");
        let row = rows.pop_front().expect("no producer has an empty list");
        self.checksum ^= row.checksum();
        self.lookup.originals.remove(&u128::from_le_bytes(row.key));
        self.lookup.forgotten_ns = self.lookup.forgotten_ns.max(Some(row.log_time_ns));
        self.oldest.remove(&(row.offset, producer));
        let Some(next) = rows.front() else { return drop(self.rows.remove(&producer)) };
        self.oldest.insert((next.offset, producer));
        if rows.len() < rows.capacity() / 4 {
            rows.shrink_to(2 * rows.len());
        }
    }
}

/// The ids of the leader's staged and uncommitted events.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct PendingIds {
    /// In the order of the log, with their entries.
    rows: VecDeque<(LogIndex, IdKey, Offset)>,
    lookup: Lookup,
}

impl PendingIds {
    pub(super) fn find(&self, key: IdKey) -> Option<Original> {
        self.lookup.get(key)
    }

    pub(super) fn add(&mut self, index: LogIndex, row: &IdRow) {
        self.rows.push_back((index, row.key, row.offset));
        self.lookup.originals.insert(u128::from_le_bytes(row.key), row.original());
    }

    pub(super) fn remove_applied(&mut self, applied: LogIndex) {
        while let Some((_, key, offset)) = self.rows.pop_front_if(|(index, ..)| *index <= applied) {
            // An earlier leader may have forgotten the id, and stored it again.
            if let Entry::Occupied(known) = self.lookup.originals.entry(u128::from_le_bytes(key))
                && known.get().offset == offset
            {
                known.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{IdRow, IdTable, Offset, ProducerId, Sequence, id_key};

    /// Adds one id for each of these producers to a table of four rows. Returns the offsets that are left.
    fn remembered(producers: &[u64]) -> Vec<u64> {
        let (mut table, key) = (IdTable::default(), |offset: u64| id_key((b"t", &offset.to_le_bytes())));
        for (offset, producer) in (1..).zip(producers) {
            let (producer, sequence) = (ProducerId(*producer), Sequence(offset));
            let row = IdRow { key: key(offset), offset: Offset(offset), producer, sequence, log_time_ns: 0 };
            assert!(table.add(row, 4) && !table.add(row, 4));
        }
        (1..=producers.len() as u64).filter(|offset| table.find(key(*offset)).is_some()).collect()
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
    fn id_counts_within_its_topic() {
        assert_ne!(id_key((b"a", b"bc")), id_key((b"ab", b"c")));
        // The SHA-256 of the bytes 61 00 62. Checkpoints contain it, so it must never change.
        assert_eq!(u128::from_be_bytes(id_key((b"a", b"b"))), 0x59b2_71ae_1bbc_b1d3_1d41_9298_17f4_b16f);
    }
}
