//! Requests about topics: which exist, their settings, and their first and last offsets.

use std::time::{Duration, UNIX_EPOCH};

use super::Gateway;
use super::account::{Account, TIMEOUT, read_error};
use super::created::TopicSettings;
use super::facts::SETTINGS_AGE_MAX;
use super::log::{shown, warn};
use super::produce::read_only;
use crate::base::clock::NS_PER_MS;
use crate::client::ArchiveChange;
use crate::client::{Error, Read, ReadFrom, Reading, StartAt};
use crate::entry::FOREVER_NS;
use crate::kafka::wire::response::{Configs, Found, Metadata};
use crate::kafka::wire::{Code, ConfigQuery, NewTopic, Partition, Refusal, is_valid_topic};

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const TOPIC_RESOURCE: i8 = 2;
const CLEANUP_POLICY: &str = "cleanup.policy";
const RETENTION_MS: &str = "retention.ms";
const TOPIC_CONFIGS: [(&str, &str); 3] = [
    ("compression.type", "uncompressed"),
    ("max.message.bytes", "1048576"),
    ("message.timestamp.type", "CreateTime"),
];
const BROKER_CONFIGS: [(&str, &str); 3] =
    [("auto.create.topics.enable", "true"), ("message.max.bytes", "1048576"), ("num.partitions", "1")];

/// `topics` is `None` for all. Without the cluster, it answers from what it knows.
pub fn metadata<'a>(
    gateway: &'a Gateway,
    account: &Account,
    topics: Option<&[&str]>,
    creates_topics: bool,
) -> Metadata<'a> {
    if creates_topics && gateway.allows_publish {
        // Kafka Streams and Quix Streams ask for compaction only if nobody has created their topic.
        let is_state = |topic: &&str| topic.ends_with("-changelog") || topic.starts_with("changelog__");
        let others: Vec<_> = topics.unwrap_or_default().iter().copied().filter(|it| !is_state(it)).collect();
        account.created.create_missing(&others);
    }
    let leader = |topic: String| {
        let leader = match () {
            () if !is_valid_topic(&topic) => Err(Code::InvalidTopic),
            () if topics.is_some() && !creates_topics && is_new_changelog(account, &topic) => {
                Err(Code::UnknownTopicOrPartition)
            }
            () => Ok(gateway.brokers.choose(&topic).id),
        };
        (topic, leader)
    };
    let names = topics.map_or_else(|| list(account), |all| all.iter().map(|it| (*it).to_owned()).collect());
    Metadata {
        topics: names.into_iter().map(leader).collect(),
        cluster_id: account.facts.get(Duration::MAX).map(|facts| facts.cluster_id.to_string()),
        controller: gateway.brokers.choose("").id,
        // Tools name no topic, and ask each listed gateway. Some producers and readers never return to one that was left out.
        brokers: match topics {
            Some([_, ..]) => gateway.brokers.all.iter().collect(),
            _ => gateway.brokers.up().collect(),
        },
    }
}

fn list(account: &Account) -> Vec<String> {
    match account.ends.update(&[]) {
        Ok(()) | Err(Error::Refused { .. }) => {}
        Err(error) => warn(format_args!("cannot list the topics: {error}")),
    }
    let mut all = account.created.list();
    all.extend(account.ends.watermarks().topics().map(str::to_owned));
    all.into_iter().collect()
}

/// Kafka Streams asks for compaction only if its topic is unknown. Otherwise retention would delete its state in silence.
fn is_new_changelog(account: &Account, topic: &str) -> bool {
    topic.ends_with("-changelog")
        && account.created.find(topic) == Some(None)
        && account.ends.update(&[topic]).is_ok()
        && !account.ends.watermarks().has_events(topic)
}

pub fn create(
    gateway: &Gateway,
    account: &Account,
    topic: &NewTopic<'_>,
    only_validates: bool,
) -> Result<(), Refusal> {
    if !gateway.allows_publish {
        return Err(read_only());
    }
    if !is_valid_topic(topic.name) {
        return Err(Refusal::of_topic_name());
    }
    match account.ends.update(&[topic.name]) {
        // A client that may only publish sees no events.
        Ok(()) | Err(Error::Refused { .. }) => {}
        Err(error) => return Err(Code::RequestTimedOut.because(error.to_string())),
    }
    let exists = || Code::TopicAlreadyExists.because("the topic exists already");
    if account.ends.watermarks().has_events(topic.name)
        || account.created.find(topic.name).flatten().is_some()
    {
        return Err(exists());
    }
    let settings: TopicSettings =
        topic.configs.iter().map(|&(name, value)| (name.into(), value.into())).collect();
    if gateway.allows_keep {
        check_settings(&settings)?;
    }
    let wanted_ns = find_wanted_age_ns(&settings);
    // Streams deletes the records of such a topic itself when it has read them.
    let keeps = gateway.allows_keep && !topic.name.ends_with("-repartition");
    let is_kept =
        wanted_ns.is_none_or(|wanted_ns| keeps || is_kept_for(account, topic.name, wanted_ns) == Ok(true));
    if !is_kept && settings.get(CLEANUP_POLICY).is_some_and(|policy| policy.contains("compact")) {
        check_compaction(account, topic.name)?;
    }
    if only_validates {
        return Ok(());
    }
    wanted_ns.into_iter().filter(|_| keeps).try_for_each(|age_ns| add_rule(account, topic.name, age_ns))?;
    let is_met = |&(name, value): &(&str, &str)| {
        name == CLEANUP_POLICY
            || (is_kept && (name == RETENTION_MS || (name.starts_with("retention.") && value == "-1")))
    };
    if !is_kept && !topic.name.ends_with("-repartition") {
        warn(format_args!(
            "the new topic '{}' is not kept for its retention.ms; use `tercet topic keep`, or start the gateway with --allow-keep",
            shown(topic.name)
        ));
    } else if topic.partitions > 1 || !topic.configs.iter().all(is_met) {
        warn(format_args!(
            "some settings for the new topic '{}' have no effect: it has one partition, and the replicas of the log",
            shown(topic.name)
        ));
    }
    if account.created.create(topic.name, settings) { Ok(()) } else { Err(exists()) }
}

/// A setting that is not understood would lose records in silence.
fn check_settings(settings: &TopicSettings) -> Result<(), Refusal> {
    let is_policy = |policy: &str| matches!(policy.trim(), "compact" | "delete");
    if settings.get(CLEANUP_POLICY).is_some_and(|policies| !policies.split(',').all(is_policy)) {
        return Err(Code::InvalidConfig.because("bad cleanup.policy; use compact, delete, or both"));
    }
    if settings.get(RETENTION_MS).is_some_and(|ms| !ms.parse().is_ok_and(|ms: i64| ms >= -1)) {
        return Err(Code::InvalidConfig.because("bad retention.ms; use milliseconds, or -1 for ever"));
    }
    Ok(())
}

/// How long these settings keep records. Whoever keeps all of them also keeps the last one of each key.
fn find_wanted_age_ns(settings: &TopicSettings) -> Option<u64> {
    let policy = settings.get(CLEANUP_POLICY).map_or("delete", |policy| policy);
    let age_ms = settings.get(RETENTION_MS).and_then(|ms| ms.parse::<i64>().ok());
    match age_ms.map(u64::try_from) {
        Some(Ok(age_ms)) if policy.contains("delete") => Some(age_ms.max(1000).saturating_mul(NS_PER_MS)),
        _ => (age_ms.is_some() || policy.contains("compact")).then_some(FOREVER_NS),
    }
}

/// The longest age of the rules for a topic.
fn find_rule_ns(account: &Account, topic: &str) -> Result<Option<u64>, Error> {
    match account.cluster.archive_state() {
        Err(Error::NeedsUpgrade { .. }) => Ok(None),
        state => Ok(state?.rules.find_age_ns(topic)),
    }
}

fn is_kept_for(account: &Account, topic: &str, age_ns: u64) -> Result<bool, Refusal> {
    let unknown =
        || Code::RequestTimedOut.because("no node has reported its retention; check `tercet status`");
    let facts = account.facts.get(Duration::ZERO).ok_or_else(unknown)?;
    let log_ns = facts.retention_ms.map_or(FOREVER_NS, |ms| ms.saturating_mul(NS_PER_MS));
    Ok((facts.retention_bytes.is_none() && log_ns >= age_ns)
        || find_rule_ns(account, topic).map_err(|_| unknown())? >= Some(age_ns))
}

fn check_compaction(account: &Account, topic: &str) -> Result<(), Refusal> {
    if is_kept_for(account, topic, FOREVER_NS)? {
        return Ok(());
    }
    let text = "retention would delete the last records of its keys; use `tercet topic keep --forever`, or --allow-keep and a name without -repartition";
    warn(format_args!("the compacted topic '{}' is refused: {text}", shown(topic)));
    Err(Code::InvalidConfig.because(text))
}

/// A client never shortens a rule.
fn add_rule(account: &Account, topic: &str, age_ns: u64) -> Result<(), Refusal> {
    let keep = || match find_rule_ns(account, topic)? {
        known_ns if known_ns >= Some(age_ns) => Ok(()),
        _ => {
            account.cluster.change_archive(ArchiveChange::Keep { pattern: topic, age_ns, may_delete: false })
        }
    };
    keep().map_err(|error| {
        warn(format_args!("the topic '{}' is refused, because it can't be kept: {error}", shown(topic)));
        if error.is_temporary() { Code::RequestTimedOut } else { Code::InvalidConfig }
            .because(error.to_string())
    })
}

pub fn describe_configs(account: &Account, query: &ConfigQuery<'_>) -> Configs<'static> {
    let owned = |(name, value): (&'static str, &str)| (name, value.to_owned());
    let mut all = match query.resource_type {
        TOPIC_RESOURCE if !is_valid_topic(query.name) => return Err(Refusal::of_topic_name()),
        TOPIC_RESOURCE => {
            let policy =
                account.created.find(query.name).flatten().and_then(|mut it| it.remove(CLEANUP_POLICY));
            let mut all = vec![(CLEANUP_POLICY, policy.unwrap_or_else(|| "delete".to_owned()))];
            all.extend(TOPIC_CONFIGS.map(owned));
            if let Some(facts) = account.facts.get(SETTINGS_AGE_MAX) {
                let text = |limit: Option<u64>| limit.map_or_else(|| "-1".to_owned(), |it| it.to_string());
                let rule_ns = find_rule_ns(account, query.name).ok().flatten();
                let rule_ms = rule_ns.map(|age_ns| (age_ns != FOREVER_NS).then_some(age_ns / NS_PER_MS));
                all.push(("retention.bytes", text(facts.retention_bytes.filter(|_| rule_ms.is_none()))));
                all.push((RETENTION_MS, text(rule_ms.unwrap_or(facts.retention_ms))));
            }
            all
        }
        _ => BROKER_CONFIGS.map(owned).to_vec(),
    };
    all.retain(|(name, _)| query.keys.is_empty() || query.keys.contains(name));
    Ok(all)
}

pub fn list_offsets<'a>(
    account: &Account,
    partitions: &[Partition<&'a str, i64>],
) -> Vec<Partition<&'a str, Result<Found, Code>>> {
    let topics: Vec<_> = partitions.iter().filter(|it| it.check().is_ok()).map(|it| it.topic).collect();
    let updated = account.ends.update(&topics).map_err(|error| read_error(&error));
    let find = |&Partition { topic, value: time_ms, .. }: &Partition<&str, i64>| {
        updated.and_then(|()| account.check_readable(topic))?;
        let at = |offset| Ok(Found { offset: Some(offset), timestamp_ms: None });
        match (time_ms, u64::try_from(time_ms)) {
            (LATEST, _) => at(account.ends.watermarks().end(topic)),
            (EARLIEST, _) => at(account.ends.watermarks().start(topic)),
            (_, Ok(time_ms)) => find_time(account, topic, time_ms).map_err(|error| read_error(&error)),
            (_, Err(_)) => Err(Code::UnsupportedVersion),
        }
    };
    partitions
        .iter()
        .map(|it| it.with(it.check().map_err(|refusal| refusal.code).and_then(|()| find(it))))
        .collect()
}

/// The topic's first event that the leader has written at this time or later.
fn find_time(account: &Account, topic: &str, time_ms: u64) -> Result<Found, Error> {
    let in_log = account.ends.offset_at(time_ms.saturating_mul(NS_PER_MS))?;
    let time = UNIX_EPOCH + Duration::from_millis(time_ms.min(u64::MAX / NS_PER_MS));
    if let Some(step) = account.cluster.explain_clock_step(time) {
        warn(format_args!("a client searches the topic '{}' by time: {step}", shown(topic)));
    }
    let is_kept = account.ends.watermarks().is_kept(topic);
    // A read from a future time would wait for it. The log's start is read after that offset, because it can move.
    let is_past = in_log < account.ends.watermarks().log_end;
    let may_be_archived = is_kept && (is_past || in_log <= account.ends.offset_at(0)?);
    let last_offset = account.ends.watermarks().last_offset(topic);
    if last_offset < in_log && !may_be_archived {
        return Ok(Found::default());
    }
    let from = if may_be_archived { ReadFrom::Time(time) } else { ReadFrom::At(StartAt::Offset(in_log)) };
    // Kafka has no warning for a time whose records are deleted.
    let Reading { mut subscriber, first_lost, .. } = account.cluster.open_read(&Read::new(&[topic], from))?;
    // The table can lack the archived events.
    subscriber.end_before(in_log.max(last_offset + 1));
    let found = subscriber.next(TIMEOUT)?.map(|event| Found {
        offset: Some(event.offset),
        timestamp_ms: Some(event.timestamp_unix_ns / NS_PER_MS),
    });
    if let Some(first_lost) = first_lost {
        account.ends.watermarks().log_passed_losses(topic, first_lost..subscriber.position().offset);
    }
    if let Some(found) = found {
        return Ok(found);
    }
    if subscriber.has_ended() {
        Ok(Found::default())
    } else {
        Err(Error::NoProgress { waiting: 1, waited: TIMEOUT })
    }
}
