//! The way into the cluster for one login, or for all clients if there are no logins.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::ends::Ends;
use super::log::warn;
use crate::base::checksum::hash64;
use crate::client::PositionStore;
use crate::kafka::Code;
use crate::{Cluster, Error, StartAt};

/// How long a batch can wait for its commit.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(10);
/// How long other requests wait for the cluster. Clients repeat them.
pub const TIMEOUT: Duration = Duration::from_secs(3);
const ALLOWED_MAX: usize = 100_000;
/// So many groups can store positions at the same time.
const STORES: usize = 4;

pub struct Account {
    /// Differs from those of all other accounts.
    pub id: u64,
    /// The beginning of the names of its producers and consumers.
    pub prefix: String,
    pub cluster: Cluster,
    pub ends: Ends,
    pub readable: AllowedTopics,
    pub writable: AllowedTopics,
    /// Its login was changed or removed.
    pub is_revoked: AtomicBool,
    stores: [Mutex<Option<PositionStore>>; STORES],
}

/// Topics for which the nodes have accepted this client. This only saves attempts: the nodes still check each access.
pub struct AllowedTopics(Option<Mutex<HashSet<Box<str>>>>);

impl AllowedTopics {
    pub fn contains(&self, topic: &str) -> bool {
        self.0.as_ref().is_none_or(|topics| topics.lock().contains(topic))
    }

    pub fn add(&self, topic: &str) {
        let Some(mut topics) = self.0.as_ref().map(Mutex::lock) else { return };
        if topics.len() >= ALLOWED_MAX {
            topics.clear();
        }
        topics.insert(topic.into());
    }

    pub fn forget(&self) {
        self.0.iter().for_each(|topics| topics.lock().clear());
    }
}

impl Account {
    pub fn new(cluster: Cluster) -> Self {
        static LAST_ID: AtomicU64 = AtomicU64::new(0);
        let (name, cluster) = (cluster.certificate_name.clone(), cluster.with_timeout(TIMEOUT));
        let allowed = || AllowedTopics(name.is_some().then(Mutex::default));
        Self {
            id: LAST_ID.fetch_add(1, Ordering::Relaxed),
            prefix: name.as_ref().map_or_else(|| "kafka/".to_owned(), |name| format!("{name}/kafka/")),
            ends: Ends::new(cluster.clone()),
            cluster,
            readable: allowed(),
            writable: allowed(),
            is_revoked: AtomicBool::new(false),
            stores: Default::default(),
        }
    }

    pub fn cluster_for_publishers(&self) -> Cluster {
        self.cluster.clone().with_timeout(PUBLISH_TIMEOUT)
    }

    /// The table of ends leaves out what the client may not read, so such a topic would look empty.
    pub fn check_readable(&self, topic: &str) -> Result<(), Code> {
        if !self.readable.contains(topic) {
            self.cluster.subscribe(StartAt::Latest, topic).map_err(|error| read_error(&error))?;
            self.readable.add(topic);
        }
        Ok(())
    }

    pub fn with_store<T>(
        &self,
        group: &str,
        work: impl FnOnce(&mut PositionStore) -> Result<T, Error>,
    ) -> Result<T, Code> {
        let slot = self.stores[hash64(0, group.as_bytes()) as usize % STORES].try_lock_for(TIMEOUT);
        let mut slot = slot.ok_or(Code::CoordinatorLoadInProgress)?;
        let store = slot.take().map_or_else(|| PositionStore::new(&self.cluster), Ok);
        let result = store.and_then(|mut store| work(&mut store).inspect(|_| *slot = Some(store)));
        result.map_err(|error| group_error(&error))
    }
}

/// Logs the error, and returns the code for a reader. Clients give up only at a refused permission.
pub fn read_error(error: &Error) -> Code {
    warn(format_args!("cannot read for a client: {error}"));
    match error {
        Error::Refused { .. } => Code::TopicAuthorizationFailed,
        Error::Trimmed { .. } => Code::OffsetOutOfRange,
        _ => Code::NotLeader,
    }
}

/// The same for a group.
pub fn group_error(error: &Error) -> Code {
    warn(format_args!("cannot read or store the offsets of a group: {error}"));
    match error {
        Error::Refused { .. } => Code::GroupAuthorizationFailed,
        Error::BadName(_) => Code::InvalidGroupId,
        _ => Code::CoordinatorLoadInProgress,
    }
}
