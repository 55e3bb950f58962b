//! What the settings of a Kafka topic mean for its retention, and how a request changes them.
//!
//! The archive keeps events by age, and doesn't compact. So `cleanup.policy` and `retention.ms` are reduced to one age. These
//! functions only compute, and their callers store the results.

use crate::base::clock::NS_PER_MS;
use crate::base::limits::EVENT_BODY_BYTES_MAX;
use crate::entry::FOREVER_NS;
use crate::kafka::gateway::created::TopicSettings;
use crate::kafka::wire::{Code, ConfigChange, ConfigChanges, Operation, Refusal};

pub const CLEANUP_POLICY: &str = "cleanup.policy";
pub const RETENTION_MS: &str = "retention.ms";
pub const DEFAULT_POLICY: &str = "delete";
const AGE_MS_MIN: u64 = 1000;

pub fn cleanup_policy(settings: &TopicSettings) -> &str {
    settings.get(CLEANUP_POLICY).map_or(DEFAULT_POLICY, String::as_str)
}

pub fn is_compacted(settings: &TopicSettings) -> bool {
    cleanup_policy(settings).contains("compact")
}

/// Refuses an invalid `cleanup.policy` or `retention.ms`. If it were ignored, retention could delete records that the client wants.
pub fn check(settings: &TopicSettings) -> Result<(), Refusal> {
    if !cleanup_policy(settings).split(',').all(|policy| matches!(policy.trim(), "compact" | "delete")) {
        return Err(Code::InvalidConfig.because("bad cleanup.policy; use compact, delete, or both"));
    }
    if settings.get(RETENTION_MS).is_some_and(|ms| !ms.parse().is_ok_and(|ms: i64| ms >= -1)) {
        return Err(Code::InvalidConfig.because("bad retention.ms; use milliseconds, or -1 for ever"));
    }
    Ok(())
}

/// The settings must fit into a row.
pub fn check_size(settings: &TopicSettings) -> Result<(), Refusal> {
    match serde_json::to_vec(settings).is_ok_and(|row| row.len() <= EVENT_BODY_BYTES_MAX) {
        true => Ok(()),
        false => Err(Code::InvalidConfig.because("the settings exceed 1 MiB; remove some")),
    }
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

/// The settings after a request.
pub fn apply(old: &TopicSettings, request: &ConfigChanges<'_>) -> Result<TopicSettings, Refusal> {
    let mut new = if request.is_incremental { old.clone() } else { TopicSettings::new() };
    let mut names = std::collections::BTreeSet::new();
    for &ConfigChange { name, operation, value } in &request.changes {
        if !names.insert(name) {
            return Err(Code::InvalidRequest.because("a setting is named twice; send one change for it"));
        }
        match operation {
            Operation::Set => new.insert(name.to_owned(), value.to_owned()),
            Operation::Delete => new.remove(name),
            Operation::Append | Operation::Subtract if name == CLEANUP_POLICY => {
                new.insert(name.to_owned(), change_list(cleanup_policy(&new), operation, value))
            }
            _ => return Err(Code::InvalidConfig.because("only cleanup.policy is a list; use SET or DELETE")),
        };
    }
    check_size(&new)?;
    check(&new).map(|()| new)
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
