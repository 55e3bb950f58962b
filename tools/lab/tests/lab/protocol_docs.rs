//! Compares `docs/internals/PROTOCOL.md` and `dumps/stored.md` with the code. With `TERCET_WRITE_DOCS=1`, it writes the tables.

use tercet::base::checksum::fold64;
use tercet::base::ids::{
    COUNTER_MAX, ClusterId, Epoch, Incarnation, LogIndex, NodeId, Offset, ProducerId, Sequence, Term,
};
use tercet::base::layout::{Field, Layout};
use tercet::base::limits;
use tercet::entry::{
    BatchAccumulator, BatchLimits, Configuration, ConsumerPosition, Durability, Entry, EventParts, Member,
    MemberAddresses, OpenProducer, ProducerRef, SealContext, chain64, encode_advance, encode_configuration,
    encode_delete_producer, encode_event, encode_noop, encode_open_producer,
};

use crate::docs;
use crate::docs::grouped;

const PAGE: &str = "internals/PROTOCOL.md";

fn hex(bytes: &[u8]) -> String {
    let lines: Vec<String> = bytes
        .chunks(16)
        .map(|line| line.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(" "))
        .collect();
    lines.join("\n")
}

fn assert_same(name: &str, made: &[u8]) {
    let documented = docs::stored_dump(name);
    assert!(documented == made, "{name}: the code writes\n{}\nthe dump has\n{}", hex(made), hex(&documented));
}

fn context(index: u64, prev_chain: u64) -> SealContext {
    SealContext {
        term: Term(2),
        index: LogIndex(index),
        prev_chain,
        base_offset: Offset(1),
        log_time_ns: 1_500_000_000,
        timestamp_unix_ns: 1_700_000_000_000_000_000,
    }
}

fn configuration() -> Configuration {
    let member = |id| Member { node_id: NodeId(id), incarnation: Incarnation(0) };
    Configuration {
        cluster_id: ClusterId(0x0f0e_0d0c_0b0a_0908_0706_0504_0302_0100),
        cluster_version: 1,
        cluster_name: "demo".to_owned(),
        durability: Durability::Disk,
        producers_window_ns: 86_400_000_000_000,
        producers_max: 100_000,
        producers_names_max: 0,
        ids_max: 0,
        id_rules: Default::default(),
        archive: Default::default(),
        history: Default::default(),
        restore_rule: None,
        skips: Default::default(),
        voters: vec![member(1), member(2), member(3)],
        learners: vec![],
        standbys: Default::default(),
        addresses: std::collections::BTreeMap::new(),
    }
}

fn remembering() -> Configuration {
    Configuration { producers_names_max: 100_000, ..configuration() }
}

fn with_addresses() -> Configuration {
    let address = |text: &str| text.parse().expect("a valid address");
    let addresses = MemberAddresses { client: address("node-1:9001"), peer: address("node-1:9101") };
    let own = Member { node_id: NodeId(1), incarnation: Incarnation(1) };
    Configuration {
        cluster_version: 2,
        voters: vec![own],
        addresses: [(NodeId(1), addresses)].into(),
        ..remembering()
    }
}

fn event() -> EventParts<'static> {
    EventParts {
        sequence: Sequence(1),
        timestamp_unix_ns: 1_700_000_000_000_000_000,
        priority: 3,
        topic: "quakes",
        attributes: &[("net", b"us")],
        body: b"mag 4.5",
    }
}

fn entries() -> [(&'static str, Entry); 11] {
    let first = SealContext { term: Term(1), log_time_ns: 0, ..context(1, 0) };
    let configuration = encode_configuration(&first, &configuration()).expect("within the limits");
    let noop = encode_noop(&context(2, configuration.chain()));
    let open = encode_open_producer(&context(3, noop.chain()), "usgs").expect("within the limits");
    let open_2 = encode_open_producer(&context(4, open.chain()), "emsc-csem").expect("within the limits");
    let mut batch = BatchAccumulator::new(BatchLimits::default());
    let usgs = ProducerRef { id: ProducerId(3), epoch: Epoch(1), name: "usgs" };
    let emsc = ProducerRef { id: ProducerId(4), epoch: Epoch(1), name: "emsc-csem" };
    let small = EventParts { topic: "t", attributes: &[], body: b"", ..event() };
    for (producer, parts) in [(usgs, event()), (emsc, small)] {
        let mut bytes = Vec::new();
        encode_event(&mut bytes, &parts).expect("within the limits");
        batch.push(0, producer, &bytes).expect("within the limits");
    }
    let events = batch.seal(&context(5, open_2.chain()));
    let after =
        |index, before: &Entry| SealContext { base_offset: Offset(3), ..context(index, before.chain()) };
    let names = encode_configuration(&after(6, &events), &remembering()).expect("within the limits");
    let anonymous = OpenProducer {
        name: "publish-1",
        is_anonymous: true,
        consumer: None,
        binding: Default::default(),
        passing: Default::default(),
        service: None,
    };
    let anonymous = encode_open_producer(&after(7, &names), anonymous).expect("within the limits");
    let deleted = encode_delete_producer(&after(8, &anonymous), ProducerId(7));
    let addresses = encode_configuration(&after(9, &deleted), &with_addresses()).expect("within the limits");
    let consumer = OpenProducer {
        name: "mailer",
        is_anonymous: false,
        consumer: Some(Offset(0)),
        binding: Default::default(),
        passing: Default::default(),
        service: None,
    };
    let consumer = encode_open_producer(&after(10, &addresses), consumer).expect("within the limits");
    let position = ConsumerPosition { id: ProducerId(10), epoch: Epoch(1), position: Offset(3), attempts: 0 };
    let advance = encode_advance(&after(11, &consumer), &[position.into()]);
    [
        ("entry-configuration", configuration),
        ("entry-noop", noop),
        ("entry-open-producer", open),
        ("entry-open-producer-2", open_2),
        ("entry-events", events),
        ("entry-configuration-names", names),
        ("entry-open-anonymous", anonymous),
        ("entry-delete-producer", deleted),
        ("entry-configuration-addresses", addresses),
        ("entry-open-consumer", consumer),
        ("entry-advance", advance),
    ]
}

fn describe_values(field: &Field) -> String {
    let text = |value| if value == COUNTER_MAX { "2^62".to_owned() } else { grouped(value as usize) };
    match (field.least, field.most) {
        (None, None) => String::new(),
        (Some(least), None) => format!("from {}", text(least)),
        (least, Some(most)) => format!("{} to {}", least.unwrap_or(0), text(most)),
    }
}

fn layout_table(layout: &Layout) -> String {
    let mut table = "| offset | size | field | values | meaning |\n|---|---|---|---|---|".to_owned();
    let mut at = 0;
    let mut add = |bytes: usize, name: &str, values: &str, meaning: &str| {
        if bytes > 0 {
            table += &format!("\n| {at} | {bytes} | {name} | {values} | {meaning} |")
                .replace("|  |", "| |")
                .replace("|  |", "| |");
            at += bytes;
        }
    };
    add(layout.magic.len(), "magic", &format!("`{}`", layout.magic.escape_ascii()), "");
    if let Some(version) = layout.version {
        add(4, "version", &version.to_string(), "");
    }
    for field in layout.fields {
        add(field.bytes, field.name, &describe_values(field), field.comment.trim());
        add(field.reserved_bytes, "reserved", "", "");
    }
    if !layout.magic.is_empty() {
        add(4, "crc", "", &format!("CRC32 of bytes 0 to {}.", layout.bytes() - 5));
    }
    table
}

fn limits_table() -> String {
    let [body, attributes, attribute_bytes, topic, name, event, events, batch, entry, nodes] = [
        limits::EVENT_BODY_BYTES_MAX,
        limits::ATTRIBUTES_COUNT_MAX,
        limits::ATTRIBUTES_BYTES_MAX,
        limits::TOPIC_BYTES_MAX,
        limits::PRODUCER_NAME_BYTES_MAX,
        limits::EVENT_BYTES_MAX,
        limits::WRITES_MAX,
        limits::BATCH_EVENTS_MAX,
        limits::ENTRY_BYTES_MAX,
        limits::NODES_MAX,
    ]
    .map(grouped);
    let bits = COUNTER_MAX.ilog2();
    format!(
        "| item | limit |
|---|---|
| body of an event | 0 to {body} bytes |
| attributes of an event | {attributes}; {attribute_bytes} bytes encoded, names and values together |
| topic | 1 to {topic} bytes; no control character, no whitespace, no `*` |
| names (producer, cluster, attribute) | 1 to {name} bytes; no control character |
| encoded event | {event} bytes |
| events in an entry | {events}, of {batch} producers; before cluster version 10, {batch} |
| entry, all parts | {entry} bytes |
| nodes in a configuration | 1 to {nodes}, at least one of them a voter |
| term, log time, producer window | 0 to 2^{bits} |
| index, offset, sequence, producer id | 1 to 2^{bits} |
| epoch | 1 to 2^32 - 1 |"
    )
}

#[test]
fn tables_follow_from_the_code() {
    let layouts = [
        tercet::entry::LAYOUTS,
        tercet::stream::LAYOUTS,
        tercet::log::LAYOUTS,
        tercet::archive::LAYOUTS,
        tercet::backup::LAYOUTS,
        tercet::agent::service::LAYOUTS,
    ]
    .into_iter()
    .flatten();
    let tables =
        layouts.map(|layout| (layout.name, layout_table(layout))).chain([("limits", limits_table())]);
    let page = docs::read(PAGE);
    let written = tables.fold(page.clone(), |page, (name, table)| {
        let marker = format!("<!-- {name} -->\n");
        let (before, rest) = page.split_once(&marker).unwrap_or_else(|| panic!("docs/{PAGE} lacks {marker}"));
        [before, &marker, &table, &rest[rest.find("\n\n").expect("text after the table")..]].concat()
    });
    if std::env::var_os("TERCET_WRITE_DOCS").is_some() {
        std::fs::write(docs::path(PAGE), written).expect("a writable page");
    } else {
        assert!(page == written, "docs/{PAGE} is outdated; run this test with TERCET_WRITE_DOCS=1");
    }
}

#[test]
fn every_dump_is_tested() {
    let mut found: Vec<String> = docs::stored_dumps().into_iter().map(|(name, _)| name).collect();
    found.sort();
    let tested = [
        "chain-steps",
        "entry-advance",
        "entry-configuration",
        "entry-configuration-addresses",
        "entry-configuration-names",
        "entry-delete-producer",
        "entry-events",
        "entry-noop",
        "entry-open-anonymous",
        "entry-open-consumer",
        "entry-open-producer",
        "entry-open-producer-2",
        "event",
    ];
    assert_eq!(found, tested);
}

#[test]
fn entries_match_the_dumps() {
    for (name, entry) in entries() {
        assert_same(name, entry.bytes());
    }
}

#[test]
fn event_matches_the_dump() {
    let mut bytes = Vec::new();
    encode_event(&mut bytes, &event()).expect("within the limits");
    assert_same("event", &bytes);
}

#[test]
fn chain_steps_match_the_dump() {
    let header_crc = 0x1111_1111;
    let body_crc = 0x2222_2222;
    let term = fold64(0x5555_5555_5555_5555, 2);
    let index = fold64(term, 3);
    let chain = fold64(index, (u64::from(header_crc) << 32) | u64::from(body_crc));
    assert_eq!(chain, chain64(0x5555_5555_5555_5555, Term(2), LogIndex(3), header_crc, body_crc));
    let steps: Vec<u8> = [term, index, chain].iter().flat_map(|step| step.to_le_bytes()).collect();
    assert_same("chain-steps", &steps);
}
