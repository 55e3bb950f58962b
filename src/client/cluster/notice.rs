//! Explains long waits. A call that silently retries until its timeout looks like a hang, so [`Notice`] logs the reason after a second.
//!
//! This file also adds the nodes' own reason to the error of a timeout, and decides whether a client that retries forever continues.
//!
//! To learn that reason, it asks the listed nodes for their status on new connections. It changes nothing in the cluster.

use std::time::Duration;

use crate::admin::status::NodeStatus;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::error::warn::warn;
use crate::system::Stopwatch;

/// After this time a call says what it waits for.
const NOTICE_AFTER: Duration = Duration::from_secs(1);
/// Calls with a shorter timeout log no notice, because their error follows soon.
const TIMEOUT_MIN: Duration = Duration::from_secs(4);
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// Value of the counter that says why a node's log can't grow.
const DISK_FULL: u64 = 1;

/// Logs once what a call waits for.
pub(crate) struct Notice {
    clock: Stopwatch,
    /// When to log, by `clock`. `None`: the notice was logged, or the timeout is too short for a notice.
    due: Option<Duration>,
    timeout: Duration,
}

impl Notice {
    /// The notice of a call that begins now.
    pub(crate) fn new(cluster: &Cluster, timeout: Duration) -> Self {
        let mut notice = Self { clock: cluster.start_stopwatch(), due: None, timeout };
        notice.restart();
        notice
    }

    /// Call this at least once a second. `explain` gets the time that the call has waited.
    pub(crate) fn give_when_due(&mut self, explain: impl FnOnce(Duration) -> Error) {
        if let Some(waited) = self.take_due() {
            warn(format_args!("{}; retrying for up to {:?}", explain(waited), self.timeout));
        }
    }

    /// The time after which the notice is due. Returned once.
    pub(crate) fn take_due(&mut self) -> Option<Duration> {
        self.due.take_if(|due| self.clock.elapsed() >= *due).map(|_| NOTICE_AFTER)
    }

    /// Another wait begins. Returns whether the notice for the last one was given.
    pub(crate) fn restart(&mut self) -> bool {
        let was_given = self.due.is_none() && self.timeout >= TIMEOUT_MIN;
        self.due = (self.timeout >= TIMEOUT_MIN).then(|| self.clock.elapsed() + NOTICE_AFTER);
        was_given
    }
}

impl Cluster {
    /// Returns the error, unless the publisher or consumer with this name must continue to wait.
    pub(crate) fn tolerate(&self, kind: &str, name: &str, error: Error) -> Result<(), Error> {
        if !self.retries_forever || !error.is_temporary() {
            return Err(error);
        }
        warn(format_args!("{kind} '{name}' still waits, and retries: {error}"));
        Ok(())
    }

    /// Repeats `open` while [`tolerate`](Self::tolerate) says so.
    pub(crate) fn retry<T>(
        &self,
        kind: &str,
        name: &str,
        open: impl Fn() -> Result<T, Error>,
    ) -> Result<T, Error> {
        loop {
            match open() {
                Err(error) => self.tolerate(kind, name, error)?,
                opened => return opened,
            }
        }
    }

    /// Adds why the nodes have no leader, as far as they know it. Waits for their answers for at most `limit`.
    pub(crate) fn explain(&self, mut error: Error, limit: Duration) -> Error {
        if let Error::NoLeader { last: reason, .. } | Error::NotAccepted { text: reason, .. } = &mut error
            && let Some(found) = self.ask_for_reason(limit)
        {
            *reason = found;
        }
        error
    }

    fn ask_for_reason(&self, limit: Duration) -> Option<String> {
        let answers = self.clone().with_timeout(limit.min(ANSWER_TIMEOUT)).status().ok()?;
        let nodes: Vec<_> = answers.into_iter().filter_map(|(_, answer)| answer.ok()).collect();
        let answers = |leader| nodes.iter().any(|node| node.node_id == leader);
        if nodes.iter().any(|node| node.leader_id.is_some_and(|leader| !answers(leader))) {
            // The nodes have a leader, but this client can't reach it.
            return None;
        }
        if nodes.iter().any(|node| node.metrics.voters_unmet > 0) {
            return Some(
                "a new cluster starts when all its nodes have connected; start the others".to_owned(),
            );
        }
        let is_full = |node: &&NodeStatus| node.metrics.log_refusal == DISK_FULL;
        let full: Vec<String> = nodes.iter().filter(is_full).map(|node| node.node_id.to_string()).collect();
        let plural = if full.len() > 1 { "s" } else { "" };
        (!full.is_empty()).then(|| format!("disk full on node{plural} {}; free some space", full.join(", ")))
    }
}
