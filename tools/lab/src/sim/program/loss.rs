//! A subscriber and a consumer that keep running while the cluster loses the events that they have read.

use std::time::Duration;

use super::machine::Machine;
use tercet::base::clock::NS_PER_MS;
use tercet::{Cluster, Error, StartAt};

/// The values of `Record::checks`, for which the scenario waits.
pub const HAS_OPENED: u64 = 1;
pub const HAS_READ: u64 = 2;
pub const HAS_CHECKED: u64 = 3;

const INVARIANT: &str = "readers of lost events end with an error";
/// No run has so many events, so only a jump reaches this offset.
const JUMPED_OFFSET: u64 = 1 << 30;
const PATIENCE: Duration = Duration::from_secs(10);

pub fn read_through_loss(machine: &Machine, cluster: &Cluster) -> Result<(), Error> {
    if machine.record.borrow().checks > 0 {
        return Ok(());
    }
    let cluster = cluster.clone().with_timeout(PATIENCE);
    let mut subscriber = cluster.subscribe(StartAt::Latest, "*")?;
    let mut consumer = cluster.consumer("at-loss", StartAt::Latest, "*")?;
    consumer.flush()?;
    machine.record.borrow_mut().checks = HAS_OPENED;

    while subscriber.next(PATIENCE)?.is_none() {}
    let outputs = loop {
        if let Some((_, outputs)) = consumer.begin(PATIENCE)? {
            break outputs;
        }
    };
    machine.record.borrow_mut().checks = HAS_READ;
    while cluster.last_offset()? < Some(JUMPED_OFFSET) {
        machine.sleep(50 * NS_PER_MS);
    }

    // These calls don't read, so only the leader can refuse the position.
    let stored = consumer.commit(outputs).and_then(|()| consumer.flush());
    // The subscriber can have received more of the lost events.
    let read = loop {
        match subscriber.next(PATIENCE) {
            Ok(Some(event)) if event.offset < JUMPED_OFFSET => {}
            other => break other.map(drop),
        }
    };
    let mut record = machine.record.borrow_mut();
    for (reader, result) in [("consumer", stored), ("subscriber", read)] {
        if !matches!(result, Err(Error::EventsLost { .. })) {
            record.fail(INVARIANT, format!("the {reader} has got {result:?}"));
        }
    }
    record.checks = HAS_CHECKED;
    Ok(())
}
