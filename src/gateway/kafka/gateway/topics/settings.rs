//! Which settings a Kafka topic can have, what they mean for its retention, and how a request changes them.
//!
//! The archive keeps events by age, and doesn't compact. So `cleanup.policy` and `retention.ms` are reduced to one age. Most other settings
//! only tune how Kafka stores a topic, and programs send them unasked, so they pass. A value whose effect a client could miss is refused.
//! These functions only compute, and their callers store the results.

use tercet_core::base::clock::NS_PER_MS;
use tercet_core::base::text::shown;
use tercet_core::entry::FOREVER_NS;

use crate::kafka::gateway::created::TopicSettings;
use crate::kafka::wire::{Code, ConfigChange, ConfigChanges, Operation, Refusal};

pub const CLEANUP_POLICY: &str = "cleanup.policy";
pub const RETENTION_MS: &str = "retention.ms";
pub const DEFAULT_POLICY: &str = "delete";
pub const RETENTION_BYTES: &str = "retention.bytes";
const AGE_MS_MIN: u64 = 1000;
/// So all settings fit into a row.
const VALUE_BYTES_MAX: usize = 1024;

/// The values that a setting may have.
#[derive(Clone, Copy)]
enum Values {
    Any,
    Number,
    Ratio,
    Flag,
    /// A number from 0 on, or -1 for no limit.
    Limit,
    OneOf(&'static [&'static str]),
    /// `compact`, `delete`, or both.
    Policies,
}

/// The gateway refuses no timestamp for its distance from the present.
const ANY_DISTANCE: Values = Values::OneOf(&["9223372036854775807"]);

/// All settings of a topic in Kafka 3 and 4.
const KNOWN: [(&str, Values); 36] = [
    (CLEANUP_POLICY, Values::Policies),
    ("compression.gzip.level", Values::Number),
    ("compression.lz4.level", Values::Number),
    ("compression.type", Values::OneOf(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"])),
    ("compression.zstd.level", Values::Number),
    ("delete.retention.ms", Values::Number),
    ("file.delete.delay.ms", Values::Number),
    ("flush.messages", Values::Number),
    ("flush.ms", Values::Number),
    ("follower.replication.throttled.replicas", Values::Any),
    ("index.interval.bytes", Values::Number),
    ("leader.replication.throttled.replicas", Values::Any),
    ("local.retention.bytes", Values::Number),
    ("local.retention.ms", Values::Number),
    ("max.compaction.lag.ms", Values::Number),
    // The second number is Kafka's default: 1 MiB, and the first bytes of a batch.
    ("max.message.bytes", Values::OneOf(&["1048576", "1048588"])),
    ("message.downconversion.enable", Values::Flag),
    ("message.format.version", Values::Any),
    ("message.timestamp.after.max.ms", ANY_DISTANCE),
    ("message.timestamp.before.max.ms", ANY_DISTANCE),
    ("message.timestamp.difference.max.ms", ANY_DISTANCE),
    ("message.timestamp.type", Values::OneOf(&["CreateTime"])),
    ("min.cleanable.dirty.ratio", Values::Ratio),
    ("min.compaction.lag.ms", Values::Number),
    // A majority of three nodes has each record.
    ("min.insync.replicas", Values::OneOf(&["1", "2"])),
    ("preallocate", Values::Flag),
    ("remote.log.copy.disable", Values::Flag),
    ("remote.log.delete.on.disable", Values::Flag),
    ("remote.storage.enable", Values::OneOf(&["false"])),
    (RETENTION_BYTES, Values::Limit),
    (RETENTION_MS, Values::Limit),
    ("segment.bytes", Values::Number),
    ("segment.index.bytes", Values::Number),
    ("segment.jitter.ms", Values::Number),
    ("segment.ms", Values::Number),
    ("unclean.leader.election.enable", Values::Flag),
];

pub fn list_names() -> impl Iterator<Item = &'static str> {
    KNOWN.iter().map(|(name, _)| *name)
}

pub fn cleanup_policy(settings: &TopicSettings) -> &str {
    settings.get(CLEANUP_POLICY).map_or(DEFAULT_POLICY, String::as_str)
}

fn is_compacted(settings: &TopicSettings) -> bool {
    cleanup_policy(settings).contains("compact")
}

/// Refuses the settings that differ from `old`, and that Kafka doesn't know or whose effect is missing. `log_bytes` is the size limit
/// that applies to the topic.
pub fn check(old: &TopicSettings, new: &TopicSettings, log_bytes: Option<u64>) -> Result<(), Refusal> {
    for (name, value) in new.iter().filter(|(name, value)| old.get(*name) != Some(value)) {
        check_value(name, value)?;
        // All topics share the log's size, and only an age gives a topic its own rule.
        let is_shared = log_bytes.is_some_and(|bytes| bytes.to_string() != *value);
        if name == RETENTION_BYTES && is_shared && wanted_age_ns(new).is_none() {
            return Err(Code::InvalidConfig
                .because("all topics share the log's retention.bytes; also set retention.ms"));
        }
    }
    Ok(())
}

pub fn check_value(name: &str, value: &str) -> Result<(), Refusal> {
    let Some((_, values)) = KNOWN.iter().find(|(known, _)| *known == name) else {
        return Err(Code::InvalidConfig
            .because(format!("a topic has no setting '{}'; correct the name", shown(name))));
    };
    let advice = match values {
        _ if value.len() > VALUE_BYTES_MAX => "a shorter value".to_owned(),
        Values::Number if value.parse::<i64>().is_err() => "a whole number".to_owned(),
        Values::Ratio if !value.parse().is_ok_and(|ratio: f64| (0.0..=1.0).contains(&ratio)) => {
            "0 to 1".to_owned()
        }
        Values::Flag if value.to_ascii_lowercase().parse::<bool>().is_err() => "true or false".to_owned(),
        Values::Limit if !value.parse().is_ok_and(|limit: i64| limit >= -1) => {
            "a number, or -1 for no limit".to_owned()
        }
        Values::OneOf(all) if !all.contains(&value) => all.join(" or "),
        Values::Policies if !value.split(',').all(|policy| matches!(policy.trim(), "compact" | "delete")) => {
            "compact, delete, or both".to_owned()
        }
        _ => return Ok(()),
    };
    Err(Code::InvalidConfig.because(format!("{name} can't be '{}' here; use {advice}", shown(value))))
}

/// The age of the rule that a topic with these settings needs.
pub fn rule_age_ns(topic: &str, settings: &TopicSettings) -> Option<u64> {
    wanted_age_ns(settings).filter(|_| is_compacted(settings) || !is_repartition(topic))
}

/// Kafka Streams asks to keep such a topic for ever, and deletes the records itself when it has read them. So it gets no rule. The other
/// names are those of a foreign-key join, with and without a name of its own.
fn is_repartition(topic: &str) -> bool {
    let numbered =
        topic.strip_suffix("-topic").map(|rest| rest.trim_end_matches(|it: char| it.is_ascii_digit()));
    let named = ["-repartition", "-subscription-registration-topic", "-subscription-response-topic"];
    let unnamed = ["-KTABLE-FK-JOIN-SUBSCRIPTION-REGISTRATION-", "-KTABLE-FK-JOIN-SUBSCRIPTION-RESPONSE-"];
    named.iter().any(|end| topic.ends_with(end))
        || numbered.is_some_and(|start| unnamed.iter().any(|end| start.ends_with(end)))
}

/// How long these settings keep records. Compaction is met by keeping all records, which includes the last record of each key.
pub fn wanted_age_ns(settings: &TopicSettings) -> Option<u64> {
    let age_ms = settings.get(RETENTION_MS).and_then(|ms| ms.parse::<i64>().ok());
    match age_ms.map(u64::try_from) {
        Some(Ok(age_ms)) if cleanup_policy(settings).contains("delete") => {
            Some(age_ms.max(AGE_MS_MIN).saturating_mul(NS_PER_MS))
        }
        _ => (age_ms.is_some() || is_compacted(settings)).then_some(FOREVER_NS),
    }
}

/// The settings after a request. AlterConfigs must send back all that should stay, so there a value that `is_shown` changes nothing.
pub fn apply(
    old: &TopicSettings,
    request: &ConfigChanges<'_>,
    is_shown: impl Fn(&str, &str) -> bool,
) -> Result<TopicSettings, Refusal> {
    let mut new = if request.is_incremental { old.clone() } else { TopicSettings::new() };
    let mut names = std::collections::BTreeSet::new();
    for &ConfigChange { name, operation, value } in &request.changes {
        if !names.insert(name) {
            return Err(Code::InvalidRequest.because("a setting is named twice; send one change for it"));
        }
        match operation {
            Operation::Set if !request.is_incremental && is_shown(name, value) => {
                old.get(name).and_then(|stored| new.insert(name.to_owned(), stored.clone()))
            }
            Operation::Set => new.insert(name.to_owned(), value.to_owned()),
            Operation::Delete => new.remove(name),
            Operation::Append | Operation::Subtract if name == CLEANUP_POLICY => {
                new.insert(name.to_owned(), change_list(cleanup_policy(&new), operation, value))
            }
            _ => return Err(Code::InvalidConfig.because("only cleanup.policy is a list; use SET or DELETE")),
        };
    }
    Ok(new)
}

fn change_list(list: &str, operation: Operation, changed: &str) -> String {
    let mut items: Vec<_> = list.split(',').map(str::trim).collect();
    for item in changed.split(',').map(str::trim) {
        if operation == Operation::Subtract {
            items.retain(|other| *other != item);
        } else if !items.contains(&item) {
            items.push(item);
        }
    }
    items.join(",")
}
