//! An *account* is the access to the cluster for one login, or for all clients if there are no logins.
//!
//! The nodes check permissions by certificate, and leave out what a client may not read. So logins can't share connections or
//! caches: each account has its own high watermarks, created topics and stores of positions.
//!
//! Some requests need more permissions than a login has, for example for the table of topics. `with_rights` then uses the gateway's
//! own certificate, but only after the leader has confirmed that the login may use that topic.
//!
//! A *store* (`PositionStore`) is a client that reads and changes the positions of consumers in the cluster. This file itself only
//! reads from the cluster, but the `work` that callers pass can write.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tercet_client::{Cluster, Error, PositionStore};
use tercet_core::base::checksum::hash64;

use super::allowed::AllowedTopics;
use super::counts::KnownCounts;
use super::created::CreatedTopics;
use super::ends::Ends;
use super::facts::KnownFacts;
use super::known_ends::KnownEnds;
use super::reset_guard::ResetGuard;
use super::warnings::warn;
use crate::kafka::wire::{Code, Partition};

/// How long a batch can wait for its commit.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(10);
/// How long other requests wait for the cluster. Clients repeat them.
pub const TIMEOUT: Duration = Duration::from_secs(3);
/// This number of groups can store positions at the same time.
const STORES: usize = 4;

pub struct Account {
    /// Unique within this process.
    pub id: u64,
    /// The beginning of the names of its producers and consumers.
    pub prefix: String,
    pub cluster: Cluster,
    /// The high watermarks of the topics that this account may read.
    pub ends: Arc<Ends>,
    pub created: CreatedTopics,
    pub counts: KnownCounts,
    pub known_ends: KnownEnds,
    pub facts: KnownFacts,
    /// The topics that the nodes have already let this account publish. `produce.rs` sends the first batch for any other topic alone.
    pub writable: AllowedTopics,
    /// The login was changed or removed. `logins.rs` sets this flag, and the account's connections then close.
    pub is_revoked: AtomicBool,
    pub aged_positions: Mutex<AgedOffsets>,
    pub scans: Mutex<Scans>,
    /// Each store is opened at its first use.
    stores: [Mutex<Option<PositionStore>>; STORES],
    /// For a login: the account of the gateway's own certificate, if it has one.
    of_gateway: Option<Arc<Self>>,
}

/// How far an account is with the scans of `gaps.rs`.
#[derive(Default)]
pub struct Scans {
    /// All topics of this gateway are scanned up to this offset.
    pub until: u64,
    pub aged: AgedOffsets,
    /// The topics with partitions, also those of other gateways.
    pub topics: BTreeSet<String>,
}

/// The offsets that a retention by age will reach soon.
#[derive(Default)]
pub struct AgedOffsets {
    before: u64,
    next_update: Duration,
}

impl AgedOffsets {
    /// Positions and scans before the returned offset are due to move on. After a burst, an offset in the newer half of the log can be too
    /// old. So twice within this age, all offsets before the log's end become due.
    pub fn first_recent(&mut self, account: &Account, age_ms: Option<u64>) -> u64 {
        let now = account.cluster.now();
        let watermarks = account.ends.watermarks();
        if let Some(age_ms) = age_ms.filter(|_| now >= self.next_update && watermarks.log_end > self.before) {
            self.before = watermarks.log_end;
            self.next_update = now + Duration::from_millis(age_ms / 2);
        }
        self.before.max(watermarks.middle())
    }
}

/// What a login must be allowed to do with a topic, so that the gateway uses its own certificate for it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    Publish,
    ReadOrPublish,
}

impl Account {
    pub fn new(cluster: Cluster, guard: Arc<ResetGuard>, of_gateway: Option<Arc<Self>>) -> Self {
        static LAST_ID: AtomicU64 = AtomicU64::new(0);
        let name = cluster.certificate_name.clone();
        let mut cluster = cluster.with_timeout(TIMEOUT);
        // Many requests first try an account that may read nothing, and then use the gateway's account. With this flag, a refusal by half
        // of the nodes is final, so these requests don't wait for a node that is down.
        cluster.accepts_majority_refusal = true;
        Self {
            id: LAST_ID.fetch_add(1, Ordering::Relaxed),
            prefix: name.as_ref().map_or_else(|| "kafka/".to_owned(), |name| format!("{name}/kafka/")),
            ends: Arc::new(Ends::new(
                cluster.clone(),
                guard,
                of_gateway.as_ref().map(|it| Arc::clone(&it.ends)),
            )),
            created: CreatedTopics::new(&cluster),
            counts: KnownCounts::default(),
            known_ends: KnownEnds::default(),
            facts: KnownFacts::new(&cluster),
            writable: AllowedTopics::new(&cluster),
            cluster,
            is_revoked: AtomicBool::new(false),
            aged_positions: Mutex::default(),
            scans: Mutex::default(),
            stores: Default::default(),
            of_gateway,
        }
    }

    pub fn of_gateway(&self) -> Option<&Self> {
        self.of_gateway.as_deref()
    }

    pub fn share_of_gateway(&self) -> Option<Arc<Self>> {
        self.of_gateway.clone()
    }

    /// The gateway's account, and then this one. Each can have permissions that the other lacks.
    pub fn gateway_and_own(&self) -> impl Iterator<Item = &Self> {
        self.of_gateway().into_iter().chain([self])
    }

    /// Fails unless this account is an administrator. The test is a request for the producers of all clients, whose result is unused.
    pub fn check_administrator(&self) -> Result<(), Error> {
        self.with_store("", |store| store.list_producers("", false)).map(drop)
    }

    /// Asks the leader whether this account may use the topic.
    pub fn is_allowed(&self, topic: &str, needs: Needs) -> Result<bool, Error> {
        if self.cluster.certificate_name.is_none() {
            return Ok(true);
        }
        let permissions = self.with_store(topic, |store| store.fetch_permissions(topic))?;
        Ok(permissions.may_publish || (permissions.may_read && needs == Needs::ReadOrPublish))
    }

    /// Runs `work` with this account. If the nodes refuse that, and the login may use the topic, runs it with the gateway's account.
    pub fn with_rights<T>(
        &self,
        topic: &str,
        needs: Needs,
        work: impl Fn(&Self) -> Result<T, Error>,
    ) -> Result<T, Error> {
        match (work(self), self.of_gateway()) {
            (Err(Error::Refused { .. }), Some(gateway)) if self.is_allowed(topic, needs)? => work(gateway),
            (result, _) => result,
        }
    }

    /// Neither account may read this topic, so an answer about it is unverified. That matters only if the login may publish it.
    pub fn warn_of_unreadable(&self, topic: &str, consequence: &str) -> Result<(), Error> {
        let may_publish = unless_refused(self.is_allowed(topic, Needs::Publish))? == Some(true);
        if may_publish {
            warn(format_args!(
                "this gateway may not read the topic '{topic}', so {consequence}; give it a --tls-cert that may read all topics"
            ));
        }
        Ok(())
    }

    pub fn cluster_for_publishers(&self) -> Cluster {
        self.cluster.clone().with_timeout(PUBLISH_TIMEOUT)
    }

    pub fn check_readable(&self, topic: &str) -> Result<(), Code> {
        self.ends.check_readable(topic).map_err(|error| read_error(&error))
    }

    /// Fails unless the topic has this partition, and the account may read it.
    pub fn check_partition<T>(&self, partition: &Partition<&str, T>) -> Result<(), Code> {
        partition.check().map_err(|refusal| refusal.code)?;
        self.check_readable(partition.topic)?;
        let exists = self.has_partition(partition).map_err(|error| read_error(&error))?;
        exists.ok_or(Code::UnknownTopicOrPartition)
    }

    /// Runs `work` with the store of a group's positions.
    pub fn with_positions<T>(
        &self,
        group: &str,
        work: impl FnOnce(&mut PositionStore) -> Result<T, Error>,
    ) -> Result<T, Code> {
        self.with_store(group, work).map_err(|error| group_error(&error))
    }

    /// Runs `work` with a store of positions. `name` chooses the store, so calls with the same name never overlap.
    pub fn with_store<T>(
        &self,
        name: &str,
        work: impl FnOnce(&mut PositionStore) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let index = hash64(0, name.as_bytes()) as usize % STORES;
        let slot = self.stores[index].try_lock_for(TIMEOUT);
        let mut slot = slot.ok_or(Error::no_progress(1, TIMEOUT))?;
        let mut store = slot.take().map_or_else(|| PositionStore::new(&self.cluster), Ok)?;
        // After an error the store is dropped, and the next call opens a new store.
        let result = work(&mut store)?;
        *slot = Some(store);
        Ok(result)
    }
}

/// `None`: the login lacks a permission, so a retry would not help.
pub fn unless_refused<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(Error::Refused { .. }) => Ok(None),
        result => result.map(Some),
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

/// Logs an error of a group's request, and returns Kafka's code for it.
pub fn group_error(error: &Error) -> Code {
    warn(format_args!("cannot read or store the offsets of a group: {error}"));
    match error {
        Error::Refused { .. } => Code::GroupAuthorizationFailed,
        Error::BadName(_) => Code::InvalidGroupId,
        _ => Code::CoordinatorLoadInProgress,
    }
}
