//! DescribeConfigs and AlterConfigs.
//!
//! A topic's stored settings are only what a client has asked for: the log's retention and the rules of the archive decide. So
//! DescribeConfigs shows what really applies. AlterConfigs changes the topic's rule and then its row. It never shortens a rule,
//! because that would delete events.
//!
//! A *rule* keeps a topic's events in the archive for a given age. The *row* has the topic's settings, in the table of `created.rs`.

use super::lookup::Lookup;
use super::retention::{Retention, is_repartition};
use super::rules::Keep;
use super::settings::{self, CLEANUP_POLICY, DEFAULT_POLICY, RETENTION_MS};
use super::{Answers, changed_meanwhile};
use crate::base::clock::NS_PER_MS;
use crate::base::text::shown;
use crate::entry::FOREVER_NS;
use crate::kafka::gateway::Gateway;
use crate::kafka::gateway::account::{Account, Needs};
use crate::kafka::gateway::created::{TopicSettings, is_changelog};
use crate::kafka::gateway::warnings::warn;
use crate::kafka::wire::response::{Config, Configs};
use crate::kafka::wire::{Code, ConfigChanges, ConfigQuery, Operation, Refusal};

const TOPIC_RESOURCE: i8 = 2;
const BROKER_RESOURCE: i8 = 4;
const CHANGEABLE: [&str; 2] = [CLEANUP_POLICY, RETENTION_MS];
const TOPIC_CONFIGS: [(&str, &str); 3] = [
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
            _ => Ok(Vec::new()),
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
    let lookup = Lookup::new(account, &[topic])?;
    lookup.check_known(gateway, topic, is_changelog(topic))?;
    let settings = lookup.read_created(topic)?.unwrap_or_default().settings;
    let mut all = list_configs(&settings, Retention::read(account, topic)?);
    for config in all.iter_mut().filter(|config| CHANGEABLE.contains(&config.name)) {
        config.is_read_only = !gateway.allows_keep;
        config.is_default = !settings.contains_key(config.name);
    }
    Ok(all)
}

fn list_configs(settings: &TopicSettings, retention: Retention) -> Vec<Config> {
    let retention = retention.now();
    // The stored policy is shown only while it applies: an operator can have stopped the topic's rule, or turned on retention.
    let applies = settings::check(settings).is_ok() && (retention.meets(settings) || !retention.is_known);
    let mut all = vec![fixed(
        CLEANUP_POLICY,
        if applies { settings::cleanup_policy(settings) } else { DEFAULT_POLICY },
    )];
    all.extend(TOPIC_CONFIGS.map(|(name, value)| fixed(name, value)));
    if retention.is_known {
        let to_text = |limit: Option<u64>| limit.map_or_else(|| "-1".to_owned(), |limit| limit.to_string());
        let age_ms = (retention.age_ns() != FOREVER_NS).then(|| retention.age_ns() / NS_PER_MS);
        all.push(fixed("retention.bytes", to_text(retention.bytes())));
        all.push(fixed(RETENTION_MS, to_text(age_ms)));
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
    if !gateway.allows_keep {
        return Err(Code::PolicyViolation
            .because("this tercet kafka changes no settings; start it with --allow-keep"));
    }
    if !account.is_allowed(topic, Needs::Publish)? {
        account.check_administrator()?;
    }

    let _changing = gateway.lock_topics()?;
    let lookup = Lookup::new(account, &[topic])?;
    lookup.check_known(gateway, topic, is_changelog(topic))?;
    let mut old = lookup.read_created(topic)?.unwrap_or_default();
    let retention = Retention::read(account, topic)?;
    // A change begins with what DescribeConfigs shows. Otherwise it would bring back a rule that an operator has shortened.
    if retention.is_known && !retention.now().meets(&old.settings) {
        warn(format_args!(
            "the earlier cleanup.policy and retention.ms of the topic '{topic}' no longer apply, so a change ignores them; if they should apply, set them again"
        ));
        old.settings.retain(|name, _| !CHANGEABLE.contains(&name.as_str()));
    }

    let new = settings::apply(&old.settings, request)?;
    check_ignored(request, &old.settings, retention)?;
    check_not_shortened(topic, &old.settings, &new, retention)?;
    let wanted_ns = settings::wanted_age_ns(&new);
    match wanted_ns {
        Some(age_ns) if !is_repartition(topic) => {
            // This adds or extends the topic's rule in the cluster, unless the request only validates.
            Keep { topic, age_ns, is_creation: false, only_validates }.apply(account)?;
        }
        Some(age_ns) if !retention.keeps_for(age_ns) => {
            return Err(
                Code::InvalidConfig.because("a name with -repartition gets no rule; use `tercet topic keep`")
            );
        }
        _ => {}
    }
    let rule_ns = wanted_ns.filter(|_| !is_repartition(topic));
    warn_of_unmet_settings(topic, &new, retention.with_rule(rule_ns));
    if only_validates {
        return Ok(());
    }

    let has_new_rule = rule_ns > retention.rule_ns;
    if has_new_rule {
        lookup.warn_of_deleted_records(topic);
    }
    let refusal =
        match account.with_rights(topic, Needs::Publish, |it| it.created.replace(topic, &new, old.version)) {
            Ok(true) => return Ok(()),
            Ok(false) => changed_meanwhile(),
            Err(error) => error.into(),
        };
    let note = if has_new_rule { "its rule is changed, but its settings are not stored: " } else { "" };
    Err(refusal.code.because(format!("{note}{refusal}")))
}

/// Whether clients can change this setting, or it has that value anyway.
fn has_effect(name: &str, value: &str, retention: Retention) -> bool {
    let is_same = |config: &Config| config.name == name && config.value == value;
    CHANGEABLE.contains(&name) || list_configs(&TopicSettings::new(), retention).iter().any(is_same)
}

/// Warns of settings without effect, and if records can outlive their `retention.ms`. `retention` is the state after the request.
pub(super) fn warn_of_unmet_settings(topic: &str, settings: &TopicSettings, retention: Retention) {
    if let Some(age_ns) = settings::wanted_age_ns(settings) {
        retention.warn_if_longer(topic, age_ns);
    }
    let ignored = settings.iter().filter(|(name, value)| !has_effect(name, value, retention));
    let names = Vec::from_iter(ignored.map(|(name, _)| name.as_str())).join(", ");
    if !names.is_empty() {
        warn(format_args!("some settings for the topic '{topic}' have no effect: {}", shown(&names)));
    }
}

/// Refuses a new value for a setting that has no effect. An unchanged value is accepted, because tools send all settings back.
fn check_ignored(
    request: &ConfigChanges<'_>,
    old: &TopicSettings,
    retention: Retention,
) -> Result<(), Refusal> {
    let set = request.changes.iter().filter(|change| change.operation == Operation::Set);
    let mut ignored = set.filter(|change| !has_effect(change.name, change.value, retention));
    if let Some(new) = ignored.find(|change| old.get(change.name).is_none_or(|value| value != change.value)) {
        let text =
            format!("'{}' has no effect here; change only retention.ms and cleanup.policy", shown(new.name));
        return Err(Code::InvalidConfig.because(text));
    }
    Ok(())
}

/// Refuses a change that would only take effect if the topic's rule were shortened or stopped.
fn check_not_shortened(
    topic: &str,
    old: &TopicSettings,
    new: &TopicSettings,
    retention: Retention,
) -> Result<(), Refusal> {
    let old_ns = settings::wanted_age_ns(old);
    let needs_shorter_rule = match settings::wanted_age_ns(new) {
        Some(new_ns) => old_ns.is_none_or(|old_ns| new_ns < old_ns) && Some(new_ns) < retention.rule_ns,
        None => old_ns.is_some() && retention.needs_rule(),
    };
    if needs_shorter_rule {
        return Err(Code::PolicyViolation.because("a client never shortens a rule; use `tercet topic keep`"));
    }
    if retention.rule_ns.is_some() && settings::wanted_age_ns(new).is_none() {
        warn(format_args!(
            "the rule for the topic '{topic}' stays, although its settings ask for none; see `tercet topic keep`"
        ));
    }
    Ok(())
}
