//! The hash index of ids. A *place* is the position of a row in its owner's list of rows.

use std::hash::{BuildHasher, RandomState};

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use tercet_core::base::prefetch::prefetch;

use super::row::{IdKey, IdRow, Original};

/// Finds the place of a row by its key. It stores only the places, to be small. It is never iterated,
/// so its order has no effect.
#[derive(Clone, Debug)]
pub(super) struct Index<const TABLES: usize> {
    /// Empty until the first row. Several tables grow one by one, so that no rehash pauses the node for long.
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

    pub(super) fn find<'a>(&self, key: IdKey, row_at: impl Fn(u32) -> &'a IdRow) -> Option<Original> {
        let Location { table, hash } = self.locate(key);
        let place = self.tables.get(table)?.find(hash, |place| row_at(*place).key == key)?;
        Some(row_at(*place).original())
    }

    /// The index stores no keys, so `row_at` must return the row at a place.
    pub(super) fn entry<'a>(&mut self, key: IdKey, row_at: impl Fn(u32) -> &'a IdRow) -> Entry<'_, u32> {
        if self.tables.is_empty() {
            self.tables.resize_with(TABLES, HashTable::new);
        }
        let Location { table, hash } = self.locate(key);
        let hash_at = |place: &u32| mix(self.secret, row_at(*place).key);
        self.tables[table].entry(hash, |place| row_at(*place).key == key, hash_at)
    }

    /// Loads the memory that a change of this key needs. It compares no row, so nothing waits for the result.
    pub(super) fn preload(&self, key: IdKey) {
        let Location { table, hash } = self.locate(key);
        let place = self.tables.get(table).and_then(|table| table.find(hash, |_| true));
        place.into_iter().for_each(prefetch);
    }

    /// Removes the key, unless a later event with the same id has replaced `place`.
    pub(super) fn remove(&mut self, key: IdKey, place: u32) {
        let Location { table, hash } = self.locate(key);
        if let Ok(known) = self.tables[table].find_entry(hash, |known| *known == place) {
            known.remove();
        }
    }
}
