//! An ordered map whose clones share their memory: a B-tree that copies a shared node before it changes it (decision 0028).
//!
//! Each node except the root is at least half full, so the memory follows the number of entries, whichever of them are removed.
//!
//! A snapshot needs the rows of one moment while new events change them. Cloning a `BTreeMap` would stop the tables and double
//! their memory. Here a clone copies one pointer, and a change copies only the shared nodes on its path.
//!
//! The tables keep their rows and due times in such maps. A change spends most of its time waiting for memory, so [`Map::prefetch_entries`]
//! loads the paths to several keys at the same time.

use std::borrow::Borrow;
use std::hint::select_unpredictable;
use std::ops::Bound;
use std::sync::Arc;

use tercet_core::base::prefetch::{prefetch, prefetch_shared};

/// A node with more entries or children is split.
const ENTRIES_MAX: usize = 32;

#[derive(Clone)]
pub struct Map<K, V> {
    root: Arc<Node<K, V>>,
    len: usize,
}

#[derive(Clone)]
enum Node<K, V> {
    Leaf(Vec<(K, V)>),
    Branch(Children<K, V>),
}

/// A subtree. `key` is greater than all keys in earlier children, and at most the lowest key in this child. Searches ignore the `key` of
/// the first child.
#[derive(Clone)]
struct Child<K, V> {
    key: K,
    node: Arc<Node<K, V>>,
}

type Children<K, V> = Vec<Child<K, V>>;

/// The place of the child that can have `key`. This compares the same keys as a [`Search`], which may have loaded them.
fn find_child<K: Borrow<Q>, V, Q: Ord + ?Sized>(children: &Children<K, V>, key: &Q) -> usize {
    let mut first = 0;
    let mut count = children.len();
    while count > 1 {
        let half = count / 2;
        let middle_key = &children[first + half].key;
        first += select_unpredictable(middle_key.borrow() <= key, half, 0);
        count -= half;
    }
    first
}

fn find_entry<K: Borrow<Q>, V, Q: Ord + ?Sized>(entries: &[(K, V)], key: &Q) -> Result<usize, usize> {
    entries.binary_search_by(|(other, _)| other.borrow().cmp(key))
}

/// Inserts an item, and grows the list by at most 8 places. A `Vec` would double its memory, and never return it.
fn insert_at<T>(list: &mut Vec<T>, at: usize, item: T) {
    if list.len() == list.capacity() {
        list.reserve_exact(list.len().clamp(1, 8));
    }
    list.insert(at, item);
}

fn remove_at<T>(list: &mut Vec<T>, at: usize) -> T {
    if list.capacity() > 2 * list.len() {
        list.shrink_to_fit();
    }
    list.remove(at)
}

/// Removes and returns the second half.
fn halve<T>(list: &mut Vec<T>) -> Vec<T> {
    let second = list.split_off(list.len() / 2);
    list.shrink_to_fit();
    second
}

fn join<T>(first: &mut Vec<T>, second: Vec<T>) {
    first.reserve_exact(second.len());
    first.extend(second);
}

impl<K: Ord + Clone, V: Clone> Node<K, V> {
    const fn len(&self) -> usize {
        match self {
            Self::Leaf(entries) => entries.len(),
            Self::Branch(children) => children.len(),
        }
    }

    fn split_if_full(children: &mut Children<K, V>, at: usize) {
        if children[at].node.len() <= ENTRIES_MAX {
            return;
        }
        let second = match Arc::make_mut(&mut children[at].node) {
            Self::Leaf(entries) => {
                let second = halve(entries);
                let (first_key, _) = &second[0];
                Child { key: first_key.clone(), node: Arc::new(Self::Leaf(second)) }
            }
            Self::Branch(children) => {
                let second = halve(children);
                Child { key: second[0].key.clone(), node: Arc::new(Self::Branch(second)) }
            }
        };
        insert_at(children, at + 1, second);
    }

    fn insert(&mut self, key: K, value: V) {
        match self {
            Self::Leaf(entries) => {
                let at = find_entry(entries, &key).expect_err("the key is new");
                insert_at(entries, at, (key, value));
            }
            Self::Branch(children) => {
                let at = find_child(children, &key);
                Arc::make_mut(&mut children[at].node).insert(key, value);
                Self::split_if_full(children, at);
            }
        }
    }

    fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let children = match self {
            Self::Leaf(entries) => return find_entry(entries, key).ok().map(|at| remove_at(entries, at).1),
            Self::Branch(children) => children,
        };
        let at = find_child(children, key);
        let removed = Arc::make_mut(&mut children[at].node).remove(key);
        if children[at].node.len() < ENTRIES_MAX / 2 {
            // Joins the child with a neighbour, and splits the result again if it is too large.
            let first = at.min(children.len() - 2);
            let second = Arc::unwrap_or_clone(remove_at(children, first + 1).node);
            match (Arc::make_mut(&mut children[first].node), second) {
                (Self::Leaf(first), Self::Leaf(second)) => join(first, second),
                (Self::Branch(first), Self::Branch(second)) => join(first, second),
                _ => unreachable!("all leaves have the same depth"),
            }
            Self::split_if_full(children, first);
        }
        removed
    }
}

/// A binary search that can pause after each comparison.
struct Search<'a, K, V> {
    key: K,
    node: &'a Node<K, V>,
    /// The places in this node that are still possible.
    first: usize,
    count: usize,
}

impl<K: Ord + Clone, V: Clone> Search<'_, K, V> {
    /// Begins the search in the current node. Returns the number of its entries or children.
    fn begin_node(&mut self) -> usize {
        self.first = 0;
        self.count = self.node.len();
        if self.count > 0 {
            prefetch(self.middle_key());
        }
        self.count
    }

    fn middle_key(&self) -> &K {
        let middle = self.first + self.count / 2;
        match self.node {
            Node::Leaf(entries) => &entries[middle].0,
            Node::Branch(children) => &children[middle].key,
        }
    }

    fn compare_once(&mut self) {
        if self.count > 1 {
            let half = self.count / 2;
            // A branch would be mispredicted half of the time.
            self.first += select_unpredictable(*self.middle_key() <= self.key, half, 0);
            self.count -= half;
            prefetch(self.middle_key());
        }
    }

    /// Continues with the child that it has found. False: it has ended in a leaf.
    fn descend(&mut self, found: impl Fn(&V)) -> bool {
        match self.node {
            Node::Leaf(entries) => {
                entries.get(self.first).into_iter().for_each(|(_, value)| found(value));
                false
            }
            Node::Branch(children) => {
                let child = &children[self.first].node;
                prefetch_shared(child);
                self.node = child;
                true
            }
        }
    }
}

impl<K, V> Default for Map<K, V> {
    fn default() -> Self {
        Self { root: Arc::new(Node::Leaf(Vec::new())), len: 0 }
    }
}

impl<K: Ord + Clone, V: Clone> Map<K, V> {
    pub const fn len(&self) -> usize {
        self.len
    }

    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let mut node = &*self.root;
        loop {
            match node {
                Node::Leaf(entries) => return find_entry(entries, key).ok().map(|at| &entries[at].1),
                Node::Branch(children) => node = &children[find_child(children, key)].node,
            }
        }
    }

    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let mut node = &mut self.root;
        loop {
            match Arc::make_mut(node) {
                Node::Leaf(entries) => return find_entry(entries, key).ok().map(|at| &mut entries[at].1),
                Node::Branch(children) => {
                    let at = find_child(children, key);
                    node = &mut children[at].node;
                }
            }
        }
    }

    /// Loads the way to each key into the processor's cache. The searches take turns after each comparison, so they wait for their
    /// memory at the same time. `found` gets the value of each key, or that of a neighbour.
    pub fn prefetch_entries<'a>(keys: impl Iterator<Item = (&'a Self, K)>, found: impl Fn(&V))
    where
        Self: 'a,
    {
        let mut searches: Vec<_> =
            keys.map(|(map, key)| Search { key, node: &map.root, first: 0, count: 0 }).collect();
        while !searches.is_empty() {
            let mut count_max = searches.iter_mut().map(Search::begin_node).max().unwrap_or(0);
            while count_max > 1 {
                searches.iter_mut().for_each(Search::compare_once);
                count_max -= count_max / 2;
            }
            searches.retain_mut(|search| search.descend(&found));
        }
    }

    /// The map must not have this key.
    pub fn insert(&mut self, key: K, value: V) {
        let root = Arc::make_mut(&mut self.root);
        // Only a full root can split, and only then is a copy of the key needed below.
        let unused_key = (root.len() == ENTRIES_MAX).then(|| key.clone());
        root.insert(key, value);
        self.len += 1;
        if let Some(key) = unused_key.filter(|_| root.len() > ENTRIES_MAX) {
            // The tree grows by one level. The first child needs a key, although searches ignore that key.
            let old_root = std::mem::replace(root, Node::Leaf(Vec::new()));
            let mut children = vec![Child { key, node: Arc::new(old_root) }];
            Node::split_if_full(&mut children, 0);
            *root = Node::Branch(children);
        }
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let removed = Arc::make_mut(&mut self.root).remove(key)?;
        self.len -= 1;
        if let Node::Branch(children) = &*self.root
            && let [only] = &children[..]
        {
            self.root = Arc::clone(&only.node);
        }
        Some(removed)
    }

    /// The entries from this bound on, in order.
    pub fn iter_from<'a, Q: Ord + ?Sized>(
        &'a self,
        mut first: Bound<&'a Q>,
    ) -> impl Iterator<Item = &'a (K, V)>
    where
        K: Borrow<Q>,
    {
        let mut root = Some(&*self.root);
        // For each level above the current leaf, this has the children that are not visited yet.
        let mut branches = Vec::new();
        let mut leaf = [].iter();
        std::iter::from_fn(move || {
            loop {
                if let Some(entry) = leaf.next() {
                    return Some(entry);
                }
                match (root.take().or_else(|| next_child(&mut branches))?, first) {
                    (Node::Branch(children), Bound::Unbounded) => branches.push(children.iter()),
                    (Node::Branch(children), Bound::Included(key) | Bound::Excluded(key)) => {
                        branches.push(children[find_child(children, key)..].iter());
                    }
                    (Node::Leaf(entries), _) => {
                        // The bound matters only in the first leaf. All later leaves are read from their start.
                        let at = match std::mem::replace(&mut first, Bound::Unbounded) {
                            Bound::Unbounded => 0,
                            Bound::Included(key) => find_entry(entries, key).unwrap_or_else(|at| at),
                            Bound::Excluded(key) => {
                                find_entry(entries, key).map_or_else(|at| at, |at| at + 1)
                            }
                        };
                        leaf = entries[at..].iter();
                    }
                }
            }
        })
    }
}

fn next_child<'a, K, V>(branches: &mut Vec<std::slice::Iter<'a, Child<K, V>>>) -> Option<&'a Node<K, V>> {
    loop {
        match branches.last_mut()?.next() {
            Some(child) => return Some(&child.node),
            None => drop(branches.pop()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::collections::BTreeMap;

    use tercet_core::base::prng::Prng;

    use super::{Bound, Map};

    fn assert_same(map: &Map<Vec<u8>, u64>, model: &BTreeMap<Vec<u8>, u64>, key: &[u8]) {
        assert_eq!((map.len(), map.get(key)), (model.len(), model.get(key)));
        let prefetched = RefCell::new(Vec::new());
        let keys = model.keys().step_by(97).map(|key| (map, key.clone()));
        Map::prefetch_entries(keys, |value| prefetched.borrow_mut().push(*value));
        assert!(prefetched.borrow().iter().eq(model.values().step_by(97)));
        for first in [Bound::Unbounded, Bound::Included(key), Bound::Excluded(key)] {
            let found = map.iter_from(first).map(|(key, value)| (key, value));
            assert!(found.eq(model.range::<[u8], _>((first, Bound::Unbounded))), "from {first:?}");
        }
    }

    #[test]
    fn map_and_its_clones_follow_a_model() {
        let mut prng = Prng::new(1);
        let mut map = Map::default();
        let mut model = BTreeMap::new();
        let mut earlier = (map.clone(), model.clone());
        // It grows to four levels, and becomes empty again.
        for (round, puts_per_million) in [950_000, 50_000, 0, 700_000].into_iter().enumerate() {
            for step in 0..120_000 {
                let number = if round == 2 { step } else { prng.below(40_000) };
                let key = number.to_be_bytes().to_vec();
                if !prng.chance(puts_per_million) {
                    assert_eq!(map.remove(&key[..]), model.remove(&key));
                } else if model.insert(key.clone(), step).is_none() {
                    map.insert(key.clone(), step);
                } else {
                    *map.get_mut(&key[..]).unwrap() = step;
                }
                if step % 5000 == 0 {
                    assert_same(&earlier.0, &earlier.1, &key);
                    assert_same(&map, &model, &key);
                    earlier = (map.clone(), model.clone());
                }
            }
            assert_eq!(map.len() == 0, round == 2);
        }
    }
}
