//! Requests about topics: which exist, their settings, and their first and last offsets.

use super::account::{Account, TIMEOUT, read_error};
use super::gateway::Gateway;
use super::log::{shown, warn};
use super::produce::read_only;
use crate::base::clock::NS_PER_MS;
use crate::kafka::response::{self, Found};
use crate::kafka::{Code, ConfigQuery, NewTopic, Partition, Refusal, Writer, is_valid_topic};
use crate::{Error, StartAt};

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const TOPIC_RESOURCE: i8 = 2;
const TOPIC_CONFIGS: [(&str, &str); 4] = [
    ("cleanup.policy", "delete"),
    ("compression.type", "uncompressed"),
    ("max.message.bytes", "1048576"),
    ("message.timestamp.type", "CreateTime"),
];
const BROKER_CONFIGS: [(&str, &str); 3] =
    [("auto.create.topics.enable", "true"), ("message.max.bytes", "1048576"), ("num.partitions", "1")];

/// Only the list of all topics needs the cluster. Without it, the list is older.
pub fn metadata(gateway: &Gateway, account: &Account, topics: Option<Vec<&str>>, w: &mut Writer) {
    let mut all = Vec::new();
    if topics.is_none() {
        if let Err(error) = account.ends.update(&[])
            && !matches!(error, Error::Refused { .. })
        {
            warn(format_args!("cannot list the topics: {error}"));
        }
        all.extend(account.ends.table().topics().map(str::to_owned));
        all.sort_unstable();
    }
    let brokers = &gateway.brokers;
    let leader =
        |topic| (topic, is_valid_topic(topic).then(|| brokers.choose(topic).id).ok_or(Code::InvalidTopic));
    let topics = topics.unwrap_or_else(|| all.iter().map(String::as_str).collect());
    response::metadata(
        w,
        &brokers.all,
        brokers.choose("").id,
        &topics.into_iter().map(leader).collect::<Vec<_>>(),
    );
}

/// Every topic exists already, so this changes nothing.
pub fn create(gateway: &Gateway, account: &Account, topics: &[NewTopic<'_>], w: &mut Writer) {
    let updated = account.ends.update(&topics.iter().map(|topic| topic.name).collect::<Vec<_>>());
    let create = |topic: &NewTopic<'_>| {
        let is_compacted =
            |(name, value): &(&str, &str)| *name == "cleanup.policy" && value.contains("compact");
        match &updated {
            _ if !gateway.allows_publish => return Err(read_only()),
            _ if !is_valid_topic(topic.name) => return Err(Refusal::of_topic_name()),
            _ if topic.configs.iter().any(is_compacted) => {
                return Err(
                    Code::InvalidConfig.because("Tercet has no compacted topics; remove cleanup.policy")
                );
            }
            // A client that may only publish sees no events.
            Ok(()) | Err(Error::Refused { .. }) => {}
            Err(error) => return Err(Code::RequestTimedOut.because(error.to_string())),
        }
        if account.ends.table().has_events(topic.name) {
            return Err(Code::TopicAlreadyExists.because("the topic has events already"));
        }
        if topic.partitions > 1 || !topic.configs.is_empty() {
            warn(format_args!(
                "the settings for the new topic '{}' are ignored: it has one partition, and the replicas and retention of the log",
                shown(topic.name)
            ));
        }
        Ok(())
    };
    response::create_topics(w, &topics.iter().map(|topic| (topic.name, create(topic))).collect::<Vec<_>>());
}

pub fn describe_configs(queries: &[ConfigQuery<'_>], w: &mut Writer) {
    let describe = |query: &ConfigQuery<'_>| {
        let all: &[_] = match query.resource_type {
            TOPIC_RESOURCE if !is_valid_topic(query.name) => return Err(Refusal::of_topic_name()),
            TOPIC_RESOURCE => &TOPIC_CONFIGS,
            _ => &BROKER_CONFIGS,
        };
        Ok(all
            .iter()
            .copied()
            .filter(|(name, _)| query.keys.is_empty() || query.keys.contains(name))
            .collect())
    };
    response::describe_configs(w, &queries.iter().map(|query| (query, describe(query))).collect::<Vec<_>>());
}

pub fn list_offsets(account: &Account, partitions: &[Partition<&str, i64>], w: &mut Writer) {
    let topics: Vec<_> = partitions.iter().filter(|it| it.check().is_ok()).map(|it| it.topic).collect();
    let updated = account.ends.update(&topics).map_err(|error| read_error(&error));
    let find = |&Partition { topic, value: time_ms, .. }: &Partition<&str, i64>| {
        updated.and_then(|()| account.check_readable(topic))?;
        let at = |offset| Ok(Found { offset: Some(offset), timestamp_ms: None });
        match (time_ms, u64::try_from(time_ms)) {
            (LATEST, _) => at(account.ends.table().end(topic)),
            (EARLIEST, _) => at(account.ends.table().log_start),
            (_, Ok(time_ms)) => find_time(account, topic, time_ms).map_err(|error| read_error(&error)),
            (_, Err(_)) => Err(Code::UnsupportedVersion),
        }
    };
    let found = partitions
        .iter()
        .map(|it| it.with(it.check().map_err(|refusal| refusal.code).and_then(|()| find(it))));
    response::list_offsets(w, &mut found.collect::<Vec<_>>());
}

/// The topic's first event that the leader has written at this time or later.
fn find_time(account: &Account, topic: &str, time_ms: u64) -> Result<Found, Error> {
    let offset = account.ends.offset_at(time_ms.saturating_mul(NS_PER_MS))?;
    if account.ends.table().last_offset(topic) < offset {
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
