//! Requests about topics: which exist, their settings, and their first and last offsets.

use std::time::Duration;

use super::Gateway;
use super::account::{Account, TIMEOUT, read_error};
use super::created::TopicSettings;
use super::facts::SETTINGS_AGE_MAX;
use super::log::{shown, warn};
use super::produce::read_only;
use crate::base::clock::NS_PER_MS;
use crate::client::{Error, StartAt};
use crate::kafka::wire::response::{Configs, Found, Metadata};
use crate::kafka::wire::{Code, ConfigQuery, NewTopic, Partition, Refusal, is_valid_topic};

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const TOPIC_RESOURCE: i8 = 2;
const CLEANUP_POLICY: &str = "cleanup.policy";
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
    let is_compacted = settings.get(CLEANUP_POLICY).is_some_and(|policy| policy.contains("compact"));
    if is_compacted {
        check_compaction(account, topic.name)?;
    }
    if only_validates {
        return Ok(());
    }
    let is_met = |&(name, value): &(&str, &str)| {
        name == CLEANUP_POLICY || (is_compacted && name.starts_with("retention.") && value == "-1")
    };
    if topic.partitions > 1 || !topic.configs.iter().all(is_met) {
        warn(format_args!(
            "the settings for the new topic '{}' have no effect: it has one partition, and the replicas and retention of the log",
            shown(topic.name)
        ));
    }
    if account.created.create(topic.name, settings) { Ok(()) } else { Err(exists()) }
}

/// A log that keeps everything also keeps the last record of each key.
fn check_compaction(account: &Account, topic: &str) -> Result<(), Refusal> {
    let unknown =
        || Code::RequestTimedOut.because("no node has reported its retention; check `tercet status`");
    if account.facts.get(Duration::ZERO).ok_or_else(unknown)?.keeps_everything() {
        return Ok(());
    }
    let text = "retention would delete the last records of its keys; use a cluster without retention";
    warn(format_args!("the compacted topic '{}' is refused: {text}", shown(topic)));
    Err(Code::InvalidConfig.because(text))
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
                all.push(("retention.bytes", text(facts.retention_bytes)));
                all.push(("retention.ms", text(facts.retention_ms)));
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
            (EARLIEST, _) => at(account.ends.watermarks().log_start),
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
    let offset = account.ends.offset_at(time_ms.saturating_mul(NS_PER_MS))?;
    if account.ends.watermarks().last_offset(topic) < offset {
        return Ok(Found::default());
    }
    let mut subscriber = account.cluster.subscribe(StartAt::Offset(offset), topic)?;
    match subscriber.next(TIMEOUT)? {
        Some(event) => {
            Ok(Found { offset: Some(event.offset), timestamp_ms: Some(event.timestamp_unix_ns / NS_PER_MS) })
        }
        None => Err(Error::NoProgress { waiting: 1, waited: TIMEOUT }),
    }
}
