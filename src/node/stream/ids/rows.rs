//! The memory of the table of ids: its rows, their index, and the linked lists that give their order.
//!
//! A *place* is the position of a row in the vector of all rows. Encoding all rows at once would pause the node, so a checkpoint
//! follows the links in steps. Meanwhile, the places of forgotten rows are not used again.

use hashbrown::hash_table::Entry;

use super::index::Index;
use super::row::{IdKey, IdRow, Original};

/// A hash table moves all its places when it grows. To keep that pause short, the index of all ids has this many tables.
const SHARDS: usize = 64;

#[derive(Clone, Copy, Debug)]
struct LinkedRow {
    row: IdRow,
    /// The place of the next row in its chain. The last row of a chain has its own place here.
    next: u32,
}

/// A linked list of rows, from the oldest to the newest. A copy reads the same rows.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Chain {
    first: u32,
    last: u32,
    pub(super) count: usize,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Rows {
    /// Indexed by place.
    rows: Vec<LinkedRow>,
    /// The places of forgotten rows. The next rows get them.
    free: Vec<u32>,
    /// The places of the rows that were forgotten while a checkpoint may still read them. `None` between checkpoints.
    held_back: Option<Vec<u32>>,
    index: Index<SHARDS>,
    /// The XOR of the checksums of all rows.
    pub(super) checksum: u64,
}

impl Rows {
    pub(super) fn find(&self, key: IdKey) -> Option<Original> {
        self.index.find(key, |place| &self.rows[place as usize].row)
    }

    pub(super) fn len(&self) -> usize {
        self.rows.len() - self.free.len() - self.held_back.as_ref().map_or(0, Vec::len)
    }

    /// The oldest row of a chain that is not empty.
    pub(super) fn first(&self, chain: &Chain) -> &IdRow {
        &self.rows[chain.first as usize].row
    }

    /// The newest row of a chain that is not empty.
    pub(super) fn last(&self, chain: &Chain) -> &IdRow {
        &self.rows[chain.last as usize].row
    }

    /// Moves a copy of a chain past its oldest row, which stays in the table.
    pub(super) fn next(&self, chain: &mut Chain) -> Option<&IdRow> {
        chain.count = chain.count.checked_sub(1)?;
        let linked = &self.rows[chain.first as usize];
        chain.first = linked.next;
        Some(&linked.row)
    }

    pub(super) fn iter(&self, mut chain: Chain) -> impl Iterator<Item = &IdRow> {
        std::iter::from_fn(move || self.next(&mut chain))
    }

    pub(super) fn preload(&self, key: IdKey) {
        self.index.preload(key);
    }

    /// Adds the newest row of a chain. Returns false, and changes nothing, if its key is known.
    pub(super) fn push(&mut self, chain: &mut Chain, row: IdRow) -> bool {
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

        match chain.count {
            0 => chain.first = place,
            _ => self.rows[chain.last as usize].next = place,
        }
        chain.last = place;
        chain.count += 1;
        true
    }

    /// Removes the oldest row of a chain from the table.
    pub(super) fn pop(&mut self, chain: &mut Chain) -> IdRow {
        let place = chain.first;
        let row = *self.next(chain).expect("only a chain with rows can lose one");
        self.checksum ^= row.checksum();
        self.index.remove(row.key, place);
        self.held_back.as_mut().unwrap_or(&mut self.free).push(place);
        row
    }

    /// From now on, copies of the chains stay readable.
    pub(super) fn hold_back(&mut self) {
        self.held_back.get_or_insert_default();
    }

    pub(super) fn release(&mut self) {
        self.free.extend(self.held_back.take().unwrap_or_default());
    }

    #[cfg(test)]
    pub(super) const fn places(&self) -> usize {
        self.rows.len()
    }
}
