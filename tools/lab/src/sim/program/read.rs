//! A program that reads several topics with `next`, and sometimes flushes, gives an event back or crashes.

use std::time::Duration;

use super::consume::work;
use super::machine::Machine;
use super::{Running, run_until_stop};
use crate::sim::invariants::{READER, READER_TOPICS};
use tercet::base::clock::NS_PER_MS;
use tercet::base::ids::Offset;
use tercet::entry::partition_of;
use tercet::{Cluster, Consumer, Error, StartAt};

const WAIT: Duration = Duration::from_millis(300);
/// The maximum number of events that a crash repeats.
const REPEATED_MAX: usize = 1000;

pub fn run(machine: &Machine, cluster: &Cluster, is_shared: bool) -> Result<(), Error> {
    let open = if is_shared { Cluster::shared_consumer_of } else { Cluster::consumer_of };
    // Workers with different starts create the consumer together.
    let start = if is_shared && machine.chance(500_000) { StartAt::Latest } else { StartAt::Earliest };
    let mut consumer = open(cluster, READER, start, &READER_TOPICS)?.keep_thread();
    let finish_event = || {
        let mut record = machine.record.borrow_mut();
        if let Some((_, offset)) = record.held.take() {
            record.history.borrow_mut().done.insert(offset);
        }
    };
    let flush = |consumer: &mut Consumer| {
        finish_event();
        consumer.flush()
    };
    let step = |consumer: &mut Consumer| {
        finish_event();
        let Some(event) = consumer.next(WAIT)? else { return Ok(()) };
        let offset = Offset(event.offset);
        let partition = if is_shared { partition_of(offset, event.attributes()) } else { 0 };
        let is_wanted = READER_TOPICS.contains(&event.topic);
        hold(machine, (partition, offset), is_wanted);
        work(machine, consumer);
        match machine.between(0, 999) {
            0..10 => flush(consumer),
            10..15 => {
                consumer.give_back()?;
                machine.record.borrow_mut().held = None;
                Ok(())
            }
            15..17 => {
                machine.crash();
                Ok(())
            }
            _ => Ok(()),
        }
    };
    run_until_stop(machine, &mut consumer, step, flush)
}

fn hold(machine: &Machine, (partition, offset): (usize, Offset), is_wanted: bool) {
    let mut record = machine.record.borrow_mut();
    record.held = Some((partition, offset));
    record.unstored.insert((partition, offset));
    if !is_wanted {
        record.fail("consumers get only their topics", format!("event {offset} has another one"));
    }
    if record.unstored.len() > REPEATED_MAX {
        record.fail("a crash repeats at most 1,000 events", format!("event {offset} is one more"));
    }
    // The thread stores positions during a slow event.
    let time_ms = if machine.chance(5_000) { machine.between(0, 1500) } else { 0 };
    let partitions = 1 << partition;
    let until_ns = machine.now_ns() + time_ms * NS_PER_MS;
    record.running = Some(Running { partitions, offset, until_ns, takeover_ns: None, is_excused: false });
}
