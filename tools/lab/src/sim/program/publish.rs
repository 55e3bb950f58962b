//! A program that publishes numbered events. After a crash, it continues where the cluster says.

use std::time::Duration;

use super::machine::Machine;
use super::run_until_stop;
use crate::sim::workload::{Ack, Fact, body_of, producer_name, topic_of};
use tercet::base::ids::{Offset, Sequence};
use tercet::protocol::client::AckKind;
use tercet::{Cluster, Error, Event, Publisher};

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

fn take_acks(machine: &Machine, publisher: &mut Publisher, timeout: Duration) -> Result<(), Error> {
    for ack in publisher.poll(timeout)? {
        let mut record = machine.record.borrow_mut();
        let sequence = Sequence(ack.sequence);
        let offset = Offset(ack.offset.unwrap_or(0));
        let fact = Ack { producer: record.number, sequence, offset, kind: AckKind::Written };
        record.facts.push(Fact::Acknowledged(fact));
        record.acknowledged = ack.sequence;
    }
    Ok(())
}
