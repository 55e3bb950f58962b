//! Clients of services and tables, with connections that stay open.

use std::mem;
use std::sync::{Mutex, MutexGuard};

use client::{Cluster, Error, ServiceClient};

/// The maximum number of clients that stay open between calls. Each has a connection to every node.
const IDLE_MAX: usize = 16;

/// The idle clients of one cluster, for any number of threads.
///
/// Each slot has its own lock, and nobody waits for it. After a fork, a lock of another thread stays locked in the child.
pub struct Pool<T>([Mutex<Option<Box<Named<T>>>>; IDLE_MAX]);

/// The clients for queries.
pub type Services = Pool<ServiceClient>;

struct Named<T> {
    name: String,
    client: T,
}

impl<T> Default for Pool<T> {
    fn default() -> Self {
        Self(Default::default())
    }
}

impl Services {
    /// `cluster` must be the same in all calls.
    pub fn query(
        &self,
        cluster: &Cluster,
        name: &str,
        request: &[u8],
        offset: Option<u64>,
    ) -> Result<Vec<u8>, Error> {
        self.with(name, || cluster.service(name), |client| client.query(request, offset))
    }
}

impl<T> Pool<T> {
    /// Gives `work` an idle client with this name, or opens one.
    pub fn with<R>(
        &self,
        name: &str,
        open: impl Fn() -> Result<T, Error>,
        work: impl Fn(&mut T) -> Result<R, Error>,
    ) -> Result<R, Error> {
        loop {
            let idle = self.slots().find_map(|mut slot| slot.take_if(|idle| idle.name == name));
            let mut named = match idle {
                Some(idle) => idle,
                None => Box::new(Named { name: name.to_owned(), client: open()? }),
            };
            match work(&mut named.client) {
                // The child may have closed the parent's descriptors, and may use their numbers for other files.
                Err(Error::Forked) => mem::forget(named),
                result => {
                    self.keep(named);
                    return result;
                }
            }
        }
    }

    /// Prefers an empty slot to one with another name. Without either, it closes the client.
    fn keep(&self, named: Box<Named<T>>) {
        let is_other = |idle: &Named<T>| idle.name != named.name;
        let empty = self.slots().find(|slot| slot.is_none());
        let slot = empty.or_else(|| self.slots().find(|slot| slot.as_deref().is_none_or(is_other)));
        if let Some(mut slot) = slot {
            *slot = Some(named);
        }
    }

    fn slots(&self) -> impl Iterator<Item = MutexGuard<'_, Option<Box<Named<T>>>>> {
        self.0.iter().filter_map(|slot| slot.try_lock().ok())
    }
}
