//! The slowest events and what they waited for, for `status` and `bench`.
//!
//! The leader measures how long an event spends in each *stage*, such as batching or the flush. The longest stage shows an operator where
//! to look for the cause. This file only formats the leader's answer.

use std::time::Duration;

use serde_json::{Value, json};
use tercet_client::{STAGES, SlowEvent};

use crate::forms::show;

/// The stage in which an event has spent most of its time.
pub struct LongestStage {
    /// For example `flush on node 2`.
    pub name: String,
    pub time: Duration,
}

pub fn longest_stage(event: &SlowEvent) -> LongestStage {
    let stages = STAGES.into_iter().zip(event.stages);
    let (stage, time) = stages.max_by_key(|(_, time)| *time).unwrap_or_default();
    let node = event.node_id;
    let name = match stage {
        "receive" => "queue of the leader".to_owned(),
        "network" => format!("network to node {node}"),
        "flush" => format!("flush on node {node}"),
        "batch" => "batching".to_owned(),
        "acknowledge" => "acknowledgement".to_owned(),
        stage => stage.to_owned(),
    };
    LongestStage { name, time }
}

pub fn time(time: Duration) -> String {
    show::time(time.as_nanos() as f64)
}

/// A row for each event, after a header.
pub fn to_table(events: &[SlowEvent]) -> Vec<Vec<String>> {
    let mut head = vec!["OFFSET".to_owned(), "AGE".to_owned(), "TOTAL".to_owned()];
    head.extend(STAGES.map(str::to_uppercase));
    head.push("WAITED MOSTLY FOR".to_owned());
    let rows = events.iter().map(|event| {
        let mut row =
            vec![event.offset.to_string(), format!("{} s", event.age.as_secs()), time(event.total())];
        row.extend(event.stages.map(time));
        row.push(longest_stage(event).name);
        row
    });
    std::iter::once(head).chain(rows).collect()
}

pub fn to_json(events: &[SlowEvent]) -> Value {
    let us = |time: Duration| Value::from(time.as_nanos() as f64 / 1e3);
    let event = |event: &SlowEvent| {
        let stages = STAGES.iter().zip(event.stages);
        let stages: serde_json::Map<String, Value> =
            stages.map(|(stage, time)| (format!("{stage}_us"), us(time))).collect();
        json!({
            "offset": event.offset,
            "age_ms": event.age.as_millis() as u64,
            "total_us": us(event.total()),
            "stages": stages,
            "node_id": event.node_id,
            "waited_for": longest_stage(event).name,
        })
    };
    events.iter().map(event).collect()
}
