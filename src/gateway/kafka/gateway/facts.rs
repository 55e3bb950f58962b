//! A cache of what the status of the nodes says about the cluster: its id, its retention and its number of producers.
//!
//! A status asks all nodes, and waits for a node that hangs. So each caller says how old the facts may be.
//!
//! Each account, which is one login's access to the cluster, has this cache. This file changes only the cache.
//!
//! The gateway reports the id to clients, and deletes idle producers when their number nears the limit. With the retention, it checks
//! whether a topic is kept as long as its Kafka settings ask, and warns otherwise. It also moves the positions of groups without members
//! before retention reaches them.

use std::time::Duration;

use parking_lot::Mutex;
use tercet_client::{Cluster, Error, NodeStatus};
use tercet_core::base::clock::NS_PER_MS;
use tercet_core::base::ids::ClusterId;

/// A status waits this long for a node that hangs.
const TIMEOUT: Duration = Duration::from_secs(1);
/// After a failure, requests don't wait for the nodes again within this time.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Settings change only when a node restarts.
pub const SETTINGS_AGE_MAX: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
pub struct Facts {
    pub cluster_id: ClusterId,
    /// `None`: there is no such limit.
    pub retention_ms: Option<u64>,
    pub retention_bytes: Option<u64>,
    /// The active producers or all names, whichever are nearer to their limit. This includes those that this gateway has added or
    /// deleted since the status.
    pub producers: u64,
    pub producers_max: u64,
}

/// A number of producers, and the limit that applies to them.
struct Usage {
    count: u64,
    max: u64,
}

impl Facts {
    /// If the nodes have different retention limits, the lowest limits count: they apply when the other nodes are down.
    fn of(all: &[NodeStatus]) -> Option<Self> {
        let newest = all.iter().filter(|it| it.leader_id.is_some()).max_by_key(|it| it.commit_index)?;
        // `u64::MAX` stands for no limit.
        let lowest =
            |limit_of: fn(&NodeStatus) -> u64| all.iter().map(limit_of).min().filter(|it| *it != u64::MAX);
        // Producers don't count if the cluster deletes them when a new name needs their place. Such a producer is called unused if it is
        // active, and unneeded if it has expired.
        let used = |count: u64| count.saturating_sub(newest.metrics.producers_unused);
        let active =
            Usage { count: used(newest.metrics.producers_active), max: newest.metrics.producers_max };
        let all_names = Usage {
            count: used(newest.metrics.producers).saturating_sub(newest.metrics.producers_unneeded),
            max: newest.metrics.producers_names_max,
        };
        let percent = |usage: &Usage| usage.count * 100 / usage.max.max(1);
        let fullest = if percent(&active) >= percent(&all_names) { active } else { all_names };
        Some(Self {
            cluster_id: newest.cluster_id,
            retention_ms: lowest(|node| node.metrics.retention_age_ns).map(|ns| ns / NS_PER_MS),
            retention_bytes: lowest(|node| node.metrics.retention_bytes),
            producers: fullest.count,
            producers_max: fullest.max,
        })
    }

    pub const fn keeps_everything(&self) -> bool {
        self.retention_ms.is_none() && self.retention_bytes.is_none()
    }
}

pub struct KnownFacts {
    cluster: Cluster,
    state: Mutex<State>,
}

#[derive(Clone, Copy, Default)]
struct State {
    known: Option<Facts>,
    /// When the nodes have answered with `known`.
    read_at: Duration,
    /// After a failure, `get` doesn't ask the nodes before this time.
    retry_at: Duration,
}

impl KnownFacts {
    pub fn new(cluster: &Cluster) -> Self {
        Self { cluster: cluster.clone().with_timeout(TIMEOUT), state: Mutex::default() }
    }

    /// The facts can be older than `age_max` if the nodes don't answer. `None`: no node that knows a leader has answered yet.
    pub fn get(&self, age_max: Duration) -> Option<Facts> {
        let retry_at = self.state.lock().retry_at;
        if self.cluster.now() >= retry_at && self.get_current(age_max).is_err() {
            self.state.lock().retry_at = self.cluster.now() + RETRY_INTERVAL;
        }
        self.state.lock().known
    }

    /// Fails instead of returning facts that are older than `age_max`.
    pub fn get_current(&self, age_max: Duration) -> Result<Facts, Error> {
        let State { known, read_at, .. } = *self.state.lock();
        if let Some(facts) = known
            && self.cluster.now().saturating_sub(read_at) < age_max
        {
            return Ok(facts);
        }

        let mut answers = Vec::new();
        let mut failure = Error::not_ready("no node knows a leader; check `tercet status`".to_owned());
        for (_, status) in self.cluster.status()? {
            match status {
                Ok(status) => answers.push(status),
                Err(error) => failure = error,
            }
        }

        let facts = Facts::of(&answers).ok_or(failure)?;
        let now = self.cluster.now();
        let mut state = self.state.lock();
        state.known = Some(facts);
        state.read_at = now;
        Ok(facts)
    }

    /// Corrects the cached number of producers until the next status.
    pub fn add_producers(&self, added: i64) {
        if let Some(facts) = &mut self.state.lock().known {
            facts.producers = facts.producers.saturating_add_signed(added);
        }
    }
}
