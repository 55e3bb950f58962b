//! Chooses the programs of a run, and their hosts.

use super::Kind;
use crate::sim::net::Host;
use crate::sim::plan::{Feature, Plan, is_reader_shared};

const CONSUMERS: Host = 500;
const READERS: Host = 550;
/// In facts, the partitions of the consumer that uses `next` have the numbers from this one on.
const FIRST_READER: u16 = 20;
const TABLES: Host = 700;
const TELLERS: Host = 725;
const KAFKA: Host = 750;
const TIMERS: Host = 800;
const ARCHIVE: Host = 850;
const RESTORES: Host = 880;

pub fn draw_consumers(plan: &Plan) -> impl Iterator<Item = ((Kind, u16), Host)> {
    let names = plan.generator("consumers").between(1, 2) as u16;
    let reader = (Kind::Reader { is_shared: is_reader_shared(plan.seed) }, FIRST_READER);
    let consumers = (0..2 * names).map(|place| ((Kind::Consumer, place / 2), CONSUMERS + place));
    consumers.chain([(reader, READERS), (reader, READERS + 1)]).filter(|_| plan.has(Feature::Consumers))
}

/// The programs of tables, timers, transactions, the archive and restores.
pub fn draw_programs(plan: &Plan) -> Vec<((Kind, u16), Host)> {
    use Kind::{Eraser, Historian, Keeper, Lock, Reminder, Table, Timers, Watcher};
    let state = Kind::State { is_shared: plan.generator("state").chance(300_000) };
    let forgets_erasures = plan.shape.archive.erasures.records_max < tercet::entry::ERASURES_MAX;
    let helper = if forgets_erasures { Eraser } else { Historian };
    let groups: [(_, _, &[Kind]); 5] = [
        (Feature::Tables, TABLES, &[Table, Table, Table, Watcher, state, state]),
        (Feature::Timers, TIMERS, &[Timers, Timers, Reminder, Lock, Lock, Lock]),
        (Feature::Transactions, TELLERS, &[Kind::Teller; 4]),
        (Feature::Archive, ARCHIVE, &[Keeper, Historian, helper]),
        (Feature::Restore, RESTORES, &[Kind::IdChecker]),
    ];
    let drawn = groups.into_iter().filter(|(feature, ..)| plan.has(*feature));
    let programs = drawn.flat_map(|(_, first, kinds)| kinds.iter().zip(first..));
    programs.map(|(kind, host)| ((*kind, host), host)).collect()
}

pub fn draw_kafka_programs(plan: &Plan) -> impl Iterator<Item = ((Kind, u16), Host)> {
    let roles = [Kind::Gateway, Kind::KafkaProducer, Kind::KafkaGroup]
        .into_iter()
        .flat_map(|kind| [(kind, 0), (kind, 1)]);
    roles.zip(KAFKA..).filter(|_| plan.has(Feature::Kafka))
}
