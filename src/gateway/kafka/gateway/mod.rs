//! The gateway for Kafka clients (decision 0029). It is an ordinary client of the cluster, so a defect in a parser stops no node.
//!
//! Kafka has a log for each partition, but Tercet has one log for all topics. So the offsets of a partition are those of the shared log,
//! with gaps, and its number is an attribute (`partitions.rs`). Idempotent producers become named producers (`producers.rs`), and
//! committed offsets become positions of consumers (`positions.rs`). Created and deleted topics are rows in tables (`topics/`).
//!
//! Gateways share only what the cluster stores, and any gateway can serve any topic. This file has the state that all connections of one
//! gateway share, and its periodic tasks. All of these except `maintain` can write to the cluster.
//!
//! Only `server` has sockets and threads. All else answers decoded requests, and takes its time and its waits from the [`Cluster`],
//! so the simulator runs it.

mod account;
mod allowed;
mod brokers;
mod coordinator;
mod counts;
mod created;
mod deletions;
mod ends;
mod facts;
mod fetch;
mod gaps;
mod group;
mod known_ends;
mod list_offsets;
mod logins;
mod offsets;
mod partition_ends;
mod partitions;
mod pauses;
mod positions;
mod produce;
mod producers;
mod recent_batches;
mod repeats;
mod reset_guard;
mod server;
#[cfg(feature = "internals")]
mod session;
mod topics;
mod warnings;
mod watermarks;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use self::account::Account;
pub use self::account::TIMEOUT;
use self::brokers::Brokers;
use self::coordinator::Coordinator;
use self::fetch::TopicReader;
use self::logins::Logins;
use self::pauses::Pauses;
use self::producers::Producers;
use self::reset_guard::ResetGuard;
pub use self::server::{Ports, serve};
#[cfg(feature = "internals")]
pub use self::session::Session;
pub use self::topics::{disown_rule, read_wanted_ages};
use tercet_client::Cluster;
use tercet_core::base::address::Address;
use tercet_ops::pool::Pool;

use crate::budget::Budget;

const REQUESTS_BYTES: usize = 64 << 20;
const EXPANDED_BYTES: usize = 32 << 20;
const RESPONSES_BYTES: usize = 32 << 20;
/// A subscriber closes if its client fetches nothing for this time.
const SUBSCRIBER_IDLE_MAX: Duration = Duration::from_secs(30);
/// Batches that are not committed this long after a signal are given up.
const STOP_TIMEOUT: Duration = Duration::from_secs(4);
const STOP_CHECK: Duration = Duration::from_millis(5);

/// Why a gateway can't start with its options. The text says what to do.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct BadOptions(String);

pub struct Options {
    pub listen: Address,
    pub advertise: Option<Address>,
    pub gateways: Vec<Address>,
    pub allows_publish: bool,
    /// A client may keep a topic for longer than the log does.
    pub allows_keep: bool,
    pub allows_delete: bool,
    /// A name without events is unknown until a client creates it.
    pub has_strict_topics: bool,
    pub logins: Option<PathBuf>,
    /// The maximum number of publishers, and that of subscribers.
    pub open_max: usize,
}

enum Access {
    /// All clients have this account.
    Anonymous(Arc<Account>),
    Logins(Box<Logins>),
}

/// What has happened since the start.
#[derive(Default)]
struct Counts {
    requests: AtomicU64,
    published_records: AtomicU64,
    fetched_records: AtomicU64,
    refused_batches: AtomicU64,
    /// Batches that were taken for repeated, or for new, although the gateway could not verify that.
    unverified_batches: AtomicU64,
    pauses: AtomicU64,
}

fn count(counter: &AtomicU64, added: u64) {
    counter.fetch_add(added, Ordering::Relaxed);
}

/// Identifies an idle subscriber in the pool.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct SubscriberKey {
    connection: u64,
    topic: String,
    /// The subscriber has passed no event from this offset on.
    position: u64,
}

/// The state that all connections share.
pub struct Gateway {
    /// Only for the clock, waits and random numbers. Requests use the `Cluster` of their account.
    cluster: Cluster,
    access: Access,
    allows_publish: bool,
    allows_keep: bool,
    allows_delete: bool,
    has_strict_topics: bool,
    /// One request at a time creates, changes or deletes a topic.
    topic_changes: Mutex<()>,
    brokers: Brokers,
    coordinator: Coordinator,
    producers: Producers,
    subscribers: Pool<SubscriberKey, TopicReader>,
    /// The memory budget for large requests, which hold their share until they are answered.
    requests: Budget,
    /// The memory budget for the records of Fetch, until the client has taken them.
    responses: Budget,
    /// The memory budget for decompressed batches, which hold their share until they are committed.
    expanded: Budget,
    /// The number of Produce requests that have no response yet. `stop` waits for them.
    unanswered: AtomicUsize,
    is_stopping: AtomicBool,
    /// The rows of deleted topics up to this offset have their erasures.
    erased_to: Mutex<u64>,
    pauses: Pauses,
    /// Notices if the cluster uses offsets again, for example after a restore. The gateway must then end, or readers would skip events.
    reset_guard: Arc<ResetGuard>,
    counts: Counts,
}

impl Gateway {
    /// Calls `on_problem` when the gateway must end. Then [`problem`](Self::problem) says why.
    pub fn new(
        cluster: Cluster,
        options: &Options,
        on_problem: impl Fn() + Send + Sync + 'static,
    ) -> Result<Self, BadOptions> {
        let brokers = Brokers::new(options)?;
        let reset_guard = Arc::new(ResetGuard::new(on_problem));
        let own = cluster.clone();
        let guard = Arc::clone(&reset_guard);
        Ok(Self {
            access: match &options.logins {
                Some(file) => Access::Logins(Box::new(Logins::read(file, own, guard)?)),
                None => Access::Anonymous(Arc::new(Account::new(own, guard, None))),
            },
            allows_publish: options.allows_publish,
            allows_keep: options.allows_keep,
            allows_delete: options.allows_delete,
            has_strict_topics: options.has_strict_topics,
            topic_changes: Mutex::default(),
            brokers,
            coordinator: Coordinator::new(cluster.clone()),
            producers: Producers::new(&cluster, options.open_max),
            subscribers: Pool::new(&cluster, options.open_max),
            requests: Budget::new(REQUESTS_BYTES),
            responses: Budget::new(RESPONSES_BYTES),
            expanded: Budget::new(EXPANDED_BYTES),
            unanswered: AtomicUsize::new(0),
            is_stopping: AtomicBool::new(false),
            erased_to: Mutex::default(),
            pauses: Pauses::new(cluster.now()),
            reset_guard,
            counts: Counts::default(),
            cluster,
        })
    }

    pub fn problem(&self) -> Option<String> {
        self.reset_guard.problem()
    }

    fn accounts(&self) -> Vec<Arc<Account>> {
        match &self.access {
            Access::Anonymous(account) => vec![Arc::clone(account)],
            Access::Logins(logins) => logins.accounts(),
        }
    }

    /// Notes that the process runs at `now`. After a pause of the process (`pauses.rs`), it removes all members of groups. Call this
    /// several times a second.
    pub fn note_running(&self, now: Duration) {
        self.notice_pause(now);
        self.pauses.note_running(now);
    }

    /// Whether a connection was accepted before the end of the last pause, so that its client may have given up its requests. If this
    /// call is the first to notice the pause, it also removes all members of groups.
    fn predates_pause(&self, accepted: Duration) -> bool {
        self.notice_pause(self.cluster.now());
        self.pauses.is_before_end(accepted)
    }

    fn notice_pause(&self, now: Duration) {
        if let Some(pause) = self.pauses.take_pause(now) {
            // The members may have joined another gateway meanwhile.
            self.coordinator.remove_all();
            count(&self.counts.pauses, 1);
            tracing::warn!(
                "this gateway has not run for {pause:.1?}, so it closes its connections; check the load of this machine"
            );
        }
    }

    /// Reads the logins again, and removes what nobody uses. It doesn't wait for the cluster.
    pub fn maintain(&self) {
        if let Access::Logins(logins) = &self.access {
            logins.read_again();
        }
        self.coordinator.remove_stale(&self.brokers);
        self.producers.release_idle();
        self.subscribers.close_idle(|_, idle| idle >= SUBSCRIBER_IDLE_MAX);
    }

    /// Moves on the positions of groups at quiet topics. Errors are logged, and the next call tries again.
    pub fn advance_groups(&self) {
        offsets::advance_members(self);
        self.accounts().iter().for_each(|account| offsets::advance_empty_groups(self, account));
    }

    /// The accounts for periodic work on all topics: the gateway's own one, or else those of all logins.
    fn acting_accounts(&self) -> Vec<Arc<Account>> {
        let all = self.accounts();
        all.first().and_then(|login| login.share_of_gateway()).map_or(all, |own| vec![own])
    }

    /// Finds the gaps of partitions before retention reaches them. Errors are logged, and the next call tries again.
    pub fn scan_topics(&self) {
        for account in self.acting_accounts() {
            if let Err(error) = gaps::scan_topics(self, &account) {
                warnings::warn(format_args!(
                    "cannot scan the partitions, so quiet ones can delay retention: {error}"
                ));
            }
        }
    }

    /// Adds the rules that gateways of release 0.5 have left out. Errors are logged, and the next call tries again.
    fn keep_earlier_topics(&self) {
        for account in self.acting_accounts().iter().filter(|_| self.allows_publish) {
            if let Err(refusal) = topics::keep_earlier_topics(self, account) {
                warnings::warn(format_args!(
                    "cannot add the rule of a topic that release 0.5 has created: {refusal}"
                ));
            }
        }
    }

    /// Erases the topics that release 0.5 has deleted, and forgets old deletions. Errors are logged, and the next call tries again.
    pub fn tidy_deletions(&self) {
        let accounts = if self.allows_delete { self.accounts() } else { Vec::new() };
        let mut candidates = accounts.iter().flat_map(|account| account.gateway_and_own());
        let Some(administrator) = candidates.find(|account| account.check_administrator().is_ok()) else {
            return;
        };
        if let Err(error) = topics::tidy_deletions(administrator, &mut self.erased_to.lock()) {
            warnings::warn(format_args!("cannot erase or forget the deleted topics: {error}"));
        }
    }

    /// Takes no more requests, and waits until the batches are answered.
    pub fn stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        let deadline = self.cluster.now() + STOP_TIMEOUT;
        while self.unanswered.load(Ordering::SeqCst) > 0 && self.cluster.now() < deadline {
            // This only sleeps. After a failure, the loop just checks again sooner.
            let _ = self.cluster.wait(&mut [], STOP_CHECK);
        }
        self.producers.pool.close_idle(|_, _| true);
    }
}
