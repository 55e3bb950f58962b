//! A consumer whose program changes between two versions. The second one also reads `refunds`.

use std::collections::BTreeSet;
use std::time::Duration;

use super::machine::Machine;
use crate::sim::invariants::FILLER;
use tercet::{Cluster, Error, Event, StartAt};

const INVARIANT: &str = "a consumer gets each event of its topics";
const WAIT: Duration = Duration::from_millis(100);
const VERSIONS: u64 = 4;

pub fn run(machine: &Machine, cluster: &Cluster) -> Result<(), Error> {
    while machine.check().is_ok() && !machine.record.borrow().is_stopping {
        change_versions(machine, cluster)?;
    }
    Ok(())
}

/// Each round has a new consumer, and new topics.
fn change_versions(machine: &Machine, cluster: &Cluster) -> Result<(), Error> {
    let name = format!("{FILLER}.{}", machine.now_ns());
    let topics = [format!("{name}.sales"), format!("{name}.refunds")];
    let mut publisher = cluster.anonymous_publisher()?;
    let mut unread = [BTreeSet::new(), BTreeSet::new()];
    let mut has_refunds = false;
    for _ in 0..VERSIONS {
        for place in [1, 0].into_iter().filter(|place| *place == 0 || machine.chance(300_000)) {
            let event = Event::new(&topics[place], "").with_timestamp_unix_ns(machine.now_ns());
            unread[place].extend(publisher.publish(event)?.offset);
            has_refunds |= place == 1;
        }
        let filters = Vec::from_iter(topics.iter().map(String::as_str).take(machine.between(1, 2) as usize));
        let mut consumer = match cluster.consumer_of(&name, StartAt::Earliest, &filters) {
            Err(error @ Error::Refused { .. }) if !has_refunds => {
                machine
                    .record
                    .borrow_mut()
                    .fail("a harmless change of topics is accepted", error.to_string());
                continue;
            }
            Err(Error::Refused { .. }) => continue,
            opened => opened?,
        };
        // The last event is a sale.
        while !unread[0].is_empty() && machine.check().is_ok() {
            let offset = consumer.next(WAIT)?.map(|event| event.offset);
            unread.iter_mut().for_each(|offsets| offsets.retain(|unread| Some(*unread) != offset));
        }
        consumer.flush()?;
        let mut record = machine.record.borrow_mut();
        if filters.len() == 2 && !unread[1].is_empty() {
            record.fail(INVARIANT, format!("it has passed the offsets {:?}", unread[1]));
        }
        record.checks += 1;
    }
    cluster.delete_consumer(&name).map(drop)
}
