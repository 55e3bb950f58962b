//! Programs that let rows expire, delay events, and take a lock.

use std::time::{Duration, UNIX_EPOCH};

use super::machine::Machine;
use super::{Upset, run_until_stop};
use crate::sim::invariants::FAR_NS;
use crate::sim::net::EPOCH_NS;
use crate::sim::workload::{ALARMS, LEASES, REMINDERS};
use tercet::base::clock::NS_PER_MS;
use tercet::{Cluster, Consumer, Due, DueTime, Error, Event, Lock, Publisher, StartAt, Table};

const WAIT: Duration = Duration::from_millis(300);

/// Most times are as short as a commit, so that other writes meet the expiry.
fn draw_time(machine: &Machine) -> DueTime {
    let delay_ns = machine.between(1, [10, 40, 400, 4000][machine.between(0, 3) as usize] * NS_PER_MS);
    let at =
        |ahead_ns| DueTime::At(UNIX_EPOCH + Duration::from_nanos(EPOCH_NS + machine.now_ns() + ahead_ns));
    match machine.between(0, 19) {
        0 => at(FAR_NS),
        1..7 => at(delay_ns),
        _ => DueTime::After(Duration::from_nanos(delay_ns)),
    }
}

/// Few names, so that requests meet.
fn draw_name(machine: &Machine) -> String {
    format!("n{}", machine.between(0, 3))
}

pub fn set_timers(machine: &Machine, cluster: &Cluster) -> Result<(), Error> {
    let mut leases = cluster.table(LEASES)?;
    let timers = cluster.timers();
    let note = |offset: u64| machine.record.borrow().history.borrow_mut().time.note_timer(offset);
    let step = |publisher: &mut Publisher| {
        let name = draw_name(machine);
        let time = draw_time(machine);
        let body = machine.now_ns().to_string();
        let attributes = [("key", body.as_bytes()), ("tercet.after", b"1")];
        let event =
            Event::new(ALARMS, &body).with_attributes(&attributes).with_timestamp_unix_ns(machine.now_ns());
        let done = match machine.between(0, 11) {
            0..3 => leases.put_expiring(&name, &body, time).map(note),
            3 => leases.put(&name, &body).map(drop),
            4 => {
                let offset = leases.get(&name)?.map(|row| row.offset);
                leases.put_expiring_if(&name, &body, time, offset).map(note)
            }
            5..8 => publisher
                .publish_later(event, Due::from(time).named(name))
                .map(|ack| ack.offset.into_iter().for_each(note)),
            8 => (0..machine.between(1, 50))
                .try_for_each(|_| publisher.send_later(event, time.into()).map(drop)),
            9 => timers.list("*", 3).map(drop),
            _ => timers.cancel(ALARMS, name).map(drop),
        };
        if machine.chance(3_000) {
            machine.crash();
        }
        machine.sleep(machine.between(0, 30) * NS_PER_MS);
        match done {
            Err(Error::Conflict { .. } | Error::UnknownResult { .. }) => Ok(()),
            done => done,
        }
    };
    let ended = run_until_stop(machine, &mut cluster.anonymous_publisher()?, step, Publisher::flush);
    match ended {
        Err(Error::NotAcknowledged { reason, .. }) => Err(*reason),
        ended => ended,
    }
}

/// A consumer that sets and cancels timers.
pub fn remind(machine: &Machine, cluster: &Cluster) -> Result<(), Error> {
    let mut consumer = cluster.consumer(REMINDERS, StartAt::Earliest, ALARMS)?.keep_thread().with_attempts(0);
    let step = |consumer: &mut Consumer| {
        let Some((alarm, mut outputs)) = consumer.begin(WAIT)? else { return Ok(()) };
        let event = Event::new(REMINDERS, alarm.body).with_timestamp_unix_ns(1);
        let due = Due::from(draw_time(machine));
        match machine.between(0, 9) {
            0 => outputs.send_later(event, due)?,
            1 | 2 => outputs.send_later(event, due.named(draw_name(machine)))?,
            3 => outputs.send(Event::new(REMINDERS, "now").with_timestamp_unix_ns(1))?,
            _ => {}
        }
        consumer.commit(outputs)
    };
    run_until_stop(machine, &mut consumer, step, Consumer::flush)
}

pub fn take_turns(machine: &Machine, cluster: &Cluster) -> Result<(), Error> {
    let step = |locks: &mut Table| {
        let expiry = Duration::from_millis(machine.between(100, 1200));
        if machine.chance(200_000) {
            // It may freeze while a reply is on its way.
            let freeze = Upset::Freeze { ms: machine.between(100, 1500) };
            machine.record.borrow_mut().upset =
                Some((machine.now_ns() + machine.between(0, 3 * NS_PER_MS), freeze));
        }
        match locks.lock("lock", expiry, Duration::from_millis(machine.between(0, 1000))) {
            Ok(Some(mut lock)) => hold(machine, &mut lock),
            Ok(None) | Err(Error::UnknownResult { .. }) => {}
            Err(error) => return Err(error),
        }
        machine.sleep(machine.between(1, 100) * NS_PER_MS);
        Ok(())
    };
    run_until_stop(machine, &mut cluster.table(LEASES)?, step, |_| Ok(()))
}

/// It releases the lock, crashes, or hangs like a frozen process.
fn hold(machine: &Machine, lock: &mut Lock) {
    let believe = |lock: &Lock, left: Duration| {
        let mut record = machine.record.borrow_mut();
        let now_ns = machine.now_ns();
        let noted = record
            .history
            .borrow_mut()
            .time
            .note_holder(lock.token(), now_ns..now_ns + left.as_nanos() as u64);
        noted.unwrap_or_else(|what| record.fail("one program at a time holds a lock", what));
    };
    let end_ns = machine.now_ns() + machine.between(0, 800) * NS_PER_MS;
    believe(lock, lock.remaining());
    while let Some(pause) =
        lock.turn_as_thread().filter(|_| machine.now_ns() < end_ns && machine.check().is_ok())
    {
        believe(lock, lock.remaining());
        machine.sleep(if machine.chance(100_000) {
            machine.between(0, 1500) * NS_PER_MS
        } else {
            pause.as_nanos() as u64
        });
    }
    if machine.chance(300_000) {
        machine.crash();
    } else {
        believe(lock, Duration::ZERO);
    }
}
