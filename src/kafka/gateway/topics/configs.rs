//! DescribeConfigs shows what applies to a topic, whatever a client has asked for. AlterConfigs can only keep it for longer.

use super::lookup::Lookup;
use super::retention::{Keep, Retention, is_repartition};
use super::settings::{self, CLEANUP_POLICY, DEFAULT_POLICY, RETENTION_MS};
use super::{Answers, changed_meanwhile};
use crate::base::clock::NS_PER_MS;
use crate::entry::FOREVER_NS;
use crate::kafka::gateway::Gateway;
use crate::kafka::gateway::account::{Account, Needs};
use crate::kafka::gateway::created::TopicSettings;
use crate::kafka::gateway::log::{shown, warn};
use crate::kafka::wire::response::{Config, Configs};
use crate::kafka::wire::{Code, ConfigChanges, ConfigQuery, Refusal};

const TOPIC_RESOURCE: i8 = 2;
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
            _ => Ok(BROKER_CONFIGS.map(|(name, value)| fixed(name, value)).into()),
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
    lookup.check_known(gateway, topic, false)?;
    let settings = lookup.find_created(topic)?.unwrap_or_default().settings;
    let mut all = list_configs(&settings, Retention::read(account, topic)?);
    for config in all.iter_mut().filter(|config| CHANGEABLE.contains(&config.name)) {
        config.is_read_only = !gateway.allows_keep;
        config.is_default = !settings.contains_key(config.name);
    }
    Ok(all)
}

fn list_configs(settings: &TopicSettings, retention: Retention) -> Vec<Config> {
    // An operator can have stopped its rule, or turned on retention.
    let applies = settings::check(settings).is_ok() && (retention.meets(settings) || !retention.is_known);
    let mut all =
        vec![fixed(CLEANUP_POLICY, if applies { settings::find_policy(settings) } else { DEFAULT_POLICY })];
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
    if account.is_allowed(topic, Needs::Publish)? != Some(true) {
        account.check_administrator()?;
    }
    let _changing = gateway.lock_topics()?;
    let lookup = Lookup::new(account, &[topic])?;
    lookup.check_known(gateway, topic, false)?;
    let old = lookup.find_created(topic)?.unwrap_or_default();
    let new = settings::apply(&old.settings, request)?;
    let retention = Retention::read(account, topic)?;
    check_change(&old.settings, &new, retention)?;
    let wanted_ns = settings::find_wanted_age_ns(&new);
    match wanted_ns {
        Some(age_ns) if !is_repartition(topic) => {
            Keep { topic, age_ns, is_creation: false, only_validates }.apply(account)?;
        }
        Some(age_ns) if !retention.keeps_for(age_ns) => {
            return Err(
                Code::InvalidConfig.because("a name with -repartition gets no rule; use `tercet topic keep`")
            );
        }
        _ => {}
    }
    if only_validates {
        return Ok(());
    }
    if !account
        .with_rights(topic, Needs::Publish, |acting| acting.created.replace(topic, &new, old.version))?
    {
        return Err(changed_meanwhile());
    }
    if wanted_ns.is_some_and(|age_ns| age_ns < retention.age_ns()) {
        warn(format_args!(
            "the log or another rule can keep the topic '{}' for longer than its new retention.ms; see `tercet topic list`",
            shown(topic)
        ));
    }
    Ok(())
}

/// A success must mean that the change has its effect.
fn check_change(old: &TopicSettings, new: &TopicSettings, retention: Retention) -> Result<(), Refusal> {
    let described = list_configs(old, retention);
    for (name, value) in new.iter().filter(|(name, _)| !CHANGEABLE.contains(&name.as_str())) {
        // Tools send all settings back.
        let is_described = described.iter().any(|config| config.name == name && config.value == *value);
        if !is_described && old.get(name) != Some(value) {
            let text =
                format!("'{}' has no effect here; change only retention.ms and cleanup.policy", shown(name));
            return Err(Code::InvalidConfig.because(text));
        }
    }
    let new_ns = settings::find_wanted_age_ns(new);
    let is_lowered =
        settings::find_wanted_age_ns(old).map_or(new_ns.is_some(), |old_ns| new_ns < Some(old_ns));
    if is_lowered && new_ns < retention.rule_ns {
        return Err(Code::PolicyViolation.because("a client never shortens a rule; use `tercet topic keep`"));
    }
    Ok(())
}
