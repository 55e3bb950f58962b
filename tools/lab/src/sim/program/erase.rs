//! Programs that erase data as `tercet topic erase` does, and then search for it.

use std::collections::BTreeSet;
use std::time::Duration;

use super::machine::Machine;
use crate::sim::invariants::FILLER as TABLE;
use tercet::base::clock::NS_PER_MS;
use tercet::base::ids::Offset;
use tercet::entry::NEVER;
use tercet::ops::erase::{Target, erase, list_unapplied, visit_events};
use tercet::protocol::archive::ArchiveChange;
use tercet::protocol::erased::Erased;
use tercet::{Cluster, Due, Error, Event, ReadFrom, Reject, StartAt};

const INVARIANT: &str = "no reader gets erased data";
const SECRET: &[u8] = b"secret";
const WAIT: Duration = Duration::from_secs(1);

/// False: a member has not applied the erasure in time.
pub fn wait_until_applied(machine: &Machine, cluster: &Cluster, target: Target<'_>) -> Result<bool, Error> {
    for _ in 0..20 {
        if list_unapplied(cluster, target)?.is_empty() {
            return Ok(true);
        }
        machine.sleep(10 * NS_PER_MS);
    }
    Ok(false)
}

/// Reads an event whose erasure was just stored.
pub fn check_hidden(
    machine: &Machine,
    cluster: &Cluster,
    nodes: u16,
    topic: &str,
    offset: Offset,
) -> Result<(), Error> {
    let target = Target { topic, erased: Erased::Offset(offset) };
    let erasure = target.find_erasure(&cluster.archive_state()?);
    if erasure.is_none() || !wait_until_applied(machine, cluster, target)? {
        return Ok(());
    }
    // A node that was removed while it was cut off can't know that, and still serves its log.
    if cluster.archive_state()?.members.len() < usize::from(nodes) {
        return Ok(());
    }
    let mut is_read = false;
    let from = ReadFrom::At(StartAt::Offset(offset.0));
    match visit_events(cluster, topic, from, offset.next(), |_| is_read = true) {
        Err(Error::Trimmed { .. } | Error::ReadFailed { .. } | Error::EventsLost { .. }) => return Ok(()),
        read => read?,
    }
    // The cluster can have lost the erasure meanwhile, together with acknowledged events.
    if is_read && target.find_erasure(&cluster.archive_state()?) == erasure {
        machine.record.borrow_mut().fail(INVARIANT, format!("it has read the event {offset}"));
    }
    Ok(())
}

/// Erases a row while a consumer has its event. The consumer then gives that event up.
pub fn erase_held_rows(machine: &Machine, cluster: &Cluster) -> Result<(), Error> {
    let mut table = cluster.table(TABLE)?;
    while machine.check().is_ok() && !machine.record.borrow().is_stopping {
        let key = machine.now_ns().to_string();
        let name = format!("holder-{key}");
        let mut consumer = cluster.consumer(&name, StartAt::Latest, TABLE)?;
        let offset = table.put(&key, SECRET)?;
        let has_event = consumer.begin(WAIT)?.is_some();
        let target = Target { topic: TABLE, erased: Erased::Key(key.as_bytes()) };
        erase(cluster, target, BTreeSet::new())?;
        if has_event {
            consumer.fail(Reject::new("it is too late"))?;
            consumer.flush()?;
        }
        drop(consumer);
        cluster.delete_consumer(&name)?;
        if !wait_until_applied(machine, cluster, target)? {
            continue;
        }
        let mut places = Vec::from_iter(table.get(&key)?.map(|row| row.offset));
        let read = visit_events(cluster, "*", ReadFrom::At(StartAt::Offset(offset)), NEVER, |event| {
            places.extend((event.body == SECRET).then_some(event.offset));
        });
        if !places.is_empty() {
            machine.record.borrow_mut().fail(INVARIANT, format!("it is at the offsets {places:?}"));
        }
        machine.record.borrow_mut().checks += u64::from(read.is_ok());
    }
    Ok(())
}

/// Stores the erasure of a row and a timer, and deletes neither. A restore to an earlier point leaves the cluster in the same state.
pub fn erase_without_deletes(machine: &Machine, cluster: &Cluster) -> Result<(), Error> {
    let mut table = cluster.table(TABLE)?;
    let mut publisher = cluster.anonymous_publisher()?;
    while machine.check().is_ok() && !machine.record.borrow().is_stopping {
        let key = machine.now_ns().to_string();
        table.put(&key, SECRET)?;
        let due = Due::after(Duration::from_millis(machine.between(1, 30))).named(&key);
        publisher.publish_later(Event::new(TABLE, SECRET).with_timestamp_unix_ns(machine.now_ns()), due)?;
        cluster.change_archive(ArchiveChange::erase(Erased::Key(key.as_bytes()).hash(TABLE)))?;
        let has_timer =
            cluster.timers().list(TABLE, usize::MAX)?.iter().any(|timer| timer.name == key.as_bytes());
        if has_timer || table.get(&key)?.is_some() {
            machine.record.borrow_mut().fail(INVARIANT, format!("it has read the row or the timer '{key}'"));
        }
        machine.record.borrow_mut().checks += 1;
    }
    Ok(())
}

/// Gives the tables a state whose snapshot takes many parts, and then erases all the time. The nodes' files are checked after each turn.
pub fn erase_during_snapshots(machine: &Machine, cluster: &Cluster) -> Result<(), Error> {
    cluster.table(TABLE)?.put("large", [0; 4000])?;
    while machine.check().is_ok() && !machine.record.borrow().is_stopping {
        cluster.change_archive(ArchiveChange::erase(
            Erased::Key(&machine.now_ns().to_le_bytes()).hash("other"),
        ))?;
        machine.record.borrow_mut().checks += 1;
        machine.sleep(machine.between(0, 400) * NS_PER_MS);
    }
    Ok(())
}
