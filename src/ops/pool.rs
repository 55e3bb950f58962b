//! The open publishers or subscribers of a gateway. Their number has a limit, because a node accepts only a limited number of connections.
//!
//! A thread takes a client out while it uses it. So any thread can close the clients that are in the pool.
//!
//! A [`Permit`] counts towards the limit while its client is in use. A [`Lease`] instead reserves a key, so that only one thread at a time
//! uses its client. The callers open the clients; the pool only keeps and drops them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tercet_client::Cluster;
use tercet_client::system::Stopwatch;

pub struct Pool<K, T> {
    pub open_max: usize,
    state: Mutex<State<K, T>>,
    /// Wakes the threads that wait for a leased key.
    has_returned: Condvar,
    started: Stopwatch,
}

struct IdleClient<T> {
    client: T,
    /// When the client was returned, counted from the start of the pool.
    since: Duration,
}

struct State<K, T> {
    idle: BTreeMap<K, IdleClient<T>>,
    /// The number of permits.
    taken: usize,
    leased: BTreeSet<K>,
}

/// The right to have one client open.
pub struct Permit<'a, K, T>(&'a Pool<K, T>);

/// A key that no other thread has. Dropping this returns its client to the pool.
pub struct Lease<'a, K: Ord + Clone, T> {
    pool: &'a Pool<K, T>,
    key: K,
    pub client: Option<T>,
}

impl<K: Ord + Clone, T> State<K, T> {
    fn remove_oldest(&mut self) -> Option<T> {
        let (oldest, _) = self.idle.iter().min_by_key(|(_, idle)| idle.since)?;
        let oldest = oldest.clone();
        self.idle.remove(&oldest).map(|idle| idle.client)
    }
}

// Closing a client can wait for the network, so it happens without the lock.
impl<K: Ord + Clone, T> Pool<K, T> {
    pub fn new(cluster: &Cluster, open_max: usize) -> Self {
        let state = Mutex::new(State { idle: BTreeMap::new(), taken: 0, leased: BTreeSet::new() });
        Self { open_max, state, has_returned: Condvar::new(), started: cluster.start_stopwatch() }
    }

    pub fn open_count(&self) -> usize {
        let state = self.state.lock();
        state.idle.len() + state.taken
    }

    pub fn take(&self, key: &K) -> Option<(T, Permit<'_, K, T>)> {
        let mut state = self.state.lock();
        let client = state.idle.remove(key)?.client;
        state.taken += 1;
        Some((client, Permit(self)))
    }

    /// Closes the longest idle client if necessary. `None`: all are in use.
    pub fn permit_new(&self) -> Option<Permit<'_, K, T>> {
        let mut state = self.state.lock();
        let is_full = state.idle.len() + state.taken >= self.open_max;
        let closed = if is_full { Some(state.remove_oldest()?) } else { None };
        state.taken += 1;
        drop(state);
        drop(closed);
        Some(Permit(self))
    }

    /// Waits until no other thread has this key. The limit counts only idle clients then. `None`: the time is over.
    pub fn lease(&self, key: K, timeout: Duration) -> Option<Lease<'_, K, T>> {
        let mut state = self.state.lock();
        if self.has_returned.wait_while_for(&mut state, |it| it.leased.contains(&key), timeout).timed_out() {
            return None;
        }
        state.leased.insert(key.clone());
        let client = state.idle.remove(&key).map(|idle| idle.client);
        Some(Lease { pool: self, client, key })
    }

    /// `is_unwanted` also gets the time since the last use.
    pub fn close_idle(&self, is_unwanted: impl Fn(&K, Duration) -> bool) {
        let now = self.started.elapsed();
        let is_closed = |key: &K, idle: &mut IdleClient<T>| is_unwanted(key, now.saturating_sub(idle.since));
        let closed: Vec<_> = self.state.lock().idle.extract_if(.., is_closed).collect();
        drop(closed);
    }

    /// `visit` also gets the time since the last use.
    pub fn for_each_idle(&self, visit: impl Fn(&T, Duration)) {
        let now = self.started.elapsed();
        self.state.lock().idle.values().for_each(|idle| visit(&idle.client, now.saturating_sub(idle.since)));
    }
}

impl<K: Ord, T> Permit<'_, K, T> {
    pub fn give_back(self, key: K, client: T) {
        let pool = self.0;
        let replaced =
            pool.state.lock().idle.insert(key, IdleClient { client, since: pool.started.elapsed() });
        drop(replaced);
    }
}

impl<K, T> Drop for Permit<'_, K, T> {
    fn drop(&mut self) {
        self.0.state.lock().taken -= 1;
    }
}

impl<K: Ord + Clone, T> Drop for Lease<'_, K, T> {
    fn drop(&mut self) {
        let pool = self.pool;
        let mut state = self.pool.state.lock();
        if let Some(client) = self.client.take() {
            state.idle.insert(self.key.clone(), IdleClient { client, since: pool.started.elapsed() });
        }
        state.leased.remove(&self.key);
        let closed = (state.idle.len() > pool.open_max).then(|| state.remove_oldest());
        drop(state);
        pool.has_returned.notify_all();
        drop(closed);
    }
}

#[cfg(test)]
mod tests {
    use super::{Cluster, Duration, Pool};

    const OPEN_MAX: usize = 3;

    fn new_pool() -> Pool<&'static str, u8> {
        Pool::new(&Cluster::new("127.0.0.1:1").unwrap(), OPEN_MAX)
    }

    #[test]
    fn only_idle_clients_make_space() {
        let pool = new_pool();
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

    #[test]
    fn one_thread_has_a_leased_key() {
        let pool = new_pool();
        let lease = |key| pool.lease(key, Duration::ZERO);
        let mut first = lease("a").unwrap();
        first.client = Some(1);
        assert!(lease("a").is_none());
        drop(first);
        assert_eq!(lease("a").unwrap().client, Some(1));
        ["b", "c", "d"].into_iter().for_each(|key| lease(key).unwrap().client = Some(2));
        assert_eq!((lease("a").unwrap().client, pool.open_count()), (None, OPEN_MAX));
    }
}
