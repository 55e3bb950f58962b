//! A program that reads all events of one node. It often subscribes again, sometimes at the first event, so that the node must read
//! its log.

use std::time::Duration;

use super::machine::Machine;
use crate::sim::workload::is_input;
use crate::sim::workload::{Delivered, Fact, event_hash};
use tercet::base::clock::NS_PER_MS;
use tercet::base::ids::{LogIndex, NodeId, Offset, Sequence};
use tercet::{Cluster, Error, StartAt, Subscriber};

pub fn run(machine: &Machine, cluster: &Cluster) -> Result<(), Error> {
    let mut record = machine.record.borrow_mut();
    if !record.stays_subscribed && machine.chance(150_000) {
        record.last_read = Offset::ZERO;
    }
    let start = StartAt::Offset(record.last_read.next().0);
    drop(record);
    // With a short timeout it connects often, and finds a node right after its start.
    let is_patient = machine.is_slow() || machine.chance(10_000);
    let cluster = if is_patient { cluster } else { &cluster.clone().with_timeout(Duration::from_millis(60)) };
    let ended = cluster
        .subscribe_to(start, &["*", "tercet.later.*", "tercet.retry.*"])
        .and_then(|subscriber| read(machine, subscriber));
    match ended {
        Err(Error::Trimmed { first_offset, .. }) => {
            machine.record.borrow_mut().last_read = Offset(first_offset - 1)
        }
        // A backup was restored, with all events.
        Err(Error::WrongCluster { .. }) => return Ok(()),
        _ => {}
    }
    ended
}

fn read(machine: &Machine, mut subscriber: Subscriber) -> Result<(), Error> {
    subscriber.include_all_retries();
    let end_ns = machine.now_ns() + machine.between(200, 3000) * NS_PER_MS;
    while machine.check().is_ok() {
        let timeout = match end_ns.saturating_sub(machine.now_ns()) {
            _ if machine.record.borrow().stays_subscribed => Duration::MAX,
            0 => break,
            left_ns => Duration::from_nanos(left_ns),
        };
        let Some(event) = subscriber.next(timeout)? else { continue };
        let mut record = machine.record.borrow_mut();
        let offset = Offset(event.offset);
        let delivered = Delivered {
            node: NodeId(record.number),
            index: LogIndex(event.index),
            offset,
            expected: std::mem::replace(&mut record.last_read, offset).next(),
            hash: event_hash(event.producer, Sequence(event.sequence), event.body),
            is_input: is_input(event.producer, event.topic),
        };
        record.facts.push(Fact::Delivered(delivered));
    }
    Ok(())
}
