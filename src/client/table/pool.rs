//! The connections that the tables of a cluster share.
//!
//! Each call has a client for itself, and opens one if none is idle. So no call waits for another, and a client that has failed is
//! dropped without affecting others.

use std::any::Any;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use super::read::RowReader;
use crate::client::cluster::Cluster;
use crate::client::error::Error;
use crate::client::process::{Process, lock_unless_forked};
use crate::client::publisher::Publisher;

/// The maximum number of idle readers, and of idle publishers. Each has a connection to every node.
const IDLE_MAX: usize = 64;

pub(super) struct TablePool {
    pub cluster: Cluster,
    process: Process,
    readers: Idle<RowReader>,
    /// Each has the name of its producer.
    publishers: Idle<(String, Publisher)>,
    /// The table and the producer of each write that may still be on its way to the leader.
    unsettled: Mutex<Vec<(String, String)>>,
}

struct Idle<T>(Mutex<Vec<T>>);

impl<T> Idle<T> {
    fn take(&self) -> Option<T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).pop()
    }

    fn keep(&self, client: T) {
        let mut idle = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if idle.len() < IDLE_MAX {
            idle.push(client);
        }
    }
}

impl TablePool {
    /// The pool lasts as long as one of its tables. A forked child gets its own.
    pub fn of(cluster: &Cluster) -> Arc<Self> {
        let mut shared = lock_unless_forked(&cluster.table_pool);
        let known = shared.as_ref().and_then(|shared| shared.as_ref()?.upgrade()?.downcast::<Self>().ok());
        known.filter(|pool| pool.process.is_current()).unwrap_or_else(|| {
            let (readers, publishers) = (Idle(Mutex::default()), Idle(Mutex::default()));
            let (cluster, process, unsettled) = (cluster.clone(), Process::current(), Mutex::default());
            let pool = Arc::new(Self { cluster, process, readers, publishers, unsettled });
            if let Some(shared) = &mut shared {
                **shared = Some(Arc::downgrade(&pool) as Weak<dyn Any + Send + Sync>);
            }
            pool
        })
    }

    pub fn read<T>(&self, read: impl FnOnce(&mut RowReader) -> Result<T, Error>) -> Result<T, Error> {
        self.process.check()?;
        let mut reader = self.readers.take().map_or_else(|| RowReader::new(&self.cluster), Ok)?;
        read(&mut reader).inspect(|_| self.readers.keep(reader))
    }

    /// `write` must leave no event in flight.
    pub fn write<T>(&self, table: &str, write: impl Fn(&Publisher) -> Result<T, Error>) -> Result<T, Error> {
        self.settle(table)?;
        loop {
            let idle = self.publishers.take();
            let was_idle = idle.is_some();
            let (name, publisher) = idle.map_or_else(|| self.open_publisher(), Ok)?;
            match write(&publisher) {
                // The cluster has forgotten the producer while it was idle.
                Err(Error::IdentityExpired { .. }) if was_idle => {}
                Err(error @ Error::UnknownResult { .. }) => {
                    self.lock_unsettled().push((table.to_owned(), name));
                    return Err(error);
                }
                written => return written.inspect(|_| self.publishers.keep((name, publisher))),
            }
        }
    }

    fn open_publisher(&self) -> Result<(String, Publisher), Error> {
        let name = self.cluster.random_producer_name();
        self.cluster.open_for_tables(&name).map(|publisher| (name, publisher))
    }

    /// Fences the writes of this table that had no result. Otherwise one could arrive late, and undo a newer write.
    pub fn settle(&self, table: &str) -> Result<(), Error> {
        self.process.check()?;
        loop {
            let Some(write) = self.lock_unsettled().iter().find(|write| write.0 == table).cloned() else {
                return Ok(());
            };
            self.cluster.open_for_tables(&write.1)?;
            self.lock_unsettled().retain(|other| *other != write);
        }
    }

    fn lock_unsettled(&self) -> MutexGuard<'_, Vec<(String, String)>> {
        self.unsettled.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
