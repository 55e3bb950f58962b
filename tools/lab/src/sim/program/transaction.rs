//! Programs that commit transactions on a few rows. They also repeat each other's transactions with ids, often while those still run.
//! A repetition can have its writes in another order, or another value.

use std::collections::BTreeSet;
use std::time::Duration;

use super::machine::Machine;
use super::run_until_stop;
use crate::sim::invariants::transactions::{ACCOUNTS, CALL_ATTRIBUTE, Call, CallEnd, TRANSFERS, Write};
use tercet::base::clock::NS_PER_MS;
use tercet::base::ids::NodeId;
use tercet::base::limits::BATCH_EVENTS_MAX;
use tercet::{Cluster, Error, Event, Table, Timing, Transaction, Transactions};

const KEYS: u64 = 5;

pub fn run(machine: &Machine, cluster: &Cluster, nodes: u16) -> Result<(), Error> {
    let transactions = cluster.transactions();
    let step = |accounts: &mut Table| {
        let latest = machine.record.borrow().history.borrow().transactions.calls.last().cloned();
        let call = match latest.filter(|call| call.id.is_some() && machine.chance(300_000)) {
            Some(mut call) => {
                call.writes.rotate_left(machine.between(0, 1) as usize);
                Call { end: None, value: call.value + u64::from(machine.chance(300_000)), ..call }
            }
            None => draw_call(machine, accounts)?,
        };
        // The client sends it again, and this copy arrives later.
        if machine.chance(20_000) {
            let node = NodeId(machine.between(1, nodes.into()) as u16);
            machine.delay_requests(node, machine.between(1, 4000) * NS_PER_MS);
        }
        commit(machine, &transactions, call)?;
        if machine.chance(3_000) {
            machine.crash();
        }
        machine.sleep(machine.between(0, 15) * NS_PER_MS);
        Ok(())
    };
    run_until_stop(machine, &mut cluster.table(ACCOUNTS)?, step, |_| Ok(()))
}

fn draw_call(machine: &Machine, accounts: &mut Table) -> Result<Call, Error> {
    let (rows, read_at) = accounts.list_with_offset(b"")?;
    let draw_key = || machine.between(1, KEYS) as u8;
    let draw_condition = |_| {
        let key = draw_key();
        (key, rows.iter().find(|row| row.key == [key]).map(|row| row.offset))
    };
    // A transaction writes each row at most once.
    let mut written = BTreeSet::new();
    let draw_write = |_| {
        let key = draw_key();
        match machine.between(0, 9) {
            6.. => Write::Event,
            _ if !written.insert(key) => Write::Event,
            0 => Write::Delete { key },
            1 => Write::PutExpiring { key, ms: machine.between(1, 20) },
            _ => Write::Put { key },
        }
    };
    let write_count = if machine.chance(10_000) {
        BATCH_EVENTS_MAX as u64 + machine.between(0, 1) * machine.between(1, 200)
    } else {
        machine.between(1, 4)
    };
    Ok(Call {
        id: machine.chance(500_000).then(|| format!("t{:x}", machine.between(0, u64::MAX >> 1))),
        conditions: (0..machine.between(0, 3)).map(draw_condition).collect(),
        read_at,
        writes: (0..write_count).map(draw_write).collect(),
        value: machine.between(0, 1 << 40),
        end: None,
    })
}

fn build(call: &Call, number: usize) -> Transaction {
    let mut transaction = Transaction::new();
    if let Some(id) = &call.id {
        transaction.id(id);
    }
    for (key, version) in &call.conditions {
        transaction.require(ACCOUNTS, [*key], *version);
    }
    let number = number.to_string();
    let mut add = |event: Event<'_>, timing| {
        let attributes = [event.attributes, &[(CALL_ATTRIBUTE, number.as_bytes())]].concat();
        transaction.write(tercet::Write::Send(event.with_attributes(&attributes), timing));
    };
    let text = call.value.to_string();
    let value = Some(text.as_bytes());
    for write in &call.writes {
        match *write {
            Write::Event => add(Event::new(TRANSFERS, &text), Timing::Now),
            Write::Put { key } => Event::with_row(ACCOUNTS, &[key], value, |row| add(row, Timing::Now)),
            Write::Delete { key } => Event::with_row(ACCOUNTS, &[key], None, |row| add(row, Timing::Now)),
            Write::PutExpiring { key, ms } => {
                let timing = Timing::Expiring(Duration::from_millis(ms).into());
                Event::with_row(ACCOUNTS, &[key], value, |row| add(row, timing));
            }
        }
    }
    transaction
}

fn commit(machine: &Machine, transactions: &Transactions, call: Call) -> Result<(), Error> {
    let history = std::rc::Rc::clone(&machine.record.borrow().history);
    let number = history.borrow().transactions.calls.len();
    let transaction = build(&call, number);
    history.borrow_mut().transactions.calls.push(call);
    let result = transactions.commit(&transaction);
    // After a crash, the errors of the client mean nothing.
    if machine.check().is_ok() {
        let calls = &mut history.borrow_mut().transactions.calls;
        calls[number].end = Some(CallEnd { result: result.clone(), next_call: calls.len() });
    }
    match result {
        Ok(_)
        | Err(
            Error::Conflict { .. }
            | Error::IdReused { .. }
            | Error::NeedsUpgrade { .. }
            | Error::UnknownResult { .. },
        ) => Ok(()),
        Err(error) => Err(error),
    }
}
