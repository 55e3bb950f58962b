//! Programs that change the rules of the archive, and that read old events.

use std::time::Duration;

use super::machine::Machine;
use crate::sim::workload::{Delivered, Fact, SubscriptionStart, event_hash, is_input};
use tercet::base::clock::NS_PER_MS;
use tercet::base::ids::{LogIndex, NodeId, Offset, Sequence};
use tercet::entry::{FOREVER_NS, KeepRule, Passing};
use tercet::protocol::archive::ArchiveChange;
use tercet::protocol::client::SubscribeFrom;
use tercet::protocol::erased::Erased;
use tercet::{Cluster, Error, Read, ReadFrom, Reading, StartAt};

/// Only a jump reaches this offset.
const JUMPED_OFFSET_MIN: u64 = 1 << 40;
const PATTERNS: [&str; 5] = ["quakes", "t/*", "t/a", "flights", "q*"];
const ERASED_TOPIC: &str = "flights";
const FILTERS: [&str; 8] =
    ["quakes", "t/*", "t/a", "flights", "t/rare", "quakes t/b", "quakes t/* flights", "q* t/*"];

pub fn change_rules(machine: &Machine, cluster: &Cluster) -> Result<(), Error> {
    while machine.check().is_ok() && !machine.record.borrow().is_stopping {
        let state = cluster.archive_state()?;
        let keep = |age_ns| {
            let pattern = PATTERNS[machine.between(0, PATTERNS.len() as u64 - 1) as usize];
            ArchiveChange::Keep { pattern, age_ns, may_delete: true }
        };
        let rules = &state.rules.rules;
        let is_covered = |rule: &&KeepRule| {
            let covers = |wider: &KeepRule| wider.pattern != rule.pattern && wider.covers(&rule.pattern);
            !rule.is_remnant() && rules.iter().any(covers)
        };
        if let Some(rule) = rules.iter().find(is_covered).filter(|_| machine.chance(300_000)) {
            cluster.change_archive(ArchiveChange::Keep {
                pattern: &rule.pattern,
                age_ns: 0,
                may_delete: true,
            })?;
        }
        match machine.between(0, 19) {
            0..8 => cluster.change_archive(keep(FOREVER_NS)),
            8..13 => cluster.change_archive(keep(machine.between(300, 4000) * NS_PER_MS)),
            13 => cluster.change_archive(keep(0)),
            14 => erase(cluster, Erased::All),
            _ => erase(cluster, Erased::Offset(choose_offset(machine, state.log_start.plus(50)))),
        }?;
        machine.sleep(machine.between(0, if state.rules.rules.len() < 2 { 20 } else { 900 }) * NS_PER_MS);
    }
    Ok(())
}

/// Soon reaches the limit of the records, because it keeps the erased topic for ever.
pub fn erase_often(machine: &Machine, cluster: &Cluster, nodes: u16) -> Result<(), Error> {
    cluster.change_archive(ArchiveChange::Keep {
        pattern: ERASED_TOPIC,
        age_ns: FOREVER_NS,
        may_delete: false,
    })?;
    while machine.check().is_ok() && !machine.record.borrow().is_stopping {
        let offset = choose_offset(machine, cluster.archive_state()?.log_start.plus(50));
        erase(cluster, if machine.chance(100_000) { Erased::All } else { Erased::Offset(offset) })?;
        super::erase::check_hidden(machine, cluster, nodes, ERASED_TOPIC, offset)?;
        machine.sleep(machine.between(0, 200) * NS_PER_MS);
    }
    Ok(())
}

/// An offset up to `last`. After a jump, most offsets have no event, so it is near one of the ends.
fn choose_offset(machine: &Machine, last: Offset) -> Offset {
    if last.0 < JUMPED_OFFSET_MIN {
        return Offset(machine.between(1, last.0));
    }
    let distance = machine.between(0, 2_000);
    Offset(if machine.chance(500_000) { 1 + distance } else { last.0 - distance })
}

fn erase(cluster: &Cluster, erased: Erased<'_>) -> Result<(), Error> {
    cluster.change_archive(ArchiveChange::erase(erased.hash(ERASED_TOPIC)))
}

/// Reads one filter for a while, from its first kept event or from any offset.
pub fn read_history(machine: &Machine, cluster: &Cluster) -> Result<(), Error> {
    let filter = FILTERS[machine.between(0, FILTERS.len() as u64 - 1) as usize];
    let log_start = cluster.archive_state()?.log_start;
    let start = machine.chance(500_000).then(|| choose_offset(machine, log_start));
    let ended = read(machine, cluster, filter, start);
    if let Err(Error::Trimmed { asked, .. }) = ended
        && cluster.archive_state()?.rules.find_start(filter, Offset(asked)).0 == asked
    {
        let what = format!("'{filter}' is kept at offset {asked}, but a subscriber got {ended:?}");
        machine.record.borrow_mut().fail("kept events can be read", what);
    }
    match ended {
        // A backup was restored.
        Err(Error::WrongCluster { .. } | Error::WrongPosition { .. }) => Ok(()),
        Err(Error::EventsLost { skipped: Some(skipped), .. })
            if start.is_some_and(|it| skipped.start < it.0 && it.0 < skipped.end) =>
        {
            Ok(())
        }
        ended => ended,
    }
}

fn read(
    machine: &Machine,
    cluster: &Cluster,
    filter: &'static str,
    start: Option<Offset>,
) -> Result<(), Error> {
    let from = start.map_or(StartAt::Earliest, |start| StartAt::Offset(start.0));
    let filters = Vec::from_iter(filter.split(' '));
    let Reading { mut subscriber, warnings, .. } =
        cluster.open_read(&Read::new(&filters, ReadFrom::At(from)))?;
    let position = subscriber.position();
    let mut passing = subscriber.passing();
    if !passing.is_none() && machine.chance(700_000) {
        // Like a consumer that is stopped while the rules change.
        drop(subscriber);
        machine.sleep(machine.between(0, 2000) * NS_PER_MS);
        let from = ReadFrom::Passing(StartAt::Position(position), passing);
        subscriber = cluster.open_read(&Read::new(&filters, from))?.subscriber;
    }
    // Without a warning, `earliest` claims that no kept event precedes its start. Later rules keep no more of those events.
    if start.is_none() && passing.is_none() && warnings.is_empty() {
        let rules_index = cluster.archive_state()?.rules.index;
        passing = Passing { before: Offset(position.offset), rules_index };
    }
    let start = if passing.is_none() { Offset(position.offset) } else { Offset(1) };
    let subscription_id = machine.between(1 << 62, 1 << 63);
    let mut has_begun = false;
    let end_ns = machine.now_ns() + machine.between(50, 1500) * NS_PER_MS;
    while machine.check().is_ok() && machine.now_ns() < end_ns {
        let Some(event) = subscriber.next(Duration::from_nanos(end_ns - machine.now_ns()))? else { continue };
        let facts = &mut machine.record.borrow_mut().facts;
        let offset = Offset(event.offset);
        if !std::mem::replace(&mut has_begun, true) {
            let from = SubscribeFrom::Offset(start);
            let began = SubscriptionStart {
                subscription_id,
                from,
                filter,
                key: None,
                start,
                last_offset: offset,
                received: Offset::ZERO,
                passing,
            };
            facts.push(Fact::SubscriptionBegan(began));
        }
        facts.push(Fact::Delivered(Delivered {
            node: NodeId(0),
            index: LogIndex(event.index),
            offset,
            expected: offset,
            hash: event_hash(event.producer, Sequence(event.sequence), event.body),
            is_input: is_input(event.producer, event.topic),
        }));
        facts.push(Fact::SubscriptionEvent { subscription_id, offset });
        facts.push(Fact::SubscriptionProgress { subscription_id, offset });
    }
    Ok(())
}
