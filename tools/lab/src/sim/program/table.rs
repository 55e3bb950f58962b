//! Programs that use tables: they write with and without conditions, read, list and watch. Consumers count the changes of each key.
//! Writers also try to change the consumers' state, and retry their dead letters.

use std::time::Duration;

use super::machine::Machine;
use super::{Errand, OCCUPIED_BYTES, release, run_until_stop};
use crate::sim::invariants::{FILLER, LIMIT_KEY, Operation, ROWS, Request, SEEN_KEY, STATE};
use tercet::base::clock::{NS_PER_MS, NS_PER_S};
use tercet::base::ids::NodeId;
use tercet::{Change, Cluster, Consumer, Error, ErrorKind, Outputs, Reject, StartAt, StoredEvent, Table};

pub(super) const REJECTION: &str = "the change is malformed";
const KEYS: u64 = 10;
const FILLER_BYTES: usize = 16 << 10;
const WAIT: Duration = Duration::from_millis(300);

/// Few keys, so that requests meet.
fn draw_key(machine: &Machine) -> Vec<u8> {
    let count = if machine.chance(700_000) { 2 } else { KEYS };
    format!("k{}", machine.between(0, count - 1)).into_bytes()
}

pub fn write_and_read(machine: &Machine, cluster: &Cluster, nodes: u16) -> Result<(), Error> {
    let mut table = cluster.table(ROWS)?.with_page_bytes(machine.between(1, 200) as u32);
    let step = |table: &mut Table| {
        let errand = machine.record.borrow().errand;
        if let Some(errand) = errand {
            return run_errand(machine, cluster, errand);
        }
        if machine.chance(10_000) {
            return write_limit(machine, cluster);
        }
        if machine.chance(3_000) {
            return retry_letters(cluster);
        }
        let key = draw_key(machine);
        match machine.between(0, 19) {
            0 | 1 => list(machine, table)?,
            2 => write(machine, table, (key, false), None)?,
            3 | 4 => write(machine, table, (key, true), None)?,
            choice => {
                let operation = machine.record.borrow().history.borrow().begin(machine.now_ns());
                let row = table.get(&key)?;
                let version = row.as_ref().map_or(0, |row| row.offset);
                finish(machine, operation, Request::Get(key.clone(), row));
                // The client sends it again, and this copy arrives later.
                if machine.chance(20_000) {
                    machine.delay_requests(
                        NodeId(machine.between(1, nodes.into()) as u16),
                        machine.between(1, 4000) * NS_PER_MS,
                    );
                }
                if choice > 8 {
                    write(machine, table, (key, choice > 10 || version == 0), Some(version))?;
                }
            }
        }
        if machine.chance(3_000) {
            machine.crash();
        }
        machine.sleep(machine.between(0, 15) * NS_PER_MS);
        Ok(())
    };
    // Otherwise the tables could stay full, and the consumers would never finish.
    let delete_all = |table: &mut Table| {
        let has_rows = machine.record.borrow().history.borrow().has_rows();
        (0..if has_rows { KEYS } else { 0 })
            .try_for_each(|key| write(machine, table, (format!("k{key}").into_bytes(), false), None))
    };
    run_until_stop(machine, &mut table, step, delete_all)
}

fn run_errand(machine: &Machine, cluster: &Cluster, errand: Errand) -> Result<(), Error> {
    let mut filler = cluster.table(FILLER)?.with_page_bytes(100 << 10);
    let keys = OCCUPIED_BYTES / FILLER_BYTES as u64;
    match errand {
        Errand::Fill => filler.put("k", [0; FILLER_BYTES]).and_then(|_| probe_limit(machine, cluster))?,
        Errand::Occupy => (0..keys * 5 / 2)
            .try_for_each(|at| filler.put((at % keys).to_string(), [0; FILLER_BYTES]).map(drop))?,
        Errand::Read => return filler.get("k").map(|_| machine.sleep(100 * NS_PER_MS)),
    }
    while machine.record.borrow().errand.is_some() && machine.check().is_ok() {
        machine.sleep(100 * NS_PER_MS);
    }
    filler.clear().map(drop)
}

fn probe_limit(machine: &Machine, cluster: &Cluster) -> Result<(), Error> {
    // Tables can hang for some seconds after their start.
    machine.sleep(5 * NS_PER_S);
    let mut filler = cluster.clone().with_timeout(Duration::from_secs(1)).table(FILLER)?;
    let results = (filler.put("k", [1; FILLER_BYTES]), filler.put("k", [2; FILLER_BYTES + 1]));
    if matches!(results, (Err(Error::TablesFull { .. }), _) | (_, Ok(_))) {
        machine
            .record
            .borrow_mut()
            .fail("full tables refuse exactly the puts that grow a row", format!("{results:?}"));
    }
    Ok(())
}

/// Writes a row of the consumer's state, which the consumer only reads. The leader accepts only corrections.
fn write_limit(machine: &Machine, cluster: &Cluster) -> Result<(), Error> {
    let is_forced = machine.chance(500_000);
    let value = machine.between(0, u64::MAX >> 1).to_le_bytes();
    match cluster.table(STATE)?.forced(is_forced).put(LIMIT_KEY, value) {
        Ok(_) | Err(Error::UnknownResult { .. }) => Ok(()),
        Err(Error::Refused { .. }) if !is_forced => Ok(()),
        Err(error) => Err(error),
    }
}

/// The consumer may not exist yet, and another program can take over. The final log shows whether a letter was retried twice.
fn retry_letters(cluster: &Cluster) -> Result<(), Error> {
    match tercet::ops::retry::retry(cluster, STATE, None) {
        Err(error) if matches!(error.kind(), ErrorKind::BadInput | ErrorKind::DataLoss) => Err(error),
        _ => Ok(()),
    }
}

fn finish(machine: &Machine, operation: Operation, request: Request) {
    machine.record.borrow().history.borrow_mut().finish(operation, request, machine.now_ns());
}

fn list(machine: &Machine, table: &mut Table) -> Result<(), Error> {
    let operation = machine.record.borrow().history.borrow().begin(machine.now_ns());
    let (rows, offset) = table.list_with_offset(b"k")?;
    let changes = rows.into_iter().map(Change::Put).chain([Change::CaughtUp { offset }]);
    finish(machine, operation, Request::Watch(b"k", changes.collect()));
    Ok(())
}

/// `if_offset` is zero for a key without a row.
fn write(
    machine: &Machine,
    table: &mut Table,
    (key, is_put): (Vec<u8>, bool),
    if_offset: Option<u64>,
) -> Result<(), Error> {
    let operation = machine.record.borrow().history.borrow().begin(machine.now_ns());
    let value = is_put.then(|| format!("{:x}", machine.between(0, u64::MAX >> 1)).into_bytes());
    let result = match (&value, if_offset) {
        (Some(value), None) => table.put(&key, value),
        (Some(value), Some(offset)) => table.put_if(&key, value, (offset > 0).then_some(offset)),
        (None, None) => table.delete(&key),
        (None, Some(offset)) => table.delete_if(&key, offset),
    };
    // After a crash, the errors of the client mean nothing.
    let unknown = |_| Error::UnknownResult { reason: Box::new(Error::Interrupted) };
    let result = machine.check().map_err(unknown).and(result);
    finish(machine, operation, Request::Write { key, value, if_offset, result: result.clone() });
    match result {
        Ok(_) | Err(Error::Conflict { .. } | Error::UnknownResult { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

pub fn watch(machine: &Machine, cluster: &Cluster) -> Result<(), Error> {
    let operation = machine.record.borrow().history.borrow().begin(machine.now_ns());
    let prefix = [&b""[..], b"k", b"k1"][machine.between(0, 2) as usize];
    let mut watcher = cluster.table(ROWS)?.with_page_bytes(machine.between(1, 100) as u32).watch(prefix)?;
    let end_ns = machine.now_ns() + machine.between(0, 1500) * NS_PER_MS;
    let mut changes = Vec::new();
    let ended = loop {
        match watcher.next(WAIT) {
            Ok(change) => changes.extend(change),
            Err(error) => break Err(error),
        }
        if machine.now_ns() > end_ns || machine.check().is_err() {
            break Ok(());
        }
    };
    finish(machine, operation, Request::Watch(prefix, changes));
    ended
}

/// Several programs take turns, or share the keys.
pub fn count_changes(machine: &Machine, cluster: &Cluster, is_shared: bool) -> Result<(), Error> {
    let open = if is_shared { Table::shared_consumer } else { Table::consumer };
    let mut consumer = open(&cluster.table(STATE)?, STATE, StartAt::Earliest, &[ROWS])?.keep_thread();
    consumer.limit_state([0, 500, 1 << 20][machine.between(0, 2) as usize]);
    let batch_max = machine.chance(400_000).then(|| machine.between(1, 30) as usize);
    let wait = Duration::from_millis(machine.between(0, 40));
    let step = |consumer: &mut Consumer| {
        // The consumer notices an error of the cluster itself.
        let Some(batch_max) = batch_max else {
            let Some((event, mut outputs)) = consumer.begin(WAIT)? else { return Ok(()) };
            let _ = count(machine, &event, &mut outputs);
            return end_attempt(machine, consumer, |consumer| consumer.commit(outputs));
        };
        let Some(mut batch) = consumer.begin_batch(batch_max, wait, WAIT)? else { return Ok(()) };
        let _ = batch.iter_mut().try_for_each(|(event, outputs)| count(machine, &event, outputs));
        end_attempt(machine, consumer, |consumer| consumer.commit_batch(batch))
    };
    run_until_stop(machine, &mut consumer, step, Consumer::flush)
}

fn count(machine: &Machine, event: &StoredEvent<'_>, outputs: &mut Outputs) -> Result<(), Error> {
    let Some(Change::Put(tercet::Row { key, .. }) | Change::Delete { key, .. }) = event.change() else {
        panic!("event {} is no row", event.offset)
    };
    if machine.record.borrow().is_reliable {
        // Full tables accept a count, because it doesn't grow its row. They must refuse these outputs.
        outputs.put(FILLER, "new", "")?;
        outputs.delete(FILLER, "new")?;
    }
    if LIMIT_KEY.starts_with(&key) {
        let limit = outputs.get(STATE, LIMIT_KEY)?;
        outputs.put(STATE, SEEN_KEY, limit.unwrap_or_else(|| vec![0; 8]))?;
    }
    for _ in 0..=u8::from(machine.chance(100_000)) {
        let count = outputs
            .get(STATE, &key)?
            .map_or(0, |count| u64::from_le_bytes(count.try_into().expect("a count")));
        outputs.put(STATE, &key, (count + 1).to_le_bytes())?;
    }
    Ok(())
}

fn end_attempt(
    machine: &Machine,
    consumer: &mut Consumer,
    commit: impl FnOnce(&mut Consumer) -> Result<(), Error>,
) -> Result<(), Error> {
    let is_reliable = machine.record.borrow().is_reliable;
    match machine.between(0, 199) {
        _ if is_reliable => commit(consumer),
        0 => consumer.fail("the database is down"),
        1 => consumer.give_back(),
        5 => consumer.fail(Reject::new(REJECTION)),
        2..5 => {
            release(machine, consumer)?;
            machine.sleep(machine.between(0, 1200) * NS_PER_MS);
            Ok(())
        }
        _ => commit(consumer),
    }
}
