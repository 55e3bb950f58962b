//! Programs that use tables: they write with and without conditions, read, list and watch. Consumers count the changes of each key.

use std::time::Duration;

use super::machine::Machine;
use super::run_until_stop;
use crate::sim::invariants::{Operation, ROWS, Request, STATE};
use tercet::base::clock::NS_PER_MS;
use tercet::base::ids::NodeId;
use tercet::{Change, Cluster, Consumer, Error, StartAt, Table};

const KEYS: u64 = 10;
const WAIT: Duration = Duration::from_millis(300);

/// Few keys, so that requests meet.
fn draw_key(machine: &Machine) -> Vec<u8> {
    let count = if machine.chance(700_000) { 2 } else { KEYS };
    format!("k{}", machine.between(0, count - 1)).into_bytes()
}

pub fn write_and_read(machine: &Machine, cluster: &Cluster, nodes: u16) -> Result<(), Error> {
    let mut table = cluster.table(ROWS)?.with_page_bytes(machine.between(1, 200) as u32);
    let step = |table: &mut Table| {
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

fn finish(machine: &Machine, operation: Operation, request: Request) {
    machine.record.borrow().history.borrow_mut().finish(operation, request, machine.now_ns());
}

fn list(machine: &Machine, table: &mut Table) -> Result<(), Error> {
    let operation = machine.record.borrow().history.borrow().begin(machine.now_ns());
    let (rows, offset) = table.list_with_offset(b"k")?;
    let changes = rows.into_iter().map(Change::Put).chain([Change::CaughtUp { offset }]);
    finish(machine, operation, Request::Watch(changes.collect()));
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
    let mut watcher = cluster.table(ROWS)?.with_page_bytes(machine.between(1, 100) as u32).watch("k")?;
    let (end_ns, mut changes) = (machine.now_ns() + machine.between(0, 1500) * NS_PER_MS, Vec::new());
    let ended = loop {
        match watcher.next(WAIT) {
            Ok(change) => changes.extend(change),
            Err(error) => break Err(error),
        }
        if machine.now_ns() > end_ns || machine.check().is_err() {
            break Ok(());
        }
    };
    finish(machine, operation, Request::Watch(changes));
    ended
}

/// Several programs take turns, or share the keys.
pub fn count_changes(machine: &Machine, cluster: &Cluster, is_shared: bool) -> Result<(), Error> {
    let open = if is_shared { Table::shared_consumer } else { Table::consumer };
    let mut consumer =
        open(&cluster.table(STATE)?, STATE, StartAt::Earliest, &[ROWS])?.keep_thread().with_attempts(0);
    consumer.limit_state([0, 500, 1 << 20][machine.between(0, 2) as usize]);
    let step = |consumer: &mut Consumer| {
        let Some((event, mut outputs)) = consumer.begin(WAIT)? else { return Ok(()) };
        let key = event.attributes().find(|(name, _)| *name == "key").expect("a row has a key").1.to_vec();
        let mut add = || -> Result<(), Error> {
            let count = outputs
                .get(STATE, &key)?
                .map_or(0, |count| u64::from_le_bytes(count.try_into().expect("a count")));
            outputs.put(STATE, &key, (count + 1).to_le_bytes())
        };
        // The consumer notices an error of the cluster itself.
        let _ = add().and_then(|()| if machine.chance(100_000) { add() } else { Ok(()) });
        match machine.between(0, 199) {
            0 => consumer.fail("the database is down"),
            1 => consumer.give_back(),
            2..5 => {
                consumer.release()?;
                machine.sleep(machine.between(0, 1200) * NS_PER_MS);
                Ok(())
            }
            _ => consumer.commit(outputs),
        }
    };
    run_until_stop(machine, &mut consumer, step, Consumer::flush)
}
