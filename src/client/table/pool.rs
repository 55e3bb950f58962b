//! The connections that the tables of a cluster share.
//!
//! Each call has a client for itself, and opens one if none is idle. So no call waits for another, and a client that has failed is
//! dropped without affecting others.
//!
//! A write without a result can still reach the leader, and undo a newer write. So the pool remembers its producer. The next current read or
//! write of that table first opens the producer again, which fences the old write. A transaction first fences all such writes.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use super::read::RowReader;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::publisher::Publisher;
use crate::system::process::{Process, lock_unless_forked};

/// The maximum number of idle readers, and of idle publishers. Each has a connection to every node.
const IDLE_MAX: usize = 64;
/// The lower limit while no call runs. Nothing would close idle clients later, and a node accepts only a limited number of connections.
const RESTING_MAX: usize = 4;

pub(super) struct TablePool {
    pub cluster: Cluster,
    process: Process,
    readers: Idle<RowReader>,
    publishers: Idle<NamedPublisher>,
    unsettled: Arc<Mutex<Vec<UnsettledWrite>>>,
}

/// The cluster keeps this, so that the writes without a result outlive the pool's last handle.
struct LastPool {
    pool: Weak<TablePool>,
    process: Process,
    unsettled: Arc<Mutex<Vec<UnsettledWrite>>>,
}

struct NamedPublisher {
    producer: String,
    publisher: Publisher,
}

/// A write that has no result, and may still be on its way to the leader.
#[derive(Clone, PartialEq, Eq)]
struct UnsettledWrite {
    tables: Vec<String>,
    producer: String,
}

struct Idle<T> {
    clients: Mutex<Vec<T>>,
    /// The number of calls that are running.
    calls: AtomicUsize,
}

impl<T> Idle<T> {
    const fn new() -> Self {
        Self { clients: Mutex::new(Vec::new()), calls: AtomicUsize::new(0) }
    }

    /// `call` gets an idle client if there is one. The client that it leaves there is kept.
    fn lend<R>(&self, call: impl FnOnce(&mut Option<T>) -> R) -> R {
        let lock = || self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        self.calls.fetch_add(1, Ordering::Relaxed);
        let mut client = lock().pop();
        let result = call(&mut client);
        let limit = if self.calls.fetch_sub(1, Ordering::Relaxed) > 1 { IDLE_MAX } else { RESTING_MAX };
        let mut idle = lock();
        idle.extend(client);
        let surplus = idle.len().saturating_sub(limit);
        // Closing a client can wait for the network, so it happens without the lock.
        let _closed: Vec<T> = idle.drain(..surplus).collect();
        drop(idle);
        result
    }
}

impl TablePool {
    /// The pool lasts as long as one of its handles. A forked child gets its own.
    pub fn of(cluster: &Cluster) -> Arc<Self> {
        let mut shared = lock_unless_forked(&cluster.table_pool);
        let last = shared.as_ref().and_then(|shared| shared.as_ref()?.downcast_ref::<LastPool>());
        let last = last.filter(|last| last.process.is_current());
        if let Some(pool) = last.and_then(|last| last.pool.upgrade()) {
            return pool;
        }
        let unsettled = last.map_or_else(Arc::default, |last| Arc::clone(&last.unsettled));
        let pool = Arc::new(Self {
            cluster: cluster.clone(),
            process: Process::current(),
            readers: Idle::new(),
            publishers: Idle::new(),
            unsettled: Arc::clone(&unsettled),
        });
        if let Some(shared) = &mut shared {
            let last = LastPool { pool: Arc::downgrade(&pool), process: Process::current(), unsettled };
            **shared = Some(Box::new(last));
        }
        pool
    }

    pub fn read<T>(&self, read: impl FnOnce(&mut RowReader) -> Result<T, Error>) -> Result<T, Error> {
        self.process.check()?;
        self.readers.lend(|idle| {
            let mut reader = idle.take().map_or_else(|| RowReader::new(&self.cluster), Ok)?;
            read(&mut reader).inspect(|_| *idle = Some(reader))
        })
    }

    /// `write` must leave no event in flight.
    pub fn write<T>(
        &self,
        tables: &[String],
        write: impl Fn(&Publisher) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.settle_if(|earlier| earlier.tables.iter().any(|table| tables.contains(table)))?;
        self.publishers.lend(|idle| {
            loop {
                let was_idle = idle.is_some();
                let named = idle.take().map_or_else(|| self.open_publisher(), Ok)?;
                match write(&named.publisher) {
                    // The cluster has forgotten the producer while it was idle.
                    Err(Error::IdentityExpired { .. }) if was_idle => {}
                    Err(error @ Error::UnknownResult { .. }) => {
                        let unsettled = UnsettledWrite { tables: tables.to_vec(), producer: named.producer };
                        self.lock_unsettled().push(unsettled);
                        return Err(error);
                    }
                    written => return written.inspect(|_| *idle = Some(named)),
                }
            }
        })
    }

    fn open_publisher(&self) -> Result<NamedPublisher, Error> {
        let producer = self.cluster.random_producer_name();
        let publisher = self.cluster.open_for_tables(&producer)?;
        Ok(NamedPublisher { producer, publisher })
    }

    /// Fences the writes of this table that had no result. Otherwise one could arrive late, and undo a newer write.
    pub fn settle(&self, table: &str) -> Result<(), Error> {
        self.settle_if(|write| write.tables.iter().any(|written| written == table))
    }

    pub fn settle_all(&self) -> Result<(), Error> {
        self.settle_if(|_| true)
    }

    fn settle_if(&self, is_wanted: impl Fn(&UnsettledWrite) -> bool) -> Result<(), Error> {
        self.process.check()?;
        loop {
            let Some(write) = self.lock_unsettled().iter().find(|write| is_wanted(write)).cloned() else {
                return Ok(());
            };
            // Opening the producer is the fence. The new publisher is not needed.
            self.cluster.open_for_tables(&write.producer)?;
            self.lock_unsettled().retain(|other| *other != write);
        }
    }

    fn lock_unsettled(&self) -> MutexGuard<'_, Vec<UnsettledWrite>> {
        self.unsettled.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
