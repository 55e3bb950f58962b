//! The size that `tables.bytes_max` limits, beside the memory that the tables take.

use tercet::base::ids::Sequence;
use tercet::base::prng::Prng;
use tercet::entry::{DueClock, EventParts, RowChange, RowTime, encode_event, parse_event};
use tercet::tables::Tables;

use crate::alloc::held_bytes;

const ROWS: u64 = 20_000;
const CONSTANT_BYTES: isize = 8 << 10;

fn set_timer(tables: &mut Tables, row: RowChange<'_>, number: u64) {
    let topic = &format!("tercet.later.{}", row.table);
    let label = RowChange::new(topic, row.key, row.value).label();
    let time = RowTime { clock: DueClock::Log, ns: number }.to_value("p");
    let attributes = &[("key", row.key), ("tercet.row", label.as_bytes()), ("tercet.after", time.as_bytes())];
    let body = row.value.unwrap_or_default();
    let mut bytes = Vec::new();
    let parts =
        EventParts { sequence: Sequence(1), timestamp_unix_ns: 0, priority: 0, topic, attributes, body };
    encode_event(&mut bytes, &parts).unwrap();
    tables.apply_event(&parse_event(&bytes).unwrap().0, "p", number, 0);
    assert_eq!(tables.due_rows(), tables.size().rows);
}

/// Puts rows in order or at random, and deletes more and more of them.
fn check(prng: &mut Prng, table_count: u64, has_times: bool) {
    // The shortest keys and values have the most overhead. A key of 23 bytes is the shortest one with a block of its own.
    let key_bytes = [3, 23, 200][prng.below(3) as usize];
    let value_bytes = [0, 9, 300][prng.below(3) as usize];
    let step = [1, ROWS - 1, 7_919][prng.below(3) as usize];
    let before = held_bytes();
    let mut tables = Tables::default();
    let mut change = |number: u64, is_put: bool| {
        let mut key = number.to_be_bytes()[5..].to_vec();
        key.resize(key_bytes, 0);
        let table = (number % table_count).to_string();
        let value = vec![0; value_bytes];
        let row = RowChange::new(&table, &key, is_put.then_some(&value));
        if has_times {
            set_timer(&mut tables, row, number);
        } else {
            tables.change(row, 1);
        }
        drop((table, key, value));
        let taken = held_bytes() - before;
        let counted = tables.size().bytes as isize;
        assert!(
            taken <= 2 * counted + CONSTANT_BYTES,
            "{taken} bytes for a count of {counted}: {table_count} tables, keys of {key_bytes}, values of {value_bytes}"
        );
    };
    (0..ROWS).for_each(|at| change(at * step % ROWS, true));
    for kept_every in [2, 16, 128, 1024] {
        (0..ROWS).filter(|number| number % kept_every != 0).for_each(|number| change(number, false));
    }
}

#[test]
fn tables_take_at_most_twice_their_count() {
    let mut prng = Prng::new(1);
    for table_count in [1, 3, 1_111, ROWS] {
        (0..6).for_each(|round| check(&mut prng, table_count, round % 3 == 2));
    }
}
