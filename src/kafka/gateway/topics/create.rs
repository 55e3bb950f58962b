//! CreateTopics, and the topics that a request for metadata creates.

use super::lookup::Lookup;
use super::retention::{Keep, Retention, is_repartition};
use super::settings::{self, CLEANUP_POLICY, RETENTION_MS};
use super::{Answers, CHANGELOG_SUFFIX};
use crate::client::Error;
use crate::kafka::gateway::Gateway;
use crate::kafka::gateway::account::{Account, Needs};
use crate::kafka::gateway::created::{self, TopicSettings, Unstored, unless_lasting};
use crate::kafka::gateway::log::{shown, warn};
use crate::kafka::gateway::produce::read_only;
use crate::kafka::wire::{Code, NewTopic, Refusal, is_valid_topic};

const UNSTORED_MAX: usize = 10_000;

pub fn create<'r>(
    gateway: &Gateway,
    account: &Account,
    topics: &[NewTopic<'r>],
    only_validates: bool,
) -> Vec<(&'r str, Result<(), Refusal>)> {
    let mut answers = Answers::new("create");
    let answer = |topic: &NewTopic<'r>| {
        (topic.name, answers.answer(topic.name, || create_one(gateway, account, topic, only_validates)))
    };
    topics.iter().map(answer).collect()
}

fn create_one(
    gateway: &Gateway,
    account: &Account,
    new: &NewTopic<'_>,
    only_validates: bool,
) -> Result<(), Refusal> {
    if !gateway.allows_publish {
        return Err(read_only());
    }
    let topic = new.name;
    let settings: TopicSettings =
        new.configs.iter().map(|&(name, value)| (name.into(), value.into())).collect();
    let wanted_ns = settings::find_wanted_age_ns(&settings);
    let is_kept = || {
        wanted_ns.map_or(Ok(true), |age_ns| Retention::read(account, topic).map(|it| it.keeps_for(age_ns)))
    };
    let exists = || Code::TopicAlreadyExists.because("the topic exists already");
    let _changing = gateway.lock_topics()?;
    let lookup = Lookup::new(account, &[topic])?;
    if lookup.exists(topic)? == Some(true) {
        // Most programs take this error for a success.
        if !is_repartition(topic) && !is_kept()? {
            warn(format_args!(
                "the topic '{}' exists already, and is not kept as long as a client wants; use `tercet topic keep`",
                shown(topic)
            ));
        }
        return Err(exists());
    }
    if gateway.allows_keep {
        settings::check(&settings)?;
    }
    let is_kept = match wanted_ns.filter(|_| gateway.allows_keep && !is_repartition(topic)) {
        Some(age_ns) => {
            Keep { topic, age_ns, is_creation: true, only_validates }.apply(account).map(|()| true)?
        }
        None => is_kept()?,
    };
    if !is_kept && settings::is_compacted(&settings) {
        return Err(Code::InvalidConfig.because(
            "retention would delete the last records of its keys; use `tercet topic keep --forever`, or --allow-keep and a name without -repartition",
        ));
    }
    if only_validates {
        return Ok(());
    }
    warn_of_unmet_settings(new, &settings, is_kept);
    if add(account, topic, settings)? { Ok(()) } else { Err(exists()) }
}

fn warn_of_unmet_settings(new: &NewTopic<'_>, settings: &TopicSettings, is_kept: bool) {
    let topic = shown(new.name);
    let is_met = |&(name, value): &(&str, &str)| {
        name == CLEANUP_POLICY
            || (is_kept && name == RETENTION_MS)
            || (is_kept
                && name == "retention.bytes"
                && value == "-1"
                && settings::find_wanted_age_ns(settings).is_some())
    };
    if let Err(refusal) = settings::check(settings) {
        warn(format_args!("a setting for the new topic '{topic}' has no effect: {refusal}"));
    } else if !is_kept && !is_repartition(new.name) {
        warn(format_args!(
            "the new topic '{topic}' is not kept for its retention.ms; use `tercet topic keep`, or start the gateway with --allow-keep"
        ));
    } else if new.partitions > 1 || !new.configs.iter().all(is_met) {
        warn(format_args!(
            "some settings for the new topic '{topic}' have no effect: it has one partition, and the replicas of the log"
        ));
    }
}

/// Returns whether the topic is new. `None`: the table is full or forbidden.
fn store(account: &Account, topic: &str, settings: &TopicSettings) -> Result<Option<bool>, Error> {
    unless_lasting(account.with_rights(topic, Needs::Publish, |acting| acting.created.add(topic, settings)))
}

/// Returns whether the topic is new.
fn add(account: &Account, topic: &str, settings: TopicSettings) -> Result<bool, Refusal> {
    if let Some(is_new) = store(account, topic, &settings)? {
        return Ok(is_new);
    }
    let start = Lookup::new(account, &[])?.find_start(topic);
    let mut unstored = account.created.unstored.lock();
    if unstored.len() >= UNSTORED_MAX {
        return Err(
            Code::PolicyViolation.because("too many topics wait for their table; see the gateway's log")
        );
    }
    unstored.insert(topic.to_owned(), Unstored { settings, start });
    Ok(true)
}

/// Creates the topics of a request for metadata. If they are very many, later requests create the rest.
pub(super) fn create_missing(
    gateway: &Gateway,
    account: &Account,
    topics: &[&str],
) -> Vec<Result<(), Refusal>> {
    let deadline = account.cluster.now() + created::TIMEOUT;
    let mut answers = Answers::new("create");
    let create = |topic: &&str| {
        // Kafka Streams and Quix Streams ask for compaction only if nobody has created their topic.
        let is_state = topic.ends_with(CHANGELOG_SUFFIX) || topic.starts_with("changelog__");
        let was_created = (account.created.was_seen(topic) && !gateway.allows_delete)
            || account.created.unstored.lock().contains_key(*topic);
        if !is_valid_topic(topic) {
            return Err(Refusal::of_topic_name());
        } else if is_state || was_created || !gateway.allows_publish {
            return Ok(());
        }
        let created = answers.answer(topic, || match account.cluster.now() < deadline {
            true => Ok(store(account, topic, &TopicSettings::new()).map(drop)?),
            false => Err(Code::RequestTimedOut.because("the request has too many new topics; repeat it")),
        });
        // Without that option, the name works all the same.
        if gateway.has_strict_topics { created } else { Ok(()) }
    };
    topics.iter().map(create).collect()
}

/// Stores the topics that the table has not taken before.
pub fn store_again(gateway: &Gateway, account: &Account) -> Result<(), Refusal> {
    if account.created.unstored.lock().is_empty() {
        return Ok(());
    }
    let _changing = gateway.lock_topics()?;
    // This forgets those that were deleted meanwhile.
    Lookup::new(account, &[])?;
    let deadline = account.cluster.now() + created::TIMEOUT;
    let all = account.created.unstored.lock().clone();
    for (topic, unstored) in all.iter().take_while(|_| account.cluster.now() < deadline) {
        if store(account, topic, &unstored.settings)?.is_some() {
            account.created.unstored.lock().remove(topic);
        }
    }
    Ok(())
}
