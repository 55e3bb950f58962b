//! Requests about topics: which exist, their settings, and their creation and deletion.
//!
//! Programs act on these answers. So a request that succeeds has Kafka's effect, and an answer that can't be verified at the moment is an
//! error that clients retry. Keeping records for longer than a client has asked counts as that effect.
//!
//! This file has what all these requests share. [`is_deleted`] checks the topic of a produced batch or a committed offset. That check can
//! update the accounts' watermarks in memory.

mod configs;
mod create;
mod delete;
mod erased;
mod lookup;
mod metadata;
mod retention;
mod rules;
mod settings;

use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::MutexGuard;

pub use self::configs::{alter_configs, describe_configs};
pub use self::erased::tidy_deletions;
use self::lookup::Lookup;
pub use self::metadata::metadata;
pub use self::rules::{disown_rule, keep_earlier_topics, read_wanted_ages};
use tercet_client::Error;
use tercet_core::base::text::shown;

use super::Gateway;
use super::account::{Account, TIMEOUT};
use super::created::is_lasting;
use super::warnings::warn;
use crate::kafka::wire::response::TopicResult;
use crate::kafka::wire::{Code, Refusal, is_valid_topic};

const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A client that has gone keeps its thread for at most this long.
const WAIT_MAX: Duration = Duration::from_secs(300);

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        let code = match error {
            Error::Refused { .. } => Code::TopicAuthorizationFailed,
            Error::BadName(_) | Error::NeedsUpgrade { .. } | Error::EventTooLarge { .. } => {
                Code::InvalidConfig
            }
            _ if is_lasting(&error) => Code::PolicyViolation,
            _ => Code::RequestTimedOut,
        };
        code.because(error.to_string())
    }
}

/// The answers for the topics of one request.
struct Answers {
    /// What the request does with a topic.
    verb: &'static str,
    /// The first timeout of the request. The remaining topics get this error at once, because each could wait as long.
    timeout: Option<Refusal>,
}

impl Answers {
    const fn new(verb: &'static str) -> Self {
        Self { verb, timeout: None }
    }

    /// Runs `work` for a topic with a valid name. It logs errors, because many clients show only their codes.
    fn answer<T>(&mut self, topic: &str, work: impl FnOnce() -> Result<T, Refusal>) -> Result<T, Refusal> {
        if !is_valid_topic(topic) {
            return Err(Refusal::of_topic_name());
        }
        if let Some(timeout) = &self.timeout {
            return Err(timeout.clone());
        }
        work().inspect_err(|refusal| {
            if !matches!(refusal.code, Code::UnknownTopicOrPartition | Code::TopicAlreadyExists) {
                warn(format_args!("cannot {} the topic '{}': {refusal}", self.verb, shown(topic)));
            }
            self.timeout = (refusal.code == Code::RequestTimedOut).then(|| refusal.clone());
        })
    }
}

/// A request that creates or deletes topics, or adds partitions.
#[derive(Clone, Copy)]
pub struct Change<'a> {
    pub gateway: &'a Gateway,
    pub account: &'a Account,
    /// When the client's connection began.
    pub accepted: Duration,
    pub timeout_ms: i32,
    pub only_validates: bool,
}

impl Change<'_> {
    /// Runs `work` for each topic. Clients don't retry a timeout, so this does, until the request's own timeout. `work` gets a flag that it
    /// sets before its last write, so that a later attempt can recognize its own success.
    fn answer_each<'r, T>(
        self,
        verb: &'static str,
        topics: impl Iterator<Item = (&'r str, T)>,
        work: impl Fn(&T, &mut bool) -> Result<(), Refusal>,
    ) -> Vec<TopicResult<'r>> {
        let Self { gateway, accepted, .. } = self;
        let timeout = Duration::from_millis(self.timeout_ms.max(0).unsigned_abs().into());
        let deadline = gateway.cluster.now() + timeout.min(WAIT_MAX);
        let is_awaited = || {
            gateway.cluster.now() + RETRY_PAUSE < deadline
                && !gateway.predates_pause(accepted)
                && !gateway.is_stopping.load(Ordering::SeqCst)
        };
        let retry = |asked: &T| {
            let mut has_written = false;
            loop {
                match work(asked, &mut has_written) {
                    Err(refusal) if refusal.code == Code::RequestTimedOut && is_awaited() => {
                        gateway.cluster.wait(&mut [], RETRY_PAUSE)?;
                    }
                    result => return result,
                }
            }
        };
        let mut answers = Answers::new(verb);
        topics
            .map(|(name, asked)| TopicResult { name, result: answers.answer(name, || retry(&asked)) })
            .collect()
    }
}

fn unknown_topic() -> Refusal {
    Code::UnknownTopicOrPartition.because("the topic doesn't exist; create it")
}

fn changed_meanwhile() -> Refusal {
    Code::RequestTimedOut.because("another request has changed the topic meanwhile; try again")
}

impl Gateway {
    /// A change has several steps. Without this lock, a deletion could stop the rule of a new topic.
    fn lock_topics(&self) -> Result<MutexGuard<'_, ()>, Refusal> {
        let guard = self.topic_changes.try_lock_for(TIMEOUT);
        guard.ok_or_else(|| Code::RequestTimedOut.because("the gateway is busy with other topics; try again"))
    }
}

/// Whether a client has deleted the topic, and it doesn't exist again. Each batch asks this, so it seldom waits for the cluster.
pub fn is_deleted(account: &Account, topic: &str) -> Result<bool, Error> {
    for acting in account.gateway_and_own() {
        if !acting.ends.follow_deletions(topic)? {
            continue;
        }
        let watermarks = acting.ends.watermarks();
        // The topic was never deleted (its start is 0), or has had events since its deletion.
        if watermarks.last_offset(topic) >= watermarks.deletions.start(topic) {
            return Ok(false);
        }
        drop(watermarks);
        let lookup = Lookup::new(account, &[topic])?;
        return Ok(lookup.last_deletion(topic).is_some() && lookup.exists(topic)? == Some(false));
    }
    warn(
        "clients can still write to deleted topics; give this gateway a --tls-cert that may read all topics",
    );
    Ok(false)
}
