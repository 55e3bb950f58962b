//! A program that calls the service with numbered events. Each reply must be that of its own call, and none may be lost.

use std::time::Duration;

use super::machine::Machine;
use super::run_until_stop;
use crate::sim::workload::{Ack, Fact, SERVICE, body_of, producer_name, reply_prefix, topic_of};
use tercet::base::checksum::hash64;
use tercet::base::ids::{Offset, Sequence};
use tercet::protocol::client::AckKind;
use tercet::{Caller, Cluster, Error, Event, Reply};

pub fn run(machine: &Machine, cluster: &Cluster) -> Result<(), Error> {
    let number = machine.record.borrow().number;
    let mut caller = cluster.publisher(&producer_name(number))?.into_caller(SERVICE)?;
    let next_reply = std::cell::Cell::new(caller.next_sequence());
    let take_replies = |caller: &mut Caller, timeout| {
        for result in caller.poll(timeout)? {
            check_result(machine, next_reply.replace(next_reply.get() + 1), result);
        }
        Ok(())
    };
    let step = |caller: &mut Caller| {
        for _ in 0..machine.between(1, 8) {
            let sequence = Sequence(caller.next_sequence());
            let body = body_of(number, sequence);
            caller.try_send(
                Event::new(topic_of(number, sequence), &body).with_timestamp_unix_ns(machine.now_ns()),
            )?;
        }
        take_replies(caller, Duration::from_millis(machine.between(0, 20)))?;
        if machine.chance(5_000) {
            machine.crash();
        }
        machine.sleep(machine.between(1_000_000, 20_000_000));
        Ok(())
    };
    let flush = |caller: &mut Caller| {
        caller.flush()?;
        take_replies(caller, Duration::ZERO)
    };
    run_until_stop(machine, &mut caller, step, flush)
}

/// The replies are small, so the cluster has no reason to forget one.
fn check_result(machine: &Machine, expected: u64, result: Result<Reply, Error>) {
    let mut record = machine.record.borrow_mut();
    let is_of_call = |reply: &Reply| {
        let prefix = reply_prefix(reply.offset.unwrap_or_default(), expected);
        reply.offset.is_none() || reply.body.starts_with(prefix.as_bytes())
    };
    let offset = match result {
        Ok(reply) if reply.sequence == expected && is_of_call(&reply) => {
            let body_hash = hash64(0, &reply.body);
            record
                .facts
                .extend(reply.offset.map(|offset| Fact::Replied { offset: Offset(offset), body_hash }));
            reply.offset
        }
        Err(Error::Rejected { sequence, offset, text, .. })
            if sequence == expected && text.contains("closed") =>
        {
            offset
        }
        other => {
            return record.fail("each call gets its own reply", format!("call {expected} has got {other:?}"));
        }
    };
    let offset = Offset(offset.unwrap_or_default());
    let ack = Ack { producer: record.number, sequence: Sequence(expected), offset, kind: AckKind::Written };
    record.facts.push(Fact::Acknowledged(ack));
    record.acknowledged = record.acknowledged.max(expected);
}
