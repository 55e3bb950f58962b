//! Micro-benchmarks of the code that runs for each event: `cargo run --release -p tercet-benches`.
//!
//! Each works on a batch of 64 events. `tests/instructions.rs` counts their instructions. An argument selects one.

// The sources are included instead of linked. So CI compiles only what is measured, and can optimize it.
#![allow(dead_code, missing_docs, unused_imports)]

// The included sources of the node name this crate.
extern crate self as tercet_core;

#[path = "../../src/core/base/mod.rs"]
mod base;
#[path = "../../src/core/entry/mod.rs"]
mod entry;
#[path = "../../src/core/protocol/mod.rs"]
mod protocol;
#[cfg(test)]
#[path = "../../tests/seeded/mod.rs"]
mod seeded;
#[path = "../../src/node/stream/mod.rs"]
mod stream;

use std::hint::black_box;
use std::time::Instant;

use base::ids::{
    ClusterId, Epoch, GroupId, Incarnation, LogIndex, NodeId, Offset, ProducerId, Sequence, Term,
};
use entry::{
    BatchAccumulator, BatchLimits, Configuration, Durability, Entry, EventParts, Member, ProducerRef,
    SealContext, TopicFilter, encode_configuration, encode_event, encode_open_producer,
};
use protocol::client::{ClientMessage, Publish};
use protocol::frame::split_frame;
use stream::{Admit, Cursor, Producers};

const EVENTS: usize = 64;
const BODY: [u8; 512] = [b'x'; 512];
const ROUNDS: usize = 50;
/// The id is the index of the entry that opens the producer.
const PRODUCER: ProducerRef<'_> = ProducerRef { id: ProducerId(2), epoch: Epoch(1), name: "producer" };

/// Does the work for one batch. The argument counts the calls.
type Round = Box<dyn FnMut(usize)>;
type Prepare = fn() -> Round;

const BENCHMARKS: [(&str, Prepare); 6] = [
    ("encode_events", encode_events),
    ("parse_frame", parse_frame),
    ("fill_batch", fill_batch),
    ("check_entry", check_entry),
    ("deduplicate", deduplicate),
    ("filter_topics", filter_topics),
];

fn main() {
    let selected = std::env::args().nth(1);
    for (name, prepare) in BENCHMARKS {
        if selected.as_ref().is_some_and(|selected| selected != name) {
            continue;
        }
        let mut round = prepare();
        // Buffers grow, and caches fill.
        (0..ROUNDS).for_each(&mut round);
        let started = Instant::now();
        measured_rounds(&mut round);
        let ns = started.elapsed().as_nanos() as f64 / (ROUNDS * EVENTS) as f64;
        println!("{name:16} {ns:8.1} ns per event");
    }
}

/// Callgrind counts what this function does; see `tests/instructions.rs`.
#[inline(never)]
fn measured_rounds(round: &mut Round) {
    (ROUNDS..2 * ROUNDS).for_each(round);
}

/// The publisher.
fn encode_events() -> Round {
    let mut buffer = Vec::new();
    Box::new(move |round| {
        buffer.clear();
        events_of(round, &mut buffer);
        black_box(&buffer);
    })
}

/// The dispatcher.
fn parse_frame() -> Round {
    let mut events = Vec::new();
    let mut frame = Vec::new();
    events_of(0, &mut events);
    let producer_id = PRODUCER.id;
    let epoch = PRODUCER.epoch;
    let publish = Publish { producer_id, epoch, event_count: EVENTS as u16, bytes: &events };
    ClientMessage::Publish(publish).encode(GroupId(0), &mut frame);
    Box::new(move |_| {
        let (frame, _) = split_frame(black_box(&frame)).expect("a valid frame").expect("a complete frame");
        let Ok(ClientMessage::Publish(publish)) = ClientMessage::decode(frame) else {
            panic!("a publish frame")
        };
        assert_eq!(publish.events().filter(Result::is_ok).count(), EVENTS);
    })
}

/// The leader's batcher.
fn fill_batch() -> Round {
    let mut batch = BatchAccumulator::new(BatchLimits::default());
    let mut events = Vec::new();
    events_of(0, &mut events);
    let context = context_after(None);
    Box::new(move |_| {
        black_box(seal(&mut batch, black_box(&events), &context));
    })
}

/// A follower's ack receiver.
fn check_entry() -> Round {
    let entry = log().remove(2);
    Box::new(move |_| {
        black_box(Entry::decode(black_box(entry.bytes())).expect("a valid entry"));
    })
}

/// The producers' table of the leader: before the entry is appended, and after it is committed.
fn deduplicate() -> Round {
    let log = log();
    let mut producers = Producers::new();
    for entry in &log[..2] {
        producers.apply(&entry.view()).expect("a valid log");
    }
    Box::new(move |round| {
        let entry = log[2 + round].view();
        let first = first_sequence(round);
        assert_eq!(producers.classify(PRODUCER.id, PRODUCER.epoch, first), Admit::Append);
        producers.stage(PRODUCER.id, first, EVENTS as u64);
        producers.note_appended(&entry).expect("a valid entry");
        producers.apply(&entry).expect("a valid log");
    })
}

/// The delivery to a subscriber.
fn filter_topics() -> Round {
    let entry = log().remove(2);
    let cursor = Cursor::new(Offset(1), TopicFilter::parse("orders.*").expect("a valid filter"));
    Box::new(move |_| {
        let matches = cursor.matches(&black_box(&entry).view()).expect("a valid entry");
        assert_eq!(matches.count(), EVENTS / 2);
    })
}

fn first_sequence(round: usize) -> Sequence {
    Sequence((1 + round * EVENTS) as u64)
}

/// Appends the encoded events of a round.
fn events_of(round: usize, out: &mut Vec<u8>) {
    for place in 0..EVENTS {
        let parts = EventParts {
            sequence: first_sequence(round).plus(place as u64),
            timestamp_unix_ns: 5,
            priority: 0,
            topic: if place % 2 == 0 { "orders.new" } else { "invoices.new" },
            attributes: &[],
            body: &BODY,
        };
        encode_event(out, &parts).expect("a valid event");
    }
}

fn seal(batch: &mut BatchAccumulator, events: &[u8], context: &SealContext) -> Entry {
    let (_, first_bytes) = entry::parse_event(events).expect("a valid event");
    batch.push(0, PRODUCER, &events[..first_bytes]).expect("an empty batch");
    batch.push_more(&events[first_bytes..]);
    assert_eq!(batch.event_count(), EVENTS);
    batch.seal(context)
}

fn context_after(last: Option<&Entry>) -> SealContext {
    SealContext {
        term: Term(1),
        index: last.map_or(LogIndex(1), |last| last.index().next()),
        prev_chain: last.map_or(0, Entry::chain),
        base_offset: last.map_or(Offset(1), |last| last.header().next_offset()),
        log_time_ns: 1,
        timestamp_unix_ns: 7,
    }
}

/// A configuration, the opened producer, and a batch for each round.
fn log() -> Vec<Entry> {
    let configuration = Configuration {
        cluster_id: ClusterId(1),
        cluster_version: 1,
        cluster_name: "benches".to_owned(),
        durability: Durability::Disk,
        producers_window_ns: 1 << 40,
        producers_max: 10,
        producers_names_max: 0,
        ids_max: 0,
        id_rules: Default::default(),
        archive: Default::default(),
        history: Default::default(),
        restore_rule: None,
        skips: Default::default(),
        voters: vec![Member { node_id: NodeId(1), incarnation: Incarnation(0) }],
        learners: Vec::new(),
        standbys: Default::default(),
        addresses: std::collections::BTreeMap::new(),
    };
    let first = encode_configuration(&context_after(None), &configuration).expect("a valid configuration");
    let open = encode_open_producer(&context_after(Some(&first)), PRODUCER.name).expect("a valid name");
    let mut log = vec![first, open];
    let mut batch = BatchAccumulator::new(BatchLimits::default());
    for round in 0..2 * ROUNDS {
        let mut events = Vec::new();
        events_of(round, &mut events);
        log.push(seal(&mut batch, &events, &context_after(log.last())));
    }
    log
}
