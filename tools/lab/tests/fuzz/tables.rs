//! Snapshots of the tables.

use tercet::base::ids::Sequence;
use tercet::base::limits::EVENT_BODY_BYTES_MAX;
use tercet::entry::{
    ClockTimes, DueClock, EventParts, RowChange, RowTime, TopicFilter, encode_event, parse_event,
};
use tercet::protocol::client::{Page, ReadKind, TableRead};
use tercet::tables::{ClientRead, Tables};

use crate::alloc::with_memory_limit;

const TABLES: [&str; 2] = ["stock", "tercet.later.orders"];
/// The buffers for the longest row and name, and the rows of the longest input.
const MEMORY_BYTES_MAX: usize = 4 * EVENT_BODY_BYTES_MAX + (1 << 20);

fn load(mut bytes: &[u8]) -> Option<Tables> {
    let mut tables = Tables::default();
    with_memory_limit("a snapshot of tables", MEMORY_BYTES_MAX, || tables.read_snapshot(&mut bytes)).ok()?;
    Some(tables)
}

fn save(tables: &Tables) -> Vec<u8> {
    let mut bytes = Vec::new();
    tables.write_snapshot(&mut bytes).unwrap();
    bytes
}

/// Tables that have accepted a snapshot can be read, saved and changed.
pub fn snapshot(bytes: &[u8]) {
    let Some(mut tables) = load(bytes) else { return };
    let mut reads = Vec::from(TABLES.map(|table| TableRead::new(ReadKind::Page, table, b"")));
    reads.push(TableRead::new(ReadKind::Tables, "", b""));
    reads.extend([b"\0*", b"\x01*"].map(|key| TableRead::new(ReadKind::Timers, "", key)));
    for read in reads {
        assert!(Page::decode(&tables.answer_read(&ClientRead::new(read, TopicFilter::All), 0)).is_some());
    }
    tables.list_due_rows(ClockTimes::from_fn(|_| Some(u64::MAX)), None, 0);

    // An input can have rows twice or out of order, so it can differ from the first snapshot.
    let saved = save(&tables);
    let loaded = load(&saved).unwrap();
    assert_eq!((save(&loaded), loaded.size()), (saved, tables.size()));
    for table in TABLES {
        [b"a", b"b", b"c"].into_iter().for_each(|key| tables.change(RowChange::new(table, key, None), 99));
    }
}

/// Three rows in each table. With `has_times`, two of them are due on different clocks.
pub fn seed(has_times: bool) -> Vec<u8> {
    let mut tables = Tables::default();
    let rows = [(b"a", Some(DueClock::Log)), (b"b", Some(DueClock::Unix)), (b"c", None)];
    let rows = TABLES.into_iter().flat_map(|topic| rows.map(|(key, clock)| (topic, key, clock)));
    for (offset, (topic, key, clock)) in (1..).zip(rows) {
        let label = RowChange::new(topic, key, Some(b"")).label();
        let time = clock.filter(|_| has_times).map(|clock| RowTime { clock, ns: offset });
        let time = time.map(|time| (time.clock.attribute(), time.to_value("p")));
        let mut attributes = vec![("key", &key[..]), ("tercet.row", label.as_bytes())];
        attributes.extend(time.iter().map(|(name, value)| (*name, value.as_bytes())));
        let sequence = Sequence(offset);
        let attributes = &attributes;
        let parts =
            EventParts { sequence, timestamp_unix_ns: 0, priority: 0, topic, attributes, body: b"17" };
        let mut event = Vec::new();
        encode_event(&mut event, &parts).unwrap();
        tables.apply_event(&parse_event(&event).unwrap().0, "p", offset, 0);
    }
    save(&tables)
}
