//! The state of the cluster, for the page. One thread asks the nodes, however many pages are open.
//!
//! If each request asked the cluster, its load would grow with the number of pages. So the thread of [`Overview`] takes a sample each
//! second, and requests read the last sample. Lists, such as the consumers, are asked on demand and kept in a [`CachedAnswer`].
//!
//! This file changes only these caches in memory, and nothing in the cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use serde_json::{Value, json};
use tercet_client::{Cluster, Error};
use tercet_ops::health::report::{node_to_json, status_json};
use tercet_ops::health::sample::{History, Sample};

use super::error::WebError;
use super::history::Record;

const INTERVAL: Duration = Duration::from_secs(1);
const STANDBY_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a request waits for the first sample. This is longer than the timeout of the nodes' answers.
const FIRST_SAMPLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Pages that ask within this time get the same answer. That is the page's own interval, so many pages cause no more requests than one.
pub const SHARED_FOR: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct Overview {
    state: Mutex<Samples>,
    /// Wakes the requests that wait for the first sample.
    has_sample: Condvar,
    /// Whether a leader answered in the thread's last round. `/readyz` reports this.
    reaches_leader: AtomicBool,
}

#[derive(Default)]
struct Samples {
    /// The last sample, and its difference to the sample before.
    history: History,
    /// The last hour.
    record: Record,
}

struct TimedAnswer {
    at: Instant,
    answer: Result<Value, Error>,
}

/// The last answer to a question that many pages ask.
pub struct CachedAnswer {
    ask: fn(&Cluster) -> Result<Value, Error>,
    /// An error is cached too, so that waiting requests don't each wait for their own timeout.
    last: Mutex<Option<TimedAnswer>>,
}

impl CachedAnswer {
    pub fn new(ask: fn(&Cluster) -> Result<Value, Error>) -> Self {
        Self { ask, last: Mutex::default() }
    }

    pub fn get(&self, cluster: &Cluster) -> Result<Value, WebError> {
        // The lock is held during the question, so parallel requests wait for the same answer.
        let mut last = self.last.lock();
        let recent = last.take().filter(|last| last.at.elapsed() < SHARED_FOR);
        let TimedAnswer { answer, .. } = match recent {
            Some(recent) => last.insert(recent),
            None => {
                let answer = (self.ask)(cluster);
                last.insert(TimedAnswer { at: Instant::now(), answer })
            }
        };
        Ok(answer.clone()?)
    }
}

/// The status of each standby node. The list of servers usually has only the first site, so the leader names their addresses.
pub fn ask_standbys(cluster: &Cluster) -> Result<Value, Error> {
    let standbys = cluster.members()?.members.into_iter().filter(|member| member.is_standby);
    let mut nodes = Vec::new();
    for member in standbys {
        let node_id = member.node_id;
        let Some(address) = member.address else { continue };
        let status = Cluster::new(&address).and_then(|found| {
            let mut standby = cluster.clone().with_timeout(STANDBY_TIMEOUT);
            standby.servers = found.servers;
            // The client has only this node's address, so there is only one answer.
            let (_, answer) = standby.status_by_name()?.remove(0);
            let status = answer?;
            if status.node_id != node_id {
                return Err(Error::not_ready(format!("node {} answers at its address", status.node_id)));
            }
            if !member.is_connected && status.leader_id.is_some() {
                let text =
                    "it has a leader, but no connection to this one; if that lasts, one side runs on a copy";
                return Err(Error::not_ready(text.to_owned()));
            }
            Ok(status)
        });
        let mut node = node_to_json(&(address, status));
        node["node_id"] = node_id.into();
        nodes.push(node);
    }
    Ok(json!({ "nodes": nodes }))
}

impl Overview {
    /// Starts the thread that takes the samples. The thread runs until the process ends.
    pub fn start(cluster: Cluster) -> Arc<Self> {
        let overview = Arc::new(Self::default());
        let own = Arc::clone(&overview);
        let leader = cluster.clone().with_timeout(INTERVAL);
        std::thread::spawn(move || {
            loop {
                let sample = Sample::take(&cluster);
                let listed_leader = sample.as_ref().ok().and_then(Sample::leader);
                // A leader that runs on a copy of another node's data directory doesn't count.
                let is_leader_listed = listed_leader.is_some_and(|status| !status.metrics.is_copy);
                match sample {
                    Ok(sample) => {
                        let has_unknown = own.state.lock().record.has_unknown_node(&sample.rows);
                        if has_unknown
                            && is_leader_listed
                            && let Ok(found) = leader.members()
                        {
                            own.state.lock().record.identify(&sample.rows, &found.members);
                        }
                        own.add(sample);
                    }
                    Err(error) => tracing::warn!("cannot ask the nodes: {error}"),
                }
                // The leader can be missing from `--servers`. A request for the last offset then shows whether it is reachable.
                let reaches_leader = is_leader_listed || leader.last_offset().is_ok();
                own.reaches_leader.store(reaches_leader, Ordering::Relaxed);
                std::thread::sleep(INTERVAL);
            }
        });
        overview
    }

    pub fn reaches_leader(&self) -> bool {
        self.reaches_leader.load(Ordering::Relaxed)
    }

    fn add(&self, sample: Sample) {
        let Samples { history, record } = &mut *self.state.lock();
        history.add(sample);
        record.add(history);
        self.has_sample.notify_all();
    }

    /// The output of `tercet status --json --slowest`.
    pub fn status(&self) -> Result<Value, WebError> {
        let mut state = self.state.lock();
        if state.history.last.is_none() {
            self.has_sample.wait_for(&mut state, FIRST_SAMPLE_TIMEOUT);
        }
        let Some(sample) = &state.history.last else {
            return Err(WebError::unavailable("the nodes were not asked yet"));
        };
        Ok(status_json(&sample.rows, Some(sample.slowest())))
    }

    /// The part of the last hour after this Unix time in milliseconds.
    pub fn history(&self, since: u64) -> Value {
        self.state.lock().record.to_json(since)
    }
}
