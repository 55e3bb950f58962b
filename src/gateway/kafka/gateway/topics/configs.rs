//! DescribeConfigs and AlterConfigs.
//!
//! A topic's stored settings are only what a client has asked for: the log's retention and the rules of the archive decide. So
//! DescribeConfigs shows what really applies. AlterConfigs changes the topic's rule and then its row. It never shortens a rule,
//! because that would delete events.
//!
//! A *rule* keeps a topic's events in the archive for a given age. The *row* has the topic's settings, in the table of `created.rs`.

use std::collections::BTreeMap;

use tercet_core::base::clock::NS_PER_MS;
use tercet_core::entry::FOREVER_NS;

use super::retention::Retention;
use super::rules::Keep;
use super::settings::{self, CLEANUP_POLICY, DEFAULT_POLICY, RETENTION_BYTES, RETENTION_MS};
use super::{Answers, changed_meanwhile};
use crate::kafka::gateway::Gateway;
use crate::kafka::gateway::account::{Account, Needs};
use crate::kafka::gateway::created::TopicSettings;
use crate::kafka::wire::response::{Config, Configs};
use crate::kafka::wire::{Code, ConfigChanges, ConfigQuery, Refusal};

const TOPIC_RESOURCE: i8 = 2;
const BROKER_RESOURCE: i8 = 4;
const TOPIC_DEFAULTS: [(&str, &str); 3] = [
    ("compression.type", "uncompressed"),
    ("max.message.bytes", "1048576"),
    ("message.timestamp.type", "CreateTime"),
];
const BROKER_CONFIGS: [(&str, &str); 3] =
    [("auto.create.topics.enable", "true"), ("message.max.bytes", "1048576"), ("num.partitions", "1")];

pub fn describe_configs<'a, 'r>(
    gateway: &Gateway,
    account: &Account,
    queries: &'a [ConfigQuery<'r>],
) -> Vec<(&'a ConfigQuery<'r>, Configs)> {
    let mut answers = Answers::new("describe");
    let describe = |query: &'a ConfigQuery<'r>| {
        let mut configs = match query.resource_type {
            TOPIC_RESOURCE => answers.answer(query.name, || describe_topic(gateway, account, query.name)),
            BROKER_RESOURCE => Ok(BROKER_CONFIGS.map(|(name, value)| fixed(name, value)).into()),
            _ => Err(Code::InvalidRequest.because("only topics and brokers have settings")),
        };
        if let Ok(all) = &mut configs {
            all.retain(|config| query.keys.is_empty() || query.keys.contains(&config.name));
        }
        (query, configs)
    };
    queries.iter().map(describe).collect()
}

fn fixed(name: &'static str, value: impl Into<String>) -> Config {
    Config { name, value: value.into(), is_read_only: true, is_default: true }
}

fn describe_topic(gateway: &Gateway, account: &Account, topic: &str) -> Configs {
    let settings = gateway.read_existing(account, topic)?.settings;
    let describe = |(name, value)| Config {
        name,
        value,
        is_read_only: !gateway.allows_publish,
        is_default: !settings.contains_key(name),
    };
    Ok(list_values(&settings, Retention::read(account, topic)?).into_iter().map(describe).collect())
}

/// The values that apply to a topic.
fn list_values(settings: &TopicSettings, retention: Retention) -> BTreeMap<&'static str, String> {
    let retention = retention.now();
    let mut all = BTreeMap::from(TOPIC_DEFAULTS.map(|(name, value)| (name, value.to_owned())));
    // Release 0.5 has also stored settings without effect.
    let stored = settings::list_names().filter_map(|name| Some((name, settings.get(name)?.clone())));
    all.extend(stored.filter(|(name, value)| settings::check_value(name, value).is_ok()));
    // The stored policy is shown only while it applies: an operator can have stopped the topic's rule.
    if !all.contains_key(CLEANUP_POLICY) || (retention.is_known && !retention.meets(settings)) {
        all.insert(CLEANUP_POLICY, DEFAULT_POLICY.to_owned());
    }
    if retention.is_known {
        let to_text = |limit: Option<u64>| limit.map_or_else(|| "-1".to_owned(), |limit| limit.to_string());
        let age_ms = (retention.age_ns() != FOREVER_NS).then(|| retention.age_ns() / NS_PER_MS);
        all.insert(RETENTION_BYTES, to_text(retention.bytes()));
        all.insert(RETENTION_MS, to_text(age_ms));
    }
    all
}

pub fn alter_configs<'a, 'r>(
    gateway: &Gateway,
    account: &Account,
    resources: &'a [ConfigChanges<'r>],
    only_validates: bool,
) -> Vec<(&'a ConfigChanges<'r>, Result<(), Refusal>)> {
    let mut answers = Answers::new("change");
    let mut alter = |request: &ConfigChanges<'_>| match request.resource_type {
        TOPIC_RESOURCE => {
            answers.answer(request.name, || alter_topic(gateway, account, request, only_validates))
        }
        _ => Err(Code::InvalidRequest.because("only topics have settings that clients can change")),
    };
    resources.iter().map(|request| (request, alter(request))).collect()
}

fn alter_topic(
    gateway: &Gateway,
    account: &Account,
    request: &ConfigChanges<'_>,
    only_validates: bool,
) -> Result<(), Refusal> {
    let topic = request.name;
    if !gateway.allows_publish {
        return Err(Refusal::of_read_only());
    }
    if !account.is_allowed(topic, Needs::Publish)? {
        account.check_administrator()?;
    }

    let _changing = gateway.lock_topics()?;
    let mut old = gateway.read_existing(account, topic)?;
    let retention = Retention::read(account, topic)?;
    let shown = list_values(&old.settings, retention);
    // Otherwise any change would bring back a rule that an operator has shortened.
    if retention.is_known && retention.rule_ns < settings::rule_age_ns(topic, &old.settings) {
        old.settings.retain(|name, _| name != CLEANUP_POLICY && name != RETENTION_MS);
    }
    let is_shown = |name: &str, value: &str| shown.get(name).is_some_and(|shown| shown == value);
    let settings = settings::apply(&old.settings, request, is_shown)?;
    settings::check(&old.settings, &settings, retention.bytes())?;
    check_age(topic, &old.settings, &settings, retention)?;
    Keep { topic, settings: &settings, is_creation: false, only_validates }
        .apply(gateway, account, retention)?;

    let new = old.with_settings(settings);
    let is_done =
        only_validates || account.with_rights(topic, Needs::Publish, |it| it.created.replace(topic, &new))?;
    is_done.ok_or_else(changed_meanwhile)
}

/// Refuses a new age that no rule would get: one below the topic's rule, or one for a repartition topic.
fn check_age(
    topic: &str,
    old: &TopicSettings,
    new: &TopicSettings,
    retention: Retention,
) -> Result<(), Refusal> {
    let old_ns = settings::wanted_age_ns(old);
    let new_ns = settings::wanted_age_ns(new);
    let needs_shorter_rule = match new_ns {
        Some(new_ns) => old_ns.is_none_or(|old_ns| new_ns < old_ns) && Some(new_ns) < retention.rule_ns,
        None => old_ns.is_some() && retention.needs_rule(),
    };
    if needs_shorter_rule {
        return Err(Code::PolicyViolation.because("a client never shortens a rule; use `tercet topic keep`"));
    }
    if new_ns != old_ns && new_ns != settings::rule_age_ns(topic, new) {
        return Err(
            Code::PolicyViolation.because("a repartition topic gets no rule; use `tercet topic keep`")
        );
    }
    Ok(())
}
