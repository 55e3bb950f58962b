//! `tercet log dump`: formats entries as text or JSON.
//!
//! Unlike `tercet log export`, it shows every kind of entry, also uncommitted entries, so that an operator can examine a node's log.
//! The caller reads the files; this file only writes to the output. The *commit hint* is a lower bound of the commit index.

use std::io::{self, Write};

use data_encoding::BASE64;
use serde_json::{Map, Value, json};
use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::base::units::counted;
use tercet_core::entry::{
    Comparison, Configuration, ConsumerPosition, EntryKind, EntryView, EventView, EventsView, Jump, LogStart,
    PositionsView, ProducerRef, StatePart,
};
use tercet_node::archive::KeepFilter;
use tercet_ops::forms::print::attributes_json;
use tercet_ops::health::checksum_text;

const SHOWN_CHARS: usize = 100;

/// Prints entries. After a write error it prints nothing more, and [`Dump::finish`] returns the error.
pub struct Dump<W: Write> {
    out: W,
    json: bool,
    erasures: KeepFilter,
    failure: Option<io::Error>,
}

impl<W: Write> Dump<W> {
    pub fn new(out: W, json: bool, erasures: KeepFilter) -> Self {
        Self { out, json, erasures, failure: None }
    }

    pub fn entry(&mut self, entry: &EntryView<'_>, commit_hint: LogIndex) {
        if self.failure.is_some() {
            return;
        }
        let printed = if self.json {
            tercet_ops::forms::json::write_json_line(
                &mut self.out,
                &to_json(entry, commit_hint, &mut self.erasures),
            )
        } else {
            write_text(&mut self.out, entry, &mut self.erasures)
        };
        self.failure = printed.err();
    }

    /// Flushes the output and returns the first error.
    pub fn finish(mut self) -> io::Result<()> {
        match self.failure.take() {
            Some(error) => Err(error),
            None => self.out.flush(),
        }
    }
}

fn kind_text(kind: EntryKind) -> &'static str {
    match kind {
        EntryKind::Noop => "noop",
        EntryKind::Events => "events",
        EntryKind::Configuration => "configuration",
        EntryKind::OpenProducer => "open_producer",
        EntryKind::Trim => "trim",
        EntryKind::ServiceState => "service_state",
        EntryKind::Compare => "compare",
        EntryKind::Tick => "tick",
        EntryKind::Advance => "advance",
        EntryKind::DeleteProducer => "delete_producer",
        EntryKind::BeginTables => "begin_tables",
    }
}

fn to_json(entry: &EntryView<'_>, commit_hint: LogIndex, erasures: &mut KeepFilter) -> Value {
    let header = entry.header();
    let mut line = json!({
        "index": header.index.0,
        "term": header.term.0,
        "kind": kind_text(header.kind),
        "bytes": header.total_bytes,
        "chain": checksum_text(entry.chain()),
        "log_time_ns": header.log_time_ns,
        "timestamp_unix_ns": header.timestamp_unix_ns,
        "known_committed": header.index <= commit_hint,
    });
    let Some(object) = line.as_object_mut() else { return line };
    let (key, contents) = match header.kind {
        EntryKind::Noop | EntryKind::BeginTables | EntryKind::Tick => return line,
        EntryKind::Events => {
            object.insert("first_offset".to_owned(), json!(header.base_offset.0));
            let last = header.next_offset().prev();
            object.insert("last_offset".to_owned(), json!(last.0));
            ("events", entry.events().map(|events| events_json(&events, erasures)))
        }
        EntryKind::Configuration => {
            ("configuration", entry.configuration().map(|configuration| configuration_json(&configuration)))
        }
        EntryKind::OpenProducer => ("producer", entry.open_producer().map(|open| json!(open.name))),
        EntryKind::DeleteProducer => ("producer_id", entry.deleted_producer().map(|id| json!(id.0))),
        EntryKind::Trim => {
            let json = |log_start: LogStart| json!({ "first_index": log_start.index.0, "first_offset": log_start.offset.0 });
            ("trim", entry.trim().map(json))
        }
        EntryKind::Compare => ("comparison", entry.comparison().map(comparison_json)),
        EntryKind::ServiceState => ("state", entry.state_part().map(|(part, bytes)| state_json(part, bytes))),
        EntryKind::Advance => ("positions", entry.positions().map(|positions| positions_json(&positions))),
    };
    match contents {
        Ok(contents) => object.insert(key.to_owned(), contents),
        Err(error) => object.insert("error".to_owned(), json!(error.to_string())),
    };
    line
}

fn comparison_json(comparison: Comparison) -> Value {
    let Comparison { id, saver, only, except, is_by_hash, is_trusted } = comparison;
    json!({
        "id": id.0, "saver": saver.0, "only": only.0, "except": except.0, "is_by_hash": is_by_hash, "is_trusted": is_trusted,
    })
}

fn state_json(part: StatePart, bytes: &[u8]) -> Value {
    json!({
        "producer_id": part.id.0,
        "next_offset": part.next_offset.0,
        "position": part.position,
        "bytes": bytes.len(),
        "is_last": part.is_last(),
    })
}

fn events_json(events: &EventsView<'_>, erasures: &mut KeepFilter) -> Value {
    let each = |(offset, event): (Offset, EventView<'_>)| {
        if erasures.hides(offset, &event) {
            return json!({ "offset": offset.0, "topic": event.topic, "is_erased": true });
        }
        let producer = events.producers().get(event.producer_slot);
        event_json(offset, &event, producer)
    };
    Value::Array(events.iter().map(each).collect())
}

fn positions_json(positions: &PositionsView<'_>) -> Value {
    let each = |to: ConsumerPosition| {
        json!({
            "producer_id": to.id.0,
            "epoch": to.epoch.0,
            "position": to.position.0,
            "attempts": to.attempts,
        })
    };
    Value::Array(positions.iter().map(each).collect())
}

fn event_json(offset: Offset, event: &EventView<'_>, producer: Option<ProducerRef<'_>>) -> Value {
    let mut object = Map::new();
    let mut put = |key: &str, value: Value| object.insert(key.to_owned(), value);
    put("offset", json!(offset.0));
    put("topic", json!(event.topic));
    if let Some(producer) = producer {
        put("producer", json!(producer.name));
        put("producer_id", json!(producer.id.0));
        put("epoch", json!(producer.epoch.0));
    }
    put("sequence", json!(event.sequence.0));
    put("timestamp_unix_ns", json!(event.timestamp_unix_ns));
    put("priority", json!(event.priority));
    if !event.attributes.is_empty() {
        put("attributes", json!(attributes_json(event.attributes.iter())));
    }
    put("body_bytes", json!(event.body.len()));
    match std::str::from_utf8(event.body) {
        Ok(text) => put("body", json!(text)),
        Err(_) => put("body_base64", json!(BASE64.encode(event.body))),
    };
    Value::Object(object)
}

fn configuration_json(configuration: &Configuration) -> Value {
    let ids = |members: &[tercet_core::entry::Member]| -> Vec<u16> {
        members.iter().map(|member| member.node_id.0).collect()
    };
    let describe_jump = |jump: &Jump| json!({ "index": jump.index.0, "first_offset": jump.first.0, "next_offset": jump.next.0 });
    json!({
        "cluster_id": configuration.cluster_id.to_string(),
        "cluster": configuration.cluster_name,
        "cluster_version": configuration.cluster_version,
        "durability": configuration.durability.as_str(),
        "producers_window_ns": configuration.producers_window_ns,
        "producers_max": configuration.producers_max,
        "producers_names_max": configuration.producers_names_max,
        "ids_max": configuration.ids_max,
        "ids_age_ns": configuration.id_rules.age_ns,
        "ids_total": configuration.id_rules.total,
        "id_rules": configuration.id_rules.rules.iter().map(|rule| {
            json!({ "pattern": rule.pattern, "age_ns": rule.age_ns, "reserve": rule.reserve })
        }).collect::<Value>(),
        "jumps": configuration.history.jumps.iter().map(describe_jump).collect::<Value>(),
        "voters": ids(&configuration.voters),
        "learners": ids(&configuration.learners),
        "standbys": configuration.standbys.iter().map(|node| node.0).collect::<Vec<_>>(),
    })
}

fn write_text(out: &mut impl Write, entry: &EntryView<'_>, erasures: &mut KeepFilter) -> io::Result<()> {
    let header = entry.header();
    let index = header.index;
    let term = header.term;
    let kind = kind_text(header.kind);
    let contents = match header.kind {
        EntryKind::Noop | EntryKind::BeginTables | EntryKind::Tick => Ok(String::new()),
        EntryKind::Events => {
            let last = header.next_offset().prev();
            let events = counted(header.event_count.into(), "event", "events");
            Ok(format!("{events}, offsets {} to {last}", header.base_offset))
        }
        EntryKind::Configuration => entry.configuration().map(|configuration| {
            let voters: Vec<String> =
                configuration.voters.iter().map(|member| member.node_id.to_string()).collect();
            let jump = configuration.history.jump_at(index);
            format!(
                "cluster '{}', durability {}, voters {}{}",
                configuration.cluster_name,
                configuration.durability.as_str(),
                voters.join(" "),
                jump.map_or_else(String::new, |jump| format!(
                    ", offsets jump from {} to {}",
                    jump.first, jump.next
                ))
            )
        }),
        EntryKind::OpenProducer => entry.open_producer().map(|open| format!("'{}'", open.name)),
        EntryKind::DeleteProducer => entry.deleted_producer().map(|id| format!("producer {id}")),
        EntryKind::Trim => {
            entry.trim().map(|start| format!("log starts at index {}, offset {}", start.index, start.offset))
        }
        EntryKind::Compare => entry.comparison().map(|comparison| comparison_json(comparison).to_string()),
        EntryKind::ServiceState => entry.state_part().map(|(part, bytes)| {
            let which = match part.is_last() {
                true => format!("complete with {} bytes", part.position),
                false => format!("{} bytes at {}", bytes.len(), part.position),
            };
            format!("producer {} before offset {}: {which}", part.id, part.next_offset)
        }),
        EntryKind::Advance => entry.positions().map(|positions| {
            let each = positions.iter().map(|to| format!("producer {} is at offset {}", to.id, to.position));
            each.collect::<Vec<_>>().join(", ")
        }),
    };
    let contents = contents.unwrap_or_else(|error| format!("damaged contents: {error}"));
    let chain = checksum_text(entry.chain());
    writeln!(out, "{index} term {term} {kind} {} bytes, chain {chain} {contents}", header.total_bytes)?;

    let Ok(events) = entry.events() else { return Ok(()) };
    for (offset, event) in &events {
        if erasures.hides(offset, &event) {
            writeln!(out, "  {offset} {} (erased)", event.topic)?;
            continue;
        }
        let producer = events.producers().get(event.producer_slot).map_or("?", |producer| producer.name);
        let topic = event.topic;
        let sequence = event.sequence;
        let bytes = event.body.len();
        writeln!(out, "  {offset} {topic} '{producer}' #{sequence} {bytes} B: {}", preview_body(event.body))?;
    }
    Ok(())
}

/// The beginning of a body, escaped for one line.
fn preview_body(body: &[u8]) -> String {
    let Ok(text) = std::str::from_utf8(body) else { return "(not UTF-8)".to_owned() };
    let mut shown: String = text.chars().take(SHOWN_CHARS).flat_map(char::escape_debug).collect();
    if text.chars().nth(SHOWN_CHARS).is_some() {
        shown.push('…');
    }
    shown
}
