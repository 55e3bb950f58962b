//! Requests about topics: which exist, their settings, and their creation and deletion.
//!
//! Programs act on these answers. A program that gets 'it exists' never asks for compaction, and retention then deletes its state.
//! So an answer that can't be verified at the moment is an error that clients retry. Only a missing permission gets a final error.
//!
//! This file answers Metadata, which can create the topics that it names, and so write to the cluster. [`is_deleted`] checks the topic of a
//! produced batch or a committed offset. That check can update the accounts' watermarks in memory.

mod configs;
mod create;
mod delete;
mod lookup;
mod retention;
mod rules;
mod settings;
mod unkept;

use std::time::Duration;

use parking_lot::MutexGuard;

pub use self::configs::{alter_configs, describe_configs};
pub use self::create::{create, store_again};
pub use self::delete::delete;
use self::lookup::Lookup;
pub use self::rules::disown_rule;
pub use self::unkept::{read_wanted_ages, warn_of_unkept_topics};
use super::Gateway;
use super::account::Needs;
use super::account::{Account, TIMEOUT};
use super::created::{is_changelog, is_state};
use super::warnings::warn;
use crate::base::text::shown;
use crate::client::Error;
use crate::kafka::wire::response::{Metadata, TopicLeader};
use crate::kafka::wire::{Code, Refusal, is_valid_topic};

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        let code = match error {
            Error::Refused { .. } => Code::TopicAuthorizationFailed,
            Error::BadName(_) | Error::NeedsUpgrade { .. } | Error::EventTooLarge { .. } => {
                Code::InvalidConfig
            }
            Error::TablesFull { .. } => Code::PolicyViolation,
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

fn unknown_topic() -> Refusal {
    Code::UnknownTopicOrPartition.because("the topic doesn't exist; create it")
}

fn changed_meanwhile() -> Refusal {
    Code::RequestTimedOut.because("another request has changed the topic meanwhile; try again")
}

impl Gateway {
    /// Whether any valid name can be unknown, and not only that of a changelog.
    const fn has_unknown_topics(&self) -> bool {
        self.has_strict_topics || self.allows_delete
    }

    /// A change has several steps. Without this lock, a deletion could stop the rule of a new topic.
    fn lock_topics(&self) -> Result<MutexGuard<'_, ()>, Refusal> {
        let guard = self.topic_changes.try_lock_for(TIMEOUT);
        guard.ok_or_else(|| Code::RequestTimedOut.because("the gateway is busy with other topics; try again"))
    }
}

/// Answers Metadata. `topics` is `None` for all topics. That list has no field for an error, so an error closes the connection.
pub fn metadata<'a>(
    gateway: &'a Gateway,
    account: &Account,
    topics: Option<&[&str]>,
    creates_topics: bool,
) -> Result<Metadata<'a>, Error> {
    let found = match topics {
        None => Lookup::new(account, &[])?.list()?.into_iter().map(|topic| (topic, Ok(()))).collect(),
        Some(topics) => {
            let results = check_names(gateway, account, topics, creates_topics);
            Vec::from_iter(topics.iter().map(|topic| (*topic).to_owned()).zip(results))
        }
    };
    let add_leader = |(topic, result): (String, Result<(), Refusal>)| {
        let leader = match result.map_err(|refusal| refusal.code) {
            Ok(()) => Ok(gateway.brokers.choose(&topic).id),
            Err(Code::RequestTimedOut) => Err(Code::LeaderNotAvailable),
            Err(code) => Err(code),
        };
        TopicLeader { name: topic, leader }
    };
    Ok(Metadata {
        topics: found.into_iter().map(add_leader).collect(),
        // The cluster's id doesn't change, so facts of any age will do.
        cluster_id: account.facts.get(Duration::MAX).map(|facts| facts.cluster_id.to_string()),
        // Any gateway can act as the controller. A fixed name makes all gateways choose the same.
        controller: gateway.brokers.choose("").id,
        // Tools name no topic and ask each listed gateway, so they get only the gateways that are up. Producers and readers get all
        // gateways, because some never return to a gateway that was left out.
        brokers: match topics {
            Some([_, ..]) => gateway.brokers.all.iter().collect(),
            _ => gateway.brokers.up().collect(),
        },
    })
}

/// Checks the topics of a request for metadata, and creates them if allowed. If that takes too long, later requests create the
/// rest.
fn check_names(
    gateway: &Gateway,
    account: &Account,
    topics: &[&str],
    creates_topics: bool,
) -> Vec<Result<(), Refusal>> {
    let deadline = account.cluster.now() + TIMEOUT;
    let mut answers = Answers::new("look up");
    let mut lookup = None;
    let mut look_up = || lookup.get_or_insert_with(|| Lookup::new(account, topics)).clone();
    let check = |topic: &&str| {
        // Stream processors ask for compaction only when they create their state topics themselves. So a missing changelog must look
        // unknown, and Metadata creates no state topic.
        let must_exist = is_changelog(topic) && !creates_topics;
        let can_be_unknown = must_exist || gateway.has_unknown_topics();
        let creates = creates_topics && gateway.allows_publish && !is_state(topic);
        let result = answers.answer(topic, || match (creates, can_be_unknown) {
            (true, _) if account.cluster.now() >= deadline => {
                Err(Code::RequestTimedOut.because("the request has too many new topics; repeat it"))
            }
            (true, true) if look_up()?.read_created(topic)?.is_some() => Ok(()),
            (true, true) if account.is_allowed(topic, Needs::Publish)? => {
                create::add_automatically(account, look_up()?, topic)
            }
            (true, false) => Ok(create::add_to_list(account, topic)?),
            (_, true) => look_up()?.check_known(gateway, topic, must_exist),
            (false, false) => Ok(()),
        });
        // Clients can use this topic without its row, so a failure to write the row is no error for them.
        if is_valid_topic(topic) && !can_be_unknown { Ok(()) } else { result }
    };
    topics.iter().map(check).collect()
}

/// Whether a client has deleted the topic, and it doesn't exist again. Each batch asks this, so it seldom waits for the cluster.
pub fn is_deleted(gateway: &Gateway, account: &Account, topic: &str) -> Result<bool, Error> {
    if !gateway.has_unknown_topics() {
        return Ok(false);
    }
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
