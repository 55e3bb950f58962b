//! Tests of the table alone. The simulator checks its promises with whole nodes.

use tercet_core::base::bytes::ByteReader;
use tercet_core::base::ids::{Offset, ProducerId, Sequence};
use tercet_core::base::prng::Prng;
use tercet_core::entry::{IdRules, TopicAndId};

use super::owner::Owner;
use super::table::DEFAULT_POOL;
use super::{CountLimits, IdLimits, IdRow, IdTable, IdsEnd, PendingIds, id_key};

fn row(id: u64, offset: u64, producer: ProducerId) -> IdRow {
    let key = id_key(TopicAndId { topic: b"t", id: &id.to_le_bytes() });
    IdRow { key, offset: Offset(offset), producer, sequence: Sequence(offset), log_time_ns: 0, sum: 0 }
}

fn offsets(table: &IdTable) -> Vec<u64> {
    let mut offsets = Vec::from_iter(table.iter().map(|(_, row)| row.offset.0));
    offsets.sort_unstable();
    offsets
}

/// A table in which ids last for 100 ns. Each entry takes 1 ns, and has one id that equals its offset.
struct Timed {
    table: IdTable,
    ids_max: Option<usize>,
    last: u64,
    now_ns: u64,
}

impl Timed {
    fn new(ids_max: Option<usize>) -> Self {
        let mut table = IdTable::default();
        table.set_rules(&IdRules { age_ns: 100, total: 10_000, rules: Vec::new() });
        Self { table, ids_max, last: 0, now_ns: 0 }
    }

    fn set_rule(&mut self, pattern: &str, age_ns: u64) {
        let mut rules = self.table.rules.clone();
        rules.set_rule(pattern, age_ns, 1000).unwrap();
        self.table.set_rules(&rules);
    }

    fn add(&mut self, topic: &str, count: usize, may_be_repeated: bool) {
        for _ in 0..count {
            self.last += 1;
            let row = IdRow {
                log_time_ns: self.now_ns,
                sum: self.last,
                ..row(self.last, self.last, ProducerId(1))
            };
            self.table.add_to_topic(&Owner::Topic(topic.into()), &[row], self.ids_max, |_| may_be_repeated);
            self.pass(1);
        }
    }

    fn pass(&mut self, time_ns: u64) {
        self.now_ns += time_ns;
        self.table.forget_surplus(IdLimits::ByTime { ids_max: self.ids_max }, self.now_ns);
    }
}

#[test]
fn busy_topic_of_version_10_loses_its_own_ids() {
    let mut timed = Timed::new(Some(3));
    timed.add("transfers", 2, false);
    timed.add("orders", 90, false);
    assert_eq!(offsets(&timed.table), [1, 2, 90, 91, 92]);
}

#[test]
fn old_ids_stay_while_the_table_is_small() {
    let mut timed = Timed::new(Some(2));
    ["a", "b", "c", "d", "e", "f"].into_iter().for_each(|topic| timed.add(topic, 1, false));
    timed.pass(93);
    assert_eq!(offsets(&timed.table), [1, 2, 3, 4, 5, 6]);
    timed.pass(1);
    assert_eq!(offsets(&timed.table), [2, 3, 4, 5, 6]);
    timed.pass(1000);
    assert_eq!(offsets(&timed.table), [3, 4, 5, 6]);
}

#[test]
fn rule_takes_over_rows_and_keeps_its_time() {
    let mut timed = Timed::new(Some(2));
    timed.add("pay.eu", 2, false);
    timed.set_rule("pay.*", 500);
    timed.add("pay.eu", 3, false);
    assert_eq!([timed.table.size_of(DEFAULT_POOL), timed.table.size_of(1)], [0, 5]);
    timed.pass(494);
    assert_eq!(offsets(&timed.table), [1, 2, 3, 4, 5]);
    timed.pass(3);
    assert_eq!(offsets(&timed.table), [4, 5]);
}

#[test]
fn last_ids_of_a_silent_producer_become_spare() {
    let mut timed = Timed::new(Some(2));
    timed.add("orders", 5, true);
    timed.add("orders", 20, false);
    assert_eq!(offsets(&timed.table), [2, 3, 24, 25]);
}

#[test]
fn only_a_rule_limits_ids_by_count() {
    let mut timed = Timed::new(None);
    let mut rules = timed.table.rules.clone();
    rules.limit_by_count("clicks", 2);
    timed.table.set_rules(&rules);
    timed.add("orders", 5, true);
    timed.add("clicks", 5, true);
    timed.pass(1000);
    assert_eq!(offsets(&timed.table), [1, 2, 3, 4, 5, 9, 10]);
}

#[test]
fn spare_ids_last_their_time_after_the_upgrade() {
    let mut timed = Timed::new(Some(2));
    timed.add("orders", 4, true);
    timed.ids_max = None;
    timed.pass(95);
    assert_eq!(offsets(&timed.table), [1, 2, 3, 4]);
    timed.pass(2);
    assert_eq!(offsets(&timed.table), [3, 4]);
}

#[test]
fn checkpoint_ignores_later_ids() {
    let mut timed = Timed::new(Some(10));
    timed.set_rule("c", 40);
    let add =
        |timed: &mut Timed| ["a", "b", "c"].into_iter().for_each(|topic| timed.add(topic, 3, topic == "a"));
    for _ in 0..3 {
        (0..10).for_each(|_| add(&mut timed));
        let expected = timed.table.clone();
        let mut encoded = Vec::new();
        let bytes = timed.table.begin_encoding(true);
        while timed.table.continue_encoding(&mut encoded, 200) {
            add(&mut timed);
        }
        assert_eq!(encoded.len(), bytes);

        let mut decoded = IdTable::default();
        decoded.set_rules(&expected.rules);
        let log = IdsEnd { has_sums: true, next_offset: Offset(1 << 20), log_time_ns: timed.now_ns };
        decoded.decode(&mut ByteReader::new(&encoded), log).unwrap();
        assert_eq!((decoded.checksum(), &decoded), (expected.checksum(), &expected));
    }
    assert!(timed.table.rows.places() < 200, "places are used again");
}

#[test]
fn table_of_version_9_forgets_like_a_plain_list() {
    let mut random = Prng::new(7);
    for (rows_max, own_max) in [(1, 1), (2, 1), (5, 3), (40, 20), (60, 40)] {
        let mut table = IdTable::default();
        let mut list = Vec::<IdRow>::new();
        for offset in 1..3000u64 {
            let producer = ProducerId(1 + random.below(1 + offset / 100 % 6));
            let row = row(random.below(100), offset, producer);
            let original = list.iter().find(|known| known.key == row.key).map(IdRow::original);
            assert_eq!(table.find(row.key), original);
            table.add_to_producer(row, CountLimits { rows_max, own_max });
            let loses_own = list.iter().filter(|it| it.producer == producer).count() >= own_max;
            list.extend(original.is_none().then_some(row));
            if list.len() > rows_max {
                list.remove(list.iter().position(|it| !loses_own || it.producer == producer).unwrap());
            }
            let mut sorted = list.clone();
            sorted.sort_by_key(|it| it.producer);
            assert!(table.iter().map(|(_, row)| row).eq(&sorted), "{rows_max} rows, offset {offset}");
        }
    }
}

#[test]
fn lower_limit_of_version_9_is_reached_in_steps() {
    let mut table = IdTable::default();
    let limits = |rows_max| CountLimits { rows_max, own_max: rows_max };
    (1..=2000).for_each(|id| table.add_to_producer(row(id, id, ProducerId(1 + id % 3)), limits(2000)));
    for left in [976, 2, 2] {
        table.forget_surplus(IdLimits::ByCount(limits(2)), 0);
        assert_eq!(table.len(), left);
    }
    assert_eq!(offsets(&table), [1999, 2000]);
}

#[test]
fn pending_id_that_was_stored_again_outlasts_its_first_event() {
    let mut pending = PendingIds::default();
    let rows = [(7, 1), (8, 2), (7, 3)].map(|(id, offset)| row(id, offset, ProducerId(1)));
    rows.iter().for_each(|row| pending.add(*row, DEFAULT_POOL));
    assert_eq!(Vec::from_iter(std::iter::from_fn(|| pending.take(Offset(2)))), rows[..2]);
    assert_eq!(rows.map(|row| pending.find(row.key).map(|it| it.offset.0)), [Some(3), None, Some(3)]);
    assert_eq!(pending.count_in(DEFAULT_POOL), 1);
}

#[test]
fn id_counts_within_its_topic() {
    assert_ne!(id_key(TopicAndId { topic: b"a", id: b"bc" }), id_key(TopicAndId { topic: b"ab", id: b"c" }));
    // The SHA-256 of the bytes 61 00 62. Checkpoints contain it, so it must never change.
    assert_eq!(
        u128::from_be_bytes(id_key(TopicAndId { topic: b"a", id: b"b" })),
        0x59b2_71ae_1bbc_b1d3_1d41_9298_17f4_b16f
    );
}
