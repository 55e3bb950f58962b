//! Publishers or subscribers of all connections. Their number has a limit, because that of a node's connections has one.
//!
//! A thread takes one out while it uses it. So any thread can close those that are in the pool.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Instant;

use parking_lot::Mutex;

pub struct Pool<K, T> {
    pub open_max: usize,
    state: Mutex<State<K, T>>,
}

struct State<K, T> {
    /// Each with the time of its return.
    idle: HashMap<K, (T, Instant)>,
    taken: usize,
}

/// The right to have one client open.
pub struct Permit<'a, K, T>(&'a Pool<K, T>);

impl<K: Hash + Eq + Clone, T> Pool<K, T> {
    pub fn new(open_max: usize) -> Self {
        Self { open_max, state: Mutex::new(State { idle: HashMap::new(), taken: 0 }) }
    }

    pub fn open_count(&self) -> usize {
        let state = self.state.lock();
        state.idle.len() + state.taken
    }

    pub fn take(&self, key: &K) -> Option<(T, Permit<'_, K, T>)> {
        let mut state = self.state.lock();
        let (client, _) = state.idle.remove(key)?;
        state.taken += 1;
        Some((client, Permit(self)))
    }

    /// Closes the longest idle client if necessary. `None`: all are in use.
    pub fn permit_new(&self) -> Option<Permit<'_, K, T>> {
        let mut state = self.state.lock();
        let mut closed = None;
        if state.idle.len() + state.taken >= self.open_max {
            let oldest = state.idle.iter().min_by_key(|(_, (_, since))| *since)?.0.clone();
            closed = state.idle.remove(&oldest);
        }
        state.taken += 1;
        drop(state);
        drop(closed);
        Some(Permit(self))
    }

    /// `is_unwanted` also gets the time of the last use.
    pub fn close_idle(&self, is_unwanted: impl Fn(&K, Instant) -> bool) {
        let closed: Vec<_> =
            self.state.lock().idle.extract_if(|key, (_, since)| is_unwanted(key, *since)).collect();
        drop(closed);
    }

    pub fn for_each_idle(&self, visit: impl Fn(&T, Instant)) {
        self.state.lock().idle.values().for_each(|(client, since)| visit(client, *since));
    }
}

impl<K: Hash + Eq, T> Permit<'_, K, T> {
    pub fn give_back(self, key: K, client: T) {
        let replaced = self.0.state.lock().idle.insert(key, (client, Instant::now()));
        drop(replaced);
    }
}

impl<K, T> Drop for Permit<'_, K, T> {
    fn drop(&mut self) {
        self.0.state.lock().taken -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::Pool;

    const OPEN_MAX: usize = 3;

    #[test]
    fn only_idle_clients_make_space() {
        let pool = Pool::new(OPEN_MAX);
        let mut permits: Vec<_> = (0..OPEN_MAX).map(|_| pool.permit_new().unwrap()).collect();
        assert!(pool.permit_new().is_none());
        permits.pop().unwrap().give_back("a", 1);
        let (client, permit) = pool.take(&"a").unwrap();
        assert!(pool.permit_new().is_none());
        permit.give_back("a", client);
        permits.push(pool.permit_new().unwrap());
        assert!(pool.take(&"a").is_none());
        assert_eq!(pool.open_count(), OPEN_MAX);
        permits.clear();
        assert_eq!(pool.open_count(), 0);
    }
}
