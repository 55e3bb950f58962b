//! Consumers, producers and topics as JSON. The commands and `tercet web` share these functions, so their output is the same.

use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};
use tercet_client::{ConsumerStatus, Producer, TopicStatus, WorkerStatus};

pub fn worker_json(worker: &WorkerStatus) -> Value {
    json!({
        "address": worker.address,
        "started_unix_ms": worker.started.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64,
        "partitions": worker.partitions,
        "last_partition": worker.last_partition,
        "events_behind": worker.events_behind,
        "time_behind_ms": worker.time_behind.map(|time| time.as_millis() as u64),
        "event_offset": worker.event.map(|(offset, _)| offset),
        "event_running_ms": worker.event.map(|(_, time)| time.as_millis() as u64),
    })
}

/// The output of `tercet consumer list --json`.
pub fn consumers_json(consumers: &[ConsumerStatus]) -> Value {
    json!({ "consumers": consumers.iter().map(consumer_json).collect::<Vec<Value>>() })
}

/// The output of `tercet consumer show --json`.
pub fn consumer_with_workers_json(consumer: &ConsumerStatus, workers: &[WorkerStatus]) -> Value {
    let mut json = consumer_json(consumer);
    json["workers"] = workers.iter().map(worker_json).collect();
    json
}

pub fn consumer_json(consumer: &ConsumerStatus) -> Value {
    json!({
        "name": consumer.name,
        "position": consumer.position,
        "events_behind": consumer.events_behind,
        "time_behind_ms": consumer.time_behind.map(|time| time.as_millis() as u64),
        "has_waiting_events": consumer.time_waiting.map(|time| !time.is_zero()),
        "time_waiting_ms": consumer.time_waiting.map(|time| time.as_millis() as u64),
        "deleted_unread": consumer.deleted_unread,
        "attempts": consumer.attempts,
        "epoch": consumer.epoch,
        "idle_ms": consumer.idle.as_millis() as u64,
        "is_shared": consumer.is_shared,
    })
}

/// The output of `tercet producer list --json`.
pub fn producers_json(producers: &[Producer]) -> Value {
    json!({ "producers": producers.iter().map(producer_json).collect::<Vec<Value>>() })
}

pub fn producer_json(producer: &Producer) -> Value {
    json!({
        "name": producer.name,
        "producer_id": producer.id,
        "next_sequence": producer.next_sequence,
        "idle_ms": producer.idle.as_millis() as u64,
        "active": producer.is_active,
        "anonymous": producer.is_anonymous,
    })
}

/// The output of `tercet topic list --json`.
pub fn topics_json<'a>(topics: impl Iterator<Item = &'a TopicStatus>) -> Value {
    let to_json = |topic: &TopicStatus| {
        let written = topic.last_written.duration_since(UNIX_EPOCH).unwrap_or_default();
        json!({
            "name": topic.name,
            "events": topic.events,
            "first_offset": topic.first_offset,
            "last_offset": topic.last_offset,
            "last_written_unix_ns": written.as_nanos() as u64,
            "idle_ms": topic_idle(topic).as_millis() as u64,
            "archived_bytes": topic.archived_bytes,
        })
    };
    json!({ "topics": topics.map(to_json).collect::<Vec<Value>>() })
}

pub fn topic_idle(topic: &TopicStatus) -> Duration {
    topic.last_written.elapsed().unwrap_or_default()
}
