//! A program that publishes numbered events. After a crash, it continues where the cluster says. Before that, it sometimes
//! repeats all or some of its events, with or without a change.

use std::time::Duration;

use super::machine::Machine;
use super::run_until_stop;
use crate::sim::workload::{Ack, Fact, body_of, producer_name, topic_of};
use tercet::base::ids::{Offset, Sequence};
use tercet::protocol::client::AckKind;
use tercet::{Cluster, Error, Event, Publisher};

/// More events would take too much of a run's time.
const REPEATED_MAX: u64 = 1000;

pub fn run(machine: &Machine, cluster: &Cluster) -> Result<(), Error> {
    let number = machine.record.borrow().number;
    let window = machine.between(1, 200) as usize;
    let mut publisher = cluster.publisher(&producer_name(number))?.with_window(window);
    let next = publisher.next_sequence();
    let acknowledged = machine.record.borrow().acknowledged;
    if next <= acknowledged {
        let what = format!("p{number} has acknowledgements up to {acknowledged}, but continues at {next}");
        machine.record.borrow_mut().fail("acknowledged events are durable", what);
    }
    if (2..REPEATED_MAX).contains(&next) && machine.chance(500_000) {
        repeat(machine, &mut publisher, number)?;
    }
    let step = |publisher: &mut Publisher| {
        for _ in 0..machine.between(1, 8) {
            let sequence = Sequence(publisher.next_sequence());
            let body = body_of(number, sequence);
            let mut event = Event::new(topic_of(number, sequence), &body);
            event.timestamp_unix_ns = Some(machine.now_ns());
            publisher.try_send(event)?;
        }
        take_acks(machine, publisher, Duration::from_millis(machine.between(0, 20)))?;
        if machine.chance(5_000) {
            machine.crash();
        }
        machine.sleep(machine.between(1_000_000, 20_000_000));
        Ok(())
    };
    let flush = |publisher: &mut Publisher| {
        publisher.flush()?;
        take_acks(machine, publisher, Duration::ZERO)
    };
    run_until_stop(machine, &mut publisher, step, flush)
}

fn repeat(machine: &Machine, publisher: &mut Publisher, number: u16) -> Result<(), Error> {
    let next = publisher.next_sequence();
    let first = if machine.chance(600_000) { 1 } else { machine.between(1, next - 1) };
    let last = if machine.chance(600_000) { next - 1 } else { machine.between(first, next - 1) };
    let changed = machine.chance(500_000).then(|| machine.between(first, last));
    publisher.set_next_sequence(first);
    for sequence in first..=last {
        let mut body = body_of(number, Sequence(sequence));
        body.extend((changed == Some(sequence)).then_some(0));
        publisher.send(
            Event::new(topic_of(number, Sequence(sequence)), &body).with_timestamp_unix_ns(machine.now_ns()),
        )?;
    }
    let is_right = match publisher.flush() {
        Ok(()) => changed.is_none(),
        Err(Error::SequenceReused { obstacle: Some(_), .. }) => true,
        Err(Error::SequenceReused { first, last, .. }) => {
            changed.is_some_and(|changed| (first..=last).contains(&changed))
        }
        Err(error) => return Err(error),
    };
    if !is_right {
        let what = format!(
            "p{number} has a wrong result for the sequences {first} to {last}, with a change at {changed:?}"
        );
        machine.record.borrow_mut().fail("only the same event is a duplicate", what);
    }
    publisher.set_next_sequence(next);
    take_acks(machine, publisher, Duration::ZERO)
}

fn take_acks(machine: &Machine, publisher: &mut Publisher, timeout: Duration) -> Result<(), Error> {
    for ack in publisher.poll(timeout)? {
        let mut record = machine.record.borrow_mut();
        let sequence = Sequence(ack.sequence);
        let offset = Offset(ack.offset.unwrap_or(0));
        let fact = Ack { producer: record.number, sequence, offset, kind: AckKind::Written };
        record.facts.push(Fact::Acknowledged(fact));
        record.acknowledged = record.acknowledged.max(ack.sequence);
    }
    Ok(())
}
