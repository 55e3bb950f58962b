//! A program that has random outputs for the events of the publishers. Some attempts fail, and some take many seconds.
//! Some programs take batches.

use std::collections::BTreeMap;
use std::time::Duration;

use super::machine::Machine;
use super::{Kind, Running, release, run_until_stop};
use crate::sim::workload::is_input;
use crate::sim::workload::{Output, has_outputs};
use crate::sim::workload::{filter_of, is_poison};
use tercet::base::clock::NS_PER_MS;
use tercet::base::ids::Offset;
use tercet::entry::partition_of;
use tercet::{Cluster, Consumer, Error, Event, Outputs, Reject, StartAt, StoredEvent};

/// A program checks this often whether it should stop.
const WAIT: Duration = Duration::from_millis(300);

pub fn run(machine: &Machine, cluster: &Cluster) -> Result<(), Error> {
    let kind = machine.record.borrow().kind;
    let number = machine.record.borrow().number;
    let name = format!("c{number}");
    let open = if kind == Kind::Shared { Cluster::shared_consumer } else { Cluster::consumer };
    let mut consumer =
        open(cluster, &name, StartAt::Earliest, &format!("{}*", filter_of(&name)))?.keep_thread();
    // Each counted attempt needs a commit, so a slow cluster would need hours.
    let is_counted = machine.record.borrow().is_reliable || (!machine.is_slow() && machine.chance(400_000));
    if !is_counted {
        consumer = consumer.with_attempts(0);
    }
    machine.record.borrow_mut().next = Some(BTreeMap::new());
    let begin = |events: &[Begun], is_takeover: bool| note_running(machine, events, is_takeover);
    let batch_max = machine.between(1, 30) as usize;
    let wait = Duration::from_millis(machine.between(0, 40));
    let has_batches = machine.chance(300_000);
    let step = |consumer: &mut Consumer| {
        if has_batches {
            let Some(mut batch) = consumer.begin_batch(batch_max, wait, WAIT)? else { return Ok(()) };
            let events: Vec<_> = batch.events().map(|event| Begun::of(&event)).collect();
            begin(&events, batch.is_takeover());
            work(machine, consumer);
            batch
                .iter_mut()
                .try_for_each(|(event, outputs)| add_outputs(machine, Begun::of(&event), outputs))?;
            return finish(machine, consumer, &events, |consumer| consumer.commit_batch(batch));
        }
        let Some((event, mut outputs)) = consumer.begin(WAIT)? else { return Ok(()) };
        let event = Begun::of(&event);
        begin(&[event], outputs.is_takeover());
        work(machine, consumer);
        add_outputs(machine, event, &mut outputs)?;
        finish(machine, consumer, &[event], |consumer| consumer.commit(outputs))
    };
    run_until_stop(machine, &mut consumer, step, Consumer::flush)
}

#[derive(Clone, Copy)]
struct Begun {
    offset: Offset,
    /// The event's partition, in a shared consumer.
    partition: usize,
    /// It comes from a publisher.
    is_input: bool,
}

impl Begun {
    fn of(event: &StoredEvent<'_>) -> Self {
        let offset = Offset(event.offset);
        Self {
            offset,
            partition: partition_of(offset, event.attributes()),
            is_input: is_input(event.producer, event.topic),
        }
    }
}

fn note_running(machine: &Machine, events: &[Begun], is_takeover: bool) {
    let mut record = machine.record.borrow_mut();
    let mut partitions = 0;
    let kind = record.kind;
    for &Begun { offset, partition, .. } in events {
        let partition = if kind == Kind::Shared { partition } else { 0 };
        partitions |= 1 << partition;
        if record.announced.get(&partition) == Some(&offset) {
            record.fail("an announced event waits for the leader", format!("event {offset} has begun"));
        }
        record.started.extend((kind != Kind::Consumer).then_some((partition, offset)));
        record.next.get_or_insert_default().insert(partition, offset.next());
    }
    let takeover_ns = is_takeover.then(|| machine.now_ns());
    let time_ms = match record.takeover_ms {
        0 if events[0].is_input && !record.is_reliable => {
            draw_time_ms(machine, kind).max(record.is_always_busy.into())
        }
        ms => takeover_ns.map_or(0, |_| ms),
    };
    let offset = events[0].offset;
    let until_ns = machine.now_ns() + time_ms * NS_PER_MS;
    record.running = Some(Running { partitions, offset, until_ns, takeover_ns, is_excused: false });
}

fn draw_time_ms(machine: &Machine, kind: Kind) -> u64 {
    match (kind, machine.between(0, 2999)) {
        (Kind::Consumer, 0..100) => machine.between(1, 300),
        (Kind::Consumer, 100..1000) => machine.between(1, 20),
        (Kind::Consumer, _) => 0,
        (_, 0) => 15_000,
        (_, 1..=10) => machine.between(0, 2500),
        (_, 11..=70) => machine.between(0, 200),
        _ => 0,
    }
}

/// Meanwhile the consumer's thread would run.
pub fn work(machine: &Machine, consumer: &Consumer) {
    let left_ns = || {
        let running = machine.record.borrow().running.filter(|_| machine.check().is_ok());
        running.map_or(0, |running| running.until_ns.saturating_sub(machine.now_ns()))
    };
    let mut pause_ns = if left_ns() > 0 { machine.between(1, 100) * NS_PER_MS } else { 0 };
    while left_ns() > 0 {
        machine.sleep(left_ns().min(pause_ns));
        if left_ns() > 0 {
            pause_ns = consumer.turn_as_thread().as_nanos() as u64;
        }
    }
    machine.record.borrow_mut().running = None;
}

/// Another attempt chooses other outputs.
fn add_outputs(
    machine: &Machine,
    Begun { offset: input, is_input, .. }: Begun,
    outputs: &mut Outputs,
) -> Result<(), Error> {
    if !is_input || !has_outputs(input) {
        return Ok(());
    }
    let count = machine.between(1, if machine.chance(20_000) { 64 } else { 3 });
    let attempt = machine.between(0, u64::from(u32::MAX));
    (0..count).try_for_each(|number| {
        let body = Output { input, attempt, number, count }.encode();
        let mut event = Event::new("outputs", &body);
        event.timestamp_unix_ns = Some(machine.now_ns());
        outputs.send(event)
    })
}

fn finish(
    machine: &Machine,
    consumer: &mut Consumer,
    events: &[Begun],
    commit: impl FnOnce(&mut Consumer) -> Result<(), Error>,
) -> Result<(), Error> {
    let kind = machine.record.borrow().kind;
    let takeover_ms = machine.record.borrow().takeover_ms;
    let is_reliable = machine.record.borrow().is_reliable;
    match machine.between(0, 999) {
        _ if is_reliable && events.iter().any(|event| event.is_input && is_poison(event.offset)) => {
            machine.crash();
            Ok(())
        }
        _ if is_reliable || !events[0].is_input => commit(consumer),
        0..2 => consumer.fail(Reject::new("the event is malformed")),
        2..7 => consumer.fail("the database is down"),
        // Workers crash in their own phase.
        7..12 if kind == Kind::Consumer => {
            machine.crash();
            Ok(())
        }
        12..17 => consumer.give_back(),
        17 if takeover_ms == 0 => release(machine, consumer),
        _ => commit(consumer),
    }
}
