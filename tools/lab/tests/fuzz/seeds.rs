//! Valid encodings, from which the mutations start.

use std::collections::BTreeMap;

use tercet::base::ids::{ClusterId, EntryId, Incarnation, LogIndex, NodeId, StartId, Term};
use tercet::entry::EntryHeader;
use tercet::log::{Identity, Pin, StoredHardState};

use crate::bounded::{Target, corpus, corpus_dir};
use crate::{archive, directory, docs, kafka, stored, tables};

/// Prefix of the names of seeds. Fuzzing found the other files of a corpus; they never change.
const SEED: &str = "seed-";

/// The dumps, with only letters, digits and `-` in their names.
fn named(mut dumps: Vec<(String, Vec<u8>)>) -> Vec<(String, Vec<u8>)> {
    for (name, _) in &mut dumps {
        *name = name.chars().map(|c| if c.is_alphanumeric() { c } else { '-' }).collect();
        *name = name.trim_matches('-').to_owned();
    }
    dumps
}

fn seeds() -> BTreeMap<(&'static str, String), Vec<u8>> {
    let mut seeds = BTreeMap::new();
    let mut add = |target, name: &str, bytes| {
        assert!(
            seeds.insert((target, format!("{SEED}{name}")), bytes).is_none(),
            "two seeds have the name {target}/{name}"
        );
    };
    let mut streams = [Vec::new(), Vec::new(), Vec::new()];
    for (name, bytes) in named(docs::hex_dumps(docs::MESSAGE_DUMPS)) {
        let (target, port) = match bytes[4] {
            0x00..0x40 => ("peer_message", 0),
            0x40..0x80 => ("client_message", 1),
            _ => ("server_message", 2),
        };
        streams[port].extend_from_slice(&bytes);
        add(target, &name, bytes);
    }
    for (stream, name) in streams.into_iter().zip(["peer", "client", "node"]) {
        for (cuts, choice) in [[0, 1, 0, 2], [1, 0, 1, 1], [3, 2, 0, 2]].into_iter().enumerate() {
            let choice = [&[cuts as u8 + 1; 8][..], &choice, &[0; 4]].concat();
            add("connection", &format!("{name}-{cuts}"), [&choice, &stream[..]].concat());
        }
        add("frames", name, stream);
    }
    let mut log = Vec::new();
    for (name, bytes) in named(docs::stored_dumps()) {
        if name.starts_with("entry") {
            let body_bytes = u32::from_le_bytes(bytes[12..16].try_into().unwrap()) as usize;
            let body = &bytes[EntryHeader::BYTES..EntryHeader::BYTES + body_bytes];
            let form = match (bytes[4], bytes[5]) {
                (2, _) => 5,
                (_, 9) => 6,
                (_, 7) => 7,
                (_, kind) => kind - 1,
            };
            add("entry_body", &name, [&[form, bytes[64]], body].concat());
            log.extend_from_slice(&bytes);
            add("entry", &name, bytes);
        } else if name == "event" {
            add("event", &name, bytes);
        }
    }
    add("entry", "log", log);
    add("ring_positions", "round-trip", crate::positions::seed());
    stored_seeds(&mut add);
    add("archive_piece", "events", archive::piece_seed());
    add("archive_file", "events", archive::file_seed(&archive::piece_seed()));
    add("archive_file", "empty", archive::file_seed(&[]));
    add("tables_snapshot", "rows", tables::seed(false));
    add("tables_snapshot", "times", tables::seed(true));
    kafka::request_seeds().into_iter().for_each(|(name, bytes)| add("kafka_request", &name, bytes));
    kafka::batch_seeds().into_iter().for_each(|(name, bytes)| add("kafka_batch", &name, bytes));
    seeds
}

fn stored_seeds(add: &mut impl FnMut(&'static str, &str, Vec<u8>)) {
    for (number, head) in directory::heads().into_iter().enumerate() {
        add("segment_head", &format!("{}", number + 1), head);
    }
    for covered in [1, 3, 6] {
        add("segment", &format!("covered-{covered}"), directory::covered(covered));
    }
    for (slot, bytes) in directory::hard_states().into_iter().enumerate() {
        add("hard_state", &format!("slot-{slot}"), bytes);
    }
    let pin = |n: u16| {
        let start = StartId { count: u64::from(n), nonce: 7 };
        (NodeId(n), Pin { incarnation: Incarnation(u128::from(n) << 100), start })
    };
    let full = StoredHardState {
        term: Term(9),
        voted_for: Some(NodeId(2)),
        unconfirmed_tail: Some(EntryId::new(Term(8), LogIndex(77))),
        pins: (1..=7).map(pin).collect(),
        boot_id_hash: 5,
        closed: false,
        start: StartId { count: 6, nonce: 61 },
        start_seen: true,
        rolled_back: false,
    };
    add("hard_state", "full", full.encode(4));
    add("checkpoint", "checkpoint", directory::checkpoint());
    for (name, is_ahead) in [("regular", false), ("ahead", true)] {
        add("checkpoint_file", name, directory::checkpoint_file(is_ahead));
    }
    let identity = Identity {
        cluster_id: ClusterId(0x0f0e_0d0c),
        node_id: NodeId(3),
        incarnation: Incarnation(1 << 100),
    };
    add("identity", "identity", stored::identity_bytes(identity));
    // File, action, position, value; see `directory::directory`.
    let edits: [(&str, &[[u8; 8]]); 8] = [
        ("none", &[]),
        ("head", &[[0, 0x80, 9, 0, 1, 0, 0, 0]]),
        ("slot", &[[2, 0x80, 1, 1, 255, 0, 0, 0]]),
        ("entry", &[[0, 0, 100, 48, 4, 0, 0, 0]]),
        ("entries", &[[0, 0, 100, 48, 4, 0, 0, 0], [1, 0, 100, 50, 4, 0, 0, 0], [2, 3, 0, 56, 0, 1, 0, 0]]),
        ("number", &[[2, 0x86, 70, 0, 1, 7, 1, 0]]),
        ("block", &[[1, 4, 0, 32, 255, 7, 0, 0]]),
        ("file", &[[1, 7, 0, 0, 255, 0, 0, 0]]),
    ];
    for (name, edits) in edits {
        for (first, form) in ["raw", "summed", "", "linked"].into_iter().enumerate() {
            if !form.is_empty() {
                add(
                    "directory",
                    &format!("{name}-{form}"),
                    [&[first as u8], edits.concat().as_slice()].concat(),
                );
            }
        }
    }
    for (name, text) in SETTINGS {
        add("settings", name, text.as_bytes().to_vec());
    }
}

const SETTINGS: [(&str, &str); 4] = [
    (
        "least",
        "cluster = \"demo\"\nnode_id = 1\ndata_dir = \"d\"\n[[nodes]]\nid = 1\nclient = \"127.0.0.1:9001\"\npeer = \"127.0.0.1:9101\"\n",
    ),
    (
        "all",
        r#"
cluster = "demo"
token = "t"
node_id = 1
data_dir = "data/1"
[[nodes]]
id = 1
client = "127.0.0.1:9001"
peer = "127.0.0.1:9101"
[[nodes]]
id = 2
client = "[::1]:9002"
peer = "10.0.0.2:9102"
[batch]
events_max = 64
bytes_max = "1MiB"
delay_max = "1ms"
[log]
durability = "disk"
segment_bytes = "64MiB"
[election]
heartbeat_interval = "50ms"
missed_heartbeats = 3
disk_stall_limit = "500ms"
[producers]
window = "24h"
max = 100_000
[threads]
mode = "auto"
cores = [0, 1]
idle = "park"
"#,
    ),
    (
        "variables",
        "cluster = \"demo\"\ndata_dir = \"d\"\n[[nodes]]\nid = 1\nclient = \"127.0.0.1:9001\"\npeer = \"127.0.0.1:9101\"\n\
         \n%%\nTERCET_NODE_ID=1\nTERCET_BATCH_BYTES_MAX=64KiB\nTERCET_LOG_DURABILITY=memory\nTERCET_THREADS_CORES=0,1",
    ),
    (
        "nested",
        "a = [[[[[[{ b = [1, 2, { c = 1e9, d = 1979-05-27T07:32:00Z }] }]]]]]]\n'x'.\"y\".z = '''\nq'''\n",
    ),
];

/// Checks that the corpus has every seed as the code writes it now.
pub fn check(targets: &[Target]) {
    let seeds = seeds();
    if std::env::var_os("FUZZ_WRITE_CORPUS").is_some() {
        for ((target, name), bytes) in &seeds {
            std::fs::create_dir_all(corpus_dir(target)).unwrap();
            std::fs::write(corpus_dir(target).join(name), bytes).unwrap();
        }
    }
    for target in targets {
        let mut there = BTreeMap::new();
        for (name, bytes) in corpus(target.name) {
            assert!(
                bytes.len() <= target.bytes_max,
                "{}/{name} is longer than the inputs of this target",
                target.name
            );
            if let Some(other) = there.insert(bytes, name.clone()) {
                panic!("{}: {name} and {other} are equal", target.name);
            }
        }
        let written: Vec<String> = there.into_values().filter(|name| name.starts_with(SEED)).collect();
        let made = seeds.keys().filter(|(of, _)| *of == target.name).count();
        assert_eq!(
            written.len(),
            made,
            "{}: number of seeds; set FUZZ_WRITE_CORPUS=1 to write them, delete old ones by hand",
            target.name
        );
    }
    for ((target, name), bytes) in &seeds {
        let there = std::fs::read(corpus_dir(target).join(name)).unwrap_or_default();
        assert!(
            there == *bytes,
            "{target}/{name} is out of date; set FUZZ_WRITE_CORPUS=1 to write the seeds"
        );
    }
}
