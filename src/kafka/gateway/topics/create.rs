//! CreateTopics, and the topics that a request for metadata creates.
//!
//! The log needs no creation of a topic, but Kafka programs list their topics and rely on their settings. So a creation writes a
//! row to the table of topics (`created.rs`). With `--allow-keep`, it first adds a rule of the archive for the wanted retention.
//!
//! A *repartition* topic gets no rule, because Kafka Streams needs its records only until it has read them.
//!
//! If the table is full or forbidden, the topic stays in this gateway's memory as *unstored*, and `store_again` retries the row.

use super::Answers;
use super::configs::warn_of_unmet_settings;
use super::lookup::Lookup;
use super::retention::{Retention, is_repartition};
use super::rules::Keep;
use super::settings;
use crate::client::Error;
use crate::kafka::gateway::Gateway;
use crate::kafka::gateway::account::{Account, Needs};
use crate::kafka::gateway::created::{self, TopicSettings, Unstored, unless_lasting};
use crate::kafka::gateway::warnings::warn;
use crate::kafka::wire::response::TopicResult;
use crate::kafka::wire::{Code, NewTopic, Refusal};

const UNSTORED_MAX: usize = 10_000;

pub fn create<'r>(
    gateway: &Gateway,
    account: &Account,
    topics: &[NewTopic<'r>],
    only_validates: bool,
) -> Vec<TopicResult<'r>> {
    let mut answers = Answers::new("create");
    let answer = |topic: &NewTopic<'r>| {
        let result = answers.answer(topic.name, || create_one(gateway, account, topic, only_validates));
        TopicResult { name: topic.name, result }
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
        return Err(Refusal::of_read_only());
    }
    let topic = new.name;
    let settings: TopicSettings =
        new.configs.iter().map(|&(name, value)| (name.into(), value.into())).collect();
    let wanted_ns = settings::wanted_age_ns(&settings);
    let exists = || Code::TopicAlreadyExists.because("the topic exists already");
    let _changing = gateway.lock_topics()?;
    let lookup = Lookup::new(account, &[topic])?;
    let retention = (!settings.is_empty()).then(|| Retention::read(account, topic)).transpose()?;
    let is_kept = retention.is_none_or(|retention| retention.meets(&settings));
    if lookup.exists(topic)? == Some(true) {
        // Most programs take `TOPIC_ALREADY_EXISTS` for a success, and would never notice that their retention doesn't apply.
        if !is_kept && !is_repartition(topic) {
            warn(format_args!(
                "the topic '{topic}' exists already, and is not kept as long as a client wants; use `tercet topic keep`"
            ));
        }
        return Err(exists());
    }
    // By default each name works without a creation, so a creation gives a login nothing new, and needs no permission.
    if gateway.has_unknown_topics() && !account.is_allowed(topic, Needs::Publish)? {
        return Err(Code::TopicAuthorizationFailed
            .because("this login may not publish it; change the clients file of the nodes"));
    }

    warn_of_layout(account, new)?;
    settings::check_size(&settings)?;
    // With `--allow-keep`, clients rely on their settings. So a setting that can't apply is an error, and otherwise only a warning.
    match settings::check(&settings) {
        Err(refusal) if gateway.allows_keep => return Err(refusal),
        Err(refusal) => warn(format_args!("a setting for the new topic '{topic}' has no effect: {refusal}")),
        Ok(()) => {}
    }

    let rule_ns = wanted_ns.filter(|_| gateway.allows_keep && !is_repartition(topic));
    match rule_ns {
        // This adds or extends the topic's rule in the cluster, unless the request only validates.
        Some(age_ns) => Keep { topic, age_ns, is_creation: true, only_validates }.apply(account)?,
        None if is_kept => {}
        None => check_unkept(topic, &settings)?,
    }
    if let Some(retention) = retention {
        warn_of_unmet_settings(topic, &settings, retention.with_rule(rule_ns));
    }
    if only_validates {
        return Ok(());
    }

    if rule_ns.is_some() {
        lookup.warn_of_deleted_records(topic);
    }
    // The rule comes before the row. Otherwise a crash between them would leave a topic that exists, and never gets its rule.
    let added = add(account, topic, settings).and_then(|is_new| is_new.then_some(()).ok_or_else(exists));
    if let Some(refusal) = added.as_ref().err().filter(|_| rule_ns.is_some()) {
        warn(format_args!(
            "the topic '{topic}' is kept as long as a client wants, although its request has failed: {refusal}; check `tercet topic keep`"
        ));
    }
    added
}

/// A topic has one partition, and a replica on each node.
fn warn_of_layout(account: &Account, new: &NewTopic<'_>) -> Result<(), Error> {
    let topic = new.name;
    if new.partitions > 1 {
        warn(format_args!("the new topic '{topic}' has one partition, although a client wants more"));
    }
    if new.replicas > 1 && account.cluster.archive_state()?.members.len() < new.replicas {
        warn(format_args!(
            "the new topic '{topic}' has one replica on each node, although a client wants {}",
            new.replicas
        ));
    }
    Ok(())
}

/// Handles a new topic that gets no rule, although the log deletes its records too early. A compacted topic is refused, because it would
/// lose the last values of its keys. Any other topic causes only a warning.
fn check_unkept(topic: &str, settings: &TopicSettings) -> Result<(), Refusal> {
    if settings::is_compacted(settings) {
        return Err(Code::InvalidConfig.because(
            "retention would delete the last records of its keys; use `tercet topic keep --forever`, or --allow-keep and a name without -repartition",
        ));
    }
    let advice = if is_repartition(topic) {
        "if its readers can fall behind the log's retention"
    } else {
        "or start the gateway with --allow-keep"
    };
    warn(format_args!(
        "the new topic '{topic}' is not kept for its retention.ms; use `tercet topic keep`, {advice}"
    ));
    Ok(())
}

/// Writes the topic's row unless the row exists, and returns whether the topic is new. `None`: the table is full or forbidden.
fn store(account: &Account, topic: &str, settings: &TopicSettings) -> Result<Option<bool>, Error> {
    unless_lasting(account.with_rights(topic, Needs::Publish, |acting| acting.created.add(topic, settings)))
}

/// Writes the topic's row, or else remembers the topic as unstored. Returns whether the topic is new.
fn add(account: &Account, topic: &str, settings: TopicSettings) -> Result<bool, Refusal> {
    if let Some(is_new) = store(account, topic, &settings)? {
        return Ok(is_new);
    }
    let start = Lookup::new(account, &[])?.deletion_start(topic);
    let mut unstored = account.created.unstored.lock();
    if unstored.len() >= UNSTORED_MAX {
        return Err(
            Code::PolicyViolation.because("too many topics wait for their table; see the gateway's log")
        );
    }
    unstored.insert(topic.to_owned(), Unstored { settings, start });
    Ok(true)
}

/// Creates a topic without settings, because a Metadata request names it.
pub(super) fn add_automatically(account: &Account, lookup: Lookup<'_>, topic: &str) -> Result<(), Refusal> {
    let is_new = add(account, topic, TopicSettings::new())?;
    if is_new && lookup.last_deletion(topic).is_some() {
        warn(format_args!(
            "a request for metadata has created the deleted topic '{topic}' again, without settings; if it needs a rule, use `tercet topic keep`"
        ));
    }
    Ok(())
}

/// Writes the topic's row so that lists show the topic. This is for gateways that treat each valid name as an existing topic.
pub(super) fn add_to_list(account: &Account, topic: &str) -> Result<(), Error> {
    if account.created.was_seen(topic) || account.created.unstored.lock().contains_key(topic) {
        return Ok(());
    }
    store(account, topic, &TopicSettings::new()).map(drop)
}

/// Stores the topics that the table has not taken before.
pub fn store_again(gateway: &Gateway, account: &Account) -> Result<(), Refusal> {
    if account.created.unstored.lock().is_empty() {
        return Ok(());
    }
    let _changing = gateway.lock_topics()?;
    // A new lookup forgets the unstored topics that were deleted meanwhile.
    Lookup::new(account, &[])?;
    let deadline = account.cluster.now() + created::TIMEOUT;
    let all = account.created.unstored.lock().clone();
    for (topic, unstored) in all.iter().take_while(|_| account.cluster.now() < deadline) {
        let Some(is_new) = store(account, topic, &unstored.settings)? else { continue };
        account.created.unstored.lock().remove(topic);
        if !is_new && !unstored.settings.is_empty() {
            warn(format_args!(
                "the topic '{topic}' was created twice, and has the settings of the other request; check them"
            ));
        }
    }
    Ok(())
}
