//! Tests of the encoded producers' table.

use tercet_core::base::ids::ProducerId;
use tercet_core::base::prng::Prng;
use tercet_core::entry::Entry;

use super::Producers;
use super::tests_kit::{CONSUMER, SECOND, TestLog};

/// A random log in which producers are opened, write, expire and are opened again.
fn busy_log(seed: u64, names_max: u32) -> Vec<Entry> {
    const NAMES: [&str; 6] = ["a", "bb", "orders/ü", "d", "e", CONSUMER];
    let mut prng = Prng::new(seed);
    let mut log = TestLog::remembering(names_max, 20 * SECOND, 5);
    let mut known: Vec<(ProducerId, u32, &str, u64)> = Vec::new();
    for _ in 0..200 {
        log.log_time_ns += prng.below(3) * SECOND;
        let name = NAMES[prng.below(6) as usize];
        if prng.below(4) == 0 || known.is_empty() {
            let producers = log.applied_up_to(log.last_index());
            let Ok(plan) = producers.check_open(name) else { continue };
            let is_anonymous = names_max > 0 && prng.below(3) == 0;
            let entry = match name {
                CONSUMER if names_max > 0 => log.open_consumer(prng.below(2) * 7),
                _ if is_anonymous => log.open_anonymous(name),
                _ => log.open(name),
            };
            let id = plan.existing.unwrap_or(ProducerId(entry.index().0));
            let next = known.iter().find(|known| known.0 == id).map_or(1, |known| known.3);
            known.retain(|known| known.2 != name);
            known.push((id, plan.epoch.0, name, next));
            continue;
        }
        let at = prng.below(known.len() as u64) as usize;
        let (id, epoch, name, next) = known[at];
        let producers = log.applied_up_to(log.last_index());
        let admit = super::tests_kit::classify(&producers, id, epoch, next);
        if admit != super::Admit::Append {
            known.remove(at);
            continue;
        }
        if name == CONSUMER && names_max > 0 && prng.below(2) == 0 {
            log.advance(id, epoch, 10 * next + 3, prng.below(3) as u32);
            continue;
        }
        let count = 1 + prng.below(3);
        let events: Vec<_> = (next..next + count).map(|sequence| (id, epoch, name, sequence)).collect();
        log.batch(&events);
        known[at].3 += count;
    }
    log.entries
}

fn bytes_of(producers: &Producers) -> Vec<u8> {
    let mut bytes = Vec::new();
    producers.encode_state(&mut bytes);
    bytes
}

#[test]
fn stored_table_is_restored() {
    for seed in 1..40 {
        let names_max = if seed % 2 == 0 { 100 } else { 0 };
        let log = busy_log(seed, names_max);
        let mut live = Producers::new();
        let mut restored: Option<Producers> = None;
        for (at, entry) in log.iter().enumerate() {
            live.apply(&entry.view()).unwrap();
            if let Some(restored) = &mut restored {
                restored.apply(&entry.view()).unwrap();
            }
            if at % 37 == 20 {
                let back =
                    Producers::decode_state(&bytes_of(&live), &log[0].configuration().unwrap()).unwrap();
                assert_eq!(back, live, "seed {seed}, entry {at}");
                assert_eq!(back.checksum(), back.recompute_checksum());
                restored = Some(back);
            }
        }
        assert_eq!(restored.as_ref(), Some(&live), "seed {seed}");
        assert!(live.count() > 0, "the test needs a table that is not empty");
    }
}

#[test]
fn damaged_tables_are_refused() {
    for names_max in [0, 100] {
        damage_table(names_max);
    }
}

fn damage_table(names_max: u32) {
    let mut live = Producers::new();
    let log = busy_log(3, names_max);
    log.iter().for_each(|entry| assert!(live.apply(&entry.view()).is_ok()));
    let bytes = bytes_of(&live);
    for len in 0..bytes.len() {
        assert!(
            Producers::decode_state(&bytes[..len], &log[0].configuration().unwrap()).is_err(),
            "cut at {len}"
        );
    }
    for bit in 0..bytes.len() * 8 {
        let mut flipped = bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        // There is no checksum, so some damaged tables are valid. They must encode to the same bytes.
        if let Ok(other) = Producers::decode_state(&flipped, &log[0].configuration().unwrap()) {
            assert_eq!(bytes_of(&other), flipped, "bit {bit}");
        }
    }
}
